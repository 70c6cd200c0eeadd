//! How long clients wait when a leader is killed, hangs, or shuts down.
//!
//! The gap is the longest time between two acknowledged sends, over all producers.
//! The limits are generous, because the machine may be busy. The measured gaps are printed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tercet_client::{Client, NewMessage, QueueAttributes};
use tercet_tests::local::LocalCluster;
use tercet_wait::Wait;
use tokio::task::JoinHandle;

const PRODUCERS: usize = 4;
const TRIALS: usize = 5;
/// `tercet dev kill leader` kills the leader of this shard.
const FIRST_SHARD: u32 = 1;
const TIMEOUT: Duration = Duration::from_secs(30);
/// Process states in `/proc/PID/stat`.
const ZOMBIE: char = 'Z';
const STOPPED: char = 'T';

fn message() -> NewMessage {
    NewMessage { body: Bytes::from_static(b"a body of some length"), ..NewMessage::default() }
}

/// Producers that send continuously, and the time of each acknowledgement.
struct TimedProducers {
    ack_times: Arc<Mutex<Vec<Instant>>>,
    stop: Arc<AtomicBool>,
    producers: Vec<JoinHandle<()>>,
}

impl TimedProducers {
    fn start(client: &Client, queue: &str) -> Self {
        let (ack_times, stop) =
            (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicBool::new(false)));
        let produce = |_| {
            let (client, queue) = (client.clone(), queue.to_owned());
            let (ack_times, stop) = (Arc::clone(&ack_times), Arc::clone(&stop));
            tokio::spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    client.send(&queue, vec![message()]).await.expect("send");
                    ack_times.lock().push(Instant::now());
                }
            })
        };
        let producers = (0..PRODUCERS).map(produce).collect();
        Self { ack_times, stop, producers }
    }

    /// Waits for 100 acknowledgements after `since`.
    async fn wait_for_progress(&self, since: Instant) {
        let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(10));
        while self.ack_times.lock().iter().filter(|at| **at > since).count() < 100 {
            wait.sleep("the producers make no progress").await;
        }
    }

    /// The longest time without an acknowledgement since `since`.
    fn longest_gap(&self, since: Instant) -> Duration {
        let ack_times = self.ack_times.lock();
        let recent: Vec<_> = ack_times.iter().filter(|at| **at >= since).collect();
        recent.windows(2).map(|pair| pair[1].duration_since(*pair[0])).max().unwrap_or_default()
    }

    async fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        for producer in self.producers {
            producer.await.expect("join the producer");
        }
    }
}

/// A cluster, a client, and a queue in the first shard.
async fn start_cluster() -> (LocalCluster, Client, String) {
    let cluster = LocalCluster::start();
    let client = cluster.client().await;
    for number in 0..16 {
        let queue = format!("failover-{number}");
        client.create_queue(&queue, QueueAttributes::default()).await.expect("create the queue");
        let sent = client.send(&queue, vec![message()]).await.expect("send");
        if sent.durability.is_some_and(|durability| durability.shard == FIRST_SHARD) {
            return (cluster, client, queue);
        }
    }
    panic!("no queue is in the first shard");
}

/// The names and pids of the nodes.
fn nodes(cluster: &LocalCluster) -> Vec<(String, u64)> {
    let file = cluster.cluster_file();
    let nodes = file["queue"].as_array().expect("list of nodes");
    let name_and_pid =
        |node: &serde_json::Value| Some((node["node"].as_str()?.to_owned(), node["pid"].as_u64()?));
    nodes.iter().filter_map(name_and_pid).collect()
}

/// Waits until the process of a node is gone or is in one of the `states` of `/proc/PID/stat`.
/// Returns the node's name.
fn wait_for_node_in_state(cluster: &LocalCluster, states: &[char]) -> String {
    let is_in_state = |pid: u64| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        stat.rsplit_once(") ")
            .and_then(|(_, rest)| rest.chars().next())
            .is_none_or(|state| states.contains(&state))
    };
    let wait = Wait::up_to(Duration::from_secs(30)).every(Duration::from_millis(10));
    loop {
        if let Some((node, _)) = nodes(cluster).into_iter().find(|(_, pid)| is_in_state(*pid)) {
            return node;
        }
        wait.sleep_blocking("no node received the signal");
    }
}

