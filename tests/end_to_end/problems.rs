//! Causes each kind of problem, sees it in the console, in `tercet cluster status` and as a firing
//! alert, runs the command that it names, and sees it go away.

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use serde_json::{Value, json};
use tercet_admin::problem_list::ProblemKind;
use tercet_net::CertName;
use tercet_tests::local::{LocalCluster, binary, output_text, temp_dir};
use tercet_tests::repository::{read, root};
use tercet_tests::single_node::free_ports;
use tercet_wait::Wait;

use crate::dev_server::DevServer;
use crate::fixtures::issue_certificate;

const TIMEOUT: Duration = Duration::from_secs(60);
const LOCAL_KEY: &str = "AKIDlocal:local";
const METRICS_TOKEN: &str = "a-token-of-at-least-thirty-two-bytes";
/// The kinds that need a cluster. A test server shows all others. `tests/operations` causes
/// `unreachable`.
const KINDS_OF_NODES: [&str; 5] =
    ["unreachable", "expiring", "cluster_warning", "degraded", "unavailable"];

/// The kind of a problem, and its queue or topic.
type Listed = BTreeSet<(String, String)>;

/// A server, as an operator sees it.
struct Observer {
    /// Selects the server on the command line.
    target: String,
    /// The beginning of the URLs of a queue node.
    url: String,
    curl_args: Vec<String>,
    /// `ID:SECRET`.
    key: String,
    /// The same key pair for the command, if the server needs one and has no directory.
    key_file: Option<PathBuf>,
}

impl Observer {
    fn of_test_server(server: &DevServer) -> Self {
        Self {
            target: format!("--server {}", server.banner_field("grpc")),
            url: server.banner_field("http").to_owned(),
            curl_args: Vec::new(),
            key: LOCAL_KEY.to_owned(),
            key_file: None,
        }
    }

    /// Runs the arguments of `tercet` in a shell, as an operator who pastes them does.
    fn run(&self, arguments: &str) -> Output {
        self.paste(&format!("{arguments} {}", self.target))
    }

    /// As [`Self::run`], for arguments that select the server themselves.
    fn paste(&self, arguments: &str) -> Output {
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(format!("\"$0\" {arguments}")).arg(binary("tercet"));
        shell.env_clear().env("AWS_ENDPOINT_URL", &self.url);
        shell.envs(self.key_file.iter().map(|file| ("TERCET_KEY", file)));
        shell.output().expect("run tercet")
    }

    #[track_caller]
    fn run_ok(&self, lines: &[&str]) -> String {
        let mut printed = Vec::new();
        for line in lines {
            let output = self.run(line);
            assert!(output.status.success(), "{line}: {}", output_text(&output));
            printed = output.stdout;
        }
        String::from_utf8_lossy(&printed).into_owned()
    }

