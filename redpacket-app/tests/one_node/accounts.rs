//! Accounts on a node with closed registration: sign-up, sign-in, sessions and recovery. Passkeys
//! need a browser, so the test of the phone page covers them.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use crate::http_api::Answer;
use crate::node::{Node, START_DEADLINE};

const PASSWORD: &str = "correct horse";
const NEW_PASSWORD: &str = "battery staple";
const CODE: &str = "0123-4567-89ab-cdef-0123-4567-89ab-cdef";
const NEW_CODE: &str = "ffff456789abcdef0123456789abcdef";
const DONE: (u16, u64) = (200, 0);
const BAD_TOKEN: (u16, u64) = (401, 20_004);
const LOCKED_OUT: (u16, u64) = (403, 20_023);
const SIGN_IN_FAILED: (u16, u64) = (403, 20_035);
const CODE_WRONG: (u16, u64) = (403, 20_038);

struct Device<'a> {
    node: &'a Node,
    user: String,
    token: String,
}

impl<'a> Device<'a> {
    fn new(node: &'a Node, answer: &Answer) -> Self {
        let text = |field: &str| answer.body[field].as_str().map(str::to_owned);
        let (user, token) = text("user").zip(text("token")).unwrap_or_else(|| panic!("{answer:?}"));
        Self { node, user, token }
    }

    fn account(&self) -> Answer {
        self.node.get(&format!("/api/account?user={}", self.user), Some(&self.token))
    }

    fn post(&self, path: &str, mut body: Value) -> (u16, u64) {
        body["user"] = json!(self.user);
        self.node.post(path, &body, Some(&self.token)).refusal()
    }
}

fn sign_up_form(username: &str) -> Value {
    json!({
        "username": username, "name": "Ann", "password": PASSWORD, "recovery_code": CODE,
        "device": "first",
    })
}

fn sign_in(node: &Node, username: &str, password: &str) -> Answer {
    let form = json!({ "username": username, "password": password, "device": "other" });
    node.post("/api/sign-in", &form, None)
}

#[test]
fn sign_up_is_checked_and_can_be_repeated() {
    let node = Node::start(&[]);
    let [first, repeat] = [(); 2]
        .map(|()| Device::new(&node, &node.post("/api/sign-up", &sign_up_form("Ann"), None)));
    assert_eq!(first.user, repeat.user);
    for (username, field, value, refusal) in [
        ("ANN", "recovery_code", json!(NEW_CODE), (409, 25)),
        ("ann", "name", json!("Eve"), (409, 25)),
        ("eve", "username", json!("e v e"), (400, 20_036)),
        ("eve", "password", json!("short"), (400, 20_037)),
        ("eve", "recovery_code", json!("0123"), CODE_WRONG),
        ("eve", "name", json!(""), (400, 4)),
        ("eve", "fund_fen", json!(1), (403, 20_005)),
    ] {
        let mut form = sign_up_form(username);
        form[field] = value;
        assert_eq!(node.post("/api/sign-up", &form, None).refusal(), refusal, "{field}");
    }
    assert_eq!(sign_in(&node, "eve", PASSWORD).refusal(), SIGN_IN_FAILED, "nothing was created");
    let eve = Device::new(&node, &node.post("/api/sign-up", &sign_up_form("eve"), None));
    assert_eq!(Device { user: first.user, ..eve }.account().refusal(), BAD_TOKEN);
}

