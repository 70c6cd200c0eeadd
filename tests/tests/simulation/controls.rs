//! Queues with limits, pauses and backoff, and a schedule. Workers ask for more than the limits
//! allow. Two schedulers propose each due time, from stale reads, as an old and a new leader may.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::Rng as _;
use tercet_machine::TimestampMs;
use tercet_queue_core::limits::MAX_BATCH;
use tercet_queue_core::{
    AttributeChanges, Attributes, Backoff, Command, DeliveryNumber, LeasedMessage, MessageId,
    NewMessage, QueueId, Rate, Refusal, Reply, Schedule, ScheduleRun, SettleAction,
};
use tokio::task::JoinSet;

use crate::client::SessionClient;
use crate::harness::NODES;
use crate::history::IndexRange;
use crate::invariants::summarize;
use crate::queue_machine::has_ready;
use crate::run::{QueueRun, READ_TIMEOUT};
use crate::topic::{manage, numbers_in};

/// The queue with limits of its own, and with pauses.
const LIMITED: &str = "limited";
/// The limits of that queue, and of each tenant of the other one.
const MAX_IN_FLIGHT: u32 = 2;
const RATE: Rate = Rate { count: 5, period_s: 1 };
const BACKOFF: Backoff = Backoff { min_ms: 400, max_ms: 2_000 };
const LEASE_MS: u64 = 300;
/// The time between the due times of the schedule.
pub(crate) const SCHEDULE_PERIOD_MS: u64 = 400;

/// What has limits: a tenant of the fair queue, or the queue [`LIMITED`] as a whole.
type Subject = Option<&'static str>;

struct Delivery {
    message: LeasedMessage,
    at: IndexRange,
    time: TimestampMs,
    /// The receipts that workers held when the reply came, and had not begun to ack.
    held: BTreeSet<DeliveryNumber>,
}

#[derive(Default)]
struct ControlHistory {
    subjects: BTreeMap<MessageId, Subject>,
    delivered: BTreeMap<Subject, BTreeMap<DeliveryNumber, Delivery>>,
    held: BTreeSet<DeliveryNumber>,
    /// The commands that began and ended each pause.
    pauses: Vec<(IndexRange, IndexRange)>,
}

/// The queues of this workload, and its history.
#[derive(Default)]
pub(crate) struct Controls {
    limited: QueueId,
    fair: QueueId,
    scheduled: QueueId,
    first_due: TimestampMs,
    history: Mutex<ControlHistory>,
}

async fn create(
    run: &QueueRun,
    client: &mut SessionClient,
    name: &str,
    attributes: Attributes,
) -> QueueId {
    let create = Command::CreateQueue { name: name.to_owned(), attributes, token: 0 };
    match manage(run, client, create).await {
        Some(Reply::Created { queue }) => queue,
        _ => QueueId::default(),
    }
}

async fn wait(client: &mut SessionClient, ms: std::ops::Range<u64>) {
    tokio::time::sleep(Duration::from_millis(client.rng.random_range(ms))).await;
}

impl Controls {
    pub(crate) async fn create(run: &QueueRun, client: &mut SessionClient) -> Arc<Self> {
        let plain = || Attributes { backoff: BACKOFF, ..Attributes::default() };
        let limited = Attributes { max_in_flight: MAX_IN_FLIGHT, max_rate: RATE, ..plain() };
        let fair =
            Attributes { tenant_max_in_flight: MAX_IN_FLIGHT, tenant_max_rate: RATE, ..plain() };
        let created = Self {
            limited: create(run, client, LIMITED, limited).await,
            fair: create(run, client, "fair", fair).await,
            scheduled: create(run, client, "scheduled", plain()).await,
            first_due: TimestampMs(run.harness.cluster.true_time_ms()),
            history: Mutex::default(),
        };
        for subject in [None, Some("a"), Some("b")] {
            created.send(run, client, subject, MAX_BATCH / 2).await;
        }
        let schedule = Schedule {
            name: "tick".to_owned(),
            cron: String::new(),
            time_zone: String::new(),
            body: "x".into(),
            attribute_bytes: 0,
            group: String::new(),
            next: Some(created.first_due),
            last: None,
            revision: 0,
        };
        manage(run, client, Command::PutSchedule { queue: created.scheduled, schedule }).await;
        Arc::new(created)
    }

    const fn queue_of(&self, subject: Subject) -> QueueId {
        if subject.is_some() { self.fair } else { self.limited }
    }

    async fn send(&self, run: &QueueRun, client: &mut SessionClient, to: Subject, count: usize) {
        let tenant = to.unwrap_or_default().to_owned();
        let messages = vec![NewMessage { body: "x".into(), tenant, ..Default::default() }; count];
        let send = Command::Send { queue: self.queue_of(to), messages };
        if let Some(Reply::Sent { ids, .. }) = manage(run, client, send).await {
            self.history.lock().subjects.extend(ids.into_iter().map(|id| (id, to)));
        }
    }

