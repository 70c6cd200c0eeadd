//! The directory: which replication group holds a queue or topic, and which key pairs may use it.
//! It runs in a replication group of its own.
//!
//! Only the replication group of a queue records whether the queue exists; the directory does not.
//! So a name keeps its location for ever, even if its queue is deleted or was never created. This
//! way, an interrupted create, or a delete during a create, cannot put one name into two
//! replication groups. The rows, by the first byte of their keys:
//!
//! ```text
//!  0x20 name of a queue -> group u32 | epoch u64      0x22 key pairs, see `key_pairs`
//!  0x21 name of a topic -> the same                   0x23 partitions, see `partition_counts`
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use machine::{Context, GroupId, Key, Layout, LoadError, Machine, RowSource, Rows};

use crate::directory_command::{
    AssignLocation, DirectoryCommand, DirectoryRefusal, DirectoryReply, NameKind, QueueLocation,
};
use crate::key_pairs::{KeyPair, KeyPairs};
use crate::limits::MAX_PARTITIONS;
use crate::load::{read_name, scan};
use crate::location_update::LocationUpdate;
use crate::names::{is_queue_name, stored_name};
use crate::partition::is_storable_name;
use crate::partition_counts::{PartitionCounts, SetPartitions};

const QUEUE_ROW: u8 = 0x20;
const TOPIC_ROW: u8 = 0x21;
/// Maximum number of names in a directory.
const MAX_NAMES: usize = 100_000;

/// The state of the directory. All of it is in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirectoryMachine {
    locations: BTreeMap<(NameKind, String), QueueLocation>,
    /// An index for lookups that ignore the case. For each name with upper-case letters it holds
    /// the kind, the name in lower case, and the name itself.
    mixed_case: BTreeSet<(NameKind, String, String)>,
    partitions: PartitionCounts,
    keys: KeyPairs,
}

impl DirectoryMachine {
    /// The location of a queue.
    #[must_use]
    pub fn location(&self, name: &str) -> Option<QueueLocation> {
        self.location_of(NameKind::Queue, name)
    }

    /// The location of a queue or topic.
    #[must_use]
    pub fn location_of(&self, kind: NameKind, name: &str) -> Option<QueueLocation> {
        self.locations.get(&(kind, stored_name(name).to_owned())).copied()
    }

    /// The names that equal `name` if the case is ignored. Their queues or topics may not exist.
    #[must_use]
    pub fn spellings(&self, kind: NameKind, name: &str) -> Vec<String> {
        let lower = name.to_ascii_lowercase();
        let entries = self.mixed_case.range((kind, lower.clone(), String::new())..);
        let mixed_case_names = entries
            .take_while(|(entry_kind, entry_lower, _)| *entry_kind == kind && *entry_lower == lower)
            .map(|(_, _, spelling)| spelling.clone());
        mixed_case_names.chain(self.location_of(kind, &lower).map(|_| lower.clone())).collect()
    }

    /// The number of partitions of the queue `name`: 1, unless it is partitioned. The result is
    /// also 1 if `name` addresses a single partition, such as `orders.1`.
    #[must_use]
    pub fn partitions(&self, name: &str) -> u32 {
        self.partitions.get(name)
    }

    /// The key pair with this id.
    #[must_use]
    pub fn key_pair(&self, id: &str) -> Option<&KeyPair> {
        self.keys.get(id)
    }

    /// All key pairs, in the order of their ids.
    pub fn key_pairs(&self) -> impl Iterator<Item = &KeyPair> {
        self.keys.all()
    }

    fn assign_location(
        &mut self,
        command: &AssignLocation,
        rows: &mut Rows,
    ) -> Result<QueueLocation, DirectoryRefusal> {
        if !is_storable_name(&command.name) {
            return Err(DirectoryRefusal::NameInvalid);
        }
        if let Some(location) = self.location_of(command.kind, &command.name) {
            return Ok(location);
        }
        let count_names = |group: &GroupId| {
            self.locations.values().filter(|assigned| assigned.group == *group).count()
        };
        let emptiest_group =
            || command.groups.iter().min_by_key(|group| (count_names(group), group.0));
        let colocate_with = self.location(&command.colocate_with).map(|location| location.group);
        let group =
            colocate_with.or_else(|| emptiest_group().copied()).ok_or(DirectoryRefusal::NoGroup)?;
        if self.locations.len() >= MAX_NAMES {
            return Err(DirectoryRefusal::DirectoryFull);
        }
        let location = QueueLocation { group, epoch: 1 };
        self.put_location(command.kind, &command.name, location, rows);
        Ok(location)
    }

