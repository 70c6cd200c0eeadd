//! The bystander: a team that sends through SQS at a low rate, and watches its timers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{join, join_all};
use futures::stream::{self, StreamExt as _};
use serde::Serialize;
use serde_json::json;
use tercet_cli::cluster_dir::ClusterFile;
use tercet_cli::error::Error;
use tercet_client::Client;
use tercet_load::recorder::{PhaseResult, Recorder};
use tercet_load::sqs::{LOCAL_KEY, OutgoingMessage, SqsCallError, SqsClient};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep_until};

use super::SHARDS;
use super::hogs::move_to;

const SEND_INTERVAL: Duration = Duration::from_millis(20);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_WAIT: Duration = Duration::from_secs(20);

/// What the bystander has seen during one hog.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Observations {
    /// A send is not retried, and its latency counts from the time at which it was scheduled. The
    /// errors include those of all other calls.
    pub(super) sends: PhaseResult,
    /// From the answer that started a timer of 1 s to the receipt of its message.
    pub(super) longest_timer_ms: u64,
}

/// A running [`Watcher`].
pub(super) struct Watch {
    is_done: Arc<AtomicBool>,
    observations: JoinHandle<Observations>,
}

impl Watch {
    pub(super) async fn finish(mut self) -> Result<Observations, Error> {
        self.is_done.store(true, Ordering::Relaxed);
        (&mut self.observations).await.map_err(Error::call("watch"))
    }
}

/// The program cannot end while the thread runs.
impl Drop for Watch {
    fn drop(&mut self) {
        self.is_done.store(true, Ordering::Relaxed);
    }
}

pub(super) struct Watcher {
    addresses: Vec<String>,
    /// The URLs of the queues that only get sends, and of those with timers.
    send_urls: Vec<String>,
    timer_urls: Vec<String>,
}

impl Watcher {
    pub(super) async fn prepare(cluster: &ClusterFile, admin: &Client) -> Result<Self, Error> {
        let addresses = cluster.queue.iter().map(|node| node.http.clone()).collect();
        let mut watcher = Self { addresses, send_urls: Vec::new(), timer_urls: Vec::new() };
        let client = watcher.client();
        for shard in 1..=SHARDS {
            for (kind, urls) in
                [("sends", &mut watcher.send_urls), ("timers", &mut watcher.timer_urls)]
            {
                let name = format!("calm-{kind}-{shard}");
                let attributes = json!({"VisibilityTimeout": "1"});
                let url = client.create_queue(&name, &attributes).await;
                urls.push(url.map_err(Error::call("create queue"))?);
                move_to(admin, &name, shard).await?;
            }
        }
        Ok(watcher)
    }

    /// Watches on a thread of its own, so that the load of the hogs does not count as latency.
    pub(super) fn start(self: Arc<Self>) -> Result<Watch, Error> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(Error::call("start a runtime"))?;
        let is_done = Arc::new(AtomicBool::new(false));
        let until = Arc::clone(&is_done);
        let observations = spawn_blocking(move || runtime.block_on(self.watch(&until)));
        Ok(Watch { is_done, observations })
    }

    fn client(&self) -> SqsClient {
        SqsClient::new(self.addresses.clone(), LOCAL_KEY.0, LOCAL_KEY.1, ATTEMPT_TIMEOUT)
    }

    async fn watch(&self, is_done: &AtomicBool) -> Observations {
        let client = self.client();
        let recorder = Recorder::default();
        let timers = self.timer_urls.iter().map(async |url| {
            let mut longest = Duration::ZERO;
            while !is_done.load(Ordering::Relaxed) {
                match time_one_message(&client, url).await {
                    Ok(duration) => longest = longest.max(duration),
                    Err(error) => recorder.fail(&error),
                }
            }
            longest
        });
        let ((), timers) =
            join(self.keep_sending(&client, &recorder, is_done), join_all(timers)).await;
        let longest = timers.into_iter().max().unwrap_or_default();
        let longest_timer_ms = u64::try_from(longest.as_millis()).unwrap_or(u64::MAX);
        Observations { sends: recorder.result("sends"), longest_timer_ms }
    }

    async fn keep_sending(&self, client: &SqsClient, recorder: &Recorder, is_done: &AtomicBool) {
        let times = std::iter::successors(Some(Instant::now()), |time| Some(*time + SEND_INTERVAL));
        let sends = times
            .zip(self.send_urls.iter().cycle())
            .take_while(|_| !is_done.load(Ordering::Relaxed));
        let due = stream::iter(sends).then(async |(time, url)| {
            sleep_until(time).await;
            (time, url)
        });
        due.for_each_concurrent(None, async |(time, url)| {
            let body = json!({"QueueUrl": url, "MessageBody": "calm"}).to_string();
            match client.call_once("SendMessage", &body).await {
                Ok(response) if response.status == 200 => recorder.record(time.elapsed(), 1),
                Ok(response) => recorder.fail(&format!("status {}", response.status)),
                Err(error) => recorder.fail(&error),
            }
        })
        .await;
    }
}

/// Returns the longer of a delay and a visibility timeout.
async fn time_one_message(client: &SqsClient, url: &str) -> Result<Duration, SqsCallError> {
    let message =
        OutgoingMessage { message_body: "calm", delay_seconds: Some(1), ..Default::default() };
    client.send(url, &message).await?;
    let sent = Instant::now();
    wait_for_message(client, url).await?;
    let received = Instant::now();
    let handle = wait_for_message(client, url).await?;
    let longest = received.elapsed().max(received - sent);
    client.delete(url, &handle).await?;
    Ok(longest)
}

/// Returns the receipt handle.
async fn wait_for_message(client: &SqsClient, url: &str) -> Result<String, SqsCallError> {
    let (mut messages, _) = client.receive(url, 1, POLL_WAIT).await?;
    let missing = SqsCallError::Refused(format!("no timer has ended within {POLL_WAIT:?}"));
    messages.pop().map(|message| message.receipt_handle).ok_or(missing)
}
