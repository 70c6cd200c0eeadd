//! Binary formats of commands, replies and rows. Logs and stores contain them, so they may
//! only gain fields and variants. The first byte of a row's key is its *kind*;
//! `src/storage/keys.rs` lists the kinds.

use core::fmt::{Debug, Write as _};
use tercet_queue_core::IdempotencyKey;

use bytes::Bytes;
use tercet_machine::{DenseKeyRange, Layout, Machine as _, ShardId, TimestampMs};
use tercet_queue_core::{
    AttributeChanges, Attributes, Command, DeadLetterCount, DeadLetterPolicy, DelayKey,
    DeliveryAttempts, DeliveryNumber, DueWork, Header, LeasedMessage, MessageAttribute, MessageId,
    MigratingMessage, MigrationBatch, NewMessage, QueueId, Refusal, Reply, SettleAction,
    Settlement, TransactionCheck, TransactionPolicy, append_attributes,
};

use crate::test_shard::{TestShard, message, with_dead_letter_queue};

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
        text
    })
}

/// Compares the bytes of each value, decodes them again, and tries every truncation.
pub(crate) fn check<T: Layout + Debug + PartialEq>(table: &[(T, &str)]) {
    let changed: Vec<_> = table
        .iter()
        .map(|(value, golden)| (golden, hex(&value.to_bytes())))
        .filter(|(golden, bytes)| golden.replace(' ', "") != *bytes)
        .collect();
    assert!(changed.is_empty(), "the expected and the present bytes: {changed:?}");
    for (value, _) in table {
        let bytes = value.to_bytes();
        assert_eq!(T::from_bytes(&bytes).as_ref(), Ok(value));
        for cut in 0..bytes.len() {
            assert!(T::from_bytes(&bytes.slice(..cut)).is_err(), "{value:?} cut at {cut}");
        }
    }
    assert!(T::from_bytes(&Bytes::from_static(&[0xff])).is_err(), "an unknown tag is an error");
}

fn dead_letter_queue() -> DeadLetterPolicy {
    DeadLetterPolicy {
        shard: None,
        queue: "dl".to_owned(),
        count: DeadLetterCount::Failed,
        limit: 3,
    }
}

#[test]
fn format_of_commands_is_stable() {
    let attributes = Attributes { dead_letter: Some(dead_letter_queue()), ..Attributes::default() };
    let (queue, receipt, id) =
        (QueueId(2), DeliveryNumber(0x2000_0000_0001), MessageId(0x20_0000_0001));
    let set_policy = AttributeChanges {
        max_messages: Some(9),
        retention_s: Some(60),
        dead_letter: Some(Some(dead_letter_queue())),
        ..AttributeChanges::default()
    };
    let remove_policy = AttributeChanges { dead_letter: Some(None), ..AttributeChanges::default() };
    let headers = vec![Header { name: "k".to_owned(), value: "v".to_owned() }];
    let messages = vec![
        NewMessage {
            body: Bytes::from_static(b"hi"),
            attribute_bytes: 1,
            delay_ms: Some(5),
            headers,
            priority: 9,
            tenant: "t".to_owned(),
            group: "g".to_owned(),
            dedup_id: "d".to_owned(),
            ..NewMessage::default()
        },
        NewMessage { body: Bytes::from_static(b"x"), is_half: true, ..NewMessage::default() },
    ];
    let items = vec![
        DueWork::Lease { queue, delivery: receipt, seq: 7 },
        DueWork::Delay {
            queue,
            key: DelayKey { generation: 1, lane: 2, due: TimestampMs(1_000), id },
        },
        DueWork::Expire { queue, seq: 8 },
        DueWork::Erase { queue },
        DueWork::DedupPacks { queue, packs: vec![(TimestampMs(1_000), id.0)] },
    ];
    check(&[
        (
            Command::CreateQueue { name: "q".to_owned(), attributes, token: 0 },
            "051e05017105190880c1d62e081e0480ff3e04808b140d080902646c04010403",
        ),
        (
            Command::SetQueueAttributes { name: "q".to_owned(), changes: set_policy },
            "091505017105100c09103c0d0a01080902646c04010403",
        ),
        (
            Command::SetQueueAttributes { name: "q".to_owned(), changes: remove_policy },
            "090705017105022900",
        ),
        (Command::DeleteQueue { name: "q".to_owned() }, "0d03050171"),
        (
            Command::Send { queue, messages },
            "11280402051b0502686904010405050605016b0501760409050174050167050164010705017810041001",
        ),
        (Command::Receive { queue, count: 16, lease_ms: Some(30_000) }, "15080402041004b0e900"),
        (Command::Receive { queue, count: 1, lease_ms: None }, "150404020401"),
        (
            Command::settle_each(queue, [receipt], SettleAction::Ack),
            "4d130402050f0e010c0481fffefefefe0609020500",
        ),
        (
            Command::settle_each(queue, [receipt], SettleAction::Extend(1)),
            "4d130402050f0e010c0481fffefefefe0609021001",
        ),
        (
            Command::settle_each(
                queue,
                [receipt],
                SettleAction::Nack { delay_ms: 1, failed: true },
            ),
            "4d17040205131201100481fffefefefe060906150404010401",
        ),
        (Command::Purge { queue }, "25020402"),
        (
            Command::Tick { items },
            "2946050e050c04020481fffefefefe060407011409120402050e0401040204e8060481fffefefe0201060d04040204080104110204020110150e0402050a00e8060481fffefefe02",
        ),
    ]);
}

