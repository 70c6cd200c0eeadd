//! Sends, receives and deletes single messages through SQS, in queues on all shards.
//!
//! Each request is the most advanced step that is possible: it deletes a received message, or else
//! receives a stored one, or else sends. So every answer is useful work, and three answers are one
//! message, whichever requests the servers refuse.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, try_join_all};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tercet_cli::cluster_dir::{ClusterFile, NodeKind};
use tercet_cli::connection;
use tercet_cli::error::Error;
use tercet_cli::output::Record;
use tercet_client::{Client, QueueAttributes};
use tercet_load::sqs::{LOCAL_KEY, SqsClient};
use tercet_load::tally::Outcome;
use tokio::time::sleep;

use super::period::{Period, RequestKinds};
use super::workload::{REPLY_TIMEOUT, Requests, Workload, run_open_loop};
use crate::goal::Goal;
use crate::limits::CALL_TIMEOUT;

const QUEUES_PER_SHARD: usize = 3;
/// The servers choose a queue's shard. At most this many queues per shard are created until each
/// shard has enough.
const MAX_QUEUES_PER_SHARD: usize = 64;
const MESSAGE_BYTES: usize = 1024;
/// One in this many requests sends although messages wait, so that sends have a latency while a
/// backlog is worked off.
const ALWAYS_SEND_ONE_IN: u32 = 6;
/// No message is delivered twice during a run. Units: seconds.
const VISIBILITY_TIMEOUT_S: u32 = 43_200;
/// Pause before the messages are counted again.
const COUNT_PAUSE: Duration = Duration::from_millis(500);

/// The kinds of requests.
const SEND: usize = 0;
const RECEIVE: usize = 1;
const DELETE: usize = 2;

/// The queues, and the state of their messages.
#[derive(Debug)]
pub(super) struct Messages {
    client: SqsClient,
    queues: Vec<EncodedQueue>,
    state: Mutex<MessageState>,
}

/// A queue with the bodies of its requests.
#[derive(Debug)]
struct EncodedQueue {
    url: String,
    send: String,
    receive: String,
}

