//! A cluster with mutual TLS and key pairs (API credentials of an id and a secret): failover,
//! certificate reloading, and the errors for clients without a valid certificate or key pair.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine as _;
use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use tercet_backup::BackupKeys;
use tercet_client::{CertReloader, Client, ClientConfig, Credentials, QueueAttributes, Receive};
use tercet_net::{CertName, Connector, Protocol};
use tercet_tests::local::{LocalCluster, binary};
use tercet_tests::raw_grpc::RawClient;
use tercet_wait::Wait;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinHandle;

use crate::fixtures::{issue_certificate, numbered_message};
use crate::signed_calls::bytes_field;

const TIMEOUT: Duration = Duration::from_secs(60);
const QUEUE: &str = "orders";
/// Pause between two sends. Without it the sender takes all processor time.
const SEND_PAUSE: Duration = Duration::from_millis(10);
const METRICS_TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// The operator's credentials for a cluster that requires certificates and key pairs.
struct Operator {
    dir: PathBuf,
    nodes: Vec<String>,
    credentials: Credentials,
}

impl Operator {
    fn new(cluster: &LocalCluster) -> Self {
        let credentials =
            Credentials::read(&cluster.path().join("operator.key")).expect("read the key file");
        Self { dir: cluster.path().to_owned(), nodes: cluster.queue_addresses(), credentials }
    }

    fn certs(&self, name: &str) -> Arc<CertReloader> {
        CertReloader::open(&self.dir.join("certs").join(name), None).expect("load the certificates")
    }

    fn config(&self, certs: Option<Arc<CertReloader>>) -> ClientConfig {
        ClientConfig {
            tls: certs,
            credentials: Some(self.credentials.clone()),
            ..ClientConfig::new(&self.nodes)
        }
    }

    fn authority(&self) -> PathBuf {
        self.dir.join("certs/authority")
    }
}

/// Sends continuously and records the acknowledged numbers.
struct BackgroundSender {
    sent: Arc<Mutex<BTreeSet<u64>>>,
    stop: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl BackgroundSender {
    fn start(client: &Client) -> Self {
        let (sent, stop) = (Arc::<Mutex<BTreeSet<u64>>>::default(), Arc::<AtomicBool>::default());
        let (client, acknowledged, stopped) =
            (client.clone(), Arc::clone(&sent), Arc::clone(&stop));
        let task = tokio::spawn(async move {
            for number in 0.. {
                if stopped.load(Ordering::Relaxed) {
                    return;
                }
                client.send(QUEUE, vec![numbered_message(number)]).await.expect("send");
                acknowledged.lock().insert(number);
                tokio::time::sleep(SEND_PAUSE).await;
            }
        });
        Self { sent, stop, task }
    }

    async fn wait_for_progress(&self) {
        let sent_before = self.sent.lock().len();
        let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(10));
        while self.sent.lock().len() < sent_before + 50 {
            wait.sleep("the sender makes no progress").await;
        }
    }

    async fn stop(self) -> BTreeSet<u64> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.expect("join the producer");
        std::mem::take(&mut self.sent.lock())
    }
}

async fn drain(client: &Client) -> BTreeSet<u64> {
    let mut received = BTreeSet::new();
    loop {
        let messages = client.receive(QUEUE, Receive::default()).await.expect("receive");
        if messages.is_empty() {
            return received;
        }
        received.extend(
            messages
                .iter()
                .filter_map(|message| std::str::from_utf8(&message.body).ok()?.parse::<u64>().ok()),
        );
        let receipts: Vec<_> = messages.iter().map(|message| message.receipt.clone()).collect();
        client.ack(QUEUE, &receipts).await.expect("ack");
    }
}

/// Connects with `config` and returns the error's text, or "connected" if there is no error.
async fn connect_error(config: ClientConfig) -> String {
    let config = ClientConfig { call_timeout: Duration::from_secs(3), ..config };
    Client::connect(config)
        .await
        .err()
        .map_or_else(|| "connected".to_owned(), |error| error.to_string())
}

