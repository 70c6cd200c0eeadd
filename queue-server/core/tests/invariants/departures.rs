//! No message leaves a queue for a reason that nobody has asked for. The harness checks after each
//! command that the books balance.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::select;
use tercet_machine::Machine as _;
use tercet_queue_core::{
    AttributeChanges, Attributes, Backoff, BlockedReason, Command, Control, DeadLetterCount,
    DeadLetterPolicy, Departure, DueWork, MessageId, NewMessage, Override, PeekState, QueueId,
    Rate, RedriveOptions, Refusal, Reply, TopicCommand,
};

use crate::migrations::REMOTE;
use crate::shard_transfers::deliver_all_records;
use crate::test_shard::{START, TestShard, in_lane, message, with_dead_letter_queue};

const HOUR_MS: u32 = 3_600_000;
const DAY_MS: u64 = 86_400_000;
const RETENTION_MS: u64 = 4 * DAY_MS;

fn to_dead() -> Attributes {
    with_dead_letter_queue("dead", DeadLetterCount::Received, 10)
}

/// A shard with the queues `orders` and `dead`.
fn with_queues(attributes: Attributes) -> (TestShard, QueueId, QueueId) {
    let mut test = TestShard::new();
    let dead = test.create("dead", Attributes::default());
    let queue = test.create("orders", attributes);
    (test, queue, dead)
}

fn wait(test: &mut TestShard, ms: u64) {
    test.advance_ms(ms);
    test.tick();
}

fn redrive(test: &mut TestShard, queue: QueueId) {
    let options = RedriveOptions::default();
    assert_eq!(test.run_topic(TopicCommand::Redrive { queue, options }), Reply::Done);
    test.tick();
}

#[test]
fn the_guide_lists_each_way_to_lose_a_message() {
    let guide = include_str!("../../../../docs/concepts/reliability.md");
    let section =
        guide.split("## ").find(|it| it.starts_with("Can I lose a message?")).expect("the section");
    let first_cells =
        section.lines().filter_map(|row| Some(row.strip_prefix("| `")?.split_once('`')?.0));

    let losses = Departure::ALL.into_iter().filter(|reason| reason.destroys_message());
    assert_eq!(first_cells.collect::<Vec<_>>(), losses.map(Departure::name).collect::<Vec<_>>());
}

#[test]
fn a_job_whose_backoff_outlasts_the_retention_becomes_a_dead_letter_with_a_full_retention() {
    let backoff = Backoff { min_ms: HOUR_MS, max_ms: 24 * HOUR_MS };
    let (mut test, queue, dead) = with_queues(Attributes { backoff, ..to_dead() });
    test.send(queue, &[("fails", 0)]);
    for _ in 0..4 * 24 {
        test.receive(queue, 1, 0);
        wait(&mut test, HOUR_MS.into());
    }

    wait(&mut test, RETENTION_MS - 1);
    let origin =
        test.peek(dead, PeekState::Visible)[0].message.origin.clone().expect("a dead letter");
    assert_eq!(origin.reason, Some(DeadLetterCount::Expired));
}

#[test]
fn with_the_rule_of_sqs_an_expired_message_is_deleted() {
    let (mut test, queue, dead) = with_queues(Attributes { drop_expired: true, ..to_dead() });
    test.send(queue, &[("stale", 0)]);
    wait(&mut test, RETENTION_MS);
    assert_eq!((test.status(queue).totals.expired, test.counts(dead)), (1, (0, 0, 0)));
}

#[test]
fn in_a_cycle_a_message_expires_into_another_queue_once_between_two_redrives() {
    let (mut test, queue, dead) = with_queues(to_dead());
    let dead_letter =
        Some(with_dead_letter_queue("orders", DeadLetterCount::Failed, 1).dead_letter);
    let changes = AttributeChanges { dead_letter, ..AttributeChanges::default() };
    test.run(&Command::SetQueueAttributes { name: "dead".to_owned(), changes });
    test.send(queue, &[("unread", 0)]);

    wait(&mut test, RETENTION_MS);
    redrive(&mut test, dead);
    wait(&mut test, RETENTION_MS);
    assert_eq!(test.counts(dead), (1, 0, 0));

    // A move for another reason does not let it start again.
    test.receive(dead, 1, 1);
    wait(&mut test, 1);
    assert_eq!(test.counts(queue), (1, 0, 0));
    wait(&mut test, RETENTION_MS);
    assert_eq!((test.status(queue).totals.expired, test.leftover_rows()), (1, 0));
}

