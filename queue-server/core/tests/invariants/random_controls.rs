//! Uses limits, backoff, unique keys, changes by id and a schedule in any order, while the queue
//! `orders` migrates back and forth. No limit is exceeded, no message waits without a reason, and
//! none is early, lost or duplicated. The small queue `side` takes dead letters and moved messages.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::{Just, ProptestConfig, Strategy, any, prop_oneof, proptest};
use proptest::sample::select;
use tercet_machine::TimestampMs;
use tercet_queue_core::limits::RATE_SLOTS;
use tercet_queue_core::{
    AttributeChanges, Attributes, Backoff, Command, DeadLetterCount, DeadLetterPolicy,
    LeasedMessage, MessageAction, MessageId, MessageRow, MessageView, NewMessage, PeekState,
    Publication, QueueAddress, QueueId, Rate, Refusal, Reply, ScheduleRun, SettleAction,
    TenantLimits, TopicCommand, TopicId, UniqueMode, Wait,
};

use crate::delivery_limits::{of_tenant, per_second};
use crate::message_changes::{prepare, remote_address};
use crate::message_options::with_key;
use crate::migrations::{REMOTE, deliver_outbox_with, run_until_idle, start_migration, tick_once};
use crate::schedules::{PERIOD_MS, next_run, put, schedule};
use crate::settlements::settle;
use crate::test_shard::{SHARD, START, TestShard, in_lane};
use crate::topics::{publication, publish_command, subscribe, to_queue, with_topic};

/// After so many failures a message becomes a dead letter.
const MAX_FAILURES: u32 = 3;

#[derive(Clone, Debug)]
enum Step {
    Send(Vec<NewMessage>),
    Publish(NewMessage),
    /// The count, the lease in milliseconds, and whether the due ticks come first.
    Receive(u32, u64, bool),
    Settle(usize, SettleAction),
    Set(Box<AttributeChanges>),
    /// Deletes, retries or moves a message. If false, the command is applied before the next one.
    Change(usize, usize, bool),
    /// Runs the schedule, or repeats the last run if false.
    RunSchedule(bool),
    Purge,
    Migrate,
    /// Applies one tick, in the remote shard if true.
    Tick(bool),
    /// Delivers outbox records: whether back, and whether only one of each stream.
    Deliver(bool, bool),
    Advance(u64),
}

fn messages() -> impl Strategy<Value = NewMessage> {
    let lane =
        (select(vec![4, 4, 9]), select(vec!["", "", "a", "b"]), select(vec!["", "", "a", "g"]));
    let (key, delay_ms) = (select(vec!["", "", "1", "2"]), select(vec![0, 0, 0, 0, 700, 9_000]));
    (lane, key, delay_ms).prop_map(|(lane, key, delay_ms)| {
        let unique_mode =
            if key == "1" { UniqueMode::UntilDeleted } else { UniqueMode::UntilDelivered };
        with_key(key, NewMessage { delay_ms: Some(delay_ms), unique_mode, ..in_lane("x", lane) })
    })
}

fn changes() -> impl Strategy<Value = AttributeChanges> {
    use proptest::option::{of, weighted};
    let rate = || select(vec![Rate::default(), per_second(1), per_second(3)]);
    let backoff = select(vec![Backoff::default(), Backoff { min_ms: 300, max_ms: 2_000 }]);
    let own = (select(vec!["a", "g"]), of(0_u32..3), of(rate()), proptest::bool::weighted(0.2));
    let queue = (weighted(0.3, select(vec![0, 0, 2, 4])), weighted(0.3, rate()));
    let others = (of(backoff), proptest::bool::weighted(0.1), weighted(0.3, any::<bool>()));
    (queue, (of(0_u32..3), of(rate())), own, others).prop_map(|(queue, tenant, own, others)| {
        let (name, max_in_flight, max_rate, is_paused) = own;
        AttributeChanges {
            max_in_flight: queue.0,
            max_rate: queue.1,
            tenant_max_in_flight: tenant.0,
            tenant_max_rate: tenant.1,
            backoff: others.0,
            is_paused: Some(others.1),
            group_batches: others.2,
            ..of_tenant(name, TenantLimits { max_in_flight, max_rate, is_paused })
        }
    })
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let release = |delay_ms, failed| SettleAction::Nack { delay_ms, failed };
    let actions =
        vec![SettleAction::Ack, SettleAction::AckLate, release(0, true), release(500, false)];
    let step = prop_oneof![
        10 => proptest::collection::vec(messages(), 1..4).prop_map(Step::Send),
        2 => messages().prop_map(Step::Publish),
        14 => (1_u32..6, select(vec![0, 400, 400, 3_000]), any::<bool>()).prop_map(|(count, ms, ticks)| Step::Receive(count, ms, ticks)),
        8 => (0_usize..4, select(actions)).prop_map(|(pick, action)| Step::Settle(pick, action)),
        4 => changes().prop_map(|changes| Step::Set(Box::new(changes))),
        8 => (any::<usize>(), 0_usize..4, proptest::bool::weighted(0.8)).prop_map(|(pick, action, is_prompt)| Step::Change(pick, action, is_prompt)),
        2 => any::<bool>().prop_map(Step::RunSchedule),
        1 => Just(Step::Purge),
        2 => Just(Step::Migrate),
        8 => any::<bool>().prop_map(Step::Tick),
        12 => (any::<bool>(), any::<bool>()).prop_map(|(is_back, is_single)| Step::Deliver(is_back, is_single)),
        8 => (1_u64..900).prop_map(Step::Advance),
    ];
    proptest::collection::vec(step, 1..150)
}

