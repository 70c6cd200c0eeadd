//! Prints the id and the body of each message of a queue: `worker QUEUE`

use std::error::Error;
use std::io::{self, Write as _};

use tercet_client::{Consumer, ConsumerConfig, Delivery};
use tokio::sync::watch;

const CONCURRENCY: usize = 4;

/// Your work goes here. A message can come twice, so doing it again must be harmless.
/// `Ok` acknowledges the message, and `Err` returns it to the queue.
async fn handle(Delivery { message, .. }: Delivery) -> io::Result<()> {
    writeln!(io::stdout(), "{} {}", message.message_id, String::from_utf8_lossy(&message.body))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let queue = std::env::args().nth(1).ok_or("usage: worker QUEUE")?;
    let client = tercet_examples::connect()?;

    // To stop after the messages in progress, send `true`.
    let (_stop, stopped) = watch::channel(false);
    let consumer = Consumer::new(&client, &queue, ConsumerConfig::default());
    consumer.run(handle, CONCURRENCY, stopped).await?;
    Ok(())
}
