//! Migrations of queues between groups. The state machines of the groups transfer the messages.

use machine::GroupId;
use proto::queue::v1::*;
use queue_core::{Command, OutgoingMigration, QueueMachine, stored_name};
use replica::Group;

use super::QueueService;
use super::error::ServiceResult;
use super::forwarding::{propose_change, request_id};

impl QueueService {
    /// Refuses: `GroupNotFound`.
    pub(super) async fn move_queue(&self, call: MoveQueueRequest) -> ServiceResult<MoveQueueReply> {
        self.router().group(GroupId(call.group))?;
        self.at_leader(call).await
    }

    pub(super) async fn move_queue_in(
        &self,
        group: &Group<QueueMachine>,
        call: MoveQueueRequest,
    ) -> ServiceResult<MoveQueueReply> {
        let request = request_id(call.request, group.id())?;
        let (name, to) = (stored_name(&call.queue).to_owned(), GroupId(call.group));
        propose_change(group, request, &Command::MigrateQueue { name, to }).await?;
        Ok(MoveQueueReply {})
    }

    pub(super) async fn cancel_move_in(
        &self,
        group: &Group<QueueMachine>,
        call: CancelMoveRequest,
    ) -> ServiceResult<CancelMoveReply> {
        let request = request_id(call.request, group.id())?;
        let command = Command::CancelMigration { name: stored_name(&call.queue).to_owned() };
        propose_change(group, request, &command).await?;
        Ok(CancelMoveReply {})
    }

    /// The latest move of a queue, from all groups.
    pub(super) async fn get_move(&self, call: GetMoveRequest) -> ServiceResult<GetMoveReply> {
        let moves = self.in_all_groups(&call).await?;
        Ok(moves.into_iter().max_by_key(|one| one.started_ms).unwrap_or_default())
    }

    /// The last move out of this group.
    pub(super) async fn get_move_in(
        &self,
        group: &Group<QueueMachine>,
        GetMoveRequest { queue }: GetMoveRequest,
    ) -> ServiceResult<GetMoveReply> {
        let from = group.id();
        let found = group.read(|view| {
            let migration = view.machine.outgoing_migration(&queue)?;
            Some(progress_reply(from, migration, view.machine.messages_left_to_migrate(&queue)))
        });
        Ok(found.await?.unwrap_or_default())
    }
}

fn progress_reply(from: GroupId, migration: &OutgoingMigration, left: u64) -> GetMoveReply {
    let (phase, declined) = match migration.phase {
        queue_core::MigrationPhase::Requested => (MovePhase::Requested, String::new()),
        queue_core::MigrationPhase::DedupIds => (MovePhase::Windows, String::new()),
        queue_core::MigrationPhase::Leases => (MovePhase::Leases, String::new()),
        queue_core::MigrationPhase::Backlog => (MovePhase::Backlog, String::new()),
        queue_core::MigrationPhase::Done => (MovePhase::Done, String::new()),
        queue_core::MigrationPhase::Rejected(refusal) => (MovePhase::Declined, refusal.to_string()),
        queue_core::MigrationPhase::Cancelled => (MovePhase::Cancelled, String::new()),
    };
    GetMoveReply {
        phase: phase.into(),
        from: from.0,
        to: migration.to.0,
        shipped: migration.sent_messages,
        left,
        started_ms: migration.started.0,
        changed_ms: migration.changed.0,
        declined,
    }
}