/// Whether a node of `cluster status` has a valid certificate, and a renewed one if it is a queue
/// node.
fn has_current_certificate(node: &Value) -> bool {
    let is_app = node["node"].as_str().is_some_and(|name| name.starts_with('a'));
    node["certificate_trouble"] == ""
        && node["certificate_days_left"].as_u64() > Some(300)
        && (is_app || node["certificate_renewed"].as_u64() > Some(0))
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn mutual_tls_cluster_survives_failover_and_certificate_renewal() {
    let cluster = LocalCluster::empty();
    let env = [("TERCET_METRICS_TOKEN", METRICS_TOKEN)];
    cluster.run_ok_with_env(&["dev", "up", "--tls", "--keys", "--app"], &env);
    let operator = Operator::new(&cluster);
    let client =
        Client::connect(operator.config(Some(operator.certs("operator")))).await.expect("connect");
    client.create_queue(QUEUE, QueueAttributes::default()).await.expect("create the queue");
    let sender = BackgroundSender::start(&client);
    sender.wait_for_progress().await;
    cluster.run_ok(&["dev", "kill", "leader"]);
    sender.wait_for_progress().await;
    for node in ["1", "2", "3"] {
        // Find the killed node and restart it. SIGCONT is harmless, and fails only for that node.
        if !cluster.run(&["dev", "kill", node, "--signal", "CONT"]).status.success() {
            cluster.run_ok_with_env(&["dev", "start", node], &env);
        }
    }

    // Renew the certificates of all queue nodes and of the operator, under load.
    for node in 1..=3 {
        issue_certificate(
            &operator.authority(),
            &cluster.path().join("certs").join(node.to_string()),
            &CertName::node("queue", node),
            365,
        );
    }
    issue_certificate(
        &operator.authority(),
        &cluster.path().join("certs/operator"),
        &CertName::Client("operator".to_owned()),
        365,
    );
    let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(100));
    loop {
        // A busy node may miss one of these calls, or have read a new key with the old certificate.
        let status = cluster.run_json(&["cluster", "status"]);
        if status["nodes"].as_array().expect("list of nodes").iter().all(has_current_certificate) {
            break;
        }
        wait.sleep(format!("the new certificates were not loaded: {status}")).await;
    }
    sender.wait_for_progress().await;
    cluster.wait_until_healthy();
    cluster.run_ok(&["shard", "transfer-leader", "1"]);
    sender.wait_for_progress().await;
    let (sent, renewed) = (sender.stop().await, operator.config(Some(operator.certs("operator"))));
    let received =
        drain(&Client::connect(renewed).await.expect("connect with the new certificate")).await;
    let lost: Vec<_> = sent.difference(&received).take(10).collect();
    assert!(lost.is_empty(), "lost: {lost:?} of {}", sent.len());
    cluster.run_ok(&["check", "replicas"]);
    cluster.run_ok(&["audit", "--full"]);
    cluster.bench_ok(&["check", "messages", "--secs", "1"]);

    untrusted_clients_are_refused(&cluster, &operator).await;
    only_members_replicate_and_forward(&operator).await;
    the_backup_key_counts_only_from_a_queue_node(&operator).await;
}

/// The payment nodes have that key too, and they face the internet.
async fn the_backup_key_counts_only_from_a_queue_node(operator: &Operator) {
    let keys = BackupKeys::read(Some(&operator.dir.join("cluster.key"))).expect("read the key");

    for (node, is_refused) in [("a1", true), ("2", false)] {
        let connector = Connector::new(Some(operator.certs(node)));
        let mut raw =
            RawClient::connect_with(&connector, &operator.nodes[0], Some(&keys.credentials()))
                .await;
        let result = raw.call("/tercet.admin.v1.Backups/PauseWrites", Bytes::new()).await;
        let code = result.as_ref().err().map(tonic::Status::code);
        assert_eq!(code == Some(tonic::Code::Unauthenticated), is_refused, "{node}: {result:?}");
    }
}

/// The certificate of node 99 is valid, but that node has never joined.
async fn only_members_replicate_and_forward(operator: &Operator) {
    const NO_BYTES: &[u8] = &[0; 4];
    const LEVEL: &[u8] = &1_u32.to_be_bytes();
    // The kind of a request to the directory, and its body.
    let requests: [(&str, &str, &[&[u8]]); 5] = [
        ("a proposal", "Call", &[&[8], LEVEL, &[0; 10], NO_BYTES]),
        ("a read index", "Call", &[&[10]]),
        ("a forwarded call", "Call", &[&[13], LEVEL, NO_BYTES]),
        ("a log entry", "Call", &[&[14], &1_u64.to_be_bytes()]),
        ("a stream", "Append", &[&[10]]),
    ];
    issue_certificate(
        &operator.authority(),
        &operator.dir.join("certs/99"),
        &CertName::node("queue", 99),
        365,
    );
    let answer = async |node: &str, address: &str, method: &str, request: &[&[u8]]| {
        let connector = Connector::new(Some(operator.certs(node)));
        let mut raw = RawClient::connect_with(&connector, address, None).await;
        let frame = bytes_field(
            1,
            [&[tercet_machine::FORMAT_VERSION, 0, 0, 0, 0][..], &request.concat()].concat(),
        );
        let path = format!("/tercet.replica.v1.Replication/{method}");
        let response = raw.call(&path, frame.into()).await.expect("the certificate is accepted");
        String::from_utf8_lossy(&response.expect("a response")).into_owned()
    };
    for address in &operator.nodes {
        for (what, method, request) in requests {
            let text = answer("99", address, method, request).await;
            assert!(text.contains("node 99 is not a member"), "{what} at {address}: {text}");
        }
        let text = answer("2", address, "Call", requests[2].2).await;
        assert!(!text.contains("not a member"), "{text}");
    }
}