fn migration_batch() -> MigrationBatch {
    let (id, delivery, due) =
        (MessageId(0x20_0000_0001), DeliveryNumber(0x2000_0000_0001), TimestampMs(1_000));
    let body = || Bytes::from_static(b"x");
    let messages = vec![
        MigratingMessage::Unleased { seq: 7, body: body() },
        MigratingMessage::Delayed {
            key: DelayKey { generation: 1, lane: 2, due, id },
            body: body(),
        },
        MigratingMessage::Leased { delivery, seq: 7, body: body() },
        MigratingMessage::Half { id, body: body() },
    ];
    MigrationBatch { step: 1, is_last_pack: true, packs: vec![(due, id.0)], messages }
}

#[test]
fn format_of_further_commands_is_stable() {
    let transaction = Some(TransactionPolicy { first_check_s: 5, max_checks: 3 });
    let aged = DeadLetterPolicy { count: DeadLetterCount::Age, limit: 300, ..dead_letter_queue() };
    let traced_queue =
        Attributes { dead_letter: Some(aged), transaction, trace: true, ..Attributes::default() };
    let (queue, receipt, id) =
        (QueueId(2), DeliveryNumber(0x2000_0000_0001), MessageId(0x20_0000_0001));
    let transactional_queue = AttributeChanges {
        transaction: Some(transaction),
        trace: Some(true),
        ..AttributeChanges::default()
    };
    let items = vec![
        DueWork::ExpireRetained { queue, seq: 7 },
        DueWork::Events { queue, from: 3, to: 9 },
        DueWork::DeadLetter { queue, seq: 8, body: None },
        DueWork::Wake { queue, seq: 9 },
    ];
    check(&[
        (
            Command::CreateQueue { name: "q".to_owned(), attributes: traced_queue, token: 0 },
            "052705017105220880c1d62e081e0480ff3e04808b140d090902646c040204ac010504040504030401",
        ),
        (
            Command::SetQueueAttributes { name: "q".to_owned(), changes: transactional_queue },
            "090f050171050a2d060104040504030401",
        ),
        (
            Command::Rewind { queue, to: TimestampMs(1_000), positions: vec![7, 8] },
            "2d09040204e80604070008",
        ),
        (Command::Confirm { queue, ids: vec![id], is_commit: true }, "310b04020481fffefefe020401"),
        (Command::TakeTransactionChecks { queue, count: 16 }, "350404020410"),
        (Command::MigrateQueue { name: "q".to_owned(), to: ShardId(3) }, "39050501710403"),
        (Command::CancelMigration { name: "q".to_owned() }, "3d03050171"),
        (
            Command::settle_each(queue, [receipt], SettleAction::Return),
            "4d130402050f0e010c0481fffefefefe0609021900",
        ),
        (
            Command::settle_each(queue, [receipt], SettleAction::Reject),
            "4d130402050f0e010c0481fffefefefe0609021d00",
        ),
        (
            Command::Tick { items: vec![DueWork::Migrate { queue, batch: migration_batch() }] },
            "2957055531530402054f04010401050a00e8060481fffefefe0205070505040705017801150913050e0401040204e8060481fffefefe02050178010f0d0d0481fffefefefe060407050178010c110a0481fffefefe02050178",
        ),
        (
            Command::Tick { items },
            "292205061d04040204070108210604020403040901062504040204080106450404020409",
        ),
    ]);
}

