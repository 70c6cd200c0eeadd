//! What SNS asks of subscriptions: filter policies, confirmations, permanent failures, and that an
//! acknowledged publish outlasts its subscription.

use tercet_queue_core::SubscriptionState::{Cancelled, Confirmed, Pending};
use tercet_queue_core::limits::{
    CONFIRMATION_MS, MAX_FILTER_POLICIES_PER_TOPIC, REMOVED_SUBSCRIPTION_FAILURE_MS,
};
use tercet_queue_core::{
    Attributes, Command, DeadLetterCount, FilterScope, MessageAttribute, NotifyFormat, PeekState,
    Publication, PublishOptions, QueueAddress, QueueId, RedriveOptions, Refusal, Reply,
    RetryStrategy, SettleAction, SubscriptionAttributes, SubscriptionChanges, SubscriptionEndpoint,
    TopicAttributes, TopicChanges, TopicCommand, TopicId, append_attributes,
};

use crate::migrations::{REMOTE, run_until_idle};
use crate::test_shard::{TestShard, with_dead_letter_queue};
use crate::topic_refusals::assert_refused;
use crate::topics::{
    address, create_topic, publication, publish, publish_command, pushed, set_command,
    set_subscription, subscribe, subscribe_command, to_queue, unsubscribe, with_metadata,
    with_tags, with_topic,
};

fn of_sns(attributes: SubscriptionAttributes) -> SubscriptionAttributes {
    let (strategy, format) = (RetryStrategy::DeliveryPolicy, NotifyFormat::Sns);
    SubscriptionAttributes { strategy, format, ..attributes }
}

fn with_policy(filter_scope: FilterScope, policy: &str) -> SubscriptionAttributes {
    SubscriptionAttributes { filter_policy: policy.to_owned(), filter_scope, ..pushed() }
}

/// The address of a queue in the shard of the topic, or in the other one.
fn address_in(is_remote: bool, queue: &str) -> QueueAddress {
    QueueAddress { shard: is_remote.then_some(REMOTE), ..address(queue) }
}

fn to_address(address: QueueAddress) -> SubscriptionAttributes {
    SubscriptionAttributes { endpoint: SubscriptionEndpoint::Queue(address), ..pushed() }
}

fn publish_as_sns(
    test: &mut TestShard,
    topic: TopicId,
    messages: Vec<Publication>,
    missing: &[QueueId],
) {
    let (count, missing) = (messages.len(), missing.to_vec());
    let options = PublishOptions { allows_unmatched: true, missing, ..PublishOptions::default() };
    let reply = test.run_topic(TopicCommand::Publish { topic, messages, options });
    assert!(matches!(&reply, Reply::Published { ids, .. } if ids.len() == count), "{reply:?}");
}

fn settle_push(test: &mut TestShard, queue: QueueId, action: SettleAction) {
    let receipt = test.receive(queue, 1, 1_000)[0].receipt;
    test.run(&Command::settle_each(queue, [receipt], action));
}

