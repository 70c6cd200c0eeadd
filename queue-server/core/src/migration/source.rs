//! The source side of a migration, which moves a queue to another shard (see
//! `migration` for the phases). The source sends the queue in bounded steps. At the *cutover* it
//! stops serving the queue, and from then on it redirects clients to the target.
//!
//! Before the cutover, only deduplication ids are sent, and the source keeps its copy of them. Ids
//! that are stored meanwhile are sent at once. From the cutover on, the source no longer owns the
//! queue, so each message is removed in the log entry that puts it into the outbox.

use bytes::Bytes;
use tercet_machine::{Context, Destination, Layout, Rows, ShardId, TimestampMs};

use crate::commands::migration::{
    MigratedMessage, MigratedState, MigratingMessage, MigrationBatch, MigrationMessage,
    OpenQueueRequest, WaitingTarget,
};
use crate::commands::outbox_record::OutboxRecord;
use crate::limits::{
    MAX_MIGRATION_SCHEDULES, MAX_MIGRATIONS, MAX_RECORD_DEDUP_IDS, max_migrated_before_opening,
};
use crate::model::address::check_shard;
use crate::model::handover::{Handover, NewQueueRequest};
use crate::model::ids::{QueueId, delivery_count_after_migration};
use crate::model::message::{self, MessageRow};
use crate::model::redrive::RedriveState;
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::model::work_outcome::WorkOutcome;
use crate::parts::dedup::store::entries;
use crate::queue::duplicates::DedupCopyTarget;
use crate::queue::state::Queue;
use crate::shard::migrations::{MigrationPhase, OutgoingMigration};
use crate::shard::state::QueueMachine;
use crate::storage::keys::{self, DedupPack};
use crate::transfer::local::outbox_stream;