/// The tenant whose limits apply to a message, or an empty name.
fn tenant_of(row: &MessageRow) -> &str {
    if row.tenant.is_empty() { &row.group } else { &row.tenant }
}

/// The limit on messages in flight, the rate and the pause of a tenant, or of the queue for `None`.
fn limits_of(attributes: &Attributes, tenant: Option<&str>) -> (u32, u32, bool) {
    let Some(tenant) = tenant else {
        return (attributes.max_in_flight, attributes.max_rate.count, attributes.is_paused);
    };
    let own = attributes.tenants.get(tenant).copied().unwrap_or_default();
    let rate = own.max_rate.unwrap_or(attributes.tenant_max_rate);
    (own.max_in_flight.unwrap_or(attributes.tenant_max_in_flight), rate.count, own.is_paused)
}

fn all_messages(test: &TestShard, queue: QueueId) -> Vec<MessageView> {
    let states = [PeekState::Visible, PeekState::Leased, PeekState::Delayed];
    states.into_iter().flat_map(|state| test.peek(queue, state)).collect()
}

struct Simulation {
    shards: [TestShard; 2],
    topic: TopicId,
    side: QueueId,
    deliveries: Vec<LeasedMessage>,
    /// The time and the tenant of each delivery, and whether its rate has not changed since.
    times: Vec<(TimestampMs, String, bool)>,
    /// Messages that must exist, and those that must not.
    kept: BTreeSet<MessageId>,
    gone: BTreeSet<MessageId>,
    due: BTreeMap<MessageId, TimestampMs>,
    /// Keys of messages that have moved, were in transit at a purge, or had no attempts left. They
    /// may repeat.
    shared_keys: BTreeSet<String>,
    late_change: Option<(usize, MessageId, MessageAction, Command)>,
    last_run: Option<ScheduleRun>,
    next_due: TimestampMs,
}

impl Simulation {
    fn new(changes: AttributeChanges) -> Self {
        let ((mut local, topic), mut remote) = (with_topic(), TestShard::with_id(REMOTE));
        let side = remote.create("side", Attributes { max_messages: 2, ..Attributes::default() });
        let (queue, count) = ("side".to_owned(), DeadLetterCount::Failed);
        let dead_letter =
            Some(DeadLetterPolicy { shard: Some(REMOTE), queue, count, limit: MAX_FAILURES });
        let attributes = Attributes { dead_letter, ..Attributes::default() }.changed(changes);
        let queue = local.create("orders", attributes);
        put(&mut local, queue, schedule("s"));
        subscribe(&mut local, "news", "all", to_queue("orders"));
        Self {
            shards: [local, remote],
            topic,
            side,
            deliveries: Vec::new(),
            times: Vec::new(),
            kept: BTreeSet::new(),
            gone: BTreeSet::new(),
            due: BTreeMap::new(),
            shared_keys: BTreeSet::new(),
            late_change: None,
            last_run: None,
            next_due: START.plus(PERIOD_MS),
        }
    }

    /// The index of the shard in which `orders` can be used now, if any, and its id there.
    fn owner(&self) -> Option<(usize, QueueId)> {
        (0..2).find_map(|at| Some((at, self.shards[at].machine().queue_id("orders")?)))
    }

