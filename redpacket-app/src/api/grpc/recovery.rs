//! The gRPC service `Recovery`, for operators. After `redpacket-app recover` has rebuilt a cluster
//! from one node, all groups are read-only. `Unlock` runs a full audit, and makes them writable
//! again if it passes.

use proto::admin::v1::recovery_server::Recovery;
use proto::admin::v1::{UnlockReply, UnlockRequest};
use tonic::{Request, Response, Status};

use super::admin::audit_reply;
use super::convert::packet_status;
use super::service::ApiService;

#[tonic::async_trait]
impl Recovery for ApiService {
    async fn unlock(&self, _: Request<UnlockRequest>) -> Result<Response<UnlockReply>, Status> {
        let (report, unlocked) = self.app()?.unlock_recovered().await.map_err(packet_status)?;
        let unlocked = unlocked.into_iter().map(|group| group.0).collect();
        Ok(Response::new(UnlockReply { audit: Some(audit_reply(report)), unlocked }))
    }
}
