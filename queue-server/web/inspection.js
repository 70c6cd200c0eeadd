// What happens in a queue: why its messages wait, its consumers, its tenants and its schedules.

import { html, useState } from "./vendor/preact.js";
import { post } from "./api.js";
import { Badge, Card, MessageLink } from "./components.js";
import {
  NONE,
  capitalize,
  formatBody,
  formatCount,
  formatDuration,
  formatMinute,
} from "./format.js";
import { ActionButton } from "./forms.js";
import { TenantDialog } from "./queue-dialogs.js";
import { Table, countColumn, failureColumn, numberColumn, textColumn } from "./table.js";

/** The short name and the colour of each reason to wait. */
const WAITS = {
  in_line: ["in line", ""],
  no_consumer: ["no consumer", "warn"],
  behind_in_group: ["behind in group", ""],
  delayed: ["delayed", ""],
  backoff: ["backoff", "warn"],
  in_flight_limit: ["in-flight limit", "info"],
  rate_limit: ["rate limit", "info"],
  paused: ["paused", "info"],
  moving: ["moving", "warn"],
  uncommitted: ["uncommitted", ""],
};

/** A reason to wait, for a table. */
export function WaitBadge({ wait }) {
  const [label, kind] = WAITS[wait.reason] ?? [wait.text, ""];
  return html`<${Badge} kind=${kind}>${label}<//>`;
}

/** A reason to wait as a sentence, with a link to the blocking message and in local time. */
export function WaitText({ wait: { text, behind, until_ms: until }, queue, now }) {
  const end = `until ${formatMinute(until)}, which is in ${formatDuration(until - now)}`;
  const sentence = `${capitalize(text.replace(/until \S+$/, end))}.`;
  if (!behind) return sentence;
  const [before, after] = sentence.split(behind);
  return html`${before}<${MessageLink} queue=${queue} id=${behind} />${after}`;
}

/** @param {string} queue */
const blockedColumns = (queue) => [
  textColumn("Blocked group", (row) => row.group),
  { title: "Blocking message", cell: ({ id }) => html`<${MessageLink} queue=${queue} id=${id} />` },
  failureColumn("Receives", "times_received"),
  countColumn("Behind it", "waiting"),
];

export function Waits({ queue, inspection }) {
  const { waits, blocked_groups: groups, reached_limits: limits, now_ms: now } = inspection;
  // The table says the same.
  const others = waits
    .filter(({ behind }) => groups.every((group) => group.id !== behind))
    .map((wait) => ({ ...wait, text: wait.text.replace(/^the tenant/, "a tenant") }));
  const item = (wait) =>
    html`<li>
      <${WaitBadge} wait=${wait} />
      <span><${WaitText} wait=${wait} queue=${queue} now=${now} /></span>
    </li>`;
  const blocked = html`
    <p class="note bad">
      A message that keeps failing holds back the rest of its group. Open it to delete or move it.
    </p>
    <${Table}
      label="Blocked groups"
      columns=${blockedColumns(queue)}
      rows=${groups}
      rowKey=${(row) => row.group}
    />
  `;
  return html`<${Card} title="Why messages wait">
    ${limits.map((text) => html`<p class="note bad">In the last 30 seconds: ${text}</p>`)}
    ${groups.length > 0 && blocked}
    ${
      others.length > 0 &&
      html`<ul class="waits">
        ${others.map(item)}
      </ul>`
    }
    ${waits.length === 0 && html`<p class="muted">No message waits.</p>`}
  <//>`;
}

export function Consumers({ inspection: { consumers, now_ms: now } }) {
  const ago = (ms) => (ms < 1000 ? "now" : `${formatDuration(ms)} ago`);
  const columns = [
    {
      ...textColumn("Key", ({ key, key_name: name }) => (name ? `${name} (${key})` : key)),
      class: "wrap",
    },
    textColumn("Address", (row) => row.address || NONE),
    numberColumn("Last receive", (row) => now - row.last_receive_ms, ago),
    countColumn("In flight", "in_flight"),
  ];
  return html`<${Card} title="Consumers">
    <${Table}
      label="Consumers"
      columns=${columns}
      rows=${consumers}
      rowKey=${(row) => `${row.key} ${row.address}`}
      empty="Nobody has asked for messages in the last 15 minutes."
    />
  <//>`;
}