#[test]
fn format_of_keys_settlements_and_metadata_is_stable() {
    let (queue, key) = (QueueId(2), || "k".to_owned());
    let actions = [SettleAction::Ack, SettleAction::AckLate, SettleAction::SetLease(5)];
    let settlement =
        |action| Settlement { receipt: DeliveryNumber(3), message: Some(MessageId(4)), action };
    let changes = AttributeChanges {
        delay_s: Some(9),
        group_batches: Some(true),
        dedup_per_group: Some(false),
        metadata: [(key(), Some("v".to_owned())), ("r".to_owned(), None)].into(),
        expected_metadata: [(key(), String::new())].into(),
        ..AttributeChanges::default()
    };
    let attributes = Attributes::default().changed(changes.clone());
    check(&[
        (
            Command::SendWithKey { queue, key: IdempotencyKey::of("k"), messages: vec![] },
            "45160402051207f65028a929c3548207ee16486f37dd39d5",
        ),
        (Command::Merged { commands: vec![Command::Purge { queue }] }, "7106050425020402"),
        (
            Command::ReceiveWithKey {
                queue,
                key: IdempotencyKey::of("k"),
                count: 1,
                lease_ms: None,
            },
            "49180402051207f65028a929c3548207ee16486f37dd39d50401",
        ),
        (
            Command::Settle { queue, settlements: actions.map(settlement).into() },
            "4d25040205210a010804030404050205000a010804030404050209000a01080403040405020c05",
        ),
        (
            Command::SetQueueAttributes { name: "q".to_owned(), changes },
            "091b05017105160509016b030101760172000503016b002c0904010400",
        ),
        (
            Command::CreateQueue { name: "q".to_owned(), attributes, token: 0 },
            "051e05017105190504016b01760480c1d62e081e0480ff3e04808b1418090401",
        ),
    ]);
}

#[test]
fn format_of_idempotency_keys_and_message_attributes_is_stable() {
    let (mut test, queue) =
        TestShard::with_queue(Attributes { dedup_window_s: 301, ..Attributes::default() });
    let (name, data_type, value) = ("n".to_owned(), "t".to_owned(), Bytes::from_static(b"v"));
    let attributes = vec![MessageAttribute { name, data_type, value }];
    let (body, attribute_bytes) = append_attributes(Bytes::from_static(b"x"), attributes);
    assert_eq!(
        (hex(&body).as_str(), attribute_bytes),
        ("7800000001000000016e00000001740000000176", 19)
    );
    let key = IdempotencyKey::of("k");
    let messages = vec![NewMessage { dedup_id: "d".to_owned(), ..message("x", 0) }];
    test.run(&Command::SendWithKey { queue, key, messages });
    test.run(&Command::ReceiveWithKey { queue, key, count: 1, lease_ms: Some(1) });
    let golden = [
        (
            "1b 00000001 050c09016407a7aea98d5bdc70d0",
            "050900c8fea6febb300401052c050e050c09016407a7aea98d5bdc70d0051305110481fffefefe80fffe050880cf94febb3004c8fea6febb30",
        ),
        (
            "1c000000010000018bcfe9fbe00000000000000002",
            "8254c329a92850f60000003a0514091207f65028a929c3548207ee16486f37dd39d5051709150d130481fffefefe80fffe0504010c80cf94febb3004e0f6a6febb30040104017dab3cd656d7af090000003405140d1207f65028a929c3548207ee16486f37dd39d505110d0f0481cf94febb300481fffefefefe0204e0f6a6febb3004020401",
        ),
        (
            "1c000000010000018bcfe9ffc80000000000000001",
            "00000000000000000000002c050e050c09016407a7aea98d5bdc70d0051305110481fffefefe80fffe050880cf94febb3004c8fea6febb30",
        ),
    ];
    check_kinds(&test, |kind| matches!(kind, 0x1b | 0x1c), &golden);
}

