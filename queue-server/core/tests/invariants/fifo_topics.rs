//! FIFO topics: the topic deduplicates and numbers its messages, and each message group keeps its
//! order on the way into a FIFO queue.

use proptest::prelude::{ProptestConfig, any, proptest};
use tercet_machine::Machine as _;
use tercet_queue_core::{
    AttributeChanges, Attributes, Command, MessageId, MessageRow, MigrationPhase, NewMessage,
    PeekState, Publication, PublishOptions, QueueAddress, QueueId, Refusal, Reply,
    SubscriptionAttributes, SubscriptionEndpoint, TopicAttributes, TopicChanges, TopicCommand,
    TopicId,
};

use crate::migrations::{REMOTE, deliver_outbox, deliver_outbox_with, run_until_idle, tick_once};
use crate::random_histories::replay_in_batches;
use crate::test_shard::{START, TestShard, message};
use crate::topic_refusals::assert_refused;
use crate::topics::{
    address, create_topic, publication, publish_command, pushed, subscribe, subscribe_command,
    to_queue,
};

const TOPIC: &str = "news.fifo";
const QUEUE: &str = "orders.fifo";

/// A body, a message group and a deduplication id.
type Entry = (&'static str, &'static str, &'static str);

fn fifo_queue() -> Attributes {
    Attributes { dedup_window_s: 300, group_batches: true, ..Attributes::default() }
}

fn in_group((body, group, dedup_id): Entry) -> Publication {
    Publication { group: group.into(), dedup_id: dedup_id.into(), ..publication(body, &[]) }
}

/// Publishes with the options that a leader sets. Returns the ids and the sequence numbers.
fn publish(test: &mut TestShard, topic: TopicId, entries: &[Entry]) -> (Vec<MessageId>, Vec<u64>) {
    let deduplicating = test.machine().endpoint_queues(topic).filter_map(|it| it.local).collect();
    let options = PublishOptions { deduplicating, ..PublishOptions::default() };
    let messages = entries.iter().copied().map(in_group).collect();
    match test.run_topic(TopicCommand::Publish { topic, messages, options }) {
        Reply::Published { ids, sequences, .. } => (ids, sequences),
        other => panic!("unexpected reply {other:?}"),
    }
}

/// The shard of the topic, and another one. The subscribed queue is in one of them.
fn two_shards(is_remote: bool, attributes: Attributes) -> ([TestShard; 2], TopicId, QueueId) {
    let mut shards = [TestShard::new(), TestShard::with_id(REMOTE)];
    let topic = create_topic(&mut shards[0], TOPIC, TopicAttributes::default());
    let queue = shards[usize::from(is_remote)].create(QUEUE, attributes);
    let to = QueueAddress { shard: is_remote.then_some(REMOTE), ..address(QUEUE) };
    let endpoint = SubscriptionEndpoint::Queue(to);
    subscribe(&mut shards[0], TOPIC, "all", SubscriptionAttributes { endpoint, ..pushed() });
    (shards, topic, queue)
}

fn wait([local, remote]: &mut [TestShard; 2], ms: u64) {
    local.advance_ms(ms);
    remote.advance_ms(ms);
    run_until_idle(local, remote);
}

/// Receives and acks one message.
fn consume(test: &mut TestShard, queue: QueueId) -> Option<(String, MessageRow)> {
    let delivery = *test.receive(queue, 1, 1_000).first()?;
    let row = test.machine().message(&test.store, queue, delivery.seq).expect("rows can be read");
    let body = test.body(delivery.id);
    test.ack(queue, &[delivery.receipt]);
    Some((body, row?))
}

#[test]
fn topic_deduplicates_for_five_minutes() {
    // Whether ids count per group, the time between two publishes, the second one, its sequence
    // numbers, and what the subscriber gets.
    type Case<'a> = (bool, u64, &'a [Entry], &'a [u64], &'a str);
    let (first, other_group) = (("a", "g", "1"), ("b", "h", "1"));
    let table: [Case; 6] = [
        (false, 299_999, &[("b", "g", "1")], &[1], "a"),
        (false, 300_000, &[("b", "g", "1")], &[2], "ab"),
        (false, 0, &[other_group], &[1], "a"),
        (true, 0, &[other_group, first], &[2, 1], "ab"),
        (false, 0, &[("b", "g", "2"), ("c", "h", "2"), ("d", "g", "3")], &[2, 2, 3], "abd"),
        (true, 0, &[("b", "g", "2"), ("c", "h", "2"), ("d", "g", "2")], &[2, 3, 2], "abc"),
    ];
    for (dedup_per_group, wait_ms, entries, sequences, bodies) in table {
        let mut test = TestShard::new();
        let attributes = TopicAttributes { dedup_per_group, ..TopicAttributes::default() };
        let topic = create_topic(&mut test, TOPIC, attributes);
        // A standard queue does not deduplicate by itself.
        let queue = test.create("orders", Attributes::default());
        subscribe(&mut test, TOPIC, "all", to_queue("orders"));
        let first_id = publish(&mut test, topic, &[first]).0[0];
        test.advance_ms(wait_ms);
        test.tick();
        let ids = sequences.iter().map(|number| MessageId(first_id.0 + number - 1)).collect();
        assert_eq!(publish(&mut test, topic, entries), (ids, sequences.to_vec()), "{entries:?}");
        assert_eq!(test.receive_bodies(queue, 9, 1_000).concat(), bodies, "{entries:?}");
    }
}

