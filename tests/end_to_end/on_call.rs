//! What an operator does with `tercet` when messages are stuck, against `tercet dev`.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};
use tercet_client::{Client, ClientConfig, NewMessage, Schedule};
use tercet_tests::local::{output_text, temp_dir};
use tercet_wait::Wait;

use crate::dev_server::DevServer;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs command lines whose arguments have no spaces.
struct Operator(DevServer);

impl Operator {
    fn start(queues: &[&str]) -> Self {
        let args: Vec<&str> = queues.iter().flat_map(|queue| ["--queue", *queue]).collect();
        Self(DevServer::start(&args))
    }

    /// The exit code, and standard output followed by standard error.
    fn run(&self, line: &str) -> (Option<i32>, String) {
        let output = self.0.run(&line.split(' ').collect::<Vec<_>>());
        (output.status.code(), output_text(&output))
    }

    /// The output of a command that succeeds.
    fn text(&self, line: &str) -> String {
        let (code, text) = self.run(line);
        assert_eq!(code, Some(0), "{line}: {text}");
        text
    }

    fn json(&self, line: &str) -> Value {
        let text = self.text(&format!("{line} -o json"));
        serde_json::from_str(text.lines().next().expect("a line")).expect("the output is JSON")
    }

    /// Returns the `MessageId`s.
    fn send(&self, arguments: &str) -> Vec<String> {
        let sent = self.json(&format!("queue send {arguments}"));
        serde_json::from_value(sent["ids"].clone()).expect("the ids are strings")
    }

    fn show(&self, queue: &str, id: &str) -> Value {
        self.json(&format!("message show {queue} {id}"))["message"].take()
    }

    /// Receives and acknowledges one message, and returns its body.
    fn consume(&self, queue: &str) -> String {
        let output = self.0.run(&["queue", "receive", queue, "--wait", "30s", "--ack", "--raw"]);
        assert!(output.status.success(), "{}", output_text(&output));
        String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
    }

    fn sqs(&self, action: &str, body: &Value) -> Value {
        let response = self.0.sqs("a:b", action, &body.to_string());
        let body = response.strip_suffix(" 200").unwrap_or_else(|| panic!("{action}: {response}"));
        serde_json::from_str(body).unwrap_or_default()
    }
}

#[test]
fn a_poison_message_in_a_fifo_queue_is_found_and_freed() {
    let operator = Operator::start(&["jobs.fifo"]);
    let send = json!({
        "QueueUrl": "jobs.fifo",
        "MessageBody": "poison",
        "MessageGroupId": "acme",
        "MessageDeduplicationId": "1",
    });
    let poison = operator.sqs("SendMessage", &send)["MessageId"].take();
    let victims = operator.send("jobs.fifo second third --group acme");
    for timeout in ["0s", "0s", "1h"] {
        let line = format!("queue receive jobs.fifo --wait 30s --visibility-timeout {timeout}");
        let received = operator.json(&line);
        assert!(received["id"] == poison && received["receipt_handle"].is_string(), "{received}");
    }

    let listed = &operator.json("queue list")[0];
    assert_eq!(json!([listed["visible"], listed["in_flight"]]), json!([2, 1]));
    assert!(listed["oldest_ms"].is_u64(), "{listed}");
    let next = &operator.json("queue peek jobs.fifo")[0];
    assert_eq!(
        json!([next["id"], next["group"], next["wait"]["behind"]]),
        json!([victims[0], "acme", poison])
    );
    let inspected = operator.json("queue inspect jobs.fifo");
    let blocked = &inspected["blocked_groups"][0];
    assert_eq!(json!([blocked["message_id"], blocked["waiting"]]), json!([poison, 2]));
    assert_eq!(inspected["consumers"][0]["in_flight"], 1, "{inspected}");
    assert_eq!(inspected["tenants"][0]["tenant"], "acme", "{inspected}");

    let page = operator.text("queue inspect jobs.fifo");
    let free = page.lines().find_map(|line| line.split_once("  tercet ")).expect("a command").1;
    assert!(operator.text(free).contains("deleted"));
    assert_eq!(operator.consume("jobs.fifo"), "second");
    // One refusal makes the result negative, and does not stop the others.
    let (code, results) = operator.run(&format!("{free} {}", victims[1]));
    assert!(code == Some(1) && results.contains("refused: "), "{results}");
    assert_eq!(operator.run("message search jobs.fifo").0, Some(1), "{results}");
    assert_eq!(operator.run("message show jobs.fifo poison").0, Some(2));
}

