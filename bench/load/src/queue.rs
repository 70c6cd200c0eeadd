//! A load generator for any message broker: producers send numbered messages, consumers acknowledge
//! them.
//!
//! A run consists of phases, and each phase returns a [`PhaseResult`]. Latency starts at the time
//! at which a message should have been sent. It ends with the queue's confirmation in a send phase,
//! and with the delivery in an end-to-end phase.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::engine::{Caller, Load, LoadShape, Turn};
use crate::messages::MessageLog;
use crate::process::CostMeasurement;
use crate::recorder::{PhaseResult, Recorder};

/// A body begins with the number of the message and the time at which it should have been sent.
/// Both are hexadecimal, because SQS accepts only text.
pub const HEADER_BYTES: usize = 2 * FIELD_DIGITS;
const FIELD_DIGITS: usize = 16;
/// The name of a phase in which producers and consumers run at the same time.
pub const END_TO_END: &str = "send and receive";
/// Producers run this long before the measurement starts, to warm up connections and caches.
const WARM_UP: Duration = Duration::from_millis(1500);
/// The lower bound of a consumer's prefetch count.
const MIN_PREFETCH: usize = 256;
/// Pause after a failed call.
const RETRY_PAUSE: Duration = Duration::from_millis(25);
/// Pause between checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Consumers that receive nothing for this time stop waiting for messages.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// A connection to the queue under test, made with that system's own client library.
pub trait QueueClient: Send + Sync + 'static {
    /// Sends messages and waits for their confirmation. Returns the ids that the queue assigned, or
    /// an empty list if it assigns none.
    fn send(&self, bodies: Vec<Bytes>) -> impl Future<Output = Result<Vec<u64>, String>> + Send;

    /// Receives and acknowledges messages until [`DeliveryRecorder::is_stopped`].
    fn consume(
        &self,
        deliveries: DeliveryRecorder,
    ) -> impl Future<Output = Result<(), String>> + Send;

    /// Whether the queue is empty. A system that cannot report this returns `true`.
    fn is_empty(&self) -> impl Future<Output = bool> + Send {
        std::future::ready(true)
    }
}

/// The load of every phase.
#[derive(Clone, Copy, Debug)]
pub struct QueueLoadShape {
    /// Producers, their calls in flight, and the rate of calls.
    pub producers: LoadShape,
    /// Clients that receive.
    pub consumers: usize,
    /// Messages per call.
    pub batch: usize,
    /// Bytes of a message; at least [`HEADER_BYTES`].
    pub size: usize,
    /// Whether producers wait for consumers: a message counts against the window until a consumer
    /// has acknowledged it.
    pub waits_for_consumers: bool,
}

/// Records what one consumer receives.
#[derive(Clone, Debug)]
pub struct DeliveryRecorder {
    phase: Arc<QueuePhase>,
    /// Messages that the consumer may hold unacknowledged.
    pub prefetch: usize,
    /// Messages that one acknowledgement should cover.
    pub batch: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PhaseKind {
    /// Only the producers run, or only the consumers.
    OneWay,
    /// Producers and consumers run at the same time.
    EndToEnd,
}

/// State that the producers and consumers of a phase share.
#[derive(Debug)]
struct QueuePhase {
    recorder: Recorder,
    messages: Arc<Mutex<MessageLog>>,
    /// Times in messages are relative to this.
    epoch: Instant,
    is_end_to_end: bool,
    are_consumers_stopped: AtomicBool,
    /// Limits the unacknowledged messages if producers wait for consumers. Sending a message takes
    /// a permit, and its acknowledgement returns the permit.
    unacknowledged: Option<Semaphore>,
}

/// The producers of a phase.
struct Producers<C> {
    phase: Arc<QueuePhase>,
    clients: Vec<Arc<C>>,
    shape: QueueLoadShape,
    /// Whether a call ends only when the queue has confirmed a batch.
    insists: bool,
}

impl<C: QueueClient> Caller for Producers<C> {
    fn call(&self, turn: Turn) -> BoxFuture<'_, ()> {
        let QueueLoadShape { batch, size, .. } = self.shape;
        let client = &**turn.choose(&self.clients);
        Box::pin(async move {
            while !self.phase.send(client, batch, size, turn.intended).await && self.insists {}
        })
    }
}

