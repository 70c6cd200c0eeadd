//! One queue in memory, and the basic operations that all commands use: a message is appended, made
//! visible again, or removed.
//!
//! ```text
//!   send ──> delayed ──tick──> visible <──released──── leased ──ack──> removed, or retained
//!     ├────────────────────────> │ └──receive──────────^ └─tick──> dead-letter queue
//!     └──> half ──commit─────────^ ├──forward, redrive──> another queue
//!                                  └──retention, purge──> removed
//! ```
//!
//! A message is *ready* if it is neither leased nor retained for a rewind. It is *visible* if it is
//! ready and was not *dropped* by a purge or the retention. To *erase* a message is to delete its
//! row and body.

use std::collections::{BTreeMap, BTreeSet};

use tercet_machine::{Layout, Rows, TimestampMs};

use crate::delivery::dedup::DedupCopyTarget;
use crate::delivery::dedup_store::DedupIndex;
use crate::delivery::half_messages::HalfMessages;
use crate::delivery::leases::{Lease, Leases};
use crate::delivery::throttle::Throttle;
use crate::delivery::unique_keys::UniqueKeys;
use crate::history::event_log::EventLog;
use crate::history::retained::RetainedMessages;
use crate::model::attempts::{AttemptsRow, DeliveryAttempts};
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::{DeliveryNumber, MessageId, QueueId};
use crate::model::message::{self, MessageRow};
use crate::model::queue_kind::QueueKind;
use crate::model::subscription::SubscriptionEnd;
use crate::order::lane::LaneName;
use crate::order::lanes::{DEFAULT_LANE, Lanes, lane_end, lane_of, lane_start};
use crate::order::message_index::{MessageIndex, RemovedMessage};
use crate::storage::keys::{self, pack_of};
use crate::storage::packed_messages::{MessagePack, OpenPack};
use crate::storage::rows::{CountersRow, QueueCounters, QueueDefinition};
use crate::timers::delays::DelayedCounts;
use crate::timers::schedules::Schedule;

/// A queue, live or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Queue {
    pub(crate) id: QueueId,
    pub(crate) definition: QueueDefinition,
    pub(crate) kind: QueueKind,
    /// A copy of the end of its subscription.
    pub(crate) end: Option<SubscriptionEnd>,
    pub(crate) counters: QueueCounters,
    pub(crate) lanes: Lanes,
    pub(crate) index: MessageIndex,
    pub(crate) open_pack: OpenPack,
    pub(crate) leases: Leases,
    /// Positions of messages that were sent to another shard. Their bodies are not
    /// stored here.
    pub(crate) in_transit: BTreeSet<u64>,
    /// Attempts of ready messages that were received before, by position.
    pub(crate) attempts: BTreeMap<u64, DeliveryAttempts>,
    /// Ids and positions of messages that were delivered before and are ready or leased again. A
    /// settlement with a stale receipt looks its message up here.
    pub(crate) redeliveries: BTreeSet<(MessageId, u64)>,
    /// The deliveries of the leased messages that have a message group, by position. Empty unless
    /// the queue has group batches (see `group_batches`).
    pub(crate) batch_leases: BTreeMap<u64, DeliveryNumber>,
    pub(crate) delays: DelayedCounts,
    pub(crate) half_messages: HalfMessages,
    pub(crate) retained: RetainedMessages,
    pub(crate) events: EventLog,
    pub(crate) throttle: Throttle,
    pub(crate) unique_keys: UniqueKeys,
    pub(crate) schedules: BTreeMap<String, Schedule>,
    /// Whether a migration has handed the queue over to another shard. The remaining
    /// messages may still be on their way there.
    pub(crate) is_cut_over: bool,
    pub(crate) dedup_index: DedupIndex,
    /// Set while a migration sends the deduplication ids.
    pub(crate) dedup_copy_target: Option<DedupCopyTarget>,
    /// The due time under which the queue is listed in [`crate::QueueMachine::due_queues`].
    pub(crate) indexed_due: Option<TimestampMs>,
}

