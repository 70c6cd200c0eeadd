//! Users' accounts on a node without `--open-registration`: sign-up, sign-in, sessions and
//! recovery. Passkeys need a browser, so the test of the phone page covers them.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{
    AccountKind, CloseAccountRequest, FindAccountRequest, OpenAccountRequest,
    RestrictAccountRequest,
};
use serde_json::{Value, json};
use tonic::transport::{Channel, Endpoint};

use crate::codes;
use crate::grpc_helpers::{assert_refused, with_token};
use crate::http_api::{HttpResponse, hex_id};
use crate::node::{Node, PROGRAM_CREDENTIAL, WAIT_TIMEOUT, id};

const PASSWORD: &str = "correct horse";
const NEW_PASSWORD: &str = "battery staple";
const RECOVERY_CODE: &str = "0123-4567-89ab-cdef-0123-4567-89ab-cdef";
const NEW_RECOVERY_CODE: &str = "ffff456789abcdef0123456789abcdef";
// Expected responses, as HTTP status and error code.
const OK: (u16, u16) = (200, 0);
const BAD_TOKEN: (u16, u16) = (401, codes::BAD_TOKEN);
const LOCKED_OUT: (u16, u16) = (403, codes::LOCKED_OUT);
const SIGN_IN_FAILED: (u16, u16) = (403, codes::SIGN_IN_FAILED);
const RECOVERY_CODE_WRONG: (u16, u16) = (403, codes::RECOVERY_CODE_WRONG);

/// A signed-in device: a user with the token of one session.
struct Device<'a> {
    node: &'a Node,
    user: String,
    token: String,
}

impl<'a> Device<'a> {
    fn new(node: &'a Node, answer: &HttpResponse) -> Self {
        let text = |field: &str| answer.body[field].as_str().map(str::to_owned);
        let (user, token) = text("user").zip(text("token")).unwrap_or_else(|| panic!("{answer:?}"));
        Self { node, user, token }
    }

    /// The id of the user's wallet, as the gRPC API takes it.
    fn wallet(&self) -> bytes::Bytes {
        id(u128::from_str_radix(&self.user, 16).expect("an id is hexadecimal"))
    }

    fn account(&self) -> HttpResponse {
        self.node.get(&format!("/api/account?user={}", self.user), Some(&self.token))
    }

    /// Makes a call as this user. Returns the HTTP status and the error code.
    fn post(&self, path: &str, mut body: Value) -> (u16, u16) {
        body["user"] = json!(self.user);
        self.node.post(path, &body, Some(&self.token)).status_and_code()
    }
}

fn sign_up_form(username: &str) -> Value {
    json!({
        "username": username, "name": "Ann", "password": PASSWORD, "recovery_code": RECOVERY_CODE,
        "device": "first",
    })
}

fn sign_in(node: &Node, username: &str, password: &str) -> HttpResponse {
    let form = json!({ "username": username, "password": password, "device": "other" });
    node.post("/api/sign-in", &form, None)
}

/// A client that connects on its first call.
fn ledger_client(node: &Node) -> LedgerClient<Channel> {
    let endpoint = Endpoint::try_from(format!("http://{}", node.grpc)).expect("an address");
    LedgerClient::new(endpoint.connect_lazy())
}

#[tokio::test]
async fn the_username_of_an_interrupted_sign_up_names_no_account() {
    let node = Node::start(&[]);
    let request = FindAccountRequest { username: "ann".to_owned() };
    node.make_read_only(&[2, 4]);
    assert_eq!(node.post("/api/sign-up", &sign_up_form("ann"), None).status, 503);

    let found =
        ledger_client(&node).find_account(with_token(PROGRAM_CREDENTIAL, request.clone())).await;
    assert_refused(found, codes::ACCOUNT_UNKNOWN, "anybody can still take the username");

    node.unlock();
    let owner = Device::new(&node, &node.post("/api/sign-up", &sign_up_form("ann"), None));
    let found = ledger_client(&node).find_account(with_token(PROGRAM_CREDENTIAL, request)).await;
    assert_eq!(found.expect("the sign-up is complete").into_inner().account, owner.wallet());
}

