//! The load of the demo and of `check payments`: 60 users who take their time.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use rand::Rng as _;
use tercet_cli::cluster_dir::ClusterFile;
use tercet_cli::error::Error;
use tercet_cli::output;
use tercet_load::engine::{Caller, Load, RunningLoad, Turn};
use tokio::time::sleep;

use super::{Attempts, PaymentResults, SimulatedUsers, UserSettings};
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
pub(crate) struct SmallLoad {
    users: Arc<SimulatedUsers>,
    load: RunningLoad,
}

struct LeisurelyUsers {
    users: Arc<SimulatedUsers>,
}

impl Caller for LeisurelyUsers {
    fn call(&self, _: Turn) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let pause_ms = self.users.rng().random_range(PAUSE_MS);
            sleep(Duration::from_millis(pause_ms)).await;
            let is_send = self.users.rng().random_ratio(1, SEND_ONE_IN);
            let action = if is_send { self.users.send_action() } else { self.users.open_action() };
            // Errors are expected during faults. The reference model records unknown outcomes.
            let _ = self.users.perform(action).await;
        })
    }
}

impl SmallLoad {
    /// Signs the users up, and lets them begin.
    pub(crate) async fn start(cluster: &ClusterFile, seed: u64) -> Result<Self, Error> {
        let settings = UserSettings {
            chats: CHATS,
            users_per_chat: USERS_PER_CHAT,
            attempts: Attempts::UntilKnown,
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
        let caller = Arc::new(LeisurelyUsers { users: Arc::clone(&users) });
        Ok(Self { users, load: Load::Closed { in_flight: USERS, calls: None }.start(caller) })
    }

    /// Ends the load, and checks all accounts. Fails if no audit is possible.
    pub(crate) async fn finish(self, cluster: &ClusterFile) -> Result<PaymentResults, Error> {
        self.load.stop().await;
        output::note("The load has ended. Checking every account");
        self.users.check(cluster).await
    }
}
