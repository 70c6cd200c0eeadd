//! The phone API over HTTP: errors, rate limits, degradation (features that an operator turns off
//! under load) and the event stream. This file also has the HTTP client that the other tests use.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};
use tercet_wait::Wait;

use crate::codes::{
    BAD_FIELD, BAD_FORM, BAD_ID, BAD_TOKEN, BODY_TOO_LARGE, CALL_UNKNOWN, LOCKED_OUT, NOT_MEMBER,
    NOT_RECIPIENT, PACKET_PASSPHRASE_WRONG, PACKET_UNKNOWN, USER_UNKNOWN,
};
use crate::grpc_helpers::{assert_refused, degrade};
use crate::node::{Node, PROGRAM_CREDENTIAL, WAIT_TIMEOUT, start};
use crate::phone::packet_of;

/// A number of chats that does not fit into one page of 100.
const CHATS: usize = 103;

/// An HTTP response. `text` is the raw body, and `body` is that text parsed as JSON, or null.
#[derive(Debug)]
pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    head: String,
    pub(crate) text: String,
    pub(crate) body: Value,
}

impl HttpResponse {
    /// The HTTP status and the error code. The code is 0 if the request was not refused.
    pub(crate) fn status_and_code(&self) -> (u16, u16) {
        let code = self.body["refusal"].as_u64().unwrap_or_default();
        (self.status, u16::try_from(code).expect("an error code has 16 bits"))
    }
}

impl Node {
    pub(crate) fn start(flags: &[&str]) -> Self {
        let node = Self::spawn(flags);
        node.wait_until_ready();
        node
    }

    pub(crate) fn wait_until_ready(&self) {
        self.wait_until("the node is ready", || {
            TcpStream::connect(&self.http).is_ok()
                && self.request("GET", "/readyz", "", &[]).status == 200
        });
    }

    pub(crate) fn wait_until(&self, what: &str, mut condition: impl FnMut() -> bool) {
        let wait = Wait::up_to(WAIT_TIMEOUT);
        while !condition() {
            wait.sleep_blocking(format_args!("waiting until {what}, at {}", self.http));
        }
    }

    /// Sends a request on a new connection.
    pub(crate) fn request(
        &self,
        method: &str,
        path: &str,
        body: &str,
        headers: &[(&str, &str)],
    ) -> HttpResponse {
        let mut stream = TcpStream::connect(&self.http).expect("the node listens");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a time-out can be set");
        let extra_headers: String =
            headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let fixed_headers =
            "content-type: application/json\r\nconnection: close\r\nhost: localhost\r\n";
        let request = format!(
            "{method} {path} HTTP/1.1\r\n{fixed_headers}{extra_headers}\
             content-length: {}\r\n\r\n{body}",
            body.len()
        );
        // The node does not read an oversized request to its end.
        let _ = stream.write_all(request.as_bytes());
        let mut received = Vec::new();
        let _ = stream.read_to_end(&mut received);
        let received = String::from_utf8_lossy(&received).into_owned();
        let (head, text) = received.split_once("\r\n\r\n").unwrap_or((&received, ""));
        let status =
            head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or_default();
        let head = head.to_ascii_lowercase();
        // Chunk sizes alternate with chunks. No body of this server contains CRLF.
        let text: String = if head.contains("transfer-encoding: chunked") {
            text.split("\r\n").skip(1).step_by(2).collect()
        } else {
            text.to_owned()
        };
        HttpResponse { status, head, body: serde_json::from_str(&text).unwrap_or_default(), text }
    }

    pub(crate) fn post(&self, path: &str, body: &Value, token: Option<&str>) -> HttpResponse {
        let bearer = token.map(|token| format!("Bearer {token}"));
        let headers: Vec<_> =
            bearer.iter().map(|bearer| ("authorization", bearer.as_str())).collect();
        self.request("POST", path, &body.to_string(), &headers)
    }

    pub(crate) fn get(&self, path: &str, token: Option<&str>) -> HttpResponse {
        let bearer = token.map(|token| format!("Bearer {token}"));
        let headers: Vec<_> =
            bearer.iter().map(|bearer| ("authorization", bearer.as_str())).collect();
        self.request("GET", path, "", &headers)
    }

