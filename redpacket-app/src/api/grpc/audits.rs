//! The gRPC service `Audits`, for operators. After a cluster was recovered from one node, all shards
//! are read-only. `Unlock` runs an audit, and makes them writable again if it passes.

use std::collections::BTreeSet;

use redpacket_packets::SetId;
use redpacket_proto::admin::v1::audits_server::Audits;
use redpacket_proto::admin::v1::{AuditItem, AuditReply, AuditRequest, UnlockReply, UnlockRequest};
use tonic::{Request, Response, Status};

use super::audit_log::OperatorCall;
use super::convert::app_status;
use super::decode;
use super::service::ApiService;
use crate::audit::JobState;

#[tonic::async_trait]
impl Audits for ApiService {
    async fn audit(&self, request: Request<AuditRequest>) -> Result<Response<AuditReply>, Status> {
        let (app, AuditRequest { full, job, set }) = (self.app()?, request.into_inner());
        let sets = if let Some(set) = set {
            vec![SetId(decode::u16_field(set).map_err(app_status)?)]
        } else {
            app.sets.current_ids().await.map_err(app_status)?
        };
        let state = app.audits.request(&app.sets, sets, job, full).await.map_err(app_status)?;
        Ok(Response::new(audit_reply(state)))
    }

    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockReply>, Status> {
        let (app, is_full) = (self.app()?, false);
        let sets: BTreeSet<SetId> = app
            .replica
            .status()
            .iter()
            .filter_map(|status| SetId::of_shard(status.shard))
            .collect();
        let sets = sets.into_iter().collect();
        let state = app.audits.request(&app.sets, sets, request.get_ref().job, is_full).await;
        let state = state.map_err(app_status)?;
        let unlocked = match &state {
            JobState::Done(report) => {
                let call = OperatorCall::begin(
                    &request,
                    "Unlock",
                    format!("audit passed={}", report.is_ok()),
                );
                call.finish(app.unlock_recovered(report).map_err(app_status))?
            }
            JobState::Running { .. } => Vec::new(),
        };
        let unlocked = unlocked.into_iter().map(|shard| shard.0).collect();
        Ok(Response::new(UnlockReply { audit: Some(audit_reply(state)), unlocked }))
    }
}

fn audit_reply(state: JobState) -> AuditReply {
    let report = match state {
        JobState::Running { job, progress } => {
            return AuditReply { job, progress, ..AuditReply::default() };
        }
        JobState::Done(report) => report,
    };
    let ok = report.is_ok();
    let items = report.items.into_iter().map(|item| AuditItem {
        number: item.number,
        name: item.name().to_owned(),
        ok: item.violations == 0,
        detail: if item.violations == 0 {
            item.details.join("; ")
        } else {
            format!("{} differences: {}", item.violations, item.details.join("; "))
        },
    });
    let mut reply = AuditReply { ok, items: items.collect(), ..AuditReply::default() };
    for counts in report.counts {
        let credited = counts.claims.saturating_sub(counts.uncredited);
        reply.packets += counts.packets;
        reply.fen_in += counts.fen.sent.0;
        reply.fen_out += counts.fen.claimed.0 + counts.fen.refunded.0;
        reply.credits_now += credited.saturating_sub(counts.credited_from_queue);
        reply.credits_queued += counts.credited_from_queue;
        reply.longest_wait_ms = reply.longest_wait_ms.max(counts.longest_wait_ms);
    }
    reply
}
