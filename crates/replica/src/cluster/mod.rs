//! A node's view of its cluster: which shards exist, which of them it hosts, and who leads the
//! others.
//!
//! ```text
//!  directory   shard 0, on every node, lists the shards with their first members, and the zones
//!  hosting     opens the replicas of which this node is a member, and deletes the others
//!  leaders     finds the leader of any shard, on demand
//!  readiness   whether this node can serve some shard
//!  recovery    an operator recovers a shard that has lost its majority, or activates a restored one
//!  time        an operator accepts the system clocks
//! ```
//! For a shard of which it is not a member, a node has no Raft, no files and no task.

mod directory;
mod hosting;
mod leaders;
mod readiness;
mod recovery;
mod time;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::RwLock;
use tercet_machine::{Command, DeliveryReply, RequestId, ShardId, SystemCommand, Topology};

pub(crate) use self::directory::place_units;
pub use self::directory::{InvalidZone, parse_zone};
pub use self::hosting::Replicas;
use self::leaders::RemoteShard;
pub use self::recovery::EmptyShard;
pub use self::time::{AcceptedTime, ClocksDisagree};
use crate::Urgency;
use crate::cluster_level::ClusterLevel;
use crate::net::Transport;
use crate::shard::{
    DELIVER_TIMEOUT, EncodedProposal, OutboxSink, ShardControl, ShardError, decode_reply, nth_voter,
};

/// The shards of the cluster, as one node reaches them.
pub(crate) struct Shards {
    node: u64,
    transport: Arc<dyn Transport>,
    level: Arc<ClusterLevel>,
    /// The replicas on this node.
    pub open: RwLock<BTreeMap<ShardId, Arc<dyn ShardControl>>>,
    /// The shards that this node has called without having a replica.
    remote: RwLock<BTreeMap<ShardId, Arc<RemoteShard>>>,
}

impl Shards {
    pub(crate) fn new(node: u64, transport: Arc<dyn Transport>, level: Arc<ClusterLevel>) -> Self {
        Self { node, transport, level, open: RwLock::default(), remote: RwLock::default() }
    }

    pub(crate) fn find(&self, id: ShardId) -> Result<Arc<dyn ShardControl>, ShardError> {
        let shard = self.open.read().get(&id).map(Arc::clone);
        shard.ok_or(ShardError::NotOpen(id))
    }

    pub(crate) fn all(&self) -> Vec<Arc<dyn ShardControl>> {
        self.open.read().values().map(Arc::clone).collect()
    }

    /// The topology in this node's directory. It is empty without a directory.
    pub(crate) fn topology(&self) -> Arc<Topology> {
        self.find(ShardId::DIRECTORY).map(|directory| directory.topology()).unwrap_or_default()
    }
}

impl OutboxSink for Shards {
    fn deliver(
        &self,
        target: ShardId,
        deliver: SystemCommand,
        urgency: Urgency,
    ) -> BoxFuture<'_, Result<DeliveryReply, ShardError>> {
        Box::pin(async move {
            let command = Command::System(deliver);
            let proposal = EncodedProposal { urgency, request: RequestId::NONE, command };
            let answer = self.propose_encoded(target, proposal, DELIVER_TIMEOUT).await?;
            Ok(decode_reply(answer)?)
        })
    }

    fn nodes(&self) -> BTreeMap<u64, String> {
        let Ok(directory) = self.find(ShardId::DIRECTORY) else { return BTreeMap::new() };
        let members = directory.status().members;
        members.into_iter().map(|member| (member.node, member.address)).collect()
    }

    fn is_placed(&self, shard: ShardId) -> bool {
        shard != ShardId::DIRECTORY && self.open.read().contains_key(&ShardId::DIRECTORY)
    }

    fn first_members(&self, shard: ShardId, configured: Vec<u64>) -> Option<Vec<u64>> {
        if !self.is_placed(shard) {
            return Some(configured);
        }

        let topology = self.topology();
        let (_, unit) = topology.unit_of(shard)?;
        Some(unit.first_members.clone())
    }

    fn preferred_leader(&self, shard: ShardId, voters: &[u64]) -> Option<u64> {
        if !self.is_placed(shard) {
            return nth_voter(shard.0, voters);
        }

        let topology = self.topology();
        let (number, unit) = topology.unit_of(shard)?;
        match unit.first_members.first() {
            Some(first) if voters.contains(first) => Some(*first),
            _ => nth_voter(number, voters),
        }
    }
}
