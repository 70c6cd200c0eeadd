// Key pairs and their permissions.

import { html, useState } from "./vendor/preact.js";
import { get, post, usePolling } from "./api.js";
import { Badge, Card, ErrorNote, PageHeader, Pager, Properties } from "./components.js";
import { formatMinute } from "./format.js";
import { Checkbox, DialogButton, Field, FormDialog } from "./forms.js";
import { Table } from "./table.js";

const PERMISSIONS = ["read", "send", "receive", "subscribe", "operate", "manage"];

/** A grant as `tercet key` writes it. */
const formatGrant = (grant) =>
  `${grant.pattern}=${PERMISSIONS.filter((name) => grant[name]).join(",")}`;

function GrantFields() {
  return html`
    <div class="fields">
      <${Field} label="Queues and topics: a name, a prefix with *, or *" name="pattern" required />
      <fieldset>
        <legend>Permissions</legend>
        ${PERMISSIONS.map((name) => html`<${Checkbox} label=${name} name=${name} />`)}
      </fieldset>
    </div>
  `;
}

/** Without a choice the server refuses the change if there are such flows, and names them. */
function FlowsField() {
  return html`<label class="field"
    >Its flows to a URL or to another team
    <select name="flows">
      <option value="0">Show them first, if there are any</option>
      <option value="1">Keep them</option>
      <option value="2">Pause them</option>
    </select>
  </label>`;
}

function NewSecret({ id, secret }) {
  const pairs = [
    ["Key id", html`<code>${id}</code>`],
    ["Secret", html`<code>${secret}</code>`],
  ];
  return html`<p>Copy the secret now; it is not shown again.</p>
    <${Properties} pairs=${pairs} />`;
}

function CreateKeyDialog({ onClose }) {
  async function create({ name = "", expires_days, ...grant }) {
    return html`<${NewSecret} ...${await post("key/create", { name, expires_days, grant })} />`;
  }
  return html`<${FormDialog}
    title="Create a key pair"
    actions=${[["Create", create]]}
    isFinal
    onClose=${onClose}
  >
    <div class="fields">
      <${Field} label="Name: what it is for" name="name" maxlength="80" />
      <${Field}
        label="Days until it expires"
        name="expires_days"
        type="number"
        min="1"
        placeholder="never"
      />
    </div>
    <${GrantFields} />
  <//>`;
}

function GrantDialog({ id, onClose }) {
  const save = async ({ flows, ...grant }) =>
    void (await post("key/grant", { id, grant, flows: Number(flows) }));
  return html`<${FormDialog}
    title="Change permissions"
    actions=${[["Save", save]]}
    onClose=${onClose}
  >
    <p>
      Sets the permissions of <code>${id}</code> for one pattern. Without any permission the pattern
      is removed. Other patterns stay.
    </p>
    <${GrantFields} />
    <${FlowsField} />
  <//>`;
}

function RotateDialog({ id, onClose }) {
  const rotate = async (values) =>
    html`<${NewSecret} ...${await post("key/rotate", { id, ...values })} />`;
  return html`<${FormDialog}
    title="Rotate the secret"
    actions=${[["Rotate", rotate]]}
    isFinal
    onClose=${onClose}
  >
    <p>Creates a new secret for <code>${id}</code>.</p>
    <${Field}
      label="Minutes for which the old secret stays valid"
      name="overlap_minutes"
      type="number"
      min="0"
      defaultValue="10080"
      required
    />
  <//>`;
}

function RevokeDialog({ id, onClose }) {
  const revoke = async ({ flows }) => void (await post("key/revoke", { id, flows: Number(flows) }));
  return html`<${FormDialog}
    title="Revoke the key pair"
    actions=${[["Revoke", revoke]]}
    onClose=${onClose}
  >
    <p>Programs that use <code>${id}</code> lose access at once. This cannot be undone.</p>
    <${FlowsField} />
  <//>`;
}

function Actions({ id, isRole }) {
  return html`<div class="toolbar">
    <${DialogButton}
      label="Permissions"
      description="Permissions of ${id}"
      dialog=${GrantDialog}
      id=${id}
    />
    ${!isRole && html`<${DialogButton} label="Rotate" description="Rotate ${id}" dialog=${RotateDialog} id=${id} />`}
    <${DialogButton}
      label="Revoke"
      description="Revoke ${id}"
      class="danger"
      dialog=${RevokeDialog}
      id=${id}
    />
  </div>`;
}

function Expiry({ ms }) {
  if (!ms) return "never";
  return html`${formatMinute(ms)} ${ms <= Date.now() && html`<${Badge} kind="bad">expired<//>`}`;
}

function SecretStatus({ rotated_ms, created_ms }) {
  return formatMinute(rotated_ms || created_ms);
}

const COLUMNS = [
  {
    title: "Key pair",
    value: ({ id, name }) => name || id,
    cell: ({ id, name, trusts }) =>
      html`${(name || trusts) && html`<div>${name || trusts}</div>`}<code>${id}</code>`,
  },
  {
    title: "Permissions",
    class: "wrap",
    cell: ({ grants }) => grants.map(formatGrant).join(" ") || "none",
  },
  {
    title: "Secret created",
    value: (key) => key.rotated_ms || key.created_ms,
    cell: (key) => html`<${SecretStatus} ...${key} />`,
  },
  {
    title: "Expires",
    value: (key) => key.expires_ms || Number.MAX_VALUE,
    cell: (key) => html`<${Expiry} ms=${key.expires_ms} />`,
  },
  {
    title: "Last used",
    value: (key) => key.last_used_ms,
    cell: (key) => (key.last_used_ms ? formatMinute(key.last_used_ms) : "never"),
  },
  {
    title: "Actions",
    cell: ({ id, trusts }) => html`<${Actions} id=${id} isRole=${Boolean(trusts)} />`,
  },
];

export function KeysPage() {
  const [after, setAfter] = useState("");
  const { data, error } = usePolling(() => get("keys", { after }), 1000, [after]);
  return html`
    <${PageHeader} title="Keys">
      <${DialogButton} label="Create key pair" class="primary" dialog=${CreateKeyDialog} />
    <//>
    <${ErrorNote} error=${error} />
    <${Card}>
      <${Table}
        label="Key pairs"
        columns=${COLUMNS}
        rows=${data?.keys}
        rowKey=${(key) => key.id}
        empty="There are no key pairs yet."
      />
      <${Pager} after=${after} next=${data?.next} onChange=${setAfter} />
    <//>
    <p class="muted">The operator's key pair is a file on each node and is not listed here.</p>
  `;
}
