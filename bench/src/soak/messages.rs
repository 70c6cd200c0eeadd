//! The SQS workload of a soak test. Each message is sent, received and deleted with calls of its
//! own, as most programs do it.
//!
//! A body carries all that is needed to check its delivery, so the client remembers little.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use rand::distr::{Alphanumeric, SampleString as _};
use serde_json::{Value, json};
use tercet_cli::cluster_dir::ClusterFile;
use tercet_cli::error::Error;
use tercet_load::deliveries::{DeliveryChecker, DeliverySummary, ObservedDelivery};
use tercet_load::engine::{Caller, Turn};
use tercet_load::recorder::Recorder;
use tercet_load::sqs::{
    IncomingMessage, LOCAL_KEY, OutgoingMessage, SqsCallError, SqsClient, queue_arn,
};
use tokio::task::JoinSet;
use tokio::time::{Interval, MissedTickBehavior, interval, sleep, timeout};

use super::goals::WorkloadTerms;
use super::{Pace, Soak, Workload};
use crate::goal::Goal;

/// A consumer of the standard queue drops one in this many messages once, as if it had crashed.
const DROP_ONE_IN: u64 = 100;
/// A message group gets about this many messages, and is never used again, like the id of an order.
const MESSAGES_PER_GROUP: u32 = 8;
/// The backlog builds up and is drained this often, once in each third that the goals compare.
const BACKLOG_CYCLES: u32 = 3;
/// The share of a cycle in which the backlog has no consumers.
const BACKLOG_BUILD_UP: f64 = 0.6;
/// The backlog is then consumed at this multiple of its rate of sends.
const BACKLOG_DRAIN_FACTOR: f64 = 3.0;
/// While the capacity is measured, senders wait if this many messages wait in the standard queue.
const MAX_CAPACITY_BACKLOG: u64 = 1000;
/// A temporary queue is given up after this time, and so is a drain that makes no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(180);
/// Pause after a failed call, and between checks of a condition.
const PAUSE: Duration = Duration::from_millis(100);
/// A body begins with four numbers of this many hexadecimal digits.
const FIELD_DIGITS: usize = 12;
const HEADER_BYTES: usize = 4 * FIELD_DIGITS;
/// The rest of a body is a slice of random text that starts at one of this many places.
const PADDING_OFFSETS: usize = 1 << 22;

const SEND: usize = 0;
const DELIVERY: usize = 1;

/// The way that a message takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flow {
    Standard,
    Fifo,
    /// A queue that has consumers only at times.
    Backlog,
    Delayed,
    /// A topic with two queues, each with a filter.
    Topic,
    /// The same with a FIFO topic and FIFO queues.
    FifoTopic,
    /// Consumers delete nothing, so each message moves to a dead-letter queue.
    DeadLetter,
    /// A queue that is created for one message, and then deleted.
    Temporary,
}

impl Flow {
    const fn is_fifo(self) -> bool {
        matches!(self, Self::Fifo | Self::FifoTopic)
    }
}

/// Each flow with its messages in 1,000, and the queues in which they are accounted for.
const MIX: [(Flow, u32, &[&str]); 8] = [
    (Flow::Standard, 550, &["standard"]),
    (Flow::Fifo, 200, &["orders.fifo"]),
    (Flow::Backlog, 100, &["backlog"]),
    (Flow::Delayed, 80, &["delayed"]),
    (Flow::Topic, 30, &["subscriber-1", "subscriber-2"]),
    (Flow::FifoTopic, 20, &["subscriber-1.fifo", "subscriber-2.fifo"]),
    (Flow::DeadLetter, 18, &["failing"]),
    (Flow::Temporary, 2, &["temporary"]),
];
const MIX_TOTAL: u32 = 1000;
const DEAD_LETTER_QUEUE: &str = "dead-letters";

/// A queue and the accounts of its messages.
#[derive(Debug)]
struct CheckedQueue {
    name: &'static str,
    flow: Flow,
    /// Its share of all messages.
    share: f64,
    /// Empty for temporary queues, which share one account.
    url: String,
    checker: Mutex<DeliveryChecker>,
}

