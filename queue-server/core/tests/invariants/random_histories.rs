//! Compares random histories with the reference model. After every command, replies, counts and
//! totals must agree, and the state machine that is loaded from the rows must be equal. Each
//! history is applied again in larger batches, which must give the same rows.
//!
//! A *history* is a random sequence of steps (see `random_steps`). In this file, `name` is an index
//! into `NAMES`, and `at` is the index of a queue in the model.

use std::collections::BTreeSet;

use proptest::prelude::{ProptestConfig, Strategy as _, any, proptest};
use tercet_machine::{
    EntryWriter, FeatureLevel, Layout as _, LogIndex, Machine, MemoryStore, RequestId, TimestampMs,
};
use tercet_queue_core::IdempotencyKey;
use tercet_queue_core::limits::LANE_NUMBER_BITS;
use tercet_queue_core::{
    AttributeChanges, Attributes, Command, DeadLetterCount, DeliveryNumber, DueWork, EventKind,
    MessageId, PeekState, QueueId, QueueMachine, RedriveFilter, RedriveJob, RedriveOptions,
    RedriveState, Refusal, Reply, SettleAction, Settlement, SubscriptionAttributes,
    TopicAttributes, TopicCommand, TopicId, TransactionPolicy,
};

use crate::random_steps::{DEAD_LETTERS, NAMES, ORDINARY_QUEUES, Step, TAGS, batch_steps, steps};
use crate::reference_model::{Message, Model, Queue, Role, State};
use crate::test_shard::{SHARD, TestShard, message, with_dead_letter_queue};
use crate::topics::{
    address, publication, publish_command, pushed, subscribe_command, to_queue, with_tags,
};

/// The state machine, the model, and what has happened to them so far.
struct History {
    test: TestShard,
    model: Model,
    receipts: Vec<(DeliveryNumber, MessageId)>,
    commands: Vec<(TimestampMs, Command)>,
    /// A tick that was created earlier, and is applied by a later step.
    prepared_tick: Option<Command>,
    /// Half messages that were sent.
    half_messages: Vec<MessageId>,
    /// A rewind that was prepared earlier, with the name of its queue.
    rewind: Option<(String, Command)>,
    topic: TopicId,
}

impl History {
    /// A shard with all queues, a topic, and three subscriptions: one is forwarded and two are
    /// pushed. One of the pushed ones has no dead-letter queue.
    fn new() -> Self {
        let (test, model) = (TestShard::new(), Model::default());
        let (receipts, commands, half_messages, topic) =
            (Vec::new(), Vec::new(), Vec::new(), TopicId(0));
        let mut history = Self {
            test,
            model,
            receipts,
            commands,
            prepared_tick: None,
            half_messages,
            rewind: None,
            topic,
        };
        let attributes = TopicAttributes { retention_s: 60, ..TopicAttributes::default() };
        let reply = history.run(Command::Topic(TopicCommand::Create {
            name: "news".to_owned(),
            attributes,
            token: 0,
        }));
        let Reply::TopicCreated { topic } = reply else { panic!("unexpected reply {reply:?}") };
        assert_eq!(history.model.create_topic(), topic.0);
        history.topic = topic;
        for name in [1, 0, 2, 3, 4] {
            history.step(&Step::Create(name));
        }
        let with_dead_letters =
            SubscriptionAttributes { dead_letter: Some(address("letters")), ..pushed() };
        let push_role = Role::Pushed { attempts: 4 };
        history.subscribe("all", to_queue("orders"), Role::Forwarded { to: "orders".to_owned() });
        history.subscribe("web", with_dead_letters, push_role.clone());
        history.subscribe("red", with_tags(&["red"], pushed()), push_role);
        history
    }

    /// Runs `steps` and a last tick, and compares the state with the model after each.
    fn of(steps: &[Step], starts_near_page_end: bool) -> Self {
        let mut history = Self::new();
        if starts_near_page_end {
            history.fill_a_page();
        }

        for step in steps {
            history.step(step);
        }
        history.tick();
        history
    }

    fn check_replay(&self) {
        for batch in [3, usize::MAX] {
            let batched = replay_in_batches(&self.commands, batch);
            assert_eq!(batched, self.test.store, "rows do not depend on how commands are batched");
        }
    }

