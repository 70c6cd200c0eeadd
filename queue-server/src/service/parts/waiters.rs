//! Long polls: the leader of a shard keeps a FIFO list of waiting receives for each queue.
//!
//! Only the first waiter checks for messages, after each entry that changes its queue. When it
//! finds unreserved messages, it reserves them and proposes its command, and the next waiter
//! becomes the first. So a message costs one command, however many receives wait for it or for
//! other queues, and they are served in order.
//!
//! While it waits, the first waiter can be a *standing receive*: each send to the queue proposes a
//! receive for it, right behind its own command. This piggybacked receive usually shares the log
//! entry of the send, so the messages arrive one commit earlier.
//!
//! ```text
//!  entry 7: send 16, receive 16 ─┐
//!  entry 8: send 1, receive 1,   ├─> one reply with 33 messages
//!           send 16, receive 16 ─┘
//! ```
//! Sends add receives until their counts reach the waiter's maximum, or the next entry is applied.
//! So a burst of sends becomes one reply, and later one acknowledgement. If the messages were
//! delayed or refused, the receives find nothing, and the waiter returns to the end of the list.
//!
//! Invariant: the future of every waiter is polled promptly. A first waiter that is not polled
//! would block all waiters behind it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tercet_machine::{Count as _, RequestId, ShardId};
use tercet_queue_core::{Command, IdempotencyKey, QueueId, QueueMachine, queue_of_key};
use tercet_replica::{ChangeListener, PendingReply, RaftGroup};
use tokio::sync::{MutexGuard, Notify, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::service::error::ServiceResult;

/// Waiters also check at this interval, because a leader that was cut off applies nothing.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What a receive would find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::service) enum ReadyMessages {
    Count(u64),
    /// The receive must be proposed whether or not messages are ready. Either the state machine
    /// will refuse it, or it is a retry that gets its earlier reply.
    Propose,
}

/// The queue that a receive waits for.
pub(in crate::service) trait MessageSource {
    /// An error ends the wait, for example when this node is no longer the leader.
    fn ready(&self) -> ServiceResult<ReadyMessages>;

    /// Returns `None` if sends must not propose commands for this receive.
    fn standing_receive(&self) -> Option<StandingReceive>;

    /// The index of the last applied log entry. When it changes, there may be new messages.
    fn applied(&self) -> watch::Receiver<u64>;

    /// Completes when this node is no longer the leader.
    fn deposed(&self) -> impl Future<Output = ()> + Send;
}

type Key = (ShardId, QueueId);

/// The waiters of a node.
#[derive(Default)]
pub(in crate::service) struct Waiters(Mutex<BTreeMap<Key, Entry>>);

#[derive(Default)]
struct Entry {
    queue: Arc<QueueWaiters>,
    waiter_count: usize,
}

#[derive(Default)]
struct QueueWaiters {
    /// Held by the first waiter. The others get it in the order of their arrival.
    first: tokio::sync::Mutex<()>,
    /// The number of messages that are reserved for proposed receives.
    reserved: AtomicU64,
    /// Set by the first waiter while it waits.
    standing: Mutex<Option<StandingReceive>>,
    /// Wakes the first waiter when a reservation has ended, or its standing receive is full.
    wake_first: Notify,
    /// Notified while an entry that changes the queue is applied.
    changed: Notify,
}

/// Tells the waiters of one shard which of their queues have changed.
struct ShardListener {
    waiters: Arc<Waiters>,
    shard: ShardId,
}

impl ChangeListener for ShardListener {
    fn on_row_change(&self, key: &[u8]) {
        if let Some(queue) = queue_of_key(key) {
            self.waiters.notify_change(self.shard, queue);
        }
    }

    /// Waiters notice a reset within [`POLL_INTERVAL`].
    fn on_reset(&self) {}
}

/// A waiting receive for which sends propose commands.
pub(in crate::service) struct StandingReceive {
    /// How many more messages it may lease.
    remaining: u32,
    lease_ms: u64,
    /// With a key only one command is proposed, because a retry gets the reply of a single command.
    key: Option<IdempotencyKey>,
    proposals: Vec<ProposedReceive>,
}

impl StandingReceive {
    pub(in crate::service) const fn new(
        count: u32,
        lease_ms: u64,
        key: Option<IdempotencyKey>,
    ) -> Self {
        Self { remaining: count, lease_ms, key, proposals: Vec::new() }
    }

    const fn has_proposals(&self) -> bool {
        !self.proposals.is_empty()
    }
}

