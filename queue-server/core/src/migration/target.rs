//! The target side of a migration, which moves a queue to this shard (see `phases`).
//! The target creates the queue, stores what arrives from the source, and opens the queue.
//!
//! Clients can use the queue once it is *open*. It is opened after all messages that were
//! received, all half messages and all deduplication ids have arrived. New messages of a message
//! group then wait in a deferred lane until all older messages have arrived (see `lanes` and
//! `deferred_lanes`).

use tercet_machine::{Context, Destination, Layout as _, Rows, ShardId, TimestampMs};

use crate::commands::directory_records::{NameKind, QueueLocation, ToDirectory};
use crate::commands::migration::{
    MigratedMessage, MigratedState, MigrationMessage, OpenQueueRequest, WaitingTarget,
};
use crate::commands::outbox_record::OutboxRecord;
use crate::limits::MAX_LANES;
use crate::migration::error::RecordDelayed;
use crate::migration::phases::IncomingMigration;
use crate::migration::state::Migrator;
use crate::model::delay::SetBack;
use crate::model::handover::NewQueueRequest;
use crate::model::ids::{DeliveryNumber, QueueId};
use crate::model::message::MessageRow;
use crate::model::refusal::Refusal;
use crate::model::schedule::Schedule;
use crate::parts::throttle::windows::RateWindow;
use crate::parts::waiting::parked::Parking;
use crate::queue::migration::MigrationTarget;
use crate::queue::state::Queue;
use crate::shard::outbox::outbox_stream;

