//! An idle node rarely wakes up.
//!
//! The processor time of an idle node depends on the build and on the machine; `bench/peers/run
//! --points idle` measures it. This test counts wakeups, which vary much less.

use std::collections::BTreeMap;
use std::fs::{self, DirEntry};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use tercet_client::QueueAttributes;
use tercet_tests::local::LocalCluster;

/// A node wakes about 25 times a second, and up to 60 times on a busy machine. One more task that
/// polls every 20 ms exceeds the limit.
const MAX_WAKEUPS_PER_SECOND: f64 = 70.0;
const SAMPLE_DURATION: Duration = Duration::from_secs(2);
/// The first samples can include work that follows the start.
const MAX_SAMPLES: usize = 8;

/// How often each thread of the processes has gone to sleep, by the thread's folder in `/proc`.
fn wakeups(pids: &[String]) -> BTreeMap<PathBuf, f64> {
    let threads = pids.iter().flat_map(|pid| {
        fs::read_dir(format!("/proc/{pid}/task")).expect("list the threads").flatten()
    });
    let of_thread = |thread: DirEntry| {
        // A thread can end before its status is read.
        let status = fs::read_to_string(thread.path().join("status")).ok()?;
        let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
        Some((thread.path(), count.expect("line with the count").trim().parse().expect("number")))
    };
    threads.filter_map(of_thread).collect()
}

#[tokio::test]
async fn an_idle_node_rarely_wakes_up() {
    let cluster = LocalCluster::start();
    let client = cluster.client().await;
    client.create_queue("empty", QueueAttributes::default()).await.expect("create the queue");
    // Disconnect: the client's pings would wake the nodes.
    drop(client);
    let file = cluster.cluster_file();
    let nodes = file["queue"].as_array().expect("list of nodes");
    let pids: Vec<String> = nodes.iter().map(|node| node["pid"].to_string()).collect();
    let mut rates = Vec::new();
    for _ in 0..MAX_SAMPLES {
        let (before, started) = (wakeups(&pids), Instant::now());
        tokio::time::sleep(SAMPLE_DURATION).await;
        let after = wakeups(&pids);
        let added = after.iter().map(|(thread, count)| count - before.get(thread).unwrap_or(&0.0));
        let rate = added.sum::<f64>() / pids.len() as f64 / started.elapsed().as_secs_f64();
        assert!(rate > 0.0, "heartbeats wake the nodes");
        if rate <= MAX_WAKEUPS_PER_SECOND {
            return;
        }
        rates.push(rate);
    }
    panic!("wakeups per second and node: {rates:.0?}");
}
