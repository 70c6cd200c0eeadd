//! The real state machine of the queue, wrapped so that a test can plant one bug in it. The tests
//! in `planted_bugs` use this to show that the simulation detects such bugs.

use std::cell::Cell;

use bytes::Bytes;
use tercet_machine::{
    Context, Key, LoadError, Machine, RowSource, Rows, ShardId, StoreFailure, TimestampMs,
};
use tercet_queue_core::{
    Command, DeliveryNumber, MessageId, QueueId, QueueMachine, Reply, SettleAction, TopicCommand,
};

use crate::controls::SCHEDULE_PERIOD_MS;
use crate::harness::ClusterHarness;

/// A bug that an invariant must detect, or that the cluster must survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueBug {
    /// The unchanged state machine.
    None,
    /// Acknowledges some sends without applying them.
    LosesSends,
    /// Confirms some acks without applying them.
    ForgetsAcks,
    /// Ends leases after 20 ms, but reports the requested deadline.
    ShortensLeases,
    /// Returns some receipts that are smaller than earlier ones.
    ReusesReceipts,
    /// Halves the delays of sends.
    ShortensDelays,
    /// Ignores message groups.
    IgnoresGroups,
    /// Applies some sends twice.
    DuplicatesSends,
    /// Writes a row that differs between replicas.
    Diverges,
    /// Purges the dead-letter queue from time to time.
    DropsDeadLetters,
    /// Ignores the filter policies of subscriptions.
    IgnoresFilters,
    /// Acknowledges some publishes without applying them.
    LosesPublishes,
    /// Takes a repeated publish for a new one.
    ForgetsPublishes,
    /// Reverses the messages of each publish.
    ReversesPublishes,
    /// Allows one more message in flight than the queue does.
    RaisesMaxInFlight,
    /// The same for each tenant.
    RaisesTenantMaxInFlight,
    /// Allows one more delivery in a period than the queue does.
    RaisesRate,
    /// The same for each tenant.
    RaisesTenantRate,
    /// Confirms a pause without applying it.
    IgnoresPauses,
    /// Halves the first wait of a backoff.
    HalvesBackoff,
    /// Sends some messages of schedules although their due time is done.
    RepeatsDueTimes,
    /// Leaves out some due times of schedules.
    SkipsDueTimes,
    /// Panics in the middle of some sends, on every replica.
    Panics,
    /// Panics on at most two replicas; the others apply the send.
    PanicsOnSomeReplicas,
}

/// A planted panic hits every nth log entry.
const PANIC_INTERVAL: u64 = 61;
/// A bug that affects only some commands hits every nth log entry.
const TRIGGER_INTERVAL: u64 = 7;

thread_local! {
    /// A simulation runs on one thread, so this applies to all its replicas.
    static BUG: Cell<QueueBug> = const { Cell::new(QueueBug::None) };
    /// State outside the log, for [`QueueBug::Diverges`].
    static HIDDEN_STATE: Cell<u64> = const { Cell::new(0) };
    /// The log index of the last planted panic, and the number of panics at that index.
    static LAST_PANIC: Cell<(u64, u32)> = const { Cell::new((0, 0)) };
    /// The log index up to which the planted bug no longer panics.
    static FIXED_UPTO: Cell<u64> = const { Cell::new(0) };
}

/// Plants `bug` in all queue state machines on this thread.
pub(crate) fn plant(bug: QueueBug) {
    BUG.set(bug);
    LAST_PANIC.take();
    FIXED_UPTO.take();
}

/// Removes the planted panics up to a log index, as a fixed release would.
pub(crate) fn fix_panics(upto: u64) {
    FIXED_UPTO.set(FIXED_UPTO.get().max(upto));
}

/// The log index of the last planted panic on this thread, or 0.
pub(crate) fn last_panic_index() -> u64 {
    LAST_PANIC.get().0
}

pub(crate) fn can_panic() -> bool {
    is_planted(QueueBug::Panics) || is_planted(QueueBug::PanicsOnSomeReplicas)
}

