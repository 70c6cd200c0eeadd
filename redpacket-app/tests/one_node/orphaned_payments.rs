//! A payment is orphaned if the ledger has debited the sender, but the packet is never created
//! because the record that announces the payment is lost. Such a payment must be refunded.

use std::time::Duration;

use serde_json::{Value, json};
use tonic::transport::Endpoint;

use crate::codes::ALREADY_EXISTS;
use crate::grpc_helpers::assert_audit_passes;
use crate::http_api::hex_id;
use crate::node::Node;

/// Payments without a packet are refunded after a second.
const FLAGS: [&str; 3] = ["--open-registration", "--orphaned-after-ms", "1000"];
const PACKET_SHARDS: [u32; 2] = [2, 4];
const ORDER: u128 = 0x507;

fn balance(node: &Node) -> Option<i64> {
    node.get(&format!("/api/balance?user={}", hex_id(1)), None).body["balance_fen"].as_i64()
}

fn direct_packet() -> Value {
    json!({
        "user": hex_id(1), "order": hex_id(ORDER), "kind": "direct", "recipients": [hex_id(2)],
        "total_fen": 300, "shares": 1,
    })
}

/// A refusal is final, so a phone would never ask for the packet again.
#[test]
fn a_packet_that_is_paid_and_not_yet_created_is_not_refused() {
    let node = Node::start(&["--open-registration"]);
    node.register(1, 1_000);
    node.register(2, 0);
    node.make_read_only(&PACKET_SHARDS);
    let sent = node.post("/api/send", &direct_packet(), None);
    assert_eq!((sent.status, sent.body["is_sent"].as_bool()), (200, Some(false)), "{sent:?}");
    node.unlock();

    let packet = sent.body["packet"].as_str().expect("an id");
    let tap = json!({"user": hex_id(2), "packet": packet});
    for reply in [
        node.post("/api/grab", &tap, None),
        node.post("/api/open", &tap, None),
        node.get(&format!("/api/packet?user={}&packet={packet}", hex_id(2)), None),
    ] {
        assert_eq!(
            (reply.status, &reply.body["outcome"]),
            (503, &json!("not-applied")),
            "{reply:?}"
        );
    }

    // This node has no queue, so only a repeated send creates the packet.
    // An open that comes just before it waits, and is not counted as a fault of the server.
    std::thread::scope(|scope| {
        let open = scope.spawn(|| node.post("/api/open", &tap, None));
        std::thread::sleep(Duration::from_millis(100));
        assert_eq!(node.post("/api/send", &direct_packet(), None).body["is_sent"], true);
        assert_eq!(open.join().expect("it does not panic").status, 200);
    });
}

#[tokio::test]
async fn payment_without_a_packet_is_refunded_once() {
    let node = Node::start(&FLAGS);
    node.register(1, 1_000);
    node.register(2, 0);
    // The creation of the packet fails, and there is no queue that could deliver the record later.
    node.make_read_only(&PACKET_SHARDS);
    let packet = direct_packet();
    let sent = node.post("/api/send", &packet, None);
    assert_eq!((sent.status, sent.body["is_sent"].as_bool()), (200, Some(false)), "{sent:?}");
    assert_eq!(balance(&node), Some(700));
    node.wait_until("the failed refund is reported", || {
        let page = node.get("/metrics", None).text;
        page.lines().any(|line| {
            line.starts_with("tercet_app_ledger_orphaned_payments{") && line.ends_with(" 1")
        })
    });

    node.unlock();
    node.wait_until("the money is back", || balance(&node) == Some(1_000));
    let order = node.get(&format!("/api/order?user={}&order={}", hex_id(1), hex_id(ORDER)), None);
    assert_eq!(
        (&order.body["state"], &order.body["refunded_fen"]),
        (&json!("refunded"), &json!(300)),
        "{order:?}"
    );
    let listed = node.get(&format!("/api/sent?user={}", hex_id(1)), None).body["packets"].clone();
    assert_eq!(
        (&listed[0]["packet"], &listed[0]["left_fen"]),
        (&sent.body["packet"], &json!(0)),
        "{listed}"
    );
    assert_eq!(
        node.post("/api/send", &packet, None).status_and_code().1,
        ALREADY_EXISTS,
        "a refunded packet cannot be created"
    );
    assert_eq!(balance(&node), Some(1_000));
    let channel =
        Endpoint::try_from(format!("http://{}", node.grpc)).expect("an address").connect().await;
    assert_audit_passes(channel.expect("the node answers")).await;
}
