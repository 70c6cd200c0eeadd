//! The bytes of commands, replies and rows. Stored data has them, so they must not change.

use tercet_machine::{Layout as _, LogIndex, MemoryStore, ShardId, TimestampMs};
use tercet_queue_core::Creator;
use tercet_queue_core::{NameKind, QueueLocation};
use tercet_queue_directory::{
    Assignment, DirectoryCommand, DirectoryMachine, DirectoryRefusal, DirectoryReply, KeyCommand,
    KeyRefusal, Trust, WrappedKey, WrappedKeys,
};

use crate::commands::{assign, create, grant, secret};

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn commands_are_stable() {
    let id = || "AKIDa".to_owned();
    let commands = [
        (assign("ab", &[1, 258], "c"), "050c090261620401008201050163"),
        (create("AKIDa", "s", grant("q*", 3)), "211609140505414b494461050301017305060502712a0403"),
        (
            DirectoryCommand::Key(KeyCommand::Rotate {
                id: id(),
                secret: secret("t"),
                overlap_ms: 5,
                by: Creator::default(),
            }),
            "21100d0e0505414b49446105030101740405",
        ),
        (
            DirectoryCommand::Key(KeyCommand::Grant {
                id: id(),
                grants: grant("q", 1),
                by: Creator::default(),
            }),
            "2110110e0505414b49446105050501710401",
        ),
        (DirectoryCommand::Key(KeyCommand::Revoke { id: id() }), "210915070505414b494461"),
        (DirectoryCommand::Tick, "1d00"),
        (
            DirectoryCommand::Key(KeyCommand::SetTrust {
                id: id(),
                trust: Trust::default(),
                by: Creator::default(),
            }),
            "210925070505414b494461",
        ),
        (
            DirectoryCommand::Key(KeyCommand::CreateRole {
                id: "role/a".to_owned(),
                secret: secret("s"),
                grants: grant("q", 48),
                by: Creator::default(),
                trust: Trust {
                    issuer: "i".to_owned(),
                    audience: "a".to_owned(),
                    claim: "c".to_owned(),
                    subject: "s".to_owned(),
                    max_session_s: 60,
                },
            }),
            "212621240506726f6c652f61050301017305050501710430050e050169050161050163050173043c",
        ),
        (
            DirectoryCommand::SetDataKeys(WrappedKeys {
                revision: 2,
                keys: vec![WrappedKey { id: 7, key: secret("k") }],
                signing_key: None,
            }),
            "310b040205070407050301016b",
        ),
        (
            DirectoryCommand::RequireTls {
                kind: NameKind::Topic,
                name: "t".to_owned(),
                permissions: 1,
            },
            "350704020501740401",
        ),
    ];
    for (command, golden) in commands {
        assert_eq!(hex(&command.to_bytes()), golden.replace(' ', ""), "{command:?}");
        assert_eq!(DirectoryCommand::from_bytes(&command.to_bytes()), Ok(command));
    }
}

#[test]
fn replies_and_rows_are_stable() {
    let replies = [
        (
            DirectoryReply::Location(Ok(Assignment {
                location: QueueLocation { shard: ShardId(3), revision: 1 },
                token: 2,
            })),
            "050a01080504040304010402",
        ),
        (DirectoryReply::Location(Err(DirectoryRefusal::NoShard)), "05020402"),
        (DirectoryReply::KeyDone(Err(KeyRefusal::KeyMissing)), "09020406"),
        (DirectoryReply::KeyDone(Ok(())), "09020100"),
    ];
    for (reply, golden) in replies {
        assert_eq!(hex(&reply.to_bytes()), golden, "{reply:?}");
        assert_eq!(DirectoryReply::from_bytes(&reply.to_bytes()), Ok(reply));
    }
    let mut store = MemoryStore::default();
    let mut host = store.host::<DirectoryMachine>(ShardId::DIRECTORY).expect("empty store");
    let rotate = DirectoryCommand::Key(KeyCommand::Rotate {
        id: "AKIDa".to_owned(),
        secret: secret("t"),
        overlap_ms: 5,
        by: Creator::default(),
    });
    for (index, command) in (1..).zip([create("AKIDa", "s", grant("q*", 3)), rotate]) {
        tercet_recorder::run(&mut store, &mut host, LogIndex(index), TimestampMs(index), &command)
            .expect("command is valid");
    }
    let row = store
        .rows()
        .find(|(key, _)| key.first() == Some(&0x22))
        .map(|(key, value)| (hex(key), hex(value)));
    let golden = "0505414b494461050301017405070103010173040705060502712a040304010402";
    assert_eq!(row, Some(("22414b494461".to_owned(), golden.replace(' ', ""))));
}
