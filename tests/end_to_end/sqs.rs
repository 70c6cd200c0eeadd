//! Unmodified AWS clients against a cluster of three nodes. The programs are in `tests/sqs`.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tercet_net::CertName;
use tercet_tests::local::{LocalCluster, output_text};
use tercet_tests::repository::{read, root};
use tercet_tests::single_node::{SingleNode, free_ports};
use tercet_tests::skipped::report_skip;
use tercet_wait::{Wait, lazy};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;

use crate::fixtures::{KillOnDrop, issue_certificate};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(180);
/// The test's load balancer drops every nth reply to a send or a publish.
const LOSS_INTERVAL: u64 = 20;
/// `load_boto3.py` resolves this name to all nodes. A node on loopback refuses other host names.
const DNS_ENDPOINT: &str = "http://localhost:9324";
pub(crate) const HAPROXY: &str = "/usr/sbin/haproxy";

/// A client program. Its processes end with the test.
pub(crate) struct ClientProcess {
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
}

impl ClientProcess {
    fn start(cluster: &LocalCluster, name: &str, address: &str, command: &mut Command) -> Self {
        Self::start_with_url(cluster.path(), name, &format!("http://{address}"), command)
    }

    /// Starts the program in `dir`, which also gets the files with its output.
    pub(crate) fn start_with_url(dir: &Path, name: &str, url: &str, command: &mut Command) -> Self {
        let [stdout, stderr] =
            ["out", "err"].map(|extension| dir.join(format!("{name}.{extension}")));
        let child = command
            .env("AWS_ENDPOINT_URL", url)
            .envs([("AWS_ACCESS_KEY_ID", "AKIDlocal"), ("AWS_SECRET_ACCESS_KEY", "local")])
            .envs([("AWS_REGION", "eu-west-1"), ("AWS_DEFAULT_REGION", "eu-west-1")])
            .envs([("AWS_CONFIG_FILE", "/dev/null"), ("no_proxy", "127.0.0.1,localhost")])
            .env_remove("AWS_PROFILE")
            .current_dir(dir)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(File::create(&stdout).expect("create a file"))
            .stderr(File::create(&stderr).expect("create a file"))
            .spawn()
            .expect("start the client");
        Self { child, stdout, stderr }
    }

    fn stderr_text(&self) -> String {
        let text = fs::read_to_string(&self.stderr).unwrap_or_default();
        format!("{}:\n{text}", self.stderr.display())
    }

    /// Waits until the program has finished `rounds` more rounds of sends. It prints one line for
    /// each round.
    pub(crate) fn wait_for_progress(&mut self, rounds: usize) {
        let lines = || fs::read_to_string(&self.stdout).unwrap_or_default().lines().count();
        let target = lines() + rounds;
        let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(50));
        while lines() < target {
            let is_running = self.child.try_wait().expect("poll the client").is_none();
            assert!(is_running, "no progress: {}", self.stderr_text());
            wait.sleep_blocking(lazy(|| format!("no progress: {}", self.stderr_text())));
        }
    }

    pub(crate) fn close_stdin(&mut self) {
        self.child.stdin.take();
    }

    fn finish(self) -> String {
        self.finish_within(TIMEOUT)
    }

    /// Waits for a successful exit, and returns the output.
    pub(crate) fn finish_within(mut self, timeout: Duration) -> String {
        let wait = Wait::up_to(timeout).every(Duration::from_millis(50));
        loop {
            if let Some(status) = self.child.try_wait().expect("poll the client") {
                assert!(status.success(), "{}", self.stderr_text());
                return fs::read_to_string(&self.stdout).expect("read the output");
            }
            wait.sleep_blocking(lazy(|| {
                format!("the client does not exit: {}", self.stderr_text())
            }));
        }
    }
}

impl Drop for ClientProcess {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _ = self.child.wait();
    }
}

