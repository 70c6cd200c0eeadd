// The timeline of a chat, or of the user's direct packets.

import { html, useEffect, useState } from "../vendor/preact.js";
import { get } from "./api.js";
import { Envelope, coverClass } from "./envelope.js";
import { shortTime, yuan } from "./format.js";
import { navigate, session, soldOutPackets, useStore, userState } from "./state.js";
import { t } from "./text.js";
import { Avatar, Icon, LoadMore, Loading, Screen, useLoad } from "./ui.js";
import { withOlderPage, withRefreshedPage } from "./user-state.js";

/** A longer pause between two messages shows the time. */
const TIME_GAP_MS = 5 * 60_000;

async function loadOlder(chat, cursor) {
  const page = await get("/api/timeline", { chat, cursor });
  userState.set(withOlderPage(userState.value, cursor, page));
}

async function refresh(chat, cursor) {
  if (!cursor) return;
  const page = await get("/api/timeline", { chat, cursor });
  userState.set(withRefreshedPage(userState.value, cursor, page));
}

/** The packet and the notices about it, each with its time. */
function messagesOf(item, user) {
  const { packet, claims, luckiest, refund_fen } = item;
  const isOwn = packet.sender === user;
  const notice = (key, at, text) => ({ key: `${packet.packet}/${key}`, at, text, item });
  const messages = [notice("", packet.created_ms, null)];
  for (const claim of claims) {
    let text = t("openedYours", claim.name);
    if (claim.user === user) text = isOwn ? t("youOpenedOwn") : t("youOpened", packet.sender_name);
    messages.push(notice(claim.user, claim.at_ms, text));
  }
  if (luckiest) {
    const text = luckiest.user === user ? t("youAreLuckiest") : t("luckiestIs", luckiest.name);
    messages.push(notice("luckiest", luckiest.at_ms, text));
  }
  if (isOwn && packet.state === "refunded") {
    messages.push(notice("refund", item.ended_ms, t("refundNotice", yuan(refund_fen))));
  }
  return messages;
}

/** The server does not know the state of a packet of another set. The clock and the user's taps tell it. */
function useStateOf(packet) {
  const soldOut = useStore(soldOutPackets);
  const [, setNow] = useState(0);
  const leftMs = packet.expires_ms - Date.now();
  useEffect(() => {
    const timer = leftMs > 0 ? setTimeout(() => setNow(Date.now()), leftMs + 1) : undefined;
    return () => clearTimeout(timer);
  });
  if (packet.state !== "unknown") return packet.state;
  if (soldOut.includes(packet.packet)) return "sold-out";
  return leftMs > 0 ? "live" : "expired";
}

function PacketCard({ item, user, onOpen }) {
  const { packet } = item;
  const state = useStateOf(packet);
  const isOpened = item.claims.some((claim) => claim.user === user);
  let status = "";
  if (isOpened) status = t("opened");
  else if (state !== "live") status = t(state);
  else if (!item.is_for_user) status = t("forOthers");
  const open = () =>
    isOpened ? navigate(`packet/${packet.packet}`) : onOpen({ packet, isFaded: status !== "" });
  return html`
    <div class="message ${packet.sender === user ? "own" : ""}">
      <${Avatar} id=${packet.sender} name=${packet.sender_name} />
      <div>
        <small>${packet.sender_name}</small>
        <button class="card ${coverClass(packet)} ${status ? "faded" : ""}" onClick=${open}>
          <span class="card-icon" />
          <span class="card-text">
            <span>${packet.greeting || t("defaultGreeting")}</span>
            ${status && html`<small>${status}</small>`}
          </span>
          <small class="card-kind">${t(packet.kind)}</small>
        </button>
      </div>
    </div>
  `;
}

export function Chat({ args: [chat] }) {
  const user = session.value.user;
  const isDirect = chat === "direct";
  const state = useStore(userState);
  const timeline = state?.timelineChat === chat ? state.timeline : null;
  const listed = state?.chats.find((own) => own.chat === chat);
  const isUnlisted = state !== null && !isDirect && !listed;
  const loadInfo = async () => (isUnlisted ? get("/api/chat", { chat }) : null);
  const { data: loaded, error } = useLoad(loadInfo, [isUnlisted]);
  const info = listed ?? loaded;
  useLoad(() => refresh(chat, timeline?.stale), [timeline?.stale]);
  const [envelope, setEnvelope] = useState(/** @type {any} */ (null));

  const messages = (timeline?.items ?? []).toReversed().flatMap((item) => messagesOf(item, user));
  messages.sort((a, b) => a.at - b.at);
  const show = ({ key, at, text, item }, index) => html`
    <div key=${key}>
      ${at - (messages[index - 1]?.at ?? 0) > TIME_GAP_MS && html`<p class="notice">${shortTime(at)}</p>`}
      ${
        text
          ? html`<p class="notice"><span class="card-icon" />${text}</p>`
          : html`<${PacketCard} item=${item} user=${user} onOpen=${setEnvelope} />`
      }
    </div>
  `;
  const title = isDirect
    ? t("directPackets")
    : info
      ? `${info.name} (${info.members})`
      : t("chats");
  const more = html`<a class="tool" href="#chat-info/${chat}" aria-label=${t("chatInfo")}
    ><${Icon} name="more"
  /></a>`;
  const send = html`<a class="button red" href="#send/${chat}">${t("sendPacket")}</a>`;
  return html`
    <${Screen}
      title=${title}
      back="chats"
      look="chat"
      action=${!isDirect && more}
      footer=${!isDirect && send}
    >
      <div class="timeline">
        ${timeline?.next && html`<${LoadMore} cursor=${timeline.next} load=${() => loadOlder(chat, timeline.next)} />`}
        ${timeline ? html`<div role="log">${messages.map(show)}</div>` : html`<${Loading} error=${error} />`}
        ${timeline?.items.length === 0 && html`<p class="empty">${t("noPackets")}</p>`}
      </div>
    <//>
    ${envelope && html`<${Envelope} key=${envelope.packet.packet} ...${envelope} onClose=${() => setEnvelope(null)} />`}
  `;
}
