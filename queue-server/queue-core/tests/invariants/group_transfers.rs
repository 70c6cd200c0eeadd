//! Transfers between replication groups. Every message arrives once, even if outbox records are
//! repeated or their acknowledgements are lost. A rejected message waits, and the reason is shown.

use bytes::Bytes;
use machine::{
    DeliveryReply, GroupId, Layout as _, Machine as _, OutboxStatus, OutboxStream, SystemCommand,
};
use proptest::prelude::{Just, ProptestConfig, Strategy, any, prop_oneof, proptest};
use queue_core::limits::{DEAD_LETTER_RETRY_MS, MAX_LANES_PER_QUEUE, REDRIVE_RETRY_MS};
use queue_core::{
    AttributeChanges, Attributes, BlockedReason, Command, DeadLetterCount, DeadLetterPolicy,
    DueWork, NewMessage, QueueAddress, QueueId, RedriveFilter, RedriveOptions, RedriveState, Reply,
    SubscriptionAttributes, SubscriptionChanges, SubscriptionEndpoint, TopicAttributes,
    TopicCommand, TopicId,
};

use crate::golden::hex;
use crate::migrations;
use crate::test_group::{GROUP, START, TestGroup, message, released};
use crate::topics::{create_topic, publish, pushed, subscribe};

const FAR: GroupId = GroupId(9);

fn far(queue: &str) -> QueueAddress {
    QueueAddress { group: Some(FAR), queue: queue.to_owned() }
}

fn policy_far(limit: u32) -> Attributes {
    let policy = DeadLetterPolicy {
        group: Some(FAR),
        queue: "dead".to_owned(),
        count: DeadLetterCount::Failed,
        limit,
    };
    Attributes { dead_letter: Some(policy), ..Attributes::default() }
}

/// Delivers the outbox records of one group to another, stream by stream. Returns why the last
/// rejected record was rejected.
fn deliver_records(
    from: &mut TestGroup,
    to: &mut TestGroup,
    is_acknowledged: bool,
) -> Option<String> {
    let mut refused = None;
    for OutboxStatus { target, first, .. } in waiting_streams(from, to.group) {
        let records = from
            .host
            .outbox_records(target, 1 << 20, &from.store)
            .expect("rows in memory can be read");
        let records = records.into_iter().map(|record| record.bytes).collect();
        let (source, stream, epoch) = (from.group, target.stream, from.host.outbox_epoch());
        let reply = to.run_system(SystemCommand::Deliver { source, stream, epoch, first, records });
        let delivery = DeliveryReply::from_bytes(&reply).expect("reply is valid");
        if is_acknowledged {
            from.run_system(SystemCommand::Acknowledge { target, upto: delivery.applied });
        }
        refused = delivery.refused.or(refused);
    }
    refused
}

fn waiting_streams(from: &TestGroup, to: GroupId) -> Vec<OutboxStatus> {
    from.host.outbox_status().into_iter().filter(|status| status.target.group == to).collect()
}

fn in_transit(test: &TestGroup) -> u64 {
    test.host.outbox_status().iter().map(|status| status.waiting).sum()
}

/// Delivers records in both directions until none are left.
fn settle(near: &mut TestGroup, there: &mut TestGroup) {
    while !(waiting_streams(near, there.group).is_empty()
        && waiting_streams(there, near.group).is_empty())
    {
        assert_eq!(
            (deliver_records(near, there, true), deliver_records(there, near, true)),
            (None, None)
        );
    }
}

fn fail_one(test: &mut TestGroup, queue: QueueId) {
    let receipt = test.receive(queue, 1, 1_000)[0].receipt;
    assert_eq!(test.release(queue, receipt, 0, true), released());
    test.tick();
}

