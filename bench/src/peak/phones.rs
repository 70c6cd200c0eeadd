//! The requests of simulated users at a peak. Each is sent once, with a payment password, while some
//! users hold an event stream open.

use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::Rng as _;
use redpacket_client::phone::PhoneError;
use redpacket_demo::sets::{Sets, queue_client};
use redpacket_demo::users::{
    Attempts, CreditWait, EventStreams, PaymentResults, SimulatedUsers, UserAction, UserSettings,
};
use tercet_cli::cluster_dir::ClusterFile;
use tercet_cli::error::Error;
use tercet_cli::output;
use tercet_client::Client;
use tercet_load::tally::Outcome;

use super::period::RequestKinds;
use super::workload::{REPLY_TIMEOUT, Workload};
use crate::goal::Goal;

const USERS_PER_CHAT: usize = 50;
/// Out of this many requests, one sends a packet, three open one, and the rest only read. Source:
/// the request mix that WeChat has published for New Year's Eve.
const REQUEST_MIX_TOTAL: u32 = 94;
/// The status of the refusals "the packet is empty" and "the packet has expired".
const CONFLICT: u16 = 409;

/// The kinds of requests. An open that finds the packet empty counts as a read.
const OPEN: usize = 0;
const SEND: usize = 1;
const READ: usize = 2;

/// What the phones do.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct PhoneSettings {
    /// The requests of the phones.
    #[arg(long, value_enum, default_value_t)]
    mix: RequestMix,
    /// Users that hold an event stream of their chat open. Units: percent.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u8).range(..=100))]
    streams: u8,
    /// Set no payment passwords.
    #[arg(long)]
    without_passwords: bool,
    /// Let each phone call a random node, instead of one of its own set.
    #[arg(long)]
    without_routing: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
enum RequestMix {
    /// 1 % send a packet, 3 % open one, and 96 % only read.
    #[default]
    NewYear,
    /// Every request sends a packet.
    Sends,
}

/// The phones of all users.
#[derive(Debug)]
pub(super) struct Phones {
    users: Arc<SimulatedUsers>,
    mix: RequestMix,
    streams: Mutex<EventStreams>,
    sets: Sets,
    queues: Client,
    /// Known after the check.
    waits: Mutex<Vec<CreditWait>>,
}

impl Phones {
    /// Signs up at least `count` users, and opens their streams.
    pub(super) async fn start(
        cluster: &ClusterFile,
        count: usize,
        settings: PhoneSettings,
        seed: u64,
    ) -> Result<Arc<Self>, Error> {
        let chats = count.div_ceil(USERS_PER_CHAT);
        let sets = Sets::of(cluster).await?;
        output::note(&format!(
            "Signing up {} users; app nodes: {}, sets: {}",
            chats * USERS_PER_CHAT,
            cluster.app.len(),
            sets.count
        ));
        let user_settings = UserSettings {
            chats,
            users_per_chat: USERS_PER_CHAT,
            attempts: Attempts::One { timeout: REPLY_TIMEOUT },
            has_pay_passwords: !settings.without_passwords,
            is_routed: !settings.without_routing,
            seed,
        };
        let users = SimulatedUsers::sign_up(cluster, user_settings).await?;
        let streams = EventStreams::open(&users, settings.streams.into()).await?;
        Ok(Arc::new(Self {
            users,
            mix: settings.mix,
            streams: Mutex::new(streams),
            sets,
            queues: queue_client(cluster)?,
            waits: Mutex::default(),
        }))
    }

    /// Closes the streams, and compares every account with the replies.
    async fn check_accounts(&self, cluster: &ClusterFile) -> Result<PaymentResults, Error> {
        output::note("The load has ended. Checking every account");
        self.streams.lock().close();
        let results = self.users.check(cluster).await?;
        self.waits.lock().clone_from(&results.differences.waits);
        Ok(results)
    }

    fn next_action(&self) -> UserAction {
        let draw = self.users.rng().random_range(0..REQUEST_MIX_TOTAL);
        match (self.mix, draw) {
            (RequestMix::Sends, _) | (_, 0) => self.users.send_action(),
            (_, 1..=3) => self.users.open_action(),
            _ => self.users.read_action(),
        }
    }

    async fn next_request(&self) -> (usize, Outcome) {
        let action = self.next_action();
        let (kind, open) = match action {
            UserAction::Send { .. } => (SEND, None),
            UserAction::Open { user, packet } => (OPEN, Some((user, packet))),
            _ => (READ, None),
        };
        let (kind, outcome) = classify(kind, self.users.perform(action).await);
        if let (Outcome::NotApplied, Some((user, packet))) = (&outcome, open) {
            // Otherwise an overload would use up the opens, and so change the mix.
            self.users.postpone_open(user, packet);
        }
        (kind, outcome)
    }
}

impl Workload for Phones {
    fn kinds(&self) -> RequestKinds {
        let (main, main_name) = match self.mix {
            RequestMix::NewYear => (OPEN, "open"),
            RequestMix::Sends => (SEND, "send"),
        };
        let fields = [
            ["opens_per_s", "open_p50_ms", "open_p99_ms"],
            ["sends_per_s", "send_p50_ms", "send_p99_ms"],
            ["reads_per_s", "read_p50_ms", "read_p99_ms"],
        ];
        RequestKinds { fields, main, main_name }
    }

    fn request(&self) -> BoxFuture<'_, (usize, Outcome)> {
        Box::pin(self.next_request())
    }

    fn events(&self) -> u64 {
        self.streams.lock().events()
    }

    fn queued_credits(&self) -> BoxFuture<'_, Option<u64>> {
        Box::pin(self.sets.queued_credits(&self.queues))
    }

    fn credit_waits(&self) -> Vec<CreditWait> {
        self.waits.lock().clone()
    }

    fn check<'a>(&'a self, cluster: &'a ClusterFile) -> BoxFuture<'a, Result<Goal, Error>> {
        Box::pin(async { Ok(Goal::accounting(&self.check_accounts(cluster).await?)) })
    }
}

/// The kind as which a request counts, and its outcome.
fn classify(kind: usize, result: Result<(), PhoneError>) -> (usize, Outcome) {
    let outcome = match result {
        Ok(()) => Outcome::Answered,
        Err(PhoneError::Refused { status: CONFLICT, .. }) if kind != SEND => {
            return (READ, Outcome::Answered);
        }
        Err(PhoneError::NotApplied { .. }) => Outcome::NotApplied,
        Err(PhoneError::TimedOut) => Outcome::TimedOut,
        Err(PhoneError::Unknown { reason }) => Outcome::Unknown(reason),
        Err(error @ (PhoneError::Refused { .. } | PhoneError::NotSent { .. })) => {
            Outcome::Failed(error.to_string())
        }
    };
    (kind, outcome)
}
