//! An evening goes on while it is backed up, and nobody who sends waits for longer than at a failover: restored, it goes on from
//! one instant, and every fen and message is there once.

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
    Client, ClientConfig, DeadLetterCount, DeadLetterPolicy, NewMessage, QueueAttributes, Receive,
    Release,
};
use serde_json::{Value, json};
use tests::local::{LocalCluster, binary};
use tokio::task::JoinHandle;

use crate::operators::{Answered, longest_gap, most_of_an_act};

const DEADLINE: Duration = Duration::from_secs(60);
/// Where messages die. Queues are spread over the groups: one of the two others is in another group.
const DEAD: &str = "dead";
const WORK: [&str; 2] = ["work-0", "work-1"];

/// Messages that are sent, fail at once, and move to the dead letters, some of them in another group.
struct Letters {
    sent: Arc<Mutex<Vec<Answered>>>,
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Letters {
    async fn start(client: &Client) -> Self {
        client.create_queue(DEAD, QueueAttributes::default()).await.expect("the queue is made");
        let (sent, stop) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicBool::new(false)));
        let mut tasks = Vec::new();
        for (place, queue) in WORK.into_iter().enumerate() {
            client
                .create_queue(queue, QueueAttributes::default())
                .await
                .expect("the queue is made");
            let policy = DeadLetterPolicy {
                queue: DEAD.into(),
                count: DeadLetterCount::Failed.into(),
                times_max: 1,
            };
            let attributes =
                QueueAttributes { dead_letter: Some(policy), ..QueueAttributes::default() };
            client.set_queue_attributes(queue, attributes).await.expect("it has a policy");
            let (producer, sent, ended) = (client.clone(), Arc::clone(&sent), Arc::clone(&stop));
            tasks.push(tokio::spawn(async move {
                let first = u64::try_from(place).expect("a small number");
                for number in
                    (first..).step_by(WORK.len()).take_while(|_| !ended.load(Ordering::Relaxed))
                {
                    let message = NewMessage {
                        body: Bytes::from(number.to_string()),
                        ..NewMessage::default()
                    };
                    producer.send(queue, vec![message]).await.expect("some leader answers");
                    sent.lock().push((place, number, Instant::now()));
                }
            }));
            let (consumer, ended) = (client.clone(), Arc::clone(&stop));
            tasks.push(tokio::spawn(async move {
                while !ended.load(Ordering::Relaxed) {
                    let (wait, lease) = (Duration::from_millis(100), Some(Duration::from_secs(1)));
                    let ask = Receive { messages_max: 4, wait, lease, ..Receive::default() };
                    let messages =
                        consumer.receive(queue, ask).await.expect("a receive is answered");
                    let receipts: Vec<u64> =
                        messages.iter().map(|message| message.receipt).collect();
                    if !receipts.is_empty() {
                        let failed = Release { failed: true, ..Release::default() };
                        consumer
                            .release(queue, &receipts, failed)
                            .await
                            .expect("a release is answered");
                    }
                }
            }));
        }
        Self { sent, stop, tasks }
    }

    /// Waits until many more were sent. Returns all that were answered.
    async fn flow(&self) -> Vec<u64> {
        let (from, until) = (self.sent.lock().len(), Instant::now() + DEADLINE);
        while self.sent.lock().len() < from + 200 {
            assert!(Instant::now() < until, "the sends go on");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        self.sent.lock().iter().map(|(_, number, _)| *number).collect()
    }

    /// Since `since` no queue waited for longer than an operator's act may cost where that of a quiet moment waits `quiet`.
    fn went_on(&self, since: Instant, quiet: Duration) {
        let (gap, most) = (longest_gap(&self.sent.lock(), since), most_of_an_act(quiet));
        eprintln!(
            "longest gap of a queue {} ms, {} ms in a quiet moment",
            gap.as_millis(),
            quiet.as_millis()
        );
        assert!(gap < most, "refused for longer than a failover: {gap:?} of {most:?}");
    }

    async fn end(self) {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.expect("the task ends well");
        }
    }
}

/// How often each message is there: taken out until all that were `sent` are found and nothing comes any more.
async fn times(cluster: &LocalCluster, sent: &[u64]) -> BTreeMap<u64, u32> {
    let client = Client::connect(ClientConfig::new(cluster.queue_addresses()))
        .await
        .expect("the cluster serves");
    let (mut found, until) = (BTreeMap::new(), Instant::now() + DEADLINE);
    loop {
        let mut is_empty = true;
        for queue in [WORK[0], WORK[1], DEAD] {
            let ask = Receive {
                messages_max: 128,
                wait: Duration::from_millis(300),
                ..Receive::default()
            };
            let messages = client.receive(queue, ask).await.expect("a receive is answered");
            if messages.is_empty() {
                continue;
            }
            is_empty = false;
            let receipts: Vec<u64> = messages.iter().map(|message| message.receipt).collect();
            // Their last 44 bits count the queue's deliveries.
            let is_ahead = |receipt: &u64| receipt & ((1 << 44) - 1) > 1 << 39;
            assert!(receipts.iter().all(is_ahead), "given again after the backup: {receipts:x?}");
            client.ack(queue, &receipts).await.expect("an ack is answered");
            for message in messages {
                let number =
                    std::str::from_utf8(&message.body).ok().and_then(|text| text.parse().ok());
                *found.entry(number.expect("a body is what was sent")).or_default() += 1;
            }
        }
        // What was leased at the instant comes when its lease has ended.
        if is_empty
            && (sent.iter().all(|number| found.contains_key(number)) || Instant::now() > until)
        {
            return found;
        }
    }
}