#[test]
fn expired_messages_wait_for_a_missing_dead_letter_queue() {
    let (mut test, queue, _) = with_queues(to_dead());
    test.send(queue, &[("in flight", 0), ("visible", 0)]);
    test.receive(queue, 1, 1_000);
    test.run(&Command::DeleteQueue { name: "dead".to_owned() });
    wait(&mut test, 10 * RETENTION_MS);
    assert_eq!(test.status(queue).dead_letter_blocked, Some(BlockedReason::QueueMissing));
    assert_eq!(test.machine().next_due_after(test.now), None, "a test server skips the retries");

    let dead = test.create("dead", Attributes::default());
    wait(&mut test, 60_000);
    assert_eq!((test.counts(dead), test.machine().blocked()), ((2, 0, 0), Vec::new()));
}

#[test]
fn a_message_group_expires_in_order_while_its_first_message_is_in_flight() {
    for group_batches in [false, true] {
        let (mut test, queue, dead) = with_queues(Attributes { group_batches, ..to_dead() });
        let messages = ["1", "2", "3"].map(|body| in_lane(body, (4, "", "group"))).into();
        test.run(&Command::Send { queue, messages });

        let expiry = test.now.plus(RETENTION_MS);
        let tick = test.machine().due(&test.store, expiry).expect("readable").expect("work is due");
        test.advance_ms(RETENTION_MS - 1);
        test.receive(queue, 1, 1_000);
        test.advance_ms(1);
        test.run(&tick);
        test.tick();
        assert_eq!(test.counts(dead), (0, 0, 0));

        wait(&mut test, 1_000);
        let arrived = test.peek(dead, PeekState::Visible);
        let bodies: Vec<_> = arrived.iter().map(|view| test.body(view.message.id)).collect();
        assert_eq!(bodies, ["1", "2", "3"]);
    }
}

#[test]
fn only_a_stored_message_without_a_body_is_taken_for_lost() {
    let (mut test, queue, _) = with_queues(to_dead());
    let ids = test.send(queue, &[("intact", 0), ("lost", 0), ("deleted", 0)]);
    let deliveries = test.receive(queue, 3, 1_000);
    test.lose_body(ids[1]);
    test.run(&Command::settle_each(
        queue,
        [deliveries[2].receipt],
        tercet_queue_core::SettleAction::Ack,
    ));

    let items = test.machine().lost_bodies(&test.store, queue, &deliveries).expect("readable");
    assert_eq!(items, [DueWork::MissingBody { queue, seq: deliveries[1].seq }]);
}

#[test]
fn the_delivery_of_another_queue_takes_no_message_for_lost() {
    let (mut test, former, queue) = with_queues(to_dead());
    test.send(former, &[("deleted", 0)]);
    let deliveries = test.receive(former, 1, 1_000);
    test.ack(former, &[deliveries[0].receipt]);
    test.send(queue, &[("at the same position", 0)]);

    let items = test.machine().lost_bodies(&test.store, queue, &deliveries).expect("readable");
    assert_eq!(items, []);
}

#[test]
fn a_dead_letter_without_a_body_is_counted_as_lost() {
    let (mut test, queue, _) = with_queues(to_dead());
    test.send(queue, &[("lost in a recovery", 0)]);
    test.run(&Command::Tick { items: vec![DueWork::MissingBody { queue, seq: 1 }] });
    assert_eq!((test.status(queue).totals.lost, test.leftover_rows()), (1, 0));
}

#[test]
fn a_leased_message_without_a_body_is_counted_as_lost_and_frees_its_group() {
    for group_batches in [false, true] {
        let (mut test, queue, _) = with_queues(Attributes { group_batches, ..to_dead() });
        let messages = ["lost", "next"].map(|body| in_lane(body, (4, "", "group"))).into();
        let ids = test.send_messages(queue, messages);
        test.lose_body(ids[0]);
        let seq = test.receive(queue, 1, 1_000)[0].seq;

        // Two receives can find the same message.
        test.run(&Command::Tick { items: vec![DueWork::MissingBody { queue, seq }; 2] });
        assert_eq!((test.status(queue).totals.lost, test.counts(queue)), (1, (1, 0, 0)));
        assert_eq!(test.receive_bodies(queue, 1, 1_000), ["next"]);
    }
}

