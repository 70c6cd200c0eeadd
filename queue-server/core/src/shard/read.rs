//! The queries of the queue state machine: status, counts, lists and single messages. They change
//! nothing. For a current result, the caller reads on the leader, or on a replica that has caught
//! up. The crate documentation defines the terms position, lane, tick and half message.

use std::collections::BTreeMap;

use bytes::Bytes;

use tercet_machine::{BodyRef, Key, Layout, RowSource, ShardId, StoreFailure, TimestampMs};

use crate::limits::{MAX_LIST_ITEMS, MAX_SEARCH_ROWS};
use crate::model::address::BlockedReason;
use crate::model::attributes::Attributes;
use crate::model::idempotency_key::IdempotencyKey;
use crate::model::ids::QueueId;
use crate::model::message::MessageRow;
use crate::model::position::lane_of;
use crate::model::redrive::RedriveJob;
use crate::model::reply::LeasedMessage;
use crate::model::schedule::Schedule;
use crate::model::totals::QueueTotals;
use crate::parts::dedup::DedupKey;
use crate::parts::throttle::ReachedLimit;
use crate::parts::waiting::Waiting;
use crate::queue::state::Queue;
use crate::shard::migrations::{IncomingMigration, OutgoingMigration};
use crate::shard::state::QueueMachine;
use crate::storage::keys::{self, pack_of};
use crate::storage::packed_messages::MessagePack;
use crate::storage::scan::row_error;

/// The status of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueStatus {
    /// Its id.
    pub queue: QueueId,
    /// Its name.
    pub name: String,
    /// Its attributes.
    pub attributes: Attributes,
    /// When it was created.
    pub created: TimestampMs,
    /// When its attributes were last changed.
    pub modified: TimestampMs,
    /// Its messages by state.
    pub counts: MessageCounts,
    /// Its cumulative counters.
    pub totals: QueueTotals,
    /// Set if its dead-letter queue was missing or full at the last attempt.
    pub dead_letter_blocked: Option<BlockedReason>,
    /// Dead letters that the dead-letter queue does not accept. It is `None` unless
    /// `dead_letter_blocked` is set.
    pub blocked_dead_letters: Option<BlockedDeadLetters>,
    /// Its use of memory.
    pub memory: MemoryUsage,
}

/// Dead letters that the dead-letter queue does not accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockedDeadLetters {
    /// Their number. Visible messages past the age limit do not count, since they can still be
    /// received.
    pub waiting: u64,
    /// Since when dead letters cannot move.
    pub since: TimestampMs,
}

/// Messages of a queue by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageCounts {
    /// Ready, including messages that wait for an earlier one of their message group.
    pub visible: u64,
    /// Leased. An expired lease counts until the next tick.
    pub leased: u64,
    /// Sent or released with a delay, in backoff, or waiting for the dead-letter queue.
    pub delayed: u64,
    /// Undecided half messages.
    pub half: u64,
    /// Acked, and retained for a rewind. They do not count as messages of the queue.
    pub rewindable: u64,
    /// Purged or expired, but their rows and bodies are not deleted yet.
    pub stale: u64,
    /// Messages that a running migration has not brought here yet.
    pub arriving: u64,
}

/// What a queue has in memory. It does not grow with the backlog, only with its lanes, with gaps in
/// it and with messages that are being processed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUsage {
    /// Ranges of ready positions.
    pub ranges: usize,
    /// Ranges of consecutive message ids.
    pub runs: usize,
    /// Lanes besides the default one.
    pub lanes: u64,
    /// Ranges of retained positions.
    pub retained_ranges: usize,
    /// Leases and half messages.
    pub unsettled: u64,
    /// Messages that were received before, and are not in flight now.
    pub attempts: u64,
    /// The distinct times, lane by lane, at which delayed messages are due.
    pub due_times: usize,
}

impl QueueMachine {
    /// The shard to which the queue `name` was migrated.
    #[must_use]
    pub fn migrated_to(&self, name: &str) -> Option<ShardId> {
        self.redirect(name).map(|migration| migration.to)
    }

    /// The id that the queue `name` had here before it was migrated to another shard.
    #[must_use]
    pub fn migrated_queue_id(&self, name: &str) -> Option<QueueId> {
        self.redirect(name).map(|migration| migration.queue)
    }

