//! The target side of a migration, which moves a queue to this shard (see `migration`).
//! The target creates the queue, stores what arrives from the source, and opens the queue.
//!
//! Clients can use the queue once it is *open*. It is opened after all messages that were
//! received, all half messages and all deduplication ids have arrived. New messages of a message
//! group then wait in a deferred lane until all older messages have arrived (see `lanes` and
//! `deferred_lanes`).

use tercet_machine::{Context, Destination, Layout, Rows, ShardId, TimestampMs};

use crate::commands::directory_records::{NameKind, QueueLocation, ToDirectory};
use crate::commands::migration::{
    MigratedMessage, MigratedState, MigrationMessage, OpenQueueRequest, WaitingTarget,
};
use crate::commands::outbox_record::OutboxRecord;
use crate::limits::{MAX_LANES, MAX_QUEUE_SLOTS, MAX_QUEUES};
use crate::model::delay::SetBack;
use crate::model::departure::Departure;
use crate::model::event::{EventKind, NewEvent};
use crate::model::handover::NewQueueRequest;
use crate::model::ids::{DeliveryNumber, QueueId};
use crate::model::message::MessageRow;
use crate::model::refusal::Refusal;
use crate::model::schedule::Schedule;
use crate::parts::dedup::DedupEntry;
use crate::parts::half_messages::HalfMessage;
use crate::parts::in_flight::Lease;
use crate::parts::throttle::windows::RateWindow;
use crate::parts::unique_keys::HolderPlace;
use crate::parts::waiting::parked::Parking;
use crate::queue::state::Queue;
use crate::shard::id_pool::range_of;
use crate::shard::migrations::IncomingMigration;
use crate::shard::resume::advance_deliveries;
use crate::shard::state::QueueMachine;
use crate::storage::keys;
use crate::transfer::local::outbox_stream;

impl QueueMachine {
    /// Handles a record of a migration, at its source or its target.
    ///
    /// Errors: a message needs a new lane, and the limit on lanes is reached; or the record has to wait
    /// for the repairs after a recovery. The outbox then delivers the record again.
    pub(crate) fn handle_migration_message(
        &mut self,
        context: &Context,
        from: ShardId,
        mut message: MigrationMessage,
        rows: &mut Rows,
    ) -> Result<(), String> {
        if let Some(target) = message.target_mut() {
            let Some(id) = self.resolve_target(from, *target) else {
                return self.check_not_awaited(from);
            };
            *target = id;
        }
        match message {
            MigrationMessage::Create(request) => {
                let (number, name) = (request.number, request.name.clone());
                let to = Destination { shard: from, stream: outbox_stream(&name) };
                let answer = match self.create_target(context, from, request, rows) {
                    Ok(target) => MigrationMessage::Created { number, name, target },
                    Err(refusal) => MigrationMessage::Rejected { number, refusal },
                };
                rows.post(to, OutboxRecord::Migration(answer).to_bytes());
            }
            MigrationMessage::Created { number, name, target } => {
                self.on_target_created(context.now, from, number, &name, target, rows);
            }
            MigrationMessage::Rejected { number, refusal } => {
                self.on_target_rejected(context.now, number, refusal, rows);
            }
            MigrationMessage::Cancel { target } => {
                if self.incoming.get(&target).is_some_and(|migration| !migration.is_open) {
                    self.remove_queue(context.now, target, rows);
                }
            }
            MigrationMessage::DedupIds { target, ids } => self.add_dedup_ids(target, ids, rows),
            MigrationMessage::Message(message) => {
                return self.add_migrated(context, *message, rows);
            }
            MigrationMessage::Controls { target, windows, schedules } => {
                self.add_controls(target, windows, schedules, rows);
            }
            MigrationMessage::Open(request) => self.open_target(context, &request, rows),
            MigrationMessage::Arriving(waiting) => {
                self.on_target_waiting(context, from, &waiting, rows);
            }
            MigrationMessage::Claim(claim) => return self.on_claim(context, from, claim, rows),
            MigrationMessage::Forgotten { last_known } => self.remind(from, last_known, rows),
            MigrationMessage::Reminder { target, handover } => {
                return self.on_reminder(context, from, target, *handover, rows);
            }
            MigrationMessage::Reminded {} => self.stop_awaiting(from, rows),
            MigrationMessage::Done { target } => {
                // The record that opens the queue may have been lost in a recovery.
                if self.incoming.get(&target).is_some_and(|migration| !migration.is_open) {
                    self.publish_target(context, target, 0, rows);
                }
                self.forget_incoming(target, rows);
                self.change_queue(target, |queue| {
                    queue.lanes.end_arrival();
                    queue.book_migration_difference(context.now);
                });
            }
        }
        Ok(())
    }

