//! Creates a queue, sends messages and consumes them until all are acknowledged.
//!
//! Run it against any cluster: `cargo run --example quick_start -- 127.0.0.1:7100 127.0.0.1:7104
//! 127.0.0.1:7108`

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use tercet_client::{
    Client, ClientConfig, Consumer, ConsumerConfig, Error, NewMessage, QueueAttributes,
};
use tokio::sync::watch;

const QUEUE: &str = "quick-start";
const MESSAGES: usize = 10;
const CONCURRENCY: usize = 4;

#[tokio::main]
async fn main() -> Result<(), Error> {
    let addresses: Vec<String> = std::env::args().skip(1).collect();
    let client = Client::connect(ClientConfig::new(addresses)).await?;

    // The call is refused if the queue exists already, for example from an earlier run.
    match client.create_queue(QUEUE, QueueAttributes::default()).await {
        Ok(_) | Err(Error::Refused { .. }) => {}
        Err(error) => return Err(error),
    }

    // The reply means that a majority of replicas has fsynced the messages.
    let message = |number: usize| NewMessage {
        body: Bytes::from(format!("message {number}")),
        ..NewMessage::default()
    };
    let sent = client.send(QUEUE, (1..=MESSAGES).map(message).collect()).await?;
    eprintln!("sent {} messages: {:?}", sent.ids.len(), sent.durability);

    // The consumer extends leases while handlers run. `Ok` acknowledges a message; `Err` returns it
    // to the queue as failed.
    let (stop, stopped) = watch::channel(false);
    let (processed, stop) = (Arc::new(AtomicUsize::new(0)), Arc::new(stop));
    let handler = move |delivery: tercet_client::Delivery| {
        let (processed, stop) = (Arc::clone(&processed), Arc::clone(&stop));
        async move {
            eprintln!("got {}", String::from_utf8_lossy(&delivery.message.body));
            if processed.fetch_add(1, Ordering::Relaxed) + 1 >= MESSAGES {
                stop.send_replace(true);
            }
            Ok::<(), std::convert::Infallible>(())
        }
    };
    Consumer::new(&client, QUEUE, ConsumerConfig::default())
        .run(handler, CONCURRENCY, stopped)
        .await
}