    /// The last migration of the queue `name` to another shard.
    #[must_use]
    pub fn outgoing_migration(&self, name: &str) -> Option<&OutgoingMigration> {
        self.outgoing.get(name)
    }

    /// Messages that a running migration has not sent yet.
    #[must_use]
    pub fn messages_left_to_migrate(&self, name: &str) -> u64 {
        let running =
            self.outgoing_migration(name).filter(|migration| migration.phase.is_running());
        running.and_then(|migration| self.queues.get(&migration.queue)).map_or(0, Queue::count)
    }

    /// The migration of a queue to this shard, until all messages have arrived.
    #[must_use]
    pub fn incoming_migration(&self, queue: QueueId) -> Option<IncomingMigration> {
        self.incoming.get(&queue).copied()
    }

    /// Whether the messages of the queue `name` may be partly here, and partly in another shard or on
    /// their way.
    #[must_use]
    pub fn is_split_by_migration(&self, name: &str) -> bool {
        let outgoing = self.outgoing_migration(name).map(|migration| migration.phase);
        let is_leaving = outgoing.is_some_and(|phase| phase.is_running() && phase.is_cut_over());
        // The source may have sent everything before the target has opened the queue.
        let queue = self.queue_id(name).or_else(|| self.incoming_queue_id(name));
        is_leaving || queue.is_some_and(|queue| self.incoming.contains_key(&queue))
    }

    /// All queues, sorted by name.
    pub fn queue_names(&self) -> impl Iterator<Item = (QueueId, &str)> {
        self.names.iter().map(|(name, id)| (*id, name.as_str()))
    }

    /// The attributes of a queue.
    #[must_use]
    pub fn attributes(&self, queue: QueueId) -> Option<&Attributes> {
        self.live_queue(queue).map(|queue| &queue.definition.attributes)
    }

    /// The local queues that have the queue `name` as their dead-letter queue, sorted by name.
    #[must_use]
    pub fn dead_letter_sources(&self, name: &str) -> Vec<QueueId> {
        let is_source = |id: &&QueueId| {
            let policy = self
                .live_queue(**id)
                .and_then(|queue| queue.definition.attributes.dead_letter.as_ref());
            policy.is_some_and(|policy| policy.queue == name)
        };
        self.names.values().filter(is_source).copied().collect()
    }

    /// The status of a queue. Reads no rows.
    #[must_use]
    pub fn status(&self, queue: QueueId) -> Option<QueueStatus> {
        let queue = self.live_queue(queue)?;
        let definition = &queue.definition;
        let arriving = self.incoming_migration(queue.id).map_or(0, |migration| migration.left);
        let dead_letter_blocked = queue.counters.dead_letter_blocked;
        Some(QueueStatus {
            queue: queue.id,
            name: definition.name.clone(),
            attributes: definition.attributes.clone(),
            created: definition.created,
            modified: definition.modified,
            counts: MessageCounts { arriving, ..queue.message_counts() },
            totals: queue.counters.totals,
            dead_letter_blocked,
            blocked_dead_letters: dead_letter_blocked.map(|_| queue.blocked_dead_letters()),
            memory: queue.memory_usage(),
        })
    }

    /// The names of the queues and subscriptions whose books do not balance, which would be a bug. Queues
    /// that a migration has yet to fill are left out.
    #[must_use]
    pub fn unbalanced_queues(&self) -> Vec<&str> {
        let ids = self.names.values().copied().chain(self.subscription_queues());
        ids.filter(|id| !self.incoming.contains_key(id))
            .filter_map(|id| self.live_queue(id))
            .filter(|queue| queue.counters.totals.entered() != queue.accounted_for())
            .map(|queue| queue.definition.name.as_str())
            .collect()
    }

    /// Whether a receive would return something. If not, the caller need not propose the receive.
    #[must_use]
    pub fn has_ready(&self, queue: QueueId) -> bool {
        self.ready(queue).is_some_and(|ready| ready > 0)
    }

    /// How long the earliest lease, delay, backoff or schedule of each queue has been over at `now`, in
    /// milliseconds. Subscriptions count towards their topic.
    #[must_use]
    pub fn timer_lags(&self, now: TimestampMs) -> BTreeMap<String, u64> {
        let mut lags: BTreeMap<String, u64> = BTreeMap::new();
        for queue in self.queues.keys().filter_map(|id| self.live_queue(*id)) {
            let lag = lags.entry(queue.topic_name().to_owned()).or_default();
            *lag = queue.next_timer().map_or(0, |due| now.since(due)).max(*lag);
        }
        lags
    }

