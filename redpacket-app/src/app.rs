//! [`App`] contains the services that a node has only once, whichever sets it serves. The API
//! handlers share one instance.

use std::sync::{Arc, OnceLock};

use redpacket_ledger::{AccountId, OrderId};
use redpacket_packets::SetId;
use tercet_client::{Client, Error};
use tercet_monitoring::AddressProbes;
use tercet_net::SharedBudget;
use tercet_replica::RaftNode;
use tokio::sync::Semaphore;

use crate::access::AccessNode;
use crate::access::admission::AdmissionControl;
use crate::access::passkeys::{Passkeys, PublicOrigin};
use crate::access::programs::ProgramCredentials;
use crate::access::session::SessionTokens;
use crate::access::subscribers::Subscribers;
use crate::audit::Report;
use crate::audit::cluster::OperatorJobs;
use crate::config::Config;
use crate::failure::Failure;
use crate::keys::ClusterKeys;
use crate::limits::{MAX_RECONCILIATION_BYTES, MAX_RECONCILIATION_MERCHANT_BYTES, MAX_STREAMS};
use crate::overload::LoadMonitor;
use crate::overload::degradation::Degradation;
use crate::overload::rate_limits::GuessLimiter;
use crate::packet::RedPacketNode;
use crate::pay::{PayNode, RiskCheck, RiskClient};
use crate::queues;
use crate::recovery::Unlocking;
use crate::sets::{SHARDS_PER_SET, SetShards, Sets};
use crate::tls_setup::TlsSetup;

/// The services of a node.
pub(crate) struct App {
    pub(crate) config: Config,
    pub(crate) replica: Arc<RaftNode>,
    pub(crate) sets: Arc<Sets>,
    pub(crate) queue_client: Client,
    pub(crate) tls: TlsSetup,
    pub(crate) origin: Option<PublicOrigin>,
    pub(crate) address_probes: AddressProbes,
    pub(crate) load: LoadMonitor,
    /// The operator's switches that turn features off under load.
    pub(crate) degradation: Arc<Degradation>,

    pub(crate) access: AccessNode,
    pub(crate) pay: PayNode,
    pub(crate) red_packet: RedPacketNode,

    pub(crate) audits: OperatorJobs<Report>,
    pub(crate) unlocks: OperatorJobs<Unlocking>,
    /// Permits for streams of statements and journals.
    pub(crate) streams: Arc<Semaphore>,
    /// Memory for the reconciliation files that are being sent, with a quota for each merchant.
    pub(crate) reconciliation_files: SharedBudget,
}

/// Contains the services once they have started. It is empty while the node starts.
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
        keys: ClusterKeys,
        programs: ProgramCredentials,
        risk_client: Option<Arc<dyn RiskClient>>,
    ) -> Result<Self, Error> {
        let degradation = Arc::new(Degradation::load(&config.data));
        let load = LoadMonitor::new();
        let sets = Arc::new(sets);
        let queue_client = queues::connect(
            &config.queues,
            config.queue_key.as_deref(),
            tls.identity.certificates(),
        )?;

        let cluster_clock = Arc::clone(replica.clock());
        let access = AccessNode {
            sets: Arc::clone(&sets),
            admission: AdmissionControl::new(
                config.request_rates(),
                load.clone(),
                Arc::clone(&degradation),
            ),
            sessions: SessionTokens::new(keys.sessions.clone(), programs, config.open_registration),
            session_ms: config.session_ms(),
            passkeys: Passkeys::new(config.public_origin(), keys.passkeys.clone()),
            hashing: Arc::default(),
            guesses: GuessLimiter::default(),
            subscribers: Subscribers::default(),
            clock: Arc::new(move || cluster_clock.now_ms()),
        };
        let red_packet =
            RedPacketNode::new(keys.invitations.clone(), load.clone(), Arc::clone(&degradation));
        let pay = PayNode {
            keys,
            risk: Arc::new(RiskCheck::new(risk_client)),
            packet_limits: config.packet_limits(),
            orphaned_after_ms: config.orphaned_after_ms,
            dropped_webhooks: Arc::default(),
        };

        Ok(Self {
            config: config.clone(),
            address_probes: AddressProbes::default(),
            replica,
            sets,
            queue_client,
            tls,
            origin: config.public_origin(),
            load,
            degradation,
            access,
            pay,
            red_packet,
            audits: OperatorJobs::default(),
            unlocks: OperatorJobs::default(),
            streams: Arc::new(Semaphore::new(MAX_STREAMS)),
            reconciliation_files: SharedBudget::new(
                MAX_RECONCILIATION_BYTES,
                MAX_RECONCILIATION_MERCHANT_BYTES,
            ),
        })
    }

    /// The id of an order, from the merchant's order number. It names the merchant's set, and only
    /// this cluster can compute the rest.
    pub(crate) fn order_id(&self, merchant: AccountId, number: &str) -> OrderId {
        let bits = self.pay.keys.orders.derive_id(&[&merchant.0.to_be_bytes(), number.as_bytes()]);
        OrderId(SetId::of(merchant.0).id(bits))
    }

    /// Why a load balancer should send no requests to this node. It is ready if the list is empty.
    /// With `only_set`, the load balancer chooses among the nodes of that set.
    pub(crate) fn not_ready_reasons(&self, only_set: Option<SetId>) -> Vec<String> {
        let mut reasons = match only_set {
            Some(set) => {
                self.replica.not_ready_reasons_for(&[set.ledger_shard(), set.packet_shard()])
            }
            None => self.replica.not_ready_reasons(),
        };

        let mut voting = self.replica.status();
        voting.retain(|status| !status.is_damaged && status.voters.contains(&self.replica.node()));

        for set in self.sets.ids() {
            // During a move or a repair a node has only one shard of a set. It forwards the
            // requests for that set, and is ready without its services.
            let shards = voting.iter().filter(|status| SetId::of_shard(status.shard) == Some(set));
            let has_whole_set = shards.count() == SHARDS_PER_SET as usize;
            if has_whole_set && self.sets.local::<SetShards>(set).is_none() {
                reasons.push(format!("set {set}: its services have not started yet"));
            }
        }
        reasons
    }
}
