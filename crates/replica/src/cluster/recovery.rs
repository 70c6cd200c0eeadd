//! An operator's decisions after a disaster.
//!
//! ```text
//!  give up the lost nodes, on every other node ─> recover each shard without a majority, at its best
//!  survivor ─> add members as usual ─> unlock it, if its machine asks for a check
//! ```
//! A restored shard is only activated (`tercet cluster release`). The other shards serve meanwhile.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tercet_machine::{Command, RequestId, ShardId, SystemCommand};
use tokio::time::{sleep, timeout};

use crate::limits::MAX_STORE_IDS;
use crate::node::RaftNode;
use crate::shard::{
    MemberError, PeerReplica, ProposeError, RecoveryPlan, ShardControl, ShardError, ShardStatus,
    replica_at,
};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for opening an empty replica.
const OPEN_TIMEOUT: Duration = Duration::from_secs(8);
const OPEN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What a recovery does with a shard of which this node has no data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EmptyShard {
    /// It fails.
    Refuse,
    /// The shard begins again without data, unless another node may have some.
    Abandon,
}

impl RaftNode {
    /// Refuses all messages of these nodes, for ever. Each of them stops when it learns of that.
    ///
    /// # Errors
    /// `Invalid` if the nodes include this one, or are too many. `Unknown` if the decision cannot
    /// be stored; it then holds until the next restart, or longer.
    pub fn give_up_nodes(&self, nodes: &BTreeSet<u64>) -> Result<(), MemberError> {
        if nodes.contains(&self.node()) {
            return Err(MemberError::Invalid(format!("node {} is running", self.node())));
        }
        let store_ids = &self.metadata.store_ids;
        if store_ids.given_up().union(nodes).count() > MAX_STORE_IDS {
            return Err(MemberError::Invalid(format!("at most {MAX_STORE_IDS} nodes can be lost")));
        }
        tracing::warn!(?nodes, "an operator has given up these nodes");
        store_ids.give_up(nodes).map_err(|error| MemberError::Unknown(error.to_string()))
    }

    /// The nodes that this one has given up.
    #[must_use]
    pub fn given_up_nodes(&self) -> BTreeSet<u64> {
        self.metadata.store_ids.given_up()
    }

    /// Makes this node the only voter of a shard whose majority was among the `lost` nodes. Every
    /// other node must have given them up, and none may have a more recent log of the shard.
    ///
    /// # Errors
    /// `Invalid` if this node has no usable data of the shard, or if the remaining voters are a
    /// majority. After `Unknown` the shard may have been recovered.
    pub async fn recover_shard(
        &self,
        id: ShardId,
        lost: BTreeSet<u64>,
        if_empty: EmptyShard,
    ) -> Result<(), MemberError> {
        // Without its directory this node does not know the other shards.
        for needed in [ShardId::DIRECTORY, id] {
            if self.shards.find(needed).is_ok_and(|replica| replica.status().is_damaged) {
                return Err(MemberError::Invalid(format!(
                    "the rows of shard {} are damaged on node {}",
                    needed.0,
                    self.node()
                )));
            }
        }

        let shard_count = self.shard_count();
        let replica = match self.shards.find(id) {
            Ok(replica) if replica.status().last > 0 => replica,
            _ => {
                if if_empty == EmptyShard::Refuse || !(1..=shard_count).contains(&id.0) {
                    let text = format!("node {} has no data of shard {}", self.node(), id.0);
                    return Err(MemberError::Invalid(text));
                }
                self.check_no_survivor(id, &lost).await?;
                self.open_empty(id).await?
            }
        };

        let mut gone = self.former_members(&*replica, &lost).await;
        gone.extend(&lost);
        replica.check_recovery(&gone)?;

        self.give_up_nodes(&lost)?;
        let address = self.nodes().remove(&self.node()).unwrap_or_default();
        replica.recover(RecoveryPlan { gone, address, shard_count }).await?;

        // The only voter must be able to lead.
        self.drain(false).await.map_err(|error| MemberError::Unknown(error.to_string()))
    }

