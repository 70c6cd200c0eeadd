//! Flow control of a consume stream. The consumer grants credits, and each credit allows the server
//! to deliver one message. Messages that a closed stream did not deliver return to the queue.

use std::time::Duration;

use bytes::Bytes;
use tercet_client::{Deliveries, NewMessage, QueueAttributes};
use tercet_tests::local::LocalCluster;
use tercet_wait::Wait;

async fn receive_exactly(deliveries: &mut Deliveries, count: usize) -> Vec<String> {
    let mut receipts = Vec::new();
    while receipts.len() < count {
        let messages =
            deliveries.next().await.expect("read the stream").expect("the stream is open");
        receipts.extend(messages.iter().map(|message| message.receipt.clone()));
    }
    assert_eq!(receipts.len(), count, "more messages than credits");
    receipts
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_delivers_no_more_than_its_credits() {
    let cluster = LocalCluster::start();
    let client = cluster.client().await;
    client.create_queue("stream", QueueAttributes::default()).await.expect("create the queue");
    let messages = (0..50)
        .map(|_| NewMessage { body: Bytes::from_static(b"x"), ..NewMessage::default() })
        .collect();
    client.send("stream", messages).await.expect("send");

    let mut deliveries = client.consume("stream", 10, None).await.expect("open the stream");
    let first_receipts = receive_exactly(&mut deliveries, 10).await;
    let extra_delivery =
        tokio::time::timeout(Duration::from_millis(1_500), deliveries.next()).await;
    assert!(extra_delivery.is_err(), "delivered without a credit: {extra_delivery:?}");
    deliveries.grant(5).await.expect("the stream is open");
    let second_receipts = receive_exactly(&mut deliveries, 5).await;
    let results =
        client.ack("stream", &[first_receipts, second_receipts].concat()).await.expect("ack");
    assert!(
        results.iter().all(|result| result.refusal == 0),
        "an ack of a streamed message failed: {results:?}"
    );

    // A stream with credits waits for messages. A closed stream must not lease new ones.
    deliveries.grant(100).await.expect("the stream is open");
    receive_exactly(&mut deliveries, 35).await;
    drop(deliveries);
    client.purge_queue("stream").await.expect("purge");
    let last = NewMessage { body: Bytes::from_static(b"last"), ..NewMessage::default() };
    client.send("stream", vec![last]).await.expect("send");
    let wait = Wait::up_to(Duration::from_secs(30));
    loop {
        let counters =
            client.get_queue("stream").await.expect("get the queue").counters.expect("counters");
        // The purge has taken the 35 messages without an ack. The last message must be visible.
        if (counters.visible, counters.leased) == (1, 0) {
            break;
        }
        wait.check(format_args!("an undelivered message stays leased: {counters:?}"));
        tokio::task::yield_now().await;
    }
    let refused = client.consume("stream", 10_001, None).await;
    assert!(refused.is_err(), "too many credits were accepted: {refused:?}");
}
