//! The operators' calls about nodes and shards. They report status, transfer leadership and
//! change the members of a shard.
//!
//! An outbox backlog consists of the records that one shard has yet to deliver to another.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tercet_admin::health::Unreachable;
use tercet_admin::placement::Placement;
use tercet_machine::ShardId;
use tercet_proto::admin::v1::*;
use tercet_proto::outcome::Hint;
use tercet_proto::queue::v1::{OpenSessionReply, OpenSessionRequest};
use tercet_queue_core::QueueMachine;
use tercet_queue_core::limits::MAX_QUEUE_SHARDS;
use tercet_queue_directory::{DirectoryMachine, Permission};
use tercet_replica::{
    AcceptedTime, EmptyShard, Leader, MemberChange, MemberError, RaftGroup, ShardError,
};
use tokio::time::timeout;

use crate::node::DownNode;
use crate::service::Caller;
use crate::service::access::permissions::ALL;
use crate::service::cluster::overview;
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::leader::forwarding::{LEADER_TIMEOUT, at_leader_of, in_shard};
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::parts::peer_calls::{NODE_STATUS, call_node};
use crate::service::state::QueueService;

/// Where the replicas are, according to the nodes that respond.
#[derive(Default)]
pub(crate) struct ClusterPlacement {
    pub(crate) responding: BTreeSet<u64>,
    pub(crate) directory: Placement,
    pub(crate) queues: Placement,
}

/// Fails until all shards are open. A status with only some of them would make the cluster look
/// healthy, and a backup look complete.
pub(in crate::service) fn status(service: &QueueService) -> ServiceResult<StatusReply> {
    let node = service.node();
    if node.replicas().is_none() {
        return Err(ServiceError::not_applied("the node is still opening its shards"));
    }

    let identity = &node.tls_listeners().identity;
    let is_full = node.directory().map(|shard| shard.with_machine(DirectoryMachine::is_full));

    Ok(StatusReply {
        pending_replacements: node.replacement_status().iter().map(pending_replacement).collect(),
        public_addresses: node.address_probes.results(),
        issuer_warnings: node.issuer_warnings.read().clone(),
        reached_limits: service.reached_limits().list(),
        directory_full: is_full == Some(Ok(true)),
        backup: node.backup_scheduler.get().map(tercet_backup::Scheduler::status),
        backup_keys: node.backup_keys.fingerprints(),
        cluster_keys: node.data_keys.cluster_keys().fingerprints(),
        ..tercet_monitoring::node_status(
            node.replica(),
            identity,
            |node| node.to_string(),
            shard_kind,
        )
    })
}

fn pending_replacement(down: &DownNode) -> PendingReplacement {
    let text = format!(
        "node {} has been down for at least {} s and is replaced after {} s",
        down.node,
        down.downtime.as_secs(),
        down.replace_after.as_secs()
    );
    PendingReplacement { node: down.node.to_string(), text }
}

const fn shard_kind(shard: ShardId) -> ShardKind {
    match shard {
        ShardId::DIRECTORY => ShardKind::Directory,
        _ => ShardKind::Queue,
    }
}

/// The status of every node of the cluster, or why there is none.
pub(crate) async fn statuses(
    service: &QueueService,
    time_limit: Duration,
) -> Vec<(Leader, Result<StatusReply, Unreachable>)> {
    let calls = service.node().replica().nodes().into_iter().map(|(node, address)| async move {
        let peer = Leader { node, address };
        let status = status_of(service, &peer, time_limit).await.map_err(|error| {
            tracing::debug!(node, %error, "a node does not report its status");
            Unreachable
        });
        (peer, status)
    });
    join_all(calls).await
}

