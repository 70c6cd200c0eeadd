//! One queue in memory, and the basic operations that all commands use: a message is appended, made
//! visible again, or removed.
//!
//! ```text
//!   send ──> delayed ──tick──> visible <───nacked───── leased ──ack──> removed, or retained
//!     │                          │ ├──receive──────────^ └──failed──> parked ──tick──> visible, or
//!     ├────────────────────────> │ │                                            dead-letter queue
//!     └──> half ──commit─────────^ ├──forward, redrive──> another queue
//!                                  └──retention, purge──> removed
//! ```
//!
//! A message is *ready* if it is neither leased, parked nor retained for a rewind. It is *visible*
//! if it is ready and was not *dropped* by a purge or the retention. To *erase* a message is to
//! delete its row and body.

use std::ops::Range;
use std::slice;

use tercet_machine::{Count as _, Layout as _, Rows, TimestampMs};

use crate::collections::run_map::MessageRun;
use crate::model::attempts::DeliveryAttempts;
use crate::model::attributes::Attributes;
use crate::model::departure::Departure;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::{DeliveryNumber, MessageId, QueueId};
use crate::model::message::{self, MessageRow};
use crate::model::position::{DEFAULT_LANE, lane_end, lane_of, lane_start};
use crate::model::queue_kind::QueueKind;
use crate::model::subscription::SubscriptionEnd;
use crate::parts::attempts::Attempts;
use crate::parts::dedup::store::{Dedup, DedupSummary};
use crate::parts::event_log::EventLog;
use crate::parts::half_messages::HalfMessages;
use crate::parts::in_flight::{Lease, LeaseRun, Leases};
use crate::parts::ready::lane::LaneName;
use crate::parts::ready::lanes::Lanes;
use crate::parts::ready::message_index::{IndexedRun, MessageIndex};
use crate::parts::retained::RetainedMessages;
use crate::parts::schedules::Schedules;
use crate::parts::throttle::{Throttle, ThrottleSummary};
use crate::parts::unique_keys::{OwnerPlace, UniqueKeys};
use crate::parts::waiting::delays::Delays;
use crate::parts::waiting::parked::ParkedMessages;
use crate::parts::waiting::{Waiting, WaitingSummary};
use crate::queue::duplicates::DedupCopyTarget;
use crate::queue::rows::{CountersRow, QueueCounters, QueueDefinition};
use crate::storage::keys::{self, pack_of};
use crate::storage::packed_messages::{MessagePack, OpenPack};

/// Amounts of the things for which the queues of a shard share a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// Messages that are leased to consumers.
    pub(crate) in_flight: u64,
    pub(crate) half_messages: u64,
    /// Lanes, unique keys and the windows of rates.
    pub(crate) lanes: u64,
}

impl Usage {
    /// Updates a sum after one of its terms has changed.
    pub(crate) fn replace(&mut self, before: Self, after: Self) {
        self.in_flight = self.in_flight.plus(after.in_flight).minus(before.in_flight);
        self.half_messages =
            self.half_messages.plus(after.half_messages).minus(before.half_messages);
        self.lanes = self.lanes.plus(after.lanes).minus(before.lanes);
    }
}

/// A queue, live or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Queue {
    pub(super) id: QueueId,
    pub(super) definition: QueueDefinition,
    pub(super) kind: QueueKind,
    /// A copy of the end of its subscription.
    pub(super) end: Option<SubscriptionEnd>,
    pub(super) counters: QueueCounters,
    pub(super) lanes: Lanes,
    pub(super) index: MessageIndex,
    pub(super) open_pack: OpenPack,
    pub(super) leases: Leases,
    pub(super) attempts: Attempts,
    pub(super) waiting: Waiting,
    pub(super) half_messages: HalfMessages,
    pub(super) retained: RetainedMessages,
    pub(super) events: EventLog,
    pub(super) throttle: Throttle,
    pub(super) unique_keys: UniqueKeys,
    pub(super) schedules: Schedules,
    pub(super) dedup: Dedup,
    /// Whether a migration has handed the queue over to another shard. The remaining
    /// messages may still be on their way there.
    pub(super) is_cut_over: bool,
    /// Set while a migration sends the deduplication ids.
    pub(super) dedup_copy_target: Option<DedupCopyTarget>,
    /// The due time under which the queue is listed in the shard's index of due queues.
    pub(super) indexed_due: Option<TimestampMs>,
}