/// A receive command whose reply has not been read yet.
pub(in crate::service) struct ProposedReceive {
    pub(in crate::service) reply: PendingReply,
    pub(in crate::service) began: std::time::Instant,
}

/// How a wait has ended.
pub(in crate::service) enum WaitResult<'a> {
    /// The caller must propose its receive, and keep the reservation until it has the reply.
    Propose(Option<Reservation<'a>>),
    /// Sends have proposed these receives, in this order.
    Piggybacked(Vec<ProposedReceive>, Reservation<'a>),
    /// The wait has timed out or was cancelled.
    NoMessages,
}

/// A receive among the waiters of its queue.
pub(in crate::service) struct Waiter<'a> {
    waiters: &'a Waiters,
    key: Key,
    queue: Arc<QueueWaiters>,
}

/// Messages that a receive may take. The receive drops this value once its command is applied.
pub(in crate::service) struct Reservation<'a> {
    queue: &'a QueueWaiters,
    count: u64,
}

impl Waiters {
    /// Whether a receive of this queue is running.
    pub(in crate::service) fn has_any(&self, shard: ShardId, queue: QueueId) -> bool {
        self.0.lock().contains_key(&(shard, queue))
    }

    /// Makes the changes of a shard wake its waiters. Further calls for the shard have no effect.
    pub(in crate::service) fn listen_to(self: &Arc<Self>, shard: &RaftGroup<QueueMachine>) {
        shard.set_change_listener(|| {
            Arc::new(ShardListener { waiters: Arc::clone(self), shard: shard.id() })
        });
    }

    fn notify_change(&self, shard: ShardId, queue: QueueId) {
        if let Some(entry) = self.0.lock().get(&(shard, queue)) {
            entry.queue.changed.notify_one();
        }
    }

    /// Registers a receive as a waiter of its queue, until the result is dropped.
    pub(in crate::service) fn join(&self, shard: ShardId, queue: QueueId) -> Waiter<'_> {
        let key = (shard, queue);
        let mut entries = self.0.lock();
        let entry = entries.entry(key).or_default();
        entry.waiter_count += 1;
        Waiter { waiters: self, key, queue: Arc::clone(&entry.queue) }
    }

    /// Proposes a receive of up to `message_count` messages for the standing receive of a queue, if
    /// there is one. The caller has just proposed a send of that many messages.
    pub(in crate::service) fn piggyback_receive(
        &self,
        shard: &RaftGroup<QueueMachine>,
        queue: QueueId,
        message_count: usize,
    ) {
        let key = (shard.id(), queue);
        let Some(waiters) = self.0.lock().get(&key).map(|entry| Arc::clone(&entry.queue)) else {
            return;
        };
        let mut standing = waiters.standing.lock();
        let Some(standing) = standing.as_mut() else { return };

        // With a key there is only one command, so it asks for all messages at once.
        let count = if standing.key.is_some() {
            standing.remaining
        } else {
            standing.remaining.min(u32::try_from(message_count).unwrap_or(u32::MAX))
        };
        if count == 0 {
            return;
        }

        let command = Command::receive(queue, standing.key, count, Some(standing.lease_ms));
        // If this fails, the waiter proposes its own receive after the send is applied.
        let Ok(reply) = shard.start_proposal(RequestId::NONE, &command, None) else { return };

        standing.proposals.push(ProposedReceive { reply, began: std::time::Instant::now() });
        standing.remaining -= count;
        if standing.remaining == 0 {
            waiters.wake_first.notify_one();
        }
    }
}

