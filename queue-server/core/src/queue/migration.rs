//! What a queue does while it migrates to another shard: the source gives up its messages, and the
//! target stores them in their former states. The module `migration` has the protocol.

use bytes::Bytes;
use tercet_machine::{Layout as _, Rows, TimestampMs};

use crate::commands::migration::{MigratedState, MigratingMessage, OpenQueueRequest};
use crate::limits::MAX_MIGRATION_SCHEDULES;
use crate::model::departure::Departure;
use crate::model::event::{EventKind, NewEvent};
use crate::model::message::{self, MessageRow};
use crate::model::schedule::Schedule;
use crate::parts::dedup::DedupEntry;
use crate::parts::half_messages::HalfMessage;
use crate::parts::in_flight::Lease;
use crate::parts::throttle::windows::RateWindow;
use crate::parts::unique_keys::OwnerPlace;
use crate::queue::duplicates::DedupCopyTarget;
use crate::queue::ids::{advance_deliveries, range_of, skip_sequences};
use crate::queue::state::Queue;
use crate::storage::keys;

/// A message that a migration has taken out of its source.
pub(crate) struct RemovedMessage {
    pub(crate) state: MigratedState,
    pub(crate) row: MessageRow,
    pub(crate) body: Bytes,
}

/// The changes that a migration makes to the queue that leaves this shard.
pub(crate) struct MigrationSource<'a> {
    queue: &'a mut Queue,
}

impl<'a> MigrationSource<'a> {
    pub(crate) const fn of(queue: &'a mut Queue) -> Self {
        Self { queue }
    }

    /// Sends a copy of each new deduplication id to `target` from now on, or stops that.
    pub(crate) const fn copy_dedup_ids_to(&mut self, target: Option<DedupCopyTarget>) {
        self.queue.dedup_copy_target = target;
    }

    /// Stops serving clients, because the target owns the queue now.
    pub(crate) const fn cut_over(&mut self) {
        self.queue.is_cut_over = true;
    }

    /// Removes a limited number of rate windows and schedules.
    pub(crate) fn take_controls(&mut self, rows: &mut Rows) -> (Vec<RateWindow>, Vec<Schedule>) {
        (self.queue.take_windows(), self.queue.schedules.take(MAX_MIGRATION_SCHEDULES, rows))
    }

    /// Removes a message and returns it with its state. Returns `None` if the message no longer
    /// exists, was purged or has expired.
    ///
    /// A message whose body is lost is removed, and not returned. The target counts it as lost when
    /// it compares the totals at the end of the migration.
    pub(crate) fn remove_message(
        &mut self,
        now: TimestampMs,
        message: &MigratingMessage,
        rows: &mut Rows,
    ) -> Option<RemovedMessage> {
        let queue = &mut *self.queue;
        let row = match message {
            MigratingMessage::Unleased { seq, .. } | MigratingMessage::Leased { seq, .. } => {
                queue.message(*seq, rows)
            }
            MigratingMessage::Delayed { key, .. } => queue.delayed_message(*key, rows),
            MigratingMessage::Half { id, .. } => message::read(&keys::half(queue.id, *id), rows),
        }?;
        let body = message.body().clone();
        let is_lost = body.is_empty() && row.body_bytes > 0;
        if !is_lost && u32::try_from(body.len()) != Ok(row.body_bytes) {
            return None;
        }

        let state = match *message {
            MigratingMessage::Leased { delivery, seq, .. } => {
                let lease = queue.leases.get(delivery).filter(|lease| lease.seq == seq)?;
                queue.end_lease(delivery);
                if queue.is_dropped(seq) {
                    queue.drop_message(seq, now, rows);
                    return None;
                }

                queue.erase(seq, rows);
                MigratedState::Leased {
                    delivery,
                    deadline: lease.deadline,
                    attempts: lease.attempts,
                    length_ms: lease.length_ms,
                }
            }
            MigratingMessage::Half { id, .. } => {
                let half = queue.half_messages.get(id).copied()?;
                queue.remove_half(id, rows);
                queue.discard(id, rows);
                MigratedState::Half {
                    next: half.deadline,
                    checks: half.checks,
                    first_check: half.first_check,
                }
            }
            MigratingMessage::Unleased { seq, .. } => {
                if !queue.is_unleased(seq) {
                    return None;
                }

                let parking = queue.waiting.parked.get(seq);
                let attempts = queue.take_unleased(seq, rows);
                if queue.is_dropped(seq) {
                    queue.drop_message(seq, now, rows);
                    return None;
                }

                queue.erase(seq, rows);
                match parking {
                    Some(parking) => MigratedState::Parked { attempts, parking },
                    None => MigratedState::Ready { attempts },
                }
            }
            MigratingMessage::Delayed { key, .. } => {
                queue.erase_delayed(key, rows);
                MigratedState::Delayed
            }
        };

        if is_lost {
            return None;
        }
        Some(RemovedMessage { state, row, body })
    }
}

/// The changes that a migration makes to the queue that it brings to this shard.
pub(crate) struct MigrationTarget<'a> {
    queue: &'a mut Queue,
}

impl<'a> MigrationTarget<'a> {
    pub(crate) const fn of(queue: &'a mut Queue) -> Self {
        Self { queue }
    }

