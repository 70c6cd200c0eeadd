//! The order of precedence of the refusals of topics and redrives: if a command violates several
//! rules, which refusal it gets. Each case violates one rule fewer than the one before.

use bytes::Bytes;
use tercet_machine::ShardId;
use tercet_queue_core::limits::{
    MAX_BATCH, MAX_PUBLISH_BYTES, MAX_REDRIVE_RATE, MAX_SUBSCRIPTIONS_PER_TOPIC, MAX_TOPICS,
    MESSAGE_BITS,
};
use tercet_queue_core::{
    Attributes, Command, DeadLetterCount, DeadLetterPolicy, FilterKind, Header, Publication,
    QueueAddress, QueueId, RedriveFilter, RedriveOptions, Refusal, SubscriptionAttributes,
    SubscriptionChanges, SubscriptionEndpoint, TopicAttributes, TopicChanges, TopicCommand,
    TopicId,
};

use crate::test_shard::{TestShard, message};
use crate::topics::{
    address, create_topic, publication, publish_command, pushed, set_command, subscribe,
    subscribe_command, with_tags,
};

pub(crate) fn assert_refused(test: &mut TestShard, command: TopicCommand, expected: Refusal) {
    let before = test.machine().clone();
    let command = Command::Topic(command);
    assert_eq!(test.run(&command), tercet_queue_core::Reply::Refused(expected), "{command:?}");
    assert_eq!(test.machine(), &before, "a refused command changes nothing");
}

fn name(text: &str) -> String {
    text.to_owned()
}

fn in_directory_shard(queue: &str) -> QueueAddress {
    QueueAddress { shard: Some(ShardId::DIRECTORY), queue: name(queue) }
}

#[test]
fn create_topic_refusals_are_checked_in_order() {
    let mut test = TestShard::new();
    create_topic(&mut test, "news", TopicAttributes::default());
    let bad = TopicAttributes {
        max_message_bytes: 1_023,
        retention_s: 86_401,
        ..TopicAttributes::default()
    };
    let bad_retention = TopicAttributes { max_message_bytes: 1_048_576, ..bad.clone() };
    let good = TopicAttributes { retention_s: 86_400, ..bad_retention.clone() };
    let create = |text: &str, attributes: &TopicAttributes| TopicCommand::Create {
        name: name(text),
        attributes: attributes.clone(),
        token: 0,
    };
    assert_refused(&mut test, create("a b", &bad), Refusal::NameInvalid);
    assert_refused(&mut test, create("news", &bad), Refusal::MaxMessageBytesOutOfRange);
    assert_refused(&mut test, create("news", &bad_retention), Refusal::RetentionOutOfRange);
    assert_refused(&mut test, create("news", &good), Refusal::TopicExists);
    for number in 1..MAX_TOPICS {
        test.run_without_reload(&Command::Topic(create(&format!("t{number}"), &good)));
    }
    assert_refused(&mut test, create("news", &good), Refusal::TopicExists);
    assert_refused(&mut test, create("more", &good), Refusal::TooManyTopics);
}

#[test]
fn set_and_delete_topic_refusals_are_checked_in_order() {
    let mut test = TestShard::new();
    create_topic(&mut test, "news", TopicAttributes::default());
    subscribe(&mut test, "news", "s", pushed());
    let set = |text: &str, max_message_bytes, retention_s| TopicCommand::Set {
        name: name(text),
        changes: TopicChanges {
            max_message_bytes: Some(max_message_bytes),
            retention_s: Some(retention_s),
            ..TopicChanges::default()
        },
    };
    assert_refused(&mut test, set("", 0, 0), Refusal::NameInvalid);
    assert_refused(&mut test, set("nobody", 0, 0), Refusal::MaxMessageBytesOutOfRange);
    assert_refused(&mut test, set("nobody", 1_024, 59), Refusal::RetentionOutOfRange);
    assert_refused(&mut test, set("nobody", 1_024, 60), Refusal::TopicMissing);
    assert_refused(&mut test, TopicCommand::Delete { name: name("") }, Refusal::NameInvalid);
    assert_refused(&mut test, TopicCommand::Delete { name: name("nobody") }, Refusal::TopicMissing);
    assert_refused(
        &mut test,
        TopicCommand::Delete { name: name("news") },
        Refusal::TopicHasSubscriptions,
    );
}

