//! Transfers between shards. Every message arrives once, even if outbox records are
//! repeated or their acknowledgements are lost. A rejected message waits, and the reason is shown.

use bilrost::OwnedMessage as _;
use bilrost::encoding::opaque::{OpaqueMessage, OpaqueValue};
use bytes::Bytes;
use proptest::prelude::{Just, ProptestConfig, Strategy, any, prop_oneof, proptest};
use tercet_machine::{
    DeliveryReply, Layout as _, Machine as _, OutboxStatus, OutboxStream, ShardId, SystemCommand,
};
use tercet_queue_core::limits::{
    DEAD_LETTER_RETRY_MS, MAX_IN_TRANSIT, REDRIVE_POLL_MS, REDRIVE_RETRY_MS,
};
use tercet_queue_core::{
    AttributeChanges, Attributes, BlockedReason, Command, DeadLetterCount, DeadLetterPolicy,
    DueWork, NewMessage, QueueAddress, QueueId, RedriveFilter, RedriveOptions, RedriveState,
    Refusal, Reply, SettleAction, SubscriptionAttributes, SubscriptionChanges,
    SubscriptionEndpoint, TopicAttributes, TopicCommand, TopicId,
};

use crate::golden::hex;
use crate::message_changes::remote_address;
use crate::migrations::{self, REMOTE};
use crate::settlements::settle;
use crate::test_shard::{SHARD, START, TestShard, message, settled_ok};
use crate::topics::{
    address, create_topic, publish, pushed, set_subscription, subscribe, to_queue,
};

pub(crate) fn remote_dead_letter_policy(limit: u32) -> Attributes {
    let policy = DeadLetterPolicy {
        shard: Some(REMOTE),
        queue: "dead".to_owned(),
        count: DeadLetterCount::Failed,
        limit,
    };
    Attributes { dead_letter: Some(policy), ..Attributes::default() }
}

/// Delivers the outbox records of one shard to another, stream by stream. Unless `is_acknowledged`,
/// the sender keeps them, and sends them again next time. Returns the reason if a record was
/// refused.
fn deliver_records(
    from: &mut TestShard,
    to: &mut TestShard,
    is_acknowledged: bool,
) -> Option<String> {
    let mut refused = None;
    for OutboxStatus { target, first, .. } in waiting_streams(from, to.shard) {
        let records = from
            .host
            .outbox_records(target, 1 << 20, &from.store)
            .expect("rows in memory can be read");
        let records = records.into_iter().map(|record| record.bytes).collect();
        let (source, stream, incarnation) =
            (from.shard, target.stream, from.host.outbox_incarnation(target));
        let reply =
            to.run_system(SystemCommand::Deliver { source, stream, incarnation, first, records });
        let delivery = DeliveryReply::from_bytes(&reply).expect("reply is valid");
        if is_acknowledged {
            from.run_system(SystemCommand::Acknowledge { target, upto: delivery.applied });
        }
        refused = delivery.refused.or(refused);
    }
    refused
}

fn waiting_streams(from: &TestShard, to: ShardId) -> Vec<OutboxStatus> {
    from.host.outbox_status().into_iter().filter(|status| status.target.shard == to).collect()
}

fn in_transit(test: &TestShard) -> u64 {
    let streams = test.host.outbox_status();
    let to_queues = streams.iter().filter(|status| status.target.shard != ShardId::DIRECTORY);
    to_queues.map(|status| status.waiting).sum()
}

/// Delivers records in both directions until none are left.
pub(crate) fn deliver_all_records(local: &mut TestShard, remote: &mut TestShard) {
    while !(waiting_streams(local, remote.shard).is_empty()
        && waiting_streams(remote, local.shard).is_empty())
    {
        assert_eq!(
            (deliver_records(local, remote, true), deliver_records(remote, local, true)),
            (None, None)
        );
    }
}

pub(crate) fn fail_one(test: &mut TestShard, queue: QueueId) {
    let receipt = test.receive(queue, 1, 1_000)[0].receipt;
    assert_eq!(test.release_failed(queue, receipt, 0), settled_ok());
    test.tick();
}