/// Decides whether applying the entry at `index` panics, and records the panic.
fn should_panic(index: u64) -> bool {
    let (last_index, count) = LAST_PANIC.get();
    let count = if last_index == index { count + 1 } else { 1 };
    let panics = index.is_multiple_of(PANIC_INTERVAL)
        && index > FIXED_UPTO.get()
        && (is_planted(QueueBug::Panics)
            || is_planted(QueueBug::PanicsOnSomeReplicas) && count <= 2);
    if panics {
        LAST_PANIC.set((index, count));
    }
    panics
}

fn is_planted(bug: QueueBug) -> bool {
    BUG.get() == bug
}

/// Whether any running replica has a message ready for delivery. The result may be stale.
pub(crate) fn has_ready(harness: &ClusterHarness<QueueUnderTest>, queue: QueueId) -> bool {
    let cluster = &harness.cluster;
    let mut replicas = cluster.running().into_iter().filter_map(|node| cluster.shard(node));
    replicas.any(|replica| {
        replica.read_stale(|view| view.machine.queues().has_ready(queue)).unwrap_or(false)
    })
}

/// The queue state machine with the bug that is planted on this thread.
pub(crate) struct QueueUnderTest(QueueMachine);

impl QueueUnderTest {
    pub(crate) const fn queues(&self) -> &QueueMachine {
        &self.0
    }

    /// If the planted bug drops this command, returns the reply that pretends success.
    fn fake_reply(&self, context: &Context, command: &Command) -> Option<Reply> {
        let is_triggered = context.index.0.is_multiple_of(TRIGGER_INTERVAL);
        match command {
            Command::Send { messages, .. } if is_planted(QueueBug::LosesSends) && is_triggered => {
                let ids = (0..messages.len() as u64)
                    .map(|at| MessageId(context.index.0 << 20 | at))
                    .collect();
                Some(Reply::Sent {
                    ids,
                    first_seq: 1,
                    duplicates: Vec::new(),
                    sequences: Vec::new(),
                    sent: vec![context.now],
                })
            }
            Command::Topic(TopicCommand::Publish { messages, .. })
                if is_planted(QueueBug::LosesPublishes) && is_triggered =>
            {
                let ids = vec![MessageId(context.index.0); messages.len()];
                Some(Reply::Published { ids, sequences: Vec::new(), sent: vec![context.now] })
            }
            Command::Settle { settlements, .. }
                if is_planted(QueueBug::ForgetsAcks)
                    && is_triggered
                    && settlements[0].action == SettleAction::Ack =>
            {
                Some(Reply::Settled { results: vec![None; settlements.len()] })
            }
            Command::SetQueueAttributes { .. } if is_planted(QueueBug::IgnoresPauses) => {
                Some(Reply::Done)
            }
            _ => None,
        }
    }

    fn mutate_command(context: &Context, command: Command) -> Command {
        match command {
            Command::Receive { queue, count, .. } if is_planted(QueueBug::ShortensLeases) => {
                Command::Receive { queue, count, lease_ms: Some(20) }
            }
            Command::Send { queue, mut messages } => {
                for message in &mut messages {
                    if is_planted(QueueBug::ShortensDelays) {
                        message.delay_ms = message.delay_ms.map(|delay_ms| delay_ms / 2);
                    }
                    if is_planted(QueueBug::IgnoresGroups) {
                        message.group.clear();
                    }
                }
                Command::Send { queue, messages }
            }
            Command::CreateQueue { name, mut attributes, token } => {
                let raise = |limit: &mut u32| *limit += u32::from(*limit > 0);
                match BUG.get() {
                    QueueBug::RaisesMaxInFlight => raise(&mut attributes.max_in_flight),
                    QueueBug::RaisesTenantMaxInFlight => {
                        raise(&mut attributes.tenant_max_in_flight);
                    }
                    QueueBug::RaisesRate => raise(&mut attributes.max_rate.count),
                    QueueBug::RaisesTenantRate => raise(&mut attributes.tenant_max_rate.count),
                    QueueBug::HalvesBackoff => attributes.backoff.min_ms /= 2,
                    _ => {}
                }
                Command::CreateQueue { name, attributes, token }
            }
            Command::RunSchedule { queue, mut run }
                if is_planted(QueueBug::SkipsDueTimes)
                    && context.index.0.is_multiple_of(TRIGGER_INTERVAL) =>
            {
                run.next = run.next.map(|next| next.plus(SCHEDULE_PERIOD_MS));
                Command::RunSchedule { queue, run }
            }
            Command::Topic(mut command) => {
                match &mut command {
                    TopicCommand::Subscribe { attributes, .. }
                        if is_planted(QueueBug::IgnoresFilters) =>
                    {
                        attributes.filter_policy.clear();
                    }
                    TopicCommand::Publish { messages, .. }
                        if is_planted(QueueBug::ReversesPublishes) =>
                    {
                        messages.reverse();
                    }
                    TopicCommand::Publish { messages, .. }
                        if is_planted(QueueBug::ForgetsPublishes) =>
                    {
                        for message in messages {
                            message.dedup_id = format!("{}/{}", message.dedup_id, context.index.0);
                        }
                    }
                    _ => {}
                }
                Command::Topic(command)
            }
            other => other,
        }
    }
}

