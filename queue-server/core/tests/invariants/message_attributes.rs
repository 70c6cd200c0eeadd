//! Message attributes: they count towards the size of a message, and follow it everywhere.

use bytes::Bytes;
use tercet_queue_core::{
    Attributes, Command, DeadLetterCount, Header, MessageAttribute, MessageView, NewMessage,
    PeekState, Publication, QueueId, RedriveFilter, RedriveOptions, Refusal, Reply, SearchFilter,
    SearchQuery, TeamTurns, TickPolicy, TopicAttributes, TopicCommand, append_attributes,
};

use crate::migrations::{REMOTE, run_until_idle, start_migration};
use crate::test_shard::{TestShard, with_dead_letter_queue};
use crate::topics::{address, create_topic, publish_command, subscribe, to_queue};

fn attribute(name: &str, value: &[u8]) -> MessageAttribute {
    let (name, data_type) = (name.to_owned(), "Binary".to_owned());
    MessageAttribute { name, data_type, value: Bytes::copy_from_slice(value) }
}

fn with_attributes(body: &'static str, attributes: Vec<MessageAttribute>) -> NewMessage {
    let (body, attribute_bytes) = append_attributes(body.into(), attributes);
    NewMessage { body, attribute_bytes, ..NewMessage::default() }
}

#[test]
fn attributes_count_towards_the_size_and_are_checked() {
    let attributes = Attributes { max_message_bytes: 1_024, ..Attributes::default() };
    let (mut test, queue) = TestShard::with_queue(attributes);
    let with_value_bytes = |bytes| with_attributes("x", vec![attribute("n", &vec![0; bytes])]);
    let with_wrong_size = |attribute_bytes| NewMessage { attribute_bytes, ..with_value_bytes(1) };
    let table = [
        (with_value_bytes(1_016), None),
        (with_value_bytes(1_017), Some(Refusal::BodyTooLarge)),
        (with_attributes("", vec![attribute("n", b"v")]), Some(Refusal::BodyEmpty)),
        (with_attributes("x", vec![attribute("", b"v")]), Some(Refusal::HeadersOutOfRange)),
        (with_attributes("x", vec![attribute("n", b"v"); 64]), None),
        (with_attributes("x", vec![attribute("n", b"v"); 65]), Some(Refusal::HeadersOutOfRange)),
        (with_wrong_size(3), Some(Refusal::HeadersOutOfRange)),
        (with_wrong_size(u32::MAX), Some(Refusal::BodyEmpty)),
    ];
    for (index, (message, expected)) in table.into_iter().enumerate() {
        let reply = test.run(&Command::Send { queue, messages: vec![message] });
        let refusal = if let Reply::Refused(refusal) = reply { Some(refusal) } else { None };
        assert_eq!(refusal, expected, "row {index}");
    }
}

#[test]
fn body_search_ignores_attributes() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let messages = vec![with_attributes("apple", vec![attribute("n", b"pear")])];
    test.run(&Command::Send { queue, messages });
    for (text, expected) in [("apple", 1), ("pear", 0)] {
        let filter = SearchFilter { body_contains: Some(text.into()), ..SearchFilter::default() };
        let page = test.machine().search(
            &test.store,
            queue,
            SearchQuery { state: PeekState::Visible, filter: &filter },
            None,
            9,
        );
        assert_eq!(page.expect("rows can be read").messages.len(), expected, "{text}");
    }
}

#[test]
fn attributes_follow_a_topic_a_migration_a_dead_letter_and_a_redrive() {
    let attributes = vec![attribute("z", &vec![0xff; 60_000]), attribute("a", b"")];
    // Receives the message, checks it, and releases it. Returns whether it was redriven.
    let check = |test: &mut TestShard, queue: QueueId| {
        let deliveries = test.receive(queue, 9, 1_000);
        let read = test.machine().delivered(&test.store, queue, &deliveries);
        let (row, stored) = read.expect("rows can be read").remove(0).expect("it exists");
        assert_eq!(row.split_body(stored), ("body".into(), attributes.clone()));
        test.release(queue, deliveries[0].receipt, 0);
        row.origin.map(|origin| origin.is_redriven)
    };
    let (mut local, mut remote) = (TestShard::new(), TestShard::with_id(REMOTE));
    let dead = local.create("dead", Attributes::default());
    let queue =
        local.create("orders", with_dead_letter_queue("dead", DeadLetterCount::Received, 2));
    let topic = create_topic(&mut local, "news", TopicAttributes::default());
    subscribe(&mut local, "news", "all", to_queue("orders"));
    let (body, attribute_bytes) = append_attributes("body".into(), attributes.clone());
    let messages = vec![Publication { body, attribute_bytes, ..Publication::default() }];
    local.run_topic(publish_command(topic, messages));
    local.tick();
    assert_eq!(check(&mut local, queue), None);
    start_migration(&mut local, REMOTE);
    run_until_idle(&mut local, &mut remote);
    let queue = remote.machine().queue_id("orders").expect("it has migrated");
    assert_eq!(check(&mut remote, queue), None);
    assert_eq!(remote.receive(queue, 1, 1_000), []);
    run_until_idle(&mut local, &mut remote);
    assert_eq!(check(&mut local, dead), Some(false));
    local.run_topic(TopicCommand::Redrive { queue: dead, options: RedriveOptions::default() });
    run_until_idle(&mut local, &mut remote);
    assert_eq!(check(&mut remote, queue), Some(true));
}