#[test]
fn dead_letter_moves_to_another_shard_with_body_and_origin() {
    let (mut local, queue) = TestShard::with_queue(remote_dead_letter_policy(1));
    let mut remote = TestShard::with_id(REMOTE);
    let dead = remote.create("dead", Attributes::default());
    let id = local.send(queue, &[("poison", 0)])[0];
    fail_one(&mut local, queue);
    assert_eq!(
        (local.counts(queue), local.status(queue).totals.dead_lettered),
        ((0, 0, 1), 0),
        "it counts until the other shard has accepted it"
    );
    assert_eq!((in_transit(&local), local.store.bodies().count()), (1, 0));
    remote.advance_ms(5);
    for is_acknowledged in [false, false, true, true] {
        assert_eq!(deliver_records(&mut local, &mut remote, is_acknowledged), None);
        assert_eq!(remote.counts(dead), (1, 0, 0), "it arrives once, however often it is sent");
    }
    deliver_all_records(&mut local, &mut remote);
    assert_eq!((local.counts(queue), local.status(queue).totals.dead_lettered), ((0, 0, 0), 1));
    assert_eq!(local.leftover_rows(), 0, "the source has no rows");
    let delivery = remote.receive(dead, 1, 1_000)[0];
    assert_eq!((delivery.id, remote.body(delivery.id)), (id, "poison".to_owned()));
    let row =
        remote.machine().message(&remote.store, dead, delivery.seq).expect("rows can be read");
    let row = row.expect("a leased message has a row");
    let origin = row.origin.expect("a dead letter has an origin");
    assert_eq!(
        (origin.shard, origin.queue, origin.name.as_str(), origin.attempts.failed),
        (SHARD, queue, "orders", 1)
    );
    assert_eq!(row.enqueued, remote.now, "its retention starts again");
    assert_eq!(remote.ack(dead, &[delivery.receipt]), [None]);
    assert_eq!(remote.leftover_rows(), 0);
}

#[test]
fn late_ack_is_refused_for_a_message_in_transit_and_for_a_dead_letter() {
    let (mut local, queue) = TestShard::with_queue(remote_dead_letter_policy(1));
    let mut remote = TestShard::with_id(REMOTE);
    let dead = remote.create("dead", Attributes::default());
    local.send(queue, &[("poison", 0)]);
    let delivery = local.receive(queue, 1, 1_000)[0];
    assert_eq!(local.release_failed(queue, delivery.receipt, 0), settled_ok());
    local.tick();
    for expected_in_transit in [1, 0] {
        assert_eq!(in_transit(&local), expected_in_transit);
        let result = settle(&mut local, queue, delivery, SettleAction::AckLate);
        assert_eq!(result, Some(Refusal::MessageMissing));
        deliver_all_records(&mut local, &mut remote);
    }
    assert_eq!((local.status(queue).totals.acked, remote.counts(dead)), (0, (1, 0, 0)));
}

#[test]
fn expired_push_becomes_a_dead_letter_in_another_shard() {
    let (mut local, mut remote) = (TestShard::new(), TestShard::with_id(REMOTE));
    let attributes = TopicAttributes { retention_s: 60, ..TopicAttributes::default() };
    let topic = create_topic(&mut local, "news", attributes);
    let dead = remote.create("dead", Attributes::default());
    let dead_letter = Some(remote_address("dead"));
    let queue =
        subscribe(&mut local, "news", "web", SubscriptionAttributes { dead_letter, ..pushed() });
    publish(&mut local, topic, &[("a", &[])]);
    for (pause_ms, is_too_old) in [(10_000, false), (50_000, true)] {
        let delivery = local.receive(queue, 1, 1_000)[0].receipt;
        local.release_failed(queue, delivery, pause_ms);
        local.advance_ms(pause_ms);
        local.tick();
        assert_eq!(in_transit(&local), u64::from(is_too_old));
    }
    assert_eq!(deliver_records(&mut local, &mut remote, true), None);
    assert_eq!(remote.receive_bodies(dead, 9, 1_000), ["a"]);
}

