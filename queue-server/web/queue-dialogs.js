// The dialogs that change a queue.

import { html, useState } from "./vendor/preact.js";
import { get, post, usePolling } from "./api.js";
import { MessageBody } from "./components.js";
import { plural, route } from "./format.js";
import { BodyField, Field, FilterFields, FormDialog, withAttributeLines } from "./forms.js";

export function SendDialog({ queue, onClose }) {
  const send = async (values) =>
    `Message ${(await post("message/send", { queue, ...values })).id} was sent.`;
  return html`
    <${FormDialog}
      title="Send a message to ${queue}"
      actions=${[["Send", send]]}
      onClose=${onClose}
    >
      <div class="fields">
        <${BodyField} />
        <${Field} label="MessageGroupId" name="group" required=${queue.endsWith(".fifo")} />
        <${Field} label="Delay in seconds" name="delay_s" type="number" min="0" />
      </div>
    <//>
  `;
}

export function ReceiveDialog({ queue, onClose }) {
  const [lease, setLease] = useState(/** @type {any} */ (null));
  async function receive() {
    const received = await post("message/receive", { queue });
    if (!received.message) return "No message can be received now.";
    setLease(received);
    return `Message ${received.message.id} was received (receive count: ${received.message.times_received}).`;
  }
  /** The lease is over after a refusal too. After other errors it ends by itself. */
  const settle =
    (path, result, failed = false) =>
    async () => {
      const form = { queue, receipt: lease.receipt, lease_until_ms: lease.message.due_ms, failed };
      await post(path, form).finally(() => setLease(null));
      return `Message ${lease.message.id} ${result}.`;
    };
  const actions = lease
    ? [
        ["Release", settle("message/release", "was released")],
        ["Fail", settle("message/release", "was released as failed", true)],
        ["Delete", settle("message/ack", "was deleted")],
      ]
    : [["Receive", receive]];
  return html`
    <${FormDialog} title="Receive a message from ${queue}" actions=${actions} onClose=${onClose}>
      <p class="muted">
        This is a real receive: consumers do not get the message until you release it or its
        visibility timeout ends, and it counts toward the dead-letter limit.
      </p>
      ${lease && html`<${MessageBody} body=${lease.message.body} />`}
    <//>
  `;
}

/** The progress or the result of a redrive, as a sentence. */
export function describeRedrive(job) {
  const verb = job.deletes ? "deleted" : "moved";
  const result = job.is_dry_run
    ? `${plural(job.matched, "message")} matched, none ${verb}`
    : `${plural(job.moved, "message")} ${verb}`;
  const total = Math.max(job.visible_at_start, job.scanned);
  const end = job.is_stopped ? "Stopped" : "Finished";
  const state = job.is_ended ? end : `Running, ${job.scanned} of ${total} scanned`;
  const left = job.left_behind ? ` Left behind: ${job.left_behind}.` : "";
  return `${state}: ${result}.${left}${job.blocked ? ` Blocked: ${job.blocked}` : ""}`;
}

/** A failed poll, as during an election, does not end the redrive. */
function RedriveProgress({ queue }) {
  const { data, error } = usePolling(() => get("queue", { queue }), 500);
  const text = error ?? (data?.redrive ? describeRedrive(data.redrive) : "Starting …");
  return html`<span class=${error ? "text-bad" : ""}>${text}</span>`;
}

export function RedriveDialog({ queue, onClose }) {
  const start =
    (isDryRun) =>
    async ({ target, max_messages, rate, ...filter }) => {
      await post("redrive/start", {
        queue,
        target,
        max_messages,
        rate,
        filter: withAttributeLines(filter),
        is_dry_run: isDryRun,
      });
      return html`<${RedriveProgress} key=${performance.now()} queue=${queue} />`;
    };
  const actions = [
    ["Count only", start(true)],
    ["Redrive", start(false)],
  ];
  return html`
    <${FormDialog} title="Redrive messages of ${queue}" actions=${actions} onClose=${onClose}>
      <p class="muted">
        Moves the visible messages that match. Without a target, each dead letter returns to its
        source queue.
      </p>
      <div class="fields">
        <${Field} label="Target queue" name="target" />
        <${FilterFields} />
        <${Field} label="Minimum failures" name="min_failed" type="number" min="0" />
        <${Field} label="Minimum receives" name="min_received" type="number" min="0" />
        <${Field}
          label="Maximum number of messages"
          name="max_messages"
          type="number"
          min="1"
          placeholder="all"
        />
        <${Field}
          label="Messages per second"
          name="rate"
          type="number"
          min="1"
          placeholder="no limit"
        />
      </div>
    <//>
  `;
}