    fn subscribe(&mut self, name: &str, attributes: SubscriptionAttributes, role: Role) {
        let reply = self.run(Command::Topic(subscribe_command("news", name, attributes)));
        let Reply::Subscribed { queue } = reply else { panic!("{name} subscribes, not {reply:?}") };
        let attributes = self.test.status(queue).attributes;
        assert_eq!(self.model.create(&format!("news/{name}"), attributes), queue);
        self.model.queues.last_mut().expect("it was created").role = role;
    }

    fn run(&mut self, mut command: Command) -> Reply {
        command = self.test.prepare(&command);
        let reply = self.test.run(&command);
        self.commands.push((self.test.now, command));
        reply
    }

    /// Sends so many messages through a queue that the next ones are at the end of its first page.
    fn fill_a_page(&mut self) {
        for _ in 0..32 {
            self.step(&Step::Send(0, vec![message("x", 0); 127]));
            self.step(&Step::Receive(0, 127, 60_000));
            self.step(&Step::Ack(0, (0..127).collect()));
        }
    }

    fn id(&self, at: usize) -> QueueId {
        self.model.queues[at].id
    }

    /// A recent receipt of any queue. `pick` counts back from the latest delivery, which is 0.
    fn receipt(&self, pick: usize) -> DeliveryNumber {
        self.receipts.iter().rev().nth(pick).copied().unwrap_or_default().0
    }

    fn step(&mut self, step: &Step) {
        self.model.end_blockages();
        let now = self.test.now;
        match step {
            Step::Create(name) => self.create(*name),
            Step::Delete(name) => self.with_queue(*name, |history, at| {
                let reply = history.run(Command::DeleteQueue { name: NAMES[*name].to_owned() });
                history.model.delete(at);
                (reply, Reply::Done)
            }),
            Step::SetRetention(name, retention_s) => {
                let changes = AttributeChanges {
                    retention_s: Some(*retention_s),
                    ..AttributeChanges::default()
                };
                self.set(*name, changes);
            }
            Step::SetRewind(name, rewind_s) => {
                self.set(
                    *name,
                    AttributeChanges { rewind_s: Some(*rewind_s), ..AttributeChanges::default() },
                );
            }
            Step::SetDedupWindow(name, dedup_window_s) => {
                let dedup_window_s = Some(*dedup_window_s);
                self.set(*name, AttributeChanges { dedup_window_s, ..AttributeChanges::default() });
            }
            Step::Send(name, messages) => self.with_queue(*name, |history, at| {
                let reply = history
                    .run(Command::Send { queue: history.id(at), messages: messages.clone() });
                if let Reply::Sent { ids, .. } = &reply {
                    let half_messages =
                        ids.iter().zip(messages).filter(|(_, message)| message.is_half);
                    history.half_messages.extend(half_messages.map(|(id, _)| *id));
                }
                (reply, history.model.send(at, messages, now))
            }),
            Step::Publish(picks) => self.publish(picks),
            Step::Receive(name, count, lease_ms) => {
                self.with_queue(*name, |history, at| history.receive(at, *count, *lease_ms, now));
            }
            Step::Ack(name, picks) => self.with_queue(*name, |history, at| {
                let receipts: Vec<_> = picks.iter().map(|pick| history.receipt(*pick)).collect();
                let reply = history.run(Command::settle_each(
                    history.id(at),
                    receipts.clone(),
                    SettleAction::Ack,
                ));
                (reply, history.model.ack(at, &receipts, now))
            }),
            Step::Extend(name, pick, lease_ms) => self.with_queue(*name, |history, at| {
                let (queue, receipt) = (history.id(at), history.receipt(*pick));
                let reply = history.run(Command::settle_each(
                    queue,
                    [receipt],
                    SettleAction::Extend(*lease_ms),
                ));
                (reply, history.model.extend(at, receipt, *lease_ms, now))
            }),
            Step::Release(name, pick, delay_ms, failed) => self.with_queue(*name, |history, at| {
                let (queue, receipt) = (history.id(at), history.receipt(*pick));
                let (receipts, delay_ms, failed) = (vec![receipt], *delay_ms, *failed);
                let reply = history.run(Command::settle_each(
                    queue,
                    receipts,
                    SettleAction::Nack { delay_ms, failed },
                ));
                (reply, history.model.release(at, receipt, (delay_ms, failed), now))
            }),
            Step::ReturnUndelivered(name, pick) => self.with_queue(*name, |history, at| {
                let (queue, receipt) = (history.id(at), history.receipt(*pick));
                let reply =
                    history.run(Command::settle_each(queue, [receipt], SettleAction::Return));
                (reply, history.model.return_undelivered(at, receipt, now))
            }),
            Step::Purge(name) => self.with_queue(*name, |history, at| {
                let reply = history.run(Command::Purge { queue: history.id(at) });
                (reply, history.model.purge(at))
            }),
            Step::Tick => self.tick(),
            Step::PrepareTick(ms) => {
                let due = self.test.machine().due(&self.test.store, now.plus(*ms));
                self.prepared_tick = due.expect("rows in memory can be read");
            }
            Step::ApplyTick => drop(self.prepared_tick.take().map(|tick| self.apply_tick(&tick))),
            Step::Advance(ms) => self.test.advance_ms(*ms),
            _ => self.apply_other_step(step),
        }
        self.check();
    }

