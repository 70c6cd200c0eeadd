//! The journal of a ledger shard is published to a topic completely and in order, also across a
//! leader failover.
//!
//! The ledger's accounts are spread over several shards. Each shard has a journal, which is
//! the numbered list of its postings. A hash chain covers the journal, and some postings carry the
//! hash of the chain so far in their field `link`.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use redpacket_proto::ledger::v1::{JournalReply, Posting};
use serde_json::{Value, json};
use tercet_client::{Client, Endpoint, QueueAttributes, Receive, Subscription};
use tercet_proto::Message as _;
use tercet_tests::local::{LocalCluster, binary};
use tercet_wait::Wait;

const TOPIC: &str = "journal-0";
const QUEUE: &str = "books";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Subscribes to the first shard's journal as soon as the app has created the topic.
async fn subscribe(client: &Client) {
    client.create_queue(QUEUE, QueueAttributes::default()).await.expect("create the queue");
    let subscription = Subscription {
        endpoint: Some(Endpoint::Queue(QUEUE.to_owned())),
        filters: vec!["journal.1".to_owned()],
        ..Subscription::default()
    };
    let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(100));
    while let Err(error) = client.subscribe(TOPIC, QUEUE, subscription.clone()).await {
        wait.sleep(format!("the topic was not created: {error}")).await;
    }
}

/// Accounts that each run of the load opens and funds in the first shard.
const ACCOUNTS: u64 = 16;

/// Runs a ledger load for a second. It may fail during a failover, so its result is ignored.
fn run_transfers(cluster: &LocalCluster) {
    let accounts = ACCOUNTS.to_string();
    drop(cluster.bench(&[
        "ledger",
        "--accounts",
        &accounts,
        "--producers",
        "1",
        "--rate",
        "200",
        "--secs",
        "1",
    ]));
}

/// Receives journal pages until the last posting has arrived.
async fn drain(client: &Client) -> BTreeMap<u64, Posting> {
    let (mut postings, mut next_number, mut last_number) = (BTreeMap::<u64, Posting>::new(), 1, 1);
    let wait = Wait::up_to(TIMEOUT);
    loop {
        let options =
            Receive { max_messages: 64, wait: Duration::from_secs(3), ..Receive::default() };
        let messages = client.receive(QUEUE, options).await.expect("receive");
        if messages.is_empty() && next_number > last_number {
            return postings;
        }
        wait.check("the journal did not end in time");
        for message in &messages {
            let page = JournalReply::decode(message.body.clone()).expect("decode a journal page");
            last_number = last_number.max(page.last);
            for posting in page.postings {
                assert!(
                    posting.number <= next_number,
                    "posting {} arrived before {next_number}",
                    posting.number
                );
                next_number = next_number.max(posting.number + 1);
                let link = posting.link.clone();
                let previous = postings.insert(posting.number, posting.clone());
                // A posting may be published twice, in pages with different boundaries. Only the
                // last posting of a page has its hash link, so the comparison ignores the link.
                let is_same = |previous: Posting| Posting { link, ..previous } == posting;
                assert!(
                    previous.is_none_or(is_same),
                    "two different postings have the same number"
                );
            }
        }
        let receipts: Vec<_> = messages.iter().map(|message| message.receipt.clone()).collect();
        client.ack(QUEUE, &receipts).await.expect("ack");
    }
}

