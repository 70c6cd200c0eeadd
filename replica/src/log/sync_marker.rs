//! A small file that records how far the log was synced.
//!
//! After a crash, damage at the end of the log can be a torn write, which is normal, or a flipped
//! bit in a synced record. Records before the marker were synced, so damage there is an error. The
//! marker is written after each fsync, and is not synced itself. So it can be behind the log, but
//! is never ahead of it.
//!
//! ```text
//!  crc32 u32 | segment number u32 | offset u32       the end of the synced records
//! ```

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;
use machine::Writer;

use crate::codec;

pub(super) struct SyncMarker(File);

impl SyncMarker {
    /// Opens or creates the marker. Fails if the log, which ends at position `log_end`, is shorter
    /// than the marker records.
    pub(super) fn open(path: &Path, log_end: u64) -> io::Result<Self> {
        let file =
            File::options().create(true).truncate(false).read(true).write(true).open(path)?;
        Self::check(path, log_end)?;
        Ok(Self(file))
    }

    /// Does the check of [`Self::open`] without creating the file.
    pub(super) fn check(path: &Path, log_end: u64) -> io::Result<()> {
        let content = match std::fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            content => content?,
        };
        // After a power failure a new file can have zeros instead of its content.
        if content.iter().all(|byte| *byte == 0) {
            return Ok(());
        }
        let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
        let synced = codec::verify_checksum(&Bytes::from(content))
            .and_then(|mut input| input.u64())
            .map_err(|error| invalid(format!("the sync marker does not decode: {error}")))?;
        if log_end >= synced {
            return Ok(());
        }
        let show = |position: u64| {
            format!("segment {} at {}", position >> 32, position & u64::from(u32::MAX))
        };
        let (end, synced) = (show(log_end), show(synced));
        Err(invalid(format!("the log ends in {end}, but was synced up to {synced}")))
    }

    /// Records that the log is synced up to `position`, which has the segment number in its upper
    /// 32 bits and the offset in its lower 32 bits.
    pub(super) fn set(&self, position: u64) -> io::Result<()> {
        let mut out = Writer::with_capacity(8);
        out.u64(position);
        self.0.write_all_at(&codec::with_checksum(&out.finish()), 0)
    }
}