    /// When the retention ends for a message that was enqueued at this time.
    #[must_use]
    pub fn expiry(&self, queue: QueueId, enqueued: TimestampMs) -> Option<TimestampMs> {
        self.live_queue(queue).map(|queue| queue.expiry(enqueued))
    }

    /// How many messages have expired or were given up by a subscription, counted back from `now` to the last gap of
    /// [`crate::limits::RECENT_EXPIRY_MS`].
    #[must_use]
    pub fn recently_expired(&self, queue: QueueId, now: TimestampMs) -> u64 {
        self.live_queue(queue).map_or(0, |queue| queue.recently_expired(now))
    }

    /// Whether a receive would be refused with `TooManyLeased`.
    #[must_use]
    pub fn is_at_in_flight_limit(&self, queue: QueueId) -> bool {
        let queue = self.live_queue(queue);
        queue.is_some_and(|queue| self.in_flight_capacity(queue) == 0 && queue.ready() > 0)
    }

    /// How many more messages of a queue the limits of the server allow in flight.
    fn in_flight_capacity(&self, queue: &Queue) -> u64 {
        queue.in_flight_capacity().min(self.capacity().in_flight)
    }

    /// Whether a tick has yet to end a lease or a backoff that was over at `now`, or to move a dead
    /// letter.
    #[must_use]
    pub fn has_due_lease(&self, queue: QueueId, now: TimestampMs) -> bool {
        self.live_queue(queue).is_some_and(|queue| {
            let parked = queue.waiting.parked.next_due();
            let times = [queue.leases.first_deadline(), parked, queue.next_parked_dead_letter()];
            times.into_iter().flatten().any(|time| time <= now)
        })
    }

    /// How many messages one receive could return now. Returns `None` if the queue was deleted or
    /// migrated.
    #[must_use]
    pub fn ready(&self, queue: QueueId) -> Option<u64> {
        self.live_queue(queue).map(|queue| queue.ready().min(self.in_flight_capacity(queue)))
    }

    /// When [`tercet_machine::Machine::due`] has to be called next. `TimestampMs(0)` means now, and `None`
    /// means that no work is scheduled.
    #[must_use]
    pub fn next_due(&self) -> Option<TimestampMs> {
        let redrives = self.redrives.values().filter_map(RedriveJob::due);
        let is_sending = self.outgoing.values().any(|migration| migration.phase.is_sending());
        let migrations = is_sending.then_some(TimestampMs(0));
        let queues = self.due_queues.first().map(|(due, _)| *due);
        queues.into_iter().chain(redrives).chain(migrations).min()
    }

    /// The first time after `now` at which a tick or a schedule has work. A queue with earlier work
    /// counts only with its schedules. Retries of blocked dead letters do not count.
    #[must_use]
    pub fn next_due_after(&self, now: TimestampMs) -> Option<TimestampMs> {
        let later_queues = self.due_queues.range((now.plus(1), QueueId(0))..);
        let redrives = self.redrives.values().filter_map(RedriveJob::due);
        let schedules = self.queues.values().flat_map(|queue| queue.schedules.iter());
        let others = redrives.chain(schedules.filter_map(Schedule::due)).filter(|due| *due > now);
        later_queues.filter_map(|(_, id)| self.queues.get(id)?.next_progress()).chain(others).min()
    }

    /// The message at `seq`: visible, leased or retained. A message that was removed may still be
    /// returned, if it shared its row with others. Errors: the store failed, or the row is damaged.
    pub fn message(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        seq: u64,
    ) -> Result<Option<MessageRow>, StoreFailure> {
        Ok(self.messages(rows, queue, &[seq])?.pop().flatten())
    }

