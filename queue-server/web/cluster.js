// The cluster: its diagram, health, groups and nodes.

import { html } from "../../vendor/preact.js";
import {
  Badge,
  Card,
  GroupDot,
  HealthCard,
  PageHeader,
  Table,
  countColumn,
  groupColor,
} from "./components.js";
import { Diagram } from "./diagram.js";
import { NONE, formatBytes, formatCount, formatDuration, plural } from "./format.js";
import { RateChart } from "./rates.js";

/** The target of outbox records that leave the cluster, such as pushes. */
const EXTERNAL_TARGET = 2 ** 32 - 1;

/** A column that has a value only while the node is up. */
const liveColumn = (title, cell) => ({
  title,
  class: "number",
  cell: (node) => (node.is_up ? cell(node) : NONE),
});

function nodeState(node) {
  if (!node.is_up) return html`<${Badge} kind="bad">down<//>`;
  return node.disk_problem
    ? html`<${Badge} kind="warn">sick disk<//>`
    : html`<${Badge} kind="good">up<//>`;
}

const NODE_COLUMNS = [
  { title: "Node", cell: (node) => `node ${node.node}` },
  { title: "State", cell: nodeState },
  { title: "Address", cell: (node) => html`<code>${node.grpc}</code>` },
  liveColumn("Uptime", (node) => formatDuration(node.uptime_ms)),
  liveColumn("fsync p50", (node) => formatDuration(node.fsync.p50_us / 1000)),
  liveColumn("fsync p99", (node) => formatDuration(node.fsync.p99_us / 1000)),
  liveColumn(
    "Disk free",
    (node) => `${formatBytes(node.disk_free_bytes)} of ${formatBytes(node.disk_bytes)}`,
  ),
  liveColumn("Version", (node) => node.version),
];

const GROUP_COLUMNS = [
  {
    title: "Group",
    cell: ({ group, kind }) => html`<${GroupDot} group=${group} />${group} ${kind}`,
  },
  {
    title: "Leader",
    cell: ({ leader }) =>
      html`<${Badge} kind=${leader ? "good" : "bad"}>${leader ? `node ${leader}` : "none"}<//>`,
  },
  countColumn("Term", "term"),
  countColumn("Committed", "committed"),
];

/** The state of a node's replica of a group. */
function replicaState(group, node) {
  const replica = node.is_up && group.replicas.find((replica) => replica.node === node.node);
  if (!replica)
    return group.members.includes(node.node) ? html`<${Badge} kind="bad">missing<//>` : NONE;
  if (replica.halted) return html`<${Badge} kind="bad">halted<//>`;
  const notes = [
    replica.lag > 0 && `${formatCount(replica.lag)} behind`,
    replica.repairing && "repairing",
  ].filter(Boolean);
  const kind = replica.role === "stopped" ? "bad" : notes.length ? "warn" : "";
  return html`<${Badge} kind=${kind}>${[replica.role, ...notes].join(", ")}<//>`;
}

function describeBacklog({ source, target, waiting, refused }) {
  const to = target === EXTERNAL_TARGET ? "external subscribers" : `group ${target}`;
  return `${plural(waiting, "record")} from group ${source} to ${to}${refused ? ` (${refused})` : ""}`;
}

export function ClusterPage({ cluster }) {
  if (!cluster) return html`<${PageHeader} title="Cluster" summary="Loading …" />`;
  const { nodes, groups, outbox } = cluster;
  const up = nodes.filter((node) => node.is_up).length;
  const summary = `${up} of ${plural(nodes.length, "node")} up, ${plural(groups.length, "group")}`;
  const replicaColumns = nodes.map((node) => ({
    title: `Node ${node.node}`,
    cell: (group) => replicaState(group, node),
  }));
  const chart = ({ group }) =>
    html`<${RateChart}
      title="Group ${group}"
      counter="entries ${group}"
      color=${groupColor(group)}
    />`;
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
        <${Card} title="Log entries">${groups.map(chart)}<//>
        <${Card} title="Outbox"
          ><p class="muted">
            ${outbox.map(describeBacklog).join("; ") || "No records wait for another group."}
          </p><//
        >
      </div>
    </div>
    <${Card} title="Groups">
      <${Table}
        label="Groups"
        columns=${[...GROUP_COLUMNS, ...replicaColumns]}
        rows=${groups}
        rowKey=${(group) => group.group}
        empty="No node reports a group."
      />
    <//>
    <${Card} title="Nodes">
      <${Table} label="Nodes" columns=${NODE_COLUMNS} rows=${nodes} rowKey=${(node) => node.node} />
    <//>
  `;
}