#[test]
fn a_failed_sign_up_leaves_its_username_free() {
    let node = Node::start(&[]);
    node.make_read_only(&[2, 4]);
    let mut form = sign_up_form("ann");
    assert_eq!(node.post("/api/sign-up", &form, None).status, 503);
    node.unlock();
    (form["recovery_code"], form["name"]) = (json!(NEW_RECOVERY_CODE), json!("Anna"));
    assert_eq!(Device::new(&node, &node.post("/api/sign-up", &form, None)).account().status, 200);
}

#[test]
fn a_sign_up_that_the_ledger_cannot_take_leaves_its_username_free() {
    let node = Node::start(&[]);
    node.make_read_only(&[1, 3]);
    let mut form = sign_up_form("ann");
    assert_eq!(node.post("/api/sign-up", &form, None).status, 503);

    node.unlock();
    form["name"] = json!("Anna");
    assert_eq!(node.post("/api/sign-up", &form, None).status_and_code(), OK);
}

#[tokio::test]
async fn a_refused_registration_leaves_no_user() {
    let node = Node::start(&[]);
    let open =
        OpenAccountRequest { account: id(7), kind: AccountKind::Merchant.into(), currency: 0 };
    ledger_client(&node).open_account(with_token(PROGRAM_CREDENTIAL, open)).await.expect("opened");

    let user = json!({ "user": hex_id(7), "name": "Ann" });
    let registered = node.post("/api/register", &user, Some(PROGRAM_CREDENTIAL));
    assert_eq!(registered.status_and_code(), (409, codes::from_ledger(codes::ACCOUNT_DIFFERS)));

    let chat = json!({ "user": hex_id(7), "chat": hex_id(9), "name": "chat" });
    let created = node.post("/api/chats", &chat, Some(PROGRAM_CREDENTIAL));
    assert_eq!(created.status_and_code(), (404, codes::USER_UNKNOWN));
}

#[tokio::test]
async fn a_refused_first_funding_leaves_no_user() {
    let node = Node::start(&[]);
    let mut ledger = ledger_client(&node);
    let open = OpenAccountRequest { account: id(7), kind: AccountKind::User.into(), currency: 0 };
    ledger.open_account(with_token(PROGRAM_CREDENTIAL, open)).await.expect("opened");
    let limit = RestrictAccountRequest {
        account: id(7),
        ceiling_fen: Some(100),
        frozen: None,
        ..Default::default()
    };
    ledger.restrict_account(with_token(PROGRAM_CREDENTIAL, limit)).await.expect("restricted");

    let user = json!({ "user": hex_id(7), "name": "Ann", "fund_fen": 101 });
    let registered = node.post("/api/register", &user, Some(PROGRAM_CREDENTIAL));
    assert_eq!(registered.status_and_code().1, codes::from_ledger(codes::MAX_BALANCE_EXCEEDED));

    // The name is still free to choose. The repeat finds a full wallet.
    let user = json!({ "user": hex_id(7), "name": "Anna", "fund_fen": 100 });
    for _ in 0..2 {
        let registered = node.post("/api/register", &user, Some(PROGRAM_CREDENTIAL));
        assert_eq!(registered.status_and_code(), OK);
    }
}

#[test]
fn new_users_get_a_set_that_is_writable() {
    let node = Node::start(&[]);
    node.make_read_only(&[1, 2]);
    for username in ["ann", "ben"] {
        assert_eq!(node.post("/api/sign-up", &sign_up_form(username), None).status, 200);
    }
}