#[test]
fn dead_letter_moves_to_another_group_with_body_and_origin() {
    let (mut near, queue) = TestGroup::with_queue(policy_far(1));
    let mut there = TestGroup::of(FAR);
    let dead = there.create("dead", Attributes::default());
    let id = near.send(queue, &[("poison", 0)])[0];
    fail_one(&mut near, queue);
    assert_eq!(
        (near.counts(queue), near.status(queue).totals.dead_lettered),
        ((0, 0, 1), 0),
        "it counts until the other group has accepted it"
    );
    assert_eq!((in_transit(&near), near.store.bodies().count()), (1, 0));
    there.pass(5);
    for is_acknowledged in [false, false, true, true] {
        assert_eq!(deliver_records(&mut near, &mut there, is_acknowledged), None);
        assert_eq!(there.counts(dead), (1, 0, 0), "once, however often it is sent");
    }
    settle(&mut near, &mut there);
    assert_eq!((near.counts(queue), near.status(queue).totals.dead_lettered), ((0, 0, 0), 1));
    assert_eq!(near.remains(), 0, "the source has no rows");
    let delivery = there.receive(dead, 1, 1_000)[0];
    assert_eq!((delivery.id, there.body(delivery.id)), (id, "poison".to_owned()));
    let row = there.machine().message(&there.store, dead, delivery.seq).expect("rows can be read");
    let row = row.expect("a leased message has a row");
    let origin = row.origin.expect("a dead letter has an origin");
    assert_eq!(
        (origin.group, origin.queue, origin.name.as_str(), origin.attempts.failed),
        (GROUP, queue, "orders", 1)
    );
    assert_eq!(row.enqueued, there.now, "its retention starts again");
    assert_eq!(there.ack(dead, &[delivery.receipt]), [None]);
    assert_eq!(there.remains(), 0);
}

#[test]
fn expired_push_becomes_a_dead_letter_in_another_group() {
    let (mut near, mut there) = (TestGroup::new(), TestGroup::of(FAR));
    let attributes = TopicAttributes { retention_s: 60, ..TopicAttributes::default() };
    let topic = create_topic(&mut near, "news", attributes);
    let dead = there.create("dead", Attributes::default());
    let dead_letter = Some(far("dead"));
    let queue =
        subscribe(&mut near, "news", "web", SubscriptionAttributes { dead_letter, ..pushed() });
    publish(&mut near, topic, &[("a", &[])]);
    for (pause_ms, body) in [(10_000, None), (50_000, Some(Bytes::from_static(b"a")))] {
        let delivery = near.receive(queue, 1, 1_000)[0].receipt;
        near.release(queue, delivery, pause_ms, true);
        near.pass(pause_ms);
        let due = near.machine().due(&near.store, near.now).expect("rows can be read");
        let item = DueWork::Lease { queue, delivery, seq: 1, body };
        assert_eq!(due, Some(Command::Tick { items: vec![item] }));
        near.tick();
    }
    assert_eq!(deliver_records(&mut near, &mut there, true), None);
    assert_eq!(there.take(dead, 9, 1_000), ["a"]);
}

#[test]
fn dead_letters_wait_while_the_remote_queue_is_missing_or_full() {
    let (mut near, queue) = TestGroup::with_queue(policy_far(1));
    let mut there = TestGroup::of(FAR);
    let stands = |near: &TestGroup| {
        let status = near.status(queue);
        (
            status.dead_letter_blocked,
            status.blocked_dead_letters.map(|stalled| (stalled.waiting, stalled.since)),
        )
    };
    near.send(queue, &[("a", 0), ("b", 0)]);
    fail_one(&mut near, queue);
    fail_one(&mut near, queue);
    settle(&mut near, &mut there);
    assert_eq!(stands(&near), (Some(BlockedReason::QueueMissing), Some((2, START))));
    assert_eq!((near.counts(queue), near.status(queue).totals.dead_lettered), ((0, 0, 2), 0));
    let blocked = near.machine().blocked();
    let traced = blocked.iter().map(|it| (it.name.as_str(), it.target.as_str(), it.waiting));
    assert_eq!(traced.collect::<Vec<_>>(), [("orders", "dead", 2)]);

    let dead = there.create("dead", Attributes { max_messages: 1, ..Attributes::default() });
    near.pass(DEAD_LETTER_RETRY_MS);
    near.tick();
    assert_eq!(in_transit(&near), 1, "while they are rejected, one is sent at a time");
    for _ in 0..2 {
        settle(&mut near, &mut there);
        near.pass(DEAD_LETTER_RETRY_MS);
        near.tick();
    }
    settle(&mut near, &mut there);
    assert_eq!((there.counts(dead), stands(&near).0), ((1, 0, 0), Some(BlockedReason::QueueFull)));

    // A corrected policy redirects waiting messages.
    let other = near.create("other", Attributes::default());
    let policy = DeadLetterPolicy {
        group: None,
        queue: "other".to_owned(),
        ..policy_far(1).dead_letter.expect("it has one")
    };
    let changes =
        AttributeChanges { dead_letter: Some(Some(policy)), ..AttributeChanges::default() };
    near.run(&Command::SetQueueAttributes { name: "orders".to_owned(), changes });
    near.pass(DEAD_LETTER_RETRY_MS);
    near.tick();
    assert_eq!(
        (near.counts(other), near.counts(queue), stands(&near)),
        ((1, 0, 0), (0, 0, 0), (None, None))
    );
    assert_eq!(
        [near.take(other, 9, 1_000), there.take(dead, 9, 1_000)].concat().len(),
        2,
        "each has its body"
    );
}

