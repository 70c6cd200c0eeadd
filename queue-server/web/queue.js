// One queue: its counters, why its messages wait, its history, messages, consumers and settings.

import { html } from "./vendor/preact.js";
import { get, post, thisCluster, usePolling } from "./api.js";
import { Card, ErrorNote, PageHeader, Properties } from "./components.js";
import { NONE, formatCount, formatDuration, plural, route } from "./format.js";
import { ActionButton, DialogButton } from "./forms.js";
import { Graphs } from "./graphs.js";
import { Consumers, Schedules, Tenants, Waits } from "./inspection.js";
import { MessageList } from "./messages.js";
import {
  DeleteQueueDialog,
  EndRetentionOverrideDialog,
  PurgeDialog,
  ReceiveDialog,
  RedriveDialog,
  SendDialog,
  describeRedrive,
} from "./queue-dialogs.js";
import { EditQueueDialog, Settings } from "./settings.js";

function Counters({ details: { counters, now_ms: now, oldest_unconsumed_ms: oldest } }) {
  const pairs = [
    ["Visible", formatCount(counters.visible)],
    ["In flight", formatCount(counters.leased)],
    ["Delayed", formatCount(counters.delayed)],
    ["Oldest", oldest ? formatDuration(now - oldest) : NONE],
    ["Sent", formatCount(counters.sent)],
    ["Moved in", formatCount(counters.arrived)],
    ["Deleted", formatCount(counters.acked)],
    ["Redelivered", formatCount(counters.redelivered)],
    ["Moved to its DLQ", formatCount(counters.dead_lettered)],
  ];
  return html`<${Properties} class="counters" pairs=${pairs} />`;
}

/** Any region and any account will do. */
function Addresses({ queue }) {
  return html`<p class="muted">
    URL <code>${thisCluster.url}/000000000000/${queue}</code>${" · "}ARN
    <code>arn:aws:sqs:us-east-1:000000000000:${queue}</code>
  </p>`;
}

/** An operator's value, which takes precedence over the queue's setting. */
function OverrideNote({ queue, details, override: { tenant, name, value, until_ms: until } }) {
  const subject = tenant ? `${name} of tenant ${tenant}` : name;
  const end = until
    ? `for ${formatDuration(Math.max(until - details.now_ms, 0))} more`
    : "until it is removed";
  const remove = () => post("queue/override/remove", { queue, tenant, name });
  const texts = { label: "Remove", description: `Remove the override of ${subject}` };
  const button =
    name === "retention"
      ? html`<${DialogButton} ...${texts} dialog=${EndRetentionOverrideDialog} queue=${queue} />`
      : html`<${ActionButton} ...${texts} action=${remove} />`;
  return html`<div class="note toolbar">
    <span class="grow">${`Override: ${subject} is ${value}, ${end}.`}</span>
    ${details.may_operate && button}
  </div>`;
}

/** States of the whole queue that an operator must not overlook. */
function Notes({ queue, details }) {
  const { paused, overrides, redrive, dead_letter_blocked: blocked } = details;
  const stop = () => post("redrive/stop", { queue });
  const { dead_letters_waiting: count, retention_warning: warning } = details;
  const waiting = count ? plural(count, "dead letter") : "Expired messages";
  return html`
    ${paused && html`<p class="note info">The queue is paused: sends go on, and receives return nothing.</p>`}
    ${overrides.map((override) => html`<${OverrideNote} ...${{ queue, details, override }} />`)}
    ${warning && html`<p class="note">${`With these settings ${warning}.`}</p>`}
    ${blocked && html`<p class="note bad">${`${waiting} cannot be moved: ${blocked}`}</p>`}
    ${
      redrive?.is_ended === false &&
      html`<div class="note toolbar">
        <span class="grow">${describeRedrive(redrive)}</span>
        <${ActionButton} label="Stop" action=${stop} />
      </div>`
    }
  `;
}

function Buttons({ queue, details }) {
  const { attributes, attribute_fields: fields, may_manage: mayManage } = details;
  const button = (label, dialog, className = "") =>
    html`<${DialogButton} ...${{ label, dialog, queue, attributes, fields }} class=${className} />`;
  const tests = [button("Send", SendDialog), button("Receive", ReceiveDialog)];
  if (!details.may_operate) return tests;
  const toggle = () => post("queue/pause", { queue, paused: !details.paused });
  const pause = html`<${ActionButton}
    label=${details.paused ? "Resume" : "Pause"}
    action=${toggle}
  />`;
  if (!mayManage) return [pause, ...tests, button("Redrive", RedriveDialog)];
  return [
    pause,
    button("Edit", EditQueueDialog),
    ...tests,
    button("Redrive", RedriveDialog),
    button("Purge", PurgeDialog, "danger"),
    button("Delete", DeleteQueueDialog, "danger"),
  ];
}

/** The parts that need the permission to operate the queue. */
function Inspection({ queue, details }) {
  const { data, error } = usePolling(() => get("queue/inspect", { queue }), 2000);
  return html`
    <${ErrorNote} error=${error} />
    ${data && html`<${Waits} queue=${queue} inspection=${data} /><${Graphs} samples=${data.samples} />`}
    ${
      data &&
      html`<div class="columns even">
        <${Consumers} inspection=${data} />
        <${Tenants} queue=${queue} details=${details} inspection=${data} />
      </div>`
    }
    ${details.may_manage && html`<${MessageList} queue=${queue} details=${details} />`}
    ${data && html`<${Schedules} inspection=${data} />`}
  `;
}

export function QueuePage({ params: [queue = ""] }) {
  const { data, error } = usePolling(() => get("queue", { queue }), 1000);
  const hidden = html`<${Card}>
    <p class="muted">
      Consumers and graphs are shown to those who may operate this queue, and messages to those who
      may manage it.
    </p>
  <//>`;
  return html`
    <${PageHeader} title=${queue} parent=${{ title: "Queues", href: route("queues") }}>
      ${data && html`<${Buttons} queue=${queue} details=${data} />`}
    <//>
    <${ErrorNote} error=${error} />
    ${
      data &&
      html`
        <${Addresses} queue=${queue} />
        <${Notes} queue=${queue} details=${data} />
        <${Counters} details=${data} />
        ${data.may_operate ? html`<${Inspection} queue=${queue} details=${data} />` : hidden}
        <${Settings} details=${data} />
      `
    }
  `;
}
