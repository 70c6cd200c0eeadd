//! The permissions `subscribe` and `operate`, and the policies that Tercet enforces.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};
use tercet_proto::credentials::Credentials;
use tercet_tests::local::output_text;
use tercet_tests::single_node::SingleNode;
use tercet_wait::wait_until;

use crate::polling_clients::{Answer, HttpClient};
use crate::signed_calls::{cmq, sns, sqs};
use crate::teams::{create_key, operate_line};

const TOPIC_ARN: &str = "arn:aws:sns:us-east-1:000000000000:news";
/// A flow that was not stopped has moved its messages after this time.
pub(crate) const FLOW_TIME: Duration = Duration::from_millis(2_500);

/// The holder of a key pair.
pub(crate) struct Team<'a> {
    node: &'a SingleNode,
    pub(crate) key: Credentials,
    file: PathBuf,
}

impl<'a> Team<'a> {
    pub(crate) fn new(node: &'a SingleNode, grants: &[&str]) -> Self {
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
    pub(crate) fn run(&self, line: &str) -> String {
        match self.try_run(line) {
            Ok(output) => output,
            Err(error) => panic!("{line}: {error}"),
        }
    }

    #[track_caller]
    pub(crate) fn is_refused(&self, line: &str, reason: &str) {
        let result = self.try_run(line);
        assert!(result.as_ref().is_err_and(|text| text.contains(reason)), "{line}: {result:?}");
    }

    async fn call(&self, request: &str) -> Answer {
        HttpClient::connect(&self.node.http).await.call(request).await
    }

    pub(crate) async fn sqs(&self, action: &str, parameters: Value) -> Answer {
        self.call(&sqs(&self.key, &self.node.http, action, &parameters.to_string())).await
    }

    pub(crate) async fn sns(&self, pairs: &str) -> Answer {
        self.call(&sns(&self.key, &self.node.http, pairs)).await
    }
}

pub(crate) fn start_with(lines: &[&str]) -> SingleNode {
    let node = SingleNode::with_keys(&["--shards", "2"]).wait_until_ready();
    for line in lines {
        operate_line(&node, line);
    }
    node
}

pub(crate) fn read_json(node: &SingleNode, line: &str) -> Value {
    operate_line(node, &format!("{line} -o json")).parse().expect("JSON")
}

pub(crate) fn visible(node: &SingleNode, queue: &str) -> u64 {
    read_json(node, &format!("queue describe {queue}"))["visible"].as_u64().expect("a count")
}

/// The policy that denies these actions without TLS.
fn tls_policy(action: &str) -> String {
    let condition = json!({"Bool": {"aws:SecureTransport": "false"}});
    json!({"Statement": [{"Effect": "Deny", "Principal": "*", "Action": action, "Condition": condition}]}).to_string()
}

/// Sends a message, and lets its only delivery time out.
pub(crate) fn fail_a_message(node: &SingleNode, queue: &str) {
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
    assert!(node.log().contains("name=of-a subscription={queue=a-inbox"), "{}", node.log());
    assert!(node.log().contains("grants={pattern=a-* send=true}"), "{}", node.log());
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
    let shown = format!(
        r#"operation="Peek" subject="jobs" outcome="done" details="reply={}""#,
        id.as_str().expect("an id")
    );
    assert!(node.log().contains("overrides={name=paused value=true}"), "{}", node.log());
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
    wait_until("health warns", || operate_line(&node, "cluster status").contains(warning));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_poll_without_tls_gets_no_message_after_the_policy_has_begun_to_deny_it() {
    let node = start_with(&["queue create q"]);
    let team = Team::new(&node, &["q=receive"]);
    let poll = json!({"QueueUrl": "http://h/000000000000/q", "WaitTimeSeconds": 20});

    let deny_and_send = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let policy = tls_policy("sqs:ReceiveMessage");
        operate_line(&node, &format!("queue update q --metadata sqs:Policy={policy}"));
        operate_line(&node, "queue send q secret");
    };
    let (polled, ()) = tokio::join!(team.sqs("ReceiveMessage", poll), deny_and_send);

    assert!(polled.body.contains("without TLS"), "{polled:?}");
    wait_until("the message is back", || visible(&node, "q") == 1);
}

#[test]
fn a_policy_that_would_protect_nothing_by_mistake_is_refused() {
    let node = start_with(&["queue create q"]);
    let team = Team::new(&node, &["*=manage"]);
    let whole = tls_policy("sqs:*");
    let statement = whole.parse::<Value>().expect("JSON")["Statement"][0].clone();

    for policy in [
        statement.to_string(),
        json!([statement]).to_string(),
        json!({"statement": [statement]}).to_string(),
        json!({"Statement": statement.to_string()}).to_string(),
        json!({"Statement": [{"Statement": [statement]}]}).to_string(),
        whole.replace("Effect", "effect"),
        whole.replace("Deny", "Denied"),
        json!({"Policy": whole}).to_string(),
        whole[..40].to_owned(),
    ] {
        for command in ["queue create new", "queue update q"] {
            team.is_refused(&format!("{command} --metadata sqs:Policy={policy}"), "Statement");
        }
    }

    for policy in [
        r#"{"redrivePermission":"DenyAll"}"#,
        r#"{"RedrivePermission":"denyAll"}"#,
        r#"{"redrivePermission":"denyAll""#,
        r#"{"redrivePermission":"allowAll","sourceQueueArns":["arn:aws:sqs:us-east-1:0:a"]}"#,
        r#"{"redrivePermission":"allowAll","sourceQueueArns":"arn:aws:sqs:us-east-1:0:a"}"#,
    ] {
        for command in ["queue create new", "queue update q"] {
            let line = format!("{command} --metadata sqs:RedriveAllowPolicy={policy}");
            team.is_refused(&line, "allowAll, denyAll or byQueue");
        }
    }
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
        let sent = read_json(&node, &format!("queue send {queue} secret --group acme"));
        sent["ids"][0].as_str().expect("an id").to_owned()
    });
    assert!(a.run(&format!("message show {own}")).contains("a-jobs"));
    a.is_refused(&format!("message show {other}"), "is in no queue that you may manage");
    assert!(operate_line(&node, &format!("message show {other}")).contains("b-jobs"));
    a.is_refused("queue tail b-jobs -f", "manage");
    a.is_refused("message delete b-jobs --group acme --yes", "manage");
    a.run("message delete a-jobs --group acme --yes");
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

#[test]
fn the_audit_log_has_all_fields_of_a_change_but_no_body_and_no_secret() {
    let node = start_with(&[
        "queue create jobs",
        "schedule create jobs tick --every 1h --body hush",
        "topic create news",
        "subscription create news hook --url http://user:hush@127.0.0.1:9/hush",
    ]);
    let grants: Vec<_> = (0..20).map(|number| format!("a-queue-of-team-{number}=send")).collect();
    let team = Team::new(&node, &grants.iter().map(String::as_str).collect::<Vec<_>>());

    let log = node.log();
    assert!(log.contains("a-queue-of-team-19") && log.contains(team.key.id()), "{log}");
    assert!(!log.contains("hush") && !log.contains(team.key.secret()), "{log}");
}
