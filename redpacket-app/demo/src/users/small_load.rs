//! The load of the demo and of `check payments`: 60 users who take their time.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::RngExt as _;
use tercet_cli::cluster_dir::ClusterFile;
use tercet_cli::error::Error;
use tercet_cli::output;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{PaymentResults, SimulatedUsers, UserSettings};
use crate::sets::hex;

const CHATS: usize = 5;
const USERS_PER_CHAT: usize = 12;
const USERS: usize = CHATS * USERS_PER_CHAT;
/// Pause of a user between two actions. Units: milliseconds.
const PAUSE_MS: RangeInclusive<u64> = 100..=700;
/// One in this many actions sends a packet; the others open one.
const SEND_ONE_IN: u32 = 5;

/// Users that are sending and opening packets.
#[derive(Debug)]
pub struct SmallLoad {
    users: Arc<SimulatedUsers>,
    tasks: JoinSet<()>,
    is_stopped: Arc<AtomicBool>,
}

/// Performs one action after the other, with pauses, until the load is stopped.
async fn keep_acting(users: Arc<SimulatedUsers>, is_stopped: Arc<AtomicBool>) {
    while !is_stopped.load(Ordering::Relaxed) {
        let pause_ms = users.rng().random_range(PAUSE_MS);
        sleep(Duration::from_millis(pause_ms)).await;

        let is_send = users.rng().random_ratio(1, SEND_ONE_IN);
        let action = if is_send { users.send_action() } else { users.open_action() };
        // Errors are expected during faults. The reference model records unknown outcomes.
        let _ = users.perform(action).await;
    }
}

impl SmallLoad {
    /// Signs the users up, and lets them begin. Fails if a user or a chat cannot be created.
    pub async fn start(cluster: &ClusterFile, seed: u64) -> Result<Self, Error> {
        let settings = UserSettings {
            chats: CHATS,
            users_per_chat: USERS_PER_CHAT,
            has_account_passwords: true,
            has_pay_passwords: false,
            is_routed: false,
            seed,
        };
        let users = SimulatedUsers::sign_up(cluster, settings).await?;
        let chat = &users.chats[0];
        output::note(&format!(
            "{USERS} simulated users send red packets to {CHATS} chats; invitation to the first: {}/{}",
            hex(&chat.id),
            hex(&chat.invitation)
        ));

        let is_stopped = Arc::new(AtomicBool::new(false));
        let mut tasks = JoinSet::new();
        for _ in 0..USERS {
            tasks.spawn(keep_acting(Arc::clone(&users), Arc::clone(&is_stopped)));
        }
        Ok(Self { users, tasks, is_stopped })
    }

    /// Ends the load, and checks all accounts. Fails if no audit is possible.
    pub async fn finish(self, cluster: &ClusterFile) -> Result<PaymentResults, Error> {
        // Each action runs to its end, so that the reference model has its outcome.
        self.is_stopped.store(true, Ordering::Relaxed);
        self.tasks.join_all().await;

        output::note("The load has ended. Checking every account");
        self.users.check(cluster).await
    }
}