    /// The messages at `seqs`, in their order, with one read of the store. Errors: as
    /// [`Self::message`].
    pub fn messages(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        seqs: &[u64],
    ) -> Result<Vec<Option<MessageRow>>, StoreFailure> {
        let Some(queue) = self.queues.get(&queue) else { return Ok(vec![None; seqs.len()]) };
        let places: Vec<(u64, bool)> = queue.index.are_packed(seqs.iter().copied()).collect();
        let by_row = places.chunk_by(|(seq, is_packed), (next, is_next_packed)| {
            pack_of(*seq) == pack_of(*next) && *is_packed && *is_next_packed
        });
        let keys =
            by_row.clone().filter_map(<[_]>::first).map(|(seq, is_packed)| match is_packed {
                true => keys::pack(queue.id, pack_of(*seq)),
                false => Key::copy_from_slice(&keys::message(queue.id, *seq)),
            });
        let keys: Vec<Key> = keys.collect();

        let mut messages = Vec::with_capacity(seqs.len());
        for ((places, key), value) in by_row.zip(&keys).zip(rows.get_many(&keys)?) {
            let damaged = |error| row_error(key, error);
            if matches!(places, [(_, true), ..]) {
                let pack = value.map(|value| MessagePack::from_bytes(&value)).transpose();
                let pack = pack.map_err(damaged)?;
                messages.extend(places.iter().map(|(seq, _)| pack.as_ref()?.message(*seq)));
            } else {
                let row = value.map(|value| MessageRow::from_bytes(&value)).transpose();
                messages.push(row.map_err(damaged)?);
            }
        }
        Ok(messages)
    }

    /// The messages of these deliveries with their stored bodies, in order. An element is `None` if
    /// the message was removed since, or the delivery is unknown. Errors: as [`Self::message`].
    pub fn delivered(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        deliveries: &[LeasedMessage],
    ) -> Result<Vec<Option<(MessageRow, Bytes)>>, StoreFailure> {
        let seqs: Vec<u64> = deliveries.iter().map(|delivery| delivery.seq).collect();
        let bodies: Vec<BodyRef> = deliveries.iter().map(|delivery| delivery.id.body()).collect();
        let messages = self.messages(rows, queue, &seqs)?.into_iter().zip(rows.bodies(&bodies)?);
        let Some(queue) = self.queues.get(&queue) else { return Ok(vec![None; seqs.len()]) };
        let exists = |delivery: &LeasedMessage| {
            let lease = queue.leases.get(delivery.receipt);
            lease.is_some_and(|lease| lease.seq == delivery.seq)
                || queue.index.is_ready(delivery.seq)
                || queue.waiting.parked.get(delivery.seq).is_some()
                || queue.retained.contains(delivery.seq)
        };
        let pairs = deliveries.iter().zip(messages);
        Ok(pairs
            .map(|(delivery, (message, body))| message.zip(body).filter(|_| exists(delivery)))
            .collect())
    }

    /// When the oldest visible, leased or parked message was enqueued (CMQ: minMsgTime). This scans every
    /// lease in memory. It reads one row for each lane with leases (at most 1,000), and one for
    /// each lane that may contain the oldest visible message (as many).
    ///
    /// Errors: as [`Self::message`].
    pub fn oldest_unconsumed(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
    ) -> Result<Option<TimestampMs>, StoreFailure> {
        let Some(queue) = self.live_queue(queue) else { return Ok(None) };
        let mut first_leased: BTreeMap<u32, u64> = BTreeMap::new();
        let leased = queue.leases.iter().map(|(_, lease)| lease.seq);
        for seq in leased.filter(|seq| !queue.is_dropped(*seq)) {
            let first = first_leased.entry(lane_of(seq)).or_insert(seq);
            *first = seq.min(*first);
        }
        let parked = queue
            .waiting
            .parked
            .lanes()
            .filter_map(|lane| queue.waiting.parked.within(queue.visible_span(lane, 0)).next());
        let leased = first_leased.into_values().take(MAX_SEARCH_ROWS);
        let seqs: Vec<u64> = leased.chain(parked.take(MAX_SEARCH_ROWS)).collect();
        let leased = self.messages(rows, queue.id, &seqs)?;
        let oldest = leased.into_iter().flatten().map(|row| row.enqueued).min();
        self.min_with_oldest_visible(
            rows,
            queue,
            oldest,
            queue.lanes.by_age().take(MAX_SEARCH_ROWS),
        )
    }

    /// When the oldest visible message was enqueued: how far consumers are behind. Errors: as
    /// [`Self::message`].
    pub fn oldest_visible(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
    ) -> Result<Option<TimestampMs>, StoreFailure> {
        let Some(queue) = self.live_queue(queue) else { return Ok(None) };
        self.min_with_oldest_visible(rows, queue, None, queue.lanes.by_age().take(MAX_LIST_ITEMS))
    }

