//! Seeded faults on three simulated nodes, with a check of the clients' history.
//!
//! 1. Clients write and read during crashes, partitions, message loss and clock skew.
//! 2. All faults are healed. Every client must make progress, and the replicas must converge.
//! 3. Each acknowledged write must have been applied exactly once, each read must have returned the
//!    last acknowledged write, and the timestamps of entries (machine time) must never go back.
//!
//! `TERCET_SEED=7` runs one seed. Add a seed that found a bug to `REGRESSION_SEEDS`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tercet_machine::{RequestId, TimestampMs};
use tercet_replica::simulation::SimulatedCluster;
use tercet_replica::{ProposeError, ReadError};
use tokio::time::Instant;

use crate::register::{Command, Register, decode_number, register_key, write_count_key};

type Cluster = SimulatedCluster<Register>;

const CLIENTS: u32 = 4;
const FAULT_PHASE: Duration = Duration::from_secs(40);
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(60);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const HOUR_MS: i64 = 3_600_000;
/// Largest allowed difference between machine time and true time. It covers how far a skewed wall
/// clock can pull the machine time in one run, plus the lag that the leader corrects only
/// gradually.
const MAX_TIME_ERROR_MS: u64 = 15_000;
/// Number of random seeds, and the real time after which no further seed starts.
const RUNS: u64 = 50;
const TIME_BUDGET: std::time::Duration = std::time::Duration::from_secs(20);

/// Seeds that every build runs.
const REGRESSION_SEEDS: [(&str, u64); 4] = [
    ("quiet start", 1),
    ("leader killed twice", 2),
    ("clock an hour ahead", 3),
    ("one-way cut", 4),
];

/// A write for which a client has received the reply.
struct AcknowledgedWrite {
    client: u32,
    number: u64,
    /// The log index of its entry.
    index: u64,
    /// The machine time of its entry.
    stamp: TimestampMs,
}

#[derive(Default)]
struct RegisterHistory {
    acknowledged: Vec<AcknowledgedWrite>,
    /// Invariant violations found during the run.
    violations: Vec<String>,
}

struct RegisterRun {
    cluster: Cluster,
    history: Mutex<RegisterHistory>,
    is_stopping: AtomicBool,
}

struct RegisterClient {
    id: u32,
    /// The id of the client's session, or 0 until it is opened.
    session: u64,
    next_number: u64,
    rng: StdRng,
}

impl RegisterClient {
    fn new(id: u32, seed: u64) -> Self {
        Self {
            id,
            session: 0,
            next_number: 1,
            rng: StdRng::seed_from_u64(seed ^ (u64::from(id) << 32)),
        }
    }

    fn random_node(&mut self) -> u64 {
        self.rng.random_range(1..=3)
    }

    async fn run_until_stopped(mut self, run: Arc<RegisterRun>) -> Self {
        while !run.is_stopping.load(Ordering::Relaxed) {
            self.try_write(&run).await;
            tokio::time::sleep(Duration::from_millis(self.rng.random_range(1..60))).await;
        }
        self
    }

    /// Makes one attempt. After an unknown outcome the next attempt has the same request id.
    async fn try_write(&mut self, run: &RegisterRun) {
        if self.session == 0 {
            let Some(shard) = run.cluster.leader().and_then(|leader| run.cluster.shard(leader))
            else {
                return;
            };
            if let Ok(Ok(session)) =
                tokio::time::timeout(CALL_TIMEOUT, shard.open_session(self.id.into())).await
            {
                self.session = session;
            }
            return;
        }
        // The digest must be equal for all attempts of a request. Each attempt has a new random
        // body, so the sequence number is used as the digest.
        let (session, sequence) = (self.session, self.next_number);
        let request = RequestId { session, sequence, owner: self.id.into(), digest: sequence };
        let body = Bytes::from(vec![0; self.rng.random_range(0..200)]);
        let command = Command::Write { client: self.id, number: self.next_number, body };
        let node = self.random_node();
        match run.cluster.propose(node, request, &command, CALL_TIMEOUT).await {
            Ok(applied) => {
                let reply = applied.reply;
                let ahead = reply.stamp.0.saturating_sub(run.cluster.true_time_ms());
                if ahead > MAX_TIME_ERROR_MS {
                    run.report(format!(
                        "machine time of entry {} is {ahead} ms ahead",
                        reply.index
                    ));
                }
                run.history.lock().acknowledged.push(AcknowledgedWrite {
                    client: self.id,
                    number: self.next_number,
                    index: reply.index,
                    stamp: reply.stamp,
                });
                self.next_number += 1;
                self.check_read(run).await;
            }
            Err(ProposeError::Refused(refusal)) => {
                run.report(format!("client {} was refused: {refusal}", self.id));
            }
            Err(
                ProposeError::NotLeader { .. }
                | ProposeError::NotApplied(_)
                | ProposeError::Unknown(_),
            ) => {}
        }
    }

