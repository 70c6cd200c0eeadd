//! The calls that start, cancel and report the migration of a queue to another shard. The
//! state machines of the two shards transfer the messages themselves.

use tercet_machine::ShardId;
use tercet_proto::queue::v1::*;
use tercet_queue_core::{self as machine, Command, OutgoingMigration};

use crate::service::error::ServiceResult;
use crate::service::leader::forwarding::{at_leader, in_all_shards};
use crate::service::leader::shard_leader::{ShardLeader, request_id};
use crate::service::state::QueueService;

/// Refuses: `ShardNotFound` if the target shard does not exist.
pub(in crate::service) async fn migrate_queue(
    service: &QueueService,
    call: MigrateQueueRequest,
) -> ServiceResult<MigrateQueueReply> {
    service.router().existing_shard(ShardId(call.shard)).await?;
    at_leader(service, call).await
}

pub(in crate::service) async fn migrate_queue_in(
    leader: ShardLeader<'_>,
    call: MigrateQueueRequest,
) -> ServiceResult<MigrateQueueReply> {
    let shard = leader.shard;
    let request = request_id(call.request, shard.id())?;
    let command = Command::MigrateQueue { name: call.queue, to: ShardId(call.shard) };
    leader.propose_change(request, &command).await?;
    Ok(MigrateQueueReply {})
}

pub(in crate::service) async fn cancel_migration_in(
    leader: ShardLeader<'_>,
    call: CancelMigrationRequest,
) -> ServiceResult<CancelMigrationReply> {
    let shard = leader.shard;
    let request = request_id(call.request, shard.id())?;
    let command = Command::CancelMigration { name: call.queue };
    leader.propose_change(request, &command).await?;
    Ok(CancelMigrationReply {})
}

/// Queries all shards and returns the latest migration of the queue.
pub(in crate::service) async fn get_migration(
    service: &QueueService,
    call: GetMigrationRequest,
) -> ServiceResult<GetMigrationReply> {
    let migrations = in_all_shards(service, &call).await?;
    Ok(migrations.into_iter().max_by_key(|migration| migration.started_ms).unwrap_or_default())
}

/// The last migration out of this shard.
pub(in crate::service) async fn get_migration_in(
    leader: ShardLeader<'_>,
    GetMigrationRequest { queue }: GetMigrationRequest,
) -> ServiceResult<GetMigrationReply> {
    let shard = leader.shard;
    let from = shard.id();
    let progress = shard.read(|view| {
        let migration = view.machine.outgoing_migration(&queue)?;
        Some(progress_reply(from, migration, view.machine.messages_left_to_migrate(&queue)))
    });
    Ok(progress.await?.unwrap_or_default())
}

fn progress_reply(
    from: ShardId,
    migration: &OutgoingMigration,
    messages_left: u64,
) -> GetMigrationReply {
    let phase = match migration.phase {
        machine::MigrationPhase::Requested => MigrationPhase::Requested,
        machine::MigrationPhase::DedupIds => MigrationPhase::Windows,
        machine::MigrationPhase::Leases => MigrationPhase::Leases,
        machine::MigrationPhase::Backlog => MigrationPhase::Backlog,
        machine::MigrationPhase::Done => MigrationPhase::Done,
        machine::MigrationPhase::Rejected(_) => MigrationPhase::Declined,
        machine::MigrationPhase::Cancelled => MigrationPhase::Cancelled,
    };
    let declined = match migration.phase {
        machine::MigrationPhase::Rejected(refusal) => refusal.to_string(),
        _ => String::new(),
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
