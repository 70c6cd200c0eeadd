//! Opens the replicas of which this node is a member, and deletes those from which it was removed.
//!
//! ```text
//!  it has data of the shard ──────────────────┐
//!  it is a first member, and has never voted ─┼─> open ─> removed ─> close, delete the files
//!  a leader sends it entries ─────────────────┘
//! ```
//! Invariant: the vote of a deleted replica and the id of its last entry stay in the log. So a node
//! votes neither twice in a term nor for a candidate that lacks what it has acknowledged, and never
//! initializes a shard again.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt as _;
use tercet_machine::{Machine, ShardId};
use tercet_runtime::run_in_place;
use tokio::sync::{broadcast, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::data_dir::delete_shard_dir;
use crate::errors::StartError;
use crate::node::RaftNode;
use crate::shard::RaftGroup;

/// The pause after a replica could not be opened or deleted.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// How long the files of a closed replica are kept for calls that still have its handle.
const HANDLE_DROP_TIMEOUT: Duration = Duration::from_secs(5);
const HANDLE_DROP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// This node's replicas of the shards with one state machine.
pub type Replicas<M> = watch::Receiver<BTreeMap<ShardId, RaftGroup<M>>>;

impl RaftNode {
    /// Keeps this node's replicas of the shards that `is_of_machine` selects. Call it after
    /// [`Self::open_directory`]. It returns when the stored replicas are open, and does not wait
    /// for the cluster to form.
    ///
    /// # Errors
    /// Fails as [`Self::add_shard`] does if one of the stored replicas does not open.
    pub async fn host_shards<M: Machine>(
        self: &Arc<Self>,
        is_of_machine: fn(ShardId) -> bool,
    ) -> Result<Replicas<M>, StartError> {
        let mut applied = match self.shards.find(ShardId::DIRECTORY) {
            Ok(directory) => directory.watch_applied(),
            Err(error) => return Err(StartError::Raft(error.to_string())),
        };
        applied.mark_changed();

        let mut stored = self.stored_shards()?;
        stored.extend((1..=self.shard_count()).map(ShardId).filter(|id| self.is_due(*id)));
        stored.retain(|id| *id != ShardId::DIRECTORY && is_of_machine(*id));

        // Loading blocks its task, so each shard has its own.
        let mut opening = JoinSet::new();
        for id in stored {
            let node = Arc::clone(self);
            opening.spawn(async move { node.add_shard::<M>(id).await });
        }
        let opened = opening.join_all().await;
        let opened = opened.into_iter().collect::<Result<Vec<_>, _>>()?;

        let (sender, replicas) =
            watch::channel(opened.iter().map(|shard| (shard.id(), shard.clone())).collect());
        let host = ReplicaHost { node: Arc::downgrade(self), replicas: sender };
        let missing = self.router.missing_shards();
        let closed = self.router.wait_closed();
        let failed = self.failed.clone();
        tercet_runtime::spawn(async move {
            // A panic ends the tasks of all replicas, perhaps within a deletion. So only a restart
            // of the node helps.
            let hosting = AssertUnwindSafe(host.run(opened, is_of_machine, applied, missing));
            tokio::select! {
                ended = hosting.catch_unwind() => {
                    if ended.is_err() {
                        failed.send_replace(Some("the hosting of replicas has panicked".to_owned()));
                    }
                }
                () = closed => {}
            }
        });
        Ok(replicas)
    }

    /// Whether this node must open a shard by itself, without waiting for entries from the leader:
    /// it has entries of the shard, or it is one of the first members and has never voted.
    pub(super) fn is_due(&self, id: ShardId) -> bool {
        // The damage of a log is reported when the shard is opened.
        let Ok(log) = self.log.start(id) else { return true };
        log.last.is_some() || (log.vote.is_none() && self.is_first_member(id))
    }

    fn is_first_member(&self, id: ShardId) -> bool {
        self.topology()
            .unit_of(id)
            .is_some_and(|(_, unit)| unit.first_members.contains(&self.node()))
    }
}

/// What the tasks of the replicas of one state machine share.
struct ReplicaHost<M: Machine> {
    node: Weak<RaftNode>,
    replicas: watch::Sender<BTreeMap<ShardId, RaftGroup<M>>>,
}

impl<M: Machine> ReplicaHost<M> {
    /// Starts a task for each replica. Ends when the node is gone.
    async fn run(
        self,
        opened: Vec<RaftGroup<M>>,
        is_of_machine: fn(ShardId) -> bool,
        mut applied: watch::Receiver<u64>,
        mut missing: broadcast::Receiver<ShardId>,
    ) -> Option<()> {
        let host = Arc::new(self);
        let mut tasks = JoinSet::new();
        let mut hosted = BTreeSet::new();
        for shard in opened {
            hosted.insert(shard.id());
            tasks.spawn(Arc::clone(&host).host(shard.id(), Some(shard)));
        }

        let mut checked_count = 0;
        loop {
            let mut wanted = Vec::new();
            tokio::select! {
                changed = applied.changed() => {
                    changed.ok()?;
                    let node = host.node.upgrade()?;
                    let count = node.shard_count();
                    let new = (checked_count + 1..=count).map(ShardId);
                    wanted.extend(new.filter(|id| node.is_due(*id)));
                    checked_count = count;
                }
                id = missing.recv() => {
                    if let Ok(id) = id && (1..=checked_count).contains(&id.0) {
                        wanted.push(id);
                    }
                }
                Some(ended) = tasks.join_next() => {
                    match ended {
                        Ok(id) => {
                            hosted.remove(&id?);
                        }
                        // Its shard stays in `hosted`, so that the panic is not repeated.
                        Err(error) if error.is_panic() => tracing::error!(
                            %error,
                            "a replica could not be opened or deleted; restart this node"
                        ),
                        Err(_) => return None,
                    }
                }
            }

            for id in wanted {
                if is_of_machine(id) && hosted.insert(id) {
                    tasks.spawn(Arc::clone(&host).host(id, None));
                }
            }
        }
    }

    /// Opens a replica, publishes it, and deletes it once this node is removed from the shard.
    /// Returns the shard's id, or `None` if the node stops.
    async fn host(self: Arc<Self>, id: ShardId, opened: Option<RaftGroup<M>>) -> Option<ShardId> {
        let shard = match opened {
            Some(shard) => shard,
            None => self.open(id).await?,
        };

        self.replicas.send_modify(|replicas| {
            replicas.insert(id, shard.clone());
        });
        shard.wait_removed().await;
        self.replicas.send_modify(|replicas| {
            replicas.remove(&id);
        });

        self.delete(shard).await?;
        Some(id)
    }

    /// Opens a replica, and retries until that succeeds. Returns `None` if the node stops.
    async fn open(&self, id: ShardId) -> Option<RaftGroup<M>> {
        loop {
            let node = self.node.upgrade()?;
            let is_stopping = node.is_stopping.read().await;
            if *is_stopping {
                return None;
            }

            match node.add_shard(id).await {
                Ok(shard) => return Some(shard),
                Err(error) => {
                    tracing::error!(shard = id.0, %error, "cannot open the replica");
                    drop(is_stopping);
                    drop(node);
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Closes a replica, and deletes its files. Returns `None` if the node stops or has failed.
    async fn delete(&self, shard: RaftGroup<M>) -> Option<()> {
        let id = shard.id();
        let node = self.node.upgrade()?;
        let cleared = {
            let is_stopping = node.is_stopping.read().await;
            if *is_stopping {
                return None;
            }
            node.router.remove(id);
            node.shards.open.write().remove(&id);
            shard.close_and_clear().await
        };
        drop(node);
        drop(shard);

        // RocksDB cannot open a folder again while the old database exists.
        let until = Instant::now() + HANDLE_DROP_TIMEOUT;
        while cleared.as_ref().is_ok_and(|rows| rows.strong_count() > 0) && Instant::now() < until {
            sleep(HANDLE_DROP_POLL_INTERVAL).await;
        }

        let node = self.node.upgrade()?;
        // The log of all shards refuses every write after one has failed.
        if let Err(error) = cleared {
            node.failed.send_replace(Some(format!("shard {}: {error}", id.0)));
            return None;
        }

        match run_in_place(|| delete_shard_dir(&node.config.data_dir, id)) {
            Ok(()) => {
                tracing::info!(shard = id.0, "not a member of the shard; deleted the replica");
            }
            // The next start opens what is left, and deletes it.
            Err(error) => tracing::warn!(shard = id.0, %error, "cannot delete the replica"),
        }
        Some(())
    }
}
