// The audit: whether the replicas of every shard are equal.

import { html, useState } from "./vendor/preact.js";
import { get } from "./api.js";
import { Badge, Card, ErrorNote, ShardDot, HealthCard, PageHeader } from "./components.js";
import { formatCount, formatTime } from "./format.js";

const TIMEOUT_MS = 70_000;
const RESULTS = {
  equal: ["good", "All replicas have the same rows at the same log entry."],
  different: [
    "bad",
    "Two replicas differ at the same log entry. Keep all data and report this as a bug.",
  ],
  incomplete: ["warn", "There is only one replica, or some did not respond in time."],
};

function ShardResult({ shard, result, replicas }) {
  const [kind, explanation] = RESULTS[result];
  const replica = ({ node, hash, index }) =>
    html`<li>
      node ${node}:
      ${hash ? html`<code>${hash.slice(0, 16)}…</code> at entry ${formatCount(index)}` : "no response"}
    </li>`;
  return html`
    <p><${ShardDot} shard=${shard} /><b>Shard ${shard}</b> <${Badge} kind=${kind}>${result}<//></p>
    <p class="muted">${explanation}</p>
    <ul>
      ${replicas.map(replica)}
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
    <${PageHeader} title="Consistency">
      <p class="muted" role="status">
        ${isRunning ? "Running …" : audit && `Finished at ${formatTime(audit.now_ms)}`}
      </p>
      <button type="button" class="primary" aria-disabled=${Boolean(isRunning)} onClick=${run}>
        Compare the replicas
      </button>
    <//>
    <p class="note">
      The comparison reads every row of every replica. It adds disk load, and pauses each shard for
      a moment.
    </p>
    <${ErrorNote} error=${error} />
    ${cluster && html`<${HealthCard} cluster=${cluster} />`}
    ${
      audit &&
      html`<${Card} title="Replicas"
        >${audit.shards.map((shard) => html`<${ShardResult} ...${shard} />`)}<//
      >`
    }
  `;
}
