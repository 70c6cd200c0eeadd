//! Backups of a cluster under load. Producers wait no longer than during a failover, and the
//! restored cluster has one consistent state: each fen and each message exists exactly once.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use proto::backup::Backup;
use queue_client::{
    Client, DeadLetterCount, DeadLetterPolicy, NewMessage, QueueAttributes, Receive, Release,
};
use serde_json::Value;
use tests::local::{LocalCluster, binary, temp_dir};
use tokio::task::JoinHandle;

use crate::traffic::{Acknowledged, longest_gap, max_gap};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The dead-letter queue. Queues are spread over the groups, so one of the two work queues is in
/// another group.
const DEAD: &str = "dead";
const WORK: [&str; 2] = ["work-0", "work-1"];

/// Sends messages and fails each at once, so that it moves to the dead-letter queue.
struct DeadLetterLoad {
    sent: Arc<Mutex<Vec<Acknowledged>>>,
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

impl DeadLetterLoad {
    async fn start(client: &Client) -> Self {
        client.create_queue(DEAD, QueueAttributes::default()).await.expect("create the queue");
        let (sent, stop) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicBool::new(false)));
        let mut tasks = Vec::new();
        for (index, queue) in WORK.into_iter().enumerate() {
            client.create_queue(queue, QueueAttributes::default()).await.expect("create the queue");
            let policy = DeadLetterPolicy {
                queue: DEAD.into(),
                count: DeadLetterCount::Failed.into(),
                max_times: 1,
            };
            let attributes =
                QueueAttributes { dead_letter: Some(policy), ..QueueAttributes::default() };
            client
                .set_queue_attributes(queue, attributes)
                .await
                .expect("set the dead-letter policy");
            let (producer, sent, stopped) = (client.clone(), Arc::clone(&sent), Arc::clone(&stop));
            tasks.push(tokio::spawn(async move {
                let first = u64::try_from(index).expect("fits");
                for number in
                    (first..).step_by(WORK.len()).take_while(|_| !stopped.load(Ordering::Relaxed))
                {
                    let message = NewMessage {
                        body: Bytes::from(number.to_string()),
                        ..NewMessage::default()
                    };
                    producer.send(queue, vec![message]).await.expect("send");
                    sent.lock().push((index, number, Instant::now()));
                }
            }));
            let (consumer, stopped) = (client.clone(), Arc::clone(&stop));
            tasks.push(tokio::spawn(async move {
                while !stopped.load(Ordering::Relaxed) {
                    let (wait, lease) = (Duration::from_millis(100), Some(Duration::from_secs(1)));
                    let options = Receive { max_messages: 4, wait, lease, ..Receive::default() };
                    let messages = consumer.receive(queue, options).await.expect("receive");
                    let receipts: Vec<u64> =
                        messages.iter().map(|message| message.receipt).collect();
                    if !receipts.is_empty() {
                        let failed = Release { failed: true, ..Release::default() };
                        consumer.release(queue, &receipts, failed).await.expect("release");
                    }
                }
            }));
        }
        Self { sent, stop, tasks }
    }

    /// Waits for 200 more sends. Returns the numbers of all acknowledged messages.
    async fn wait_for_progress(&self) -> Vec<u64> {
        let (from, deadline) = (self.sent.lock().len(), Instant::now() + TIMEOUT);
        while self.sent.lock().len() < from + 200 {
            assert!(Instant::now() < deadline, "the producers make no progress");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        self.sent.lock().iter().map(|(_, number, _)| *number).collect()
    }

    /// Checks the longest gap since `since` against the gap of the undisturbed cluster.
    fn assert_no_long_gap(&self, since: Instant, baseline: Duration) {
        let (gap, limit) = (longest_gap(&self.sent.lock(), since), max_gap(baseline));
        eprintln!(
            "longest gap of a queue: {} ms; without a backup: {} ms",
            gap.as_millis(),
            baseline.as_millis()
        );
        assert!(gap < limit, "sends stalled for {gap:?}, limit {limit:?}");
    }

    async fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.expect("join the task");
        }
    }
}

/// Drains the queues and counts the copies of each message. Ends when all of `sent` are found and
/// the queues are empty.
async fn drain_and_count(cluster: &LocalCluster, sent: &[u64]) -> BTreeMap<u64, u32> {
    let client = cluster.client().await;
    let (mut found, deadline) = (BTreeMap::new(), Instant::now() + TIMEOUT);
    loop {
        let mut is_empty = true;
        for queue in [WORK[0], WORK[1], DEAD] {
            let options = Receive {
                max_messages: 128,
                wait: Duration::from_millis(300),
                ..Receive::default()
            };
            let messages = client.receive(queue, options).await.expect("receive");
            if messages.is_empty() {
                continue;
            }
            is_empty = false;
            let receipts: Vec<u64> = messages.iter().map(|message| message.receipt).collect();
            // The low 44 bits count the queue's deliveries. A restore advances that counter, so
            // that no receipt is issued twice.
            let is_new = |receipt: &u64| receipt & ((1 << 44) - 1) > 1 << 39;
            assert!(
                receipts.iter().all(is_new),
                "receipts reused after the restore: {receipts:x?}"
            );
            client.ack(queue, &receipts).await.expect("ack");
            for message in messages {
                let number =
                    std::str::from_utf8(&message.body).ok().and_then(|text| text.parse().ok());
                *found.entry(number.expect("valid body")).or_default() += 1;
            }
        }
        // Messages that were leased at the time of the backup return when their lease expires.
        if is_empty
            && (sent.iter().all(|number| found.contains_key(number)) || Instant::now() > deadline)
        {
            return found;
        }
    }
}

