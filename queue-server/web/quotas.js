// Quotas: their use and their limits.

import { html } from "./vendor/preact.js";
import { get, usePolling } from "./api.js";
import { Card, ErrorNote, PageHeader } from "./components.js";
import { formatBytes, formatCount, formatRate } from "./format.js";
import { Table } from "./table.js";

/** The use is highlighted from this share of its limit on. */
const WARNING_SHARE = 0.8;

/** @param {string} title @param {string} field @param {(value: number) => string} format */
function limitColumn(title, field, format) {
  function cell(quota) {
    const [used, max] = [quota[field], quota[`max_${field}`]];
    if (max === null) return html`${format(used)} <span class="muted">(no limit)</span>`;
    const kind = used >= max ? "text-bad" : used >= max * WARNING_SHARE ? "text-warn" : "";
    return html`<span class=${kind}>${format(used)} of ${format(max)}</span>`;
  }
  return { title, class: "number", cell, value: (quota) => quota[field] };
}

const COLUMNS = [
  {
    title: "Pattern",
    value: ({ pattern }) => pattern,
    cell: ({ pattern }) => html`<code>${pattern}</code>`,
  },
  limitColumn("Queues", "queues", formatCount),
  limitColumn("Stored", "stored_bytes", formatBytes),
  limitColumn("Sends", "sends_per_s", formatRate),
];

export function QuotasPage() {
  const { data, error } = usePolling(() => get("quotas"), 1000);
  return html`
    <${PageHeader} title="Quotas" />
    <${ErrorNote} error=${error} />
    <${Card}>
      <${Table}
        label="Quotas"
        columns=${COLUMNS}
        rows=${data?.quotas}
        rowKey=${(quota) => quota.pattern}
        empty="There are no quotas yet. Create one with: tercet quota set"
      />
    <//>
  `;
}