/** Pauses or resumes a tenant, and keeps its other limits. */
function PauseTenant({ queue, tenant, isPaused }) {
  const label = isPaused ? "Resume" : "Pause";
  return html`<${ActionButton}
    label=${label}
    description="${label} tenant ${tenant}"
    action=${() => post("queue/pause", { queue, tenant, paused: !isPaused })}
  />`;
}

/** The limits in effect of each tenant that has some: the declared ones, under the overrides. */
function tenantLimits({ attributes, overrides, paused_tenants: paused }) {
  const byName = new Map(Object.entries(attributes.tenants));
  for (const { tenant, name, value } of overrides.filter((override) => override.tenant)) {
    const limits = byName.get(tenant)?.split(" ") ?? [];
    const others = limits.filter((limit) => limit.split("=")[0] !== name);
    byName.set(tenant, [...others, ...(name === "paused" ? [] : [`${name}=${value}`])].join(" "));
  }
  for (const tenant of paused) byName.set(tenant, "paused");
  return byName;
}

/** Tenants that have limits of their own or are paused are listed even without messages. */
export function Tenants({ queue, details, inspection: { tenants, tenants_sampled: isSampled } }) {
  const paused = new Set(details.paused_tenants);
  const byName = tenantLimits(details);
  // The dialog is not part of the row, which disappears with the tenant's last message.
  const [change, setChange] = useState(/** @type {object | null} */ (null));
  const changeButton = (label, tenant) =>
    html`<button
      type="button"
      class=${label === "Delete" ? "danger" : ""}
      aria-haspopup="dialog"
      aria-label="${label} the messages of ${tenant}"
      onClick=${() => setChange({ tenant, deletes: label === "Delete" })}
    >
      ${label}
    </button>`;
  const others = [...byName.keys()].filter((name) => tenants.every((row) => row.tenant !== name));
  const count = (title, field) =>
    numberColumn(
      title,
      (row) => row[field] ?? -1,
      (value) => (value < 0 ? NONE : formatCount(value)),
    );
  const columns = [
    textColumn("Tenant or group", (row) => row.tenant),
    count("Visible", "visible"),
    count("In flight", "in_flight"),
    count("Retrying", "retrying"),
    {
      title: "Limit",
      cell: ({ tenant, wait }) =>
        wait ? html`<${WaitBadge} wait=${wait} />` : byName.get(tenant) || NONE,
    },
    {
      title: "Actions",
      cell: ({ tenant }) =>
        html`<${PauseTenant} queue=${queue} tenant=${tenant} isPaused=${paused.has(tenant)} />
          ${details.may_manage && [changeButton("Move", tenant), " ", changeButton("Delete", tenant)]}`,
    },
  ];
  return html`<${Card} title="Busiest tenants">
    <${Table}
      label="Busiest tenants"
      columns=${columns}
      rows=${[...tenants, ...others.map((tenant) => ({ tenant }))]}
      rowKey=${(row) => row.tenant}
      empty="No waiting message has a MessageGroupId."
    />
    ${isSampled && html`<p class="muted">There are too many tenants to compare them all.</p>`}
    ${change && html`<${TenantDialog} queue=${queue} ...${change} onClose=${() => setChange(null)} />`}
  <//>`;
}

/** A due time that is this far in the past means that the queue refuses the message. */
const OVERDUE_MS = 10_000;

export function Schedules({ inspection: { schedules, now_ms: now } }) {
  if (schedules.length === 0) return null;
  const next = (ms) =>
    ms && ms < now - OVERDUE_MS
      ? html`<span class="text-bad">overdue since ${formatMinute(ms)}</span>`
      : formatMinute(ms);
  const columns = [
    textColumn("Schedule", (row) => row.name),
    { title: "Cron", cell: ({ cron }) => html`<code>${cron}</code>` },
    textColumn("Time zone", (row) => row.time_zone),
    {
      title: "Body",
      class: "wrap",
      cell: ({ body }) => html`<span class="excerpt">${formatBody(body)}</span>`,
    },
    countColumn("Last", "last_ms", formatMinute),
    {
      title: "Next",
      cell: (row) => (row.paused ? "paused" : next(row.next_ms)),
    },
  ];
  return html`<${Card} title="Schedules">
    <${Table} label="Schedules" columns=${columns} rows=${schedules} rowKey=${(row) => row.name} />
  <//>`;
}
