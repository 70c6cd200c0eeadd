//! Invitations, leaving and removal, and the packets that a member sees.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use crate::codes;
use crate::grpc_helpers::OTHER_SET;
use crate::http_api::{HttpResponse, hex_id};
use crate::node::{Node, WAIT_TIMEOUT};
use crate::phone::packet_of;

const CHAT: u128 = 9;
const OK: (u16, u16) = (200, 0);
const INVALID: (u16, u16) = (403, codes::INVITATION_INVALID);
const NOT_MEMBER: (u16, u16) = (403, codes::NOT_MEMBER);
const NOT_OWNER: (u16, u16) = (403, codes::NOT_OWNER);
const NOT_RECIPIENT: (u16, u16) = (403, codes::NOT_RECIPIENT);

fn start() -> Node {
    let node = Node::start(&["--open-registration"]);
    for user in 1..=3 {
        node.register(user, 10_000);
    }
    node
}

fn post(node: &Node, path: &str, user: u128, mut body: Value) -> HttpResponse {
    (body["user"], body["chat"]) = (json!(hex_id(user)), json!(hex_id(CHAT)));
    node.post(path, &body, None)
}

fn get(node: &Node, path: &str, user: u128, query: &str) -> HttpResponse {
    node.get(&format!("{path}?user={}&chat={}&{query}", hex_id(user), hex_id(CHAT)), None)
}

fn invitation_in(response: &HttpResponse) -> String {
    response.body["invitation"].as_str().unwrap_or_else(|| panic!("{response:?}")).to_owned()
}

fn join(node: &Node, user: u128, invitation: &str) -> (u16, u16) {
    post(node, "/api/join", user, json!({ "invitation": invitation })).status_and_code()
}

/// Creates chat 9 of user 1 with further members. Returns its invitation.
pub(crate) fn create_chat(node: &Node, members: &[u128]) -> String {
    let invitation = invitation_in(&post(node, "/api/chats", 1, json!({ "name": "chat" })));
    for member in members {
        assert_eq!(join(node, *member, &invitation), OK);
    }
    invitation
}

/// Sends a packet with the order id `number << 8`.
fn send(node: &Node, user: u128, number: u128) -> (u16, u16) {
    let packet =
        json!({ "order": hex_id(number << 8), "kind": "lucky", "total_fen": 100, "shares": 3 });
    post(node, "/api/send", user, packet).status_and_code()
}

/// The results of looking at a packet of user 1, grabbing it and opening it.
fn take(node: &Node, user: u128, number: u128) -> [(u16, u16); 3] {
    take_packet(node, user, packet_of(1, number << 8))
}

fn take_packet(node: &Node, user: u128, packet: u128) -> [(u16, u16); 3] {
    let packet = hex_id(packet);
    let shown = get(node, "/api/packet", user, &format!("packet={packet}"));
    let call = |path| post(node, path, user, json!({ "packet": packet }));
    [shown, call("/api/grab"), call("/api/open")].map(|response| response.status_and_code())
}

/// The data in the event stream of a phone that shows the chat.
pub(crate) fn states(node: &Node, user: u128) -> impl Iterator<Item = Value> + use<> {
    let mut stream = TcpStream::connect(&node.http).expect("the node listens");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout can be set");
    let path = format!("/api/events?user={}&chat={}", hex_id(user), hex_id(CHAT));
    write!(stream, "GET {path} HTTP/1.0\r\nhost: localhost\r\n\r\n").expect("sent");
    // Keep-alive comments count as lines too, so the wait ends.
    let lines = BufReader::new(stream).lines().map_while(Result::ok).take(64);
    lines.filter_map(|line| serde_json::from_str(line.strip_prefix("data: ")?).ok())
}

#[test]
fn only_the_current_invitation_admits_a_user() {
    let node = start();
    let first = create_chat(&node, &[2]);
    assert_eq!(join(&node, 3, ""), (400, codes::BAD_ID));
    assert_eq!(join(&node, 3, &hex_id(CHAT)), INVALID);
    assert_eq!(get(&node, "/api/chat", 3, "").status_and_code(), NOT_MEMBER);
    let preview = |code: &str| get(&node, "/api/chat", 3, &format!("invitation={code}"));
    assert_eq!(preview(&first).body["name"], "chat");

    assert_eq!(post(&node, "/api/invitation", 2, json!({})).status_and_code(), NOT_OWNER);
    let second = invitation_in(&post(&node, "/api/invitation", 1, json!({})));
    assert_eq!([preview(&first).status_and_code(), join(&node, 3, &first)], [INVALID; 2]);
    assert_eq!(join(&node, 2, &first), OK, "a member's repeat");
    assert_eq!(join(&node, 3, &second), OK);
}