/// Attributes of a subscription with the refusal that they cause. The first violate all rules, and
/// each following entry corrects one violation.
fn invalid_subscriptions(filter: FilterKind) -> Vec<(SubscriptionAttributes, Refusal)> {
    let (bad_filter, refusal) = match filter {
        FilterKind::Tags => ("x".repeat(17), Refusal::TagsOutOfRange),
        FilterKind::Routing => (".".repeat(16), Refusal::BindingKeysOutOfRange),
    };
    let most_invalid = SubscriptionAttributes {
        endpoint: SubscriptionEndpoint::Queue(in_directory_shard("not a name")),
        filters: vec![bad_filter],
        dead_letter: Some(address("nobody")),
        ..pushed()
    };
    let dead_letter_queue = SubscriptionAttributes {
        dead_letter: Some(in_directory_shard("dead")),
        ..most_invalid.clone()
    };
    let shards = SubscriptionAttributes {
        endpoint: SubscriptionEndpoint::Queue(address("not a name")),
        dead_letter: Some(address("dead")),
        ..dead_letter_queue.clone()
    };
    let filters = SubscriptionAttributes { filters: vec![name("x")], ..shards.clone() };
    let url = |url: &str| SubscriptionAttributes {
        endpoint: SubscriptionEndpoint::Http { url: name(url) },
        ..filters.clone()
    };
    let endpoint = SubscriptionAttributes {
        endpoint: SubscriptionEndpoint::Queue(address("nobody")),
        ..filters.clone()
    };
    vec![
        (most_invalid, Refusal::DeadLetterQueueMissing),
        (dead_letter_queue, Refusal::ShardOutOfRange),
        (shards, refusal),
        (filters.clone(), Refusal::EndpointInvalid),
        (url("http://"), Refusal::EndpointInvalid),
        (url("ftp://host"), Refusal::EndpointInvalid),
        (url("http://ho st"), Refusal::EndpointInvalid),
        (url(&format!("http://{}", "h".repeat(2_042))), Refusal::EndpointInvalid),
        (endpoint, Refusal::EndpointQueueMissing),
    ]
}

#[test]
fn subscribe_refusals_are_checked_in_order() {
    for filter in [FilterKind::Tags, FilterKind::Routing] {
        let mut test = TestShard::new();
        test.create("dead", Attributes::default());
        create_topic(&mut test, "news", TopicAttributes { filter, ..TopicAttributes::default() });
        subscribe(&mut test, "news", "first", pushed());
        let command = |topic: &str, text: &str, attributes: &SubscriptionAttributes| {
            subscribe_command(topic, text, attributes.clone())
        };
        let cases = invalid_subscriptions(filter);
        let (most_invalid, shards, good_shards) = (&cases[0].0, &cases[1].0, &cases[2].0);
        assert_refused(&mut test, command("a b", "s", most_invalid), Refusal::NameInvalid);
        assert_refused(&mut test, command("nobody", "a b", most_invalid), Refusal::NameInvalid);
        assert_refused(
            &mut test,
            command("nobody", "s", most_invalid),
            Refusal::DeadLetterQueueMissing,
        );
        assert_refused(&mut test, command("nobody", "s", shards), Refusal::ShardOutOfRange);
        assert_refused(&mut test, command("nobody", "s", good_shards), Refusal::TopicMissing);
        assert_refused(
            &mut test,
            command("news", "first", good_shards),
            Refusal::SubscriptionExists,
        );
        for (attributes, refusal) in &cases {
            assert_refused(&mut test, command("news", "s", attributes), *refusal);
        }
        for number in 1..MAX_SUBSCRIPTIONS_PER_TOPIC {
            test.run_without_reload(&Command::Topic(command(
                "news",
                &format!("s{number}"),
                &pushed(),
            )));
        }
        assert_refused(&mut test, command("news", "s", &cases[8].0), Refusal::EndpointQueueMissing);
        assert_refused(&mut test, command("news", "s", &pushed()), Refusal::TooManySubscriptions);
    }
}

#[test]
fn set_subscription_and_unsubscribe_refusals_are_checked_in_order() {
    let mut test = TestShard::new();
    test.create("dead", Attributes::default());
    create_topic(&mut test, "news", TopicAttributes::default());
    subscribe(&mut test, "news", "s", pushed());
    let set = |topic: &str, text: &str, attributes: &SubscriptionAttributes| {
        let changes = SubscriptionChanges {
            endpoint: Some(attributes.endpoint.clone()),
            filters: Some(attributes.filters.clone()),
            dead_letter: Some(attributes.dead_letter.clone()),
            ..SubscriptionChanges::default()
        };
        set_command(topic, text, changes)
    };
    let cases = invalid_subscriptions(FilterKind::Tags);
    assert_refused(&mut test, set("", "s", &cases[0].0), Refusal::NameInvalid);
    assert_refused(&mut test, set("nobody", "s", &cases[0].0), Refusal::DeadLetterQueueMissing);
    assert_refused(&mut test, set("nobody", "s", &cases[1].0), Refusal::ShardOutOfRange);
    assert_refused(&mut test, set("nobody", "s", &cases[2].0), Refusal::TopicMissing);
    assert_refused(&mut test, set("news", "x", &cases[2].0), Refusal::SubscriptionMissing);
    for (attributes, refusal) in &cases {
        assert_refused(&mut test, set("news", "s", attributes), *refusal);
    }
    let unsubscribe = |topic: &str, text: &str| TopicCommand::Unsubscribe {
        topic: name(topic),
        name: name(text),
    };
    assert_refused(&mut test, unsubscribe("news", ""), Refusal::NameInvalid);
    assert_refused(&mut test, unsubscribe("nobody", "s"), Refusal::TopicMissing);
    assert_refused(&mut test, unsubscribe("news", "x"), Refusal::SubscriptionMissing);
}