    /// Registers a user. Returns the token.
    pub(crate) fn register(&self, user: u128, fund_fen: i64) -> String {
        let answer = self.post(
            "/api/register",
            &json!({ "user": hex_id(user), "name": "one", "fund_fen": fund_fen }),
            Some(PROGRAM_CREDENTIAL),
        );
        assert_eq!(answer.status, 200, "{answer:?}");
        answer.body["token"].as_str().expect("a token").to_owned()
    }
}

/// An id as the HTTP API takes it: 32 hexadecimal digits.
pub(crate) fn hex_id(number: u128) -> String {
    format!("{number:032x}")
}

#[test]
fn errors_have_one_format_and_no_effect() {
    let node = Node::start(&["--open-registration"]);
    let token = node.register(1, 10_000);
    node.register(2, 10_000);
    let other_token = node.register(3, 0);
    crate::chats::create_chat(&node, &[2]);
    let packet = json!({
        "user": hex_id(1), "order": hex_id(0x500), "kind": "lucky", "chat": hex_id(9),
        "total_fen": 100, "shares": 1, "passphrase": "year",
    });
    let sent = node.post("/api/send", &packet, None);
    assert_eq!(sent.status, 200, "{sent:?}");

    let oversized = format!("{{\"user\": \"{}\"}}", "0".repeat(1 << 20));
    let open = |user: u128, passphrase: &str| {
        json!({ "user": hex_id(user), "packet": hex_id(packet_of(1, 0x500)), "passphrase": passphrase })
            .to_string()
    };
    let table = [
        // Each row has the method, the path, the body, and the expected HTTP status and error code.
        ("POST", "/api/grab".to_owned(), "{".to_owned(), 400, BAD_FORM),
        ("POST", "/api/grab".to_owned(), "[1]".to_owned(), 400, BAD_FORM),
        ("POST", "/api/send".to_owned(), json!({ "total_fen": "much" }).to_string(), 400, BAD_FORM),
        ("POST", "/api/grab".to_owned(), oversized, 413, BODY_TOO_LARGE),
        ("GET", "/api/statement?limit=many".to_owned(), String::new(), 400, BAD_FORM),
        ("GET", "/api/statement?colour=red".to_owned(), String::new(), 400, BAD_FORM),
        ("GET", "/api/balance?colour=red".to_owned(), String::new(), 400, BAD_FORM),
        ("GET", "/api/none".to_owned(), String::new(), 404, CALL_UNKNOWN),
        ("GET", "/api/open".to_owned(), String::new(), 404, CALL_UNKNOWN),
        ("POST", "/api/grab".to_owned(), "{}".to_owned(), 400, BAD_ID),
        (
            "POST",
            "/api/grab".to_owned(),
            json!({ "user": hex_id(1), "packet": hex_id(0x700) }).to_string(),
            404,
            PACKET_UNKNOWN,
        ),
        ("POST", "/api/open".to_owned(), open(9, "year"), 404, USER_UNKNOWN),
        ("POST", "/api/open".to_owned(), open(3, "year"), 403, NOT_RECIPIENT),
        ("POST", "/api/open".to_owned(), open(2, "no idea"), 403, PACKET_PASSPHRASE_WRONG),
        (
            "GET",
            format!("/api/packet?user={}&packet={}", hex_id(3), hex_id(packet_of(1, 0x500))),
            String::new(),
            403,
            NOT_RECIPIENT,
        ),
        (
            "GET",
            format!("/api/timeline?user={}&chat={}", hex_id(3), hex_id(9)),
            String::new(),
            403,
            NOT_MEMBER,
        ),
        (
            "GET",
            format!("/api/members?user={}&chat={}", hex_id(3), hex_id(9)),
            String::new(),
            403,
            NOT_MEMBER,
        ),
        ("GET", format!("/api/sent?user={}&cursor=ff", hex_id(1)), String::new(), 400, BAD_FIELD),
        ("GET", format!("/api/sent?user={}&limit=1000", hex_id(1)), String::new(), 400, BAD_FIELD),
    ];
    for (method, path, body, status, code) in table {
        let answer = node.request(method, &path, &body, &[]);
        assert_eq!(answer.status_and_code(), (status, code), "{method} {path}: {answer:?}");
        assert_eq!(answer.body["outcome"], "refused", "{method} {path}");
    }
    for forged in ["forged", &token[1..], other_token.as_str()] {
        let answer = node.get(&format!("/api/balance?user={}", hex_id(1)), Some(forged));
        assert_eq!(answer.status_and_code(), (401, BAD_TOKEN), "{forged}");
    }
    let balance = node.get(&format!("/api/balance?user={}", hex_id(1)), Some(&token));
    assert_eq!((balance.status, balance.body["balance_fen"].as_i64()), (200, Some(9_900)));
    let shown = node.get(
        &format!("/api/packet?user={}&packet={}", hex_id(2), hex_id(packet_of(1, 0x500))),
        None,
    );
    assert_eq!(shown.body["packet"]["shares_left"], 1, "no refused open has taken the share");

    for _ in 0..4 {
        assert_eq!(
            node.request("POST", "/api/open", &open(2, "guess"), &[]).status_and_code(),
            (403, PACKET_PASSPHRASE_WRONG)
        );
    }
    assert_eq!(
        node.request("POST", "/api/open", &open(2, "year"), &[]).status_and_code(),
        (403, LOCKED_OUT),
        "locked out"
    );
}

