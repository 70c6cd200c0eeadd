//! Exports the state of a shard at one log index, for backups and to compare replicas. The state
//! consists of rows (key-value pairs) and bodies (the payloads of queue messages).
//!
//! ```text
//!  apply is blocked:   check the index ─> send the first part ─> checkpoint (hard links)
//!  apply continues:    send the files ─> stream the bodies from the log
//! ```
//! Files are sent in chunks. Successive exports share most of them: RocksDB's table files never
//! change, and the file with the message bodies is split by body ids, not at fixed offsets. A chunk
//! that the receiver already has is neither read nor sent.
//!
//! To compare replicas only the hash is sent. It is computed from a snapshot of the row store, and
//! only a replica that has verified its files and bodies sends it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use tercet_machine::{Machine, StoreFailure};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::errors::ShardError;
use super::handle::RaftGroup;
use super::status::ShardControl as _;
use crate::limits::{EXPORT_PART_BYTES, MAX_EXPORT_PARTS_WAITING, MAX_WRITE_PAUSE};
use crate::log::Pinned;
use crate::state::{BackupChunk, SnapshotReader, visit_all};

/// How long an export waits until this replica has applied all acknowledged entries.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(10);

/// One message of an export.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExportPart {
    /// The last entry in the export.
    pub index: u64,
    /// The [`crate::RaftNode::state_hash`] at that index. Only the last part of
    /// [`crate::RaftNode::export_hash`] has it.
    pub hash: Bytes,
    /// The file's name. Empty in the first and the last part.
    pub file: String,
    /// The offset of this part in the file, in bytes.
    pub offset: u64,
    /// The file's bytes from that offset. Empty if the receiver has the chunk already.
    pub data: Bytes,
    /// The length in bytes and the id of the chunk. Set only in the first part of each chunk.
    pub chunk: Option<(u64, Bytes)>,
}

/// The parts of an export. An error ends it.
pub type ExportStream = mpsc::Receiver<Result<ExportPart, ShardError>>;

type PartSender = mpsc::Sender<Result<ExportPart, ShardError>>;

impl<M: Machine> RaftGroup<M> {
    /// See [`crate::RaftNode::export`].
    pub(super) fn export(&self, at: Option<u64>, known_chunks: Vec<Bytes>) -> ExportStream {
        self.spawn_export(move |shard, parts| {
            shard.send_export(at, &known_chunks.into_iter().collect(), parts)
        })
    }

    /// See [`crate::RaftNode::export_hash`].
    pub(super) fn export_hash(&self, at: Option<u64>) -> ExportStream {
        self.spawn_export(move |shard, parts| {
            let (index, hash) = shard.hash_current_rows(|index| confirm_index(index, at, parts))?;
            shard.verify_copy(parts)?;
            send(parts, ExportPart { index, hash, ..ExportPart::default() })
        })
    }

    /// See [`crate::RaftNode::pause_writes`]. Fails if this node does not lead the shard, or no
    /// majority answers.
    pub(super) async fn pause_writes(&self, at_most: Duration) -> Result<u64, ShardError> {
        let at_most = at_most.min(MAX_WRITE_PAUSE);
        self.0.in_flight.pause(at_most).await?;

        let index = self.confirmed_index(at_most).await;
        if index.is_err() {
            self.0.in_flight.resume();
        }

        index
    }

    /// See [`crate::RaftNode::resume_writes`]. The pause also ends if this fails.
    pub(super) async fn resume_writes(&self) -> Result<u64, ShardError> {
        let index = self.confirmed_index(MAX_WRITE_PAUSE).await;
        self.0.in_flight.resume();
        index
    }

    /// The last index, after a majority has confirmed this node's leadership.
    async fn confirmed_index(&self, at_most: Duration) -> Result<u64, ShardError> {
        let index = timeout(at_most, self.read_index()).await;
        index.map_err(|_| ShardError::NoMajority)?.map_err(ShardError::from)
    }

    /// The applied index, and a hash of all rows that is equal on all replicas at that index.
    /// Blocks the caller, but not the apply loop.
    ///
    /// # Errors
    /// `Store` if the rows are damaged or cannot be read.
    pub fn state_hash(&self) -> Result<(u64, Bytes), ShardError> {
        self.hash_current_rows(|_| Ok(()))
    }

    /// Runs `work` once this replica has applied all acknowledged entries.
    fn spawn_export(
        &self,
        work: impl FnOnce(&Self, &PartSender) -> Result<(), ShardError> + Send + 'static,
    ) -> ExportStream {
        let (parts, receiver) = mpsc::channel(MAX_EXPORT_PARTS_WAITING);
        let shard = self.clone();

        tercet_runtime::spawn(async move {
            if let Err(error) = shard.read_via_leader(BARRIER_TIMEOUT, |_| ()).await {
                // Errors of sending are ignored, because they only mean that the receiver is gone.
                let _ = parts.send(Err(error.into())).await;
                return;
            }

            // `work` reads files.
            tokio::task::spawn_blocking(move || {
                if let Err(reason) = work(&shard, &parts) {
                    let _ = parts.blocking_send(Err(reason));
                }
            });
        });

        receiver
    }

