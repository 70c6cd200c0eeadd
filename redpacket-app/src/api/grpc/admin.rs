//! The gRPC service `Admin`, with which operators read a node's status, transfer leadership and
//! compare replicas.

use std::time::Duration;

use tercet_machine::GroupId;
use tercet_proto::admin::v1::admin_server::Admin;
use tercet_proto::admin::v1::{
    GroupHash, OutboxBacklog, OutboxStatusReply, OutboxStatusRequest, QueuesReply, QueuesRequest,
    StateHashReply, StateHashRequest, StatusReply, StatusRequest, TransferLeaderReply,
    TransferLeaderRequest,
};
use tercet_proto::outcome::{Hint, not_applied, refused, unknown};
use tercet_replica::GroupError;
use tokio::time::{Instant, sleep};
use tonic::{Code, Request, Response, Status};

use super::service::ApiService;
use crate::api::health::{self, node_name};
use crate::app::App;
use crate::failure::RequestError;

/// Longest wait for a new leader.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

#[tonic::async_trait]
impl Admin for ApiService {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusReply>, Status> {
        let app = self.app()?;
        Ok(Response::new(health::status(&app.replica, &app.tls.identity)))
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> Result<Response<TransferLeaderReply>, Status> {
        let app = self.app()?;
        let TransferLeaderRequest { group, to } = request.into_inner();
        let to = if to.is_empty() { None } else { Some(node_number(&to).ok_or_else(bad_node)?) };
        let group = GroupId(group);
        let transferred = app.replica.transfer_leader(group, to).await;
        transferred.map_err(|error| not_applied(&error.to_string(), Hint::default()))?;
        let leader = wait_for_new_leader(app, group).await?;
        Ok(Response::new(TransferLeaderReply { leader: node_name(leader) }))
    }

    async fn state_hash(
        &self,
        request: Request<StateHashRequest>,
    ) -> Result<Response<StateHashReply>, Status> {
        let app = self.app()?;
        let mut groups: Vec<GroupId> =
            request.into_inner().groups.into_iter().map(GroupId).collect();
        if groups.is_empty() {
            groups = app.replica.status().iter().map(|status| status.group).collect();
        }
        let replica = std::sync::Arc::clone(&app.replica);
        let hashes = tokio::task::spawn_blocking(move || {
            let hash = |group: GroupId| {
                replica.state_hash(group).map(|(index, hash)| GroupHash {
                    group: group.0,
                    index,
                    hash,
                })
            };
            groups.into_iter().map(hash).collect::<Result<Vec<_>, GroupError>>()
        });
        let hashes = hashes.await.unwrap_or_else(|error| Err(error.into()));
        let hashes = hashes.map_err(|error| not_applied(&error.to_string(), Hint::default()))?;
        Ok(Response::new(StateHashReply { hashes }))
    }

    async fn outbox_status(
        &self,
        _: Request<OutboxStatusRequest>,
    ) -> Result<Response<OutboxStatusReply>, Status> {
        let app = self.app()?;
        let ledger = app
            .shards
            .ledger_shards()
            .map(|shard| (shard.group.id(), shard.group.outbox_backlog()));
        let packets = app
            .shards
            .packet_shards()
            .map(|shard| (shard.group.id(), shard.group.outbox_backlog()));
        let pairs = ledger.chain(packets).flat_map(|(source, targets)| {
            targets.into_iter().map(move |backlog| OutboxBacklog {
                source: source.0,
                target: backlog.status.target.group.0,
                stream: backlog.status.target.stream.0.into(),
                waiting: backlog.status.waiting,
                first: backlog.status.first,
                refused: backlog.refused.unwrap_or_default(),
            })
        });
        Ok(Response::new(OutboxStatusReply { pairs: pairs.collect() }))
    }

    async fn queues(&self, _: Request<QueuesRequest>) -> Result<Response<QueuesReply>, Status> {
        Err(Status::unimplemented("only queue servers have queues"))
    }
}

/// Waits until another node leads `group`.
async fn wait_for_new_leader(app: &App, group: GroupId) -> Result<u64, Status> {
    let deadline = Instant::now() + LEADER_TRANSFER_TIMEOUT;
    loop {
        let status = app.replica.status().into_iter().find(|status| status.group == group);
        match status.and_then(|status| status.leader) {
            Some(leader) if leader != app.replica.node() => return Ok(leader),
            _ if Instant::now() >= deadline => {
                return Err(unknown("no new leader is known yet", Hint::default()));
            }
            _ => sleep(Duration::from_millis(20)).await,
        }
    }
}

fn bad_node() -> Status {
    refused(
        Code::InvalidArgument,
        tercet_proto::outcome::API_REFUSALS + RequestError::BadField as u16,
        "unknown node",
    )
}

pub(super) fn node_number(name: &str) -> Option<u64> {
    name.strip_prefix('a').unwrap_or(name).parse().ok()
}
