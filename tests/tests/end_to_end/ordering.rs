//! Delivery order by priority, message group and tenant, and deduplication.

use std::time::Duration;

use queue_client::{Client, Message, NewMessage, QueueAttributes, Receive};
use tests::local::LocalCluster;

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
    let build = |body: &str, priority| NewMessage { priority: Some(priority), ..message(body) };
    send(
        client,
        "urgent",
        vec![build("low", 1), message("plain"), build("high", 9), build("high too", 9)],
    )
    .await;
    assert_eq!(bodies(&receive(client, "urgent", 4).await), ["high", "high too", "plain", "low"]);
}

async fn message_group_is_delivered_in_sequence(client: &Client) {
    client.create_queue("ordered", QueueAttributes::default()).await.expect("create the queue");
    let build = |body: &str, group: &str| NewMessage { group: group.to_owned(), ..message(body) };
    send(client, "ordered", vec![build("a1", "a"), build("a2", "a"), build("b1", "b")]).await;
    let first = receive(client, "ordered", 10).await;
    assert_eq!(bodies(&first).len(), 2, "expected one message of each group");
    assert!(bodies(&first).contains(&"a1".to_owned()) && bodies(&first).contains(&"b1".to_owned()));
    let options = Receive { max_messages: 10, wait: Duration::ZERO, ..Receive::default() };
    let none = client.receive("ordered", options).await.expect("receive");
    assert!(none.is_empty(), "a2 must wait for a1: {:?}", bodies(&none));
    let a1 =
        first.iter().find(|message| &message.body[..] == b"a1").expect("a1 was received").receipt;
    client.ack("ordered", &[a1]).await.expect("ack");
    assert_eq!(bodies(&receive(client, "ordered", 10).await), ["a2"]);
}

async fn tenants_take_turns(client: &Client) {
    client.create_queue("shared", QueueAttributes::default()).await.expect("create the queue");
    let build =
        |body: &str, tenant: &str| NewMessage { tenant: tenant.to_owned(), ..message(body) };
    let busy = (0..100).map(|number| build(&format!("busy {number}"), "busy")).collect();
    send(client, "shared", busy).await;
    send(client, "shared", vec![build("guest", "guest")]).await;
    let first = bodies(&receive(client, "shared", 2).await);
    assert!(
        first.contains(&"guest".to_owned()),
        "a tenant waited behind the backlog of another: {first:?}"
    );
}

async fn duplicate_ids_are_stored_once(client: &Client) {
    let attributes = QueueAttributes { dedup_window_s: Some(3600), ..QueueAttributes::default() };
    client.create_queue("once", attributes).await.expect("create the queue");
    let build = |body: &str, id: &str| NewMessage { dedup_id: id.to_owned(), ..message(body) };
    let first = send(client, "once", vec![build("first", "order-1")]).await;
    let second =
        client.send("once", vec![build("again", "order-1"), build("other", "order-2")]).await;
    let second = second.expect("a duplicate is no error");
    assert_eq!((second.ids.first(), &second.duplicates[..]), (first.first(), &[0_u32][..]));
    assert_eq!(bodies(&receive(client, "once", 10).await), ["first", "other"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn priorities_groups_tenants_and_deduplication_decide_the_order() {
    let cluster = LocalCluster::start(false);
    let client = cluster.client().await;
    higher_priority_is_delivered_first(&client).await;
    message_group_is_delivered_in_sequence(&client).await;
    tenants_take_turns(&client).await;
    duplicate_ids_are_stored_once(&client).await;
}