#[test]
fn dead_letters_are_explained_retried_and_redriven_by_an_attribute() {
    let operator = Operator::start(&["dead"]);
    operator.text("queue create work --dead-letter-queue dead --dead-letter-after 1");
    let acme = operator.send("work a --attribute customer=acme").remove(0);
    let others = operator.send("work b c --attribute customer=other");
    operator.text("queue receive work -n 3 --visibility-timeout 1s");
    // They move when a receive passes them over.
    Wait::up_to(TIMEOUT).every(Duration::from_millis(100)).until_blocking(
        "three dead letters",
        || {
            operator.run("queue receive work");
            operator.json("queue describe dead")["visible"] == 3
        },
    );

    let dead = operator.show("work", &others[0]);
    let origin = &dead["origin"];
    assert_eq!(
        json!([dead["queue"], origin["queue"], origin["reason"], origin["received"]]),
        json!(["dead", "work", "receives", 1])
    );
    assert!(operator.text("queue peek dead").contains("dead letter of work: received too often"));
    let retried = operator.json(&format!("message retry dead {}", others[0]));
    assert_eq!(retried[0]["moved_to"], "work");
    assert_eq!(operator.consume("work"), "b");

    let found = operator.text("message search dead --attribute customer=acme --ids");
    assert_eq!(found, format!("{acme}\n"));
    let hint = operator.text("queue redrive start work");
    assert!(hint.contains("tercet queue redrive start dead"), "{hint}");
    assert!(
        !operator.text("queue redrive start dead --attribute customer=acme").contains("warning")
    );
    assert_eq!(operator.consume("work"), "a");
    Wait::up_to(TIMEOUT).every(Duration::from_millis(100)).until_blocking("the end", || {
        operator.json("queue redrive status dead")["state"] == "completed"
    });
    assert_eq!(operator.text("message search dead --ids"), format!("{}\n", others[1]));
}

#[test]
fn messages_are_moved_and_delayed_ones_are_cancelled() {
    let operator = Operator::start(&["work", "parked"]);
    let moved = operator.send("work odd --group acme").remove(0);
    let result = operator.text(&format!("message move work {moved} --to parked"));
    assert!(result.contains("moved to parked"), "{result}");
    let shown = operator.show("parked", &moved);
    assert_eq!(json!([shown["tenant"], shown["origin"]["reason"]]), json!(["acme", "moved"]));

    // These need several pages of a search, and several calls of a delete.
    let delayed = operator.send(&format!("work {}--delay 1h", "later ".repeat(200)));
    assert_eq!(operator.show("work", &delayed[0])["wait"]["reason"], "delayed");
    operator.text(&format!("message retry work {}", delayed[0]));
    assert_eq!(operator.consume("work"), "later");
    assert!(operator.text("message search work").ends_with("print all with -n 0\n"));
    let ids = operator.text("message search work --body later -n 0 --ids");
    let mut delete = operator.0.command(&["message", "delete", "work", "-"]);
    let mut delete =
        delete.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
    delete.stdin.take().expect("a pipe").write_all(ids.as_bytes()).expect("write the ids");
    let deleted = delete.wait_with_output().expect("it ends");
    let results = output_text(&deleted);
    assert!(deleted.status.success() && results.matches("deleted").count() == 199, "{results}");
    assert_eq!(operator.json("queue describe work")["delayed"], 0);
}

#[test]
fn a_send_of_several_messages_prints_the_ids_that_it_stores() {
    let operator = Operator::start(&[]);
    operator.text("queue create work");
    for group in ["a", "b", "c"] {
        for id in operator.send(&format!("work x y --group {group}")) {
            assert_eq!(operator.show("work", &id)["id"], id);
        }
    }
}

#[test]
fn a_paused_queue_or_tenant_gets_no_deliveries() {
    let operator = Operator::start(&["work"]);
    operator.text("queue update work --tenant-limits acme:max-in-flight=2");
    let id = operator.send("work of-acme --group acme").remove(0);
    operator.text("queue pause work");
    operator.text("queue pause work --group acme");
    operator.send("work of-other --group other");
    assert_eq!(operator.run("queue receive work").0, Some(1));
    assert_eq!(operator.json("queue inspect work")["waits"][0]["reason"], "paused");

    assert!(operator.text("queue resume work").contains("\"acme\" is still paused"));
    assert_eq!(operator.consume("work"), "of-other");
    assert_eq!(operator.show("work", &id)["wait"]["text"], "the tenant is paused");
    operator.text("queue resume work --group acme");
    assert_eq!(operator.consume("work"), "of-acme");
    let limits = &operator.json("queue describe work")["tenant_limits"];
    assert_eq!(*limits, json!({"acme": "max-in-flight=2"}));
}

