//! `tercet-bench fan-out`: what it costs a node to tell its phones of a packet.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::value_parser;
use futures::future::{join_all, try_join_all};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use redpacket_client::phone::{Event, EventStream, PhoneClient};
use redpacket_demo::sets::phone_client;
use redpacket_demo::users::{Crowd, SimulatedPage, SimulatedUsers, UserSettings};
use tercet_cli::cluster_dir::ClusterDir;
use tercet_cli::error::Error;
use tercet_cli::local::LocalClusterOptions;
use tercet_cli::output;
use tercet_load::process::ProcessUsage;
use tokio::time::{Instant, timeout};

use crate::goal::Goal;
use crate::limits::raise_open_file_limit;
use crate::temporary_cluster::TemporaryCluster;

/// The largest chat.
const PHONES_PER_CHAT: usize = 500;
const CONCURRENT_CONNECTS: usize = 64;
const ROUNDS: usize = 10;
const ROUND_TIMEOUT: Duration = Duration::from_secs(60);

/// The goals: for each phone, and from the sends until the last phone knows.
const MAX_BYTES: f64 = 1000.0;
const MAX_CPU_US: f64 = 100.0;
const MAX_ROUND_MS: f64 = 1000.0;

/// Connect many phones to one node, and send a packet to each of their chats at once, ten times.
///
/// Exits with 0 only if that costs 1 KB and 100 µs for each phone, and all know within a second.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Example: tercet-bench fan-out --phones 2000")]
pub(crate) struct FanOut {
    /// The phones, in chats of up to 500.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u16).range(1..=20_000))]
    phones: u16,
    /// Directory in which the cluster is made [default: $TMPDIR or /var/tmp].
    #[arg(long)]
    dir: Option<PathBuf>,
}

impl FanOut {
    /// Prints the goals. Returns whether all are met.
    pub(crate) async fn run(self) -> Result<bool, Error> {
        raise_open_file_limit();
        let options = LocalClusterOptions { app: true, ..LocalClusterOptions::default() };
        let cluster = TemporaryCluster { parent: self.dir.clone(), options, volume_mib: None };
        let goals = cluster.run(async |directory| self.measure(directory).await, |_| true).await?;

        goals.iter().for_each(|goal| output::out(&goal.text()));
        Ok(goals.iter().all(|goal| goal.is_met))
    }

    async fn measure(&self, directory: &ClusterDir) -> Result<Vec<Goal>, Error> {
        let cluster = directory.cluster()?;
        let chats = usize::from(self.phones).div_ceil(PHONES_PER_CHAT);
        let settings = UserSettings {
            chats,
            users_per_chat: usize::from(self.phones).div_ceil(chats),
            has_account_passwords: false,
            has_pay_passwords: false,
            is_routed: false,
            seed: rand::random(),
        };
        output::note(&format!("Registering {} users in {chats} chats", self.phones));
        let crowd = Crowd::new(&SimulatedUsers::sign_up(&cluster, settings).await?, None);
        let senders: Vec<_> = crowd.pages().iter().step_by(settings.users_per_chat).collect();

        let client = phone_client(&cluster)?.starting_at(0).without_retries();
        let node = cluster.app[0].pid;
        let idle = usage_of(node)?;
        let connects = stream::iter(crowd.pages()).map(|page| connect(&client, page));
        let mut streams: Vec<_> =
            connects.buffer_unordered(CONCURRENT_CONNECTS).try_collect().await?;

        let before = usage_of(node)?;
        let bytes_before = bytes_read(&streams);
        let memory_kib = before.resident_mib().saturating_sub(idle.resident_mib()) * 1024;
        output::note(&format!(
            "A stream takes {} KiB of the node's memory",
            memory_kib / streams.len() as u64
        ));

        let mut slowest = Duration::ZERO;
        for _ in 0..ROUNDS {
            slowest = slowest.max(tell_all(&senders, &mut streams).await?);
        }

        let told = (ROUNDS * streams.len()) as f64;
        let cpu_us = (usage_of(node)?.cpu_ms() - before.cpu_ms()) as f64 * 1000.0;
        let bytes = (bytes_read(&streams) - bytes_before) as f64;
        Ok(vec![
            Goal::at_most("size for each phone", bytes / told, MAX_BYTES, "bytes"),
            Goal::at_most("the node's CPU for each phone", cpu_us / told, MAX_CPU_US, "µs"),
            Goal::at_most(
                "until the last phone knows",
                slowest.as_secs_f64() * 1000.0,
                MAX_ROUND_MS,
                "ms",
            ),
        ])
    }
}

/// Opens a stream, and reads its first event.
async fn connect(client: &PhoneClient, page: &SimulatedPage) -> Result<EventStream, Error> {
    let stream = client.events(page.session(), Some(page.chat())).await;
    let mut stream = stream.map_err(Error::call("open an event stream"))?;
    stream.next().await;
    Ok(stream)
}

/// Lets each sender send a packet. Returns the time until each stream has told of one.
async fn tell_all(
    senders: &[&Arc<SimulatedPage>],
    streams: &mut [EventStream],
) -> Result<Duration, Error> {
    let began = Instant::now();
    let sends =
        try_join_all(senders.iter().map(|page| async { page.send(&page.new_packet(1)).await }));
    let (sent, told) =
        tokio::join!(sends, timeout(ROUND_TIMEOUT, join_all(streams.iter_mut().map(has_packet))));

    sent.map_err(Error::call("send a packet"))?;
    if told.is_ok_and(|told| !told.contains(&false)) {
        Ok(began.elapsed())
    } else {
        Err(Error::Other("a phone has not learnt of the packet in its chat".to_owned()))
    }
}

/// Waits for a packet. Returns false if the stream ends first.
async fn has_packet(stream: &mut EventStream) -> bool {
    while let Some(event) = stream.next().await {
        if matches!(event, Event::Packet(_)) {
            return true;
        }
    }
    false
}

fn bytes_read(streams: &[EventStream]) -> usize {
    streams.iter().map(EventStream::bytes_read).sum()
}

fn usage_of(pid: u32) -> Result<ProcessUsage, Error> {
    ProcessUsage::of(&[pid])
        .ok_or_else(|| Error::Other("the node of the phones has stopped".to_owned()))
}