#[test]
fn sign_up_is_checked_and_can_be_repeated() {
    let node = Node::start(&[]);
    let [first, repeat] = [(); 2]
        .map(|()| Device::new(&node, &node.post("/api/sign-up", &sign_up_form("Ann"), None)));
    assert_eq!(first.user, repeat.user);
    for (username, field, value, refusal) in [
        ("ANN", "recovery_code", json!(NEW_RECOVERY_CODE), (409, codes::USERNAME_TAKEN)),
        ("Ann", "password", json!(NEW_PASSWORD), (409, codes::USERNAME_TAKEN)),
        ("ann", "name", json!("Eve"), (409, codes::USERNAME_TAKEN)),
        ("eve", "username", json!("e v e"), (400, codes::USERNAME_INVALID)),
        ("eve", "password", json!("short"), (400, codes::ACCOUNT_PASSWORD_WEAK)),
        ("eve", "recovery_code", json!("0123"), RECOVERY_CODE_WRONG),
        ("eve", "name", json!(""), (400, codes::BAD_NAME)),
        ("eve", "fund_fen", json!(1), (403, codes::FUNDING_CLOSED)),
    ] {
        let mut form = sign_up_form(username);
        form[field] = value;
        assert_eq!(node.post("/api/sign-up", &form, None).status_and_code(), refusal, "{field}");
    }
    assert_eq!(
        sign_in(&node, "eve", PASSWORD).status_and_code(),
        SIGN_IN_FAILED,
        "nothing was created"
    );
    let eve = Device::new(&node, &node.post("/api/sign-up", &sign_up_form("eve"), None));
    assert_eq!(Device { user: first.user, ..eve }.account().status_and_code(), BAD_TOKEN);
}

#[test]
fn sessions_are_listed_and_stay_ended_after_a_restart() {
    let mut node = Node::start(&[]);
    let first = Device::new(&node, &node.post("/api/sign-up", &sign_up_form("ann"), None));
    let sign_in_again = || Device::new(&node, &sign_in(&node, "ann", PASSWORD));
    let [second, third, fourth] = [(); 3].map(|()| sign_in_again());
    let sessions = second.account().body["sessions"].clone();
    let session_at =
        |index: usize| json!([sessions[index]["device"], sessions[index]["is_current"]]);
    assert_eq!((session_at(0), session_at(1)), (json!(["first", false]), json!(["other", true])));

    let mut events = TcpStream::connect(&node.http).expect("the node listens");
    events.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout can be set");
    let head =
        format!("host: localhost\r\nconnection: close\r\nauthorization: Bearer {}", first.token);
    write!(events, "GET /api/events?user={} HTTP/1.1\r\n{head}\r\n\r\n", first.user).expect("sent");
    let mut status = [0; 12];
    events.read_exact(&mut status).expect("a reply in time");
    assert_eq!(&status, b"HTTP/1.1 200");

    assert_eq!(second.post("/api/sign-out", json!({ "session": sessions[0]["session"] })), OK);
    events.read_to_end(&mut Vec::new()).expect("the event stream ends with its session");
    assert_eq!(third.post("/api/sign-out", json!({})), OK);
    let states =
        [&first, &second, &third, &fourth].map(|device| device.account().status_and_code());
    assert_eq!(states, [BAD_TOKEN, OK, BAD_TOKEN, OK]);
    assert_eq!(second.post("/api/sign-out", json!({ "session": "others" })), OK);
    assert_eq!(fourth.account().status_and_code(), BAD_TOKEN);

    let fifth = sign_in_again();
    let change = |password| json!({ "password": password, "new_password": NEW_PASSWORD });
    assert_eq!(second.post("/api/account/password", change("a wrong one")), SIGN_IN_FAILED);
    assert_eq!(second.post("/api/account/password", change(PASSWORD)), OK);
    assert_eq!(sign_in(&node, "ann", PASSWORD).status_and_code(), SIGN_IN_FAILED);

    let tokens = [second, fifth, first].map(|device| (device.user, device.token));
    node.restart(&[]);
    node.wait_until_ready();
    let states =
        tokens.map(|(user, token)| Device { node: &node, user, token }.account().status_and_code());
    assert_eq!(states, [OK, BAD_TOKEN, BAD_TOKEN]);
    assert_eq!(sign_in(&node, "ann", NEW_PASSWORD).status_and_code(), OK);
}

