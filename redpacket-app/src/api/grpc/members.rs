//! The membership service for operators: it adds, promotes and removes the members of shards.
//! Each such call changes one shard and must reach that shard's leader. The service can also
//! add the shards of a set, and *drain* a node so that it leads no shards.

use std::collections::BTreeSet;

use redpacket_packets::SetId;
use tercet_machine::ShardId;
use tercet_proto::admin::v1::members_server::Members;
use tercet_proto::admin::v1::{
    AcceptTimeReply, AcceptTimeRequest, AddMemberReply, AddMemberRequest, AddShardReply,
    AddShardRequest, DrainReply, DrainRequest, GiveUpNodesReply, GiveUpNodesRequest,
    PromoteMemberReply, PromoteMemberRequest, RecoverShardReply, RecoverShardRequest,
    ReleaseShardReply, ReleaseShardRequest, RemoveMemberReply, RemoveMemberRequest,
};
use tercet_proto::outcome::{Hint, not_applied, refused, unknown};
use tercet_replica::{AcceptedTime, EmptyShard, MemberChange, MemberError, RaftNode};
use tonic::{Code, Request, Response, Status};

use super::admin::node_number;
use super::audit_log::OperatorCall;
use super::convert::{Reply, app_status};
use super::service::ApiService;
use crate::failure::RequestError;

impl ApiService {
    async fn change_member(
        &self,
        shard: u32,
        node: &str,
        change: impl FnOnce(u64) -> MemberChange,
    ) -> Result<(), Status> {
        let shard = ShardId(shard);
        let change = change(node_id(node)?);
        let replica = self.replica()?;

        let changed = replica.change_member(shard, change).await;
        changed.map_err(|error| to_status(replica, shard, &error))
    }
}

fn to_status(replica: &RaftNode, shard: ShardId, error: &MemberError) -> Status {
    match error {
        MemberError::NotLeader => {
            let leader = replica.leader_address(shard);
            not_applied(&error.to_string(), Hint { leader, ..Hint::default() })
        }
        MemberError::InProgress
        | MemberError::Behind { .. }
        | MemberError::BrokenLink { .. }
        | MemberError::NoMajority { .. }
        | MemberError::UnknownRelease { .. }
        | MemberError::StaleReplica { .. } => not_applied(&error.to_string(), Hint::default()),
        MemberError::Unknown(_) => unknown(&error.to_string(), Hint::default()),
        _ => refusal(&error.to_string()),
    }
}

fn refusal(reason: &str) -> Status {
    refused(
        Code::InvalidArgument,
        tercet_proto::outcome::API_REFUSALS + RequestError::MembershipChangeRefused as u16,
        reason,
    )
}

fn node_id(text: &str) -> Result<u64, Status> {
    node_number(text)
        .filter(|id| *id > 0)
        .ok_or_else(|| refusal("a node is named a1, a2 and so on"))
}

fn node_ids(texts: &[String]) -> Result<BTreeSet<u64>, Status> {
    texts.iter().map(|text| node_id(text)).collect()
}

#[tonic::async_trait]
impl Members for ApiService {
    async fn add_member(&self, request: Request<AddMemberRequest>) -> Reply<AddMemberReply> {
        let AddMemberRequest { shard, node, grpc } = request.get_ref();
        let call = OperatorCall::begin(&request, "AddMember");

        let added = self
            .change_member(*shard, node, |node| MemberChange::Add { node, address: grpc.clone() });
        call.finish(added.await)?;
        Ok(Response::new(AddMemberReply {}))
    }

    async fn promote_member(
        &self,
        request: Request<PromoteMemberRequest>,
    ) -> Reply<PromoteMemberReply> {
        let PromoteMemberRequest { shard, node } = request.get_ref();
        let call = OperatorCall::begin(&request, "PromoteMember");

        let promoted = self.change_member(*shard, node, |node| MemberChange::Promote { node });
        call.finish(promoted.await)?;
        Ok(Response::new(PromoteMemberReply {}))
    }

