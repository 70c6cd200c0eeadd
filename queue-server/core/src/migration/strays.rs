//! Merges two queues with one name. A recovery can leave two: a shard forgets that its queue has
//! migrated or was deleted, or the directory forgets a name, which is then created again.
//!
//! ```text
//!  shard with the stray             directory               shard of the name
//!   reports its names ── Exists ──> it is elsewhere
//!        ┌───────────── Located ────────┘
//!        └───────────── Claim ────────────────────────────> its queue is newer
//!   migrates the stray <──────────────────────── Arriving ──────┘
//! ```
//! The stray must not simply be deleted. Subscriptions and dead-letter policies store the shard of
//! their queue, so it may have got new messages. They go on to the other queue, and so do its old
//! ones, which may then be delivered a second time. The stray leaves a redirect, as any migration
//! does.
//!
//! Half messages and schedules go along too, unless the stray is an old copy of the other queue.
//! That one has got them before, and may have settled or deleted them since.
//!
//! Invariant: the queue that was changed later stays. That time only grows, so the two never swap.

use tercet_machine::{Context, Destination, Layout as _, Rows, ShardId, TimestampMs};

use crate::commands::directory_records::FromDirectory;
use crate::commands::migration::{Claim, MigrationMessage};
use crate::commands::outbox_record::OutboxRecord;
use crate::migration::error::RecordDelayed;
use crate::migration::phases::IncomingMigration;
use crate::migration::state::Migrator;
use crate::model::ids::QueueId;
use crate::queue::migration::MigrationTarget;
use crate::shard::outbox::outbox_stream;

impl Migrator<'_> {
    /// Tells `shard` that the queue `id` is here.
    pub(crate) fn post_claim(
        &self,
        now: TimestampMs,
        id: QueueId,
        shard: ShardId,
        rows: &mut Rows,
    ) {
        let Some(queue) = self.queues.live(id) else { return };
        let name = queue.name().to_owned();
        let to = Destination { shard, stream: outbox_stream(&name) };

        let claim = MigrationMessage::Claim(Claim {
            name,
            modified: queue.definition().modified,
            revision: self.queues.current_revision(now),
            created: queue.definition().created,
        });
        rows.post(to, OutboxRecord::Migration(claim).to_bytes());
    }

    /// Asks for the messages of the sender's queue, if that is the stray.
    ///
    /// Errors: the queue is still arriving from a third shard. The outbox delivers the record
    /// again.
    pub(super) fn on_claim(
        &mut self,
        context: &Context,
        from: ShardId,
        Claim { name, modified, revision, created }: Claim,
        rows: &mut Rows,
    ) -> Result<(), RecordDelayed> {
        let Some(id) = self.migrations.named_or_incoming(self.queues, &name) else {
            if let Some(redirect) = self.migrations.redirect(&name)
                && redirect.to != from
            {
                FromDirectory::Located { name, shard: redirect.to }.post(from, rows);
            }
            return Ok(());
        };

        match self.migrations.incoming.get(&id) {
            Some(migration) if migration.from == from => return Ok(()),
            Some(_) => return Err(RecordDelayed::StillArriving),
            None => {}
        }

        // The queue here is the older one, so it is the stray.
        if self.queues.live(id).is_some_and(|queue| queue.definition().modified < modified) {
            self.post_claim(context.now, id, from, rows);
            return Ok(());
        }

        self.cancel_if_running(context.now, id, rows);
        let is_merge =
            self.queues.live(id).is_some_and(|queue| queue.definition().created != created);
        let migration =
            IncomingMigration { is_open: true, is_merge, ..IncomingMigration::new(from, revision) };
        self.queues.change(id, |queue| MigrationTarget::of(queue).begin_arrival());
        self.put_incoming(id, migration, rows);
        self.publish_target(context, id, 0, rows);
        self.post_arriving(id, migration, rows);
        Ok(())
    }
}