/// A queue under load. `C` is a client of the system under test.
#[derive(Debug)]
pub struct QueueLoad<C> {
    clients: Vec<Arc<C>>,
    shape: QueueLoadShape,
    servers: Vec<u32>,
    messages: Arc<Mutex<MessageLog>>,
    epoch: Instant,
}

impl<C: QueueClient> QueueLoad<C> {
    /// Producers and consumers are assigned to `clients` round-robin. `servers` are the process ids
    /// of the servers.
    #[must_use]
    pub fn new(clients: Vec<C>, shape: QueueLoadShape, servers: Vec<u32>) -> Self {
        let clients = clients.into_iter().map(Arc::new).collect();
        Self { clients, shape, servers, messages: Arc::default(), epoch: Instant::now() }
    }

    /// Connects again after the servers were restarted.
    pub fn reconnect(&mut self, clients: Vec<C>, servers: Vec<u32>) {
        self.clients = clients.into_iter().map(Arc::new).collect();
        self.servers = servers;
    }

    /// Sets the calls per second of the following phases; 0 = closed loop.
    pub const fn set_rate(&mut self, rate: u64) {
        self.shape.producers.rate = rate;
    }

    /// All messages so far.
    #[must_use]
    pub const fn messages(&self) -> &Arc<Mutex<MessageLog>> {
        &self.messages
    }

    fn new_phase(&self, kind: PhaseKind) -> Arc<QueuePhase> {
        let is_end_to_end = kind == PhaseKind::EndToEnd;
        let QueueLoadShape { producers, batch, waits_for_consumers, .. } = self.shape;
        let LoadShape { clients, window, rate } = producers;
        let is_limited = is_end_to_end && waits_for_consumers && rate == 0;
        Arc::new(QueuePhase {
            recorder: Recorder::default(),
            messages: Arc::clone(&self.messages),
            epoch: self.epoch,
            is_end_to_end,
            are_consumers_stopped: AtomicBool::new(false),
            unacknowledged: is_limited.then(|| Semaphore::new(clients * window * batch)),
        })
    }

    /// Sends messages until the future `until` completes. The queue keeps them.
    pub async fn send(&self, name: &str, until: impl Future<Output = ()>) -> PhaseResult {
        let phase = self.new_phase(PhaseKind::OneWay);
        let costs = self.produce(&phase, until).await;
        let mut result = phase.recorder.result(name);
        result.costs = costs.finish(result.operations);
        result
    }

    /// Sends until the given number of messages are confirmed.
    pub async fn fill(&self, count: u64) -> PhaseResult {
        let target = self.messages.lock().confirmed() + count;
        let until_filled = async {
            while self.messages.lock().confirmed() < target {
                sleep(POLL_INTERVAL).await;
            }
        };
        self.send("fill", until_filled).await
    }