#[test]
fn format_of_replies_is_stable() {
    let (queue, receipt, id) =
        (QueueId(2), DeliveryNumber(0x2000_0000_0001), MessageId(0x20_0000_0001));
    let attempts = DeliveryAttempts {
        received: 2,
        failed: 1,
        first_received: TimestampMs(9),
        is_rejected: false,
    };
    let transaction_check =
        TransactionCheck { id, sent: TimestampMs(1), check_count: 2, next: TimestampMs(3) };
    let delivery = LeasedMessage { seq: 7, id, receipt, deadline: TimestampMs(30), attempts };
    check(&[
        (Reply::Refused(Refusal::NumbersExhausted), "0019"),
        (Reply::Created { queue }, "05020402"),
        (Reply::Done, "0900"),
        (
            Reply::Sent {
                ids: vec![id],
                first_seq: 7,
                duplicates: vec![1],
                sequences: vec![9],
                sent: vec![TimestampMs(5)],
            },
            "0d0f0481fffefefe020407040104090405",
        ),
        (
            Reply::Received { deliveries: vec![delivery], has_passed_over: true },
            "1122051e1d011b04070481fffefefe020481fffefefefe06041e05060402040104090401",
        ),
        (Reply::Empty, "1500"),
        (Reply::Merged { replies: vec![Reply::Empty] }, "410405021500"),
        (Reply::Settled { results: vec![None, Some(Refusal::StaleReceipt)] }, "1906050400020018"),
        (Reply::Extended { deadline: TimestampMs(30), results: vec![None] }, "1d05041e050100"),
        (Reply::Purged { messages: 3 }, "21020403"),
        (Reply::Rewound { messages: 3 }, "29020403"),
        (
            Reply::TransactionChecks { checks: vec![transaction_check] },
            "2d0f050d0481fffefefe02040104020403",
        ),
        (Reply::Ticked { applied: 4, readied: vec![queue] }, "250404040402"),
    ]);
}

/// Two queues with messages in every state: visible, received before, leased, released with a
/// delay, delayed, and a dead letter.
fn every_kind_of_row() -> TestShard {
    let mut test = TestShard::new();
    let dead = test.create("dead", Attributes::default());
    let attributes = Attributes {
        dedup_window_s: 60,
        ..with_dead_letter_queue("dead", DeadLetterCount::Failed, 2)
    };
    let queue = test.create("Orders", attributes);
    test.send(queue, &[("a", 0), ("b", 0), ("c", 0), ("d", 0), ("e", 0), ("f", 3_600_000)]);
    let first = test.receive(queue, 4, 60_000);
    test.release_failed(queue, first[0].receipt, 0);
    test.release(queue, first[1].receipt, 0);
    test.release(queue, first[2].receipt, 90_000);
    let again = test.receive(queue, 1, 60_000);
    test.release_failed(queue, again[0].receipt, 0);
    test.advance_ms(1);
    test.tick();
    let (tenant, group, dedup_id) = ("t".to_owned(), "g".to_owned(), "d".to_owned());
    let ordered = NewMessage { priority: 9, tenant, group, dedup_id, ..message("g", 0) };
    test.run(&Command::Send { queue, messages: vec![ordered] });
    assert_eq!((test.counts(queue), test.counts(dead)), ((3, 1, 2), (1, 0, 0)));
    test
}

