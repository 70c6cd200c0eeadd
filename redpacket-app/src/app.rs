//! [`App`] holds what a node has once, whichever sets it serves. The API handlers share one instance.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use redpacket_ledger::{AccountId, OrderId};
use redpacket_packets::{ResultCache, SetId, UserId};
use tercet_client::{Client, Error};
use tercet_machine::TimestampMs;
use tercet_net::SharedBudget;
use tercet_replica::{RaftNode, WallClock};
use tokio::sync::Semaphore;

use crate::access::admission::AdmissionControl;
use crate::access::degradation::Degradation;
use crate::access::keys::{ClusterKeys, SessionKeys};
use crate::access::passkeys::{Passkeys, PublicOrigin};
use crate::access::password_verifier::HashingLimits;
use crate::access::programs::ProgramCredentials;
use crate::access::rate_limits::GuessLimiter;
use crate::access::session::SessionTokens;
use crate::access::subscribers::Subscribers;
use crate::audit::Report;
use crate::audit::cluster::OperatorJobs;
use crate::config::Config;
use crate::failure::{Failure, RequestError};
use crate::limits::{
    MAX_FUND_FEN, MAX_RECONCILIATION_BYTES, MAX_RECONCILIATION_MERCHANT_BYTES, MAX_STREAMS,
};
use crate::packet::change_counters::ChangeCounters;
use crate::pay::{RiskCheck, RiskClient};
use crate::queues;
use crate::recovery::Unlocking;
use crate::sets::{SHARDS_PER_SET, Sets};
use crate::tls_setup::TlsSetup;

/// The services of a node.
pub(crate) struct App {
    pub(crate) config: Config,
    pub(crate) replica: Arc<RaftNode>,
    pub(crate) sets: Arc<Sets>,
    pub(crate) queue_client: Client,
    pub(crate) admission: AdmissionControl,
    pub(crate) tls: TlsSetup,
    pub(crate) keys: ClusterKeys,
    /// The operator's switches that turn features off under load.
    pub(crate) degradation: Arc<Degradation>,
    pub(crate) sessions: SessionTokens,
    pub(crate) hashing: Arc<HashingLimits>,
    pub(crate) passkeys: Passkeys,
    pub(crate) origin: Option<PublicOrigin>,
    /// Counts wrong guesses of passphrases.
    pub(crate) guesses: GuessLimiter<UserId>,
    /// The open event streams of phones.
    pub(crate) subscribers: Subscribers,
    pub(crate) changes: Arc<ChangeCounters>,
    /// Results of opens that can no longer change.
    pub(crate) results: Arc<Mutex<ResultCache>>,
    pub(crate) risk: Arc<RiskCheck>,
    pub(crate) audits: OperatorJobs<Report>,
    pub(crate) unlocks: OperatorJobs<Unlocking>,
    /// Number of webhooks that were dropped because the queue refused them.
    pub(crate) dropped_webhooks: Arc<AtomicU64>,
    /// Permits for streams of statements and journals.
    pub(crate) streams: Arc<Semaphore>,
    /// Memory for the reconciliation files that are being sent, with a quota for each merchant.
    pub(crate) reconciliation_files: SharedBudget,
    clock: WallClock,
}

/// The keys and credentials that authenticate callers.
#[derive(Clone)]
pub(crate) struct Secrets {
    pub(crate) session_keys: SessionKeys,
    pub(crate) programs: ProgramCredentials,
}

/// Holds the services once they have started. It is empty while the node starts.
pub(crate) type AppCell = Arc<OnceLock<Arc<App>>>;

/// The node's services. Errors: `NotApplied` while the node is starting.
pub(crate) fn started(cell: &AppCell) -> Result<&Arc<App>, Failure> {
    cell.get().ok_or_else(|| Failure::NotApplied("the node is starting".to_owned()))
}

impl App {
    /// Errors: an address or key of the queue is invalid.
    pub(crate) fn new(
        config: &Config,
        replica: Arc<RaftNode>,
        sets: Sets,
        tls: TlsSetup,
        (keys, programs): (ClusterKeys, ProgramCredentials),
        risk_client: Option<Arc<dyn RiskClient>>,
    ) -> Result<Self, Error> {
        let degradation = Arc::new(Degradation::load(&config.data));
        let certificates = tls.identity.certificates();
        let cluster_clock = Arc::clone(replica.clock());
        Ok(Self {
            config: config.clone(),
            replica,
            sets: Arc::new(sets),
            queue_client: queues::connect(
                &config.queues,
                config.queue_key.as_deref(),
                certificates,
            )?,
            admission: AdmissionControl::new(config, Arc::clone(&degradation)),
            tls,
            degradation,
            sessions: SessionTokens::new(keys.sessions.clone(), programs, config.open_registration),
            passkeys: Passkeys::new(config.public_origin(), keys.passkeys.clone()),
            hashing: Arc::default(),
            keys,
            origin: config.public_origin(),
            guesses: GuessLimiter::default(),
            subscribers: Subscribers::default(),
            changes: Arc::new(ChangeCounters::new()),
            results: Arc::default(),
            risk: Arc::new(RiskCheck::new(risk_client)),
            audits: OperatorJobs::default(),
            unlocks: OperatorJobs::default(),
            dropped_webhooks: Arc::default(),
            streams: Arc::new(Semaphore::new(MAX_STREAMS)),
            reconciliation_files: SharedBudget::new(
                MAX_RECONCILIATION_BYTES,
                MAX_RECONCILIATION_MERCHANT_BYTES,
            ),
            clock: Arc::new(move || cluster_clock.now_ms()),
        })
    }

    /// Checks that a caller with this token may put this amount into a wallet. Only trusted
    /// programs (`--program-key-file`) may, unless the node runs with `--open-registration`. Refuses:
    /// `BadField`, `FundingClosed`, `FundTooLarge`.
    pub(crate) fn check_funding(&self, fen: i64, token: Option<&str>) -> Result<(), RequestError> {
        if fen < 0 {
            Err(RequestError::BadField)
        } else if fen > 0 && self.sessions.check_program(token).is_err() {
            Err(RequestError::FundingClosed)
        } else if fen > MAX_FUND_FEN {
            Err(RequestError::FundTooLarge)
        } else {
            Ok(())
        }
    }

    /// The id of an order, from the merchant's order number. It names the merchant's set, and only
    /// this cluster can compute the rest.
    pub(crate) fn order_id(&self, merchant: AccountId, number: &str) -> OrderId {
        let bits = self.keys.orders.derive_id(&[&merchant.0.to_be_bytes(), number.as_bytes()]);
        OrderId(SetId::of(merchant.0).id(bits))
    }

    /// The time by which sessions end.
    pub(crate) fn now(&self) -> TimestampMs {
        TimestampMs((self.clock)())
    }

    /// Why a load balancer should send no requests to this node. It is ready if the list is empty.
    pub(crate) fn not_ready_reasons(&self) -> Vec<String> {
        let mut reasons = self.replica.not_ready_reasons();
        let mut voting = self.replica.status();
        voting.retain(|status| status.voters.contains(&self.replica.node()));
        // During a move a node has half of a set. It passes the requests for that set on.
        let own = self.sets.ids().filter(|set| {
            voting.iter().filter(|status| SetId::of_shard(status.shard) == Some(*set)).count()
                == SHARDS_PER_SET as usize
        });
        for set in own.filter(|set| self.sets.local(*set).is_none()) {
            reasons.push(format!("set {set}: its services have not started yet"));
        }
        reasons
    }
}
