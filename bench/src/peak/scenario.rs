//! `tercet-bench scenario`: simulated phones send more and more requests, beyond the capacity of the
//! app.
//!
//! ```text
//!  requests/s                         ┌──────────┐ peak x rate
//!       rate   ┌──────────────────────┘          └───────────
//!          ramp  steady  fault            peak     recovery: many users request one packet
//! ```
//!
//! The users do not slow down when replies are late: the rate depends on the profile only.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use redpacket_proto::packet::v1::{GetPacketReply, PacketKind};
use serde_json::json;
use tercet_cli::cluster_dir::{ClusterDir, ClusterFile, DirOption};
use tercet_cli::error::Error;
use tercet_cli::interrupt::interruption;
use tercet_cli::output;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::driver::Workload;
use super::phones::{PhoneSettings, Phones};
use super::report::{Phase, Report, ReportSettings, whole};
use super::tally::Tally;
use crate::faults::{FaultResult, LocalFault, inject};
use crate::limits::raise_open_file_limit;
use crate::packet_client::{Id, PacketOffer};
use crate::soak::Goal;
use crate::users::{SimulatedChat, SimulatedUsers, create_chat};

/// The lowest acceptable ratio of opens per second at the peak to those in the steady stage.
const MIN_OVERLOAD_RATIO: f64 = 0.9;

/// The popular packet is a single packet that very many users request (`--hot-requests`). It has
/// the most shares that the API allows, and is sent to a chat of the maximum size.
const POPULAR_SHARES: u32 = 100;
const POPULAR_FEN: i64 = 100_000;
const POPULAR_MEMBERS: usize = 500;
/// Concurrent requests for the popular packet.
const POPULAR_IN_FLIGHT: usize = 1024;

/// Let simulated users send and open red packets at a rate that rises beyond the capacity.
///
/// The users call the HTTP API as phones do. Exits with 0 only if every payment arrived exactly
/// once, and the overload did not reduce the number of packets that are opened per second.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:
  tercet-bench scenario --rate 500 --peak 10
  tercet-bench scenario --mix sends --rate 200 --peak 1 --without-passwords     the cost of a send
  tercet-bench scenario --users 10000 --secs 120 --fault kill-ledger --hot-requests 50000 -o json")]
pub(crate) struct Scenario {
    #[command(flatten)]
    dir: DirOption,
    /// Users.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(100..=1_000_000))]
    users: u32,
    /// Duration. Units: seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(10..=3600))]
    secs: u32,
    /// Requests per second before and after the peak.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Requests per second at the peak, as a multiple of the rate.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    peak: u32,
    /// Fault before the peak: kill-queue, kill-ledger or pause-ledger.
    #[arg(long)]
    fault: Option<LocalFault>,
    /// Requests for a single packet after the peak.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    hot_requests: u32,
    /// Seed of the random choices.
    #[arg(long)]
    seed: Option<u64>,
    #[command(flatten)]
    phones: PhoneSettings,
    #[command(flatten)]
    report: ReportSettings,
}

/// The name of each stage, and the percentage of the duration at which it ends. The constants below
/// are indexes into this array.
const STAGES: [(&str, u32); 5] =
    [("ramp", 10), ("steady", 25), ("fault", 50), ("peak", 85), ("recovery", 100)];
const RAMP: usize = 0;
const STEADY: usize = 1;
const FAULT: usize = 2;
const PEAK: usize = 3;
const RECOVERY: usize = 4;

/// Requests per second over time.
#[derive(Clone, Copy, Debug)]
struct LoadProfile {
    rate: f64,
    peak: f64,
    secs: u32,
}

impl LoadProfile {
    /// The second in which a stage begins.
    fn start(&self, stage: usize) -> u32 {
        stage.checked_sub(1).map_or(0, |before| self.secs * STAGES[before].1 / 100)
    }

    fn delay(&self, stage: usize) -> Duration {
        Duration::from_secs(self.start(stage).into())
    }

    fn phases(&self) -> Vec<Phase> {
        let phase = |stage: usize| {
            let end = self.start(stage + 1);
            let factor = |second: u32| match stage {
                RAMP => f64::from(second + 1) / f64::from(end + 1),
                PEAK => self.peak,
                _ => 1.0,
            };
            let rates = (self.start(stage)..end).map(|second| whole(self.rate * factor(second)));
            Phase { name: STAGES[stage].0.to_owned(), rates: rates.collect() }
        };
        (0..STAGES.len()).map(phase).collect()
    }
}

