//! A file system in memory, on which only synced data is certain to survive a power failure.
//!
//! After a power failure, each unsynced sector, each unsynced length and each unsynced name has its
//! old or its new value, independently of all others. Real file systems keep more order than that.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::panic::Location;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::{Rng, RngExt as _};
use tercet_runtime::simulation::outside_process;

use super::file_system::{FileSystem, OpenFile};

/// The unit that a write never tears. It is smaller than a real one, so that small writes tear too.
const SECTOR_BYTES: usize = 64;

/// The place in the source code from which a sync is called.
pub(super) type SyncSite = &'static Location<'static>;

type SharedInode = Arc<Mutex<Inode>>;

#[derive(Debug, Default)]
struct Inode {
    content: Vec<u8>,
    synced_len: usize,
    /// The offset and the former bytes of each change since the last sync, oldest first.
    undo: Vec<(usize, Vec<u8>)>,
}

impl Inode {
    fn synced(content: Vec<u8>) -> SharedInode {
        Arc::new(Mutex::new(Self { synced_len: content.len(), content, undo: Vec::new() }))
    }

    fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        self.set_len(end.max(self.content.len()));
        self.undo.push((offset, self.content[offset..end].to_vec()));
        self.content[offset..end].copy_from_slice(bytes);
    }

    fn set_len(&mut self, len: usize) {
        if len < self.content.len() {
            self.undo.push((len, self.content.split_off(len)));
        } else {
            // Without optimisation, this is much faster than `resize`.
            self.content.append(&mut vec![0; len - self.content.len()]);
        }
    }

    fn after_power_failure(&self, rng: &mut impl Rng, written_share: f64) -> Vec<u8> {
        let mut disk = Self { content: self.content.clone(), ..Self::default() };
        for (offset, former) in self.undo.iter().rev() {
            disk.write(*offset, former);
        }

        let has_new_len = rng.random_bool(written_share);
        disk.set_len(if has_new_len { self.content.len() } else { self.synced_len });

        for (old, new) in
            disk.content.chunks_mut(SECTOR_BYTES).zip(self.content.chunks(SECTOR_BYTES))
        {
            if old != new && rng.random_bool(written_share) {
                let len = old.len().min(new.len());
                old[..len].copy_from_slice(&new[..len]);
            }
        }
        disk.content
    }
}

#[derive(Debug, Default)]
struct State {
    names: BTreeMap<PathBuf, SharedInode>,
    synced_names: BTreeMap<PathBuf, SharedInode>,
    /// After this many changes and syncs, all further ones fail.
    steps_left: Option<usize>,
    are_syncs_failing: bool,
    syncs: BTreeMap<SyncSite, usize>,
    /// A sync that does nothing, as if it were not in the code.
    skipped_sync: Option<SyncSite>,
}

impl State {
    fn take_step(&mut self) -> io::Result<()> {
        if let Some(steps) = &mut self.steps_left {
            *steps = steps.checked_sub(1).ok_or_else(|| io::Error::other("the disk is gone"))?;
        }
        Ok(())
    }

    /// Returns whether the sync takes effect.
    fn begin_sync(&mut self, site: SyncSite) -> io::Result<bool> {
        if self.skipped_sync == Some(site) {
            return Ok(false);
        }
        if self.are_syncs_failing {
            return Err(io::Error::other("the simulated fsync failed"));
        }

        self.take_step()?;
        *self.syncs.entry(site).or_default() += 1;
        Ok(true)
    }
}

/// A simulated file system. Clones are the same one.
#[derive(Clone, Debug, Default)]
pub(super) struct SimulatedFiles(Arc<Mutex<State>>);

impl SimulatedFiles {
    /// What a power failure at this moment leaves. Each unsynced part has reached the disk with the
    /// probability `written_share`.
    pub(super) fn after_power_failure(&self, rng: &mut impl Rng, written_share: f64) -> Self {
        let state = self.0.lock();
        let paths: BTreeSet<&PathBuf> =
            state.names.keys().chain(state.synced_names.keys()).collect();

        let mut names = BTreeMap::new();
        for path in paths {
            let source =
                if rng.random_bool(written_share) { &state.names } else { &state.synced_names };
            if let Some(inode) = source.get(path) {
                let content = inode.lock().after_power_failure(rng, written_share);
                names.insert(path.clone(), Inode::synced(content));
            }
        }

        Self(Arc::new(Mutex::new(State {
            synced_names: names.clone(),
            names,
            skipped_sync: state.skipped_sync,
            ..State::default()
        })))
    }

