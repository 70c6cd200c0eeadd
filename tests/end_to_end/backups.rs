//! Scheduled backups while parts fail, the hold after a restore, and the restore of one queue.
//! `slow/backups.rs` restores whole clusters under load.

use std::fs;
use std::net::TcpListener;
use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::{Value, json};
use tercet_client::{
    Client, ContentFormat, FilterKind, MessageAttribute, NewMessage, QueueAttributes, Receive,
    Release, TopicAttributes,
};
use tercet_tests::local::{LocalCluster, binary, output_text, temp_dir};
use tercet_wait::Wait;

use crate::topics::{NO_RESPONSE, WebhookReceiver, publication, url_subscription};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until `condition` holds for the backups in the cluster's health, and returns that health.
#[track_caller]
pub(crate) fn wait_for_backup(cluster: &LocalCluster, condition: impl Fn(&Value) -> bool) -> Value {
    let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(200));
    loop {
        let health = cluster.run_json(&["cluster", "status"]);
        if condition(&health["backup"]) {
            return health;
        }
        wait.sleep_blocking(format_args!("{health:#}"));
    }
}

/// Waits for a complete backup that begins after this call.
#[track_caller]
pub(crate) fn wait_for_next_backup(cluster: &LocalCluster) -> Value {
    let now_ms =
        std::time::UNIX_EPOCH.elapsed().ok().and_then(|now| u64::try_from(now.as_millis()).ok());
    wait_for_backup(cluster, |backup| {
        backup["time_ms"].as_u64() > now_ms && backup["lacks"] == json!([])
    })
}

fn start_with_schedule(flags: &[&str], target: &str, env: &[(&str, &str)]) -> LocalCluster {
    let cluster = LocalCluster::empty();
    let env = [&[("TERCET_BACKUP_TARGET", target), ("TERCET_BACKUP_INTERVAL", "1s")], env].concat();
    cluster.run_ok_with_env(&[&["dev", "up"], flags].concat(), &env);
    cluster
}

/// On a busy machine a backup takes longer than the schedule's second. The scheduled ones then
/// follow each other without a gap, and may overtake every attempt of the command.
#[cfg(feature = "slow")]
fn create_full_backup(cluster: &LocalCluster, target: &str) {
    let wait = Wait::up_to(2 * TIMEOUT);
    loop {
        let created = cluster.run(&["backup", "create", target, "--full"]);
        if created.status.success() {
            return;
        }

        let text = output_text(&created);
        assert!(text.contains("at the same time; try again"), "{text}");
        wait.sleep_blocking(text);
    }
}

