//! The bystander: a team, and a tenant in the busy queues of another team, that must not notice
//! what the others do.
//!
//! Before the first fault, *hogs* join the usual workload. Meanwhile each call of the bystander
//! must succeed ("bystander's call"), and its delays, visibility timeouts and schedules may be at
//! most [`MAX_LATENESS`] late ("bystander's timer"). The limits must be shrunken for the hogs to
//! reach them.

use std::time::Duration;

use futures::future::{try_join_all, try_join3};
use serde_json::{Value, json};
use tercet_proto::admin::v1::{Quota, SetQuotaRequest};
use tercet_proto::queue::v1::{PutScheduleRequest, Schedule};
use tercet_proto::rpc::Rpc;
use tokio::time::sleep;

use super::run::Run;
use super::workload::number_in;
use crate::harness::system_calls::now;

const MAX_LATENESS: Duration = Duration::from_secs(1);
const SECOND: Duration = Duration::from_secs(1);
/// How often the bystander tries each kind of timer.
const ROUNDS: usize = 2;
/// More than a queue with shrunken limits may have in flight, in batches of 10.
const HOG_BATCHES: usize = 3;
/// The messages that become due at once, in batches of 10.
const MIDNIGHT_BATCHES: usize = 30;
/// The schedules of each of [`CRON_QUEUES`].
const HOG_SCHEDULES: usize = 90;

const CALM_JOBS: &str = "calm-jobs";
const CALM_CRON: &str = "calm-cron";
const BACKOFF: &str = "hog-backoff";
const RATES: &str = "hog-rates";
const MIDNIGHT: &str = "hog-midnight";
const CRON_QUEUES: [&str; 3] = ["hog-cron-1", "hog-cron-2", "hog-cron-3"];

/// What another team does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hog {
    /// Many messages of one tenant are in backoff.
    Backoff,
    /// Many tenants have used up a daily rate.
    DailyRates,
    /// Many messages of one tenant become due at once.
    Midnight,
    /// Many schedules run into their team's quota.
    Schedules,
}

impl Hog {
    pub(crate) const ALL: [Self; 4] =
        [Self::Backoff, Self::DailyRates, Self::Midnight, Self::Schedules];

    const fn queues(self) -> &'static [&'static str] {
        match self {
            Self::Backoff => &[BACKOFF],
            Self::DailyRates => &[RATES],
            Self::Midnight => &[MIDNIGHT],
            Self::Schedules => &CRON_QUEUES,
        }
    }

    fn tags(self) -> Value {
        match self {
            Self::Backoff => json!({"tercet:backoff": "1h..2h"}),
            Self::DailyRates => json!({"tercet:tenant-max-rate": "1/24h"}),
            Self::Midnight | Self::Schedules => json!({}),
        }
    }
}

/// Runs the hogs of the plan and the bystander, and removes their queues.
pub(crate) async fn check(run: &Run) {
    if !run.plan.hogs.is_empty()
        && let Err(violation) = (Bystander { run }).run().await
    {
        run.world.report(violation);
    }
}

struct Bystander<'a> {
    run: &'a Run,
}