#[test]
fn dead_letters_wait_while_the_remote_queue_is_missing_or_full() {
    let (mut local, queue) = TestShard::with_queue(remote_dead_letter_policy(1));
    let mut remote = TestShard::with_id(REMOTE);
    let blocked_state = |local: &TestShard| {
        let status = local.status(queue);
        (
            status.dead_letter_blocked,
            status.blocked_dead_letters.map(|blocked| (blocked.waiting, blocked.since)),
        )
    };
    local.send(queue, &[("a", 0), ("b", 0)]);
    fail_one(&mut local, queue);
    fail_one(&mut local, queue);
    deliver_all_records(&mut local, &mut remote);
    assert_eq!(blocked_state(&local), (Some(BlockedReason::QueueMissing), Some((2, START))));
    assert_eq!((local.counts(queue), local.status(queue).totals.dead_lettered), ((0, 0, 2), 0));
    let blocked = local.machine().blocked();
    let summaries =
        blocked.iter().map(|entry| (entry.name.as_str(), entry.target.as_str(), entry.waiting));
    assert_eq!(summaries.collect::<Vec<_>>(), [("orders", "dead", 2)]);

    let dead = remote.create("dead", Attributes { max_messages: 1, ..Attributes::default() });
    local.advance_ms(DEAD_LETTER_RETRY_MS);
    local.tick();
    assert_eq!(in_transit(&local), 1, "while they are rejected, one is sent at a time");
    for _ in 0..2 {
        deliver_all_records(&mut local, &mut remote);
        local.advance_ms(DEAD_LETTER_RETRY_MS);
        local.tick();
    }
    deliver_all_records(&mut local, &mut remote);
    assert_eq!(
        (remote.counts(dead), blocked_state(&local).0),
        ((1, 0, 0), Some(BlockedReason::QueueFull))
    );

    // A corrected policy redirects waiting messages.
    let other = local.create("other", Attributes::default());
    let policy = DeadLetterPolicy {
        shard: None,
        queue: "other".to_owned(),
        ..remote_dead_letter_policy(1).dead_letter.expect("it has one")
    };
    let changes =
        AttributeChanges { dead_letter: Some(Some(policy)), ..AttributeChanges::default() };
    local.run(&Command::SetQueueAttributes { name: "orders".to_owned(), changes });
    local.advance_ms(DEAD_LETTER_RETRY_MS);
    local.tick();
    assert_eq!(
        (local.counts(other), local.counts(queue), blocked_state(&local)),
        ((1, 0, 0), (0, 0, 0), (None, None))
    );
    assert_eq!(
        [local.receive_bodies(other, 9, 1_000), remote.receive_bodies(dead, 9, 1_000)]
            .concat()
            .len(),
        2,
        "each has its body"
    );
}

#[test]
fn subscription_keeps_rejected_messages_and_sends_them_to_its_new_endpoint() {
    let (mut local, mut remote) = (TestShard::new(), TestShard::with_id(REMOTE));
    let topic = create_topic(&mut local, "news", TopicAttributes::default());
    let endpoint = SubscriptionEndpoint::Queue(remote_address("gone"));
    let copies =
        subscribe(&mut local, "news", "far", SubscriptionAttributes { endpoint, ..pushed() });
    publish(&mut local, topic, &[("a", &[]), ("b", &[]), ("c", &[])]);
    local.tick();
    deliver_all_records(&mut local, &mut remote);
    let status = local.machine().subscription_status(copies).expect("it exists");
    assert_eq!((status.counts.visible, status.totals.forwarded), (3, 0));
    let failing = status.failing.expect("the reason is shown");
    assert_eq!((failing.blocked, failing.times), (Some(BlockedReason::QueueMissing), 1));
    local.advance_ms(1_000);
    local.tick();
    assert_eq!(in_transit(&local), 1, "while they are rejected, one is sent at a time");
    deliver_all_records(&mut local, &mut remote);

    let orders = remote.create("orders", Attributes::default());
    let endpoint = Some(SubscriptionEndpoint::Queue(remote_address("orders")));
    let changes = SubscriptionChanges { endpoint, ..SubscriptionChanges::default() };
    set_subscription(&mut local, "far", changes);
    local.tick();
    deliver_all_records(&mut local, &mut remote);
    assert_eq!((local.counts(copies), local.machine().blocked()), ((0, 0, 0), vec![]));
    assert_eq!(remote.receive_bodies(orders, 9, 1_000), ["a", "b", "c"]);
}

