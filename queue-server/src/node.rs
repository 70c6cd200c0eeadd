//! The state of one server process: its shards, and whether it is ready to serve.
//!
//! Shard 0 is the directory, which maps names to shards. The other shards hold queues and topics. A
//! node has a handle for every shard, even if it has no replica of it.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::RwLock;
use tercet_machine::ShardId;
use tercet_net::Shutdown;
use tercet_queue_core::{DirectoryMachine, EncryptedSecret, QueueMachine};
use tercet_replica::{RaftGroup, RaftNode, Role, ShardStatus, StartError};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::config::{Config, Protection};
use crate::service::metrics::request_counters::RequestCounters;
use crate::service::{ClusterKeys, Quotas};
use crate::tls_listeners::TlsListeners;

/// Pause before the next attempt to reopen a shard that this node has left.
const REOPEN_PAUSE: Duration = Duration::from_secs(5);
/// How often the request counters of deleted queues and topics are removed.
const PRUNE_INTERVAL: Duration = Duration::from_secs(60);

/// One node of the queue.
pub(crate) struct Node {
    name: String,
    replica: Arc<RaftNode>,
    shard_count: u32,
    /// See [`Config::ignore`].
    pub(crate) ignored_protections: Vec<Protection>,
    pub(crate) cluster_keys: ClusterKeys,
    pub(crate) quotas: Quotas,
    request_counters: Arc<RequestCounters>,
    tls_listeners: Arc<TlsListeners>,
    shutdown: Shutdown,
    directory: OnceLock<RaftGroup<DirectoryMachine>>,
    queue_shards: RwLock<BTreeMap<ShardId, RaftGroup<QueueMachine>>>,
    /// See [`Self::replacement_status`].
    replacement_status: RwLock<String>,
}

impl Node {
    pub(crate) fn new(
        config: &Config,
        replica: Arc<RaftNode>,
        tls_listeners: Arc<TlsListeners>,
        cluster_keys: ClusterKeys,
    ) -> Self {
        Self {
            name: config.name(),
            replica,
            shard_count: config.shards,
            ignored_protections: config.ignore.clone(),
            cluster_keys,
            quotas: Quotas::default(),
            request_counters: Arc::default(),
            tls_listeners,
            shutdown: Shutdown::default(),
            directory: OnceLock::new(),
            queue_shards: RwLock::default(),
            replacement_status: RwLock::default(),
        }
    }