#[test]
fn copy_whose_body_is_lost_is_counted_and_holds_up_no_other() {
    // Only the copies for a FIFO queue have a message group.
    for name in [QUEUE, "orders"] {
        let mut local = TestShard::new();
        let mut remote = TestShard::with_id(REMOTE);
        let topic = create_topic(&mut local, TOPIC, TopicAttributes::default());
        let queue = remote.create(name, Attributes::default());
        let to = QueueAddress { shard: Some(REMOTE), ..address(name) };
        let endpoint = SubscriptionEndpoint::Queue(to);
        let attributes = SubscriptionAttributes { endpoint, ..pushed() };
        let copies = subscribe(&mut local, TOPIC, "all", attributes);

        publish(&mut local, topic, &[("a", "g", "1"), ("b", "g", "2")]);
        let first = local.peek(copies, PeekState::Visible)[0].message.id;
        local.lose_body(first);
        run_until_idle(&mut local, &mut remote);

        let status = local.machine().subscription_status(copies).expect("it exists");
        assert_eq!((status.counts.visible, status.totals.lost), (0, 1), "{name}");
        assert_eq!(remote.receive_bodies(queue, 9, 1_000), ["b"], "{name}");
    }
}

#[test]
fn duplicate_has_the_time_of_its_original() {
    let ([mut test, _], topic, _) = two_shards(false, fifo_queue());
    publish(&mut test, topic, &[("a", "g", "1")]);
    test.advance_ms(5);
    let messages = [("a", "g", "1"), ("b", "g", "2")].map(in_group).into();
    let reply = test.run_topic(publish_command(topic, messages));
    assert!(matches!(reply, Reply::Published { sent, .. } if sent == [START, test.now]));
}

#[test]
fn only_a_fifo_queue_gets_the_group_and_assigns_a_number() {
    let ([mut test, _], topic, fifo) = two_shards(false, fifo_queue());
    let standard = test.create("orders", Attributes::default());
    subscribe(&mut test, TOPIC, "standard", to_queue("orders"));
    test.send(fifo, &[("delayed", 9_000)]);
    publish(&mut test, topic, &[("a", "g", "1")]);
    for (queue, expected) in [(fifo, ("g", "1", 2)), (standard, ("", "", 0))] {
        let (_, row) = consume(&mut test, queue).expect("it needs no tick");
        assert_eq!((row.group.as_str(), row.dedup_id.as_str(), row.sequence), expected);
        assert_eq!(row.published.map(|published| published.sequence), Some(1));
    }
}