#[test]
fn rate_limited_client_gets_a_retry_after_time() {
    let node = Node::start(&["--user-rate", "5"]);
    let token = node.register(1, 0);
    let path = format!("/api/balance?user={}", hex_id(1));
    let rejected =
        (0..100).map(|_| node.get(&path, Some(&token))).find(|answer| answer.status != 200);
    let rejected = rejected.expect("a request beyond the burst of ten is rejected");
    assert_eq!((rejected.status, rejected.body["outcome"].as_str()), (429, Some("not-applied")));
    assert!(rejected.head.contains("retry-after: 1"), "{}", rejected.head);
    assert!(rejected.body["retry_after_ms"].as_u64().is_some_and(|ms| ms <= 200));
    assert_eq!(
        node.get(&path, None).status_and_code(),
        (401, BAD_TOKEN),
        "closed registration requires a token"
    );
}

#[tokio::test]
async fn degradation_applies_at_once() {
    let (node, channel) = start(&["--open-registration"]).await;
    node.wait_until_ready();
    node.register(1, 0);
    let list_status = || node.get(&format!("/api/sent?user={}", hex_id(1)), None).status;
    assert_eq!(list_status(), 200);
    assert_refused(degrade(channel.clone(), "opens=off").await, BAD_FIELD, "an unknown setting");
    let padded = format!("grabs={}1", "0".repeat(1024));
    degrade(channel.clone(), &padded).await.expect_err("the setting is valid, but too long");
    degrade(channel.clone(), "lists=off").await.expect("lists are turned off");
    assert_eq!(list_status(), 429);
    assert_eq!(
        node.get(&format!("/api/balance?user={}", hex_id(1)), None).status,
        200,
        "the balance can still be read"
    );
    degrade(channel, "lists=on").await.expect("lists are turned on");
    node.wait_until("lists are on", || list_status() == 200);
}

#[test]
fn new_event_stream_replaces_the_oldest() {
    let node = Node::start(&["--open-registration"]);
    node.register(1, 0);
    let listen = |_| {
        let mut stream = TcpStream::connect(&node.http).expect("the node listens");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a time-out can be set");
        let path = format!("/api/events?user={}", hex_id(1));
        write!(stream, "GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
            .expect("the request is sent");
        let mut head = [0; 12];
        stream.read_exact(&mut head).expect("an answer in time");
        assert_eq!(&head, b"HTTP/1.1 200");
        stream
    };
    // Open one stream more than a user may have.
    let mut streams: Vec<TcpStream> = (0..5).map(listen).collect();
    streams[0].read_to_end(&mut Vec::new()).expect("the oldest ends");
}

#[test]
fn the_state_has_a_cursor_for_the_chats_that_it_leaves_out() {
    let node = Node::start(&["--open-registration"]);
    node.register(1, 0);
    for chat in (9..).take(CHATS) {
        let chat = json!({ "user": hex_id(1), "chat": hex_id(chat), "name": "chat" });
        assert_eq!(node.post("/api/chats", &chat, None).status, 200);
    }

    let state = crate::chats::states(&node, 1).next().expect("the first state");
    let next = state["chats_next"].as_str().expect("the state has a cursor for the other chats");
    let rest = node.get(&format!("/api/chats?user={}&cursor={next}", hex_id(1)), None).body;
    let counts = [&state, &rest].map(|page| page["chats"].as_array().map_or(0, Vec::len));
    assert_eq!(counts, [100, CHATS - 100], "none is left out");
    assert_eq!((&rest["chats"][0]["chat"], &rest["next"]), (&json!(hex_id(109)), &json!("")));
}
