//! Log entries: golden bytes, batching, feature levels, and entries that halt the shard.

use bytes::Bytes;
use proptest::prelude::*;
use tercet_machine::{
    Answer, Command, DecodeError, Destination, EntryView, EntryWriter, FeatureLevel, HaltReason,
    Host, Layout as _, LoadError, LogIndex, OutboxStream, RequestId, RowSource as _, ShardId,
    SystemCommand, TimestampMs,
};

use crate::counter::{Counter, CounterCommand, SHARD, TestHost, command, entry, number, reply};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn entries_have_golden_bytes() {
    let request = RequestId { session: 7, sequence: 8, owner: 9, digest: 10 };
    let deliver = SystemCommand::Deliver {
        source: ShardId(4),
        stream: OutboxStream(0x0203),
        incarnation: 1,
        first: 9,
        records: vec![Bytes::from_static(b"r")],
    };
    let header = "01".to_owned() + "000000000000000a" + "000000000000005f";
    let no_request_id = "0000000000000000";
    let table = [
        (vec![], "0000".to_owned()),
        (
            vec![(request, command(CounterCommand::Add(2)))],
            "0001".to_owned()
                + "00000000000000070000000000000008"
                + "0000000000000009000000000000000a"
                + "01"
                + "00000009"
                + "010000000000000002",
        ),
        (
            vec![(
                RequestId::NONE,
                Command::System(SystemCommand::OpenSession { id: 3, owner: 4 }),
            )],
            "0001".to_owned() + no_request_id + "00" + "00000006" + "010404030404",
        ),
        (
            vec![(RequestId::NONE, Command::System(deliver))],
            "0001".to_owned() + no_request_id + "00" + "0000000e" + "050c040404830304010409050172",
        ),
        (
            vec![(
                RequestId::NONE,
                Command::System(SystemCommand::Acknowledge { target: ShardId(5).into(), upto: 6 }),
            )],
            "0001".to_owned() + no_request_id + "00" + "00000008" + "0906050204050406",
        ),
    ];
    for (commands, tail) in table {
        let bytes = entry(10, &commands);
        assert_eq!(hex(&bytes), header.clone() + &tail);
        let view = EntryView::decode(bytes.clone()).expect("an entry decodes");
        assert_eq!((view.timestamp, view.seed, view.commands), (TimestampMs(10), 0x5f, commands));
        for length in 0..bytes.len() {
            assert!(EntryView::decode(bytes.slice(..length)).is_err(), "cut to {length}");
        }
    }
}

#[test]
fn shard_halts_before_an_entry_that_does_not_decode() {
    let unknown_version = Bytes::from_static(&[2, 0, 0]);
    let unknown_command = Command::Machine(Bytes::from_static(&[9]));
    let unknown = |what, tag| DecodeError::Unknown { what, tag };
    let table = [
        (entry(1, &[(RequestId::NONE, unknown_command)]), unknown("CounterCommand", 9)),
        (unknown_version, unknown("entry version", 2)),
    ];
    for (unreadable, error) in table {
        let mut host = TestHost::new();
        let add = entry(1, &[(RequestId::NONE, command(CounterCommand::Add(4)))]);
        let result = host.apply_batch(&[add.clone(), unreadable, add]);
        let halted = result.halted.expect("the shard halts");
        assert_eq!((halted.index, halted.reason), (LogIndex(2), HaltReason::Unreadable(error)));
        assert_eq!(result.answers.len(), 1, "only the entry before the halt is applied");
        host.reload();
        let answer = host.apply(2, RequestId::NONE, &command(CounterCommand::Add(1)));
        assert_eq!(reply(&answer).sum, 5, "the rows of the first entry are committed");
    }
}

