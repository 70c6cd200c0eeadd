//! `tercet-bench scenario`: simulated users send more and more requests, beyond the capacity of the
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
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt as _};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use redpacket_proto::packet::v1::{GetPacketReply, PacketKind};
use serde_json::json;
use tercet_bench::load::open_loop;
use tercet_bench::recorder::{PhaseResult, Recorder};
use tercet_cli::cluster_dir::{ClusterDir, ClusterFile, DirOption};
use tercet_cli::error::Error;
use tercet_cli::interrupt::interruption;
use tercet_cli::output::{self, Output};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::faults::{FaultResult, LocalFault, inject};
use crate::packet_client::{Id, PacketOffer};
use crate::payments::PaymentResults;
use crate::users::{SimulatedChat, SimulatedUsers, UserAction, UserSettings, create_chat};

const USERS_PER_CHAT: usize = 50;
/// Connections that the users share. Each carries thousands of requests at a time.
const CONNECTIONS: usize = 24;
/// A user waits this long for a reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Requests in flight; a request beyond them starts late.
const MAX_IN_FLIGHT: usize = 50_000;
/// Out of this many requests, one sends a packet, three open one, and the rest only read. Source:
/// the request mix that WeChat has published for New Year's Eve.
const REQUEST_MIX_TOTAL: u32 = 94;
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
/// Exits with 0 only if every payment arrived exactly once, and the overload did not reduce the
/// number of packets that are opened per second.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:
  tercet-bench scenario --rate 500 --peak 10
  tercet-bench scenario --users 10000 --secs 120 --fault kill-ledger --hot-requests 50000 -o json")]
pub(crate) struct Scenario {
    #[command(flatten)]
    dir: DirOption,
    /// Users.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(100..=1_000_000))]
    users: u32,
    /// Duration. Units: seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(20..=7200))]
    secs: u64,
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
    /// Output format; json: one object per stage and kind of request, then a summary.
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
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

/// The names of the kinds of requests. The constants below are indexes into this array.
const KINDS: [&str; 3] = ["send", "open", "look"];
const SEND: usize = 0;
const OPEN: usize = 1;
const LOOK: usize = 2;

/// Latencies by stage and kind.
type StageRecorders = [[Recorder; KINDS.len()]; STAGES.len()];

/// Requests per second over time.
#[derive(Clone, Copy, Debug)]
struct LoadProfile {
    rate: f64,
    peak: f64,
    duration: Duration,
}

impl LoadProfile {
    fn stage(&self, elapsed: Duration) -> usize {
        let percent = elapsed.as_secs_f64() / self.duration.as_secs_f64() * 100.0;
        STAGES.iter().position(|(_, end)| percent < f64::from(*end)).unwrap_or(RECOVERY)
    }

    /// Start and end of a stage.
    fn span(&self, stage: usize) -> (Duration, Duration) {
        let start = stage.checked_sub(1).map_or(0, |before| STAGES[before].1);
        (self.duration * start / 100, self.duration * STAGES[stage].1 / 100)
    }

