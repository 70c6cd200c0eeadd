//! Sends each line of its input to a queue, and prints the id of the message: `producer QUEUE`

use std::error::Error;

use tercet_client::NewMessage;
use tokio::io::{AsyncBufReadExt as _, BufReader, stdin};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let queue = std::env::args().nth(1).ok_or("usage: producer QUEUE")?;
    let client = tercet_examples::connect()?;

    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        if line.is_empty() {
            continue;
        }

        let message = NewMessage { body: line.into(), ..NewMessage::default() };
        let sent = client.send(&queue, vec![message]).await?;
        println!("{}", sent.message_ids[0]);
    }
    Ok(())
}