/// Rows: key and value.
const ROWS: &[(&str, &str)] = &[
    ("10", "0402150504808fa00e"),
    ("11 00000001", "050464656164050f0880c1d62e081e0480ff3e04808b140480cf94febb300480cf94febb30"),
    (
        "11 00000002",
        "05064f7264657273051d0880c1d62e081e0480ff3e04808b14083c050a090464656164040104020480cf94febb300480cf94febb30",
    ),
    (
        "12 00000001",
        "05080401040115020801051b050d04020d0904010481cf94febb30080104c7ad95dea29ea4c3b9",
    ),
    (
        "12 00000002",
        "051004080406150a040708050401100104070521050d04060d0904010480cf94febb30050404060406040104b7ceded0c9de848f780d1f040104c4a498febb3004010c01050900c4a498febb30040104c4a498febb30",
    ),
    (
        "13 00000001 0000000000000001",
        "0481fffefefe82fffe050480cf94febb300481cf94febb3004010d220407040205064f72646572730480cf94febb30050b040204020480cf94febb3004010804",
    ),
    (
        "13 00000002 0000008000000001",
        "0487fffefefe82fffe050481cf94febb300481cf94febb30040114090501740501670501640407",
    ),
    (
        "14 00000002 00000000000000000000018bd01c56800700002000000006",
        "0486fffefefe82fffe050480cf94febb300480acf0ffbb3004011404",
    ),
    (
        "15 00000002 0000010000000000",
        "0100000001040100000000000000040000018bcfe6526000000001000000000000018bcfe56800000000ea6000",
    ),
    ("16 00000002 0000000000000002", "010904010880cf94febb30"),
    ("16 00000002 0000000000000003", "010904010880cf94febb30"),
    ("17 00000001 0000000000000000", "010000000100010002"),
    ("17 00000002 0000000000000000", "01000000020002000300050006"),
    ("17 00000002 0000000008000000", "010000000100010002"),
    ("18 00000001 0000000000000000", "01000000000001000100010700002000000001"),
    ("18 00000002 0000000000000000", "01010000000001000100050700002000000001"),
    ("18 00000002 0000000008000000", "01000000000001000100010700002000000007"),
    ("19 00000002 000000000000018bd01c5680", "0801"),
    (
        "1a 00000002 0000000000000001",
        "05260409051004d2eab3dc0e04b19fe5bfd789f3d7b405100495abc9a20404b8df8894ce86d2931b05170482fffefefe0e0d0e0481fffefefe0e0481cf94febb30050404060406",
    ),
    (
        "1c 00000002 0000018bcfe652c40000000000000001",
        "d070dc5b8da9aea700000030050e050c09016407a7aea98d5bdc70d0051505130487fffefefe82fffe0504070481cf94febb3004e1a398febb300801",
    ),
    ("25 00000002 0000000000000000", "0100000001010507000020000000010000018bcfe5680000000001"),
    ("27 00000002 0700002000000006", "0c80acf0ffbb300486fffefefe82fffe05"),
    ("32 00000002 0000000000000003", "08908e9afebb30"),
];

#[test]
fn format_of_rows_is_stable() {
    check_rows(&every_kind_of_row(), 0x10, ROWS);
}

#[test]
fn dense_key_range_never_changes() {
    assert_eq!(
        tercet_queue_core::QueueMachine::DENSE_KEYS,
        Some(DenseKeyRange { first_byte: 0x13, key_bytes: 13, is_append_only: false })
    );
}

/// A queue with retained messages, half messages, outcomes and events.
fn rewind_transaction_and_event_rows() -> TestShard {
    let transaction = Some(TransactionPolicy { first_check_s: 5, max_checks: 1 });
    let mut test = TestShard::new();
    let queue = test.create(
        "orders",
        Attributes { transaction, rewind_s: 60, trace: true, ..Attributes::default() },
    );
    test.send(queue, &[("a", 0)]);
    let receipt = test.receive(queue, 1, 60_000)[0].receipt;
    test.ack(queue, &[receipt]);
    let half = NewMessage { is_half: true, ..message("h", 0) };
    let reply = test.run(&Command::Send { queue, messages: vec![half; 2] });
    let Reply::Sent { ids, .. } = reply else { panic!("unexpected reply {reply:?}") };
    test.advance_ms(5_000);
    test.run(&Command::TakeTransactionChecks { queue, count: 1 });
    test.run(&Command::Confirm { queue, ids: ids[1..].to_vec(), is_commit: false });
    test
}

#[test]
fn format_of_further_rows_is_stable() {
    let golden: &[(&str, &str)] = &[
        ("1d 00000001 0000000000000000", "010000000100010002"),
        (
            "1e 00000001 0700001000000002",
            "0482fffefefe80fffe050480cf94febb300480cf94febb3004011404",
        ),
        ("1f 00000001 0000000000000000", "0480cf94febb300481fffefefe80fffe050801"),
        ("1f 00000001 0000000000000001", "0480cf94febb300481fffefefe80fffe0504040481fffefefefe02"),
        ("1f 00000001 0000000000000002", "0480cf94febb300481fffefefe80fffe05040c0401"),
        ("1f 00000001 0000000000000003", "0480cf94febb300482fffefefe80fffe0504100488f694febb30"),
        ("1f 00000001 0000000000000004", "0480cf94febb300483fffefefe80fffe0504100488f694febb30"),
        ("1f 00000001 0000000000000005", "0488f694febb300482fffefefe80fffe0504130401"),
        ("1f 00000001 0000000000000006", "0488f694febb300483fffefefe80fffe050412"),
        ("20 07000010 00000001000000010000000000000000", ""),
        ("20 07000010 00000001000000010000000000000001", ""),
        ("20 07000010 00000001000000010000000000000002", ""),
        ("20 07000010 00000002000000010000000000000003", ""),
        ("20 07000010 00000002000000010000000000000005", ""),
        ("20 07000010 00000003000000010000000000000004", ""),
        ("20 07000010 00000003000000010000000000000006", ""),
        ("21 00000001 0700001000000002", "0480cf94febb300498c495febb3004010488f694febb30"),
        ("22 00000001 0000000000000000", "0483fffefefe80fffe05"),
        ("23 00000001", "04070c80cf94febb30"),
        ("24 00000001 0000000000000000", "09020401"),
        ("25 00000001 0000000000000000", "0100000001010107000010000000010000018bcfe5680000000001"),
    ];
    check_rows(&rewind_transaction_and_event_rows(), 0x1d, golden);
}

