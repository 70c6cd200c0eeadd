//! The two shards of a set on this node.

use std::sync::Arc;

use redpacket_ledger::{AccountId, LedgerMachine};
use redpacket_packets::{PacketsMachine, SetId};
use tercet_machine::ShardId;
use tokio::sync::watch;

use super::{SetCall, Sets};
use crate::failure::Failure;
use crate::shard::Shard;

/// The shard with the accounts of a set.
pub(crate) type LedgerShard = Shard<LedgerMachine>;
/// The shard with the users, chats and packets of a set.
pub(crate) type PacketShard = Shard<PacketsMachine>;

/// This node's replicas of a set, and its access to the other sets.
pub(crate) struct SetShards {
    pub(crate) id: SetId,
    pub(crate) ledger: Arc<LedgerShard>,
    pub(crate) packets: Arc<PacketShard>,
    pub(crate) sets: Arc<Sets>,
    /// Becomes true when this node stops serving the set because of damage. A repaired set gets new
    /// services.
    pub(crate) is_given_up: watch::Sender<bool>,
}

impl SetShards {
    /// The ledger shard to which this one sends money for `account`. For an id that names no set it
    /// is this one, which refuses the unknown account.
    pub(crate) async fn shard_to_credit(&self, account: AccountId) -> Result<ShardId, Failure> {
        let set = SetId::of(account.0);
        let target = if self.sets.exists(set).await? { set } else { self.id };
        Ok(target.ledger_shard())
    }

    /// Whether the set was restored from a backup, and no operator has activated it yet with
    /// `tercet cluster release`. A halted replica may not know, so it counts as restored too.
    pub(crate) fn may_be_restored(&self) -> bool {
        self.ledger.raft.is_halted()
            || self.packets.raft.is_halted()
            || self.ledger.raft.is_restored()
            || self.packets.raft.is_restored()
    }

    /// Completes when one of the replicas is closed, as after the set has moved to other nodes, or
    /// when the set is given up.
    pub(crate) async fn closed(&self) {
        let mut is_given_up = self.is_given_up.subscribe();
        tokio::select! {
            _ = is_given_up.wait_for(|is_given_up| *is_given_up) => {}
            () = self.ledger.raft.wait_closed() => {}
            () = self.packets.raft.wait_closed() => {}
        }
    }

    /// Whether one of the replicas waits for a repair.
    pub(crate) fn is_damaged(&self) -> bool {
        self.ledger.raft.is_damaged() || self.packets.raft.is_damaged()
    }

    /// Completes when [`Self::is_damaged`] has become true.
    pub(crate) async fn damaged(&self) {
        tokio::select! {
            () = self.ledger.raft.wait_damaged() => {}
            () = self.packets.raft.wait_damaged() => {}
        }
    }
}

/// Whether a shard has the packets of its set, and not the ledger.
pub(crate) fn is_packet_shard(shard: ShardId) -> bool {
    SetId::of_shard(shard).is_some_and(|set| set.packet_shard() == shard)
}

/// Asks a set for its read-only shards, the packet shard first.
#[derive(bilrost::Message)]
pub(crate) struct GetReadOnly {}

#[derive(bilrost::Message)]
pub(crate) struct ReadOnly {
    #[bilrost(1)]
    pub(crate) shards: Vec<ShardId>,
}

impl SetCall for GetReadOnly {
    type Service = SetShards;
    type Reply = ReadOnly;

    async fn run(self, shards: &SetShards) -> Result<ReadOnly, Failure> {
        let SetShards { ledger, packets, .. } = shards;
        futures::try_join!(ledger.catch_up(), packets.catch_up())?;

        let mut read_only = Vec::new();
        if packets.raft.is_read_only() {
            read_only.push(packets.raft.id());
        }
        if ledger.raft.is_read_only() {
            read_only.push(ledger.raft.id());
        }
        Ok(ReadOnly { shards: read_only })
    }
}