/// Runs a script that installs test dependencies, and returns its output. The script has nothing
/// left to do if `tests/run` has already run it.
pub(crate) fn install(script: &str) -> String {
    let output = Command::new(root().join(script)).output().expect("run the installer");
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

pub(crate) fn program(interpreter: &str, file: &str) -> Command {
    let mut command = Command::new(interpreter);
    command.arg(root().join("tests/sqs").join(file));
    command
}

/// A folder of packages that `tests/sqs/venv` installs beside its Python, for `PYTHONPATH`.
pub(crate) fn packages(python: &str, folder: &str) -> PathBuf {
    Path::new(python).ancestors().nth(2).expect("the venv").join(folder)
}

/// The name and the HTTP address of each node.
pub(crate) fn nodes(cluster: &LocalCluster) -> Vec<(String, String)> {
    let file = cluster.cluster_file();
    let nodes = file["queue"].as_array().expect("nodes in cluster.json");
    let text = |value: &serde_json::Value| value.as_str().expect("a text").to_owned();
    nodes.iter().map(|node| (text(&node["node"]), text(&node["http"]))).collect()
}

/// Starts a node that serves HTTPS to clients without a certificate. Returns it and its CA file.
fn start_tls_node(dir: &Path) -> (SingleNode, PathBuf) {
    let certs = dir.join("tls");
    issue_certificate(&dir.join("ca"), &certs, &CertName::node("queue", 1), 365);

    let args = ["--tls", certs.to_str().expect("UTF-8"), "--tls-open", "http"];
    let (node, ca_file) = (SingleNode::with_local_key(&args), certs.join("ca.crt"));
    let mut curl = Command::new("curl");
    curl.args("-sSf --noproxy * --retry 60 --retry-delay 1 --retry-connrefused".split(' '));
    curl.arg("--cacert").arg(&ca_file).arg(format!("https://{}/readyz", node.http));
    let ready = curl.output().expect("run curl");
    assert!(ready.status.success(), "{}{}", output_text(&ready), node.log());
    (node, ca_file)
}

/// A TCP load balancer that uses the first of `addresses` that accepts a connection. `sends` counts
/// the replies to sends and publishes.
pub(crate) async fn run_load_balancer(
    listener: TcpListener,
    addresses: Vec<String>,
    sends: Arc<AtomicU64>,
) {
    while let Ok((client, _)) = listener.accept().await {
        for address in &addresses {
            if let Ok(node) = TcpStream::connect(address).await {
                tokio::spawn(relay(client, node, Arc::clone(&sends)));
                break;
            }
        }
    }
}

/// Runs such a load balancer for as long as the returned runtime exists. Also returns its URL.
pub(crate) fn start_load_balancer(addresses: Vec<String>) -> (Runtime, String) {
    let runtime = Runtime::new().expect("start a runtime");
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("its address"));
    runtime.spawn(run_load_balancer(listener, addresses, Arc::default()));
    (runtime, url)
}

