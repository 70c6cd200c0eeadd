//! The identity file of a data directory. It records the format version, the feature level, the
//! node's id, and the cluster id (see [`crate::cluster_id`]).
//!
//! ```text
//!  format-version 4           see `FORMAT_VERSION`; version 1 has no such line
//!  feature-level 1
//!  node 3
//!  cluster 000000000000beef       once the node has joined a cluster
//!  sum 1a2b3c4d               the checksum of the lines above
//! ```
//! The file has the highest feature level of anything in the directory. It is written before the
//! first data of a new level, so that an older build refuses to start before it reads anything.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::Mutex;
use tercet_machine::{FORMAT_VERSION, FeatureLevel, format_version_of};
use tokio::time::Instant;

use crate::cluster_id::{ClusterGuard, ClusterId};
use crate::cluster_level::ClusterLevel;
use crate::data_dir::{IDENTITY, read_file, replace_file};
use crate::errors::StartError;
use crate::store_id::StoreIds;
use crate::volume::Volume;

/// Stores a feature level durably, before data of that level is written.
pub(crate) type LevelRecorder = Arc<dyn Fn(FeatureLevel) -> io::Result<()> + Send + Sync>;

/// The facts about a node and its data directory that its shards share.
#[derive(Clone)]
pub(crate) struct NodeMetadata {
    pub level: Arc<ClusterLevel>,
    pub record_level: LevelRecorder,
    /// The cluster id of the data directory, which identifies its cluster.
    pub cluster_guard: Arc<ClusterGuard>,
    /// The identities of this and other data directories.
    pub store_ids: Arc<StoreIds>,
    /// When the node started.
    pub started: Instant,
    pub volume: Volume,
    /// Empty if the node has none.
    pub zone: Arc<str>,
    /// How often a replica has had to repair a body or its rows.
    pub repairs: Arc<AtomicU64>,
    /// See [`crate::RaftNode::report_readiness`].
    pub is_ready: Arc<AtomicBool>,
}

impl NodeMetadata {
    /// Records the feature level of a replica, before it writes rows of that level.
    pub(crate) fn adopt_level(&self, level: FeatureLevel) -> io::Result<()> {
        (self.record_level)(level)?;
        self.level.observe(level).map_err(io::Error::other)
    }

    /// The metadata of a node that supports the latest feature level and has no data directory, as
    /// in tests and simulations.
    #[cfg(feature = "simulation")]
    pub(crate) fn latest() -> Self {
        Self {
            level: Arc::default(),
            repairs: Arc::default(),
            is_ready: Arc::default(),
            record_level: Arc::new(|_| Ok(())),
            cluster_guard: Arc::default(),
            store_ids: Arc::default(),
            started: Instant::now(),
            volume: Volume::unlimited(),
            zone: Arc::default(),
        }
    }
}

/// Fails if `data_dir` has data of another format version. Changes nothing. A node checks this
/// itself when it opens the directory.
pub fn check_format_version(data_dir: &Path) -> Result<(), StartError> {
    DataDirIdentity::read(data_dir).map(drop)
}

/// The content of an identity file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DataDirIdentity {
    pub node: u64,
    pub feature_level: FeatureLevel,
    pub cluster_id: ClusterId,
}

impl DataDirIdentity {
    /// Reads the identity of a data directory. Returns `None` if the directory has no identity file
    /// yet. Fails if it has another format version.
    pub(crate) fn read(data_dir: &Path) -> Result<Option<Self>, StartError> {
        let Some(text) = read_file(&data_dir.join(IDENTITY))? else { return Ok(None) };
        match format_version_of(&text) {
            Some(FORMAT_VERSION) => {
                Self::parse(&text).map(Some).ok_or(StartError::WrongFormat(text))
            }
            Some(found) => {
                Err(StartError::OtherFormatVersion { data_dir: data_dir.to_owned(), found })
            }
            None => Err(StartError::WrongFormat(text)),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines().skip(1);
        let level = lines.next()?.strip_prefix("feature-level ")?.parse().ok()?;
        let node = lines.next()?.strip_prefix("node ")?.parse().ok()?;
        let cluster_id = match lines.next() {
            Some(line) => line.strip_prefix("cluster ")?.parse().ok()?,
            None => ClusterId::NONE,
        };
        Some(Self { node, feature_level: FeatureLevel(level), cluster_id })
    }

    fn write(self, path: &Path) -> io::Result<()> {
        let Self { node, feature_level, cluster_id } = self;
        let mut text = format!(
            "format-version {FORMAT_VERSION}\nfeature-level {}\nnode {node}",
            feature_level.0
        );
        if cluster_id != ClusterId::NONE {
            text.push_str(&format!("\ncluster {cluster_id}"));
        }
        replace_file(path, &text)
    }

    /// Fails if the directory has data that a build with level `supported` cannot read.
    pub(crate) fn check_supported(&self, supported: FeatureLevel) -> Result<(), StartError> {
        if self.feature_level > supported {
            return Err(StartError::NewerFeatureLevel {
                found: self.feature_level.0,
                supported: supported.0,
            });
        }
        Ok(())
    }
}

/// The identity file of a running node.
pub(crate) struct IdentityFile {
    path: PathBuf,
    content: Mutex<DataDirIdentity>,
}

impl IdentityFile {
    /// Writes the identity of a new data directory, or checks the existing one. `supported` is the
    /// highest feature level of this build.
    pub(crate) fn open(
        data_dir: &Path,
        node: u64,
        supported: FeatureLevel,
    ) -> Result<Arc<Self>, StartError> {
        let path = data_dir.join(IDENTITY);
        let content = match DataDirIdentity::read(data_dir)? {
            Some(existing) => existing,
            None => {
                let feature_level = FeatureLevel::FIRST;
                let new = DataDirIdentity { node, feature_level, cluster_id: ClusterId::NONE };
                new.write(&path)?;
                new
            }
        };

        content.check_supported(supported)?;
        if content.node != node {
            return Err(StartError::WrongNode { found: content.node, expected: node });
        }
        Ok(Arc::new(Self { path, content: Mutex::new(content) }))
    }

