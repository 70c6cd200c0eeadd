//! A small file that records where the log begins, and how far it was synced.
//!
//! After a crash, damage at the end of the log can be a torn write, which is normal, or a flipped
//! bit in a synced record. Records before the marker were synced, so damage there is an error. The
//! end is written after each fsync, and is not synced itself. So it can be behind the log, but is
//! never ahead of it.
//!
//! ```text
//!  crc32 u32 | segment number u32 | offset u32 | number of the oldest segment u64
//! ```
//! Invariant: the marker is durable before the first segment is created, and before a segment is
//! deleted. So a segment without a marker is damage, and so is a missing oldest segment.

use std::io;
use std::path::Path;

use bytes::Bytes;
use tercet_machine::Writer;

use super::file_system::{FileSystem, OpenFile};
use crate::codec;
use crate::data_dir::damaged_file;

/// The part of the log that exists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct LogExtent {
    pub oldest_segment: u64,
    /// The end of the synced records: the segment number in the upper 32 bits, and the offset in
    /// the lower 32 bits.
    pub end: u64,
}

impl LogExtent {
    /// A log without segments.
    pub(super) const EMPTY: Self = Self { oldest_segment: 1, end: 0 };
}

pub(super) struct SyncMarker {
    file: Box<dyn OpenFile>,
    extent: LogExtent,
}

impl SyncMarker {
    /// Records `found`, the extent of the log's files, durably. Call [`Self::check`] first.
    pub(super) fn create(
        files: &dyn FileSystem,
        path: &Path,
        found: LogExtent,
    ) -> io::Result<Self> {
        let file = files.open_or_create(path)?;
        let mut marker = Self { file, extent: found };
        marker.set_oldest_segment(found.oldest_segment)?;
        if let Some(dir) = path.parent() {
            files.sync_dir(dir)?;
        }
        Ok(marker)
    }

    /// Fails with `InvalidData` if the marker is damaged, or records more than `found`.
    pub(super) fn check(files: &dyn FileSystem, path: &Path, found: LogExtent) -> io::Result<()> {
        let content = match files.open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            file => read_all(&*file?)?,
        };

        // After a power failure a new file can have zeros instead of its content.
        if content.iter().all(|byte| *byte == 0) {
            if found == LogExtent::EMPTY {
                return Ok(());
            }
            return Err(damaged_file(path, "it is missing or empty"));
        }

        let (synced, oldest) = codec::verify_checksum(&Bytes::from(content))
            .and_then(|mut input| Ok((input.u64()?, input.u64()?)))
            .map_err(|error| damaged_file(path, error))?;

        let loss = if found.end < synced {
            format!(
                "the log ends in {}, but was synced up to {}",
                describe_position(found.end),
                describe_position(synced)
            )
        } else if found.oldest_segment > oldest {
            format!("segment {oldest} of the log is missing")
        } else {
            return Ok(());
        };
        Err(io::Error::new(io::ErrorKind::InvalidData, loss))
    }

    /// Records how far the log is synced (see [`LogExtent::end`]).
    pub(super) fn set_end(&mut self, end: u64) -> io::Result<()> {
        if self.extent.end == end {
            return Ok(());
        }

        self.extent.end = end;
        self.write()
    }

    /// Records durably that the segments before `number` may be deleted.
    pub(super) fn set_oldest_segment(&mut self, number: u64) -> io::Result<()> {
        self.extent.oldest_segment = number;
        self.write()?;
        self.file.sync()
    }

    fn write(&self) -> io::Result<()> {
        let mut out = Writer::with_capacity(16);
        out.u64(self.extent.end);
        out.u64(self.extent.oldest_segment);
        self.file.write(0, &[codec::with_checksum(&out.finish())])
    }
}

/// See [`LogExtent::end`] for the format of a position.
fn describe_position(position: u64) -> String {
    format!("segment {} at {}", position >> 32, position & u64::from(u32::MAX))
}

fn read_all(file: &dyn OpenFile) -> io::Result<Vec<u8>> {
    let mut content = vec![0; usize::try_from(file.bytes()?).map_err(io::Error::other)?];
    file.read(0, &mut content)?;
    Ok(content)
}