#[test]
fn publish_refusals_are_checked_in_order() {
    let mut test = TestShard::new();
    let small = TopicAttributes { max_message_bytes: 1_024, ..TopicAttributes::default() };
    let topic = create_topic(&mut test, "news", small);
    let missing_topic = TopicId(99);
    let command = publish_command;
    let bad_headers = vec![Header { name: String::new(), value: String::new() }];
    let most_invalid = Publication {
        headers: bad_headers,
        tags: vec![String::new()],
        routing_key: ".".repeat(16),
        ..Publication::default()
    };
    let large = Publication { body: Bytes::from(vec![b'x'; 1_025]), ..most_invalid.clone() };
    let headers = Publication { body: Bytes::from_static(b"x"), ..most_invalid.clone() };
    let tags = Publication { headers: vec![], ..headers.clone() };
    let key = Publication { tags: vec![name("t")], ..tags.clone() };
    let good = publication("x", &["t"]);
    assert_refused(&mut test, command(missing_topic, vec![]), Refusal::CountOutOfRange);
    assert_refused(
        &mut test,
        command(missing_topic, vec![most_invalid.clone(); MAX_BATCH + 1]),
        Refusal::CountOutOfRange,
    );
    assert_refused(
        &mut test,
        command(missing_topic, vec![large.clone(), most_invalid]),
        Refusal::BodyEmpty,
    );
    assert_refused(
        &mut test,
        command(topic, vec![Publication { body: large.body, ..good.clone() }]),
        Refusal::BodyTooLarge,
    );
    assert_refused(
        &mut test,
        command(missing_topic, vec![tags.clone(), headers]),
        Refusal::HeadersOutOfRange,
    );
    assert_refused(&mut test, command(missing_topic, vec![good.clone()]), Refusal::TopicMissing);
    assert_refused(&mut test, command(topic, vec![key.clone(), tags]), Refusal::TagsOutOfRange);
    assert_refused(
        &mut test,
        command(topic, vec![good.clone(), key]),
        Refusal::RoutingKeyOutOfRange,
    );
    assert_refused(&mut test, command(topic, vec![good.clone()]), Refusal::NoSubscription);
    subscribe(&mut test, "news", "s", with_tags(&["t"], pushed()));
    assert_refused(
        &mut test,
        command(topic, vec![good.clone(), publication("x", &["u"])]),
        Refusal::NothingMatches,
    );
    test.change_number(&[0x12, 0, 0, 0, 1], &[1, 1], |_| 1 << MESSAGE_BITS);
    assert_refused(
        &mut test,
        command(topic, vec![publication("x", &[&"t".repeat(17)])]),
        // Oversized keys are refused before any subscription is looked at.
        Refusal::TagsOutOfRange,
    );
    let matching = command(topic, vec![publication("x", &["t"])]);
    assert_refused(&mut test, matching, Refusal::NumbersExhausted);
}

#[test]
fn publish_is_refused_if_it_would_write_too_much() {
    let mut test = TestShard::new();
    let attributes = TopicAttributes { max_message_bytes: 1_048_576, ..TopicAttributes::default() };
    let topic = create_topic(&mut test, "news", attributes);
    let large = Publication { body: Bytes::from(vec![b'x'; 1_048_576]), ..publication("", &[]) };
    let publish = |count| publish_command(topic, vec![large.clone(); count]);
    let max_copies = MAX_PUBLISH_BYTES / 1_048_576;
    for number in 0..16 {
        subscribe(&mut test, "news", &format!("s{number}"), pushed());
    }
    assert_refused(&mut test, publish(17), Refusal::SendTooLarge);
    assert_refused(&mut test, publish(max_copies / 16 + 1), Refusal::PublishTooLarge);
    let small = publish_command(topic, vec![publication("x", &[]); MAX_BATCH]);
    for number in 16..129 {
        subscribe(&mut test, "news", &format!("s{number}"), pushed());
    }
    assert_refused(&mut test, small, Refusal::PublishTooLarge);
}