#[test]
fn each_subscription_gets_the_messages_that_match_its_policy() {
    use FilterScope::{Attributes, Body};
    let (mut test, topic) = with_topic();
    let table = [
        (with_policy(Attributes, r#"{"color":["red"]}"#), vec![0]),
        (with_policy(Attributes, r#"{"kg":[1]}"#), vec![]),
        (with_policy(Body, r#"{"kg":[{"numeric":[">",0]}]}"#), vec![0, 1]),
        (with_tags(&["t"], with_policy(Body, r#"{"kg":[1,2,3]}"#)), vec![1]),
    ];
    let table = table.into_iter().zip(["a", "b", "c", "d"]);
    let queues: Vec<_> = table
        .map(|((it, matches), name)| (subscribe(&mut test, "news", name, it), matches))
        .collect();
    let (name, data_type, value) = ("color".into(), "String".into(), "red".into());
    let (body, attribute_bytes) =
        append_attributes(r#"{"kg":1}"#.into(), [MessageAttribute { name, data_type, value }]);
    let messages = vec![
        Publication { body, attribute_bytes, ..Publication::default() },
        publication(r#"{"kg":2}"#, &["t"]),
        publication("matches nothing", &[]),
    ];
    assert_refused(&mut test, publish_command(topic, messages.clone()), Refusal::NothingMatches);
    publish_as_sns(&mut test, topic, messages.clone(), &[]);
    for (queue, matches) in &queues {
        let bodies = matches.iter().map(|at: &usize| String::from_utf8_lossy(&messages[*at].body));
        assert_eq!(test.receive_bodies(*queue, 9, 1_000), bodies.collect::<Vec<_>>());
    }
    let changes = SubscriptionChanges { filter_scope: Some(Body), ..Default::default() };
    set_subscription(&mut test, "b", changes);
    publish_as_sns(&mut test, topic, messages, &[]);
    assert_eq!(test.counts(queues[1].0).0, 1, "a new scope applies to the stored policy");
}

#[test]
fn unmatched_message_leaves_nothing() {
    let (mut test, topic) = with_topic();
    publish_as_sns(&mut test, topic, vec![publication("a", &[])], &[]);
    let published = test.machine().topic_status(topic).map(|status| status.published);
    assert_eq!((published, test.leftover_rows()), (Some(1), 0));
}

#[test]
fn subscriber_gets_and_filters_the_body_for_its_protocol() {
    let (mut test, topic) = with_topic();
    let queue = test.create("orders", Attributes::default());
    let filtered = with_policy(FilterScope::Body, r#"{"a":[1]}"#);
    let web = subscribe(&mut test, "news", "web", filtered.clone());
    let endpoint = to_queue("orders").endpoint;
    subscribe(&mut test, "news", "queue", SubscriptionAttributes { endpoint, ..filtered });
    let messages = [(r#"{"a":1}"#, "other"), ("default", r#"{"a":1.0}"#)].map(|(body, sqs)| {
        let protocol_bodies = [("sqs".to_owned(), sqs.into())].into();
        Publication { protocol_bodies, ..publication(body, &[]) }
    });
    publish_as_sns(&mut test, topic, messages.into(), &[]);
    assert_eq!(test.receive_bodies(web, 9, 1_000), [r#"{"a":1}"#]);
    assert_eq!(test.receive_bodies(queue, 9, 1_000), [r#"{"a":1.0}"#]);
}

#[test]
fn published_message_arrives_after_its_subscription_and_topic_are_deleted() {
    for (is_remote, max_messages) in [(false, 9), (false, 1), (true, 9), (true, 1)] {
        let (local, topic) = with_topic();
        let mut shards = [local, TestShard::with_id(REMOTE)];
        let at = usize::from(is_remote);
        let queue = shards[at].create("orders", Attributes { max_messages, ..Default::default() });
        let local = &mut shards[0];
        let copies = subscribe(local, "news", "s", to_address(address_in(is_remote, "orders")));
        publish(local, topic, &[("a", &[]), ("b", &[])]);
        unsubscribe(local, "news", "s");
        assert_eq!(local.run_topic(TopicCommand::Delete { name: "news".into() }), Reply::Done);
        // The names are free at once.
        create_topic(local, "news", TopicAttributes::default());
        let successor = subscribe(local, "news", "s", pushed());
        for expected in ["a", "b"] {
            let [local, remote] = &mut shards;
            local.advance_ms(1_000);
            run_until_idle(local, remote);
            let delivery = shards[at].receive(queue, 1, 1_000)[0];
            assert_eq!(shards[at].body(delivery.id), expected, "{is_remote} {max_messages}");
            shards[at].ack(queue, &[delivery.receipt]);
        }
        let machine = shards[0].machine();
        assert_eq!((machine.subscription_status(copies), shards[0].leftover_rows()), (None, 0));
        let topic = machine.topic_id("news").expect("it was created again");
        assert_eq!(machine.subscription_queue(topic, "s"), Some(successor));
    }
}

#[test]
fn removed_subscription_ends_after_a_minute_of_new_failures() {
    let (mut test, topic) = with_topic();
    let copies = subscribe(&mut test, "news", "web", pushed());
    publish(&mut test, topic, &[("long ago", &[])]);
    settle_push(&mut test, copies, SettleAction::Reject);
    test.advance_ms(3_600_000);
    test.tick();
    publish(&mut test, topic, &[("a", &[])]);
    unsubscribe(&mut test, "news", "web");
    test.tick();
    assert_eq!(test.machine().pushable().len(), 1, "an earlier failure does not count");
    settle_push(&mut test, copies, SettleAction::Nack { delay_ms: 0, failed: true });
    for (wait_ms, exists) in [(REMOVED_SUBSCRIPTION_FAILURE_MS - 1, true), (1, false)] {
        test.advance_ms(wait_ms);
        test.tick();
        assert_eq!(test.machine().subscription_status(copies).is_some(), exists);
    }
    assert_eq!(test.leftover_rows(), 0);
}

#[test]
fn unconfirmed_subscription_gets_only_notices_and_ends_after_two_days() {
    // Its first state, its state from a day later on, what it gets, and the days that it lasts.
    let table = [
        (Pending, None, "notice", Some(2)),
        (Pending, Some(Pending), "notice change", Some(3)),
        (Pending, Some(Confirmed), "notice b", None),
        (Confirmed, Some(Cancelled), "a change", Some(3)),
        (Cancelled, Some(Confirmed), "notice b", None),
    ];
    for (state, next, expected, days) in table {
        let (mut test, topic) = with_topic();
        let attributes = SubscriptionAttributes { state, ..of_sns(pushed()) };
        let copies = subscribe(&mut test, "news", "web", attributes);
        let status = test.machine().topic_status(topic).expect("it exists");
        assert_eq!(
            (status.pending == 1, status.cancelled == 1),
            (state == Pending, state == Cancelled)
        );
        let (mut bodies, mut last_day) = (Vec::new(), None);
        for day in 1..=4 {
            if let Some(body) = ["a", "b"].get(day - 1) {
                publish_as_sns(&mut test, topic, vec![publication(body, &[])], &[]);
            }
            for view in test.peek(copies, PeekState::Visible) {
                bodies.push(test.body(view.message.id));
                let announces = view.message.published.and_then(|published| published.announces);
                assert_eq!(announces.is_some(), bodies[bodies.len() - 1].len() > 1);
                settle_push(&mut test, copies, SettleAction::Ack);
            }
            test.advance_ms(CONFIRMATION_MS / 2 - 1);
            test.tick();
            assert_eq!(test.machine().subscription_queue(topic, "web"), Some(copies));
            test.advance_ms(1);
            test.tick();
            if test.machine().subscription_queue(topic, "web").is_none() {
                last_day = Some(day);
                break;
            }
            let state = next.filter(|_| day == 1);
            set_subscription(&mut test, "web", SubscriptionChanges { state, ..Default::default() });
        }
        assert_eq!((bodies.join(" ").as_str(), last_day), (expected, days), "{state:?} {next:?}");
        assert_eq!(test.machine().status(copies).is_none(), days.is_some());
    }
}

#[test]
fn permanent_failure_makes_a_dead_letter_at_once() {
    // Whether the dead-letter queue is in another shard, if there is one.
    for is_remote in [None, Some(false), Some(true)] {
        for attributes in [to_queue("nobody"), pushed()] {
            let (mut local, topic) = with_topic();
            let mut remote = TestShard::with_id(REMOTE);
            let dead = [&mut local, &mut remote].map(|it| it.create("dead", Attributes::default()));
            let dead_letter = is_remote.map(|is_remote| address_in(is_remote, "dead"));
            let is_pushed = attributes == pushed();
            let attributes = SubscriptionAttributes { dead_letter, ..of_sns(attributes) };
            let copies = subscribe(&mut local, "news", "s", attributes);
            // The list of missing queues does not apply to a URL.
            publish_as_sns(&mut local, topic, vec![publication("a", &[])], &[copies]);
            if is_pushed {
                settle_push(&mut local, copies, SettleAction::Reject);
            } else {
                assert_eq!(local.counts(dead[0]).0 == 1, is_remote == Some(false), "no tick");
            }
            run_until_idle(&mut local, &mut remote);
            let letters =
                [local.peek(dead[0], PeekState::Visible), remote.peek(dead[1], PeekState::Visible)];
            let origins = letters.into_iter().flatten().filter_map(|view| view.message.origin);
            let reasons: Vec<_> = origins.map(|it| (it.reason, it.attempts.is_rejected)).collect();
            let expected = is_remote.map(|_| (Some(DeadLetterCount::Failed), true));
            assert_eq!(reasons, expected.as_slice(), "{is_remote:?} {is_pushed}");
            let given_up = local.status(copies).totals.given_up;
            assert_eq!((local.counts(copies), given_up), ((0, 0, 0), is_remote.is_none().into()));
        }
    }
}

#[test]
fn queue_that_was_created_meanwhile_is_not_missing() {
    let (mut test, topic) = with_topic();
    let copies = subscribe(&mut test, "news", "s", of_sns(to_queue("orders")));
    let queue = test.create("orders", Attributes::default());
    publish_as_sns(&mut test, topic, vec![publication("a", &[])], &[copies]);
    settle_push(&mut test, queue, SettleAction::Reject);
    assert_eq!(test.receive_bodies(queue, 9, 1_000), ["a"], "in a queue, a rejection is a release");
}

#[test]
fn delay_of_a_queue_applies_on_every_way_into_it() {
    for way in ["publish", "dead letter", "redrive"] {
        for is_remote in [false, true] {
            let (local, topic) = with_topic();
            let mut shards = [local, TestShard::with_id(REMOTE)];
            let (at, to) = (usize::from(is_remote), address_in(is_remote, "slow"));
            let slow = shards[at].create("slow", Attributes { delay_s: 5, ..Default::default() });
            let [local, remote] = &mut shards;
            let mut attributes = with_dead_letter_queue("slow", DeadLetterCount::Failed, 1);
            attributes.dead_letter.iter_mut().for_each(|policy| policy.shard = to.shard);
            let queue = local.create("orders", attributes);
            local.send(queue, &[("a", 0)]);
            match way {
                "publish" => {
                    subscribe(local, "news", "s", to_address(to));
                    publish(local, topic, &[("a", &[])]);
                }
                "redrive" => {
                    let options = RedriveOptions { to: Some(to), ..RedriveOptions::default() };
                    local.run_topic(TopicCommand::Redrive { queue, options });
                }
                _ => settle_push(local, queue, SettleAction::Nack { delay_ms: 0, failed: true }),
            }
            run_until_idle(local, remote);
            let test = &mut shards[at];
            let id = test.peek(slow, PeekState::Delayed)[0].message.id;
            let found = test.machine().find_message(&test.store, id).expect("rows can be read");
            assert_eq!(found.found.map(|it| it.queue), Some(slow), "{way} {is_remote}");
            for (wait_ms, expected) in [(4_999, ""), (1, "a")] {
                test.advance_ms(wait_ms);
                test.tick();
                assert_eq!(test.receive_bodies(slow, 9, 1_000).concat(), expected, "{way}");
            }
        }
    }
}

#[test]
fn redrive_does_not_take_a_topic_for_the_origin_with_its_id_and_name() {
    let mut test = TestShard::new();
    let dead = test.create("dead", Attributes::default());
    let queue = test.create("orders", with_dead_letter_queue("dead", DeadLetterCount::Failed, 1));
    test.send(queue, &[("a", 0)]);
    settle_push(&mut test, queue, SettleAction::Nack { delay_ms: 0, failed: true });
    test.tick();
    test.run(&Command::DeleteQueue { name: "orders".to_owned() });
    test.change_number(&[0x10], &[1], |_| dead.0.into());
    assert_eq!(create_topic(&mut test, "orders", TopicAttributes::default()).0, queue.0);
    test.run_topic(TopicCommand::Redrive { queue: dead, options: RedriveOptions::default() });
    test.tick();
    assert_eq!(test.counts(dead), (1, 0, 0));
}

#[test]
fn invalid_settings_of_sns_are_refused() {
    let (mut test, topic) = with_topic();
    subscribe(&mut test, "news", "web", of_sns(pushed()));
    let add = |attributes| subscribe_command("news", "s", attributes);
    let pending = |attributes| add(SubscriptionAttributes { state: Pending, ..attributes });
    let set = |changes| set_command("news", "web", changes);
    let set_topic = |changes| TopicCommand::Set { name: "news".to_owned(), changes };
    let arn = |arn: &str| set_topic(TopicChanges { arn: Some(arn.into()), ..Default::default() });
    let large = with_metadata([("k".into(), Some("v".repeat(16_384)))].into());
    let expected_metadata = [("k".to_owned(), "v".to_owned())].into();
    let protocol_bodies = [("sms".to_owned(), "x".into())].into();
    let for_sms = Publication { protocol_bodies, ..publication("x", &[]) };
    for (command, refusal) in [
        (add(of_sns(pushed())), Refusal::SubscriptionExists),
        (add(large), Refusal::MetadataOutOfRange),
        (pending(pushed()), Refusal::NotConfirmable),
        (pending(of_sns(to_queue("orders"))), Refusal::NotConfirmable),
        (
            set(SubscriptionChanges { state: Some(Pending), ..Default::default() }),
            Refusal::NotConfirmable,
        ),
        (arn("arn:aws:sns:r:1:other"), Refusal::ArnInvalid),
        (arn("arn:aws:sns:r:1:other:news"), Refusal::ArnInvalid),
        (arn("arn:aws:sns:r&x:1:news"), Refusal::ArnInvalid),
        (arn("a\n:news"), Refusal::ArnInvalid),
        (
            set_topic(TopicChanges { expected_metadata, ..Default::default() }),
            Refusal::MetadataChanged,
        ),
        (publish_command(topic, vec![for_sms]), Refusal::ProtocolUnknown),
    ] {
        assert_refused(&mut test, command, refusal);
    }
}

#[test]
fn no_change_gives_an_endpoint_two_subscriptions_of_sns() {
    let (mut test, _) = with_topic();
    subscribe(&mut test, "news", "web", of_sns(pushed()));
    subscribe(&mut test, "news", "plain", pushed());
    subscribe(&mut test, "news", "queued", of_sns(to_queue("orders")));
    let to_raw = SubscriptionChanges { format: Some(NotifyFormat::SnsRaw), ..Default::default() };
    let to_web = SubscriptionChanges { endpoint: Some(pushed().endpoint), ..Default::default() };

    for (name, changes) in [("plain", to_raw.clone()), ("queued", to_web.clone())] {
        assert_refused(&mut test, set_command("news", name, changes), Refusal::SubscriptionExists);
    }

    // A subscription is not its own twin.
    set_subscription(&mut test, "web", to_raw);
    set_subscription(&mut test, "web", to_web);
}

#[test]
fn filter_policies_are_limited_in_number_memory_and_work() {
    let excluding = |count| {
        let values = vec!["1"; count].join(",");
        with_policy(FilterScope::Body, &format!(r#"{{"a":[{{"anything-but":[{values}]}}]}}"#))
    };
    // The values in each policy, how many such policies fit, and the refusal of the next.
    for (values, count, refusal) in [
        (1, MAX_FILTER_POLICIES_PER_TOPIC, Refusal::TooManyFilterPolicies),
        (100_000, 2, Refusal::TooMuchMetadata),
    ] {
        let (mut test, topic) = with_topic();
        for number in 0..count {
            let command = subscribe_command("news", &number.to_string(), excluding(values));
            let reply = test.run_without_reload(&Command::Topic(command));
            assert!(matches!(reply, Reply::Subscribed { .. }), "{reply:?}");
        }
        assert_refused(&mut test, subscribe_command("news", "s", excluding(values)), refusal);
        let body = format!(r#"{{"a":[{}]}}"#, vec!["1"; 50_000].join(","));
        let costly = Publication { body: body.into(), ..Publication::default() };
        if values == 1 {
            assert_refused(
                &mut test,
                publish_command(topic, vec![costly]),
                Refusal::FiltersTooCostly,
            );
        }
    }
}