#[test]
fn queue_deduplicates_published_messages_too() {
    // A window of over five minutes has lookup rows.
    for (is_remote, dedup_window_s) in [(false, 300), (false, 600), (true, 300), (true, 600)] {
        let (mut shards, topic, queue) =
            two_shards(is_remote, Attributes { dedup_window_s, ..fifo_queue() });
        let at = usize::from(is_remote);
        let sent =
            |id: &str| NewMessage { group: "g".into(), dedup_id: id.into(), ..message("s", 0) };
        shards[at].send_messages(queue, vec![sent("1"), sent("3")]);
        publish(&mut shards[0], topic, &[("a", "g", "1"), ("b", "g", "2")]);
        // Without the options of a leader, a tick looks the ids up.
        let messages = [("c", "g", "3"), ("d", "g", "4")].map(in_group).into();
        shards[0].run_topic(publish_command(topic, messages));
        wait(&mut shards, 0);
        shards[at].send_messages(queue, vec![sent("2"), sent("4")]);
        assert_eq!(shards[at].receive_bodies(queue, 9, 1_000).concat(), "ssbd");
        assert_eq!(shards.iter().map(|shard| shard.store.bodies().count()).sum::<usize>(), 4);
    }
}

#[test]
fn messages_that_were_published_far_apart_are_no_duplicates_if_they_arrive_together() {
    for is_remote in [false, true] {
        let (mut shards, topic, queue) =
            two_shards(is_remote, Attributes { max_messages: 1, ..fifo_queue() });
        let at = usize::from(is_remote);
        shards[at].send(queue, &[("full", 900_000)]);
        for body in ["a", "b"] {
            publish(&mut shards[0], topic, &[(body, "g", "1")]);
            wait(&mut shards, 300_000);
        }
        let changes = AttributeChanges { max_messages: Some(9), ..AttributeChanges::default() };
        shards[at].run(&Command::SetQueueAttributes { name: QUEUE.to_owned(), changes });
        wait(&mut shards, 60_000);
        assert_eq!(shards[at].receive_bodies(queue, 9, 1_000), ["a", "b"]);
    }
}

#[test]
fn groups_keep_their_order_while_the_queue_rejects_messages() {
    let entries = ["g1", "g2", "h1", "g3", "h2", "h3", "g4", "h4"].map(|it| (it, &it[..1], it));
    for (is_remote, max_messages) in [(false, 1), (false, 3), (true, 1), (true, 3)] {
        let (mut shards, topic, queue) =
            two_shards(is_remote, Attributes { max_messages, ..fifo_queue() });
        let (mut batches, mut received) = (entries.chunks(4), Vec::new());
        for _ in 0..40 {
            let [local, remote] = &mut shards;
            batches.next().map(|batch| publish(local, topic, batch));
            tick_once(local);
            deliver_outbox(local, remote);
            tick_once(local);
            deliver_outbox(remote, local);
            local.advance_ms(5_000);
            received.extend(consume(&mut shards[usize::from(is_remote)], queue));
        }
        for group in ["g", "h"] {
            let of_group = || received.iter().filter(|(_, row)| row.group == group);
            let bodies: Vec<_> = of_group().map(|(body, _)| &body[1..]).collect();
            assert_eq!(bodies, ["1", "2", "3", "4"], "{is_remote} {max_messages} {group}");
            assert!(of_group().map(|(_, row)| row.sequence).is_sorted_by(|a, b| a < b));
        }
    }
}

