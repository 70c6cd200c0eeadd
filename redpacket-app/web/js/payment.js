// Payments and the payment sheet.
//
// A payment is stored before it is sent, and stays stored until its result is known, also across
// reloads. Until then it can only be repeated under its id, and no other payment can begin.

import { html, useEffect, useLayoutEffect, useRef, useState } from "../vendor/preact.js";
import { get, post } from "./api.js";
import { yuan } from "./format.js";
import {
  activePayment,
  navigate,
  randomId,
  serverSettings,
  session,
  showToast,
  unconfirmedPayments,
  useStore,
  userState,
  waitingCalls,
} from "./state.js";
import { ERROR, t } from "./text.js";
import {
  Dialog,
  Icon,
  InputError,
  Loading,
  Select,
  WaitingNotice,
  describeError,
  useLoad,
} from "./ui.js";

const PIN_DIGITS = 6;
const PAYMENT_TIMEOUT_MS = 40_000;
const CONFIRM_EVERY_MS = 5000;
/** Refusals that leave the payment's id unused. An earlier attempt may still be under way. */
const INCONCLUSIVE = [ERROR.sessionEnded, ERROR.lockedOut, ERROR.pinWrong];

const call = (path, fields) => post(path, fields, PAYMENT_TIMEOUT_MS);

/**
 * By type: `send` makes the payment and returns the key of the text for its success. `isBooked`
 * looks it up without a password.
 */
const TYPES = {
  packet: {
    send: async ({ id, fields }, pin) => {
      const reply = await call("/api/send", { ...fields, order: id, pay_password: pin });
      return reply.is_sent ? "packetSent" : "packetPaid";
    },
    isBooked: async ({ id }) => {
      const { state } = await get("/api/order", { order: id });
      return ["paid", "sent", "refunded"].includes(state);
    },
  },
  order: {
    send: async ({ fields }, password) => {
      const reply = await call("/api/pay", { ...fields, password });
      return reply.is_arrived ? "paid" : "paidInTransit";
    },
    isBooked: async ({ fields }) => (await get("/api/pay", fields)).order.state === "paid",
  },
  topUp: {
    send: ({ id, fen }, password) =>
      call("/api/top-up", { id, amount_fen: fen, password }).then(() => "toppedUp"),
  },
  withdraw: {
    send: ({ id, fen }, password) =>
      call("/api/withdraw", { id, amount_fen: fen, password }).then(() => "withdrawn"),
  },
};

const storedPayment = (user) => unconfirmedPayments.value[user];

function forget({ user, id }) {
  if (storedPayment(user)?.id !== id) return;
  unconfirmedPayments.set({ ...unconfirmedPayments.value, [user]: undefined });
}

/**
 * Opens the payment sheet. An unconfirmed payment comes first.
 * @param {{type: string, fen: number, next: string, fields?: object, subject?: string,
 *   merchant?: string}} terms `next` is the route after the payment.
 */
export function startPayment(terms) {
  const { user } = session.value;
  activePayment.set(storedPayment(user) ?? { ...terms, user, id: randomId(), source: "balance" });
}

function finish(payment, text) {
  forget(payment);
  if (session.value?.user !== payment.user) return;
  showToast(t(text));
  if (activePayment.value?.id !== payment.id) return;
  activePayment.set(null);
  navigate(payment.next);
}

async function send(payment, pin) {
  const stored = storedPayment(payment.user);
  // Another tab has begun a payment since this sheet was opened.
  if (stored && stored.id !== payment.id) return activePayment.set(stored);
  unconfirmedPayments.set({ ...unconfirmedPayments.value, [payment.user]: payment });
  let isCharged = false;
  try {
    if (payment.source === "card") {
      await TYPES.topUp.send(payment, pin);
      isCharged = true;
    }
    finish(payment, await TYPES[payment.type].send(payment, pin));
  } catch (error) {
    const isFinal = error.outcome === "refused" && !INCONCLUSIVE.includes(error.refusal);
    if (isFinal || !(stored || isCharged || error.mayHaveHappened)) forget(payment);
    if (isFinal && isCharged) showToast(t("cardChargeKept"));
    error.isFinal = isFinal;
    throw error;
  }
}

/** Looks up the user's unconfirmed payment until it is found or resolved in the sheet. */
export function useConfirmation(user) {
  const payment = useStore(unconfirmedPayments)[user];
  useEffect(() => {
    const isBooked = TYPES[payment?.type]?.isBooked;
    if (!isBooked) return;
    const timer = setInterval(async () => {
      if (waitingCalls.value.some((call) => !call.mayHaveHappened)) return;
      const isDone = await isBooked(payment).catch(() => false);
      if (isDone && storedPayment(user)?.id === payment.id) finish(payment, "paymentConfirmed");
    }, CONFIRM_EVERY_MS);
    return () => clearInterval(timer);
  }, [payment?.id]);
}