#[test]
fn subscription_keeps_rejected_messages_and_sends_them_to_its_new_endpoint() {
    let (mut near, mut there) = (TestGroup::new(), TestGroup::of(FAR));
    let topic = create_topic(&mut near, "news", TopicAttributes::default());
    let endpoint = SubscriptionEndpoint::Queue(far("gone"));
    let copies =
        subscribe(&mut near, "news", "far", SubscriptionAttributes { endpoint, ..pushed() });
    publish(&mut near, topic, &[("a", &[]), ("b", &[]), ("c", &[])]);
    near.tick();
    settle(&mut near, &mut there);
    let status = near.machine().subscription_status(copies).expect("it exists");
    assert_eq!((status.counts.visible, status.totals.forwarded), (3, 0));
    let failing = status.failing.expect("the reason is shown");
    assert_eq!((failing.blocked, failing.times), (Some(BlockedReason::QueueMissing), 1));
    near.pass(1_000);
    near.tick();
    assert_eq!(in_transit(&near), 1, "while they are rejected, one is sent at a time");
    settle(&mut near, &mut there);

    let orders = there.create("orders", Attributes::default());
    let endpoint = Some(SubscriptionEndpoint::Queue(far("orders")));
    let changes = SubscriptionChanges { endpoint, ..SubscriptionChanges::default() };
    let (topic, name) = ("news".to_owned(), "far".to_owned());
    near.topic(TopicCommand::SetSubscription { topic, name, changes });
    near.tick();
    settle(&mut near, &mut there);
    assert_eq!((near.counts(copies), near.machine().blocked()), ((0, 0, 0), vec![]));
    assert_eq!(there.take(orders, 9, 1_000), ["a", "b", "c"]);
}

#[test]
fn redrive_ends_when_the_other_group_has_accepted_everything() {
    let (mut near, mut there) = (TestGroup::new(), TestGroup::of(FAR));
    let dead = near.create("dead", Attributes::default());
    let full = there.create("orders", Attributes { max_messages: 1, ..Attributes::default() });
    there.send(full, &[("before", 0)]);
    near.send(dead, &[("a", 0), ("b", 0), ("c", 0)]);
    let to = Some(far("orders"));
    let filter = RedriveFilter::default();
    let order = RedriveOptions { to, filter, ..RedriveOptions::default() };
    assert_eq!(near.topic(TopicCommand::Redrive { queue: dead, options: order }), Reply::Done);
    near.tick();
    settle(&mut near, &mut there);
    let job = near.machine().redrive_status(dead).expect("it was started").clone();
    assert_eq!(
        (job.state, job.moved, job.blocked),
        (RedriveState::Running, 0, Some(BlockedReason::QueueFull))
    );
    assert_eq!(near.counts(dead), (3, 0, 0));
    let changes = AttributeChanges { max_messages: Some(9), ..AttributeChanges::default() };
    there.run(&Command::SetQueueAttributes { name: "orders".to_owned(), changes });
    for _ in 0..3 {
        near.pass(REDRIVE_RETRY_MS);
        near.tick();
        settle(&mut near, &mut there);
    }
    let job = near.machine().redrive_status(dead).expect("it was started").clone();
    assert_eq!((job.state, job.moved, job.matched), (RedriveState::Done, 3, 3));
    assert_eq!((near.counts(dead), there.counts(full)), ((0, 0, 0), (4, 0, 0)));
}