#[test]
fn a_schedule_sends_until_it_is_deleted() {
    let operator = Operator::start(&["idle", "jobs"]);
    let create = ["schedule", "create", "jobs", "tick", "--body", "at <tercet.due-at>", "--cron"];
    for (cron, code) in [("often", 3), ("* * * * * *", 0)] {
        let created = operator.0.run(&[&create[..], &[cron]].concat());
        assert_eq!(created.status.code(), Some(code), "{}", output_text(&created));
    }
    assert!(operator.consume("jobs").starts_with("at 20"));
    let listed = &operator.json("schedule list")[0];
    assert_eq!(json!([listed["queue"], listed["schedule"]]), json!(["jobs", "tick"]));
    assert!(listed["last_ms"].as_u64() > Some(0), "{listed}");
    operator.text("schedule delete jobs tick");
    assert_eq!(operator.json("schedule list jobs"), json!([]));
}

const DEFINITIONS: &str = r#"
[queues.work]
max-in-flight = 5
tenant-max-rate = "600/60s"
backoff = "1s..10m"
tenants = { acme = "max-rate=1/s max-in-flight=2" }

[queues.work.schedules.report]
cron = "0 6 1 1 *"
time-zone = "Europe/Berlin"
body = "report"
attributes = { kind = "yearly", "size:Number" = "4" }
group = "acme"
"#;

#[test]
fn limits_and_schedules_are_applied_and_exported_and_pauses_stay() {
    let folder = temp_dir();
    let write = |name: &str, text: &str| {
        std::fs::write(folder.path().join(name), text).expect("write the file");
        folder.path().join(name).display().to_string()
    };
    let file = write("queues.toml", DEFINITIONS);
    let operator = Operator(DevServer::start(&["--init", &file]));
    let tags = json!({"QueueUrl": "work", "Tags": {"tercet:backoff": "1s..600s"}});
    operator.sqs("TagQueue", &tags);
    let exported = operator.text("export");
    for (part, is_expected) in [("600/m", true), ("size:Number", true), ("spelling", false)] {
        assert_eq!(exported.contains(part), is_expected, "{part}: {exported}");
    }
    let exported_file = write("exported.toml", &exported);
    let copy = Operator::start(&[]);
    copy.text(&format!("apply -f {exported_file}"));
    assert_eq!(copy.text("export"), exported);

    operator.text("queue pause work");
    operator.text("queue pause work --group acme");
    for file in [file, exported_file] {
        let plan = operator.text(&format!("apply -f {file} --dry-run --prune"));
        let kept = "queue work keeps an operator's overrides: paused=true, acme: paused=true";
        assert_eq!(plan, format!("{kept}\nno changes to make\n"));
    }
    operator.text(&format!("apply -f {}", write("bare.toml", "[queues.work]")));
    let queue = operator.json("queue describe work");
    assert_eq!(
        json!([queue["paused"], queue["max_in_flight"], queue["tenant_limits"]]),
        json!([true, 0, {}])
    );
    assert!(queue["overrides"].to_string().contains("acme"), "{queue}");
    let resumed = write("resumed.toml", "queues.work.paused = false");
    let diff = operator.text(&format!("apply -f {resumed} --prune --yes"));
    assert!(diff.contains("delete schedule report of queue work\n"), "{diff}");
    assert_eq!(operator.json("queue describe work")["paused"], true, "a file ends no override");
    assert_eq!(operator.json("schedule list"), json!([]));
}

