//! Scheduled backups while parts fail, and the restore of one queue. `slow/backups.rs` restores whole clusters
//! under load.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tercet_client::{Client, MessageAttribute, NewMessage, QueueAttributes, Receive, Release};
use tercet_tests::local::{LocalCluster, output_text, temp_dir};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until `condition` holds for the backups in the cluster's health, and returns that health.
#[track_caller]
pub(crate) fn wait_for_backup(cluster: &LocalCluster, condition: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let health = cluster.run_json(&["cluster", "health"]);
        if condition(&health["backup"]) {
            return health;
        }
        assert!(Instant::now() < deadline, "{health:#}");
        std::thread::sleep(Duration::from_millis(200));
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
        output_text(&cluster.run(&["cluster", "health"]))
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

    let other = LocalCluster::empty();
    let refused = output_text(&other.run(&["backup", "verify", target]));
    assert!(refused.contains("--backup-key"), "{refused}");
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
    let partial = cluster.run_json(&["backup", "create", target]);
    assert_eq!(partial["lacks"], json!(["queue shard 2"]), "{directory}");
    assert!(cluster.run_ok(&["backup", "list", target]).contains("queue shard 2"));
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

/// Receives and acknowledges everything. Returns the numbers in the bodies of each of the two groups.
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
        let receipts: Vec<u64> = messages.iter().map(|message| message.receipt).collect();
        client.ack(queue, &receipts).await.expect("acknowledge");
        for message in messages {
            assert_eq!(message.attributes[0].value, message.body);
            let number = String::from_utf8_lossy(&message.body).parse().expect("a number");
            groups[usize::from(message.group == "1")].push(number);
        }
    }
}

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
            client.release("orders", &[received[0].receipt], release).await.expect("release");
        }
    }
    cluster.run_ok(&["backup", "create", target]);
    client.purge_queue("orders").await.expect("purge");

    let restore =
        |queue, name| cluster.run(&["backup", "restore-queue", target, queue, "--as", name]);
    assert!(output_text(&restore("orders", "orders")).contains("exists"));
    assert!(output_text(&restore("missing", "copy")).contains("has no queue"));
    assert!(output_text(&restore("orders", "copy")).contains("restored 301 messages"));
    assert!(output_text(&restore("orders", "copy")).contains("already restored"));
    let copy = client.get_queue("copy").await.expect("the queue exists");
    let mut attributes = copy.attributes.expect("its attributes");
    assert_eq!((attributes.lease_s, copy.counters.map(|it| it.delayed)), (Some(600), Some(1)));
    let expected = [0, 1].map(|group| (group..300).step_by(2).collect::<Vec<u32>>());
    assert_eq!(drain(&client, "copy").await, expected);

    // As if the command had been interrupted after two messages.
    attributes.metadata.insert("tercet.restore-incomplete".to_owned(), "true".to_owned());
    client.create_queue("resumed", attributes).await.expect("create the queue");
    client.send("resumed", all[..2].to_vec()).await.expect("send");
    assert!(restore("orders", "resumed").status.success());
    assert_eq!(drain(&client, "resumed").await, expected);
}