#[test]
fn cutover_waits_for_messages_in_transit() {
    let (mut near, queue) = TestGroup::with_queue(policy_far(1));
    let (mut there, mut third) = (TestGroup::of(FAR), TestGroup::of(GroupId(8)));
    near.send(queue, &[("a", 0), ("b", 0)]);
    fail_one(&mut near, queue);
    assert_eq!(
        near.run(&Command::MigrateQueue { name: "orders".to_owned(), to: third.group }),
        Reply::Done
    );
    migrations::settle(&mut near, &mut third);
    assert_eq!(near.machine().migrated_to("orders"), None, "a dead letter is in transit");
    fail_one(&mut near, queue);
    assert_eq!(in_transit(&near), 1, "no more are sent");
    settle(&mut near, &mut there);
    migrations::settle(&mut near, &mut third);
    assert_eq!(near.machine().migrated_to("orders"), Some(third.group));
    let moved = third.machine().queue_id("orders").expect("it has arrived");
    let dead = there.create("dead", Attributes::default());
    for _ in 0..3 {
        third.pass(DEAD_LETTER_RETRY_MS);
        third.tick();
        settle(&mut third, &mut there);
    }
    assert_eq!((third.counts(moved), there.counts(dead)), ((0, 0, 0), (2, 0, 0)));
}

/// The row of a lane that waits for a delayed message.
pub(crate) fn lane(queue: QueueId, number: u64) -> (Vec<u8>, Vec<u8>) {
    let key = [vec![0x1a], queue.0.to_be_bytes().to_vec(), number.to_be_bytes().to_vec()].concat();
    let group = format!("lane{number:06}");
    // Version, priority, no tenant, message group; next position; no watermarks or service times;
    // one expected message, without a due time.
    let name = [vec![1, 4, 0, 0, 0, 0, 0, 0, 0, 10], group.into_bytes(), vec![0]].concat();
    let marks = [
        (number << 40 | 1).to_be_bytes().to_vec(),
        vec![0; 8 + 8 + 1 + 16],
        vec![0, 0, 0, 0, 0, 0, 0, 1],
        vec![0; 8],
    ]
    .concat();
    (key, [name, marks].concat())
}

#[test]
fn incoming_queue_rejects_messages_when_it_has_no_free_lane() {
    let full = Some(BlockedReason::QueueFull);
    let table = [
        // Messages from the source arrive before the record that opens the queue, and lanes are
        // kept until then.
        (MAX_LANES_PER_QUEUE, &None, &full),
        // The other half is reserved for the migration.
        (MAX_LANES_PER_QUEUE / 2, &None, &full),
    ];
    for (lanes, from_its_source, from_another) in table {
        let (mut near, mut there) = (TestGroup::new(), TestGroup::of(FAR));
        near.create("dead", Attributes::default());
        assert_eq!(
            near.run(&Command::MigrateQueue { name: "dead".to_owned(), to: FAR }),
            Reply::Done
        );
        assert_eq!(deliver_records(&mut near, &mut there, true), None);
        let target = there.machine().incoming_queue_id("dead").expect("it is on its way");
        there.insert_rows((1..=lanes).map(|number| lane(target, number)));
        for (mut source, expected) in
            [(near, from_its_source), (TestGroup::of(GroupId(8)), from_another)]
        {
            let queue = source.create("orders", policy_far(1));
            // Each message needs a lane of its own.
            let grouped = NewMessage { group: format!("of{}", source.group.0), ..message("x", 0) };
            source.run(&Command::Send { queue, messages: vec![grouped] });
            fail_one(&mut source, queue);
            deliver_records(&mut source, &mut there, true);
            deliver_records(&mut there, &mut source, true);
            let blocked = source.status(queue).dead_letter_blocked;
            assert_eq!(&blocked, expected, "{lanes} lanes");
        }
    }
}

#[test]
fn expired_leases_are_handled_before_a_forwarded_backlog() {
    let (mut near, queue) = TestGroup::with_queue(policy_far(1));
    let attributes = TopicAttributes { max_message_bytes: 1 << 20, ..TopicAttributes::default() };
    let topic = create_topic(&mut near, "news", attributes);
    let endpoint = SubscriptionEndpoint::Queue(far("mails"));
    subscribe(&mut near, "news", "far", SubscriptionAttributes { endpoint, ..pushed() });
    let large: &'static str = "x".repeat(1 << 20).leak();
    publish(&mut near, topic, &[(large, &[][..]); 8]);
    near.send(queue, &[("poison", 0)]);
    near.receive(queue, 1, 1_000);
    near.pass(1_000);
    let due = near.machine().due(&near.store, near.now).expect("rows can be read");
    let Some(Command::Tick { items }) = due else { panic!("something is due") };
    let count = |wanted: fn(&DueWork) -> bool| items.iter().filter(|item| wanted(item)).count();
    let forwarded = count(|item| matches!(item, DueWork::Forward { .. }));
    assert_eq!(
        (forwarded, count(|item| matches!(item, DueWork::Lease { body: Some(_), .. }))),
        (2, 1)
    );
}