/// Runs `redpacket-app audit` and `redpacket-app account` through one app node, on the account that
/// `posting` credited.
fn check_account_commands(cluster: &LocalCluster, posting: &Posting) {
    let file = cluster.cluster_file();
    let address = file["app"][1]["grpc"].as_str().expect("address");
    let run = |args: &[&str]| {
        let output = Command::new(binary("redpacket-app"))
            .args(args)
            .args(["--server", address, "-o", "json"])
            .output();
        let output = output.expect("run tercet");
        let result: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| {
            panic!("{args:?}: {error}: {}", String::from_utf8_lossy(&output.stderr))
        });
        (output.status.code(), result)
    };
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let account = hex(&posting.credit);
    let account = account.as_str();
    let (code, audit) = run(&["audit"]);
    assert_eq!((code, &audit["ok"]), (Some(0), &json!(true)), "{audit}");
    let (code, described) = run(&["account", "describe", account]);
    assert_eq!(
        (code, &described["state"], &described["shard"]),
        (Some(0), &json!("open"), &json!(1)),
        "{described}"
    );
    let (_, statement) = run(&["account", "statement", account, "-n", "1", "--oldest-first"]);
    assert_eq!(statement[0]["transfer"], hex(&posting.transfer), "{statement}");
    for (operation, state) in [("freeze", "frozen"), ("unfreeze", "open")] {
        let (code, updated) = run(&["account", operation, account]);
        assert_eq!(
            (code, &updated["state"], &updated["ceiling_fen"]),
            (Some(0), &json!(state), &json!(0)),
            "{updated}"
        );
    }
    let (code, refused) = run(&["account", "close", account, "--yes"]);
    assert!(
        code == Some(1) && refused["refused"].is_string(),
        "an account with money was closed: {refused}"
    );
    check_audit_log(cluster, account);
}

/// Makes the operator's other audited calls. Then checks their lines in the audit log, and those of
/// the commands on `account`.
fn check_audit_log(cluster: &LocalCluster, account: &str) {
    cluster.run_ok(&["degrade", "set", "lists=on", "grabs=all", "--node", "a2"]);
    let invalid = cluster.run(&["degrade", "set", "grabs=some", "--node", "a2"]);
    assert!(!invalid.status.success(), "{invalid:?}");
    // Any node may have served the commands and logged them.
    let read_log = |node: &str| {
        std::fs::read_to_string(cluster.path().join(format!("{node}.log"))).expect("read the log")
    };
    let log = ["a1", "a2", "a3"].map(read_log).concat();
    let loopback = "caller=\"loopback\" address=127.0.0.1 ";
    for (caller, operation, subject, outcome, count) in [
        ("", "RestrictAccount", account, "done", 2),
        ("", "CloseAccount", account, "refused", 1),
        (loopback, "Degrade", "*", "done", 1),
        (loopback, "Degrade", "*", "refused", 1),
    ] {
        let entry = format!(
            "{caller}operation=\"{operation}\" subject=\"{subject}\" outcome=\"{outcome}\""
        );
        assert_eq!(log.matches(&entry).count(), count, "{entry}: {log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn published_journal_has_no_gap_across_a_leader_failover() {
    let cluster = LocalCluster::start_with_app();
    let client = cluster.client().await;
    // Postings from before the subscription are published too.
    run_transfers(&cluster);
    subscribe(&client).await;
    run_transfers(&cluster);
    let victim = cluster.kill_ledger_leader();
    run_transfers(&cluster);
    cluster.run_ok(&["dev", "start", &victim]);
    run_transfers(&cluster);
    let postings = drain(&client).await;
    let numbers: Vec<u64> = postings.keys().copied().collect();
    let posting_count = u64::try_from(numbers.len()).expect("fits");
    assert_eq!(numbers, (1..=posting_count).collect::<Vec<_>>(), "the journal has a gap");
    // At least the three runs that did not overlap the kill have funded their accounts and made
    // transfers.
    assert!(posting_count > 3 * ACCOUNTS, "{posting_count} postings");
    let links = postings.values().filter(|posting| !posting.link.is_empty()).count();
    assert!(links > 0, "no posting has a hash link");
    let audit = cluster.run(&["audit", "--full", "-o", "json"]);
    let text = String::from_utf8_lossy(&audit.stdout).into_owned();
    assert!(audit.status.success(), "{text}");
    let audit: Value = serde_json::from_str(&text).expect("parse JSON");
    assert_eq!(audit["items"].as_array().map(Vec::len), Some(13), "{audit}");
    // This command lists the credits that an account could not accept. It only has to succeed.
    cluster.run_ok(&["ledger", "suspense", "list"]);
    check_account_commands(&cluster, &postings[&1]);
}
