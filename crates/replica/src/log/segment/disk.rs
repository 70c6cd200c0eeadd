//! The files of the log: creates, seals and deletes segments. To seal a segment means to append its
//! footer, after which the file is not written any more.
//!
//! ```text
//!  segment-00000000000000000007   a sealed segment
//!  segment-00000000000000000008   the newest one
//!  new                            the next one, renamed when its first records are synced
//!  spare-0                        the file of a deleted segment, for the next one to reuse
//!  spare-copy                     the unfinished output of garbage collection (see `gc`)
//! ```
//! Segments are deleted oldest first, and the directory is synced each time. So their numbers have
//! no gap, and each has a valid header.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::{Bytes, BytesMut};

use super::footer::{self, ShardFooter, TAIL_BYTES};
use super::record::{SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::limits::MAX_SPARE_SEGMENTS;
use crate::log::file_system::{FileSystem, OpenFile};
use crate::volume::Volume;

const NEW_SEGMENT_FILE: &str = "new";
const GC_OUTPUT_FILE: &str = "spare-copy";

/// A file of the log. It can still be read after the segment was deleted.
#[derive(Debug)]
pub(super) struct Segment {
    pub header: SegmentHeader,
    /// The position of this segment in the whole log: the total bytes of the segments before it.
    pub base: u64,
    /// The length of the file if it was reused from a deleted segment, otherwise 0. These bytes
    /// were written before, so the writer need not fill them with zeros.
    pub recycled_bytes: u64,
    pub file: Box<dyn OpenFile>,
    /// The scrub has found damage that would fail the next start. If the segment is the newest, the
    /// writer seals it.
    pub is_damaged: AtomicBool,
    path: PathBuf,
}

impl Segment {
    pub(super) fn read(&self, offset: u64, count: usize) -> io::Result<Bytes> {
        let mut buffer = BytesMut::zeroed(count);
        self.file.read(offset, &mut buffer)?;
        Ok(buffer.freeze())
    }

    /// Writes zeros, page by page. After one large write, Linux would cache the range as one unit
    /// (a folio), and write all of it to the disk again after each small change.
    pub(super) fn write_zeros(&self, range: Range<u64>) -> io::Result<()> {
        static PAGE: [u8; 4096] = [0; 4096];
        for offset in range.clone().step_by(PAGE.len()) {
            let remaining_bytes = usize::try_from(range.end - offset).unwrap_or(usize::MAX);
            let zeros = Bytes::from_static(&PAGE[..remaining_bytes.min(PAGE.len())]);
            self.file.write(offset, &[zeros])?;
        }
        Ok(())
    }

    /// The footer, and the end of the records. Returns `None` if the segment has no valid footer.
    pub(super) fn footer(&self) -> io::Result<Option<(Vec<ShardFooter>, u64)>> {
        let file_bytes = self.file.bytes()?;
        let Some(tail) = file_bytes.checked_sub(TAIL_BYTES as u64) else { return Ok(None) };
        let tail = self.read(tail, TAIL_BYTES)?;
        let Some(offset) = footer::offset_from_tail(&tail, file_bytes) else { return Ok(None) };
        let offset = u64::from(offset);

        let bytes = usize::try_from(file_bytes - offset).map_err(io::Error::other)?;
        // An invalid footer can be that of an earlier segment in the same file.
        let shards = footer::decode(&self.read(offset, bytes)?, self.header).ok();
        Ok(shards.map(|shards| (shards, offset)))
    }

    /// Reads the header from the disk.
    pub(super) fn read_header(&self) -> io::Result<SegmentHeader> {
        let header = self.read(0, SEGMENT_HEADER_BYTES).map_err(|error| self.damaged(error))?;
        SegmentHeader::read(&header).map_err(|error| self.damaged(error))
    }

    pub(super) fn damaged(&self, what: impl std::fmt::Display) -> io::Error {
        damaged(format!("segment {}: {what}", self.header.number))
    }
}

/// An error for damage. A node must not start with a damaged log.
pub(super) fn damaged(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// The directory of the log.
pub(super) struct LogDir {
    path: PathBuf,
    segment_bytes: u64,
    pub files: Arc<dyn FileSystem>,
    volume: Volume,
}

impl LogDir {
    /// Opens or creates the directory.
    pub(super) fn open(
        files: Arc<dyn FileSystem>,
        path: &Path,
        segment_bytes: u64,
    ) -> io::Result<Self> {
        files.create_dir_all(path)?;
        // The last process may have died between a rename and its sync.
        files.sync_dir(path)?;
        Ok(Self { path: path.to_owned(), segment_bytes, files, volume: Volume::unlimited() })
    }

    /// The path of the sync marker. It is beside the directory, so one sync makes both names
    /// durable.
    pub(super) fn marker_path(&self) -> PathBuf {
        self.path.with_extension("synced")
    }

    /// Sets the volume that has the directory.
    pub(super) fn on(self, volume: Volume) -> Self {
        Self { volume, ..self }
    }

    /// A segment is full at this size.
    pub(super) const fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    fn segment_path(&self, number: u64) -> PathBuf {
        self.path.join(format!("segment-{number:020}"))
    }

    fn spare_paths(&self) -> impl Iterator<Item = PathBuf> + use<'_> {
        (0..MAX_SPARE_SEGMENTS).map(|number| self.path.join(format!("spare-{number}")))
    }

    /// The numbers of all segments, oldest first. Fails if one is missing, or if there is an
    /// unknown file.
    pub(super) fn segment_numbers(&self) -> io::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for name in self.files.list(&self.path)? {
            match name.strip_prefix("segment-").map(str::parse) {
                Some(Ok(number)) => numbers.push(number),
                None if name == NEW_SEGMENT_FILE || name.starts_with("spare-") => {}
                _ => return Err(damaged(format!("unknown file in the log's directory: {name}"))),
            }
        }

        numbers.sort_unstable();
        match numbers.windows(2).find(|pair| pair[0] + 1 != pair[1]) {
            Some(pair) => Err(damaged(format!("segment {} of the log is missing", pair[0] + 1))),
            None => Ok(numbers),
        }
    }

    /// Opens a segment. For `base` see [`Segment::base`].
    pub(super) fn open_segment(&self, number: u64, base: u64) -> io::Result<Segment> {
        let path = self.segment_path(number);
        let file = self.files.open(&path)?;
        let header = SegmentHeader { number, salt: 0 };
        let mut segment =
            Segment { header, base, recycled_bytes: 0, path, file, is_damaged: false.into() };
        segment.header = segment.read_header()?;

        let found = segment.header.number;
        if found != number {
            return Err(damaged(format!(
                "the file of segment {number} has the header of segment {found}"
            )));
        }
        Ok(segment)
    }

    /// Creates a segment with its first records, synced. Uses a spare file, if there is one.
    pub(super) fn create_segment(
        &self,
        header: SegmentHeader,
        base: u64,
        records: &[Bytes],
    ) -> io::Result<Segment> {
        let new_path = self.path.join(NEW_SEGMENT_FILE);
        let (recycled_bytes, file) = match self.spare_paths().find(|path| self.files.exists(path)) {
            Some(spare) => {
                self.files.rename(&spare, &new_path)?;
                let file = self.files.open(&new_path)?;
                (file.bytes()?, file)
            }
            None => {
                let file = self.create_empty(&new_path)?;
                file.preallocate(self.segment_bytes)?;
                (0, file)
            }
        };

        let path = self.segment_path(header.number);
        let segment =
            Segment { header, base, recycled_bytes, path, file, is_damaged: false.into() };
        segment.file.write(0, &[header.to_header_bytes()])?;
        segment.file.write(SEGMENT_HEADER_BYTES as u64, records)?;
        segment.file.sync()?;

        self.files.rename(&new_path, &segment.path)?;
        self.files.sync_dir(&self.path)?;
        Ok(segment)
    }

    /// Creates the empty output file of `gc`. [`Self::add_gc_output`] makes it a segment.
    pub(super) fn create_gc_output(&self, salt: u64) -> io::Result<Segment> {
        let path = self.path.join(GC_OUTPUT_FILE);
        let file = self.create_empty(&path)?;
        let header = SegmentHeader { number: 0, salt };
        Ok(Segment { header, base: 0, recycled_bytes: 0, path, file, is_damaged: false.into() })
    }

    /// Deletes the output file of `gc`, if there is one.
    pub(super) fn delete_gc_output(&self) -> io::Result<()> {
        match self.files.remove(&self.path.join(GC_OUTPUT_FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Seals the output file of `gc`, in which the records reach up to offset `end`, and makes it
    /// the newest segment.
    pub(super) fn add_gc_output(
        &self,
        output: Segment,
        number: u64,
        base: u64,
        end: u64,
        shards: &[ShardFooter],
    ) -> io::Result<Segment> {
        let header = SegmentHeader { number, salt: output.header.salt };
        let path = self.segment_path(number);
        let segment = Segment {
            header,
            base,
            recycled_bytes: 0,
            path,
            file: output.file,
            is_damaged: false.into(),
        };

        segment.file.write(0, &[header.to_header_bytes()])?;
        self.write_footer(&segment, end, shards)?;

        self.files.rename(&output.path, &segment.path)?;
        self.files.sync_dir(&self.path)?;
        Ok(segment)
    }

    /// Free bytes on the disk.
    pub(super) fn free_bytes(&self) -> u64 {
        self.volume.space().free_bytes
    }

    /// Deletes the spare files if the volume is short of space.
    pub(super) fn delete_spares_if_short(&self) -> io::Result<()> {
        if !self.volume.space().is_short() {
            return Ok(());
        }

        self.spare_paths()
            .filter(|path| self.files.exists(path))
            .try_for_each(|path| self.files.remove(&path))
    }

    /// Truncates a segment at `end` and writes its footer, synced.
    pub(super) fn write_footer(
        &self,
        segment: &Segment,
        end: u64,
        shards: &[ShardFooter],
    ) -> io::Result<()> {
        let offset = u32::try_from(end).map_err(|_| io::Error::other("a segment reaches 4 GiB"))?;
        segment.file.set_len(end)?;
        segment.file.write(end, &[footer::encode(shards, segment.header, offset)])?;
        segment.file.sync()
    }

    /// Deletes the oldest segment. Its file is kept as a spare for a later segment, unless a reader
    /// still uses it or there are enough spares.
    pub(super) fn delete_segment(&self, segment: Arc<Segment>) -> io::Result<()> {
        let path = segment.path.clone();
        let spare = self.spare_paths().find(|path| !self.files.exists(path));
        // Only files of about the usual size are reused. The last segment before a shutdown can be
        // much shorter, and a segment that `gc` wrote much longer.
        let usable_bytes = self.segment_bytes..2 * self.segment_bytes;

        match (Arc::into_inner(segment), spare) {
            (Some(owned), Some(spare)) if usable_bytes.contains(&owned.file.bytes()?) => {
                self.files.rename(&path, &spare)?;
            }
            _ => self.files.remove(&path)?,
        }
        self.files.sync_dir(&self.path)
    }

    fn create_empty(&self, path: &Path) -> io::Result<Box<dyn OpenFile>> {
        let file = self.files.open_or_create(path)?;
        file.set_len(0)?;
        Ok(file)
    }
}
