//! One run of the simulation of the payment app, which is determined by its seed.
//!
//! Clients move money and open red packets while the nemesis injects faults. Then all faults are
//! healed, and the remaining work must finish in time (the liveness check). Finally the invariants
//! are checked against the clients' history and the final state.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use redpacket_ledger::{Currency, CustomerKind, OpenAccount, Operation};
use redpacket_packets::{Command, Reply, SetId};
use tokio::time::Instant;

use super::client::AppClient;
use super::environment::{ACCOUNTS, CHAT, Environment, OWNER, account, users_of};
use super::harness::MEMBERS;
use super::nemesis::{FAULT_PHASE, QUIET_PHASE, inject_fault};
use super::queues::QueueCluster;
use super::{final_state, invariants, ledger_workload, packet_workload, workers};

const PAYERS: u64 = 3;
const OPENERS: u64 = 2;
/// The number of workers in each set.
const WORKERS: u64 = 2;
/// The client id of the task that sends packets. It differs from the ids of the payers.
const SENDER_CLIENT_ID: u64 = 100;

/// Counts of a successful run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AppStats {
    pub(crate) postings: u64,
    pub(crate) packets: u64,
    /// Shares of red packets that users claimed.
    pub(crate) claims: u64,
    /// Requests that a client gave up without learning their outcome.
    pub(crate) unknown_outcomes: u64,
    /// Faults injected or healed.
    pub(crate) faults: u64,
    /// A hash that is equal for identical runs.
    pub(crate) fingerprint: u64,
}

/// Injects faults into all clusters and loses outbox records between them.
pub(crate) async fn random_faults(env: &Environment, rng: &mut StdRng) {
    let deadline = Instant::now() + FAULT_PHASE;
    let skewed_node = rng.random_range(1..=MEMBERS);
    env.outbox_network.set_loss(rng.random_range(0..200));
    while Instant::now() < deadline {
        // A cluster gets as many faults whatever the number of sets.
        let clusters = 2 * env.sets.len() as u64 + 1;
        let pause_ms = if rng.random_range(0..2 * clusters) == 0 {
            1_500
        } else {
            rng.random_range(80..1_200) / clusters
        };
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        let set = env.random_set(rng);
        let result = match rng.random_range(0..clusters) {
            0 => inject_fault(&env.queues.harness, rng, skewed_node).await,
            odd if odd % 2 == 1 => inject_fault(&set.ledger, rng, skewed_node).await,
            _ => inject_fault(&set.packets, rng, skewed_node).await,
        };
        env.report_if_err(result);
    }
}

/// Injects nothing, for bugs that show without faults.
pub(crate) async fn no_faults(_: &Environment, _: &mut StdRng) {
    tokio::time::sleep(QUIET_PHASE).await;
}