    /// Idempotency keys, settlements, transactions, rewinds and redrives.
    fn apply_other_step(&mut self, step: &Step) {
        let now = self.test.now;
        match step {
            Step::Configure(name, group_batches, dedup_per_group, delay_s) => {
                let changes = AttributeChanges {
                    group_batches: Some(*group_batches),
                    dedup_per_group: Some(*dedup_per_group),
                    delay_s: Some(*delay_s),
                    ..AttributeChanges::default()
                };
                self.set(*name, changes);
            }
            Step::SendWithKey(name, key, messages) => self.with_queue(*name, |history, at| {
                let expected = history.model.send_with_key(at, key, messages, now);
                let (queue, key, messages) =
                    (history.id(at), IdempotencyKey::of(key), messages.clone());
                (history.run(Command::SendWithKey { queue, key, messages }), expected)
            }),
            Step::Settle(picks) => self.settle(picks),
            Step::Confirm(name, picks, is_commit) => self.with_queue(*name, |history, at| {
                let picked = |pick: &usize| {
                    history.half_messages.iter().rev().nth(*pick).copied().unwrap_or_default()
                };
                let (ids, is_commit): (Vec<_>, _) =
                    (picks.iter().map(picked).collect(), *is_commit);
                let reply = history.run(Command::Confirm {
                    queue: history.id(at),
                    ids: ids.clone(),
                    is_commit,
                });
                (reply, history.model.confirm(at, &ids, is_commit, now))
            }),
            Step::TakeChecks(name, count) => self.with_queue(*name, |history, at| {
                let reply = history
                    .run(Command::TakeTransactionChecks { queue: history.id(at), count: *count });
                (reply, history.model.take_checks(at, *count as usize, now))
            }),
            Step::Rewind(name, ago) => {
                self.prepare_rewind(*name, now.minus(*ago));
                self.apply_prepared_rewind();
            }
            Step::PrepareRewind(name, ago) => self.prepare_rewind(*name, now.minus(*ago)),
            Step::ApplyRewind => self.apply_prepared_rewind(),
            Step::Redrive { to_orders, is_dry_run, rate } => {
                let to = to_orders.then(|| address("orders"));
                let (filter, max_messages) = (RedriveFilter::default(), None);
                let options = RedriveOptions {
                    to,
                    filter,
                    max_messages,
                    rate: *rate,
                    is_dry_run: *is_dry_run,
                    ..RedriveOptions::default()
                };
                self.command_redrive(|queue| TopicCommand::Redrive { queue, options });
            }
            Step::StopRedrive => {
                self.command_redrive(|queue| TopicCommand::StopRedrive {
                    queue,
                    id: String::new(),
                });
            }
            other => panic!("{other:?} is not handled"),
        }
    }

    fn settle(&mut self, picks: &[(usize, SettleAction)]) {
        let mut settlements = Vec::new();
        for &(pick, action) in picks {
            if let Some(&(receipt, message)) = self.receipts.iter().rev().nth(pick) {
                settlements.push(Settlement { receipt, message: Some(message), action });
            }
        }

        let Some(issuer) = settlements.first().map(|first| first.receipt.0 >> 44) else { return };
        settlements.retain(|settlement| settlement.receipt.0 >> 44 == issuer);
        let is_issuer = |queue: &Queue| u64::from(queue.id.0) == issuer && !queue.is_deleted;
        let Some(at) = self.model.queues.iter().position(is_issuer) else { return };

        let reply =
            self.run(Command::Settle { queue: self.id(at), settlements: settlements.clone() });
        let results = settlements.iter().map(|it| self.model.settle(at, *it, self.test.now).err());
        assert_eq!(reply, Reply::Settled { results: results.collect() }, "{settlements:?}");
    }

