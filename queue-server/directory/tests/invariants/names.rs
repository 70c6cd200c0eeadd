//! The assignment of names to shards, and to teams.

use tercet_machine::{MemoryStore, ShardId};
use tercet_queue_core::NameKind;
use tercet_queue_directory::{DirectoryMachine, DirectoryRefusal, DirectoryReply, Teams};

use crate::commands::{assign, assign_topic, run};

#[test]
fn names_are_assigned_once_to_the_preferred_or_the_emptiest_shard() {
    let table = [
        (assign("a", &[1, 2], ""), Ok(1)),
        (assign("b", &[1, 2], ""), Ok(2)),
        (assign("c", &[1, 2], "b"), Ok(2)),
        (assign("a", &[2], ""), Ok(1)),
        (assign("d", &[1, 2], ""), Ok(1)),
        (assign("A", &[2], ""), Ok(2)),
        (assign_topic("a", &[2], ""), Ok(2)),
        (assign_topic("a", &[1], ""), Ok(2)),
        (assign_topic("t", &[1, 2], "a"), Ok(1)),
        // The preferred shard has no leader.
        (assign_topic("u", &[2], "a"), Ok(2)),
        (assign("e", &[], ""), Err(DirectoryRefusal::NoShard)),
        (assign("e e", &[1], ""), Err(DirectoryRefusal::NameInvalid)),
    ];
    let mut store = MemoryStore::default();
    let mut host = store.host::<DirectoryMachine>(ShardId::DIRECTORY).expect("empty store");
    for (index, (command, expected)) in (1..).zip(table) {
        let reply = run(&mut store, &mut host, index, &command);
        let DirectoryReply::Location(location) = reply else {
            panic!("unexpected reply to {command:?}")
        };
        assert_eq!(location.map(|assigned| assigned.location.shard.0), expected, "{command:?}");
    }
    let spellings = |kind, name| host.machine().spellings(kind, name);
    assert_eq!(spellings(NameKind::Queue, "a"), ["A", "a"]);
    assert_eq!(spellings(NameKind::Topic, "A"), ["a"]);
    assert!(spellings(NameKind::Queue, "t").is_empty());
}

#[test]
fn a_name_belongs_to_the_widest_pattern_that_matches_it() {
    let patterns = ["*", "bill-eu-*", "bill-*", "bill-x", "bill", "log", "log*", "orders", "z*"];
    let teams: Teams = patterns.into_iter().collect();
    for (name, team) in [
        ("bill-eu-1", Some("bill-*")),
        ("bill-x", Some("bill-*")),
        ("bill-", Some("bill-*")),
        ("bill", Some("bill")),
        ("billy", None),
        ("log", Some("log*")),
        ("orders/audit", Some("orders")),
        ("orders2", None),
        ("a", None),
    ] {
        assert_eq!(teams.of(name), team, "{name}");
    }
}