impl Scenario {
    /// Runs the scenario. A server that was killed runs again when this returns, also after an
    /// error.
    pub(crate) async fn run(self) -> Result<bool, Error> {
        raise_open_file_limit();
        let mut report = Report::new(&self.report, "scenario".to_owned())?;
        let directory = ClusterDir::open(&self.dir)?;
        let cluster = directory.cluster()?;
        let mut rng = StdRng::seed_from_u64(self.seed.unwrap_or_else(rand::random));
        let count = usize::try_from(self.users).unwrap_or(usize::MAX);
        let phones = tokio::select! {
            phones = Box::pin(Phones::start(&cluster, count, self.phones, &mut rng)) => phones?,
            interrupted = interruption() => return Err(interrupted),
        };
        let popular = match self.hot_requests {
            0 => None,
            _ => Some(PopularPacket::create_chat(&phones.users, &mut rng).await?),
        };
        let (stop, stopped) = watch::channel(false);
        let load = async {
            let measure = async {
                let measured = self.measure(&directory, &phones, popular, &mut report).await?;
                Ok((measured, phones.check(&cluster).await?))
            };
            let result = tokio::select! {
                result = Box::pin(measure) => result,
                interrupted = interruption() => Err(interrupted),
            };
            stop.send_replace(true);
            result
        };
        let (result, fault) = tokio::join!(load, self.inject_fault(&directory, &cluster, stopped));
        let fault = self.fault.zip(fault?);
        let ((stages, popular_errors), payments) = result?;

        let kinds = phones.kinds();
        let per_s = |stage: &Tally| stage.per_s(stage.answers[kinds.main]);
        let peak_ratio = per_s(&stages[PEAK]) / per_s(&stages[STEADY]).max(f64::MIN_POSITIVE);
        let ratio = format!("{peak_ratio:.1} times the {}s per second before", kinds.main_name);
        let accounting = format!("{} {}", payments.sent_text(), payments.arrived_text());
        let mut goals = vec![
            Goal::new("peak", peak_ratio >= MIN_OVERLOAD_RATIO, ratio),
            Goal::new("accounting", payments.errors().is_empty(), accounting),
        ];
        goals.extend(popular_errors.iter().map(|error| Goal::new("popular", false, error.clone())));
        let mut summary = payments.json();
        summary["peak_ratio"] = json!(peak_ratio);
        summary["popular_packet_errors"] = json!(popular_errors);
        if let Some((fault, FaultResult { outage, .. })) = fault {
            (summary["fault"], summary["outage_ms"]) =
                (json!(fault.name()), json!(outage.as_millis()));
            report.text(&format!("{}: no write for {} ms", fault.name(), outage.as_millis()));
        }
        report.finish(&goals, summary, None)
    }

    fn profile(&self) -> LoadProfile {
        LoadProfile { rate: self.rate.into(), peak: self.peak.into(), secs: self.secs }
    }

    /// Injects the fault at its stage, unless the scenario has ended. Returns when the cluster
    /// works again.
    async fn inject_fault(
        &self,
        directory: &ClusterDir,
        cluster: &ClusterFile,
        mut stopped: watch::Receiver<bool>,
    ) -> Result<Option<FaultResult>, Error> {
        let Some(fault) = self.fault else { return Ok(None) };
        let delay = self.profile().delay(FAULT);
        if timeout(delay, stopped.wait_for(|is_stopped| *is_stopped)).await.is_ok() {
            return Ok(None);
        }
        output::note(&format!("Fault: {}", fault.name()));
        let result = inject(fault, directory, cluster).await?;
        output::note("The fault is over");
        Ok(Some(result))
    }

    /// Runs and prints the load. Returns the tally of each stage, and the errors of the popular
    /// packet.
    async fn measure(
        &self,
        directory: &ClusterDir,
        phones: &Arc<Phones>,
        popular: Option<PopularPacket>,
        report: &mut Report,
    ) -> Result<(Vec<Tally>, Vec<String>), Error> {
        let (phases, workload) = (self.profile().phases(), Workload::Phones(Arc::clone(phones)));
        output::note("The load begins");
        let popular_load = async {
            let Some(popular) = &popular else { return Ok(Vec::new()) };
            sleep(self.profile().delay(RECOVERY)).await;
            popular.request(phones, self.hot_requests).await
        };
        let (seconds, popular_errors) =
            tokio::join!(workload.offer(directory, Phase::rates(&phases)), popular_load);
        Ok((report.phases(&phases, &seconds?, phones.kinds()), popular_errors?))
    }
}

/// One packet that many users request at the same time.
struct PopularPacket {
    chat: SimulatedChat,
    offer: PacketOffer,
}

