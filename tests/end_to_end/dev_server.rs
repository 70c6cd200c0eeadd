//! `tercet dev`, which runs a queue server as a single process for the tests of applications.

use std::fmt::Write as _;
use std::io::{BufRead as _, BufReader};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use tercet_queue_core::limits::MAX_FILTER_POLICIES_PER_TOPIC;
use tercet_tests::local::{LocalCluster, binary, output_text, signal, temp_dir};
use tercet_tests::repository::root;

/// `tercet` without the settings of the user that runs the tests.
fn tercet(args: &[&str]) -> Command {
    let mut command = Command::new(binary("tercet"));
    command.args(args).env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command
}

/// A running test server on free ports.
pub(crate) struct DevServer {
    process: Child,
    /// The first line that the server prints, with its addresses and its data directory.
    banner: Value,
}

impl DevServer {
    pub(crate) fn start(args: &[&str]) -> Self {
        let mut command = tercet(&["dev", "--port", "0", "-o", "json"]);
        let process = command.args(args).stdout(Stdio::piped()).spawn().expect("tercet starts");
        let mut server = Self { process, banner: Value::Null };
        let stdout = server.process.stdout.take().expect("stdout is a pipe");
        let line = BufReader::new(stdout).lines().next().expect("the server becomes ready");
        server.banner = serde_json::from_str(&line.expect("a line")).expect("the banner is JSON");
        server
    }

    pub(crate) fn banner_field(&self, name: &str) -> &str {
        self.banner[name].as_str().expect("the banner has the field")
    }

    /// `tercet` as a client of this server.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = tercet(args);
        command.args(["--server", self.banner_field("grpc")]);
        command
    }

    pub(crate) fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().expect("tercet runs")
    }

    /// Makes an HTTP request with curl, and returns the body and the status code.
    fn curl(&self, path: &str, args: &[&str]) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--noproxy", "*", "--write-out", " %{http_code}"]).args(args);
        output_text(
            &curl.arg(format!("{}{path}", self.banner_field("http"))).output().expect("curl runs"),
        )
    }

    /// Calls an action of SQS, signed with `key`, which is `ID:SECRET`.
    pub(crate) fn sqs(&self, key: &str, action: &str, body: &str) -> String {
        let target = format!("X-Amz-Target: AmazonSQS.{action}");
        let headers = ["-H", "Content-Type: application/x-amz-json-1.0", "-H", &target];
        let signing_args = ["--aws-sigv4", "aws:amz:us-east-1:sqs", "--user", key, "--data", body];
        self.curl("/", &[&headers[..], &signing_args[..]].concat())
    }

    /// Sends a signal, and returns the exit code.
    fn stop(&mut self, stop_signal: Signal) -> Option<i32> {
        signal(self.process.id(), stop_signal);
        self.process.wait().expect("the server ends").code()
    }
}

impl Drop for DevServer {
    fn drop(&mut self) {
        if matches!(self.process.try_wait(), Ok(None)) {
            self.stop(Signal::TERM);
        }
    }
}

/// A send over the HTTP API of Tencent's CMQ, with an unknown key and a wrong signature.
const CMQ_SEND: &str = "/v2/index.php?Action=SendMessage&queueName=orders&msgBody=by-cmq\
                        &SecretId=AKIDany&Signature=wrong&Timestamp=1";