    /// As [`Self::oldest_visible`], without the messages of paused tenants.
    pub fn oldest_unpaused(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
    ) -> Result<Option<TimestampMs>, StoreFailure> {
        let Some(queue) = self.live_queue(queue) else { return Ok(None) };
        let lanes = queue.lanes.by_age().take(MAX_LIST_ITEMS).filter(|(_, lane)| {
            let limit = queue.limited_tenant(*lane).and_then(|it| queue.throttle.reached_limit(it));
            limit != Some(ReachedLimit::Paused)
        });
        self.min_with_oldest_visible(rows, queue, None, lanes)
    }

    /// Returns the enqueue time of the oldest visible message, or `oldest` if that is earlier.
    /// `lanes` are sorted by the earliest time that a message in them may have.
    fn min_with_oldest_visible(
        &self,
        rows: &dyn RowSource,
        queue: &Queue,
        mut oldest: Option<TimestampMs>,
        lanes: impl Iterator<Item = (TimestampMs, u32)>,
    ) -> Result<Option<TimestampMs>, StoreFailure> {
        for (bound, lane) in lanes {
            // No message in the remaining lanes is older than this bound.
            if oldest.is_some_and(|oldest| oldest <= bound) {
                break;
            }
            let Some(seq) = queue.first_visible(lane, 0) else { continue };
            let enqueued = self.message(rows, queue.id, seq)?.map(|row| row.enqueued);
            oldest = oldest.into_iter().chain(enqueued).min();
        }
        Ok(oldest)
    }

    /// The number of half messages of `queue` that are still undecided `overdue_ms` after their first
    /// check was due, whether or not a producer has taken that check.
    #[must_use]
    pub fn overdue_half_messages(&self, queue: QueueId, now: TimestampMs, overdue_ms: u64) -> u64 {
        self.live_queue(queue).map_or(0, |queue| queue.half_messages.count_overdue(now, overdue_ms))
    }

    /// When the next transaction check of `queue` is due.
    #[must_use]
    pub fn next_transaction_check(&self, queue: QueueId) -> Option<TimestampMs> {
        let queue = self
            .live_queue(queue)
            .filter(|queue| queue.definition.attributes.transaction.is_some())?;
        queue.half_messages.next_check()
    }
}

impl Queue {
    /// The dead letters that wait for the dead-letter queue. One may be in transit, as a probe.
    pub(crate) fn blocked_dead_letters(&self) -> BlockedDeadLetters {
        let waiting = self.waiting.parked.dead_letters().saturating_add(self.leases.in_transit());
        BlockedDeadLetters { waiting, since: self.counters.dead_letter_blocked_since }
    }

    fn next_timer(&self) -> Option<TimestampMs> {
        let Waiting { delays, parked } = &self.waiting;
        let timers = [self.leases.first_deadline(), delays.next_due(), parked.next_due()];
        let schedules = self.schedules.iter().map(Schedule::due);
        timers.into_iter().chain(schedules).flatten().min()
    }

    fn message_counts(&self) -> MessageCounts {
        MessageCounts {
            visible: self.lanes.visible(),
            leased: self.leases.held_by_consumers(),
            delayed: self.waiting.len().saturating_add(self.leases.in_transit()),
            half: self.half_messages.len(),
            rewindable: self.retained.len(),
            stale: self.stale(),
            arriving: 0,
        }
    }

    fn memory_usage(&self) -> MemoryUsage {
        let (ranges, runs) = self.index.pieces();
        MemoryUsage {
            ranges,
            runs,
            lanes: self.lanes.count(),
            retained_ranges: self.retained.ranges(),
            unsettled: self.leases.len().saturating_add(self.half_messages.len()),
            attempts: self.attempts.len(),
            due_times: self.waiting.delays.due_times(),
        }
    }
}

impl QueueMachine {
    /// Whether a receive with this idempotency key may be a repeat. If so, the caller must propose
    /// it even if no message is ready, because it may return the messages of the first receive.
    ///
    /// Errors: the store failed, or the row is damaged.
    pub fn is_repeated_receive(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        key: IdempotencyKey,
    ) -> Result<bool, StoreFailure> {
        let key = DedupKey::Receive(key);
        let Some(queue) = self.live_queue(queue) else {
            return Ok(false);
        };
        Ok(queue
            .dedup
            .read_entry(&key, rows)?
            .is_some_and(|entry| queue.unchanged_leases(&entry.result).is_some()))
    }
}
