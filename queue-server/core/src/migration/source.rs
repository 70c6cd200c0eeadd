//! The source side of a migration, which moves a queue to another shard (see `phases`). The source
//! sends the queue in bounded steps. At the *cutover* it stops serving the queue, and from then on
//! it redirects clients to the target.
//!
//! Before the cutover, only deduplication ids are sent, and the source keeps its copy of them. Ids
//! that are stored meanwhile are sent at once. From the cutover on, the source no longer owns the
//! queue, so each message is removed in the log entry that puts it into the outbox.

use tercet_machine::{Context, Count as _, Destination, Layout as _, Rows, ShardId, TimestampMs};

use crate::commands::migration::{
    MigratedMessage, MigratedState, MigratingMessage, MigrationBatch, MigrationMessage,
    OpenQueueRequest, WaitingTarget,
};
use crate::commands::outbox_record::OutboxRecord;
use crate::limits::{MAX_MIGRATIONS, MAX_RECORD_DEDUP_IDS, max_migrated_before_opening};
use crate::migration::batch::has_messages_to_settle;
use crate::migration::phases::{MigrationPhase, OutgoingMigration};
use crate::migration::state::Migrator;
use crate::model::address::check_shard;
use crate::model::handover::{Handover, NewQueueRequest};
use crate::model::ids::QueueId;
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::model::work_outcome::WorkOutcome;
use crate::parts::dedup::store::entries;
use crate::queue::migration::{MigrationSource, MigrationTarget, RemovedMessage};
use crate::queue::state::Queue;
use crate::shard::outbox::outbox_stream;
use crate::storage::keys::{self, DedupPack};

