//! The payment workload of a soak test: a crowd watches its chats and taps each packet. An
//! operation lets one of its people send one. Packets live for a day, so those with shares left
//! pile up.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use redpacket_demo::users::{Crowd, SimulatedUsers, UserSettings};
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

const USERS_PER_CHAT: u32 = 20;
/// One in this many packets has more shares than its chat has members, and so stays live.
const UNFINISHED_ONE_IN: u64 = 8;
/// One in this many also has a short lifetime, and ends with a refund.
const REFUND_ONE_IN: u64 = 8 * UNFINISHED_ONE_IN;
/// Opens with an unknown outcome are repeated at this interval, while their packets are still kept.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
const RECORD_INTERVAL: Duration = Duration::from_millis(250);

/// The steps. Only sends count as operations.
const SEND: usize = 0;
const TAP: usize = 1;

/// The users, and what they have paid and received.
#[derive(Debug)]
pub(super) struct PaymentWorkload {
    users: Arc<SimulatedUsers>,
    crowd: Crowd,
    short_lifetime_ms: u64,
    steps: [Recorder; 2],
}

impl Workload for PaymentWorkload {
    fn terms(&self) -> WorkloadTerms {
        WorkloadTerms {
            name: "payments",
            operation: "packet",
            steps: ["send", "tap"],
            steps_per_operation: 1.0,
            keeps_journal: true,
        }
    }

    fn start(self: Arc<Self>, _: Option<Pace>) -> JoinSet<()> {
        self.crowd.set_people(usize::MAX);

        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(&self).record_taps());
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
        Box::pin(self.operate(turn))
    }
}

impl PaymentWorkload {
    pub(super) async fn prepare(settings: &Soak, cluster: &ClusterFile) -> Result<Self, Error> {
        let user_settings = UserSettings {
            chats: usize::from(settings.users).div_ceil(USERS_PER_CHAT as usize),
            users_per_chat: USERS_PER_CHAT as usize,
            has_account_passwords: false,
            has_pay_passwords: true,
            is_routed: false,
            seed: rand::random(),
        };
        let users = SimulatedUsers::sign_up(cluster, user_settings).await?;
        Ok(Self {
            crowd: Crowd::new(&users, None),
            users,
            short_lifetime_ms: settings.timeout_secs * 1000,
            steps: Default::default(),
        })
    }

    async fn operate(&self, turn: Turn) {
        let pages = self.crowd.pages();
        let page = &pages[rand::random_range(0..pages.len())];

        let is_unfinished = turn.number.is_multiple_of(UNFINISHED_ONE_IN);
        let mut packet = page.new_packet(if is_unfinished {
            USERS_PER_CHAT + 1
        } else {
            rand::random_range(2..=8)
        });
        if turn.number.is_multiple_of(REFUND_ONE_IN) {
            packet.lifetime_ms = self.short_lifetime_ms;
        }

        match page.send(&packet).await {
            Ok(_) => self.steps[SEND].record(turn.intended.elapsed(), 1),
            Err(error) => self.steps[SEND].fail(&error),
        }
    }

    async fn record_taps(self: Arc<Self>) {
        loop {
            sleep(RECORD_INTERVAL).await;

            let figures = self.crowd.take_figures();
            for latency in figures.tappers.latencies {
                self.steps[TAP].record_latency(latency, 1);
            }
            if let Some(error) = figures.last_error {
                (0..figures.failures).for_each(|_| self.steps[TAP].fail(&error));
            }
        }
    }

    async fn account(&self, cluster: &ClusterFile) -> Result<(Goal, Value), Error> {
        self.crowd.disperse().await;
        self.users.repeat_unanswered_opens().await;
        sleep(Duration::from_millis(self.short_lifetime_ms)).await;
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