#[test]
fn guesses_lock_known_and_unknown_usernames_alike_and_recovery_ends_the_lock() {
    let node = Node::start(&[]);
    let lost_device = Device::new(&node, &node.post("/api/sign-up", &sign_up_form("ann"), None));
    assert_eq!(lost_device.post("/api/pay-password", json!({ "password": "135790" })), OK);
    for expected in [SIGN_IN_FAILED; 5].into_iter().chain([LOCKED_OUT]) {
        let [known, unknown] = ["ann", "bob"].map(|username| sign_in(&node, username, "a guess"));
        assert_eq!((known.status_and_code(), &known.body), (expected, &unknown.body));
    }
    assert_eq!(sign_in(&node, "ann", PASSWORD).status_and_code(), LOCKED_OUT);
    let replace = json!({ "password": PASSWORD, "new_recovery_code": NEW_RECOVERY_CODE });
    let needs_pay_password = (403, codes::PAY_PASSWORD_NEEDED);
    assert_eq!(lost_device.post("/api/account/recovery-code", replace), needs_pay_password);

    let recover = |username: &str, code: &str, new_code: &str| {
        let form = json!({
            "username": username, "password": NEW_PASSWORD, "recovery_code": code,
            "new_recovery_code": new_code,
        });
        node.post("/api/recover", &form, None)
    };
    let other_code = "e".repeat(32);
    assert_eq!(
        recover("ann", &other_code, NEW_RECOVERY_CODE).status_and_code(),
        RECOVERY_CODE_WRONG
    );
    assert_eq!(
        recover("bob", RECOVERY_CODE, NEW_RECOVERY_CODE).status_and_code(),
        RECOVERY_CODE_WRONG
    );
    let same_code = RECOVERY_CODE.replace('-', "");
    let unchanged = recover("ann", RECOVERY_CODE, &same_code).status_and_code();
    assert_eq!(unchanged, (400, 20_043), "the code must change");
    assert_eq!(recover("ann", RECOVERY_CODE, NEW_RECOVERY_CODE).status_and_code(), OK);
    let new_device = Device::new(&node, &recover("ann", RECOVERY_CODE, NEW_RECOVERY_CODE));
    assert_eq!(
        (&new_device.user, lost_device.account().status_and_code()),
        (&lost_device.user, BAD_TOKEN)
    );
    assert_eq!(
        recover("ann", RECOVERY_CODE, &other_code).status_and_code(),
        RECOVERY_CODE_WRONG,
        "a code works once"
    );
    assert_eq!(
        node.post("/api/sign-up", &sign_up_form("ann"), None).status_and_code(),
        (409, codes::USERNAME_TAKEN)
    );
    assert_eq!(sign_in(&node, "ann", NEW_PASSWORD).status_and_code(), OK);

    let reset = |code| json!({ "recovery_code": code, "new_recovery_code": other_code, "pay_password": "246802" });
    assert_eq!(
        new_device.post("/api/account/pay-password", reset(RECOVERY_CODE)),
        RECOVERY_CODE_WRONG
    );
    assert_eq!(new_device.post("/api/account/pay-password", reset(NEW_RECOVERY_CODE)), OK);
    let replace = json!({
        "password": NEW_PASSWORD, "pay_password": "246802", "new_recovery_code": RECOVERY_CODE,
    });
    assert_eq!(new_device.post("/api/account/recovery-code", replace), OK);
    assert_eq!(
        new_device.post("/api/account/pay-password", reset(NEW_RECOVERY_CODE)),
        RECOVERY_CODE_WRONG
    );
}