impl Migrator<'_> {
    /// For the refusals, see [`crate::Command::MigrateQueue`].
    pub(crate) fn start(
        &mut self,
        context: &Context,
        name: &str,
        to: ShardId,
        has_running_redrive: bool,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let id = self.migrations.find_queue(self.queues, name)?;
        let replaces_earlier_migration = self.migrations.outgoing.contains_key(name);
        if !replaces_earlier_migration && self.migrations.outgoing.len() >= MAX_MIGRATIONS {
            return Err(Refusal::TooManyQueues);
        }
        check_shard(Some(to))?;
        if has_running_redrive {
            return Err(Refusal::RedriveRunning);
        }
        if self.migrations.is_migrating_away(id) || self.migrations.incoming.contains_key(&id) {
            return Err(Refusal::QueueMigrating);
        }
        if to == context.shard {
            return Err(Refusal::MigrationToSameShard);
        }

        let queue = self.queues.live(id).ok_or(Refusal::QueueMissing)?;
        let migration = self.new_migration(context, id, name, to);
        let request = describe_for_target(queue, context, &migration);
        send(&migration, MigrationMessage::Create(request), rows);
        self.put_outgoing(migration, rows);
        Ok(Reply::Done)
    }

    fn new_migration(
        &self,
        context: &Context,
        queue: QueueId,
        name: &str,
        to: ShardId,
    ) -> OutgoingMigration {
        OutgoingMigration {
            queue,
            name: name.to_owned(),
            to,
            phase: MigrationPhase::Requested,
            started: context.now,
            changed: context.now,
            sent_messages: 0,
            target: QueueId::default(),
            number: self.next_migration_number(context),
            step: 0,
            cursor: (TimestampMs(0), 0),
            revision: self.queues.current_revision(context.now),
            is_name_freed: false,
            handover: None,
        }
    }

    /// Called after the shard `peer` has lost entries, or with `None` after this shard has. Each
    /// migration that could wait for a lost record is cancelled. Each incoming one tells its source
    /// that it still waits.
    pub(crate) fn resume_after_loss(
        &mut self,
        now: TimestampMs,
        peer: Option<ShardId>,
        rows: &mut Rows,
    ) {
        let in_doubt = self.migrations.outgoing.values().filter(|migration| {
            migration.is_cancellable() && peer.is_none_or(|peer| peer == migration.to)
        });
        for migration in in_doubt.cloned().collect::<Vec<_>>() {
            self.cancel_running(now, migration, rows);
        }

        for (&target, &migration) in &self.migrations.incoming {
            if peer.is_none_or(|peer| peer == migration.from) {
                self.post_arriving(target, migration, rows);
            }
        }
    }

    /// Answers a target that still waits for messages after a recovery. If the migration is
    /// running, the target needs no answer. Otherwise it is started again, finished or cancelled.
    pub(super) fn on_target_waiting(
        &mut self,
        context: &Context,
        to: ShardId,
        waiting: &WaitingTarget,
        rows: &mut Rows,
    ) {
        let WaitingTarget { ref name, target, is_open, revision } = *waiting;
        let known =
            self.migrations.outgoing.get(name).filter(|it| it.to == to && it.target == target);
        let local = self.queues.id_of(name).filter(|id| !self.migrations.is_migrating_away(*id));

        let answer = match (known.map(|migration| migration.phase), local) {
            (Some(phase), _) if phase.is_running() => return,
            // The target owns the queue, and this shard has lost the cutover. It sends all again.
            (_, Some(id)) if is_open => {
                // A stray may itself be the target of a migration whose end was lost.
                self.forget_incoming(id, rows);
                self.queues.change(id, |queue| MigrationTarget::of(queue).abandon_arrival());
                let migration = OutgoingMigration {
                    phase: MigrationPhase::DedupIds,
                    target,
                    revision,
                    ..self.new_migration(context, id, name, to)
                };
                return self.put_outgoing(migration, rows);
            }
            (Some(MigrationPhase::Done), _) => MigrationMessage::Done { target },
            _ if is_open => MigrationMessage::Done { target },
            _ => MigrationMessage::Cancel { target },
        };

        let to = Destination { shard: to, stream: outbox_stream(name) };
        rows.post(to, OutboxRecord::Migration(answer).to_bytes());
    }

    /// A number that identifies a new migration: the index of the log entry, or the next free
    /// number after it, because one entry may start several migrations.
    fn next_migration_number(&self, context: &Context) -> u64 {
        let free = (context.index.0..).find(|number| {
            self.migrations.outgoing.values().all(|migration| migration.number != *number)
        });
        free.unwrap_or(context.index.0)
    }

    /// For the refusals, see [`crate::Command::CancelMigration`].
    pub(crate) fn cancel(
        &mut self,
        context: &Context,
        name: &str,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let running =
            self.migrations.outgoing.get(name).filter(|outgoing| outgoing.phase.is_running());
        let migration = running.cloned().ok_or(Refusal::MigrationMissing)?;
        if migration.phase.is_cut_over() {
            return Err(Refusal::MigrationCutOver);
        }

        self.cancel_running(context.now, migration, rows);
        Ok(Reply::Done)
    }

    /// Cancels the migration of a queue that is deleted, unless the cutover was made.
    pub(crate) fn cancel_if_running(&mut self, now: TimestampMs, id: QueueId, rows: &mut Rows) {
        let running =
            self.migrations.outgoing.values().find(|it| it.queue == id && it.is_cancellable());
        if let Some(migration) = running.cloned() {
            self.cancel_running(now, migration, rows);
        }
    }

    fn cancel_running(&mut self, now: TimestampMs, migration: OutgoingMigration, rows: &mut Rows) {
        // In the phase `Requested`, the id of the target's queue is not known yet. Then
        // `on_target_created` sends the cancellation.
        if migration.phase == MigrationPhase::DedupIds {
            send(&migration, MigrationMessage::Cancel { target: migration.target }, rows);
        }

        let phase = MigrationPhase::Cancelled;
        self.put_outgoing(OutgoingMigration { phase, changed: now, ..migration }, rows);
    }

    fn requested_migration(&self, number: u64) -> Option<OutgoingMigration> {
        let mut migrations = self.migrations.outgoing.values();
        migrations.find(|it| it.number == number && it.phase == MigrationPhase::Requested).cloned()
    }

    /// Handles the reply that the target has created the queue. If the migration was cancelled
    /// meanwhile, a cancellation is sent, so that the target deletes the queue again.
    pub(super) fn on_target_created(
        &mut self,
        now: TimestampMs,
        from: ShardId,
        number: u64,
        name: &str,
        target: QueueId,
        rows: &mut Rows,
    ) {
        match self.requested_migration(number) {
            Some(migration) => {
                let phase = MigrationPhase::DedupIds;
                let migration = OutgoingMigration { phase, target, changed: now, ..migration };
                self.put_outgoing(migration, rows);
            }
            None => {
                let cancel = OutboxRecord::Migration(MigrationMessage::Cancel { target });
                let to = Destination { shard: from, stream: outbox_stream(name) };
                rows.post(to, cancel.to_bytes());
            }
        }
    }

    /// Handles the reply that the target cannot take the queue.
    pub(super) fn on_target_rejected(
        &mut self,
        now: TimestampMs,
        number: u64,
        refusal: Refusal,
        rows: &mut Rows,
    ) {
        if let Some(migration) = self.requested_migration(number) {
            let phase = MigrationPhase::Rejected(refusal);
            self.put_outgoing(OutgoingMigration { phase, changed: now, ..migration }, rows);
        }
    }

    /// Sends the next part of a queue. An obsolete batch does nothing. Afterwards the queue may
    /// have been cut over, so that it is no longer live.
    pub(crate) fn send_batch(
        &mut self,
        context: &Context,
        id: QueueId,
        batch: &MigrationBatch,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let expecting = self
            .migrations
            .outgoing
            .values()
            .find(|it| it.queue == id && it.phase.is_sending() && it.step == batch.step);
        let Some(mut migration) = expecting.cloned() else { return WorkOutcome::NotDue };
        migration.step.increase(1);
        migration.changed = context.now;

        send_dedup_packs(&mut migration, &batch.packs, rows);
        if migration.phase.is_cut_over() {
            for message in &batch.messages {
                self.send_message(context, &mut migration, message, rows);
            }
            self.send_controls(&migration, rows);
        }

        self.advance_phase(context, &mut migration, batch.is_last_pack, rows);
        self.put_outgoing(migration, rows);
        WorkOutcome::Done
    }

    /// Moves a message from the queue into the outbox, unless it has left the queue meanwhile. One
    /// whose body is lost is only removed.
    fn send_message(
        &mut self,
        context: &Context,
        migration: &mut OutgoingMigration,
        message: &MigratingMessage,
        rows: &mut Rows,
    ) {
        let id = migration.queue;
        let removed = self.queues.change(id, |queue| {
            MigrationSource::of(queue).remove_message(context.now, message, rows)
        });
        let Some(RemovedMessage { state, mut row, body }) = removed.flatten() else { return };

        // The producer of a half message confirms it by its id.
        if !matches!(state, MigratedState::Half { .. }) {
            self.queues.renumber_if_doubtful(context, id, &mut row, rows);
        }

        let message =
            MigratedMessage { target: migration.target, state, row, body, sent_at: context.now };
        send(migration, MigrationMessage::Message(Box::new(message)), rows);
        migration.sent_messages.increase(1);
    }

    /// Moves some rate windows and schedules from the queue into the outbox.
    fn send_controls(&mut self, migration: &OutgoingMigration, rows: &mut Rows) {
        let taken = self
            .queues
            .change(migration.queue, |queue| MigrationSource::of(queue).take_controls(rows));
        let Some((windows, schedules)) = taken else { return };

        if !windows.is_empty() || !schedules.is_empty() {
            let target = migration.target;
            send(migration, MigrationMessage::Controls { target, windows, schedules }, rows);
        }
    }

    /// Moves the migration to its next phase if the current one has nothing left to send.
    fn advance_phase(
        &mut self,
        context: &Context,
        migration: &mut OutgoingMigration,
        is_last_pack: bool,
        rows: &mut Rows,
    ) {
        let id = migration.queue;

        // The cutover waits for messages in transit, since the replies to them arrive in this
        // shard.
        let has_no_transfers = self.queues.get(id).is_none_or(|queue| queue.in_transit() == 0);
        if migration.phase == MigrationPhase::DedupIds && is_last_pack && has_no_transfers {
            migration.phase = MigrationPhase::Leases;
            self.queues.unregister_name(&migration.name);
            migration.handover = self.queues.change(id, |queue| {
                MigrationSource::of(queue).cut_over();
                let next_delivery = queue.delivery_count_for_target();
                Box::new(Handover {
                    queue: describe_for_target(queue, context, migration),
                    next_delivery,
                })
            });
            return;
        }

        let Some(queue) = self.queues.get(id) else { return };
        let target = migration.target;
        let windows = queue.parts().throttle.windows();
        let has_controls = (1..=max_migrated_before_opening()).contains(&windows)
            || !queue.parts().schedules.is_empty();
        if migration.phase == MigrationPhase::Leases
            && !has_messages_to_settle(queue)
            && !has_controls
        {
            send(migration, MigrationMessage::Open(open_request(queue, target)), rows);
            migration.phase = MigrationPhase::Backlog;
        }

        if migration.phase == MigrationPhase::Backlog && queue.count() == 0 && windows == 0 {
            send(migration, MigrationMessage::Done { target }, rows);
            migration.phase = MigrationPhase::Done;
            self.remove_queue(context.now, id, rows);
        }
    }
}