    fn step(&mut self, step: Step) {
        if let (Step::Receive(.., true), Some((at, _))) = (&step, self.owner()) {
            self.shards[at].tick();
        }
        match (step, self.owner()) {
            (Step::Tick(at), _) => drop(tick_once(&mut self.shards[usize::from(at)])),
            (Step::Deliver(is_back, is_single), _) => {
                let [local, remote] = &mut self.shards;
                let (from, to) = if is_back { (remote, local) } else { (local, remote) };
                deliver_outbox_with(from, to, if is_single { 0 } else { 1 << 20 }, true);
            }
            (Step::Advance(ms), _) => self.shards.iter_mut().for_each(|test| test.advance_ms(ms)),
            (
                Step::Publish(NewMessage {
                    tenant,
                    priority,
                    unique_key,
                    unique_mode,
                    delay_ms,
                    ..
                }),
                _,
            ) => {
                let deliver_at = self.shards[0].now.plus(delay_ms.unwrap_or(0));
                let (priority, plain) = (Some(priority), publication("x", &[]));
                let message =
                    Publication { tenant, priority, unique_key, unique_mode, deliver_at, ..plain };
                self.shards[0].run_topic(publish_command(self.topic, vec![message]));
            }
            (_, None) => {}
            (Step::Send(messages), Some(owner)) => self.send(owner, &messages),
            (Step::Receive(count, lease_ms, has_ticked), Some(owner)) => {
                self.receive(owner, count, lease_ms, has_ticked);
            }
            (Step::Settle(pick, action), Some((at, queue))) => {
                let Some(delivery) = self.deliveries.iter().rev().nth(pick).copied() else {
                    return;
                };
                let is_done = settle(&mut self.shards[at], queue, delivery, action).is_none();
                if is_done && matches!(action, SettleAction::Ack | SettleAction::AckLate) {
                    self.gone.insert(delivery.id);
                }
            }
            (Step::Set(changes), Some((at, _))) => {
                self.shards[at].set_attributes(*changes);
                self.times.iter_mut().for_each(|(.., is_current)| *is_current = false);
            }
            (Step::Change(pick, action, is_prompt), Some(owner)) => {
                self.apply_change();
                self.prepare_change(owner, pick, action);
                if is_prompt {
                    self.apply_change();
                }
            }
            (Step::RunSchedule(is_new), Some(owner)) => self.run_schedule(owner, is_new),
            (Step::Purge, Some((at, queue))) => {
                self.shards[at].run(&Command::Purge { queue });
                let in_transit = all_messages(&self.shards[at], queue);
                self.shared_keys.extend(in_transit.into_iter().map(|it| it.message.unique_key));
                self.kept.clear();
            }
            (Step::Migrate, Some((at, _))) => {
                start_migration(&mut self.shards[at], if at == 0 { REMOTE } else { SHARD });
            }
        }
        self.check_state();
    }

    fn send(&mut self, (at, queue): (usize, QueueId), messages: &[NewMessage]) {
        let test = &mut self.shards[at];
        let reply = test.run(&Command::Send { queue, messages: messages.to_vec() });
        let Reply::Sent { ids, duplicates, .. } = reply else {
            assert!(test.machine().incoming_migration(queue).is_some());
            return assert_eq!(reply, Reply::Refused(Refusal::QueueMigrating));
        };
        let stored = all_messages(test, queue);
        for ((index, id), sent) in (0..).zip(ids).zip(messages) {
            let has_key = |view: &MessageView| {
                view.message.id == id && view.message.unique_key == sent.unique_key
            };
            assert!(stored.iter().any(has_key), "the reply names a message with this key");
            if !duplicates.contains(&index) {
                self.kept.insert(id);
                self.due.insert(id, test.now.plus(sent.delay_ms.unwrap_or(0)));
            }
        }
    }