impl Migrator<'_> {
    /// Handles a record of a migration, at its source or its target. Returns the queue that it has
    /// deleted, if any.
    ///
    /// Errors: the record has to wait. The outbox then delivers it again.
    pub(crate) fn handle_message(
        &mut self,
        context: &Context,
        from: ShardId,
        mut message: MigrationMessage,
        rows: &mut Rows,
    ) -> Result<Option<QueueId>, RecordDelayed> {
        if let Some(target) = message.target_mut() {
            let Some(id) = self.resolve_target(from, *target) else {
                self.check_not_awaited(from)?;
                return Ok(None);
            };
            *target = id;
        }

        match message {
            MigrationMessage::Create(request) => self.on_create(context, from, request, rows),
            MigrationMessage::Created { number, name, target } => {
                self.on_target_created(context.now, from, number, &name, target, rows);
            }
            MigrationMessage::Rejected { number, refusal } => {
                self.on_target_rejected(context.now, number, refusal, rows);
            }
            MigrationMessage::Cancel { target } => {
                if self.migrations.is_closed(target) {
                    self.remove_queue(context.now, target, rows);
                    return Ok(Some(target));
                }
            }
            MigrationMessage::DedupIds { target, ids } => {
                self.queues
                    .change(target, |queue| MigrationTarget::of(queue).add_dedup_ids(ids, rows));
            }
            MigrationMessage::Message(message) => self.add_migrated(context, *message, rows)?,
            MigrationMessage::Controls { target, windows, schedules } => {
                self.add_controls(target, windows, schedules, rows);
            }
            MigrationMessage::Open(request) => self.open_target(context, &request, rows),
            MigrationMessage::Arriving(waiting) => {
                self.on_target_waiting(context, from, &waiting, rows);
            }
            MigrationMessage::Claim(claim) => self.on_claim(context, from, claim, rows)?,
            MigrationMessage::Forgotten { last_known } => self.remind(from, last_known, rows),
            MigrationMessage::Reminder { target, handover } => {
                self.on_reminder(context, from, target, *handover, rows)?;
            }
            MigrationMessage::Reminded {} => self.stop_awaiting(from, rows),
            MigrationMessage::Done { target } => self.complete_target(context, target, rows),
        }
        Ok(None)
    }

    /// Creates the queue that the shard `from` wants to migrate here, or tells it why that is not
    /// possible.
    fn on_create(
        &mut self,
        context: &Context,
        from: ShardId,
        request: NewQueueRequest,
        rows: &mut Rows,
    ) {
        let number = request.number;
        let name = request.name.clone();
        let to = Destination { shard: from, stream: outbox_stream(&name) };

        let answer = match self.create_target(context, from, request, rows) {
            Ok(target) => MigrationMessage::Created { number, name, target },
            Err(refusal) => MigrationMessage::Rejected { number, refusal },
        };
        rows.post(to, OutboxRecord::Migration(answer).to_bytes());
    }

    /// Refuses: `QueueExists`, `QueueMigrating`, `TooManyQueues`, `TooManyLeased`,
    /// `TooManyHalfMessages`, `TooManyLanes`, `ShardTimesDiffer`.
    fn check_target(&self, request: &NewQueueRequest, now: TimestampMs) -> Result<(), Refusal> {
        if self.queues.id_of(&request.name).is_some() {
            return Err(Refusal::QueueExists);
        }
        if SetBack::missed_at(request.sent_at, now).is_some() {
            return Err(Refusal::ShardTimesDiffer);
        }
        // An earlier queue with this name may still be migrating away from here. Opening the new
        // queue would delete the record of that migration, which is stored by name.
        if self
            .migrations
            .outgoing
            .get(&request.name)
            .is_some_and(|earlier| earlier.phase.is_running())
        {
            return Err(Refusal::QueueMigrating);
        }

        let capacity = self.queues.capacity();
        if !self.queues.has_capacity_for_named_queue() {
            return Err(Refusal::TooManyQueues);
        }
        if request.in_flight > capacity.in_flight {
            return Err(Refusal::TooManyLeased);
        }
        if request.half_messages > capacity.half_messages {
            return Err(Refusal::TooManyHalfMessages);
        }
        // Like any other queue, it has to leave as many lanes free as it uses.
        if request.lanes.saturating_mul(2) > capacity.lanes {
            return Err(Refusal::TooManyLanes);
        }
        Ok(())
    }

    /// Refuses: as [`Self::check_target`].
    fn create_target(
        &mut self,
        context: &Context,
        from: ShardId,
        request: NewQueueRequest,
        rows: &mut Rows,
    ) -> Result<QueueId, Refusal> {
        self.check_target(&request, context.now)?;

        let migration = IncomingMigration::new(from, request.revision);
        // The time of the last change decides which of two queues with one name stays (see
        // `strays`). So it must not be earlier than at the source, whatever the clocks say.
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
        let id = self.queues.assign_id(&self.migrations.reserved_ids(), rows);
        let attributes = request.attributes.relative_to(context.shard);
        self.queues.forget_located(&request.name, rows);

        self.queues.add(context, id, request.name, attributes, rows);
        self.queues.change(id, |queue| {
            MigrationTarget::of(queue).initialize(
                request.created,
                modified,
                request.hash_key,
                rows,
            );
        });
        id
    }

    /// Tells the source that the queue `id` waits for the rest of its messages.
    pub(super) fn post_arriving(
        &self,
        id: QueueId,
        IncomingMigration { from, is_open, revision, forgotten_id, .. }: IncomingMigration,
        rows: &mut Rows,
    ) {
        let Some(queue) = self.queues.live(id) else { return };
        let name = queue.name().to_owned();
        let target = forgotten_id.unwrap_or(id);

        let to = Destination { shard: from, stream: outbox_stream(&name) };
        let message = MigrationMessage::Arriving(WaitingTarget { name, target, is_open, revision });
        rows.post(to, OutboxRecord::Migration(message).to_bytes());
    }

    /// Records a purge during an incoming migration. Messages that are still on their way were sent
    /// before the purge, so they are dropped when they arrive.
    pub(crate) fn record_purge(&mut self, id: QueueId, rows: &mut Rows) {
        if let Some(migration) = self.migrations.incoming(id) {
            self.put_incoming(id, IncomingMigration { is_purged: true, ..migration }, rows);
        }
    }

    /// Stores rate windows and schedules.
    fn add_controls(
        &mut self,
        target: QueueId,
        windows: Vec<RateWindow>,
        mut schedules: Vec<Schedule>,
        rows: &mut Rows,
    ) {
        let Some(migration) = self.migrations.incoming(target) else { return };
        let Some(queue) = self.queues.live(target) else { return };

        // An open queue has got its schedules before, and may have changed them since. Only a merge
        // adds new ones.
        schedules.retain(|schedule| {
            !migration.is_open
                || (migration.is_merge && queue.parts().schedules.get(&schedule.name).is_none())
        });
        if schedules.iter().any(|schedule| schedule.is_suspended) {
            self.queues.note_suspended_schedules(rows);
        }

        self.queues.change(target, |queue| {
            MigrationTarget::of(queue).add_controls(windows, schedules, rows);
        });
    }

    /// Stores a message. It is dropped if the queue was deleted meanwhile.
    fn add_migrated(
        &mut self,
        context: &Context,
        message: MigratedMessage,
        rows: &mut Rows,
    ) -> Result<(), RecordDelayed> {
        let MigratedMessage { target, mut state, mut row, body, sent_at } = message;
        if let Some(set_back) = SetBack::missed_at(sent_at, context.now) {
            correct_times(&mut state, &mut row, set_back, context.now);
        }

        let Some(migration) = self.migrations.incoming(target) else { return Ok(()) };
        let Some(queue) = self.queues.live(target) else { return Ok(()) };

        // After a recovery the source may send again what has arrived before.
        match state {
            MigratedState::Half { .. }
                if (migration.is_open && !migration.is_merge)
                    || queue.parts().half_messages.get(row.id).is_some() =>
            {
                return Ok(());
            }
            MigratedState::Leased { delivery, attempts, .. }
                if migration.is_open || queue.parts().leases.get(delivery).is_some() =>
            {
                state = MigratedState::Ready { attempts };
            }
            _ => {}
        }

        if migration.is_purged {
            self.queues
                .change(target, |queue| MigrationTarget::of(queue).drop_message(context.now));
        } else {
            if !has_lane_for_migrated(queue, &row, self.queues.free_lanes()) {
                return Err(RecordDelayed::TooManyLanes);
            }
            // The producer of a half message confirms it by its id.
            if !matches!(state, MigratedState::Half { .. }) {
                self.queues.renumber_if_doubtful(context, target, &mut row, rows);
            }
            row.keep_body(body, rows);
            self.queues.change(target, |queue| {
                MigrationTarget::of(queue).add_message(context.now, state, row, rows);
            });
        }

        if migration.is_open {
            // After a recovery, more messages may arrive than were announced.
            let left = migration.left.saturating_sub(1);
            self.put_incoming(target, IncomingMigration { left, ..migration }, rows);
        }
        Ok(())
    }

    /// Continues the counters of the source, and publishes the queue.
    fn open_target(&mut self, context: &Context, request: &OpenQueueRequest, rows: &mut Rows) {
        let target = request.target;
        // A source that was recovered may open the queue a second time.
        let Some(migration) = self.migrations.incoming.get_mut(&target).filter(|it| !it.is_open)
        else {
            return;
        };
        if request.has_received_left {
            migration.awaited_below = DeliveryNumber(request.next_delivery);
        }

        self.queues.change(target, |queue| {
            MigrationTarget::of(queue).continue_counters(request, context.now);
        });
        self.publish_target(context, target, request.left, rows);
    }

    /// Ends a migration after its last message.
    fn complete_target(&mut self, context: &Context, target: QueueId, rows: &mut Rows) {
        // The record that opens the queue may have been lost in a recovery.
        if self.migrations.is_closed(target) {
            self.publish_target(context, target, 0, rows);
        }

        self.forget_incoming(target, rows);
        self.queues
            .change(target, |queue| MigrationTarget::of(queue).complete_arrival(context.now));
    }

    /// Makes the queue usable under its name, and reports its new location to the directory.
    pub(super) fn publish_target(
        &mut self,
        context: &Context,
        target: QueueId,
        left: u64,
        rows: &mut Rows,
    ) {
        let Some(migration) = self.migrations.incoming(target) else { return };
        let Some(queue) = self.queues.get(target) else { return };
        let name = queue.name().to_owned();

        self.queues.register_name(name.clone(), target);
        self.remove_redirect(&name, rows);
        self.put_incoming(target, IncomingMigration { is_open: true, left, ..migration }, rows);

        // The revision is the version of the location. It must be later than the start of the
        // migration, even if the clock of this shard is behind that of the source.
        let earliest = migration.revision.saturating_add(1);
        // A forgotten queue may have moved on since. The directory then keeps that location, and
        // has this queue merged into the other one.
        let was_forgotten = migration.forgotten_id.is_some();
        let revision = if was_forgotten { earliest } else { context.now.0.max(earliest) };
        self.queues.observe_revision(revision, rows);

        let location = QueueLocation { shard: context.shard, revision };
        ToDirectory::Migrated { name: name.clone(), location }.post(rows);
        if was_forgotten {
            ToDirectory::Exists { kind: NameKind::Queue, name, revision, asked: 0 }.post(rows);
        }
    }
}

