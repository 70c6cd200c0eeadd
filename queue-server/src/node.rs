//! The state of one server process: its shards, and whether it is ready to serve.
//!
//! Shard 0 is the directory, which maps names to shards. The other shards contain queues and
//! topics. A node has a replica of the directory, and of some of the others.

use std::num::NonZero;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::RwLock;
use tercet_backup::{BackupKeys, Scheduler};
use tercet_machine::ShardId;
use tercet_monitoring::AddressProbes;
use tercet_net::Shutdown;
use tercet_queue_core::QueueMachine;
use tercet_queue_directory::DirectoryMachine;
use tercet_replica::{RaftGroup, RaftNode, Replicas, Role, ShardStatus, StartError};
use tercet_runtime::FairPool;
use tokio::time::sleep;

use crate::config::{Config, Protection};
use crate::service::metrics::consumers::Consumers;
use crate::service::metrics::request_counters::RequestCounters;
use crate::service::metrics::samples::QueueSamples;
use crate::service::{ClusterKeys, DataKeys, NO_DATA_KEY, Quotas, take_teams_in_turn};
use crate::sns::Notifier;
use crate::tls_listeners::TlsListeners;

/// How often a node checks whether its replica of the directory has halted.
const DIRECTORY_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A node that does not respond, and that will be replaced automatically.
#[derive(Clone, Copy)]
pub(crate) struct DownNode {
    pub(crate) node: u64,
    /// How long it has been down, at least.
    pub(crate) downtime: Duration,
    /// The downtime at which it is replaced.
    pub(crate) replace_after: Duration,
}

/// One node of the queue.
pub(crate) struct Node {
    name: String,
    replica: Arc<RaftNode>,
    /// See [`Config::ignore`].
    pub(crate) ignored_protections: Vec<Protection>,
    /// The URLs of the issuers that roles may trust.
    pub(crate) oidc_issuers: Vec<String>,
    /// A warning for each issuer whose keys this node could not read at its last attempt.
    pub(crate) issuer_warnings: RwLock<Vec<String>>,
    pub(crate) data_keys: Arc<DataKeys>,
    /// See [`RaftNode::restoration`]. Unset if this node was not restored.
    pub(crate) restored_from: OnceLock<String>,
    pub(crate) backup_keys: BackupKeys,
    /// Set only if the node has a target for backups.
    pub(crate) backup_scheduler: OnceLock<Scheduler>,
    pub(crate) address_probes: AddressProbes,
    pub(crate) notifier: Arc<Notifier>,
    cluster_id: OnceLock<u64>,
    pub(crate) quotas: Arc<Quotas>,
    /// The threads for the CPU-heavy work that clients cause, such as filters and signatures.
    pub(crate) pool: Arc<FairPool>,
    request_counters: Arc<RequestCounters>,
    pub(crate) consumers: Consumers,
    pub(crate) samples: QueueSamples,
    tls_listeners: Arc<TlsListeners>,
    shutdown: Shutdown,
    directory: OnceLock<RaftGroup<DirectoryMachine>>,
    queue_shards: OnceLock<Replicas<QueueMachine>>,
    /// See [`Self::replacement_status`].
    replacement_status: RwLock<Vec<DownNode>>,
}

impl Node {
    pub(crate) fn new(
        config: &Config,
        replica: Arc<RaftNode>,
        tls_listeners: Arc<TlsListeners>,
        cluster_keys: ClusterKeys,
        backup_keys: BackupKeys,
    ) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        let pool = Arc::new(FairPool::new(cores));

