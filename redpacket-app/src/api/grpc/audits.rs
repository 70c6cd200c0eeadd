//! The gRPC service `Audits`, for operators.

use std::sync::Arc;

use redpacket_packets::SetId;
use redpacket_proto::admin::v1::audits_server::Audits;
use redpacket_proto::admin::v1::{
    AuditItem, AuditReply, AuditRequest, Difference, UnlockReply, UnlockRequest,
};
use tonic::{Request, Response, Status};

use super::audit_log::OperatorCall;
use super::convert::app_status;
use super::decode;
use super::service::ApiService;
use crate::audit::Report;
use crate::audit::cluster::{OperatorJob, audit_sets};
use crate::recovery::{Unlock, Unlocking};

#[tonic::async_trait]
impl Audits for ApiService {
    async fn audit(&self, request: Request<AuditRequest>) -> Result<Response<AuditReply>, Status> {
        let app = self.app()?;
        let AuditRequest { full, job, set } = request.into_inner();
        let sets = if let Some(set) = set {
            vec![SetId(decode::u16_field(set).map_err(app_status)?)]
        } else {
            app.sets.current_ids().await.map_err(app_status)?
        };

        let state = app
            .audits
            .request(job, |progress| audit_sets(Arc::clone(&app.sets), sets, full, progress))
            .await;
        Ok(Response::new(match state {
            OperatorJob::Running { job, progress } => running(job, progress),
            OperatorJob::Ended(report) => audit_reply(report.map_err(app_status)?),
        }))
    }

    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockReply>, Status> {
        let app = self.app()?;
        let UnlockRequest { job, book } = *request.get_ref();

        // Only the request that begins a job is logged, and not those that poll it.
        let state = app.unlocks.request(job, |progress| {
            let call = OperatorCall::begin(&request, "Unlock");
            let unlock = Unlock {
                sets: Arc::clone(&app.sets),
                replica: Arc::clone(&app.replica),
                books_differences: book,
                progress,
            };
            async move {
                let result = Box::pin(unlock.run()).await;
                drop(call.finish(result.as_ref().map_err(|failure| app_status(failure.clone()))));
                result
            }
        });

        Ok(Response::new(match state.await {
            OperatorJob::Running { job, progress } => {
                UnlockReply { audit: Some(running(job, progress)), ..UnlockReply::default() }
            }
            OperatorJob::Ended(result) => unlock_reply(result.map_err(app_status)?),
        }))
    }
}

fn running(job: u64, progress: String) -> AuditReply {
    AuditReply { job, progress, ..AuditReply::default() }
}

fn unlock_reply(result: Unlocking) -> UnlockReply {
    let differences = result
        .differences
        .into_iter()
        .map(|difference| Difference { set: difference.set.0.into(), text: difference.text });
    UnlockReply {
        audit: Some(audit_reply(result.report)),
        unlocked_sets: set_numbers(result.unlocked),
        read_only_sets: set_numbers(result.read_only),
        differences: differences.collect(),
        difference_count: result.difference_count,
    }
}

fn set_numbers(sets: Vec<SetId>) -> Vec<u32> {
    sets.into_iter().map(|set| set.0.into()).collect()
}

fn audit_reply(report: Report) -> AuditReply {
    let ok = report.is_ok();
    let items = report.items.into_iter().map(|item| AuditItem {
        number: item.number,
        name: item.name().to_owned(),
        ok: item.violations == 0,
        detail: if item.violations == 0 {
            item.details.join("; ")
        } else {
            let noun = if item.violations == 1 { "difference" } else { "differences" };
            format!("{} {noun}: {}", item.violations, item.details.join("; "))
        },
    });
    let mut reply = AuditReply { ok, items: items.collect(), ..AuditReply::default() };

    // An audit also reports on damaged shards, whose counts may contradict each other.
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