#[test]
fn message_is_not_transferred_without_its_whole_body() {
    let (mut near, queue) = TestGroup::with_queue(policy_far(1));
    near.send(queue, &[("poison", 0)]);
    let receipt = near.receive(queue, 1, 1_000)[0].receipt;
    near.release(queue, receipt, 0, true);
    let (delivery, seq) = (receipt, 1);
    let item = |body: Option<&'static str>| {
        let body = body.map(|body| Bytes::from_static(body.as_bytes()));
        DueWork::Lease { queue, delivery, seq, body }
    };
    for item in [item(None), item(Some("poiso")), item(Some(""))] {
        let reply = near.run(&Command::Tick { items: vec![item] });
        assert_eq!(reply, Reply::Ticked { applied: 0, readied: vec![] });
    }
    assert_eq!((near.counts(queue), in_transit(&near)), ((0, 0, 1), 0));
    near.run(&Command::Tick { items: vec![item(Some("poison"))] });
    assert_eq!((near.counts(queue), in_transit(&near)), ((0, 0, 1), 1));
}

#[test]
fn invalid_outbox_record_is_rejected() {
    let mut there = TestGroup::of(FAR);
    let records = vec![Bytes::from_static(&[99, 9])];
    let reply = there.run_system(SystemCommand::Deliver {
        source: GROUP,
        stream: OutboxStream(7),
        epoch: 1,
        first: 1,
        records,
    });
    let delivery = DeliveryReply::from_bytes(&reply).expect("reply is valid");
    assert_eq!(
        (delivery.applied, delivery.refused),
        (0, Some("unknown migration message 99".to_owned()))
    );
}

#[test]
fn format_of_transfers_is_stable() {
    let (mut near, queue) = TestGroup::with_queue(policy_far(1));
    near.send(queue, &[("hi", 0)]);
    fail_one(&mut near, queue);
    let records = near
        .host
        .outbox_records(waiting_streams(&near, FAR)[0].target, 1 << 20, &near.store)
        .expect("rows in memory can be read");
    let golden = concat!(
        "01",
        "00000007",
        "00000001",
        "0000100000000001",
        "0101",
        "00000000",
        "00000004",
        "64656164",
        "01",
        "0700001000000001",
        "0000018bcfe56800",
        "0000018bcfe56800",
        "00000002",
        "00000000",
        "00000000",
        "01",
        "00000007",
        "00000001",
        "00000006",
        "6f7264657273",
        "0000018bcfe56800",
        "00000001",
        "00000001",
        "0000018bcfe56800",
        "01",
        "01",
        "00000000",
        "00",
        "00",
        "04",
        "00000000",
        "00000000",
        "00000000",
        "0000000000000000",
        "00000002",
        "6869",
    );
    assert_eq!(hex(&records[0].bytes), golden);
}

