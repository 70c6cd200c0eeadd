//! The directory of a local cluster, which is a cluster that runs as processes on this machine. The
//! file cluster.json in it lists the nodes with their addresses and process ids. A queue node runs
//! the queue server, and an app node runs the payment server.
//!
//! The file is replaced by rename, under a lock, so that concurrent commands do not undo each
//! other's changes.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
pub use tercet_admin::NodeKind;

use crate::connection::{self, CredentialFiles};
use crate::error::Error;
use crate::files::{if_present, is_present};

/// The name of the cluster key's file, which is in the folder of the operator's key pair.
pub(crate) const CLUSTER_KEY_FILE: &str = "cluster.key";

const FILE: &str = "cluster.json";
const TEMPORARY_FILE: &str = "cluster.json.new";
const LOCK: &str = "cluster.lock";

/// The name of the binary of a server.
pub(crate) const fn binary_name(kind: NodeKind) -> &'static str {
    match kind {
        NodeKind::Queue => "tercet",
        NodeKind::App => "redpacket-app",
    }
}

/// A node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEntry {
    /// Its name: `1` for a queue node, `a1` for an app node.
    pub node: String,
    /// The process id from its last start.
    pub pid: u32,
    /// gRPC address.
    pub grpc: String,
    /// HTTP address.
    pub http: String,
    /// Address for CMQ's TCP protocol, on queue nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tcp: Option<String>,
    /// Address for the gRPC calls of applications, on the queue nodes of a local cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_grpc: Option<String>,
}

impl NodeEntry {
    /// The kind of the node with this name. The names of app nodes start with `a`.
    pub fn kind_of(name: &str) -> NodeKind {
        if name.starts_with('a') { NodeKind::App } else { NodeKind::Queue }
    }

    /// The number of the node among those of its kind.
    pub fn number(&self) -> &str {
        self.node.trim_start_matches('a')
    }
}

/// All nodes of a cluster: the content of cluster.json, or the nodes that were discovered through
/// `--server`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterFile {
    /// Queue nodes.
    pub queue: Vec<NodeEntry>,
    /// App nodes.
    #[serde(default)]
    pub app: Vec<NodeEntry>,
    /// The port on loopback at which a local cluster serves SQS, whichever nodes are up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sqs_port: Option<u16>,
    /// The same for gRPC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grpc_port: Option<u16>,
    /// The first number of queue shards, if it is not the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue_shards: Option<u32>,
    /// The first number of sets of the payment server, if it is not the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sets: Option<u32>,
    /// The number of zones, over which the nodes are spread in turn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zones: Option<u64>,
    /// Further arguments of each queue node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queue_flags: Vec<String>,
    /// Further arguments of each app node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub app_flags: Vec<String>,
    /// The nodes that have left a local cluster. Their names are not used again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<String>,
}

impl ClusterFile {
    /// Every node, queue nodes first.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeKind, &NodeEntry)> {
        let queue = self.queue.iter().map(|node| (NodeKind::Queue, node));
        queue.chain(self.app.iter().map(|node| (NodeKind::App, node)))
    }

    /// The nodes of a kind.
    pub fn of(&self, kind: NodeKind) -> &[NodeEntry] {
        match kind {
            NodeKind::Queue => &self.queue,
            NodeKind::App => &self.app,
        }
    }

    /// The nodes of a kind.
    pub fn of_mut(&mut self, kind: NodeKind) -> &mut Vec<NodeEntry> {
        match kind {
            NodeKind::Queue => &mut self.queue,
            NodeKind::App => &mut self.app,
        }
    }

    /// The node with this name. Fails if there is none.
    pub fn find(&self, name: &str) -> Result<(NodeKind, &NodeEntry), Error> {
        self.nodes().find(|(_, node)| node.node == name).ok_or_else(|| Error::NodeNotFound {
            node: name.to_owned(),
            known: self.nodes().map(|(_, node)| node.node.as_str()).collect::<Vec<_>>().join(", "),
        })
    }

    /// The zone of a node of a local cluster. Of three zones, z1 has the nodes 1, 4, 7 and so on.
    pub fn zone_of(&self, entry: &NodeEntry) -> Option<String> {
        let index = entry.number().parse::<u64>().ok()?.checked_sub(1)?;
        Some(format!("z{}", index.checked_rem(self.zones?)? + 1))
    }

    /// Records the process id of a node.
    pub fn set_pid(&mut self, name: &str, pid: u32) {
        let mut nodes = self.queue.iter_mut().chain(&mut self.app);
        if let Some(node) = nodes.find(|node| node.node == name) {
            node.pid = pid;
        }
    }

    /// gRPC addresses of the nodes of a kind.
    pub fn addresses(&self, kind: NodeKind) -> Vec<String> {
        self.of(kind).iter().map(|node| node.grpc.clone()).collect()
    }
}

