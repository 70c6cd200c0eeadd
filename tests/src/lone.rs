//! One queue node alone, told what a test wants to tell it, ended with the test.
//!
//! Must never: leave a process or a folder behind, or end a process by its name.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::local::binary;

/// A node is ready within this, with room for a machine under load.
const READY_MAX: Duration = Duration::from_secs(60);
/// Lowest port that is tried.
const PORT_MIN: u16 = 10_000;
/// Highest port from which on one is looked for, if the system does not say which ones it gives to outgoing connections.
const PORT_MAX: u16 = 32_000;
/// The operator's key pair that a node is given when it asks for keys.
pub const OPERATOR: (&str, &str) = ("AKIDoperator", "a-secret-of-no-worth");

/// Whose key pair a node takes besides those of its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Keys {
    /// Nobody's: it asks for none.
    Unasked,
    /// That of a local cluster alone.
    Local,
    /// The operator's, too.
    Operator,
}

/// A node.
pub struct LoneNode {
    folder: TempDir,
    child: Child,
    /// Where gRPC listens.
    pub grpc: String,
    /// Where HTTP listens.
    pub http: String,
    /// Where CMQ's TCP protocol is spoken.
    pub tcp: String,
}

impl LoneNode {
    /// A node that asks for keys, and takes the operator's.
    #[must_use]
    pub fn with_keys(more: &[&str]) -> Self {
        Self::start(Keys::Operator, None, more)
    }

    /// A node that asks for keys, and was given no operator's; it takes AKIDlocal / local.
    #[must_use]
    pub fn with_local_key(more: &[&str]) -> Self {
        Self::start(Keys::Local, None, more)
    }

    /// A node that asks for none.
    #[must_use]
    pub fn keyless(more: &[&str]) -> Self {
        Self::start(Keys::Unasked, None, more)
    }

    /// A node that asks for none, and listens for gRPC at `grpc`.
    #[must_use]
    pub fn keyless_at(grpc: &str, more: &[&str]) -> Self {
        Self::start(Keys::Unasked, Some(grpc), more)
    }

    fn start(keys: Keys, at: Option<&str>, more: &[&str]) -> Self {
        // The system's temporary folder may be memory; an fsync there means nothing.
        let folder = tempfile::Builder::new().prefix("tercet-test-").tempdir_in("/var/tmp");
        let folder = folder.expect("a temporary folder can be made");
        let [grpc, http, tcp] = ports().map(|port| format!("127.0.0.1:{port}"));
        let grpc = at.map_or(grpc, str::to_owned);
        let mut command = Command::new(binary("queue-server"));
        command.args([
            "--node",
            "1",
            "--local-key",
            "--push-allow",
            "loopback",
            "--member",
            &format!("1={grpc}"),
        ]);
        command
            .args(["--grpc", &grpc, "--http", &http, "--tcp", &tcp])
            .arg("--data")
            .arg(folder.path().join("1"));
        match keys {
            Keys::Unasked => {
                command.arg("--keyless");
            }
            Keys::Local => {}
            Keys::Operator => {
                command.arg("--operator-key").arg(operator_key(folder.path()));
            }
        }
        let log = fs::File::create(folder.path().join("log")).expect("the log can be made");
        let child =
            command.args(more).stdin(Stdio::null()).stderr(log).spawn().expect("the node starts");
        let node = serde_json::json!({ "node": "1", "pid": child.id(), "grpc": grpc, "http": http, "tcp": tcp });
        let file = serde_json::json!({ "queue": [node] });
        fs::write(folder.path().join("cluster.json"), file.to_string())
            .expect("the file can be written");
        Self { folder, child, grpc, http, tcp }
    }

    /// Waits until the node serves.
    #[must_use]
    pub fn ready(self) -> Self {
        let until = Instant::now() + READY_MAX;
        while !self
            .page("/readyz")
            .is_some_and(|page| page.contains("ready\n") && page.contains(" 200 "))
        {
            assert!(Instant::now() < until, "the node is not ready: {}", self.log());
            std::thread::sleep(Duration::from_millis(20));
        }
        self
    }

    /// Waits until its groups have a format.
    #[must_use]
    pub fn risen(self, format: u32) -> Self {
        let (until, format) = (Instant::now() + READY_MAX, format!(" {format}"));
        let has_risen = |page: String| {
            let mut formats = page
                .lines()
                .filter(|line| line.starts_with("tercet_group_feature_level{"))
                .peekable();
            formats.peek().is_some() && formats.all(|line| line.ends_with(&format))
        };
        while !self.page("/metrics").is_some_and(has_risen) {
            assert!(Instant::now() < until, "the format does not rise: {}", self.log());
            std::thread::sleep(Duration::from_millis(20));
        }
        self
    }

    /// A page of the node's HTTP address with its head, if it answers.
    #[must_use]
    pub fn page(&self, path: &str) -> Option<String> {
        self.page_with(path, "")
    }

    /// As [`Self::page`], asked for with more headers, each with the end of its line.
    #[must_use]
    pub fn page_with(&self, path: &str, headers: &str) -> Option<String> {
        let mut stream = TcpStream::connect(&self.http).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(10))).ok()?;
        write!(
            stream,
            "GET {path} HTTP/1.1\r\nhost: localhost\r\n{headers}connection: close\r\n\r\n"
        )
        .ok()?;
        let mut page = String::new();
        stream.read_to_string(&mut page).ok()?;
        Some(page)
    }

    /// Runs a verb of `cluster` on this node, with the key pair in `key` if there is one.
    #[must_use]
    pub fn cluster(&self, words: &[&str], key: Option<&Path>) -> Output {
        let mut command = Command::new(binary("tercet"));
        command.args(words).arg("--dir").arg(self.folder.path());
        if let Some(key) = key {
            command.arg("--key").arg(key);
        }
        command.output().expect("the cluster command runs")
    }

    /// The operator's key file.
    #[must_use]
    pub fn operator_key(&self) -> PathBuf {
        self.folder.path().join("operator")
    }

    /// The node's own folder.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Memory that the node holds. Units: bytes.
    #[must_use]
    pub fn resident_bytes(&self) -> u64 {
        resident_bytes(self.child.id())
    }

    /// What the node has said.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }

    /// Waits for the node to end by itself, and says whether it ended well.
    pub fn ended(&mut self) -> bool {
        let until = Instant::now() + READY_MAX;
        loop {
            if let Some(status) = self.child.try_wait().expect("the node is ours") {
                return status.success();
            }
            assert!(Instant::now() < until, "the node goes on: {}", self.log());
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for LoneNode {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn operator_key(folder: &Path) -> PathBuf {
    let file = folder.join("operator");
    fs::write(&file, format!("{} {}", OPERATOR.0, OPERATOR.1)).expect("the key can be written");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("its mode can be set");
    file
}

/// Memory that a process holds. Units: bytes.
#[must_use]
pub fn resident_bytes(process: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).expect("the node lives");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let line = line.expect("it holds memory").trim().trim_end_matches(" kB");
    line.parse::<u64>().expect("it is a number") * 1024
}

/// Ports that are free, below those that the system gives to outgoing connections: one of these may be taken again by whatever
/// connects on this machine before the node listens.
#[must_use]
pub fn ports() -> [u16; 3] {
    let outgoing = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let outgoing = outgoing.split_whitespace().next().and_then(|first| first.parse::<u16>().ok());
    let first = rand::random_range(PORT_MIN..outgoing.unwrap_or(PORT_MAX).max(PORT_MIN + 1));
    let mut free = (first..u16::MAX).filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok());
    [(); 3].map(|()| free.next().expect("a port is free"))
}