/// The start of a body. Times are microseconds since the start of the workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BodyHeader {
    number: u64,
    intended_us: u64,
    due_us: u64,
    /// The number of the previous message of its group, or 0.
    previous: u64,
}

/// Makes bodies, and recognizes them.
#[derive(Debug)]
struct Bodies {
    random_text: String,
    size: usize,
}

impl Bodies {
    fn new(size: usize) -> Self {
        Self {
            random_text: Alphanumeric.sample_string(&mut rand::rng(), PADDING_OFFSETS + size),
            size,
        }
    }

    /// The padding depends on the header and the flow, so it is their checksum.
    fn padding(&self, header: &str, flow: Flow) -> &str {
        let offset =
            usize::try_from(hash((header, flow as u8)) % PADDING_OFFSETS as u64).unwrap_or(0);
        &self.random_text[offset..][..self.size - HEADER_BYTES]
    }

    fn encode(&self, header: BodyHeader, flow: Flow) -> String {
        let BodyHeader { number, intended_us, due_us, previous } = header;
        let header = format!("{number:012x}{intended_us:012x}{due_us:012x}{previous:012x}");
        [&header, self.padding(&header, flow)].concat()
    }

    /// Returns `None` if the body was not made for this flow.
    fn decode(&self, body: &str, flow: Flow) -> Option<BodyHeader> {
        let (header, padding) = body.split_at_checked(HEADER_BYTES)?;
        let field = |index: usize| {
            u64::from_str_radix(header.get(index * FIELD_DIGITS..(index + 1) * FIELD_DIGITS)?, 16)
                .ok()
        };
        let fields = BodyHeader {
            number: field(0)?,
            intended_us: field(1)?,
            due_us: field(2)?,
            previous: field(3)?,
        };
        (padding == self.padding(header, flow)).then_some(fields)
    }
}

/// Senders and consumers of all flows.
#[derive(Debug)]
pub(super) struct MessageWorkload {
    client: SqsClient,
    queues: Vec<CheckedQueue>,
    dead_letter_url: String,
    /// The ARNs of the standard topic and of the FIFO topic.
    topic_arns: [String; 2],
    bodies: Bodies,
    visibility_timeout: Duration,
    consumers: u16,
    /// Message groups with no send in flight, each with the number of its last message: those of
    /// the FIFO queue, and those of the FIFO topic.
    open_groups: [Mutex<VecDeque<(u64, u64)>>; 2],
    operations: AtomicU64,
    is_closed_loop: AtomicBool,
    is_draining: AtomicBool,
    epoch: Instant,
    steps: [Recorder; 2],
}

/// When and how fast the backlog is consumed.
#[derive(Debug)]
struct BacklogSchedule {
    start: Instant,
    cycle: Duration,
    receives: tokio::sync::Mutex<Interval>,
}

impl Workload for MessageWorkload {
    fn terms(&self) -> WorkloadTerms {
        WorkloadTerms {
            name: "messages",
            operation: "message",
            steps: ["send", "delivery"],
            steps_per_operation: 2.0,
            keeps_journal: false,
        }
    }

    fn start(self: Arc<Self>, pace: Option<Pace>) -> JoinSet<()> {
        self.is_closed_loop.store(pace.is_none(), Ordering::Relaxed);
        let (mut tasks, workload) = (JoinSet::new(), Arc::clone(&self));
        tasks.spawn(async move { workload.client.watch_readiness().await });
        for (index, queue) in self.queues.iter().enumerate() {
            let schedule = pace.filter(|_| queue.flow == Flow::Backlog).map(|pace| {
                let rate = pace.rate * queue.share * BACKLOG_DRAIN_FACTOR;
                let mut receives = interval(Duration::from_secs_f64(1.0 / rate));
                receives.set_missed_tick_behavior(MissedTickBehavior::Delay);
                let (start, cycle) = (Instant::now(), pace.duration / BACKLOG_CYCLES);
                Arc::new(BacklogSchedule { start, cycle, receives: receives.into() })
            });
            let consumers = (0..self.consumers).take_while(|count| {
                *count < 2 || f64::from(*count) < queue.share * f64::from(self.consumers)
            });
            for url in consumers.flat_map(|_| self.urls(queue)) {
                let (workload, url, schedule) =
                    (Arc::clone(&self), url.to_owned(), schedule.clone());
                tasks.spawn(async move {
                    loop {
                        if let Some(schedule) = &schedule {
                            schedule.wait(&workload.is_draining).await;
                        }
                        workload.consume(&workload.queues[index], &url).await;
                    }
                });
            }
        }
        tasks
    }

