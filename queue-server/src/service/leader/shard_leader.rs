//! What an operation can do on the leader of a shard: look up names, and propose commands.

use futures::FutureExt as _;
use tercet_machine::{Machine as _, RequestId, ShardId};
use tercet_proto::queue::v1 as wire;
use tercet_queue_core::{Command, NameKind, QueueId, QueueMachine, Refusal, Reply};
use tercet_replica::{Applied, Commit, PendingReply, RaftGroup};

use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult, ensure_upgraded};
use crate::service::parts::quotas::Proposed;
use crate::service::state::QueueService;

/// This node, as the leader of a shard.
#[derive(Clone, Copy)]
pub(crate) struct ShardLeader<'a> {
    pub(in crate::service) service: &'a QueueService,
    pub(in crate::service) shard: &'a RaftGroup<QueueMachine>,
}

impl ShardLeader<'_> {
    /// Proposes a command to a shard that this node leads. A refusal of the state machine becomes
    /// an error.
    pub(in crate::service) async fn propose(
        self,
        request: RequestId,
        command: &Command,
    ) -> ServiceResult<Applied<Reply>> {
        if command.has_bodies() {
            // Boxed, so that the future of a command without bodies, such as a delete, stays small.
            return self.propose_sealed(request, command.clone()).boxed().await;
        }

        let proposed = self.enqueue(request, command).await?;
        self.wait_for_reply(proposed.reply, command).await
    }

    /// As [`Self::propose`], for a command with bodies.
    async fn propose_sealed(
        self,
        request: RequestId,
        command: Command,
    ) -> ServiceResult<Applied<Reply>> {
        let command = self.seal(command).await?;
        let proposed = self.enqueue(request, &command).await?;
        self.wait_for_reply(proposed.reply, &command).await
    }

    /// Proposes the commands of a batch of calls for one queue. Often there is only one. Calls with
    /// a `request` id are never batched with others. `on_enqueued` runs as soon as the position of
    /// the batch among the proposals is fixed.
    ///
    /// Returns the reply to each command, and their log entry. The last commands may have no reply;
    /// see [`Command::Merged`].
    pub(in crate::service) async fn propose_batch(
        self,
        request: RequestId,
        commands: Vec<Command>,
        on_enqueued: impl FnOnce(&Proposed),
    ) -> ServiceResult<(Vec<Reply>, Commit)> {
        let mut command = match <[Command; 1]>::try_from(commands) {
            Ok([only]) => only,
            Err(commands) => Command::Merged { commands },
        };
        if command.has_bodies() {
            command = self.seal(command).await?;
        }

        let proposed = self.enqueue(request, &command).await?;
        on_enqueued(&proposed);
        let applied = self.shard.wait_for_reply(proposed.reply).await?;

        let replies = match applied.reply {
            Reply::Merged { replies } => replies,
            refusal if matches!(command, Command::Merged { .. }) => return Err(refusal.into()),
            reply => vec![reply],
        };

        for reply in &replies {
            if let Reply::Refused(refusal) = reply {
                self.record_limit(&command, &(*refusal).into());
            }
        }
        Ok((replies, applied.commit))
    }

    /// Encrypts the bodies of a command.
    async fn seal(self, command: Command) -> ServiceResult<Command> {
        check_sizes(&command)?;
        let sealer = self.service.node().data_keys.sealer().await?;
        Ok(command.sealed(|body| sealer.seal(body)))
    }

    /// Checks the feature level and the quotas, and queues the command for the log.
    async fn enqueue(self, request: RequestId, command: &Command) -> ServiceResult<Proposed> {
        let node = self.service.node();
        ensure_upgraded(QueueMachine::required_level(command) <= node.replica().feature_level())?;

        let proposed = node.quotas.propose(self.shard, request, command).await;
        // A limit that refuses a whole batch may still let each of its calls pass.
        if let Err(error) = &proposed
            && !matches!(command, Command::Merged { .. })
        {
            self.record_limit(command, error);
        }
        proposed
    }

    /// Makes the checks that precede the proposal of a command without messages, for a dry run.
    pub(in crate::service) fn check(self, command: &Command) -> ServiceResult<()> {
        let node = self.service.node();
        ensure_upgraded(QueueMachine::required_level(command) <= node.replica().feature_level())?;
        node.quotas.check(self.shard, command)
    }

    async fn wait_for_reply(
        self,
        reply: PendingReply,
        command: &Command,
    ) -> ServiceResult<Applied<Reply>> {
        let applied = check_refusal(self.shard.wait_for_reply(reply).await?);
        applied.inspect_err(|error| self.record_limit(command, error))
    }

    /// Records the error of a command for the log and the health report, if it means that a limit
    /// is reached.
    pub(in crate::service) fn record_limit(self, command: &Command, error: &ServiceError) {
        // Only for a receive does this refusal mean the limit on messages in flight.
        let is_receive =
            matches!(command, Command::Receive { .. } | Command::ReceiveWithKey { .. });
        if !is_receive && error.is_refusal(Refusal::TooManyLeased) {
            return;
        }

        self.service.reached_limits().record(self.shard.id(), error, || {
            let name = self.shard.with_machine(|it| it.subject_of(command).map(str::to_owned));
            name.ok().flatten().unwrap_or_default()
        });
    }

    /// As [`Self::propose`], for commands with an empty reply.
    pub(in crate::service) async fn propose_change(
        self,
        request: RequestId,
        command: &Command,
    ) -> ServiceResult<()> {
        match self.propose(request, command).await?.reply {
            Reply::Done => Ok(()),
            other => Err(other.into()),
        }
    }

    /// Looks up a queue's id in a shard that this node leads, and converts the call's request id to
    /// the state machine's form.
    ///
    /// Refuses: `QueueNotFound`, after a linearizable read.
    pub(in crate::service) async fn resolve_ids(
        self,
        name: &str,
        request: Option<wire::RequestId>,
    ) -> ServiceResult<(QueueId, RequestId)> {
        let request = request_id(request, self.shard.id())?;
        let find = |machine: &QueueMachine| match machine.queue_id(name) {
            // Only this shard has the reply for a retry with a request id, even after a migration.
            None if request != RequestId::NONE => machine.migrated_queue_id(name),
            queue => queue,
        };

        if let Some(queue) = self.shard.with_machine(find)? {
            return Ok((queue, request));
        }

        // A new leader may not have applied the creation of the queue yet.
        let read_again = async {
            match self.shard.read(|view| find(view.machine)).await? {
                Some(queue) => Ok((queue, request)),
                None => Err(self.missing_queue_error(name, request).await),
            }
        };
        read_again.boxed().await
    }

    /// The error for a queue that is not in this shard: it has moved or does not exist.
    pub(in crate::service) async fn missing_queue_error(
        self,
        name: &str,
        request: RequestId,
    ) -> ServiceError {
        let migration = self.shard.with_machine(|machine| {
            (machine.migrated_to(name), machine.incoming_queue_id(name).is_some())
        });
        match migration {
            Err(error) => return error.into(),
            Ok((Some(to), _)) => return ServiceError::Migrated { shard: Some(to.0) },
            Ok((None, true)) => return ServiceError::Migrated { shard: None },
            Ok((None, false)) => {}
        }

        match self.service.router().resolve_fresh(NameKind::Queue, name).await {
            Ok(route) if route.shard.id() == self.shard.id() => {
                ServiceRefusal::QueueNotFound.into()
            }
            Ok(route) => moved_to(route.shard.id(), request != RequestId::NONE),
            Err(error) => error,
        }
    }
}