    fn rate(&self, elapsed: Duration) -> f64 {
        match self.stage(elapsed) {
            RAMP => {
                self.rate * (0.2 + 0.8 * elapsed.as_secs_f64() / self.span(RAMP).1.as_secs_f64())
            }
            PEAK => self.rate * self.peak,
            _ => self.rate,
        }
    }
}

impl Scenario {
    /// Runs the scenario. A server that was killed runs again when this returns, also after an
    /// error.
    pub(crate) async fn run(self) -> Result<bool, Error> {
        let directory = ClusterDir::open(&self.dir)?;
        let cluster = directory.cluster()?;
        let mut rng = StdRng::seed_from_u64(self.seed.unwrap_or_else(rand::random));
        let count = usize::try_from(self.users).unwrap_or(usize::MAX);
        let settings = UserSettings {
            chats: count.div_ceil(USERS_PER_CHAT),
            users_per_chat: USERS_PER_CHAT,
            connections: CONNECTIONS,
            call_timeout: REPLY_TIMEOUT,
        };
        output::note(&format!("Registering {count} users"));
        let users = tokio::select! {
            users = SimulatedUsers::register(&cluster, settings, &mut rng) => users?,
            interrupted = interruption() => return Err(interrupted),
        };
        let popular = match self.hot_requests {
            0 => None,
            _ => Some(PopularPacket::create_chat(&users, &mut rng).await?),
        };
        let (stop, stopped) = watch::channel(false);
        let load = async {
            let result = tokio::select! {
                result = Box::pin(self.measure(&cluster, &users, popular, rng)) => result,
                interrupted = interruption() => Err(interrupted),
            };
            stop.send_replace(true);
            result
        };
        let (result, fault) = tokio::join!(load, self.inject_fault(&directory, &cluster, stopped));
        let fault = fault?;
        self.report(&result?, fault.as_ref())
    }

    fn profile(&self) -> LoadProfile {
        LoadProfile {
            rate: self.rate.into(),
            peak: self.peak.into(),
            duration: Duration::from_secs(self.secs),
        }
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
        let delay = self.profile().span(FAULT).0;
        if timeout(delay, stopped.wait_for(|is_stopped| *is_stopped)).await.is_ok() {
            return Ok(None);
        }
        output::note(&format!("Fault: {}", fault.name()));
        let result = inject(fault, directory, cluster).await?;
        output::note("The fault is over");
        Ok(Some(result))
    }

    async fn measure(
        &self,
        cluster: &ClusterFile,
        users: &Arc<SimulatedUsers>,
        popular: Option<PopularPacket>,
        mut rng: StdRng,
    ) -> Result<ScenarioResult, Error> {
        let (profile, recorders) = (self.profile(), Arc::new(StageRecorders::default()));
        let (start, stop) = (Instant::now(), Arc::new(AtomicBool::new(false)));
        let call = |intended: Instant| {
            let (users, recorders) = (Arc::clone(users), Arc::clone(&recorders));
            let (kind, action) = next_action(&users, &mut rng);
            let stage = profile.stage(intended - start);
            async move {
                let recorder = &recorders[stage][kind];
                match users.perform(action).await {
                    Ok(()) => recorder.record(intended.elapsed(), 1),
                    Err(error) => recorder.fail(&error),
                }
            }
        };
        output::note("The load begins");
        let load = open_loop(move |elapsed| profile.rate(elapsed), MAX_IN_FLIGHT, &stop, call);
        let timer = async {
            sleep(profile.duration).await;
            stop.store(true, Ordering::Relaxed);
        };
        let popular_load = async {
            sleep(profile.span(RECOVERY).0).await;
            match &popular {
                Some(popular) => popular.request(users, self.hot_requests).await,
                None => Ok(Vec::new()),
            }
        };
        let ((), (), popular_errors) = tokio::join!(load, timer, popular_load);
        output::note("The load has ended. Checking every account");
        let payments = users.check(cluster).await?;
        let stages = stage_results(&profile, &recorders);
        Ok(ScenarioResult { stages, popular_errors: popular_errors?, payments })
    }

