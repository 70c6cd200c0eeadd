// The first page: what needs attention, and the next step for each problem.

import { html } from "./vendor/preact.js";
import { get, usePolling } from "./api.js";
import { Badge, Card, ErrorNote, PageHeader, Properties } from "./components.js";
import { capitalize, formatCount, formatDuration, formatMinute, plural, route } from "./format.js";
import { MessageLookup } from "./messages.js";
import { BACKLOG_COLUMNS, IncompleteNote } from "./queues.js";
import { Table } from "./table.js";

/** The colour of the badge for each severity. */
const BADGES = { critical: "bad", warning: "warn", info: "info" };

/** The link to what a problem concerns. */
function subjectOf({ queue, topic, reason }) {
  if (queue) return { title: queue, href: route("queue", queue) };
  if (topic) return { title: topic, href: route("topic", topic) };
  return { title: capitalize(reason), href: route("cluster") };
}

/** The server makes the list, and writes its texts. */
function Problem({ problem, now }) {
  const { kind, severity, details, advice, command, since_ms: since } = problem;
  const { title, href } = subjectOf(problem);
  const age = formatDuration(Math.max(0, now - since));
  return html`<li>
    <div><${Badge} kind=${BADGES[severity]}>${capitalize(kind.replaceAll("_", " "))}<//></div>
    <div>
      <a class="name" href=${href}>${title}</a>
      ${details && html`<p>${details}</p>`}
      ${since > 0 && html`<p>First seen ${age} ago, on ${formatMinute(since)}.</p>`}
    </div>
    <div>
      <p class="muted">${advice}</p>
      ${command && html`<p><code>${command}</code></p>`}
    </div>
  </li>`;
}

function Overview({ attention, cluster }) {
  const { problems } = attention;
  const unlisted = attention.problems_total - problems.length;
  const up = cluster.nodes.filter((node) => node.is_up).length;
  const totals = [
    ["Queues", formatCount(attention.queues)],
    ["Visible", formatCount(attention.visible)],
    ["In flight", formatCount(attention.leased)],
    ["Delayed", formatCount(attention.delayed)],
    ["Nodes up", `${up} of ${cluster.nodes.length}`],
  ];
  const list = html`<${Card} title="Needs attention">
    <ul class="problems" aria-label="Needs attention">
      ${problems.map((it) => html`<${Problem} key=${it.reason} problem=${it} now=${cluster.now_ms} />`)}
    </ul>
    ${unlisted > 0 && html`<p class="muted">And ${plural(unlisted, "more problem")}.</p>`}
  <//>`;
  return html`
    ${problems.length ? list : html`<p class="note good calm">Nothing needs attention.</p>`}
    <${Properties} class="counters" pairs=${totals} />
    <${Card} title="Fullest queues">
      <${Table}
        label="Fullest queues"
        columns=${BACKLOG_COLUMNS}
        rows=${attention.fullest}
        rowKey=${(row) => row.queue}
        empty="There are no queues yet."
      />
    <//>
  `;
}

export function AttentionPage({ cluster }) {
  const { data, error } = usePolling(() => get("attention"), 1000);
  return html`
    <${PageHeader} title="Overview"><${MessageLookup} /><//>
    <${ErrorNote} error=${error} />
    <${IncompleteNote} list=${data} />
    ${data && cluster && html`<${Overview} attention=${data} cluster=${cluster} />`}
  `;
}
