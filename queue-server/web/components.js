// Components that several pages use.

import { html } from "./vendor/preact.js";
import { formatBody, formatDuration, route } from "./format.js";

/** A page's heading, with the link to its parent page and its buttons. */
export function PageHeader({ title, parent, summary, children }) {
  return html`
    ${parent && html`<a class="breadcrumb" href=${parent.href}>← ${parent.title}</a>`}
    <div class="toolbar">
      <h1 class="grow">${title}</h1>
      ${summary && html`<p class="muted">${summary}</p>`} ${children}
    </div>
  `;
}

export function Card({ title, children }) {
  return html`<div class="card">${title && html`<h2>${title}</h2>`}${children}</div>`;
}

export function ErrorNote({ error }) {
  return error ? html`<p class="note bad" role="alert">${error}</p>` : null;
}

export function Badge({ kind = "", children }) {
  return html`<span class="badge ${kind}">${children}</span>`;
}

export function QueueLink({ name }) {
  return html`<a class="name" href=${route("queue", name)}>${name}</a>`;
}

export function MessageLink({ queue, id, isShort }) {
  const href = route("message", queue, id);
  return html`<a class="message-id ${isShort ? "short" : ""}" href=${href}>${id}</a>`;
}

export function MessageBody({ body }) {
  return html`<pre class="body" tabindex="0">${formatBody(body)}</pre>`;
}

/** The CSS class with the colour of a shard. @param {number} shard */
export const shardColor = (shard) => `color-${shard === 0 ? 0 : ((shard - 1) % 6) + 1}`;

export function ShardDot({ shard }) {
  return html`<span class="dot ${shardColor(shard)}" aria-hidden="true"></span>`;
}

/** Buttons of which one is pressed. `choices` are pairs of a value and a label. */
export function Segmented({ label, choices, value, onChange }) {
  const button = ([choice, title]) =>
    html`<button type="button" aria-pressed=${choice === value} onClick=${() => onChange(choice)}>
      ${title}
    </button>`;
  return html`<div class="segmented" role="group" aria-label=${label}>${choices.map(button)}</div>`;
}

/** Pairs of a name and a value. Pairs without a value are left out. */
export function Properties({ pairs, class: className = "properties" }) {
  const rows = pairs.filter(([, value]) => value);
  return html`<dl class=${className}>
    ${rows.map(
      ([name, value]) =>
        html`<div>
          <dt>${name}</dt>
          <dd>${value}</dd>
        </div>`,
    )}
  </dl>`;
}

const describeBackup = ({ number, age_ms }) =>
  number ? `The last backup is ${formatDuration(age_ms)} old.` : "There is no backup yet.";

/** The reasons why the cluster is not healthy, and the age of its last backup. */
export function HealthCard({ cluster }) {
  const kind = { healthy: "good", degraded: "" }[cluster.health] ?? "bad";
  const lines = cluster.reasons.length
    ? cluster.reasons
    : ["All queue nodes are up and caught up."];
  return html`<${Card} title="Health">
    <ul class="reasons">
      ${lines.map((line) => html`<li class=${kind}>${line}</li>`)}
      ${cluster.warnings.map((line) => html`<li>warning: ${line}</li>`)}
      ${cluster.backup && html`<li>${describeBackup(cluster.backup)}</li>`}
    </ul>
  <//>`;
}

/** The buttons below a list with cursors. `after` is the cursor of the current page. */
export function Pager({ after, next, onChange }) {
  if (!after && !next) return null;
  return html`<div class="buttons">
    <button type="button" disabled=${!after} onClick=${() => onChange("")}>First page</button>
    <button type="button" disabled=${!next} onClick=${() => onChange(next)}>Next page</button>
  </div>`;
}