/** Six boxes with a keypad. The input over the boxes takes a keyboard's digits. */
function PinPad({ label, isBusy, onComplete }) {
  const [pin, setPin] = useState("");
  const input = useRef(/** @type {any} */ (null));
  useLayoutEffect(() => input.current.focus(), []);
  function change(text) {
    const digits = isBusy ? "" : text.replace(/\D/g, "");
    const isComplete = digits.length >= PIN_DIGITS;
    input.current.value = isComplete ? "" : digits;
    setPin(input.current.value);
    if (isComplete) onComplete(digits.slice(0, PIN_DIGITS));
  }
  const key = (digit) =>
    html`<button onClick=${() => change(input.current.value + digit)}>${digit}</button>`;
  const box = (_, index) => html`<span class=${isBusy || index < pin.length ? "filled" : ""} />`;
  return html`
    <div class="pin">
      ${Array.from({ length: PIN_DIGITS }, box)}
      <input
        ref=${input}
        type="password"
        inputmode="none"
        autocomplete="off"
        aria-label=${label}
        onInput=${(event) => change(event.target.value)}
      />
    </div>
    <div class="keypad">
      ${[..."123456789"].map(key)}<span />${key("0")}
      <button aria-label=${t("erase")} onClick=${() => change(pin.slice(0, -1))}>
        <${Icon} name="erase" />
      </button>
    </div>
  `;
}

export function PaymentSheet({ payment }) {
  const { data: account, error: loadError } = useLoad(() => get("/api/account"));
  const isStored = useStore(unconfirmedPayments)[payment.user]?.id === payment.id;
  const balance = useStore(userState)?.balance?.balance_fen;
  const [source, setSource] = useState(payment.source);
  const [{ isBusy, error }, setStatus] = useState(/** @type {any} */ ({}));
  // A user without a payment password chooses one here, and enters it twice.
  const [newPin, setNewPin] = useState({ first: "", isSet: false });
  const hasPin = account?.has_pay_password || newPin.isSet;

  async function submit(pin) {
    if (!hasPin && !newPin.first) {
      setStatus({});
      return setNewPin({ first: pin, isSet: false });
    }
    setStatus({ isBusy: true });
    try {
      if (!hasPin) {
        setNewPin({ first: "", isSet: false });
        if (pin !== newPin.first) throw new InputError(t("pinsDiffer"));
        // With `current_password`, a repeat after a lost reply succeeds too.
        await post("/api/pay-password", { current_password: pin, password: pin });
        setNewPin({ first: "", isSet: true });
      }
      await send({ ...payment, source }, pin);
    } catch (error) {
      setStatus({ error });
      const hasFailed = storedPayment(payment.user)?.id !== payment.id && !error.mayHaveHappened;
      if (activePayment.value?.id !== payment.id && (error.isFinal || hasFailed)) {
        showToast(describeError(error));
      }
    }
  }
  function close() {
    if (activePayment.value?.id === payment.id) activePayment.set(null);
    // Away from the form, so that the same payment is not entered again.
    if (isStored) navigate(payment.next);
  }

  const prompt = t(hasPin || !account ? "enterPin" : newPin.first ? "repeatNewPin" : "choosePin");
  const sources = [
    ["balance", balance === undefined ? t("balance") : `${t("balance")} ${yuan(balance)}`],
  ];
  if (serverSettings.value.can_top_up) sources.push(["card", t("testCard")]);
  const hasSource = ["packet", "order"].includes(payment.type) && !isStored && !error?.isFinal;
  const isTransfer = ["topUp", "withdraw"].includes(payment.type);
  const usesTestCard = serverSettings.value.can_top_up && (isTransfer || source === "card");
  let message = error ? describeError(error) : "";
  if (isStored && !isBusy && error?.outcome !== "refused") message = t("paymentUnknown");
  return html`
    <${Dialog} label=${t("payment")} look="sheet" onClose=${close}>
      <div class="bar">
        <button class="tool" aria-label=${t("close")} onClick=${close}>
          <${Icon} name="close" />
        </button>
        <h2 aria-live="polite">${isBusy ? t("working") : prompt}</h2>
      </div>
      ${account && !hasPin && html`<p class="hint centered">${t("choosePinHint")}</p>`}
      <p class="centered">
        ${payment.subject || t(payment.type === "packet" ? "redPacket" : payment.type)}
      </p>
      <p class="amount">${yuan(payment.fen)}</p>
      ${payment.merchant && html`<p class="payee">${t("payee", payment.merchant)}</p>`}
      ${hasSource && html`<${Select} label=${t("payWith")} value=${source} options=${sources} onChange=${setSource} />`}
      ${usesTestCard && html`<p class="hint centered">${t("testCardHint")}</p>`}
      ${isBusy && html`<${WaitingNotice} look="hint centered" />`}
      <p class="error" role="alert">${message}</p>
      ${
        error?.isFinal
          ? html`<button class="button secondary" onClick=${close}>${t("back")}</button>`
          : account
            ? html`<${PinPad} label=${prompt} isBusy=${isBusy} onComplete=${submit} />`
            : html`<${Loading} error=${loadError} />`
      }
    <//>
  `;
}
