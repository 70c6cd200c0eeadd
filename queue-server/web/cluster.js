// The cluster: its diagram, health, shards and nodes.

import { html } from "./vendor/preact.js";
import { Badge, Card, ShardDot, HealthCard, PageHeader } from "./components.js";
import { Diagram } from "./diagram.js";
import {
  NONE,
  formatBytes,
  formatCount,
  formatDuration,
  formatRate,
  nodeName,
  plural,
} from "./format.js";
import { Table, countColumn, numberColumn, textColumn } from "./table.js";

/** The target of outbox records that leave the cluster, such as pushes. */
const EXTERNAL_TARGET = 2 ** 32 - 1;

/** A column that has a value only while the node is up. */
const liveColumn = (title, value, format) =>
  numberColumn(
    title,
    (node) => (node.is_up ? value(node) : -1),
    (number, node) => (node.is_up ? format(number, node) : NONE),
  );

function nodeState(node) {
  if (!node.is_up) return html`<${Badge} kind="bad">down<//>`;
  return node.disk_problem
    ? html`<${Badge} kind="warn">sick disk<//>`
    : html`<${Badge} kind="good">up<//>`;
}

const NODE_COLUMNS = [
  textColumn("Node", (node) => `node ${node.name}`),
  { title: "State", cell: nodeState },
  { title: "Address", cell: (node) => html`<code>${node.grpc}</code>` },
  liveColumn("Uptime", (node) => node.uptime_ms, formatDuration),
  liveColumn("fsync p50", (node) => node.fsync.p50_us / 1000, formatDuration),
  liveColumn("fsync p99", (node) => node.fsync.p99_us / 1000, formatDuration),
  liveColumn(
    "Disk free",
    (node) => node.disk_free_bytes,
    (free, node) => `${formatBytes(free)} of ${formatBytes(node.disk_bytes)}`,
  ),
  textColumn("Version", (node) => node.version ?? NONE),
];

const SHARD_COLUMNS = [
  {
    title: "Shard",
    value: ({ shard }) => shard,
    cell: ({ shard, kind }) => html`<${ShardDot} shard=${shard} />${shard} ${kind}`,
  },
  {
    title: "Leader",
    value: ({ leader }) => leader ?? "",
    cell: ({ leader }) =>
      html`<${Badge} kind=${leader ? "good" : "bad"}>${leader ? `node ${leader}` : "none"}<//>`,
  },
  countColumn("Term", "term"),
  countColumn("Committed", "committed"),
  countColumn("Entries", "rate", formatRate),
];

/** The state of a node's replica of a shard. */
function replicaState(shard, node) {
  const replica = node.is_up && shard.replicas.find((replica) => replica.node === node.node);
  if (!replica)
    return shard.members.includes(node.node) ? html`<${Badge} kind="bad">missing<//>` : NONE;
  if (replica.halted) return html`<${Badge} kind="bad">halted<//>`;
  const notes = [
    replica.lag > 0 && `${formatCount(replica.lag)} behind`,
    replica.repairing && "repairing",
  ].filter(Boolean);
  const kind = replica.role === "stopped" ? "bad" : notes.length ? "warn" : "";
  return html`<${Badge} kind=${kind}>${[replica.role, ...notes].join(", ")}<//>`;
}

function describeBacklog({ source, target, waiting, refused }) {
  const to = target === EXTERNAL_TARGET ? "external subscribers" : `shard ${target}`;
  return `${plural(waiting, "record")} from shard ${source} to ${to}${refused ? ` (${refused})` : ""}`;
}

export function ClusterPage({ cluster }) {
  if (!cluster) return html`<${PageHeader} title="Cluster" summary="Loading …" />`;
  const { nodes, shards, outbox } = cluster;
  const up = nodes.filter((node) => node.is_up).length;
  const summary = `${up} of ${plural(nodes.length, "node")} up, ${plural(shards.length, "shard")}`;
  const backlogs = outbox.map(describeBacklog);
  if (!cluster.is_outbox_complete) backlogs.push("Some shards do not respond.");
  const replicaColumns = nodes.map((node) => ({
    title: `Node ${node.name}`,
    cell: (shard) => replicaState(shard, node),
  }));
  return html`
    <${PageHeader} title="Cluster" summary=${summary} />
    <div class="columns">
      <${Card}>
        <${Diagram} cluster=${cluster} />
        <p class="muted">
          Each arc is a replica; a thick arc is a leader. Dots move while entries are replicated.
        </p>
      <//>
      <div class="stack">
        <${HealthCard} cluster=${cluster} />
        <${Card} title="Outbox">
          <p class="muted">${backlogs.join("; ") || "No records wait for another shard."}</p>
        <//>
      </div>
    </div>
    <${Card} title="Shards">
      <${Table}
        label="Shards"
        columns=${[...SHARD_COLUMNS, ...replicaColumns]}
        rows=${shards.map((shard) => ({ ...shard, leader: nodeName(cluster, shard.leader) }))}
        rowKey=${(shard) => shard.shard}
        empty="No node reports a shard."
      />
    <//>
    <${Card} title="Nodes">
      <${Table} label="Nodes" columns=${NODE_COLUMNS} rows=${nodes} rowKey=${(node) => node.node} />
    <//>
  `;
}
