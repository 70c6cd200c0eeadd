// The wallet: balance, top-ups, withdrawals, and the payment of a merchant's order.

import { html } from "../vendor/preact.js";
import { get } from "./api.js";
import { parseYuan, yuan } from "./format.js";
import { startPayment } from "./payment.js";
import { activePayment, navigate, serverSettings, useStore, userState } from "./state.js";
import { t } from "./text.js";
import { Field, Form, Icon, InputError, Loading, Row, Screen, useLoad } from "./ui.js";

/** The event stream may be stale behind a partition, so waiting credits and open orders are polled. */
const POLL_MS = 5000;

const sumOf = (shares) => shares.reduce((sum, { claim }) => sum + claim.fen, 0);

export function Wallet() {
  const state = useStore(userState);
  const pushed = state?.balance;
  const waiting = state?.received.filter(({ claim }) => claim.credit === "waiting") ?? [];
  const reason = waiting.find(({ claim }) => claim.reason)?.claim.reason ?? "suspended";
  const { data: balance, error } = useLoad(
    () => get("/api/balance"),
    [JSON.stringify(pushed)],
    (balance) => (balance.pending_credits > 0 ? POLL_MS : 0),
  );
  const suspendedFen = balance?.suspended_fen ?? 0;
  // The balance does not count a share that the ledger has not heard of yet.
  const pendingFen = Math.max(balance?.pending_fen ?? 0, sumOf(waiting) - suspendedFen);
  return html`
    <${Screen} title=${t("wallet")} tab="wallet">
      ${
        balance
          ? html`
              <div class="summary balance" role="status">
                <span>${t("balance")}</span>
                <p class="amount">${yuan(balance.balance_fen)}</p>
                ${pendingFen > 0 && html`<span>${t("pendingCredits", yuan(pendingFen))}</span>`}
                ${suspendedFen > 0 && html`<span>${yuan(suspendedFen)} · ${t(reason)}</span>`}
              </div>
            `
          : html`<${Loading} error=${error} />`
      }
      <ul class="list">
        ${useStore(serverSettings).can_top_up && html`<${Row} to="top-up" title=${t("topUp")} />`}
        <${Row} to="withdraw" title=${t("withdraw")} />
      </ul>
      <ul class="list">
        <${Row} to="statement" title=${t("statement")} />
        <${Row} to="records" title=${t("records")} />
      </ul>
    <//>
  `;
}

function Transfer({ type }) {
  function submit({ amount }) {
    const fen = parseYuan(amount);
    if (!(fen > 0)) throw new InputError(t("invalidAmount"));
    startPayment({ type, fen, next: "wallet" });
  }
  return html`
    <${Screen} title=${t(type)} back="wallet">
      <${Form} submit=${t(type)} onSubmit=${submit}>
        <${Field}
          label=${t("amount")}
          name="amount"
          inputmode="decimal"
          placeholder="0.00"
          unit=${t("yuan")}
        />
      <//>
    <//>
  `;
}

export const TopUp = () => html`<${Transfer} type="topUp" />`;
export const Withdraw = () => html`<${Transfer} type="withdraw" />`;

const PAID_POLL_MS = 10_000;

/** Returns to the shop. Its address is registered with the server, which has checked it. */
function leaveOrder({ return_url: url, number }) {
  if (!url) return navigate("wallet");
  location.assign(`${url}${url.includes("?") ? "&" : "?"}${new URLSearchParams({ number })}`);
}

export function PayOrder({ args: [id] }) {
  const changes = [useStore(activePayment), useStore(userState)?.balance?.balance_fen];
  const { data, error } = useLoad(
    () => get("/api/pay", { order: id }),
    changes,
    // A quick refund may not show as a change of the balance, because updates are merged.
    ({ order }) => ({ open: POLL_MS, paid: PAID_POLL_MS })[order.state] ?? 0,
  );
  const order = error?.outcome === "refused" ? null : data?.order;
  const pay = () => {
    const { amount_fen: fen, subject, merchant_name: merchant } = order;
    const fields = { order: id };
    startPayment({ type: "order", fen, subject, merchant, fields, next: `pay/${id}` });
  };
  return html`
    <${Screen} title=${t("order")} back="wallet">
      ${
        order
          ? html`
              <div class="summary">
                <strong>${order.subject}</strong>
                <p class="amount">${yuan(order.amount_fen)}</p>
                <p class="payee">${t("payee", order.merchant_name)}</p>
                <small>${t("orderNumber")} ${order.number}</small>
                ${order.state === "paid" && html`<p class="credit arrived"><${Icon} name="check" />${t("orderPaid")}</p>`}
                ${order.refunded_fen > 0 && html`<p>${t("orderRefunded", yuan(order.refunded_fen))}</p>`}
              </div>
              ${order.state === "open" && html`<button class="button primary" onClick=${pay}>${t("payNow")}</button>`}
              ${order.state === "open" && html`<button class="button secondary" onClick=${() => leaveOrder(order)}>${t("cancel")}</button>`}
              ${order.state === "paid" && html`<button class="button primary" onClick=${() => leaveOrder(order)}>${t("done")}</button>`}
            `
          : html`<${Loading} error=${error} />`
      }
    <//>
  `;
}