#[test]
fn a_backlog_that_expires_at_once_moves_in_steps_and_delays_no_other_timer() {
    let (mut test, queue, dead) = with_queues(to_dead());
    let other = test.create("other", Attributes::default());
    for _ in 0..100 {
        test.run_without_reload(&Command::Send { queue, messages: vec![message("x", 0); 100] });
    }
    test.advance_ms(RETENTION_MS);
    test.send(other, &[("punctual", 1)]);
    test.advance_ms(1);

    let tick = test.machine().due(&test.store, test.now).expect("readable").expect("work is due");
    test.run(&tick);
    assert_eq!(test.counts(other), (1, 0, 0));
    assert!((1..=1_024).contains(&test.counts(dead).0), "{:?}", test.counts(dead));
}

#[test]
fn an_overridden_retention_outlasts_a_deployment_and_only_extends() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("in flight", 0), ("visible", 0)]);
    let refused = Reply::Refused(Refusal::OverrideDropsMessages);
    for (days, until, reply) in [
        (3, None, &refused),
        (16, None, &Reply::Refused(Refusal::OverrideOutOfRange)),
        (8, Some(START), &refused),
        (8, None, &Reply::Done),
    ] {
        let control = Control::Retention(days * 86_400);
        let overrides = vec![Override { tenant: String::new(), control, until, since: START }];
        assert_eq!(
            test.set_attributes(AttributeChanges { overrides, ..Default::default() }),
            *reply
        );
    }

    wait(&mut test, 5 * DAY_MS);
    test.set_attributes(AttributeChanges { retention_s: Some(4 * 86_400), ..Default::default() });
    test.send(queue, &[("young", 0)]);
    test.receive(queue, 1, 1_000);
    test.tick();
    let nearly_over = Attributes { retention_s: 6 * 86_400, ..Attributes::default() };
    for (attributes, expected) in [(Attributes::default(), 2), (nearly_over, 2), (to_dead(), 0)] {
        let dropped = test.machine().preview_expiry(&test.store, queue, &attributes, test.now);
        assert_eq!(dropped.map(|it| it.count), Ok(expected));
    }

    test.set_attributes(AttributeChanges { retention_s: Some(9 * 86_400), ..Default::default() });
    assert_eq!(test.status(queue).attributes.in_effect().retention_s, 9 * 86_400);
    test.set_attributes(AttributeChanges { retention_s: Some(60), ..Default::default() });
    assert_eq!(test.status(queue).attributes.in_effect().retention_s, 8 * 86_400);
}

#[test]
fn a_redrive_counts_what_it_leaves_behind() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("in flight", 0), ("without a source", 0), ("delayed", 1_000)]);
    test.receive(queue, 1, 1_000);
    redrive(&mut test, queue);

    let job = test.machine().redrives_of(queue).next().expect("a job");
    assert_eq!((job.left_visible, job.left_invisible), (1, 2));
}

prop_compose! {
    fn any_policy()(
        shard in select(vec![None, Some(REMOTE)]),
        (count, limit) in select(vec![
            (DeadLetterCount::Received, 1), (DeadLetterCount::Received, 25), (DeadLetterCount::Failed, 2),
            (DeadLetterCount::Failed, 25), (DeadLetterCount::Age, 300),
        ]),
    ) -> DeadLetterPolicy {
        DeadLetterPolicy { shard, queue: "dead".to_owned(), count, limit }
    }
}

