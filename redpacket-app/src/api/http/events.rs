//! The event stream of a phone (server-sent events). Whenever anything changes that the phone
//! shows, the stream sends the user's whole state: balance, newest packets and chats.
//!
//! ```text
//!  id: 5be1…   event: state   data: {"balance": …, "received": […], "chats": […], …}
//! ```
//!
//! With the parameter `chat`, the state includes the newest page of that chat's packets, its
//! *timeline*.
//!
//! The id of an event is a digest of the state. A phone that reconnects sends the last one as
//! `Last-Event-ID`, and gets the state only if it has changed. No events are queued: the next state
//! is read after the last one was sent.

use std::convert::Infallible;
use std::sync::Arc;

use axum::response::sse::{Event, KeepAlive};
use axum::response::{IntoResponse as _, Sse};
use futures::StreamExt as _;
use redpacket_packets::lists::ListPage;
use redpacket_packets::{ChatId, UserId};
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use tercet_net::Shutdown;
use tokio::time::{Instant, sleep_until};

use super::call::HttpCall;
use super::chat_api::timeline_chat;
use super::decode::PhoneQuery;
use super::json::{self, JsonReply, id_to_hex, list, object, to_hex};
use crate::access::load_shedding::RequestClass;
use crate::access::session::UserSession;
use crate::access::subscribers::Subscriber;
use crate::app::App;
use crate::failure::{Failure, RequestError};
use crate::limits::{EVENT_STREAM_LIFETIME, STATE_ITEMS, STATE_READ_EVERY};
use crate::packet::lists::PageRequest;
use crate::packet::timeline::{TimelineItem, read_timeline};
use crate::packet::user_state::{UserState, read_state};
use crate::sets::Set;

/// Bytes of the digest in an event's id.
const DIGEST_BYTES: usize = 12;

struct EventStream {
    app: Arc<App>,
    /// The user's home.
    set: Arc<Set>,
    subscriber: Subscriber,
    user: UserId,
    /// Signing this session out ends the stream; its expiry is noticed when the phone reconnects.
    /// It is `None` for a caller without a session, like a trusted program.
    session: Option<UserSession>,
    /// The timeline that the phone shows. It is `None` if the phone shows none, and `Some(None)`
    /// for the user's direct (one-to-one) packets.
    timeline: Option<Option<ChatId>>,
    ends: Instant,
    /// Time of the next check for changes.
    next_check: Instant,
    /// Digest of the state that the phone has.
    digest: String,
    /// The users, packets and chats in that state.
    ids: Vec<u128>,
    /// The sum of their change counters when the state was read. `None` forces another read.
    changes: Option<u64>,
}

pub(super) async fn subscribe(call: HttpCall) -> JsonReply {
    let query: PhoneQuery = call.query()?;
    let app = &call.app;
    let shutdown = call.head.extensions.get::<Shutdown>().cloned().unwrap_or_default();
    // The stream shows whether a credit has arrived, so it is admitted as a money request. Its
    // permit is released before the stream begins.
    let (admitted, user, set) = call.admit(&query.user, RequestClass::Money).await?;
    let session = call.session(user)?;
    let timeline = match query.chat.as_str() {
        "" => None,
        chat => Some(timeline_chat(&set, user, chat).await?),
    };
    drop(admitted);
    let subscriber = app.subscribers.add(user)?;
    let last_event_id =
        call.head.headers.get("last-event-id").and_then(|id| id.to_str().ok()).unwrap_or_default();
    let stream = EventStream {
        app: Arc::clone(app),
        set: Arc::clone(&set),
        subscriber,
        user,
        session,
        timeline,
        ends: Instant::now() + EVENT_STREAM_LIFETIME,
        next_check: Instant::now(),
        digest: last_event_id.to_owned(),
        ids: Vec::new(),
        changes: None,
    };
    let events = futures::stream::unfold(stream, |mut stream| async move {
        let event = stream.next().await?;
        Some((Ok::<_, Infallible>(event), stream))
    });
    // At a shutdown, or when the set leaves this node, the stream ends. The phone opens another one.
    let end = async move {
        tokio::select! {
            () = shutdown.closing() => {}
            () = set.shards.closed() => {}
        }
    };
    Ok(Sse::new(events.take_until(end)).keep_alive(KeepAlive::default()).into_response())
}

