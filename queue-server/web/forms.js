// Dialogs and form fields.

import { html, useId, useLayoutEffect, useRef, useState } from "./vendor/preact.js";
import { thisCluster } from "./api.js";
import { ErrorNote } from "./components.js";

/** A button that opens a dialog. `dialog` is its component, and gets the other properties. */
export function DialogButton({ dialog, label, description, class: className, disabled, ...props }) {
  const [isOpen, setOpen] = useState(false);
  return html`
    <button
      type="button"
      class=${className}
      aria-haspopup="dialog"
      aria-label=${description}
      aria-disabled=${disabled}
      onClick=${() => setOpen(!disabled)}
    >
      ${label}
    </button>
    ${isOpen && html`<${dialog} ...${props} onClose=${() => setOpen(false)} />`}
  `;
}

/** A button for a change that needs no confirmation. A failure is shown beside it. */
export function ActionButton({ label, description, action }) {
  const [error, setError] = useState("");
  const run = () =>
    action().then(
      () => setError(""),
      (error) => setError(error.message),
    );
  return html`
    <button type="button" aria-label=${description} onClick=${run}>${label}</button>
    <${ErrorNote} error=${error} />
  `;
}

/** The values of a form's fields by name. Empty fields are left out. @param {HTMLFormElement} form */
export function formValues(form) {
  /** @type {Record<string, any>} */
  const values = {};
  for (const field of /** @type {NodeListOf<HTMLInputElement>} */ (
    form.querySelectorAll("[name]")
  )) {
    if (field.type === "checkbox") values[field.name] = field.checked;
    else if (field.value === "") continue;
    else if (field.type === "number") values[field.name] = field.valueAsNumber;
    else values[field.name] = field.type === "textarea" ? field.value : field.value.trim();
  }
  return values;
}

/** Splits a list that is separated by commas. */
export const splitList = (text = "") =>
  text
    .split(",")
    .map((item) => item.trim())
    .filter(Boolean);

/**
 * A modal dialog with a form. The last of `actions`, pairs of a label and a function, is the primary
 * one. An action gets the form's values. The dialog shows what it returns, and closes if it returns
 * nothing. With `isFinal` the form disappears after a success, so the action cannot be repeated.
 */
export function FormDialog({ title, actions, isFinal = false, status, onClose, children }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const titleId = useId();
  /** @typedef {{isBusy?: boolean, result?: unknown, error?: string}} ActionState */
  const [state, setState] = useState(/** @type {ActionState} */ ({}));
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const isDone = isFinal && Boolean(state.result);
  // A button that disappears must not take the focus with it.
  useLayoutEffect(() => {
    if (dialog.current?.contains(document.activeElement)) return;
    dialog.current?.querySelector("button")?.focus();
  });

  /** @param {Event} event */
  async function run(event, action) {
    event.preventDefault();
    const form = dialog.current?.querySelector("form");
    if (state.isBusy || !form?.reportValidity()) return;
    setState({ isBusy: true });
    try {
      const result = await action(formValues(form));
      setState({ result });
      if (result === undefined) dialog.current?.close();
    } catch (error) {
      setState({ error: error.message });
    }
  }
  const button = ([label, action], index) => {
    const isPrimary = index === actions.length - 1;
    return html`<button
      key=${label}
      type=${isPrimary ? "submit" : "button"}
      class=${isPrimary ? "primary" : ""}
      aria-disabled=${Boolean(state.isBusy)}
      onClick=${(event) => run(event, action)}
    >
      ${label}
    </button>`;
  };
  return html`
    <dialog ref=${dialog} aria-labelledby=${titleId} onClose=${onClose}>
      <h2 id=${titleId}>${title}</h2>
      <p class="muted">In the cluster <span class="cluster-name">${thisCluster.name}</span></p>
      <form>
        ${!isDone && children}
        <div role="status">
          ${state.result && html`<div class="note good">${state.result}</div>`} ${status}
        </div>
        <${ErrorNote} error=${state.error} />
        <div class="buttons">
          <button type="button" onClick=${() => dialog.current?.close()}>Close</button>
          ${!isDone && actions.map(button)}
        </div>
      </form>
    </dialog>
  `;
}

/** A labelled input. The other properties are its attributes. */
export function Field({ label, ...attributes }) {
  return html`<label class="field">${label}<input autocomplete="off" ...${attributes} /></label>`;
}

export function BodyField() {
  return html`<label class="field full"
    >Body<textarea name="body" rows="4" required></textarea>
  </label>`;
}

/** Fields that users of SQS and SNS do not need. They are folded away unless `isUsed`. */
export function CmqFields({ isUsed, children }) {
  const [isOpen] = useState(isUsed);
  return html`<details open=${isOpen}>
    <summary>Features of CMQ</summary>
    <div class="fields">${children}</div>
  </details>`;
}

export function Checkbox({ label, ...attributes }) {
  return html`<label class="checkbox"><input type="checkbox" ...${attributes} /> ${label}</label>`;
}

/** The conditions that both a search and a redrive know. */
export function FilterFields() {
  return html`
    <${Field} label="Attributes" name="attributes" placeholder="name=value, …" />
    <${Field} label="Dead letters of queue" name="origin" />
  `;
}

/** The values of `FilterFields`, with a line for each attribute. A value may contain commas. */
export const withAttributeLines = ({ attributes = "", ...others }) => ({
  ...others,
  attributes: attributes.replace(/,\s*(?=[^,=]+=)/g, "\n"),
});