impl Machine for QueueUnderTest {
    type Command = Command;
    type Reply = Reply;

    fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        QueueMachine::load(rows).map(Self)
    }

    fn keys(&self, command: &Command, keys: &mut Vec<Key>) {
        self.0.keys(command, keys);
    }

    fn apply(&mut self, context: &Context, command: Command, rows: &mut Rows) -> Reply {
        if let Some(fake_reply) = self.fake_reply(context, &command) {
            return fake_reply;
        }
        let requested_lease_ms =
            if let Command::Receive { lease_ms, .. } = &command { *lease_ms } else { None };
        let extra_command = match &command {
            Command::Send { .. }
                if is_planted(QueueBug::DuplicatesSends)
                    && context.index.0.is_multiple_of(TRIGGER_INTERVAL) =>
            {
                Some(command.clone())
            }
            Command::Send { queue, .. }
                if is_planted(QueueBug::DropsDeadLetters)
                    && context.index.0.is_multiple_of(TRIGGER_INTERVAL) =>
            {
                self.0
                    .queue_id("dead")
                    .filter(|dead| dead != queue)
                    .map(|queue| Command::Purge { queue })
            }
            Command::RunSchedule { queue, run }
                if is_planted(QueueBug::RepeatsDueTimes)
                    && context.index.0.is_multiple_of(TRIGGER_INTERVAL) =>
            {
                Some(Command::Send { queue: *queue, messages: vec![run.message.clone()] })
            }
            _ => None,
        };
        let is_send = matches!(command, Command::Send { .. });
        let mut reply = self.0.apply(context, Self::mutate_command(context, command), rows);
        let panics = is_send && should_panic(context.index.0);
        assert!(!panics, "a planted assertion");
        if let Reply::Received { deliveries, .. } = &mut reply {
            for delivery in deliveries {
                if is_planted(QueueBug::ShortensLeases) {
                    delivery.deadline = context.now.plus(requested_lease_ms.unwrap_or(0));
                }
                if is_planted(QueueBug::ReusesReceipts)
                    && context.index.0.is_multiple_of(TRIGGER_INTERVAL)
                {
                    delivery.receipt = DeliveryNumber(delivery.receipt.0 - 3);
                }
            }
        }
        if let Some(extra_command) = extra_command {
            self.0.apply(context, extra_command, rows);
        }
        if is_planted(QueueBug::Diverges) {
            HIDDEN_STATE.set(HIDDEN_STATE.get() + 1);
            rows.put(
                Bytes::from_static(&[0xee]),
                Bytes::copy_from_slice(&HIDDEN_STATE.get().to_be_bytes()),
            );
        }
        reply
    }

    fn save(&mut self, rows: &mut Rows) {
        self.0.save(rows);
    }

    fn record_keys(&self, record: &Bytes, keys: &mut Vec<Key>) {
        self.0.record_keys(record, keys);
    }

    fn deliver(
        &mut self,
        context: &Context,
        source: ShardId,
        record: &Bytes,
        rows: &mut Rows,
    ) -> Result<(), String> {
        self.0.deliver(context, source, record, rows)
    }

    fn due(&self, rows: &dyn RowSource, now: TimestampMs) -> Result<Option<Command>, StoreFailure> {
        self.0.due(rows, now)
    }
}
