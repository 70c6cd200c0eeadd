//! Maps accounts and packets to shards. The shard is computed from the id, so routing needs no
//! remote lookup.
//!
//! The ledger and the packets are each split into a fixed number of shards. A shard is one Raft
//! group, and every node has a replica of every shard.

use std::collections::BTreeMap;
use std::sync::Arc;

use redpacket_ledger::LedgerMachine;
use redpacket_packets::PacketsMachine;
use tercet_machine::{GroupId, TimestampMs};

use crate::failure::Failure;
use crate::shard::Shard;

/// A shard of the ledger.
pub(crate) type LedgerShard = Shard<LedgerMachine>;
/// A shard of the packets, also called a packet group.
pub(crate) type PacketShard = Shard<PacketsMachine>;

/// All shards of this node. Invariant: at least one of each kind.
pub(crate) struct ShardMap {
    ledger: BTreeMap<GroupId, Arc<LedgerShard>>,
    ledger_groups: Vec<GroupId>,
    packets: BTreeMap<GroupId, Arc<PacketShard>>,
    packet_groups: Vec<GroupId>,
}

impl ShardMap {
    pub(crate) fn new(ledger: Vec<Arc<LedgerShard>>, packets: Vec<Arc<PacketShard>>) -> Self {
        assert!(
            !ledger.is_empty() && !packets.is_empty(),
            "there is at least one shard of each kind"
        );
        let ledger: BTreeMap<_, _> =
            ledger.into_iter().map(|shard| (shard.group.id(), shard)).collect();
        let packets: BTreeMap<_, _> =
            packets.into_iter().map(|shard| (shard.group.id(), shard)).collect();
        let ledger_groups = ledger.keys().copied().collect();
        let packet_groups = packets.keys().copied().collect();
        Self { ledger, ledger_groups, packets, packet_groups }
    }

    /// The id of the shard that holds an account.
    pub(crate) fn ledger_group(&self, account: redpacket_ledger::AccountId) -> GroupId {
        redpacket_ledger::shard_for(account, &self.ledger_groups)
    }

    /// The shard that holds an account.
    pub(crate) fn ledger_for(&self, account: redpacket_ledger::AccountId) -> &Arc<LedgerShard> {
        &self.ledger[&self.ledger_group(account)]
    }

    pub(crate) fn ledger_by_group(&self, group: GroupId) -> Option<&Arc<LedgerShard>> {
        self.ledger.get(&group)
    }

    /// The shard that holds a packet.
    pub(crate) fn packet_for(&self, packet: redpacket_packets::PacketId) -> &Arc<PacketShard> {
        &self.packets[&redpacket_packets::group_for(packet, &self.packet_groups)]
    }

    /// The first packet group. It is authoritative for users, logins, chats and members.
    pub(crate) fn directory(&self) -> &Arc<PacketShard> {
        &self.packets[&self.packet_groups[0]]
    }

    /// All shards of the ledger, by number.
    pub(crate) fn ledger_shards(&self) -> impl Iterator<Item = &Arc<LedgerShard>> {
        self.ledger.values()
    }

    /// All packet groups, by number.
    pub(crate) fn packet_shards(&self) -> impl Iterator<Item = &Arc<PacketShard>> {
        self.packets.values()
    }

    /// The time by which sessions end: the latest current time of the packet groups on this node.
    pub(crate) fn now(&self) -> Result<TimestampMs, Failure> {
        self.packet_shards()
            .try_fold(TimestampMs(0), |latest, shard| Ok(latest.max(shard.group.current_time()?)))
    }
}
