//! Sessions, which make requests idempotent. A request id consists of a session and a sequence
//! number, and the server answers a repeated id with its first reply. A session belongs to one
//! shard and survives changes of its leader.
//!
//! ```text
//!  SessionKind::Shared   one session for each shard; many requests in flight, within one window
//!  SessionKind::Poll     one session for each waiting receive, reused afterwards
//! ```
//!
//! The window of a session limits how far its sequence numbers may advance beyond the oldest
//! unanswered one. A long poll stays unanswered for up to half a minute. In the shared session it
//! would keep the window from advancing and block later requests, so it gets a session of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tercet_proto::queue::v1::RequestId;
use tokio::sync::Notify;

use crate::limits::MAX_IDLE_POLL_SESSIONS;
use crate::window::Window;

/// Which session a request uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionKind {
    /// The one session of a shard for all requests except long polls.
    Shared,
    /// A session used by one request at a time.
    Poll,
}

/// An open session.
#[derive(Debug)]
pub(crate) struct Session {
    shard: u32,
    id: u64,
    window: Mutex<Window>,
    sequence_freed: Notify,
}

impl Session {
    pub(crate) const fn new(shard: u32, id: u64) -> Self {
        Self { shard, id, window: Mutex::new(Window::new()), sequence_freed: Notify::const_new() }
    }

    /// Takes the next sequence number; waits while the window is full. Each freed number wakes one
    /// waiter, which wakes the next if another number is free.
    async fn next_sequence(&self) -> u64 {
        loop {
            {
                let mut window = self.window.lock();
                if let Some(sequence) = window.acquire() {
                    if !window.is_full() {
                        self.sequence_freed.notify_one();
                    }
                    return sequence;
                }
            }
            self.sequence_freed.notified().await;
        }
    }

    fn free_sequence(&self, sequence: u64) {
        let mut window = self.window.lock();
        window.free(sequence);
        if !window.is_full() {
            self.sequence_freed.notify_one();
        }
    }
}

/// Reserves one sequence number of a session. When the permit is dropped, the window can advance
/// past that number.
#[derive(Debug)]
pub(crate) struct Permit {
    session: Arc<Session>,
    sequence: u64,
    shard_sessions: Arc<ShardSessions>,
    is_poll: bool,
}

impl Permit {
    pub(crate) fn request(&self) -> RequestId {
        RequestId {
            session: self.session.id,
            sequence: self.sequence,
            shard: self.session.shard,
            ..RequestId::default()
        }
    }

    /// Discards the session, after the shard has evicted it on the server.
    pub(crate) fn forget_session(mut self) {
        // Clearing `is_poll` keeps `drop` from returning the session to the idle list.
        if std::mem::take(&mut self.is_poll) {
            // The server evicts the least recently used sessions first, so it has also evicted the
            // idle poll sessions.
            self.shard_sessions.idle_polls.lock().clear();
        }

        let mut shared = self.shard_sessions.shared.lock();
        if shared.as_ref().is_some_and(|session| Arc::ptr_eq(session, &self.session)) {
            *shared = None;
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.session.free_sequence(self.sequence);

        if self.is_poll {
            let mut idle = self.shard_sessions.idle_polls.lock();
            if idle.len() < MAX_IDLE_POLL_SESSIONS {
                idle.push(Arc::clone(&self.session));
            }
        }
    }
}

/// The sessions of one shard.
#[derive(Debug, Default)]
pub(crate) struct ShardSessions {
    shared: Mutex<Option<Arc<Session>>>,
    idle_polls: Mutex<Vec<Arc<Session>>>,
    /// Locked while the shared session is being opened, so that concurrent calls open only one.
    pub(crate) opening: tokio::sync::Mutex<()>,
}

impl ShardSessions {
    /// An open session of this kind, if there is one. A poll session is removed from the idle list,
    /// and returns to it when its permit is dropped.
    pub(crate) fn take(&self, kind: SessionKind) -> Option<Arc<Session>> {
        match kind {
            SessionKind::Shared => self.shared.lock().clone(),
            SessionKind::Poll => self.idle_polls.lock().pop(),
        }
    }

    /// Uses `session` for all requests of kind `Shared`.
    pub(crate) fn set_shared(&self, session: &Arc<Session>) {
        *self.shared.lock() = Some(Arc::clone(session));
    }

    /// Takes a sequence number of `session`; waits while its window is full.
    pub(crate) async fn permit(
        self: &Arc<Self>,
        kind: SessionKind,
        session: Arc<Session>,
    ) -> Permit {
        let sequence = session.next_sequence().await;
        Permit {
            session,
            sequence,
            shard_sessions: Arc::clone(self),
            is_poll: kind == SessionKind::Poll,
        }
    }
}

/// The sessions of all shards.
#[derive(Debug, Default)]
pub(crate) struct Sessions(Mutex<BTreeMap<u32, Arc<ShardSessions>>>);

impl Sessions {
    pub(crate) fn of_shard(&self, shard: u32) -> Arc<ShardSessions> {
        Arc::clone(self.0.lock().entry(shard).or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::task::{JoinSet, yield_now};
    use tokio::time::timeout;

    use super::*;
    use crate::limits::SESSION_WINDOW;

    fn permit(
        shard: &Arc<ShardSessions>,
        session: &Arc<Session>,
    ) -> impl Future<Output = Permit> + use<> {
        let (shard, session) = (Arc::clone(shard), Arc::clone(session));
        async move { shard.permit(SessionKind::Shared, session).await }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn every_waiter_gets_its_own_sequence_number() {
        let (shard, session) = (Arc::new(ShardSessions::default()), Arc::new(Session::new(1, 1)));
        let calls = 8 * SESSION_WINDOW;
        let mut waiters = JoinSet::new();
        for index in 0..calls {
            let permit = permit(&shard, &session);
            waiters.spawn(async move {
                let permit = permit.await;
                // Replies arrive in any order.
                for _ in 0..index % 7 {
                    yield_now().await;
                }
                permit.request().sequence
            });
        }
        let mut sequences = timeout(Duration::from_secs(20), waiters.join_all())
            .await
            .expect("no waiter is forgotten");
        sequences.sort_unstable();
        assert_eq!(sequences, (1..=calls).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn an_evicted_poll_session_drops_the_idle_ones_too() {
        let shard = Arc::new(ShardSessions::default());
        let poll = |id| shard.permit(SessionKind::Poll, Arc::new(Session::new(1, id)));
        drop([poll(1).await, poll(2).await]);
        let last = shard.take(SessionKind::Poll).expect("two sessions are idle");
        shard.permit(SessionKind::Poll, last).await.forget_session();
        assert!(shard.take(SessionKind::Poll).is_none(), "older idle sessions must be dropped");
    }

    #[tokio::test]
    async fn a_cancelled_waiter_does_not_lose_a_free_number() {
        let (shard, session) = (Arc::new(ShardSessions::default()), Arc::new(Session::new(1, 1)));
        let mut permits = Vec::new();
        for _ in 0..SESSION_WINDOW {
            permits.push(permit(&shard, &session).await);
        }
        let mut cancelled = Box::pin(permit(&shard, &session));
        let mut remaining = Box::pin(permit(&shard, &session));
        for waiter in [&mut cancelled, &mut remaining] {
            assert!(futures::poll!(waiter.as_mut()).is_pending(), "the window is full");
        }
        permits.clear();
        drop(cancelled);
        let sequence = timeout(Duration::from_secs(20), remaining)
            .await
            .expect("the next waiter gets the free number")
            .request()
            .sequence;
        assert_eq!(sequence, SESSION_WINDOW + 1);
    }
}