    /// The members that have deleted their replicas, because they were removed while this replica
    /// was away. A member that does not answer may still vote, so it is not among them.
    async fn former_members(
        &self,
        replica: &dyn ShardControl,
        lost: &BTreeSet<u64>,
    ) -> BTreeSet<u64> {
        let ShardStatus { shard, members: mut others, .. } = replica.status();
        others.retain(|member| member.node != self.node() && !lost.contains(&member.node));

        let transport = &*self.shards.transport;
        let answers = others.iter().map(|member| async move {
            transport.register_peer(member.node, &member.address);
            let answer = replica_at(transport, shard, &member.address).await;
            if answer == PeerReplica::Absent { Some(member.node) } else { None }
        });
        join_all(answers).await.into_iter().flatten().collect()
    }

    /// Fails unless every other node that is not lost answers that it is no member of the shard.
    async fn check_no_survivor(
        &self,
        id: ShardId,
        lost: &BTreeSet<u64>,
    ) -> Result<(), MemberError> {
        let given_up = self.given_up_nodes();
        let mut others = self.nodes();
        others.retain(|node, _| {
            *node != self.node() && !lost.contains(node) && !given_up.contains(node)
        });

        let transport = &*self.shards.transport;
        let answers = others.iter().map(|(node, address)| async move {
            transport.register_peer(*node, address);
            (*node, replica_at(transport, id, address).await)
        });

        for (node, answer) in join_all(answers).await {
            let text = match answer {
                PeerReplica::Absent | PeerReplica::NonMember => continue,
                PeerReplica::Member => format!("node {node} has a replica of shard {}", id.0),
                PeerReplica::Unknown => {
                    format!("node {node} does not answer, and may have a replica of shard {}", id.0)
                }
            };
            return Err(MemberError::Invalid(text));
        }
        Ok(())
    }

    /// Makes the hosting task open the shard, as if a leader had sent entries for it, and waits for
    /// that.
    async fn open_empty(&self, id: ShardId) -> Result<Arc<dyn ShardControl>, MemberError> {
        let opened = async {
            loop {
                if let Ok(replica) = self.shards.find(id) {
                    return replica;
                }
                self.router.announce_missing(id);
                sleep(OPEN_POLL_INTERVAL).await;
            }
        };

        timeout(OPEN_TIMEOUT, opened)
            .await
            .map_err(|_| MemberError::Unknown("the empty replica does not open".to_owned()))
    }

    /// Makes a recovered shard accept commands again. Any node can do this.
    ///
    /// # Errors
    /// After `Unknown` the shard may have been unlocked. The call can be repeated.
    pub async fn unlock(&self, id: ShardId) -> Result<(), ProposeError> {
        self.propose_system(id, SystemCommand::Unlock {}).await
    }

    /// Activates a restored shard; users know this as `tercet cluster release`. Any node can do
    /// this.
    ///
    /// # Errors
    /// After `Unknown` the shard may have been activated. The call can be repeated.
    pub async fn activate(&self, id: ShardId) -> Result<(), ProposeError> {
        self.propose_system(id, SystemCommand::Activate {}).await
    }

    /// What [`Self::activate`] would let happen, according to this node's replica.
    ///
    /// # Errors
    /// Fails if this node has no replica of the shard, or cannot read it.
    pub fn describe_activation(&self, id: ShardId) -> Result<Vec<String>, ShardError> {
        self.shards.find(id)?.describe_activation()
    }

    async fn propose_system(
        &self,
        id: ShardId,
        command: SystemCommand,
    ) -> Result<(), ProposeError> {
        let command = Command::System(command);
        self.shards.propose(id, RequestId::NONE, command, COMMAND_TIMEOUT).await.map(drop)
    }
}