impl QueueMachine {
    /// For the refusals, see [`crate::Command::MigrateQueue`].
    pub(crate) fn start_migration(
        &mut self,
        context: &Context,
        name: &str,
        to: ShardId,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let id = self.find_queue(name)?;
        let replaces_earlier_migration = self.outgoing.contains_key(name);
        Refusal::TooManyQueues
            .unless(replaces_earlier_migration || self.outgoing.len() < MAX_MIGRATIONS)?;
        check_shard(Some(to))?;
        let has_running_redrive =
            self.redrives.get(&id).is_some_and(|job| job.state == RedriveState::Running);
        Refusal::RedriveRunning.unless(!has_running_redrive)?;
        let is_migrating = self.is_migrating_away(id) || self.incoming.contains_key(&id);
        Refusal::QueueMigrating.unless(!is_migrating)?;
        Refusal::MigrationToSameShard.unless(to != context.shard)?;
        let queue = self.live_queue(id).ok_or(Refusal::QueueMissing)?;
        let migration = self.new_migration(context, id, name, to);
        let request = queue.describe_for(&migration, context);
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
            revision: self.row.last_revision.max(context.now.0),
            is_name_freed: false,
            handover: None,
        }
    }

    /// Called when this shard, or else `peer`, has lost entries. A migration that could wait for a
    /// lost record is cancelled, and the targets say what they still wait for.
    pub(crate) fn resume_migrations(
        &mut self,
        now: TimestampMs,
        peer: Option<ShardId>,
        rows: &mut Rows,
    ) {
        let is_affected = |shard: ShardId| peer.is_none_or(|peer| peer == shard);
        let is_in_doubt = |migration: &&OutgoingMigration| {
            migration.phase.is_running()
                && !migration.phase.is_cut_over()
                && is_affected(migration.to)
        };
        for migration in self.outgoing.values().filter(is_in_doubt).cloned().collect::<Vec<_>>() {
            self.cancel(now, migration, rows);
        }
        for (&target, &migration) in self.incoming.iter().filter(|(_, it)| is_affected(it.from)) {
            self.post_arriving(target, migration, rows);
        }
    }

    /// Ends the wait of a target, unless its migration goes on anyway.
    pub(super) fn on_target_waiting(
        &mut self,
        context: &Context,
        to: ShardId,
        waiting: &WaitingTarget,
        rows: &mut Rows,
    ) {
        let WaitingTarget { ref name, target, is_open, revision } = *waiting;
        let known = self.outgoing.get(name).filter(|it| (it.to, it.target) == (to, target));
        let local = self.queue_id(name).filter(|id| !self.is_migrating_away(*id));
        let answer = match (known.map(|migration| migration.phase), local) {
            (Some(phase), _) if phase.is_running() => return,
            // The target owns the queue, and this shard has lost the cutover. It sends all again.
            (_, Some(id)) if is_open => {
                // A stray may itself be the target of a migration whose end was lost.
                self.forget_incoming(id, rows);
                self.change_queue(id, |queue| queue.lanes.end_arrival());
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
        let is_free =
            |number: &u64| self.outgoing.values().all(|migration| migration.number != *number);
        (context.index.0..).find(is_free).unwrap_or(context.index.0)
    }

    /// For the refusals, see [`crate::Command::CancelMigration`].
    pub(crate) fn cancel_migration(
        &mut self,
        context: &Context,
        name: &str,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let running = self.outgoing.get(name).filter(|outgoing| outgoing.phase.is_running());
        let migration = running.cloned().ok_or(Refusal::MigrationMissing)?;
        Refusal::MigrationCutOver.unless(!migration.phase.is_cut_over())?;
        self.cancel(context.now, migration, rows);
        Ok(Reply::Done)
    }

    /// Cancels the migration of a queue that is deleted, unless the cutover was made.
    pub(crate) fn cancel_migration_of(&mut self, now: TimestampMs, id: QueueId, rows: &mut Rows) {
        let is_cancellable = |outgoing: &&OutgoingMigration| {
            outgoing.queue == id && outgoing.phase.is_running() && !outgoing.phase.is_cut_over()
        };
        if let Some(migration) = self.outgoing.values().find(is_cancellable).cloned() {
            self.cancel(now, migration, rows);
        }
    }

    fn cancel(&mut self, now: TimestampMs, migration: OutgoingMigration, rows: &mut Rows) {
        // In the phase `Requested`, the id of the target's queue is not known yet. Then
        // `on_target_created` sends the cancellation.
        if migration.phase == MigrationPhase::DedupIds {
            send(&migration, MigrationMessage::Cancel { target: migration.target }, rows);
        }
        let phase = MigrationPhase::Cancelled;
        self.put_outgoing(OutgoingMigration { phase, changed: now, ..migration }, rows);
    }

    pub(crate) fn is_migrating_away(&self, id: QueueId) -> bool {
        self.outgoing
            .values()
            .any(|migration| migration.queue == id && migration.phase.is_running())
    }

    pub(crate) fn put_outgoing(&mut self, migration: OutgoingMigration, rows: &mut Rows) {
        if let Some(queue) = self.queues.get_mut(&migration.queue) {
            queue.dedup_copy_target = migration.dedup_copy_target();
        }
        if migration.is_name_freed && !migration.phase.is_running() {
            return self.remove_redirect(&migration.name, rows);
        }
        let key = migration.name.clone();
        rows.put(keys::outgoing_migration(&key), migration.to_bytes());
        self.outgoing.insert(key, migration);
    }

    /// Removes the record of the last migration of the queue `name`.
    pub(crate) fn remove_redirect(&mut self, name: &str, rows: &mut Rows) {
        if self.outgoing.remove(name).is_some() {
            rows.delete(keys::outgoing_migration(name));
        }
    }

    fn requested_migration(&self, number: u64) -> Option<OutgoingMigration> {
        let is_requested = |migration: &&OutgoingMigration| {
            migration.number == number && migration.phase == MigrationPhase::Requested
        };
        self.outgoing.values().find(is_requested).cloned()
    }

    /// Handles the reply that the target has created the queue. If the migration was cancelled
    /// meanwhile, a cancellation is sent, so that the target deletes the queue again.
    pub(crate) fn on_target_created(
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
    pub(crate) fn on_target_rejected(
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

    /// Sends the next part of a queue. An obsolete batch does nothing.
    pub(crate) fn send_migration_batch(
        &mut self,
        context: &Context,
        id: QueueId,
        batch: MigrationBatch,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let expects_batch = |outgoing: &&OutgoingMigration| {
            outgoing.queue == id && outgoing.phase.is_sending() && outgoing.step == batch.step
        };
        let Some(mut migration) = self.outgoing.values().find(expects_batch).cloned() else {
            return WorkOutcome::NotDue;
        };
        migration.step = migration.step.saturating_add(1);
        migration.changed = context.now;
        send_dedup_packs(&mut migration, &batch.packs, rows);
        for message in batch.messages.into_iter().filter(|_| migration.phase.is_cut_over()) {
            let target = migration.target;
            let remove =
                |queue: &mut Queue| queue.remove_for_migration(context.now, &message, rows);
            if let Some((state, mut row, body)) = self.change_queue(id, remove).flatten() {
                // The producer of a half message confirms it by its id.
                if !matches!(state, MigratedState::Half { .. }) {
                    self.renumber_if_doubtful(context, id, &mut row, rows);
                }
                let message = MigratedMessage { target, state, row, body, sent_at: context.now };
                send(&migration, MigrationMessage::Message(Box::new(message)), rows);
                migration.sent_messages = migration.sent_messages.saturating_add(1);
            }
        }
        if migration.phase.is_cut_over() {
            self.change_queue(id, |queue| {
                let windows = queue.take_windows();
                let schedules = queue.schedules.take(MAX_MIGRATION_SCHEDULES, rows);
                if !windows.is_empty() || !schedules.is_empty() {
                    let target = migration.target;
                    send(
                        &migration,
                        MigrationMessage::Controls { target, windows, schedules },
                        rows,
                    );
                }
            });
        }
        self.advance_phase(context, &mut migration, batch.is_last_pack, rows);
        self.put_outgoing(migration, rows);
        WorkOutcome::Done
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
        let has_no_transfers =
            self.queues.get(&id).is_none_or(|queue| queue.leases.in_transit() == 0);
        if migration.phase == MigrationPhase::DedupIds && is_last_pack && has_no_transfers {
            migration.phase = MigrationPhase::Leases;
            self.names.remove(&migration.name);
            self.forget_redrives(id, rows);
            migration.handover = self.change_queue(id, |queue| {
                queue.is_cut_over = true;
                let next_delivery = queue.delivery_count_for_target();
                Box::new(Handover { queue: queue.describe_for(migration, context), next_delivery })
            });
            return;
        }
        let Some(queue) = self.queues.get(&id) else { return };
        let target = migration.target;
        let windows = queue.throttle.windows();
        let has_controls =
            (1..=max_migrated_before_opening()).contains(&windows) || !queue.schedules.is_empty();
        if migration.phase == MigrationPhase::Leases
            && !queue.has_messages_to_settle()
            && !has_controls
        {
            let open = OpenQueueRequest {
                target,
                next_delivery: queue.delivery_count_for_target(),
                left: queue.count(),
                totals: queue.counters.totals,
                dedup_ids: queue.dedup.summary(),
                has_received_left: queue.attempts.len() > 0,
            };
            send(migration, MigrationMessage::Open(open), rows);
            migration.phase = MigrationPhase::Backlog;
        }
        if migration.phase == MigrationPhase::Backlog && queue.count() == 0 && windows == 0 {
            send(migration, MigrationMessage::Done { target }, rows);
            migration.phase = MigrationPhase::Done;
            self.remove_queue(context.now, id, rows);
        }
    }
}

impl OutgoingMigration {
    fn destination(&self) -> Destination {
        Destination { shard: self.to, stream: outbox_stream(&self.name) }
    }

    /// Where the queue sends new deduplication ids in the current phase.
    pub(crate) fn dedup_copy_target(&self) -> Option<DedupCopyTarget> {
        (self.phase == MigrationPhase::DedupIds)
            .then(|| DedupCopyTarget { destination: self.destination(), queue: self.target })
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

impl Queue {
    fn describe_for(&self, migration: &OutgoingMigration, context: &Context) -> NewQueueRequest {
        let mut attributes = self.definition.attributes.clone();
        // A policy without a shard refers to this shard. The target needs the explicit shard.
        if let Some(policy) = &mut attributes.dead_letter {
            policy.shard.get_or_insert(context.shard);
        }
        NewQueueRequest {
            number: migration.number,
            name: migration.name.clone(),
            attributes,
            created: self.definition.created,
            revision: migration.revision,
            lanes: self.used_lanes(),
            hash_key: self.lanes.hash_key(),
            in_flight: self.usage().in_flight,
            half_messages: self.usage().half_messages,
            sent_at: context.now,
        }
    }

    fn delivery_count_for_target(&self) -> u64 {
        delivery_count_after_migration(self.id, self.counters.next_delivery)
    }

    /// Removes a message and returns it with its state. Returns `None` if the message no longer
    /// exists, was purged or has expired.
    fn remove_for_migration(
        &mut self,
        now: TimestampMs,
        message: &MigratingMessage,
        rows: &mut Rows,
    ) -> Option<(MigratedState, MessageRow, Bytes)> {
        let row = match message {
            MigratingMessage::Unleased { seq, .. } | MigratingMessage::Leased { seq, .. } => {
                self.message(*seq, rows)
            }
            MigratingMessage::Delayed { key, .. } => self.delayed_message(*key, rows),
            MigratingMessage::Half { id, .. } => message::read(&keys::half(self.id, *id), rows),
        }?;
        let body = message.body().clone();
        if u32::try_from(body.len()) != Ok(row.body_bytes) {
            return None;
        }
        let state = match *message {
            MigratingMessage::Leased { delivery, seq, .. } => {
                let lease = self.leases.get(delivery).filter(|lease| lease.seq == seq)?;
                self.end_lease(delivery);
                if self.is_dropped(seq) {
                    self.drop_message(seq, now, rows);
                    return None;
                }
                self.erase(seq, rows);
                MigratedState::Leased {
                    delivery,
                    deadline: lease.deadline,
                    attempts: lease.attempts,
                    length_ms: lease.length_ms,
                }
            }
            MigratingMessage::Half { id, .. } => {
                let half = self.half_messages.get(id).copied()?;
                self.remove_half(id, rows);
                self.discard(id, rows);
                MigratedState::Half {
                    next: half.deadline,
                    checks: half.checks,
                    first_check: half.first_check,
                }
            }
            MigratingMessage::Unleased { seq, .. } => {
                if !self.is_unleased(seq) {
                    return None;
                }
                let parking = self.waiting.parked.get(seq);
                let attempts = self.take_unleased(seq, rows);
                if self.is_dropped(seq) {
                    self.drop_message(seq, now, rows);
                    return None;
                }
                self.erase(seq, rows);
                match parking {
                    Some(parking) => MigratedState::Parked { attempts, parking },
                    None => MigratedState::Ready { attempts },
                }
            }
            MigratingMessage::Delayed { key, .. } => {
                self.erase_delayed(key, rows);
                MigratedState::Delayed
            }
        };
        Some((state, row, body))
    }
}