    /// Refuses: `QueueExists`, `QueueMigrating`, `TooManyQueues`, `TooManyLeased`,
    /// `TooManyHalfMessages`, `TooManyLanes`, `ShardTimesDiffer`.
    fn create_target(
        &mut self,
        context: &Context,
        from: ShardId,
        request: NewQueueRequest,
        rows: &mut Rows,
    ) -> Result<QueueId, Refusal> {
        Refusal::QueueExists.unless(self.queue_id(&request.name).is_none())?;
        Refusal::ShardTimesDiffer
            .unless(SetBack::missed_at(request.sent_at, context.now).is_none())?;
        // An earlier queue with this name may still be migrating away from here. Opening the new
        // queue would delete the record of that migration, which is stored by name.
        let outgoing = self.outgoing.get(&request.name);
        Refusal::QueueMigrating
            .unless(outgoing.is_none_or(|earlier| !earlier.phase.is_running()))?;
        let has_capacity = self.names.len() < MAX_QUEUES && self.queues.len() < MAX_QUEUE_SLOTS;
        Refusal::TooManyQueues.unless(has_capacity)?;
        Refusal::TooManyLeased.unless(request.in_flight <= self.capacity().in_flight)?;
        Refusal::TooManyHalfMessages
            .unless(request.half_messages <= self.capacity().half_messages)?;
        // As any queue, it has to leave as many lanes free as it takes.
        Refusal::TooManyLanes.unless(request.lanes.saturating_mul(2) <= self.free_lanes())?;
        let migration = IncomingMigration::new(from, request.revision);
        // Not earlier than that of the source, whatever the clocks say. See `strays`.
        let modified = context.now.max(request.sent_at);
        let id = self.add_target(context, request, modified, rows);
        self.put_incoming(id, migration, rows);
        Ok(id)
    }

    /// Adds an empty queue that is not open.
    pub(super) fn add_target(
        &mut self,
        context: &Context,
        request: NewQueueRequest,
        modified: TimestampMs,
        rows: &mut Rows,
    ) -> QueueId {
        let id = self.assign_id(rows);
        let attributes = request.attributes.relative_to(context.shard);
        self.forget_located(&request.name, rows);
        self.add_queue(context, id, request.name, attributes, rows);
        self.change_queue(id, |queue| {
            queue.definition.created = request.created;
            queue.definition.modified = modified;
            rows.put(keys::definition(id), queue.definition.to_bytes());
            queue.lanes.begin_arrival();
            queue.lanes.set_hash_key(request.hash_key);
            // The tenants of the former key are forgotten here.
            queue.apply_limits();
        });
        id
    }

    pub(super) fn put_incoming(
        &mut self,
        id: QueueId,
        migration: IncomingMigration,
        rows: &mut Rows,
    ) {
        rows.put(keys::incoming_migration(id), migration.to_bytes());
        self.incoming.insert(id, migration);
    }

    /// Tells the source that the queue `id` waits for the rest of its messages.
    pub(super) fn post_arriving(
        &self,
        id: QueueId,
        IncomingMigration { from, is_open, revision, forgotten_id, .. }: IncomingMigration,
        rows: &mut Rows,
    ) {
        let Some(queue) = self.live_queue(id) else { return };
        let name = queue.definition.name.clone();
        let target = forgotten_id.unwrap_or(id);
        let to = Destination { shard: from, stream: outbox_stream(&name) };
        let message = MigrationMessage::Arriving(WaitingTarget { name, target, is_open, revision });
        rows.post(to, OutboxRecord::Migration(message).to_bytes());
    }

    pub(crate) fn forget_incoming(&mut self, id: QueueId, rows: &mut Rows) {
        if self.incoming.remove(&id).is_some() {
            rows.delete(keys::incoming_migration(id));
        }
    }

    /// Records a purge during an incoming migration. Messages that are still on their way were sent
    /// before the purge, so they are dropped when they arrive.
    pub(crate) fn record_purge(&mut self, id: QueueId, rows: &mut Rows) {
        if let Some(migration) = self.incoming.get(&id).copied() {
            self.put_incoming(id, IncomingMigration { is_purged: true, ..migration }, rows);
        }
    }

    fn add_dedup_ids(&mut self, target: QueueId, ids: Vec<DedupEntry>, rows: &mut Rows) {
        self.change_queue(target, |queue| {
            ids.into_iter().for_each(|id| queue.dedup.put_entry(id, rows));
        });
    }

