//! Key pairs and their grants, and the data keys.

use tercet_machine::{MemoryStore, ShardId, TimestampMs};
use tercet_queue_core::limits::MAX_SECRET_BYTES;
use tercet_queue_core::{Creator, EncryptedSecret};
use tercet_queue_directory::limits::MAX_DATA_KEYS;
use tercet_queue_directory::{
    DirectoryCommand, DirectoryMachine, DirectoryRefusal, DirectoryReply, Grant, KeyCommand,
    KeyPair, KeyRefusal, Permission, WrappedKey, WrappedKeys,
};

use crate::commands::{create, grant, run, secret};

#[test]
fn keys_can_be_created_changed_and_revoked_and_are_stored() {
    let id = "AKIDa".to_owned();
    let rotate = KeyCommand::Rotate {
        id: id.clone(),
        secret: secret("new"),
        overlap_ms: 10,
        by: Creator::default(),
    };
    let change =
        KeyCommand::Grant { id: id.clone(), grants: grant("*", 7), by: Creator::default() };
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
        (create("AKIDb", "s", grant("a", 64)), Err(KeyRefusal::KeyInvalid)),
        (DirectoryCommand::Key(missing), Err(KeyRefusal::KeyMissing)),
        (DirectoryCommand::Key(rotate), Ok(())),
        (DirectoryCommand::Key(change), Ok(())),
        (DirectoryCommand::Key(revoke), Ok(())),
    ];
    let mut store = MemoryStore::default();
    let mut host = store.host::<DirectoryMachine>(ShardId::DIRECTORY).expect("empty store");
    for (index, (command, expected)) in (1..).zip(table) {
        let reply = run(&mut store, &mut host, index, &command);
        assert_eq!(reply, DirectoryReply::KeyDone(expected), "{command:?}");
        // Entry 10 is the rotation. The old secret stays valid for 10 ms after it.
        if index == 10 {
            let pair = host.machine().key_pair("AKIDa").expect("key exists");
            let valid = |now| {
                pair.secrets(TimestampMs(now)).map(EncryptedSecret::ciphertext).collect::<Vec<_>>()
            };
            assert_eq!((valid(19), valid(20)), (vec!["new", "old"], vec!["new"]));
        }
    }
    assert_eq!(host.machine().key_pairs().count(), 0);
}

#[test]
fn grant_changes_only_the_given_patterns() {
    let mut store = MemoryStore::default();
    let mut host = store.host::<DirectoryMachine>(ShardId::DIRECTORY).expect("empty store");
    let change = |pattern, permissions| {
        let (id, grants) = ("AKIDa".to_owned(), grant(pattern, permissions));
        DirectoryCommand::Key(KeyCommand::Grant { id, grants, by: Creator::default() })
    };
    let table = [
        (create("AKIDa", "s", grant("a", 1)), vec![("a", 1)]),
        (change("b*", 2), vec![("a", 1), ("b*", 2)]),
        (change("a", 4), vec![("b*", 2), ("a", 4)]),
        (change("b*", 0), vec![("a", 4)]),
        (change("A", 1), vec![("a", 4), ("A", 1)]),
    ];
    for (index, (command, expected)) in (1..).zip(table) {
        let reply = run(&mut store, &mut host, index, &command);
        assert_eq!(reply, DirectoryReply::KeyDone(Ok(())), "{command:?}");
        let pair = host.machine().key_pair("AKIDa").expect("key exists");
        let grants = pair.grants.iter().map(|grant| (grant.pattern.as_str(), grant.permissions));
        assert_eq!(grants.collect::<Vec<_>>(), expected, "{command:?}");
    }
}

#[test]
fn grants_apply_to_matching_names_and_secrets_are_not_printed() {
    let table = [
        ("orders", 1, Permission::Send, "orders", true),
        ("orders", 1, Permission::Send, "Orders", false),
        ("orders", 1, Permission::Send, "orders.fifo", false),
        ("orders.fifo", 1, Permission::Send, "orders.fifo", true),
        ("orders", 1, Permission::Send, "orders2", false),
        ("orders", 1, Permission::Receive, "orders", false),
        ("or*", 6, Permission::Manage, "orders", true),
        ("or*", 6, Permission::Manage, "ORDERS", false),
        ("*", 7, Permission::Manage, "", true),
        ("or*", 7, Permission::Manage, "", false),
    ];
    for (pattern, permissions, permission, queue, expected) in table {
        let now = TimestampMs(1);
        let grants = vec![Grant { pattern: pattern.to_owned(), permissions }];
        let pair = KeyPair {
            id: "AKIDa".to_owned(),
            secret: EncryptedSecret::new("hush".to_owned()),
            grants,
            created: now,
            rotated: now,
            ..KeyPair::default()
        };
        assert_eq!(
            pair.allows(permission, queue),
            expected,
            "{pattern} {permissions} {permission:?} {queue:?}"
        );
        assert!(!format!("{pair:?}").contains("hush"));
    }
}

#[test]
fn data_keys_are_limited_by_their_number_and_not_by_the_size_of_the_command() {
    let mut store = MemoryStore::default();
    let mut host = store.host::<DirectoryMachine>(ShardId::DIRECTORY).expect("empty store");
    let longest = secret(&"k".repeat(MAX_SECRET_BYTES));
    let table =
        [(MAX_DATA_KEYS, Ok(())), (MAX_DATA_KEYS + 1, Err(DirectoryRefusal::TooManyDataKeys))];

    for (revision, (count, expected)) in (0..).zip(table) {
        let ids = (0..=u32::MAX).rev().take(count);
        let keys = ids.map(|id| WrappedKey { id, key: longest.clone() }).collect();
        let signing_key = Some(secret(&"s".repeat(4_096)));
        let command = DirectoryCommand::SetDataKeys(WrappedKeys { revision, keys, signing_key });

        let reply = run(&mut store, &mut host, revision + 1, &command);
        assert_eq!(reply, DirectoryReply::Done(expected), "{count} keys");
    }
}
