//! Random commands of all kinds on a few names. A refused one changes nothing, and a restart loses
//! nothing.

use proptest::prelude::*;
use tercet_machine::{FeatureLevel, LogIndex, MemoryStore, ShardId, TimestampMs};
use tercet_queue_core::Creator;
use tercet_queue_core::NameKind;
use tercet_queue_directory::{
    DirectoryCommand, DirectoryMachine, DirectoryReply, KeyCommand, Quota, Trust, WrappedKey,
    WrappedKeys,
};

use crate::commands::{assign, assign_topic, create, grant, secret};

const NAMES: [&str; 4] = ["a-1", "a-2", "b", "not valid"];
const PATTERNS: [&str; 4] = ["a-*", "b", "*", "*a"];
const IDS: [&str; 4] = ["AKIDone", "AKIDtwo", "role/one", "not valid"];

/// One command of each kind. `subject` selects its name, pattern or id, and `token` is of the last
/// assignment.
fn commands(subject: usize, number: u8, token: u64, now: TimestampMs) -> Vec<DirectoryCommand> {
    let name = NAMES[subject];
    let pattern = PATTERNS[subject];
    let quota =
        Quota { pattern: pattern.into(), max_queues: Some(number.into()), ..Quota::default() };
    let keys = (0..=number).map(|id| WrappedKey { id: id.into(), key: secret("key") }).collect();
    let mut commands = vec![
        assign(name, &[1, 2], ""),
        assign_topic(name, &[1, 2], NAMES[usize::from(number)]),
        create(IDS[subject], "secret", grant(pattern, number)),
        DirectoryCommand::Tick,
        DirectoryCommand::SetQuota(quota),
        DirectoryCommand::DeleteQuota(pattern.into()),
        DirectoryCommand::ReportUnused { name: name.into(), token },
        DirectoryCommand::SetDataKeys(WrappedKeys {
            revision: subject as u64,
            keys,
            signing_key: None,
        }),
        DirectoryCommand::RequireTls {
            kind: NameKind::Queue,
            name: name.into(),
            permissions: number,
        },
    ];
    commands.extend(key_commands(IDS[subject], number, now).map(DirectoryCommand::Key));
    commands
}

fn key_commands(id: &str, number: u8, now: TimestampMs) -> [KeyCommand; 7] {
    let duration_ms = u64::from(number) * 60_000;
    let grants = grant(PATTERNS[usize::from(number)], number);
    let by = Creator { credential: IDS[usize::from(number)].into(), person: String::new() };
    let trust = Trust {
        issuer: "https://issuer.example".into(),
        audience: "tercet".into(),
        claim: "sub".into(),
        subject: "*".repeat(number.into()),
        max_session_s: 900,
    };
    [
        KeyCommand::Rotate {
            id: id.into(),
            secret: secret("next"),
            overlap_ms: duration_ms,
            by: by.clone(),
        },
        KeyCommand::Grant { id: id.into(), grants: grants.clone(), by: by.clone() },
        KeyCommand::Revoke { id: id.into() },
        KeyCommand::Update {
            id: id.into(),
            name: Some("new".into()),
            expires: Some(now.plus(duration_ms)),
            by: by.clone(),
        },
        KeyCommand::RecordUse { ids: vec![id.into()], with_former: vec![by.credential.clone()] },
        KeyCommand::CreateRole {
            id: id.into(),
            secret: secret("role"),
            grants,
            trust: trust.clone(),
            by: by.clone(),
        },
        KeyCommand::SetTrust { id: id.into(), trust, by },
    ]
}

const CASES: u32 = if cfg!(feature = "slow") { 256 } else { 16 };

proptest! {
    #![proptest_config(ProptestConfig::with_cases(CASES))]

    #[test]
    fn a_refusal_changes_nothing_and_the_state_is_a_function_of_the_rows(
        steps in prop::collection::vec((any::<prop::sample::Index>(), 0..4_usize, 0..4_u8), 1..200),
    ) {
        let mut store = MemoryStore::with_feature_level(FeatureLevel::LATEST);
        let mut host = store.host::<DirectoryMachine>(ShardId::DIRECTORY).expect("empty store");
        let mut token = 0;
        for (index, (kind, subject, number)) in (1..).zip(steps) {
            let before = store.host::<DirectoryMachine>(ShardId::DIRECTORY).expect("valid rows");
            prop_assert_eq!(before.machine(), host.machine());
            let now = TimestampMs(index * 10_000);
            let commands = commands(subject, number, token, now);
            let command = kind.get(&commands);
            let reply = tercet_recorder::run(&mut store, &mut host, LogIndex(index), now, command);
            match reply.expect("it is applied") {
                DirectoryReply::Location(Ok(assignment)) => token = assignment.token,
                DirectoryReply::Location(Err(_))
                | DirectoryReply::Done(Err(_))
                | DirectoryReply::KeyDone(Err(_)) => {
                    prop_assert_eq!(before.machine(), host.machine(), "{:?}", command);
                }
                _ => {}
            }
        }
    }
}
