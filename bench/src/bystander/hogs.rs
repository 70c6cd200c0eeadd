//! What the first team does, over gRPC.

use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use serde_json::json;
use tercet_cli::cluster_dir::{ClusterFile, NodeKind};
use tercet_cli::connection;
use tercet_cli::error::Error;
use tercet_client::{
    Client, DeadLetterCount, DeadLetterPolicy, Endpoint, Error as CallError, FilterKind,
    FilterScope, MigrationPhase, NewMessage, NewPublication, QueueAttributes, QueueBackoff, Rate,
    Receive, Release, Schedule, Subscription, TopicAttributes,
};
use tercet_proto::admin::v1::{Quota, SetQuotaRequest};
use tercet_proto::limits::MAX_MESSAGES_PER_CALL;
use tercet_proto::rpc;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use super::{BystanderBenchmark, SHARDS};
use crate::goal::Goal;

/// The calls in flight of a hog that fills or drains a queue.
const WINDOW: usize = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time that sending may take before midnight, for each message.
const FILL_TIME_PER_MESSAGE: Duration = Duration::from_micros(40);
/// The copies that one message group must get in a second.
const MIN_FIFO_RATE: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Hog {
    /// Nothing.
    Alone,
    /// The messages of one tenant all fail, and wait for an hour.
    Backoff,
    /// Each tenant uses up its daily rate.
    DailyRates,
    /// All messages become due at the same time.
    Midnight,
    /// All messages expire at the same time, and become dead letters.
    Expiry,
    /// 600 schedules run into their quota.
    Schedules,
    /// 80 publishers meet a large filter policy.
    Filters,
    /// Cron expressions name the hour that summer time skips.
    Cron,
    /// 100 subscribers never answer.
    Subscribers,
    /// Messages are published to 500 subscriptions.
    FanOut,
    /// 4,000 sends are in flight at all times.
    Flood,
    /// A FIFO topic copies one message group to another shard.
    FifoTopic,
}

pub(super) struct Hogs<'a> {
    settings: &'a BystanderBenchmark,
    client: Client,
}

