//! Background producers that measure how long an operation on the cluster stalls sends.
//!
//! A gap is the time between two acknowledged sends to one queue. The baseline is the longest gap
//! while no operation runs, so it shows how slow the machine is. An operation may cause a gap of 3
//! s plus a multiple of the baseline.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tercet_client::{Client, Receive};
use tercet_wait::Wait;
use tokio::task::JoinHandle;

use crate::fixtures::{bodies, message};

/// There are enough queues that each shard has some.
pub(crate) const QUEUES: [&str; 4] = ["work-0", "work-1", "work-2", "work-3"];
const TIMEOUT: Duration = Duration::from_secs(60);
/// A leadership transfer and the clients' redirect take milliseconds. The rest is a margin for five
/// nodes that share one disk and a few cores.
const GAP_ALLOWANCE: Duration = Duration::from_secs(3);
const BASELINE_FACTOR: u32 = 4;
/// Pause between two sends of a producer. Without it the producers take all processor time.
const SEND_PAUSE: Duration = Duration::from_millis(15);

/// A send that the cluster has acknowledged.
pub(crate) struct AcknowledgedSend {
    pub(crate) queue_index: usize,
    /// The number in the message's body.
    pub(crate) number: u64,
    pub(crate) acknowledged_at: Instant,
}

/// The longest gap of any queue since `since`.
pub(crate) fn longest_gap(sent: &[AcknowledgedSend], since: Instant) -> Duration {
    let gap = |queue_index: usize| {
        let sends = sent.iter().filter(|send| send.queue_index == queue_index);
        let times: Vec<Instant> =
            sends.map(|send| send.acknowledged_at).filter(|at| *at >= since).collect();
        times.windows(2).map(|pair| pair[1].duration_since(pair[0])).max().unwrap_or_default()
    };
    (0..QUEUES.len()).map(gap).max().unwrap_or_default()
}

/// The longest gap that an operation may cause, given the gap without any operation.
pub(crate) fn max_gap(baseline: Duration) -> Duration {
    GAP_ALLOWANCE + baseline * BASELINE_FACTOR
}

/// One producer per queue that sends numbered messages continuously.
pub(crate) struct Traffic {
    sent: Arc<Mutex<Vec<AcknowledgedSend>>>,
    stop: Arc<AtomicBool>,
    producers: Vec<JoinHandle<()>>,
    /// The longest gap that the first call of [`Self::check_gap`] measured.
    baseline: OnceLock<Duration>,
}

impl Traffic {
    pub(crate) fn start(client: &Client) -> Self {
        let (sent, stop) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicBool::new(false)));
        let next_number = Arc::new(AtomicU64::new(0));
        let produce = |(queue_index, queue): (usize, &'static str)| {
            let (client, next_number) = (client.clone(), Arc::clone(&next_number));
            let (sent, stop) = (Arc::clone(&sent), Arc::clone(&stop));
            tokio::spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    let number = next_number.fetch_add(1, Ordering::Relaxed);
                    let message = message(&format!("message {number} of some length"));
                    client.send(queue, vec![message]).await.expect("send");
                    let acknowledged_at = Instant::now();
                    sent.lock().push(AcknowledgedSend { queue_index, number, acknowledged_at });
                    tokio::time::sleep(SEND_PAUSE).await;
                }
            })
        };
        let producers = QUEUES.into_iter().enumerate().map(produce).collect();
        Self { sent, stop, producers, baseline: OnceLock::new() }
    }

    /// Waits for 100 more sends, checks the longest gap since `since`, and sets `since` to now.
    pub(crate) async fn check_gap(&self, operation: &str, since: &mut Instant) {
        let target = self.sent.lock().len() + 100;
        let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(10));
        while self.sent.lock().len() < target {
            wait.sleep(format!("{operation}: the producers make no progress")).await;
        }
        let gap = longest_gap(&self.sent.lock(), *since);
        let limit = max_gap(*self.baseline.get_or_init(|| gap));
        eprintln!("{operation}: longest gap of a queue {} ms", gap.as_millis());
        assert!(gap < limit, "{operation}: sends stalled for {gap:?}, limit {limit:?}");
        *since = Instant::now();
    }

    /// Stops the producers. Returns the numbers of all acknowledged messages.
    pub(crate) async fn stop(self) -> BTreeSet<u64> {
        self.stop.store(true, Ordering::Relaxed);
        for producer in self.producers {
            producer.await.expect("join the producer");
        }
        self.sent.lock().iter().map(|send| send.number).collect()
    }
}

/// Receives and acknowledges all messages of [`QUEUES`]. Returns their numbers.
pub(crate) async fn drain(client: &Client) -> BTreeSet<u64> {
    let mut numbers = BTreeSet::new();
    for queue in QUEUES {
        loop {
            let lease = Some(Duration::from_secs(600));
            let options = Receive { max_messages: 128, lease, ..Receive::default() };
            let messages = client.receive(queue, options).await.expect("receive");
            if messages.is_empty() {
                break;
            }
            let number = |body: &String| body.split(' ').nth(1)?.parse::<u64>().ok();
            numbers.extend(bodies(&messages).iter().filter_map(number));
            let receipts: Vec<_> = messages.iter().map(|message| message.receipt.clone()).collect();
            client.ack(queue, &receipts).await.expect("ack");
        }
    }
    numbers
}
