// The settings of a queue, and the dialogs that create and edit one.

import { html, useState } from "./vendor/preact.js";
import { post } from "./api.js";
import { Card, Properties, QueueLink } from "./components.js";
import { formatBytes, formatCount, formatDateTime, formatDuration, route } from "./format.js";
import { Checkbox, CmqFields, Field, FormDialog } from "./forms.js";
import { useGuardedChange } from "./queue-dialogs.js";

const formatSeconds = (seconds) =>
  seconds > 0 && seconds % 60 === 0 ? formatDuration(seconds * 1000) : `${seconds} s`;

/**
 * The kinds of attributes. The server lists each attribute with its name, label and kind. A kind
 * with an `example` is a text or "none", one with a `unit` is a number, and the rest are switches.
 */
const KINDS = {
  messages: { unit: "", format: formatCount },
  bytes: { unit: " in bytes", format: formatBytes },
  seconds: { unit: " in seconds", format: formatSeconds },
  limit: { example: "5", format: String },
  rate: { example: "10/s", format: String },
  backoff: { example: "1s..10m", format: String },
  switch: { format: () => "on" },
};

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

/** The one attribute with a single value that only CMQ has. */
const REWIND = "rewind_s";

/** The value in effect, or nothing if the attribute is off. */
function describeAttribute({ attributes, overrides }, { name, kind, override_name: overrideName }) {
  const value = attributes[name];
  const isOff = [false, "none"].includes(value) || (name === REWIND && !value);
  const declared = isOff ? "" : KINDS[kind].format(value);
  const override = overrides.find((it) => !it.tenant && it.name === overrideName);
  if (!override) return declared;
  if (kind === "switch") return `${override.value === "true" ? "on" : "off"} (an override)`;
  return `${override.value} (an override; declared: ${declared || "none"})`;
}

/** The tags, and the attributes of SQS that the server keeps as they were given. */
function metadataPairs(metadata) {
  const labels = { sqs: "", tag: "Tag " };
  return Object.entries(metadata).flatMap(([key, value]) => {
    const [, prefix, name] = /^(sqs|tag):(.*)$/s.exec(key) ?? [];
    return prefix ? [[labels[prefix] + name, html`<code>${value}</code>`]] : [];
  });
}

export function Settings({ details }) {
  const { attributes, dead_letter_sources: sources } = details;
  const { dead_letter: policy, transaction } = attributes;
  const pairs = [
    ...details.attribute_fields.map((field) => [field.label, describeAttribute(details, field)]),
    [
      "Transactions",
      transaction &&
        `first check after ${transaction.first_check_s} s, slowest after ${transaction.max_checks} checks`,
    ],
    ["Single tenants", tenantLines(attributes.tenants).join("; ")],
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
    ...metadataPairs(details.metadata),
    ["Bytes sent", formatBytes(details.counters.sent_bytes)],
    ["Created", formatDateTime(details.created_ms)],
    ["Shard", String(details.shard)],
  ];
  return html`<${Card} title="Settings"><${Properties} pairs=${pairs} /><//>`;
}

function NumberField({ value, ...props }) {
  return html`<${Field} type="number" min="0" defaultValue=${value} ...${props} />`;
}

function AttributeField({ field: { name, label, kind }, value }) {
  const { unit, example } = KINDS[kind];
  if (example) {
    return html`<${Field}
      label=${label}
      name=${name}
      placeholder="none, or such as ${example}"
      defaultValue=${value === "none" ? "" : value}
    />`;
  }
  return unit === undefined
    ? html`<${Checkbox} label=${label} name=${name} defaultChecked=${value} />`
    : html`<${NumberField} label=${label + unit} name=${name} value=${value} required />`;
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
    const { queue, visibility_timeout_s, trace } = values;
    const attributes = { visibility_timeout_s, trace, dead_letter: deadLetterPolicy(values) };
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
        <${NumberField}
          label="Visibility timeout in seconds"
          name="visibility_timeout_s"
          placeholder="30"
        />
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
function editedAttributes(fields, before, values) {
  const { first_check_s, max_checks = 0 } = values;
  const after = Object.fromEntries([
    // Only a text can be left empty.
    ...fields.map(({ name }) => [name, values[name] ?? "none"]),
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

export function EditQueueDialog({ queue, attributes: latest, fields, onClose }) {
  const [attributes] = useState(latest);
  const { change, confirmationField } = useGuardedChange("queue/update");
  const save = ({ confirmation, ...values }) =>
    change({ queue, attributes: editedAttributes(fields, attributes, values) }, confirmation);
  const input = (field) =>
    html`<${AttributeField} field=${field} value=${attributes[field.name]} />`;
  const ofDelivery = fields.filter((field) => field.controls_delivery);
  const ofMessages = fields.filter((field) => !field.controls_delivery && field.name !== REWIND);
  return html`
    <${FormDialog} title="Edit ${queue}" actions=${[["Save", save]]} onClose=${onClose}>
      <h3>Delivery</h3>
      <div class="fields">
        ${ofDelivery.map(input)}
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
        ${ofMessages.filter(({ kind }) => kind !== "switch").map(input)}
        <div class="full">${ofMessages.filter(({ kind }) => kind === "switch").map(input)}</div>
      </div>
      <${CmqFields} isUsed=${Boolean(attributes[REWIND] || attributes.transaction)}>
        ${fields.filter(({ name }) => name === REWIND).map(input)}
        <${NumberField}
          label="First transaction check in seconds"
          name="first_check_s"
          placeholder="no transactions"
          value=${attributes.transaction?.first_check_s}
        />
        <${NumberField}
          label="Checks at doubling intervals"
          name="max_checks"
          value=${attributes.transaction?.max_checks}
        />
      <//>
      ${confirmationField}
    <//>
  `;
}