    fn steps(&self) -> &[Recorder; 2] {
        &self.steps
    }

    fn backlog(&self) -> Option<u64> {
        Some(self.queues.iter().map(|queue| queue.checker.lock().outstanding()).sum())
    }

    fn check<'a>(&'a self, _: &'a ClusterFile) -> BoxFuture<'a, Result<(Goal, Value), Error>> {
        Box::pin(self.account())
    }
}

impl Caller for MessageWorkload {
    fn call(&self, turn: Turn) -> BoxFuture<'_, ()> {
        Box::pin(self.operate(turn.intended))
    }
}

impl MessageWorkload {
    pub(super) async fn prepare(settings: &Soak, cluster: &ClusterFile) -> Result<Self, Error> {
        let visibility_timeout = Duration::from_secs(settings.timeout_secs);
        let addresses = cluster.queue.iter().map(|node| node.http.clone()).collect();
        let mut workload = Self {
            client: SqsClient::new(addresses, LOCAL_KEY.0, LOCAL_KEY.1, visibility_timeout / 3),
            queues: Vec::new(),
            dead_letter_url: String::new(),
            topic_arns: Default::default(),
            bodies: Bodies::new(settings.size.into()),
            visibility_timeout,
            consumers: settings.consumers,
            open_groups: Default::default(),
            operations: AtomicU64::new(0),
            is_closed_loop: AtomicBool::new(false),
            is_draining: AtomicBool::new(false),
            epoch: Instant::now(),
            steps: Default::default(),
        };
        workload.create_queues().await.map_err(Error::call("create the queues"))?;
        Ok(workload)
    }

    async fn operate(&self, intended: Instant) {
        while self.is_closed_loop.load(Ordering::Relaxed)
            && self.queues[0].checker.lock().outstanding() > MAX_CAPACITY_BACKLOG
        {
            sleep(PAUSE / 10).await;
        }
        let flow = choose_flow(self.operations.fetch_add(1, Ordering::Relaxed));
        if flow == Flow::Temporary {
            if timeout(STALL_TIMEOUT, self.use_temporary_queue(intended)).await.is_err() {
                self.steps[DELIVERY].fail(&"a temporary queue was given up");
            }
        } else {
            // The failure is recorded.
            let _ = self.send(flow, &self.queue(flow).url, intended).await;
        }
    }

    async fn account(&self) -> Result<(Goal, Value), Error> {
        self.is_draining.store(true, Ordering::Relaxed);
        let (mut least, mut last_progress) = (self.backlog(), Instant::now());
        let are_empty = loop {
            let (backlog, is_stalled) = (self.backlog(), last_progress.elapsed() > STALL_TIMEOUT);
            if backlog == Some(0) || is_stalled {
                let are_empty =
                    join_all(self.queues.iter().map(|queue| self.is_empty(queue))).await;
                if is_stalled || !are_empty.contains(&false) {
                    break are_empty;
                }
            }
            if backlog < least {
                (least, last_progress) = (backlog, Instant::now());
            }
            sleep(PAUSE).await;
        };
        let queues = self.queues.iter().zip(are_empty);
        let summaries =
            queues.map(|(queue, is_empty)| (queue.name, queue.checker.lock().summary(is_empty)));
        let summaries: BTreeMap<_, _> = summaries.collect();
        Ok((accounting_goal(&summaries), json!(summaries)))
    }