impl Queue {
    /// An empty queue.
    pub(crate) fn new(id: QueueId, definition: QueueDefinition) -> Self {
        Self {
            id,
            definition,
            kind: QueueKind::Named,
            end: None,
            counters: QueueCounters::default(),
            lanes: Lanes::default(),
            index: MessageIndex::default(),
            open_pack: OpenPack::default(),
            leases: Leases::default(),
            in_transit: BTreeSet::new(),
            attempts: BTreeMap::new(),
            redeliveries: BTreeSet::new(),
            batch_leases: BTreeMap::new(),
            delays: DelayedCounts::default(),
            half_messages: HalfMessages::default(),
            retained: RetainedMessages::default(),
            events: EventLog::default(),
            throttle: Throttle::default(),
            unique_keys: UniqueKeys::default(),
            schedules: BTreeMap::new(),
            is_cut_over: false,
            dedup_index: DedupIndex::default(),
            dedup_copy_target: None,
            indexed_due: None,
        }
    }

    /// Messages in the queue: visible, leased, delayed and half.
    pub(crate) fn count(&self) -> u64 {
        let delayed_and_half = self.delays.count().saturating_add(self.half_messages.len());
        self.lanes.visible().saturating_add(self.leases.len()).saturating_add(delayed_and_half)
    }

    /// Messages that were received and not acked, half messages, and the windows of rates. Each of
    /// them needs memory of its own.
    pub(crate) fn unsettled(&self) -> u64 {
        let ready_again = u64::try_from(self.attempts.len()).unwrap_or(u64::MAX);
        let others = self.half_messages.len().saturating_add(self.throttle.windows());
        self.leases.len().saturating_add(ready_again).saturating_add(others)
    }

    /// What counts towards the limit on lanes: lanes and unique keys.
    pub(crate) const fn used_lanes(&self) -> u64 {
        self.lanes.count().saturating_add(self.unique_keys.len())
    }

    /// Messages that were dropped and have not been erased yet.
    pub(crate) fn stale(&self) -> u64 {
        let stale = self.lanes.stale().saturating_add(self.retained.stale());
        stale.saturating_add(self.counters.stale_delays)
    }

    /// Whether nothing is left of the queue but its definition and counters.
    pub(crate) fn is_erased(&self) -> bool {
        self.count() == 0
            && self.stale() == 0
            && self.used_lanes() == 0
            && self.counters.dedup_ids.packs == 0
            && self.events.is_erased()
    }

    /// The next position of a lane.
    pub(crate) fn next_position(&self, lane: u32) -> u64 {
        self.lanes.get(lane).map_or(0, |lane| lane.watermarks.next)
    }

    /// Takes the visible message at `seq` out of the ready set, and forgets its attempts.
    pub(crate) fn withdraw(&mut self, seq: u64, rows: &mut Rows) {
        let seqs = self.index.take_ready((seq, seq.saturating_add(1)), 1);
        assert!(seqs == [seq], "only a visible message is withdrawn");
        self.lanes.withdraw(seq);
        self.take_attempts(seq, rows);
    }

    /// The positions of `lane` from `seq` on that were not dropped, as a start and an exclusive
    /// end.
    pub(crate) fn visible_span(&self, lane: u32, seq: u64) -> (u64, u64) {
        (seq.max(self.lanes.floor(lane)), lane_end(lane))
    }

    /// The first visible message of a lane from `seq` on.
    pub(crate) fn first_visible(&self, lane: u32, seq: u64) -> Option<u64> {
        self.index.first_ready(self.visible_span(lane, seq))
    }

