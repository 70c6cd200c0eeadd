// Deletes, retries and moves messages by their ids.

import { html, useState } from "./vendor/preact.js";
import { post } from "./api.js";
import { QueueLink } from "./components.js";
import { plural } from "./format.js";
import { DialogButton, Field, FormDialog } from "./forms.js";

const CHANGES = {
  retry: {
    verb: "Retry",
    done: "made visible",
    text: "A message becomes visible now, even if it is in flight or delayed. A dead letter returns to its source queue.",
  },
  move: {
    verb: "Move",
    done: "moved",
    text: "A message leaves this queue, even if it is in flight.",
  },
  delete: {
    verb: "Delete",
    done: "deleted",
    text: "A message is deleted even if it is in flight. This cannot be undone.",
  },
};

/** What was done, and what was refused. */
function Outcome({ change, results }) {
  const refused = results.filter((result) => result.error);
  const changed = results.filter((result) => !result.error);
  const sentence = (target) => {
    const count = plural(changed.filter((result) => result.moved_to === target).length, "message");
    return target
      ? html`<p>${count} moved to <${QueueLink} name=${target} />.</p>`
      : html`<p>${count} ${CHANGES[change].done}.</p>`;
  };
  return html`<div class="note ${refused.length ? "bad" : "good"}">
    ${[...new Set(changed.map((result) => result.moved_to))].map(sentence)}
    ${refused.map(({ id, error }) => html`<p>${`Message ${id} was not changed: ${error}`}</p>`)}
  </div>`;
}

function ChangeDialog({ change, onDone, onClose, ...latest }) {
  // The page goes on polling, but the dialog is about what the operator has seen.
  const [{ queue, ids }] = useState(latest);
  const { verb, text } = CHANGES[change];
  async function run({ target }) {
    const { results } = await post("message/change", { queue, ids, change, target });
    if (results.length === 1 && results[0].error) throw new Error(`Refused: ${results[0].error}`);
    onDone(html`<${Outcome} change=${change} results=${results} />`);
  }
  const title = `${verb} ${plural(ids.length, "message")} of ${queue}`;
  return html`<${FormDialog} title=${title} actions=${[[verb, run]]} onClose=${onClose}>
    <p>${text}</p>
    ${change === "move" && html`<${Field} label="Target queue" name="target" required />`}
  <//>`;
}

/** `onDone` gets the outcome as an element. `suffix` completes the buttons' names. */
export function ChangeButtons({ queue, ids, suffix, onDone }) {
  return Object.entries(CHANGES).map(
    ([change, { verb }]) =>
      html`<${DialogButton}
        label=${verb}
        description="${verb} ${suffix}"
        class=${change === "delete" ? "danger" : ""}
        disabled=${ids.length === 0}
        dialog=${ChangeDialog}
        ...${{ change, queue, ids, onDone }}
      />`,
  );
}