/// Asks every node for its replicas.
pub(crate) async fn cluster_placement(
    service: &QueueService,
    time_limit: Duration,
) -> ClusterPlacement {
    let mut responding = BTreeSet::new();
    let mut replies = Vec::new();
    for (peer, status) in statuses(service, time_limit).await {
        if let Ok(status) = status {
            responding.insert(peer.node);
            replies.push(status);
        }
    }

    ClusterPlacement {
        responding,
        directory: Placement::of_directory(&replies),
        queues: Placement::from_statuses(&replies),
    }
}

pub(in crate::service) async fn transfer_leader(
    service: &QueueService,
    call: TransferLeaderRequest,
) -> ServiceResult<TransferLeaderReply> {
    let to = if call.to.is_empty() { None } else { Some(parse_node_id(&call.to)?) };
    let shard = ShardId(call.shard);

    let replica = service.node().replica();
    replica.transfer_leader(shard, to).await.map_err(ServiceError::not_applied)?;

    let status = replica.status().into_iter().find(|status| status.shard == shard);
    let leader = status.and_then(|status| status.leader);
    Ok(TransferLeaderReply { leader: leader.map_or_else(String::new, |id| id.to_string()) })
}

pub(in crate::service) async fn state_hash(
    service: &QueueService,
    call: StateHashRequest,
) -> ServiceResult<StateHashReply> {
    let mut shards = call.shards;
    if shards.is_empty() {
        let local_shards = service.node().replica().status().into_iter();
        let local_shards = local_shards.filter(|status| !status.is_non_member);
        shards = local_shards.map(|status| status.shard.0).collect();
    }

    // Hashing reads every row, which would delay other calls on this thread.
    let node = Arc::clone(service.node());
    let hashes = tercet_runtime::run_blocking(move || -> Result<Vec<ShardHash>, ShardError> {
        let mut hashes = Vec::with_capacity(shards.len());
        for shard in shards {
            let (index, hash) = node.replica().state_hash(ShardId(shard))?;
            hashes.push(ShardHash { shard, index, hash });
        }
        Ok(hashes)
    });

    let hashes = hashes.await.map_err(ServiceError::unknown)?;
    let hashes = hashes.map_err(|error| match error {
        ShardError::NotOpen(_) | ShardError::NonMember => {
            ServiceRefusal::ShardNotFound.because(error)
        }
        _ => ServiceError::not_applied(error),
    })?;
    Ok(StateHashReply { hashes })
}

/// The outbox backlogs, from this node's replicas.
pub(in crate::service) async fn outbox_status(
    service: &QueueService,
    _: OutboxStatusRequest,
) -> ServiceResult<OutboxStatusReply> {
    let shards = service.node().shards();
    Ok(OutboxStatusReply { pairs: shards.iter().flat_map(outbox_backlogs).collect() })
}

pub(in crate::service) async fn outbox_status_in(
    leader: ShardLeader<'_>,
    _: OutboxStatusRequest,
) -> ServiceResult<OutboxStatusReply> {
    let shard = leader.shard;
    Ok(OutboxStatusReply { pairs: outbox_backlogs(shard) })
}

/// The queues, from this node's replicas.
pub(in crate::service) async fn queue_overview(
    service: &QueueService,
    _: QueuesRequest,
) -> ServiceResult<QueuesReply> {
    let node = service.node();
    let mut queues: Vec<_> = node
        .shards()
        .iter()
        .flat_map(|shard| overview::queues(node, shard).unwrap_or_default())
        .collect();
    queues.sort_by(|a, b| a.queue.cmp(&b.queue));
    Ok(QueuesReply { queues })
}

pub(in crate::service) async fn queue_overview_in(
    leader: ShardLeader<'_>,
    _: QueuesRequest,
) -> ServiceResult<QueuesReply> {
    let ShardLeader { service, shard } = leader;
    Ok(QueuesReply { queues: overview::queues(service.node(), shard)? })
}

/// The queues and the outbox backlogs of some shards.
pub(crate) struct Overview {
    pub(crate) queues: Vec<QueueOverview>,
    pub(crate) backlogs: Vec<OutboxBacklog>,
    /// False if a shard could not be read, so that entries may be missing.
    pub(crate) is_complete: bool,
}

