//! The event stream of a phone (server-sent events). It begins with the user's whole state, and
//! then has only what changes. `web/js/user-state.js` puts them together.
//!
//! ```text
//!  event: state      {"balance": …, "received": […], "chats": […], "timeline": …}
//!  event: packet     an item of a timeline, with only the claims that are new
//!  event: received   a share of the user
//!  event: balance
//!  event: chat
//! ```
//!
//! A phone that reconnects or falls behind gets the whole state again, so no event has to be
//! stored.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::http::header;
use axum::response::IntoResponse as _;
use bytes::Bytes;
use futures::StreamExt as _;
use redpacket_packets::UserId;
use serde::Serialize;
use tercet_net::Shutdown;
use tokio::time::{Instant, Interval, interval_at};

use super::call::{Admitted, HttpCall};
use super::chat_api::timeline_chat;
use super::decode::PhoneQuery;
use super::json::{self, JsonReply, id_to_hex, list, object};
use crate::access::session::UserSession;
use crate::limits::{EVENT_KEEPALIVE_EVERY, EVENT_STREAM_LIFETIME, SET_LEADER_TIMEOUT};
use crate::overload::RequestClass;
use crate::packet::feed::{Feed, FeedEvent};
use crate::packet::notifier::PacketUpdate;
use crate::packet::user_state::{ListedChat, ShownTimeline, UserState};
use crate::set::Set;

const KEEPALIVE: Bytes = Bytes::from_static(b":\n\n");

struct EventStream {
    /// The user's home.
    set: Arc<Set>,
    feed: Feed,
    user: UserId,
    /// Signing this session out ends the stream; its expiry is noticed when the phone reconnects.
    /// It is `None` for a caller without a session, like a trusted program.
    session: Option<UserSession>,
    keepalive: Interval,
    ends: Instant,
}

pub(super) async fn subscribe(call: HttpCall) -> JsonReply {
    let query: PhoneQuery = call.query()?;
    let Admitted { _permit, user, set } = call.admit(&query.user, RequestClass::Money).await?;

    let shown = if query.chat.is_empty() {
        ShownTimeline::None
    } else {
        match timeline_chat(&set, user, &query.chat).await? {
            Some(chat) => ShownTimeline::Chat(chat),
            None => ShownTimeline::Direct,
        }
    };
    let subscriber = call.app.access.subscribers.add(user)?;

    let now = Instant::now();
    let stream = EventStream {
        set: Arc::clone(&set),
        feed: Feed::new(Arc::clone(&set.red_packet), user, shown),
        user,
        session: call.session(user)?,
        keepalive: interval_at(now + EVENT_KEEPALIVE_EVERY, EVENT_KEEPALIVE_EVERY),
        // The jitter keeps phones that connected together from reconnecting together.
        ends: now + EVENT_STREAM_LIFETIME.mul_f64(rand::random_range(0.5..1.0)),
    };
    let events = futures::stream::unfold(Box::new(stream), |mut stream| async move {
        let events = stream.next().await?;
        Some((Ok::<_, Infallible>(events), stream))
    });

    let shutdown = call.head.extensions.get::<Shutdown>().cloned().unwrap_or_default();
    let end = async move {
        tokio::select! {
            () = shutdown.closing() => {}
            () = set.shards.closed() => {}
            () = subscriber.replaced() => {}
        }
    };

    let headers =
        [(header::CONTENT_TYPE, "text/event-stream"), (header::CACHE_CONTROL, "no-cache")];
    Ok((headers, Body::from_stream(events.take_until(end))).into_response())
}

impl EventStream {
    /// Waits for what is sent next. Returns `None` when the stream ends. The phone then opens
    /// another one, which another node may serve, or which is refused because the session has
    /// ended.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            let events = tokio::select! {
                events = self.feed.next() => events.ok()?,
                _ = self.keepalive.tick() => {
                    return if self.may_continue() { Some(KEEPALIVE) } else { None };
                }
            };

            let mut encoded = Vec::new();
            for event in events {
                encoded.extend_from_slice(&self.encode(event)?);
            }
            if !encoded.is_empty() {
                return Some(encoded.into());
            }
        }
    }

    /// False once the stream has reached its lifetime, or this node is cut off from the leaders.
    /// Such a node would show an old state for as long as the stream lasts.
    fn may_continue(&self) -> bool {
        let shards = &self.set.shards;
        let cut_off_for =
            shards.packets.raft.unavailable_for().max(shards.ledger.raft.unavailable_for());
        Instant::now() < self.ends && cut_off_for < SET_LEADER_TIMEOUT
    }

    /// Returns `None` if the session has ended.
    fn encode(&self, event: FeedEvent) -> Option<Bytes> {
        Some(match event {
            FeedEvent::Login if self.is_signed_in() => Bytes::new(),
            FeedEvent::Login => return None,
            FeedEvent::State(state) => encode_event("state", &state_json(*state, self.user)),
            FeedEvent::Balance(balance) => encode_event("balance", &json::balance(&balance)),
            FeedEvent::Chat(chat) => encode_event("chat", &json::chat(Arc::unwrap_or_clone(chat))),
            FeedEvent::Packet(update) => packet_event(&update, self.user),
            FeedEvent::Received(share) => {
                encode_event("received", &json::received(*share, self.user))
            }
        })
    }

    fn is_signed_in(&self) -> bool {
        self.session
            .is_none_or(|session| self.set.access.logins.is_active_locally(&session) == Ok(true))
    }
}

/// Encodes the event of a packet. It differs between users only in whether the packet is for them,
/// so each of the two forms is encoded once.
fn packet_event(PacketUpdate { cursor, item, encoded }: &PacketUpdate, user: UserId) -> Bytes {
    let is_for_user = item.item.packet.terms.kind.is_recipient(user, true);
    let cache = if is_for_user { &encoded.for_recipients } else { &encoded.for_others };
    let event = cache
        .get_or_init(|| encode_event("packet", &json::timeline_item(*cursor, item.clone(), user)));
    event.clone()
}

fn encode_event(name: &str, data: &impl Serialize) -> Bytes {
    // JSON has no line break, and these types have no key that would fail to encode.
    let data = serde_json::to_string(data).unwrap_or_default();
    format!("event: {name}\ndata: {data}\n\n").into()
}

fn state_json(state: UserState, user: UserId) -> impl Serialize {
    object! {
        balance: state.balance.as_ref().map(json::balance),
        received: list(state.received, |received| json::received(received, user)),
        sent: list(state.sent, json::listed_packet),
        direct: list(state.direct, json::listed_packet),
        chats_next: json::next_id_cursor(&state.chats, |listed| listed.id.0),
        chats: list(state.chats, |ListedChat { id, chat, newest }| object! {
            chat: id_to_hex(id.0),
            name: chat.name,
            members: chat.members,
            newest: newest.map(json::listed_packet),
        }),
        timeline: state.timeline.map(|page| json::timeline(page, user)),
    }
}
