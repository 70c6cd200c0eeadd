//! The calls that the log makes to the file system. Tests and the simulation replace it by a
//! simulated disk that loses what was not synced.
//!
//! The syncs are `#[track_caller]`, so that a test can leave out one of them at a time.

use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

/// The most slices that one vectored write accepts (`IOV_MAX` on Linux).
const MAX_SLICES: usize = 1024;

/// Directories. A change of a name is durable only after [`Self::sync_dir`].
pub(crate) trait FileSystem: Send + Sync {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// The names of the files in a directory, in any order.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    fn exists(&self, path: &Path) -> bool;

    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Box<dyn OpenFile>>;

    /// Opens a file for reading and writing. It is created if it is missing, and else keeps its
    /// content.
    fn open_or_create(&self, path: &Path) -> io::Result<Box<dyn OpenFile>>;

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    fn remove(&self, path: &Path) -> io::Result<()>;

    #[track_caller]
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
}

/// A file. It can still be read after it was removed.
pub(crate) trait OpenFile: std::fmt::Debug + Send + Sync {
    fn bytes(&self) -> io::Result<u64>;

    /// Fills `buffer`. Errors: `UnexpectedEof` if the file is too short.
    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;

    /// Writes the parts one after the other, without copying them.
    fn write(&self, offset: u64, parts: &[Bytes]) -> io::Result<()>;

    fn set_len(&self, bytes: u64) -> io::Result<()>;

    /// Allocates the blocks of an empty file, so that later syncs have less metadata to write.
    fn preallocate(&self, bytes: u64) -> io::Result<()>;

    /// Makes the content and the length durable.
    #[track_caller]
    fn sync(&self) -> io::Result<()>;

    /// Drops `bytes` from `offset` on from the page cache, so that the next read comes from the
    /// disk. If `bytes` is `None`, the range ends with the file. The kernel can ignore this advice.
    fn drop_cache(&self, _offset: u64, _bytes: Option<NonZeroU64>) {}
}

/// The file system of the operating system.
pub(super) struct OsFileSystem;

impl FileSystem for OsFileSystem {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        fs::create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        fs::read_dir(dir)?
            .map(|item| Ok(item?.file_name().to_string_lossy().into_owned()))
            .collect()
    }

    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn OpenFile>> {
        Ok(Box::new(File::options().read(true).write(true).open(path)?))
    }

    fn open_or_create(&self, path: &Path) -> io::Result<Box<dyn OpenFile>> {
        Ok(Box::new(
            File::options().read(true).write(true).create(true).truncate(false).open(path)?,
        ))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }
}

impl OpenFile for File {
    fn bytes(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }

    fn write(&self, mut offset: u64, parts: &[Bytes]) -> io::Result<()> {
        let mut slices: Vec<IoSlice<'_>> =
            parts.iter().filter(|part| !part.is_empty()).map(|part| IoSlice::new(part)).collect();

        for mut unwritten in slices.chunks_mut(MAX_SLICES) {
            while !unwritten.is_empty() {
                let written = rustix::io::pwritev(self, unwritten, offset)?;
                if written == 0 {
                    return Err(io::ErrorKind::WriteZero.into());
                }
                offset += written as u64;
                IoSlice::advance_slices(&mut unwritten, written);
            }
        }
        Ok(())
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        Self::set_len(self, bytes)
    }

    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        match fallocate(self, FallocateFlags::empty(), 0, bytes) {
            // If the file system does not support this, the file grows with its writes.
            // The two errors differ only on macOS.
            Err(error) if error == Errno::OPNOTSUPP || error == Errno::NOTSUP => Ok(()),
            other => Ok(other?),
        }
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    // macOS has no such call.
    #[cfg(not(target_vendor = "apple"))]
    fn drop_cache(&self, offset: u64, bytes: Option<NonZeroU64>) {
        let _ = rustix::fs::fadvise(self, offset, bytes, rustix::fs::Advice::DontNeed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncs_reach_the_kernel() {
        // Linux refuses to sync this file.
        let path = Path::new("/dev/null");
        let file = OsFileSystem.open(path).expect("opened");

        for result in [file.sync(), OsFileSystem.sync_dir(path)] {
            assert_eq!(result.map_err(|error| error.kind()), Err(io::ErrorKind::InvalidInput));
        }
    }
}
