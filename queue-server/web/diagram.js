// The diagram of the cluster: a circle for each node, an arc around it for each of its replicas, and
// a curve from each leader to its followers.

import { html } from "./vendor/preact.js";
import { shardColor } from "./components.js";
import { formatDuration } from "./format.js";

const HEIGHT = 470;
const NODE_RADIUS = 62;
const ARC_RADIUS = 76;
/** On narrower screens the nodes are closer together, so that their text stays readable. */
const NARROW_PX = 520;
/** The arc of a replica that lags by more entries is dashed. */
const MIN_LAG_ENTRIES = 16;

/** @typedef {{x: number, y: number}} Point */

/** The diagram's width, and the radii of the ellipse on which the nodes lie. @param {number} count */
function layout(count) {
  if (innerWidth < NARROW_PX)
    return count > 3 ? { width: 560, rx: 195, ry: 145 } : { width: 420, rx: 128, ry: 142 };
  return count > 3 ? { width: 760, rx: 285, ry: 138 } : { width: 760, rx: 245, ry: 142 };
}

/** Radians, clockwise from the top. @param {number} index @param {number} count */
const angleOf = (index, count) => (2 * Math.PI * index) / count - Math.PI / 2;

/** @param {number} index @param {number} count */
function nodeCenter(index, count) {
  const { width, rx, ry } = layout(count);
  const angle = angleOf(index, count);
  const [x, y] = count === 1 ? [0, 0] : [Math.cos(angle), Math.sin(angle)];
  return { x: width / 2 + x * rx, y: HEIGHT / 2 + (count === 3 ? 34 : 0) + y * ry };
}

/** @param {Point} center @param {number} index @param {number} count */
function arcPath(center, index, count) {
  const gap = count > 1 ? 0.09 : 0.001;
  const [from, to] = [angleOf(index, count) + gap, angleOf(index + 1, count) - gap];
  const point = (angle) =>
    `${center.x + ARC_RADIUS * Math.cos(angle)},${center.y + ARC_RADIUS * Math.sin(angle)}`;
  return `M${point(from)}A${ARC_RADIUS},${ARC_RADIUS} 0 ${to - from > Math.PI ? 1 : 0} 1 ${point(to)}`;
}

/** Each shard's curve has its own bend. @param {Point} from @param {Point} to @param {number} index @param {number} count */
function linkPath(from, to, index, count) {
  const [dx, dy] = [to.x - from.x, to.y - from.y];
  const length = Math.hypot(dx, dy) || 1;
  const [ux, uy] = [dx / length, dy / length];
  const bend = (index - (count - 1) / 2) * 26;
  const edge = ARC_RADIUS + 10;
  const control = `${from.x + dx / 2 - uy * bend},${from.y + dy / 2 + ux * bend}`;
  return `M${from.x + ux * edge},${from.y + uy * edge}Q${control} ${to.x - ux * edge},${to.y - uy * edge}`;
}

function NodeCircle({ node, center, shards }) {
  const arcs = shards.map((shard, index) => {
    const replica = shard.replicas.find((replica) => replica.node === node.node);
    if (!node.is_up || !replica) return null;
    const state =
      shard.leader === node.node ? "leader" : replica.lag > MIN_LAG_ENTRIES ? "lagging" : "";
    return html`<path
      class="arc ${shardColor(shard.shard)} ${state}"
      d=${arcPath(center, index, shards.length)}
    />`;
  });
  const led = shards.filter((shard) => shard.leader === node.node).length;
  const role = !node.is_up ? "down" : led ? `leads ${led} of ${shards.length}` : "follower";
  const { x, y } = center;
  return html`
    <g class=${node.is_up ? "up" : "down"} data-node=${node.node}>
      <circle cx=${x} cy=${y} r=${NODE_RADIUS} />
      ${arcs}
      <text class=${node.name === node.node ? "node-name" : ""} x=${x} y=${y + 2}
        >${node.name.replace(/\.\D.*/, "")}</text
      >
      <text x=${x} y=${y + 22}>${role}</text>
      ${node.is_up && html`<text x=${x} y=${y + 38}>fsync ${formatDuration(node.fsync.p50_us / 1000)}</text>`}
    </g>
  `;
}

export function Diagram({ cluster: { nodes, shards } }) {
  const centers = nodes.map((_, index) => nodeCenter(index, nodes.length));
  const centerIfUp = (name) => centers[nodes.findIndex((node) => node.node === name && node.is_up)];
  const links = shards.flatMap(({ shard, leader, replicas, rate }, index) =>
    replicas.map((replica) => {
      const [from, to] = [centerIfUp(leader), centerIfUp(replica.node)];
      if (!from || !to || from === to) return null;
      const path = linkPath(from, to, index, shards.length);
      return html`<g key="${shard} ${replica.node}" class=${shardColor(shard)}>
        <path class="link" d=${path} />
        <path class="flow ${rate > 0 ? "active" : ""}" d=${path} />
      </g>`;
    }),
  );
  const description = shards.map(({ shard, leader }) =>
    leader ? `node ${leader} leads shard ${shard}` : `shard ${shard} has no leader`,
  );
  return html`
    <svg
      class="diagram"
      role="img"
      aria-label="Diagram: ${description.join("; ")}"
      viewBox="0 0 ${layout(nodes.length).width} ${HEIGHT}"
    >
      ${links}
      ${nodes.map((node, index) => html`<${NodeCircle} key=${node.node} node=${node} center=${centers[index]} shards=${shards} />`)}
    </svg>
  `;
}
