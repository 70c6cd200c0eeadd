// Components and hooks that several screens use.

import { html, useEffect, useId, useLayoutEffect, useRef, useState } from "../vendor/preact.js";
import { get } from "./api.js";
import { yuan } from "./format.js";
import {
  activePayment,
  isOffline,
  session,
  unconfirmedPayments,
  useStore,
  waitingCalls,
} from "./state.js";
import { errorText, t } from "./text.js";

const RELOAD_AFTER_ERROR_MS = 3000;
const COUNTDOWN_MS = 250;

const ICONS = {
  back: "M15 4l-8 8 8 8",
  next: "M9 6l6 6-6 6",
  close: "M6 6l12 12M18 6L6 18",
  plus: "M12 3a9 9 0 100 18 9 9 0 000-18zM12 8v8M8 12h8",
  more: "M5 11.5v1M12 11.5v1M19 11.5v1M4.5 12h1M11.5 12h1M18.5 12h1",
  check: "M5 12.5l4.5 4.5L19 7",
  clock: "M12 3a9 9 0 100 18 9 9 0 000-18zM12 7v5l3 2",
  crown: "M4 18h16l1-10-5 4-4-7-4 7-5-4z",
  erase: "M9 5h12v14H9l-6-7zM12 9.5l5 5M17 9.5l-5 5",
  sound: "M4 9v6h4l5 4V5L8 9zM16 9a4 4 0 010 6M18.5 6.5a8 8 0 010 11",
  mute: "M4 9v6h4l5 4V5L8 9zM16.5 9.5l5 5M21.5 9.5l-5 5",
  chats:
    "M12 4c-5 0-9 3.3-9 7.5 0 2.3 1.3 4.4 3.3 5.8L5.5 20.5 9.5 18.7c6 1.5 11.5-2 11.5-7.2C21 7.3 17 4 12 4z",
  contacts: "M9 4a3.5 3.5 0 100 7 3.5 3.5 0 000-7zM2.5 20c0-8 13-8 13 0zM16 8h6M17.5 12H22M19 16h3",
  wallet: "M3 6h18v13H3zM3 6l13-3v3M21 10.5h-5a2 2 0 000 4h5",
  me: "M12 3.5a4 4 0 100 8 4 4 0 000-8zM4 20.5c0-8.5 16-8.5 16 0z",
};
const TABS = ["chats", "contacts", "wallet", "me"];

export const Icon = ({ name }) =>
  html`<svg class="icon" viewBox="0 0 24 24" aria-hidden="true"><path d=${ICONS[name]} /></svg>`;

/** The first letter of a name, on a color that depends on the id. */
export function Avatar({ id, name }) {
  const color = parseInt(id.slice(-3), 16) % 6;
  const letter = ([...name][0] ?? "").toUpperCase();
  return html`<span class="avatar color-${color}" data-letter=${letter} aria-hidden="true" />`;
}

/** Counts down while a call waits in line. */
export function WaitingNotice({ look = "" }) {
  const calls = useStore(waitingCalls);
  const [, setNow] = useState(0);
  useEffect(() => {
    if (calls.length === 0) return;
    const timer = setInterval(() => setNow(Date.now()), COUNTDOWN_MS);
    return () => clearInterval(timer);
  }, [calls]);
  if (calls.length === 0) return null;

  const next = Math.min(...calls.map(({ until }) => until));
  const seconds = Math.max(1, Math.ceil((next - Date.now()) / 1000));
  const leave = () => waitingCalls.value.forEach((call) => call.leave());
  return html`<p class=${look}>
    <span role="timer">${t("inLine", seconds)}</span>
    <button class="leave" onClick=${leave}>${t("leaveLine")}</button>
  </p>`;
}

/** A screen with its title bar. `back` is a route, `tab` the name of its tab. */
export function Screen({ title, back, action, tab, look = "", footer, children }) {
  const heading = useRef(/** @type {HTMLElement | null} */ (null));
  const offline = useStore(isOffline);
  const payment = useStore(unconfirmedPayments)[session.value?.user];
  const isPaying = useStore(activePayment) !== null;
  const isSending = useStore(waitingCalls).some(({ path }) => path === "/api/send");
  // Screen readers announce the new screen by its heading.
  useLayoutEffect(() => heading.current?.focus({ preventScroll: true }), []);
  useEffect(() => void (document.title = title), [title]);
  const tabLink = (name) => html`
    <a href="#${name}" aria-current=${name === tab ? "page" : undefined}>
      <${Icon} name=${name} />${t(name)}
    </a>
  `;
  return html`
    <div class="screen ${look}">
      <header>
        <div class="bar">
          ${back && html`<a class="tool" href="#${back}" aria-label=${t("back")}><${Icon} name="back" /></a>`}
          <h1 ref=${heading} tabindex="-1">${title}</h1>
          ${action}
        </div>
        <div role="status">${offline && html`<p class="banner">${t("offline")}</p>`}</div>
        <${WaitingNotice} look="banner" />
        ${
          payment &&
          !isPaying &&
          html`
            <button class="banner" onClick=${() => activePayment.set(payment)}>
              ${t(isSending ? "paymentInLine" : "unconfirmedPayment", yuan(payment.fen))}
            </button>
          `
        }
      </header>
      <main tabindex="0">${children}</main>
      ${footer && html`<footer>${footer}</footer>`}
      ${tab && html`<nav aria-label=${t("tabs")}>${TABS.map(tabLink)}</nav>`}
    </div>
  `;
}

/** A modal dialog. It is open as long as it is rendered. */
export function Dialog({ label, look, onClose, children }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  useLayoutEffect(() => {
    const element = dialog.current;
    element?.showModal();
    // Closing returns the focus to the element that had it before.
    return () => element?.close();
  }, []);
  const closed = () => dialog.current && onClose();
  return html`
    <dialog ref=${dialog} class=${look} aria-label=${label} onClose=${closed}>${children}</dialog>
  `;
}