    /// Only this client writes its register, so a read must return its last acknowledged write.
    async fn check_read(&mut self, run: &RegisterRun) {
        let node = self.random_node();
        let key = register_key(self.id);
        let read = run
            .cluster
            .read(node, |view| view.rows.get(&key).map(|row| decode_number(row.as_ref())));
        match tokio::time::timeout(CALL_TIMEOUT, read).await {
            Ok(Ok(Ok(number))) if number != self.next_number - 1 => {
                run.report(format!(
                    "client {} read {number} after {} was acknowledged",
                    self.id,
                    self.next_number - 1
                ));
            }
            Ok(Ok(Err(failure))) => run.report(failure.to_string()),
            Ok(Ok(Ok(_)) | Err(ReadError::NotLeader { .. } | ReadError::Stopped(_))) | Err(_) => {}
        }
    }
}

impl RegisterRun {
    fn report(&self, violation: String) {
        self.history.lock().violations.push(violation);
    }

    /// Injects or heals one random fault.
    async fn inject_fault(&self, rng: &mut StdRng, skewed_node: u64) {
        let (node, other) = (rng.random_range(1..=3), rng.random_range(1..=3));
        let cluster = &self.cluster;
        match rng.random_range(0..12) {
            0 => cluster.kill(node).await,
            1 => cluster.kill_host(node).await,
            2 => {
                if let Some(leader) = cluster.leader() {
                    cluster.kill(leader).await;
                }
            }
            3..=5 => self.restart(node).await,
            6 => cluster.network().block(node, other),
            7 => {
                cluster.network().block(node, other);
                cluster.network().block(other, node);
            }
            8 => cluster.network().heal(),
            9 => cluster
                .network()
                .set_delay_and_loss(rng.random_range(100..50_000), rng.random_range(0..30)),
            10 => cluster.jump_clock(skewed_node, rng.random_range(-HOUR_MS..HOUR_MS)),
            _ => {
                // The transfer fails if the node is not the leader or the target is down.
                let _ = cluster.transfer_leader(node).await;
            }
        }
    }

    async fn restart(&self, node: u64) {
        if let Err(error) = self.cluster.restart(node).await {
            self.report(format!("node {node} does not restart: {error}"));
        }
    }

    async fn heal(&self) {
        self.cluster.network().heal();
        self.cluster.network().set_delay_and_loss(2_000, 0);
        self.cluster.reset_clocks();
        for node in 1..=3 {
            self.restart(node).await;
        }
    }