#[test]
fn redrive_ends_when_the_other_shard_has_accepted_everything() {
    let (mut local, mut remote) = (TestShard::new(), TestShard::with_id(REMOTE));
    let dead = local.create("dead", Attributes::default());
    let full = remote.create("orders", Attributes { max_messages: 1, ..Attributes::default() });
    remote.send(full, &[("before", 0)]);
    local.send(dead, &[("a", 0), ("b", 0), ("c", 0)]);
    let to = Some(remote_address("orders"));
    let filter = RedriveFilter::default();
    let options = RedriveOptions { to, filter, ..RedriveOptions::default() };
    assert_eq!(local.run_topic(TopicCommand::Redrive { queue: dead, options }), Reply::Done);
    local.tick();
    deliver_all_records(&mut local, &mut remote);
    let job = local.machine().redrives_of(dead).next().expect("it was started").clone();
    assert_eq!(
        (job.state, job.moved, job.blocked),
        (RedriveState::Running, 0, Some(BlockedReason::QueueFull))
    );
    assert_eq!(local.counts(dead), (3, 0, 0));
    let changes = AttributeChanges { max_messages: Some(9), ..AttributeChanges::default() };
    remote.run(&Command::SetQueueAttributes { name: "orders".to_owned(), changes });
    for _ in 0..3 {
        local.advance_ms(REDRIVE_RETRY_MS);
        local.tick();
        deliver_all_records(&mut local, &mut remote);
    }
    let job = local.machine().redrives_of(dead).next().expect("it was started").clone();
    assert_eq!((job.state, job.moved, job.matched), (RedriveState::Done, 3, 3));
    assert_eq!((local.counts(dead), remote.counts(full)), ((0, 0, 0), (4, 0, 0)));
}

#[test]
fn late_rejections_of_a_stopped_redrive_do_not_fail_the_next() {
    let (mut local, mut remote) = (TestShard::new(), TestShard::with_id(REMOTE));
    let dead = local.create("dead", Attributes::default());
    let orders = remote.create("orders", Attributes::default());
    local.send(dead, &[("a", 0), ("b", 0), ("c", 0)]);
    let redrive_to = |name: &str| {
        let to = Some(remote_address(name));
        let options =
            RedriveOptions { to, fail_if_target_missing: true, ..RedriveOptions::default() };
        TopicCommand::Redrive { queue: dead, options }
    };
    assert_eq!(local.run_topic(redrive_to("missing")), Reply::Done);
    local.tick();
    let stop = TopicCommand::StopRedrive { queue: dead, id: String::new() };
    assert_eq!(local.run_topic(stop), Reply::Done);
    assert_eq!(local.run_topic(redrive_to("orders")), Reply::Done);
    for _ in 0..3 {
        deliver_all_records(&mut local, &mut remote);
        local.advance_ms(REDRIVE_RETRY_MS);
        local.tick();
    }
    let job = local.machine().redrives_of(dead).next().expect("it was started");
    assert_eq!((job.state, job.moved, job.blocked), (RedriveState::Done, 3, None));
    assert_eq!(remote.counts(orders), (3, 0, 0));
}

#[test]
fn redrive_pauses_at_the_limit_on_messages_in_transit() {
    let (mut local, mut remote) = (TestShard::new(), TestShard::with_id(REMOTE));
    let dead = local.create("dead", Attributes::default());
    remote.create("orders", Attributes::default());
    let send = Command::Send { queue: dead, messages: vec![message("x", 0); 100] };
    for _ in 0..=MAX_IN_TRANSIT / 100 {
        local.run_without_reload(&send);
    }
    let options =
        RedriveOptions { to: Some(remote_address("orders")), ..RedriveOptions::default() };
    assert_eq!(local.run_topic(TopicCommand::Redrive { queue: dead, options }), Reply::Done);
    while let Some(tick) = local.machine().due(&local.store, local.now).expect("rows can be read") {
        local.run_without_reload(&tick);
    }
    assert_eq!((local.counts(dead).0, in_transit(&local)), (100, MAX_IN_TRANSIT as u64));

    deliver_records(&mut local, &mut remote, true);
    deliver_records(&mut remote, &mut local, true);
    local.advance_ms(REDRIVE_POLL_MS);
    local.tick();
    assert_eq!(local.counts(dead).0, 0, "it continues when messages were accepted");
}

#[test]
fn traced_queue_is_erased_if_it_is_deleted_during_a_transfer() {
    let attributes = Attributes { trace: true, ..remote_dead_letter_policy(1) };
    let (mut local, queue) = TestShard::with_queue(attributes);
    let mut remote = TestShard::with_id(REMOTE);
    remote.create("dead", Attributes::default());
    local.send(queue, &[("a", 0)]);
    fail_one(&mut local, queue);
    local.run(&Command::DeleteQueue { name: "orders".to_owned() });
    deliver_all_records(&mut local, &mut remote);
    local.tick();
    assert_eq!((local.machine().next_due(), local.leftover_rows()), (None, 0));
}