    /// Up to `count` visible messages of `lanes` from `seq` on, lane by lane.
    pub(crate) fn list_visible(
        &self,
        lanes: impl Iterator<Item = u32>,
        seq: u64,
        count: usize,
    ) -> Vec<u64> {
        let mut seqs = Vec::new();
        for lane in lanes {
            let remaining = count.saturating_sub(seqs.len());
            if remaining == 0 {
                break;
            }
            seqs.append(&mut self.index.list_ready(self.visible_span(lane, seq), remaining));
        }
        seqs
    }

    /// Up to `count` visible messages from `seq` on, in the order of positions.
    pub(crate) fn visible_from(&self, seq: u64, count: usize) -> Vec<u64> {
        self.list_visible(self.lanes.visible_from(lane_of(seq)), seq, count)
    }

    /// Number of visible messages within `from..to`.
    pub(crate) fn count_visible(&self, from: u64, to: u64) -> u64 {
        let count_in_lane = |lane: u32| {
            let (start, end) = self.visible_span(lane, from);
            if start < end.min(to) { self.index.count_ready((start, end.min(to))) } else { 0 }
        };
        let lanes = self.lanes.visible_from(lane_of(from));
        lanes
            .take_while(|lane| lane_start(*lane) < to)
            .map(count_in_lane)
            .fold(0, u64::saturating_add)
    }

    pub(crate) fn is_message_group(&self, lane: u32) -> bool {
        self.lanes.get(lane).is_some_and(|lane| lane.name.has_group())
    }

    pub(crate) fn is_visible(&self, seq: u64) -> bool {
        !self.is_dropped(seq) && self.index.is_ready(seq)
    }

    /// Whether the message at `seq` was purged or has expired.
    pub(crate) fn is_dropped(&self, seq: u64) -> bool {
        seq < self.lanes.floor(lane_of(seq))
    }

    /// Whether the queue may create `count` more lanes. `free_lanes` is how many the whole state
    /// machine may still create. A queue leaves as many free as it has, so that it cannot keep the
    /// other queues from creating any.
    pub(crate) fn has_lane_capacity(&self, count: usize, free_lanes: u64) -> bool {
        let count = u64::try_from(count).unwrap_or(u64::MAX);
        self.used_lanes().saturating_add(count) <= free_lanes.saturating_sub(count)
    }

    /// Whether there is a lane for a message from another queue, or one can be created.
    pub(crate) fn has_lane_for(&self, row: &MessageRow, free_lanes: u64) -> bool {
        let name = self.lanes.lane_for_new(self.lanes.name_of(row));
        let needs = [!self.lanes.exists(&name), !row.unique_key.is_empty()];
        let count = needs.into_iter().filter(|is_needed| *is_needed).count();
        self.lanes.has_position_for_transfer(&name)
            && (count == 0 || self.has_lane_capacity(count, free_lanes))
    }

    /// The lane of a new message, created if it does not exist.
    pub(crate) fn get_or_create_lane_for(&mut self, row: &MessageRow) -> u32 {
        if row.is_in_default_lane() {
            return DEFAULT_LANE;
        }
        let name = self.lanes.lane_for_new(self.lanes.name_of(row));
        self.get_or_create_lane(&name)
    }

    fn get_or_create_lane(&mut self, name: &LaneName) -> u32 {
        self.lanes.get_or_create(name, self.counters.next_delivery)
    }

    /// Appends a message to its lane and writes its row. Returns its position.
    ///
    /// Invariant: the caller has checked the limits on lanes.
    pub(crate) fn append(&mut self, row: &MessageRow, rows: &mut Rows) -> u64 {
        let lane = self.get_or_create_lane_for(row);
        self.append_to(lane, row, rows)
    }

    /// As [`Self::append`], to the regular lane even if there is a deferred one.
    pub(crate) fn append_migrated(&mut self, row: &MessageRow, rows: &mut Rows) -> u64 {
        let lane = self.get_or_create_lane(&self.lanes.name_of(row));
        self.append_to(lane, row, rows)
    }