#[cfg(feature = "slow")]
#[test]
fn tail_shows_every_message_that_a_waiting_consumer_takes() {
    const COUNT: usize = 20;
    let operator = Operator::start(&["work"]);
    let mut tail = operator.0.command(&["queue", "tail", "work", "-f", "-o", "json"]);
    let mut tail = tail.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    let mut notes = BufReader::new(tail.stderr.take().expect("a pipe")).lines();
    assert!(notes.any(|line| line.expect("a line").contains("following queue work")));
    let lines = BufReader::new(tail.stdout.take().expect("a pipe")).lines();
    let (sender, printed) = std::sync::mpsc::channel();
    std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| sender.send(line)));

    let bodies: Vec<String> = (0..COUNT).map(|number| format!("job-{number}")).collect();
    std::thread::scope(|scope| {
        scope.spawn(|| bodies.iter().for_each(|body| assert_eq!(&operator.consume("work"), body)));
        for body in &bodies {
            operator.send(&format!("work {body}"));
        }
    });
    let records = std::iter::from_fn(|| printed.recv_timeout(TIMEOUT).ok())
        .map(|line| serde_json::from_str::<Value>(&line).expect("a line is JSON"));
    let received = records.filter(|record| record["state"] == "received").take(COUNT);
    let shown: Vec<Value> = received.map(|mut record| record["body"].take()).collect();
    // This one was sent before the newest that is printed, and arrives after it.
    operator.send("work delayed --delay 4s");
    operator.send("work plain");
    let mut later = std::iter::from_fn(|| printed.recv_timeout(TIMEOUT).ok());
    let shows_delayed = later.any(|line| line.contains(r#""body":"delayed""#));
    tail.kill().and_then(|()| tail.wait()).expect("it ends");
    assert_eq!(shown, bodies);
    assert!(shows_delayed);
    assert!(operator.text("queue tail work").contains("consumers have deleted are not shown"));
}

#[test]
fn a_message_is_found_by_its_id_alone() {
    let operator = Operator::start(&["first", "work", "parked"]);
    let send = json!({"QueueUrl": "work", "MessageBody": "lost"});
    let sent = operator.sqs("SendMessage", &send);
    let id = sent["MessageId"].as_str().expect("an id");
    let queue = || operator.json(&format!("message show {id}"))["message"]["queue"].take();
    assert_eq!(queue(), "work");
    operator.text(&format!("message move work {id} --to parked"));
    assert_eq!(queue(), "parked");
    operator.consume("parked");
    let (code, text) = operator.run(&format!("message show {id}"));
    assert!(
        code == Some(1) && text.contains("is in no queue") && text.contains("Publish"),
        "{text}"
    );
}

#[test]
fn all_messages_of_a_tenant_are_moved_or_deleted_by_one_command() {
    let operator = Operator::start(&["work", "parked", "work.fifo"]);
    let visible = |queue: &str| operator.json(&format!("queue describe {queue}"))["visible"].take();
    for queue in ["work", "work.fifo"] {
        for tenant in ["noisy", "gone", "quiet"] {
            operator.send(&format!("{queue} {}--group {tenant}", "job ".repeat(300)));
        }
    }
    assert_eq!(operator.json("message delete work --group gone --dry-run")["matched"], 300);
    assert_eq!(operator.json("queue redrive status work")["dry_run"], true);
    assert_ne!(operator.run("message delete work --group gone").0, Some(0), "it asks first");
    assert_ne!(operator.run("message move work --group noisy --to missing").0, Some(0));
    assert_ne!(operator.run("message move work --group noisy --to work.fifo").0, Some(0));
    assert_eq!(visible("work"), 900);

    let moved = operator.text("message move work --group noisy --to parked");
    assert!(moved.contains("300 messages of tenant noisy moved to parked"), "{moved}");
    for queue in ["work", "work.fifo"] {
        let deleted = operator.json(&format!("message delete {queue} --group gone --yes"));
        assert_eq!(deleted["deleted"], 300, "{queue}");
    }
    assert_eq!(["work", "parked", "work.fifo"].map(visible), [300, 300, 600]);
    assert_eq!(operator.json("queue inspect work")["tenants"][0]["tenant"], "quiet");
}

#[test]
fn a_receive_fails_if_one_of_its_acks_is_refused() {
    let operator = Operator::start(&["work"]);
    // The bodies do not fit into a pipe, so the command cannot ack before the test has read them.
    let body = "x".repeat(100_000);
    operator.send(&format!("work {body} {body}"));
    let mut receive = operator.0.command(&["queue", "receive", "work", "-n", "2", "--ack"]);
    receive.args(["--raw", "--visibility-timeout=0s"]);
    let mut slow =
        receive.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("tercet starts");
    let stdout = slow.stdout.as_mut().expect("stdout is a pipe");
    stdout.read_exact(&mut [0]).expect("the command prints");

    operator.text("queue receive work --wait 20s --visibility-timeout 1h");

    let output = slow.wait_with_output().expect("the command ends");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(3), "{errors}");
    assert!(errors.contains("1 of the printed messages"), "{errors}");
}