    /// Sends `count` messages, rounded up to whole calls, without a warm-up. Returns the last error
    /// if the queue confirms nothing for `max_idle`.
    pub async fn fill_to(&self, count: u64, max_idle: Duration) -> Result<(), String> {
        let phase = self.new_phase(PhaseKind::OneWay);
        let LoadShape { clients, window, .. } = self.shape.producers;
        let calls = Some(count.div_ceil(self.shape.batch as u64));
        let producers = Producers { insists: true, ..self.producers(&phase) };
        let load = Load::Closed { in_flight: clients * window, calls }.start(Arc::new(producers));
        let stalled = async {
            while phase.recorder.idle() <= max_idle {
                sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            () = load.finish() => Ok(()),
            () = stalled => {
                let PhaseResult { operations, last_error, .. } = phase.recorder.result("");
                Err(format!("after {operations} messages: {}", last_error.unwrap_or_default()))
            }
        }
    }

    /// Sends single messages until one is confirmed.
    pub async fn wait_until_available(&self) {
        let (phase, before) = (self.new_phase(PhaseKind::OneWay), self.messages.lock().confirmed());
        for client in self.clients.iter().cycle() {
            phase.send(&**client, 1, self.shape.size, Instant::now()).await;
            if self.messages.lock().confirmed() > before {
                return;
            }
        }
    }

    /// Receives and acknowledges everything that the queue holds.
    pub async fn drain(&self, name: &str) -> PhaseResult {
        let (phase, costs) =
            (self.new_phase(PhaseKind::OneWay), CostMeasurement::start(&self.servers));
        let consumers = self.start_consumers(&phase);
        self.wait_until_drained(&phase, IDLE_TIMEOUT).await;
        let mut result = phase.recorder.result(name);
        result.costs = costs.finish(result.operations);
        phase.stop(consumers).await;
        result
    }

    /// Receives and acknowledges until the queue is empty, or until no message has arrived for
    /// `max_idle`. Returns whether it became empty.
    pub async fn drain_until_idle(&self, max_idle: Duration) -> bool {
        let phase = self.new_phase(PhaseKind::OneWay);
        let consumers = self.start_consumers(&phase);
        let is_drained = self.wait_until_drained(&phase, max_idle).await;
        phase.stop(consumers).await;
        is_drained
    }

    /// Sends and receives at the same time until the future `until` completes. Then waits until the
    /// queue is empty, or until no message has arrived for `max_idle`. The returned flag is `true`
    /// if the queue became empty.
    pub async fn end_to_end(
        &self,
        until: impl Future<Output = ()>,
        max_idle: Duration,
    ) -> (PhaseResult, bool) {
        let phase = self.new_phase(PhaseKind::EndToEnd);
        let consumers = self.start_consumers(&phase);
        let costs = self.produce(&phase, until).await;
        let result = self.end_to_end_result(END_TO_END, &phase.recorder, &costs);
        let is_drained = self.wait_until_drained(&phase, max_idle).await;
        phase.stop(consumers).await;
        (result, is_drained)
    }

    /// As [`Self::end_to_end`], for `count` intervals without a pause between them. Passes the
    /// result of each interval to `report`.
    pub async fn end_to_end_in_intervals(
        &self,
        count: u32,
        interval: Duration,
        max_idle: Duration,
        mut report: impl FnMut(PhaseResult),
    ) {
        let phase = self.new_phase(PhaseKind::EndToEnd);
        let consumers = self.start_consumers(&phase);
        let intervals = async {
            for index in 0..count {
                let costs = CostMeasurement::start(&self.servers);
                sleep(interval).await;
                phase.recorder.extend_to_now();
                let [from, to] = [index, index + 1].map(|n| (interval * n).as_secs_f64());
                let name = format!("{from} to {to} s");
                report(self.end_to_end_result(&name, &phase.recorder.take(), &costs));
            }
        };
        self.produce(&phase, intervals).await;
        self.wait_until_drained(&phase, max_idle).await;
        phase.stop(consumers).await;
    }

    fn end_to_end_result(
        &self,
        name: &str,
        recorder: &Recorder,
        costs: &CostMeasurement,
    ) -> PhaseResult {
        let result = recorder.result(name);
        let offered_per_s = self.shape.producers.rate * self.shape.batch as u64;
        PhaseResult {
            offered_per_s: (offered_per_s > 0).then_some(offered_per_s),
            costs: costs.finish(result.operations),
            ..result
        }
    }

    /// Runs the producers until the future `until` completes, after a warm-up that is not measured.
    async fn produce(
        &self,
        phase: &Arc<QueuePhase>,
        until: impl Future<Output = ()>,
    ) -> CostMeasurement {
        let load = self.shape.producers.load().start(Arc::new(self.producers(phase)));
        sleep(WARM_UP).await;
        phase.recorder.restart();
        let costs = CostMeasurement::start(&self.servers);
        until.await;
        load.stop().await;
        costs
    }

    fn producers(&self, phase: &Arc<QueuePhase>) -> Producers<C> {
        let clients = self.clients.iter().take(self.shape.producers.clients).cloned().collect();
        Producers { phase: Arc::clone(phase), clients, shape: self.shape, insists: false }
    }

    fn start_consumers(&self, phase: &Arc<QueuePhase>) -> JoinSet<()> {
        let QueueLoadShape { producers, consumers, batch, .. } = self.shape;
        let mut tasks = JoinSet::new();
        for client in self.clients.iter().cycle().take(consumers) {
            let client = Arc::clone(client);
            let deliveries = DeliveryRecorder {
                phase: Arc::clone(phase),
                prefetch: MIN_PREFETCH.max(producers.window * batch),
                batch,
            };
            tasks.spawn(async move {
                while !deliveries.is_stopped() {
                    if let Err(error) = client.consume(deliveries.clone()).await {
                        deliveries.fail(&error);
                        sleep(RETRY_PAUSE).await;
                    }
                }
            });
        }
        tasks
    }

    /// Returns `false` if no message has arrived for `max_idle` although the queue is not empty.
    async fn wait_until_drained(&self, phase: &QueuePhase, max_idle: Duration) -> bool {
        let Some(client) = self.clients.first() else { return true };
        while phase.recorder.idle() < max_idle {
            if self.messages.lock().outstanding() == 0 && client.is_empty().await {
                return true;
            }
            sleep(POLL_INTERVAL).await;
        }
        false
    }
}

impl QueuePhase {
    /// Sends one batch. Returns whether it was confirmed.
    async fn send<C: QueueClient>(
        &self,
        client: &C,
        batch: usize,
        size: usize,
        mut intended: Instant,
    ) -> bool {
        if let Some(unacknowledged) = &self.unacknowledged {
            let permits = unacknowledged.acquire_many(u32::try_from(batch).unwrap_or(u32::MAX));
            let Ok(permits) = permits.await else { return false };
            permits.forget();
            intended = Instant::now();
        }
        let first = self.messages.lock().start_send(batch);
        let numbers = first..first + u64::try_from(batch).unwrap_or(u64::MAX);
        let sent_ns = u64::try_from((intended - self.epoch).as_nanos()).unwrap_or(u64::MAX);
        let bodies = numbers.clone().map(|number| body(number, sent_ns, size)).collect();
        match client.send(bodies).await {
            Ok(ids) => {
                let count = numbers.end - numbers.start;
                self.messages.lock().confirm(numbers, &ids);
                if !self.is_end_to_end {
                    self.recorder.record(intended.elapsed(), count);
                }
                true
            }
            Err(error) => {
                self.recorder.fail(&error);
                self.unacknowledged.iter().for_each(|permits| permits.add_permits(batch));
                sleep(RETRY_PAUSE).await;
                false
            }
        }
    }

