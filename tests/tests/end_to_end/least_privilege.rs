//! The permissions `subscribe` and `operate`, flows that end with the right of their creator, and the
//! policies that Tercet enforces.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};
use tercet_proto::credentials::Credentials;
use tercet_tests::local::output_text;
use tercet_tests::single_node::SingleNode;

use crate::polling_clients::{Answer, HttpClient};
use crate::signed_calls::{cmq, sns, sqs};
use crate::teams::{create_key, operate_line, wait_until};

const TOPIC_ARN: &str = "arn:aws:sns:us-east-1:000000000000:news";
/// A flow that was not stopped has moved its messages after this time.
const FLOW_TIME: Duration = Duration::from_millis(2_500);

/// The holder of a key pair.
struct Team<'a> {
    node: &'a SingleNode,
    key: Credentials,
    file: PathBuf,
}

impl<'a> Team<'a> {
    fn new(node: &'a SingleNode, grants: &[&str]) -> Self {
        let flags: Vec<_> = grants.iter().flat_map(|grant| ["--grant", grant]).collect();
        let key = create_key(node, &flags);
        let file = node.path().join(key.id());
        fs::write(&file, format!("{} {}", key.id(), key.secret())).expect("write the key file");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("set the file mode");
        Self { node, key, file }
    }

    fn try_run(&self, line: &str) -> Result<String, String> {
        let output = self.node.run(&line.split(' ').collect::<Vec<_>>(), Some(&self.file));
        if output.status.success() { Ok(output_text(&output)) } else { Err(output_text(&output)) }
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        match self.try_run(line) {
            Ok(output) => output,
            Err(error) => panic!("{line}: {error}"),
        }
    }

    #[track_caller]
    fn is_refused(&self, line: &str, reason: &str) {
        let result = self.try_run(line);
        assert!(result.as_ref().is_err_and(|text| text.contains(reason)), "{line}: {result:?}");
    }

    async fn call(&self, request: &str) -> Answer {
        HttpClient::connect(&self.node.http).await.call(request).await
    }

    async fn sqs(&self, action: &str, parameters: Value) -> Answer {
        self.call(&sqs(&self.key, &self.node.http, action, &parameters.to_string())).await
    }

    async fn sns(&self, pairs: &str) -> Answer {
        self.call(&sns(&self.key, &self.node.http, pairs)).await
    }

    fn regrant(&self, grant: &str) {
        operate_line(self.node, &format!("key grant {} --grant {grant}", self.key.id()));
    }
}

fn start_with(lines: &[&str]) -> SingleNode {
    let node = SingleNode::with_keys(&["--shards", "2"]).wait_until_ready();
    for line in lines {
        operate_line(&node, line);
    }
    node
}

fn read_json(node: &SingleNode, line: &str) -> Value {
    operate_line(node, &format!("{line} -o json")).parse().expect("JSON")
}

fn visible(node: &SingleNode, queue: &str) -> u64 {
    read_json(node, &format!("queue describe {queue}"))["visible"].as_u64().expect("a count")
}

/// The policy that denies these actions without TLS.
fn tls_policy(action: &str) -> String {
    let condition = json!({"Bool": {"aws:SecureTransport": "false"}});
    json!({"Statement": [{"Effect": "Deny", "Principal": "*", "Action": action, "Condition": condition}]}).to_string()
}

/// Sends a message, and lets its only delivery time out.
fn fail_a_message(node: &SingleNode, queue: &str) {
    operate_line(node, &format!("queue send {queue} poison"));
    operate_line(node, &format!("queue receive {queue} --visibility-timeout 1s"));
    let _ = node.run(&["queue", "receive", queue, "--wait", "2s"], Some(&node.operator_key()));
}