/// As [`Command::check_sizes`]. If one message of a batch is at fault, the refusal names it.
pub(in crate::service) fn check_sizes(command: &Command) -> ServiceResult<()> {
    let Err(refusal) = command.check_sizes() else { return Ok(()) };

    let error = ServiceError::from(refusal);
    match command.find_refused_message(refusal) {
        Some((index, count)) => Err(error.for_message(index, count)),
        None => Err(error),
    }
}

/// Converts a request id to the state machine's form. Fails if the id belongs to another shard.
pub(in crate::service) fn request_id(
    request: Option<wire::RequestId>,
    shard: ShardId,
) -> ServiceResult<RequestId> {
    let Some(wire::RequestId { shard: own_shard, session, sequence, owner, digest }) = request
    else {
        return Ok(RequestId::NONE);
    };
    if session == 0 {
        return Ok(RequestId::NONE);
    }
    if own_shard != shard.0 {
        return Err(ServiceError::other_shard(shard.0));
    }

    Ok(RequestId { session, sequence, owner, digest })
}

/// Turns a refusal by the state machine into an error.
pub(in crate::service) fn check_refusal(applied: Applied<Reply>) -> ServiceResult<Applied<Reply>> {
    match applied.reply {
        Reply::Refused(refusal) => Err(refusal.into()),
        _ => Ok(applied),
    }
}

/// The error for a call that belongs in `shard`. A call with a request id needs a new id there.
pub(super) fn moved_to(shard: ShardId, has_request_id: bool) -> ServiceError {
    if has_request_id {
        ServiceError::other_shard(shard.0)
    } else {
        ServiceError::Migrated { shard: Some(shard.0) }
    }
}
