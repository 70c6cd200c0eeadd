//! The console, which is the operators' web page: the page in a real browser, and the access
//! control of its API.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use tercet_tests::local::{LocalCluster, binary, output_text};
use tercet_tests::repository::root;
use tercet_tests::single_node::{SingleNode, free_ports};
use tercet_wait::Wait;

use crate::hostile::{post_cmq, sign_cmq};
use crate::placement::console_api;
use crate::sqs::install;

const TIMEOUT: Duration = Duration::from_secs(30);
const PURGE_BODY: &str = r#"{"queue": "q", "confirmation": "q"}"#;

/// Runs a script of `tests/console` against a new cluster.
fn run_in_browser(script: &str) {
    install("tests/web/install");
    let cluster = LocalCluster::start();
    let mut node = Command::new("node");
    node.arg(root().join("tests/console").join(script)).arg(binary("tercet")).arg(cluster.path());
    let output = node.output().expect("run Node.js");
    assert!(output.status.success(), "{}", output_text(&output));
}

#[cfg(feature = "slow")]
#[test]
fn an_operator_manages_queues_topics_and_keys_in_a_browser() {
    run_in_browser("console.js");
}

#[cfg(feature = "slow")]
#[test]
fn an_operator_finds_and_frees_a_poison_message_in_a_browser() {
    run_in_browser("on-call.js");
}

#[cfg(feature = "slow")]
#[test]
fn a_person_signs_in_through_a_provider_of_openid_connect() {
    install("tests/web/install");
    let issuer = format!("http://127.0.0.1:{}", free_ports()[0]);
    let flag = format!("--oidc-issuer={issuer} console=tercet-console");
    let server = SingleNode::with_keys(&[&flag]).wait_until_ready();
    let mut node = Command::new("node");
    node.arg(root().join("tests/console/sign-on.js")).arg(binary("tercet")).arg(server.path());
    node.env("ISSUER", issuer).env("TERCET_KEY", server.operator_key());
    let output = node.output().expect("run Node.js");
    assert!(output.status.success(), "{}", output_text(&output));
    let log = server.log();
    let mut pauses = log.lines().filter(|line| line.contains("name=paused value=true"));
    assert!(pauses.any(|line| line.contains("ann@example.com")), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_in_an_idle_cluster_report_the_current_time() {
    let cluster = LocalCluster::start();
    let started_ms = UNIX_EPOCH.elapsed().expect("the clock is set").as_millis();
    let cluster_file = cluster.cluster_file();
    for node in cluster_file["queue"].as_array().expect("a list of nodes") {
        let state = console_api(node["http"].as_str().expect("an address"), "cluster").await;
        let now_ms = state["now_ms"].as_u64().expect("a time");
        assert!(u128::from(now_ms) >= started_ms, "{state}");
    }
}

/// Sends a raw request, and returns the status code of the response.
fn request_status(address: &str, request: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("connect");
    stream.set_read_timeout(Some(TIMEOUT)).expect("set the read timeout");
    stream.write_all(request.as_bytes()).expect("write the request");
    // A response starts like "HTTP/1.1 200".
    let mut head = [0; 12];
    stream.read_exact(&mut head).expect("a response");
    String::from_utf8_lossy(&head[9..]).into_owned()
}

#[test]
fn cross_site_requests_can_neither_read_nor_change_anything() {
    let node = SingleNode::keyless(&[]).wait_until_ready();
    let tercet = |args: &[&str]| {
        let output = node.run(args, None);
        assert!(output.status.success(), "{}", output_text(&output));
        output_text(&output)
    };
    tercet(&["queue", "create", "q"]);
    tercet(&["queue", "send", "q", "still-there"]);
    let address = node.http.clone();
    let get = |host: &str| {
        format!("GET /console/api/cluster HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n")
    };
    assert_eq!(request_status(&address, &get(&address)), "200");
    // A foreign host name indicates DNS rebinding.
    assert_eq!(request_status(&address, &get("rebound.example.org")), "403");
    // Only the return from a single sign-on may have a query.
    for (target, status) in [
        ("/console?code=1&state=2", "200"),
        ("/console?X-Amz-Algorithm=AWS4-HMAC-SHA256&Action=PurgeQueue&QueueUrl=q", "403"),
        ("/console/", "308"),
        ("/console/?code=1&state=2", "403"),
        ("/?Action=PurgeQueue&QueueUrl=q", "403"),
    ] {
        let marks = "sec-fetch-site: cross-site\r\nsec-fetch-mode: navigate";
        let link = format!("GET {target} HTTP/1.1\r\nhost: {address}\r\n{marks}\r\n\r\n");
        assert_eq!(request_status(&address, &link), status, "{target}");
    }
    let post = |origin: &str, content_type: &str| {
        let length = PURGE_BODY.len();
        format!(
            "POST /console/api/queue/purge HTTP/1.1\r\nhost: {address}\r\norigin: {origin}\r\n\
             content-type: {content_type}\r\ncontent-length: {length}\r\n\
             connection: close\r\n\r\n{PURGE_BODY}"
        )
    };
    assert_eq!(
        request_status(&address, &post("https://elsewhere.example", "application/json")),
        "403"
    );
    assert_eq!(request_status(&address, &post(&format!("http://{address}"), "text/plain")), "403");
    assert!(
        tercet(&["queue", "peek", "q"]).contains("still-there"),
        "a cross-site request purged the queue"
    );
    assert_eq!(
        request_status(&address, &post(&format!("http://{address}"), "application/json")),
        "200"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_uses_the_key_pair_of_the_operator_and_the_audit_log_names_it() {
    let node = SingleNode::with_local_key(&[]).wait_until_ready();
    let created =
        post_cmq(&node.http, sign_cmq(&node.http, "Action=CreateQueue&queueName=q").as_bytes())
            .await;
    assert!(created.contains("\"code\":0"), "{created}");
    let anonymous = node.http_get("/console/api/cluster").expect("a response");
    assert!(anonymous.starts_with("HTTP/1.1 401"), "{anonymous}");
    let basic = base64::engine::general_purpose::STANDARD.encode("AKIDlocal:local");
    let authorization = format!("authorization: Basic {basic}\r\n");
    let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(100));
    loop {
        let page =
            node.http_get_with_headers("/console/api/cluster", &authorization).expect("a response");
        if page.contains("\"healthy\"") {
            break;
        }
        assert!(!page.contains("key pair"), "{page}");
        wait.sleep(page).await;
    }
    let address = &node.http;
    let purge = format!(
        "POST /console/api/queue/purge HTTP/1.1\r\nhost: {address}\r\n{authorization}\
         origin: http://{address}\r\ncontent-type: application/json\r\n\
         content-length: {}\r\nconnection: close\r\n\r\n{PURGE_BODY}",
        PURGE_BODY.len()
    );
    assert_eq!(request_status(address, &purge), "200");
    let log = node.log();
    for line in [
        "audit: caller=\"AKIDlocal\" address=127.0.0.1 operation=\"CreateQueue\" subject=\"q\" outcome=\"done\"",
        "audit: caller=\"AKIDlocal\" address=127.0.0.1 operation=\"PurgeQueue\" subject=\"q\" outcome=\"done\"",
    ] {
        assert!(log.contains(line), "{line} is not in the log: {log}");
    }
}