/// What a verb prints; it must succeed.
fn said(cluster: &LocalCluster, words: &[&str]) -> String {
    let output = cluster.run(words);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "cluster {words:?}: {text}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    text
}

/// What `tercet backup create` says of a folder.
fn look(folder: &Path) -> (bool, String) {
    let output = Command::new(binary("tercet")).args(["backup", "verify"]).arg(folder).output();
    let output = output.expect("the command runs");
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Waits until an audit holds and shows what is wanted. A claim that was under way when a long night began is late until its
/// credit is in the queue again, a moment after the start.
fn audited(cluster: &LocalCluster, what: &str, is_there: impl Fn(&Value) -> bool) {
    let until = Instant::now() + DEADLINE;
    loop {
        let output = cluster.run(&["audit", "-o", "json"]);
        let audit: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        if output.status.success() && is_there(&audit) {
            return;
        }
        assert!(Instant::now() < until, "{what}: {audit:#}");
    }
}

/// A cluster of `nodes` nodes of each kind that begins with a backup, and goes on with it: every credit that was under way
/// arrives, and every message is there once.
async fn goes_on(folder: &Path, nodes: &str, sent: &[u64]) {
    let cluster = LocalCluster::blank();
    let variables =
        [("TERCET_RESTORE", folder.to_str().expect("UTF-8")), ("TERCET_RESEND_AFTER_MS", "2000")];
    cluster.must_under(&["dev", "up", "--app", "--nodes", nodes], &variables);
    audited(&cluster, "the money holds", |audit| audit["packets"].as_u64() > Some(0));
    let found = times(&cluster, sent).await;
    let wrong: Vec<_> =
        sent.iter().filter(|number| found.get(number) != Some(&1)).take(10).collect();
    assert!(wrong.is_empty(), "of {} some are not there once: {wrong:?}", sent.len());
    assert!(
        found.values().all(|times| *times == 1),
        "what was sent meanwhile is there once, or not at all"
    );
    audited(&cluster, "all credits arrive", |audit| {
        let items = audit["items"].as_array().expect("it has items");
        items.iter().any(|item| item["detail"] == "0 claims not credited yet")
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn an_evening_goes_on_from_one_instant_into_clusters_of_any_size() {
    let cluster = LocalCluster::start(true);
    let client = Client::connect(ClientConfig::new(cluster.queue_addresses()))
        .await
        .expect("the cluster serves");
    let letters = Letters::start(&client).await;
    let begun = Instant::now();
    let mut payments = Command::new(binary("tercet-bench"));
    payments.args(["check", "payments", "--secs", "5", "--dir"]).arg(cluster.path());
    let mut payments = payments.stdout(Stdio::null()).spawn().expect("the payments begin");
    audited(&cluster, "shares are opened", |audit| audit["credits_now"].as_u64() > Some(0));

    let folders = tempfile::tempdir_in("/var/tmp").expect("a temporary folder");
    let [first, second] = ["first", "second"].map(|name| folders.path().join(name));
    let [one, two] = [&first, &second].map(|folder| folder.to_str().expect("UTF-8"));
    let before_first = letters.flow().await;
    let quiet = longest_gap(&letters.sent.lock(), begun);
    let since = Instant::now();
    eprint!("{}", said(&cluster, &["backup", "create", one]));
    // From here on credits wait in the queue.
    cluster.must(&["degrade", "set", "credits=queued"]);
    let before_second = letters.flow().await;
    letters.went_on(since, quiet);
    let since = Instant::now();
    eprint!("{}", said(&cluster, &["backup", "create", "--since", one, two]));
    assert!(!cluster.run(&["backup", "create", two]).status.success(), "it is there");
    letters.flow().await;
    letters.went_on(since, quiet);
    letters.end().await;
    assert!(payments.wait().expect("the payments end").success());
    drop((client, cluster));

    assert!(look(&first).0 && look(&second).0, "both are whole");
    goes_on(&first, "1", &before_first).await;
    goes_on(&second, "3", &before_second).await;
    damage(&second);
}

/// What is damaged is found by a look, and nothing begins with it.
fn damage(folder: &Path) {
    let backup = Backup::open(folder).expect("it is whole");
    let largest = backup
        .chunks()
        .into_values()
        .max_by_key(|piece| piece.bytes)
        .expect("there are pieces")
        .clone();
    let path = proto::backup::chunk_path(folder, &largest.sha256);
    let mut bytes = fs::read(&path).expect("it is read");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&path, bytes).expect("it is written");
    let (is_whole, text) = look(folder);
    assert!(!is_whole && text.contains("damaged"), "{text}");
    let blank = LocalCluster::blank();
    let mut up = Command::new(binary("tercet"));
    let up = up
        .args(["dev", "up", "--app", "--nodes", "1", "--dir"])
        .arg(blank.path())
        .env("TERCET_RESTORE", folder)
        .output();
    let up = up.expect("the command runs");
    let text = String::from_utf8_lossy(&up.stderr);
    assert!(!up.status.success() && text.contains("damaged"), "{text}");
}