    /// Lets only this many more changes and syncs succeed, as if the process then died. `None` ends
    /// that.
    pub(super) fn fail_after(&self, steps: Option<usize>) {
        self.0.lock().steps_left = steps;
    }

    pub(super) fn set_syncs_failing(&self, are_failing: bool) {
        self.0.lock().are_syncs_failing = are_failing;
    }

    /// Whether the content of some file passes `test`.
    pub(super) fn any_file(&self, test: impl Fn(&[u8]) -> bool) -> bool {
        self.0.lock().names.values().any(|inode| test(&inode.lock().content))
    }
}

#[cfg(test)]
impl SimulatedFiles {
    pub(super) fn without_sync(skipped_sync: Option<SyncSite>) -> Self {
        Self(Arc::new(Mutex::new(State { skipped_sync, ..State::default() })))
    }

    /// How often each sync was called.
    pub(super) fn syncs(&self) -> BTreeMap<SyncSite, usize> {
        self.0.lock().syncs.clone()
    }

    pub(super) fn has_unsynced_writes(&self, dir: &Path) -> bool {
        let state = self.0.lock();
        state
            .names
            .iter()
            .any(|(path, inode)| path.parent() == Some(dir) && !inode.lock().undo.is_empty())
    }
}

impl FileSystem for SimulatedFiles {
    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.0.lock();
        let names = state.names.keys().filter_map(|path| path.strip_prefix(dir).ok());
        Ok(names.map(|name| name.display().to_string()).collect())
    }

    fn exists(&self, path: &Path) -> bool {
        self.0.lock().names.contains_key(path)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn OpenFile>> {
        let inode = self.0.lock().names.get(path).cloned().ok_or(io::ErrorKind::NotFound)?;
        Ok(Box::new(SimulatedFile { files: self.clone(), inode }))
    }

    fn open_or_create(&self, path: &Path) -> io::Result<Box<dyn OpenFile>> {
        self.0.lock().take_step()?;
        self.0.lock().names.entry(path.to_owned()).or_default();
        self.open(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.0.lock();
        state.take_step()?;
        let inode = state.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        state.names.insert(to.to_owned(), inode);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.0.lock();
        state.take_step()?;
        state.names.remove(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.0.lock();
        if state.begin_sync(Location::caller())? {
            let mut names = state.names.clone();
            names.retain(|path, _| path.parent() == Some(dir));
            state.synced_names.retain(|path, _| path.parent() != Some(dir));
            state.synced_names.append(&mut names);
        }
        Ok(())
    }
}

#[derive(Debug)]
struct SimulatedFile {
    files: SimulatedFiles,
    inode: SharedInode,
}

fn to_usize(bytes: u64) -> io::Result<usize> {
    usize::try_from(bytes).map_err(io::Error::other)
}

impl OpenFile for SimulatedFile {
    fn bytes(&self) -> io::Result<u64> {
        Ok(self.inode.lock().content.len() as u64)
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let from = to_usize(offset)?;
        let inode = self.inode.lock();
        let bytes = inode.content.get(from..from + buffer.len());
        buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write(&self, offset: u64, parts: &[Bytes]) -> io::Result<()> {
        let offset = to_usize(offset)?;
        if parts.iter().any(|part| !part.is_empty()) {
            self.files.0.lock().take_step()?;
            outside_process(|| self.inode.lock().write(offset, &parts.concat()));
        }
        Ok(())
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.files.0.lock().take_step()?;
        let len = to_usize(bytes)?;
        outside_process(|| self.inode.lock().set_len(len));
        Ok(())
    }

    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        self.set_len(bytes)
    }

    fn sync(&self) -> io::Result<()> {
        if self.files.0.lock().begin_sync(Location::caller())? {
            let mut inode = self.inode.lock();
            inode.synced_len = inode.content.len();
            inode.undo.clear();
        }
        Ok(())
    }
}