async fn untrusted_clients_are_refused(cluster: &LocalCluster, operator: &Operator) {
    let other_ca = cluster.path().join("elsewhere");
    let dir = |name: &str| cluster.path().join("certs").join(name);
    // `bare` trusts the cluster's CA but has no certificate. `foreign` has a certificate of another
    // CA and trusts only that. `mixed` has such a certificate and trusts both.
    std::fs::create_dir(dir("bare")).expect("create the directory");
    std::fs::copy(operator.authority().join("ca.crt"), dir("bare/ca.crt")).expect("copy the file");
    issue_certificate(&other_ca, &dir("foreign"), &CertName::Client("operator".to_owned()), 365);
    issue_certificate(&other_ca, &dir("mixed"), &CertName::Client("operator".to_owned()), 365);
    let ca_certificates = [operator.authority(), other_ca].map(|authority| {
        std::fs::read_to_string(authority.join("ca.crt")).expect("read the certificate")
    });
    std::fs::write(dir("mixed/ca.crt"), ca_certificates.concat()).expect("write the file");
    for (name, expected) in [
        ("bare", "requires a client certificate"),
        ("foreign", "from an unknown authority"),
        ("mixed", "rejected the certificate"),
    ] {
        let reason = connect_error(operator.config(Some(operator.certs(name)))).await;
        assert!(reason.contains(expected) && reason.starts_with("not applied"), "{name}: {reason}");
    }
    // A key pair without TLS is not enough.
    let plaintext_error = connect_error(operator.config(None)).await;
    assert!(!plaintext_error.contains("connected"), "{plaintext_error}");
    let logs: String = ["1", "2", "3"]
        .iter()
        .map(|node| {
            std::fs::read_to_string(cluster.path().join(format!("{node}.log")))
                .expect("read the log")
        })
        .collect();
    for line in ["does not use TLS", "has no certificate"] {
        assert!(logs.contains(line), "no node logged: {line}");
    }

    // A client certificate with the operator's key does not give access to replication.
    let connector = Connector::new(Some(operator.certs("operator")));
    let mut raw =
        RawClient::connect_with(&connector, &operator.nodes[0], Some(&operator.credentials)).await;
    let response = raw.call("/tercet.replica.v1.Replication/Call", Bytes::new()).await;
    let refused = response.expect_err("only nodes may replicate");
    assert!(refused.message().contains("requires a node certificate"), "{refused}");
    // Node 3 does not start with the certificate of node 2.
    let mut command = tercet_tests::local::server("tercet");
    command.args([
        "--node",
        "3",
        "--grpc",
        "127.0.0.1:0",
        "--http",
        "127.0.0.1:0",
        "--tcp",
        "127.0.0.1:0",
    ]);
    command
        .args(["--keyless", "--member", "3=127.0.0.1:1", "--data"])
        .arg(cluster.path().join("wrong-certificate"))
        .arg("--tls");
    let output = command.arg(dir("2")).output().expect("run the server");
    let text = String::from_utf8_lossy(&output.stderr).into_owned()
        + &String::from_utf8_lossy(&output.stdout);
    assert!(!output.status.success() && text.contains("is for queue node 2"), "{text}");
    // The other listeners require a client certificate too.
    let file = cluster.cluster_file();
    for (listener, protocol) in [("http", Protocol::Http), ("tcp", Protocol::CmqTcp)] {
        let address = file["queue"][0][listener].as_str().expect("address");
        let mut stream = Connector::new(Some(operator.certs("bare")))
            .stream(address, protocol)
            .await
            .expect("connect");
        let _ = stream
            .write_all(b"GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
            .await;
        let _ = stream.flush().await;
        let mut response = Vec::new();
        let ended = stream.read_to_end(&mut response).await;
        assert!(ended.is_err() && response.is_empty(), "{listener}: {ended:?} {response:?}");
    }
    for (server, prefix) in [("queue", "tercet"), ("app", "tercet_app")] {
        let address = file[server][0]["http"].as_str().expect("address");
        check_metrics(&connector, address, prefix).await;
    }
}

/// Checks that the metrics page requires its token even from a client with a certificate, and that
/// it includes the TLS metrics.
async fn check_metrics(connector: &Connector, address: &str, prefix: &str) {
    let refused = http_get(connector, address, "/metrics", "").await;
    assert!(refused.starts_with("HTTP/1.1 401 ") && !refused.contains(prefix), "{refused}");
    let authorization = format!("Authorization: Bearer {METRICS_TOKEN}\r\n");
    let metrics = http_get(connector, address, "/metrics", &authorization).await;
    for series in [
        "tls_certificate_expires_seconds{certificate=\"authority\"} ",
        "tls_refused_total{listener=\"http\"} ",
    ] {
        assert!(metrics.contains(&format!("{prefix}_{series}")), "{metrics}");
    }
}

/// The response to a GET request.
async fn http_get(connector: &Connector, address: &str, path: &str, headers: &str) -> String {
    let mut stream = connector.stream(address, Protocol::Http).await.expect("connect");
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n{headers}Connection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("write the request");
    stream.flush().await.expect("write the request");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("read the response");
    response
}

/// Commands that call the nodes, in an order in which all succeed.
const COMMANDS: [&[&str]; 21] = [
    &["cluster", "status"],
    &["cluster", "status"],
    &["queue", "create", "orders"],
    &["queue", "update", "orders", "--retention", "10m"],
    &["queue", "list"],
    &["queue", "describe", "orders"],
    &["queue", "peek", "orders"],
    &["queue", "purge", "orders", "--yes"],
    &["topic", "create", "news"],
    &["topic", "list"],
    &["topic", "describe", "news"],
    &["topic", "delete", "news", "--yes"],
    &["key", "create", "--grant", "orders*=send"],
    &["key", "list"],
    &["shard", "transfer-leader", "1"],
    &["shard", "rebalance"],
    &["node", "check-stop", "2", "--wait", "30s"],
    &["node", "drain", "3"],
    &["node", "undrain", "3"],
    &["check", "replicas"],
    &["queue", "delete", "orders", "--yes"],
];

#[tokio::test(flavor = "multi_thread")]
async fn each_command_needs_a_key_pair_and_works_with_one() {
    let cluster = LocalCluster::empty();
    cluster.run_ok(&["dev", "up", "--keys"]);
    let file = cluster.cluster_file();
    let address = file["queue"][0]["grpc"].as_str().expect("address");
    let key = cluster.path().join("operator.key");
    let run = |args: &[&str], key: Option<&Path>| {
        let mut command = Command::new(binary("tercet"));
        command.args(args).args(["--server", address]).env_remove("TERCET_KEY");
        if let Some(key) = key {
            command.arg("--key").arg(key);
        }
        let output = command.output().expect("run tercet");
        let text = String::from_utf8_lossy(&output.stdout).into_owned()
            + &String::from_utf8_lossy(&output.stderr);
        (output.status.success(), text)
    };
    for args in COMMANDS {
        let (is_ok, text) = run(args, None);
        assert!(!is_ok && text.contains("key pair"), "{args:?} without a key: {text}");
        let (is_ok, text) = run(args, Some(&key));
        assert!(is_ok, "{args:?} with a key: {text}");
    }
    let cluster_key = cluster.path().join("cluster.key");
    let backup = ["backup", "create", "--backup-key", cluster_key.to_str().expect("UTF-8")];
    for (command, out) in [(&backup[..], "copy"), (&["support-bundle"][..], "bundle.json")] {
        let out = cluster.path().join(out);
        let args = [command, &[out.to_str().expect("UTF-8")]].concat();
        assert!(!run(&args, None).0, "{args:?} without a key");
        let (is_ok, text) = run(&args, Some(&key));
        assert!(is_ok, "{args:?}: {text}");
    }
    // With `--dir` the key file is found without a flag, and a new node uses key pairs too.
    cluster.run_ok(&["node", "add"]);
    cluster.run_ok(&["node", "remove", "4", "--yes"]);
    // The console calls the other nodes with the user's key pair, so it requires one.
    let pair = std::fs::read_to_string(&key).expect("read the key file");
    let pair: Vec<&str> = pair.split_whitespace().collect();
    let basic = base64::engine::general_purpose::STANDARD.encode(pair.join(":"));
    let authorization = format!("Authorization: Basic {basic}\r\n");
    let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(100));
    for node in file["queue"].as_array().expect("list of nodes") {
        let address = node["http"].as_str().expect("address");
        let anonymous = http_get(&Connector::default(), address, "/console/api/cluster", "").await;
        assert!(anonymous.starts_with("HTTP/1.1 401"), "{anonymous}");
        loop {
            let response =
                http_get(&Connector::default(), address, "/console/api/cluster", &authorization)
                    .await;
            if response.contains("\"healthy\"") {
                break;
            }
            assert!(!response.contains("key pair"), "{response}");
            wait.sleep(response).await;
        }
    }
}