    /// Publishes one message for each index into `TAGS`. The model adds a copy to the queue of each
    /// matching subscription.
    fn publish(&mut self, picks: &[usize]) {
        let messages = picks.iter().map(|pick| publication("x", TAGS[*pick])).collect();
        let reply = self.run(Command::Topic(publish_command(self.topic, messages)));
        let Reply::Published { ids, .. } = reply else { panic!("unexpected reply {reply:?}") };
        self.model.queues[0].totals.sent += picks.len() as u64;
        for pick in picks {
            for name in &NAMES[ORDINARY_QUEUES..] {
                if *name != "news/red" || TAGS[*pick].contains(&"red") {
                    let at = self.model.named(name).expect("no step deletes a subscription");
                    self.model.add_copy(at, self.test.now);
                }
            }
        }
        assert_eq!(ids.len(), picks.len());
    }

    /// Starts or stops a redrive of the dead letters. Refusals are tested elsewhere.
    fn command_redrive(&mut self, command: impl FnOnce(QueueId) -> TopicCommand) {
        if let Some(at) = self.model.named(NAMES[DEAD_LETTERS]) {
            self.run(Command::Topic(command(self.id(at))));
        }
    }

    /// Calls `act` for the queue `NAMES[name]` if it exists, and compares the two replies that it
    /// returns: that of the state machine and that of the model.
    fn with_queue(&mut self, name: usize, act: impl FnOnce(&mut Self, usize) -> (Reply, Reply)) {
        if let Some(at) = self.model.named(NAMES[name]) {
            let (reply, expected) = act(self, at);
            assert_eq!(reply, expected);
        }
    }

    fn create(&mut self, name: usize) {
        if self.model.named(NAMES[name]).is_some() {
            return;
        }
        let has_dead_letter_queue = self.model.named("letters").is_some();
        let transaction = Some(TransactionPolicy { first_check_s: 2, max_checks: 2 });
        let attributes = match name {
            0 if has_dead_letter_queue => {
                with_dead_letter_queue("letters", DeadLetterCount::Failed, 2)
            }
            2 if has_dead_letter_queue => {
                with_dead_letter_queue("letters", DeadLetterCount::Received, 2)
            }
            3 if has_dead_letter_queue => {
                with_dead_letter_queue("letters", DeadLetterCount::Age, 300)
            }
            1 => Attributes { max_messages: 4, ..Attributes::default() },
            4 => Attributes { transaction, ..Attributes::default() },
            _ => Attributes::default(),
        };
        let retention_s = if name == 3 { 400 } else { 60 };
        let rewind_s = if [0, 2, 4].contains(&name) { 40 } else { 0 };
        let attributes = Attributes {
            retention_s,
            // `departures` has the random histories of the other rule.
            drop_expired: true,
            rewind_s,
            trace: true,
            dedup_window_s: 10,
            group_batches: name.is_multiple_of(2),
            ..attributes
        };
        let id = self.test.create(NAMES[name], attributes.clone());
        let command = Command::CreateQueue {
            name: NAMES[name].to_owned(),
            attributes: attributes.clone(),
            token: 0,
        };
        self.commands.push((self.test.now, command));
        assert_eq!(self.model.create(NAMES[name], attributes), id);
    }

    fn set(&mut self, name: usize, changes: AttributeChanges) {
        self.with_queue(name, |history, at| {
            let changed = history.model.queues[at].attributes.changed(changes.clone());
            let reply =
                history.run(Command::SetQueueAttributes { name: NAMES[name].to_owned(), changes });
            if let Err(refusal) = changed.check() {
                return (reply, Reply::Refused(refusal));
            }
            let queue = &mut history.model.queues[at];
            queue.attributes = changed;
            if queue.attributes.rewind_s == 0 {
                queue.forget_all();
            }
            (reply, Reply::Done)
        });
    }

    fn prepare_rewind(&mut self, name: usize, to: TimestampMs) {
        let Some(at) = self.model.named(NAMES[name]) else { return };
        let queue = self.id(at);
        let positions = self.test.machine().rewind_positions(&self.test.store, queue, to, None);
        let positions = positions.expect("rows in memory can be read").positions;
        self.rewind = Some((NAMES[name].to_owned(), Command::Rewind { queue, to, positions }));
    }

