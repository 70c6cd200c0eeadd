//! Binary formats of topics and redrives: commands, replies, work items, rows.

use bytes::Bytes;
use tercet_machine::{ShardId, TimestampMs};
use tercet_queue_core::{
    Attributes, Command, DeadLetterCount, DeliveryNumber, DueWork, EncryptedSecret, FilterKind,
    Header, MessageId, NotifyFormat, Publication, QueueAddress, QueueId, RedriveBatch,
    RedriveCandidate, RedriveFilter, RedriveOptions, Reply, RetryStrategy, SubscriptionAttributes,
    SubscriptionChanges, SubscriptionEndpoint, TopicAttributes, TopicChanges, TopicCommand,
    TopicId,
};

use crate::golden::{check, hex};
use crate::test_shard::TestShard;
use crate::topics::{create_topic, publish, pushed, subscribe, to_queue, with_tags};

fn remote_address() -> QueueAddress {
    QueueAddress { shard: Some(ShardId(3)), queue: "q".to_owned() }
}

fn subscription() -> SubscriptionAttributes {
    SubscriptionAttributes {
        endpoint: SubscriptionEndpoint::Http { url: "http://h".to_owned() },
        strategy: RetryStrategy::ExponentialDecay,
        format: NotifyFormat::Simplified,
        filters: vec!["a".to_owned()],
        dead_letter: Some(remote_address()),
        secret: EncryptedSecret::new("w".to_owned()),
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
        allowed_origins: None,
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
        secret: Some(EncryptedSecret::new("w".to_owned())),
    };
    let message = Publication {
        body: Bytes::from_static(b"hi"),
        attribute_bytes: 1,
        headers: vec![Header { name: "k".to_owned(), value: "v".to_owned() }],
        tags: vec!["a".to_owned()],
        routing_key: "r".to_owned(),
    };
    check(&[
        (TopicCommand::Create { name: name(), attributes, token: 0 }, "51135111050174050c0480ff020480a20404020401"),
        (TopicCommand::Set { name: name(), changes }, "510b55090501740504083c0400"),
        (TopicCommand::Delete { name: name() }, "51055903050174"),
        (
            TopicCommand::Subscribe { topic: name(), name: "s".to_owned(), attributes: subscription() },
            "512b5d290501740501730521050c090a0508687474703a2f2f6804020402050161050504030501710503010177",
        ),
        (
            TopicCommand::SetSubscription { topic: name(), name: "s".to_owned(), changes: all_fields },
            "5120611e050174050173051605070505040305017104010401050005000503010177",
        ),
        (TopicCommand::Unsubscribe { topic: name(), name: "s".to_owned() }, "51086506050174050173"),
        (
            TopicCommand::Publish { topic: TopicId(1), messages: vec![message] },
            "511a691804010514050268690401050605016b050176050161050172",
        ),
        (
            TopicCommand::Redrive { queue: QueueId(2), options: redrive_options() },
            "512d6d2b04020527050504030501710513050605016b0501760409080105016f040204030407040504010501690401",
        ),
        (TopicCommand::StopRedrive { queue: QueueId(2), id: "i".to_owned() }, "510771050402050169"),
        (
            TopicCommand::PublishWithKey { topic: TopicId(1), key: name(), messages: vec![] },
            "510775050401050174",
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
        (Reply::TopicCreated { topic: TopicId(5) }, "31020405"),
        (Reply::Subscribed { queue }, "35020402"),
        (
            Reply::Published { ids: vec![MessageId(9)], copies: 2, readied: vec![queue] },
            "3906040904020402",
        ),
    ]);
    let items = [
        (
            DueWork::Lease { queue, delivery, seq: 7, body: Some(body.clone()) },
            "29140512051004020481fffefefefe06040705026869",
        ),
        (DueWork::Forward { queue, seq: 7, body: None }, "29080506290404020407"),
        (DueWork::Forward { queue, seq: 7, body: Some(body) }, "290c050a29080402040705026869"),
        (
            DueWork::Redrive { queue, batch: RedriveBatch { from: 1, to: u64::MAX, candidates } },
            "2920051e2d1c04020518040104fffefefefefefefefe050204070106040805026869",
        ),
    ];
    check(&items.map(|(item, golden)| (Command::Tick { items: vec![item] }, golden)));
}

fn every_kind_of_row() -> TestShard {
    let mut test = TestShard::new();
    let topic = create_topic(&mut test, "News", TopicAttributes::default());
    let queue = test.create("q", Attributes::default());
    subscribe(&mut test, "News", "Web", with_tags(&["a"], pushed()));
    let copies = subscribe(&mut test, "News", "all", to_queue("q"));
    publish(&mut test, topic, &[("x", &["a"])]);
    test.run(&Command::DeleteQueue { name: "q".to_owned() });
    test.tick();
    let to = Some(QueueAddress { shard: Some(ShardId(3)), queue: "q".to_owned() });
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
            "050a04020401210404012001050f010d04020d0904010480cf94febb30040104e8dff29aaef3ea8c75",
        ),
        (
            "12 00000004",
            "051e0402040119120480cf94febb30040104e8d694febb300401090404012001050f010d04020d0904010480cf94febb3004010481bdbfcc9bb5988bec",
        ),
        (
            "13 00000003 0000000000000001",
            "0481fffefefe84fffe050480cf94febb300480cf94febb300401111505044e65777304010481fffefefe80fffe050501610404",
        ),
        (
            "13 00000004 0000000000000001",
            "0481fffefefe86fffe050480cf94febb300480cf94febb300401111505044e65777304010481fffefefe80fffe050501610404",
        ),
        ("28 00000001", "05044e65777305080480ff020480a2040480cf94febb300480cf94febb30"),
        (
            "29 00000003",
            "04010503576562052b051909170515687474703a2f2f3132372e302e302e313a392f696e0d0161090b010977687365635f6f6e650880cf94febb300480cf94febb30",
        ),
        (
            "29 00000004",
            "04010503616c6c051405050503090171150b010977687365635f6f6e650880cf94febb300480cf94febb30",
        ),
        (
            "2a 00000004",
            "0527050504030501710513050605016b0501760409080105016f0402040304070405040105016904010880cf94febb300480cf94febb3004011c80cf94febb3004070481fffefefefe0e",
        ),
        ("2b 00000001", "04020402"),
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
fn row_of_a_newer_release_is_a_load_error() {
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
        let loaded = store.host::<tercet_queue_core::QueueMachine>(crate::test_shard::SHARD);
        assert!(loaded.is_err(), "kind {kind:#x}");
    }
}