#[test]
fn subscription_can_name_a_queue_that_was_just_migrated() {
    let (mut local, _) = TestShard::with_queue(Attributes::default());
    let mut remote = TestShard::with_id(REMOTE);
    migrations::start_migration(&mut local, REMOTE);
    migrations::run_until_idle(&mut local, &mut remote);
    let topic = create_topic(&mut local, "news", TopicAttributes::default());
    // The addresses name the old shard, as they do until the directory has the new location.
    let attributes =
        SubscriptionAttributes { dead_letter: Some(address("orders")), ..to_queue("orders") };
    subscribe(&mut local, "news", "all", attributes);
    publish(&mut local, topic, &[("a", &[])]);
    migrations::run_until_idle(&mut local, &mut remote);
    let orders = remote.machine().queue_id("orders").expect("it has arrived");
    assert_eq!(remote.receive_bodies(orders, 9, 1_000), ["a"]);
}

#[test]
fn cutover_waits_for_messages_in_transit() {
    let (mut local, queue) = TestShard::with_queue(remote_dead_letter_policy(1));
    let (mut remote, mut third) = (TestShard::with_id(REMOTE), TestShard::with_id(ShardId(8)));
    local.send(queue, &[("a", 0), ("b", 0)]);
    fail_one(&mut local, queue);
    assert_eq!(
        local.run(&Command::MigrateQueue { name: "orders".to_owned(), to: third.shard }),
        Reply::Done
    );
    migrations::run_until_idle(&mut local, &mut third);
    assert_eq!(local.machine().migrated_to("orders"), None, "a dead letter is in transit");
    fail_one(&mut local, queue);
    assert_eq!(in_transit(&local), 1, "no more are sent");
    deliver_all_records(&mut local, &mut remote);
    migrations::run_until_idle(&mut local, &mut third);
    assert_eq!(local.machine().migrated_to("orders"), Some(third.shard));
    let moved = third.machine().queue_id("orders").expect("it has arrived");
    let dead = remote.create("dead", Attributes::default());
    for _ in 0..3 {
        third.advance_ms(DEAD_LETTER_RETRY_MS);
        third.tick();
        deliver_all_records(&mut third, &mut remote);
    }
    assert_eq!((third.counts(moved), remote.counts(dead)), ((0, 0, 0), (2, 0, 0)));
}

#[test]
fn incoming_queue_rejects_messages_when_it_has_no_free_lane() {
    let full = Some(BlockedReason::QueueFull);
    let table = [
        // Messages from the source arrive before the record that opens the queue, and lanes are
        // kept until then.
        (0, &None, &full),
        // The lanes that the queue has to leave free are only for the migration.
        (2, &None, &full),
        (4, &None, &None),
    ];
    for (lanes, blocked_for_source, blocked_for_other) in table {
        let (mut local, mut remote) = (TestShard::new(), TestShard::with_id(REMOTE));
        local.create("dead", Attributes::default());
        assert_eq!(
            local.run(&Command::MigrateQueue { name: "dead".to_owned(), to: REMOTE }),
            Reply::Done
        );
        assert_eq!(deliver_records(&mut local, &mut remote, true), None);
        remote.set_lane_limit(lanes);
        for (mut source, expected) in
            [(local, blocked_for_source), (TestShard::with_id(ShardId(8)), blocked_for_other)]
        {
            let queue = source.create("orders", remote_dead_letter_policy(1));
            // Each message needs a lane of its own.
            let grouped = NewMessage { group: format!("of{}", source.shard.0), ..message("x", 0) };
            source.run(&Command::Send { queue, messages: vec![grouped] });
            fail_one(&mut source, queue);
            deliver_records(&mut source, &mut remote, true);
            deliver_records(&mut remote, &mut source, true);
            let blocked = source.status(queue).dead_letter_blocked;
            assert_eq!(&blocked, expected, "{lanes} lanes");
        }
    }
}

