//! Continues a migration whose target was recovered from a copy that lacks the queue.
//!
//! ```text
//!  recovered target                                             every other shard
//!   delays records for unknown queues ─ Forgotten ────────────> finds what it has handed over since
//!   creates the queue again <────────── Reminder ───────────────┤
//!   takes the records <──────────────── Reminded ───────────────┘
//! ```
//! From the cutover on the source deletes each message that it sends, so the target must not drop a
//! record only because it does not know the queue. What the lost replicas had taken is gone, and is
//! counted as a gap. Everything else arrives.
//!
//! These records use stream 0, so they never wait behind those that are delayed.

use tercet_machine::{Context, Destination, Layout as _, OutboxStream, Rows, ShardId};

use crate::commands::directory_records::ToDirectory;
use crate::commands::migration::MigrationMessage;
use crate::commands::outbox_record::OutboxRecord;
use crate::limits::MAX_ASSIGNED_QUEUE_ID;
use crate::migration::error::RecordDelayed;
use crate::migration::phases::IncomingMigration;
use crate::migration::state::Migrator;
use crate::model::handover::Handover;
use crate::model::ids::QueueId;
use crate::queue::migration::MigrationTarget;

impl Migrator<'_> {
    /// Asks `peers` what this shard has forgotten. Must be called before its ids are advanced.
    pub(crate) fn ask_for_reminders(&mut self, peers: &[ShardId], rows: &mut Rows) {
        self.queues.await_shards(peers, rows);

        if peers.is_empty() {
            ToDirectory::Recovered {}.post(rows);
        }
        for peer in peers {
            self.ask_if_awaited(*peer, rows);
        }
    }

    /// Asks `peer` for its reminders, unless it has answered.
    pub(crate) fn ask_if_awaited(&self, peer: ShardId, rows: &mut Rows) {
        if self.queues.awaited_shards().contains(&peer) {
            post(
                peer,
                MigrationMessage::Forgotten { last_known: self.queues.last_known_queue() },
                rows,
            );
        }
    }

    /// Tells `peer` of the queues that it has taken over since it assigned `last_known`.
    pub(super) fn remind(&self, peer: ShardId, last_known: QueueId, rows: &mut Rows) {
        let forgotten = self.migrations.outgoing.values().filter(|migration| {
            migration.to == peer
                && !migration.is_name_freed
                && is_assigned_after(migration.target, last_known)
        });

        for migration in forgotten {
            if let Some(handover) = migration.handover.clone() {
                post(peer, MigrationMessage::Reminder { target: migration.target, handover }, rows);
            }
        }
        post(peer, MigrationMessage::Reminded {}, rows);
    }

    /// Creates the queue that `from` knows as `target`. If one with its name is here, that gets the
    /// messages.
    ///
    /// Errors: another migration of that name must end first. The outbox delivers the record again.
    pub(super) fn on_reminder(
        &mut self,
        context: &Context,
        from: ShardId,
        target: QueueId,
        Handover { queue: request, next_delivery }: Handover,
        rows: &mut Rows,
    ) -> Result<(), RecordDelayed> {
        let name = &request.name;
        let existing = self.migrations.named_or_incoming(self.queues, name);
        if !self.queues.awaited_shards().contains(&from) || existing == Some(target) {
            return Ok(());
        }

        let earlier = existing.and_then(|id| self.migrations.incoming(id));
        let is_leaving = self.migrations.outgoing.get(name).is_some_and(|it| it.phase.is_running());
        if is_leaving || earlier.is_some_and(|migration| migration.from != from) {
            return Err(RecordDelayed::OtherMigrationRunning);
        }

        let is_open = self.queues.id_of(name).is_some();
        let migration = IncomingMigration {
            is_open,
            is_merge: is_open,
            forgotten_id: Some(target),
            ..IncomingMigration::new(from, request.revision)
        };

        // With the time of the cutover, the queue counts as older than wherever it has gone since.
        let modified = request.sent_at;
        let id = existing.unwrap_or_else(|| self.add_target(context, request, modified, rows));
        self.queues.change(id, |queue| {
            MigrationTarget::of(queue).begin_arrival_again(next_delivery, context.now);
        });

        self.put_incoming(id, migration, rows);
        if is_open {
            self.publish_target(context, id, 0, rows);
        }
        self.post_arriving(id, migration, rows);
        Ok(())
    }

    /// After the last answer this shard knows its queues, and the directory can check their names.
    pub(super) fn stop_awaiting(&mut self, peer: ShardId, rows: &mut Rows) {
        if self.queues.awaited_shards() == [peer] {
            ToDirectory::Recovered {}.post(rows);
        }
        self.queues.stop_awaiting(peer, rows);
    }

    /// The queue that is arriving from `from`, and which that shard knows as `target`.
    pub(super) fn resolve_target(&self, from: ShardId, target: QueueId) -> Option<QueueId> {
        let usual = self.migrations.incoming.get_key_value(&target);
        let mut candidates = usual.into_iter().chain(&self.migrations.incoming);
        let (id, _) = candidates
            .find(|(id, it)| it.from == from && it.forgotten_id.unwrap_or(**id) == target)?;
        Some(*id)
    }

    /// Checks that a record for an unknown queue can be dropped, because that queue was deleted.
    pub(super) fn check_not_awaited(&self, from: ShardId) -> Result<(), RecordDelayed> {
        if self.queues.awaited_shards().contains(&from) {
            return Err(RecordDelayed::AwaitingReminder);
        }
        Ok(())
    }
}

/// Ids wrap around, so a much lower one is later too.
const fn is_assigned_after(id: QueueId, other: QueueId) -> bool {
    id.0 > other.0 || other.0.abs_diff(id.0) > MAX_ASSIGNED_QUEUE_ID / 2
}

fn post(shard: ShardId, message: MigrationMessage, rows: &mut Rows) {
    let to = Destination { shard, stream: OutboxStream(0) };
    rows.post(to, OutboxRecord::Migration(message).to_bytes());
}