#[test]
fn rejected_message_is_not_overtaken_in_another_shard() {
    let ([mut local, mut remote], topic, queue) =
        two_shards(true, Attributes { max_messages: 1, ..fifo_queue() });
    remote.send(queue, &[("full", 0)]);
    publish(&mut local, topic, &[("a", "g", "1"), ("b", "g", "2")]);
    local.tick();
    deliver_outbox_with(&mut local, &mut remote, 1, true);
    let mut shards = [local, remote];
    for expected in ["full", "a", "b"] {
        assert_eq!(consume(&mut shards[1], queue).expect("one has arrived").0, expected);
        wait(&mut shards, 0);
        wait(&mut shards, 60_000);
    }
}

#[test]
fn group_travels_to_another_shard_in_batches_and_keeps_its_order() {
    const COUNT: usize = 600;
    // The target rejects the first batch in its middle.
    let ([mut local, mut remote], topic, queue) =
        two_shards(true, Attributes { max_messages: 200, ..fifo_queue() });
    let ids: Vec<&'static str> = (0..COUNT).map(|number| &*number.to_string().leak()).collect();
    for chunk in ids.chunks(100) {
        publish(&mut local, topic, &chunk.iter().map(|id| (*id, "g", *id)).collect::<Vec<_>>());
    }
    let mut received = Vec::new();
    let mut round_trips = 0;
    while received.len() < COUNT {
        round_trips += 1;
        assert!(round_trips <= 8, "only {} messages have arrived", received.len());
        local.advance_ms(1_000);
        local.tick();
        deliver_outbox(&mut local, &mut remote);
        deliver_outbox(&mut remote, &mut local);
        while let deliveries @ [_, ..] = &remote.receive(queue, 128, 1_000)[..] {
            received.extend(deliveries.iter().map(|delivery| remote.body(delivery.id)));
            remote.ack(queue, &deliveries.iter().map(|it| it.receipt).collect::<Vec<_>>());
        }
    }
    assert_eq!(received, ids);
}

#[test]
fn sequence_numbers_rise_during_a_migration() {
    let (mut shards, topic, _) = two_shards(false, fifo_queue());
    let [local, remote] = &mut shards;
    publish(local, topic, &[("a", "g", "1"), ("b", "g", "2")]);
    local.run(&Command::MigrateQueue { name: QUEUE.to_owned(), to: REMOTE });
    let phase = |test: &TestShard| test.machine().outgoing_migration(QUEUE).map(|it| it.phase);
    while phase(local) != Some(MigrationPhase::Leases) {
        let _ = deliver_outbox(local, remote) || deliver_outbox(remote, local) || tick_once(local);
    }
    // This message reaches the target before the queue is open there.
    publish(local, topic, &[("c", "g", "3")]);
    let due = local.machine().due(&local.store, local.now).expect("rows can be read");
    let Some(Command::Tick { mut items }) = due else { panic!("no tick is due: {due:?}") };
    items.reverse();
    local.run(&Command::Tick { items });
    wait(&mut shards, 0);
    wait(&mut shards, 1_000);
    let queue = shards[1].machine().queue_id(QUEUE).expect("it has migrated");
    assert_eq!(shards[1].peek(queue, PeekState::Visible).len(), 3);
    let received = std::iter::from_fn(|| consume(&mut shards[1], queue));
    let received: Vec<_> = received.map(|(body, row)| format!("{body}{}", row.sequence)).collect();
    assert_eq!(received, ["a1", "b2", "c3"]);
}

