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
//! The stray must not simply be deleted. Subscriptions and dead-letter policies store the shard of their
//! queue, so it may have got new messages. They go on to the other queue, and so do its old ones, which
//! may then be delivered a second time. The stray leaves a redirect, as any migration does.
//!
//! Half messages and schedules go along too, unless the stray is an old copy of the other queue. That one
//! has got them before, and may have settled or deleted them since.
//!
//! Invariant: the queue that was changed later stays. That time only grows, so the two never swap.

use tercet_machine::{Context, Destination, Layout as _, Rows, ShardId, TimestampMs};

use crate::commands::directory_records::FromDirectory;
use crate::commands::migration::{Claim, MigrationMessage};
use crate::commands::outbox_record::OutboxRecord;
use crate::model::ids::QueueId;
use crate::shard::migrations::IncomingMigration;
use crate::shard::state::QueueMachine;
use crate::transfer::local::outbox_stream;

impl QueueMachine {
    /// Tells `shard` that the queue `id` is here.
    pub(crate) fn post_claim(
        &self,
        now: TimestampMs,
        id: QueueId,
        shard: ShardId,
        rows: &mut Rows,
    ) {
        let Some(queue) = self.live_queue(id) else { return };
        let name = queue.definition.name.clone();
        let to = Destination { shard, stream: outbox_stream(&name) };
        let claim = MigrationMessage::Claim(Claim {
            name,
            modified: queue.definition.modified,
            revision: self.row.last_revision.max(now.0),
            created: queue.definition.created,
        });
        rows.post(to, OutboxRecord::Migration(claim).to_bytes());
    }

    /// Asks for the messages of the sender's queue, if that is the stray.
    ///
    /// Errors: the queue is still arriving from a third shard. The outbox delivers the record again.
    pub(super) fn on_claim(
        &mut self,
        context: &Context,
        from: ShardId,
        Claim { name, modified, revision, created }: Claim,
        rows: &mut Rows,
    ) -> Result<(), String> {
        let Some(id) = self.queue_id(&name).or_else(|| self.incoming_queue_id(&name)) else {
            if let Some(shard) = self.migrated_to(&name).filter(|shard| *shard != from) {
                FromDirectory::Located { name, shard }.post(from, rows);
            }
            return Ok(());
        };
        match self.incoming.get(&id) {
            Some(migration) if migration.from == from => return Ok(()),
            Some(_) => return Err("the queue is still arriving from another shard".to_owned()),
            None => {}
        }
        if self.live_queue(id).is_some_and(|queue| queue.definition.modified < modified) {
            self.post_claim(context.now, id, from, rows);
            return Ok(());
        }
        self.cancel_migration_of(context.now, id, rows);
        let is_merge = self.live_queue(id).is_some_and(|queue| queue.definition.created != created);
        let migration =
            IncomingMigration { is_open: true, is_merge, ..IncomingMigration::new(from, revision) };
        self.change_queue(id, |queue| queue.lanes.begin_arrival());
        self.put_incoming(id, migration, rows);
        self.publish_target(context, id, 0, rows);
        self.post_arriving(id, migration, rows);
        Ok(())
    }
}