    /// Rewinds, and looks the positions up again if they have changed.
    fn apply_prepared_rewind(&mut self) {
        let Some((name, command)) = self.rewind.take() else { return };
        let Command::Rewind { queue, to, ref positions } = command else { return };
        let Some(at) = self.model.named(&name).filter(|at| self.id(*at) == queue) else { return };
        // Lanes without retained messages at the time of the lookup are not rewound.
        let lanes_of = |positions: &[u64]| {
            positions.iter().map(|seq| seq >> LANE_NUMBER_BITS).collect::<BTreeSet<u64>>()
        };
        let (mut reply, lanes) = (self.run(command.clone()), lanes_of(positions));
        if reply == Reply::Refused(Refusal::RewindPositionChanged) {
            let positions = self.test.machine().rewind_positions(&self.test.store, queue, to, None);
            let positions = positions.expect("rows in memory can be read").positions;
            reply = self.run(Command::Rewind { queue, to, positions });
            assert_eq!(
                reply,
                self.model.rewind(at, to, &self.model.retained_lanes(at)),
                "all lanes are found"
            );
            return;
        }
        assert_eq!(reply, self.model.rewind(at, to, &lanes));
    }

    fn receive(
        &mut self,
        at: usize,
        count: u32,
        lease_ms: u64,
        now: TimestampMs,
    ) -> (Reply, Reply) {
        let queue = self.id(at);
        let (ready, parked) = (self.test.machine().ready(queue), self.test.counts(queue).2);
        let reply = self.run(Command::Receive { queue, count, lease_ms: Some(lease_ms) });
        // Dead letters count as ready. Only the model knows what a receive gets besides them.
        let passed_over = if self.model.queues[at].counts_receives() {
            self.test.counts(queue).2 - parked
        } else {
            0
        };
        if reply == Reply::Empty {
            assert!(ready == Some(0) || passed_over > 0, "ready messages are received");
        }
        if let Reply::Received { deliveries, .. } = &reply {
            let taken = u64::try_from(deliveries.len()).expect("a small number");
            let expected = ready.map(|ready| ready.min(count.into()));
            assert!(Some(taken) == expected || passed_over > 0, "all ready messages are received");
            for delivery in deliveries {
                let of_queue = |receipt: &&DeliveryNumber| receipt.0 >> 44 == u64::from(queue.0);
                let last = self
                    .receipts
                    .iter()
                    .map(|(receipt, _)| receipt)
                    .rfind(of_queue)
                    .copied()
                    .unwrap_or_default();
                assert!(delivery.receipt > last, "delivery numbers only grow");
                assert!(
                    !self.model.acked.contains(&delivery.id),
                    "an acked message is never received again"
                );
                self.receipts.push((delivery.receipt, delivery.id));
            }
        }
        (reply, self.model.receive(at, count as usize, lease_ms, now))
    }

    /// Applies a tick item by item, so that the model can follow a redrive. Returns
    /// how many items did something.
    fn apply_tick(&mut self, command: &Command) -> u32 {
        let Command::Tick { items } = command else { panic!("a tick is proposed: {command:?}") };
        let mut total_applied = 0;
        for item in items {
            let before = self.redrive_status();
            let reply = self.run(Command::Tick { items: vec![item.clone()] });
            let Reply::Ticked { applied, .. } = reply else {
                panic!("a tick is not refused: {reply:?}")
            };
            total_applied += applied;
            if let DueWork::Redrive { batch, .. } = item {
                let positions: Vec<u64> =
                    batch.candidates.iter().map(|candidate| candidate.seq).collect();
                self.apply_redrive(before, &positions);
            } else {
                self.model.apply_due_work(item, self.test.now);
            }
        }
        total_applied
    }

    fn redrive_status(&self) -> Option<RedriveJob> {
        let at = self.model.named(NAMES[DEAD_LETTERS])?;
        self.test.machine().redrives_of(self.id(at)).next().cloned()
    }