        Self {
            name: config.name(),
            restored_from: OnceLock::new(),
            backup_keys,
            backup_scheduler: OnceLock::new(),
            address_probes: AddressProbes::default(),
            replica,
            ignored_protections: config.ignore.clone(),
            notifier: Arc::new(Notifier::new(config, Arc::clone(&pool))),
            cluster_id: OnceLock::new(),
            oidc_issuers: config.oidc_issuers.iter().map(|issuer| issuer.url.clone()).collect(),
            issuer_warnings: RwLock::default(),
            data_keys: Arc::new(DataKeys::new(cluster_keys)),
            quotas: Arc::default(),
            pool,
            request_counters: Arc::default(),
            consumers: Consumers::default(),
            samples: QueueSamples::default(),
            tls_listeners,
            shutdown: Shutdown::default(),
            directory: OnceLock::new(),
            queue_shards: OnceLock::new(),
            replacement_status: RwLock::default(),
        }
    }

    /// Opens the directory and the stored replicas. The replica of another shard opens when this
    /// node becomes a member of it. Fails if the data directory cannot be read or is damaged, or if
    /// a restore is incomplete.
    pub(crate) async fn open_shards(&self, config: &Config) -> Result<(), StartError> {
        // This is called once, so no value is set yet.
        if let Some(restoration) = self.replica.restoration()? {
            let _ = self.restored_from.set(restoration);
        }

        let directory = self.replica.open_directory(config.shards, config.replicas).await?;
        let _ = self.directory.set(directory);

        self.replica.expect_timer_sources();
        let replicas = self.replica.host_shards(|_| true).await?;
        let quotas = Arc::clone(&self.quotas);
        let data_keys = Arc::clone(&self.data_keys);
        tercet_runtime::spawn_restarting("timer sources", replicas.clone(), move |replicas| {
            take_teams_in_turn(replicas, Arc::clone(&quotas), Arc::clone(&data_keys))
        });
        let _ = self.queue_shards.set(replicas);

        self.replica.start_serving();
        self.replica.reclaim_leadership();
        Ok(())
    }

    /// Watches this node's replicas of the shards of queues. It is `None` while the node starts.
    pub(crate) fn replicas(&self) -> Option<&Replicas<QueueMachine>> {
        self.queue_shards.get()
    }

    /// Removes the request counters of deleted queues and topics, and consumers that have gone.
    pub(crate) fn prune(&self) {
        self.quotas.prune();
        self.consumers.prune(|shard| self.shard(shard));
        self.request_counters.retain(|shard, id| {
            let replica = self.shard(shard);
            replica.is_some_and(|it| it.with_machine(|machine| machine.has_id(id)) == Ok(true))
        });
    }

    /// Transfers this node's leaderships while its replica of the directory is halted, and reclaims
    /// them afterwards. A leader reads that replica for some calls, such as a publish, and would
    /// fail them for all nodes.
    pub(crate) async fn watch_directory(self: Arc<Self>) {
        let mut was_halted = false;
        loop {
            sleep(DIRECTORY_CHECK_INTERVAL).await;

            let is_halted = self.directory().is_some_and(RaftGroup::is_halted);
            if is_halted && !was_halted {
                tracing::warn!("the directory has halted here; handing over all other shards");
            }

            for shard in self.shards() {
                shard.decline_leadership(is_halted);
                if is_halted && shard.is_leader() {
                    // This fails while no other voter can take over, and is then tried again.
                    let _ = self.replica.transfer_leader(shard.id(), None).await;
                }
            }

            if was_halted && !is_halted {
                tracing::info!("the directory is repaired here; reclaiming the other shards");
                self.replica.reclaim_leadership();
            }
            was_halted = is_halted;
        }
    }

    pub(crate) fn replica(&self) -> &RaftNode {
        &self.replica
    }

    pub(crate) const fn shutdown(&self) -> &Shutdown {
        &self.shutdown
    }

    /// Requests to this node by queue and topic.
    pub(crate) const fn request_counters(&self) -> &Arc<RequestCounters> {
        &self.request_counters
    }

    pub(crate) fn tls_listeners(&self) -> &TlsListeners {
        &self.tls_listeners
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The nodes that are down and when they are replaced. Empty unless this node leads the
    /// directory.
    pub(crate) fn replacement_status(&self) -> Vec<DownNode> {
        self.replacement_status.read().clone()
    }

    pub(crate) fn set_replacement_status(&self, status: Vec<DownNode>) {
        *self.replacement_status.write() = status;
    }

    /// This node's replica of a shard of queues.
    pub(crate) fn shard(&self, id: ShardId) -> Option<RaftGroup<QueueMachine>> {
        self.replicas()?.borrow().get(&id).cloned()
    }

    /// This node's replicas of the shards of queues.
    pub(crate) fn shards(&self) -> Vec<RaftGroup<QueueMachine>> {
        let Some(replicas) = self.replicas() else { return Vec::new() };
        replicas.borrow().values().cloned().collect()
    }

    /// All shards of queues, according to this node's directory.
    pub(crate) fn shard_ids(&self) -> Vec<ShardId> {
        (1..=self.replica.shard_count()).map(ShardId).collect()
    }

    pub(crate) fn directory(&self) -> Option<&RaftGroup<DirectoryMachine>> {
        self.directory.get()
    }

    /// See [`DirectoryMachine::cluster_id`]. It is known once this node's directory has any name.
    pub(crate) fn cluster_id(&self) -> Option<u64> {
        if let Some(id) = self.cluster_id.get() {
            return Some(*id);
        }

        let id = self.directory()?.with_machine(DirectoryMachine::cluster_id).ok()??;
        Some(*self.cluster_id.get_or_init(|| id))
    }

    /// Why this node is not ready; see [`RaftNode::not_ready_reasons`].
    pub(crate) fn not_ready_reasons(&self) -> Vec<String> {
        if self.replicas().is_none() {
            return vec!["the node is still opening its shards".to_owned()];
        }

        let mut reasons = self.replica.not_ready_reasons();
        if self.data_keys.current().is_none() {
            reasons.push(NO_DATA_KEY.to_owned());
        }
        reasons
    }

    /// Whether this node's directory is up to date, and it has a data key. If not, a key pair or a
    /// role that it does not know may still exist.
    pub(crate) fn has_current_directory(&self) -> bool {
        let Some(directory) = self.directory() else { return false };
        let ShardStatus { health, halted, is_non_member, .. } = directory.status();

        let is_serving = health.can_serve && halted.is_none() && !is_non_member;
        let has_caught_up = health.has_caught_up == Some(true) && !health.is_behind;
        is_serving && has_caught_up && self.data_keys.current().is_some()
    }

    /// The shards that are halted on this node, as lines for `/readyz`.
    pub(crate) fn halted_shards(&self) -> Vec<String> {
        self.replica.status().iter().filter_map(halt_notice).collect()
    }
}