#[test]
fn a_subscriber_touches_only_its_own_subscriptions() {
    let node = start_with(&[
        "topic create news",
        "queue create a-inbox",
        "queue create b-inbox",
        "subscription create news hook --url http://user:hidden@127.0.0.1:9/hidden --format body",
    ]);
    let a = Team::new(&node, &["news=subscribe", "a-*=send"]);
    let b = Team::new(&node, &["news=subscribe", "b-*=send"]);
    a.run("subscription create news of-a --queue a-inbox");
    b.is_refused("subscription create news of-b --queue a-inbox", "send");
    for line in ["subscription delete news of-a --yes", "subscription delete news hook --yes"] {
        b.is_refused(line, "another key pair or role has made this subscription");
    }
    b.is_refused("subscription rotate-secret news hook", "another key pair or role");
    b.is_refused("topic delete news --yes", "manage");
    b.is_refused("topic publish news x", "send");
    assert!(!b.run("subscription list news -o json").contains("hidden"));
    a.run("subscription delete news of-a --yes");
    assert!(node.log().contains(r#"subject="of-a of news to queue a-inbox""#), "{}", node.log());
    assert!(node.log().contains("a new key with news=subscribe a-*=send"), "{}", node.log());
}

#[test]
fn an_operator_of_a_queue_pauses_limits_and_redrives_but_sees_no_body() {
    let node = start_with(&[
        "queue create dead",
        "queue create jobs --dead-letter-queue dead --dead-letter-after 1",
    ]);
    fail_a_message(&node, "jobs");
    wait_until("the dead letter arrives", || visible(&node, "dead") == 1);
    let on_call = Team::new(&node, &["*=operate", "mine=send"]);
    for line in [
        "queue pause jobs",
        "queue override jobs --max-rate 1/s",
        "queue resume jobs",
        "queue inspect jobs",
        "queue redrive start dead",
    ] {
        assert!(!on_call.run(line).contains("poison"), "{line}");
    }
    wait_until("it is redriven", || visible(&node, "jobs") == 1);
    for line in [
        "queue peek jobs",
        "queue purge jobs --yes",
        "queue delete jobs --yes",
        "queue update jobs --retention 1m",
        "queue redrive start jobs --to mine",
        "schedule list jobs",
        "key list",
    ] {
        on_call.is_refused(line, "manage");
    }
    on_call.is_refused("queue receive jobs", "receive");

    let id = read_json(&node, "queue peek jobs")[0]["id"].clone();
    let shown = format!(r#"operation="Peek" subject="jobs: {}""#, id.as_str().expect("an id"));
    assert!(node.log().contains("overrides of jobs, paused=true"), "{}", node.log());
    assert!(node.log().contains(&shown), "{}", node.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_create_that_changes_nothing_needs_only_read() {
    let node = start_with(&["queue create jobs", "topic create news"]);
    let reader = Team::new(&node, &["*=read"]);
    assert_eq!(reader.sqs("CreateQueue", json!({"QueueName": "jobs"})).await.status, 200);
    assert_eq!(reader.sns("Action=CreateTopic&Name=news").await.status, 200);
    assert_eq!(reader.sqs("CreateQueue", json!({"QueueName": "new"})).await.status, 403);
    assert_eq!(reader.sns("Action=CreateTopic&Name=new").await.status, 403);
    let other = json!({"QueueName": "jobs", "Attributes": {"DelaySeconds": "5"}});
    assert_ne!(reader.sqs("CreateQueue", other).await.status, 200);
}

#[cfg(feature = "slow")]
#[test]
fn flows_wait_while_their_creator_lacks_the_right_and_lose_nothing() {
    let node = start_with(&["queue create inbox", "queue create ticks"]);
    let team = Team::new(&node, &["t-*=manage,send", "inbox=send", "ticks=manage,send"]);
    team.run("topic create t-news");
    team.run("subscription create t-news all --queue inbox");
    team.run("queue create t-jobs --dead-letter-queue inbox --dead-letter-after 1");
    team.run("schedule create ticks tick --every 1s --body tick");
    team.run("topic publish t-news before");
    wait_until("they flow", || visible(&node, "inbox") == 1 && visible(&node, "ticks") > 0);

    team.regrant("inbox=");
    team.regrant("ticks=");
    team.run("topic publish t-news during");
    fail_a_message(&node, "t-jobs");
    let ticks = visible(&node, "ticks");
    std::thread::sleep(FLOW_TIME);
    assert_eq!((visible(&node, "inbox"), visible(&node, "ticks")), (1, ticks));
    let inflows = read_json(&node, "queue inflows inbox");
    for (inflow, source) in [(&inflows[0], "t-jobs"), (&inflows[1], "t-news/all")] {
        let shown = (&inflow["source"], &inflow["creator"], &inflow["suspended"]);
        assert_eq!(shown, (&json!(source), &json!(team.key.id()), &json!(true)), "{inflows}");
    }
    assert_eq!(read_json(&node, "schedule list ticks")[0]["suspended"], true);

    team.regrant("inbox=send");
    team.regrant("ticks=manage,send");
    wait_until("they resume", || visible(&node, "inbox") == 3 && visible(&node, "ticks") > ticks);

    let owner = Team::new(&node, &["inbox=manage"]);
    team.is_refused("queue cut inbox t-jobs --yes", "manage");
    owner.is_refused("queue cut inbox ticks --yes", "leads into this queue");
    owner.run("queue cut inbox t-jobs --yes");
    owner.run("queue cut inbox t-news/all --yes");
    assert_eq!(read_json(&node, "queue inflows inbox"), json!([]));
}

#[cfg(feature = "slow")]
#[test]
fn a_redrive_to_the_sources_waits_while_its_creator_lacks_the_right() {
    let node = start_with(&[
        "queue create dead",
        "queue create jobs --dead-letter-queue dead --dead-letter-after 1 --max-messages 1",
    ]);
    fail_a_message(&node, "jobs");
    wait_until("the dead letter arrives", || visible(&node, "dead") == 1);
    operate_line(&node, "queue send jobs fills-it");
    let team = Team::new(&node, &["dead=operate", "jobs=send"]);
    team.run("queue redrive start dead");
    team.regrant("jobs=");
    wait_until("health names it", || {
        operate_line(&node, "cluster health").contains("dead:redrive")
    });
    let flows = read_json(&node, &format!("key flows {}", team.key.id()));
    assert_eq!(
        (&flows[0]["source"], &flows[0]["suspended"]),
        (&json!("dead:redrive"), &json!(true))
    );

    operate_line(&node, "queue purge jobs --yes");
    team.regrant("jobs=send");
    wait_until("it resumes", || {
        read_json(&node, "queue redrive status dead")["state"] == "completed"
    });
    assert_eq!((visible(&node, "dead"), visible(&node, "jobs")), (0, 1));
}

#[test]
fn a_redrive_of_the_dead_letters_of_a_subscription_gives_no_warning() {
    let node = start_with(&[
        "queue create dead",
        "queue create gone",
        "topic create news",
        "subscription create news all --queue gone --dead-letter-queue dead",
        "queue delete gone --yes",
        "topic publish news offer",
    ]);
    wait_until("the dead letter arrives", || visible(&node, "dead") == 1);
    let output = Team::new(&node, &["*=operate"]).run("queue redrive start dead --dry-run");
    assert!(!output.contains("warning"), "{output}");
}

#[test]
fn the_dry_run_of_a_redrive_prints_its_count() {
    let node = start_with(&["queue create from", "queue create to", "queue send from a b c"]);
    let output = Team::new(&node, &["*=manage,send,receive"])
        .run("queue redrive start from --to to --dry-run");
    let words = Vec::from_iter(output.split_whitespace()).join(" ");
    assert!(
        words.contains("state: completed") && words.contains("matched: 3 moved: 0"),
        "{output}"
    );
}

#[test]
fn health_warns_of_an_issuer_whose_keys_cannot_be_read() {
    let node = SingleNode::with_keys(&["--oidc-issuer=http://127.0.0.1:9"]).wait_until_ready();
    let warning = "cannot read the keys of the issuer http://127.0.0.1:9";
    wait_until("health warns", || operate_line(&node, "cluster health").contains(warning));
}

#[test]
fn a_successor_takes_all_flows_over_also_after_a_revocation() {
    let node = start_with(&["queue create inbox", "topic create news"]);
    let grants = ["news=subscribe", "inbox=send", "t-*=manage,send"];
    let [old, new, newest] = [(); 3].map(|()| Team::new(&node, &grants));
    old.run("subscription create news all --queue inbox");
    old.run("subscription create news hook --url http://127.0.0.1:9/own-path");
    old.run("queue create t-jobs --dead-letter-queue inbox --dead-letter-after 1");
    old.run("schedule create t-jobs tick --cron @yearly --body tick");
    let suspended = |team: &Team<'_>| {
        let flows = read_json(&node, &format!("key flows {}", team.key.id()));
        flows
            .as_array()
            .expect("a list")
            .iter()
            .map(|flow| flow["suspended"] == true)
            .collect::<Vec<_>>()
    };

    let revoked = operate_line(&node, &format!("key revoke {} --yes", old.key.id()));
    assert!(revoked.contains("news/all, news/hook, t-jobs, t-jobs:schedule:tick"), "{revoked}");
    assert_eq!(suspended(&old), [true; 4]);
    operate_line(&node, "topic publish news waits");
    new.is_refused(&format!("key hand-over {} {}", old.key.id(), new.key.id()), "manage");
    operate_line(&node, &format!("key hand-over {} {}", old.key.id(), new.key.id()));
    wait_until("the copy has waited", || visible(&node, "inbox") == 1);

    operate_line(&node, &format!("key hand-over {} {}", new.key.id(), newest.key.id()));
    operate_line(&node, &format!("key revoke {} --yes", new.key.id()));
    assert_eq!(suspended(&newest), [false; 4]);
    assert!(newest.run("subscription list news").contains("own-path"));
    newest.run("subscription delete news hook --yes");

    old.is_refused("queue list", "key pair");
    let refusal =
        format!(r#"caller="{}" address=127.0.0.1 operation="Authenticate""#, old.key.id());
    assert!(
        node.log().contains(&refusal) && !node.log().contains("another shard"),
        "{}",
        node.log()
    );
}

#[test]
fn a_cut_also_stops_what_is_waiting() {
    let node = start_with(&[
        "quota set inbox --stored-bytes 1",
        "queue create inbox",
        "queue create dead",
        "topic create news",
        "subscription create news all --queue inbox",
        "subscription create news removed --queue inbox",
        "topic publish news a b c",
        "subscription delete news removed --yes",
        "queue send dead 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20",
        "queue redrive start dead --to inbox --rate 1",
    ]);
    for source in ["dead:redrive", "news/all", "news/removed"] {
        assert_eq!(read_json(&node, "queue inflows inbox")[0]["source"], source);
        operate_line(&node, &format!("queue cut inbox {source} --yes"));
    }
    operate_line(&node, "quota delete inbox");
    // A message may be on its way between the shards.
    std::thread::sleep(Duration::from_millis(500));
    let before = visible(&node, "inbox");
    std::thread::sleep(FLOW_TIME);
    assert_eq!(visible(&node, "inbox"), before);
}

#[test]
fn deleting_a_suspended_subscription_frees_the_quota_of_its_topic() {
    let node = start_with(&[
        "quota set news --stored-bytes 3000",
        "queue create inbox",
        "topic create news",
    ]);
    let team = Team::new(&node, &["news=subscribe", "inbox=send"]);
    team.run("subscription create news all --queue inbox --dead-letter-queue inbox");
    team.regrant("inbox=");
    operate_line(&node, &format!("topic publish news {}", "x".repeat(2_000)));
    let deleted = operate_line(&node, "subscription delete news all --yes");
    assert!(deleted.contains("1 waiting messages are dropped"), "{deleted}");
    assert_eq!(read_json(&node, "queue inflows inbox"), json!([]));
    wait_until("the quota is free", || read_json(&node, "quota list")[0]["stored_bytes"] == 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_is_enforced_although_other_changes_run_beside_it() {
    let node = start_with(&[]);
    let team = Team::new(&node, &["*=manage,send"]);
    let policy = tls_policy("sqs:*Message");
    for number in 0..40 {
        let url = format!("http://h/000000000000/q{number}");
        team.sqs("CreateQueue", json!({"QueueName": format!("q{number}")})).await;
        let set = |attributes| {
            team.sqs("SetQueueAttributes", json!({"QueueUrl": url, "Attributes": attributes}))
        };
        let others = async {
            for _ in 0..3 {
                set(json!({"DelaySeconds": "1"})).await;
            }
        };
        assert_eq!(tokio::join!(set(json!({"Policy": policy})), others).0.status, 200);
        let sent = team.sqs("SendMessage", json!({"QueueUrl": url, "MessageBody": "x"})).await;
        assert!(sent.body.contains("without TLS"), "{sent:?}");
    }
    operate_line(&node, "queue create source");
    for line in [
        "queue peek q0",
        "queue redrive start source --to q0",
        "schedule create q0 s --every 1h --body x",
    ] {
        team.is_refused(line, "without TLS");
    }
    team.is_refused(
        r#"queue create other --metadata sqs:Policy={"Statement":{"Effect":"Deny"}}"#,
        "no Deny",
    );
}

#[test]
fn copies_from_another_team_count_against_the_quota_of_their_queue() {
    let node = start_with(&[
        "quota set inbox --stored-bytes 3000",
        "queue create inbox",
        "topic create news",
        "subscription create news all --queue inbox",
    ]);
    for _ in 0..6 {
        operate_line(&node, &format!("topic publish news {}", "x".repeat(1_000)));
    }
    std::thread::sleep(FLOW_TIME);
    assert!((1..=3).contains(&visible(&node, "inbox")), "{}", visible(&node, "inbox"));
    operate_line(&node, "quota delete inbox");
    wait_until("the others have waited", || visible(&node, "inbox") == 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_hold_in_every_protocol() {
    let node = start_with(&["topic create news"]);
    let team = Team::new(&node, &["q-*=manage,send,receive", "news=manage,send"]);
    let policy = tls_policy("*");
    let closed = json!({"RedriveAllowPolicy": r#"{"redrivePermission":"denyAll"}"#});
    for (name, attributes) in [("q-closed", closed), ("q-tls", json!({"Policy": policy}))] {
        let created =
            team.sqs("CreateQueue", json!({"QueueName": name, "Attributes": attributes})).await;
        assert_eq!(created.status, 200, "{created:?}");
    }
    team.is_refused(
        "queue create q-1 --dead-letter-queue q-closed --dead-letter-after 1",
        "does not allow",
    );
    team.is_refused(
        "subscription create news s --url http://127.0.0.1:9 --dead-letter-queue q-closed",
        "does not allow",
    );

    let set = format!(
        "Action=SetTopicAttributes&TopicArn={TOPIC_ARN}&AttributeName=Policy&AttributeValue="
    );
    assert_eq!(team.sns(&format!("{set}{policy}")).await.status, 200);
    let send = json!({"QueueUrl": "http://h/000000000000/q-tls", "MessageBody": "x"});
    for answer in [
        team.sqs("SendMessage", send.clone()).await,
        team.sqs("ReceiveMessage", json!({"QueueUrl": send["QueueUrl"]})).await,
        team.sns(&format!("Action=Publish&TopicArn={TOPIC_ARN}&Message=x")).await,
    ] {
        assert!(answer.body.contains("without TLS"), "{answer:?}");
    }
    let request = cmq(&team.key, &node.http, "Action=SendMessage&queueName=q-tls&msgBody=x");
    assert!(team.call(&request).await.body.contains("(10461)"));
    team.is_refused("queue send q-tls x", "without TLS");

    // The policy ends with its queue.
    operate_line(&node, "queue delete q-tls --yes");
    team.run("queue create q-tls");
    assert_eq!(team.sqs("SendMessage", send).await.status, 200);
}

#[test]
fn a_team_pushes_only_where_its_quota_allows() {
    let node =
        start_with(&["topic create t-news", "quota set t-* --push-to *.shop.example,10.1.0.0/16"]);
    let team = Team::new(&node, &["t-*=manage,send"]);
    team.run("subscription create t-news inside --url http://10.1.0.7/hook");
    team.is_refused(
        "subscription create t-news outside --url http://10.2.0.7/hook",
        "allows no pushes",
    );
    team.run("subscription delete t-news inside --yes");

    // A name is checked by its address, at each push.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("listen");
    listener.set_nonblocking(true).expect("set the mode");
    let port = listener.local_addr().expect("an address").port();
    team.run(&format!("subscription create t-news named --url http://localhost:{port}/hook"));
    team.run("topic publish t-news x");
    std::thread::sleep(FLOW_TIME);
    assert!(listener.accept().is_err(), "the push has left its networks");
    operate_line(&node, "quota set t-* --push-to localhost");
    team.run("topic publish t-news x");
    wait_until("the push arrives", || listener.accept().is_ok());
}

#[test]
fn only_who_may_manage_a_queue_finds_watches_or_clears_its_messages() {
    let node = start_with(&["queue create a-jobs", "queue create b-jobs"]);
    let a = Team::new(&node, &["a-*=manage", "b-*=operate,send,receive"]);
    let [own, other] = ["a-jobs", "b-jobs"].map(|queue| {
        let sent = read_json(&node, &format!("queue send {queue} secret --message-group-id acme"));
        sent["ids"][0].as_str().expect("an id").to_owned()
    });
    assert!(a.run(&format!("message show {own}")).contains("a-jobs"));
    a.is_refused(&format!("message show {other}"), "is in no queue that you may manage");
    assert!(operate_line(&node, &format!("message show {other}")).contains("b-jobs"));
    a.is_refused("queue tail b-jobs -f", "manage");
    a.is_refused("message delete b-jobs --tenant acme --yes", "manage");
    a.run("message delete a-jobs --tenant acme --yes");
    assert_eq!([visible(&node, "a-jobs"), visible(&node, "b-jobs")], [0, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_is_shown_with_the_name_of_its_key_pair() {
    let node = start_with(&["queue create jobs"]);
    let key = create_key(&node, &["--name", "billing", "--grant", "jobs=receive"]);
    let receive = sqs(&key, &node.http, "ReceiveMessage", r#"{"QueueUrl": "jobs"}"#);
    HttpClient::connect(&node.http).await.call(&receive).await;
    let consumer = &read_json(&node, "queue inspect jobs")["consumers"][0];
    assert_eq!(json!([consumer["name"], consumer["key"]]), json!(["billing", key.id()]));
}