#[test]
fn feature_level_rises_and_is_stored() {
    let set = |level| SystemCommand::SetFeatureLevel { level: FeatureLevel(level) };
    assert_eq!(hex(&set(2).to_bytes()), "0d020402");
    let mut host = TestHost::supporting(FeatureLevel(1));
    let result = host.apply_batch(&[entry(1, &[(RequestId::NONE, Command::System(set(2)))])]);
    let halted = result.halted.expect("an older build halts");
    assert_eq!(
        halted.reason,
        DecodeError::Newer { what: "the shard", level: 2, supported: 1 }.into()
    );
    assert_eq!(host.host.feature_level(), FeatureLevel::FIRST);

    host = TestHost::supporting(FeatureLevel(3));
    for (level, expected) in [(2, 2), (1, 2), (3, 3)] {
        assert_eq!(host.apply_system(1, set(level)), Answer::Reply(Bytes::new()));
        assert_eq!(host.host.feature_level(), FeatureLevel(expected), "set to {level}");
    }
    let row = host.store.get(&[0x08]).expect("memory does not fail").expect("the level's row");
    assert_eq!(hex(&row), "00000003");
    let load = |supported| {
        let host = Host::<Counter>::load(SHARD, &host.store, FeatureLevel(supported));
        host.map(|host| host.feature_level())
    };
    assert_eq!(load(3), Ok(FeatureLevel(3)), "after a restart");
    assert_eq!(
        load(2),
        Err(LoadError::Newer { found: FeatureLevel(3), supported: FeatureLevel(2) })
    );
}

#[test]
fn command_above_the_feature_level_of_the_build_halts_the_shard() {
    for (supported, halts) in [(1, true), (2, false), (3, false)] {
        let mut host = TestHost::supporting(FeatureLevel(supported));
        let commands = [(RequestId::NONE, command(CounterCommand::Level2))];
        let halted = host.apply_batch(&[entry(1, &commands)]).halted.map(|halted| halted.reason);
        let error = DecodeError::Newer { what: "the command", level: 2, supported };
        assert_eq!(halted, halts.then_some(error.into()), "a build of level {supported}");
    }
}

#[test]
fn count_of_a_list_does_not_decide_its_allocation() {
    // That many elements exceed the address space, so an allocation for them aborts the test.
    let count = Bytes::copy_from_slice(&u32::MAX.to_be_bytes());
    assert_eq!(Vec::<[u8; 1 << 16]>::from_bytes(&count).err(), Some(DecodeError::Short));
}

#[test]
fn time_never_goes_back() {
    let mut host = TestHost::new();
    let timestamps = [100, 90, 0, 101].map(|now| {
        reply(&host.apply(now, RequestId::NONE, &command(CounterCommand::Add(1)))).now.0
    });
    assert_eq!(timestamps, [100, 100, 100, 101]);
    host.reload();
    assert_eq!(host.host.now(), TimestampMs(101), "after a restart");
}

#[test]
fn each_command_gets_its_own_seed() {
    let mut host = TestHost::new();
    let add = (RequestId::NONE, command(CounterCommand::Add(1)));
    let answers =
        host.apply_batch(&[entry(1, &[add.clone(), add.clone()]), entry(2, &[add])]).answers;
    let seeds: Vec<u64> = answers.iter().flatten().map(|answer| reply(answer).seed).collect();
    assert!(seeds[0] != seeds[1] && seeds[1] != seeds[2] && seeds[0] != seeds[2], "{seeds:?}");
}

#[test]
fn full_entry_takes_no_further_command_but_an_empty_one_takes_any() {
    let mut writer = EntryWriter::default();
    let large = tercet_machine::limits::ENTRY_SOFT_LIMIT_BYTES * 3;
    assert!(writer.has_room(large));
    writer.push(RequestId::NONE, &Command::Machine(Bytes::from(vec![0; large])));
    assert!(!writer.has_room(0));
}

fn destinations() -> impl Strategy<Value = Destination> {
    (0_u32..3, 0_u16..2).prop_map(|(shard, stream)| Destination {
        shard: ShardId(shard),
        stream: OutboxStream(stream),
    })
}