    fn append_to(&mut self, lane: u32, row: &MessageRow, rows: &mut Rows) -> u64 {
        let seq = self.lanes.append(lane, row.enqueued);
        rows.encode_new(&keys::message(self.id, seq), row);
        let is_packed = false;
        self.index.append(seq, row.id, is_packed);
        seq
    }

    /// As [`Self::append`], for a message that has nothing but a body. It shares its row with its
    /// neighbours, see `packed_messages`.
    pub(crate) fn append_packed(&mut self, row: &MessageRow, rows: &mut Rows) -> u64 {
        let seq = self.lanes.append(DEFAULT_LANE, row.enqueued);
        self.open_pack.append(self.id, seq, row, rows);
        let is_packed = true;
        self.index.append(seq, row.id, is_packed);
        seq
    }

    /// The row of the message at `seq`. A packed message is still returned after it was removed,
    /// until its pack is deleted. Invariant: its rows were prefetched.
    pub(crate) fn message(&self, seq: u64, rows: &Rows) -> Option<MessageRow> {
        if !self.index.is_packed(seq) {
            return message::read(&keys::message(self.id, seq), rows);
        }
        let number = pack_of(seq);
        if let Some(open) = self.open_pack.get(number) {
            return open.message(seq);
        }
        let pack = rows.get(&keys::pack(self.id, number)).map(MessagePack::from_bytes)?;
        assert!(pack.is_ok(), "a pack can be decoded");
        pack.ok()?.message(seq)
    }

    /// Adds a lease, or replaces that of the same delivery.
    pub(crate) fn put_lease(&mut self, delivery: DeliveryNumber, lease: Lease) {
        let was_parked = self.leases.put(delivery, lease).is_none_or(|before| before.is_parked);
        if was_parked != lease.is_parked {
            self.count_in_flight(lease.seq, !lease.is_parked);
        }
    }

    /// Adds the lease of a message that is not ready any more.
    pub(crate) fn start_lease(&mut self, delivery: DeliveryNumber, lease: Lease) {
        self.put_lease(delivery, lease);
        if lease.attempts.received > 1 {
            self.redeliveries.insert((self.index.id(lease.seq), lease.seq));
        }
        if self.is_in_batch_lane(lease.seq) {
            self.batch_leases.insert(lease.seq, delivery);
        }
    }

    /// Ends a lease. The caller decides what happens to the message.
    pub(crate) fn end_lease(&mut self, delivery: DeliveryNumber) {
        if let Some(lease) = self.leases.remove(delivery) {
            if !lease.is_parked {
                self.count_in_flight(lease.seq, false);
            }
            self.lanes.end_lease(lease.seq);
            self.batch_leases.remove(&lease.seq);
            if lease.attempts.received > 1 {
                self.redeliveries.remove(&(self.index.id(lease.seq), lease.seq));
            }
        }
    }

