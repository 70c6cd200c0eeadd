// One message: its state, content and timeline.

import { html } from "../../vendor/preact.js";
import { get, usePolling } from "./api.js";
import { Card, ErrorNote, MessageBody, PageHeader, Properties, QueueLink } from "./components.js";
import {
  formatBody,
  formatBytes,
  formatDateTime,
  formatDuration,
  formatTime,
  route,
} from "./format.js";

const GOOD_EVENTS = new Set(["acked", "committed", "redriven"]);
const BAD_EVENTS = new Set([
  "failed",
  "lease-ended",
  "dead-lettered",
  "expired",
  "purged",
  "half-expired",
  "rolled-back",
  "stalled",
]);

function describeState({ message, now_ms: now, is_complete: isComplete }) {
  if (!message) {
    return isComplete
      ? "The message is not in the queue: it was acknowledged, deleted or moved, or it never existed."
      : "The search ended before the message was found. It may be one of many delayed messages.";
  }
  const remaining = formatDuration(message.due_ms - now);
  switch (message.state) {
    case "visible":
      return "The message can be received.";
    case "leased":
      return `A consumer has received the message. It becomes visible again in ${remaining} unless it is acknowledged.`;
    case "delayed":
      return `The message becomes visible in ${remaining}.`;
    case "half":
      return `The producer has not committed the message. The next check is in ${remaining}.`;
    default:
      return "The message was acknowledged. A rewind can make it visible again.";
  }
}

function describeEvent({ kind, detail, other_queue: otherQueue }) {
  const value = Number(detail);
  switch (kind) {
    case "received":
      return `with receipt handle ${detail}`;
    case "lease-ended":
      return `receipt handle ${detail} was not acknowledged in time`;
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
      No timeline was recorded. Turn timelines on with
      <code>tercet queue update QUEUE --trace</code>.
    </p>`;
  const item = (event, index) => {
    const kind = GOOD_EVENTS.has(event.kind) ? "good" : BAD_EVENTS.has(event.kind) ? "bad" : "";
    const gap = index > 0 && `${formatDuration(event.at_ms - events[index - 1].at_ms)} later`;
    const context = [formatTime(event.at_ms), gap, event.queue].filter(Boolean).join(" · ");
    return html`<li class=${kind}>
      <b>${event.kind}</b> ${describeEvent(event)}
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
    ["Priority", String(message.priority)],
    ["Tenant", message.tenant],
    ["Message group", message.message_group],
    ["Source queue", origin && html`<${QueueLink} name=${origin.queue} />, ${history}`],
    ["Topic", published?.topic],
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

export function MessagePage({ params: [queue = "", id = ""] }) {
  const { data, error } = usePolling(() => get("message", { queue, id }), 1000);
  return html`
    <${PageHeader} title="Message ${id}" parent=${{ title: queue, href: route("queue", queue) }} />
    <${ErrorNote} error=${error} />
    ${
      data &&
      html`
        <p class="note">${describeState(data)}</p>
        <div class="columns">
          ${data.message && html`<${Content} message=${data.message} />`}
          <${Card} title="Timeline"><${Timeline} events=${data.events} /><//>
        </div>
      `
    }
  `;
}
