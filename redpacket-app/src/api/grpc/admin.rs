//! The gRPC service `Admin`, with which operators read a node's status, transfer leadership, run
//! audits and compare replicas.

use std::time::Duration;

use machine::GroupId;
use proto::admin::v1::admin_server::Admin;
use proto::admin::v1::{
    AuditItem, AuditReply, AuditRequest, CertificateStatus, FsyncStatus, GroupHash, GroupKind,
    GroupStatus, Member, OutboxBacklog, OutboxStatusReply, OutboxStatusRequest, QueuesReply,
    QueuesRequest, Role, ScrubStatus, StateHashReply, StateHashRequest, StatusReply, StatusRequest,
    TransferLeaderReply, TransferLeaderRequest,
};
use proto::outcome::{Hint, not_applied, refused, unknown};
use replica::ScrubStats;
use tokio::time::{Instant, sleep};
use tonic::{Code, Request, Response, Status};

use super::convert::packet_status;
use super::service::ApiService;
use crate::app::App;
use crate::audit::check::FullAuditReport;
use crate::failure::RequestError;
use crate::limits::PACKET_GROUPS_BASE;

/// Longest wait for a new leader.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

#[tonic::async_trait]
impl Admin for ApiService {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusReply>, Status> {
        let app = self.app()?;
        let (p50_us, p99_us, count) = app.replica.fsyncs();
        let (disk_free_bytes, disk_bytes) = app.replica.disk();
        let ScrubStats { bytes, damaged, passed_ms } = app.replica.scrub_stats();
        Ok(Response::new(StatusReply {
            node: node_name(app.replica.node()),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            groups: app.replica.status().iter().map(group_status).collect(),
            max_feature_level: app.replica.max_feature_level().0,
            drained: app.replica.is_drained(),
            cluster_epoch: app.replica.cluster_epoch().unwrap_or_default(),
            fsync: Some(FsyncStatus { count, p50_us, p99_us }),
            scrub: Some(ScrubStatus { bytes, damaged, passed_ms }),
            disk_free_bytes,
            disk_bytes,
            uptime_ms: u64::try_from(app.started.elapsed().as_millis()).unwrap_or(u64::MAX),
            wall_ms: replica::system_wall_nanos() / 1_000_000,
            certificate: app.tls.identity.status().map(|status| CertificateStatus {
                seconds_left: status.seconds_left,
                authority_seconds_left: status.authority_seconds_left,
                renewed: status.renewed,
                reload_error: status.reload_error.unwrap_or_default(),
            }),
            ..StatusReply::default()
        }))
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
        transferred.map_err(|reason| not_applied(&reason, Hint::default()))?;
        let leader = wait_for_new_leader(app, group).await?;
        Ok(Response::new(TransferLeaderReply { leader: node_name(leader) }))
    }

    async fn audit(&self, _: Request<AuditRequest>) -> Result<Response<AuditReply>, Status> {
        let report = self.app()?.audit().await.map_err(packet_status)?;
        Ok(Response::new(audit_reply(report)))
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
            groups.into_iter().map(hash).collect::<Result<Vec<_>, String>>()
        });
        let hashes = hashes.await.unwrap_or_else(|error| Err(error.to_string()));
        let hashes = hashes.map_err(|reason| not_applied(&reason, Hint::default()))?;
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

pub(super) fn audit_reply(report: FullAuditReport) -> AuditReply {
    let ok = report.is_ok();
    let items = report.items.into_iter().map(|item| AuditItem {
        number: item.number,
        name: item.name.to_owned(),
        ok: item.violations == 0,
        detail: if item.violations == 0 {
            item.details.join("; ")
        } else {
            format!("{} differences: {}", item.violations, item.details.join("; "))
        },
    });
    AuditReply {
        ok,
        items: items.collect(),
        packets: report.packets,
        fen_in: report.fen_in,
        fen_out: report.fen_out,
        credits_now: report.credits_now,
        credits_queued: report.credits_queued,
        longest_wait_ms: report.longest_wait_ms,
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
        proto::outcome::API_REFUSALS + RequestError::BadField as u16,
        "unknown node",
    )
}

/// Payment nodes are named a1, a2 and so on, to distinguish them from queue nodes.
pub(super) fn node_name(node: u64) -> String {
    format!("a{node}")
}

pub(super) fn node_number(name: &str) -> Option<u64> {
    name.strip_prefix('a').unwrap_or(name).parse().ok()
}

fn group_status(status: &replica::GroupStatus) -> GroupStatus {
    let kind =
        if status.group.0 > PACKET_GROUPS_BASE { GroupKind::Packets } else { GroupKind::Ledger };
    let role = match status.role {
        replica::Role::Leader => Role::Leader,
        replica::Role::Follower => Role::Follower,
        replica::Role::Candidate => Role::Candidate,
        replica::Role::Learner => Role::Learner,
        replica::Role::Stopped => Role::Stopped,
    };
    let members = status.members.iter().map(|(node, address, matched)| Member {
        node: node_name(*node),
        grpc: address.clone(),
        is_voter: status.voters.contains(node),
        matched_index: *matched,
    });
    GroupStatus {
        group: status.group.0,
        kind: kind.into(),
        role: role.into(),
        term: status.term,
        last_index: status.last,
        committed_index: status.committed,
        applied_index: status.applied,
        snapshot_index: status.snapshot,
        leader: status.leader.map(node_name).unwrap_or_default(),
        halted: status.halted.clone().unwrap_or_default(),
        repairing: status.repairing.clone().unwrap_or_default(),
        feature_level: status.feature_level,
        read_only: status.is_read_only,
        members: members.collect(),
    }
}
