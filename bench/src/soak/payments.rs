//! The payment workload of a soak test: simulated users send red packets, open them and look at
//! them. Every packet ends during the run, either empty or with a refund.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::Value;
use tercet_bench::recorder::Recorder;
use tercet_cli::cluster_dir::ClusterFile;
use tercet_cli::error::Error;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::goals::{Goal, WorkloadTerms};
use super::{Pace, Soak, Workload};
use crate::limits::CALL_TIMEOUT;
use crate::users::{SimulatedUsers, UserAction, UserSettings};

const USERS_PER_CHAT: usize = 20;
/// Connections that all users share.
const CONNECTIONS: usize = 24;
/// One in this many requests sends a packet. The others open one, or read if none is left to open.
const SEND_ONE_IN: u32 = 8;
/// One in this many packets has fewer openers than shares, and expires with a refund.
const REFUND_ONE_IN: u32 = 4;
/// Opens with an unknown outcome are repeated at this interval, while their packets are still kept.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Sends and reads. Only sends have a latency.
const SEND: usize = 0;
const OPEN: usize = 1;

/// The users, and what they have paid and received.
#[derive(Debug)]
pub(super) struct PaymentWorkload {
    users: Arc<SimulatedUsers>,
    max_lifetime_ms: u64,
    steps: [Recorder; 2],
}

impl Workload for PaymentWorkload {
    const TERMS: WorkloadTerms = WorkloadTerms {
        name: "payments",
        operation: "request",
        steps: ["send", "open"],
        steps_per_operation: 1.0,
        keeps_journal: true,
    };

    async fn prepare(settings: &Soak, cluster: &ClusterFile) -> Result<Self, Error> {
        let user_settings = UserSettings {
            chats: usize::from(settings.users).div_ceil(USERS_PER_CHAT),
            users_per_chat: USERS_PER_CHAT,
            connections: CONNECTIONS,
            call_timeout: CALL_TIMEOUT,
        };
        let users =
            SimulatedUsers::register(cluster, user_settings, &mut StdRng::from_os_rng()).await?;
        Ok(Self { users, max_lifetime_ms: settings.timeout_secs * 1000, steps: Default::default() })
    }

    fn start(self: Arc<Self>, _: Option<Pace>) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            loop {
                sleep(REPEAT_INTERVAL).await;
                self.users.repeat_unanswered_opens().await;
            }
        });
        tasks
    }

    async fn operate(&self, intended: Instant) {
        let action = self.next_action(&mut StdRng::from_rng(&mut rand::rng()));
        let step = match action {
            UserAction::Send { .. } => Some(SEND),
            UserAction::Open { .. } => Some(OPEN),
            _ => None,
        };
        match (self.users.perform(action).await, step) {
            (Ok(()), Some(step)) => self.steps[step].record(intended.elapsed(), 1),
            (Ok(()), None) => self.steps[SEND].count(1),
            (Err(error), step) => self.steps[step.unwrap_or(SEND)].fail(&error),
        }
    }

    fn steps(&self) -> &[Recorder; 2] {
        &self.steps
    }

    async fn check(&self, cluster: &ClusterFile) -> Result<(Goal, Value), Error> {
        self.users.repeat_unanswered_opens().await;
        sleep(Duration::from_millis(self.max_lifetime_ms)).await;
        let refunds = self.users.expect_refunds();
        let results = self.users.check(cluster).await?;
        let is_met = results.errors().is_empty() && results.totals.shares > 0 && refunds > 0;
        let (sent, arrived) = (results.sent_text(), results.arrived_text());
        let detail = format!("{sent} {refunds} packets expired with money left. {arrived}");
        let mut json = results.json();
        json["refunds"] = refunds.into();
        Ok((Goal::new("accounting", is_met, detail), json))
    }
}

impl PaymentWorkload {
    fn next_action(&self, rng: &mut StdRng) -> UserAction {
        if !rng.random_ratio(1, SEND_ONE_IN) {
            return self.users.open_action(rng);
        }
        let mut action = self.users.send_action(rng);
        if let UserAction::Send { offer, openers, .. } = &mut action {
            offer.lifetime_ms = rng.random_range(self.max_lifetime_ms / 3..=self.max_lifetime_ms);
            if rng.random_ratio(1, REFUND_ONE_IN) {
                openers.truncate(openers.len() / 2);
            }
        }
        action
    }
}
