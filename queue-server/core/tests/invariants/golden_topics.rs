//! Binary formats of topics and redrives: commands, replies, work items, rows.

use std::collections::BTreeMap;

use bytes::Bytes;
use tercet_machine::{ShardId, TimestampMs};
use tercet_queue_core::IdempotencyKey;
use tercet_queue_core::{
    Attributes, Command, Creator, DeadLetterCount, DedupLookup, DueWork, EncryptedSecret,
    FilterKind, FilterScope, Header, Matches, MessageId, NotifyFormat, Publication, PublishOptions,
    QueueAddress, QueueId, Recipients, RedriveBatch, RedriveCandidate, RedriveFilter,
    RedriveOptions, Reply, RetryStrategy, SignatureVersion, SubscriptionAttributes,
    SubscriptionChanges, SubscriptionEndpoint, SubscriptionState, TopicAttributes, TopicChanges,
    TopicCommand, TopicId,
};

use crate::golden::{check, check_newer_rows, hex};
use crate::test_shard::TestShard;
use crate::topics::{
    create_topic, publish, pushed, subscribe, to_queue, unsubscribe, with_metadata, with_tags,
};

fn remote_address() -> QueueAddress {
    QueueAddress { shard: Some(ShardId(3)), queue: "q".to_owned() }
}

fn metadata_changes() -> BTreeMap<String, Option<String>> {
    [("k".to_owned(), Some("v".to_owned()))].into()
}

fn subscription() -> SubscriptionAttributes {
    SubscriptionAttributes {
        endpoint: SubscriptionEndpoint::Http { url: "http://h".to_owned() },
        strategy: RetryStrategy::ExponentialDecay,
        format: NotifyFormat::Simplified,
        filters: vec!["a".to_owned()],
        dead_letter: Some(remote_address()),
        secret: EncryptedSecret::new("w".to_owned()),
        filter_policy: "{}".to_owned(),
        filter_scope: FilterScope::Body,
        metadata: with_metadata(metadata_changes()).metadata,
        state: SubscriptionState::Pending,
        sealed_url: EncryptedSecret::default(),
        changed_by: Creator::default(),
        guest_team: None,
        creator: Creator::default(),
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
        ..RedriveFilter::default()
    };
    RedriveOptions {
        allowed_origins: None,
        creator: Creator::default(),
        to: Some(remote_address()),
        filter,
        max_messages: Some(7),
        rate: Some(5),
        is_dry_run: true,
        id: "i".to_owned(),
        fail_if_target_missing: true,
        deletes: false,
    }
}

#[test]
fn format_of_topic_commands_is_stable() {
    let name = || "t".to_owned();
    let changes = TopicChanges {
        max_message_bytes: None,
        retention_s: Some(60),
        trace: Some(false),
        metadata: metadata_changes(),
        expected_metadata: [("k".to_owned(), String::new())].into(),
        arn: Some(":t".to_owned()),
        signature: Some(SignatureVersion::Sha256),
        content_dedup: Some(true),
        dedup_per_group: Some(true),
    };
    let attributes = TopicAttributes {
        filter: FilterKind::Routing,
        trace: true,
        ..TopicAttributes::default().changed(changes.clone())
    };
    let all_fields = SubscriptionChanges {
        endpoint: Some(SubscriptionEndpoint::Queue(remote_address())),
        strategy: Some(RetryStrategy::Backoff),
        format: Some(NotifyFormat::Json),
        filters: Some(vec![]),
        dead_letter: Some(None),
        secret: Some(EncryptedSecret::new("w".to_owned())),
        filter_policy: Some(String::new()),
        filter_scope: Some(FilterScope::Attributes),
        metadata: metadata_changes(),
        state: Some(SubscriptionState::Cancelled),
        sealed_url: None,
        creator: None,
        changed_by: None,
        guest_team: None,
    };
    let message = Publication {
        body: Bytes::from_static(b"hi"),
        attribute_bytes: 1,
        headers: vec![Header { name: "k".to_owned(), value: "v".to_owned() }],
        tags: vec!["a".to_owned()],
        routing_key: "r".to_owned(),
        tenant: "t".to_owned(),
        group: "g".to_owned(),
        dedup_id: "d".to_owned(),
        protocol_bodies: [("sqs".to_owned(), "q".into())].into(),
        ..Publication::default()
    };
    let (missing, deduplicating) = (vec![QueueId(2)], vec![QueueId(3)]);
    let recipients =
        vec![Recipients { queues: vec![QueueId(2), QueueId(4)] }, Recipients::default()];
    let matches = Matches { revision: 5, recipients, is_too_costly: true };
    let checked = vec![QueueId(4)];
    let options = PublishOptions {
        key: Some(IdempotencyKey::of("k")),
        allows_unmatched: true,
        missing,
        deduplicating,
        matches,
        checked,
    };
    check(&[
        (TopicCommand::Create { name: name(), attributes, token: 0 }, "5121511f050174051a0480ff0e043c040204010504016b017605023a74040204010401"),
        (TopicCommand::Set { name: name(), changes }, "51225520050174051b083c04000506016b030101760503016b0005023a74040204010401"),
        (TopicCommand::Delete { name: name() }, "51055903050174"),
        (
            TopicCommand::Subscribe { topic: name(), name: "s".to_owned(), attributes: subscription(), notice: "n".into() },
            "513c5d3a050174050173052f050c090a0508687474703a2f2f680402040205016105050403050171050301017705027b7d04020504016b0176040205016e",
        ),
        (
            TopicCommand::SetSubscription { topic: name(), name: "s".to_owned(), changes: all_fields, notice: "n".into() },
            "5131612f050174050173052405070505040305017104010401050005000503010177050004010506016b03010176040305016e",
        ),
        (TopicCommand::Unsubscribe { topic: name(), name: "s".to_owned() }, "51086506050174050173"),
        (
            TopicCommand::Publish { topic: TopicId(1), messages: vec![message], options },
            "5157695504010525050268690401050605016b0501760501610501720501740501670501640506037371730171052a051207f65028a929c3548207ee16486f37dd39d5040104020403050c0405050405020204010004010404",
        ),
        (
            TopicCommand::Redrive { queue: QueueId(2), options: redrive_options() },
            "512d6d2b04020527050504030501710513050605016b0501760409080105016f040204030407040504010501690401",
        ),
        (TopicCommand::StopRedrive { queue: QueueId(2), id: "i".to_owned() }, "510771050402050169"),
        (TopicCommand::DropSubscription { queue: QueueId(2) }, "510475020402"),
(TopicCommand::PauseFlow { queue: QueueId(2), is_paused: true }, "5106790404020401"),
    ]
    .map(|(command, golden)| (Command::Topic(command), golden)));
}

