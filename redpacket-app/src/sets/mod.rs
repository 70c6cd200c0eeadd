//! Sets, and how a request finds one. A *set* is a ledger shard and a packet shard on the same
//! nodes, with queues of its own. Each id names its set, and a user's set is the user's *home*.
//!
//! ```text
//!  phone ─> any node ──request──> a node of the user's home ──set call──> a node of the packet's set
//! ```
//!
//! A node serves the sets in whose shards it votes. For any other set it turns to the leader of
//! that set's packet shard: it forwards a whole request (see `api::forwarding`), or makes a
//! [`SetCall`].

mod call;
mod directory;
mod shards;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Extensions;
use bytes::Bytes;
use parking_lot::RwLock;
use redpacket_packets::SetId;
use redpacket_packets::directory::DirectoryMachine;
use tercet_replica::{
    ErrorClass, Leader, LeaderMessage, LeaderRequest, NoResponse, RaftNode, Retries,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(crate) use self::call::{Numbered, PeerCall, SetCall};
pub(crate) use self::shards::{
    GetReadOnly, LedgerShard, PacketShard, ReadOnly, SetShards, is_packet_shard,
};
use crate::failure::{Failure, RequestError, after_commit};
use crate::limits::{
    BUSY_RETRY_AFTER_MS, FORMER_LEADER_GRACE, FORWARD_TIMEOUT, MAX_WAITING_FOR_SETS,
    SET_LEADER_TIMEOUT,
};
use crate::shard::Shard;

/// A ledger shard and a packet shard.
pub(crate) const SHARDS_PER_SET: u32 = 2;

/// All sets of the cluster, as one node sees them.
pub(crate) struct Sets {
    replica: Arc<RaftNode>,
    directory: Arc<Shard<DirectoryMachine>>,
    /// The sets that this node serves.
    local: RwLock<BTreeMap<SetId, Services>>,
    /// Permits of the requests that wait for a set without a leader. There are only a few, so that
    /// such a set cannot use up the node's capacity.
    waiting: Arc<Semaphore>,
}

/// The services that a set runs on this node, by type. So a system finds its own part of another
/// set, and this module need not know the systems above it.
#[derive(Default)]
pub(crate) struct Services(Extensions);

impl Services {
    pub(crate) fn with<S: Send + Sync + 'static>(mut self, service: &Arc<S>) -> Self {
        self.0.insert(Arc::clone(service));
        self
    }

    fn get<S: Send + Sync + 'static>(&self) -> Option<Arc<S>> {
        let service = self.0.get().cloned();
        debug_assert!(service.is_some(), "{} is no service of a set", std::any::type_name::<S>());
        service
    }
}

/// This node serves a set until this is dropped. The services refer to [`Sets`], so they would
/// otherwise never be freed.
pub(crate) struct Served<'a> {
    sets: &'a Sets,
    set: SetId,
}

impl Drop for Served<'_> {
    fn drop(&mut self) {
        self.sets.local.write().remove(&self.set);
    }
}

