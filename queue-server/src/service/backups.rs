//! Backups: the files of a group as a stream, and the pause of writes in which all groups are
//! copied.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use machine::GroupId;
use proto::admin::v1::*;
use replica::ExportPart;
use tokio_stream::wrappers::ReceiverStream;

use super::QueueService;
use super::error::{ServiceError, ServiceResult};

impl QueueService {
    pub(super) async fn backup(
        &self,
        call: BackupRequest,
    ) -> ServiceResult<BoxStream<'static, ServiceResult<BackupPart>>> {
        let BackupRequest { group, index, known, hash_only } = call;
        let (id, at, replica) =
            (GroupId(group), (index > 0).then_some(index), self.node().replica());
        let parts =
            if hash_only { replica.export_hash(id, at) } else { replica.export(id, at, known) };
        let parts = ReceiverStream::new(parts.map_err(ServiceError::not_applied)?);
        Ok(parts.map(|part| part.map(backup_part).map_err(ServiceError::not_applied)).boxed())
    }

    pub(super) async fn pause_writes(
        &self,
        call: PauseWritesRequest,
    ) -> ServiceResult<PauseWritesReply> {
        let at_most = Duration::from_millis(call.timeout_ms);
        let paused = self.node().replica().pause_writes(GroupId(call.group), at_most).await;
        Ok(PauseWritesReply { index: paused.map_err(ServiceError::not_applied)? })
    }

    pub(super) async fn resume_writes(
        &self,
        call: ResumeWritesRequest,
    ) -> ServiceResult<ResumeWritesReply> {
        let resumed = self.node().replica().resume_writes(GroupId(call.group)).await;
        Ok(ResumeWritesReply { index: resumed.map_err(ServiceError::not_applied)? })
    }
}

fn backup_part(part: ExportPart) -> BackupPart {
    let ExportPart { index, hash, file, offset, data, chunk } = part;
    let (chunk_bytes, chunk) = chunk.unwrap_or_default();
    BackupPart { index, hash, file, offset, data, chunk, chunk_bytes }
}