impl EventStream {
    /// Waits for the next state that differs from the last one. Returns `None` when the stream
    /// ends; then the phone opens another one.
    async fn next(&mut self) -> Option<Event> {
        while Instant::now() < self.ends && !self.subscriber.is_replaced() {
            sleep_until(self.next_check).await;
            self.next_check = self.subscriber.next_check();
            if self.changes != Some(self.app.changes.sum(&self.ids))
                && self.app.admission.shedder.has_room_for(self.user)
            {
                self.subscriber.wait_for_read().await;
                let pause = self.subscriber.check_pause().max(STATE_READ_EVERY);
                self.next_check = Instant::now() + pause;
                // A failed read ends the stream, and the phone reconnects. If a shard has halted on
                // this node, another node can serve the phone. If the session has ended, the new
                // request is refused.
                let state = serde_json::to_string(&self.read().ok()?).ok()?;
                let digest = digest(&state);
                if digest != self.digest {
                    self.digest.clone_from(&digest);
                    return Some(Event::default().event("state").id(digest).data(state));
                }
            }
        }
        None
    }

    /// Reads the state as JSON, and records which ids to watch for changes. Refuses: `BadToken` if
    /// the session has ended.
    fn read(&mut self) -> Result<impl Serialize + use<>, Failure> {
        let changes = self.app.changes.sum(&self.ids);
        if let Some(session) = &self.session
            && !self.set.logins.is_active_locally(session)?
        {
            return Err(RequestError::BadToken.into());
        }
        let state = read_state(&self.set.shards, &self.set.accounts, self.user)?;
        let (mut ids, mut timeline) = (state.ids(self.user), None);
        if let Some(chat) = self.timeline {
            let page = PageRequest { after: None, limit: STATE_ITEMS };
            let page = read_timeline(&self.set.shards, self.user, chat, page)?;
            ids.extend(page.items.iter().map(|(cursor, _)| cursor.packet.bits()));
            ids.extend(chat.map(|chat| chat.0));
            timeline = Some(page);
        }
        // `changes` was summed over the previous ids. If the state has other ids now, a change to
        // one of them during the read would be missed, so the state is read once more.
        self.changes = (ids == self.ids).then_some(changes);
        self.ids = ids;
        Ok(encode(state, timeline, self.user))
    }
}

fn digest(state: &str) -> String {
    let hash = Sha256::digest(state.as_bytes());
    to_hex(hash.get(..DIGEST_BYTES).unwrap_or_default())
}

fn encode(
    state: UserState,
    timeline: Option<ListPage<TimelineItem>>,
    user: UserId,
) -> impl Serialize {
    object! {
        balance: state.balance.as_ref().map(json::balance),
        received: list(state.received, |received| json::received(received, user)),
        sent: list(state.sent, json::listed_packet),
        direct: list(state.direct, json::listed_packet),
        chats_next: json::next_id_cursor(&state.chats, |(id, ..)| id.0),
        chats: list(state.chats, |(id, chat, newest)| object! {
            chat: id_to_hex(id.0), name: chat.name, members: chat.members,
            newest: newest.map(json::listed_packet),
        }),
        timeline: timeline.map(|page| json::timeline(page, user)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn equal_states_have_equal_digests() {
        let first_digest = digest(r#"{"balance":1}"#);
        assert_eq!(first_digest.len(), 2 * DIGEST_BYTES);
        assert_eq!(first_digest, digest(r#"{"balance":1}"#));
        assert_ne!(first_digest, digest(r#"{"balance":2}"#));
    }

    #[test]
    fn empty_state_has_every_field() {
        let state = UserState {
            balance: None,
            received: vec![],
            sent: vec![],
            direct: vec![],
            chats: vec![],
        };
        let empty = json!({
            "balance": null, "received": [], "sent": [], "direct": [], "chats": [], "chats_next": "",
            "timeline": null,
        });
        assert_eq!(json!(encode(state, None, UserId(1))), empty);
    }
}