#[test]
fn sessions_are_listed_and_stay_ended_after_a_restart() {
    let mut node = Node::start(&[]);
    let first = Device::new(&node, &node.post("/api/sign-up", &sign_up_form("ann"), None));
    let another = || Device::new(&node, &sign_in(&node, "ann", PASSWORD));
    let [second, third, fourth] = [(); 3].map(|()| another());
    let sessions = second.account().body["sessions"].clone();
    let listed = |index: usize| json!([sessions[index]["device"], sessions[index]["is_current"]]);
    assert_eq!((listed(0), listed(1)), (json!(["first", false]), json!(["other", true])));

    let mut events = TcpStream::connect(&node.http).expect("the node listens");
    events.set_read_timeout(Some(START_DEADLINE)).expect("a timeout can be set");
    let head =
        format!("host: localhost\r\nconnection: close\r\nauthorization: Bearer {}", first.token);
    write!(events, "GET /api/events?user={} HTTP/1.1\r\n{head}\r\n\r\n", first.user).expect("sent");
    let mut status = [0; 12];
    events.read_exact(&mut status).expect("a reply in time");
    assert_eq!(&status, b"HTTP/1.1 200");

    assert_eq!(second.post("/api/sign-out", json!({ "session": sessions[0]["session"] })), DONE);
    events.read_to_end(&mut Vec::new()).expect("the event stream ends with its session");
    assert_eq!(third.post("/api/sign-out", json!({})), DONE);
    let states = [&first, &second, &third, &fourth].map(|device| device.account().refusal());
    assert_eq!(states, [BAD_TOKEN, DONE, BAD_TOKEN, DONE]);
    assert_eq!(second.post("/api/sign-out", json!({ "session": "others" })), DONE);
    assert_eq!(fourth.account().refusal(), BAD_TOKEN);

    let fifth = another();
    let change = |password| json!({ "password": password, "new_password": NEW_PASSWORD });
    assert_eq!(second.post("/api/account/password", change("a wrong one")), SIGN_IN_FAILED);
    assert_eq!(second.post("/api/account/password", change(PASSWORD)), DONE);
    assert_eq!(sign_in(&node, "ann", PASSWORD).refusal(), SIGN_IN_FAILED);

    let tokens = [second, fifth, first].map(|device| (device.user, device.token));
    node.restart(&[]);
    node.until_ready();
    let states =
        tokens.map(|(user, token)| Device { node: &node, user, token }.account().refusal());
    assert_eq!(states, [DONE, BAD_TOKEN, BAD_TOKEN]);
    assert_eq!(sign_in(&node, "ann", NEW_PASSWORD).refusal(), DONE);
}

#[test]
fn guesses_lock_known_and_unknown_usernames_alike_and_recovery_ends_the_lock() {
    let node = Node::start(&[]);
    let lost = Device::new(&node, &node.post("/api/sign-up", &sign_up_form("ann"), None));
    assert_eq!(lost.post("/api/pay-password", json!({ "password": "135790" })), DONE);
    for expected in [SIGN_IN_FAILED; 5].into_iter().chain([LOCKED_OUT]) {
        let [known, unknown] = ["ann", "bob"].map(|username| sign_in(&node, username, "a guess"));
        assert_eq!((known.refusal(), &known.body), (expected, &unknown.body));
    }
    assert_eq!(sign_in(&node, "ann", PASSWORD).refusal(), LOCKED_OUT);
    let replace = json!({ "password": PASSWORD, "new_recovery_code": NEW_CODE });
    let needs_pay_password = (403, 20_029);
    assert_eq!(lost.post("/api/account/recovery-code", replace), needs_pay_password);

    let recover = |username: &str, code: &str, new_code: &str| {
        let form = json!({
            "username": username, "password": NEW_PASSWORD, "recovery_code": code,
            "new_recovery_code": new_code,
        });
        node.post("/api/recover", &form, None)
    };
    let other_code = "e".repeat(32);
    assert_eq!(recover("ann", &other_code, NEW_CODE).refusal(), CODE_WRONG);
    assert_eq!(recover("bob", CODE, NEW_CODE).refusal(), CODE_WRONG);
    let same_code = CODE.replace('-', "");
    assert_eq!(recover("ann", CODE, &same_code).refusal(), (400, 20_043), "the code must change");
    assert_eq!(recover("ann", CODE, NEW_CODE).refusal(), DONE);
    let found = Device::new(&node, &recover("ann", CODE, NEW_CODE));
    assert_eq!((&found.user, lost.account().refusal()), (&lost.user, BAD_TOKEN));
    assert_eq!(recover("ann", CODE, &other_code).refusal(), CODE_WRONG, "a code works once");
    assert_eq!(node.post("/api/sign-up", &sign_up_form("ann"), None).refusal(), (409, 25));
    assert_eq!(sign_in(&node, "ann", NEW_PASSWORD).refusal(), DONE);

    let reset = |code| json!({ "recovery_code": code, "pay_password": "246802" });
    assert_eq!(found.post("/api/account/pay-password", reset(CODE)), CODE_WRONG);
    assert_eq!(found.post("/api/account/pay-password", reset(NEW_CODE)), DONE);
    let replace =
        json!({ "password": NEW_PASSWORD, "pay_password": "246802", "new_recovery_code": CODE });
    assert_eq!(found.post("/api/account/recovery-code", replace), DONE);
    assert_eq!(found.post("/api/account/pay-password", reset(NEW_CODE)), CODE_WRONG);
}