    async fn stop(&self, mut consumers: JoinSet<()>) {
        self.are_consumers_stopped.store(true, Ordering::Relaxed);
        while consumers.join_next().await.is_some() {}
    }
}

impl DeliveryRecorder {
    /// Records a delivery, and returns the number of the message. `id` is the id that the queue
    /// assigned, or 0 if there is none.
    #[must_use]
    pub fn deliver(&self, body: &[u8], id: u64) -> u64 {
        let (number, sent_ns) = read_header(body).unwrap_or_default();
        self.phase.messages.lock().deliver(number, id);
        if self.phase.is_end_to_end {
            let latency = self.phase.epoch.elapsed().saturating_sub(Duration::from_nanos(sent_ns));
            self.phase.recorder.record_latency(latency, 1);
        }
        number
    }

    /// Records acknowledgements. `is_certain` is `false` if they got no reply.
    pub fn acknowledge(&self, numbers: &[u64], is_certain: bool) {
        let mut messages = self.phase.messages.lock();
        numbers.iter().for_each(|number| messages.acknowledge(*number, is_certain));
        drop(messages);
        self.phase.recorder.count(u64::try_from(numbers.len()).unwrap_or(u64::MAX));
        self.phase.unacknowledged.iter().for_each(|permits| permits.add_permits(numbers.len()));
    }

    /// Records a failed call.
    pub fn fail(&self, error: &impl ToString) {
        self.phase.recorder.fail(error);
    }

    /// Whether the consumer should end.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.phase.are_consumers_stopped.load(Ordering::Relaxed)
    }
}

fn body(number: u64, sent_ns: u64, size: usize) -> Bytes {
    let mut body = vec![b'.'; size.max(HEADER_BYTES)];
    let header = u128::from(number) << u64::BITS | u128::from(sent_ns);
    for (index, digit) in body[..HEADER_BYTES].iter_mut().rev().enumerate() {
        *digit = b"0123456789abcdef"[(header >> (4 * index) & 15) as usize];
    }
    body.into()
}