#[test]
fn search_and_redrive_find_messages_with_all_wanted_attributes() {
    let table: [(&[_], &[_]); 5] = [
        (&[], &["none", "one", "both"]),
        (&[("tenant", "acme")], &["one", "both"]),
        (&[("tenant", "acme"), ("kind", "mail")], &["both"]),
        (&[("tenant", "acm")], &[]),
        (&[("kind", "acme")], &[]),
    ];
    for (wanted, expected) in table {
        let (mut test, queue) = TestShard::with_queue(Attributes::default());
        let target = test.create("target", Attributes::default());
        let both = [attribute("tenant", b"acme"), attribute("kind", b"mail")];
        let messages = [("none", 0), ("one", 1), ("both", 2)];
        let messages = messages.map(|(body, count)| with_attributes(body, both[..count].to_vec()));
        let ids = test.send_messages(queue, messages.into());
        let is_expected = |(_, body): &(_, &str)| expected.contains(body);
        let expected = ids.into_iter().zip(["none", "one", "both"]).filter(is_expected);
        let expected: Vec<_> = expected.map(|(id, _)| id).collect();
        let ids =
            |views: Vec<MessageView>| views.iter().map(|it| it.message.id).collect::<Vec<_>>();
        let header =
            |(name, value): &(&str, &str)| Header { name: (*name).into(), value: (*value).into() };
        let attributes: Vec<_> = wanted.iter().map(header).collect();
        let filter = SearchFilter { attributes: attributes.clone(), ..SearchFilter::default() };
        let page = test.machine().search(
            &test.store,
            queue,
            SearchQuery { state: PeekState::Visible, filter: &filter },
            None,
            9,
        );
        assert_eq!(ids(page.expect("rows can be read").messages), expected, "{wanted:?}");
        let filter = RedriveFilter { attributes, ..RedriveFilter::default() };
        let options = RedriveOptions { to: Some(address("target")), filter, ..Default::default() };
        test.run_topic(TopicCommand::Redrive { queue, options });
        test.tick();
        assert_eq!(ids(test.peek(target, PeekState::Visible)), expected, "{wanted:?}");
    }
}

/// A leader that has no data key.
struct WithoutKeys;

impl TickPolicy for WithoutKeys {
    fn open(&self, _: &Bytes) -> Option<Bytes> {
        None
    }
}

#[test]
fn redrive_by_attributes_waits_for_the_key_of_a_message() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let target = test.create("target", Attributes::default());
    let wanted = with_attributes("wanted", vec![attribute("tenant", b"acme")]);
    test.send_messages(queue, vec![with_attributes("plain", Vec::new()), wanted]);

    let attributes = vec![Header { name: "tenant".into(), value: "acme".into() }];
    let filter = RedriveFilter { attributes, ..RedriveFilter::default() };
    let options = RedriveOptions { to: Some(address("target")), filter, ..Default::default() };
    test.run_topic(TopicCommand::Redrive { queue, options });

    for _ in 0..3 {
        let mut turns = TeamTurns::default();
        let tick =
            test.machine().next_tick(&test.store, test.now, &mut turns, |_| "", &WithoutKeys);
        if let Some(tick) = tick.expect("rows can be read") {
            test.run(&tick);
        }
        test.advance_ms(1_000);
    }
    assert_eq!(test.counts(target), (0, 0, 0));

    test.tick();
    assert_eq!(test.counts(target), (1, 0, 0));
}
