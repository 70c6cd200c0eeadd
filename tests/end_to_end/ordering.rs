//! Delivery order by priority, message group and tenant, and deduplication.
//!
//! The messages of one message group are delivered in order, one at a time. A tenant is a label on
//! a message, and the queue alternates between tenants so that none waits behind the backlog of
//! another.

use std::time::Duration;

use tercet_client::{Client, Message, NewMessage, QueueAttributes, Receive};
use tercet_tests::local::LocalCluster;

use crate::fixtures::{bodies, message};

async fn receive(client: &Client, queue: &str, max_messages: usize) -> Vec<Message> {
    let options = Receive { max_messages, wait: Duration::from_secs(5), ..Receive::default() };
    client.receive(queue, options).await.expect("receive")
}

async fn send(client: &Client, queue: &str, messages: Vec<NewMessage>) -> Vec<u64> {
    client.send(queue, messages).await.expect("send").ids
}

async fn higher_priority_is_delivered_first(client: &Client) {
    client.create_queue("urgent", QueueAttributes::default()).await.expect("create the queue");
    let with_priority =
        |body: &str, priority| NewMessage { priority: Some(priority), ..message(body) };
    send(
        client,
        "urgent",
        vec![
            with_priority("low", 1),
            message("plain"),
            with_priority("high", 9),
            with_priority("high too", 9),
        ],
    )
    .await;
    assert_eq!(bodies(&receive(client, "urgent", 4).await), ["high", "high too", "plain", "low"]);
}

async fn message_group_is_delivered_in_sequence(client: &Client) {
    client.create_queue("ordered", QueueAttributes::default()).await.expect("create the queue");
    let in_group =
        |body: &str, group: &str| NewMessage { group: group.to_owned(), ..message(body) };
    send(client, "ordered", vec![in_group("a1", "a"), in_group("a2", "a"), in_group("b1", "b")])
        .await;
    let received = receive(client, "ordered", 10).await;
    assert_eq!(bodies(&received).len(), 2, "expected one message of each group");
    assert!(
        bodies(&received).contains(&"a1".to_owned())
            && bodies(&received).contains(&"b1".to_owned())
    );
    let options = Receive { max_messages: 10, wait: Duration::ZERO, ..Receive::default() };
    let blocked = client.receive("ordered", options).await.expect("receive");
    assert!(blocked.is_empty(), "a2 must wait for a1: {:?}", bodies(&blocked));
    let a1_receipt = &received
        .iter()
        .find(|message| &message.body[..] == b"a1")
        .expect("a1 was received")
        .receipt;
    client.ack("ordered", &[a1_receipt]).await.expect("ack");
    assert_eq!(bodies(&receive(client, "ordered", 10).await), ["a2"]);
}

async fn tenants_take_turns(client: &Client) {
    client.create_queue("shared", QueueAttributes::default()).await.expect("create the queue");
    let of_tenant =
        |body: &str, tenant: &str| NewMessage { tenant: tenant.to_owned(), ..message(body) };
    let busy = (0..100).map(|number| of_tenant(&format!("busy {number}"), "busy")).collect();
    send(client, "shared", busy).await;
    send(client, "shared", vec![of_tenant("guest", "guest")]).await;
    let received = bodies(&receive(client, "shared", 2).await);
    assert!(
        received.contains(&"guest".to_owned()),
        "a tenant waited behind the backlog of another: {received:?}"
    );
}

async fn duplicate_ids_are_stored_once(client: &Client) {
    let attributes = QueueAttributes { dedup_window_s: Some(3600), ..QueueAttributes::default() };
    client.create_queue("once", attributes).await.expect("create the queue");
    let with_dedup_id =
        |body: &str, id: &str| NewMessage { dedup_id: id.to_owned(), ..message(body) };
    let first_ids = send(client, "once", vec![with_dedup_id("first", "order-1")]).await;
    let second_reply = client
        .send("once", vec![with_dedup_id("again", "order-1"), with_dedup_id("other", "order-2")])
        .await;
    let second_reply = second_reply.expect("a duplicate is no error");
    assert_eq!(
        (second_reply.ids.first(), &second_reply.duplicates[..]),
        (first_ids.first(), &[0_u32][..])
    );
    assert_eq!(bodies(&receive(client, "once", 10).await), ["first", "other"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn priorities_groups_tenants_and_deduplication_decide_the_order() {
    let cluster = LocalCluster::start();
    let client = cluster.client().await;
    higher_priority_is_delivered_first(&client).await;
    message_group_is_delivered_in_sequence(&client).await;
    tenants_take_turns(&client).await;
    duplicate_ids_are_stored_once(&client).await;
}
