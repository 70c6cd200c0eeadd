//! Long polls: the leader of a Raft group keeps a FIFO list of waiting receives for each queue.
//!
//! Only the first waiter checks for messages, after each applied entry. When it finds unreserved
//! messages, it reserves them and proposes its command, and the next waiter becomes the first. So a
//! message costs one command, however many receives wait for it, and they are served in order.
//!
//! In a group with no write in flight, the first waiter does not wait until a send is applied. It
//! proposes its command right behind the send, so that both share a log entry and the message
//! arrives one commit earlier.
//!
//! Invariant: the future of every waiter is polled promptly. A first waiter that is not polled
//! would block all waiters behind it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use machine::GroupId;
use parking_lot::Mutex;
use queue_core::QueueId;
use tokio::sync::{MutexGuard, Notify, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::error::ServiceResult;

/// Waiters also check at this interval, because a leader that was cut off applies nothing.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What a receive would find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadyMessages {
    Count(u64),
    /// The receive must be proposed whether or not messages are ready. Either the state machine
    /// will refuse it, or it is a retry that gets its earlier reply.
    Propose,
}

/// The queue that a receive waits for.
pub(super) trait MessageSource {
    /// An error ends the wait, for example when this node is no longer the leader.
    fn ready(&self) -> ServiceResult<ReadyMessages>;

    /// Whether the receive can be proposed again if it finds no message.
    fn can_retry(&self) -> bool;

    /// The index of the last applied log entry. When it changes, there may be new messages.
    fn applied(&self) -> watch::Receiver<u64>;
}

type Key = (GroupId, QueueId);

/// The waiters of a node.
#[derive(Default)]
pub(super) struct Waiters(Mutex<BTreeMap<Key, Entry>>);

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
    /// Notified when a proposed receive has ended.
    released: Notify,
    /// Notified by [`Waiters::announce_send`].
    send_announced: Notify,
}

/// A receive among the waiters of its queue.
pub(super) struct Waiter<'a> {
    waiters: &'a Waiters,
    key: Key,
    queue: Arc<QueueWaiters>,
}

/// Messages that a receive may take. The receive drops this value once its command is applied.
pub(super) struct Reservation<'a> {
    queue: &'a QueueWaiters,
    count: u64,
}

impl Waiters {
    pub(super) fn join(&self, group: GroupId, queue: QueueId) -> Waiter<'_> {
        let key = (group, queue);
        let mut entries = self.0.lock();
        let entry = entries.entry(key).or_default();
        entry.waiter_count += 1;
        Waiter { waiters: self, key, queue: Arc::clone(&entry.queue) }
    }

    /// Wakes the first waiter of a queue because a send is being proposed. If the receive overtakes
    /// the send, or the message is delayed or refused, the receive finds nothing and waits again.
    pub(super) fn announce_send(&self, group: GroupId, queue: QueueId) {
        if let Some(entry) = self.0.lock().get(&(group, queue)) {
            entry.queue.send_announced.notify_waiters();
        }
    }
}

impl Waiter<'_> {
    /// Waits until there are messages, and reserves up to `count` of them. Returns `None` if there
    /// are none by `until`.
    pub(super) async fn reserve(
        &self,
        source: &(impl MessageSource + Sync),
        count: u32,
        until: Instant,
    ) -> ServiceResult<Option<Reservation<'_>>> {
        let mut applied = source.applied();
        // A receive without a wait checks once and bypasses the waiters.
        let is_waiting = Instant::now() < until;
        let first_waiter_guard = self.wait_until_first(source, until).await?;
        loop {
            // Any entry that is applied from now on ends the wait below.
            applied.mark_unchanged();
            if let Some(reservation) = self.try_reserve(source.ready()?, count, is_waiting) {
                return Ok(Some(reservation));
            }
            if first_waiter_guard.is_none() || Instant::now() >= until {
                return Ok(None);
            }
            tokio::select! {
                Ok(()) = applied.changed() => {}
                () = self.queue.released.notified() => {}
                () = self.queue.send_announced.notified(), if source.can_retry() => {
                    // The announced send is not applied yet, so assume that it adds one message.
                    let announced = ReadyMessages::Count(1);
                    if let Some(reservation) = self.try_reserve(announced, count, is_waiting) {
                        return Ok(Some(reservation));
                    }
                }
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

    /// A waiting receive takes only unreserved messages. A receive without a wait is proposed
    /// regardless, and the order in the log decides.
    fn try_reserve(
        &self,
        ready: ReadyMessages,
        count: u32,
        is_waiting: bool,
    ) -> Option<Reservation<'_>> {
        let reserved = &self.queue.reserved;
        let count = match ready {
            ReadyMessages::Count(ready) => {
                let unavailable = if is_waiting { reserved.load(Ordering::Relaxed) } else { 0 };
                (ready > unavailable).then_some(count)?
            }
            ReadyMessages::Propose => 0,
        };
        reserved.fetch_add(count.into(), Ordering::Relaxed);
        Some(Reservation { queue: &self.queue, count: count.into() })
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
        self.queue.released.notify_one();
    }
}

#[cfg(test)]
mod tests;