/// Corrects the times of a message that left its source before the time was set back.
fn correct_times(
    state: &mut MigratedState,
    row: &mut MessageRow,
    set_back: SetBack,
    now: TimestampMs,
) {
    match state {
        MigratedState::Leased { deadline, .. }
        | MigratedState::Parked { parking: Parking { time: deadline, .. }, .. }
        | MigratedState::Half { next: deadline, .. } => {
            *deadline = set_back.correct(*deadline);
        }
        MigratedState::Delayed if set_back.is_misdated(row, now) => {
            row.enqueued = set_back.correct(row.enqueued);
        }
        MigratedState::Delayed | MigratedState::Ready { .. } => {}
    }
}

/// Whether there is a lane for a migrated message, or one can be created.
///
/// The queue may take all free lanes here, because waiting for one could block the
/// migration for ever: no lane is removed before the queue is open, and no deferred lane is
/// removed before all messages have arrived.
fn has_lane_for_migrated(queue: &Queue, row: &MessageRow, free_lanes: u64) -> bool {
    let lanes = queue.parts().lanes;
    let can_create_lane = free_lanes > 0 && lanes.count() < MAX_LANES;
    can_create_lane
        || (lanes.exists(&lanes.name_of(row))
            && lanes.exists(&lanes.lane_for_new(lanes.name_of(row))))
}
