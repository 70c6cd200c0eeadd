//! Maps accounts and packets to shards. The shard is computed from the id, so routing needs no
//! remote lookup.
//!
//! The ledger and the packets are each split into a fixed number of shards. A shard is one
//! shard, and every node has a replica of every shard.

use std::collections::BTreeMap;
use std::sync::Arc;

use redpacket_ledger::LedgerMachine;
use redpacket_packets::PacketsMachine;
use tercet_machine::{ShardId, TimestampMs};

use crate::failure::Failure;
use crate::shard::Shard;

/// A shard of the ledger.
pub(crate) type LedgerShard = Shard<LedgerMachine>;
/// A shard of the packets.
pub(crate) type PacketShard = Shard<PacketsMachine>;

/// All shards of this node. Invariant: at least one of each kind.
pub(crate) struct ShardMap {
    ledger: BTreeMap<ShardId, Arc<LedgerShard>>,
    ledger_shards: Vec<ShardId>,
    packets: BTreeMap<ShardId, Arc<PacketShard>>,
    packet_shards: Vec<ShardId>,
}

impl ShardMap {
    pub(crate) fn new(ledger: Vec<Arc<LedgerShard>>, packets: Vec<Arc<PacketShard>>) -> Self {
        assert!(
            !ledger.is_empty() && !packets.is_empty(),
            "there is at least one shard of each kind"
        );
        let ledger: BTreeMap<_, _> =
            ledger.into_iter().map(|shard| (shard.raft.id(), shard)).collect();
        let packets: BTreeMap<_, _> =
            packets.into_iter().map(|shard| (shard.raft.id(), shard)).collect();
        let ledger_shards = ledger.keys().copied().collect();
        let packet_shards = packets.keys().copied().collect();
        Self { ledger, ledger_shards, packets, packet_shards }
    }

    /// The id of the shard that holds an account.
    pub(crate) fn ledger_shard(&self, account: redpacket_ledger::AccountId) -> ShardId {
        redpacket_ledger::shard_for(account, &self.ledger_shards)
    }

    /// The shard that holds an account.
    pub(crate) fn ledger_for(&self, account: redpacket_ledger::AccountId) -> &Arc<LedgerShard> {
        &self.ledger[&self.ledger_shard(account)]
    }

    pub(crate) fn ledger_by_shard(&self, shard: ShardId) -> Option<&Arc<LedgerShard>> {
        self.ledger.get(&shard)
    }

    /// The shard that holds a packet.
    pub(crate) fn packet_for(&self, packet: redpacket_packets::PacketId) -> &Arc<PacketShard> {
        &self.packets[&redpacket_packets::shard_for(packet, &self.packet_shards)]
    }

    /// The first packet shard. It is authoritative for users, logins, chats and members.
    pub(crate) fn directory(&self) -> &Arc<PacketShard> {
        &self.packets[&self.packet_shards[0]]
    }

    /// All shards of the ledger, by number.
    pub(crate) fn ledger_shards(&self) -> impl Iterator<Item = &Arc<LedgerShard>> {
        self.ledger.values()
    }

    /// All packet shards, by number.
    pub(crate) fn packet_shards(&self) -> impl Iterator<Item = &Arc<PacketShard>> {
        self.packets.values()
    }

    /// The time by which sessions end: the latest current time of the packet shards on this node.
    pub(crate) fn now(&self) -> Result<TimestampMs, Failure> {
        self.packet_shards()
            .try_fold(TimestampMs(0), |latest, shard| Ok(latest.max(shard.raft.current_time()?)))
    }
}