#[cfg(feature = "slow")]
#[test]
fn backups_of_both_servers_go_on_when_the_node_that_takes_them_dies() {
    let folder = temp_dir();
    let target = folder.path().to_str().expect("UTF-8");
    let cluster =
        start_with_schedule(&["--app", "--app-nodes", "1", "--keys", "--tls"], target, &[]);
    assert_eq!(wait_for_next_backup(&cluster)["warnings"], json!([]));
    let status = cluster.run_json(&["cluster", "status"]);
    let leader =
        status["nodes"][0]["shards"][0]["leader"].as_str().expect("the directory's leader");
    cluster.run_ok(&["dev", "kill", leader, "--signal", "9"]);
    cluster.run_ok(&["queue", "create", "later"]);
    cluster.run_ok(&["queue", "send", "later", "after the kill"]);
    wait_for_next_backup(&cluster);
    assert!(
        output_text(&cluster.run(&["cluster", "status"]))
            .contains(&format!("last backup: {target}@"))
    );
    let verified = cluster.run_json(&["backup", "verify", target]);
    assert!(verified["ok"] == true && verified["app_shards"] == 5, "{verified}");
    cluster.run_ok(&[
        "backup",
        "restore-queue",
        &format!("{target}@latest"),
        "later",
        "--as",
        "copy",
    ]);
    assert!(cluster.run_ok(&["queue", "receive", "copy"]).contains("after the kill"));

    create_full_backup(&cluster, target);
    let key = cluster.path().join("cluster.key").display().to_string();

    let other = LocalCluster::empty();
    let refused = output_text(&other.run(&["backup", "verify", target]));
    assert!(refused.contains("--backup-key"), "{refused}");

    let wrong_key = other.path().join("wrong.key").display().to_string();
    // The copy has the permissions that a key file needs.
    std::fs::copy(&key, &wrong_key).expect("copy the key");
    std::fs::write(&wrong_key, "0123456789abcdef".repeat(4)).expect("write the key");
    let verified = cluster.run(&["backup", "verify", target, "--cluster-key", &wrong_key]);
    assert_eq!(verified.status.code(), Some(1), "{verified:?}");
    assert!(output_text(&verified).contains("do not decrypt"), "{verified:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_that_hangs_or_is_away_harms_no_client() {
    let bucket = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let endpoint = format!("http://{}", bucket.local_addr().expect("its address"));
    let env = [
        ("AWS_ENDPOINT_URL", endpoint.as_str()),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", "AKIDx"),
        ("AWS_SECRET_ACCESS_KEY", "not-in-the-status"),
    ];
    let cluster = start_with_schedule(&["--nodes", "1"], "s3://away/x", &env);
    let (request, _) =
        tokio::task::block_in_place(|| bucket.accept()).expect("the node asks the bucket");
    let client = cluster.client().await.with_timeout(Duration::from_secs(5));
    client.create_queue("q", QueueAttributes::default()).await.expect("create the queue");
    client.send("q", vec![message("while it hangs", "")]).await.expect("send");
    drop((request, bucket));
    let health = wait_for_backup(&cluster, |backup| backup["error"] != "");
    assert_eq!(health["health"], "healthy");
    assert!(health["warnings"].to_string().contains("backup has failed"), "{health}");
    assert!(!health.to_string().contains("not-in-the-status"), "{health}");
    client.send("q", vec![message("while it is away", "")]).await.expect("send");
}

#[cfg(feature = "slow")]
#[test]
fn old_backups_expire_although_the_target_takes_no_new_one() {
    let folder = temp_dir();
    let target = folder.path().to_str().expect("UTF-8");
    let cluster = LocalCluster::empty();
    cluster.run_ok(&["dev", "up", "--nodes", "1"]);
    cluster.run_ok(&["backup", "create", target]);
    cluster.run_ok(&["backup", "create", target, "--full"]);
    // The second backup must be enough to go back by the time to keep.
    std::thread::sleep(Duration::from_secs(1));
    cluster.run_ok(&["backup", "create", target, "--full"]);
    cluster.run_ok(&["dev", "down"]);
    // A file in the place of its folder: as in a full bucket, writes fail and deletions work.
    let chunks_of = |number: u64| folder.path().join(format!("chunks/{number:012}"));
    fs::write(chunks_of(4), "").expect("write the file");
    assert!(chunks_of(1).exists());

    let schedule = [
        ("TERCET_BACKUP_TARGET", target),
        ("TERCET_BACKUP_INTERVAL", "1s"),
        ("TERCET_BACKUP_KEEP", "1s"),
    ];
    cluster.run_ok_with_env(&["dev", "up"], &schedule);
    let health =
        wait_for_backup(&cluster, |backup| backup["error"] != "" && !chunks_of(1).exists());
    assert_eq!(health["backup"]["number"], 3);
    assert!(!cluster.run_ok(&["backup", "list", target]).contains(&format!("{target}@1")));
    assert_eq!(cluster.run_json(&["backup", "verify", &format!("{target}@2")])["ok"], true);
    fs::remove_file(chunks_of(4)).expect("remove the file");
    wait_for_next_backup(&cluster);
}

#[test]
fn health_does_not_count_a_backup_that_cannot_be_restored() {
    let folder = temp_dir();
    let target = folder.path().to_str().expect("UTF-8");
    let absent_app = "--queue-flag=--backup-with=127.0.0.1:1";
    let cluster = start_with_schedule(&["--nodes", "1", absent_app], target, &[]);
    let health = wait_for_backup(&cluster, |backup| backup["lacks"] == json!(["app shard 0"]));
    assert_eq!([&health["backup"]["number"], &health["backup"]["time_ms"]], [0, 0]);
    let refused = output_text(&cluster.run(&["backup", "verify", &format!("{target}@1")]));
    assert!(refused.contains("has no copy of app shard 0"), "{refused}");
    // Before its next backup, the scheduler reads that one from the target.
    std::thread::sleep(Duration::from_millis(500));
    let health = output_text(&cluster.run(&["cluster", "status"]));
    assert!(health.contains("last backup: none is known"), "{health}");
}

/// A slow disk or an overloaded host can also stop a shard for some seconds.
#[cfg(feature = "slow")]
#[test]
fn a_backup_outlasts_a_short_outage() {
    let folder = temp_dir();
    let target = folder.path().to_str().expect("UTF-8");
    let cluster = LocalCluster::start();
    for node in ["2", "3"] {
        cluster.run_ok(&["dev", "kill", node, "--signal", "9"]);
    }

    let backup = std::thread::scope(|scope| {
        let backup = scope.spawn(|| cluster.run(&["backup", "create", target]));
        std::thread::sleep(Duration::from_secs(6));
        cluster.run_ok(&["dev", "start", "2"]);
        backup.join().expect("the command ends")
    });

    assert!(backup.status.success(), "{}", output_text(&backup));
}

/// Takes a backup of the one server of `kind`, as an operator does who has only its address.
fn back_up_alone(cluster: &LocalCluster, kind: &str, args: &[&str]) -> Result<Value, String> {
    let file = cluster.cluster_file();
    let address = file[kind][0]["grpc"].as_str().expect("its address");
    let mut command = Command::new(binary("tercet"));
    command.args(["backup", "create", "-o", "json", "--server", address]).args(args);
    let output = command.output().expect("run tercet");
    let header: Value = serde_json::from_slice(&output.stdout).map_err(|_| output_text(&output))?;
    assert_eq!(output.status.success(), header["lacks"] == json!([]), "{}", output_text(&output));
    Ok(header)
}

#[cfg(feature = "slow")]
#[test]
fn a_backup_of_one_server_needs_a_key_and_keeps_the_copy_of_the_other() {
    let folder = temp_dir();
    let target = folder.path().to_str().expect("UTF-8");
    let cluster = LocalCluster::empty();
    cluster.run_ok(&["dev", "up", "--app", "--nodes", "1"]);
    let refused = back_up_alone(&cluster, "app", &[target]).expect_err("`local` is no secret");
    assert!(refused.contains("name the file of the key for this backup"), "{refused}");

    let both = cluster.run_json(&["backup", "create", target]);
    assert!(both["number"] == 1 && both["app_shards"] == 5, "{both}");
    let carried = back_up_alone(&cluster, "queue", &[target, "--keep", "1ms"]).expect("a backup");
    assert_eq!(carried["app_shards"], 5);
    assert_eq!(carried["lacks"].as_array().map(Vec::len), Some(5), "{carried}");
    assert_eq!(cluster.run_json(&["backup", "verify", target])["ok"], true);
    let steps = output_text(&cluster.run(&["backup", "verify", &format!("{target}@2")]));
    assert!(steps.contains("app shard 1 is restored as it was at"), "{steps}");

    let full = back_up_alone(&cluster, "queue", &[target, "--full"]).expect("a backup");
    assert!(full["app_shards"] == 0 && full["lacks"] == json!([]), "{full}");
}

/// Waits until `queue` exists, and at least `count` of its messages were received.
async fn wait_for_receives(client: &Client, queue: &str, count: u64) {
    let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(50));
    while receives(client, queue).await < Some(count) {
        wait.sleep(format!("{queue} has not had {count} receives")).await;
    }
}

