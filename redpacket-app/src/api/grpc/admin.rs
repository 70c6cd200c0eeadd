//! The gRPC service `Admin`, with which operators read a node's status, transfer leadership and
//! compare replicas.

use std::time::Duration;

use tercet_machine::ShardId;
use tercet_proto::admin::v1::admin_server::Admin;
use tercet_proto::admin::v1::{
    GetSettingsReply, GetSettingsRequest, ListProblemsReply, ListProblemsRequest, OutboxBacklog,
    OutboxStatusReply, OutboxStatusRequest, QueuesReply, QueuesRequest, ShardHash, StateHashReply,
    StateHashRequest, StatusReply, StatusRequest, TransferLeaderReply, TransferLeaderRequest,
};
use tercet_proto::outcome::{Hint, not_applied, refused, unknown};
use tercet_replica::ShardError;
use tokio::time::{Instant, sleep};
use tonic::{Code, Request, Response, Status};

use super::audit_log::OperatorCall;
use super::service::ApiService;
use crate::api::health::{self, node_name};
use crate::app::App;
use crate::failure::RequestError;
use crate::set::Set;

/// Longest wait for a new leader.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

#[tonic::async_trait]
impl Admin for ApiService {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusReply>, Status> {
        let status = match (self.app(), self.opened.get()) {
            (Ok(app), _) => health::status(&app.replica, &app.tls.identity, Some(app)),
            (Err(_), Some(node)) => health::status(&node.replica, &node.identity, None),
            (Err(starting), None) => return Err(starting),
        };
        Ok(Response::new(StatusReply { backup_keys: self.backup_keys.to_vec(), ..status }))
    }

    async fn get_settings(
        &self,
        _: Request<GetSettingsRequest>,
    ) -> Result<Response<GetSettingsReply>, Status> {
        let settings = tercet_config::settings_in_effect().into_iter().collect();
        Ok(Response::new(GetSettingsReply { settings }))
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> Result<Response<TransferLeaderReply>, Status> {
        let app = self.app()?;
        let call = OperatorCall::begin(&request, "TransferLeader");
        let leader = call.finish(transfer_leader(app, request.into_inner()).await)?;
        Ok(Response::new(TransferLeaderReply { leader: node_name(leader) }))
    }

    async fn state_hash(
        &self,
        request: Request<StateHashRequest>,
    ) -> Result<Response<StateHashReply>, Status> {
        let app = self.app()?;
        let mut shards: Vec<ShardId> =
            request.into_inner().shards.into_iter().map(ShardId).collect();
        if shards.is_empty() {
            shards = app.replica.status().iter().map(|status| status.shard).collect();
        }

        let replica = std::sync::Arc::clone(&app.replica);
        let hashes = tercet_runtime::run_blocking(move || {
            let hashes = shards.into_iter().map(|shard| {
                let (index, hash) = replica.state_hash(shard)?;
                Ok(ShardHash { shard: shard.0, index, hash })
            });
            hashes.collect::<Result<Vec<_>, ShardError>>()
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
        let backlogs = app.sets.all_local::<Set>().into_iter().flat_map(|set| {
            let ledger = &set.shards.ledger.raft;
            let packets = &set.shards.packets.raft;
            [(ledger.id(), ledger.outbox_backlog()), (packets.id(), packets.outbox_backlog())]
        });

        let pairs = backlogs.flat_map(|(source, targets)| {
            targets.into_iter().map(move |backlog| OutboxBacklog {
                source: source.0,
                target: backlog.status.target.shard.0,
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

    async fn list_problems(
        &self,
        _: Request<ListProblemsRequest>,
    ) -> Result<Response<ListProblemsReply>, Status> {
        Err(Status::unimplemented("only queue servers list problems"))
    }
}

/// Returns the new leader.
async fn transfer_leader(app: &App, request: TransferLeaderRequest) -> Result<u64, Status> {
    let TransferLeaderRequest { shard, to } = request;
    let to = if to.is_empty() { None } else { Some(node_number(&to).ok_or_else(bad_node)?) };

    let transferred = app.replica.transfer_leader(ShardId(shard), to).await;
    transferred.map_err(|error| not_applied(&error.to_string(), Hint::default()))?;
    wait_for_new_leader(app, ShardId(shard)).await
}

/// Waits until another node leads `shard`.
async fn wait_for_new_leader(app: &App, shard: ShardId) -> Result<u64, Status> {
    let deadline = Instant::now() + LEADER_TRANSFER_TIMEOUT;
    loop {
        let status = app.replica.status().into_iter().find(|status| status.shard == shard);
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
        tercet_proto::outcome::API_REFUSALS + RequestError::BadField.number(),
        "unknown node",
    )
}

pub(super) fn node_number(name: &str) -> Option<u64> {
    name.strip_prefix('a').unwrap_or(name).parse().ok()
}