#[test]
fn repeat_of_a_recovery_needs_its_password_and_changes_nothing() {
    let node = Node::start(&[]);
    let owner = Device::new(&node, &node.post("/api/sign-up", &sign_up_form("ann"), None));
    let recover = |code: &str, new_code: &str| {
        let form = json!({
            "username": "ann", "password": NEW_PASSWORD, "recovery_code": code,
            "new_recovery_code": new_code,
        });
        node.post("/api/recover", &form, None)
    };
    let false_repeat = recover(&"e".repeat(32), RECOVERY_CODE);
    assert_eq!(false_repeat.status_and_code(), RECOVERY_CODE_WRONG);
    assert_eq!(sign_in(&node, "ann", NEW_PASSWORD).status_and_code(), SIGN_IN_FAILED);
    assert_eq!(owner.account().body["recovered_ms"], 0);

    let [first, repeat] =
        [(); 2].map(|()| Device::new(&node, &recover(RECOVERY_CODE, NEW_RECOVERY_CODE)));
    assert!(first.account().body["recovered_ms"].as_u64() > Some(0));
    let states = [owner, first, repeat].map(|device| device.account().status_and_code());
    assert_eq!(states, [BAD_TOKEN, OK, OK]);
}

#[test]
fn reset_of_the_payment_password_uses_up_the_code_and_tells_the_owner() {
    let node = Node::start(&[]);
    let owner = Device::new(&node, &node.post("/api/sign-up", &sign_up_form("ann"), None));
    assert_eq!(owner.post("/api/pay-password", json!({ "password": "135790" })), OK);
    let reset = |code: &str, new_code: &str, pay_password: &str| {
        let form = json!({ "recovery_code": code, "new_recovery_code": new_code, "pay_password": pay_password });
        owner.post("/api/account/pay-password", form)
    };
    let third_code = &"e".repeat(32);
    assert_eq!(reset(RECOVERY_CODE, "", "246802"), RECOVERY_CODE_WRONG);
    assert_eq!(reset(RECOVERY_CODE, RECOVERY_CODE, "246802"), (400, 20_043));
    assert_eq!(reset(RECOVERY_CODE, NEW_RECOVERY_CODE, "1"), (400, codes::PAY_PASSWORD_WEAK));
    assert_eq!(reset(third_code, RECOVERY_CODE, "246802"), RECOVERY_CODE_WRONG, "a false repeat");
    assert_eq!(owner.account().body["recovered_ms"], 0);

    assert_eq!([(); 2].map(|()| reset(RECOVERY_CODE, NEW_RECOVERY_CODE, "246802")), [OK; 2]);
    assert!(owner.account().body["recovered_ms"].as_u64() > Some(0));
    for new_code in [NEW_RECOVERY_CODE, third_code] {
        assert_eq!(reset(RECOVERY_CODE, new_code, "135790"), RECOVERY_CODE_WRONG);
    }
    let form = json!({
        "username": "ann", "password": NEW_PASSWORD, "recovery_code": RECOVERY_CODE,
        "new_recovery_code": third_code,
    });
    assert_eq!(node.post("/api/recover", &form, None).status_and_code(), RECOVERY_CODE_WRONG);
    let change = json!({ "current_password": "246802", "password": "135790" });
    assert_eq!(owner.post("/api/pay-password", change), OK);
    assert_eq!(reset(NEW_RECOVERY_CODE, third_code, "246802"), OK);
}

#[tokio::test]
async fn reset_that_has_used_up_the_code_is_not_reported_as_refused() {
    let node = Node::start(&[]);
    let owner = Device::new(&node, &node.post("/api/sign-up", &sign_up_form("ann"), None));
    // The ledger refuses to store a password for a closed account.
    let close = with_token(PROGRAM_CREDENTIAL, CloseAccountRequest { account: owner.wallet() });
    ledger_client(&node).close_account(close).await.expect("the wallet is empty");

    let form = json!({
        "recovery_code": RECOVERY_CODE, "new_recovery_code": NEW_RECOVERY_CODE,
        "pay_password": "246802",
    });
    assert_eq!(owner.post("/api/account/pay-password", form), (504, 0));
    assert!(owner.account().body["recovered_ms"].as_u64() > Some(0), "the code is used up");
}