    pub(crate) fn level_recorder(self: &Arc<Self>) -> LevelRecorder {
        let identity = Arc::clone(self);
        Arc::new(move |level| {
            identity.update(|content| content.feature_level = level.max(content.feature_level))
        })
    }

    /// Makes the guard for this directory's cluster id. A directory without data (`is_blank`)
    /// and without a stored id adopts the id of the cluster that it joins.
    pub(crate) fn cluster_guard(self: &Arc<Self>, is_blank: bool) -> ClusterGuard {
        let cluster_id = self.content.lock().cluster_id;
        let own = if is_blank && cluster_id == ClusterId::NONE { None } else { Some(cluster_id) };

        let identity = Arc::clone(self);
        ClusterGuard::new(own, move |cluster_id| identity.set_cluster_id(cluster_id))
    }

    /// Stores a cluster id durably.
    fn set_cluster_id(&self, cluster_id: ClusterId) -> io::Result<()> {
        self.update(|content| content.cluster_id = cluster_id)
    }

    fn update(&self, change: impl FnOnce(&mut DataDirIdentity)) -> io::Result<()> {
        let mut content = self.content.lock();
        let mut updated = *content;
        change(&mut updated);

        if updated != *content {
            updated.write(&self.path)?;
            *content = updated;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens a directory of this format version. `text` has the other lines of its identity file.
    fn open(text: &str, supported: u32) -> Result<Arc<IdentityFile>, StartError> {
        open_exactly(&format!("format-version {FORMAT_VERSION}\n{text}"), supported)
    }

    fn open_exactly(text: &str, supported: u32) -> Result<Arc<IdentityFile>, StartError> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        replace_file(&dir.path().join(IDENTITY), text).expect("written");
        IdentityFile::open(dir.path(), 3, FeatureLevel(supported))
    }

    #[test]
    fn only_its_node_and_no_older_build_opens_a_data_directory() {
        assert!(open("feature-level 1\nnode 3\n", 1).is_ok());
        assert!(open("feature-level 1\nnode 3\n", 2).is_ok());
        assert!(open("feature-level 2\nnode 3\n", 2).is_ok());
        assert!(open("feature-level 1\nnode 3\ncluster 000000000000beef\n", 1).is_ok());
        assert!(matches!(
            open("feature-level 2\nnode 3\n", 1),
            Err(StartError::NewerFeatureLevel { found: 2, supported: 1 })
        ));
        assert!(matches!(
            open("feature-level 1\nnode 4\n", 1),
            Err(StartError::WrongNode { found: 4, expected: 3 })
        ));
        let invalid = ["", "feature-level x\nnode 3\n", "feature-level 1\nnode 3\ncluster x\n"];
        for text in invalid {
            assert!(matches!(open(text, 1), Err(StartError::WrongFormat(_))), "{text:?}");
        }
    }

    #[test]
    fn an_earlier_and_a_later_format_version_are_refused() {
        for (text, version) in
            [("feature-level 1\nnode 3", 1), ("format-version 255\nnew lines", 255)]
        {
            let error = open_exactly(text, 1).err();
            assert!(
                matches!(error, Some(StartError::OtherFormatVersion { found, .. }) if found == version),
                "{error:?}"
            );
        }
        assert!(matches!(open_exactly("format-version x", 1), Err(StartError::WrongFormat(_))));
    }

    #[test]
    fn identity_file_has_a_golden_text() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let identity = IdentityFile::open(dir.path(), 3, FeatureLevel(5)).expect("a new directory");
        let cluster_id = ClusterId::first(0xbeef);
        identity.set_cluster_id(cluster_id).expect("written");
        identity.level_recorder()(FeatureLevel(2)).expect("written");
        let text = std::fs::read_to_string(dir.path().join(IDENTITY)).expect("the file");
        let lines = format!(
            "format-version {FORMAT_VERSION}\nfeature-level 2\nnode 3\ncluster 000000000000beef"
        );
        assert_eq!(text, format!("{lines}\nsum {:08x}\n", crc32fast::hash(lines.as_bytes())));
        let content = DataDirIdentity::read(dir.path()).expect("read").expect("it exists");
        let expected = DataDirIdentity { node: 3, feature_level: FeatureLevel(2), cluster_id };
        assert_eq!(content, expected);
        let reopened = IdentityFile::open(dir.path(), 3, FeatureLevel(5)).expect("it opens");
        assert_eq!(
            reopened.cluster_guard(true).own(),
            cluster_id,
            "a blank node stays in its cluster"
        );
    }

    #[test]
    fn feature_level_of_a_data_directory_never_decreases() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let identity = IdentityFile::open(dir.path(), 3, FeatureLevel(5)).expect("a new directory");
        let record = identity.level_recorder();
        for (level, expected) in [(1, 1), (4, 4), (2, 4)] {
            record(FeatureLevel(level)).expect("written");
            let content = DataDirIdentity::read(dir.path()).expect("read").expect("it exists");
            assert_eq!(content.feature_level, FeatureLevel(expected), "after {level}");
        }
        assert!(IdentityFile::open(dir.path(), 3, FeatureLevel(3)).is_err(), "an older build");
    }
}