/// Runs `tercet backup verify`. Returns whether it succeeded, and its output.
fn verify(dir: &Path) -> (bool, String) {
    let output = Command::new(binary("tercet")).args(["backup", "verify"]).arg(dir).output();
    let output = output.expect("run tercet");
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Waits until the audit succeeds and `condition` holds for its result. Right after a restore,
/// pending claims count as overdue until their credits are sent again.
fn wait_for_audit(cluster: &LocalCluster, what: &str, condition: impl Fn(&Value) -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let output = cluster.run(&["audit", "-o", "json"]);
        let audit: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        if output.status.success() && condition(&audit) {
            return;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}: {audit:#}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Restores a backup into a cluster with `nodes` nodes of each kind. Each pending credit must
/// arrive, and each message must exist once.
async fn restore_and_check(dir: &Path, nodes: &str, sent: &[u64]) {
    let cluster = LocalCluster::empty();
    let env =
        [("TERCET_RESTORE", dir.to_str().expect("UTF-8")), ("TERCET_RESEND_AFTER_MS", "2000")];
    cluster.run_ok_with_env(&["dev", "up", "--app", "--nodes", nodes], &env);
    wait_for_audit(&cluster, "an audit of the restored packets", |audit| {
        audit["packets"].as_u64() > Some(0)
    });
    let found = drain_and_count(&cluster, sent).await;
    let wrong: Vec<_> =
        sent.iter().filter(|number| found.get(number) != Some(&1)).take(10).collect();
    assert!(
        wrong.is_empty(),
        "of {} messages, these are lost or duplicated: {wrong:?}",
        sent.len()
    );
    assert!(
        found.values().all(|count| *count == 1),
        "a message sent during the backup was duplicated"
    );
    wait_for_audit(&cluster, "all credits", |audit| {
        let items = audit["items"].as_array().expect("JSON array");
        items.iter().any(|item| item["detail"] == "0 claims not credited yet")
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_under_load_restores_into_clusters_of_any_size() {
    let cluster = LocalCluster::start(true);
    let client = cluster.client().await;
    let load = DeadLetterLoad::start(&client).await;
    let started = Instant::now();
    let mut payments = Command::new(binary("tercet-bench"));
    payments.args(["check", "payments", "--secs", "5", "--dir"]).arg(cluster.path());
    let mut payments = payments.stdout(Stdio::null()).spawn().expect("start the payment load");
    wait_for_audit(&cluster, "the first opened shares", |audit| {
        audit["credits_now"].as_u64() > Some(0)
    });

    let backups = temp_dir();
    let [first, second] = ["first", "second"].map(|name| backups.path().join(name));
    let [one, two] = [&first, &second].map(|dir| dir.to_str().expect("UTF-8"));
    let before_first = load.wait_for_progress().await;
    let baseline = longest_gap(&load.sent.lock(), started);
    let since = Instant::now();
    eprint!("{}", cluster.run_ok(&["backup", "create", one]));
    // From now on credits wait in the queue.
    cluster.run_ok(&["degrade", "set", "credits=queued"]);
    let before_second = load.wait_for_progress().await;
    load.assert_no_long_gap(since, baseline);
    let since = Instant::now();
    eprint!("{}", cluster.run_ok(&["backup", "create", "--since", one, two]));
    assert!(
        !cluster.run(&["backup", "create", two]).status.success(),
        "an existing backup was overwritten"
    );
    load.wait_for_progress().await;
    load.assert_no_long_gap(since, baseline);
    load.stop().await;
    assert!(payments.wait().expect("wait for the payment load").success());
    drop((client, cluster));

    assert!(verify(&first).0 && verify(&second).0, "a backup failed verification");
    restore_and_check(&first, "1", &before_first).await;
    restore_and_check(&second, "3", &before_second).await;
    corruption_is_detected(&second);
}

/// `backup verify` detects a flipped bit, and no cluster starts from the damaged backup.
fn corruption_is_detected(dir: &Path) {
    let backup = Backup::open(dir).expect("open the backup");
    let largest = backup
        .chunks()
        .into_values()
        .max_by_key(|chunk| chunk.bytes)
        .expect("the backup has chunks")
        .clone();
    let path = proto::backup::chunk_path(dir, &largest.sha256);
    let mut bytes = fs::read(&path).expect("read the chunk");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&path, bytes).expect("write the chunk");
    let (is_intact, text) = verify(dir);
    assert!(!is_intact && text.contains("damaged"), "{text}");
    let empty = LocalCluster::empty();
    let mut up = Command::new(binary("tercet"));
    let up = up
        .args(["dev", "up", "--app", "--nodes", "1", "--dir"])
        .arg(empty.path())
        .env("TERCET_RESTORE", dir)
        .output();
    let up = up.expect("run tercet");
    let text = String::from_utf8_lossy(&up.stderr);
    assert!(!up.status.success() && text.contains("damaged"), "{text}");
}