prop_compose! {
    /// A change of all settings but `drop_expired`. The queue always keeps a dead-letter queue.
    fn any_settings()(
        policy in any_policy(),
        retention_s in select(vec![301, 3_600, 86_400]),
        visibility_timeout_s in select(vec![0, 30, 43_200]),
        backoff_ms in select(vec![0, 1_000, HOUR_MS]),
        max_messages in select(vec![5, 1_000]),
        seconds in prop::array::uniform3(select(vec![0, 300])),
        limits in prop::array::uniform2(0..3_u32),
        rates in prop::array::uniform2(select(vec![Rate::default(), Rate { count: 1, period_s: 3_600 }])),
        switches in any::<[bool; 3]>(),
        is_paused in prop::bool::weighted(0.2),
    ) -> AttributeChanges {
        AttributeChanges {
            dead_letter: Some(Some(policy)),
            retention_s: Some(retention_s),
            visibility_timeout_s: Some(visibility_timeout_s),
            backoff: Some(Backoff { min_ms: backoff_ms, max_ms: 24 * backoff_ms }),
            max_messages: Some(max_messages),
            rewind_s: Some(seconds[0]),
            dedup_window_s: Some(seconds[1]),
            delay_s: Some(seconds[2]),
            max_in_flight: Some(limits[0]),
            tenant_max_in_flight: Some(limits[1]),
            max_rate: Some(rates[0]),
            tenant_max_rate: Some(rates[1]),
            group_batches: Some(switches[0]),
            dedup_per_group: Some(switches[1]),
            trace: Some(switches[2]),
            is_paused: Some(is_paused),
            ..AttributeChanges::default()
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Send {
        lane: (u8, &'static str, &'static str),
        delay_ms: Option<u64>,
    },
    /// A worker receives, and acknowledges, fails or dies.
    Work {
        succeeds: Option<bool>,
    },
    Wait {
        ms: u64,
    },
    Configure(Box<AttributeChanges>),
    Exchange,
    ConsumeDeadLetters,
}

fn any_step() -> impl Strategy<Value = Step> {
    let lanes = select(vec![(4, "", ""), (9, "", ""), (4, "acme", ""), (4, "", "group")]);
    prop_oneof![
        4 => (lanes, select(vec![None, None, Some(DAY_MS)])).prop_map(|(lane, delay_ms)| Step::Send { lane, delay_ms }),
        4 => any::<Option<bool>>().prop_map(|succeeds| Step::Work { succeeds }),
        4 => select(vec![0, 31_000, 400_000, DAY_MS / 4]).prop_map(|ms| Step::Wait { ms }),
        1 => any_settings().prop_map(|changes| Step::Configure(Box::new(changes))),
        1 => Just(Step::Exchange),
        1 => Just(Step::ConsumeDeadLetters),
    ]
}

/// A queue, and a small dead-letter queue in each of two shards.
struct History {
    shards: [TestShard; 2],
    queue: QueueId,
    unprocessed: BTreeSet<MessageId>,
}

impl History {
    fn new(settings: AttributeChanges) -> Self {
        let mut shards = [TestShard::new(), TestShard::with_id(REMOTE)];
        for shard in &mut shards {
            shard.create(
                "dead",
                Attributes { max_messages: 2, retention_s: 15 * 86_400, ..Attributes::default() },
            );
        }
        let queue = shards[0].create("orders", Attributes::default().changed(settings));
        Self { shards, queue, unprocessed: BTreeSet::new() }
    }

    fn run(&mut self, step: Step) {
        let queue = self.queue;
        let [local, remote] = &mut self.shards;
        match step {
            Step::Send { lane, delay_ms } => {
                let messages = vec![NewMessage { delay_ms, ..in_lane("job", lane) }];
                if let Reply::Sent { ids, .. } = local.run(&Command::Send { queue, messages }) {
                    self.unprocessed.extend(ids);
                }
            }
            Step::Work { succeeds } => self.work(succeeds),
            Step::Wait { ms } => {
                wait(local, ms);
                wait(remote, ms);
            }
            Step::Configure(changes) => assert_eq!(local.set_attributes(*changes), Reply::Done),
            Step::Exchange => {
                deliver_all_records(local, remote);
            }
            Step::ConsumeDeadLetters => {
                for shard in [local, remote] {
                    let dead = shard.machine().queue_id("dead").expect("it exists");
                    for delivery in shard.receive(dead, 9, 1_000) {
                        assert_eq!(shard.body(delivery.id), "job");
                        assert!(self.unprocessed.remove(&delivery.id), "it is processed once");
                        shard.ack(dead, &[delivery.receipt]);
                    }
                }
            }
        }
    }

    fn work(&mut self, succeeds: Option<bool>) {
        let queue = self.queue;
        let local = &mut self.shards[0];
        let reply = local.run(&Command::Receive { queue, count: 2, lease_ms: None });
        let Reply::Received { deliveries, .. } = reply else { return };

        for delivery in deliveries {
            if succeeds == Some(false) {
                local.release_failed(queue, delivery.receipt, 0);
            } else if succeeds == Some(true) && local.ack(queue, &[delivery.receipt]) == [None] {
                assert!(self.unprocessed.remove(&delivery.id), "it is processed once");
            }
        }
    }
}

proptest! {
    #[test]
    fn with_any_settings_each_message_is_acked_or_becomes_a_dead_letter(
        settings in any_settings(),
        steps in prop::collection::vec(any_step(), 1..50),
    ) {
        let mut history = History::new(settings);
        for step in steps {
            history.run(step);
        }

        for _ in 0..history.unprocessed.len() + 5 {
            for step in [Step::Wait { ms: DAY_MS }, Step::Exchange, Step::ConsumeDeadLetters] {
                history.run(step);
            }
        }
        prop_assert_eq!(history.unprocessed, BTreeSet::new());
    }
}