#[test]
fn expired_leases_are_handled_before_a_forwarded_backlog() {
    let (mut local, queue) = TestShard::with_queue(remote_dead_letter_policy(1));
    let attributes = TopicAttributes { max_message_bytes: 1 << 20, ..TopicAttributes::default() };
    let topic = create_topic(&mut local, "news", attributes);
    let endpoint = SubscriptionEndpoint::Queue(remote_address("mails"));
    subscribe(&mut local, "news", "far", SubscriptionAttributes { endpoint, ..pushed() });
    let large: &'static str = "x".repeat(1 << 20).leak();
    publish(&mut local, topic, &[(large, &[][..]); 8]);
    local.send(queue, &[("poison", 0)]);
    local.receive(queue, 1, 1_000);
    local.advance_ms(1_000);
    let due = local.machine().due(&local.store, local.now).expect("rows can be read");
    let Some(Command::Tick { items }) = due else { panic!("something is due") };
    let count = |wanted: fn(&DueWork) -> bool| items.iter().filter(|item| wanted(item)).count();
    let forwarded = count(|item| matches!(item, DueWork::Forward { .. }));
    assert_eq!((forwarded, count(|item| matches!(item, DueWork::Lease { .. }))), (4, 1));
}

#[test]
fn message_is_not_transferred_without_its_whole_body() {
    let (mut local, queue) = TestShard::with_queue(remote_dead_letter_policy(1));
    local.send(queue, &[("poison", 0)]);
    let receipt = local.receive(queue, 1, 1_000)[0].receipt;
    local.release_failed(queue, receipt, 0);
    let item = |body: Option<&'static str>| {
        let body = body.map(|body| Bytes::from_static(body.as_bytes()));
        DueWork::DeadLetter { queue, seq: 1, body }
    };
    for item in [item(None), item(Some("poiso")), item(Some(""))] {
        let reply = local.run(&Command::Tick { items: vec![item] });
        assert_eq!(reply, Reply::Ticked { applied: 0, readied: vec![] });
    }
    assert_eq!((local.counts(queue), in_transit(&local)), ((0, 0, 1), 0));
    local.run(&Command::Tick { items: vec![item(Some("poison"))] });
    assert_eq!((local.counts(queue), in_transit(&local)), ((0, 0, 1), 1));
}

#[test]
fn format_of_transfers_is_stable() {
    let (mut local, queue) = TestShard::with_queue(remote_dead_letter_policy(1));
    local.send(queue, &[("hi", 0)]);
    fail_one(&mut local, queue);
    let records = local
        .host
        .outbox_records(waiting_streams(&local, REMOTE)[0].target, 1 << 20, &local.store)
        .expect("rows in memory can be read");
    let golden = "055f5e0510040704010482fffefefefe020502040109046465616405400481fffefefe80fffe050480cf94febb300480cf94febb3004020d220407040105066f72646572730480cf94febb30050b040104010480cf94febb300401080405026869";
    assert_eq!(hex(&records[0].bytes), golden);
}

#[test]
fn messages_are_forwarded_to_another_shard_and_redriven_back() {
    let (mut local, mut remote) = (TestShard::new(), TestShard::with_id(REMOTE));
    let topic = create_topic(&mut local, "news", TopicAttributes::default());
    let orders = remote.create("orders", Attributes::default());
    let home = local.create("home", Attributes::default());
    let endpoint = SubscriptionEndpoint::Queue(remote_address("orders"));
    subscribe(&mut local, "news", "far", SubscriptionAttributes { endpoint, ..pushed() });
    publish(&mut local, topic, &[("a", &[]), ("b", &[])]);
    local.tick();
    assert_eq!((in_transit(&local), local.store.bodies().count()), (1, 0), "one record has both");
    deliver_all_records(&mut local, &mut remote);
    let to = Some(QueueAddress { shard: Some(SHARD), queue: "home".to_owned() });
    let filter = RedriveFilter::default();
    let options = RedriveOptions { to, filter, ..RedriveOptions::default() };
    assert_eq!(remote.run_topic(TopicCommand::Redrive { queue: orders, options }), Reply::Done);
    remote.tick();
    assert_eq!(remote.store.bodies().count(), 0);
    deliver_all_records(&mut local, &mut remote);
    assert_eq!(remote.status(orders).totals.redriven, 2);
    assert_eq!(
        local.receive_bodies(home, 9, 1_000),
        ["a", "b"],
        "a body can return to its first shard"
    );
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Publish(u8),
    Consume { is_remote: bool, is_failed: bool },
    Tick { is_remote: bool },
    DeliverRecords { is_back: bool, is_acknowledged: bool },
    Redrive,
    Purge,
    Recreate,
    Advance(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        5 => (1_u8..4).prop_map(Step::Publish),
        8 => (any::<bool>(), any::<bool>()).prop_map(|(is_remote, is_failed)| Step::Consume { is_remote, is_failed }),
        8 => any::<bool>().prop_map(|is_remote| Step::Tick { is_remote }),
        8 => (any::<bool>(), any::<bool>()).prop_map(|(is_back, ok)| Step::DeliverRecords { is_back, is_acknowledged: ok }),
        2 => Just(Step::Redrive),
        1 => Just(Step::Purge),
        1 => Just(Step::Recreate),
        4 => prop_oneof![Just(1_000_u64), Just(20_000_u64)].prop_map(Step::Advance),
    ];
    proptest::collection::vec(step, 1..80)
}