    /// The model moves as many messages as the state machine did. If the target queue blocked the
    /// redrive in the state machine, it must block it in the model, too.
    fn apply_redrive(&mut self, before: Option<RedriveJob>, positions: &[u64]) {
        let (Some(before), Some(job)) = (before, self.redrive_status()) else { return };
        if before == job {
            return;
        }
        let moved_count = job.moved - before.moved;
        let to = job.options.to.as_ref().map(|address| address.queue.as_str());
        if job.options.is_dry_run {
            return assert_eq!(moved_count, 0, "a dry run moves nothing");
        }
        let dead_letter_queue = self.model.named(NAMES[DEAD_LETTERS]).expect("the queue exists");
        let selection = (self.test.now, job.started, positions);
        assert_eq!(
            self.model.redrive(dead_letter_queue, selection, to, moved_count),
            (moved_count, false),
            "the model moves as many"
        );
        let expected_rest = if job.blocked.is_some() { (0, true) } else { (0, false) };
        assert_eq!(
            self.model.redrive(dead_letter_queue, selection, to, 1),
            expected_rest,
            "the model is blocked if the redrive is"
        );
    }

    /// Applies ticks until nothing is due. Then nothing may be overdue in the model.
    fn tick(&mut self) {
        let now = self.test.now;
        loop {
            let due =
                self.test.machine().due(&self.test.store, now).expect("rows in memory can be read");
            let Some(command) = due else { break };
            let next = self.test.machine().next_due().expect("something is due");
            assert!(next <= now, "the next due time is never late");
            // Single items may do nothing, but not all. For example, an item that records the
            // oldest message of a lane is obsolete if an earlier item has made an older message
            // visible.
            assert!(self.apply_tick(&command) > 0, "a tick does something");
            self.check();
        }
        let overdue: Vec<(QueueId, Message)> = self.model.overdue(now);
        assert!(overdue.is_empty(), "{overdue:?} should have moved");
        let stored_bodies: Vec<u64> = self.test.store.bodies().map(|(body, _)| body.0).collect();
        let mut model_ids: Vec<u64> = self
            .model
            .queues
            .iter()
            .flat_map(|queue| &queue.messages)
            .map(|message| message.id.0)
            .collect();
        model_ids.sort_unstable();
        assert_eq!(stored_bodies, model_ids, "a body exists as long as its message");
        self.check_reads();
    }

    /// Compares the reads of single messages.
    fn check_reads(&self) {
        let (machine, store) = (self.test.machine(), &self.test.store);
        let is_live = |id: QueueId| machine.status(id).is_some();
        for queue in self.model.queues.iter().filter(|queue| !queue.is_deleted) {
            for message in &queue.messages {
                let found =
                    machine.find_message(store, message.id).expect("rows can be read").found;
                let found = found.map(|located| {
                    (
                        located.queue,
                        located.state,
                        located.message.position.unwrap_or(0),
                        located.message.attempts,
                    )
                });
                let state = match message.state {
                    State::Visible => PeekState::Visible,
                    State::Leased { .. } => PeekState::Leased,
                    State::Parked { .. } | State::DeadLetter | State::Delayed { .. } => {
                        PeekState::Delayed
                    }
                    State::Half { .. } => PeekState::Half,
                    State::Retained => PeekState::Rewindable,
                };
                assert_eq!(
                    found,
                    Some((queue.id, state, message.seq, message.attempts)),
                    "{message:?}"
                );
            }
            let is_unconsumed = |message: &&Message| {
                matches!(
                    message.state,
                    State::Visible
                        | State::Leased { .. }
                        | State::Parked { .. }
                        | State::DeadLetter
                )
            };
            let times =
                queue.messages.iter().filter(is_unconsumed).filter(|message| !message.is_expired);
            let oldest = machine.oldest_unconsumed(store, queue.id).expect("rows can be read");
            assert_eq!(oldest, times.map(|message| message.enqueued).min());
        }
        for (id, events) in &self.model.events {
            let traced = machine.message_trace(store, *id).expect("rows can be read");
            let traced: Vec<_> =
                traced.events.iter().map(|event| (event.queue, event.kind)).collect();
            let expected: Vec<_> =
                events.iter().copied().filter(|(queue, _)| is_live(*queue)).collect();
            check_events(*id, &traced, &expected);
        }
    }

    fn check(&self) {
        for queue in &self.model.queues {
            let status = self.test.machine().status(queue.id);
            assert_eq!(status.is_some(), !queue.is_deleted, "{queue:?}");
            if let Some(status) = status {
                assert_eq!(
                    tercet_queue_core::MessageCounts { stale: 0, ..status.counts },
                    queue.counts(),
                    "{queue:?}"
                );
                assert_eq!(status.totals, queue.totals, "{queue:?}");
                check_leases(queue);
            }
        }
    }
}