/// The default directory.
pub const DEFAULT_DIR: &str = "./tercet-local";

/// Option for the directory of a local cluster.
#[derive(Clone, Debug, clap::Args)]
pub struct DirOption {
    /// Directory of a local cluster.
    #[arg(long = "dir", env = "TERCET_DIR", default_value = DEFAULT_DIR, value_name = "DIR")]
    pub path: PathBuf,
}

impl AsRef<Path> for DirOption {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

/// The directory of a local cluster. Its path is absolute, because the nodes' command lines contain
/// it.
#[derive(Clone, Debug)]
pub struct ClusterDir {
    path: PathBuf,
}

impl ClusterDir {
    /// Whether a directory has a cluster. One that cannot be read may have one, so it counts.
    /// Otherwise a command that is meant for it would go to another cluster.
    pub(crate) fn has_cluster(path: &Path) -> bool {
        path.is_dir() && !matches!(is_present(&path.join(FILE)), Ok(false))
    }

    /// Opens the directory of a cluster, and uses its credentials for all calls. Fails with
    /// `NoCluster` if it has no cluster, and with another error if one of its files cannot be read.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, Error> {
        let path = path.as_ref();
        let absolute = match path.canonicalize() {
            Ok(absolute) => absolute,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(Error::NoCluster { dir: path.to_owned() });
            }
            Err(error) => return Err(Error::on(path)(error)),
        };

        let directory = Self { path: absolute };
        if directory.read()?.is_none() {
            return Err(Error::NoCluster { dir: path.to_owned() });
        }