/// A topic in the local shard that forwards to a queue in the remote shard. The dead letters of
/// that queue come back to the local shard.
struct TwoShards {
    local: TestShard,
    remote: TestShard,
    topic: TopicId,
    copies: QueueId,
    dead: QueueId,
    published: u64,
    acked: u64,
    lost_with_deleted_queues: u64,
}

impl TwoShards {
    fn new() -> Self {
        let (mut local, mut remote) = (TestShard::new(), TestShard::with_id(REMOTE));
        let topic = create_topic(&mut local, "news", TopicAttributes::default());
        let dead = local.create("dead", Attributes::default());
        remote.create("orders", Self::orders());
        let endpoint = SubscriptionEndpoint::Queue(remote_address("orders"));
        let copies =
            subscribe(&mut local, "news", "far", SubscriptionAttributes { endpoint, ..pushed() });
        Self {
            local,
            remote,
            topic,
            copies,
            dead,
            published: 0,
            acked: 0,
            lost_with_deleted_queues: 0,
        }
    }

    fn orders() -> Attributes {
        let count = DeadLetterCount::Failed;
        let policy =
            DeadLetterPolicy { shard: Some(SHARD), queue: "dead".to_owned(), count, limit: 2 };
        Attributes { max_messages: 5, dead_letter: Some(policy), ..Attributes::default() }
    }

    fn orders_id(&self) -> Option<QueueId> {
        self.remote.machine().queue_id("orders")
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Publish(count) => {
                publish(&mut self.local, self.topic, &vec![("body", &[][..]); usize::from(count)]);
                self.published += u64::from(count);
            }
            Step::Consume { is_remote, is_failed } => self.consume(is_remote, is_failed),
            Step::Tick { is_remote: false } => drop(self.local.tick()),
            Step::Tick { is_remote: true } => drop(self.remote.tick()),
            Step::DeliverRecords { is_back: false, is_acknowledged } => {
                deliver_records(&mut self.local, &mut self.remote, is_acknowledged);
            }
            Step::DeliverRecords { is_back: true, is_acknowledged } => {
                deliver_records(&mut self.remote, &mut self.local, is_acknowledged);
            }
            Step::Redrive => {
                let filter = RedriveFilter::default();
                let options = RedriveOptions {
                    to: None,
                    filter,
                    max_messages: None,
                    rate: Some(3),
                    ..RedriveOptions::default()
                };
                self.local.run_topic(TopicCommand::Redrive { queue: self.dead, options });
            }
            Step::Purge => drop(self.local.run(&Command::Purge { queue: self.dead })),
            Step::Recreate => {
                if let Some(id) = self.orders_id() {
                    // Messages in transit can arrive after their queue was deleted.
                    deliver_all_records(&mut self.local, &mut self.remote);
                    let (visible, leased, delayed) = self.remote.counts(id);
                    self.lost_with_deleted_queues += visible + leased + delayed;
                    self.count_dropped(id);
                    self.remote.run(&Command::DeleteQueue { name: "orders".to_owned() });
                } else {
                    self.remote.create("orders", Self::orders());
                }
            }
            Step::Advance(ms) => {
                self.local.advance_ms(ms);
                self.remote.advance_ms(ms);
            }
        }
        self.check();
    }

    /// Counts the messages that the queue `id` has dropped, before the queue and its totals are
    /// deleted.
    fn count_dropped(&mut self, id: QueueId) {
        let totals = self.remote.status(id).totals;
        self.lost_with_deleted_queues += totals.expired + totals.purged;
    }

    fn consume(&mut self, is_remote: bool, is_failed: bool) {
        let orders = self.orders_id();
        let (test, queue) =
            if is_remote { (&mut self.remote, orders) } else { (&mut self.local, Some(self.dead)) };
        let Some(queue) = queue else { return };
        let Some(delivery) = test.receive(queue, 1, 15_000).pop() else { return };
        if is_failed {
            test.release_failed(queue, delivery.receipt, 500);
        } else {
            assert_eq!(test.ack(queue, &[delivery.receipt]), [None]);
            self.acked += 1;
        }
    }

    fn check(&self) {
        let stored = |test: &TestShard, queue: QueueId| {
            let (visible, leased, delayed) = test.counts(queue);
            visible + leased + delayed
        };
        let lost = |test: &TestShard, queue: QueueId| {
            let totals = test.status(queue).totals;
            totals.purged + totals.expired + totals.given_up
        };
        let local: u64 = [self.copies, self.dead]
            .iter()
            .map(|id| stored(&self.local, *id) + lost(&self.local, *id))
            .sum();
        let remote =
            self.orders_id().map_or(0, |id| stored(&self.remote, id) + lost(&self.remote, id));
        // An accepted message is in both queues until the acceptance reaches the source.
        let counted_twice = unreported_acceptances(&self.local, &self.remote)
            + unreported_acceptances(&self.remote, &self.local);
        assert_eq!(
            self.published + counted_twice,
            local + remote + self.acked + self.lost_with_deleted_queues,
            "nothing is lost or duplicated"
        );
    }
}