/// Compares the events of a message with the model, first queue by queue, then their order across
/// queues. The second comparison omits `Duplicate` events: they are recorded in the queue that got
/// the repeated send, which the message may have left already.
fn check_events(id: MessageId, traced: &[(QueueId, EventKind)], expected: &[(QueueId, EventKind)]) {
    let kinds_in = |events: &[(QueueId, EventKind)], queue| -> Vec<EventKind> {
        events
            .iter()
            .filter(|(event_queue, _)| *event_queue == queue)
            .map(|(_, kind)| *kind)
            .collect()
    };
    for (queue, _) in traced.iter().chain(expected) {
        assert_eq!(kinds_in(traced, *queue), kinds_in(expected, *queue), "{id:?} in {queue:?}");
    }
    let without_duplicates = |events: &[(QueueId, EventKind)]| -> Vec<(QueueId, EventKind)> {
        events.iter().copied().filter(|(_, kind)| *kind != EventKind::Duplicate).collect()
    };
    assert_eq!(without_duplicates(traced), without_duplicates(expected), "{id:?}");
}

fn check_leases(queue: &Queue) {
    let mut leased: Vec<u64> = Vec::new();
    for message in
        queue.messages.iter().filter(|message| matches!(message.state, State::Leased { .. }))
    {
        assert!(!leased.contains(&message.seq), "no message is leased twice");
        leased.push(message.seq);
    }
}

/// The rows after the commands are applied in batches of `batch` entries.
pub(crate) fn replay_in_batches(commands: &[(TimestampMs, Command)], batch: usize) -> MemoryStore {
    let mut store = MemoryStore::with_feature_level(FeatureLevel::LATEST);
    let mut host = store.host::<QueueMachine>(SHARD).expect("empty store");
    let mut index = 0;
    for commands in commands.chunks(batch) {
        let mut entries = Vec::new();
        for (now, command) in commands {
            index += 1;
            let command = tercet_machine::Command::Machine(command.to_bytes());
            let mut entry = EntryWriter::default();
            entry.push(RequestId::NONE, &command);
            // The entry had this seed in `MemoryStore::run`. A queue takes its hash key from it.
            let seed = u64::wrapping_mul(index, 0x5851_f42d_4c95_7f2d);
            entries.push((LogIndex(index), entry.finish(*now, seed)));
        }
        let outcome = host.apply(&entries, &store).expect("rows in memory can be read");
        assert_eq!(outcome.halted, None, "every command decodes");
        store.commit(&outcome.rows);
    }
    store
}

/// The tick is applied twice, and the dead-letter queue has room only the second time.
#[test]
fn an_outdated_end_of_a_lease_retries_a_blocked_dead_letter() {
    let olds = NAMES.iter().position(|name| *name == "olds").expect("the queue exists");
    let mut history = History::new();
    for step in [
        Step::Send(olds, vec![message("x", 0)]),
        Step::Receive(olds, 1, 5_000),
        Step::Advance(301_000),
        Step::Send(DEAD_LETTERS, vec![message("x", 0); 4]),
        Step::PrepareTick(0),
        Step::Tick,
        Step::Purge(DEAD_LETTERS),
        Step::Advance(30_000),
        Step::ApplyTick,
    ] {
        history.step(&step);
    }

    let at = history.model.named("olds").expect("the queue exists");
    assert_eq!(history.test.status(history.id(at)).totals.dead_lettered, 1);
}

const CASES: u32 = if cfg!(feature = "slow") { 80 } else { 4 };

proptest! {
    #![proptest_config(ProptestConfig { cases: CASES, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn batches_agree_with_a_model_that_treats_each_message_alone(
        steps in proptest::sample::select(vec![0, 2, 3]).prop_flat_map(batch_steps),
        starts_near_page_end in proptest::bool::weighted(0.2),
    ) {
        History::of(&steps, starts_near_page_end).check_replay();
    }

    #[test]
    fn random_histories_agree_with_the_reference_model(steps in steps(), starts_near_page_end in any::<bool>()) {
        let mut history = History::of(&steps, starts_near_page_end);

        // Every redrive ends.
        let is_running = |job: &RedriveJob| job.state == RedriveState::Running && job.blocked.is_none();
        for _ in 0..25 {
            if history.redrive_status().as_ref().is_some_and(is_running) {
                history.step(&Step::Advance(5_000));
                history.step(&Step::Tick);
            }
        }
        assert!(!history.redrive_status().as_ref().is_some_and(is_running), "a redrive ends or is blocked");

        history.check_replay();
    }
}
