//! Tests that waiting receives are served in order, are proposed only when there is a message for
//! them, and never wait while a message is ready.

use std::future::pending;
use std::sync::atomic::AtomicBool;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::*;
use crate::service::error::ServiceRefusal;

const KEY: Key = (ShardId(1), QueueId(7));
const LONG_WAIT: Duration = Duration::from_secs(20);

/// A queue without a state machine: entries are applied in order, after a random delay.
struct FakeQueue {
    waiters: Arc<Waiters>,
    log: mpsc::UnboundedSender<LogEntry>,
    state: Arc<FakeState>,
}

#[derive(Default)]
struct FakeState {
    waiters: Arc<Waiters>,
    /// Calls of [`MessageSource::ready`].
    checks: AtomicU64,
    ready: AtomicU64,
    /// Receives that were proposed.
    receives: AtomicU64,
    is_deleted: AtomicBool,
    applied: watch::Sender<u64>,
}

enum LogEntry {
    Send(u64, oneshot::Sender<()>),
    Receive(u32, oneshot::Sender<u64>),
}

impl FakeState {
    fn add(&self, messages: u64) {
        self.ready.fetch_add(messages, Ordering::SeqCst);
        self.apply_entry_for(KEY.1);
    }

    fn apply_entry_for(&self, queue: QueueId) {
        self.waiters.notify_change(KEY.0, queue);
        self.applied.send_modify(|index| *index += 1);
    }
}

impl MessageSource for FakeState {
    fn ready(&self) -> ServiceResult<ReadyMessages> {
        self.checks.fetch_add(1, Ordering::SeqCst);
        if self.is_deleted.load(Ordering::SeqCst) {
            return Err(ServiceRefusal::QueueNotFound.into());
        }
        Ok(ReadyMessages::Count(self.ready.load(Ordering::SeqCst)))
    }

    fn standing_receive(&self) -> Option<StandingReceive> {
        None
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    async fn deposed(&self) {
        pending::<()>().await;
    }
}

async fn apply(mut log: mpsc::UnboundedReceiver<LogEntry>, state: Arc<FakeState>, mut rng: StdRng) {
    while let Some(entry) = log.recv().await {
        sleep(Duration::from_millis(rng.random_range(0..3))).await;
        match entry {
            LogEntry::Send(messages, reply) => {
                state.add(messages);
                // The send may have been cancelled.
                let _ = reply.send(());
            }
            LogEntry::Receive(_, reply) if reply.is_closed() => {}
            LogEntry::Receive(count, reply) => {
                let taken = state.ready.load(Ordering::SeqCst).min(count.into());
                state.ready.fetch_sub(taken, Ordering::SeqCst);
                state.apply_entry_for(KEY.1);
                let (state, delay) =
                    (Arc::clone(&state), Duration::from_millis(rng.random_range(0..4)));
                tokio::spawn(async move {
                    // The reply comes after other waiters have seen that the entry was applied.
                    sleep(delay).await;
                    if reply.send(taken).is_err() {
                        // The receive was cancelled, so its messages become ready again.
                        state.add(taken);
                    }
                });
            }
        }
    }
}

impl FakeQueue {
    fn new(seed: u64) -> Arc<Self> {
        let (log, entries) = mpsc::unbounded_channel();
        let state = Arc::new(FakeState::default());
        tokio::spawn(apply(entries, Arc::clone(&state), StdRng::seed_from_u64(seed)));
        Arc::new(Self { waiters: Arc::clone(&state.waiters), log, state })
    }

    /// Returns how many messages were received, or `None` if the queue was deleted.
    async fn receive(&self, count: u32, wait: Duration) -> Option<u64> {
        let (waiter, until) = (self.waiters.join(KEY.0, KEY.1), Instant::now() + wait);
        loop {
            let waited = waiter.wait(&*self.state, count, until, &mut pending()).await;
            let WaitResult::Propose(reservation) = waited.ok()? else { return Some(0) };
            let (reply, replied) = oneshot::channel();
            self.state.receives.fetch_add(1, Ordering::SeqCst);
            // The log lives as long as the queue.
            let _ = self.log.send(LogEntry::Receive(count, reply));
            let taken = replied.await.unwrap_or(0);
            drop(reservation);
            if taken > 0 {
                return Some(taken);
            }
        }
    }

    async fn send(&self, messages: u64) {
        let (reply, replied) = oneshot::channel();
        // The log lives as long as the queue.
        let _ = self.log.send(LogEntry::Send(messages, reply));
        replied.await.expect("the send is applied");
    }

    fn receives(&self) -> u64 {
        self.state.receives.load(Ordering::SeqCst)
    }

    fn has_waiters(&self) -> bool {
        !self.waiters.0.lock().is_empty()
    }