#[test]
fn clients_cannot_send_to_the_queue_of_a_topic_or_subscription() {
    let mut test = TestShard::new();
    let topic = create_topic(&mut test, "news", TopicAttributes::default());
    let queue = subscribe(&mut test, "news", "s", pushed());
    for queue in [queue, QueueId(topic.0)] {
        let reply = test.run(&Command::Send { queue, messages: vec![message("x", 0)] });
        assert_eq!(reply, tercet_queue_core::Reply::Refused(Refusal::QueueMissing));
    }
    let delete = Command::DeleteQueue { name: name("news/s") };
    assert_eq!(test.run(&delete), tercet_queue_core::Reply::Refused(Refusal::NameInvalid));
}

#[test]
fn redrive_and_stop_refusals_are_checked_in_order() {
    let mut test = TestShard::new();
    let queue = test.create("orders", Attributes::default());
    let header = |text: &str| Some(Header { name: name(text), value: String::new() });
    let redrive_options = |header, to: QueueAddress, rate| RedriveOptions {
        to: Some(to),
        filter: RedriveFilter { header, ..RedriveFilter::default() },
        max_messages: None,
        rate: Some(rate),
        ..RedriveOptions::default()
    };
    let redrive = |queue, options| TopicCommand::Redrive { queue, options };
    let stop = |queue| TopicCommand::StopRedrive { queue, id: String::new() };
    assert_refused(
        &mut test,
        redrive(QueueId(99), redrive_options(header(""), in_directory_shard("orders"), 0)),
        Refusal::QueueMissing,
    );
    assert_refused(
        &mut test,
        redrive(queue, redrive_options(header(""), in_directory_shard("orders"), 0)),
        Refusal::HeadersOutOfRange,
    );
    assert_refused(
        &mut test,
        redrive(queue, redrive_options(header("h"), in_directory_shard("orders"), 0)),
        Refusal::ShardOutOfRange,
    );
    assert_refused(
        &mut test,
        redrive(queue, redrive_options(None, address("orders"), 0)),
        Refusal::RateOutOfRange,
    );
    let too_fast = redrive_options(None, address("orders"), MAX_REDRIVE_RATE + 1);
    assert_refused(&mut test, redrive(queue, too_fast), Refusal::RateOutOfRange);
    let zero_messages =
        RedriveOptions { max_messages: Some(0), ..redrive_options(None, address("orders"), 1) };
    assert_refused(&mut test, redrive(queue, zero_messages), Refusal::RateOutOfRange);
    assert_refused(
        &mut test,
        redrive(queue, redrive_options(None, address("orders"), MAX_REDRIVE_RATE)),
        Refusal::RedriveToItself,
    );
    assert_refused(
        &mut test,
        redrive(queue, redrive_options(None, address("nobody"), 1)),
        Refusal::RedriveTargetMissing,
    );
    let far = QueueAddress { shard: Some(ShardId(3)), queue: name("not a name") };
    assert_refused(
        &mut test,
        redrive(queue, redrive_options(None, far, 1)),
        Refusal::RedriveTargetMissing,
    );
    assert_refused(&mut test, stop(QueueId(99)), Refusal::QueueMissing);
    assert_refused(&mut test, stop(queue), Refusal::RedriveMissing);
    test.create("other", Attributes::default());
    test.run_topic(redrive(queue, redrive_options(None, address("other"), 1)));
    assert_refused(
        &mut test,
        redrive(queue, redrive_options(None, address("nobody"), 0)),
        Refusal::RedriveRunning,
    );
}

#[test]
fn dead_letter_shard_must_be_able_to_hold_queues() {
    let mut test = TestShard::new();
    let with = |shard, queue: &str| Attributes {
        dead_letter: Some(DeadLetterPolicy {
            shard: Some(ShardId(shard)),
            queue: name(queue),
            count: DeadLetterCount::Failed,
            limit: 1,
        }),
        ..Attributes::default()
    };
    let table = [
        (with(0, "dead"), Some(Refusal::ShardOutOfRange)),
        (with(256, "dead"), Some(Refusal::ShardOutOfRange)),
        (with(0, "not a name"), Some(Refusal::DeadLetterQueueMissing)),
        (with(7, "dead"), Some(Refusal::DeadLetterQueueMissing)),
        (with(7, "orders"), Some(Refusal::DeadLetterQueueIsItself)),
        (with(255, "orders"), None),
    ];
    for (attributes, refusal) in table {
        let reply = test.run(&Command::CreateQueue { name: name("orders"), attributes, token: 0 });
        match refusal {
            Some(refusal) => assert_eq!(reply, tercet_queue_core::Reply::Refused(refusal)),
            None => assert!(matches!(reply, tercet_queue_core::Reply::Created { .. })),
        }
    }
}