impl Waiter<'_> {
    /// Waits for up to `count` messages, at most until `until` or until `cancelled` completes.
    ///
    /// Not cancel-safe: the messages of piggybacked receives would stay leased.
    pub(in crate::service) async fn wait(
        &self,
        source: &(impl MessageSource + Sync),
        count: u32,
        until: Instant,
        cancelled: &mut (impl Future<Output = ()> + Send + Unpin),
    ) -> ServiceResult<WaitResult<'_>> {
        // A receive without a wait checks once and bypasses the waiters.
        let is_waiting = Instant::now() < until;
        let first_waiter_guard = tokio::select! {
            biased;
            guard = self.wait_until_first(source, until) => guard?,
            () = &mut *cancelled => return Ok(WaitResult::NoMessages),
        };

        let reservation = if first_waiter_guard.is_some() {
            let reservation = tokio::select! {
                biased;
                reservation = self.wait_for_messages(source, count, until) => reservation,
                () = cancelled => Ok(None),
            };

            // Proposed receives may lease messages, so return them even after an error.
            let standing = self.queue.standing.lock().take();
            if let Some(standing) = standing
                && standing.has_proposals()
            {
                let reservation = self.reserve(count.minus(standing.remaining));
                return Ok(WaitResult::Piggybacked(standing.proposals, reservation));
            }
            reservation?
        } else {
            self.try_reserve(source.ready()?, count, is_waiting)
        };

        if reservation.is_none() {
            return Ok(WaitResult::NoMessages);
        }
        Ok(WaitResult::Propose(reservation))
    }

    /// Waits until there are unreserved messages. Returns `None` if the wait times out, or if
    /// sends have proposed receives for this waiter.
    async fn wait_for_messages(
        &self,
        source: &(impl MessageSource + Sync),
        count: u32,
        until: Instant,
    ) -> ServiceResult<Option<Reservation<'_>>> {
        let mut applied = source.applied();
        loop {
            // Any change of the queue from now on ends the wait below.
            applied.mark_unchanged();
            if self.queue.standing.lock().as_ref().is_some_and(StandingReceive::has_proposals) {
                return Ok(None);
            }
            if let Some(reservation) = self.try_reserve(source.ready()?, count, true) {
                return Ok(Some(reservation));
            }
            if Instant::now() >= until {
                return Ok(None);
            }

            if let Some(new) = source.standing_receive() {
                self.queue.standing.lock().get_or_insert(new);
            }

            let changed = async {
                tokio::select! {
                    () = self.queue.changed.notified() => {}
                    () = source.deposed() => {}
                }
                // The state machine is locked until the entry is applied.
                applied.changed().await
            };
            tokio::select! {
                Ok(()) = changed => {}
                () = self.queue.wake_first.notified() => {}
                () = sleep_until(until.min(Instant::now() + POLL_INTERVAL)) => {}
            }
        }
    }

    /// Waits until this is the first waiter. Returns `None` if the wait times out, or if the
    /// receive must be proposed at once.
    async fn wait_until_first(
        &self,
        source: &(impl MessageSource + Sync),
        until: Instant,
    ) -> ServiceResult<Option<MutexGuard<'_, ()>>> {
        let mut lock = std::pin::pin!(self.queue.first.lock());
        while Instant::now() < until {
            let next_check = until.min(Instant::now() + POLL_INTERVAL);
            if let Ok(guard) = timeout_at(next_check, lock.as_mut()).await {
                return Ok(Some(guard));
            }
            if source.ready()? == ReadyMessages::Propose {
                return Ok(None);
            }
        }
        Ok(None)
    }

    /// Reserves up to `count` of the `ready` messages, if any is left that no other receive has
    /// reserved.
    pub(in crate::service) fn reserve_spare(
        &self,
        ready: u64,
        count: u32,
    ) -> Option<Reservation<'_>> {
        let spare = ready.saturating_sub(self.queue.reserved.load(Ordering::Relaxed));
        if spare == 0 {
            return None;
        }

        Some(self.reserve(count.min(spare.try_into().unwrap_or(u32::MAX))))
    }

    /// A waiting receive takes only unreserved messages. A receive without a wait is proposed
    /// regardless, and the order in the log decides.
    fn try_reserve(
        &self,
        ready: ReadyMessages,
        count: u32,
        is_waiting: bool,
    ) -> Option<Reservation<'_>> {
        let ReadyMessages::Count(ready) = ready else { return Some(self.reserve(0)) };

        let unavailable = if is_waiting { self.queue.reserved.load(Ordering::Relaxed) } else { 0 };
        if ready <= unavailable {
            return None;
        }
        Some(self.reserve(count))
    }

    fn reserve(&self, count: u32) -> Reservation<'_> {
        self.queue.reserved.fetch_add(count.into(), Ordering::Relaxed);
        Reservation { queue: &self.queue, count: count.into() }
    }
}

impl Reservation<'_> {
    /// The number of messages.
    pub(in crate::service) const fn count(&self) -> u64 {
        self.count
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut entries = self.waiters.0.lock();
        if let Some(entry) = entries.get_mut(&self.key) {
            entry.waiter_count -= 1;
            if entry.waiter_count == 0 {
                entries.remove(&self.key);
            }
        }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.queue.reserved.fetch_sub(self.count, Ordering::Relaxed);
        self.queue.wake_first.notify_one();
    }
}

#[cfg(test)]
mod tests;
