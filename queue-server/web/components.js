// Components that several pages use.

import { html } from "../../vendor/preact.js";
import { formatBody, formatCount, route } from "./format.js";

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

export function MessageBody({ body }) {
  return html`<pre class="body" tabindex="0">${formatBody(body)}</pre>`;
}

/** A count that is highlighted unless it is zero. */
export function FailureCount({ count }) {
  return html`<span class=${count ? "text-bad" : ""}>${formatCount(count)}</span>`;
}

/** The CSS class with the colour of a shard. @param {number} shard */
export const shardColor = (shard) => `color-${shard === 0 ? 0 : ((shard - 1) % 6) + 1}`;

export function ShardDot({ shard }) {
  return html`<span class="dot ${shardColor(shard)}" aria-hidden="true"></span>`;
}

/**
 * @typedef {{title: string, cell: (row: any) => unknown, class?: string}} Column
 * @param {{label: string, columns: Column[], rows?: any[], rowKey: (row: any) => unknown, empty?: string}} props
 */
export function Table({ label, columns, rows, rowKey, empty }) {
  if (!rows) return html`<p class="empty">Loading …</p>`;
  if (rows.length === 0) return html`<p class="empty">${empty}</p>`;
  const header = (column) => html`<th scope="col" class=${column.class}>${column.title}</th>`;
  const cells = (row) =>
    columns.map((column) => html`<td class=${column.class}>${column.cell(row)}</td>`);
  // A region that scrolls must be reachable by the keyboard.
  return html`
    <div class="scroll" role="region" aria-label=${label} tabindex="0">
      <table>
        <thead>
          <tr>
            ${columns.map(header)}
          </tr>
        </thead>
        <tbody>
          ${rows.map(
            (row) =>
              html`<tr key=${rowKey(row)}>
                ${cells(row)}
              </tr>`,
          )}
        </tbody>
      </table>
    </div>
  `;
}

/** A column with a number. @param {string} title @param {string} field */
export function countColumn(title, field) {
  return { title, class: "number", cell: (row) => formatCount(row[field]) };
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

/** The reasons why the cluster is not healthy. */
export function HealthCard({ cluster }) {
  const kind = { healthy: "good", degraded: "" }[cluster.health] ?? "bad";
  const lines = cluster.reasons.length ? cluster.reasons : ["All nodes are up and caught up."];
  return html`<${Card} title="Health">
    <ul class="reasons">
      ${lines.map((line) => html`<li class=${kind}>${line}</li>`)}
      ${cluster.warnings.map((line) => html`<li>warning: ${line}</li>`)}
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
