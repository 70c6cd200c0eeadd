//! The backup service for operators: copies a shard as a stream, and pauses writes so that all
//! shards can be copied at one moment.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use tercet_backup::check_request;
use tercet_machine::ShardId;
use tercet_proto::admin::v1::backups_server::Backups;
use tercet_proto::admin::v1::{
    BackupPart, BackupRequest, PauseWritesReply, PauseWritesRequest, ResumeWritesReply,
    ResumeWritesRequest,
};
use tercet_proto::outcome::{Hint, not_applied};
use tercet_replica::limits::MAX_WRITE_PAUSE;
use tercet_replica::{ExportPart, ShardError};
use tonic::{Request, Response, Status};

use super::audit_log::OperatorCall;
use super::service::ApiService;

#[tonic::async_trait]
impl Backups for ApiService {
    type BackupStream = BoxStream<'static, Result<BackupPart, Status>>;

    async fn backup(
        &self,
        request: Request<BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        let replica = &self.app()?.replica;
        let call = OperatorCall::begin(&request, "Backup");
        if let Err(error) = check_request(request.get_ref()) {
            return call.finish(Err(Status::invalid_argument(error.to_string())));
        }

        let BackupRequest { shard, index, known, hash_only, .. } = request.into_inner();
        // Index 0 means any index. `known` has the hashes of the chunks that the caller already
        // has.
        let shard_id = ShardId(shard);
        let at_index = if index > 0 { Some(index) } else { None };
        let parts = if hash_only {
            replica.export_hash(shard_id, at_index)
        } else {
            replica.export(shard_id, at_index, known)
        };
        let parts = call.finish(parts.map_err(|error| to_status(&error)))?;

        let parts =
            futures::stream::unfold(parts, async |mut parts| Some((parts.recv().await?, parts)));
        let parts = parts.map(|part| part.map(encode).map_err(|error| to_status(&error)));
        Ok(Response::new(parts.boxed()))
    }

    async fn pause_writes(
        &self,
        request: Request<PauseWritesRequest>,
    ) -> Result<Response<PauseWritesReply>, Status> {
        let replica = &self.app()?.replica;
        let call = OperatorCall::begin(&request, "PauseWrites");
        let PauseWritesRequest { shard, timeout_ms } = request.into_inner();

        let timeout = Duration::from_millis(timeout_ms);
        if timeout > MAX_WRITE_PAUSE {
            let text = format!("timeout_ms may be at most {}", MAX_WRITE_PAUSE.as_millis());
            return call.finish(Err(Status::invalid_argument(text)));
        }

        let paused = replica.pause_writes(ShardId(shard), timeout).await;
        let index = call.finish(paused.map_err(|error| to_status(&error)))?;
        Ok(Response::new(PauseWritesReply { index }))
    }

    async fn resume_writes(
        &self,
        request: Request<ResumeWritesRequest>,
    ) -> Result<Response<ResumeWritesReply>, Status> {
        let replica = &self.app()?.replica;
        let call = OperatorCall::begin(&request, "ResumeWrites");

        let resumed = replica.resume_writes(ShardId(request.into_inner().shard)).await;
        let index = call.finish(resumed.map_err(|error| to_status(&error)))?;
        Ok(Response::new(ResumeWritesReply { index }))
    }
}

fn to_status(error: &ShardError) -> Status {
    not_applied(&error.to_string(), Hint::default())
}

fn encode(part: ExportPart) -> BackupPart {
    let ExportPart { index, hash, file, offset, data, chunk } = part;
    let (chunk_bytes, chunk) = chunk.unwrap_or_default();
    let format_version = tercet_machine::FORMAT_VERSION.into();
    BackupPart { index, hash, file, offset, data, chunk, chunk_bytes, format_version }
}