    fn put_location(
        &mut self,
        kind: NameKind,
        name: &str,
        location: QueueLocation,
        rows: &mut Rows,
    ) {
        let name = stored_name(name).to_owned();
        let key_prefix = match kind {
            NameKind::Queue => QUEUE_ROW,
            NameKind::Topic => TOPIC_ROW,
        };
        rows.put([&[key_prefix], name.as_bytes()].concat().into(), location.to_bytes());
        self.insert(kind, name, location);
    }

    fn insert(&mut self, kind: NameKind, name: String, location: QueueLocation) {
        let lower = name.to_ascii_lowercase();
        if lower != name {
            self.mixed_case.insert((kind, lower, name.clone()));
        }
        self.locations.insert((kind, name), location);
    }

    fn set_partitions(
        &mut self,
        command: &SetPartitions,
        rows: &mut Rows,
    ) -> Result<u32, DirectoryRefusal> {
        if !is_queue_name(&command.name) || self.location(&command.name).is_none() {
            return Err(DirectoryRefusal::NameInvalid);
        }
        if command.partitions > MAX_PARTITIONS {
            return Err(DirectoryRefusal::TooManyPartitions);
        }
        Ok(self.partitions.set(command, rows))
    }
}

impl Machine for DirectoryMachine {
    type Command = DirectoryCommand;
    type Reply = DirectoryReply;

    fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let (partitions, keys) = (PartitionCounts::load(rows)?, KeyPairs::load(rows)?);
        let mut directory = Self { partitions, keys, ..Self::default() };
        for (kind, key_prefix) in [(NameKind::Queue, QUEUE_ROW), (NameKind::Topic, TOPIC_ROW)] {
            scan(rows, key_prefix, &mut |key, value| {
                directory.insert(kind, read_name(key)?, QueueLocation::from_bytes(value)?);
                Ok(())
            })?;
        }
        Ok(directory)
    }

    fn keys(&self, _command: &DirectoryCommand, _keys: &mut Vec<Key>) {}

    fn apply(
        &mut self,
        context: &Context,
        command: DirectoryCommand,
        rows: &mut Rows,
    ) -> DirectoryReply {
        match command {
            DirectoryCommand::AssignLocation(command) => {
                DirectoryReply::Location(self.assign_location(&command, rows))
            }
            DirectoryCommand::Key(command) => {
                DirectoryReply::KeyDone(self.keys.apply(context.now, command, rows))
            }
            DirectoryCommand::SetPartitions(command) => {
                self.set_partitions(&command, rows).map_or_else(
                    |refusal| DirectoryReply::Location(Err(refusal)),
                    DirectoryReply::Partitions,
                )
            }
        }
    }

    fn save(&mut self, _rows: &mut Rows) {}

    /// Stores the location of a migrated queue, unless the directory has one from a later
    /// migration.
    fn deliver(
        &mut self,
        _context: &Context,
        _source: GroupId,
        record: &Bytes,
        rows: &mut Rows,
    ) -> Result<(), String> {
        let update = LocationUpdate::from_bytes(record).map_err(|error| error.to_string())?;
        let current = self.location(&update.name);
        if current.is_some_and(|current| current.epoch < update.location.epoch) {
            self.put_location(NameKind::Queue, &update.name, update.location, rows);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use machine::{LogIndex, MemoryStore, TimestampMs};

    use crate::key_pairs::{Grant, KeyCommand, KeyRefusal, Secret};

    fn assign(name: &str, groups: &[u32], colocate_with: &str) -> DirectoryCommand {
        assign_command(NameKind::Queue, name, groups, colocate_with)
    }

    fn assign_topic(name: &str, groups: &[u32], colocate_with: &str) -> DirectoryCommand {
        assign_command(NameKind::Topic, name, groups, colocate_with)
    }

    fn assign_command(
        kind: NameKind,
        name: &str,
        groups: &[u32],
        colocate_with: &str,
    ) -> DirectoryCommand {
        let groups = groups.iter().copied().map(GroupId).collect();
        DirectoryCommand::AssignLocation(AssignLocation {
            kind,
            name: name.to_owned(),
            groups,
            colocate_with: colocate_with.to_owned(),
        })
    }

    fn secret(text: &str) -> Secret {
        Secret::new(text.to_owned())
    }

    fn grant(pattern: &str, permissions: u8) -> Vec<Grant> {
        vec![Grant { pattern: pattern.to_owned(), permissions }]
    }

    fn create(id: &str, text: &str, grants: Vec<Grant>) -> DirectoryCommand {
        DirectoryCommand::Key(KeyCommand::Create {
            id: id.to_owned(),
            secret: secret(text),
            grants,
        })
    }

    #[test]
    fn names_are_assigned_once_to_the_preferred_or_the_emptiest_group() {
        let table = [
            (assign("a", &[1, 2], ""), Ok(1)),
            (assign("b", &[1, 2], ""), Ok(2)),
            (assign("c", &[1, 2], "b"), Ok(2)),
            (assign("a", &[2], ""), Ok(1)),
            (assign("d", &[1, 2], ""), Ok(1)),
            (assign("A", &[2], ""), Ok(2)),
            (assign_topic("a", &[2], ""), Ok(2)),
            (assign_topic("a", &[1], ""), Ok(2)),
            (assign_topic("t", &[2], "a"), Ok(1)),
            (assign("e", &[], ""), Err(DirectoryRefusal::NoGroup)),
            (assign("e e", &[1], ""), Err(DirectoryRefusal::NameInvalid)),
        ];
        let mut store = MemoryStore::default();
        let mut host = store.host::<DirectoryMachine>(GroupId::DIRECTORY).expect("empty store");
        for (index, (command, expected)) in (1..).zip(table) {
            let reply = store
                .run(&mut host, LogIndex(index), TimestampMs(index), &command)
                .expect("command is valid");
            let DirectoryReply::Location(location) = reply else {
                panic!("unexpected reply to {command:?}")
            };
            assert_eq!(location.map(|location| location.group.0), expected, "{command:?}");
            let reloaded =
                store.host::<DirectoryMachine>(GroupId::DIRECTORY).expect("rows are valid");
            assert_eq!(reloaded.machine(), host.machine(), "after {command:?}");
        }
        let spellings = |kind, name| host.machine().spellings(kind, name);
        assert_eq!(spellings(NameKind::Queue, "a"), ["A", "a"]);
        assert_eq!(spellings(NameKind::Topic, "A"), ["a"]);
        assert!(spellings(NameKind::Queue, "t").is_empty());
    }

    #[test]
    fn keys_can_be_created_changed_and_revoked_and_are_stored() {
        let id = "AKIDa".to_owned();
        let rotate = KeyCommand::Rotate { id: id.clone(), secret: secret("new"), overlap_ms: 10 };
        let change = KeyCommand::Grant { id: id.clone(), grants: grant("*", 7) };
        let revoke = KeyCommand::Revoke { id: id.clone() };
        let missing = KeyCommand::Revoke { id: "AKIDb".to_owned() };
        let table = [
            (create("AKIDa", "old", grant("or*", 1)), Ok(())),
            (create("AKIDa", "other", vec![]), Err(KeyRefusal::KeyExists)),
            (create("a", "s", vec![]), Err(KeyRefusal::KeyInvalid)),
            (create("AKID", "s", vec![]), Err(KeyRefusal::KeyInvalid)),
            (create("AKIDb", "", vec![]), Err(KeyRefusal::KeyInvalid)),
            (create("AKIDb", "s", grant("", 1)), Err(KeyRefusal::KeyInvalid)),
            (create("AKIDb", "s", grant("a*b", 1)), Err(KeyRefusal::KeyInvalid)),
            (create("AKIDb", "s", grant("a", 8)), Err(KeyRefusal::KeyInvalid)),
            (DirectoryCommand::Key(missing), Err(KeyRefusal::KeyMissing)),
            (DirectoryCommand::Key(rotate), Ok(())),
            (DirectoryCommand::Key(change), Ok(())),
            (DirectoryCommand::Key(revoke), Ok(())),
        ];
        let mut store = MemoryStore::default();
        let mut host = store.host::<DirectoryMachine>(GroupId::DIRECTORY).expect("empty store");
        for (index, (command, expected)) in (1..).zip(table) {
            let reply = store
                .run(&mut host, LogIndex(index), TimestampMs(index), &command)
                .expect("command is valid");
            assert_eq!(reply, DirectoryReply::KeyDone(expected), "{command:?}");
            let reloaded =
                store.host::<DirectoryMachine>(GroupId::DIRECTORY).expect("rows are valid");
            assert_eq!(reloaded.machine(), host.machine(), "after {command:?}");
            // Entry 10 is the rotation. The old secret stays valid for 10 ms after it.
            if index == 10 {
                let pair = host.machine().key_pair("AKIDa").expect("key exists");
                let valid =
                    |now| pair.secrets(TimestampMs(now)).map(Secret::expose).collect::<Vec<_>>();
                assert_eq!((valid(19), valid(20)), (vec!["new", "old"], vec!["new"]));
            }
        }
        assert_eq!(host.machine().key_pairs().count(), 0);
    }

    #[test]
    fn grant_changes_only_the_given_patterns() {
        let mut store = MemoryStore::default();
        let mut host = store.host::<DirectoryMachine>(GroupId::DIRECTORY).expect("empty store");
        let change = |pattern, permissions| {
            let (id, grants) = ("AKIDa".to_owned(), grant(pattern, permissions));
            DirectoryCommand::Key(KeyCommand::Grant { id, grants })
        };
        let table = [
            (create("AKIDa", "s", grant("a", 1)), vec![("a", 1)]),
            (change("b*", 2), vec![("a", 1), ("b*", 2)]),
            (change("a", 4), vec![("b*", 2), ("a", 4)]),
            (change("b*", 0), vec![("a", 4)]),
            (change("A", 1), vec![("a", 4), ("A", 1)]),
        ];
        for (index, (command, expected)) in (1..).zip(table) {
            let reply = store
                .run(&mut host, LogIndex(index), TimestampMs(index), &command)
                .expect("command is valid");
            assert_eq!(reply, DirectoryReply::KeyDone(Ok(())), "{command:?}");
            let pair = host.machine().key_pair("AKIDa").expect("key exists");
            let grants =
                pair.grants.iter().map(|grant| (grant.pattern.as_str(), grant.permissions));
            assert_eq!(grants.collect::<Vec<_>>(), expected, "{command:?}");
        }
    }

    #[test]
    fn formats_are_stable() {
        let hex =
            |bytes: &Bytes| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let id = || "AKIDa".to_owned();
        let commands = [
            (assign("ab", &[1, 258], "c"), "01010000000261620000000200000001000001020000000163"),
            (
                create("AKIDa", "s", grant("q*", 3)),
                "0200000005414b4944610000000173000000010000000271 2a03",
            ),
            (
                DirectoryCommand::Key(KeyCommand::Rotate {
                    id: id(),
                    secret: secret("t"),
                    overlap_ms: 5,
                }),
                "0300000005414b49446100000001740000000000000005",
            ),
            (
                DirectoryCommand::Key(KeyCommand::Grant { id: id(), grants: grant("q", 1) }),
                "0400000005414b49446100000001000000017101",
            ),
            (DirectoryCommand::Key(KeyCommand::Revoke { id: id() }), "0500000005414b494461"),
        ];
        for (command, golden) in commands {
            assert_eq!(hex(&command.to_bytes()), golden.replace(' ', ""), "{command:?}");
            assert_eq!(DirectoryCommand::from_bytes(&command.to_bytes()), Ok(command));
        }
        let replies = [
            (
                DirectoryReply::Location(Ok(QueueLocation { group: GroupId(3), epoch: 1 })),
                "0101000000030000000000000001",
            ),
            (DirectoryReply::Location(Err(DirectoryRefusal::NoGroup)), "010002"),
            (DirectoryReply::KeyDone(Err(KeyRefusal::KeyMissing)), "020006"),
            (DirectoryReply::KeyDone(Ok(())), "0201"),
        ];
        for (reply, golden) in replies {
            assert_eq!(hex(&reply.to_bytes()), golden, "{reply:?}");
            assert_eq!(DirectoryReply::from_bytes(&reply.to_bytes()), Ok(reply));
        }
        let mut store = MemoryStore::default();
        let mut host = store.host::<DirectoryMachine>(GroupId::DIRECTORY).expect("empty store");
        let rotate = DirectoryCommand::Key(KeyCommand::Rotate {
            id: id(),
            secret: secret("t"),
            overlap_ms: 5,
        });
        for (index, command) in (1..).zip([create("AKIDa", "s", grant("q*", 3)), rotate]) {
            store
                .run(&mut host, LogIndex(index), TimestampMs(index), &command)
                .expect("command is valid");
        }
        let row = store
            .rows()
            .find(|(key, _)| key.first() == Some(&0x22))
            .map(|(key, value)| (hex(key), hex(value)));
        let golden = "01 00000005414b494461 0000000174 01 0000000173 0000000000000007 \
                      00000001 00000002712a03 0000000000000001 0000000000000002";
        assert_eq!(row, Some(("22414b494461".to_owned(), golden.replace(' ', ""))));
    }
}