    fn attributes(&self, flow: Flow) -> Value {
        let mut attributes =
            json!({"VisibilityTimeout": self.visibility_timeout.as_secs().to_string()});
        if flow.is_fifo() {
            attributes["FifoQueue"] = json!("true");
        } else if flow == Flow::DeadLetter {
            let policy =
                json!({"deadLetterTargetArn": queue_arn(DEAD_LETTER_QUEUE), "maxReceiveCount": 1});
            attributes["RedrivePolicy"] = json!(policy.to_string());
        }
        attributes
    }

    async fn create_queues(&mut self) -> Result<(), SqsCallError> {
        let standard = self.attributes(Flow::Standard);
        self.dead_letter_url = self.client.create_queue(DEAD_LETTER_QUEUE, &standard).await?;
        self.topic_arns =
            [self.client.create_topic("news").await?, self.client.create_topic("news.fifo").await?];
        for (flow, messages, names) in MIX {
            for &name in names {
                let url = match flow {
                    Flow::Temporary => String::new(),
                    _ => self.client.create_queue(name, &self.attributes(flow)).await?,
                };
                if let Some(topic) = self.topic_of(flow) {
                    self.client.subscribe(topic, name).await?;
                }
                let share = f64::from(messages) / f64::from(MIX_TOTAL);
                let checker = Mutex::new(DeliveryChecker::new(self.visibility_timeout));
                self.queues.push(CheckedQueue { name, flow, share, url, checker });
            }
        }
        Ok(())
    }

    fn topic_of(&self, flow: Flow) -> Option<&str> {
        matches!(flow, Flow::Topic | Flow::FifoTopic)
            .then(|| &*self.topic_arns[usize::from(flow.is_fifo())])
    }

    /// The first queue of a flow.
    fn queue(&self, flow: Flow) -> &CheckedQueue {
        self.queues.iter().find(|queue| queue.flow == flow).expect("each flow has a queue")
    }

    /// The lasting queues in which the messages of an account can be.
    fn urls<'a>(&'a self, queue: &'a CheckedQueue) -> Vec<&'a str> {
        match queue.flow {
            Flow::Temporary => Vec::new(),
            Flow::DeadLetter => vec![&queue.url, &self.dead_letter_url],
            _ => vec![&queue.url],
        }
    }

    async fn is_empty(&self, queue: &CheckedQueue) -> bool {
        if queue.flow == Flow::Temporary {
            return true;
        }
        let counts = self.urls(queue).into_iter().map(|url| self.client.message_count(url));
        join_all(counts).await.iter().all(|count| *count == Ok(0))
    }

    fn micros(&self, time: Instant) -> u64 {
        u64::try_from((time - self.epoch).as_micros()).unwrap_or(u64::MAX)
    }

    async fn send(&self, flow: Flow, url: &str, intended: Instant) -> Result<(), SqsCallError> {
        let checkers =
            || self.queues.iter().filter(|queue| queue.flow == flow).map(|queue| &queue.checker);
        // The queues of the topic are locked together, so that they assign the same number.
        let number = {
            let mut locked: Vec<_> = checkers().map(|checker| checker.lock()).collect();
            locked.iter_mut().fold(0, |_, checker| checker.start_send())
        };
        let open_groups = &self.open_groups[usize::from(flow == Flow::FifoTopic)];
        let group = flow.is_fifo().then(|| open_groups.lock().pop_front().unwrap_or((number, 0)));
        let delay_s = (flow == Flow::Delayed)
            .then(|| rand::random_range(1..=self.visibility_timeout.as_secs()));
        let header = BodyHeader {
            number,
            intended_us: self.micros(intended),
            due_us: self.micros(Instant::now() + Duration::from_secs(delay_s.unwrap_or(0))),
            previous: group.map_or(0, |(_, previous)| previous),
        };
        let body = self.bodies.encode(header, flow);
        let ids = group.map(|(group, _)| (format!("order-{group}"), number.to_string()));
        let message = OutgoingMessage {
            message_body: &body,
            delay_seconds: delay_s,
            message_group_id: ids.as_ref().map(|(group, _)| group.as_str()),
            message_deduplication_id: ids.as_ref().map(|(_, id)| id.as_str()),
        };
        let result = match self.topic_of(flow) {
            // Each queue assigns an id of its own.
            Some(topic) => self.client.publish(topic, &message).await.map(|()| 0),
            None => self.client.send(url, &message).await.map(|id| hash(&id)),
        };
        checkers().for_each(|checker| checker.lock().finish_send(number, &result));
        result.inspect_err(|error| self.steps[SEND].fail(error))?;
        self.steps[SEND].record(intended.elapsed(), 1);
        // After a failure the group ends, because the place of that message in it is not known.
        if let Some((group, _)) = group.filter(|_| !rand::random_ratio(1, MESSAGES_PER_GROUP)) {
            open_groups.lock().push_back((group, number));
        }
        Ok(())
    }

