//! Sets, and how a request finds one. A *set* is a ledger shard and a packet shard on the same
//! nodes, with queues of its own. Each id names its set, and a user's set is the user's *home*.
//!
//! ```text
//!  phone ─> any node ──request──> a node of the user's home ──set call──> a node of the packet's set
//! ```
//!
//! A node serves the sets in whose shards it votes. For any other set it turns to the leader of that
//! set's packet shard: it passes on a whole request (see `api::forwarding`), or makes a [`SetCall`].

mod call;
mod call_table;
mod directory;
pub(crate) mod hosting;
mod set;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use redpacket_packets::SetId;
use redpacket_packets::directory::DirectoryMachine;
use tercet_replica::{Leader, RaftNode, TransportError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

pub(crate) use self::call::{PeerCall, SetCall};
pub(crate) use self::set::{LedgerShard, PacketShard, Set, SetShards};
use crate::failure::{Failure, RequestError, after_commit};
use crate::limits::{
    BUSY_RETRY_AFTER_MS, FORMER_LEADER_GRACE, FORWARD_RETRY_DELAY, FORWARD_TIMEOUT,
    MAX_WAITING_FOR_SETS, SET_LEADER_TIMEOUT,
};
use crate::shard::Shard;

/// A ledger shard and a packet shard.
pub(crate) const SHARDS_PER_SET: u32 = 2;

/// All sets of the cluster, as one node sees them.
pub(crate) struct Sets {
    replica: Arc<RaftNode>,
    directory: Shard<DirectoryMachine>,
    /// The sets that this node serves.
    local: RwLock<BTreeMap<SetId, Arc<Set>>>,
    /// Permits of the requests that wait for a set without a leader. They are few, so that such a
    /// set leaves the node's capacity to the others.
    waiting: Arc<Semaphore>,
}

/// Whether a forwarded message is sent again if it may have arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repetition {
    Safe,
    /// The client decides.
    Unsafe,
}

/// The reply to a forwarded message.
pub(crate) struct Forwarded {
    pub(crate) node: Leader,
    pub(crate) reply: Bytes,
    /// Whether an earlier attempt may have had an effect.
    pub(crate) is_repeat: bool,
}

impl Sets {
    pub(crate) fn new(replica: Arc<RaftNode>, directory: Shard<DirectoryMachine>) -> Self {
        let waiting = Arc::new(Semaphore::new(MAX_WAITING_FOR_SETS));
        Self { replica, directory, local: RwLock::default(), waiting }
    }

    /// The number of sets. It may lack one that was added a moment ago.
    pub(crate) fn count(&self) -> u32 {
        self.replica.shard_count() / SHARDS_PER_SET
    }

    /// All sets, as in [`Self::count`].
    pub(crate) fn ids(&self) -> impl Iterator<Item = SetId> + use<> {
        (0..self.count()).map_while(|number| u16::try_from(number).ok()).map(SetId)
    }

    /// All sets, also one that was added a moment ago. Errors: `NotApplied`.
    pub(crate) async fn current_ids(&self) -> Result<Vec<SetId>, Failure> {
        self.exists(SetId(u16::MAX)).await?;
        Ok(self.ids().collect())
    }

    /// Whether a set exists. Errors: `NotApplied`.
    pub(crate) async fn exists(&self, set: SetId) -> Result<bool, Failure> {
        if u32::from(set.0) >= self.count() {
            // Anybody can invent an id, and the directory may have no leader.
            let permit = self.waiting.try_acquire();
            let _permit = permit.map_err(|_| Failure::Busy { after_ms: BUSY_RETRY_AFTER_MS })?;
            self.directory.catch_up().await?;
            if self.count() == 0 {
                return Err(Failure::NotApplied("the cluster has no sets yet".to_owned()));
            }
        }
        Ok(u32::from(set.0) < self.count())
    }

    /// The sets that this node serves.
    pub(crate) fn all_local(&self) -> Vec<Arc<Set>> {
        self.local.read().values().cloned().collect()
    }

    /// A set, if this node serves it.
    pub(crate) fn local(&self, set: SetId) -> Option<Arc<Set>> {
        self.local.read().get(&set).cloned()
    }

    /// The set that serves a request. Call this before the request changes anything. Refuses:
    /// `SetUnknown`. Errors: `Elsewhere`, after which the request starts anew on another node.
    pub(crate) async fn home(&self, set: SetId) -> Result<Arc<Set>, Failure> {
        match self.local(set) {
            Some(local) => Ok(local),
            None if self.exists(set).await? => Err(Failure::Elsewhere(set)),
            None => Err(RequestError::SetUnknown.into()),
        }
    }

    /// The permit for a request that uses a set, if that has no leader. Errors: `NotApplied` if too
    /// many requests wait.
    pub(crate) fn permit_to_wait(
        &self,
        set: SetId,
    ) -> Result<Option<OwnedSemaphorePermit>, Failure> {
        if self.replica.may_have_leader(set.packet_shard()) {
            return Ok(None);
        }
        let permit = Arc::clone(&self.waiting).try_acquire_owned();
        permit.map(Some).map_err(|_| Failure::NotApplied(format!("set {set} has no leader")))
    }

    /// Sends a message to a node that serves `set`, and waits through a change of leader. A node
    /// that does not serve the set replies with no bytes.
    pub(crate) async fn forward(
        &self,
        set: SetId,
        message: Bytes,
        repetition: Repetition,
    ) -> Result<Forwarded, Failure> {
        let deadline = Instant::now() + SET_LEADER_TIMEOUT;
        let (mut may_have_happened, mut permit) = (false, self.permit_to_wait(set)?);
        loop {
            let failure = match self.forward_once(set, message.clone()).await {
                Ok((node, reply)) => {
                    return Ok(Forwarded { node, reply, is_repeat: may_have_happened });
                }
                Err(failure) => failure,
            };
            may_have_happened |= matches!(failure, Failure::Unknown(_));
            permit = permit.or_else(|| Arc::clone(&self.waiting).try_acquire_owned().ok());
            let may_repeat = !may_have_happened || repetition == Repetition::Safe;
            if !may_repeat || permit.is_none() || Instant::now() >= deadline {
                return Err(if may_have_happened { after_commit(failure) } else { failure });
            }
            sleep(FORWARD_RETRY_DELAY).await;
        }
    }

    async fn forward_once(&self, set: SetId, message: Bytes) -> Result<(Leader, Bytes), Failure> {
        let (replica, shard) = (&self.replica, set.packet_shard());
        let text = |reason: &dyn std::fmt::Display| format!("set {set} does not answer: {reason}");
        let leader = replica.find_leader(shard).await;
        let leader = leader.map_err(|error| Failure::NotApplied(text(&error)))?;
        let call = replica.forward_call(&leader, message, FORWARD_TIMEOUT);
        let reply = replica.while_led_by(shard, &leader, Duration::ZERO, FORMER_LEADER_GRACE, call);
        let failure = match reply.await {
            Some(Ok(reply)) if !reply.is_empty() => return Ok((leader, reply)),
            Some(Ok(_)) => Failure::NotApplied(text(&"it is moving to other nodes")),
            Some(Err(error @ TransportError::Unreachable { .. })) => {
                Failure::NotApplied(text(&error))
            }
            Some(Err(error @ TransportError::Broken { .. })) => Failure::Unknown(text(&error)),
            None => Failure::Unknown(text(&"its leader has changed")),
        };
        replica.forget_leader(shard, &leader);
        Err(failure)
    }
}