    /// Checks that every client completes one more write and that the replicas converge.
    async fn check_liveness(&self, clients: &mut [RegisterClient]) {
        let deadline = Instant::now() + LIVENESS_TIMEOUT;
        for client in clients {
            let before = client.next_number;
            while client.next_number == before && Instant::now() < deadline {
                client.try_write(self).await;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            if client.next_number == before {
                self.report(format!("client {} makes no progress after healing", client.id));
            }
        }
        loop {
            let hashes = self.cluster.state_hashes();
            if hashes.len() == 3 && hashes.iter().all(|hash| *hash == hashes[0]) {
                return self.check_time().await;
            }
            if Instant::now() > deadline {
                return self.report(format!("the replicas differ: {hashes:?}"));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Checks that machine time is close to true time once the clock skew is gone.
    async fn check_time(&self) {
        tokio::time::sleep(CALL_TIMEOUT * 2).await;
        let leader = self.cluster.leader().unwrap_or(1);
        match self.cluster.read(leader, |view| view.now).await {
            Ok(now) if now.0.abs_diff(self.cluster.true_time_ms()) <= MAX_TIME_ERROR_MS => {}
            other => {
                self.report(format!("machine time is wrong after healing: {other:?}"));
            }
        }
    }

    /// Compares the rows with the history. Returns the number of acknowledged writes.
    fn check_history(&self, clients: &[RegisterClient]) -> Result<usize, String> {
        let mut history = std::mem::take(&mut *self.history.lock());
        let shard = self
            .cluster
            .running()
            .first()
            .and_then(|node| self.cluster.shard(*node))
            .ok_or("no node is running")?;
        let apply_count = |client, number| {
            let row = shard
                .read_stale(|view| view.rows.get(&write_count_key(client, number)).ok().flatten());
            decode_number(row.ok().flatten().as_ref())
        };
        for AcknowledgedWrite { client, number, index, .. } in &history.acknowledged {
            let apply_count = apply_count(*client, *number);
            if apply_count != 1 {
                history.violations.push(format!(
                    "write {number} of client {client} at {index} was applied {apply_count} times"
                ));
            }
        }
        for client in clients {
            // The outcome of the last attempt is unknown.
            if apply_count(client.id, client.next_number) > 1 {
                history.violations.push(format!(
                    "write {} of client {} was applied twice",
                    client.next_number, client.id
                ));
            }
        }
        history.acknowledged.sort_by_key(|write| write.index);
        for pair in history.acknowledged.windows(2) {
            if pair[0].stamp > pair[1].stamp {
                history.violations.push(format!(
                    "machine time went back between entries {} and {}",
                    pair[0].index, pair[1].index
                ));
            }
        }
        if history.violations.is_empty() {
            Ok(history.acknowledged.len())
        } else {
            Err(history.violations.join("\n"))
        }
    }
}

/// Runs the clients while `nemesis` injects faults, then heals the cluster and checks the history.
/// Returns the number of acknowledged writes. The error lists all violations.
async fn run_seed(
    seed: u64,
    nemesis: impl AsyncFnOnce(&RegisterRun, &mut StdRng),
) -> Result<usize, String> {
    let cluster = Cluster::start(seed, 3).await.map_err(|error| error.to_string())?;
    let run = Arc::new(RegisterRun {
        cluster,
        history: Mutex::default(),
        is_stopping: AtomicBool::new(false),
    });
    let clients = (1..=CLIENTS)
        .map(|id| tokio::spawn(RegisterClient::new(id, seed).run_until_stopped(Arc::clone(&run))));
    let clients: Vec<_> = clients.collect();
    nemesis(&run, &mut StdRng::seed_from_u64(seed)).await;
    run.heal().await;
    run.is_stopping.store(true, Ordering::Relaxed);
    let mut stopped = Vec::new();
    for client in clients {
        stopped.push(client.await.map_err(|error| format!("a client panicked: {error}"))?);
    }
    run.check_liveness(&mut stopped).await;
    let result = run.check_history(&stopped);
    for node in 1..=3 {
        run.cluster.kill(node).await;
    }
    result
}

async fn random_faults(run: &RegisterRun, rng: &mut StdRng) {
    let deadline = Instant::now() + FAULT_PHASE;
    let skewed_node = rng.random_range(1..=3);
    while Instant::now() < deadline {
        // One pause in four is long enough for the cluster to recover.
        let pause = if rng.random_range(0..4) == 0 { 4_000 } else { rng.random_range(50..900) };
        tokio::time::sleep(Duration::from_millis(pause)).await;
        run.inject_fault(rng, skewed_node).await;
    }
}

/// Runs a future with paused time and a seeded scheduler.
fn in_simulated_time<T>(seed: u64, run: impl Future<Output = T>) -> T {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_be_bytes());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(tokio::runtime::RngSeed::from_bytes(&bytes))
        .build();
    runtime.expect("a runtime starts").block_on(run)
}

fn check_seed(name: &str, seed: u64) -> usize {
    match in_simulated_time(seed, run_seed(seed, random_faults)) {
        Ok(acknowledged) => acknowledged,
        Err(violations) => panic!("TERCET_SEED={seed} ({name}) failed:\n{violations}"),
    }
}

#[test]
fn regression_seeds_lose_no_write() {
    let given_seed: Option<u64> =
        std::env::var("TERCET_SEED").ok().map(|seed| seed.parse().expect("a seed is a number"));
    let seeds = given_seed.map_or(REGRESSION_SEEDS.to_vec(), |seed| vec![("given", seed)]);
    for (name, seed) in seeds {
        check_seed(name, seed);
    }
}

#[test]
fn random_seeds_lose_no_write() {
    let base: u64 = rand::random();
    let started = std::time::Instant::now();
    let (mut runs, mut acknowledged) = (0, 0);
    while runs < RUNS && started.elapsed() < TIME_BUDGET {
        acknowledged += check_seed("random", base.wrapping_add(runs));
        runs += 1;
    }
    eprintln!("{runs} runs from seed {base}: {acknowledged} acknowledged writes, none lost");
    assert!(acknowledged > 0, "no write was acknowledged");
}

#[test]
fn checker_detects_synced_writes_lost_on_all_disks() {
    let result = in_simulated_time(
        9,
        run_seed(9, async |run: &RegisterRun, _: &mut StdRng| {
            tokio::time::sleep(Duration::from_secs(5)).await;
            for node in 1..=3 {
                run.cluster.kill(node).await;
            }
            for node in 1..=3 {
                run.cluster.lose_synced_entries(node, 20);
            }
        }),
    );
    let violations = result.expect_err("the checker missed the lost writes");
    assert!(violations.contains("was applied 0 times"), "{violations}");
}
