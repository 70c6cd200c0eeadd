//! Backups of a cluster under load. Producers wait no longer than during a failover, and the
//! restored cluster has one consistent state: each fen (1/100 yuan) and each message exists exactly
//! once.
//!
//! Two loads keep data moving between shards during the backup. One moves messages to a
//! dead-letter queue. The other opens red packets: each open claims a share of a packet, and a
//! credit then pays that share into the user's account.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::Signal;
use serde_json::Value;
use tercet_backup::{Backup, BackupKeys, BackupShard};
use tercet_client::{Client, DeadLetterCount, DeadLetterPolicy, QueueAttributes, Receive, Release};
use tercet_tests::local::{LocalCluster, binary, output_text, signal, temp_dir};
use tercet_wait::Wait;
use tokio::task::JoinHandle;

use super::object_store::ObjectStore;
use crate::backups::{wait_for_backup, wait_for_next_backup};
use crate::fixtures::numbered_message;
use crate::traffic::{AcknowledgedSend, longest_gap, max_gap};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The dead-letter queue. Queues are spread over the shards, so one of the two work queues is in
/// another shard.
const DEAD_LETTER_QUEUE: &str = "dead";
const WORK_QUEUES: [&str; 2] = ["work-0", "work-1"];

/// Sends messages and fails each at once, so that it moves to the dead-letter queue.
struct DeadLetterLoad {
    sent: Arc<Mutex<Vec<AcknowledgedSend>>>,
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

impl DeadLetterLoad {
    async fn start(client: &Client) -> Self {
        client
            .create_queue(DEAD_LETTER_QUEUE, QueueAttributes::default())
            .await
            .expect("create the queue");
        let (sent, stop) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicBool::new(false)));
        let mut tasks = Vec::new();
        for (queue_index, queue) in WORK_QUEUES.into_iter().enumerate() {
            client.create_queue(queue, QueueAttributes::default()).await.expect("create the queue");
            let policy = DeadLetterPolicy {
                queue: DEAD_LETTER_QUEUE.into(),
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
                let first_number = u64::try_from(queue_index).expect("fits");
                for number in (first_number..)
                    .step_by(WORK_QUEUES.len())
                    .take_while(|_| !stopped.load(Ordering::Relaxed))
                {
                    producer.send(queue, vec![numbered_message(number)]).await.expect("send");
                    let acknowledged_at = Instant::now();
                    sent.lock().push(AcknowledgedSend { queue_index, number, acknowledged_at });
                }
            }));
            let (consumer, stopped) = (client.clone(), Arc::clone(&stop));
            tasks.push(tokio::spawn(async move {
                while !stopped.load(Ordering::Relaxed) {
                    let (wait, lease) = (Duration::from_millis(100), Some(Duration::from_secs(1)));
                    let options = Receive { max_messages: 4, wait, lease, ..Receive::default() };
                    let messages = consumer.receive(queue, options).await.expect("receive");
                    let receipts: Vec<_> =
                        messages.iter().map(|message| message.receipt.clone()).collect();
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
        let sent_before = self.sent.lock().len();
        let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(10));
        while self.sent.lock().len() < sent_before + 200 {
            wait.sleep("the producers make no progress").await;
        }
        self.sent.lock().iter().map(|send| send.number).collect()
    }

    /// Checks the longest gap between two sends since `since`. `baseline` is the longest gap while
    /// no backup ran.
    fn assert_no_long_gap(&self, since: Instant, baseline: Duration) {
        let (gap, limit) = (longest_gap(&self.sent.lock(), since), max_gap(baseline));
        eprintln!(
            "longest gap of a queue: {} ms; without a backup: {} ms",
            gap.as_millis(),
            baseline.as_millis()
        );
        assert!(gap < limit, "sends stalled for {gap:?}, limit {limit:?}");
    }

    /// Ends the load in the middle of its calls.
    fn abort(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.tasks.iter().for_each(JoinHandle::abort);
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
    let (mut copies, deadline) = (BTreeMap::new(), Instant::now() + TIMEOUT);
    loop {
        let mut is_empty = true;
        for queue in [WORK_QUEUES[0], WORK_QUEUES[1], DEAD_LETTER_QUEUE] {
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
            let receipts: Vec<_> = messages.iter().map(|message| message.receipt.clone()).collect();
            // The low 44 bits of this number count the queue's deliveries. A restore advances that
            // counter beyond 2^39, so that no receipt is issued twice.
            for number in messages.iter().map(|message| message.delivery_number) {
                assert!(
                    number & ((1 << 44) - 1) > 1 << 39,
                    "{number:x} is reused after the restore"
                );
            }
            client.ack(queue, &receipts).await.expect("ack");
            for message in messages {
                let number =
                    std::str::from_utf8(&message.body).ok().and_then(|text| text.parse().ok());
                *copies.entry(number.expect("valid body")).or_default() += 1;
            }
        }
        // Messages that were leased at the time of the backup return when their lease expires.
        if is_empty
            && (sent.iter().all(|number| copies.contains_key(number)) || Instant::now() > deadline)
        {
            return copies;
        }
    }
}

/// Runs `tercet backup`, without a cluster. Returns whether it succeeded, and its output.
fn backup_command(args: &[&str], env: &[(&str, &str)]) -> (bool, String) {
    let output =
        Command::new(binary("tercet")).arg("backup").args(args).envs(env.iter().copied()).output();
    let output = output.expect("run tercet");
    (output.status.success(), output_text(&output))
}

/// Waits until the audit succeeds and `condition` holds for its result. Right after a restore,
/// pending claims count as overdue until their credits are sent again.
fn wait_for_audit(cluster: &LocalCluster, what: &str, condition: impl Fn(&Value) -> bool) {
    let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(100));
    loop {
        let output = cluster.run(&["audit", "--full", "-o", "json"]);
        let audit: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        if output.status.success() && condition(&audit) {
            return;
        }
        wait.sleep_blocking(format_args!("waiting for {what}: {audit:#}"));
    }
}

/// Restores a backup into a cluster with `nodes` nodes of each kind. Each pending credit must
/// arrive, and each message must exist once.
async fn restore_and_check(
    backup: &str,
    env: &[(&str, &str)],
    node_count: &str,
    sent: &[u64],
) -> LocalCluster {
    let cluster = LocalCluster::empty();
    let env = [&[("TERCET_RESTORE", backup), ("TERCET_RESEND_AFTER_MS", "2000")], env].concat();
    cluster.run_ok_with_env(&["dev", "up", "--app", "--nodes", node_count], &env);
    cluster.run_ok(&["cluster", "release", "--yes"]);
    wait_for_audit(&cluster, "an audit of the restored packets", |audit| {
        audit["packets"].as_u64() > Some(0)
    });
    let copies = drain_and_count(&cluster, sent).await;
    let lost_or_duplicated: Vec<_> =
        sent.iter().filter(|number| copies.get(number) != Some(&1)).take(10).collect();
    assert!(
        lost_or_duplicated.is_empty(),
        "of {} messages, these are lost or duplicated: {lost_or_duplicated:?}",
        sent.len()
    );
    assert!(
        copies.values().all(|count| *count == 1),
        "a message sent during the backup was duplicated"
    );
    wait_for_audit(&cluster, "all credits", |audit| {
        let items = audit["items"].as_array().expect("JSON array");
        let done = "set 0: 0 claims not credited yet; set 1: 0 claims not credited yet";
        items.iter().any(|item| item["detail"] == done)
    });
    cluster
}

/// Starts a load of payments for so many seconds, and waits for its first results.
fn start_payments(cluster: &LocalCluster, secs: &str) -> Child {
    let mut payments = Command::new(binary("tercet-bench"));
    payments.args(["check", "payments", "--secs", secs, "--dir"]).arg(cluster.path());
    let payments = payments.stdout(Stdio::null()).spawn().expect("start the payment load");
    wait_for_audit(cluster, "the first opened shares", |audit| {
        audit["booked_directly"].as_u64() > Some(0)
    });
    payments
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_under_load_restores_into_clusters_of_any_size() {
    let cluster = LocalCluster::start_with_app();
    let client = cluster.client().await;
    let load = DeadLetterLoad::start(&client).await;
    let started = Instant::now();
    let mut payments = start_payments(&cluster, "5");

    let backups = temp_dir();
    let target = backups.path().to_str().expect("UTF-8");
    let [full, incremental] = [1, 2].map(|number| format!("{target}@{number}"));
    let sent_before_full = load.wait_for_progress().await;
    let baseline = longest_gap(&load.sent.lock(), started);
    let since = Instant::now();
    eprint!("{}", cluster.run_ok(&["backup", "create", target]));
    // From now on credits pass through the queue, so the next backup finds some in transit.
    cluster.run_ok(&["degrade", "set", "credits=queued"]);
    let sent_before_incremental = load.wait_for_progress().await;
    load.assert_no_long_gap(since, baseline);
    let since = Instant::now();
    eprint!("{}", cluster.run_ok(&["backup", "create", target]));
    load.wait_for_progress().await;
    load.assert_no_long_gap(since, baseline);
    load.stop().await;
    assert!(payments.wait().expect("wait for the payment load").success());
    drop((client, cluster));

    for backup in [&full, &incremental] {
        let (is_intact, text) = backup_command(&["verify", backup], &[]);
        assert!(is_intact, "{text}");
    }
    restore_and_check(&full, &[], "1", &sent_before_full).await;
    restore_and_check(&incremental, &[], "3", &sent_before_incremental).await;
    check_corruption_is_detected(backups.path(), &incremental).await;
}

/// Flips a bit in the backup. `backup verify` must detect that, and no cluster may start from it.
async fn check_corruption_is_detected(target: &Path, name: &str) {
    let keys = BackupKeys::read(None).expect("the key of local clusters");
    let backup =
        Backup::open(&name.parse().expect("a name"), &keys).await.expect("open the backup");
    let largest =
        backup.shards.iter().flat_map(BackupShard::chunks).max_by_key(|chunk| chunk.bytes);
    let path = target.join(largest.expect("the backup has chunks").path());
    let mut bytes = fs::read(&path).expect("read the chunk");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&path, bytes).expect("write the chunk");
    let (is_intact, text) = backup_command(&["verify", name], &[]);
    assert!(!is_intact && text.contains("damaged"), "{text}");
    let empty = LocalCluster::empty();
    let mut up = Command::new(binary("tercet"));
    up.args(["dev", "up", "--app", "--nodes", "1", "--dir"]).arg(empty.path());
    let up = up.env("TERCET_RESTORE", name).output().expect("run tercet");
    let text = String::from_utf8_lossy(&up.stderr);
    assert!(!up.status.success() && text.contains("damaged"), "{text}");
}

/// The drill: a cluster backs itself up to a bucket, loses all its disks under load, and a new one
/// serves.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_serves_from_the_bucket_after_all_disks_are_lost() {
    const TARGET: &str = "s3://backups/drill";
    let Some(store) = ObjectStore::start("backups") else { return };
    let mut env = store.environment();
    env.extend([
        ("TERCET_BACKUP_TARGET", TARGET),
        ("TERCET_BACKUP_INTERVAL", "2s"),
        ("TERCET_BACKUP_KEEP", "3s"),
    ]);
    let cluster = LocalCluster::empty();
    cluster.run_ok_with_env(&["dev", "up", "--app"], &env);
    cluster.run_ok(&["degrade", "set", "credits=queued"]);
    let load = DeadLetterLoad::start(&cluster.client().await).await;
    let mut payments = Command::new(binary("tercet-bench"));
    payments.args(["check", "payments", "--secs", "60", "--dir"]).arg(cluster.path());
    let mut payments = payments
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("start the payment load");
    wait_for_audit(&cluster, "the first packets", |audit| audit["packets"].as_u64() > Some(0));
    wait_for_backup(&cluster, |backup| backup["number"].as_u64() >= Some(4));
    let sent = load.wait_for_progress().await;
    wait_for_next_backup(&cluster);

    let file = cluster.cluster_file();
    for node in
        ["queue", "app"].iter().flat_map(|kind| file[kind].as_array().expect("a list of nodes"))
    {
        signal(
            node["pid"].as_u64().and_then(|pid| pid.try_into().ok()).expect("a pid"),
            Signal::KILL,
        );
    }
    load.abort();
    payments.kill().and_then(|()| payments.wait()).expect("end the payment load");
    drop(cluster);

    let (_, list) = backup_command(&["list", TARGET], &env);
    assert!(list.contains("drill@") && !list.contains("drill@1 "), "old backups expire: {list}");
    let (is_intact, text) = backup_command(&["verify", TARGET], &env);
    assert!(is_intact, "{text}");
    let latest = text.split_whitespace().find(|word| word.contains("drill@"));
    let restored = restore_and_check(latest.expect(&text), &env, "3", &sent).await;

    // It might be a rehearsal, so it leaves the target alone until it is told otherwise.
    wait_for_backup(&restored, |backup| {
        backup["error"].as_str().is_some_and(|it| it.contains("--take-over"))
    });
    restored.run_ok_with_env(&["backup", "create", TARGET, "--take-over", "--yes"], &env);
    wait_for_next_backup(&restored);
}