    fn add_controls(
        &mut self,
        target: QueueId,
        windows: Vec<RateWindow>,
        mut schedules: Vec<Schedule>,
        rows: &mut Rows,
    ) {
        let (Some(migration), Some(queue)) = (self.incoming.get(&target), self.live_queue(target))
        else {
            return;
        };
        schedules.retain(|schedule| {
            !migration.is_open
                || migration.is_merge && queue.schedules.get(&schedule.name).is_none()
        });
        if schedules.iter().any(|schedule| schedule.is_held) {
            self.begin_hold(rows);
        }
        self.change_queue(target, |queue| {
            windows.into_iter().for_each(|window| queue.add_window(window));
            schedules.into_iter().for_each(|schedule| queue.schedules.put(schedule, rows));
        });
    }

    /// Stores a message. It is dropped if the queue was deleted meanwhile.
    fn add_migrated(
        &mut self,
        context: &Context,
        message: MigratedMessage,
        rows: &mut Rows,
    ) -> Result<(), String> {
        let MigratedMessage { target, mut state, mut row, body, sent_at } = message;
        // The time was set back during the migration.
        if let Some(set_back) = SetBack::missed_at(sent_at, context.now) {
            match &mut state {
                MigratedState::Leased { deadline, .. }
                | MigratedState::Parked { parking: Parking { time: deadline, .. }, .. }
                | MigratedState::Half { next: deadline, .. } => {
                    *deadline = set_back.correct(*deadline);
                }
                MigratedState::Delayed if set_back.is_misdated(&row, context.now) => {
                    row.enqueued = set_back.correct(row.enqueued);
                }
                MigratedState::Delayed | MigratedState::Ready { .. } => {}
            }
        }
        let free_lanes = self.free_lanes();
        let (Some(migration), Some(queue)) =
            (self.incoming.get(&target).copied(), self.live_queue(target))
        else {
            return Ok(());
        };
        // After a recovery the source may send again what has arrived before.
        match state {
            MigratedState::Half { .. }
                if migration.is_open && !migration.is_merge
                    || queue.half_messages.get(row.id).is_some() =>
            {
                return Ok(());
            }
            MigratedState::Leased { delivery, attempts, .. }
                if migration.is_open || queue.leases.get(delivery).is_some() =>
            {
                state = MigratedState::Ready { attempts };
            }
            _ => {}
        }
        let is_dropped = migration.is_purged;
        if !is_dropped && !queue.has_lane_for_migrated(&row, free_lanes) {
            return Err("too many lanes".to_owned());
        }
        if !is_dropped {
            if !matches!(state, MigratedState::Half { .. }) {
                self.renumber_if_doubtful(context, target, &mut row, rows);
            }
            row.keep_body(body, rows);
        }
        self.change_queue(target, |queue| {
            if is_dropped {
                queue.count_departures(Departure::Purged, 1, context.now);
            } else {
                queue.add_migrated(context.now, state, row, rows);
            }
        });
        if migration.is_open {
            let left = migration.left.saturating_sub(1);
            self.put_incoming(target, IncomingMigration { left, ..migration }, rows);
        }
        Ok(())
    }

    /// Whether a queue that is not open yet accepts a dead letter, forwarded or redriven message
    /// from the shard `from`.
    ///
    /// The lanes that a queue has to leave free are open to its migration. Transfers from the source
    /// of the migration may use them, too. Transfers from other shards may not.
    pub(crate) fn accepts_before_opening(
        &self,
        from: ShardId,
        id: QueueId,
        row: &MessageRow,
    ) -> bool {
        let Some(queue) = self.live_queue(id) else { return false };
        let is_source = self.incoming.get(&id).is_some_and(|migration| migration.from == from);
        queue.has_lane_within_hard_limit(row)
            && (is_source || queue.has_lane_for(row, self.free_lanes()))
    }

    /// Whether a queue accepts a message from the source of its migration even if it is full.
    ///
    /// There are two reasons. A rejection would delay the migrated messages that follow in the same
    /// outbox stream. Also, the queue may be full of messages in deferred lanes, which cannot be
    /// consumed until the migrated messages have arrived.
    pub(crate) fn accepts_from_migration_source(
        &self,
        from: ShardId,
        id: QueueId,
        row: &MessageRow,
    ) -> bool {
        let is_source = self.incoming.get(&id).is_some_and(|migration| migration.from == from);
        is_source && self.live_queue(id).is_some_and(|queue| queue.has_lane_within_hard_limit(row))
    }

    /// Continues the counters of the source, and publishes the queue.
    fn open_target(&mut self, context: &Context, request: &OpenQueueRequest, rows: &mut Rows) {
        let OpenQueueRequest { target, next_delivery, left, totals, dedup_ids, .. } = *request;
        // A source that was recovered may open the queue a second time.
        let Some(migration) = self.incoming.get_mut(&target).filter(|it| !it.is_open) else {
            return;
        };
        if request.has_received_left {
            migration.awaited_below = DeliveryNumber(next_delivery);
        }

        self.change_queue(target, |queue| {
            let counters = &mut queue.counters;
            // Clients cannot send to a queue that is not open. If its message counter has advanced
            // anyway, this copy was restored from a state before the queue was opened, and clients
            // may hold receipts that were assigned since.
            let is_restored = counters.next_message > range_of(counters.next_message).0;
            let next_delivery = if is_restored {
                advance_deliveries(next_delivery, context.now.0)
            } else {
                next_delivery
            };
            counters.next_delivery = counters.next_delivery.max(next_delivery);
            counters.totals = counters.totals.plus(&totals);
            queue.dedup.continue_numbers(dedup_ids);
        });
        self.publish_target(context, target, left, rows);
    }