/// Migrates a queue unless it is in this shard.
pub(super) async fn move_to(client: &Client, queue: &str, shard: u32) -> Result<(), Error> {
    if client.get_queue(queue).await.map_err(Error::call("get queue"))?.shard == shard {
        return Ok(());
    }
    client.migrate_queue(queue, shard).await.map_err(Error::call("migrate"))?;
    while client.get_migration(queue).await.map_err(Error::call("migrate"))?.phase()
        != MigrationPhase::Done
    {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn message(tenant: String) -> NewMessage {
    NewMessage { body: Bytes::from_static(&[b'x'; 200]), tenant, ..NewMessage::default() }
}

fn done(detail: String) -> Goal {
    Goal::new("", true, detail)
}

impl<'a> Hogs<'a> {
    /// Makes the hogs and the bystander teams.
    pub(super) async fn connect(
        settings: &'a BystanderBenchmark,
        cluster: &ClusterFile,
    ) -> Result<Self, Error> {
        let channel = connection::connected(&cluster.queue[0].grpc).await?;
        for (pattern, max_sends_per_s) in [("calm*", None), ("hog*", None), ("hog-cron*", Some(1))]
        {
            let pattern = pattern.to_owned();
            let quota =
                Quota { pattern, max_queues: Some(99), max_sends_per_s, ..Quota::default() };
            let request = SetQuotaRequest { quota: Some(quota) };
            rpc::call(&channel, &request).await.map_err(Error::call("set quota"))?;
        }
        let config = connection::client_config(cluster.addresses(NodeKind::Queue));
        Ok(Self { settings, client: Client::new(config).map_err(Error::call("connect"))? })
    }

    pub(super) const fn client(&self) -> &Client {
        &self.client
    }

    /// Runs a hog, and deletes its queues and topics. The goal is what the hog itself may expect.
    pub(super) async fn run(&self, hog: Hog) -> Result<Goal, Error> {
        Box::pin(self.load(hog)).await.map_err(Error::call(&format!("{hog:?}")))
    }

    async fn load(&self, hog: Hog) -> Result<Goal, Box<dyn std::error::Error>> {
        Ok(match hog {
            Hog::Alone => {
                sleep(self.duration()).await;
                done("no load".to_owned())
            }
            Hog::Backoff => self.fail_messages().await?,
            Hog::DailyRates => self.use_daily_rates().await?,
            Hog::Midnight => self.midnight().await?,
            Hog::Expiry => self.expire().await?,
            Hog::Schedules => self.throttle_schedules().await?,
            Hog::Filters => self.match_filters().await?,
            Hog::Cron => self.search_cron().await?,
            Hog::Subscribers => self.push_to_nobody().await?,
            Hog::FanOut => self.fan_out().await?,
            Hog::Flood => self.flood().await?,
            Hog::FifoTopic => self.copy_one_group().await?,
        })
    }

    const fn duration(&self) -> Duration {
        Duration::from_secs(self.settings.secs)
    }

    /// Keeps `callers` calls in flight for the duration. Returns how many have succeeded.
    async fn repeat<T, E>(&self, callers: usize, call: impl AsyncFn() -> Result<T, E>) -> usize {
        let succeeded = Cell::new(0);
        let calls = join_all((0..callers).map(async |_| {
            loop {
                let is_ok = call().await.is_ok();
                succeeded.set(succeeded.get() + usize::from(is_ok));
            }
        }));
        let _ = tokio::time::timeout(self.duration(), calls).await;
        succeeded.get()
    }

    /// Calls `step` with the numbers of each batch of `count` messages.
    async fn in_batches(
        count: u64,
        step: impl AsyncFn(Range<u64>) -> Result<(), CallError>,
    ) -> Result<(), CallError> {
        let size = MAX_MESSAGES_PER_CALL as u64;
        let batches = (0..count.div_ceil(size)).map(|it| it * size..count.min((it + 1) * size));
        stream::iter(batches).map(|it| step(it)).buffer_unordered(WINDOW).try_collect().await
    }

    async fn receipts(&self, queue: &str) -> Result<Vec<String>, CallError> {
        let messages = self.client.receive(queue, Receive::default()).await?;
        Ok(messages.into_iter().map(|message| message.receipt).collect())
    }

    /// Whether another tenant of the queue still gets its message. Deletes the queue.
    async fn serves_others(&self, queue: &str, what: &str) -> Result<Goal, CallError> {
        self.client.send(queue, vec![message("calm".to_owned())]).await?;
        let is_served = self.receipts(queue).await.is_ok_and(|receipts| !receipts.is_empty());
        self.client.delete_queue(queue).await?;
        let verb = if is_served { "is" } else { "is not" };
        let count = self.settings.messages / 4;
        Ok(Goal::new("", is_served, format!("{count} {what}, and another tenant {verb} served")))
    }

    async fn fail_messages(&self) -> Result<Goal, CallError> {
        const QUEUE: &str = "hog-backoff";
        let backoff = Some(QueueBackoff { min_ms: 3_600_000, max_ms: 3_600_000 });
        self.client.create_queue(QUEUE, QueueAttributes { backoff, ..Default::default() }).await?;
        let fail_batch = async |numbers: Range<u64>| {
            self.client.send(QUEUE, numbers.map(|_| message("loud".to_owned())).collect()).await?;
            let receipts = self.receipts(QUEUE).await?;
            let release = Release { delay: Duration::ZERO, failed: true };
            if !receipts.is_empty() {
                self.client.release(QUEUE, &receipts, release).await?;
            }
            Ok(())
        };
        Self::in_batches(self.settings.messages / 4, fail_batch).await?;
        self.serves_others(QUEUE, "messages are in backoff").await
    }

    async fn use_daily_rates(&self) -> Result<Goal, CallError> {
        const QUEUE: &str = "hog-rates";
        let tenant_max_rate = Some(Rate { count: 1, period_s: 86_400 });
        let attributes = QueueAttributes { tenant_max_rate, ..Default::default() };
        self.client.create_queue(QUEUE, attributes).await?;
        let consume_batch = async |numbers: Range<u64>| {
            self.client.send(QUEUE, numbers.map(|it| message(it.to_string())).collect()).await?;
            let receipts = self.receipts(QUEUE).await?;
            if !receipts.is_empty() {
                self.client.ack(QUEUE, &receipts).await?;
            }
            Ok(())
        };
        Self::in_batches(self.settings.messages / 4, consume_batch).await?;
        self.serves_others(QUEUE, "tenants have used up their rate").await
    }

    async fn expire(&self) -> Result<Goal, CallError> {
        const QUEUE: &str = "hog-expiry";
        const DEAD: &str = "hog-dead";
        const MIN_RETENTION_S: u32 = 60;
        let policy = DeadLetterPolicy {
            queue: DEAD.to_owned(),
            count: DeadLetterCount::Received.into(),
            max_times: 3,
        };
        self.client.create_queue(DEAD, QueueAttributes::default()).await?;
        self.client
            .create_queue(
                QUEUE,
                QueueAttributes { dead_letter: Some(policy), ..Default::default() },
            )
            .await?;

        let count = self.settings.messages;
        let send_batch = async |numbers: Range<u64>| {
            self.client
                .send(QUEUE, numbers.map(|_| message(String::new())).collect())
                .await
                .map(drop)
        };
        Self::in_batches(count, send_batch).await?;
        sleep(Duration::from_secs(MIN_RETENTION_S.into())).await;

        let began = Instant::now();
        let shorter = QueueAttributes { retention_s: Some(MIN_RETENTION_S), ..Default::default() };
        self.client.set_queue_attributes(QUEUE, shorter).await?;
        while self.client.get_queue(DEAD).await?.counters.unwrap_or_default().visible < count {
            sleep(POLL_INTERVAL).await;
        }
        let secs = began.elapsed().as_secs_f64();

        self.client.delete_queue(QUEUE).await?;
        self.client.delete_queue(DEAD).await?;
        Ok(done(format!("{count} expired messages became dead letters in {secs:.1} s")))
    }

    async fn midnight(&self) -> Result<Goal, CallError> {
        const QUEUE: &str = "hog-midnight";
        let count = self.settings.messages;
        self.client.create_queue(QUEUE, QueueAttributes::default()).await?;
        let due = Instant::now() + FILL_TIME_PER_MESSAGE.mul_f64(count as f64);
        let send_batch = async |numbers: Range<u64>| {
            let delay = due.saturating_duration_since(Instant::now());
            let delay_ms = u64::try_from(delay.as_millis()).ok();
            let messages = numbers.map(|_| NewMessage { delay_ms, ..message(String::new()) });
            self.client.send(QUEUE, messages.collect()).await.map(drop)
        };
        Self::in_batches(count, send_batch).await?;
        let delayed = async || {
            Ok::<_, CallError>(
                self.client.get_queue(QUEUE).await?.counters.unwrap_or_default().delayed,
            )
        };
        let at_once = delayed().await?;
        while delayed().await? > 0 {
            sleep(POLL_INTERVAL).await;
        }
        let secs = due.elapsed().as_secs_f64();
        self.client.delete_queue(QUEUE).await?;
        Ok(done(format!(
            "{at_once} messages that were due at once were all visible after {secs:.1} s"
        )))
    }

    async fn throttle_schedules(&self) -> Result<Goal, CallError> {
        const CALM: &str = "calm-cron";
        let queues: Vec<String> = (0..6).map(|number| format!("hog-cron-{number}")).collect();
        for queue in &queues {
            self.client.create_queue(queue, QueueAttributes::default()).await?;
            for number in 0..100 {
                self.client.put_schedule(queue, schedule(number, "* * * * * *")).await?;
            }
        }
        self.client.create_queue(CALM, QueueAttributes::default()).await?;
        self.client.put_schedule(CALM, schedule(0, "* * * * * *")).await?;
        sleep(self.duration()).await;
        let sent = self.client.get_queue(CALM).await?.counters.unwrap_or_default().visible;
        for queue in queues.iter().map(String::as_str).chain([CALM]) {
            self.client.delete_queue(queue).await?;
        }
        let due = self.settings.secs;
        Ok(Goal::new("", sent + 1 >= due, format!("the bystander's schedule sent {sent} of {due}")))
    }

    async fn create_topic(&self, topic: &str) -> Result<u32, CallError> {
        let created = self.client.create_topic(topic, FilterKind::Tags, TopicAttributes::default());
        Ok(created.await?.shard)
    }

    /// Subscribes `count` times.
    async fn subscribe(
        &self,
        topic: &str,
        count: usize,
        subscription: &Subscription,
    ) -> Result<(), CallError> {
        for number in 0..count {
            self.client.subscribe(topic, &format!("s{number}"), subscription.clone()).await?;
        }
        Ok(())
    }

    /// Unsubscribes what [`Self::subscribe`] has subscribed, and deletes the topic.
    async fn delete_topic(&self, topic: &str, count: usize) -> Result<(), CallError> {
        for number in 0..count {
            self.client.unsubscribe(topic, &format!("s{number}")).await?;
        }
        self.client.delete_topic(topic).await
    }

    async fn match_filters(&self) -> Result<Goal, CallError> {
        const NAME: &str = "hog-filters";
        self.client.create_queue(NAME, QueueAttributes::default()).await?;
        self.create_topic(NAME).await?;
        let mut excluded: Vec<String> = (1..150).map(|number| format!("v{number}")).collect();
        excluded.push("a".to_owned());
        let policy = json!({"a": [{"anything-but": {"suffix": excluded}}]});
        let subscription = Subscription {
            filter_policy: Some(policy.to_string()),
            filter_scope: FilterScope::Body.into(),
            ..to_queue(NAME)
        };
        self.subscribe(NAME, 1, &subscription).await?;
        self.client.subscribe(NAME, "all", to_queue(NAME)).await?;
        let body = Bytes::from(json!({"a": vec!["a"; 1_000]}).to_string());
        let message = NewPublication { body, ..NewPublication::default() };
        let count =
            self.repeat(80, async || self.client.publish(NAME, vec![message.clone()]).await).await;
        self.client.unsubscribe(NAME, "all").await?;
        self.delete_topic(NAME, 1).await?;
        self.client.delete_queue(NAME).await?;
        Ok(Goal::new("", count > 0, format!("{count} costly publishes were matched")))
    }

    async fn search_cron(&self) -> Result<Goal, CallError> {
        const QUEUE: &str = "hog-never";
        self.client.create_queue(QUEUE, QueueAttributes::default()).await?;
        let never =
            Schedule { time_zone: "Europe/Berlin".to_owned(), ..schedule(0, "* * 2 * 3 0L") };
        let put = async || self.client.put_schedule(QUEUE, never.clone()).await.err().ok_or(());
        let count = self.repeat(WINDOW, put).await;
        self.client.delete_queue(QUEUE).await?;
        Ok(done(format!("{count} schedules that are never due were refused, as they must be")))
    }

    async fn push_to_nobody(&self) -> Result<Goal, Box<dyn std::error::Error>> {
        const TOPIC: &str = "hog-hooks";
        const SUBSCRIBERS: usize = 100;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url =
            format!("http://{}:{}/", self.settings.subscriber_host, listener.local_addr()?.port());
        self.create_topic(TOPIC).await?;
        let subscription =
            Subscription { endpoint: Some(Endpoint::Url(url)), ..Default::default() };
        self.subscribe(TOPIC, SUBSCRIBERS, &subscription).await?;
        for _ in 0..2 {
            self.client.publish(TOPIC, publications(64)).await?;
        }
        sleep(self.duration()).await;
        self.delete_topic(TOPIC, SUBSCRIBERS).await?;
        Ok(done(format!("128 messages wait for each of {SUBSCRIBERS} subscribers")))
    }

    async fn fan_out(&self) -> Result<Goal, CallError> {
        const NAME: &str = "hog-fan-out";
        const SUBSCRIPTIONS: usize = 500;
        self.client.create_queue(NAME, QueueAttributes::default()).await?;
        self.create_topic(NAME).await?;
        self.subscribe(NAME, SUBSCRIPTIONS, &to_queue(NAME)).await?;
        let count =
            self.repeat(WINDOW, async || self.client.publish(NAME, publications(1)).await).await;
        self.delete_topic(NAME, SUBSCRIPTIONS).await?;
        self.client.delete_queue(NAME).await?;
        Ok(Goal::new("", count > 0, format!("{} copies were made", count * SUBSCRIPTIONS)))
    }

    async fn flood(&self) -> Result<Goal, CallError> {
        const QUEUE: &str = "hog-flood";
        const BATCH: usize = 16;
        self.client.create_queue(QUEUE, QueueAttributes::default()).await?;
        let send = async || self.client.send(QUEUE, vec![message(String::new()); BATCH]).await;
        let count = self.repeat(4_000, send).await;
        self.client.delete_queue(QUEUE).await?;
        Ok(Goal::new("", count > 0, format!("{} messages were sent", count * BATCH)))
    }

    async fn copy_one_group(&self) -> Result<Goal, Box<dyn std::error::Error>> {
        const NAME: &str = "hog-ordered.fifo";
        let shard = self.create_topic(NAME).await?;
        self.client.create_queue(NAME, QueueAttributes::default()).await?;
        move_to(&self.client, NAME, shard % SHARDS + 1).await?;
        self.subscribe(NAME, 1, &to_queue(NAME)).await?;
        let count = self.settings.messages / 20;
        let publish_batch = async |numbers: Range<u64>| {
            let messages = numbers.map(|number| NewPublication {
                body: "x".into(),
                group: "one".to_owned(),
                dedup_id: number.to_string(),
                ..NewPublication::default()
            });
            self.client.publish(NAME, messages.collect()).await.map(drop)
        };
        let began = Instant::now();
        Self::in_batches(count, publish_batch).await?;
        let mut arrived = 0;
        while arrived < count && began.elapsed() < self.duration() * 6 {
            sleep(POLL_INTERVAL).await;
            arrived = self.client.get_queue(NAME).await?.counters.unwrap_or_default().visible;
        }
        let per_s = arrived * 1_000 / u64::try_from(began.elapsed().as_millis())?;
        self.delete_topic(NAME, 1).await?;
        self.client.delete_queue(NAME).await?;
        Ok(Goal::new(
            "",
            per_s >= MIN_FIFO_RATE,
            format!("{per_s} copies a second arrived (goal {MIN_FIFO_RATE})"),
        ))
    }
}

fn schedule(number: usize, cron: &str) -> Schedule {
    let name = format!("schedule-{number}");
    Schedule { name, cron: cron.to_owned(), body: "x".into(), ..Schedule::default() }
}

fn to_queue(queue: &str) -> Subscription {
    Subscription { endpoint: Some(Endpoint::Queue(queue.to_owned())), ..Subscription::default() }
}

fn publications(count: usize) -> Vec<NewPublication> {
    vec![NewPublication { body: "x".into(), ..NewPublication::default() }; count]
}
