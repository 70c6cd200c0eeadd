// The list of queues.

import { html, useState } from "./vendor/preact.js";
import { get, usePolling, useRates } from "./api.js";
import { Badge, Card, ErrorNote, PageHeader, Pager, QueueLink } from "./components.js";
import { NONE, formatDuration, formatRate, formatTotal } from "./format.js";
import { DialogButton, Field } from "./forms.js";
import { CreateQueueDialog } from "./settings.js";
import { Table, countColumn, failureColumn, textColumn } from "./table.js";

/** The age of the oldest message is highlighted above this. */
const OLD_MS = 60_000;

function name({ queue, paused, blocked_groups: blocked }) {
  const badge = (kind, text) => html` <${Badge} kind=${kind}>${text}<//>`;
  return html`<${QueueLink}
      name=${queue}
    />${paused && badge("info", "paused")}${blocked > 0 && badge("bad", "blocked")}`;
}

const age = (ms) =>
  html`<span class=${ms > OLD_MS ? "text-warn" : ""}>${ms ? formatDuration(ms) : NONE}</span>`;

export const BACKLOG_COLUMNS = [
  textColumn("Queue", (row) => row.queue, name),
  countColumn("Visible", "visible"),
  countColumn("In flight", "leased"),
  countColumn("Delayed", "delayed"),
  countColumn("Oldest", "oldest_ms", age),
  countColumn("Consumers", "consumers"),
];

const COLUMNS = [
  ...BACKLOG_COLUMNS,
  countColumn("Sent", "sent_rate", formatRate),
  countColumn("Deleted", "deleted_rate", formatRate),
  countColumn("Redelivered", "redelivered"),
  failureColumn("Moved to DLQ", "dead_lettered"),
  countColumn("Shard", "shard", String),
];

/** Warns that a list of queues lacks those of the shards that could not be read. */
export function IncompleteNote({ list }) {
  if (!list || list.is_complete) return null;
  return html`<p class="note warn">Some shards do not respond, so queues may be missing here.</p>`;
}

export function QueuesPage() {
  const [search, setSearch] = useState("");
  // A long list has pages, so the server has to know by which count it is sorted.
  const [largest, setLargest] = useState("");
  const [skip, setSkip] = useState("");
  const rateOf = useRates();
  async function load() {
    const list = await get("queues", { search, largest, skip: skip || 0 });
    for (const queue of list.queues) {
      queue.sent_rate = rateOf(`sent ${queue.queue}`, queue.sent);
      queue.deleted_rate = rateOf(`deleted ${queue.queue}`, queue.acked);
    }
    return list;
  }
  const { data, error } = usePolling(load, 1000, [search, largest, skip]);
  function find(event) {
    setSearch(event.target.value);
    setSkip("");
  }
  function sort(column) {
    setLargest(column.field ?? "");
    setSkip("");
  }
  return html`
    <${PageHeader}
      title="Queues"
      summary=${data && formatTotal(data.queues.length, data.total, "queue")}
    >
      <${Field} label="Search" type="search" onInput=${find} />
      <${DialogButton} label="Create queue" class="primary" dialog=${CreateQueueDialog} />
    <//>
    <${ErrorNote} error=${error} />
    <${IncompleteNote} list=${data} />
    <${Card}>
      <${Table}
        label="Queues"
        columns=${COLUMNS}
        rows=${data?.queues}
        rowKey=${(row) => row.queue}
        onSort=${sort}
        empty=${search ? "No queue matches the search." : "There are no queues yet."}
      />
      <${Pager} after=${skip} next=${data?.next} onChange=${setSkip} />
    <//>
  `;
}
