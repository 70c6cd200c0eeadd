// The settings of a queue, and the dialogs that create and edit one.

import { html, useState } from "./vendor/preact.js";
import { post } from "./api.js";
import { Card, Properties, QueueLink } from "./components.js";
import { formatBytes, formatDateTime, formatDuration, route } from "./format.js";
import { Checkbox, Field, FormDialog } from "./forms.js";

/** The limits on delivery: attribute, label and example. Their values are texts, or "none". */
const LIMITS = [
  ["max_in_flight", "Maximum in flight", "5"],
  ["max_rate", "Maximum rate", "10/s"],
  ["tenant_max_in_flight", "In flight for each tenant", "5"],
  ["tenant_max_rate", "Rate for each tenant", "600/m"],
  ["backoff", "Backoff", "1s..10m"],
];
const NUMBERS = [
  ["lease_s", "Visibility timeout in seconds"],
  ["delay_s", "Delivery delay in seconds"],
  ["poll_wait_s", "Receive wait time in seconds"],
  ["retention_s", "Retention in seconds"],
  ["max_message_bytes", "Maximum message size in bytes"],
  ["max_messages", "Maximum number of messages"],
  ["dedup_window_s", "Deduplication window in seconds"],
  ["rewind_s", "Rewind in seconds"],
];
const SWITCHES = [
  ["trace", "Record message timelines"],
  ["group_batches", "Several messages of a group in one receive"],
  ["dedup_per_group", "Deduplicate within each group"],
];

const formatSeconds = (seconds) => seconds && formatDuration(seconds * 1000);

const tenantLines = (tenants) => Object.entries(tenants).map((pair) => pair.join(": "));

/** The reverse of `tenantLines`. A name may contain colons. */
function parseTenants(text = "") {
  const parse = (line) => {
    const match = /^\s*(.+):(.+)$/.exec(line);
    if (!match) throw new Error(`"${line}" is not of the form TENANT: LIMITS`);
    return [match[1], match[2].trim()];
  };
  const lines = text.split("\n").filter((line) => line.trim());
  return Object.fromEntries(lines.map(parse));
}

export function Settings({ details }) {
  const { attributes, dead_letter_sources: sources } = details;
  const policy = attributes.dead_letter;
  const pairs = [
    ["Visibility timeout", `${attributes.lease_s} s`],
    [
      "Dead-letter queue",
      policy
        ? html`<${QueueLink} name=${policy.queue} /> (${policy.unit}: ${policy.max_times})`
        : "none",
    ],
    [
      "Dead letters from",
      sources.length &&
        sources.map((name, index) => html`${index ? ", " : ""}<${QueueLink} name=${name} />`),
    ],
    ...LIMITS.map(([name, label]) => [label, attributes[name] !== "none" && attributes[name]]),
    ["Single tenants", tenantLines(attributes.tenants).join("; ")],
    ["Delivery delay", formatSeconds(attributes.delay_s)],
    ["Receive wait time", formatSeconds(attributes.poll_wait_s)],
    ["Retention", formatSeconds(attributes.retention_s)],
    ["Rewind", formatSeconds(attributes.rewind_s)],
    ["Maximum message size", formatBytes(attributes.max_message_bytes)],
    ["Timelines", attributes.trace ? "on" : "off"],
    ["Bytes sent", formatBytes(details.counters.sent_bytes)],
    ["Created", formatDateTime(details.created_ms)],
    ["Shard", String(details.shard)],
  ];
  return html`<${Card} title="Settings"><${Properties} pairs=${pairs} /><//>`;
}

function NumberField({ value, ...props }) {
  return html`<${Field} type="number" min="0" defaultValue=${value} ...${props} />`;
}

function DeadLetterFields({ policy }) {
  const option = (unit) => html`<option defaultSelected=${unit === policy?.unit}>${unit}</option>`;
  return html`
    <${Field}
      label="Dead-letter queue"
      name="target"
      placeholder="none"
      defaultValue=${policy?.queue}
    />
    <div class="pair">
      <${NumberField} label="After" name="max_times" value=${policy?.max_times ?? 3} required />
      <label class="field"
        >Counting<select name="unit">
          ${["receives", "failures", "seconds"].map(option)}
        </select></label
      >
    </div>
  `;
}

