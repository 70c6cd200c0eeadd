//! The shards of a cluster and the zones of its nodes. The host of the directory keeps them,
//! whatever its state machine is.
//!
//! A *unit* is a fixed number of consecutive shards that have the same members. The topology has
//! only the first members of each unit. Raft alone knows the current ones.

use std::collections::BTreeMap;

use crate::contract::LoadError;
use crate::count::Count as _;
use crate::entry::SystemCommand;
use crate::host_rows::HostKey;
use crate::ids::ShardId;
use crate::limits::MAX_SHARDS;
use crate::rows::{RowSource, Rows};
use crate::{Key, Layout as _, Tagged};

/// Consecutive shards that are placed together.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Unit {
    /// The nodes that initialize its shards. The first one is the preferred leader.
    #[bilrost(1)]
    pub first_members: Vec<u64>,
}

/// The shards of a cluster, numbered from 1, and the zones of its nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Topology {
    /// The number of consecutive shards that form a unit. It is 0 until there is a unit.
    #[bilrost(1)]
    pub shards_per_unit: u32,
    /// In the order of their shards.
    #[bilrost(2)]
    pub units: Vec<Unit>,
    /// The nodes that have a zone.
    #[bilrost(3)]
    pub zones: BTreeMap<u64, String>,
}

impl Tagged for Topology {}

impl Topology {
    /// The key of its row.
    #[must_use]
    pub fn key() -> Key {
        HostKey::Topology.to_bytes()
    }

    /// Reads it from the rows of a shard. It is empty in all shards but the directory.
    ///
    /// Errors: the store failed, or the row does not decode.
    pub fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        Ok(HostKey::Topology.load(rows)?.unwrap_or_default())
    }

    /// Writes its row.
    pub fn put(&self, rows: &mut Rows) {
        HostKey::Topology.put(self, rows);
    }

    /// The number of shards, without the directory.
    #[must_use]
    pub fn shard_count(&self) -> u32 {
        u32::try_from(self.units.len()).unwrap_or(u32::MAX).saturating_mul(self.shards_per_unit)
    }

    /// The unit of a shard, with its number from 0. Returns `None` if the shard is not listed.
    #[must_use]
    pub fn unit_of(&self, shard: ShardId) -> Option<(u32, &Unit)> {
        let number = shard.0.checked_sub(1)?.checked_div(self.shards_per_unit)?;
        Some((number, self.units.get(number as usize)?))
    }

    /// Applies a command if it changes the topology. Returns whether it did.
    pub fn apply(&mut self, command: SystemCommand) -> bool {
        match command {
            SystemCommand::AddUnits { first, shards_per_unit, units } => {
                self.add_units(first, shards_per_unit, units)
            }
            SystemCommand::SetZone { node, zone } if zone.is_empty() => {
                self.zones.remove(&node).is_some()
            }
            SystemCommand::SetZone { node, zone } => {
                self.zones.insert(node, zone);
                true
            }
            _ => false,
        }
    }

    /// Appends units whose shards are numbered from `first`. Returns false, and changes nothing, if
    /// those are not the next numbers, or the units are invalid.
    fn add_units(&mut self, first: ShardId, shards_per_unit: u32, units: Vec<Unit>) -> bool {
        if first.0 != self.shard_count().saturating_add(1) {
            return false;
        }
        if shards_per_unit == 0
            || (!self.units.is_empty() && shards_per_unit != self.shards_per_unit)
        {
            return false;
        }

        let unit_count = self.units.len().plus(units.len());
        if unit_count.saturating_mul(shards_per_unit as usize) > MAX_SHARDS as usize {
            return false;
        }
        if units.iter().any(|unit| unit.first_members.is_empty()) {
            return false;
        }

        self.shards_per_unit = shards_per_unit;
        self.units.extend(units);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(first: u32, shards_per_unit: u32, units: usize) -> SystemCommand {
        let units = vec![Unit { first_members: vec![2, 1, 3] }; units];
        SystemCommand::AddUnits { first: ShardId(first), shards_per_unit, units }
    }

    #[test]
    fn units_are_added_once_and_in_order() {
        let mut topology = Topology::default();
        let too_many = MAX_SHARDS as usize / 2;
        for (command, count) in [
            (add(2, 2, 1), 0),
            (add(1, 0, 1), 0),
            (add(1, 2, 2), 4),
            (add(1, 2, 2), 4),
            (add(5, 1, 1), 4),
            (add(5, 2, too_many), 4),
            (add(5, 2, 1), 6),
        ] {
            topology.apply(command.clone());
            assert_eq!(topology.shard_count(), count, "{command:?}");
        }
        let units = [0, 1, 2, 3, 6, 7].map(|id| topology.unit_of(ShardId(id)).map(|unit| unit.0));
        assert_eq!(units, [None, Some(0), Some(0), Some(1), Some(2), None]);
    }

    #[test]
    fn topology_has_golden_bytes() {
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let zone = SystemCommand::SetZone { node: 3, zone: "a".to_owned() };
        let commands = [add(1, 2, 1), zone];
        let mut topology = Topology::default();
        let encoded = commands.map(|command| {
            let bytes = command.to_bytes();
            assert!(topology.apply(SystemCommand::from_bytes(&bytes).expect("it decodes")));
            hex(&bytes)
        });
        let row = [hex(&Topology::key()), hex(&topology.to_bytes())];
        let golden =
            "110c040104020506040200010003 15050403050161 09 040205060402000100030503030161";
        assert_eq!([encoded, row].concat().join(" "), golden);
    }
}
