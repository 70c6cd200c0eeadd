//! What real nodes store and send: a published body once, damage never, and a backup through an
//! outage.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tercet_backup::{Backup, BackupKeys, BackupShard};
use tercet_client::{
    Client, ContentFormat, FilterKind, NewMessage, NewPublication, QueueAttributes, TopicAttributes,
};
use tercet_tests::local::{LocalCluster, output_text, temp_dir};
use tercet_tests::single_node::SingleNode;
use tercet_wait::Wait;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use super::object_store::ObjectStore;
use crate::fixtures::LONG_TIMEOUTS;
use crate::topics::{queue_subscription, receive_at_least, url_subscription};

const TOPIC: &str = "news";
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Creates a topic with this many queues, and returns their names.
pub(super) async fn create_fan_out(client: &Client, count: usize) -> Vec<String> {
    let created = client.create_topic(TOPIC, FilterKind::Tags, TopicAttributes::default());
    created.await.expect("create the topic");

    let queues: Vec<String> = (0..count).map(|number| format!("q{number}")).collect();
    for queue in &queues {
        client.create_queue(queue, QueueAttributes::default()).await.expect("create the queue");
        client.subscribe(TOPIC, queue, queue_subscription(queue, &[])).await.expect("subscribe");
    }
    queues
}

pub(super) async fn publish(client: &Client, count: usize, bytes: usize) {
    let message = NewPublication { body: vec![7; bytes].into(), ..NewPublication::default() };
    client.publish(TOPIC, vec![message; count]).await.expect("publish");
}

