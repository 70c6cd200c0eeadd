//! The calls that start, cancel and report the migration of a queue to another shard. The
//! state machines of the two shards transfer the messages themselves. A method with the suffix
//! `_in` runs on the leader of one shard (see `forwarding.rs`).

use tercet_machine::ShardId;
use tercet_proto::queue::v1::*;
use tercet_queue_core::{Command, OutgoingMigration, QueueMachine};
use tercet_replica::RaftGroup;

use crate::service::QueueService;
use crate::service::calls::forwarding::request_id;
use crate::service::error::ServiceResult;

impl QueueService {
    /// Refuses: `ShardNotFound` if the target shard does not exist.
    pub(in crate::service) async fn migrate_queue(
        &self,
        call: MigrateQueueRequest,
    ) -> ServiceResult<MigrateQueueReply> {
        self.router().existing_shard(ShardId(call.shard)).await?;
        self.at_leader(call).await
    }

    pub(in crate::service) async fn migrate_queue_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: MigrateQueueRequest,
    ) -> ServiceResult<MigrateQueueReply> {
        let request = request_id(call.request, shard.id())?;
        let command = Command::MigrateQueue { name: call.queue, to: ShardId(call.shard) };
        self.propose_change(shard, request, &command).await?;
        Ok(MigrateQueueReply {})
    }

    pub(in crate::service) async fn cancel_migration_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: CancelMigrationRequest,
    ) -> ServiceResult<CancelMigrationReply> {
        let request = request_id(call.request, shard.id())?;
        let command = Command::CancelMigration { name: call.queue };
        self.propose_change(shard, request, &command).await?;
        Ok(CancelMigrationReply {})
    }

    /// Queries all shards and returns the latest migration of the queue.
    pub(in crate::service) async fn get_migration(
        &self,
        call: GetMigrationRequest,
    ) -> ServiceResult<GetMigrationReply> {
        let migrations = self.in_all_shards(&call).await?;
        Ok(migrations.into_iter().max_by_key(|migration| migration.started_ms).unwrap_or_default())
    }

    /// The last migration out of this shard.
    pub(in crate::service) async fn get_migration_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        GetMigrationRequest { queue }: GetMigrationRequest,
    ) -> ServiceResult<GetMigrationReply> {
        let from = shard.id();
        let progress = shard.read(|view| {
            let migration = view.machine.outgoing_migration(&queue)?;
            Some(progress_reply(from, migration, view.machine.messages_left_to_migrate(&queue)))
        });
        Ok(progress.await?.unwrap_or_default())
    }
}

fn progress_reply(
    from: ShardId,
    migration: &OutgoingMigration,
    messages_left: u64,
) -> GetMigrationReply {
    let (phase, declined) = match migration.phase {
        tercet_queue_core::MigrationPhase::Requested => (MigrationPhase::Requested, String::new()),
        tercet_queue_core::MigrationPhase::DedupIds => (MigrationPhase::Windows, String::new()),
        tercet_queue_core::MigrationPhase::Leases => (MigrationPhase::Leases, String::new()),
        tercet_queue_core::MigrationPhase::Backlog => (MigrationPhase::Backlog, String::new()),
        tercet_queue_core::MigrationPhase::Done => (MigrationPhase::Done, String::new()),
        tercet_queue_core::MigrationPhase::Rejected(refusal) => {
            (MigrationPhase::Declined, refusal.to_string())
        }
        tercet_queue_core::MigrationPhase::Cancelled => (MigrationPhase::Cancelled, String::new()),
    };
    GetMigrationReply {
        phase: phase.into(),
        from: from.0,
        to: migration.to.0,
        shipped: migration.sent_messages,
        left: messages_left,
        started_ms: migration.started.0,
        changed_ms: migration.changed.0,
        declined,
    }
}