#[derive(Debug, Default)]
struct MessageState {
    /// The queue of each message that is still to be received.
    stored: VecDeque<usize>,
    /// The queue and the receipt handle of each message that is still to be deleted.
    received: VecDeque<(usize, String)>,
    /// Requests of each kind that were answered, and those with an unknown outcome.
    answered: [u64; 3],
    uncertain: [u64; 3],
    /// Receives that found no message.
    empty: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ReceiveReply {
    messages: [ReceivedMessage; 1],
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ReceivedMessage {
    receipt_handle: String,
}

impl Messages {
    pub(super) const KINDS: RequestKinds = RequestKinds {
        fields: [
            ["sends_per_s", "send_p50_ms", "send_p99_ms"],
            ["receives_per_s", "receive_p50_ms", "receive_p99_ms"],
            ["deletes_per_s", "delete_p50_ms", "delete_p99_ms"],
        ],
        main: SEND,
        main_name: "send",
    };

    /// Creates equally many queues on each of the cluster's `shards`.
    pub(super) async fn start(cluster: &ClusterFile, shards: usize) -> Result<Arc<Self>, Error> {
        let addresses = cluster.queue.iter().map(|node| node.http.clone()).collect();
        let client = SqsClient::new(addresses, LOCAL_KEY.0, LOCAL_KEY.1, REPLY_TIMEOUT);
        let mut queues = Vec::new();
        for name in create_queues(cluster, shards).await? {
            let reply = client.call::<Value>("GetQueueUrl", &json!({"QueueName": name})).await;
            let reply = reply.map_err(Error::call("find a queue"))?;
            let url = reply["QueueUrl"].as_str().unwrap_or_default();
            queues.push(EncodedQueue {
                send: json!({"QueueUrl": url, "MessageBody": "x".repeat(MESSAGE_BYTES)})
                    .to_string(),
                receive: json!({"QueueUrl": url, "VisibilityTimeout": VISIBILITY_TIMEOUT_S})
                    .to_string(),
                url: url.to_owned(),
            });
        }
        Ok(Arc::new(Self { client, queues, state: Mutex::default() }))
    }

    /// Makes the next request.
    async fn next_request(&self) -> (usize, Outcome) {
        let (kind, index, handle) = {
            let mut state = self.state.lock();
            let send = (SEND, rand::random_range(0..self.queues.len()), String::new());
            if rand::random_ratio(1, ALWAYS_SEND_ONE_IN) {
                send
            } else if let Some((index, handle)) = state.received.pop_front() {
                (DELETE, index, handle)
            } else if let Some(index) = state.stored.pop_front() {
                (RECEIVE, index, String::new())
            } else {
                send
            }
        };
        let queue = &self.queues[index];
        let response = match kind {
            SEND => self.client.call_once("SendMessage", &queue.send).await,
            RECEIVE => self.client.call_once("ReceiveMessage", &queue.receive).await,
            _ => {
                let body =
                    [r#"{"QueueUrl":""#, &queue.url, r#"","ReceiptHandle":""#, &handle, r#""}"#];
                self.client.call_once("DeleteMessage", &body.concat()).await
            }
        };
        let (outcome, mut state) = (Outcome::of(&response), self.state.lock());
        state.answered[kind] += u64::from(outcome == Outcome::Answered);
        state.uncertain[kind] += u64::from(outcome.is_uncertain());
        match (kind, &outcome, response) {
            (SEND, Outcome::Answered, _) | (RECEIVE, Outcome::NotApplied, _) => {
                state.stored.push_back(index);
            }
            (RECEIVE, Outcome::Answered, Ok(response)) => {
                match serde_json::from_slice(&response.body) {
                    Ok(ReceiveReply { messages: [message] }) => {
                        state.received.push_back((index, message.receipt_handle));
                    }
                    // An overloaded node ends a receive empty. Its message is still there.
                    Err(_) => {
                        state.empty += 1;
                        state.stored.push_back(index);
                        return (kind, Outcome::NotApplied);
                    }
                }
            }
            (DELETE, Outcome::NotApplied, _) => state.received.push_back((index, handle)),
            _ => {}
        }
        (kind, outcome)
    }

    /// Met if the queues hold what was sent and not deleted.
    async fn count_messages(&self) -> Result<Goal, Error> {
        let MessageState { answered, uncertain, empty, .. } = *self.state.lock();
        let left = answered[SEND] - answered[DELETE];
        let expected = left.saturating_sub(uncertain[DELETE])..=left + uncertain[SEND];
        let deadline = Instant::now() + CALL_TIMEOUT;
        loop {
            let counts = self.queues.iter().map(|queue| self.client.message_count(&queue.url));
            let counts = try_join_all(counts).await.map_err(Error::call("count messages"))?;
            let count: u64 = counts.iter().sum();
            if expected.contains(&count) || Instant::now() >= deadline {
                let detail = format!(
                    "{} messages were sent and {} deleted; {count} are left, expected \
                     {} to {}; {empty} receives were empty",
                    answered[SEND],
                    answered[DELETE],
                    expected.start(),
                    expected.end()
                );
                let is_met = expected.contains(&count) && answered[DELETE] > 0;
                return Ok(Goal::new("accounting", is_met, detail));
            }
            sleep(COUNT_PAUSE).await;
        }
    }
}

impl Requests for Messages {
    fn request(&self) -> BoxFuture<'_, (usize, Outcome)> {
        Box::pin(self.next_request())
    }
}

impl Workload for Messages {
    fn describe(&self, period: &Period, row: Record) -> Record {
        period.describe(row, Self::KINDS)
    }

    fn run(self: Arc<Self>, rates: Vec<u32>, connections: u32) -> BoxFuture<'static, Vec<Period>> {
        Box::pin(run_open_loop(self, rates, connections))
    }

    fn check<'a>(&'a self, _: &'a ClusterFile) -> BoxFuture<'a, Result<Goal, Error>> {
        Box::pin(self.count_messages())
    }
}

/// Returns the names of [`QUEUES_PER_SHARD`] new queues of each shard.
async fn create_queues(cluster: &ClusterFile, shards: usize) -> Result<Vec<String>, Error> {
    let config = connection::client_config(cluster.addresses(NodeKind::Queue));
    let client = &Client::new(config).map_err(Error::call("queue"))?;
    let mut names = BTreeMap::<u32, Vec<String>>::new();
    for round in 0..MAX_QUEUES_PER_SHARD {
        let create = |number| async move {
            let name = format!("load-{round}-{number}");
            let created = client.create_queue(&name, QueueAttributes::default()).await;
            created.map(|created| (created.shard, name)).map_err(Error::call("create queue"))
        };
        for (shard, name) in try_join_all((0..shards).map(create)).await? {
            let names = names.entry(shard).or_default();
            names.extend((names.len() < QUEUES_PER_SHARD).then_some(name));
        }
        if names.values().flatten().count() >= shards * QUEUES_PER_SHARD {
            return Ok(names.into_values().flatten().collect());
        }
    }
    Err(Error::Other(format!("the queues are not spread over {shards} shards")))
}