/// All queues and outbox backlogs, from the leader of each shard. If a leader does not respond
/// in time, this node's replica is used.
pub(crate) async fn overview(service: &QueueService, time_limit: Duration) -> Overview {
    let shards = service.node().shard_ids();
    // A node that is starting knows no shards yet.
    let is_complete = !shards.is_empty();
    let reads = shards.into_iter().map(|id| shard_overview(service, id, time_limit));

    let mut all = Overview { queues: Vec::new(), backlogs: Vec::new(), is_complete };
    for shard in join_all(reads).await {
        all.queues.extend(shard.queues);
        all.backlogs.extend(shard.backlogs);
        all.is_complete &= shard.is_complete;
    }
    all
}

async fn shard_overview(service: &QueueService, id: ShardId, time_limit: Duration) -> Overview {
    let queues = timeout(time_limit, at_leader_of(service, id, &QueuesRequest {})).await;
    let backlogs = timeout(time_limit, at_leader_of(service, id, &OutboxStatusRequest {})).await;

    let replica = service.node().shard(id);
    let queues = match (queues, &replica) {
        (Ok(Ok(reply)), _) => Some(reply.queues),
        (_, Some(replica)) => overview::queues(service.node(), replica).ok(),
        (_, None) => None,
    };
    let backlogs = match (backlogs, &replica) {
        (Ok(Ok(reply)), _) => Some(reply.pairs),
        (_, Some(replica)) => Some(outbox_backlogs(replica)),
        (_, None) => None,
    };

    Overview {
        is_complete: queues.is_some() && backlogs.is_some(),
        queues: queues.unwrap_or_default(),
        backlogs: backlogs.unwrap_or_default(),
    }
}

pub(in crate::service) async fn add_member(
    service: &QueueService,
    call: AddMemberRequest,
) -> ServiceResult<AddMemberReply> {
    let change = MemberChange::Add { node: parse_node_id(&call.node)?, address: call.grpc };
    change_member_locally(service, call.shard, change).await?;
    Ok(AddMemberReply {})
}

pub(in crate::service) async fn add_member_in(
    leader: ShardLeader<'_>,
    call: AddMemberRequest,
) -> ServiceResult<AddMemberReply> {
    add_member(leader.service, call).await
}

pub(in crate::service) async fn promote_member(
    service: &QueueService,
    call: PromoteMemberRequest,
) -> ServiceResult<PromoteMemberReply> {
    let change = MemberChange::Promote { node: parse_node_id(&call.node)? };
    change_member_locally(service, call.shard, change).await?;
    Ok(PromoteMemberReply {})
}

pub(in crate::service) async fn promote_member_in(
    leader: ShardLeader<'_>,
    call: PromoteMemberRequest,
) -> ServiceResult<PromoteMemberReply> {
    promote_member(leader.service, call).await
}

pub(in crate::service) async fn remove_member(
    service: &QueueService,
    call: RemoveMemberRequest,
) -> ServiceResult<RemoveMemberReply> {
    let change = MemberChange::removal(parse_node_id(&call.node)?, call.keep_as_learner, call.lost);
    change_member_locally(service, call.shard, change).await?;
    Ok(RemoveMemberReply {})
}

pub(in crate::service) async fn remove_member_in(
    leader: ShardLeader<'_>,
    call: RemoveMemberRequest,
) -> ServiceResult<RemoveMemberReply> {
    remove_member(leader.service, call).await
}

/// Changes the members of a shard that this node leads. Errors: `NotLeader`.
async fn change_member_locally(
    service: &QueueService,
    shard: u32,
    change: MemberChange,
) -> ServiceResult<()> {
    let shard = ShardId(shard);
    let changed = service.node().replica().change_member(shard, change).await;
    changed.map_err(|error| member_error(service, shard, &error))
}