    /// Opens the directory and every shard of queues, whether this node is a member or not. They open
    /// side by side, and each serves as soon as it is open.
    pub(crate) async fn open_shards(self: &Arc<Self>, config: &Config) -> Result<(), StartError> {
        let open = |id: ShardId| {
            let (node, members) = (Arc::clone(self), config.initial_members(id));
            async move {
                if id == ShardId::DIRECTORY {
                    // `open_shards` is called once, so the directory is not set yet.
                    let _ = node.directory.set(node.replica.add_shard(id).await?);
                } else {
                    let shard = node.replica.add_shard_with_members(id, members).await?;
                    node.queue_shards.write().insert(id, shard);
                }
                Ok::<(), StartError>(())
            }
        };
        let mut ids: Vec<ShardId> = (0..=config.shards).map(ShardId).collect();
        // The highest id is stored first, so that the data directory shows the number of shards.
        let stored = self.replica.stored_shards()?;
        if let Some(highest) = ids.pop_if(|highest| !stored.contains(highest)) {
            open(highest).await?;
        }
        let mut opening: JoinSet<_> = ids.into_iter().map(open).collect();
        while let Some(opened) = opening.join_next().await {
            opened.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))?;
        }
        self.replica.start_serving();
        self.replica.reclaim_leadership();
        Ok(())
    }

    /// Opens a shard again whenever this node was removed from it, so that it can be added again.
    pub(crate) async fn reopen_after_removal(&self, id: ShardId) {
        while let Some(shard) = self.shard(id) {
            shard.wait_removed().await;
            match self.replica.reopen_shard(&shard).await {
                Ok(reopened) => drop(self.queue_shards.write().insert(id, reopened)),
                Err(error) => {
                    tracing::warn!(shard = id.0, %error, "cannot reopen the shard; retrying");
                    sleep(REOPEN_PAUSE).await;
                }
            }
        }
    }

    /// Periodically removes the request counters of deleted queues and topics.
    pub(crate) async fn prune_request_counters(self: Arc<Self>) {
        loop {
            sleep(PRUNE_INTERVAL).await;
            self.request_counters.retain(|shard, id| {
                let exists = |shard: RaftGroup<QueueMachine>| {
                    shard.with_machine(|machine| machine.has_id(id)).ok()
                };
                self.shard(shard).and_then(exists).unwrap_or(false)
            });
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

    /// The nodes that are down and when they are replaced, as text for operators. Empty unless this
    /// node leads the directory.
    pub(crate) fn replacement_status(&self) -> String {
        self.replacement_status.read().clone()
    }

    pub(crate) fn set_replacement_status(&self, status: String) {
        *self.replacement_status.write() = status;
    }

    pub(crate) fn shard(&self, id: ShardId) -> Option<RaftGroup<QueueMachine>> {
        self.queue_shards.read().get(&id).cloned()
    }

    /// Every shard of queues.
    pub(crate) fn shards(&self) -> Vec<RaftGroup<QueueMachine>> {
        self.queue_shards.read().values().cloned().collect()
    }

    /// The shards in which a queue or topic may be created.
    pub(crate) fn shard_ids(&self) -> Vec<ShardId> {
        (1..=self.shard_count).map(ShardId).collect()
    }

    pub(crate) fn directory(&self) -> Option<&RaftGroup<DirectoryMachine>> {
        self.directory.get()
    }

    /// Why this node is not ready; see [`ShardStatus::not_ready_reason`].
    pub(crate) fn not_ready_reasons(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        let shards = self.replica.status();
        // `shard_count` does not include the directory.
        if shards.len() <= self.shard_count as usize {
            reasons.push(format!("{} of {} shards are open", shards.len(), self.shard_count + 1));
        }
        reasons.extend(shards.iter().filter_map(ShardStatus::not_ready_reason));
        reasons
    }

    /// The number of secrets in this node's replicas that its cluster keys cannot decrypt.
    pub(crate) fn undecryptable_secrets(&self) -> u32 {
        let is_foreign = |secret: &&EncryptedSecret| !self.cluster_keys.can_decrypt(secret);
        let of_pairs = self.directory().map(|directory| {
            directory.with_machine(|machine| {
                machine.key_pairs().map(|pair| &pair.secret).filter(is_foreign).count()
            })
        });
        let of_pushes = self.shards().into_iter().map(|shard| {
            shard.with_machine(|machine| machine.push_secrets().filter(is_foreign).count())
        });
        of_pushes.chain(of_pairs).flatten().sum::<usize>().try_into().unwrap_or(u32::MAX)
    }

    /// The shards that are halted on this node, as lines for `/readyz`.
    pub(crate) fn halted_shards(&self) -> Vec<String> {
        self.replica.status().iter().filter_map(halt_notice).collect()
    }
}

/// The line in `/readyz` for a halted shard. It omits the reason, because `/readyz` is public, and
/// the message of a panic may contain any data.
fn halt_notice(shard: &ShardStatus) -> Option<String> {
    let id = shard.shard.0;
    is_halted(shard).then(|| format!("shard {id} has halted; see: tercet cluster status"))
}

/// A shard halts when applying a log entry panics. It then applies no further entries.
fn is_halted(shard: &ShardStatus) -> bool {
    shard.halted.is_some() && shard.role != Role::Stopped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_public_notice_of_a_halt_omits_its_reason() {
        let halted = Some("the state machine panicked: queue payroll".to_owned());
        let shard = ShardStatus { shard: ShardId(1), halted, ..ShardStatus::default() };
        let notice = halt_notice(&shard);
        assert_eq!(notice.as_deref(), Some("shard 1 has halted; see: tercet cluster status"));
    }
}