    fn receive(
        &mut self,
        (at, queue): (usize, QueueId),
        count: u32,
        lease_ms: u64,
        has_ticked: bool,
    ) {
        let test = &mut self.shards[at];
        let (now, attributes) = (test.now, test.status(queue).attributes);
        let (mut visible, leased) =
            (test.peek(queue, PeekState::Visible), test.peek(queue, PeekState::Leased));
        let mut in_flight: Vec<MessageRow> = leased.into_iter().map(|view| view.message).collect();
        let parked =
            test.peek(queue, PeekState::Delayed).into_iter().filter(|it| it.position.is_some());
        let parked: Vec<MessageRow> = parked.map(|view| view.message).collect();
        let (has_ready, deliveries) =
            (test.machine().has_ready(queue), test.receive(queue, count, lease_ms));
        assert!(has_ready != deliveries.is_empty() || !(has_ready || has_ticked));
        // Whether a limit allows no delivery. It may also be so a little longer than it must.
        let is_limited = |row: &MessageRow, in_flight: &[MessageRow], times: &[_], must: bool| {
            let tenant = Some(tenant_of(row)).filter(|tenant| !tenant.is_empty());
            [None, tenant].into_iter().any(|subject| {
                let (max_in_flight, rate, is_paused) = limits_of(&attributes, subject);
                let is_subject = |tenant: &str| subject.is_none_or(|subject| subject == tenant);
                let period_ms = if must { 1_000 } else { 1_000 + 1_000_u64.div_ceil(RATE_SLOTS) };
                let counts = |(time, tenant, is_current): &&(TimestampMs, String, bool)| {
                    is_subject(tenant) && now < time.plus(period_ms) && (*is_current || !must)
                };
                let held = in_flight.iter().filter(|row| is_subject(tenant_of(row))).count();
                let recent = times.iter().filter(counts).count();
                is_paused
                    || (1..=held).contains(&(max_in_flight as usize))
                    || (1..=recent).contains(&(rate as usize))
            })
        };
        for delivery in &deliveries {
            let found = visible.iter().position(|view| view.position == Some(delivery.seq));
            let row = visible.remove(found.expect("it was visible")).message;
            assert!(!is_limited(&row, &in_flight, &self.times, true), "{row:?} exceeds a limit");
            assert!(self.due.get(&row.id) <= Some(&now), "{row:?} is early");
            assert!(!self.gone.contains(&row.id));
            self.times.push((now, tenant_of(&row).to_owned(), true));
            in_flight.push(row);
        }
        if has_ticked && deliveries.len() < count as usize {
            let has_deferred =
                self.shards.iter().any(|it| it.machine().outgoing_migration("orders").is_some());
            for MessageView { message: row, .. } in &visible {
                let is_same_lane = |other: &MessageRow| {
                    (other.priority, &other.tenant, &other.group)
                        == (row.priority, &row.tenant, &row.group)
                };
                let is_behind = has_deferred || in_flight.iter().chain(&parked).any(is_same_lane);
                let has_reason = is_limited(row, &in_flight, &self.times, false);
                assert!(has_reason || (is_behind && !row.group.is_empty()), "{row:?} is held back");
            }
        }
        self.deliveries.extend(deliveries);
    }

    fn prepare_change(&mut self, owner: (usize, QueueId), pick: usize, action: usize) {
        let home = QueueAddress { shard: Some(SHARD), queue: "orders".to_owned() };
        let ((at, queue), target) = match pick % 3 {
            0 => ((1, self.side), home),
            _ => (owner, remote_address("side")),
        };
        let stored = all_messages(&self.shards[at], queue);
        let Some(view) = stored.get(pick / 3 % stored.len().max(1)) else { return };
        let action = match action {
            0 => MessageAction::Delete,
            1 => MessageAction::Retry,
            _ => MessageAction::Move(target),
        };
        // A message that is on its way to another queue has given up its key, and is still listed.
        if matches!(action, MessageAction::Move(_)) {
            self.shared_keys.insert(view.message.unique_key.clone());
        }
        let id = view.message.id;
        let command = prepare(&self.shards[at], queue, id, &action).expect("it is found");
        self.late_change = Some((at, id, action, command));
    }

    fn apply_change(&mut self) {
        let Some((at, id, action, command)) = self.late_change.take() else { return };
        match (self.shards[at].run(&command), action) {
            (Reply::Refused(_), _) | (_, MessageAction::Move(_)) => {}
            (_, MessageAction::Delete) => drop(self.gone.insert(id)),
            (_, MessageAction::Retry) => drop(self.due.remove(&id)),
        }
    }