    /// Makes a new, empty queue the target of a migration, with the creation time and the hash key
    /// of its source.
    pub(crate) fn initialize(
        &mut self,
        created: TimestampMs,
        modified: TimestampMs,
        hash_key: u64,
        rows: &mut Rows,
    ) {
        let queue = &mut *self.queue;
        queue.definition.created = created;
        queue.definition.modified = modified;
        queue.write_definition(rows);

        queue.lanes.begin_arrival();
        queue.lanes.set_hash_key(hash_key);
        // This forgets the tenants that were hashed with the former key.
        queue.apply_limits();
    }

    /// From now on, new messages of a message group wait behind those that a migration has yet to
    /// bring.
    pub(crate) fn begin_arrival(&mut self) {
        self.queue.lanes.begin_arrival();
    }

    /// As [`Self::begin_arrival`], for a queue that this shard has forgotten in a recovery.
    /// `next_delivery` is the delivery counter at the cutover.
    pub(crate) fn begin_arrival_again(&mut self, next_delivery: u64, now: TimestampMs) {
        let queue = &mut *self.queue;
        queue.lanes.begin_arrival();

        // Clients may have receipts and sequence numbers of the forgotten queue.
        let next_delivery = advance_deliveries(next_delivery, now.0);
        queue.counters.next_delivery = queue.counters.next_delivery.max(next_delivery);
        skip_sequences(&mut queue.counters.totals, now);
    }

    /// Stops waiting for migrated messages, although some may be missing.
    pub(crate) fn abandon_arrival(&mut self) {
        self.queue.lanes.end_arrival();
    }

    /// Call this when the source has sent all messages.
    pub(crate) fn complete_arrival(&mut self, now: TimestampMs) {
        self.queue.lanes.end_arrival();
        self.queue.book_migration_difference(now);
    }

    /// Continues the counters of the source, when the queue is opened.
    pub(crate) fn continue_counters(&mut self, request: &OpenQueueRequest, now: TimestampMs) {
        let counters = &mut self.queue.counters;

        // Clients cannot send to a queue that is not open. If its message counter has advanced
        // anyway, this copy was restored from a state before the queue was opened, and clients
        // may have receipts that were assigned since.
        let (first_count, _) = range_of(counters.next_message);
        let next_delivery = if counters.next_message > first_count {
            advance_deliveries(request.next_delivery, now.0)
        } else {
            request.next_delivery
        };

        counters.next_delivery = counters.next_delivery.max(next_delivery);
        counters.totals.add_migrated(&request.totals);
        self.queue.dedup.continue_numbers(request.dedup_ids);
    }

    pub(crate) fn add_dedup_ids(&mut self, ids: Vec<DedupEntry>, rows: &mut Rows) {
        for id in ids {
            self.queue.dedup.put_entry(id, rows);
        }
    }

    pub(crate) fn add_controls(
        &mut self,
        windows: Vec<RateWindow>,
        schedules: Vec<Schedule>,
        rows: &mut Rows,
    ) {
        for window in windows {
            self.queue.add_window(window);
        }
        for schedule in schedules {
            self.queue.schedules.put(schedule, rows);
        }
    }

    /// Counts a message that is not stored, because the queue was purged while it was on its way.
    pub(crate) fn drop_message(&mut self, now: TimestampMs) {
        self.queue.count_departures(Departure::Purged, 1, now);
    }

    /// Stores a migrated message in its former state.
    pub(crate) fn add_message(
        &mut self,
        now: TimestampMs,
        state: MigratedState,
        row: MessageRow,
        rows: &mut Rows,
    ) {
        let queue = &mut *self.queue;
        let id = row.id;
        // Delayed and half messages have no position yet, and their event records 0.
        let seq = match state {
            MigratedState::Ready { attempts } => {
                let seq = queue.append_migrated(&MessageRow { enqueued: now, ..row }, rows);
                queue.put_attempts(seq, attempts, rows);
                seq
            }
            MigratedState::Parked { attempts, parking } => {
                let seq = queue.append_migrated(&MessageRow { enqueued: now, ..row }, rows);
                queue.withdraw(seq, rows);
                queue.park(seq, attempts, parking, now, rows);
                seq
            }
            MigratedState::Leased { delivery, deadline, attempts, length_ms } => {
                let seq = queue.append_migrated(&MessageRow { enqueued: now, ..row }, rows);
                queue.withdraw(seq, rows);
                queue.lanes.start_lease(seq);
                let lease = Lease { seq, deadline, attempts, length_ms, is_in_transit: false };
                queue.start_lease(delivery, lease);
                seq
            }
            MigratedState::Delayed => {
                queue.add_delayed(&row, rows);
                0
            }
            MigratedState::Half { next, checks, first_check } => {
                rows.put(keys::half(queue.id, id), row.to_bytes());
                queue.claim_unique_key(&row, OwnerPlace::Half, rows);
                let lane = queue.get_or_create_lane_for(&row);
                queue.lanes.reserve(lane);

                let half = HalfMessage {
                    sent: row.sent,
                    deadline: next,
                    checks,
                    first_check: first_check.min(next),
                    lane,
                };
                queue.put_half(id, half, rows);
                0
            }
        };

        queue.record_event(NewEvent::new(now, id, EventKind::Arrived, seq), rows);
    }
}
