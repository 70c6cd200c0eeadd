//! One run of the simulation of the payment app, which is determined by its seed.
//!
//! Clients move money and open red packets while the nemesis injects faults. Then all faults are
//! healed, and the remaining work must finish in time (the liveness check). Finally the invariants
//! are checked against the clients' history and the final state.

use std::ops::AddAssign;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use redpacket_ledger::{Currency, CustomerKind, OpenAccount, Operation};
use redpacket_packets::{Command, Reply, UserId};
use tokio::time::Instant;

use super::client::AppClient;
use super::environment::{ACCOUNTS, CHAT, Environment, LEDGERS, USERS, account, wallet};
use super::queues::QueueCluster;
use super::{final_state, invariants, ledger_workload, packet_workload, workers};
use crate::harness::MEMBERS;
use crate::nemesis::{FAULT_PHASE, QUIET_PHASE, inject_fault};

const PAYERS: u64 = 3;
const OPENERS: u64 = 2;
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

impl AddAssign for AppStats {
    fn add_assign(&mut self, other: Self) {
        self.postings += other.postings;
        self.packets += other.packets;
        self.claims += other.claims;
        self.unknown_outcomes += other.unknown_outcomes;
        self.faults += other.faults;
        self.fingerprint ^= other.fingerprint;
    }
}

/// Injects faults into all four clusters and loses outbox records between them.
pub(crate) async fn random_faults(env: &Environment, rng: &mut StdRng) {
    let deadline = Instant::now() + FAULT_PHASE;
    let skewed_node = rng.random_range(1..=MEMBERS);
    env.outbox_network.set_loss(rng.random_range(0..200));
    while Instant::now() < deadline {
        let pause_ms = if rng.random_range(0..8) == 0 { 1_500 } else { rng.random_range(20..300) };
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        let result = match rng.random_range(0..LEDGERS.len() + 2) {
            position if position < LEDGERS.len() => {
                inject_fault(env.ledger(LEDGERS[position]), rng, skewed_node).await
            }
            position if position == LEDGERS.len() => {
                inject_fault(&env.packets, rng, skewed_node).await
            }
            _ => inject_fault(&env.queues.harness, rng, skewed_node).await,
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
    prepare(&env, persistent_client(1)).await;
    let mut clients = Vec::new();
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
    let spawn_worker = |client_id| {
        tokio::spawn(workers::work(Arc::clone(&env), persistent_client(30 + client_id)))
    };
    let worker_tasks: Vec<_> = (1..=WORKERS).map(spawn_worker).collect();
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
    // The last entries may not have reached all replicas yet.
    for shard in LEDGERS {
        env.report_if_err(env.ledger(shard).wait_for_equal_replicas(env.deadline()).await);
    }
    env.report_if_err(env.packets.wait_for_equal_replicas(env.deadline()).await);
    env.report_if_err(env.queues.harness.wait_for_equal_replicas(env.deadline()).await);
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

/// Creates the queues, the funded accounts, the users and their chat.
async fn prepare(env: &Environment, mut client: AppClient) {
    QueueCluster::create_queues(env, &mut client).await;
    for shard in LEDGERS {
        for account in (1..=ACCOUNTS).map(|number| account(shard, number)) {
            let open = OpenAccount { account, kind: CustomerKind::User, currency: Currency::CNY };
            for operation in
                [Operation::OpenAccount(open), ledger_workload::initial_funding(account)]
            {
                let result = client.execute(env, shard, operation.clone()).await;
                if !matches!(result, Some(Ok(_))) {
                    env.report(format!("unexpected reply to {operation:?}: {result:?}"));
                }
            }
        }
    }
    let users = (1..=USERS).map(UserId);
    let register = |user| Command::RegisterUser {
        user,
        account: redpacket_packets::AccountId(wallet(user).0),
        name: format!("user {}", user.0),
    };
    let mut commands: Vec<Command> = users.clone().map(register).collect();
    commands.push(Command::CreateChat { chat: CHAT, owner: UserId(1), name: "all".to_owned() });
    commands.extend(users.map(|user| Command::JoinChat { chat: CHAT, user, invitation: 1 }));
    for command in commands {
        let reply = client.call(env, &env.packets, &command).await.map(|response| response.reply);
        if reply != Some(Reply::Done) {
            env.report(format!("unexpected reply to {command:?}: {reply:?}"));
        }
    }
}