#[test]
fn format_of_topic_replies_and_items_is_stable() {
    let queue = QueueId(2);
    let body = Bytes::from_static(b"hi");
    let candidates = vec![
        RedriveCandidate { seq: 7, body: None },
        RedriveCandidate { seq: 8, body: Some(body.clone()) },
    ];
    check(&[
        (Reply::TopicCreated { topic: TopicId(5) }, "31020405"),
        (Reply::Subscribed { queue }, "35020402"),
        (
            Reply::Published {
                ids: vec![MessageId(9)],
                sequences: vec![2],
                sent: vec![TimestampMs(5)],
            },
            "3906040904020405",
        ),
    ]);
    let lookup = DedupLookup { queue: QueueId(3), group: "g".to_owned(), id: "d".to_owned() };
    let items = [
        (
            DueWork::ForwardBatch { queue, copies: vec![(7, body.clone())] },
            "290e050c490a04020506000705026869",
        ),
        (
            DueWork::Forward { queue, seq: 7, body: None, lookup: Some(lookup) },
            "29120510290e0402040709080403050167050164",
        ),
        (DueWork::EndSubscription { queue }, "2906050439020402"),
        (
            DueWork::Forward { queue, seq: 7, body: Some(body), lookup: None },
            "290c050a29080402040705026869",
        ),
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
    test.run(&Command::DeleteQueue { name: "q".to_owned() });
    publish(&mut test, topic, &[("x", &["a"])]);
    unsubscribe(&mut test, "News", "Web");
    let state = SubscriptionState::Pending;
    let pending = SubscriptionAttributes { format: NotifyFormat::Sns, state, ..pushed() };
    subscribe(&mut test, "News", "sns", pending);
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
        ("12 00000001", "05080402040115020401051005020401080104c7ad95dea29ea4c3b9"),
        (
            "12 00000003",
            "050a04020401150404012001051b050d04020d0904010480cf94febb30080104e8dff29aaef3ea8c75",
        ),
        (
            "12 00000004",
            "051e0402040111120480cf94febb30040104e8d694febb300401050404012001051b050d04020d0904010480cf94febb3008010481bdbfcc9bb5988bec",
        ),
        (
            "12 00000005",
            "050a04020401150404012006051b050d04020d0904010480cf94febb30080104abd7e68ff5c2d4cde5",
        ),
        (
            "13 00000003 0000000000000001",
            "0481fffefefe84fffe050480cf94febb300480cf94febb300401111f05044e65777304010481fffefefe80fffe050501611c81fffefefe80fffe050404",
        ),
        (
            "13 00000004 0000000000000001",
            "0481fffefefe86fffe050480cf94febb300480cf94febb300401111f05044e65777304010481fffefefe80fffe050501611c81fffefefe80fffe050404",
        ),
        (
            "13 00000005 0000000000000001",
            "0481fffefefe88fffe050480cf94febb300480cf94febb300406111105044e65777304010c030d03736e7308020404",
        ),
        (
            "28 00000001",
            "05044e65777305080480ff0e0480a2040480cf94febb300480cf94febb300484cf94febb30",
        ),
        (
            "29 00000003",
            "04010503576562052b051909170515687474703a2f2f3132372e302e302e313a392f696e0d0161090b010977687365635f6f6e650880cf94febb300480cf94febb3005020900",
        ),
        (
            "29 00000004",
            "04010503616c6c051405050503090171150b010977687365635f6f6e650880cf94febb300480cf94febb30",
        ),
        (
            "29 00000005",
            "04010503736e73052c051909170515687474703a2f2f3132372e302e302e313a392f696e08030d0b010977687365635f6f6e6510020880cf94febb300480cf94febb3005070480bfc7d0bc30",
        ),
        (
            "2a 00000004",
            "0527050504030501710513050605016b0501760409080105016f0402040304070405040105016904010880cf94febb300480cf94febb3004011c80cf94febb3004070481fffefefefe0e0401",
        ),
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
    check_newer_rows(&every_kind_of_row(), 0x28..=0x2a);
}
