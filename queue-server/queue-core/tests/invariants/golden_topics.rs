//! Binary formats of topics and redrives: commands, replies, work items, rows.

use bytes::Bytes;
use machine::{GroupId, TimestampMs};
use queue_core::{
    Attributes, Command, DeadLetterCount, DeliveryNumber, DueWork, FilterKind, Header, MessageId,
    NotifyFormat, Publication, QueueAddress, QueueId, RedriveBatch, RedriveCandidate,
    RedriveFilter, RedriveOptions, Reply, RetryStrategy, Secret, SubscriptionAttributes,
    SubscriptionChanges, SubscriptionEndpoint, TopicAttributes, TopicChanges, TopicCommand,
    TopicId,
};

use crate::golden::{check, hex};
use crate::test_group::TestGroup;
use crate::topics::{create_topic, publish, pushed, subscribe, to_queue, with_tags};

fn remote_address() -> QueueAddress {
    QueueAddress { group: Some(GroupId(3)), queue: "q".to_owned() }
}

fn subscription() -> SubscriptionAttributes {
    SubscriptionAttributes {
        endpoint: SubscriptionEndpoint::Http { url: "http://h".to_owned() },
        strategy: RetryStrategy::ExponentialDecay,
        format: NotifyFormat::Simplified,
        filters: vec!["a".to_owned()],
        dead_letter: Some(remote_address()),
        secret: Secret::new("w".to_owned()),
    }
}

fn redrive_options() -> RedriveOptions {
    let filter = RedriveFilter {
        header: Some(Header { name: "k".to_owned(), value: "v".to_owned() }),
        sent_before: Some(TimestampMs(9)),
        sent_from: None,
        reason: Some(DeadLetterCount::Failed),
        origin: Some("o".to_owned()),
        min_failed: 2,
        min_received: 3,
    };
    RedriveOptions {
        to: Some(remote_address()),
        filter,
        max_messages: Some(7),
        rate: Some(5),
        is_dry_run: true,
        id: "i".to_owned(),
        fail_if_target_missing: true,
    }
}

#[test]
fn format_of_topic_commands_is_stable() {
    let name = || "t".to_owned();
    let attributes =
        TopicAttributes { filter: FilterKind::Routing, trace: true, ..TopicAttributes::default() };
    let changes =
        TopicChanges { retention_s: Some(60), trace: Some(false), ..TopicChanges::default() };
    let all_fields = SubscriptionChanges {
        endpoint: Some(SubscriptionEndpoint::Queue(remote_address())),
        strategy: Some(RetryStrategy::Backoff),
        format: Some(NotifyFormat::Json),
        filters: Some(vec![]),
        dead_letter: Some(None),
        secret: Some(Secret::new("w".to_owned())),
    };
    let message = Publication {
        body: Bytes::from_static(b"hi"),
        attribute_bytes: 1,
        headers: vec![Header { name: "k".to_owned(), value: "v".to_owned() }],
        tags: vec!["a".to_owned()],
        routing_key: "r".to_owned(),
    };
    check(&[
        (TopicCommand::Create { name: name(), attributes, token: 0 }, "140000000174 00010000 00015180 02 01 0000000000000000"),
        (TopicCommand::Set { name: name(), changes }, "150000000174 00 010000003c 0100"),
        (TopicCommand::Delete { name: name() }, "160000000174"),
        (
            TopicCommand::Subscribe { topic: name(), name: "s".to_owned(), attributes: subscription() },
            "170000000174 0000000173 0200000008687474703a2f2f68 02 02 000000010000000161 010100000003 0000000171 0000000177",
        ),
        (
            TopicCommand::SetSubscription { topic: name(), name: "s".to_owned(), changes: all_fields },
            "180000000174 0000000173 01010100000003 0000000171 0101 0101 0100000000 0100 010000000177",
        ),
        (TopicCommand::Unsubscribe { topic: name(), name: "s".to_owned() }, "190000000174 0000000173"),
        (
            TopicCommand::Publish { topic: TopicId(1), messages: vec![message] },
            "1a00000001 00000001 000000026869 00000001 00000001 000000016b 0000000176 000000010000000161 0000000172",
        ),
        (
            TopicCommand::Redrive { queue: QueueId(2), options: redrive_options() },
            "1b00000002 010100000003 0000000171 01000000016b 0000000176 010000000000000009 00 0101 01000000016f 00000002 00000003 010000000000000007 0100000005 01 0000000169 01",
        ),
        (TopicCommand::StopRedrive { queue: QueueId(2), id: "i".to_owned() }, "1c00000002 0000000169"),
        (
            TopicCommand::PublishWithKey { topic: TopicId(1), key: name(), messages: vec![] },
            "1d00000001 0000000174 00000000",
        ),
    ]
    .map(|(command, golden)| (Command::Topic(command), golden)));
}

