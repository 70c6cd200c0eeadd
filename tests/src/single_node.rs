//! A single queue node for one test, with flags of the test's choice.
//!
//! A key pair is an API credential, which consists of an id and a secret. Dropping the node kills
//! its process and removes its directory.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use serde_json::json;
use tempfile::TempDir;
use tercet_client::{Client, ClientConfig};
use tercet_wait::{Wait, lazy};

use crate::local::{binary, temp_dir};

/// The timeout of each wait. It is generous, because the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Id and secret of the operator's key pair on a node started with [`SingleNode::with_keys`].
pub const OPERATOR: (&str, &str) = ("AKIDoperator", "operator-test-secret");

/// The key pairs that a node accepts besides those created with `tercet key create`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Keys {
    /// The node requires no key pair.
    NotRequired,
    /// The well-known key pair of local clusters: `AKIDlocal` with the secret `local`.
    Local,
    /// The local key pair and the operator's.
    Operator,
}

/// A running queue node that is the only member of its cluster.
pub struct SingleNode {
    dir: TempDir,
    child: Child,
    /// The gRPC address.
    pub grpc: String,
    /// The HTTP address.
    pub http: String,
    /// The address of CMQ's TCP protocol.
    pub tcp: String,
}

impl SingleNode {
    /// Starts a node that requires key pairs and accepts [`OPERATOR`].
    #[must_use]
    pub fn with_keys(extra_args: &[&str]) -> Self {
        Self::start(Keys::Operator, None, extra_args)
    }

    /// Starts a node that requires key pairs and accepts only `AKIDlocal` with the secret `local`.
    #[must_use]
    pub fn with_local_key(extra_args: &[&str]) -> Self {
        Self::start(Keys::Local, None, extra_args)
    }

    /// Starts a node that requires no key pair.
    #[must_use]
    pub fn keyless(extra_args: &[&str]) -> Self {
        Self::start(Keys::NotRequired, None, extra_args)
    }

    /// Starts a node that requires no key pair, with the gRPC address `grpc`.
    #[must_use]
    pub fn keyless_at(grpc: &str, extra_args: &[&str]) -> Self {
        Self::start(Keys::NotRequired, Some(grpc), extra_args)
    }