#[test]
fn any_key_is_accepted_and_nothing_is_left_behind() {
    let mut killed = DevServer::start(&[]);
    killed.stop(Signal::KILL);
    let mut server = DevServer::start(&["--queue", "orders", "--queue", "jobs.fifo"]);
    assert!(server.banner_field("about").contains("for tests"));
    assert!(!Path::new(killed.banner_field("data")).exists(), "abandoned data was not deleted");

    let url = |queue: &str| format!("{}/000000000000/{queue}", server.banner_field("http"));
    let body = format!(r#"{{"QueueUrl": "{}", "MessageBody": "by-sqs"}}"#, url("orders"));
    let sent = server.sqs("any:thing", "SendMessage", &body);
    assert!(sent.ends_with(" 200"), "{sent}");
    let sent = server.curl(CMQ_SEND, &["-H", "Host: some-container:9324"]);
    assert!(sent.contains(r#""code":0"#), "{sent}");
    let received = server.run(&["queue", "receive", "orders", "-n", "2", "--ack", "--raw"]);
    assert_eq!(String::from_utf8_lossy(&received.stdout), "by-sqs\nby-cmq\n");
    let body = format!(r#"{{"QueueUrl": "{}", "AttributeNames": ["All"]}}"#, url("jobs.fifo"));
    let attributes = server.sqs("any:thing", "GetQueueAttributes", &body);
    assert!(attributes.contains(r#""FifoQueue":"true""#), "{attributes}");
    let console = server.curl("/console/api/queues", &["-H", "Host: some-container:9324"]);
    assert!(console.contains("jobs.fifo") && console.ends_with(" 200"), "{console}");
    let cluster = server.curl("/console/api/cluster", &[]);
    assert!(cluster.contains(r#""is_test_server":true"#), "{cluster}");

    assert!(Path::new(server.banner_field("data")).exists());
    assert_eq!(server.stop(Signal::INT), Some(0));
    assert!(!Path::new(server.banner_field("data")).exists());
}

#[test]
fn a_stopped_cluster_in_the_working_directory_is_reported() {
    let dir = temp_dir();
    let node =
        r#"{"queue": [{"node": "1", "pid": 0, "grpc": "127.0.0.1:1", "http": ""}], "app": []}"#;
    std::fs::create_dir(dir.path().join("tercet-local")).expect("create the directory");
    std::fs::write(dir.path().join("tercet-local/cluster.json"), node).expect("write the file");
    let output = tercet(&["queue", "list"]).current_dir(dir.path()).output().expect("tercet runs");
    let text = output_text(&output);
    assert!(output.status.code() == Some(3) && text.contains("tercet-local is stopped"), "{text}");
}

#[test]
fn a_command_outlasts_a_short_stall_of_all_nodes() {
    let server = DevServer::start(&["--queue", "orders"]);
    signal(server.process.id(), Signal::STOP);

    let output = std::thread::scope(|scope| {
        let list = scope.spawn(|| server.run(&["queue", "list"]));
        // This is longer than a command waits for one node.
        std::thread::sleep(Duration::from_secs(3));
        signal(server.process.id(), Signal::CONT);
        list.join().expect("the thread ends")
    });

    let text = output_text(&output);
    assert!(output.status.success() && text.contains("orders"), "{text}");
}

#[test]
fn a_web_page_is_refused_unless_cors_names_its_origin() {
    let server = DevServer::start(&["--queue", "orders", "--cors", "http://localhost:3000"]);
    for (path, header, status) in [
        (CMQ_SEND, "Sec-Fetch-Site: cross-site", " 403"),
        (CMQ_SEND, "User-Agent: Mozilla/5.0", " 403"),
        (CMQ_SEND, "Origin: http://localhost:3001", " 403"),
        ("/console?X-Amz-Algorithm=a&Action=PurgeQueue", "User-Agent: Mozilla/5.0", " 403"),
        ("/console/api/queues?search=", "User-Agent: Mozilla/5.0", " 200"),
        ("/console/api/queues", "Host: evil.example", " 403"),
        (CMQ_SEND, "Origin: http://localhost:3000", " 200"),
    ] {
        let response = server.curl(path, &["-H", header]);
        assert!(response.ends_with(status), "{header}: {response}");
    }
    let preflight =
        server.curl("/", &["-i", "-X", "OPTIONS", "-H", "Origin: http://localhost:3000"]);
    assert!(
        preflight.contains("access-control-allow-origin: http://localhost:3000"),
        "{preflight}"
    );
    let by_program = server.curl("/", &["-H", "Host: sqs.example", "-d", "Action=ListQueues"]);
    assert!(by_program.ends_with(" 200"), "{by_program}");

    let rebound = [
        "-H",
        "Host: evil.example",
        "-H",
        "Origin: http://evil.example",
        "-d",
        "Action=ListQueues",
    ];
    assert!(server.curl("/", &rebound).ends_with(" 403"));
}

#[test]
fn with_keys_every_protocol_checks_them() {
    let server = DevServer::start(&["--keys", "--queue", "orders"]);
    for (key, status) in [("AKIDlocal:local", " 200"), ("AKIDlocal:x", " 403"), ("a:b", " 403")] {
        let listed = server.sqs(key, "ListQueues", "{}");
        assert!(listed.ends_with(status), "{key}: {listed}");
    }
    assert!(!server.curl(CMQ_SEND, &[]).contains(r#""code":0"#));
    assert_eq!(server.run(&["queue", "list"]).status.code(), Some(3));
    assert!(server.curl("/console/api/queues", &[]).ends_with(" 401"));
    assert!(server.curl("/console/api/queues", &["--user", "AKIDlocal:local"]).ends_with(" 200"));
}

#[test]
fn a_data_directory_keeps_messages_across_a_kill() {
    let directory = temp_dir();
    let args = ["--queue", "orders", "--data", directory.path().to_str().expect("UTF-8")];
    let mut first = DevServer::start(&args);
    assert!(first.run(&["queue", "send", "orders", "kept"]).status.success());
    first.stop(Signal::KILL);
    let mut second = DevServer::start(&args);
    // A message that cannot be printed is not acknowledged.
    for format in ["--raw", "--output=json"] {
        let full_device = std::fs::File::create("/dev/full").expect("/dev/full opens");
        let mut receive =
            tercet(&["queue", "receive", "orders", "--ack", "--visibility-timeout=0s", format]);
        receive.args(["--wait=10s", "--server", second.banner_field("grpc")]).stdout(full_device);
        let failed = output_text(&receive.output().expect("tercet runs"));
        assert!(failed.contains("error: standard output"), "{failed}");
    }
    assert_eq!(
        String::from_utf8_lossy(&second.run(&["queue", "receive", "orders", "--raw"]).stdout),
        "kept\n"
    );
    assert_eq!(second.stop(Signal::TERM), Some(0));
    let with_other_address =
        tercet(&["dev", "--port", "0", "--advertise", "other"]).args(args).output();
    let with_other_address = output_text(&with_other_address.expect("tercet runs"));
    assert!(
        with_other_address
            .contains(&format!("belongs to the gRPC address {}", first.banner_field("grpc")))
    );
}

#[test]
fn a_port_in_use_and_an_invalid_queue_name_are_errors() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("its address").port().to_string();
    let in_use = format!("port {port} is in use");
    for (args, expected) in [
        (["--tcp-port", &port], [in_use.as_str(), "with --tcp-port"]),
        (["--queue", "a b"], [r#"cannot create queue "a b""#, "name"]),
    ] {
        let output = tercet(&["dev", "--port", "0"]).args(args).output().expect("tercet runs");
        let error = output_text(&output);
        assert_eq!(output.status.code(), Some(3), "{error}");
        assert!(expected.iter().all(|part| error.contains(part)), "{error}");
    }
}

#[test]
fn an_unreadable_address_is_not_taken_for_a_first_start() {
    let data = temp_dir();
    let file = data.path().join("grpc-address");
    std::fs::write(&file, [0xff]).expect("write the file");

    // The invalid name ends a server that has started anyway.
    let mut command = tercet(&["dev", "--port", "0", "--queue", "a b", "--data"]);
    let error = output_text(&command.arg(data.path()).output().expect("tercet runs"));
    assert!(error.contains(&format!("cannot read {}", file.display())), "{error}");
}

/// A shell script that runs in a network namespace, where the default ports are free. `$0` is the
/// path of `tercet`.
const DEFAULT_PORTS_SCRIPT: &str = r#"
    set -eu
    ip link set lo up
    ip address add 192.0.2.1/32 dev lo
    if "$0" queue list; then exit 1; fi
    TERCET_DATA=data timeout 20 "$0" dev --host 0.0.0.0 2>&1 | grep -q 'TERCET_DATA is set'
    mkfifo banner
    "$0" dev --host 0.0.0.0 --queue orders >banner &
    trap "kill $!; wait" EXIT
    sed /^Ready/q banner
    curl -fsS -d 'Action=SendMessage&MessageBody=by-sqs' http://192.0.2.1:9324/000000000000/orders
    "$0" queue send orders by-command
    "$0" queue receive orders -n 2 --ack --raw
"#;

#[cfg(feature = "slow")]
#[test]
fn the_command_finds_the_server_on_its_default_ports() {
    let directory = temp_dir();
    let run = |script: &str| {
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "--map-root-user", "sh", "-c", script]).arg(binary("tercet"));
        unshare.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        unshare.current_dir(directory.path()).output()
    };
    if !run("ip link set lo up").is_ok_and(|output| output.status.success()) {
        tercet_tests::skipped::report_skip("this machine allows no network namespace");
        return;
    }
    let output = run(DEFAULT_PORTS_SCRIPT).expect("unshare runs");
    let text = output_text(&output);
    assert!(output.status.success(), "{text}");
    assert!(text.starts_with("Tercet for tests"), "{text}");
    let warning = "IN PRODUCTION.\nIt listens on 0.0.0.0 without TLS, and accepts any key.";
    assert!(String::from_utf8_lossy(&output.stderr).contains(warning), "{text}");
    for part in ["127.0.0.1:9324/000000000000/orders", "by-sqs\nby-command\n", "`tercet dev`"] {
        assert!(text.contains(part), "{part} is missing in: {text}");
    }
}

#[test]
fn a_request_for_encryption_is_stored_and_returned() {
    let server = DevServer::start(&[]);
    let create = r#"{"QueueName": "q", "Attributes": {"KmsMasterKeyId": "alias/k"}}"#;
    assert!(server.sqs("a:b", "CreateQueue", create).ends_with(" 200"));
    let get = r#"{"QueueUrl": "http://h/000000000000/q", "AttributeNames": ["All"]}"#;
    let attributes = server.sqs("a:b", "GetQueueAttributes", get);
    assert!(attributes.contains(r#""KmsMasterKeyId":"alias/k""#), "{attributes}");
}

#[test]
fn the_documented_file_is_applied_exported_and_seen_through_sqs() {
    let page =
        std::fs::read_to_string(root().join("docs/develop/definitions.md")).expect("read the page");
    let example = page.split("```toml\n").nth(1).and_then(|rest| rest.split("```").next());
    let dir = temp_dir();
    let write = |name: &str, text: &str| {
        std::fs::write(dir.path().join(name), text).expect("write the file");
        dir.path().join(name).display().to_string()
    };
    let file = write("queues.toml", example.expect("the page has an example"));
    let server = DevServer::start(&["--init", &file]);
    let apply = |server: &DevServer, args: &[&str]| {
        let output = server.run(&[&["apply", "-f"], args].concat());
        (output.status.code(), output_text(&output))
    };
    assert_eq!(apply(&server, &[&file, "--dry-run"]), (Some(0), "no changes to make\n".into()));
    let body = r#"{"QueueUrl": "orders", "AttributeNames": ["All"]}"#;
    let attributes = server.sqs("a:b", "GetQueueAttributes", body);
    for expected in [r#""VisibilityTimeout":"120""#, r#"maxReceiveCount\":5"#, r#"Size":"1048576""#]
    {
        assert!(attributes.contains(expected), "{expected}: {attributes}");
    }
    assert!(server.sqs("a:b", "ListQueueTags", body).contains(r#""team":"shop""#));
    for kind in ["order", "other"] {
        let attribute = format!("type={kind}");
        let published =
            server.run(&["topic", "publish", "events", kind, "--attribute", &attribute]);
        assert_eq!(published.status.success(), kind == "order", "{}", output_text(&published));
    }
    assert_eq!(
        String::from_utf8_lossy(
            &server.run(&["queue", "receive", "orders", "-n", "2", "--raw"]).stdout
        ),
        "order\n"
    );

    let exported = output_text(&server.run(&["export"]));
    let copy = DevServer::start(&["--init", &write("exported.toml", &exported)]);
    assert_eq!(output_text(&copy.run(&["export"])), exported);

    // The file has the defaults of the server.
    let bare = "[queues.\"bare.fifo\"]\n\n[queues.orders]\n\n[topics.bare]\n";
    for command in [["queue", "create", "bare.fifo"], ["topic", "create", "bare"]] {
        assert!(server.run(&command).status.success());
    }
    let file = write("bare.toml", bare);
    let (code, diff) = apply(&server, &[&file, "--dry-run"]);
    assert!(code == Some(1) && diff.starts_with("update queue orders\n"), "{diff}");
    assert!(
        diff.contains("  - tags.team = \"shop\"\n") && diff.ends_with("1 change to make\n"),
        "{diff}"
    );
    assert_eq!(apply(&server, &[&file, "--prune"]).0, Some(3), "a deletion needs a confirmation");
    assert_eq!(apply(&server, &[&file, "--prune", "--yes"]).0, Some(0));
    assert_eq!(output_text(&server.run(&["export"])), bare);

    let refused = write("refused.toml", "queues.orders.retention = '1s'");
    assert_eq!(apply(&server, &[&refused, "--dry-run"]).0, Some(3), "the server refuses it");
    let text = "[queues.new]\n[queues.orders]\ndead-letter-queue = 'new'\ndead-letter-after = 3";
    let (code, diff) = apply(&server, &[&write("new.toml", text)]);
    assert_eq!(code, Some(0), "the same file creates the dead-letter queue: {diff}");

    // The old policy would not fit the new retention.
    for (target, retention, age_s) in [("new", "4d", 43_200), ("newer", "6h", 3_600)] {
        let text = format!(
            "[queues.{target}]\n[queues.orders]\nretention = '{retention}'\n\
             dead-letter-queue = '{target}'\ndead-letter-count = 'seconds'\n\
             dead-letter-after = {age_s}"
        );
        let (code, diff) = apply(&server, &[&write("age.toml", &text)]);
        assert_eq!(code, Some(0), "{diff}");
    }

    let invalid = write("invalid.toml", "queues.q.retention = '1s'");
    let failed = tercet(&["dev", "--port", "0", "--init", &invalid]).output().expect("it runs");
    assert!(output_text(&failed).contains("cannot create queue q") && !failed.status.success());
}

#[test]
fn a_file_with_a_value_that_the_server_refuses_fails_its_dry_run_and_changes_nothing() {
    let server = DevServer::start(&[]);
    let directory = temp_dir();
    let file = directory.path().join("queues.toml");
    let apply = |text: &str, flags: &[&str]| {
        std::fs::write(&file, text).expect("write the file");
        let path = file.to_str().expect("the path is UTF-8");
        let output = server.run(&[&["apply", "-f", path], flags].concat());
        (output.status.code(), output_text(&output))
    };
    let existing = "[queues.old]\n\n[topics.old]\n";
    assert_eq!(apply(existing, &[]).0, Some(0));

    let large = "x".repeat(2_000);
    let too_large = format!(
        "queues.q = {{ max-message-bytes = 1024, schedules.s = {{ cron = '* * * * *', body = '{large}' }} }}"
    );
    // The text of the file, and the subject of the error.
    for (text, subject) in [
        ("queues.q.retention = '30d'", "queue q"),
        ("queues.'no name' = {}", "queue no name"),
        ("queues.q = { dead-letter-queue = 'q', dead-letter-after = 1 }", "queue q"),
        ("queues.q.schedules.s = { cron = 'often', body = 'b' }", "schedule s of queue q"),
        ("queues.old.schedules.s = { cron = '0 0 31 2 *', body = 'b' }", "schedule s of queue old"),
        (too_large.as_str(), "schedule s of queue q"),
        ("queues.q.metadata.'sqs:Policy' = '{'", "queue q"),
        ("topics.t.metadata.'sns:Policy' = '[]'", "topic t"),
        ("topics.t.retention = '1s'", "topic t"),
        ("topics.old.retention = '1s'", "topic old"),
        ("topics.t.subscriptions.s.url = 'ftp://localhost'", "subscription s of topic t"),
        (
            "topics.old.subscriptions.s = { queue = 'old', filter-policy = { type = 1 } }",
            "subscription s of topic old",
        ),
        ("topics.'t.fifo'.subscriptions.s.url = 'http://localhost'", "subscription s of topic t"),
    ] {
        let text = format!("queues.first = {{}}\n{text}");
        for flags in [&["--dry-run"][..], &[]] {
            let (code, output) = apply(&text, flags);
            assert_eq!(code, Some(3), "{text} {flags:?}: {output}");
            assert!(output.contains(&format!("error: {subject}")), "{text} {flags:?}: {output}");
        }
    }
    assert_eq!(output_text(&server.run(&["export"])), existing);

    // The policy of a dead-letter queue is checked in advance, unless the file changes it.
    let refusing =
        r#"queues.old.metadata.'sqs:RedriveAllowPolicy' = '{"redrivePermission":"denyAll"}'"#;
    assert_eq!(apply(&format!("queues.q = {{}}\n{refusing}"), &[]).0, Some(0));
    let source = "queues.q = { dead-letter-queue = 'old', dead-letter-after = 1 }";
    let (code, output) = apply(&format!("queues.old.retention = '1d'\n{source}"), &[]);
    assert_eq!(code, Some(3), "{output}");
    assert!(!output_text(&server.run(&["export"])).contains("retention"), "{output}");

    let allowing = refusing.replace("denyAll", "allowAll");
    let (code, output) = apply(&format!("{allowing}\n{source}"), &[]);
    assert_eq!(code, Some(0), "{output}");
}

#[test]
fn the_dry_run_of_a_subscription_agrees_with_its_change() {
    let server = DevServer::start(&["--queue", "qa", "--queue", "qb", "--queue", "gone"]);
    let directory = temp_dir();
    let file = directory.path().join("topics.toml");
    let apply = |subscriptions: &str, flags: &[&str]| {
        let text = format!("[topics.t.subscriptions]\n{subscriptions}");
        std::fs::write(&file, text).expect("write the file");
        let path = file.to_str().expect("the path is UTF-8");
        let output = server.run(&[&["apply", "-f", path], flags].concat());
        (output.status.code(), output_text(&output))
    };
    let large = "x".repeat(9_000);
    let existing = format!(
        "a = {{ queue = 'qa', metadata.one = '{large}' }}\nb.queue = 'qb'\n\
         c = {{ queue = 'gone', format = 'cmq' }}"
    );
    assert_eq!(apply(&existing, &[]).0, Some(0));
    assert!(server.run(&["queue", "delete", "gone", "--yes"]).status.success());

    // The subscriptions of the file, and what the refusal says.
    let more_metadata = format!("a = {{ queue = 'qa', metadata.two = '{large}' }}");
    for (text, reason) in [
        ("a.queue = 'qb'", "same endpoint as subscription b"),
        ("a.queue = 'qb'\nb.queue = 'qa'", "same endpoint as subscription b"),
        (more_metadata.as_str(), "metadata"),
    ] {
        let (code, output) = apply(text, &["--dry-run"]);
        assert!(matches!(code, Some(2 | 3)) && output.contains(reason), "{reason}: {output}");
    }

    for text in [
        "c = { queue = 'gone', format = 'cmq', filters = ['x'] }",
        "a.url = 'http://localhost:9'\nb.queue = 'qa'",
    ] {
        let (code, output) = apply(text, &[]);
        assert_eq!(code, Some(0), "{text}: {output}");
    }

    // The subscriptions that stay as they are count towards the limits of their topic.
    let mut text = String::new();
    for number in 0..=MAX_FILTER_POLICIES_PER_TOPIC {
        if number == MAX_FILTER_POLICIES_PER_TOPIC {
            assert_eq!(apply(&text, &[]).0, Some(0));
        }
        let filter = "filter-policy.kind = ['a']";
        writeln!(text, "f{number} = {{ url = 'http://localhost:9/{number}', {filter} }}")
            .expect("a string can grow");
    }
    assert_eq!(apply(&text, &["--dry-run"]).0, Some(3));
}

#[cfg(feature = "slow")]
#[test]
fn a_node_that_starts_without_a_majority_says_so() {
    let cluster = LocalCluster::start();
    for node in ["1", "2", "3"] {
        cluster.run_ok(&["dev", "kill", node]);
    }

    let started = cluster.run(&["dev", "start", "3"]);
    assert_eq!(started.status.code(), Some(1), "{started:?}");
    assert!(output_text(&started).contains("tercet recover"), "{started:?}");
    cluster.run_ok(&["dev", "start", "2"]);
}

#[cfg(feature = "slow")]
#[test]
fn the_sqs_endpoint_of_a_local_cluster_survives_each_node_and_ends_with_the_cluster() {
    let cluster = LocalCluster::empty();
    let up = || {
        let printed = cluster.run_ok(&["dev", "up"]);
        let endpoint = printed.lines().find(|line| line.starts_with("SQS")).expect("an endpoint");
        endpoint.rsplit_once("http://").expect("a URL").1.to_owned()
    };
    let address = up();
    cluster.run_ok(&["queue", "create", "jobs"]);
    let send = || {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--noproxy", "*", "--fail-with-body", "--retry", "5"]);
        curl.args(["--aws-sigv4", "aws:amz:us-east-1:sqs", "--user", "AKIDlocal:local"]);
        curl.args(["--data", "Action=SendMessage&QueueUrl=jobs&MessageBody=job"]);
        let output = curl.arg(format!("http://{address}/")).output().expect("curl runs");
        assert!(output.status.success(), "{}", output_text(&output));
    };
    for node in ["1", "2", "3"] {
        cluster.run_ok(&["dev", "kill", node]);
        send();
        cluster.run_ok(&["dev", "start", node]);
    }
    // A socket for all interfaces would answer here too.
    assert!(TcpStream::connect(address.replace("127.0.0.1", "127.0.0.2")).is_err());
    cluster.run_ok(&["dev", "down"]);
    assert!(TcpStream::connect(&address).is_err(), "the endpoint outlives the cluster");
    assert_eq!(up(), address);
    send();
}
