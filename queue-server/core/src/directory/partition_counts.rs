//! How many partitions a queue has. Every node needs the number for each call, so it is stored in
//! the directory (see `directory`). The partitions themselves are queues with locations of their
//! own.
//!
//! The number is raised only after the new partition was created, so every partition that it counts
//! exists. It is never lowered while the queue exists, because messages in the last partition could
//! no longer be received.

use std::collections::BTreeMap;

use tercet_machine::{Layout, LoadError, RowSource, Rows, Tagged};

use crate::storage::load::{read_name, scan};

/// The first byte of the key of a row with a number of partitions.
const ROW: u8 = 0x23;

/// Sets how many partitions a queue has.
///
/// Refuses: `NameInvalid` (also if the queue has no location), `TooManyPartitions`.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct SetPartitions {
    /// The queue's name.
    pub name: String,
    /// The number of partitions. A lower number than before is ignored. The exception is 0, which
    /// resets the number after the queue was deleted.
    pub partitions: u32,
}

#[derive(Debug, bilrost::Message)]
struct PartitionsRow(u32);

impl Tagged for PartitionsRow {}

/// The number of partitions of partitioned queues, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PartitionCounts(BTreeMap<String, u32>);

impl PartitionCounts {
    pub(crate) fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let mut counts = BTreeMap::new();
        scan(rows, ROW, &mut |key, value| {
            counts.insert(read_name(key)?, PartitionsRow::from_bytes(value)?.0);
            Ok(())
        })?;
        Ok(Self(counts))
    }

    /// The number of partitions of the queue `name`.
    pub(crate) fn get(&self, name: &str) -> u32 {
        self.0.get(name).copied().unwrap_or(1)
    }

    /// Returns the new number of partitions.
    pub(crate) fn set(&mut self, command: &SetPartitions, rows: &mut Rows) -> u32 {
        let name = command.name.clone();
        let key = [&[ROW], name.as_bytes()].concat().into();
        if command.partitions == 0 {
            if self.0.remove(&name).is_some() {
                rows.delete(key);
            }
        } else if command.partitions > self.get(&name) {
            rows.put(key, PartitionsRow(command.partitions).to_bytes());
            self.0.insert(name.clone(), command.partitions);
        }
        self.get(&name)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tercet_machine::{Layout as _, LogIndex, MemoryStore, ShardId, TimestampMs};

    use super::{ROW, SetPartitions};
    use crate::directory::command::{
        AssignLocation, DirectoryCommand, DirectoryRefusal, DirectoryReply, NameKind,
    };
    use crate::directory::machine::DirectoryMachine;
    use crate::limits::MAX_PARTITIONS;

    fn assign(name: &str) -> DirectoryCommand {
        let shards = vec![ShardId(1), ShardId(2)];
        let (kind, name, colocate_with) = (NameKind::Queue, name.to_owned(), String::new());
        DirectoryCommand::AssignLocation(AssignLocation { kind, name, shards, colocate_with })
    }

    fn set(name: &str, partitions: u32) -> DirectoryCommand {
        DirectoryCommand::SetPartitions(SetPartitions { name: name.to_owned(), partitions })
    }

    #[test]
    fn number_of_partitions_only_grows_until_the_queue_is_deleted() {
        let invalid = DirectoryReply::Location(Err(DirectoryRefusal::NameInvalid));
        let too_many = DirectoryReply::Location(Err(DirectoryRefusal::TooManyPartitions));
        let table = [
            (set("q", 3), invalid),
            (set("q.1", 3), invalid),
            (set("", 3), invalid),
            (set("Orders", 3), invalid),
            (set("orders", 1), DirectoryReply::Partitions(1)),
            (set("orders", 3), DirectoryReply::Partitions(3)),
            (set("orders", 2), DirectoryReply::Partitions(3)),
            (set("orders", MAX_PARTITIONS), DirectoryReply::Partitions(MAX_PARTITIONS)),
            (set("orders", MAX_PARTITIONS + 1), too_many),
            (set("orders", 0), DirectoryReply::Partitions(1)),
            (set("orders", 0), DirectoryReply::Partitions(1)),
            (set("orders", 2), DirectoryReply::Partitions(2)),
        ];
        let mut store = MemoryStore::default();
        let mut host = store.host::<DirectoryMachine>(ShardId::DIRECTORY).expect("empty store");
        store.run(&mut host, LogIndex(1), TimestampMs(1), &assign("orders")).expect("valid");
        for (index, (command, expected)) in (2..).zip(table) {
            let reply = store.run(&mut host, LogIndex(index), TimestampMs(index), &command);
            assert_eq!(reply.expect("command is valid"), expected, "{command:?}");
            let reloaded =
                store.host::<DirectoryMachine>(ShardId::DIRECTORY).expect("rows are valid");
            assert_eq!(reloaded.machine(), host.machine(), "after {command:?}");
        }
        let row = store.rows().find(|(key, _)| key.first() == Some(&ROW));
        let expected = (&Bytes::from_static(b"\x23orders"), &Bytes::from_static(&[0, 2]));
        assert_eq!(row, Some(expected));
        let names = [("orders", 2), ("Orders", 1), ("orders.0", 1), ("orders.1", 1), ("others", 1)];
        for (name, partitions) in names {
            assert_eq!(host.machine().partitions(name), partitions, "{name}");
        }
    }

    #[test]
    fn partitions_have_locations_of_their_own() {
        let mut store = MemoryStore::default();
        let mut host = store.host::<DirectoryMachine>(ShardId::DIRECTORY).expect("empty store");
        let reply = store.run(&mut host, LogIndex(1), TimestampMs(1), &assign("orders.1"));
        assert!(matches!(reply, Ok(DirectoryReply::Location(Ok(_)))), "{reply:?}");
        assert!(host.machine().location("orders.1").is_some());
        assert_eq!(host.machine().location("orders"), None);
    }

    #[test]
    fn formats_are_stable() {
        let command = set("ab", 258);
        assert_eq!(command.to_bytes(), Bytes::from_static(b"\x19\x07\x05\x02ab\x04\x82\x01"));
        assert_eq!(DirectoryCommand::from_bytes(&command.to_bytes()), Ok(command));
        let replies: [(DirectoryReply, &[u8]); 2] = [
            (DirectoryReply::Partitions(3), &[12, 3]),
            (DirectoryReply::Location(Err(DirectoryRefusal::TooManyPartitions)), &[5, 2, 4, 8]),
        ];
        for (reply, bytes) in replies {
            assert_eq!(reply.to_bytes(), Bytes::from_static(bytes));
            assert_eq!(DirectoryReply::from_bytes(&reply.to_bytes()), Ok(reply));
        }
    }
}
