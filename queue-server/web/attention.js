// The first page: what needs attention, and the next step for each problem.

import { html } from "./vendor/preact.js";
import { get, usePolling } from "./api.js";
import { Badge, Card, ErrorNote, PageHeader, Properties } from "./components.js";
import { capitalize, formatCount, formatDuration, formatMinute, plural, route } from "./format.js";
import { MessageLookup } from "./messages.js";
import { BACKLOG_COLUMNS } from "./queues.js";
import { Table } from "./table.js";

const MAX_NAMED_SOURCES = 3;

const backlog = ({ visible, oldest_ms: oldest }) =>
  visible
    ? `${plural(visible, "message")} waiting, the oldest for ${formatDuration(oldest)}.`
    : "No message is waiting.";

/** @param {string[]} names */
function listSources(names) {
  const others = names.length - MAX_NAMED_SOURCES;
  return names.slice(0, MAX_NAMED_SOURCES).join(", ") + (others > 0 ? ` and ${others} more` : "");
}

/** The texts for each problem that the server finds in a queue. */
const PROBLEMS = {
  blocked: (queue) => ({
    kind: "bad",
    label: "Blocked",
    text: `${plural(queue.blocked_groups, "message group")} blocked by a failing message. ${backlog(queue)}`,
    step: "Open the blocking message, and delete or move it.",
  }),
  no_consumer: (queue) => ({
    label: "No consumer",
    text: `Nobody has polled it in the last minute. ${backlog(queue)}`,
    step: "Check that its workers run and can connect.",
  }),
  growing: (queue) => ({
    label: "Growing",
    text: `The backlog has grown by ${formatCount(queue.backlog_growth)} in the last minutes. ${backlog(queue)}`,
    step: "Add workers, or raise the limit that holds the messages back.",
  }),
  dead_letters: (queue, sources) => ({
    label: "Dead letters",
    text: `${plural(queue.visible, "message")} in the dead-letter queue of ${listSources(sources)}.`,
    step: "Fix the cause, then redrive them.",
  }),
  paused: (queue) => ({
    kind: "info",
    label: "Paused",
    text: `Receives return nothing. ${backlog(queue)}`,
    step: "Resume the queue when its workers are ready.",
  }),
};

function queueProblem({ problem, queue, sources }) {
  const link = { title: queue.queue, href: route("queue", queue.queue) };
  return { ...link, ...PROBLEMS[problem](queue, sources) };
}

/** The server's reasons have the form "cause; next step". */
function clusterProblems({ reasons, warnings, blocked, since_ms: since, now_ms: now }) {
  const problem = (kind, label) => (reason) => {
    const [, cause, step] = /^(.*?)(?:; ([^;]*))?$/s.exec(reason) ?? [];
    const first = since[reason];
    return {
      kind,
      label,
      title: capitalize(cause),
      href: route("cluster"),
      text: first && `First seen ${formatDuration(now - first)} ago, on ${formatMinute(first)}.`,
      step: step && `${capitalize(step)}.`,
    };
  };
  const stalled = (line) => ({
    label: "Not delivered",
    title: capitalize(line),
    href: route("queues"),
    // The line of a suspended flow has its own step.
    step: line.includes("suspended") ? "" : "Create the target queue, or make room in it.",
  });
  return [
    ...reasons.map(problem("bad", "Cluster")),
    ...blocked.map(stalled),
    ...warnings.map(problem("warn", "Warning")),
  ];
}

function Problem({ kind = "warn", label, title, href, text, step }) {
  return html`<li>
    <div><${Badge} kind=${kind}>${label}<//></div>
    <div>
      <a class="name" href=${href}>${title}</a>
      ${text && html`<p>${text}</p>`}
    </div>
    <p class="muted">${step}</p>
  </li>`;
}

function Overview({ attention, cluster }) {
  const problems = [...clusterProblems(cluster), ...attention.problems.map(queueProblem)];
  const unlisted = attention.problems_total - attention.problems.length;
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
      ${problems.map((problem) => html`<${Problem} key=${problem.title} ...${problem} />`)}
    </ul>
    ${unlisted > 0 && html`<p class="muted">${plural(unlisted, "more queue")} with problems.</p>`}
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
    ${data && cluster && html`<${Overview} attention=${data} cluster=${cluster} />`}
  `;
}