#[test]
fn messages_are_forwarded_to_another_group_and_redriven_back() {
    let (mut near, mut there) = (TestGroup::new(), TestGroup::of(FAR));
    let topic = create_topic(&mut near, "news", TopicAttributes::default());
    let orders = there.create("orders", Attributes::default());
    let home = near.create("home", Attributes::default());
    let endpoint = SubscriptionEndpoint::Queue(far("orders"));
    subscribe(&mut near, "news", "far", SubscriptionAttributes { endpoint, ..pushed() });
    publish(&mut near, topic, &[("a", &[]), ("b", &[])]);
    near.tick();
    assert_eq!((in_transit(&near), near.store.bodies().count()), (2, 0));
    settle(&mut near, &mut there);
    let to = Some(QueueAddress { group: Some(GROUP), queue: "home".to_owned() });
    let filter = RedriveFilter::default();
    let order = RedriveOptions { to, filter, ..RedriveOptions::default() };
    assert_eq!(there.topic(TopicCommand::Redrive { queue: orders, options: order }), Reply::Done);
    there.tick();
    assert_eq!(there.store.bodies().count(), 0);
    settle(&mut near, &mut there);
    assert_eq!(there.status(orders).totals.redriven, 2);
    assert_eq!(near.take(home, 9, 1_000), ["a", "b"], "a body can return to its first group");
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Publish(u8),
    Work { is_far: bool, is_failed: bool },
    Tick { is_far: bool },
    Offer { is_back: bool, is_acknowledged: bool },
    Redrive,
    Purge,
    Recreate,
    Pass(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        5 => (1_u8..4).prop_map(Step::Publish),
        8 => (any::<bool>(), any::<bool>()).prop_map(|(is_far, is_failed)| Step::Work { is_far, is_failed }),
        8 => any::<bool>().prop_map(|is_far| Step::Tick { is_far }),
        8 => (any::<bool>(), any::<bool>()).prop_map(|(is_back, ok)| Step::Offer { is_back, is_acknowledged: ok }),
        2 => Just(Step::Redrive),
        1 => Just(Step::Purge),
        1 => Just(Step::Recreate),
        4 => prop_oneof![Just(1_000_u64), Just(20_000_u64)].prop_map(Step::Pass),
    ];
    proptest::collection::vec(step, 1..80)
}

/// A topic that forwards to a queue in the other group, whose dead letters come back.
struct Pair {
    near: TestGroup,
    there: TestGroup,
    topic: TopicId,
    copies: QueueId,
    dead: QueueId,
    published: u64,
    acked: u64,
    gone_with_queues: u64,
}

impl Pair {
    fn new() -> Self {
        let (mut near, mut there) = (TestGroup::new(), TestGroup::of(FAR));
        let topic = create_topic(&mut near, "news", TopicAttributes::default());
        let dead = near.create("dead", Attributes::default());
        there.create("orders", Self::orders());
        let endpoint = SubscriptionEndpoint::Queue(far("orders"));
        let copies =
            subscribe(&mut near, "news", "far", SubscriptionAttributes { endpoint, ..pushed() });
        Self { near, there, topic, copies, dead, published: 0, acked: 0, gone_with_queues: 0 }
    }

    fn orders() -> Attributes {
        let count = DeadLetterCount::Failed;
        let policy =
            DeadLetterPolicy { group: Some(GROUP), queue: "dead".to_owned(), count, limit: 2 };
        Attributes { max_messages: 5, dead_letter: Some(policy), ..Attributes::default() }
    }

