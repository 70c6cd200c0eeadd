//! The payment workload of a soak test: simulated users send red packets, open them and look at
//! them. Every packet ends during the run, either empty or with a refund.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use redpacket_client::phone::PhoneError;
use redpacket_demo::users::{Attempts, SimulatedUsers, UserAction, UserSettings};
use serde_json::Value;
use tercet_cli::cluster_dir::ClusterFile;
use tercet_cli::error::Error;
use tercet_load::engine::{Caller, Turn};
use tercet_load::recorder::Recorder;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::goals::WorkloadTerms;
use super::{Pace, Soak, Workload};
use crate::goal::Goal;

const USERS_PER_CHAT: usize = 20;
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
    fn terms(&self) -> WorkloadTerms {
        WorkloadTerms {
            name: "payments",
            operation: "request",
            steps: ["send", "open"],
            steps_per_operation: 1.0,
            keeps_journal: true,
        }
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

    fn steps(&self) -> &[Recorder; 2] {
        &self.steps
    }

    fn check<'a>(
        &'a self,
        cluster: &'a ClusterFile,
    ) -> BoxFuture<'a, Result<(Goal, Value), Error>> {
        Box::pin(self.account(cluster))
    }
}

impl Caller for PaymentWorkload {
    fn call(&self, turn: Turn) -> BoxFuture<'_, ()> {
        Box::pin(self.operate(turn.intended))
    }
}

impl PaymentWorkload {
    pub(super) async fn prepare(settings: &Soak, cluster: &ClusterFile) -> Result<Self, Error> {
        let user_settings = UserSettings {
            chats: usize::from(settings.users).div_ceil(USERS_PER_CHAT),
            users_per_chat: USERS_PER_CHAT,
            attempts: Attempts::UntilKnown,
            has_pay_passwords: false,
            is_routed: false,
            seed: rand::random(),
        };
        let users = SimulatedUsers::sign_up(cluster, user_settings).await?;
        Ok(Self { users, max_lifetime_ms: settings.timeout_secs * 1000, steps: Default::default() })
    }

    async fn operate(&self, intended: Instant) {
        let action = self.next_action();
        let step = match action {
            UserAction::Send { .. } => Some(SEND),
            UserAction::Open { .. } => Some(OPEN),
            _ => None,
        };
        let result = match self.users.perform(action).await {
            // A refusal is a valid reply: the packet may be empty.
            Err(PhoneError::Refused { .. }) => Ok(()),
            result => result,
        };
        match (result, step) {
            (Ok(()), Some(step)) => self.steps[step].record(intended.elapsed(), 1),
            (Ok(()), None) => self.steps[SEND].count(1),
            (Err(error), step) => self.steps[step.unwrap_or(SEND)].fail(&error),
        }
    }

    async fn account(&self, cluster: &ClusterFile) -> Result<(Goal, Value), Error> {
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

    fn next_action(&self) -> UserAction {
        if !rand::random_ratio(1, SEND_ONE_IN) {
            return self.users.open_action();
        }
        let mut action = self.users.send_action();
        if let UserAction::Send { packet, openers, .. } = &mut action {
            packet.lifetime_ms =
                rand::random_range(self.max_lifetime_ms / 3..=self.max_lifetime_ms);
            if rand::random_ratio(1, REFUND_ONE_IN) {
                openers.truncate(openers.len() / 2);
            }
        }
        action
    }
}