    fn send_export(
        &self,
        at: Option<u64>,
        known_chunks: &BTreeSet<Bytes>,
        parts: &PartSender,
    ) -> Result<(), ShardError> {
        // The log must not be purged until the message bodies in it are sent.
        let _log_pin = self.0.log.pins().pin(Pinned::WholeLog);

        let (index, data) = {
            // This lock blocks the apply loop, so that the checkpoint is at `index`.
            let _apply_lock = self.0.state.host.read();
            let index = *self.0.state.applied_index.borrow();
            confirm_index(index, at, parts)?;

            let (position, data) = self.0.state.rows.checkpoint()?;
            let checkpointed = position.applied.map_or(0, |id| id.index);
            if checkpointed != index {
                return Err(ShardError::WrongIndex { actual: checkpointed, expected: index });
            }
            (index, data)
        };
        if data.dir().is_none() {
            return Err(ShardError::NotOnDisk);
        }

        let reader = data.open()?;
        // RocksDB's own log files contain no data.
        for file in reader.files.iter().filter(|file| !file.name.starts_with("LOG")) {
            let template = ExportPart { index, file: file.name.clone(), ..ExportPart::default() };
            for chunk in reader.chunks(file)? {
                let is_known = known_chunks.contains(&chunk.id);
                send_chunk(&reader, &template, chunk, is_known, parts)?;
            }
        }

        send(parts, ExportPart { index, ..ExportPart::default() })
    }

    /// Scrubs this replica. The hash does not cover the bodies, and its rows may come from a cache.
    fn verify_copy(&self, parts: &PartSender) -> Result<(), ShardError> {
        let log = self.0.log.scrub().map(|damaged| {
            let Some(index) = damaged.first() else { return Ok(()) };
            self.on_damaged_entries(&damaged)?;
            Err(StoreFailure::new(format!("log entry {index} is damaged, and is being repaired"))
                .into())
        });
        let files = self.scrub_rows()?.map(|file| file.map(drop).map_err(ShardError::from));

        let mut began = Instant::now();
        for step in log.chain(files) {
            step?;
            if parts.is_closed() {
                return Err(ShardError::ReceiverGone);
            }

            // Throttle to half of the disk's time, so that clients are still served.
            std::thread::sleep(began.elapsed());
            began = Instant::now();
        }
        Ok(())
    }

    /// Hashes the current rows. `on_index` is called while the apply loop is blocked; the rows are
    /// read afterwards.
    fn hash_current_rows(
        &self,
        on_index: impl FnOnce(u64) -> Result<(), ShardError>,
    ) -> Result<(u64, Bytes), ShardError> {
        let mut apply_lock = Some(self.0.state.host.read());
        self.check_intact()?;

        let index = *self.0.state.applied_index.borrow();
        on_index(index)?;

        let hash = hash_rows(|visit| {
            let rows = &self.0.state.rows;
            rows.read_snapshot(&mut || drop(apply_lock.take()), &mut |rows| visit_all(rows, visit))
        });
        Ok((index, hash?))
    }
}

/// If the receiver requested the export at index `at`, checks that this equals the applied `index`,
/// and confirms it with a part that has no data.
fn confirm_index(index: u64, at: Option<u64>, parts: &PartSender) -> Result<(), ShardError> {
    match at {
        None => Ok(()),
        Some(at) if at == index => send(parts, ExportPart { index, ..ExportPart::default() }),
        Some(at) => Err(ShardError::WrongIndex { actual: index, expected: at }),
    }
}

/// Sends a chunk of the file of `template`. A known one has a single part, without data.
fn send_chunk(
    reader: &SnapshotReader,
    template: &ExportPart,
    backup_chunk: BackupChunk,
    is_known: bool,
    parts: &PartSender,
) -> Result<(), ShardError> {
    let BackupChunk { mut range, id } = backup_chunk;
    let mut chunk = Some((range.end - range.start, id));
    if is_known || range.is_empty() {
        return send(parts, ExportPart { offset: range.start, chunk, ..template.clone() });
    }

    while !range.is_empty() {
        let offset = range.start;
        let left = usize::try_from(range.end - offset).unwrap_or(usize::MAX);
        let data = reader.read(&template.file, offset, left.min(EXPORT_PART_BYTES))?;
        range.start += data.len() as u64;
        send(parts, ExportPart { offset, data, chunk: chunk.take(), ..template.clone() })?;
    }

    Ok(())
}

fn send(parts: &PartSender, part: ExportPart) -> Result<(), ShardError> {
    parts.blocking_send(Ok(part)).map_err(|_| ShardError::ReceiverGone)
}

/// Hashes a sequence of rows. `visit` must call the function that it receives with the key and the
/// value of each row.
fn hash_rows(
    visit: impl FnOnce(&mut dyn FnMut(&[u8], &[u8])) -> Result<(), StoreFailure>,
) -> Result<Bytes, StoreFailure> {
    let mut hash = Sha256::new();
    visit(&mut |key, value| {
        hash.update((key.len() as u64).to_be_bytes());
        hash.update(key);
        hash.update((value.len() as u64).to_be_bytes());
        hash.update(value);
    })?;
    Ok(Bytes::copy_from_slice(&hash.finalize()))
}