const deadLetterPolicy = ({ target, unit, max_times }) =>
  target ? { queue: target, unit, max_times } : null;

export function CreateQueueDialog({ onClose }) {
  async function create(values) {
    const { queue, lease_s, trace } = values;
    const attributes = { lease_s, trace, dead_letter: deadLetterPolicy(values) };
    await post("queue/create", { queue, attributes });
    location.hash = route("queue", queue);
  }
  return html`
    <${FormDialog} title="Create a queue" actions=${[["Create", create]]} onClose=${onClose}>
      <p class="muted">
        A name that ends in .fifo makes a FIFO queue. The dead-letter queue must exist.
      </p>
      <div class="fields">
        <${Field} label="Name" name="queue" required />
        <${NumberField} label="Visibility timeout in seconds" name="lease_s" placeholder="30" />
        <${DeadLetterFields} />
        <${Checkbox} label="Record message timelines" name="trace" />
      </div>
    <//>
  `;
}

/** The entries of `after` that differ from those of `before`. */
function changedEntries(before, after) {
  const isEqual = (a, b) =>
    a instanceof Object && b instanceof Object
      ? Object.keys(a).every((key) => a[key] === b[key])
      : a === b;
  return Object.entries(after).filter(([name, value]) => !isEqual(before[name], value));
}

/** Only what was edited is sent, so that the changes of others stay. */
function editedAttributes(before, values) {
  const { first_check_s, max_checks = 0 } = values;
  const after = Object.fromEntries([
    ...[...NUMBERS, ...SWITCHES, ["paused"]].map(([name]) => [name, values[name]]),
    ...LIMITS.map(([name]) => [name, values[name] ?? "none"]),
    ["dead_letter", deadLetterPolicy(values)],
    ["transaction", first_check_s ? { first_check_s, max_checks } : null],
  ]);
  // An empty policy and the limits "default" remove what is there.
  const changes = changedEntries(before, after).map(([name, value]) => [name, value ?? {}]);
  const defaults = Object.keys(before.tenants).map((name) => [name, "default"]);
  const tenants = { ...Object.fromEntries(defaults), ...parseTenants(values.tenants) };
  return {
    ...Object.fromEntries(changes),
    tenants: Object.fromEntries(changedEntries(before.tenants, tenants)),
  };
}

export function EditQueueDialog({ queue, attributes: latest, onClose }) {
  const [attributes] = useState(latest);
  const save = async (values) =>
    void (await post("queue/update", { queue, attributes: editedAttributes(attributes, values) }));
  const limit = (/** @type {string[]} */ [name, label, example]) =>
    html`<${Field}
      label=${label}
      name=${name}
      placeholder="none, or such as ${example}"
      defaultValue=${attributes[name] === "none" ? "" : attributes[name]}
    />`;
  const number = (/** @type {string[]} */ [name, label]) =>
    html`<${NumberField} label=${label} name=${name} value=${attributes[name]} required />`;
  const checkbox = (/** @type {string[]} */ [name, label]) =>
    html`<${Checkbox} label=${label} name=${name} defaultChecked=${attributes[name]} />`;
  return html`
    <${FormDialog} title="Edit ${queue}" actions=${[["Save", save]]} onClose=${onClose}>
      <h3>Delivery</h3>
      <div class="fields">
        ${LIMITS.map(limit)} ${checkbox(["paused", "Paused"])}
        <label class="field full"
          >Limits of single tenants, one in each line<textarea
            name="tenants"
            rows="2"
            placeholder="acme: paused max-in-flight=2 max-rate=5/s"
            defaultValue=${tenantLines(attributes.tenants).join("\n")}
          ></textarea>
        </label>
        <${DeadLetterFields} policy=${attributes.dead_letter} />
      </div>
      <h3>Messages</h3>
      <div class="fields">
        ${NUMBERS.map(number)}
        <${NumberField}
          label="First transaction check in seconds"
          name="first_check_s"
          placeholder="no transactions"
          value=${attributes.transaction?.first_check_s}
        />
        <${NumberField}
          label="Transaction checks"
          name="max_checks"
          value=${attributes.transaction?.max_checks}
        />
        <div class="full">${SWITCHES.map(checkbox)}</div>
      </div>
    <//>
  `;
}