/// Relays one connection. Instead of forwarding some replies to sends, it closes the connection.
/// The messages are stored by then, so the SDK's retry must not store them again.
async fn relay(mut client: TcpStream, mut node: TcpStream, sends: Arc<AtomicU64>) {
    let _ = (client.set_nodelay(true), node.set_nodelay(true));
    let ((mut from_client, mut to_client), (mut from_node, mut to_node)) =
        (client.split(), node.split());
    let replies = async {
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(length @ 1..) = from_node.read(&mut buffer).await {
            let reply = &buffer[..length];
            let text = String::from_utf8_lossy(reply);
            let is_send = text.starts_with("HTTP/")
                && (text.contains("MD5OfMessageBody") || text.contains("<PublishResult>"));
            let is_lost =
                is_send && sends.fetch_add(1, Ordering::Relaxed).is_multiple_of(LOSS_INTERVAL);
            if is_lost || to_client.write_all(reply).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        _ = tokio::io::copy(&mut from_client, &mut to_node) => {}
        () = replies => {}
    }
}

#[cfg(feature = "clients")]
#[test]
fn boto3_uses_every_action_with_both_protocols() {
    let python = install("tests/sqs/venv");
    // Only an old version of boto3 still uses the query protocol of SQS.
    let old_boto3 = packages(&python, "query");
    let cluster = LocalCluster::start();
    let nodes = nodes(&cluster);
    let mut json = program(&python, "test_boto3.py");
    json.env("SQS_PROTOCOL", "json");
    let mut query = program(&python, "test_boto3.py");
    query.env("SQS_PROTOCOL", "query").env("PYTHONPATH", old_boto3);

    let json = ClientProcess::start(&cluster, "json", &nodes[0].1, &mut json);
    let query = ClientProcess::start(&cluster, "query", &nodes[1].1, &mut query);

    let (tls_node, ca_file) = start_tls_node(cluster.path());
    let mut tls = program(&python, "test_boto3.py");
    tls.env("AWS_CA_BUNDLE", ca_file).args([
        "Queues.test_create_find_and_delete",
        "Messages.test_size_limits",
        "Messages.test_presigned_get_at_the_queue_url",
    ]);
    let url = format!("https://{}", tls_node.http);
    ClientProcess::start_with_url(cluster.path(), "tls", &url, &mut tls).finish();
    json.finish();
    query.finish();
}

#[cfg(feature = "slow")]
#[test]
fn sdks_lose_and_duplicate_nothing_when_nodes_are_killed_and_replies_are_lost() {
    let python = install("tests/sqs/venv");
    install("tests/web/install");
    let cluster = LocalCluster::start();
    let (names, addresses): (Vec<String>, Vec<String>) = nodes(&cluster).into_iter().unzip();
    let runtime = Runtime::new().expect("start a runtime");
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a free port");
    let endpoint = listener.local_addr().expect("its address").to_string();
    let sends = Arc::new(AtomicU64::new(0));
    runtime.spawn(run_load_balancer(listener, addresses.clone(), Arc::clone(&sends)));

    let python = python.as_str();
    let balanced = [(python, "load_boto3.py"), ("node", "load_sdk.js"), (python, "load_celery.py")]
        .map(|(interpreter, file)| {
            ClientProcess::start(&cluster, file, &endpoint, &mut program(interpreter, file))
        });
    // One more client has no load balancer, but a DNS name with the three addresses.
    let mut by_name = program(python, "load_boto3.py");
    by_name.args(&addresses);
    let mut clients = Vec::from(balanced);
    clients.push(ClientProcess::start_with_url(cluster.path(), "dns", DNS_ENDPOINT, &mut by_name));
    let mut wait_for_progress =
        || clients.iter_mut().for_each(|client| client.wait_for_progress(3));
    wait_for_progress();
    // First kill the node to which all clients are connected, then kill the leader twice.
    for round in 0..3 {
        let victim = if round == 0 {
            cluster.run_ok(&["dev", "kill", &names[0], "--signal", "9"]);
            names[0].clone()
        } else {
            cluster.kill_leader()
        };
        wait_for_progress();
        cluster.run_ok(&["dev", "start", &victim]);
        cluster.wait_until_healthy();
    }
    clients.iter_mut().for_each(ClientProcess::close_stdin);
    for client in clients {
        client.finish();
    }
    assert!(sends.load(Ordering::Relaxed) > 2 * LOSS_INTERVAL, "too few replies were dropped");
}

/// Starts HAProxy as docs/operate/load-balancer.md configures it. Returns it and its address.
fn start_documented_haproxy(cluster: &LocalCluster) -> (KillOnDrop, String) {
    let page = read("docs/operate/load-balancer.md");
    let block = page.split("```").find(|block| block.starts_with("text\nlisten sqs"));
    let address = format!("127.0.0.1:{}", free_ports()[0]);
    let mut config = block.expect("the configuration")["text".len()..].replace(":9324", &address);
    for (name, http) in nodes(cluster) {
        config = config.replace(&format!("10.0.0.{name}:7201"), &http);
    }
    let file = cluster.path().join("haproxy.cfg");
    fs::write(&file, config).expect("write the configuration");
    let haproxy = Command::new(HAPROXY).args(["-db", "-f"]).arg(file).spawn();
    let haproxy = KillOnDrop(haproxy.expect("start HAProxy"));
    Wait::up_to(TIMEOUT)
        .until_blocking("HAProxy listens", || std::net::TcpStream::connect(&address).is_ok());
    (haproxy, address)
}

#[cfg(feature = "slow")]
#[test]
fn a_rolling_restart_behind_the_documented_haproxy_ends_no_celery_worker() {
    // The default of the server, which a local cluster turns off.
    const DELAY: [(&str, &str); 1] = [("TERCET_SHUTDOWN_DELAY_MS", "3000")];
    if !Path::new(HAPROXY).exists() {
        return report_skip("HAProxy is missing; run: apt-get install haproxy");
    }
    let python = install("tests/sqs/venv");
    let cluster = LocalCluster::empty();
    cluster.run_ok_with_env(&["dev", "up"], &DELAY);
    let (_haproxy, address) = start_documented_haproxy(&cluster);
    let mut celery = program(&python, "load_celery.py");
    celery.env("WORKERS_MUST_SURVIVE", "yes");
    let mut celery = ClientProcess::start(&cluster, "celery", &address, &mut celery);
    celery.wait_for_progress(3);
    for (index, (name, _)) in nodes(&cluster).iter().enumerate() {
        let program = format!("/proc/{}/exe", cluster.cluster_file()["queue"][index]["pid"]);
        cluster.run_ok(&["dev", "kill", name, "--signal", "TERM"]);
        Wait::up_to(TIMEOUT).until_blocking("the node exits", || !Path::new(&program).exists());
        cluster.run_ok(&["dev", "start", name]);
        cluster.wait_until_healthy();
        celery.wait_for_progress(3);
    }
    celery.close_stdin();
    celery.finish();
}

#[cfg(feature = "slow")]
#[test]
fn the_documented_haproxy_lets_a_stopping_node_finish_its_calls() {
    if !Path::new(HAPROXY).exists() {
        return report_skip("HAProxy is missing; run: apt-get install haproxy");
    }
    let cluster = LocalCluster::empty();
    cluster.run_ok_with_env(&["dev", "up"], &[("TERCET_SHUTDOWN_DELAY_MS", "3000")]);
    cluster.run_ok(&["queue", "create", "empty"]);
    let (_haproxy, address) = start_documented_haproxy(&cluster);

    // Each node gets one poll. HAProxy repeats none, because they use the query protocol.
    let mut curl = Command::new("curl");
    curl.args([
        "-fsS",
        "--noproxy",
        "*",
        "--aws-sigv4",
        "aws:amz:us-east-1:sqs",
        "--user",
        "AKIDlocal:local",
    ]);
    curl.args(["--data", "Action=ReceiveMessage&WaitTimeSeconds=6"]);
    curl.arg(format!("http://{address}/000000000000/empty"));
    let polls: [Child; 3] = std::array::from_fn(|_| curl.spawn().expect("start curl"));
    cluster.run_ok(&["dev", "kill", "1", "--signal", "TERM"]);

    for mut poll in polls {
        assert!(poll.wait().expect("curl ends").success(), "a poll was cut off");
    }
}

#[cfg(feature = "slow")]
#[test]
fn celery_keeps_working_while_a_producer_uses_up_the_rate_of_its_key() {
    let node = SingleNode::with_local_key(&["--key-rate", "10"]).wait_until_ready();
    let folder = tercet_tests::local::temp_dir();
    let mut celery = program(&install("tests/sqs/venv"), "throttled_celery.py");
    let url = format!("http://{}", node.http);
    ClientProcess::start_with_url(folder.path(), "celery", &url, &mut celery).finish();
}