#[test]
fn fifo_and_standard_do_not_mix() {
    let ([mut test, _], fifo, _) = two_shards(false, fifo_queue());
    let standard = create_topic(&mut test, "news", TopicAttributes::default());
    let publish = |topic, group, id| publish_command(topic, vec![in_group(("x", group, id))]);
    let create = |attributes| TopicCommand::Create { name: "t".to_owned(), attributes, token: 0 };
    let default = TopicAttributes::default;
    for (command, refusal) in [
        (publish(fifo, "", ""), Refusal::MessageGroupMissing),
        (publish(fifo, "g", ""), Refusal::DedupIdMissing),
        (publish(standard, "g", ""), Refusal::TopicNotFifo),
        (publish(standard, "", "1"), Refusal::TopicNotFifo),
        (create(TopicAttributes { content_dedup: true, ..default() }), Refusal::TopicNotFifo),
        (create(TopicAttributes { dedup_per_group: true, ..default() }), Refusal::TopicNotFifo),
        (subscribe_command(TOPIC, "s", pushed()), Refusal::EndpointNotFifo),
        (subscribe_command("news", "s", to_queue(QUEUE)), Refusal::EndpointNotFifo),
    ] {
        assert_refused(&mut test, command, refusal);
    }
}

/// A command that reads or changes where deduplication ids are kept. `bits` selects its details.
fn dedup_command(test: &TestShard, kind: u8, bits: u8) -> Option<Command> {
    let (topic, queue) = (TopicId(1), test.machine().queue_id(QUEUE));
    let bit = |number: u8| bits >> number & 1 == 1;
    let pick = |number: u8| ["1", "2"][usize::from(bit(number))];
    Some(match (kind, queue) {
        (0..4, _) => {
            let messages = [("x", pick(0), pick(1)), ("x", pick(2), pick(3))].map(in_group).into();
            let deduplicating = queue.filter(|_| bit(4)).into_iter().collect();
            let key = (bit(5) && !pick(6).is_empty())
                .then(|| tercet_queue_core::IdempotencyKey::of(pick(6)));
            let options = PublishOptions { key, deduplicating, ..PublishOptions::default() };
            Command::Topic(TopicCommand::Publish { topic, messages, options })
        }
        (4, _) => {
            let changes = TopicChanges { dedup_per_group: Some(bit(0)), ..TopicChanges::default() };
            Command::Topic(TopicCommand::Set { name: TOPIC.to_owned(), changes })
        }
        (5, Some(_)) if bits < 64 => Command::DeleteQueue { name: QUEUE.to_owned() },
        (5, Some(_)) => {
            let (dedup_per_group, dedup_window_s) =
                (Some(bit(0)), Some(if bit(1) { 300 } else { 900 }));
            let changes =
                AttributeChanges { dedup_per_group, dedup_window_s, ..Default::default() };
            Command::SetQueueAttributes { name: QUEUE.to_owned(), changes }
        }
        (5 | 6, None) => {
            Command::CreateQueue { name: QUEUE.to_owned(), attributes: fifo_queue(), token: 0 }
        }
        _ => test.machine().due(&test.store, test.now).expect("rows can be read")?,
    })
}

const CASES: u32 = if cfg!(feature = "slow") { 100 } else { 8 };

proptest! {
    #![proptest_config(ProptestConfig { cases: CASES, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn publishes_read_only_prefetched_rows_in_any_batch(
        steps in proptest::collection::vec((0_u8..9, any::<u8>(), 0_u64..100_000), 1..50),
    ) {
        let (mut test, mut commands) = (TestShard::new(), Vec::new());
        let (name, attributes) = (TOPIC.to_owned(), TopicAttributes::default());
        for command in [
            Command::Topic(TopicCommand::Create { name, attributes, token: 0 }),
            Command::CreateQueue { name: QUEUE.to_owned(), attributes: fifo_queue(), token: 0 },
            Command::Topic(subscribe_command(TOPIC, "all", to_queue(QUEUE))),
        ] {
            test.run(&command);
            commands.push((test.now, command));
        }
        for (kind, bits, wait_ms) in steps {
            test.advance_ms(wait_ms);
            if let Some(command) = dedup_command(&test, kind, bits) {
                let command = test.prepare(&command);
                test.run(&command);
                commands.push((test.now, command));
            }
        }
        for batch in [2, 3, 7] {
            assert_eq!(replay_in_batches(&commands, batch), test.store);
        }
    }
}
