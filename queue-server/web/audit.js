// The audit: whether the replicas of every group are equal, and whether the money adds up.

import { html, useState } from "../../vendor/preact.js";
import { get } from "./api.js";
import {
  Badge,
  Card,
  ErrorNote,
  GroupDot,
  HealthCard,
  PageHeader,
  Properties,
} from "./components.js";
import { formatCount, formatDuration, formatTime, formatYuan } from "./format.js";

const TIMEOUT_MS = 70_000;
const RESULTS = {
  equal: ["good", "All replicas have the same rows at the same log entry."],
  different: [
    "bad",
    "Two replicas differ at the same log entry. Keep all data and report this as a bug.",
  ],
  incomplete: ["warn", "There is only one replica, or some did not respond in time."],
};

function GroupResult({ group, result, replicas }) {
  const [kind, explanation] = RESULTS[result];
  const replica = ({ node, hash, index }) =>
    html`<li>
      node ${node}:
      ${hash ? html`<code>${hash.slice(0, 16)}…</code> at entry ${formatCount(index)}` : "no response"}
    </li>`;
  return html`
    <p><${GroupDot} group=${group} /><b>Group ${group}</b> <${Badge} kind=${kind}>${result}<//></p>
    <p class="muted">${explanation}</p>
    <ul>
      ${replicas.map(replica)}
    </ul>
  `;
}

function MoneyResult({ money }) {
  if (!money)
    return html`<p class="muted">
      No payment server is configured; name one with <code>--app</code>.
    </p>`;
  if (money.error) return html`<${ErrorNote} error="The audit failed: ${money.error}" />`;
  const pairs = [
    ["Packets", formatCount(money.packets)],
    ["Paid in", formatYuan(money.fen_in)],
    ["Paid out", formatYuan(money.fen_out)],
    ["Direct credits", formatCount(money.credits_now)],
    ["Queued credits", formatCount(money.credits_queued)],
    ["Longest wait", formatDuration(money.longest_wait_ms)],
  ];
  const item = ({ name, is_ok: isOk, detail }) =>
    html`<li class=${isOk ? "good" : "bad"}>${isOk ? name : `Violated: ${name}: ${detail}`}</li>`;
  return html`
    <p class="note ${money.is_ok ? "good" : "bad"}">
      ${money.is_ok ? `All ${money.items.length} invariants hold.` : "The money does not add up."}
    </p>
    <${Properties} pairs=${pairs} />
    <h2>Invariants</h2>
    <ul class="reasons">
      ${money.items.map(item)}
    </ul>
  `;
}

export function AuditPage({ cluster }) {
  /** @typedef {{isRunning?: boolean, audit?: any, error?: string}} AuditState */
  const [{ isRunning, audit, error }, setState] = useState(/** @type {AuditState} */ ({}));
  async function run() {
    if (isRunning) return;
    setState({ isRunning: true });
    try {
      setState({ audit: await get("audit", {}, TIMEOUT_MS) });
    } catch (error) {
      setState({ error: error.message });
    }
  }
  return html`
    <${PageHeader} title="Audit">
      <p class="muted" role="status">
        ${isRunning ? "Running …" : audit && `Finished at ${formatTime(audit.now_ms)}`}
      </p>
      <button type="button" class="primary" aria-disabled=${Boolean(isRunning)} onClick=${run}>
        Run audit
      </button>
    <//>
    <p class="note">
      The audit reads every row of every replica and of the ledger. It adds disk load, and pauses
      each group for a moment.
    </p>
    <${ErrorNote} error=${error} />
    ${cluster && html`<${HealthCard} cluster=${cluster} />`}
    ${
      audit &&
      html`<div class="columns">
        <${Card} title="Money"><${MoneyResult} money=${audit.money} /><//>
        <${Card} title="Replicas"
          >${audit.groups.map((group) => html`<${GroupResult} ...${group} />`)}<//
        >
      </div>`
    }
  `;
}