fn commands() -> impl Strategy<Value = Command> {
    prop_oneof![
        (0_u64..9).prop_map(|amount| command(CounterCommand::Add(amount))),
        (destinations(), 0_u64..20)
            .prop_map(|(target, record)| command(CounterCommand::Post(target, record))),
        (0_u64..3, 0_u64..2)
            .prop_map(|(id, owner)| Command::System(SystemCommand::OpenSession { id, owner })),
        (0_u16..2, 1_u64..3, 0_u64..4, 0_usize..4).prop_map(
            |(stream, incarnation, first, count)| {
                let records = (0..count as u64).map(|record| number(record * 4 + 1)).collect();
                Command::System(SystemCommand::Deliver {
                    source: ShardId(9),
                    stream: OutboxStream(stream),
                    incarnation,
                    first,
                    records,
                })
            }
        ),
        (destinations(), 0_u64..5).prop_map(|(target, upto)| Command::System(
            SystemCommand::Acknowledge { target, upto }
        )),
    ]
}

fn requests() -> impl Strategy<Value = RequestId> {
    // Owner 0 opens session 1 in the first entry; session 5 is never opened.
    (prop_oneof![Just(0), Just(1), Just(2), Just(5)], 1_u64..6, 0_u64..2, 0_u64..2).prop_map(
        |(session, sequence, owner, digest)| match session {
            0 => RequestId::NONE,
            session => RequestId { session, sequence, owner, digest },
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn result_does_not_depend_on_batches_and_restarts(
        entries in prop::collection::vec(
            (0_u64..50, prop::collection::vec((requests(), commands()), 0..4)),
            1..25,
        ),
        restart_points in prop::collection::vec(any::<bool>(), 25),
    ) {
        let open_session = SystemCommand::OpenSession { id: 1, owner: 0 };
        let open_session = entry(1, &[(RequestId::NONE, Command::System(open_session))]);
        let later = entries.iter().map(|(now, commands)| entry(*now, commands));
        let all_entries: Vec<Bytes> = std::iter::once(open_session).chain(later).collect();

        let mut single_batch = TestHost::new();
        let expected = single_batch.apply_batch(&all_entries).answers;

        let (mut with_restarts, mut answers, mut batch) = (TestHost::new(), Vec::new(), Vec::new());
        for (bytes, restarts) in all_entries.iter().zip(restart_points.iter().cycle()) {
            batch.push(bytes.clone());
            if *restarts {
                answers.extend(with_restarts.apply_batch(&std::mem::take(&mut batch)).answers);
                with_restarts.reload();
            }
        }
        answers.extend(with_restarts.apply_batch(&batch).answers);
        prop_assert_eq!(answers, expected);
        prop_assert_eq!(&with_restarts.store, &single_batch.store);
    }

    #[test]
    fn decoding_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let mut versioned = bytes.clone();
        if let Some(version) = versioned.first_mut() {
            *version = 1;
        }
        for bytes in [bytes, versioned] {
            if let Ok(view) = EntryView::decode(Bytes::from(bytes.clone())) {
                let mut writer = EntryWriter::default();
                for (request, command) in &view.commands {
                    writer.push(*request, command);
                }
                let again = writer.finish(view.timestamp, view.seed);
                prop_assert_eq!(again, Bytes::from(bytes), "each entry has one encoding");
            }
        }
    }
}

#[test]
fn encoded_numbers_sort_like_numbers() {
    let mut last = Bytes::new();
    for value in [0_u64, 1, 255, 256, 65_535, 1 << 40, u64::MAX] {
        let bytes = TimestampMs(value).to_bytes();
        assert!(bytes > last, "{value}");
        assert_eq!(TimestampMs::from_bytes(&bytes), Ok(TimestampMs(value)));
        last = bytes;
    }
}

/// A body stays in the log only if it is a slice of its entry. See `bilrost` in the profile `dev`.
#[test]
fn a_decoded_body_is_no_copy() {
    #[derive(bilrost::Message)]
    struct Send {
        body: Bytes,
    }
    impl tercet_machine::Tagged for Send {}

    let encoded = Send { body: vec![7; 200].into() }.to_bytes();
    let decoded = Send::from_bytes(&encoded).expect("it decodes");
    assert!(encoded.as_ptr_range().contains(&decoded.body.as_ptr()));
}