/// Puts a message for the target into the outbox.
fn send(migration: &OutgoingMigration, message: MigrationMessage, rows: &mut Rows) {
    rows.post(migration.destination(), OutboxRecord::Migration(message).to_bytes());
}

fn send_dedup_packs(migration: &mut OutgoingMigration, packs: &[DedupPack], rows: &mut Rows) {
    let stored =
        packs.iter().filter_map(|pack| rows.get(&keys::dedup_pack(migration.queue, *pack)));
    let ids: Vec<_> = stored.flat_map(entries).collect();

    for ids in ids.chunks(MAX_RECORD_DEDUP_IDS).map(<[_]>::to_vec) {
        send(migration, MigrationMessage::DedupIds { target: migration.target, ids }, rows);
    }
    migration.cursor = packs.iter().copied().fold(migration.cursor, Ord::max);
}

/// What the target needs to create the queue.
fn describe_for_target(
    queue: &Queue,
    context: &Context,
    migration: &OutgoingMigration,
) -> NewQueueRequest {
    let mut attributes = queue.attributes().clone();
    // A policy without a shard refers to this shard. The target needs the explicit shard.
    if let Some(policy) = &mut attributes.dead_letter {
        policy.shard.get_or_insert(context.shard);
    }

    NewQueueRequest {
        number: migration.number,
        name: queue.name().to_owned(),
        attributes,
        created: queue.definition().created,
        revision: migration.revision,
        lanes: queue.usage().lanes,
        hash_key: queue.parts().lanes.hash_key(),
        in_flight: queue.usage().in_flight,
        half_messages: queue.usage().half_messages,
        sent_at: context.now,
    }
}

/// The request that lets the queue `target` serve clients.
fn open_request(queue: &Queue, target: QueueId) -> OpenQueueRequest {
    OpenQueueRequest {
        target,
        next_delivery: queue.delivery_count_for_target(),
        left: queue.count(),
        totals: *queue.totals(),
        dedup_ids: queue.parts().dedup.summary(),
        has_received_left: queue.parts().attempts.len() > 0,
    }
}
