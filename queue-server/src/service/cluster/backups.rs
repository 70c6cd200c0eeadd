//! The calls that a backup tool makes. `Backup` streams the files of one shard. `PauseWrites`
//! and `ResumeWrites` stop writes briefly, so that all shards can be copied at the same point in
//! time.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use tercet_backup::check_request;
use tercet_machine::ShardId;
use tercet_proto::admin::v1::*;
use tercet_replica::ExportPart;
use tercet_replica::limits::MAX_WRITE_PAUSE;
use tokio_stream::wrappers::ReceiverStream;

use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::state::QueueService;

/// Streams the files of one shard from this node's replica, or only their hash.
pub(in crate::service) async fn backup(
    service: &QueueService,
    call: BackupRequest,
) -> ServiceResult<BoxStream<'static, ServiceResult<BackupPart>>> {
    check_request(&call).map_err(|reason| ServiceRefusal::FieldUnusable.because(reason))?;
    let BackupRequest { shard, index, known: known_chunks, hash_only, .. } = call;
    // On the wire, index 0 means that any log index will do.
    let at_index = if index == 0 { None } else { Some(index) };

    let id = ShardId(shard);
    let replica = service.node().replica();
    let parts = if hash_only {
        replica.export_hash(id, at_index)
    } else {
        replica.export(id, at_index, known_chunks)
    };

    let parts = ReceiverStream::new(parts.map_err(ServiceError::not_applied)?);
    Ok(parts.map(|part| part.map(to_wire_part).map_err(ServiceError::not_applied)).boxed())
}

pub(in crate::service) async fn pause_writes(
    service: &QueueService,
    call: PauseWritesRequest,
) -> ServiceResult<PauseWritesReply> {
    let max_pause = Duration::from_millis(call.timeout_ms);
    if max_pause > MAX_WRITE_PAUSE {
        let reason = format!("timeout_ms may be at most {}", MAX_WRITE_PAUSE.as_millis());
        return Err(ServiceRefusal::FieldUnusable.because(reason));
    }

    let last_index = service.node().replica().pause_writes(ShardId(call.shard), max_pause).await;
    Ok(PauseWritesReply { index: last_index.map_err(ServiceError::not_applied)? })
}

pub(in crate::service) async fn resume_writes(
    service: &QueueService,
    call: ResumeWritesRequest,
) -> ServiceResult<ResumeWritesReply> {
    let resumed = service.node().replica().resume_writes(ShardId(call.shard)).await;
    Ok(ResumeWritesReply { index: resumed.map_err(ServiceError::not_applied)? })
}

fn to_wire_part(part: ExportPart) -> BackupPart {
    let ExportPart { index, hash, file, offset, data, chunk } = part;
    let (chunk_bytes, chunk) = chunk.unwrap_or_default();
    let format_version = tercet_machine::FORMAT_VERSION.into();
    BackupPart { index, hash, file, offset, data, chunk, chunk_bytes, format_version }
}