/// Runs the workloads while `nemesis` injects faults, heals them, and checks the invariants. The
/// error lists the violations and the injected faults.
pub(crate) async fn run_seed(
    seed: u64,
    liveness_timeout: Duration,
    nemesis: impl AsyncFnOnce(&Environment, &mut StdRng),
) -> Result<AppStats, String> {
    let env = Arc::new(Environment::start(seed).await?);
    let persistent_client = |number: u64| {
        let rng = StdRng::seed_from_u64(seed ^ (number << 40));
        AppClient { rng, may_give_up: false }
    };
    let unreliable_client =
        |number: u64| AppClient { may_give_up: true, ..persistent_client(number) };
    let ids = || env.sets.iter().map(|set| set.id);
    join_all(ids().map(|set| prepare_set(&env, persistent_client(200 + u64::from(set.0)), set)))
        .await;
    prepare_chat(&env, persistent_client(1)).await;
    let mut clients =
        vec![tokio::spawn(packet_workload::change_members(Arc::clone(&env), unreliable_client(4)))];
    for client_id in 1..=PAYERS {
        clients.push(tokio::spawn(ledger_workload::pay(
            Arc::clone(&env),
            client_id,
            unreliable_client(10 + client_id),
        )));
    }
    clients.push(tokio::spawn(ledger_workload::audit_replicas(
        Arc::clone(&env),
        persistent_client(2),
    )));
    clients.push(tokio::spawn(packet_workload::send_packets(
        Arc::clone(&env),
        SENDER_CLIENT_ID,
        unreliable_client(3),
    )));
    for client_id in 1..=OPENERS {
        clients.push(tokio::spawn(packet_workload::open_packets(
            Arc::clone(&env),
            unreliable_client(20 + client_id),
        )));
    }
    let spawn_worker = |(client_id, set)| {
        tokio::spawn(workers::work(Arc::clone(&env), persistent_client(client_id), set))
    };
    let worker_sets = (0..WORKERS).flat_map(|_| ids());
    let worker_tasks: Vec<_> = (30..).zip(worker_sets).map(spawn_worker).collect();
    nemesis(&env, &mut StdRng::seed_from_u64(seed)).await;
    env.heal(liveness_timeout).await;
    let on_panic = |error| format!("a task panicked: {error}");
    for task in clients {
        task.await.map_err(on_panic)?;
    }
    while !final_state::is_idle(&env).await && !env.is_past_deadline() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    if env.is_past_deadline() {
        env.report("progress: work is still pending after healing".to_owned());
    }
    env.stop_workers();
    for worker in worker_tasks {
        worker.await.map_err(on_panic)?;
    }
    env.wait_for_equal_replicas().await;
    let final_state = final_state::read_all(&env).await;
    let (fingerprint, faults) = (env.fingerprint(), env.fault_count());
    env.shut_down().await;
    let mut history = std::mem::take(&mut *env.history.lock());
    let final_state = final_state.unwrap_or_else(|error| {
        history.violations.push(error);
        final_state::FinalState::default()
    });
    let result = invariants::check_invariants(&history, &final_state).map(|stats| AppStats {
        faults,
        fingerprint,
        ..stats
    });
    result.map_err(|violations| format!("{violations}\n{}", env.fault_log()))
}

/// Creates the queues, the funded accounts and the users of a set.
async fn prepare_set(env: &Environment, mut client: AppClient, set: SetId) {
    QueueCluster::create_queues(env, &mut client, set).await;
    let shard = set.ledger_shard();
    for account in (1..=ACCOUNTS).map(|number| account(shard, number)) {
        let open = OpenAccount { account, kind: CustomerKind::User, currency: Currency::CNY };
        for operation in [Operation::OpenAccount(open), ledger_workload::initial_funding(account)] {
            let result = client.execute(env, shard, operation.clone()).await;
            if !matches!(result, Some(Ok(_))) {
                env.report(format!("unexpected reply to {operation:?}: {result:?}"));
            }
        }
    }
    for user in users_of(set) {
        let command = Command::RegisterUser { user, name: packet_workload::name(user) };
        expect_done(env, &mut client, set, &command).await;
    }
}

/// Creates the chat with the users of all sets.
async fn prepare_chat(env: &Environment, mut client: AppClient) {
    let (name, owner_name) = ("all".to_owned(), packet_workload::name(OWNER));
    let create = Command::CreateChat { chat: CHAT, owner: OWNER, name, owner_name };
    let joins = env.sets.iter().flat_map(|set| users_of(set.id)).map(packet_workload::join);
    for command in [create].into_iter().chain(joins) {
        expect_done(env, &mut client, CHAT.set(), &command).await;
    }
}

async fn expect_done(env: &Environment, client: &mut AppClient, set: SetId, command: &Command) {
    let reply = client.call(env, env.packets(set), command).await.map(|response| response.reply);
    if reply != Some(Reply::Done) {
        env.report(format!("unexpected reply to {command:?}: {reply:?}"));
    }
}

/// Runs a future with paused time and a seeded scheduler.
pub(crate) fn in_simulated_time<T>(seed: u64, run: impl Future<Output = T>) -> T {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_be_bytes());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(tokio::runtime::RngSeed::from_bytes(&bytes))
        .build();
    runtime.expect("a runtime starts").block_on(run)
}