#[test]
fn format_of_topic_replies_and_items_is_stable() {
    let (queue, delivery) = (QueueId(2), DeliveryNumber(0x2000_0000_0001));
    let body = Bytes::from_static(b"hi");
    let candidates = vec![
        RedriveCandidate { seq: 7, body: None },
        RedriveCandidate { seq: 8, body: Some(body.clone()) },
    ];
    check(&[
        (Reply::TopicCreated { topic: TopicId(5) }, "0c00000005"),
        (Reply::Subscribed { queue }, "0d00000002"),
        (
            Reply::Published { ids: vec![MessageId(9)], copies: 2, readied: vec![queue] },
            "0e000000010000000000000009000000020000000100000002",
        ),
    ]);
    check(&[
        (
            DueWork::Lease { queue, delivery, seq: 7, body: Some(body.clone()) },
            "01000000020000200000000001000000000000000701000000026869",
        ),
        (DueWork::Forward { queue, seq: 7, body: None }, "0a00000002000000000000000700"),
        (
            DueWork::Forward { queue, seq: 7, body: Some(body) },
            "0a00000002000000000000000701000000026869",
        ),
        (
            DueWork::Redrive { queue, batch: RedriveBatch { from: 1, to: u64::MAX, candidates } },
            "0b000000020000000000000001ffffffffffffffff00000002000000000000000700000000000000000801000000026869",
        ),
    ]);
}

fn every_kind_of_row() -> TestGroup {
    let mut test = TestGroup::new();
    let topic = create_topic(&mut test, "News", TopicAttributes::default());
    let queue = test.create("q", Attributes::default());
    subscribe(&mut test, "News", "Web", with_tags(&["a"], pushed()));
    let copies = subscribe(&mut test, "News", "all", to_queue("q"));
    publish(&mut test, topic, &[("x", &["a"])]);
    test.run(&Command::DeleteQueue { name: "q".to_owned() });
    test.tick();
    let to = Some(QueueAddress { group: Some(GroupId(3)), queue: "q".to_owned() });
    let options = RedriveOptions { to, ..redrive_options() };
    test.run_topic(TopicCommand::Redrive { queue: copies, options });
    assert_eq!(test.machine().status(queue), None);
    test
}

#[test]
fn format_of_topic_rows_is_stable() {
    let golden: &[(&str, &str)] = &[
        (
            "12 00000003",
            "01000000000000000200000000000000010000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000100000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000001000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000002000000000000000000000000000000000100000000000000010000018bcfe56800000000000000000000000000000000000000000000000001 761bafa2f37cf0680000000000000000",
        ),
        (
            "12 00000004",
            "01000000000000000200000000000000010000000000000000000000000000000000000000000000000000000000010000018bcfe56800000000010000018bcfe56be801010000000000000000000000000000000000000000000000000000000000000000000000000000000100000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000001000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000002000000000000000000000000000000000100000000000000010000018bcfe56800000000000000000000000000000000000000000000000001 ed1865b1c9b01f010000000000000000",
        ),
        (
            "13 00000003 0000000000000001",
            "0107000030000000010000018bcfe568000000018bcfe568000000000100000000000000000001000000044e65777300000001070000100000000100000001000000016101040000000000000000000000000000000000000000",
        ),
        (
            "13 00000004 0000000000000001",
            "0107000040000000010000018bcfe568000000018bcfe568000000000100000000000000000001000000044e65777300000001070000100000000100000001000000016101040000000000000000000000000000000000000000",
        ),
        ("28 00000001", "01000000044e657773000100000001518001000000018bcfe568000000018bcfe56800"),
        (
            "29 00000003",
            "0100000001000000035765620200000015687474703a2f2f3132372e302e302e313a392f696e0101000000010000000161000000000977687365635f6f6e65000000018bcfe568000000018bcfe56800",
        ),
        (
            "29 00000004",
            "010000000100000003616c6c01000000000171010100000000000000000977687365635f6f6e65000000018bcfe568000000018bcfe56800",
        ),
        (
            "2a 00000004",
            "01010100000003000000017101000000016b000000017601000000000000000900010101000000016f0000000200000003010000000000000007010000000501000000016901010000018bcfe568000000018bcfe56800000000000000000100000000000000000000000000000000000000000000000000000000000000000000000000000000000000018bcfe56800000000070000400000000001",
        ),
        ("2b 00000001", "01000000000000000200000000000000020000000000000000"),
    ];
    let test = every_kind_of_row();
    let rows: Vec<(String, String)> = test
        .store
        .rows()
        .filter(|(key, _)| {
            key.first()
                .is_some_and(|kind| (0x28..=0x2f).contains(kind) || *kind == 0x13 || *kind == 0x12)
        })
        .map(|(key, value)| (hex(key), hex(value)))
        .collect();
    let golden: Vec<(String, String)> =
        golden.iter().map(|(key, value)| (key.replace(' ', ""), value.replace(' ', ""))).collect();
    assert_eq!(rows, golden);
}

#[test]
fn row_with_an_unknown_version_is_a_load_error() {
    let test = every_kind_of_row();
    for kind in 0x28..=0x2b_u8 {
        let mut store = test.store.clone();
        let mut rows: std::collections::BTreeMap<_, _> =
            store.rows().map(|(key, value)| (key.clone(), value.clone())).collect();
        let (key, value) =
            rows.iter().find(|(key, _)| key.first() == Some(&kind)).expect("every kind is there");
        let (key, newer) = (key.clone(), [&[2], &value[1..]].concat());
        rows.insert(key, Bytes::from(newer));
        store.replace(rows, std::collections::BTreeMap::new());
        let loaded = store.host::<queue_core::QueueMachine>(crate::test_group::GROUP);
        assert!(loaded.is_err(), "kind {kind:#x}");
    }
}