    fn report(&self, result: &ScenarioResult, fault: Option<&FaultResult>) -> Result<bool, Error> {
        let ScenarioResult { stages, popular_errors, payments } = result;
        let peak_ratio =
            stages[PEAK][OPEN].per_s / stages[STEADY][OPEN].per_s.max(f64::MIN_POSITIVE);
        let is_ok = peak_ratio >= MIN_OVERLOAD_RATIO
            && popular_errors.is_empty()
            && payments.errors().is_empty();
        let fault = self.fault.zip(fault);
        if self.output == Output::Json {
            stages.iter().flatten().for_each(|stage| output::out(&stage.json(&[])));
            let mut summary = payments.json();
            summary["ok"] = json!(is_ok);
            summary["opens_at_peak_ratio"] = json!(peak_ratio);
            summary["popular_packet_errors"] = json!(popular_errors);
            summary["fault"] = json!(fault.map(|(fault, _)| fault.name()));
            summary["outage_ms"] = json!(fault.map(|(_, result)| result.outage.as_millis()));
            output::out(&summary.to_string());
            return Ok(is_ok);
        }
        stages.iter().flatten().for_each(|stage| output::out(&stage.text()));
        if let Some((fault, FaultResult { outage, .. })) = fault {
            output::out(&format!("{}: no write for {} ms", fault.name(), outage.as_millis()));
        }
        popular_errors.iter().for_each(|error| output::out(&format!("ERROR: {error}")));
        let prefix = if peak_ratio >= MIN_OVERLOAD_RATIO { "" } else { "ERROR: " };
        output::out(&format!(
            "{prefix}Opens per second at the peak: {peak_ratio:.1} times those before"
        ));
        output::out(&format!("{}\n{}", payments.sent_text(), payments.arrived_text()));
        Ok(is_ok)
    }
}

/// What was measured and checked.
struct ScenarioResult {
    stages: Vec<Vec<PhaseResult>>,
    popular_errors: Vec<String>,
    payments: PaymentResults,
}

/// The next request, and the index of its kind.
fn next_action(users: &SimulatedUsers, rng: &mut StdRng) -> (usize, UserAction) {
    let action = match rng.random_range(0..REQUEST_MIX_TOTAL) {
        0 => users.send_action(rng),
        1..=3 => users.open_action(rng),
        _ => users.read_action(rng),
    };
    let kind = match action {
        UserAction::Send { .. } => SEND,
        UserAction::Open { .. } => OPEN,
        _ => LOOK,
    };
    (kind, action)
}

/// The results by stage and kind. Rates are computed over the whole stage, not only until its last
/// reply.
fn stage_results(profile: &LoadProfile, recorders: &StageRecorders) -> Vec<Vec<PhaseResult>> {
    let stage = |(number, recorders): (usize, &[Recorder; KINDS.len()])| {
        let (start, end) = profile.span(number);
        let secs = (end - start).as_secs_f64();
        let result = |(recorder, kind): (&Recorder, &str)| {
            let result = recorder.result(&format!("{}: {kind}", STAGES[number].0));
            PhaseResult { secs, per_s: result.operations as f64 / secs, ..result }
        };
        recorders.iter().zip(KINDS).map(result).collect()
    };
    recorders.iter().enumerate().map(stage).collect()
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
    async fn request(&self, users: &SimulatedUsers, requests: u32) -> Result<Vec<String>, Error> {
        let sender = users.control_client()?;
        let packet = sender.send(&self.offer).await.map_err(Error::call("send a packet"))?;
        users.add_packet(&self.offer);
        let user_ids: Vec<Id> = users.ids().collect();
        let requests =
            user_ids.iter().cycle().take(usize::try_from(requests).unwrap_or(usize::MAX));
        let requests =
            stream::iter(requests).for_each_concurrent(POPULAR_IN_FLIGHT, |user| async {
                let shares_left = users.client(*user).grab(*user, packet).await;
                if shares_left.is_ok_and(|left| left > 0) {
                    // The reference model records the result, and `errors` checks the claims.
                    let _ = users.open(*user, packet).await;
                }
            });
        requests.await;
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
        let profile = LoadProfile { rate: 100.0, peak: 10.0, duration: Duration::from_secs(100) };
        for (elapsed, expected) in [
            (0, 20.0),
            (10, 100.0),
            (49, 100.0),
            (50, 1000.0),
            (84, 1000.0),
            (85, 100.0),
            (500, 100.0),
        ] {
            let rate = profile.rate(Duration::from_secs(elapsed));
            assert!((rate - expected).abs() < 1e-9, "{rate} at {elapsed} s");
        }
        assert_eq!(profile.span(PEAK), (Duration::from_secs(50), Duration::from_secs(85)));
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