    /// Makes the queue usable under its name, and reports its new location to the directory.
    pub(super) fn publish_target(
        &mut self,
        context: &Context,
        target: QueueId,
        left: u64,
        rows: &mut Rows,
    ) {
        let Some(migration) = self.incoming.get(&target).copied() else { return };
        let Some(name) = self.queues.get(&target).map(|it| it.definition.name.clone()) else {
            return;
        };
        self.names.insert(name.clone(), target);
        self.remove_redirect(&name, rows);
        self.put_incoming(target, IncomingMigration { is_open: true, left, ..migration }, rows);
        // The revision is the version of the location. It must be later than the start of the
        // migration, even if the clock of this shard is behind that of the source.
        let earliest = migration.revision.saturating_add(1);
        // A forgotten queue may have moved on since. The directory then keeps that location, and has
        // this queue merged into the other one.
        let was_forgotten = migration.forgotten_id.is_some();
        let revision = if was_forgotten { earliest } else { context.now.0.max(earliest) };
        self.observe_revision(revision, rows);
        let location = QueueLocation { shard: context.shard, revision };
        ToDirectory::Migrated { name: name.clone(), location }.post(rows);
        if was_forgotten {
            ToDirectory::Exists { kind: NameKind::Queue, name, revision, asked: 0 }.post(rows);
        }
    }
}

impl Queue {
    /// Whether there is a lane for a migrated message, or one can be created.
    ///
    /// The queue may take all free lanes here, because waiting for one could block the
    /// migration for ever: no lane is removed before the queue is open, and no deferred lane is
    /// removed before all messages have arrived.
    fn has_lane_for_migrated(&self, row: &MessageRow, free_lanes: u64) -> bool {
        let can_create_lane = free_lanes > 0 && self.lanes.count() < MAX_LANES;
        can_create_lane
            || (self.lanes.exists(&self.lanes.name_of(row))
                && self.lanes.exists(&self.lanes.lane_for_new(self.lanes.name_of(row))))
    }

    /// Whether the lane for a new message exists, or the queue has fewer than `MAX_LANES` lanes.
    /// How many lanes are free is ignored.
    fn has_lane_within_hard_limit(&self, row: &MessageRow) -> bool {
        self.lanes.count() < MAX_LANES
            || self.lanes.exists(&self.lanes.lane_for_new(self.lanes.name_of(row)))
    }

    /// Stores a migrated message in its former state.
    fn add_migrated(
        &mut self,
        now: TimestampMs,
        state: MigratedState,
        row: MessageRow,
        rows: &mut Rows,
    ) {
        let id = row.id;
        // Delayed and half messages have no position yet, and their event records 0.
        let seq = match state {
            MigratedState::Ready { attempts } => {
                let seq = self.append_migrated(&MessageRow { enqueued: now, ..row }, rows);
                self.put_attempts(seq, attempts, rows);
                seq
            }
            MigratedState::Parked { attempts, parking } => {
                let seq = self.append_migrated(&MessageRow { enqueued: now, ..row }, rows);
                self.withdraw(seq, rows);
                self.park(seq, attempts, parking, now, rows);
                seq
            }
            MigratedState::Leased { delivery, deadline, attempts, length_ms } => {
                let seq = self.append_migrated(&MessageRow { enqueued: now, ..row }, rows);
                self.withdraw(seq, rows);
                self.lanes.start_lease(seq);
                let lease = Lease { seq, deadline, attempts, length_ms, is_in_transit: false };
                self.start_lease(delivery, lease);
                seq
            }
            MigratedState::Delayed => {
                self.add_delayed(&row, rows);
                0
            }
            MigratedState::Half { next, checks, first_check } => {
                rows.put(keys::half(self.id, id), row.to_bytes());
                self.claim_unique_key(&row, HolderPlace::Half, rows);
                let lane = self.get_or_create_lane_for(&row);
                self.lanes.reserve(lane);
                let half = HalfMessage {
                    sent: row.sent,
                    deadline: next,
                    checks,
                    first_check: first_check.min(next),
                    lane,
                };
                self.put_half(id, half, rows);
                0
            }
        };
        self.record_event(NewEvent::new(now, id, EventKind::Arrived, seq), rows);
    }
}