/// The number of a message, and when it should have been sent.
pub(crate) fn read_header(body: &[u8]) -> Option<(u64, u64)> {
    let field = |digits| u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
    let (number, sent_ns) = body.get(..HEADER_BYTES)?.split_at(FIELD_DIGITS);
    Some((field(number)?, field(sent_ns)?))
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// A queue in memory that drops the message with the number `lost`. With 0 it drops none.
    #[derive(Clone, Default)]
    struct MemoryQueue {
        messages: Arc<Mutex<VecDeque<Bytes>>>,
        lost: u64,
    }

    impl QueueClient for MemoryQueue {
        async fn send(&self, bodies: Vec<Bytes>) -> Result<Vec<u64>, String> {
            let is_kept =
                |body: &Bytes| read_header(body).is_some_and(|(number, _)| number != self.lost);
            self.messages.lock().extend(bodies.into_iter().filter(is_kept));
            tokio::task::yield_now().await;
            Ok(Vec::new())
        }

        async fn consume(&self, deliveries: DeliveryRecorder) -> Result<(), String> {
            while !deliveries.is_stopped() {
                let bodies: Vec<Bytes> = self.messages.lock().drain(..).collect();
                let numbers: Vec<u64> =
                    bodies.iter().map(|body| deliveries.deliver(body, 0)).collect();
                deliveries.acknowledge(&numbers, true);
                sleep(Duration::from_millis(1)).await;
            }
            Ok(())
        }
    }

    fn load(lost: u64) -> QueueLoad<MemoryQueue> {
        let producers = LoadShape { clients: 2, window: 4, rate: 0 };
        let shape = QueueLoadShape {
            producers,
            consumers: 2,
            batch: 3,
            size: 100,
            waits_for_consumers: true,
        };
        let queue = MemoryQueue { lost, ..MemoryQueue::default() };
        QueueLoad::new(vec![queue.clone(), queue], shape, Vec::new())
    }

    /// Waits until more messages were confirmed than can be in flight, so that some were delivered
    /// too.
    async fn wait_for_progress(load: &QueueLoad<MemoryQueue>) {
        let target = load.messages().lock().confirmed() + 100;
        while load.messages().lock().confirmed() < target {
            sleep(POLL_INTERVAL).await;
        }
    }

    #[test]
    fn body_is_text_with_its_number_and_time() {
        let body = body(0xa1, u64::MAX - 1, 34);
        assert_eq!(body, "00000000000000a1fffffffffffffffe..");
        assert_eq!(read_header(&body), Some((0xa1, u64::MAX - 1)));
        assert_eq!(read_header(&body[..HEADER_BYTES - 1]), None);
    }

    #[tokio::test]
    async fn each_interval_counts_only_its_own_messages() {
        let (load, mut results) = (load(0), Vec::new());
        let (interval, max_idle) = (Duration::from_secs(1), Duration::from_secs(60));
        let report = |result| results.push((result, load.messages().lock().confirmed()));
        load.end_to_end_in_intervals(2, interval, max_idle, report).await;
        let [(_, before), (second, after)] = &results[..] else { panic!("{results:?}") };
        let window = 2 * 4 * 3;
        assert!(second.operations.abs_diff(after - before) <= window, "{results:?}");
        assert!(second.phase == "1 to 2 s" && second.operations > 0, "{results:?}");
        assert!(load.messages().lock().counts(Duration::ZERO, true).is_correct());
    }

    #[tokio::test]
    async fn every_message_is_accounted_for_and_a_lost_one_is_found() {
        let correct = async {
            let load = load(0);
            let sent = load.send("send", wait_for_progress(&load)).await;
            let received = load.drain("receive").await;
            let (end_to_end_result, is_drained) =
                load.end_to_end(wait_for_progress(&load), Duration::from_secs(5)).await;
            assert!(is_drained && load.messages().lock().counts(Duration::ZERO, true).is_correct());
            for result in [&sent, &received, &end_to_end_result] {
                assert!(result.operations > 0 && result.errors == 0, "{result:?}");
            }
            assert!(
                sent.p50_us > 0 && end_to_end_result.p50_us > 0,
                "{sent:?} {end_to_end_result:?}"
            );
        };
        let lossy = async {
            let load = load(7);
            let (_, is_drained) =
                load.end_to_end(wait_for_progress(&load), Duration::from_millis(100)).await;
            let counts = load.messages().lock().counts(Duration::ZERO, is_drained);
            assert!(!is_drained && counts.lost == 1, "{counts:?}");
        };
        tokio::join!(correct, lossy);
    }
}