/// The number of messages that `from` has accepted, but for which the acceptance has not reached
/// `to` yet.
fn unreported_acceptances(from: &TestShard, to: &TestShard) -> u64 {
    let last_applied = |stream: OutboxStream| {
        let mut key = vec![5];
        key.extend(from.shard.0.to_be_bytes());
        key.extend(stream.0.to_be_bytes());
        let row = to.store.rows().find(|(row, _)| row[..] == key[..]);
        match row.and_then(|(_, position)| field(position, 2)) {
            Some(OpaqueValue::Varint(last)) => last,
            _ => 0,
        }
    };
    let count = |OutboxStatus { target, .. }: OutboxStatus| {
        let records = from.host.outbox_records(target, 1 << 20, &from.store);
        let records = records.expect("rows in memory can be read").into_iter();
        let pending = records.filter(|record| record.sequence > last_applied(target.stream));
        // `Accepted` has the tag 10, and is a list of messages.
        let count_transfers = |bytes: &[u8]| {
            let Some(OpaqueValue::LengthDelimited(list)) = field(bytes, 10) else { return 0 };
            let (mut rest, mut count) = (&list[..], 0);
            while !rest.is_empty() {
                <()>::decode_length_delimited(&mut rest).expect("it is a message");
                count += 1;
            }
            count
        };
        pending.map(|record| count_transfers(&record.bytes)).sum::<u64>()
    };
    waiting_streams(from, to.shard).into_iter().map(count).sum()
}

const CASES: u32 = if cfg!(feature = "slow") { 80 } else { 8 };

proptest! {
    #![proptest_config(ProptestConfig { cases: CASES, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn transfers_lose_and_duplicate_nothing_when_deliveries_are_lost_or_repeated(steps in steps()) {
        let mut shards = TwoShards::new();
        for step in steps {
            shards.step(step);
        }
        // In the end, every message that can arrive arrives.
        if shards.orders_id().is_none() {
            shards.step(Step::Recreate);
        }
        for _ in 0..30 {
            for step in [
                Step::Tick { is_remote: false },
                Step::DeliverRecords { is_back: false, is_acknowledged: true },
                Step::Consume { is_remote: true, is_failed: false },
                Step::Consume { is_remote: true, is_failed: false },
                Step::Consume { is_remote: true, is_failed: false },
                Step::Tick { is_remote: true },
                Step::DeliverRecords { is_back: true, is_acknowledged: true },
                Step::Advance(20_000),
            ] {
                shards.step(step);
            }
        }
        assert_eq!(in_transit(&shards.local) + in_transit(&shards.remote), 0);
        assert_eq!(shards.local.counts(shards.copies), (0, 0, 0));
        if let Some(job) = shards.local.machine().redrives_of(shards.dead).next() {
            assert_eq!(job.state, RedriveState::Done);
        }
    }
}

/// The field with this tag in an encoded message.
fn field(message: &[u8], tag: u32) -> Option<OpaqueValue<'static>> {
    let mut fields = OpaqueMessage::decode(message).expect("it is a message").into_iter();
    fields.find(|(found, _)| *found == tag).map(|(_, value)| value.into_owned())
}