    /// Makes one long poll, and processes its message. Returns whether that was deleted.
    async fn consume(&self, queue: &CheckedQueue, url: &str) -> bool {
        match self.client.receive(url, 1, self.visibility_timeout / 3).await {
            Ok((messages, requested)) => {
                let mut is_deleted = false;
                for message in &messages {
                    is_deleted |= self.process(queue, url, message, requested).await;
                }
                is_deleted
            }
            Err(error) => {
                self.steps[DELIVERY].fail(&error);
                sleep(PAUSE).await;
                false
            }
        }
    }

    async fn process(
        &self,
        queue: &CheckedQueue,
        url: &str,
        message: &IncomingMessage,
        requested: Instant,
    ) -> bool {
        let Some(header) = self.bodies.decode(&message.body, queue.flow) else {
            queue.checker.lock().deliver_corrupt();
            return self.client.delete(url, &message.receipt_handle).await.is_ok();
        };
        let held = {
            // The time is read under the lock, so that deliveries are checked in its order.
            let mut checker = queue.checker.lock();
            checker.deliver(ObservedDelivery {
                number: header.number,
                id: hash(&message.message_id),
                previous: header.previous,
                due_at: Duration::from_micros(header.due_us),
                requested_at: requested - self.epoch,
                received_at: self.epoch.elapsed(),
            })
        };
        let Some(held) = held else { return false };
        if held.is_first
            && matches!(queue.flow, Flow::Standard | Flow::Fifo | Flow::Topic | Flow::FifoTopic)
        {
            let latency = self.epoch.elapsed() - Duration::from_micros(header.intended_us);
            self.steps[DELIVERY].record_latency(latency, 1);
        }
        let is_dropped = match queue.flow {
            Flow::Standard => held.is_first && header.number % DROP_ONE_IN == 1,
            Flow::DeadLetter => url != self.dead_letter_url,
            _ => false,
        };
        if is_dropped {
            return false;
        }
        queue.checker.lock().start_delete(held);
        let result = self.client.delete(url, &message.receipt_handle).await;
        queue.checker.lock().finish_delete(held, &result, self.epoch.elapsed());
        match &result {
            Ok(()) => self.steps[DELIVERY].count(1),
            Err(error) => self.steps[DELIVERY].fail(error),
        }
        result.is_ok()
    }

    /// Creates a queue with a new name, passes one message through it, and deletes it.
    async fn use_temporary_queue(&self, intended: Instant) {
        let name = format!("temporary-{:016x}", rand::random::<u64>());
        let attributes = self.attributes(Flow::Temporary);
        let url = loop {
            match self.client.create_queue(&name, &attributes).await {
                Ok(url) => break url,
                Err(error) => self.steps[SEND].fail(&error),
            }
            sleep(PAUSE).await;
        };
        if self.send(Flow::Temporary, &url, intended).await.is_ok() {
            // The count shows whether a delete without a reply has had its effect.
            while !self.consume(self.queue(Flow::Temporary), &url).await
                && self.client.message_count(&url).await != Ok(0)
            {}
        }
        loop {
            match self.client.delete_queue(&url).await {
                Err(error) if !error.to_string().contains("QueueDoesNotExist") => {
                    self.steps[SEND].fail(&error);
                }
                _ => return,
            }
            sleep(PAUSE).await;
        }
    }
}

