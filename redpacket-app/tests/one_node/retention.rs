//! Settled packets are dropped, late requests for them move no money, and the audit continues from
//! its checkpoint after a restart.

use serde_json::{Value, json};
use tonic::transport::Endpoint;

use crate::codes::PACKET_UNKNOWN;
use crate::grpc_helpers::{OTHER_SET, assert_audit_passes};
use crate::http_api::hex_id;
use crate::node::Node;
use crate::phone::packet_of;

const FLAGS: [&str; 3] = ["--open-registration", "--packet-retention-ms", "1000"];

/// The sum of all samples of a metric, if there are any.
fn metric(node: &Node, name: &str) -> Option<u64> {
    let page = node.get("/metrics", None).text;
    let samples = page.lines().filter(|line| line.starts_with(&format!("tercet_app_{name}")));
    samples.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).reduce(|a, b| a + b)
}

fn direct(sender: u128, order: u128, lifetime_ms: u64) -> Value {
    json!({
        "user": hex_id(sender), "order": hex_id(order), "kind": "direct",
        "recipients": [hex_id(2)], "total_fen": 300, "shares": 1, "lifetime_ms": lifetime_ms,
    })
}

#[tokio::test]
async fn dropped_packets_are_never_paid_again() {
    let mut node = Node::start(&FLAGS);
    let stranger = OTHER_SET + 3;
    for user in [1, 2, stranger] {
        node.register(user, 1_000);
    }
    let [opened, expired, live] =
        [direct(1, 0x100, 3_600_000), direct(1, 0x200, 1), direct(1, 0x300, 3_600_000)];
    for packet in [&opened, &expired, &live] {
        assert_eq!(node.post("/api/send", packet, None).status, 200);
    }
    let open = json!({ "user": hex_id(2), "packet": hex_id(packet_of(1, 0x100)) });
    assert_eq!(node.post("/api/open", &open, None).status, 200);
    let get = |node: &Node, path: &str, user| {
        node.get(&format!("/api/{path}user={}", hex_id(user)), None).body
    };
    let years = |node: &Node| [1, 2].map(|user| get(node, "received?", user)["years"].clone());
    let years_before = years(&node);
    node.wait_until("both packets are dropped", || metric(&node, "packets_dropped") == Some(2));

    // A restart empties the cache of results, but keeps the checkpoint.
    node.restart(&FLAGS);
    node.wait_until_ready();
    node.wait_until("an audit has ended", || metric(&node, "audit_rows_read").is_some());
    assert!(node.data.path().join("audit-checkpoint-0").exists());
    assert!(metric(&node, "audit_age_seconds").is_some());
    for packet in [&opened, &expired] {
        let sent = node.post("/api/send", packet, None);
        assert_eq!((sent.status, sent.body["is_sent"].as_bool()), (200, Some(true)), "{sent:?}");
    }
    assert_eq!(node.post("/api/open", &open, None).status_and_code().1, PACKET_UNKNOWN);
    // In another set, the order is a new packet with its own escrow.
    assert_eq!(node.post("/api/send", &direct(stranger, 0x100, 3_600_000), None).status, 200);

    let balances =
        [1, 2, stranger].map(|user| get(&node, "balance?", user)["balance_fen"].as_i64());
    assert_eq!(balances, [400, 1_300, 700].map(Some));
    assert_eq!(years(&node), years_before);
    assert_eq!(get(&node, "sent?", 1)["packets"].as_array().map(Vec::len), Some(1));
    for (order, state) in [(0x100, "sent"), (0x200, "refunded")] {
        assert_eq!(get(&node, &format!("order?order={}&", hex_id(order)), 1)["state"], state);
    }
    let endpoint = Endpoint::try_from(format!("http://{}", node.grpc)).expect("an address");
    let audit = assert_audit_passes(endpoint.connect().await.expect("the node answers")).await;
    assert_eq!((audit.packets, audit.fen_in, audit.fen_out, audit.credits_now), (4, 1_200, 600, 1));
    let open = json!({ "user": hex_id(2), "packet": hex_id(packet_of(stranger, 0x100)) });
    assert_eq!(node.post("/api/open", &open, None).status, 200);
    node.wait_until("the share has arrived", || get(&node, "balance?", 2)["balance_fen"] == 1_600);
    let endpoint = Endpoint::try_from(format!("http://{}", node.grpc)).expect("an address");
    assert_audit_passes(endpoint.connect().await.expect("the node answers")).await;
}