async fn receives(client: &Client, queue: &str) -> Option<u64> {
    Some(client.get_queue(queue).await.ok()?.counters?.received)
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_pushes_nothing_and_its_app_consumes_nothing_until_the_release() {
    const APP_QUEUES: [&str; 2] = ["credits-0", "packet-paid-1"];
    const UP: [&str; 5] = ["dev", "up", "--app", "--nodes", "1"];
    let folder = temp_dir();
    let target = folder.path().to_str().expect("UTF-8");
    let cluster = LocalCluster::empty();
    cluster.run_ok(&UP);
    let client = cluster.client().await;
    for queue in APP_QUEUES {
        wait_for_receives(&client, queue, 0).await;
    }
    // An endpoint that hangs gets only some of these, so the backup has others that are ready.
    let mut endpoint = WebhookReceiver::listen(NO_RESPONSE).await;
    client
        .create_topic("news", FilterKind::Tags, TopicAttributes::default())
        .await
        .expect("create");
    let subscription = url_subscription(&endpoint.url, ContentFormat::Simplified);
    client.subscribe("news", "web", subscription).await.expect("subscribe");
    client.publish("news", vec![publication("old", &[]); 20]).await.expect("publish");
    endpoint.next().await;
    cluster.run_ok(&["backup", "create", target]);
    drop((client, cluster));
    endpoint.take_arrived();
    endpoint.status.store(204, Ordering::Relaxed);

    let restored = LocalCluster::empty();
    restored.run_ok_with_env(&UP, &[("TERCET_RESTORE", target)]);
    let client = restored.client().await;
    for queue in APP_QUEUES {
        client.send(queue, vec![message("a worker drops this", "")]).await.expect("send");
    }
    let take_over = ["backup", "create", target, "--take-over", "--yes"];
    let refused = output_text(&restored.run(&take_over));
    assert!(refused.contains("this one is held"), "{refused}");
    let own_folder = temp_dir();
    let own_target = own_folder.path().to_str().expect("UTF-8");
    let backup = restored.run(&["backup", "create", own_target, "--keep", "1ms"]);
    assert!(output_text(&backup).contains("no backup was deleted"), "{backup:?}");
    let waiting = restored.run_ok(&["cluster", "release", "--dry-run"]);
    assert!(waiting.contains("would be posted to its endpoint"), "{waiting}");
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(endpoint.take_arrived(), [""; 0]);
    for queue in APP_QUEUES {
        assert_eq!(receives(&client, queue).await, Some(0), "{queue}");
    }

    let refused = output_text(&restored.run(&["shard", "add"]));
    assert!(refused.contains("first run: tercet cluster release"), "{refused}");
    restored.run_ok(&["cluster", "release", "--yes"]);
    assert!(endpoint.next().await.ends_with("old"));
    for queue in APP_QUEUES {
        wait_for_receives(&client, queue, 1).await;
    }

    let question = output_text(&restored.run(&take_over[..4]));
    assert!(question.contains(" ago.") && question.contains("--yes"), "{question}");
    assert!(!restored.run_ok(&["backup", "list", target]).contains("CLUSTER"));
    restored.run_ok(&take_over);
    assert!(restored.run_ok(&["backup", "list", target]).contains("CLUSTER"));
    restored.run_ok(&["dev", "down"]);
    let ignored = format!("{target}@2");
    let mut up = Command::new(binary("tercet"));
    up.args(["dev", "up", "--dir"]).arg(restored.path()).env("TERCET_RESTORE", ignored);
    let refused = output_text(&up.output().expect("run tercet"));
    assert!(refused.contains("not from this backup"), "{refused}");
    let _ = restored.run(&["dev", "down"]);
    restored.run_ok_with_env(&["dev", "up"], &[("TERCET_RESTORE", "s3://away/a@1")]);
}

#[cfg(feature = "slow")]
#[test]
fn a_backup_says_which_shard_it_lacks_and_restores_its_earlier_copy() {
    let folder = temp_dir();
    let target = folder.path().to_str().expect("UTF-8");
    let cluster = LocalCluster::empty();
    cluster.run_ok(&["dev", "up", "--nodes", "6"]);
    cluster.wait_until_healthy();
    let queues: Vec<(String, Value)> = (0..4)
        .map(|number| {
            let name = format!("q{number}");
            let shard = cluster.run_json(&["queue", "create", &name])["shard"].clone();
            cluster.run_ok(&["queue", "send", &name, "first"]);
            (name, shard)
        })
        .collect();
    cluster.run_ok(&["backup", "create", target]);
    for (name, _) in &queues {
        cluster.run_ok(&["queue", "send", name, "second"]);
    }
    let placement = cluster.run_json(&["cluster", "status"])["placement"].clone();
    let voters = |index: usize| placement[index]["voters"].as_array().expect("the voters").clone();
    let directory = cluster.run_json(&["shard", "list"]).to_string();
    for node in voters(1).iter().filter(|node| !voters(0).contains(node)).rev().take(2) {
        cluster.run_ok(&["dev", "kill", node.as_str().expect("a name"), "--signal", "9"]);
    }
    let partial = cluster.run(&["backup", "create", target, "-o", "json"]);
    assert_eq!(partial.status.code(), Some(1), "{}", output_text(&partial));
    let partial: Value = serde_json::from_slice(&partial.stdout).expect("its header");
    assert_eq!(partial["lacks"], json!(["queue shard 2"]), "{directory}");
    assert!(cluster.run_ok(&["backup", "list", target]).contains("queue shard 2"));

    // Without the nodes of shard 1 the directory has no majority, and the leader of shard 2 takes
    // over.
    cluster.run_ok(&["dev", "down"]);
    let scheduled = temp_dir();
    let schedule = [
        ("TERCET_BACKUP_TARGET", scheduled.path().to_str().expect("UTF-8")),
        ("TERCET_BACKUP_INTERVAL", "1s"),
    ];
    cluster.run_ok_with_env(&["dev", "up"], &schedule);
    wait_for_next_backup(&cluster);
    for node in voters(0) {
        cluster.run_ok(&["dev", "kill", node.as_str().expect("a name"), "--signal", "9"]);
    }
    let first = wait_for_backup(&cluster, |backup| backup["lacks"][0] == "queue shard 0");
    wait_for_backup(&cluster, |backup| {
        backup["number"].as_u64() > first["backup"]["number"].as_u64()
    });
    drop(cluster);

    let restored = LocalCluster::empty();
    restored.run_ok_with_env(
        &["dev", "up", "--nodes", "1"],
        &[("TERCET_RESTORE", &format!("{target}@2"))],
    );
    for (name, shard) in &queues {
        let messages = restored.run_ok(&["queue", "peek", name]);
        assert!(
            messages.contains("first") && messages.contains("second") == (*shard == 1),
            "{name}: {messages}"
        );
    }
}

fn message(body: &str, group: &str) -> NewMessage {
    let attribute = MessageAttribute {
        name: "of".to_owned(),
        data_type: "String".to_owned(),
        value: body.to_owned().into(),
    };
    NewMessage {
        body: body.to_owned().into(),
        group: group.to_owned(),
        attributes: vec![attribute],
        ..NewMessage::default()
    }
}

/// Receives and acknowledges everything. Returns the numbers in the bodies of each of the two
/// groups.
async fn drain(client: &Client, queue: &str) -> [Vec<u32>; 2] {
    let mut groups = [Vec::new(), Vec::new()];
    loop {
        let messages = client
            .receive(queue, Receive { max_messages: 128, ..Receive::default() })
            .await
            .expect("receive");
        if messages.is_empty() {
            return groups;
        }
        let receipts: Vec<_> = messages.iter().map(|message| message.receipt.clone()).collect();
        client.ack(queue, &receipts).await.expect("acknowledge");
        for message in messages {
            assert_eq!(message.attributes[0].value, message.body);
            let number = String::from_utf8_lossy(&message.body).parse().expect("a number");
            groups[usize::from(message.group == "1")].push(number);
        }
    }
}

#[cfg(feature = "slow")]
#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn a_purged_queue_is_restored_under_another_name() {
    let folder = temp_dir();
    let target = folder.path().to_str().expect("UTF-8");
    let cluster = LocalCluster::empty();
    cluster.run_ok(&["dev", "up", "--nodes", "1"]);
    let client = cluster.client().await;
    let attributes = QueueAttributes {
        lease_s: Some(600),
        group_batches: Some(true),
        ..QueueAttributes::default()
    };
    client.create_queue("orders", attributes).await.expect("create the queue");
    let all: Vec<NewMessage> =
        (0..300).map(|number| message(&number.to_string(), &(number % 2).to_string())).collect();
    for batch in all.chunks(100) {
        client.send("orders", batch.to_vec()).await.expect("send");
    }
    let later = NewMessage { delay_ms: Some(3_600_000), ..message("later", "") };
    client.send("orders", vec![later]).await.expect("send");
    // One message is in flight, and one is in backoff.
    for is_released in [false, true] {
        let received = client
            .receive("orders", Receive { max_messages: 1, ..Receive::default() })
            .await
            .expect("receive");
        if is_released {
            let release = Release { delay: Duration::from_secs(600), ..Release::default() };
            client.release("orders", &[&received[0].receipt], release).await.expect("release");
        }
    }
    let lowered = QueueAttributes { max_messages: Some(10), ..QueueAttributes::default() };
    client.set_queue_attributes("orders", lowered).await.expect("lower the limit");
    cluster.run_ok(&["queue", "create", "dead"]);
    cluster.run_ok(&[
        "queue",
        "create",
        "jobs",
        "--dead-letter-queue",
        "dead",
        "--dead-letter-after",
        "1",
    ]);
    cluster.run_ok(&["queue", "send", "jobs", "one"]);
    cluster.run_ok(&["queue", "override", "jobs", "--retention", "8d"]);
    cluster.run_ok(&["backup", "create", target]);
    client.purge_queue("orders").await.expect("purge");

    let latest = format!("{target}@latest");
    let restore =
        |queue, name| cluster.run(&["backup", "restore-queue", &latest, queue, "--as", name]);
    assert!(output_text(&restore("orders", "orders")).contains("--yes"));
    assert!(output_text(&restore("missing", "copy")).contains("has no queue"));
    assert!(output_text(&restore("orders", "copy")).contains("restored 301 messages"));
    assert!(output_text(&restore("orders", "copy")).contains("already restored"));
    let copy = client.get_queue("copy").await.expect("the queue exists");
    let attributes = copy.attributes.expect("its attributes");
    assert_eq!((attributes.lease_s, copy.counters.map(|it| it.delayed)), (Some(600), Some(1)));
    let expected = [0, 1].map(|group| (group..300).step_by(2).collect::<Vec<u32>>());
    assert_eq!(drain(&client, "copy").await, expected);

    assert_eq!(attributes.max_messages, Some(10));

    for queue in ["jobs", "dead"] {
        cluster.run_ok(&["queue", "delete", queue, "--yes"]);
    }
    assert!(output_text(&restore("jobs", "jobs")).contains("tercet queue create dead"));
    cluster.run_ok(&["queue", "create", "dead"]);
    assert!(output_text(&restore("jobs", "jobs")).contains("restored 1 message of"));
    assert_eq!(client.get_queue("jobs").await.expect("it exists").overrides[0].name, "retention");
    cluster.run_ok(&["queue", "redrive", "start", "jobs", "--to", "dead"]);
    cluster.run_ok(&["backup", "create", target]);
    assert!(output_text(&restore("orders", "empty")).contains("try an earlier backup"));
    assert!(client.get_queue("empty").await.is_err(), "the name stays free");

    check_restore_into_the_purged_queue(&cluster, target, &expected).await;
}

