//! The gRPC service `Recovery`, for operators. After `redpacket-app recover` has rebuilt a cluster
//! from one node, all groups are read-only. `Unlock` runs an audit, and makes them writable
//! again if it passes.

use proto::admin::v1::recovery_server::Recovery;
use proto::admin::v1::{UnlockReply, UnlockRequest};
use tonic::{Request, Response, Status};

use super::admin::audit_reply;
use super::convert::packet_status;
use super::service::ApiService;
use crate::audit::JobState;

#[tonic::async_trait]
impl Recovery for ApiService {
    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockReply>, Status> {
        let (app, is_full) = (self.app()?, false);
        let state =
            app.auditor.request(request.get_ref().job, is_full).await.map_err(packet_status)?;
        let unlocked = match &state {
            JobState::Done(report) => app.unlock_recovered(report).map_err(packet_status)?,
            JobState::Running { .. } => Vec::new(),
        };
        let unlocked = unlocked.into_iter().map(|group| group.0).collect();
        Ok(Response::new(UnlockReply { audit: Some(audit_reply(state)), unlocked }))
    }
}