impl PopularPacket {
    async fn create_chat(users: &SimulatedUsers, rng: &mut StdRng) -> Result<Self, Error> {
        let members: Vec<Id> = users.ids().take(POPULAR_MEMBERS).collect();
        let chat = SimulatedChat::new(members, rng);
        let sender = chat.members.first().copied().unwrap_or_default();
        let created = create_chat(&users.control_client()?, "Everybody", &chat).await;
        created.map_err(Error::call("create a chat"))?;
        let offer = PacketOffer {
            order: rng.random(),
            sender,
            kind: PacketKind::GroupLucky,
            chat: chat.id,
            total_fen: POPULAR_FEN,
            shares: POPULAR_SHARES,
            lifetime_ms: 0,
        };
        Ok(Self { chat, offer })
    }

    /// Sends the packet, and lets the users make `requests` requests for it. Returns the errors
    /// that are found in its shares afterwards.
    async fn request(&self, phones: &Phones, requests: u32) -> Result<Vec<String>, Error> {
        let (users, sender) = (&phones.users, phones.users.control_client()?);
        let sent = sender.send(&self.offer, phones.pay_password).await;
        let packet = sent.map_err(Error::call("send a packet"))?;
        users.add_packet(&self.offer, true);
        let user_ids: Vec<Id> = users.ids().collect();
        let requests =
            user_ids.iter().cycle().take(usize::try_from(requests).unwrap_or(usize::MAX));
        // The reference model records the results, and `errors` checks the claims.
        let request = |user: &Id| phones.grab_and_open(*user, packet);
        stream::iter(requests).for_each_concurrent(POPULAR_IN_FLIGHT, request).await;
        let reply = sender.get_packet(self.offer.sender, packet).await;
        Ok(self.errors(&reply.map_err(Error::call("read a packet"))?))
    }

    fn errors(&self, reply: &GetPacketReply) -> Vec<String> {
        let openers: BTreeSet<&[u8]> = reply.claims.iter().map(|claim| &claim.user[..]).collect();
        let left_fen = reply.packet.as_ref().map_or(0, |packet| packet.left_fen);
        let opened_fen: i64 = reply.claims.iter().map(|claim| claim.fen).sum();
        let mut errors = Vec::new();
        if openers.len() != reply.claims.len() {
            errors.push("a user has two shares of the popular packet".to_owned());
        }
        if openers.iter().any(|user| !self.chat.members.iter().any(|member| &member[..] == *user)) {
            errors.push("a user outside the chat has a share of the popular packet".to_owned());
        }
        if opened_fen + left_fen != POPULAR_FEN {
            errors.push(format!("{opened_fen} fen opened and {left_fen} left of {POPULAR_FEN}"));
        }
        errors
    }
}

#[cfg(test)]
mod tests {
    use redpacket_proto::packet::v1::{Claim, Packet};

    use super::*;

    #[test]
    fn rate_rises_peaks_and_falls_back() {
        let phases = LoadProfile { rate: 90.0, peak: 10.0, secs: 20 }.phases();
        let expected = [&[30, 60][..], &[90; 3], &[90; 5], &[900; 7], &[90; 3]];
        assert_eq!(phases.iter().map(|phase| &phase.rates[..]).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn wrong_shares_of_the_popular_packet_are_found() {
        let offer = PacketOffer {
            order: [1; 16],
            sender: [1; 16],
            kind: PacketKind::GroupLucky,
            chat: [9; 16],
            total_fen: POPULAR_FEN,
            shares: 2,
            lifetime_ms: 0,
        };
        let chat = SimulatedChat { id: [9; 16], members: vec![[1; 16], [2; 16]] };
        let popular = PopularPacket { chat, offer };
        for (name, claims, left_fen, errors) in [
            ("correct", vec![(1, 60_000), (2, 30_000)], 10_000, 0),
            ("two shares", vec![(1, 60_000), (1, 40_000)], 0, 1),
            ("not in the chat", vec![(1, 60_000), (3, 40_000)], 0, 1),
            ("money is missing", vec![(1, 60_000)], 39_999, 1),
        ] {
            let claim = |(user, fen): (u8, i64)| Claim {
                user: vec![user; 16].into(),
                fen,
                ..Claim::default()
            };
            let reply = GetPacketReply {
                packet: Some(Packet { left_fen, ..Packet::default() }),
                claims: claims.into_iter().map(claim).collect(),
                ..GetPacketReply::default()
            };
            assert_eq!(popular.errors(&reply).len(), errors, "{name}");
        }
    }
}