        directory.use_credentials()?;
        Ok(directory)
    }

    /// Opens a directory, and creates it if necessary. Fails if it cannot be created.
    pub fn create(path: impl AsRef<Path>) -> Result<Self, Error> {
        let path = path.as_ref();
        fs::create_dir_all(path).map_err(Error::on(path))?;
        Ok(Self { path: path.canonicalize().map_err(Error::on(path))? })
    }

    /// Its path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Makes this process use the key pair and the certificate of the cluster's operator for all
    /// calls. Fails if one of them exists but cannot be read.
    pub fn use_credentials(&self) -> Result<(), Error> {
        let files = CredentialFiles {
            key: if_present(self.operator_key())?,
            certs: if_present(self.operator_certs())?,
        };
        connection::configure(&files)
    }

    /// The path of the operator's key pair. The file exists if the cluster requires keys.
    pub(crate) fn operator_key(&self) -> PathBuf {
        self.path.join("operator.key")
    }

    /// The path of the key that encrypts the stored secrets.
    pub(crate) fn cluster_key(&self) -> PathBuf {
        self.path.join(CLUSTER_KEY_FILE)
    }

    /// The directory of the certificate authority. It exists if the cluster uses TLS.
    pub(crate) fn authority(&self) -> PathBuf {
        self.path.join("certs/authority")
    }

    /// The directory of the operator's certificate.
    pub(crate) fn operator_certs(&self) -> PathBuf {
        self.certs("operator")
    }

    /// The directory of a node's certificate.
    pub(crate) fn certs(&self, node: &str) -> PathBuf {
        self.path.join("certs").join(node)
    }

    /// The data directory of a node.
    pub fn data(&self, node: &str) -> PathBuf {
        self.path.join(node)
    }

    /// The log file of a node.
    pub fn log(&self, node: &str) -> PathBuf {
        self.path.join(format!("{node}.log"))
    }

    /// The nodes of the cluster. Fails if the directory has no cluster.json.
    pub fn cluster(&self) -> Result<ClusterFile, Error> {
        self.read()?.ok_or_else(|| Error::NoCluster { dir: self.path.clone() })
    }

    /// The nodes of the cluster, or `None` if the directory has no cluster.json. Fails if that file
    /// cannot be read or parsed.
    pub fn read(&self) -> Result<Option<ClusterFile>, Error> {
        let path = self.path.join(FILE);
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map(Some)
                .map_err(|error| Error::on(&path)(error.into())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::on(&path)(error)),
        }
    }

    /// Waits for the lock of the directory. Other commands cannot change the cluster until the
    /// result is dropped. Fails if the lock file cannot be created or locked.
    pub fn lock(&self) -> Result<File, Error> {
        let path = self.path.join(LOCK);
        let lock = File::create(&path).map_err(Error::on(&path))?;
        lock.lock().map_err(Error::on(&path))?;
        Ok(lock)
    }

    /// Replaces the list of nodes. The caller must hold the lock. Fails if the file cannot be
    /// written.
    pub fn write(&self, cluster: &ClusterFile) -> Result<(), Error> {
        let path = self.path.join(FILE);
        let mut bytes =
            serde_json::to_vec_pretty(cluster).map_err(|error| Error::on(&path)(error.into()))?;
        bytes.push(b'\n');

        let temporary = self.path.join(TEMPORARY_FILE);
        fs::write(&temporary, bytes).map_err(Error::on(&temporary))?;
        fs::rename(&temporary, &path).map_err(Error::on(&path))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A cluster of one queue node and one app node.
    pub(crate) fn sample() -> ClusterFile {
        let node = |name: &str, port: u16, tcp: Option<u16>| NodeEntry {
            node: name.to_owned(),
            pid: 7,
            grpc: format!("127.0.0.1:{port}"),
            http: format!("127.0.0.1:{}", port + 1),
            tcp: tcp.map(|port| format!("127.0.0.1:{port}")),
            public_grpc: None,
        };
        ClusterFile {
            queue: vec![node("1", 100, Some(102))],
            app: vec![node("a1", 200, None)],
            ..ClusterFile::default()
        }
    }

    #[test]
    fn the_file_has_the_fields_that_scripts_use() {
        let path = tempfile::tempdir().expect("a temporary directory");
        let directory = ClusterDir::create(path.path()).expect("the directory");
        assert!(matches!(directory.cluster(), Err(Error::NoCluster { .. })));
        directory.write(&sample()).expect("the file is written");
        assert_eq!(directory.cluster().expect("the file is read"), sample());
        let text = fs::read_to_string(path.path().join(FILE)).expect("the file is read");
        let json: serde_json::Value = serde_json::from_str(&text).expect("JSON");
        let expected = serde_json::json!({
            "queue": [{"node": "1", "pid": 7, "grpc": "127.0.0.1:100", "http": "127.0.0.1:101", "tcp": "127.0.0.1:102"}],
            "app": [{"node": "a1", "pid": 7, "grpc": "127.0.0.1:200", "http": "127.0.0.1:201"}],
        });
        assert_eq!(json, expected);
    }

    #[test]
    fn a_cluster_that_cannot_be_read_is_not_taken_for_none() {
        let path = tempfile::tempdir().expect("a temporary directory");
        assert!(!ClusterDir::has_cluster(path.path()));

        let file = path.path().join(FILE);
        std::os::unix::fs::symlink(&file, &file).expect("a link to itself");
        assert!(ClusterDir::has_cluster(path.path()));
    }

    #[test]
    fn a_node_is_found_by_its_name() {
        let mut cluster = sample();
        cluster.set_pid("a1", 9);
        let (kind, node) = cluster.find("a1").expect("a node");
        assert_eq!((kind, node.pid, node.number()), (NodeKind::App, 9, "1"));
        let error = cluster.find("2").expect_err("no such node");
        assert_eq!(error.to_string(), r#"node "2" not found; the nodes are: 1, a1"#);
    }

    #[test]
    fn a_key_pair_that_cannot_be_read_is_an_error() {
        let path = tempfile::tempdir().expect("a temporary directory");
        let directory = ClusterDir::create(path.path()).expect("the directory");
        let key = directory.operator_key();
        std::os::unix::fs::symlink(&key, &key).expect("a link to itself");

        assert!(directory.use_credentials().is_err());
    }
}
