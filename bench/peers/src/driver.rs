//! The best clients of Kafka and RocketMQ are written in Java. They run in a process of their own,
//! the driver (`../java`), so that these systems get the same load and the same accounting as all
//! others.
//!
//! The first byte of a connection says what it is for:
//!
//! ```text
//!       to the driver                              from the driver
//!  C    (creates the queue)                        the leader's port u16
//!  L                                               the leader's port u16
//!  S    call u64, count u32, each length u32       call u64, outcome
//!       and body; repeated
//!  R    any byte, to stop                          count u32, each body's header, the outcome of their ack; repeated
//! ```
//! An outcome is the length (u16) and the text of an error, which is empty after a success. After
//! any other error, the driver logs it and closes the connection.

use std::collections::HashMap;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tercet_load::queue::{DeliveryRecorder, HEADER_BYTES, QueueClient};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader, BufWriter,
};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use crate::processes::READY_TIMEOUT;

const CREATE: u8 = b'C';
const LEADER: u8 = b'L';
const SEND: u8 = b'S';
const RECEIVE: u8 = b'R';
const BUFFER_BYTES: usize = 64 * 1024;
const CREATE_PAUSE: Duration = Duration::from_secs(1);

type Outcome = Result<(), String>;
/// The sends that wait for their outcome, by the numbers of their calls.
type Unconfirmed = Mutex<HashMap<u64, oneshot::Sender<Outcome>>>;

struct SendCall {
    bodies: Vec<Bytes>,
    outcome: oneshot::Sender<Outcome>,
}

/// A JVM with the jars and classes of a folder. Its heap is that of Kafka's own start script.
pub(crate) fn java(jars: &Path) -> Command {
    let mut command = Command::new("java");
    command.args(["-Xmx1g", "-Djava.net.preferIPv4Stack=true", "-cp"]);
    command.arg(format!("{0}:{0}/*", jars.display()));
    command
}

/// A driver that listens at this port of loopback.
#[derive(Clone, Copy)]
pub(crate) struct Driver {
    pub(crate) port: u16,
}

impl Driver {
    /// Retries until the servers are ready.
    pub(crate) async fn create_queue(self) -> Outcome {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            match self.ask(CREATE).await {
                Ok(_) => return Ok(()),
                Err(error) if Instant::now() > deadline => return Err(describe(&error)),
                Err(_) => sleep(CREATE_PAUSE).await,
            }
        }
    }

    /// The index of the leader among `addresses`.
    pub(crate) async fn leader(self, addresses: &[String]) -> Option<usize> {
        let leader = format!("127.0.0.1:{}", self.ask(LEADER).await.ok()?);
        addresses.iter().position(|address| *address == leader)
    }

    /// A client, which any number of senders and consumers can share.
    pub(crate) fn client(self) -> DriverClient {
        let (sends, calls) = mpsc::unbounded_channel();
        tokio::spawn(self.relay_sends(calls));
        DriverClient { driver: self, sends }
    }

    async fn connect(self, purpose: u8) -> io::Result<TcpStream> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).await?;
        stream.set_nodelay(true)?;
        stream.write_u8(purpose).await?;
        Ok(stream)
    }

    async fn ask(self, purpose: u8) -> io::Result<u16> {
        self.connect(purpose).await?.read_u16().await
    }

    async fn relay_sends(self, calls: mpsc::UnboundedReceiver<SendCall>) -> io::Result<()> {
        let (reader, writer) = self.connect(SEND).await?.into_split();
        let unconfirmed = Unconfirmed::default();
        tokio::select! {
            end = write_sends(writer, calls, &unconfirmed) => end,
            end = read_confirmations(reader, &unconfirmed) => end,
        }
    }

    async fn consume(self, deliveries: &DeliveryRecorder) -> io::Result<()> {
        let mut stream = BufReader::with_capacity(BUFFER_BYTES, self.connect(RECEIVE).await?);
        while !deliveries.is_stopped() {
            record_receive(&mut stream, deliveries).await?;
        }

        // The driver is in its next receive already.
        stream.write_u8(0).await?;
        while !stream.fill_buf().await?.is_empty() {
            record_receive(&mut stream, deliveries).await?;
        }
        Ok(())
    }
}

async fn write_sends(
    writer: OwnedWriteHalf,
    mut calls: mpsc::UnboundedReceiver<SendCall>,
    unconfirmed: &Unconfirmed,
) -> io::Result<()> {
    let mut writer = BufWriter::with_capacity(BUFFER_BYTES, writer);
    let mut number = 0;
    while let Some(SendCall { bodies, outcome }) = calls.recv().await {
        number += 1;
        unconfirmed.lock().expect("not poisoned").insert(number, outcome);

        writer.write_u64(number).await?;
        writer.write_u32(bodies.len().try_into().map_err(io::Error::other)?).await?;
        for body in bodies {
            writer.write_u32(body.len().try_into().map_err(io::Error::other)?).await?;
            writer.write_all(&body).await?;
        }
        if calls.is_empty() {
            writer.flush().await?;
        }
    }
    Ok(())
}

async fn read_confirmations(reader: OwnedReadHalf, unconfirmed: &Unconfirmed) -> io::Result<()> {
    let mut reader = BufReader::new(reader);
    loop {
        let number = reader.read_u64().await?;
        let outcome = read_outcome(&mut reader).await?;
        if let Some(sender) = unconfirmed.lock().expect("not poisoned").remove(&number) {
            // The sender's phase may be over.
            let _ = sender.send(outcome);
        }
    }
}

async fn record_receive(
    stream: &mut BufReader<TcpStream>,
    deliveries: &DeliveryRecorder,
) -> io::Result<()> {
    let mut headers = vec![0; stream.read_u32().await? as usize * HEADER_BYTES];
    stream.read_exact(&mut headers).await?;
    let numbers: Vec<u64> =
        headers.chunks(HEADER_BYTES).map(|header| deliveries.deliver(header, 0)).collect();

    let outcome = read_outcome(stream).await?;
    if !numbers.is_empty() {
        deliveries.acknowledge(&numbers, outcome.is_ok());
    }
    if let Err(error) = outcome {
        deliveries.fail(&error);
    }
    Ok(())
}

async fn read_outcome(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<Outcome> {
    let mut error = vec![0; reader.read_u16().await?.into()];
    reader.read_exact(&mut error).await?;
    Ok(if error.is_empty() { Ok(()) } else { Err(String::from_utf8_lossy(&error).into_owned()) })
}

fn describe(error: &impl std::fmt::Display) -> String {
    format!("the driver has failed ({error}); see driver.log")
}

/// Sends and receives through a driver.
pub(crate) struct DriverClient {
    driver: Driver,
    sends: mpsc::UnboundedSender<SendCall>,
}

impl QueueClient for DriverClient {
    async fn send(&self, bodies: Vec<Bytes>) -> Result<Vec<u64>, String> {
        let (outcome, confirmation) = oneshot::channel();
        self.sends.send(SendCall { bodies, outcome }).map_err(|error| describe(&error))?;
        confirmation.await.map_err(|error| describe(&error))??;
        Ok(Vec::new())
    }

    async fn consume(&self, deliveries: DeliveryRecorder) -> Outcome {
        self.driver.consume(&deliveries).await.map_err(|error| describe(&error))
    }
}