/** Moves or deletes all messages of a tenant, by a redrive. */
export function TenantDialog({ queue, tenant, deletes, onClose }) {
  const verb = deletes ? "Delete" : "Move";
  async function start({ target }) {
    await post("redrive/start", { queue, target, deletes, filter: { tenant }, is_dry_run: false });
    return html`<${RedriveProgress} queue=${queue} />`;
  }
  return html`
    <${FormDialog}
      title="${verb} the messages of ${tenant}"
      actions=${[[verb, start]]}
      isFinal
      onClose=${onClose}
    >
      <p>
        This takes all its messages that are visible or in backoff. Those in flight or sent with a
        delay stay. It goes on if you close the dialog. ${deletes && "This cannot be undone."}
      </p>
      ${!deletes && html`<${Field} label="Target queue" name="target" required />`}
    <//>
  `;
}

function ConfirmationField() {
  return html`<${Field} label="Type the queue's name to confirm" name="confirmation" required />`;
}

/**
 * A change of a queue that may delete messages. Returns the function that posts it, and a field in
 * which the operator confirms, once the server has reported a loss.
 */
export function useGuardedChange(path) {
  const [askedAbout, setAskedAbout] = useState("");
  async function change(fields, typed) {
    // A confirmation holds only for the change whose loss was shown.
    const confirmation = askedAbout === JSON.stringify(fields) ? typed : undefined;
    const { would_delete: loss } = await post(path, { ...fields, confirmation });
    if (!loss) return;
    setAskedAbout(JSON.stringify(fields));
    throw new Error(`With this change the queue deletes ${loss}. This cannot be undone.`);
  }
  return { change, confirmationField: askedAbout && html`<${ConfirmationField} />` };
}

export function EndRetentionOverrideDialog({ queue, onClose }) {
  const { change, confirmationField } = useGuardedChange("queue/override/remove");
  const remove = (values) => change({ queue, tenant: "", name: "retention" }, values.confirmation);
  return html`
    <${FormDialog}
      title="Shorten the retention of ${queue}"
      actions=${[["Remove", remove]]}
      onClose=${onClose}
    >
      <p>Without the override, the queue's own retention applies again.</p>
      ${confirmationField}
    <//>
  `;
}

export function PurgeDialog({ queue, onClose }) {
  async function purge(values) {
    const { purged } = await post("queue/purge", { queue, ...values });
    return `${plural(purged, "message")} deleted.`;
  }
  return html`
    <${FormDialog} title="Purge ${queue}" actions=${[["Purge", purge]]} isFinal onClose=${onClose}>
      <p>The messages of this queue will be deleted. This cannot be undone.</p>
      <${ConfirmationField} />
    <//>
  `;
}

function Dependents({ queue }) {
  const { data, error } = usePolling(() => get("queue/dependents", { queue }), 5000);
  if (error) return html`<p class="text-bad">It is not known whether others depend on it.</p>`;
  if (!data?.sources.length) return null;
  const sources = data.sources.join(", ") + (data.has_more ? " and more" : "");
  return html`
    <p class="text-bad">
      It gets messages from ${sources}. Without it, those of SNS subscriptions are dropped or become
      dead letters, and others wait at their source.
    </p>
  `;
}

export function DeleteQueueDialog({ queue, onClose }) {
  async function remove(values) {
    await post("queue/delete", { queue, ...values });
    location.hash = route("queues");
  }
  return html`
    <${FormDialog} title="Delete ${queue}" actions=${[["Delete", remove]]} onClose=${onClose}>
      <p>The queue and all its messages will be deleted. This cannot be undone.</p>
      <${Dependents} queue=${queue} />
      <${ConfirmationField} />
    <//>
  `;
}