#[test]
fn a_member_sees_and_opens_only_packets_sent_after_joining() {
    let node = start();
    let invitation = create_chat(&node, &[]);
    // So many that each packet shard has some.
    let (earlier, later) = (1..=6, 7..=12);
    earlier.clone().for_each(|number| assert_eq!(send(&node, 1, number), OK));
    assert_eq!(join(&node, 2, &invitation), OK);
    let state = states(&node, 2).next().expect("the first state");
    assert_eq!(
        (&state["chats"][0]["newest"], &state["timeline"]["items"]),
        (&json!(null), &json!([]))
    );
    later.clone().for_each(|number| assert_eq!(send(&node, 1, number), OK));

    earlier.for_each(|number| assert_eq!(take(&node, 2, number), [NOT_RECIPIENT; 3]));
    later.for_each(|number| assert_eq!(take(&node, 2, number), [OK; 3]));
    let page = |user, limit| {
        let page = get(&node, "/api/timeline", user, &format!("limit={limit}")).body;
        (page["items"].as_array().map(Vec::len), page["next"] != "")
    };
    assert_eq!(
        [page(1, 8), page(2, 8), page(2, 4)],
        [(Some(8), true), (Some(6), false), (Some(4), true)]
    );
}

#[test]
fn a_removed_member_loses_the_chat_and_keeps_the_own_packets() {
    let node = start();
    let invitation = create_chat(&node, &[2, 3]);
    assert_eq!([send(&node, 1, 1), send(&node, 1, 2), send(&node, 2, 3)], [OK; 3]);
    assert_eq!(take(&node, 2, 1), [OK; 3]);
    let mut states = states(&node, 2);
    assert_eq!(states.next().expect("the first state")["chats"][0]["members"], 3);

    let remove = |owner| post(&node, "/api/members/remove", owner, json!({ "member": hex_id(2) }));
    assert_eq!(remove(3).status_and_code(), NOT_OWNER);
    assert_eq!(remove(1).body["members"], 2);
    let state = states.find(|state| state["chats"] == json!([])).expect("the chat disappears");
    assert_eq!(state["timeline"]["items"], json!([]));
    assert_eq!(join(&node, 2, &invitation), INVALID);
    assert_eq!(take(&node, 2, 2), [NOT_RECIPIENT; 3]);
    for path in ["/api/chat", "/api/timeline", "/api/members"] {
        assert_eq!(get(&node, path, 2, "").status_and_code(), NOT_MEMBER, "{path}");
    }
    assert_eq!(send(&node, 2, 4), NOT_MEMBER);
    assert_eq!(send(&node, 2, 3), OK, "a paid order is not refused");
    assert_eq!([take(&node, 2, 1), take_packet(&node, 3, packet_of(2, 3 << 8))], [[OK; 3]; 2]);
}

#[test]
fn the_removal_of_a_member_of_another_set_succeeds_only_once_that_set_knows_it() {
    let (node, member) = (start(), OTHER_SET + 4);
    node.register(member, 0);
    create_chat(&node, &[member]);
    assert_eq!([send(&node, 1, 1), send(&node, 1, 2)], [OK; 2]);
    assert_eq!(take(&node, member, 1), [OK; 3]);
    let remove = |node: &Node| {
        post(node, "/api/members/remove", 1, json!({ "member": hex_id(member) })).status
    };
    node.make_read_only(&[4]);
    assert_eq!(remove(&node), 504);
    node.unlock();
    node.wait_until("the removal succeeds", || remove(&node) == 200);
    assert_eq!(take(&node, member, 2), [NOT_RECIPIENT; 3]);
}

#[test]
fn a_member_succeeds_the_owner_and_the_last_one_deletes_the_chat() {
    let node = start();
    let invitation = create_chat(&node, &[3, 2]);
    let leave = |user| assert_eq!(post(&node, "/api/leave", user, json!({})).status_and_code(), OK);
    leave(1);
    assert_eq!(get(&node, "/api/chat", 2, "").body["owner"], hex_id(3));
    for user in [1, 2, 3, 3] {
        leave(user);
    }
    assert_eq!(join(&node, 1, &invitation), (404, codes::CHAT_UNKNOWN));
}

#[test]
fn a_late_copy_of_a_request_undoes_no_later_change() {
    let node = start();
    let change = |path, user, id: u128, mut body: Value| {
        body["id"] = json!(hex_id(id));
        post(&node, path, user, body)
    };
    let is_member = |user| get(&node, "/api/chat", user, "").status_and_code() == OK;

    let create = || change("/api/chats", 1, 1, json!({ "name": "chat" }));
    let invitation = invitation_in(&create());
    let join = |id| change("/api/join", 2, id, json!({ "invitation": invitation }));
    let leave = |user, id| change("/api/leave", user, id, json!({})).status_and_code();

    // An id that is used for two different changes makes neither a repeat.
    assert_eq!([join(2).status_and_code(), leave(2, 2)], [OK; 2]);
    assert_eq!(join(2).status_and_code(), NOT_MEMBER);
    assert!(!is_member(2));

    assert_eq!([join(3).status_and_code(), leave(2, 2)], [OK; 2]);
    assert!(is_member(2));

    let replace = || invitation_in(&change("/api/invitation", 1, 4, json!({})));
    assert_eq!(replace(), replace());

    assert_eq!([leave(2, 5), leave(1, 6)], [OK; 2]);
    assert_eq!(create().status_and_code(), NOT_MEMBER);
    assert!(!is_member(1));
}