    fn curl(&self, url: &str, args: &[&str]) -> String {
        let mut curl = Command::new("curl");
        curl.args(["-fsS", "--noproxy", "*"]).args(&self.curl_args).args(args).arg(url);
        let output = curl.output().expect("run curl");
        assert!(output.status.success(), "{url}: {}", output_text(&output));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn advance(&self, by: &str) {
        self.curl(&format!("{}/_tercet/clock/advance?by={by}", self.url), &["-X", "POST"]);
    }

    fn console(&self, key: &str) -> Value {
        let page = self.curl(&format!("{}/console/api/attention", self.url), &["--user", key]);
        serde_json::from_str::<Value>(&page).expect("JSON")["problems"].take()
    }

    /// The series of the metrics page at `url` that the alerts for problems read.
    fn scrape(&self, url: &str) -> Vec<String> {
        let page = self.curl(&format!("{url}/metrics"), &["--oauth2-bearer", METRICS_TOKEN]);
        let lines = page.lines().filter(|line| {
            line.starts_with("tercet_")
                && (line.contains("_problem{") || line.contains("_cluster_health "))
        });
        lines.map(str::to_owned).collect()
    }

    /// Waits until the console and the command list exactly these problems. Checks that their
    /// alerts fire and no others, and returns the command's list.
    #[track_caller]
    fn expect(&self, expected: &[(&str, &str)]) -> Vec<Value> {
        let expected: Listed = expected.iter().map(|(a, b)| ((*a).into(), (*b).into())).collect();
        let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(200));
        loop {
            let output = self.run("cluster status -o json");
            let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            let printed = status["problems"].clone();
            let console = self.console(&self.key);
            let series = self.scrape(&self.url);
            let problems = console.as_array().expect("a list");
            let is_scraped = series.len() == problems.len() + 1
                && problems.iter().all(|it| series.concat().contains(text(it, "reason")));
            if listed(&printed) == expected && listed(&console) == expected && is_scraped {
                let is_fine =
                    status["health"] == "healthy" && !printed.to_string().contains(r#""critical""#);
                assert_eq!(output.status.success(), is_fine);
                // Only `tests/run --all` installs promtool.
                #[cfg(feature = "slow")]
                check_alerts("Tercet", &series, problems);
                return printed.as_array().expect("a list").clone();
            }
            let output = output_text(&output);
            wait.sleep_blocking(format_args!("not {expected:?}:\n{output}\n{console}\n{series:?}"));
        }
    }

    /// Runs the command that each problem names. Exit code 1 is a negative result, and no error.
    #[track_caller]
    fn take_next_steps(&self, problems: &[Value]) {
        let commands: BTreeSet<&str> = problems.iter().map(|it| text(it, "command")).collect();
        for command in commands.into_iter().filter(|command| !command.is_empty()) {
            let output = self.paste(command.strip_prefix("tercet ").expect("a command of tercet"));
            let code = output.status.code();
            assert!(matches!(code, Some(0 | 1)), "{command}: {}", output_text(&output));
        }
    }
}

fn text<'a>(problem: &'a Value, field: &str) -> &'a str {
    problem[field].as_str().expect("a text")
}

fn listed(problems: &Value) -> Listed {
    let name = |it: &Value| format!("{}{}", text(it, "queue"), text(it, "topic"));
    problems
        .as_array()
        .into_iter()
        .flatten()
        .map(|it| (text(it, "kind").into(), name(it)))
        .collect()
}