    /// Starts a receive that waits behind those before it.
    async fn start_receive(
        self: &Arc<Self>,
        tasks: &mut JoinSet<(usize, Option<u64>)>,
        count: u32,
    ) {
        let (queue, number) = (Arc::clone(self), tasks.len());
        tasks.spawn(async move { (number, queue.receive(count, LONG_WAIT).await) });
        sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn entries_for_other_queues_wake_no_waiter() {
    let (queue, mut tasks) = (FakeQueue::new(1), JoinSet::new());
    queue.start_receive(&mut tasks, 1).await;
    let checks = queue.state.checks.load(Ordering::SeqCst);
    for _ in 0..100 {
        queue.state.apply_entry_for(QueueId(8));
        sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(queue.state.checks.load(Ordering::SeqCst), checks);
    queue.send(1).await;
    timeout(POLL_INTERVAL / 2, tasks.join_next()).await.expect("its own queue wakes it");
}

#[tokio::test(start_paused = true)]
async fn a_message_costs_one_command_however_many_receives_wait() {
    let (queue, mut tasks) = (FakeQueue::new(1), JoinSet::new());
    for _ in 0..100 {
        queue.start_receive(&mut tasks, 10).await;
    }
    queue.send(1).await;
    while let Some(joined) = tasks.join_next().await {
        let (number, taken) = joined.expect("the task does not panic");
        assert_eq!(taken, Some(u64::from(number == 0)), "{number}: the first one is served");
    }
    assert_eq!((queue.receives(), queue.has_waiters()), (1, false));
}

#[tokio::test(start_paused = true)]
async fn earlier_receives_take_what_they_want_and_leave_the_rest() {
    let (queue, mut tasks) = (FakeQueue::new(2), JoinSet::new());
    for count in [1, 3, 128, 128] {
        queue.start_receive(&mut tasks, count).await;
    }
    let started = Instant::now();
    queue.send(9).await;
    let mut taken = [0; 3];
    for _ in 0..3 {
        let (number, count) =
            tasks.join_next().await.expect("three are served").expect("the task does not panic");
        taken[number] = count.expect("the queue is there");
    }
    assert!(started.elapsed() < POLL_INTERVAL);
    assert_eq!((taken, queue.receives()), ([1, 3, 5], 3), "the fourth would find nothing");
}

#[tokio::test(start_paused = true)]
async fn the_next_receive_is_served_when_the_first_is_cancelled_and_a_deletion_ends_all() {
    let (queue, mut tasks) = (FakeQueue::new(3), JoinSet::new());
    let first = tokio::spawn({
        let queue = Arc::clone(&queue);
        async move { queue.receive(1, LONG_WAIT).await }
    });
    sleep(Duration::from_millis(1)).await;
    for _ in 0..50 {
        queue.start_receive(&mut tasks, 1).await;
    }
    first.abort();
    assert!(first.await.is_err_and(|joined| joined.is_cancelled()));
    let started = Instant::now();
    queue.send(1).await;
    assert_eq!(
        tasks.join_next().await.expect("one is served").expect("the task does not panic"),
        (0, Some(1))
    );
    queue.state.is_deleted.store(true, Ordering::SeqCst);
    queue.state.add(0);
    while let Some(joined) = tasks.join_next().await {
        assert_eq!(joined.expect("the task does not panic").1, None);
    }
    assert!(started.elapsed() < POLL_INTERVAL);
    assert!(!queue.has_waiters());
}

#[tokio::test(start_paused = true)]
async fn a_receive_without_a_wait_does_not_queue_behind_waiters() {
    let (queue, mut tasks) = (FakeQueue::new(4), JoinSet::new());
    let receive_now = || queue.receive(10, Duration::ZERO);
    assert_eq!(
        (receive_now().await, queue.receives()),
        (Some(0), 0),
        "a receive of an empty queue is not proposed"
    );
    queue.send(3).await;
    assert_eq!(receive_now().await, Some(3));
    queue.start_receive(&mut tasks, 10).await;
    let started = Instant::now();
    assert_eq!((receive_now().await, started.elapsed()), (Some(0), Duration::ZERO));
}

/// Receives with random waits, counts and cancellations, and counts the messages.
async fn consume(queue: Arc<FakeQueue>, received: Arc<AtomicU64>, mut rng: StdRng) {
    loop {
        let wait = [Duration::ZERO, Duration::from_millis(rng.random_range(1..30)), LONG_WAIT]
            [rng.random_range(0..3)];
        let count = [1, 2, 10, 128][rng.random_range(0..4)];
        // Some receives are cancelled, while they wait or after they have proposed.
        let is_cancelled = rng.random_range(0..3) == 0;
        let cancel_after =
            if is_cancelled { Duration::from_millis(rng.random_range(0..6)) } else { LONG_WAIT };
        let taken = timeout(cancel_after, queue.receive(count, wait)).await.ok().flatten();
        received.fetch_add(taken.unwrap_or(0), Ordering::SeqCst);
        sleep(Duration::from_millis(rng.random_range(1..4))).await;
    }
}

#[tokio::test(start_paused = true)]
async fn no_message_is_left_while_receives_come_and_go() {
    for seed in 0..60 {
        let (queue, received, mut rng) =
            (FakeQueue::new(seed), Arc::new(AtomicU64::new(0)), StdRng::seed_from_u64(seed));
        let mut consumers = JoinSet::new();
        for _ in 0..rng.random_range(1..8) {
            let rng = StdRng::seed_from_u64(rng.random());
            consumers.spawn(consume(Arc::clone(&queue), Arc::clone(&received), rng));
        }
        let mut sent = 0;
        for burst in 0..12 {
            for _ in 0..rng.random_range(1..4) {
                let messages = rng.random_range(1..4);
                queue.send(messages).await;
                sent += messages;
            }
            let started = Instant::now();
            while received.load(Ordering::SeqCst) < sent {
                let is_soon = started.elapsed() < POLL_INTERVAL / 2;
                assert!(is_soon, "seed {seed}: burst {burst} is not received");
                sleep(Duration::from_millis(1)).await;
            }
        }
        consumers.shutdown().await;
        let end = (received.load(Ordering::SeqCst), queue.has_waiters());
        assert_eq!(end, (sent, false), "seed {seed}");
    }
}
