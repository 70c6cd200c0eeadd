//! The calls that probe a queue node under frozen faults, and what is demanded besides
//! [`check_progress`]:
//!
//! | label | demand |
//! |---|---|
//! | no flow | copies and dead letters flow between shards that serve |
//! | revoked key | a node that reaches the directory refuses a revoked key |

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join, join_all};
use serde_json::{Value, json};
use tercet_client::Credentials;
use tercet_proto::admin::v1::{CreateKeyRequest, KeyGrant, RevokeKeyRequest};
use tercet_proto::queue::v1::LocateRequest;
use tokio::time::timeout;

use super::queues::{create_topic, parameter, redrive_policy, subscribe};
use super::run::Run;
use super::sdk::{Sdk, queue_arn, topic_arn};
use crate::harness::connectivity::Connectivity;
use crate::harness::liveness::{Failure, Probe, Progress, RECOVERY_TIME, check_progress};

/// A call that takes longer has not failed quickly.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const DIRECTORY: u32 = 0;
const TOPIC: &str = "probe";
/// A probe does not fit into one packet, as many messages do not.
const PROBE_BYTES: usize = 2_000;

/// The queues with which one shard is probed.
struct ShardQueues {
    calls: String,
    /// Each message that is received here becomes a dead letter of the next shard.
    dying: String,
    dead_letters: String,
    /// Subscribes to [`TOPIC`].
    copies: String,
}

pub(crate) struct Probes {
    queues: BTreeMap<u32, ShardQueues>,
    topic_shard: u32,
    key: Credentials,
}

async fn locate(run: &Run, request: LocateRequest) -> Result<u32, String> {
    Ok(run.cluster.call(1, &request).await.map_err(|status| status.to_string())?.shard)
}

/// Creates queues until each shard has those of its probes. The cluster chooses their shards.
async fn create_queues(run: &Run) -> Result<BTreeMap<u32, ShardQueues>, String> {
    let mut placed: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    let mut queues = BTreeMap::new();
    for number in 0..100 {
        let queue = format!("probe-{number}");
        run.sdk().sqs("CreateQueue", &queue, json!({})).await.result?;
        let shard =
            locate(run, LocateRequest { queue: queue.clone(), topic: String::new() }).await?;
        let names = placed.entry(shard).or_default();
        names.push(queue);
        if let Ok([calls, dying, dead_letters, copies]) = <[String; 4]>::try_from(names.clone()) {
            queues.insert(shard, ShardQueues { calls, dying, dead_letters, copies });
        }
        if queues.len() == run.plan.cluster.units as usize {
            return Ok(queues);
        }
    }
    Err("a shard gets no queues".to_owned())
}

async fn call(
    sdk: &Sdk<'_>,
    action: &'static str,
    queue: &str,
    parameters: Value,
) -> Result<Value, Failure> {
    let wait = Duration::from_secs(parameters["WaitTimeSeconds"].as_u64().unwrap_or(0));
    let reply = timeout(CALL_TIMEOUT + wait, sdk.sqs(action, queue, parameters)).await;
    let reply = reply.map_err(|_| Failure::TooSlow(action))?;
    let json = reply.json();
    reply.result.map(|_| json).map_err(|error| Failure::Failed(action, error))
}

async fn send(sdk: &Sdk<'_>, queue: &str) -> Result<Value, Failure> {
    call(sdk, "SendMessage", queue, json!({"MessageBody": "x".repeat(PROBE_BYTES)})).await
}

/// Receives one message, and returns its receipt handle.
async fn receive(sdk: &Sdk<'_>, queue: &str, visibility_s: u64) -> Result<Value, Failure> {
    let parameters = json!({"WaitTimeSeconds": 1, "VisibilityTimeout": visibility_s});
    match call(sdk, "ReceiveMessage", queue, parameters).await?["Messages"].get(0) {
        Some(message) => Ok(message["ReceiptHandle"].clone()),
        None => Err(Failure::Failed("ReceiveMessage", "no message".to_owned())),
    }
}

/// Waits for a message for [`RECOVERY_TIME`].
async fn expect_message(node: u64, queue: &str) -> Result<(), Failure> {
    let sdk = Sdk::of_node(node);
    for _ in 1..RECOVERY_TIME.as_secs() {
        if receive(&sdk, queue, 600).await.is_ok() {
            return Ok(());
        }
    }
    receive(&sdk, queue, 600).await.map(drop)
}

impl Probe for Probes {
    async fn write(&self, node: u64, shard: u32) -> Result<(), Failure> {
        send(&Sdk::of_node(node), &self.queues[&shard].calls).await.map(drop)
    }

    async fn exercise(&self, node: u64, shard: u32) -> Result<(), Failure> {
        let sdk = Sdk::of_node(node);
        let queue = &self.queues[&shard].calls;
        send(&sdk, queue).await?;
        let handle = receive(&sdk, queue, 600).await?;
        call(&sdk, "DeleteMessage", queue, json!({"ReceiptHandle": handle})).await.map(drop)
    }
}