/// The line in `/readyz` for a halted shard. It omits the reason, because `/readyz` is public, and
/// the message of a panic may contain any data.
fn halt_notice(shard: &ShardStatus) -> Option<String> {
    if !is_halted(shard) {
        return None;
    }
    Some(format!("shard {} has halted; see: tercet cluster status", shard.shard.0))
}

/// A shard halts when applying a log entry panics. It then applies no further entries.
fn is_halted(shard: &ShardStatus) -> bool {
    shard.halted.is_some() && shard.role != Role::Stopped
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::test_node::TestNode;

    #[test]
    fn the_public_notice_of_a_halt_omits_its_reason() {
        let halted = Some("the state machine panicked: queue payroll".to_owned());
        let shard = ShardStatus { shard: ShardId(1), halted, ..ShardStatus::default() };
        let notice = halt_notice(&shard);
        assert_eq!(notice.as_deref(), Some("shard 1 has halted; see: tercet cluster status"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_unreadable_record_of_a_restore_is_not_taken_for_none() {
        let (test_node, config) = TestNode::starting();
        std::fs::create_dir(config.data.join("RESTORED")).expect("the folder is new");

        let opened = test_node.service.node().open_shards(&config).await;
        assert!(matches!(opened, Err(StartError::DataDir(_))), "{opened:?}");
    }
}