impl Bystander<'_> {
    async fn run(&self) -> Result<(), String> {
        let hogs = &self.run.plan.hogs;
        self.set_quota(Quota { pattern: "calm*".into(), max_queues: Some(9), ..Quota::default() })
            .await?;
        for hog in hogs {
            for queue in hog.queues() {
                self.sqs("CreateQueue", queue, json!({"tags": hog.tags()})).await?;
            }
        }
        for queue in [CALM_JOBS, CALM_CRON] {
            self.sqs("CreateQueue", queue, json!({})).await?;
        }
        try_join_all(hogs.iter().map(|hog| self.prepare(*hog))).await?;
        if hogs.contains(&Hog::Midnight) {
            let batches =
                (0..MIDNIGHT_BATCHES).map(|_| self.send_batch(MIDNIGHT, 1, |_| "loud".into()));
            try_join_all(batches).await?;
        }
        let shared = hogs.iter().filter(|hog| **hog != Hog::Schedules);
        let as_tenant = try_join_all(shared.map(|hog| self.check_delays(hog.queues()[0])));
        try_join3(self.check_own_queue(), self.check_schedule(), as_tenant).await?;
        for queue in hogs.iter().flat_map(|hog| hog.queues()).chain(&[CALM_JOBS, CALM_CRON]) {
            self.sqs("DeleteQueue", queue, json!({})).await?;
        }
        Ok(())
    }

    async fn prepare(&self, hog: Hog) -> Result<(), String> {
        match hog {
            Hog::Backoff => {
                for _ in 0..HOG_BATCHES {
                    self.send_batch(BACKOFF, 0, |_| "loud".into()).await?;
                    self.receive(BACKOFF).await?;
                    sleep(SECOND + self.allowed_lateness()).await;
                }
            }
            Hog::DailyRates => {
                for batch in 0..HOG_BATCHES {
                    self.send_batch(RATES, 0, |entry| format!("{batch}-{entry}")).await?;
                    self.delete(RATES, &self.receive(RATES).await?).await?;
                }
            }
            Hog::Schedules => {
                let pattern = "hog-cron*".to_owned();
                self.set_quota(Quota { pattern, max_sends_per_s: Some(1), ..Quota::default() })
                    .await?;
                for queue in CRON_QUEUES {
                    try_join_all((0..HOG_SCHEDULES).map(|it| self.put_schedule(queue, it))).await?;
                }
            }
            Hog::Midnight => {}
        }
        Ok(())
    }

    /// Checks a delay and then a visibility timeout.
    async fn check_own_queue(&self) -> Result<(), String> {
        for round in 0..ROUNDS {
            let body = self.send_delayed(CALM_JOBS, round).await?;
            self.expect(CALM_JOBS, &body, "delay").await?;
            let message = self.expect(CALM_JOBS, &body, "visibility timeout").await?;
            self.delete(CALM_JOBS, &[message]).await?;
        }
        Ok(())
    }

    /// Checks the delays of a tenant in a queue of the hogs.
    async fn check_delays(&self, queue: &str) -> Result<(), String> {
        for round in 0..ROUNDS {
            let body = self.send_delayed(queue, round).await?;
            let message = self.expect(queue, &body, "delay").await?;
            self.delete(queue, &[message]).await?;
        }
        Ok(())
    }

    async fn check_schedule(&self) -> Result<(), String> {
        self.put_schedule(CALM_CRON, 0).await?;
        let mut due = Duration::from_secs(now().as_secs() + 1);
        let end = due + SECOND * 3;
        while due < end {
            let messages = self.receive(CALM_CRON).await?;
            self.check_lateness(CALM_CRON, "schedule", due)?;
            let sent = messages.iter().filter_map(|it| number_in(it["Body"].as_str()?)).max();
            due = due.max(sent.map_or(Duration::ZERO, |sent| Duration::from_secs(sent + 1)));
            self.delete(CALM_CRON, &messages).await?;
        }
        Ok(())
    }

    /// Receives the message with `body`, whose timer ends within a second. Deletes all others.
    async fn expect(&self, queue: &str, body: &str, timer: &str) -> Result<Value, String> {
        let due = now() + SECOND;
        loop {
            let messages = self.receive(queue).await?;
            self.check_lateness(queue, timer, due)?;
            let (mut own, others): (Vec<_>, _) =
                messages.into_iter().partition(|it| it["Body"] == body);
            self.delete(queue, &others).await?;
            if let Some(message) = own.pop() {
                return Ok(message);
            }
        }
    }

    /// A tick and the calls that show its result take some round trips.
    fn allowed_lateness(&self) -> Duration {
        MAX_LATENESS + self.run.plan.cluster.zone_latency * 20
    }

    fn check_lateness(&self, queue: &str, timer: &str, due: Duration) -> Result<(), String> {
        let lateness = now().saturating_sub(due);
        if lateness > self.allowed_lateness() {
            return Err(format!("bystander's timer: a {timer} in {queue} is {lateness:?} late"));
        }
        Ok(())
    }

    /// Sends a message of a new tenant, and returns its body.
    async fn send_delayed(&self, queue: &str, round: usize) -> Result<String, String> {
        let name = format!("calm-{round}");
        let parameters = json!({"MessageBody": name, "MessageGroupId": name, "DelaySeconds": 1});
        self.sqs("SendMessage", queue, parameters).await.map(|_| name)
    }

    async fn send_batch(
        &self,
        queue: &str,
        delay_s: u64,
        tenant: impl Fn(usize) -> String,
    ) -> Result<Value, String> {
        let entries = (0..10).map(|entry| {
            json!({
                "Id": entry.to_string(),
                "MessageBody": "hog",
                "MessageGroupId": tenant(entry),
                "DelaySeconds": delay_s,
            })
        });
        self.sqs("SendMessageBatch", queue, json!({"Entries": entries.collect::<Value>()})).await
    }

    async fn receive(&self, queue: &str) -> Result<Vec<Value>, String> {
        let parameters =
            json!({"MaxNumberOfMessages": 10, "VisibilityTimeout": 1, "WaitTimeSeconds": 1});
        let reply = self.sqs("ReceiveMessage", queue, parameters).await?;
        Ok(reply["Messages"].as_array().cloned().unwrap_or_default())
    }

    async fn delete(&self, queue: &str, messages: &[Value]) -> Result<(), String> {
        if messages.is_empty() {
            return Ok(());
        }
        let entries = messages.iter().enumerate().map(|(id, message)| {
            json!({"Id": id.to_string(), "ReceiptHandle": message["ReceiptHandle"]})
        });
        let parameters = json!({"Entries": entries.collect::<Value>()});
        self.sqs("DeleteMessageBatch", queue, parameters).await.map(drop)
    }

    async fn put_schedule(&self, queue: &str, number: usize) -> Result<(), String> {
        let schedule = Schedule {
            name: format!("schedule-{number}"),
            cron: "* * * * * *".to_owned(),
            body: r#"{"due":"<tercet.due-at>"}"#.into(),
            ..Schedule::default()
        };
        self.grpc(&PutScheduleRequest {
            queue: queue.to_owned(),
            schedule: Some(schedule),
            request: None,
        })
        .await
    }

    async fn set_quota(&self, quota: Quota) -> Result<(), String> {
        self.grpc(&SetQuotaRequest { quota: Some(quota) }).await
    }

    /// The set-up is no call of the bystander, so it is retried.
    async fn grpc<R: Rpc>(&self, request: &R) -> Result<(), String> {
        let cluster = &self.run.cluster;
        let call = async || cluster.call(cluster.random_member(), request).await.ok().map(drop);
        self.run.world.wait_for(call).await.ok_or_else(|| format!("set-up: {} fails", R::NAME))
    }

    async fn sqs(&self, action: &str, queue: &str, parameters: Value) -> Result<Value, String> {
        let reply = self.run.sdk().without_retries().sqs(action, queue, parameters).await;
        match &reply.result {
            Ok(_) => Ok(reply.json()),
            Err(error) => Err(format!("bystander's call: {action} of {queue}: {error}")),
        }
    }
}