/// Whether a forwarded message is sent again if it may have arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repetition {
    /// It is sent again.
    Safe,
    /// It is not sent again. The outcome is unknown, and the client decides whether to retry.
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
    pub(crate) fn new(replica: Arc<RaftNode>, directory: Arc<Shard<DirectoryMachine>>) -> Self {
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

    /// All sets, including one that was added a moment ago. It asks about a set that cannot exist,
    /// which makes this node catch up with the directory. Errors: `NotApplied`, `Busy`.
    pub(crate) async fn current_ids(&self) -> Result<Vec<SetId>, Failure> {
        self.exists(SetId(u16::MAX)).await?;
        Ok(self.ids().collect())
    }

    /// Whether a set exists. Errors: `NotApplied`, `Busy`.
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

    /// Serves a set on this node.
    pub(crate) fn serve(&self, set: SetId, services: Services) -> Served<'_> {
        self.local.write().insert(set, services);
        Served { sets: self, set }
    }

    /// A service of each set that this node serves.
    pub(crate) fn all_local<S: Send + Sync + 'static>(&self) -> Vec<Arc<S>> {
        self.local.read().values().filter_map(Services::get).collect()
    }

    /// A service of a set, if this node serves that set.
    pub(crate) fn local<S: Send + Sync + 'static>(&self, set: SetId) -> Option<Arc<S>> {
        self.local.read().get(&set)?.get()
    }

    /// Whether this node serves a set, and its replicas know their leaders and apply entries.
    pub(crate) fn can_serve_here(&self, set: SetId) -> bool {
        let Some(shards) = self.local::<SetShards>(set) else { return false };

        let statuses = [shards.ledger.raft.status(), shards.packets.raft.status()];
        statuses.iter().all(|status| {
            status.leader.is_some() && status.halted.is_none() && !status.health.lacks_entries
        })
    }

    /// Whether this node accepts a message that another node has sent to the leader of a set. A
    /// former leader refuses it, because the sender would otherwise never look for the new one.
    pub(crate) fn is_led_here(&self, set: SetId) -> bool {
        self.local::<SetShards>(set).is_some_and(|shards| !shards.packets.raft.is_led_elsewhere())
    }

    /// A service of the set that serves a request. Call this before the request changes anything.
    /// Refuses: `SetUnknown`. Errors: `Elsewhere`, after which the request starts anew on another
    /// node.
    pub(crate) async fn home<S: Send + Sync + 'static>(
        &self,
        set: SetId,
    ) -> Result<Arc<S>, Failure> {
        match self.local(set) {
            Some(local) => Ok(local),
            None if self.exists(set).await? => Err(Failure::Elsewhere(set)),
            None => Err(RequestError::SetUnknown.into()),
        }
    }

    /// The permit that a request needs to wait for a set, or `None` if the set may have a leader.
    /// Errors: `NotApplied` if too many requests wait.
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
    /// that does not lead the set replies with no bytes. Errors: `Unknown` if any attempt may have
    /// arrived, and otherwise `NotApplied`.
    pub(crate) async fn forward(
        &self,
        set: SetId,
        message: Bytes,
        repetition: Repetition,
    ) -> Result<Forwarded, Failure> {
        let permit = self.permit_to_wait(set)?;
        let mut request = SetRequest { sets: self, set, message, repetition, permit };
        let mut retries = Retries::within(SET_LEADER_TIMEOUT);

        let result = self.replica.ask_leader(set.packet_shard(), &mut request, &mut retries).await;
        match result {
            Ok(forwarded) => Ok(Forwarded { is_repeat: retries.is_in_doubt(), ..forwarded }),
            Err(failure) if retries.is_in_doubt() => Err(after_commit(failure)),
            Err(failure) => Err(failure),
        }
    }
}

/// A message for the leader of a set's packet shard.
struct SetRequest<'a> {
    sets: &'a Sets,
    set: SetId,
    message: Bytes,
    repetition: Repetition,
    /// The permit to wait for a leader.
    permit: Option<OwnedSemaphorePermit>,
}

impl LeaderRequest for SetRequest<'_> {
    type Reply = Forwarded;
    type Error = Failure;

    fn message(&self, _: Duration) -> LeaderMessage {
        let level = self.sets.replica.feature_level();
        LeaderMessage::forwarded_call(
            level,
            self.message.clone(),
            FORWARD_TIMEOUT,
            FORMER_LEADER_GRACE,
        )
    }

    fn decode_response(&self, leader: &Leader, reply: Bytes) -> Result<Forwarded, Failure> {
        if reply.is_empty() {
            return Err(Failure::NotApplied(format!("set {} is changing its leader", self.set)));
        }
        Ok(Forwarded { node: leader.clone(), reply, is_repeat: false })
    }

    fn error_for(&self, reason: NoResponse) -> Failure {
        let text = format!("set {} does not answer: {reason}", self.set);
        if reason.is_lost() { Failure::Unknown(text) } else { Failure::NotApplied(text) }
    }

    /// The only error in a response says that the node does not lead the set.
    fn classify(_: &Failure) -> ErrorClass {
        ErrorClass::NotLeader
    }

    fn is_repeatable(&self) -> bool {
        self.repetition == Repetition::Safe
    }

    fn may_pause(&mut self) -> bool {
        if self.permit.is_none() {
            self.permit = Arc::clone(&self.sets.waiting).try_acquire_owned().ok();
        }
        self.permit.is_some()
    }
}