/// The series by which Prometheus shows the firing alert of a problem.
fn alert_of(prefix: &str, problem: &Value) -> String {
    let of_any = &["severity", "reason", "kind", "queue", "topic"][..];
    let (name, labels) = match (text(problem, "kind"), text(problem, "severity")) {
        ("unavailable", _) => ("Unavailable", &of_any[..1]),
        ("degraded", _) => ("Degraded", &of_any[..2]),
        (_, "critical") => ("CriticalProblem", of_any),
        (_, "warning") => ("Problem", of_any),
        _ => ("Paused", of_any),
    };

    let labels =
        labels.iter().filter(|it| problem[it] != "").map(|it| format!("{it}={}", problem[it]));
    let labels = labels.collect::<Vec<_>>().join(",");
    format!(r#"ALERTS{{alertname="{prefix}{name}",alertstate="firing",cluster="prod",{labels}}}"#)
}

/// Feeds promtool a scrape that lasts 20 minutes. After a minute without any scrape another node
/// takes over, which must not delay an alert. Exactly the alerts of `problems` must fire, and end
/// after the series.
fn check_alerts(prefix: &str, series: &[String], problems: &[Value]) {
    if Command::new("promtool").arg("--version").output().is_err() {
        return tercet_tests::skipped::report_skip("promtool is not installed");
    }
    let mut input = Vec::new();
    for line in series {
        let (series, value) = line.rsplit_once(' ').expect("a series and its value");
        let labels =
            series.strip_suffix('}').map_or_else(|| format!("{series}{{"), |it| format!("{it},"));
        for (node, values) in
            [("a", format!("{value}x12 stale")), ("b", format!("_x14 {value}x6 stale"))]
        {
            input.push(
                json!({"series": format!("{labels}cluster=\"prod\",instance=\"{node}\"}}"), "values": values}),
            );
        }
    }
    // A healthy cluster in the same Prometheus must hide nothing.
    for health in ["tercet_cluster_health", "tercet_app_cluster_health"] {
        input.push(json!({"series": format!("{health}{{cluster=\"staging\"}}"), "values": "0x24"}));
    }

    let alerts: BTreeSet<String> = problems.iter().map(|it| alert_of(prefix, it)).collect();
    let alerts: Vec<Value> = alerts.iter().map(|it| json!({"labels": it, "value": 1})).collect();
    let cases = json!([
        {"expr": "ALERTS", "eval_time": "17m", "exp_samples": alerts},
        {"expr": "ALERTS", "eval_time": "24m", "exp_samples": []},
    ]);
    let test = json!({"interval": "1m", "input_series": input, "promql_expr_test": cases});
    let tests = json!({"rule_files": [root().join("deploy/grafana/alerts.json")], "tests": [test]});
    let folder = temp_dir();
    let file = folder.path().join("tests.json");
    std::fs::write(&file, tests.to_string()).expect("write the tests");
    let output = Command::new("promtool").args(["test", "rules"]).arg(file).output();
    let output = output.expect("run promtool");
    assert!(output.status.success(), "{}", output_text(&output));
}

/// Creates a key pair, and returns its id and `ID:SECRET`.
fn create_key(observer: &Observer, grant: &str) -> (String, String) {
    let key = observer.run_ok(&[&format!("key create --grant '{grant}' -o json")]);
    let key: Value = serde_json::from_str(&key).expect("JSON");
    (text(&key, "id").to_owned(), format!("{}:{}", text(&key, "id"), text(&key, "secret")))
}

#[test]
fn the_messages_of_a_paused_tenant_do_not_expire_in_silence() {
    let server = DevServer::start(&[]);
    let observer = Observer::of_test_server(&server);
    for queue in ["saved", "lost"] {
        observer.run_ok(&[
            &format!("queue create {queue} --retention 1h"),
            &format!("queue send {queue} a b c --group \"it's\""),
            &format!("queue pause {queue} --group \"it's\""),
        ]);
    }
    let paused = [("tenant_paused", "saved"), ("tenant_paused", "lost")];
    observer.advance("40m");
    observer.expect(&paused);
    observer.advance("10m");
    let expiring = [("messages_expiring", "saved"), ("messages_expiring", "lost")];
    let mut problems = observer.expect(&[paused, expiring].concat());
    let page = output_text(&observer.run("cluster status"));
    assert!(page.contains("\ncritical: queue lost: messages will expire soon\n"), "{page}");
    assert!(
        page.contains(&format!(
            "\n  tercet {} queue override saved --retention 1d\n",
            observer.target
        )),
        "{page}"
    );

    problems.retain(|it| it["queue"] == "saved");
    observer.take_next_steps(&problems);
    observer.run_ok(&["queue receive saved --ack --visibility-timeout 1h", "queue pause saved"]);
    observer.advance("11m");
    let expected = [("messages_expired", "lost"), paused[1], ("queue_paused", "saved")];
    let problems = observer.expect(&expected);
    assert!(text(&problems[0], "details").contains("3 messages"), "{problems:?}");
    observer.take_next_steps(&problems);
    assert_eq!(observer.run_ok(&["queue receive saved -n 9 --ack --raw"]), "b\nc\n");
    observer.advance("15m");
    observer.expect(&[]);
}

#[test]
fn messages_that_wait_for_a_full_dead_letter_queue_are_explained_and_survive_a_cut() {
    let server = DevServer::start(&[]);
    let observer = Observer::of_test_server(&server);
    observer.run_ok(&[
        "queue create dead --max-messages 1",
        "queue create orders --retention 1h --dead-letter-queue dead --dead-letter-after 3",
        "queue send orders a b c",
    ]);
    observer.advance("3d");
    let inspection = observer.run_ok(&["queue inspect orders"]);
    assert!(inspection.contains("dead letters cannot move to dead"), "{inspection}");

    observer.run_ok(&["queue cut dead orders --yes"]);
    observer.advance("1d");
    assert_eq!(observer.run_ok(&["queue receive orders -n 9 --ack --raw"]), "b\nc\n");
}

#[test]
fn a_retention_that_is_a_time_to_live_pages_nobody() {
    let server = DevServer::start(&[]);
    let observer = Observer::of_test_server(&server);
    observer.run_ok(&["queue create prices --retention 1h --drop-expired", "queue send prices a"]);

    observer.advance("61m");
    observer.expect(&[]);
}

#[test]
fn no_change_of_settings_deletes_a_rescued_backlog_without_asking() {
    let server = DevServer::start(&[]);
    let observer = Observer::of_test_server(&server);
    let folder = temp_dir();
    let file = folder.path().join("queues.toml");
    std::fs::write(&file, "[queues.orders]\n").expect("write");
    let apply = format!("apply -f {}", file.display());
    observer.run_ok(&[&apply, "queue send orders a b c", "queue override orders --retention 8d"]);
    observer.advance("5d");
    observer.run_ok(&[&apply, "queue send orders young"]);

    let assert_asks = |command: &str| {
        let output = observer.run(command);
        let text = output_text(&output);
        assert!(
            !output.status.success() && text.contains("deletes 3 of its messages"),
            "{command}: {text}"
        );
    };
    assert_asks("queue override orders --clear");
    observer.run_ok(&["queue update orders --retention 8d", "queue override orders --clear"]);
    assert_asks("queue update orders --retention 1d");
    assert_asks(&format!("{apply} --dry-run"));
    assert_asks(&apply);

    observer.run_ok(&[&format!("{apply} --yes")]);
    observer.advance("1s");
    let books = observer.run_ok(&["queue inspect orders"]);
    assert!(books.contains("4 entered = 1 stored + 3 expired"), "{books}");
}

#[test]
fn attempts_that_outlast_the_retention_are_warned_of_and_end_as_dead_letters() {
    let server = DevServer::start(&[]);
    let observer = Observer::of_test_server(&server);
    observer.run_ok(&["queue create dead"]);
    let created =
        observer.run("queue create jobs --backoff 1h..1d --dlq dead --dead-letter-after 10");
    assert!(output_text(&created).contains("8 of 10 attempts"), "{created:?}");

    observer.run_ok(&["queue send jobs a"]);
    observer.advance("97h");
    observer.expect(&[("dead_letters", "dead")]);
    let shown = observer.run_ok(&["queue peek dead -o wide"]);
    assert!(shown.contains("dead letter of jobs: expired"), "{shown}");
}

#[cfg(feature = "slow")]
#[test]
fn each_problem_of_a_queue_or_topic_is_listed_for_its_readers_until_it_ends() {
    let server = DevServer::start(&["--keys"]);
    let folder = temp_dir();
    let write_key = |name: &str, key: &str| {
        let file = folder.path().join(name);
        std::fs::write(&file, key.replace(':', " ")).expect("write the key");
        std::fs::set_permissions(&file, Permissions::from_mode(0o600)).expect("protect the key");
        file
    };
    let key_file = Some(write_key("local.key", LOCAL_KEY));
    let observer = Observer { key_file, ..Observer::of_test_server(&server) };
    let (creator, creator_key) = create_key(&observer, "*=manage,send");
    let key_file = write_key("creator.key", &creator_key);
    for queue in ["idle", "slow", "jobs.fifo", "dead", "gone", "inbox"] {
        observer.run_ok(&[&format!("queue create {queue}")]);
    }
    observer.run_ok(&[
        "queue send idle a",
        "queue create other --dead-letter-queue idle --dead-letter-after 1",
        &format!("queue send slow {}--group acme", "a ".repeat(1_100)),
        "queue send jobs.fifo poison next --group g",
        "queue receive jobs.fifo --visibility-timeout 0s",
        "queue receive jobs.fifo --visibility-timeout 0s --wait 20s",
        "queue receive jobs.fifo --visibility-timeout 1h --wait 20s",
        "queue create work --dead-letter-queue dead --dead-letter-after 1",
        "queue send work a",
        "queue receive work --visibility-timeout 1s",
        "queue create full --max-messages 1",
        "queue send full a --delay 1h",
        "schedule create full tick --every 10s --body a",
        "topic create news",
        "subscription create news to-gone --queue gone",
        &format!("subscription create news to-url --url http://127.0.0.1:{}/", free_ports()[0]),
        "queue delete gone --yes",
        "topic publish news a",
        "topic create team",
        &format!("subscription create team to-inbox --queue inbox --key {}", key_file.display()),
        &format!("key grant {creator} --grant '*=read' --flows pause"),
    ]);
    observer.advance("2s");
    observer.run("queue receive work");
    observer.advance("5m");
    observer
        .run_ok(&["queue receive slow -n 10 --ack", "queue receive slow --visibility-timeout 1h"]);
    observer.advance("1m");
    let expected = [
        ("no_consumer", "idle"),
        ("backlog", "slow"),
        ("tenant_flood", "slow"),
        ("blocked_group", "jobs.fifo"),
        ("dead_letters", "dead"),
        ("schedule_late", "full"),
        // The queue `full` has reached a limit.
        ("cluster_warning", ""),
        ("not_delivered", "news"),
        ("subscription_failing", "news"),
        ("flow_paused", "team"),
    ];
    let problems = observer.expect(&expected);
    let all = json!(problems).to_string();
    for part in ["will drain in about", "are of acme", "dead-letter queue of work"] {
        assert!(all.contains(part), "{part}: {all}");
    }
    // A reader sees neither the tenants of its queue, nor the names of other queues.
    for (queue, count, secret) in [("slow", 2, "acme"), ("dead", 1, "of work")] {
        let seen = observer.console(&create_key(&observer, &format!("{queue}=read")).1);
        assert!(listed(&seen).iter().all(|(_, name)| name == queue), "{seen}");
        assert!(listed(&seen).len() == count && !seen.to_string().contains(secret), "{seen}");
    }

    observer.take_next_steps(&problems);
    observer.run_ok(&[
        "queue receive idle --ack",
        "queue receive work --ack --wait 20s",
        "queue purge slow --yes",
        "queue purge jobs.fifo --yes",
        "schedule pause full tick",
        "subscription delete news to-url --yes",
        "flow resume team/to-inbox",
    ]);
    observer.advance("2m");
    observer.run_ok(&["queue receive gone --ack --wait 20s"]);
    observer.expect(&[]);

    let of_first_test = ["messages_expiring", "messages_expired", "tenant_paused", "queue_paused"];
    // `tests/sqs/test_grpc.py` causes this one, because the command sends no half messages.
    let of_grpc = ["undecided_transactions"];
    let tested =
        [&expected.map(|(kind, _)| kind)[..], &of_first_test, &of_grpc, &KINDS_OF_NODES].concat();
    let guide = read("docs/operate/monitor.md");
    for kind in ProblemKind::ALL.map(ProblemKind::name) {
        assert!(tested.contains(&kind) && guide.contains(&format!("| `{kind}` |")), "{kind}");
    }
}

#[cfg(feature = "slow")]
#[test]
fn certificates_of_both_servers_and_lost_nodes_are_listed_until_they_are_repaired() {
    let cluster = LocalCluster::empty();
    let env = [("TERCET_METRICS_TOKEN", METRICS_TOKEN)];
    cluster.run_ok_with_env(&["dev", "up", "--tls", "--keys", "--app", "--app-nodes", "1"], &env);
    let path = |name: &str| cluster.path().join(name).display().to_string();
    let url = |kind: &str| format!("https://{}", text(&cluster.cluster_file()[kind][0], "http"));
    let files = [("--cacert", "ca.crt"), ("--cert", "tls.crt"), ("--key", "tls.key")];
    let files =
        files.map(|(flag, file)| [flag.to_owned(), path(&format!("certs/operator/{file}"))]);
    let observer = Observer {
        target: format!("--dir {}", path("")),
        url: url("queue"),
        curl_args: files.concat(),
        key: std::fs::read_to_string(path("operator.key"))
            .expect("read the key")
            .trim()
            .replace(' ', ":"),
        key_file: None,
    };
    let [_, certificate, warning, degraded, unavailable] = KINDS_OF_NODES.map(|kind| (kind, ""));
    let issue = |node: &str, subject: CertName, days| {
        let certs = cluster.path().join("certs");
        issue_certificate(&certs.join("authority"), &certs.join(node), &subject, days);
    };

    issue("2", CertName::node("queue", 2), 20);
    issue("a1", CertName::node("app", 1), 3);
    let wait = Wait::up_to(TIMEOUT);
    let problems = loop {
        let problems = observer.expect(&[certificate]);
        if problems.len() == 2 {
            break problems;
        }
        wait.check(format_args!("{problems:?}"));
    };
    assert_eq!(problems[0]["reason"], "node a1: the certificate expires soon");
    check_alerts("TercetApp", &observer.scrape(&url("app")), &problems[..1]);
    observer.take_next_steps(&problems);
    issue("2", CertName::node("queue", 2), 365);
    issue("a1", CertName::node("app", 1), 365);
    observer.expect(&[]);

    let valid = std::fs::read(path("certs/2/tls.crt")).expect("read the certificate");
    std::fs::write(path("certs/2/tls.crt"), "damaged").expect("write the file");
    observer.take_next_steps(&observer.expect(&[warning]));
    std::fs::write(path("certs/2/tls.crt"), valid).expect("write the file");
    observer.expect(&[]);

    cluster.run_ok(&["dev", "kill", "2"]);
    observer.take_next_steps(&observer.expect(&[degraded]));
    cluster.run_ok(&["dev", "kill", "3"]);
    observer.take_next_steps(&observer.expect(&[unavailable]));
    for node in ["2", "3"] {
        cluster.run_ok_with_env(&["dev", "start", node], &env);
    }
    observer.expect(&[]);
}

#[test]
fn a_subscription_that_has_given_up_its_messages_is_not_listed_for_ever() {
    let server = DevServer::start(&[]);
    let observer = Observer::of_test_server(&server);
    observer.run_ok(&[
        "topic create news",
        &format!("subscription create news hook --url http://127.0.0.1:{}/", free_ports()[0]),
        "topic publish news a",
    ]);
    observer.expect(&[]);
    observer.advance("5m");
    observer.expect(&[("subscription_failing", "news")]);
    observer.advance("20d");
    observer.advance("1h");
    observer.expect(&[]);
}

#[test]
fn a_blocked_redrive_is_listed_and_a_paused_tenant_is_no_backlog() {
    let server = DevServer::start(&[]);
    let observer = Observer::of_test_server(&server);
    observer.run_ok(&[
        "queue create full --max-messages 1",
        "queue send full a --delay 1d",
        "queue create work",
        "queue send work old --group paused",
        "queue pause work --group paused",
        "queue redrive start work --to full",
    ]);
    observer.advance("20m");
    observer.take_next_steps(
        &observer.expect(&[("not_delivered", "work"), ("tenant_paused", "work")])[..1],
    );
    observer.run_ok(&["queue redrive cancel work"]);
    observer.advance("2h");
    observer.run_ok(&["queue send work a b c d e --group other"]);
    observer.expect(&[("tenant_paused", "work")]);
}

#[test]
fn a_subscription_of_sns_that_drops_messages_for_a_missing_queue_is_listed() {
    let server = DevServer::start(&["--queue", "gone"]);
    let observer = Observer::of_test_server(&server);
    observer.run_ok(&["topic create news"]);
    let subscribe = "Action=Subscribe&Protocol=sqs&TopicArn=arn:aws:sns:us-east-1:000000000000:news\
                     &Endpoint=arn:aws:sqs:us-east-1:000000000000:gone";
    let signing = ["--aws-sigv4", "aws:amz:us-east-1:sns", "--user", LOCAL_KEY];
    observer.curl(&format!("{}/", observer.url), &[&signing[..], &["--data", subscribe]].concat());
    let warning = output_text(&observer.run("queue delete gone --yes"));
    assert!(warning.contains("are dropped"), "{warning}");
    observer.advance("10m");
    observer.run_ok(&["topic publish news a b"]);
    let problems = observer.expect(&[("subscription_failing", "news")]);
    assert!(text(&problems[0], "details").contains("dropped 2 messages"), "{problems:?}");
    observer.advance("16m");
    observer.expect(&[]);
}