/// Changes the members of a shard. A change of a queue shard is forwarded to its leader.
/// Changes of the directory are not forwarded, so this node must be the leader.
pub(crate) async fn change_member(
    service: &QueueService,
    shard: ShardId,
    change: MemberChange,
) -> ServiceResult<()> {
    let id = shard.0;
    if shard == ShardId::DIRECTORY {
        return change_member_locally(service, id, change).await;
    }

    match change {
        MemberChange::Add { node, address } => {
            let call = AddMemberRequest { shard: id, node: node.to_string(), grpc: address };
            in_shard(service, shard, &call).await.map(drop)
        }
        MemberChange::Promote { node } => {
            let call = PromoteMemberRequest { shard: id, node: node.to_string() };
            in_shard(service, shard, &call).await.map(drop)
        }
        MemberChange::Remove { node }
        | MemberChange::RemoveLost { node }
        | MemberChange::Demote { node } => {
            let lost = matches!(change, MemberChange::RemoveLost { .. });
            let keep_as_learner = matches!(change, MemberChange::Demote { .. });
            let call =
                RemoveMemberRequest { shard: id, node: node.to_string(), keep_as_learner, lost };
            in_shard(service, shard, &call).await.map(drop)
        }
    }
}

pub(in crate::service) async fn add_shard(
    service: &QueueService,
    call: AddShardRequest,
) -> ServiceResult<AddShardReply> {
    let shard = ShardId(call.shard);
    let members = call.nodes.iter().map(|node| parse_node_id(node));
    let members = members.collect::<Result<Vec<_>, _>>()?;
    if shard.0 > MAX_QUEUE_SHARDS {
        let text = format!("a cluster has at most {MAX_QUEUE_SHARDS} shards");
        return Err(ServiceRefusal::MembershipChangeRefused.because(text));
    }

    let added = service.node().replica().add_shards(shard, &members).await;
    added.map_err(|error| member_error(service, shard, &error))?;
    Ok(AddShardReply {})
}

pub(in crate::service) async fn drain(
    service: &QueueService,
    call: DrainRequest,
) -> ServiceResult<DrainReply> {
    service.node().replica().drain(call.drained).await.map_err(ServiceError::not_applied)?;
    Ok(DrainReply {})
}

pub(in crate::service) async fn accept_time(
    service: &QueueService,
) -> ServiceResult<AcceptTimeReply> {
    let accepted = service.node().replica().accept_time().await;
    let AcceptedTime { former_ms, time_ms } = accepted.map_err(ServiceError::not_applied)?;
    Ok(AcceptTimeReply { former_ms, time_ms })
}

pub(in crate::service) async fn give_up_nodes(
    service: &QueueService,
    call: GiveUpNodesRequest,
) -> ServiceResult<GiveUpNodesReply> {
    let given_up = service.node().replica().give_up_nodes(&parse_node_ids(&call.nodes)?);
    given_up.map_err(|error| member_error(service, ShardId::DIRECTORY, &error))?;
    Ok(GiveUpNodesReply {})
}

pub(in crate::service) async fn recover_shard(
    service: &QueueService,
    call: RecoverShardRequest,
) -> ServiceResult<RecoverShardReply> {
    let shard = ShardId(call.shard);
    let lost = parse_node_ids(&call.lost)?;
    let if_empty = if call.abandon { EmptyShard::Abandon } else { EmptyShard::Refuse };

    let recovered = service.node().replica().recover_shard(shard, lost, if_empty).await;
    recovered.map_err(|error| member_error(service, shard, &error))?;
    Ok(RecoverShardReply {})
}

/// Activates a shard that is suspended after a restore, and reports the work that has become due
/// meanwhile. The public name of this is `ReleaseShard`.
pub(in crate::service) async fn activate_shard(
    service: &QueueService,
    call: ReleaseShardRequest,
) -> ServiceResult<ReleaseShardReply> {
    let shard = ShardId(call.shard);
    let node = Arc::clone(service.node());
    let waiting = tercet_runtime::run_blocking(move || node.replica().describe_activation(shard));
    let waiting = waiting.await.map_err(ServiceError::not_applied)?;
    let waiting = waiting.map_err(ServiceError::not_applied)?;

    if !call.dry_run {
        service.node().replica().activate(shard).await?;
    }
    Ok(ReleaseShardReply { waiting })
}