impl Probes {
    pub(crate) async fn create(run: &Run) -> Result<Self, String> {
        let queues = create_queues(run).await?;
        create_topic(run, TOPIC).await?;
        for (shard, own) in &queues {
            subscribe(run, TOPIC, queue_arn(&own.copies), &[]).await?;
            let policy =
                redrive_policy(&queues[&(shard % run.plan.cluster.units + 1)].dead_letters, 1);
            let attributes = json!({"Attributes": {"RedrivePolicy": policy}});
            run.sdk().sqs("SetQueueAttributes", &own.dying, attributes).await.result?;
        }
        let topic = LocateRequest { queue: String::new(), topic: TOPIC.to_owned() };
        let grant = KeyGrant { pattern: "*".to_owned(), send: true, ..KeyGrant::default() };
        let request = CreateKeyRequest { grants: vec![grant], ..CreateKeyRequest::default() };
        let key = run.cluster.call(1, &request).await.map_err(|status| status.to_string())?;
        let key = Credentials::new(key.id, key.secret);
        Ok(Self { queues, topic_shard: locate(run, topic).await?, key })
    }

    /// Reports what does not hold under the frozen faults.
    pub(crate) async fn check(&self, run: &Run) {
        let (progress, is_revoked) =
            join(check_progress(&run.cluster, self), self.revoke_key(run)).await;
        self.check_flows(run, &progress).await;
        if is_revoked {
            self.check_revocation(run, &progress.connectivity).await;
        }
    }

    /// Copies and dead letters must flow between the shards that serve.
    async fn check_flows(&self, run: &Run, progress: &Progress) {
        let mut missing = self.missing_flows(run, progress).await;
        // A lossy link can change its route at any time, which ends the calls in flight.
        if !missing.is_empty() && run.cluster.faults().has_gray_failure() {
            missing = self.missing_flows(run, progress).await;
        }
        missing.into_iter().for_each(|violation| run.world.report(violation));
    }

    async fn missing_flows(&self, run: &Run, progress: &Progress) -> Vec<String> {
        let cluster = &run.cluster;
        if let Some(node) = progress.serving(cluster, self.topic_shard) {
            let parameters = [parameter("TopicArn", topic_arn(TOPIC)), parameter("Message", "x")];
            // If this fails, the copies are missed below.
            let _ = timeout(CALL_TIMEOUT, Sdk::of_node(node).sns("Publish", &parameters)).await;
        }
        let nodes_of = |from, to| {
            let nodes = (progress.serving(cluster, from)?, progress.serving(cluster, to)?);
            progress.connectivity.are_joined(from, to).then_some(nodes)
        };
        let checks = self.queues.iter().map(async |(&shard, queues)| {
            let mut missing = Vec::new();
            let from = self.topic_shard;
            if let Some((_, node)) = nodes_of(from, shard)
                && let Err(failure) = expect_message(node, &queues.copies).await
            {
                missing.push(format!("no flow: copies from shard {from} to {shard}: {failure:?}"));
            }
            let to = shard % run.plan.cluster.units + 1;
            if let Some(nodes) = nodes_of(shard, to)
                && let Err(failure) = self.pass_dead_letter(queues, to, nodes).await
            {
                missing
                    .push(format!("no flow: dead letters from shard {shard} to {to}: {failure:?}"));
            }
            missing
        });
        join_all(checks).await.concat()
    }

    async fn pass_dead_letter(
        &self,
        source: &ShardQueues,
        to: u32,
        (source_node, target_node): (u64, u64),
    ) -> Result<(), Failure> {
        let sdk = Sdk::of_node(source_node);
        send(&sdk, &source.dying).await?;
        receive(&sdk, &source.dying, 0).await?;
        // As at AWS, it is the next receive that moves the message, and finds none.
        let _ = receive(&sdk, &source.dying, 0).await;
        expect_message(target_node, &self.queues[&to].dead_letters).await
    }

    /// Returns whether any node has confirmed it within a second.
    async fn revoke_key(&self, run: &Run) -> bool {
        let request = RevokeKeyRequest { id: self.key.id().to_owned(), ..Default::default() };
        let calls = run.cluster.members().into_iter().map(async |node| {
            matches!(
                timeout(Duration::from_secs(1), run.cluster.call(node, &request)).await,
                Ok(Ok(_))
            )
        });
        join_all(calls).await.contains(&true)
    }

    async fn check_revocation(&self, run: &Run, connectivity: &Connectivity) {
        let nodes =
            run.cluster.members().into_iter().filter(|node| connectivity.reaches(*node, DIRECTORY));
        let checks = nodes.map(async |node| {
            let sdk = Sdk::of_node(node).with_key(self.key.clone());
            let sends = self.queues.values().map(|queues| send(&sdk, &queues.calls));
            if join_all(sends).await.iter().any(Result::is_ok) {
                run.world.report(format!("revoked key: node {node} still accepts it"));
            }
        });
        join_all(checks).await;
    }
}
