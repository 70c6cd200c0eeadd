//! A crowd of people with phones as a workload. Its result is the shares that reach a wallet.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use redpacket_demo::sets::{Sets, queue_client};
use redpacket_demo::users::{CreditWait, Crowd, LineFigures, SimulatedUsers, UserSettings};
use tercet_cli::cluster_dir::ClusterFile;
use tercet_cli::error::Error;
use tercet_cli::output::{self, Record};
use tercet_client::Client;
use tercet_load::tally::{Latencies, Tally};
use tokio::time::{Instant, sleep_until};

use super::period::{Figure as _, Period};
use super::workload::Workload;
use crate::goal::Goal;

const PEOPLE_PER_CHAT: usize = 20;

/// What the people do.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct PhoneSettings {
    /// The mean pause between two packets of one person. Units: seconds.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=3600))]
    send_every_secs: u64,
    /// Let each phone call a random node, instead of one of its own set.
    #[arg(long)]
    without_routing: bool,
}

/// The phones of all users.
#[derive(Debug)]
pub(super) struct Phones {
    users: Arc<SimulatedUsers>,
    crowd: Crowd,
    sets: Sets,
    queues: Client,
    /// Known after the check.
    waits: Mutex<Vec<CreditWait>>,
}

impl Phones {
    /// Registers at least `count` users.
    pub(super) async fn start(
        cluster: &ClusterFile,
        count: usize,
        settings: PhoneSettings,
    ) -> Result<Arc<Self>, Error> {
        let sets = Sets::of(cluster).await?;
        output::note(&format!(
            "Registering {count} users; app nodes: {}, sets: {}",
            cluster.app.len(),
            sets.count
        ));

        let user_settings = UserSettings {
            chats: count.div_ceil(PEOPLE_PER_CHAT),
            users_per_chat: PEOPLE_PER_CHAT,
            has_account_passwords: false,
            has_pay_passwords: true,
            is_routed: !settings.without_routing,
            seed: rand::random(),
        };
        let users = SimulatedUsers::sign_up(cluster, user_settings).await?;

        let crowd = Crowd::new(&users, Some(Duration::from_secs(settings.send_every_secs)));
        Ok(Arc::new(Self {
            users,
            crowd,
            sets,
            queues: queue_client(cluster)?,
            waits: Mutex::default(),
        }))
    }

    /// The second that has just ended.
    fn take_period(&self, people: u32) -> Period {
        let crowd = self.crowd.take_figures();
        let mut period =
            Period { secs: 1, people, answers: [crowd.shares, 0, 0], ..Period::default() };
        period.requests[0] = Tally {
            answered: crowd.requests - crowd.told_to_wait - crowd.failures,
            not_applied: crowd.told_to_wait,
            failed: crowd.failures,
            last_error: crowd.last_error.clone(),
            ..Tally::default()
        };
        Period { crowd, ..period }
    }
}

/// A percentile of the latencies of those who were let in.
pub(super) fn latency_ms(line: &LineFigures, percentile: f64) -> Option<f64> {
    let mut latencies = Latencies::default();
    line.latencies.iter().for_each(|latency| latencies.record(*latency, 1));
    latencies.ms(percentile)
}

impl Workload for Phones {
    fn describe(&self, period: &Period, row: Record) -> Record {
        let crowd = &period.crowd;
        row.with("people", period.people)
            .figure("shares_per_s", period.goodput(), 0, "")
            .figure("packets_per_s", period.per_s(crowd.senders.latencies.len() as u64), 1, "")
            .figure("tap_p50_ms", latency_ms(&crowd.tappers, 50.0), 0, " ms")
            .figure("tap_p99_ms", latency_ms(&crowd.tappers, 99.0), 0, " ms")
            .figure("send_p99_ms", latency_ms(&crowd.senders, 99.0), 0, " ms")
            .wide()
            .figure("wait_to_tap_s", crowd.tappers.longest_wait.as_secs_f64(), 1, " s")
            .figure("wait_to_send_s", crowd.senders.longest_wait.as_secs_f64(), 1, " s")
            .figure("requests_per_s", period.offered(), 0, "")
            .figure("told_to_wait_per_s", period.per_s(crowd.told_to_wait), 0, "")
            .wide()
            .figure("events_per_s", period.per_s(crowd.events), 0, "")
            .wide()
            .with("failed", crowd.failures)
            .with("queued_credits", period.queued_credits)
            .figure("cpu_per_share_us", period.server_cores() * 1e6 / period.goodput(), 0, " µs")
            .figure("server_cores", period.server_cores(), 2, "")
            .figure("load_cores", period.per_s(period.load_cpu_ms) / 1000.0, 2, "")
            .wide()
    }

    /// The people of the last second stay until the next run.
    fn run(self: Arc<Self>, loads: Vec<u32>, _: u32) -> BoxFuture<'static, Vec<Period>> {
        Box::pin(async move {
            let mut end = Instant::now();
            self.crowd.take_figures();

            let mut seconds = Vec::new();
            for people in loads {
                self.crowd.set_people(people as usize);
                end += Duration::from_secs(1);
                sleep_until(end).await;
                seconds.push(self.take_period(people));
            }
            seconds
        })
    }

    fn queued_credits(&self) -> BoxFuture<'_, Option<u64>> {
        Box::pin(self.sets.queued_credits(&self.queues))
    }

    fn credit_waits(&self) -> Vec<CreditWait> {
        self.waits.lock().clone()
    }

    fn check<'a>(&'a self, cluster: &'a ClusterFile) -> BoxFuture<'a, Result<Goal, Error>> {
        Box::pin(async {
            self.crowd.disperse().await;
            output::note("The load has ended. Checking every account");

            let results = self.users.check(cluster).await?;
            self.waits.lock().clone_from(&results.differences.waits);
            Ok(Goal::accounting(&results))
        })
    }
}