    /// Starts the clients. They end when the faults are healed.
    pub(crate) fn start(self: &Arc<Self>, run: &Arc<QueueRun>, seed: u64) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for (number, queue) in (1..).zip([self.limited, self.limited, self.fair, self.fair]) {
            let client = SessionClient::unreliable(seed ^ (number << 48));
            tasks.spawn(Arc::clone(self).work(Arc::clone(run), client, queue));
        }
        for number in 1..=2 {
            let client = SessionClient::unreliable(seed ^ (number << 52));
            tasks.spawn(Arc::clone(self).run_schedule(Arc::clone(run), client));
        }
        tasks.spawn(Arc::clone(self).pause(Arc::clone(run), SessionClient::persistent(!seed)));
        tasks
    }

    async fn receive(
        &self,
        run: &QueueRun,
        client: &mut SessionClient,
        queue: QueueId,
    ) -> Vec<DeliveryNumber> {
        let receive = Command::Receive { queue, count: 6, lease_ms: Some(LEASE_MS) };
        let Some(response) = client.call(run, &receive).await else { return Vec::new() };
        let Reply::Received { deliveries, .. } = response.reply else { return Vec::new() };
        let mut history = self.history.lock();
        history.held.extend(deliveries.iter().map(|message| message.receipt));
        for message in deliveries.iter().copied() {
            let Some(subject) = history.subjects.get(&message.id).copied() else { continue };
            let (time, held) = (message.deadline.minus(LEASE_MS), history.held.clone());
            let delivery = Delivery { message, at: response.at, time, held };
            history.delivered.entry(subject).or_default().insert(message.receipt, delivery);
        }
        deliveries.iter().map(|message| message.receipt).collect()
    }

    /// Acks most messages, and lets the leases of the others expire.
    async fn work(self: Arc<Self>, run: Arc<QueueRun>, mut client: SessionClient, queue: QueueId) {
        while !run.is_healed() {
            // Empty receives would fill the log. A few show that `apply` enforces the limits.
            if !has_ready(&run.harness, queue) && client.rng.random_bool(0.9) {
                wait(&mut client, 50..250).await;
                continue;
            }
            let mut receipts = self.receive(&run, &mut client, queue).await;
            receipts.retain(|_| client.rng.random_bool(0.75));
            wait(&mut client, 50..250).await;
            self.history.lock().held.retain(|receipt| !receipts.contains(receipt));
            if !receipts.is_empty() {
                client.call(&run, &Command::settle_each(queue, receipts, SettleAction::Ack)).await;
            }
        }
    }

    async fn pause(self: Arc<Self>, run: Arc<QueueRun>, mut client: SessionClient) {
        let set = |is_paused| Command::SetQueueAttributes {
            name: LIMITED.to_owned(),
            changes: AttributeChanges { is_paused: Some(is_paused), ..Default::default() },
        };
        while !run.is_healed() {
            wait(&mut client, 500..2_000).await;
            let Some(paused) = client.call(&run, &set(true)).await else { return };
            wait(&mut client, 200..1_000).await;
            let Some(resumed) = client.call(&run, &set(false)).await else { return };
            self.history.lock().pauses.push((paused.at, resumed.at));
        }
    }

    /// Proposes the due times that any replica knows of. The body of each message is its due time.
    async fn run_schedule(self: Arc<Self>, run: Arc<QueueRun>, mut client: SessionClient) {
        while !run.is_healed() {
            wait(&mut client, 10..200).await;
            let replica = run.harness.cluster.shard(client.rng.random_range(NODES));
            let due = replica.and_then(|replica| {
                let read = replica.read_stale(|view| {
                    let (.., schedule) = view.machine.queues().due_schedules(view.now).next()?;
                    Some((schedule.name.clone(), schedule.revision, schedule.next?))
                });
                read.ok()?
            });
            let Some((name, revision, due)) = due else { continue };
            let body = format!(r#"{{"number":{}}}"#, due.0).into();
            let message = NewMessage { body, ..NewMessage::default() };
            let next = Some(due.plus(SCHEDULE_PERIOD_MS));
            let due = ScheduleRun { name, revision, next, message };
            let command = Command::RunSchedule { queue: self.scheduled, run: due };
            match client.call(&run, &command).await.map(|response| response.reply) {
                None | Some(Reply::Sent { .. } | Reply::Refused(Refusal::ScheduleNotDue)) => {}
                Some(other) => run.report(format!("unexpected reply to a schedule: {other:?}")),
            }
        }
    }

    /// Checks that the limits let go after the faults, and reports the violations.
    pub(crate) async fn check(&self, run: &QueueRun, client: &mut SessionClient) {
        for subject in [None, Some("a")] {
            self.send(run, client, subject, 1).await;
            while self.receive(run, client, self.queue_of(subject)).await.is_empty() {
                if run.is_past_deadline() {
                    return run.report(format!("progress: {subject:?} stays at its limit"));
                }
                wait(client, 100..200).await;
            }
        }
        let schedule = loop {
            match self.schedule_violations(run).await {
                Some(violations) => break violations,
                None if run.is_past_deadline() => break vec!["progress: no schedule".to_owned()],
                None => wait(client, 50..100).await,
            }
        };
        let history = self.history.lock();
        let mut violations = summarize(schedule);
        for (subject, deliveries) in &history.delivered {
            let deliveries: Vec<&Delivery> = deliveries.values().collect();
            let label = if subject.is_some() { "tenant " } else { "" };
            let pauses = if subject.is_some() { &[] } else { history.pauses.as_slice() };
            violations.extend(summarize(above_max_in_flight(label, &deliveries)));
            violations.extend(summarize(above_rate(label, &deliveries)));
            violations.extend(summarize(in_pauses(pauses, &deliveries)));
            violations.extend(summarize(in_backoff(&deliveries)));
        }
        violations.into_iter().for_each(|violation| run.report(violation));
    }

    /// Each due time before the next one has exactly one message. Returns `None` if the read fails.
    async fn schedule_violations(&self, run: &QueueRun) -> Option<Vec<String>> {
        let cluster = &run.harness.cluster;
        let read = cluster.read(cluster.leader()?, |view| {
            let machine = view.machine.queues();
            let next = machine.schedules(self.scheduled).next()?.next?;
            Some((next, numbers_in(machine, view.rows, self.scheduled)?))
        });
        let (next, sent) = tokio::time::timeout(READ_TIMEOUT, read).await.ok()?.ok()??;
        let due_times = (0..).map(|number| self.first_due.plus(number * SCHEDULE_PERIOD_MS));
        let violation = |due: TimestampMs| match sent.iter().filter(|it| **it == due.0).count() {
            0 => Some(format!("schedule loss: nothing was sent for {}", due.0)),
            1 => None,
            count => Some(format!("schedule duplicate: {count} messages for {}", due.0)),
        };
        Some(due_times.take_while(|due| *due < next).filter_map(violation).collect())
    }
}

