// The list of queues.

import { html, useState } from "../../vendor/preact.js";
import { get, usePolling } from "./api.js";
import {
  Card,
  ErrorNote,
  FailureCount,
  PageHeader,
  QueueLink,
  Table,
  countColumn,
} from "./components.js";
import { NONE, formatDuration, formatTotal } from "./format.js";
import { DialogButton, Field } from "./forms.js";
import { CreateQueueDialog } from "./queue-dialogs.js";
import { InlineRate, recordCounter } from "./rates.js";

/** The age of the oldest message is highlighted above this. */
const OLD_MS = 60_000;

const COLUMNS = [
  { title: "Queue", cell: ({ queue }) => html`<${QueueLink} name=${queue} />` },
  countColumn("Visible", "visible"),
  countColumn("In flight", "leased"),
  countColumn("Delayed", "delayed"),
  {
    title: "Oldest",
    class: "number",
    cell: ({ oldest_ms: ms }) =>
      html`<span class=${ms > OLD_MS ? "text-warn" : ""}>${ms ? formatDuration(ms) : NONE}</span>`,
  },
  { title: "Sent", cell: ({ queue }) => html`<${InlineRate} counter="sent ${queue}" />` },
  {
    title: "Acknowledged",
    cell: ({ queue }) => html`<${InlineRate} counter="acked ${queue}" color="color-2" />`,
  },
  countColumn("Redelivered", "redelivered"),
  {
    title: "Dead letters",
    class: "number",
    cell: (queue) => html`<${FailureCount} count=${queue.dead_lettered} />`,
  },
  {
    title: "Shard",
    class: "number",
    cell: ({ partitions, shard }) => (partitions > 1 ? `${partitions} partitions` : shard),
  },
];

/** Records the counters whose rates are shown. @param {string} queue */
export function recordQueueCounters(queue, { sent, acked }) {
  recordCounter(`sent ${queue}`, sent);
  recordCounter(`acked ${queue}`, acked);
}

export function QueuesPage() {
  const [search, setSearch] = useState("");
  async function load() {
    const list = await get("queues", { search });
    for (const queue of list.queues) recordQueueCounters(queue.queue, queue);
    return list;
  }
  const { data, error } = usePolling(load, 1000, [search]);
  return html`
    <${PageHeader}
      title="Queues"
      summary=${data && formatTotal(data.queues.length, data.total, "queue")}
    >
      <${Field} label="Search" type="search" onInput=${(event) => setSearch(event.target.value)} />
      <${DialogButton} label="Create queue" class="primary" dialog=${CreateQueueDialog} />
    <//>
    <${ErrorNote} error=${error} />
    <${Card}>
      <${Table}
        label="Queues"
        columns=${COLUMNS}
        rows=${data?.queues}
        rowKey=${(row) => row.queue}
        empty=${search ? "No queue matches the search." : "There are no queues yet."}
      />
    <//>
  `;
}