    /// Starts a node without key pairs on a tmpfs of `mib` MiB, which ends with the process.
    /// Returns `None` if this machine allows no mount namespace.
    #[must_use]
    pub fn on_volume(mib: u32) -> Option<Self> {
        let dir = temp_dir();
        let data = dir.path().join("1");
        fs::create_dir(&data).expect("create the data directory");
        let mounted = |program: &Path| {
            let script = format!(r#"mount -t tmpfs -o size={mib}m tmpfs "$0" && exec "$@""#);
            let mut command = Command::new("unshare");
            command.args(["--mount", "--map-root-user", "sh", "-c", &script]);
            command.arg(&data).arg(program);
            command
        };
        mounted(Path::new("true")).output().ok().filter(|output| output.status.success())?;
        Some(Self::spawn(mounted(&binary("tercet")), dir, Keys::NotRequired, None, &[]))
    }

    fn start(keys: Keys, grpc_address: Option<&str>, extra_args: &[&str]) -> Self {
        let command = Command::new(binary("tercet"));
        Self::spawn(command, temp_dir(), keys, grpc_address, extra_args)
    }

    fn spawn(
        mut command: Command,
        dir: TempDir,
        keys: Keys,
        grpc_address: Option<&str>,
        extra_args: &[&str],
    ) -> Self {
        let [grpc, http, tcp] = free_ports().map(|port| format!("127.0.0.1:{port}"));
        let grpc = grpc_address.map_or(grpc, str::to_owned);
        command.args([
            "server",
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
            .arg(dir.path().join("1"));
        match keys {
            Keys::NotRequired => {
                command.arg("--keyless");
            }
            Keys::Local => {}
            Keys::Operator => {
                command.arg("--operator-key").arg(write_operator_key(dir.path()));
            }
        }
        // Tests measure the node's memory. Without this, glibc keeps large blocks that were freed.
        command.env("MALLOC_MMAP_THRESHOLD_", "131072");
        let log = fs::File::create(dir.path().join("log")).expect("create the log file");
        let child = command
            .args(extra_args)
            .stdin(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("start the node");
        let pid = child.id();
        // `tercet --dir` finds the node through this file.
        let node = json!({ "node": "1", "pid": pid, "grpc": grpc, "http": http, "tcp": tcp });
        let file = json!({ "queue": [node] });
        fs::write(dir.path().join("cluster.json"), file.to_string()).expect("write cluster.json");
        Self { dir, child, grpc, http, tcp }
    }

    /// Kills the node, and starts it again on its data with the operator's key and these flags.
    #[must_use]
    pub fn restart_with_keys(mut self, extra_args: &[&str]) -> Self {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let dir = std::mem::replace(&mut self.dir, temp_dir());
        Self::spawn(
            Command::new(binary("tercet")),
            dir,
            Keys::Operator,
            Some(&self.grpc),
            extra_args,
        )
    }

    /// Waits until `/readyz` reports that the node is ready.
    #[must_use]
    pub fn wait_until_ready(self) -> Self {
        let wait = Wait::up_to(TIMEOUT);
        while !self
            .http_get("/readyz")
            .is_some_and(|page| page.contains("ready\n") && page.contains(" 200 "))
        {
            wait.sleep_blocking(lazy(|| format!("the node is not ready: {}", self.log())));
        }
        self
    }

    /// Connects a new client without credentials.
    pub async fn client(&self) -> Client {
        Client::connect(ClientConfig::new([&self.grpc])).await.expect("connect to the node")
    }

    /// The response to a GET request, with its status line and headers. Returns `None` if the
    /// request fails.
    #[must_use]
    pub fn http_get(&self, path: &str) -> Option<String> {
        self.http_get_with_headers(path, "")
    }

    /// Like [`Self::http_get`], with more headers. Each must end with CRLF.
    #[must_use]
    pub fn http_get_with_headers(&self, path: &str, headers: &str) -> Option<String> {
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

    /// Runs `tercet` on this node, with the key file `key` if given.
    #[must_use]
    pub fn run(&self, args: &[&str], key: Option<&Path>) -> Output {
        let mut command = Command::new(binary("tercet"));
        command.args(args).arg("--dir").arg(self.dir.path());
        if let Some(key) = key {
            command.arg("--key").arg(key);
        }
        command.output().expect("run tercet")
    }

    /// The operator's key file.
    #[must_use]
    pub fn operator_key(&self) -> PathBuf {
        self.dir.path().join("operator")
    }

    /// The node's temporary directory. Its data is in the subdirectory `1`.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// The id of the node's process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The node's resident memory.
    #[must_use]
    pub fn resident_bytes(&self) -> u64 {
        resident_bytes(self.child.id())
    }

    /// The node's log so far.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// Waits for the process to exit. Returns whether its exit code was 0.
    pub fn wait_for_exit(&mut self) -> bool {
        let wait = Wait::up_to(TIMEOUT);
        loop {
            if let Some(status) = self.child.try_wait().expect("poll the process") {
                return status.success();
            }
            wait.sleep_blocking(lazy(|| format!("the node did not exit: {}", self.log())));
        }
    }
}

impl Drop for SingleNode {
    fn drop(&mut self) {
        // Fails if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Writes the key file of [`OPERATOR`] into `dir` and returns its path.
fn write_operator_key(dir: &Path) -> PathBuf {
    let file = dir.join("operator");
    fs::write(&file, format!("{} {}", OPERATOR.0, OPERATOR.1)).expect("write the key file");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("set the file mode");
    file
}

/// The resident memory of a process.
#[must_use]
pub fn resident_bytes(pid: u32) -> u64 {
    let status =
        fs::read_to_string(format!("/proc/{pid}/status")).expect("read the process status");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let line = line.expect("VmRSS line").trim().trim_end_matches(" kB");
    line.parse::<u64>().expect("parse VmRSS") * 1024
}

/// Free ports that no other test gets.
#[must_use]
pub fn free_ports() -> [u16; 3] {
    let ports = tercet_net::reserve_ports(3).expect("loopback has free ports");
    ports.try_into().expect("three ports")
}
