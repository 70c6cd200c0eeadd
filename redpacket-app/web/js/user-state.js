// Applies the events of the stream to the user's state. An event may repeat what the state has.

/** The lists of the state have this many items. */
const LIST_ITEMS = 20;

const idOf = (item) => item.packet.packet;

/** A list, newest first, with a new item or a newer version of one. */
function withItem(list, item, timeOf) {
  const others = list.filter((other) => other.packet !== item.packet);
  return [item, ...others].sort((a, b) => timeOf(b) - timeOf(a)).slice(0, LIST_ITEMS);
}

const withPacket = (list, packet) => withItem(list, packet, ({ created_ms }) => created_ms);

/** An event has only the claims that are new. */
function merge(known, item) {
  const isNew = (claim) => !known.claims.some(({ user }) => user === claim.user);
  const claims = [...known.claims, ...item.claims.filter(isNew)];
  return { ...item, claims, luckiest: item.luckiest ?? known.luckiest };
}

function addToTimeline(timeline, item) {
  const { items, next } = timeline;
  if (items.some((known) => idOf(known) === idOf(item))) {
    const merged = items.map((known) => (idOf(known) === idOf(item) ? merge(known, item) : known));
    return { ...timeline, items: merged };
  }

  const isOnOlderPage = next && item.packet.created_ms < items.at(-1).packet.created_ms;
  return isOnOlderPage ? timeline : { ...timeline, items: [item, ...items] };
}

function applyPacket(state, item, user) {
  const { packet } = item;
  const isDirect = !packet.chat && item.is_for_user;
  const isShown = state.timeline && state.timelineChat === (isDirect ? "direct" : packet.chat);
  const isNewestOf = ({ chat, newest }) =>
    chat === packet.chat && packet.created_ms >= (newest?.created_ms ?? 0);
  return {
    ...state,
    sent: packet.sender === user ? withPacket(state.sent, packet) : state.sent,
    direct: isDirect ? withPacket(state.direct, packet) : state.direct,
    chats: state.chats.map((chat) => (isNewestOf(chat) ? { ...chat, newest: packet } : chat)),
    timeline: isShown ? addToTimeline(state.timeline, item) : state.timeline,
  };
}

/**
 * Keeps the older packets of the timeline, unless packets between may be missing. They may have
 * changed meanwhile, so the chat reads them again, from the cursor `stale` on.
 */
function applyState(known, state, chat) {
  const fresh = { ...state, timelineChat: chat };
  if (known?.timelineChat !== chat || !known.timeline) return fresh;
  if (!state.timeline?.next) return fresh;

  const ids = new Set(state.timeline.items.map(idOf));
  const older = known.timeline.items.filter((item) => !ids.has(idOf(item)));
  if (older.length === 0 || older.length === known.timeline.items.length) return fresh;

  const items = [...state.timeline.items, ...older];
  return { ...fresh, timeline: { ...known.timeline, items, stale: state.timeline.next } };
}

/** The state after an event of the stream of `user` that has the timeline of `chat`. */
export function applyEvent(state, name, data, { user, chat }) {
  switch (name) {
    case "state":
      return applyState(state, data, chat);
    case "packet":
      return applyPacket(state, data, user);
    case "received":
      return {
        ...state,
        received: withItem(state.received, data, ({ claim }) => claim.claimed_ms),
      };
    case "balance":
      return { ...state, balance: data };
    case "chat": {
      const chats = state.chats.map((own) => (own.chat === data.chat ? { ...own, ...data } : own));
      return { ...state, chats };
    }
    default:
      return state;
  }
}

/** The state with the page of its timeline that begins at `cursor`. */
export function withOlderPage(state, cursor, page) {
  if (state?.timeline?.next !== cursor) return state;

  const ids = new Set(page.items.map(idOf));
  const newer = state.timeline.items.filter((item) => !ids.has(idOf(item)));
  const items = [...newer, ...page.items];
  return { ...state, timeline: { ...state.timeline, items, next: page.next } };
}

/** The state with a newer version of the page that begins at `cursor`. */
export function withRefreshedPage(state, cursor, page) {
  if (state?.timeline?.stale !== cursor) return state;

  const fresh = new Map(page.items.map((item) => [idOf(item), item]));
  const items = state.timeline.items.map((known) => merge(known, fresh.get(idOf(known)) ?? known));
  const stale = fresh.has(idOf(items.at(-1))) ? "" : page.next;
  return { ...state, timeline: { ...state.timeline, items, stale } };
}
