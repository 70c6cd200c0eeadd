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

use futures::future::BoxFuture;
use redpacket_client::Id;
use redpacket_client::phone::PacketDetails;
use serde_json::json;
use tercet_cli::cluster_dir::{ClusterDir, ClusterFile, DirOption};
use tercet_cli::error::Error;
use tercet_cli::interrupt::interruption;
use tercet_cli::output;
use tercet_load::engine::{Caller, Load, Turn};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::period::Period;
use super::phones::{PhoneSettings, Phones};
use super::report::{Phase, Report, ReportSettings, whole};
use super::workload::{PHONE_CONNECTIONS, Workload as _, offer};
use crate::goal::Goal;
use crate::limits::raise_open_file_limit;
use crate::outage::{Outage, OutageResult, inject};
use crate::users::{SimulatedChat, SimulatedUsers, UserAction};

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
    /// Fault before the peak.
    #[arg(long, value_enum)]
    fault: Option<Outage>,
    /// Requests for a single packet after the peak.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    hot_requests: u32,
    /// Seed of the random choices. Ids and timing differ between two runs all the same.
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
        let seed = self.seed.unwrap_or_else(rand::random);
        let count = usize::try_from(self.users).unwrap_or(usize::MAX);
        let phones = tokio::select! {
            phones = Box::pin(Phones::start(&cluster, count, self.phones, seed)) => phones?,
            interrupted = interruption() => return Err(interrupted),
        };
        let popular_chat = match self.hot_requests {
            0 => None,
            _ => {
                let members = phones.users.ids().take(POPULAR_MEMBERS).collect();
                Some(phones.users.create_chat("Everybody".to_owned(), members).await?)
            }
        };
        let (stop, stopped) = watch::channel(false);
        let load = async {
            let measure = async {
                let measured = self.measure(&directory, &phones, popular_chat, &mut report).await?;
                Ok((measured, phones.check_accounts(&cluster).await?))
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
        let per_s = |stage: &Period| stage.per_s(stage.answers[kinds.main]);
        let peak_ratio = per_s(&stages[PEAK]) / per_s(&stages[STEADY]).max(f64::MIN_POSITIVE);
        let ratio = format!("{peak_ratio:.1} times the {}s per second before", kinds.main_name);
        let mut goals =
            vec![Goal::new("peak", peak_ratio >= MIN_OVERLOAD_RATIO, ratio), payments.goal()];
        goals.extend(popular_errors.iter().map(|error| Goal::new("popular", false, error.clone())));
        let mut summary = payments.json();
        summary["peak_ratio"] = json!(peak_ratio);
        summary["popular_packet_errors"] = json!(popular_errors);
        if let Some((fault, OutageResult { outage, .. })) = fault {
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
    ) -> Result<Option<OutageResult>, Error> {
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

    /// Runs and prints the load. Returns the sum of each stage, and the errors of the popular
    /// packet.
    async fn measure(
        &self,
        directory: &ClusterDir,
        phones: &Arc<Phones>,
        popular_chat: Option<Arc<SimulatedChat>>,
        report: &mut Report,
    ) -> Result<(Vec<Period>, Vec<String>), Error> {
        let phases = self.profile().phases();
        output::note("The load begins");
        let popular_load = async {
            let Some(chat) = &popular_chat else { return Ok(Vec::new()) };
            sleep(self.profile().delay(RECOVERY)).await;
            request_popular_packet(&phones.users, chat, self.hot_requests).await
        };
        let (seconds, popular_errors) = tokio::join!(
            offer(phones.clone(), directory, Phase::rates(&phases), PHONE_CONNECTIONS),
            popular_load
        );
        Ok((report.phases(&phases, &seconds?, phones.kinds()), popular_errors?))
    }
}

/// One packet that many users request at the same time.
struct PopularPacket {
    users: Arc<SimulatedUsers>,
    /// All users, including those outside its chat.
    requesters: Vec<Id>,
    packet: Id,
}

impl Caller for PopularPacket {
    /// Opens the packet if a share is left, as the page does after a tap.
    fn call(&self, turn: Turn) -> BoxFuture<'_, ()> {
        let index = usize::try_from(turn.number).unwrap_or(0) % self.requesters.len();
        let user = self.requesters[index];
        let packet = self.packet;
        Box::pin(async move {
            if self.users.perform(UserAction::Grab { user, packet }).await.is_ok() {
                // The reference model records the result, and the claims are checked at the end.
                let _ = self.users.perform(UserAction::Open { user, packet }).await;
            }
        })
    }
}

/// Sends the popular packet, and lets the users make `requests` requests for it. Returns the errors
/// that are found in its shares afterwards.
async fn request_popular_packet(
    users: &Arc<SimulatedUsers>,
    chat: &SimulatedChat,
    requests: u32,
) -> Result<Vec<String>, Error> {
    let sender = chat.members[0];
    let sent = users.send_packet(sender, &chat.new_packet(POPULAR_FEN, POPULAR_SHARES)).await;
    let packet = sent.map_err(Error::call("send a packet"))?;
    let popular =
        PopularPacket { users: Arc::clone(users), requesters: users.ids().collect(), packet };
    let load = Load::Closed { in_flight: POPULAR_IN_FLIGHT, calls: Some(requests.into()) };
    load.start(Arc::new(popular)).finish().await;
    let reply = users.read_packet(sender, packet).await.map_err(Error::call("read a packet"))?;
    Ok(popular_packet_errors(&reply, &chat.members))
}

fn popular_packet_errors(reply: &PacketDetails, members: &[Id]) -> Vec<String> {
    let openers: BTreeSet<Id> = reply.claims.iter().map(|claim| claim.user).collect();
    let left_fen = reply.packet.left_fen;
    let opened_fen: i64 = reply.claims.iter().map(|claim| claim.fen).sum();
    let mut errors = Vec::new();
    if openers.len() != reply.claims.len() {
        errors.push("a user has two shares of the popular packet".to_owned());
    }
    if openers.iter().any(|user| !members.contains(user)) {
        errors.push("a user outside the chat has a share of the popular packet".to_owned());
    }
    if opened_fen + left_fen != POPULAR_FEN {
        errors.push(format!("{opened_fen} fen opened and {left_fen} left of {POPULAR_FEN}"));
    }
    errors
}

#[cfg(test)]
mod tests {
    use redpacket_client::phone::{Claim, Packet};

    use super::*;

    #[test]
    fn rate_rises_peaks_and_falls_back() {
        let phases = LoadProfile { rate: 90.0, peak: 10.0, secs: 20 }.phases();
        let expected = [&[30, 60][..], &[90; 3], &[90; 5], &[900; 7], &[90; 3]];
        assert_eq!(phases.iter().map(|phase| &phase.rates[..]).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn wrong_shares_of_the_popular_packet_are_found() {
        for (name, claims, left_fen, errors) in [
            ("correct", vec![(1, 60_000), (2, 30_000)], 10_000, 0),
            ("two shares", vec![(1, 60_000), (1, 40_000)], 0, 1),
            ("not in the chat", vec![(1, 60_000), (3, 40_000)], 0, 1),
            ("money is missing", vec![(1, 60_000)], 39_999, 1),
        ] {
            let claim =
                |(user, fen): (u8, i64)| Claim { user: [user; 16], fen, ..Claim::default() };
            let reply = PacketDetails {
                packet: Packet { left_fen, ..Packet::default() },
                claims: claims.into_iter().map(claim).collect(),
                ..PacketDetails::default()
            };
            assert_eq!(popular_packet_errors(&reply, &[[1; 16], [2; 16]]).len(), errors, "{name}");
        }
    }
}