#[test]
fn format_of_packed_rows_is_stable() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("a", 0), ("b", 0), ("long", 0)]);
    test.receive(queue, 2, 60_000);
    let is_message_or_lease_row = |kind: u8| [0x13, 0x15, 0x18, 0x25, 0x26].contains(&kind);
    let golden = [
        (
            "15 00000001 0000008000000000",
            "0100000001010200000000000000010000018bcfe6526000000001000000000000018bcfe56800000000ea6000",
        ),
        ("18 00000001 0000000000000000", "01010000000001000100030700001000000001"),
        (
            "25 00000001 0000000000000000",
            "0100000002010207000010000000010000018bcfe5680000000001030107000010000000030000018bcfe5680000000004",
        ),
    ];
    check_kinds(&test, is_message_or_lease_row, &golden);
    // A message with a header is not packed, so the page now has a bitmap.
    let headers = vec![Header { name: "n".to_owned(), value: "v".to_owned() }];
    test.run(&Command::Send { queue, messages: vec![NewMessage { headers, ..message("h", 0) }] });
    let page = [
        "01 02 01 00000040 000000000000000f",
        &"0".repeat(63 * 16),
        "00000001 0001 0004 0700001000000001",
    ]
    .concat();
    check_kinds(&test, |kind| kind == 0x18, &[("18 00000001 0000000000000000", &page)]);
}

/// Compares all rows of the kind `first_kind` or higher with `golden`.
fn check_rows(test: &TestShard, first_kind: u8, golden: &[(&str, &str)]) {
    check_kinds(test, |kind| kind >= first_kind, golden);
}

pub(crate) fn check_kinds(
    test: &TestShard,
    is_selected: impl Fn(u8) -> bool,
    golden: &[(&str, &str)],
) {
    let rows: Vec<(String, String)> = test
        .store
        .rows()
        .filter(|(key, _)| key.first().is_some_and(|kind| is_selected(*kind)))
        .map(|(key, value)| (hex(key), hex(value)))
        .collect();
    let golden: Vec<(String, String)> =
        golden.iter().map(|(key, value)| (key.replace(' ', ""), value.replace(' ', ""))).collect();
    assert_eq!(rows, golden);
}

#[test]
fn row_of_a_newer_release_is_a_load_error() {
    // Messages, deduplication ids and events are not read when the state machine is loaded.
    let kinds = (0x10..=0x1c_u8).filter(|kind| ![0x13, 0x14, 0x1b, 0x1c].contains(kind));
    check_newer_rows(&every_kind_of_row(), kinds);
    check_newer_rows(&rewind_transaction_and_event_rows(), [0x1d, 0x21, 0x22, 0x23, 0x24]);
}

/// Checks for each kind that loading fails if one of its rows has an unknown format.
pub(crate) fn check_newer_rows(test: &TestShard, kinds: impl IntoIterator<Item = u8>) {
    for kind in kinds {
        let mut store = test.store.clone();
        let mut rows: std::collections::BTreeMap<_, _> =
            store.rows().map(|(key, value)| (key.clone(), value.clone())).collect();
        let (key, value) =
            rows.iter().find(|(key, _)| key.first() == Some(&kind)).expect("every kind is there");
        let (key, newer) = (key.clone(), [&[2], &value[1..]].concat());
        rows.insert(key, Bytes::from(newer));
        store.replace(rows, std::collections::BTreeMap::new());
        let loaded = store.host::<tercet_queue_core::QueueMachine>(crate::test_shard::SHARD);
        assert!(loaded.is_err(), "kind {kind:#x}");
    }
}