/// A read-only view of the parts of a queue, for queries and for the leader's search for due work.
#[derive(Clone, Copy)]
pub(crate) struct QueueParts<'a> {
    pub(crate) lanes: &'a Lanes,
    pub(crate) index: &'a MessageIndex,
    pub(crate) leases: &'a Leases,
    pub(crate) attempts: &'a Attempts,
    pub(crate) parked: &'a ParkedMessages,
    pub(crate) delays: &'a Delays,
    pub(crate) half_messages: &'a HalfMessages,
    pub(crate) retained: &'a RetainedMessages,
    pub(crate) events: &'a EventLog,
    pub(crate) throttle: &'a Throttle,
    pub(crate) schedules: &'a Schedules,
    pub(crate) dedup: &'a Dedup,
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
            attempts: Attempts::new(id),
            waiting: Waiting::new(id, WaitingSummary::default()),
            half_messages: HalfMessages::default(),
            retained: RetainedMessages::default(),
            events: EventLog::default(),
            throttle: Throttle::new(id, ThrottleSummary::default()),
            unique_keys: UniqueKeys::default(),
            schedules: Schedules::new(id),
            dedup: Dedup::new(id, DedupSummary::default()),
            is_cut_over: false,
            dedup_copy_target: None,
            indexed_due: None,
        }
    }

    pub(crate) const fn id(&self) -> QueueId {
        self.id
    }

    pub(crate) fn name(&self) -> &str {
        &self.definition.name
    }

    pub(crate) const fn attributes(&self) -> &Attributes {
        &self.definition.attributes
    }

    pub(crate) const fn definition(&self) -> &QueueDefinition {
        &self.definition
    }

    pub(crate) const fn kind(&self) -> QueueKind {
        self.kind
    }

    /// Whether the queue is neither deleted nor migrated to another shard.
    pub(crate) const fn is_live(&self) -> bool {
        !self.definition.is_deleted && !self.is_cut_over
    }

    pub(crate) const fn parts(&self) -> QueueParts<'_> {
        QueueParts {
            lanes: &self.lanes,
            index: &self.index,
            leases: &self.leases,
            attempts: &self.attempts,
            parked: &self.waiting.parked,
            delays: &self.waiting.delays,
            half_messages: &self.half_messages,
            retained: &self.retained,
            events: &self.events,
            throttle: &self.throttle,
            schedules: &self.schedules,
            dedup: &self.dedup,
        }
    }

    /// Runs one operation, and then updates the state that is derived from its result. Messages
    /// from before `suspended_before` do not expire.
    pub(crate) fn apply<R>(
        &mut self,
        suspended_before: TimestampMs,
        operation: impl FnOnce(&mut Self) -> R,
    ) -> R {
        self.counters.suspended_before = suspended_before;
        let result = operation(self);

        if self.count() == 0 {
            self.counters.has_expired_arrivals = false;
            self.counters.set_back_to = None;
        }
        if self.counters.dead_letter_blocked.is_some() && !self.may_have_dead_letters() {
            self.unblock_dead_letters();
        }
        self.update_group_batches();
        result
    }

    /// The topic of a subscription's queue, which may have been deleted. Of any other queue, its
    /// name.
    pub(crate) fn topic_name(&self) -> &str {
        self.definition.name.split('/').next().unwrap_or_default()
    }

    /// Messages in the queue: visible, leased, waiting and half.
    pub(crate) fn count(&self) -> u64 {
        let waiting_and_half = self.waiting.len().plus(self.half_messages.len());
        self.lanes.visible().plus(self.leases.len()).plus(waiting_and_half)
    }

    /// What the queue uses of the limits of its shard.
    pub(crate) fn usage(&self) -> Usage {
        Usage {
            in_flight: self.leases.leased_to_consumers(),
            half_messages: self.half_messages.len(),
            lanes: self.used_lanes(),
        }
    }

    /// What counts towards the limit on lanes. A delivery never fails for want of a lane, so the
    /// windows of rates may exceed the limit; then no new tenant can send.
    fn used_lanes(&self) -> u64 {
        self.lanes.count().plus(self.unique_keys.len()).plus(self.throttle.windows())
    }

    /// Messages that were dropped and have not been erased yet.
    pub(super) fn stale(&self) -> u64 {
        self.lanes.stale().plus(self.retained.stale()).plus(self.waiting.delays.stale())
    }

    /// Whether nothing is left of the queue but its definition and counters.
    pub(crate) fn is_erased(&self) -> bool {
        self.count() == 0
            && self.stale() == 0
            && self.used_lanes() == 0
            && self.dedup.is_empty()
            && self.events.is_erased()
    }

    /// The next position of a lane.
    pub(crate) fn next_position(&self, lane: u32) -> u64 {
        self.lanes.get(lane).map_or(0, |lane| lane.watermarks.next)
    }

    /// The id of the message at `seq`, which must exist.
    pub(crate) fn id_at(&self, seq: u64) -> MessageId {
        self.index.id(seq)
    }

    /// The delivery attempts of the visible or parked message at `seq`.
    pub(crate) fn attempts_of(&self, seq: u64) -> DeliveryAttempts {
        self.attempts.get(seq)
    }

    /// Takes the visible message at `seq` out of the ready set, and forgets its attempts.
    pub(super) fn withdraw(&mut self, seq: u64, rows: &mut Rows) {
        let seqs = self.index.take_ready(seq..seq.saturating_add(1), 1);
        assert!(seqs == [seq], "only a visible message is withdrawn");
        self.lanes.withdraw(seq);
        self.take_attempts(seq, rows);
    }

    /// The positions of `lane` from `seq` on that were not dropped.
    pub(crate) fn visible_span(&self, lane: u32, seq: u64) -> Range<u64> {
        seq.max(self.lanes.floor(lane))..lane_end(lane)
    }

    /// The first visible message of a lane from `seq` on.
    pub(crate) fn first_visible(&self, lane: u32, seq: u64) -> Option<u64> {
        self.index.first_ready(self.visible_span(lane, seq))
    }

    /// Up to `count` visible messages of `lanes` from `seq` on, lane by lane.
    fn list_visible(&self, lanes: impl Iterator<Item = u32>, seq: u64, count: usize) -> Vec<u64> {
        let mut seqs = Vec::new();
        for lane in lanes {
            let remaining = count.minus(seqs.len());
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
        let lanes = self.lanes.visible_from(lane_of(from));
        let mut count: u64 = 0;
        for lane in lanes.take_while(|lane| lane_start(*lane) < to) {
            let Range { start, end } = self.visible_span(lane, from);
            let end = end.min(to);
            if start < end {
                count.increase(self.index.count_ready(start..end));
            }
        }
        count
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

    /// Whether the message at `seq` was purged.
    pub(super) fn is_purged(&self, seq: u64) -> bool {
        seq < self.lanes.purged_below(lane_of(seq))
    }

    /// Whether the queue may create `count` more lanes. `free_lanes` is how many the whole shard
    /// may still create. A queue must leave as many lanes free as it uses, so that it cannot starve
    /// the other queues.
    pub(crate) fn has_lane_capacity(&self, count: usize, free_lanes: u64) -> bool {
        let count = u64::try_from(count).unwrap_or(u64::MAX);
        self.used_lanes().saturating_add(count) <= free_lanes.saturating_sub(count)
    }

    /// Whether there is a lane for a message from another queue, or one can be created.
    pub(crate) fn has_lane_for(&self, row: &MessageRow, free_lanes: u64) -> bool {
        let name = self.lanes.lane_for_new(self.lanes.name_of(row));
        let new_lanes = usize::from(!self.lanes.exists(&name));
        let new_keys = usize::from(!row.unique_key.is_empty());
        let count = new_lanes.plus(new_keys);

        self.lanes.has_position_for_transfer(&name)
            && (count == 0 || self.has_lane_capacity(count, free_lanes))
    }

    /// The lane of a new message, created if it does not exist.
    pub(super) fn get_or_create_lane_for(&mut self, row: &MessageRow) -> u32 {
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
        let is_packed = false;
        self.append_run(lane, slice::from_ref(row), is_packed, rows)
    }

    /// As [`Self::append`], but ahead of a deferred lane that is paused.
    pub(super) fn append_migrated(&mut self, row: &MessageRow, rows: &mut Rows) -> u64 {
        let lane = self.get_or_create_lane(&self.lanes.lane_for_migrated(self.lanes.name_of(row)));
        let is_packed = false;
        self.append_run(lane, slice::from_ref(row), is_packed, rows)
    }

    /// Appends messages with consecutive ids that were enqueued together. Returns the position of
    /// the first. Packed ones share their rows, see `packed_messages`.
    pub(super) fn append_run(
        &mut self,
        lane: u32,
        run: &[MessageRow],
        is_packed: bool,
        rows: &mut Rows,
    ) -> u64 {
        let first = run.first().expect("a run has a message");
        let count = run.len() as u64;
        assert!(
            run.iter().zip(first.id.0..).all(|(row, id)| row.id.0 == id),
            "the ids of a run are consecutive"
        );

        let first_seq = self.lanes.append(lane, count, first.enqueued);
        self.index.append(first_seq, MessageRun { id: first.id, count }, is_packed);

        for (row, seq) in run.iter().zip(first_seq..) {
            if is_packed {
                self.open_pack.append(self.id, seq, row, rows);
            } else {
                self.counters.has_expired_arrivals |= row.has_expired_before();
                rows.encode_new(&keys::message(self.id, seq), row);
                self.claim_unique_key(row, OwnerPlace::Position(seq), rows);
            }
        }
        first_seq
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

    /// As [`Self::put_leases`], for one.
    pub(super) fn put_lease(&mut self, delivery: DeliveryNumber, lease: Lease) {
        self.put_leases(LeaseRun::single(delivery, lease));
    }

    /// Adds leases, or replaces those of the same deliveries.
    pub(super) fn put_leases(&mut self, run: LeaseRun) {
        let was_in_flight = self.leases.put(run).is_some_and(|before| !before.is_in_transit);
        if was_in_flight == run.first.is_in_transit {
            self.count_in_flight(run, !was_in_flight);
        }
    }

    /// As [`Self::start_leases`], for one.
    pub(super) fn start_lease(&mut self, delivery: DeliveryNumber, lease: Lease) {
        self.start_leases(LeaseRun::single(delivery, lease));
    }

    /// Adds the leases of messages that are not ready any more.
    pub(super) fn start_leases(&mut self, run: LeaseRun) {
        self.put_leases(run);
        self.track_redeliveries(run, true);
        if self.is_in_batch_lane(run.first.seq) {
            self.leases.add_to_batch(run);
        }
    }

    /// As [`Self::end_leases`], for one that may have ended already.
    pub(super) fn end_lease(&mut self, delivery: DeliveryNumber) {
        if let Some(lease) = self.leases.get(delivery) {
            self.end_leases(LeaseRun::single(delivery, lease));
        }
    }

    /// Ends leases. The caller decides what happens to their messages.
    pub(super) fn end_leases(&mut self, run: LeaseRun) {
        self.leases.remove(run);
        if !run.first.is_in_transit {
            self.count_in_flight(run, false);
        }
        self.lanes.end_leases(run.first.seq, run.count);
        self.track_redeliveries(run, false);
    }

    fn track_redeliveries(&mut self, run: LeaseRun, is_in_flight: bool) {
        if run.first.attempts.received > 1 {
            for (_, lease) in run.iter() {
                self.attempts.set_redelivered(lease.seq, self.index.id(lease.seq), is_in_flight);
            }
        }
    }

    /// Makes a message visible again after its lease or its wait has ended, or drops it if it was
    /// purged or has expired meanwhile. `enqueued` is `None` if its row was not read. Returns
    /// whether it is visible.
    pub(super) fn make_visible(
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

    /// Stores the attempts of a message that becomes ready or parked.
    pub(super) fn put_attempts(&mut self, seq: u64, attempts: DeliveryAttempts, rows: &mut Rows) {
        self.attempts.put(seq, self.index.id(seq), attempts, rows);
    }

    /// Removes the attempts of a message that is neither ready nor parked any more.
    pub(super) fn take_attempts(&mut self, seq: u64, rows: &mut Rows) -> DeliveryAttempts {
        if self.attempts.len() == 0 {
            return DeliveryAttempts::default();
        }
        self.attempts.take(seq, self.index.id(seq), rows)
    }

    /// Erases a message that was purged or has expired, and counts it.
    pub(super) fn drop_message(&mut self, seq: u64, now: TimestampMs, rows: &mut Rows) {
        self.count_dropped(seq, now, rows);
        self.erase(seq, rows);
    }

    /// Counts a message as purged or as expired.
    pub(super) fn count_dropped(&mut self, seq: u64, now: TimestampMs, rows: &mut Rows) {
        let is_purged = self.is_purged(seq);
        let kind = if is_purged { EventKind::Purged } else { EventKind::Expired };
        self.record_event(NewEvent::new(now, self.index.id(seq), kind, 0), rows);

        let reason = if is_purged { Departure::Purged } else { Departure::Expired };
        self.count_departures(reason, 1, now);
    }

    /// Removes a message that is neither ready, leased nor parked, with its body.
    pub(super) fn erase(&mut self, seq: u64, rows: &mut Rows) {
        self.take_attempts(seq, rows);
        self.erase_run(self.index.run_at(seq, 1), rows);
    }

    /// As [`Self::erase`], for messages that have no stored attempts.
    pub(super) fn erase_run(&mut self, run: IndexedRun, rows: &mut Rows) {
        self.remove_run(run, rows);
        for id in run.ids() {
            rows.drop_body(id.body());
        }
    }

    /// Ends a lease and removes its message.
    pub(super) fn erase_leased(&mut self, delivery: DeliveryNumber, rows: &mut Rows) {
        let Some(lease) = self.leases.get(delivery) else { return };
        self.end_lease(delivery);

        // The body of a message in transit was dropped when it left, and must not be dropped again:
        // the message may have arrived in another queue of this shard since, with the same id.
        if lease.is_in_transit {
            self.remove_without_body(lease.seq, rows);
        } else {
            self.erase(lease.seq, rows);
        }
    }

    /// As [`Self::erase`], but the body stays.
    pub(super) fn remove_without_body(&mut self, seq: u64, rows: &mut Rows) {
        self.take_attempts(seq, rows);
        self.remove_run(self.index.run_at(seq, 1), rows);
    }

    fn remove_run(&mut self, run: IndexedRun, rows: &mut Rows) {
        for ((seq, is_packed), id) in self.index.are_packed(run.positions()).zip(run.ids()) {
            // A packed message has neither a row of its own nor a unique key.
            if !is_packed {
                rows.remove(&keys::message(self.id, seq));
                self.unique_keys.free(self.id, id, rows);
            }
        }

        self.lanes.remove_messages(run.seq, run.count);
        for pack in self.index.remove(run) {
            self.open_pack.delete(self.id, pack, rows);
        }
    }

    /// Deletes the body and the unique key of a message that has no position.
    pub(super) fn discard(&mut self, id: MessageId, rows: &mut Rows) {
        self.free_unique_key(id, rows);
        rows.drop_body(id.body());
    }

    /// Records an event if the queue is traced. A deleted queue records none, since it could not be
    /// removed until the event expires.
    pub(super) fn record_event(&mut self, event: NewEvent, rows: &mut Rows) {
        if self.definition.attributes.trace && !self.definition.is_deleted {
            self.events.append(self.id, event, rows);
        }
    }

    /// Writes the changes that are only in memory.
    pub(crate) fn write(&mut self, rows: &mut Rows) {
        let row = CountersRow {
            counters: self.counters.clone(),
            lanes: self.lanes.summary(),
            waiting: self.waiting.summary(),
            throttle: self.throttle.summary(),
            dedup: self.dedup.summary(),
            retained_generation: self.retained.generation(),
        };
        rows.put(keys::counters(self.id), row.to_bytes());

        self.lanes.write(self.id, rows);
        self.index.write(self.id, rows);
        self.open_pack.write(self.id, self.next_position(DEFAULT_LANE), rows);
        self.leases.write(self.id, rows);
        self.waiting.write(rows);
        self.retained.write(self.id, rows);
        self.throttle.write(rows);
    }

    /// Deletes the last rows of a deleted queue. Invariant: it [is erased](Self::is_erased).
    pub(crate) fn delete_rows(&mut self, rows: &mut Rows) {
        // This write deletes the rows of the queue's indexes, which are empty now.
        self.write(rows);
        rows.delete(keys::counters(self.id));
        rows.delete(keys::event_log(self.id));
        rows.delete(keys::definition(self.id));
    }

    /// Compresses the lanes in memory. This has no effect on any reply or row.
    pub(crate) fn pack_lanes(&mut self) {
        self.lanes.pack();
    }
}