fn parse_node_ids(texts: &[String]) -> ServiceResult<BTreeSet<u64>> {
    texts.iter().map(|text| parse_node_id(text)).collect()
}

fn member_error(service: &QueueService, shard: ShardId, error: &MemberError) -> ServiceError {
    match error {
        MemberError::NotLeader => {
            ServiceError::NotLeader { leader: service.node().replica().leader_address(shard) }
        }
        MemberError::InProgress
        | MemberError::Behind { .. }
        | MemberError::BrokenLink { .. }
        | MemberError::NoMajority { .. }
        | MemberError::UnknownRelease { .. }
        | MemberError::StaleReplica { .. } => {
            ServiceError::NotApplied { text: error.to_string(), hint: Hint::default() }
        }
        MemberError::Unknown(_) => ServiceError::unknown(error),
        _ => ServiceRefusal::MembershipChangeRefused.because(error),
    }
}

fn parse_node_id(text: &str) -> ServiceResult<u64> {
    match text.parse() {
        Ok(id) if id > 0 => Ok(id),
        _ => {
            let reason = format!("invalid node id {text:?}: expected a number from 1");
            Err(ServiceRefusal::MembershipChangeRefused.because(reason))
        }
    }
}

fn outbox_backlogs(shard: &RaftGroup<QueueMachine>) -> Vec<OutboxBacklog> {
    let source = shard.id().0;
    let backlogs = shard.outbox_backlog().into_iter().map(|backlog| OutboxBacklog {
        source,
        target: backlog.status.target.shard.0,
        stream: backlog.status.target.stream.0.into(),
        waiting: backlog.status.waiting,
        first: backlog.status.first,
        refused: backlog.refused.unwrap_or_default(),
    });
    backlogs.collect()
}

/// The status as `caller` may see it. Any key pair may read the status, but the names of queues,
/// topics and backup targets are shown only to those that may read everything.
pub(in crate::service) fn status_for(
    service: &QueueService,
    caller: &Caller,
) -> ServiceResult<StatusReply> {
    let mut reply = status(service)?;
    if caller.may(Permission::Read, ALL) {
        return Ok(reply);
    }

    reply.issuer_warnings.clear();
    if let Some(backup) = &mut reply.backup {
        backup.target.clear();
        // The reasons name the target.
        for error in [&mut backup.error, &mut backup.expiry_error] {
            if !error.is_empty() {
                "the reason is shown to key pairs that may read *".clone_into(error);
            }
        }
    }
    for limit in &mut reply.reached_limits {
        limit.names.clear();
    }
    Ok(reply)
}

/// Opens a session for the caller in a shard. The shard uses the session to recognise
/// retried requests.
///
/// Errors: `NotLeader`.
pub(in crate::service) async fn open_session(
    service: &QueueService,
    OpenSessionRequest { shard }: OpenSessionRequest,
    caller: &Caller,
) -> ServiceResult<OpenSessionReply> {
    let id = ShardId(shard);
    if id != ShardId::DIRECTORY {
        service.router().existing_shard(id).await?;
    }

    let opened = service.node().replica().open_session(id, caller.session_owner(), LEADER_TIMEOUT);
    Ok(OpenSessionReply { session: opened.await?, shard })
}

/// Fetches the status of another node. Fails if that node does not respond in time.
pub(crate) async fn status_of(
    service: &QueueService,
    node: &Leader,
    time_limit: Duration,
) -> ServiceResult<StatusReply> {
    call_node(service.node().replica(), node, NODE_STATUS, &(), time_limit).await
}
