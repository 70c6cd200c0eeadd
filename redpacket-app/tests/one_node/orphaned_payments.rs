//! Orphaned payments: the outbox record is lost, so the packet is never created.

use proto::admin::v1::AuditRequest;
use proto::admin::v1::admin_client::AdminClient;
use serde_json::json;
use tonic::transport::Endpoint;

use crate::http_api::id;
use crate::metrics;
use crate::node::Node;

/// Payments without a packet are refunded after a second.
const FLAGS: [&str; 3] = ["--open-registration", "--orphaned-after-ms", "1000"];
const PACKET_GROUPS: [u32; 2] = [101, 102];
/// The lowest byte of an order's id does not belong to its packet's id.
const ORDER: u128 = 0x507;
/// Refusal of a packet group: the id is used with other contents.
const TAKEN: u64 = 3;

fn balance(node: &Node) -> Option<i64> {
    node.get(&format!("/api/balance?user={}", id(1)), None).body["balance_fen"].as_i64()
}

#[tokio::test]
async fn payment_without_a_packet_is_refunded_once() {
    let mut node = Node::start(&FLAGS);
    node.register(1, 1_000);
    node.register(2, 0);
    // The packet groups are read-only, as after a recovery, and no queue delivers the record.
    let marks = PACKET_GROUPS.map(|group| node.data.path().join(format!("READONLY-{group}")));
    marks.iter().for_each(|mark| std::fs::write(mark, "").expect("the mark is set"));
    node.restart(&FLAGS);
    node.until_ready();
    let packet = json!({
        "user": id(1), "order": id(ORDER), "kind": "direct", "recipients": [id(2)], "total_fen": 300, "shares": 1,
    });
    let sent = node.post("/api/send", &packet, None);
    assert_eq!((sent.status, sent.body["is_sent"].as_bool()), (200, Some(false)), "{sent:?}");
    assert_eq!(balance(&node), Some(700));
    node.until("the failed refund is reported", || {
        let page = metrics::page(&node);
        page.lines().any(|line| {
            line.starts_with("tercet_app_ledger_orphaned_payments{") && line.ends_with(" 1")
        })
    });

    marks.iter().for_each(|mark| std::fs::remove_file(mark).expect("the mark is taken away"));
    node.restart(&FLAGS);
    node.until_ready();
    node.until("the money is back", || balance(&node) == Some(1_000));
    let order = node.get(&format!("/api/order?user={}&order={}", id(1), id(ORDER)), None);
    assert_eq!(
        (&order.body["state"], &order.body["refunded_fen"]),
        (&json!("refunded"), &json!(300)),
        "{order:?}"
    );
    let listed = node.get(&format!("/api/sent?user={}", id(1)), None).body["packets"].clone();
    assert_eq!(
        (&listed[0]["order"], &listed[0]["left_fen"]),
        (&json!(id(ORDER)), &json!(0)),
        "{listed}"
    );
    assert_eq!(node.post("/api/send", &packet, None).refusal().1, TAKEN, "it is not made any more");
    assert_eq!(balance(&node), Some(1_000));
    let channel =
        Endpoint::try_from(format!("http://{}", node.grpc)).expect("an address").connect().await;
    let audit = AdminClient::new(channel.expect("the node answers")).audit(AuditRequest {}).await;
    let audit = audit.expect("audited").into_inner();
    assert!(audit.ok, "{:?}", audit.items);
}