/// The deliveries here and below are those of one subject, in the order of their receipts.
fn above_max_in_flight(label: &str, deliveries: &[&Delivery]) -> Vec<String> {
    let violation = |(index, last): (usize, &&Delivery)| {
        let is_in_flight = |earlier: &&&Delivery| {
            last.time < earlier.message.deadline && last.held.contains(&earlier.message.receipt)
        };
        let count = deliveries[..=index].iter().filter(is_in_flight).count();
        (count > MAX_IN_FLIGHT as usize)
            .then(|| format!("{label}max in flight: {count} messages at {}", last.at.to))
    };
    deliveries.iter().enumerate().filter_map(violation).collect()
}

fn above_rate(label: &str, deliveries: &[&Delivery]) -> Vec<String> {
    let count = RATE.count as usize;
    let violation = |window: &[&Delivery]| {
        let (ms, at) = (window[count].time.since(window[0].time), window[count].at.to);
        (ms < u64::from(RATE.period_s) * 1_000)
            .then(|| format!("{label}rate: {} deliveries in {ms} ms at {at}", window.len()))
    };
    deliveries.windows(count + 1).filter_map(violation).collect()
}

fn in_pauses(pauses: &[(IndexRange, IndexRange)], deliveries: &[&Delivery]) -> Vec<String> {
    let is_paused =
        |at: &IndexRange| pauses.iter().any(|(from, to)| from.is_before(*at) && at.is_before(*to));
    let paused = deliveries.iter().map(|delivery| delivery.at).filter(is_paused);
    paused.map(|at| format!("pause: a delivery at {}", at.to)).collect()
}

/// Workers release nothing, so a message that is delivered again has outlived its lease.
fn in_backoff(deliveries: &[&Delivery]) -> Vec<String> {
    let mut ends: BTreeMap<MessageId, TimestampMs> = BTreeMap::new();
    let violation = |delivery: &&Delivery| {
        let LeasedMessage { id, deadline, attempts, .. } = delivery.message;
        let doubled = u64::from(BACKOFF.min_ms) << attempts.failed.min(16);
        let wait_ms = doubled.min(u64::from(BACKOFF.max_ms) * 4 / 5);
        let end = ends.insert(id, deadline.plus(wait_ms)).filter(|end| delivery.time < *end)?;
        Some(format!("backoff: message {:x} is {} ms early", id.0, end.since(delivery.time)))
    };
    deliveries.iter().filter_map(violation).collect()
}