    async fn remove_member(
        &self,
        request: Request<RemoveMemberRequest>,
    ) -> Reply<RemoveMemberReply> {
        let RemoveMemberRequest { shard, node, keep_as_learner, lost } = request.get_ref();
        let call = OperatorCall::begin(&request, "RemoveMember");

        let removed = self.change_member(*shard, node, |node| {
            MemberChange::removal(node, *keep_as_learner, *lost)
        });
        call.finish(removed.await)?;
        Ok(Response::new(RemoveMemberReply {}))
    }

    async fn add_shard(&self, request: Request<AddShardRequest>) -> Reply<AddShardReply> {
        let AddShardRequest { shard, nodes } = request.get_ref();
        let call = OperatorCall::begin(&request, "AddShard");

        let add = async {
            let members = nodes.iter().map(|node| node_id(node)).collect::<Result<Vec<_>, _>>()?;
            let replica = self.replica()?;
            let shard = ShardId(*shard);
            let added = replica.add_shards(shard, &members).await;
            added.map_err(|error| to_status(replica, shard, &error))
        };

        call.finish(add.await)?;
        Ok(Response::new(AddShardReply {}))
    }

    async fn drain(&self, request: Request<DrainRequest>) -> Reply<DrainReply> {
        let replica = self.replica()?;
        let call = OperatorCall::begin(&request, "Drain");

        let stored = replica.drain(request.get_ref().drained).await.map_err(|error| {
            not_applied(&format!("cannot store the drain setting: {error}"), Hint::default())
        });
        call.finish(stored)?;
        Ok(Response::new(DrainReply {}))
    }

    async fn give_up_nodes(&self, request: Request<GiveUpNodesRequest>) -> Reply<GiveUpNodesReply> {
        let replica = self.replica()?;
        let call = OperatorCall::begin(&request, "GiveUpNodes");

        let given_up = node_ids(&request.get_ref().nodes).and_then(|nodes| {
            replica
                .give_up_nodes(&nodes)
                .map_err(|error| to_status(replica, ShardId::DIRECTORY, &error))
        });
        call.finish(given_up)?;
        Ok(Response::new(GiveUpNodesReply {}))
    }

    async fn recover_shard(
        &self,
        request: Request<RecoverShardRequest>,
    ) -> Reply<RecoverShardReply> {
        let RecoverShardRequest { shard, lost, abandon } = request.get_ref();
        let call = OperatorCall::begin(&request, "RecoverShard");

        let recover = async {
            if *abandon {
                return Err(refusal(
                    "a set holds money, and cannot be abandoned; restore a backup",
                ));
            }

            let replica = self.replica()?;
            let shard = ShardId(*shard);
            let recovered = replica.recover_shard(shard, node_ids(lost)?, EmptyShard::Refuse).await;
            recovered.map_err(|error| to_status(replica, shard, &error))
        };

        call.finish(recover.await)?;
        Ok(Response::new(RecoverShardReply {}))
    }

    /// Activates a shard that is suspended after a restore. The public API calls that a release.
    async fn release_shard(
        &self,
        request: Request<ReleaseShardRequest>,
    ) -> Reply<ReleaseShardReply> {
        let ReleaseShardRequest { shard, dry_run } = *request.get_ref();
        let replica = self.replica()?;

        let waiting = replica.describe_activation(ShardId(shard));
        let waiting = waiting.map_err(|error| not_applied(&error.to_string(), Hint::default()))?;
        let set =
            SetId::of_shard(ShardId(shard)).map(|set| format!("set {set}: ")).unwrap_or_default();
        let waiting = waiting.iter().map(|line| format!("{set}{line}")).collect();

        if !dry_run {
            let call = OperatorCall::begin(&request, "ReleaseShard");
            let result = replica.activate(ShardId(shard)).await;
            call.finish(result.map_err(app_status))?;
        }
        Ok(Response::new(ReleaseShardReply { waiting }))
    }

    async fn accept_time(&self, request: Request<AcceptTimeRequest>) -> Reply<AcceptTimeReply> {
        let replica = self.replica()?;
        let call = OperatorCall::begin(&request, "AcceptTime");

        let accepted = replica.accept_time().await;
        let accepted = accepted.map_err(|error| not_applied(&error.to_string(), Hint::default()));
        let AcceptedTime { former_ms, time_ms } = call.finish(accepted)?;
        Ok(Response::new(AcceptTimeReply { former_ms, time_ms }))
    }
}