    fn orders_id(&self) -> Option<QueueId> {
        self.there.machine().queue_id("orders")
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Publish(count) => {
                publish(&mut self.near, self.topic, &vec![("body", &[][..]); usize::from(count)]);
                self.published += u64::from(count);
            }
            Step::Work { is_far, is_failed } => self.work(is_far, is_failed),
            Step::Tick { is_far: false } => drop(self.near.tick()),
            Step::Tick { is_far: true } => drop(self.there.tick()),
            Step::Offer { is_back: false, is_acknowledged } => {
                deliver_records(&mut self.near, &mut self.there, is_acknowledged);
            }
            Step::Offer { is_back: true, is_acknowledged } => {
                deliver_records(&mut self.there, &mut self.near, is_acknowledged);
            }
            Step::Redrive => {
                let filter = RedriveFilter::default();
                let order = RedriveOptions {
                    to: None,
                    filter,
                    max_messages: None,
                    rate: Some(3),
                    ..RedriveOptions::default()
                };
                self.near.topic(TopicCommand::Redrive { queue: self.dead, options: order });
            }
            Step::Purge => drop(self.near.run(&Command::Purge { queue: self.dead })),
            Step::Recreate => {
                if let Some(id) = self.orders_id() {
                    // Messages in transit can arrive after their queue was deleted.
                    settle(&mut self.near, &mut self.there);
                    let (visible, leased, delayed) = self.there.counts(id);
                    self.gone_with_queues += visible + leased + delayed;
                    self.count_old(id);
                    self.there.run(&Command::DeleteQueue { name: "orders".to_owned() });
                } else {
                    self.there.create("orders", Self::orders());
                }
            }
            Step::Pass(ms) => {
                self.near.pass(ms);
                self.there.pass(ms);
            }
        }
        self.check();
    }

    /// Messages that the deleted queue had dropped.
    fn count_old(&mut self, id: QueueId) {
        let totals = self.there.status(id).totals;
        self.gone_with_queues += totals.expired + totals.purged;
    }

    fn work(&mut self, is_far: bool, is_failed: bool) {
        let orders = self.orders_id();
        let (test, queue) =
            if is_far { (&mut self.there, orders) } else { (&mut self.near, Some(self.dead)) };
        let Some(queue) = queue else { return };
        let Some(delivery) = test.receive(queue, 1, 15_000).pop() else { return };
        if is_failed {
            test.release(queue, delivery.receipt, 500, true);
        } else {
            assert_eq!(test.ack(queue, &[delivery.receipt]), [None]);
            self.acked += 1;
        }
    }

    fn check(&self) {
        let held = |test: &TestGroup, queue: QueueId| {
            let (visible, leased, delayed) = test.counts(queue);
            visible + leased + delayed
        };
        let lost = |test: &TestGroup, queue: QueueId| {
            let totals = test.status(queue).totals;
            totals.purged + totals.expired + totals.given_up
        };
        let near: u64 = [self.copies, self.dead]
            .iter()
            .map(|id| held(&self.near, *id) + lost(&self.near, *id))
            .sum();
        let there = self.orders_id().map_or(0, |id| held(&self.there, id) + lost(&self.there, id));
        // An accepted message is in both queues until the acceptance reaches the source.
        let twice = accepted(&self.near, &self.there) + accepted(&self.there, &self.near);
        assert_eq!(
            self.published + twice,
            near + there + self.acked + self.gone_with_queues,
            "nothing is lost or duplicated"
        );
    }
}

/// Messages that `from` has accepted while `to` does not know it yet.
fn accepted(from: &TestGroup, to: &TestGroup) -> u64 {
    let last_applied = |stream: OutboxStream| {
        let mut key = vec![5];
        key.extend(from.group.0.to_be_bytes());
        key.extend(stream.0.to_be_bytes());
        let row = to.store.rows().find(|(row, _)| row[..] == key[..]);
        row.map_or(0, |(_, value)| u64::from_be_bytes(value[8..16].try_into().expect("8 bytes")))
    };
    let count = |OutboxStatus { target, .. }: OutboxStatus| {
        let records = from.host.outbox_records(target, 1 << 20, &from.store);
        let records = records.expect("rows in memory can be read").into_iter();
        let pending = records.filter(|record| record.sequence > last_applied(target.stream));
        // Tag 10, then group, queue, delivery and cause of each message. The cause of a dead letter
        // has two bytes.
        let count_transfers = |bytes: &[u8]| {
            let (mut at, mut count) = (1, 0);
            while bytes[0] == 10 && at < bytes.len() {
                at += if bytes[at + 16] == 1 { 18 } else { 17 };
                count += 1;
            }
            count
        };
        pending.map(|record| count_transfers(&record.bytes)).sum::<u64>()
    };
    waiting_streams(from, to.group).into_iter().map(count).sum()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 80, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn transfers_lose_and_duplicate_nothing_when_deliveries_are_lost_or_repeated(steps in steps()) {
        let mut pair = Pair::new();
        for step in steps {
            pair.step(step);
        }
        // In the end, every message that can arrive arrives.
        if pair.orders_id().is_none() {
            pair.step(Step::Recreate);
        }
        for _ in 0..30 {
            for step in [
                Step::Tick { is_far: false },
                Step::Offer { is_back: false, is_acknowledged: true },
                Step::Work { is_far: true, is_failed: false },
                Step::Work { is_far: true, is_failed: false },
                Step::Work { is_far: true, is_failed: false },
                Step::Tick { is_far: true },
                Step::Offer { is_back: true, is_acknowledged: true },
                Step::Pass(20_000),
            ] {
                pair.step(step);
            }
        }
        assert_eq!(in_transit(&pair.near) + in_transit(&pair.there), 0);
        assert_eq!(pair.near.counts(pair.copies), (0, 0, 0));
        if let Some(job) = pair.near.machine().redrive_status(pair.dead) {
            assert_eq!(job.state, RedriveState::Done);
        }
    }
}
