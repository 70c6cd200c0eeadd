// One message: why it waits, its content and its timeline.

import { html, useState } from "./vendor/preact.js";
import { get, usePolling } from "./api.js";
import { Card, ErrorNote, MessageBody, PageHeader, Properties, QueueLink } from "./components.js";
import {
  formatBody,
  formatBytes,
  formatDateTime,
  formatDuration,
  formatTime,
  plural,
  route,
} from "./format.js";
import { WaitText } from "./inspection.js";
import { ChangeButtons } from "./message-dialogs.js";

/** The words of SQS, where they differ from the server's. */
const EVENT_NAMES = { acked: "deleted", deleted: "deleted by its id", "lease-ended": "timed out" };
const GOOD_EVENTS = new Set(["acked", "committed", "redriven", "retried"]);
const BAD_EVENTS = new Set([
  "failed",
  "lease-ended",
  "dead-lettered",
  "expired",
  "purged",
  "rolled-back",
  "stalled",
]);

function describeState(message, now) {
  const { queue, state, wait } = message;
  if (wait) return html`<${WaitText} wait=${wait} queue=${queue} now=${now} />`;
  return state === "leased"
    ? `In flight. It becomes visible again in ${formatDuration(message.due_ms - now)} unless its consumer deletes it.`
    : "Deleted by its consumer. A rewind can make it visible again.";
}

function State({ queue, data: { message, blocked, now_ms: now } }) {
  if (!message) {
    return html`<p class="note">
      The message is not in the queue: it was deleted or moved, or it never existed.
    </p>`;
  }
  const { origin } = message;
  const link = (name) => html`<${QueueLink} name=${name} />`;
  const source = origin && [", and came from ", link(origin.queue), `: ${origin.reason}`];
  return html`
    ${
      blocked &&
      html`<p class="note bad">
        ${`This message blocks ${plural(blocked.waiting, "message")} of the group ${blocked.group}. It was received ${plural(blocked.times_received, "time")} and never deleted. Delete or move it to free them.`}
      </p>`
    }
    ${
      (origin?.is_dead_letter || message.queue !== queue) &&
      html`<p class="note warn">${"It is in "}${link(message.queue)}${source}.</p>`
    }
    <p class="note">${describeState(message, now)}</p>
  `;
}

function describeEvent({ kind, detail, other_queue: otherQueue }) {
  const value = Number(detail);
  switch (kind) {
    case "received":
      return `as delivery ${detail}`;
    case "lease-ended":
      return `delivery ${detail} was not deleted in time`;
    case "delayed":
    case "half-sent":
    case "extended":
      return `until ${formatTime(value)}`;
    case "released":
    case "failed":
      return value ? `visible again after ${formatDuration(value)}` : "visible again at once";
    case "checked":
      return `check ${detail}`;
    case "dead-lettered":
    case "redriven":
    case "moved":
      return otherQueue && `to ${otherQueue}`;
    case "arrived":
      return otherQueue && `from ${otherQueue}`;
    default:
      return "";
  }
}

function Timeline({ events }) {
  if (events.length === 0)
    return html`<p class="muted">
      No timeline was recorded. Edit the queue to turn timelines on.
    </p>`;
  const item = (event, index) => {
    const kind = GOOD_EVENTS.has(event.kind) ? "good" : BAD_EVENTS.has(event.kind) ? "bad" : "";
    const gap = index > 0 && `${formatDuration(event.at_ms - events[index - 1].at_ms)} later`;
    const context = [formatTime(event.at_ms), gap, event.queue].filter(Boolean).join(" · ");
    return html`<li class=${kind}>
      <b>${EVENT_NAMES[event.kind] ?? event.kind}</b> ${describeEvent(event)}
      <div class="muted">${context}</div>
    </li>`;
  };
  return html`<ol class="timeline">
    ${events.map(item)}
  </ol>`;
}

function Content({ message }) {
  const { body, origin, published } = message;
  const history =
    origin &&
    `${origin.reason}; receives: ${origin.times_received}, failures: ${origin.times_failed}, redrives: ${origin.times_redriven}`;
  const pairs = [
    ["Sent", formatDateTime(message.enqueued_ms)],
    ["First received", formatDateTime(message.first_received_ms)],
    ["Receives", String(message.times_received)],
    ["Failures", String(message.times_failed)],
    ["Priority", message.priority && String(message.priority)],
    ["MessageGroupId", message.message_group || message.tenant],
    ["Tenant", message.message_group && message.tenant],
    ["Source queue", origin && html`<${QueueLink} name=${origin.queue} />, ${history}`],
    ["Topic", published && `${published.topic}, as message ${published.id}`],
    ["Tags", published?.tags.join(", ")],
    ...Object.entries(message.headers).map(([name, value]) => [
      `Header ${name}`,
      html`<code>${value}</code>`,
    ]),
    ...message.attributes.map(({ name, value }) => [
      `Attribute ${name}`,
      html`<code>${formatBody(value)}</code>`,
    ]),
  ];
  return html`
    <div class="stack">
      <${Card} title="Body, ${formatBytes(body.bytes)}"><${MessageBody} body=${body} /><//>
      <${Card} title="Properties"><${Properties} pairs=${pairs} /><//>
    </div>
  `;
}

/** A dead letter in another shard is unknown to its source queue, so this looks there too. */
async function findMessage(queue, id) {
  const found = await get("message", { queue, id });
  if (found.message) return found;
  const policy = (await get("queue", { queue })).attributes.dead_letter;
  const moved = policy && (await get("message", { queue: policy.queue, id }).catch(() => null));
  return moved?.message ? moved : found;
}

/** Adds the group that the message blocks, if it does. */
async function load(queue, id) {
  const found = await findMessage(queue, id);
  const { message } = found;
  if (!message?.message_group || !message.times_received) return found;
  const inspection = await get("queue/inspect", { queue: message.queue }).catch(() => null);
  return { ...found, blocked: inspection?.blocked_groups.find((group) => group.id === message.id) };
}

export function MessagePage({ params: [queue = "", id = ""] }) {
  const [outcome, setOutcome] = useState(/** @type {unknown} */ (null));
  const { data, error } = usePolling(() => load(queue, id), 1000, [outcome]);
  const message = data?.message;
  const ids = message && message.state !== "rewindable" ? [message.id] : [];
  return html`
    <${PageHeader}
      title="Message ${message?.id ?? id}"
      parent=${{ title: queue, href: route("queue", queue) }}
    >
      <${ChangeButtons} queue=${message?.queue} ids=${ids} suffix="message" onDone=${setOutcome} />
    <//>
    <${ErrorNote} error=${error} />
    <div class="notes">
      <div role="status">${outcome}</div>
      ${data && html`<${State} queue=${queue} data=${data} />`}
    </div>
    ${
      data &&
      html`<div class="columns">
        ${message && html`<${Content} message=${message} />`}
        <${Card} title="Timeline"><${Timeline} events=${data.events} /><//>
      </div>`
    }
  `;
}