/// Prints the gaps and returns their median.
fn report_median(what: &str, mut gaps: Vec<Duration>) -> Duration {
    gaps.sort_unstable();
    let median = gaps[gaps.len() / 2];
    let texts: Vec<String> = gaps.iter().map(|gap| gap.as_millis().to_string()).collect();
    eprintln!("{what}: median {} ms of [{}] ms", median.as_millis(), texts.join(", "));
    median
}

#[tokio::test(flavor = "multi_thread")]
async fn gap_is_short_when_the_leader_is_killed() {
    let (cluster, client, queue) = start_cluster().await;
    let producers = TimedProducers::start(&client, &queue);
    let mut gaps = Vec::new();
    for _ in 0..TRIALS {
        producers.wait_for_progress(Instant::now()).await;
        let since = Instant::now();
        cluster.run_ok(&["dev", "kill", "leader", "--signal", "9"]);
        producers.wait_for_progress(Instant::now()).await;
        gaps.push(producers.longest_gap(since));
        cluster.run_ok(&["dev", "start", &wait_for_node_in_state(&cluster, &[ZOMBIE])]);
    }
    producers.stop().await;
    let median = report_median("gap after SIGKILL of the leader", gaps);
    assert!(median < Duration::from_millis(600), "a closed connection must start an election");
}

#[tokio::test(flavor = "multi_thread")]
async fn gap_is_about_a_second_when_the_leader_hangs() {
    let (cluster, client, queue) = start_cluster().await;
    let producers = TimedProducers::start(&client, &queue);
    let mut gaps = Vec::new();
    for _ in 0..TRIALS {
        producers.wait_for_progress(Instant::now()).await;
        let since = Instant::now();
        cluster.run_ok(&["dev", "kill", "leader", "--signal", "STOP"]);
        let hanging = wait_for_node_in_state(&cluster, &[STOPPED]);
        producers.wait_for_progress(Instant::now()).await;
        gaps.push(producers.longest_gap(since));
        cluster.run_ok(&["dev", "kill", &hanging, "--signal", "CONT"]);
    }
    producers.stop().await;
    let median = report_median("gap after SIGSTOP of the leader", gaps);
    assert!(median < Duration::from_millis(1500), "missed heartbeats must start an election");
}

/// The command waits two seconds for the leader, and the election takes one.
#[test]
fn status_shows_the_successor_of_a_leader_that_has_just_begun_to_hang() {
    let cluster = LocalCluster::start();
    let mut verdicts = Vec::new();
    for _ in 0..TRIALS {
        cluster.wait_until_healthy();
        cluster.run_ok(&["dev", "kill", "leader", "--signal", "STOP"]);
        let status = cluster.run_json(&["cluster", "status"]);
        verdicts.push(status["health"].clone());

        let hanging = wait_for_node_in_state(&cluster, &[STOPPED]);
        cluster.run_ok(&["dev", "kill", &hanging, "--signal", "CONT"]);
    }

    let degraded = verdicts.iter().filter(|verdict| *verdict == "degraded").count();
    assert!(degraded > TRIALS / 2, "{verdicts:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn gap_is_short_when_the_leader_shuts_down() {
    let (cluster, client, queue) = start_cluster().await;
    let producers = TimedProducers::start(&client, &queue);
    let mut gaps = Vec::new();
    for _ in 0..TRIALS {
        producers.wait_for_progress(Instant::now()).await;
        let since = Instant::now();
        cluster.run_ok(&["dev", "kill", "leader", "--signal", "TERM"]);
        let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(10));
        while nodes(&cluster)
            .iter()
            .all(|(_, pid)| std::fs::exists(format!("/proc/{pid}/exe")).unwrap_or(false))
        {
            wait.sleep("the node did not stop").await;
        }
        producers.wait_for_progress(Instant::now()).await;
        gaps.push(producers.longest_gap(since));
        cluster.run_ok(&["dev", "start", &wait_for_node_in_state(&cluster, &[ZOMBIE])]);
    }
    producers.stop().await;
    let median = report_median("gap of a clean stop of the leader", gaps);
    assert!(median < Duration::from_millis(500), "a stopping leader must transfer leadership");
}