async fn check_restore_into_the_purged_queue(
    cluster: &LocalCluster,
    target: &str,
    expected: &[Vec<u32>; 2],
) {
    let client = cluster.client().await;
    let first = format!("{target}@1");
    cluster.run_ok(&["queue", "update", "orders", "--max-messages", "200"]);
    let interrupted = cluster.run(&["backup", "restore-queue", &first, "orders", "--yes"]);
    assert!(output_text(&interrupted).contains("run this command again"), "{interrupted:?}");
    let queue = cluster.run_json(&["queue", "inspect", "orders"]);
    assert_eq!(queue["messages"]["stored"], 200, "it has used all the room");

    // The queue is in use meanwhile, and there is a later backup.
    let other = NewMessage { delay_ms: Some(3_600_000), ..message("other", "") };
    cluster.run_ok(&["queue", "update", "orders", "--max-messages", "1000"]);
    client.send("orders", vec![other]).await.expect("send");
    cluster.run_ok(&["backup", "restore-queue", &format!("{target}@latest"), "orders"]);
    assert_eq!(drain(&client, "orders").await, *expected);
    assert_eq!(client.purge_queue("orders").await.expect("purge"), 2, "the delayed ones");

    let again = cluster.run_ok(&["backup", "restore-queue", &first, "orders", "--yes"]);
    assert!(again.contains("restored 301 messages"), "{again}");
    cluster.run_ok(&["backup", "restore-queue", &first, "orders", "--yes", "--again"]);
    assert_eq!(client.purge_queue("orders").await.expect("purge"), 602);
}
