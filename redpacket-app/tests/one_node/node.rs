//! Starts a node as a separate process, which ends with its test.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use redpacket_proto::admin::v1::audits_client::AuditsClient;
use redpacket_proto::admin::v1::{AuditRequest, UnlockRequest};
use tempfile::TempDir;
use tercet_proto::admin::v1::RecoverShardRequest;
use tercet_proto::admin::v1::members_client::MembersClient;
use tonic::transport::{Channel, Endpoint};

use crate::phone::acting_for;

/// How long a test waits for the node to start, or for any other condition.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The secret from which the node derives the keys that sign its tokens.
const SESSION_KEY: &str = "0123456789abcdef0123456789abcdef";
/// The credential of a program, which is a trusted back-end service: its name, a dot and a secret.
pub(crate) const PROGRAM_CREDENTIAL: &str = "tests.fedcba9876543210fedcba9876543210";

/// A running node. Its process is killed when this is dropped.
pub(crate) struct Node {
    process: Child,
    pub(crate) grpc: String,
    pub(crate) http: String,
    pub(crate) data: TempDir,
}

impl Drop for Node {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A free port that no other test gets.
fn free_port() -> u16 {
    tercet_net::reserve_ports(1).expect("loopback has a free port")[0]
}

impl Node {
    /// Starts a cluster of one node with additional flags, and does not wait for it. Nothing
    /// listens at the address of its queue.
    pub(crate) fn spawn(flags: &[&str]) -> Self {
        let data = tempfile::tempdir().expect("a folder can be made");
        let (grpc, http) =
            (format!("127.0.0.1:{}", free_port()), format!("127.0.0.1:{}", free_port()));
        let process = spawn_process(data.path(), &grpc, &http, flags);
        Self { process, grpc, http, data }
    }

    /// The highest resident memory of the process so far.
    pub(crate) fn peak_bytes(&self) -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process.id()));
        let status = status.expect("the node is running");
        let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
        1024 * kib.and_then(|kib| kib.trim().parse::<usize>().ok()).expect("Linux reports it")
    }

    /// Recovers these shards from this node, which makes them read-only.
    pub(crate) fn make_read_only(&self, shards: &[u32]) {
        for &shard in shards {
            self.operate(async |channel| {
                let request =
                    RecoverShardRequest { shard, lost: vec!["a2".to_owned()], abandon: false };
                let reply = MembersClient::new(channel).recover_shard(request).await;
                reply.expect("the only voter can recover its shard");
            });
        }
        // An audit needs a leader in each shard.
        self.wait_until("the shards have a leader again", || {
            self.operate(async |channel| {
                let reply = AuditsClient::new(channel).audit(AuditRequest::default()).await;
                reply.is_ok_and(|reply| reply.get_ref().ok)
            })
        });
    }

    /// Makes all shards writable.
    pub(crate) fn unlock(&self) {
        let reply = self.operate(async |channel| {
            let (mut client, mut job) = (AuditsClient::new(channel), 0);
            loop {
                let reply = client.unlock(UnlockRequest { job, book: false }).await;
                let reply = reply.expect("the unlock runs").into_inner();
                job = reply.audit.as_ref().map_or(0, |audit| audit.job);
                if job == 0 {
                    return reply;
                }
            }
        });
        assert!(reply.read_only_sets.is_empty(), "{reply:?}");
    }

    /// Makes gRPC calls and blocks until they end, in a test with or without a runtime.
    fn operate<T: Send>(&self, calls: impl AsyncFnOnce(Channel) -> T + Send) -> T {
        let endpoint = Endpoint::try_from(format!("http://{}", self.grpc)).expect("an address");
        let run = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(async { calls(endpoint.connect_lazy()).await })
        };
        std::thread::scope(|scope| scope.spawn(run).join().expect("the calls succeed"))
    }

    /// Kills the node and starts it again with its data.
    pub(crate) fn restart(&mut self, flags: &[&str]) {
        self.process.kill().expect("the node is running");
        self.process.wait().expect("the node exits");
        self.process = spawn_process(self.data.path(), &self.grpc, &self.http, flags);
    }
}

fn spawn_process(data: &Path, grpc: &str, http: &str, flags: &[&str]) -> Child {
    let credential = data.join("program.key");
    std::fs::write(&credential, PROGRAM_CREDENTIAL).expect("the credential is written");
    std::fs::set_permissions(&credential, Permissions::from_mode(0o600)).expect("its mode is set");
    Command::new(env!("CARGO_BIN_EXE_redpacket-app"))
        .arg("server")
        .env("TERCET_SESSION_KEY", SESSION_KEY)
        .arg("--program-key-file")
        .arg(credential)
        .args(["--node", "1", "--grpc", grpc, "--http", http, "--member", &format!("1={grpc}")])
        .args(["--queue", &format!("127.0.0.1:{}", free_port()), "--data"])
        .arg(data)
        .args(flags)
        .stderr(Stdio::null())
        .spawn()
        .expect("the node starts")
}

/// Starts a node and waits until it replies. Also returns a gRPC channel.
pub(crate) async fn start(flags: &[&str]) -> (Node, Channel) {
    let node = Node::spawn(flags);
    // This is a linearizable read, and needs no user.
    let reply = node.phone_with_retries().order(&acting_for(1), 1_u128.to_be_bytes()).await;
    reply.expect("the node answers in time");
    let endpoint = Endpoint::try_from(format!("http://{}", node.grpc)).expect("an address");
    let channel = endpoint.connect().await.expect("the node listens");
    (node, channel)
}

/// An id as the gRPC API takes it: 16 bytes.
pub(crate) fn id(number: u128) -> bytes::Bytes {
    bytes::Bytes::copy_from_slice(&number.to_be_bytes())
}

#[test]
fn a_node_does_not_start_if_the_record_of_its_restore_is_damaged() {
    let mut node = Node::start(&[]);
    std::fs::write(node.data.path().join("RESTORED"), "no checksum").expect("the file is written");
    node.restart(&[]);

    let wait = tercet_wait::Wait::up_to(WAIT_TIMEOUT);
    let status = loop {
        match node.process.try_wait().expect("the process exists") {
            Some(status) => break status,
            None => wait.sleep_blocking("the node keeps running"),
        }
    };
    assert!(!status.success(), "{status}");
}