impl BacklogSchedule {
    /// Waits until a consumer may receive.
    async fn wait(&self, is_draining: &AtomicBool) {
        let mut receives = self.receives.lock().await;
        while !is_draining.load(Ordering::Relaxed) {
            if self.start.elapsed().div_duration_f64(self.cycle).fract() >= BACKLOG_BUILD_UP {
                receives.tick().await;
                return;
            }
            sleep(PAUSE).await;
        }
    }
}

/// The flow of an operation. The first operations take one flow each, so that a short run has all.
fn choose_flow(operation: u64) -> Flow {
    let mut rest = rand::random_range(0..MIX_TOTAL);
    let by_share = MIX
        .iter()
        .find(|(_, messages, _)| rest.checked_sub(*messages).map(|left| rest = left).is_none());
    let in_turn = usize::try_from(operation).ok().and_then(|index| MIX.get(index));
    in_turn.or(by_share).map_or(Flow::Standard, |(flow, _, _)| *flow)
}

fn hash(value: impl std::hash::Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// Met if each queue has had messages, and no error.
fn accounting_goal(summaries: &BTreeMap<&str, DeliverySummary>) -> Goal {
    let wrong = summaries
        .iter()
        .filter(|(_, summary)| !summary.is_correct() || summary.messages.confirmed == 0);
    let wrong: Vec<String> =
        wrong.map(|(name, summary)| format!("; {name}: {}", json!(summary))).collect();
    let confirmed: u64 = summaries.values().map(|summary| summary.messages.confirmed).sum();
    let unknown: u64 = summaries.values().map(|summary| summary.messages.unknown).sum();
    let errors = if wrong.is_empty() {
        "; none lost, duplicated, early or out of order".to_owned()
    } else {
        wrong.concat()
    };
    let detail = format!("{confirmed} messages confirmed, {unknown} without a reply{errors}");
    Goal::new("accounting", wrong.is_empty(), detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_or_misrouted_body_is_not_recognized() {
        let bodies = Bodies::new(128);
        let header = BodyHeader { number: 7, intended_us: 1 << 40, due_us: 9, previous: 6 };
        let body = bodies.encode(header, Flow::Fifo);
        assert_eq!((body.len(), bodies.decode(&body, Flow::Fifo)), (128, Some(header)));
        assert_eq!(bodies.decode(&body, Flow::Standard), None);
        for changed in [body.replacen('7', "8", 1), format!("{}.", &body[..127]), "é".repeat(9)] {
            assert_eq!(bodies.decode(&changed, Flow::Fifo), None, "{changed}");
        }
    }

    #[test]
    fn mix_is_complete_and_each_flow_gets_its_share() {
        assert_eq!(MIX.iter().map(|(_, messages, _)| messages).sum::<u32>(), MIX_TOTAL);
        let flows: Vec<Flow> = (0..100_000).map(choose_flow).collect();
        for (flow, messages, _) in MIX {
            let count = flows.iter().filter(|chosen| **chosen == flow).count();
            let ratio = count as f64 / f64::from(messages * 100);
            assert!((0.5..1.5).contains(&ratio), "{flow:?}: {count}");
        }
    }

    #[test]
    fn accounting_fails_for_a_loss_a_corrupt_body_or_an_unused_queue() {
        let is_met = |is_sent: bool, is_deleted: bool, is_corrupt: bool| {
            let mut checker = DeliveryChecker::new(Duration::from_secs(30));
            let number = checker.start_send();
            if is_sent {
                checker.finish_send(number, &Ok(0));
            }
            let held = checker.deliver(ObservedDelivery { number, ..ObservedDelivery::default() });
            if is_deleted {
                checker.finish_delete(held.expect("it is held"), &Ok(()), Duration::ZERO);
            }
            if is_corrupt {
                checker.deliver_corrupt();
            }
            accounting_goal(&BTreeMap::from([("queue", checker.summary(true))])).is_met
        };
        assert!(is_met(true, true, false));
        assert!(
            !is_met(true, false, false) && !is_met(true, true, true) && !is_met(false, true, false)
        );
    }
}
