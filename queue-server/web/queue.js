// One queue: its counters, messages and settings.

import { html, useState } from "../../vendor/preact.js";
import { get, post, usePolling } from "./api.js";
import { Card, ErrorNote, PageHeader, Properties, QueueLink } from "./components.js";
import { NONE, formatBytes, formatCount, formatDateTime, formatDuration, route } from "./format.js";
import { DialogButton } from "./forms.js";
import { MessageList } from "./messages.js";
import {
  DeleteQueueDialog,
  PurgeDialog,
  ReceiveDialog,
  RedriveDialog,
  SendDialog,
  describeRedrive,
} from "./queue-dialogs.js";
import { recordQueueCounters } from "./queues.js";
import { RateChart } from "./rates.js";

function Counters({ details: { counters, now_ms: now, oldest_visible_ms: oldest } }) {
  const pairs = [
    ["Visible", formatCount(counters.visible)],
    ["In flight", formatCount(counters.leased)],
    ["Delayed", formatCount(counters.delayed)],
    ["Oldest", oldest ? formatDuration(now - oldest) : NONE],
    ["Sent", formatCount(counters.sent)],
    ["Acknowledged", formatCount(counters.acked)],
    ["Redelivered", formatCount(counters.redelivered)],
    ["Dead letters", formatCount(counters.dead_lettered)],
    ["Moved in", formatCount(counters.arrived)],
  ];
  return html`<${Properties} class="counters" pairs=${pairs} />`;
}

function Settings({ details }) {
  const {
    attributes,
    partitions,
    dead_letter_sources: sources,
    dead_letter_blocked: blocked,
  } = details;
  const policy = attributes.dead_letter;
  const partition = ({ shard, counters }) =>
    `shard ${shard}: ${formatCount(counters.visible)} visible`;
  const pairs = [
    partitions.length
      ? ["Partitions", partitions.map(partition).join(", ")]
      : ["Shard", String(details.shard)],
    ["Created", formatDateTime(details.created_ms)],
    ["Visibility timeout", `${attributes.lease_s} s`],
    ["Retention", formatDuration(attributes.retention_s * 1000)],
    ["Rewind", attributes.rewind_s ? formatDuration(attributes.rewind_s * 1000) : "off"],
    ["Maximum message size", formatBytes(attributes.max_message_bytes)],
    ["Bytes sent", formatBytes(details.counters.sent_bytes)],
    ["Timelines", attributes.trace ? "on" : "off"],
    [
      "Dead-letter queue",
      policy
        ? html`<${QueueLink} name=${policy.queue} /> (${policy.unit}: ${policy.max_times})`
        : "none",
    ],
    [
      "Dead letters from",
      sources.length &&
        sources.map((name, index) => html`${index ? ", " : ""}<${QueueLink} name=${name} />`),
    ],
    ["Blocked dead letters", blocked && `${details.dead_letters_waiting}: ${blocked}`],
  ];
  return html`<${Properties} pairs=${pairs} />`;
}

function RunningRedrive({ queue, redrive }) {
  const [error, setError] = useState("");
  const stop = () => post("redrive/stop", { queue }).catch((error) => setError(error.message));
  return html`
    <div class="note toolbar">
      <span class="grow">${describeRedrive(redrive)}</span>
      <button type="button" onClick=${stop}>Stop</button>
    </div>
    <${ErrorNote} error=${error} />
  `;
}

export function QueuePage({ params: [queue = ""] }) {
  async function load() {
    const details = await get("queue", { queue });
    recordQueueCounters(queue, details.counters);
    return details;
  }
  const { data, error } = usePolling(load, 1000);
  const redrive = data?.redrive;
  return html`
    <${PageHeader} title=${queue} parent=${{ title: "Queues", href: route("queues") }}>
      <${DialogButton} label="Send" dialog=${SendDialog} queue=${queue} />
      <${DialogButton} label="Receive" dialog=${ReceiveDialog} queue=${queue} />
      <${DialogButton} label="Redrive" dialog=${RedriveDialog} queue=${queue} />
      <${DialogButton} label="Purge" class="danger" dialog=${PurgeDialog} queue=${queue} />
      <${DialogButton} label="Delete" class="danger" dialog=${DeleteQueueDialog} queue=${queue} />
    <//>
    <${ErrorNote} error=${error} />
    ${redrive && !redrive.is_ended && html`<${RunningRedrive} queue=${queue} redrive=${redrive} />`}
    ${
      data &&
      html`
        <${Counters} details=${data} />
        <${MessageList} queue=${queue} />
        <div class="columns">
          <${Card} title="Settings"><${Settings} details=${data} /><//>
          <${Card} title="Last two minutes">
            <${RateChart} title="Sent" counter="sent ${queue}" />
            <${RateChart} title="Acknowledged" counter="acked ${queue}" color="color-2" />
          <//>
        </div>
      `
    }
  `;
}