    /// Makes a message visible again after its lease has ended, or drops it if it was purged or has
    /// expired meanwhile. `enqueued` is `None` if its row was not read. Returns whether it is
    /// visible.
    pub(crate) fn make_visible(
        &mut self,
        seq: u64,
        attempts: DeliveryAttempts,
        enqueued: Option<TimestampMs>,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> bool {
        if self.is_dropped(seq) {
            self.drop_message(seq, now, rows);
            return false;
        }
        self.lanes.make_visible(seq, 1, enqueued);
        self.put_attempts(seq, attempts, rows);
        self.index.make_ready(seq, seq.saturating_add(1));
        self.record_event(NewEvent::new(now, self.index.id(seq), EventKind::Visible, seq), rows);
        true
    }

    /// The attempts of a ready message.
    pub(crate) fn attempts(&self, seq: u64) -> DeliveryAttempts {
        self.attempts.get(&seq).copied().unwrap_or_default()
    }

    /// Stores the attempts of a message that becomes ready.
    pub(crate) fn put_attempts(&mut self, seq: u64, attempts: DeliveryAttempts, rows: &mut Rows) {
        if attempts == DeliveryAttempts::default() {
            return;
        }
        let (key, row) = (keys::attempts(self.id, seq), AttemptsRow(attempts).to_bytes());
        match self.attempts.insert(seq, attempts) {
            Some(_) => rows.put(key, row),
            None => rows.add(key, row),
        }
        self.redeliveries.insert((self.index.id(seq), seq));
    }

    /// Removes the attempts of a message that is not ready any more.
    pub(crate) fn take_attempts(&mut self, seq: u64, rows: &mut Rows) -> DeliveryAttempts {
        let Some(attempts) = self.attempts.remove(&seq) else { return DeliveryAttempts::default() };
        rows.delete(keys::attempts(self.id, seq));
        self.redeliveries.remove(&(self.index.id(seq), seq));
        attempts
    }

    /// Erases a message that was purged or has expired, and counts it.
    pub(crate) fn drop_message(&mut self, seq: u64, now: TimestampMs, rows: &mut Rows) {
        let is_purged =
            self.lanes.get(lane_of(seq)).is_some_and(|lane| seq < lane.watermarks.purged_below);
        let kind = if is_purged { EventKind::Purged } else { EventKind::Expired };
        self.record_event(NewEvent::new(now, self.index.id(seq), kind, 0), rows);
        let totals = &mut self.counters.totals;
        let total = if is_purged { &mut totals.purged } else { &mut totals.expired };
        *total = total.saturating_add(1);
        self.erase(seq, rows);
    }

    /// Removes a message that is neither ready nor leased, with its body.
    pub(crate) fn erase(&mut self, seq: u64, rows: &mut Rows) {
        // The body of a message in transit was dropped when it left, and must not be dropped again:
        // the message may have arrived in another queue of this shard since, with the same id.
        let has_body = !self.in_transit.remove(&seq);
        let id = self.remove_without_body(seq, rows);
        if has_body {
            rows.drop_body(id.body());
        }
    }

    /// Removes a message that is neither ready nor leased. Its body stays.
    pub(crate) fn remove_without_body(&mut self, seq: u64, rows: &mut Rows) -> MessageId {
        if !self.index.is_packed(seq) {
            rows.remove(&keys::message(self.id, seq));
        }
        self.lanes.remove_message(seq);
        let RemovedMessage { id, packs } = self.index.remove(seq);
        for pack in packs {
            self.open_pack.delete(self.id, pack, rows);
        }
        self.release_unique_key(id, rows);
        id
    }

    /// Deletes the body and the unique key of a message that has no position.
    pub(crate) fn discard(&mut self, id: MessageId, rows: &mut Rows) {
        self.release_unique_key(id, rows);
        rows.drop_body(id.body());
    }

    /// Records an event if the queue is traced. A deleted queue records none, since it could not be
    /// removed until the event expires.
    pub(crate) fn record_event(&mut self, event: NewEvent, rows: &mut Rows) {
        if self.definition.attributes.trace && !self.definition.is_deleted {
            self.events.append(self.id, event, rows);
        }
    }

    /// Writes the changes that are only in memory.
    pub(crate) fn write(&mut self, rows: &mut Rows) {
        let row = CountersRow {
            default_lane: self.lanes.default_lane(),
            new_lane_start: self.lanes.new_lane_start(),
            counters: self.counters.clone(),
            hash_key: self.lanes.hash_key,
            lane_generation: self.lanes.generation(),
            retained_generation: self.retained.generation,
        };
        rows.put(keys::counters(self.id), row.to_bytes());
        self.lanes.write(self.id, rows);
        self.index.write(self.id, rows);
        self.open_pack.write(self.id, self.next_position(DEFAULT_LANE), rows);
        self.leases.write(self.id, rows);
        self.delays.write(self.id, self.counters.delay_generation, rows);
        self.retained.write(self.id, rows);
        self.throttle.write(self.id, rows);
    }
}