/// How far the log of a node is written. All of it has travelled to each follower.
fn log_bytes(cluster: &LocalCluster) -> u32 {
    let marker = fs::read(cluster.path().join("1/log.synced")).expect("the marker of the log");
    u32::from_be_bytes(marker[8..12].try_into().expect("four bytes"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_published_body_travels_once_to_the_other_shard_and_is_once_in_its_backup() {
    const BODY_BYTES: usize = 16 * 1024;
    let cluster = LocalCluster::empty();
    cluster.run_ok_with_env(&["dev", "up"], &[LONG_TIMEOUTS]);
    let client = cluster.client().await;
    let queues = create_fan_out(&client, 100).await;

    let before = log_bytes(&cluster);
    publish(&client, 1, BODY_BYTES).await;
    for queue in &queues {
        while client.get_queue(queue).await.expect("read").counters.unwrap_or_default().visible == 0
        {
            sleep(Duration::from_millis(10)).await;
        }
    }
    let written = log_bytes(&cluster) - before;
    eprintln!("a publish adds {written} bytes to the log");
    assert!(written < 80_000);

    let sizes = cluster.run_json(&["queue", "list", "--size"]);
    let bytes = sizes[99]["stored_bytes"].as_u64().expect("a size");
    assert!((16_384..17_000).contains(&bytes), "{bytes}");

    publish(&client, 9, BODY_BYTES).await;
    for queue in &queues {
        let messages = receive_at_least(&client, queue, 10).await;
        assert!(messages.iter().all(|message| message.body == [7; BODY_BYTES][..]));
    }
    let folder = temp_dir();
    let backup = cluster.run_json(&["backup", "create", folder.path().to_str().expect("UTF-8")]);
    assert!(backup["bytes"].as_u64().is_some_and(|bytes| bytes < 1_500_000), "{backup}");

    // What waits for a subscriber takes space too.
    let unreachable = url_subscription("http://127.0.0.1:1/", ContentFormat::Simplified);
    client.subscribe(TOPIC, "down", unreachable).await.expect("subscribe");
    publish(&client, 2, BODY_BYTES).await;
    Wait::up_to(TIMEOUT).every(POLL_INTERVAL).until_blocking(
        "only that subscription has a backlog",
        || {
            let sizes = cluster.run_json(&["queue", "list", TOPIC, "--size"]);
            sizes[0]["queue"] == "news/down" && sizes[0]["stored_bytes"].as_u64() >= Some(32_768)
        },
    );
}

/// Flips a bit in each table file of the shards in a data directory.
fn damage_tables(data: &Path) {
    for shard in fs::read_dir(data).expect("the data directory").flatten() {
        flip_bits(&shard.path().join("rows-0"), "sst", 10);
    }
}

fn flip_bits(database: &Path, kind: &str, offset: usize) {
    let files = fs::read_dir(database).into_iter().flatten().flatten();
    for path in files.map(|file| file.path()) {
        if path.extension().is_some_and(|extension| extension == kind) {
            // RocksDB may have just created or deleted the file.
            let Some(&byte) = fs::read(&path).unwrap_or_default().get(offset) else { continue };
            let Ok(file) = fs::File::options().write(true).open(path) else { continue };
            file.write_all_at(&[byte ^ 1], offset as u64).expect("write");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_rows_of_both_servers_are_repaired_and_reach_no_backup() {
    let cluster = LocalCluster::empty();
    cluster.run_ok(&["dev", "up", "--app", "--queue-shards", "1", "--sets", "1"]);
    let client = cluster.client().await;
    client.create_queue("q", QueueAttributes::default()).await.expect("create the queue");
    let message = NewMessage { body: "a small body".into(), ..NewMessage::default() };
    client.send("q", vec![message; 100]).await.expect("send");

    // A backup writes table files on its sources, and the next one prefers the same nodes.
    let folder = temp_dir();
    let target = folder.path().to_str().expect("UTF-8");
    cluster.run_ok(&["backup", "create", target]);
    for node in ["1", "2", "3", "a1", "a2", "a3"] {
        damage_tables(&cluster.path().join(node));
    }

    cluster.run_ok(&["backup", "create", target, "--full"]);
    cluster.run_ok(&["backup", "restore-queue", &format!("{target}@latest"), "q", "--as", "copy"]);
    receive_at_least(&client, "copy", 100).await;
    cluster.wait_until_healthy();

    // These nodes start without any rows that they could read.
    for node in ["3", "a3"] {
        cluster.run_ok(&["dev", "kill", node, "--signal", "9"]);
        for shard in fs::read_dir(cluster.path().join(node)).expect("the data directory").flatten()
        {
            if shard.path().join("CURRENT").exists() {
                fs::write(shard.path().join("CURRENT"), "?").expect("write");
            }
        }
        // The repair may take longer than this command waits.
        let _ = cluster.run(&["dev", "start", node]);
    }
    cluster.wait_until_healthy();
    receive_at_least(&client, "q", 100).await;
    cluster.run_ok(&["audit"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_does_not_read_again_what_it_had_loaded_before_it_failed() {
    let source = LocalCluster::empty();
    source.run_ok(&["dev", "up", "--nodes", "1", "--queue-shards", "1"]);
    source.run_ok(&["queue", "create", "q"]);
    source.run_ok(&["queue", "send", "q", &"kept".repeat(500)]);
    let folder = temp_dir();
    let target = folder.path().to_str().expect("UTF-8");
    source.run_ok(&["backup", "create", target]);

    let keys = BackupKeys::read(None).expect("the key of local clusters");
    let backup = Backup::open(&target.parse().expect("a name"), &keys).await.expect("open");
    let last = backup.shards.last().and_then(|shard| shard.chunks().last()).expect("a chunk");
    let last = folder.path().join(last.path());
    let bytes = fs::read(&last).expect("read");

    let restored = LocalCluster::empty();
    let up = ["dev", "up", "--nodes", "1", &format!("--queue-flag=--restore={target}@1")];
    fs::remove_file(&last).expect("remove");
    assert!(!restored.run(&up).status.success());

    for chunk in backup.shards.iter().flat_map(BackupShard::chunks) {
        fs::write(folder.path().join(chunk.path()), "").expect("write");
    }
    fs::write(last, bytes).expect("write");
    restored.run_ok(&up);
    assert!(restored.run_ok(&["queue", "receive", "q"]).contains("kept"));
}

#[test]
fn a_restore_that_is_killed_in_its_last_step_begins_again() {
    let source = LocalCluster::empty();
    source.run_ok(&["dev", "up", "--nodes", "1"]);
    source.run_ok(&["queue", "create", "q"]);
    source.run_ok(&["queue", "send", "q", "kept"]);
    let folder = temp_dir();
    let target = folder.path().to_str().expect("UTF-8");
    source.run_ok(&["backup", "create", target]);

    let restored = LocalCluster::empty();
    restored.run_ok(&["dev", "up", "--nodes", "1", &format!("--queue-flag=--restore={target}@1")]);
    restored.run_ok(&["dev", "kill", "1", "--signal", "9"]);
    let data = restored.path().join("1");
    fs::rename(data.join("RESTORED"), data.join("RESTORING")).expect("rename");
    fs::remove_dir_all(data.join("shard-1")).expect("remove");

    restored.run_ok(&["dev", "start", "1"]);
    assert!(restored.run_ok(&["queue", "receive", "q"]).contains("kept"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_client_moves_on_from_a_leader_that_finds_its_rows_damaged() {
    const COUNT: usize = 1_000;
    let source = LocalCluster::empty();
    source.run_ok(&["dev", "up", "--nodes", "1", "--queue-shards", "1"]);
    let client = source.client().await;
    let attributes = QueueAttributes { lease_s: Some(3), ..QueueAttributes::default() };
    client.create_queue("q", attributes).await.expect("create the queue");
    let mut missing = BTreeSet::new();
    while missing.len() < COUNT {
        let message = NewMessage { body: vec![7; 2000].into(), ..NewMessage::default() };
        missing.extend(client.send("q", vec![message; 100]).await.expect("send").ids);
    }

    // After a restore the bodies are in blob files, and in no cache.
    let folder = temp_dir();
    let target = folder.path().to_str().expect("UTF-8");
    source.run_ok(&["backup", "create", target]);
    let cluster = LocalCluster::empty();
    cluster.run_ok_with_env(
        &["dev", "up"],
        &[("TERCET_RESTORE", target), ("TERCET_TIMER_SCALE", "5")],
    );
    cluster.run_ok(&["cluster", "release", "--yes"]);
    let client = cluster.client().await;

    cluster.run_ok(&["shard", "transfer-leader", "1", "--to", "2"]);
    let rows = cluster.path().join("2/shard-1/rows-1");
    assert!(rows.exists());
    flip_bits(&rows, "blob", 500_000);

    let wait = Wait::up_to(TIMEOUT);
    while !missing.is_empty() {
        wait.check(format_args!("{} messages have not come", missing.len()));
        let options = tercet_client::Receive {
            max_messages: 100,
            wait: Duration::from_secs(20),
            ..Default::default()
        };
        let messages = client.receive("q", options).await.expect("receive");
        if messages.is_empty() {
            continue;
        }

        let receipts: Vec<_> = messages.iter().map(|message| &message.receipt).collect();
        client.ack("q", &receipts).await.expect("ack");
        for message in &messages {
            assert_eq!(message.body, vec![7; 2000]);
            missing.remove(&message.id);
        }
    }
    Wait::up_to(TIMEOUT)
        .every(POLL_INTERVAL)
        .until_blocking("the rows are replaced", || !rows.exists());

    Wait::up_to(TIMEOUT).every(POLL_INTERVAL).until_blocking("a read counts as a finding", || {
        output_text(&cluster.run(&["cluster", "status", "-o", "json"]))
            .contains(r#""scrub_damaged":1"#)
    });
    cluster.wait_until_healthy();

    // This flushes the deletions, so RocksDB may free the files that the last snapshot has links
    // to.
    cluster.run_ok(&["backup", "create", temp_dir().path().to_str().expect("UTF-8")]);
    Wait::up_to(TIMEOUT)
        .every(POLL_INTERVAL)
        .until_blocking("the space of the bodies returns", || !has_blob_file(cluster.path()));
}

fn has_blob_file(path: &Path) -> bool {
    let mut children = fs::read_dir(path).into_iter().flatten().flatten();
    path.extension().is_some_and(|extension| extension == "blob")
        || children.any(|child| has_blob_file(&child.path()))
}

/// A proxy in front of a bucket, which can refuse the requests for chunks.
#[derive(Default)]
struct Outage {
    is_on: AtomicBool,
    refusals: AtomicUsize,
}

impl Outage {
    async fn serve(self: Arc<Self>, listener: TcpListener, bucket: String) {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(Arc::clone(&self).relay(client, bucket.clone()));
        }
    }

    async fn relay(self: Arc<Self>, mut client: TcpStream, bucket: String) -> std::io::Result<()> {
        let mut bucket = TcpStream::connect(bucket).await?;
        let mut request = vec![0; 65_536];
        let mut response = vec![0; 65_536];
        loop {
            tokio::select! {
                Ok(count @ 1..) = client.read(&mut request) => {
                    let is_for_chunk = request[..count].windows(8).any(|part| part == b"/chunks/");
                    if is_for_chunk && self.is_on.load(Ordering::Relaxed) {
                        self.refusals.fetch_add(1, Ordering::Relaxed);
                        return client.write_all(b"HTTP/1.0 503 x\r\ncontent-length: 0\r\n\r\n").await;
                    }
                    bucket.write_all(&request[..count]).await?;
                }
                Ok(count @ 1..) = bucket.read(&mut response) => client.write_all(&response[..count]).await?,
                else => return Ok(()),
            }
        }
    }

    /// Runs `transfer` through an outage, and `check` at the end of that.
    fn during(&self, transfer: impl FnOnce() -> String + Send, check: impl FnOnce()) {
        self.refusals.store(0, Ordering::Relaxed);
        self.is_on.store(true, Ordering::Relaxed);

        std::thread::scope(|scope| {
            scope.spawn(transfer);
            Wait::up_to(TIMEOUT)
                .every(POLL_INTERVAL)
                .until_blocking("each chunk has failed often", || {
                    self.refusals.load(Ordering::Relaxed) > 24
                });
            check();
            self.is_on.store(false, Ordering::Relaxed);
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_and_a_restore_outlast_an_outage_and_the_restoring_node_is_alive() {
    let Some(store) = ObjectStore::start("drill") else { return };
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let proxy = format!("http://{}", listener.local_addr().expect("its address"));
    let mut env = store.environment();
    let bucket = std::mem::replace(&mut env[0].1, &proxy).replace("http://", "");
    let outage = Arc::new(Outage::default());
    tokio::spawn(Arc::clone(&outage).serve(listener, bucket));

    let source = LocalCluster::empty();
    source.run_ok(&["dev", "up", "--nodes", "1"]);
    source.run_ok(&["queue", "create", "q"]);
    source.run_ok(&["queue", "send", "q", "kept"]);
    outage.during(|| source.run_ok_with_env(&["backup", "create", "s3://drill/a"], &env), || ());

    let restored = LocalCluster::empty();
    env.push(("TERCET_RESTORE", "s3://drill/a@1"));
    outage.during(
        || restored.run_ok_with_env(&["dev", "up", "--nodes", "1"], &env),
        || {
            assert_eq!(http_status(&restored, "/healthz"), "200");
            assert_eq!(http_status(&restored, "/readyz"), "503");
        },
    );
    assert!(restored.run_ok(&["queue", "receive", "q"]).contains("kept"));
}

fn http_status(cluster: &LocalCluster, path: &str) -> String {
    use std::io::{Read as _, Write as _};

    let file = cluster.cluster_file();
    let address = file["queue"][0]["http"].as_str().expect("an address");
    let mut stream = std::net::TcpStream::connect(address).expect("connect");
    stream.set_read_timeout(Some(TIMEOUT)).expect("set the timeout");
    write!(stream, "GET {path} HTTP/1.0\r\nhost: localhost\r\n\r\n").expect("write");

    let mut response = String::new();
    stream.read_to_string(&mut response).expect("the node answers");
    response.split(' ').nth(1).expect("a status").to_owned()
}

/// A subscriber that takes 200 ms for each push.
#[derive(Default)]
struct DistantSubscriber {
    running: AtomicUsize,
    most_running: AtomicUsize,
    accepted: AtomicUsize,
}

impl DistantSubscriber {
    async fn serve(self: Arc<Self>, listener: TcpListener) {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(Arc::clone(&self).respond(stream));
        }
    }

    async fn respond(self: Arc<Self>, mut stream: TcpStream) -> std::io::Result<()> {
        let mut buffer = [0; 4096];
        while let count @ 1.. = stream.read(&mut buffer).await? {
            // The body is this one byte.
            if buffer[count - 1] == 7 {
                let running = self.running.fetch_add(1, Ordering::Relaxed) + 1;
                self.most_running.fetch_max(running, Ordering::Relaxed);
                sleep(Duration::from_millis(200)).await;

                self.running.fetch_sub(1, Ordering::Relaxed);
                self.accepted.fetch_add(1, Ordering::Relaxed);
                stream.write_all(b"HTTP/1.1 204 x\r\n\r\n").await?;
            }
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_distant_subscriber_gets_many_pushes_at_once() {
    const COUNT: usize = 3_000;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}/", listener.local_addr().expect("its address"));
    let subscriber = Arc::new(DistantSubscriber::default());
    tokio::spawn(Arc::clone(&subscriber).serve(listener));

    let node = SingleNode::keyless(&[]).wait_until_ready();
    let client = node.client().await;
    create_fan_out(&client, 0).await;
    let subscription = url_subscription(&url, ContentFormat::Simplified);
    client.subscribe(TOPIC, "distant", subscription).await.expect("subscribe");

    let began = Instant::now();
    for _ in 0..COUNT / 100 {
        publish(&client, 100, 1).await;
    }
    Wait::up_to(TIMEOUT)
        .every(POLL_INTERVAL)
        .until_blocking("all are pushed", || subscriber.accepted.load(Ordering::Relaxed) >= COUNT);

    let most_running = subscriber.most_running.load(Ordering::Relaxed);
    eprintln!("{COUNT} pushes in {:?}, up to {most_running} at once", began.elapsed());
    assert!(most_running > 32);
}
