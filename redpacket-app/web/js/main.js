// The phone page: routes, the event stream, notifications and the offline cache.

import { html, render, useEffect, useLayoutEffect, useState } from "../vendor/preact.js";
import * as account from "./account.js";
import { getPublic } from "./api.js";
import { Chat } from "./chat.js";
import * as chats from "./chats.js";
import { subscribeToState } from "./events.js";
import { yuan } from "./format.js";
import { Packet } from "./packet.js";
import { PaymentSheet, useConfirmation } from "./payment.js";
import { Records } from "./records.js";
import { SendToChat, SendToPerson } from "./send.js";
import { RecoveryCode, SignIn } from "./sign-in.js";
import * as state from "./state.js";
import { useStore } from "./state.js";
import { Entry, Statement } from "./statement.js";
import { locale, t } from "./text.js";
import * as wallet from "./wallet.js";

const TOAST_MS = 3500;

/** Screens by the first part of the route. They get the other parts as `args`. */
const SCREENS = new Map(
  Object.entries({
    chats: chats.ChatList,
    contacts: chats.Contacts,
    "new-chat": chats.NewChat,
    "chat-info": chats.ChatInfo,
    join: chats.Join,
    leave: chats.Leave,
    "remove-members": chats.RemoveMembers,
    chat: Chat,
    send: SendToChat,
    "send-to": SendToPerson,
    packet: Packet,
    records: Records,
    wallet: wallet.Wallet,
    pay: wallet.PayOrder,
    "top-up": wallet.TopUp,
    withdraw: wallet.Withdraw,
    statement: Statement,
    entry: Entry,
    me: account.Me,
    devices: account.Devices,
    passkeys: account.Passkeys,
    password: account.ChangePassword,
    "pay-password": account.PayPassword,
    "recovery-code": account.ReplaceRecoveryCode,
  }),
);

function parseRoute(hash) {
  try {
    return hash.slice(1).split("/").map(decodeURIComponent);
  } catch {
    return [];
  }
}

function SignedIn({ session }) {
  const [hash, setHash] = useState(location.hash);
  useLayoutEffect(() => {
    const update = () => setHash(location.hash);
    addEventListener("hashchange", update);
    return () => removeEventListener("hashchange", update);
  }, []);
  const [name, ...args] = parseRoute(hash);
  // The stream stays with the last chat, to which most users return.
  const chat = (name === "chat" && args[0]) || state.userState.value?.timelineChat || "";
  // A layout effect ends at once with its component, so no event follows a sign-out.
  useLayoutEffect(() => subscribeToState(session, chat), [session.token, chat]);
  useConfirmation(session.user);
  const payment = useStore(state.activePayment);
  return html`
    <${SCREENS.get(name) ?? chats.ChatList} key=${hash} args=${args} />
    ${payment && html`<${PaymentSheet} key=${payment.id} payment=${payment} />`}
  `;
}

function Toast() {
  const toast = useStore(state.toast);
  useEffect(() => {
    const timer = setTimeout(() => state.toast.set(null), TOAST_MS);
    return () => clearTimeout(timer);
  }, [toast]);
  return html`<div class="toast" role="status">${toast && html`<p>${toast.text}</p>`}</div>`;
}

function App() {
  const session = useStore(state.session);
  const recoveryCode = useStore(state.newRecoveryCode);
  const { language, theme } = useStore(state.preferences);
  useLayoutEffect(() => {
    document.documentElement.lang = locale();
    document.documentElement.dataset.theme = theme;
  }, [language, theme]);
  // The key renders every text again in another language.
  let screen = html`<${SignIn} key=${language} />`;
  if (session && recoveryCode) screen = html`<${RecoveryCode} code=${recoveryCode} />`;
  else if (session) screen = html`<${SignedIn} key=${session.user} session=${{ ...session }} />`;
  return html`${screen}<${Toast} />`;
}

/** Announces credits and refunds that arrive, on any screen. */
function announceArrivals(current, previous) {
  if (!current || !previous) return;
  const before = (list, packet) => list.find((item) => item.packet === packet);
  for (const { packet, claim } of current.received) {
    const wasWaiting = before(previous.received, packet)?.claim.credit === "waiting";
    const isShown = location.hash === `#packet/${packet}`;
    if (wasWaiting && claim.credit === "arrived" && !isShown) {
      state.showToast(t("creditArrived", yuan(claim.fen)));
    }
  }
  for (const { packet, state: phase } of current.sent) {
    const wasOpen = ["live", "expired"].includes(before(previous.sent, packet)?.state);
    if (wasOpen && phase === "refunded") state.showToast(t("refundArrived"));
  }
}

/** Caches the files of this version of the page, all or none, for the service worker. */
async function prepareOffline() {
  await navigator.serviceWorker.register("/service-worker.js");
  const urls = performance.getEntriesByType("resource").map((entry) => new URL(entry.name));
  const files = urls.map((url) => url.pathname).filter((path) => /\.(js|css)$/.test(path));
  await (await caches.open("page")).addAll([...new Set(["/", "/icon.svg", ...files])]);
}

state.userState.subscribe(announceArrivals);
addEventListener("offline", () => state.isOffline.set(true));
addEventListener("online", () => state.session.value || state.isOffline.set(false));
render(html`<${App} />`, document.body);
// If these fail, the results of the last visit stay.
getPublic("/api/settings").then(
  (settings) => state.serverSettings.set(settings),
  () => {},
);
prepareOffline().catch(() => {});