#[tokio::test]
async fn an_export_names_a_schedule_that_it_cannot_write() {
    let operator = Operator::start(&["work"]);
    let client =
        Client::new(ClientConfig::new([operator.0.banner_field("grpc")])).expect("a client");
    for (name, body) in [("plain", b'a'), ("binary", 0xff)] {
        let schedule = Schedule {
            name: name.to_owned(),
            cron: "@daily".to_owned(),
            body: vec![body].into(),
            ..Schedule::default()
        };
        client.put_schedule("work", schedule).await.expect("create the schedule");
    }

    let output = operator.0.run(&["export"]);
    let text = output_text(&output);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("schedule binary of queue work is left out"), "{text}");
    assert!(text.contains("schedules.plain") && !text.contains("schedules.binary"), "{text}");
}

#[tokio::test]
async fn a_deletion_of_a_group_takes_what_its_search_lists() {
    let operator = Operator::start(&["work", "work.fifo"]);
    let client =
        Client::new(ClientConfig::new([operator.0.banner_field("grpc")])).expect("a client");
    let messages = ["", "other"].map(|tenant| NewMessage {
        body: "job".into(),
        group: "gone".to_owned(),
        tenant: tenant.to_owned(),
        dedup_id: format!("job-{tenant}"),
        ..NewMessage::default()
    });

    // In a standard queue the name is that of a tenant, so the other tenant is spared.
    for (queue, selected) in [("work", 1), ("work.fifo", 2)] {
        client.send(queue, messages.to_vec()).await.expect("a send");
        let search = format!("message search {queue} --group gone --ids");
        assert_eq!(operator.text(&search).lines().count(), selected, "{queue}");

        for deleted in [selected, 0] {
            assert_eq!(
                operator.json(&format!("message delete {queue} --group gone --yes"))["deleted"],
                deleted
            );
            assert_eq!(operator.run(&search).0, Some(1), "{queue}");
        }
        assert_eq!(operator.json(&format!("queue describe {queue}"))["visible"], 2 - selected);
    }
}

#[test]
fn views_show_what_is_in_effect_and_cmq_only_where_it_is_used() {
    let operator = Operator::start(&["work"]);
    let plain = operator.text("queue describe work");
    assert!(["half", "rewind", "transaction"].iter().all(|it| !plain.contains(it)), "{plain}");
    operator.text("queue update work --rewind 1h --max-rate 9/s");
    operator.text("queue override work --max-rate 1/s");
    let changed = operator.text("queue describe work");
    assert!(changed.contains("rewind") && changed.contains("declared: 9/s"), "{changed}");
    assert_eq!(operator.json("queue describe work")["max_rate"], "1/s");

    operator.text("topic create news");
    let created = operator.text("subscription create news hook --url http://127.0.0.1:9/");
    assert!(!created.contains("whsec_"), "{created}");
    let hook = operator.json("subscription describe news hook");
    assert_eq!(
        json!([hook["format"], hook["raw_delivery"], hook["delivery_policy"]]),
        json!(["sns", false, "3 retries, 20 s apart"])
    );
    let policy = r#"{"kind":["sport"]}"#;
    operator.text(&format!(
        "subscription update news hook --format sns-raw --filter-policy {policy} --dead-letter-queue work"
    ));
    assert_eq!(operator.json("subscription describe news hook")["raw_delivery"], true);
    let listed = operator.text("subscription list news");
    assert!(listed.contains(policy) && listed.contains("work"), "{listed}");
    assert!(!listed.to_lowercase().contains("filters"), "{listed}");
}

#[test]
fn several_published_bodies_cannot_share_a_deduplication_id() {
    let operator = Operator::start(&[]);
    operator.text("topic create news.fifo");
    operator.text("queue create inbox.fifo");
    operator.text("subscription create news.fifo inbox --queue inbox.fifo");

    for bodies in ["a b", "--lines"] {
        let line = format!("topic publish news.fifo {bodies} --group g --dedup-id d");
        let (code, text) = operator.run(&line);
        assert!(code != Some(0) && text.contains("--dedup-id"), "{line}: {text}");
    }
    operator.text("topic publish news.fifo a --group g --dedup-id d");
}