    fn run_schedule(&mut self, (at, queue): (usize, QueueId), is_new: bool) {
        let test = &mut self.shards[at];
        let run = self.last_run.take().filter(|_| !is_new).unwrap_or_else(|| next_run(test, queue));
        let is_due = run.next == Some(self.next_due.plus(PERIOD_MS)) && self.next_due <= test.now;
        let reply = test.run(&Command::RunSchedule { queue, run: run.clone() });
        assert_eq!(matches!(reply, Reply::Sent { .. }), is_due, "{reply:?}");
        if is_due {
            self.next_due = self.next_due.plus(PERIOD_MS);
        }
        self.last_run = Some(run);
    }

    fn check_state(&mut self) {
        let side = all_messages(&self.shards[1], self.side);
        self.shared_keys.extend(side.into_iter().map(|view| view.message.unique_key));
        let Some((at, queue)) = self.owner() else { return };
        let (test, mut keys) = (&self.shards[at], BTreeSet::new());
        for MessageView { message: row, attempts, .. } in all_messages(test, queue) {
            if attempts.failed >= MAX_FAILURES {
                self.shared_keys.insert(row.unique_key.clone());
            }
            let is_free = row.unique_mode != UniqueMode::UntilDeleted && attempts.received > 0;
            let is_exempt =
                is_free || row.unique_key.is_empty() || self.shared_keys.contains(&row.unique_key);
            assert!(is_exempt || keys.insert(row.unique_key.clone()), "{row:?} repeats a key");
        }
        let (machine, visible) = (test.machine(), test.peek(queue, PeekState::Visible));
        let waits = machine.waits(&test.store, queue, PeekState::Visible, &visible);
        let is_in_line = waits.expect("rows can be read").contains(&Some(Wait::InLine));
        assert_eq!(is_in_line, machine.has_ready(queue));
        let inspection = machine.inspect(&test.store, queue).expect("rows can be read");
        assert!(visible.is_empty() || !inspection.waits.is_empty());
        let next = machine.schedules(queue).map(|schedule| schedule.next).collect::<Vec<_>>();
        assert_eq!(next, [Some(self.next_due)]);
    }

    fn finish(mut self) {
        let [local, remote] = &mut self.shards;
        run_until_idle(local, remote);
        // A copy with a unique key is forwarded again after the migration.
        local.advance_ms(60_000);
        remote.advance_ms(60_000);
        run_until_idle(local, remote);
        let mut stored = BTreeSet::new();
        for (at, queue) in [self.owner().expect("the migration ends"), (1, self.side)] {
            let (messages, totals) =
                (all_messages(&self.shards[at], queue), self.shards[at].status(queue).totals);
            let left = totals.acked
                + totals.purged
                + totals.deleted
                + totals.replaced
                + totals.dead_lettered
                + totals.redriven;
            assert_eq!(totals.sent + totals.arrived, left + messages.len() as u64, "{totals:?}");
            assert!(
                messages.iter().all(|view| stored.insert(view.message.id)),
                "one is duplicated"
            );
        }
        assert!(self.kept.difference(&self.gone).all(|id| stored.contains(id)), "one is lost");
        assert!(self.gone.is_disjoint(&stored), "one has come back");
        let [local, remote] = &mut self.shards;
        local.run_topic(TopicCommand::Delete { name: "news".to_owned() });
        for name in ["orders", "side"] {
            let delete = Command::DeleteQueue { name: name.to_owned() };
            drop((local.run(&delete), remote.run(&delete)));
        }
        run_until_idle(local, remote);
        assert_eq!((local.leftover_rows(), remote.leftover_rows()), (0, 0));
    }
}

#[test]
fn a_message_without_attempts_shares_its_key_until_it_has_moved() {
    let message = NewMessage { unique_mode: UniqueMode::UntilDeleted, ..in_lane("x", (4, "", "")) };
    let send = Step::Send(vec![with_key("1", message)]);
    let mut simulation = Simulation::new(AttributeChanges::default());
    simulation.step(send.clone());
    for _ in 0..MAX_FAILURES {
        simulation.step(Step::Receive(1, 0, false));
    }
    simulation.step(send);
    assert_eq!(simulation.kept.len(), 2);
    simulation.finish();
}

const CASES: u32 = if cfg!(feature = "slow") { 100 } else { 4 };

proptest! {
    #![proptest_config(ProptestConfig { cases: CASES, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn controls_hold_in_random_histories(first in changes(), steps in steps()) {
        let mut simulation = Simulation::new(first);
        for step in steps {
            simulation.step(step);
        }
        simulation.finish();
    }
}