/** An item of a list; a link if it has a route `to`. */
export function Row({ to, picture, title, detail, children }) {
  const content = html`
    ${picture}
    <span class="row-text"><span>${title}</span>${detail && html`<small>${detail}</small>`}</span>
    ${children ? html`<span class="row-end">${children}</span>` : to && html`<${Icon} name="next" />`}
  `;
  return html`
    <li>
      ${to ? html`<a class="row" href="#${to}">${content}</a>` : html`<div class="row">${content}</div>`}
    </li>
  `;
}

export function Field({ label, hint, unit, ...input }) {
  const id = useId();
  return html`
    <div class="field">
      <label for=${id}>${label}</label>
      <input id=${id} autocomplete="off" aria-describedby=${hint && `${id}-hint`} ...${input} />
      ${unit && html`<span>${unit}</span>`}
    </div>
    ${hint && html`<p class="hint" id="${id}-hint">${hint}</p>`}
  `;
}

/** A list to choose from. `options` are pairs of a value and its text. */
export function Select({ label, value, options, onChange }) {
  const id = useId();
  return html`
    <div class="field">
      <label for=${id}>${label}</label>
      <select id=${id} value=${value} onChange=${(event) => onChange(event.target.value)}>
        ${options.map(([value, text]) => html`<option value=${value}>${text}</option>`)}
      </select>
    </div>
  `;
}

/** An error with a text for the user. */
export class InputError extends Error {}

export const describeError = (error) =>
  error instanceof InputError ? error.message : errorText(error);

/** A form. `onSubmit` gets the values of the named inputs; its error is shown above the button. */
export function Form({ submit, look = "primary", onSubmit, children }) {
  const [status, setStatus] = useState({ isBusy: false, error: null });
  async function handleSubmit(event) {
    event.preventDefault();
    if (status.isBusy) return;
    setStatus({ isBusy: true, error: null });
    try {
      await onSubmit(Object.fromEntries(new FormData(event.target)));
      setStatus({ isBusy: false, error: null });
    } catch (error) {
      setStatus({ isBusy: false, error });
    }
  }
  return html`
    <form class="form" onSubmit=${handleSubmit}>
      ${children}
      <p class="error" role="alert">${status.error && describeError(status.error)}</p>
      <button class="button ${look}" aria-disabled=${status.isBusy}>
        ${status.isBusy ? t("working") : submit}
      </button>
    </form>
  `;
}

/**
 * Loads data, and again when `dependencies` change, after a temporary error, and every
 * `pollMs(data)` milliseconds unless that is 0. The last data stays until new data arrives.
 */
export function useLoad(load, dependencies = [], pollMs = (_data) => 0) {
  const [result, setResult] = useState(/** @type {any} */ ({}));
  const [loads, setLoads] = useState(0);
  const reload = () => setLoads((count) => count + 1);
  const requests = useRef({ started: 0, shown: 0 }).current;
  useEffect(() => {
    let [isCurrent, timer] = [true, /** @type {any} */ (0)];
    const request = ++requests.started;
    const finish = (change, delay) => {
      if (request < requests.shown) return;
      requests.shown = request;
      setResult(change);
      if (isCurrent && delay) timer = setTimeout(reload, delay);
    };
    load().then(
      (data) => finish({ data }, pollMs(data)),
      (error) => {
        const delay =
          error.outcome === "refused" ? 0 : (error.retryAfterMs ?? RELOAD_AFTER_ERROR_MS);
        finish(({ data }) => ({ data, error }), delay);
      },
    );
    return () => {
      isCurrent = false;
      clearTimeout(timer);
    };
  }, [loads, ...dependencies]);
  return { data: result.data, error: result.error, reload };
}

/** Shown in place of data that has not arrived. */
export const Loading = ({ error }) =>
  error
    ? html`<p class="empty" role="alert">${errorText(error)}</p>`
    : html`<p class="empty">${t("loading")}</p>`;

/** A button that loads more, also by itself when it scrolls into view. */
export function LoadMore({ cursor, load }) {
  const button = useRef(/** @type {any} */ (null));
  const requested = useRef(/** @type {any} */ (null));
  const [error, setError] = useState(null);
  const loadOnce = () => {
    if (requested.current === cursor) return;
    requested.current = cursor;
    setError(null);
    load().catch((error) => {
      requested.current = null;
      setError(error);
    });
  };
  useEffect(() => {
    const observer = new IntersectionObserver(
      (entries) => entries.some((entry) => entry.isIntersecting) && loadOnce(),
    );
    observer.observe(button.current);
    return () => observer.disconnect();
  }, [cursor]);
  return html`
    <button ref=${button} class="link" onClick=${loadOnce}>
      ${error ? errorText(error) : t("loadMore")}
    </button>
  `;
}

/** A list with pages: its `first` page, its `items` so far, and a `footer` that loads more. */
export function usePages(path, name, fields = {}) {
  const { data: first, error } = useLoad(() => get(path, fields));
  const [more, setMore] = useState(/** @type {any[]} */ ([]));
  const pages = first ? [first, ...more] : [];
  const cursor = pages.at(-1)?.next;
  const load = async () => setMore([...more, await get(path, { ...fields, cursor })]);
  const footer = first
    ? Boolean(cursor) && html`<${LoadMore} cursor=${cursor} load=${load} />`
    : html`<${Loading} error=${error} />`;
  return { first, items: pages.flatMap((page) => page[name]), footer };
}

export function downloadFile(name, type, text) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([text], { type }));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}
