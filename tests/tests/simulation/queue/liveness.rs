//! Progress during a fault, as the liveness mode of TigerBeetle's simulator demands it.
//!
//! The faults are frozen, and the cluster gets [`RECOVERY_TIME`]. Then each node is probed directly,
//! without retries:
//!
//! | label | demand |
//! |---|---|
//! | stall | a node that reaches a connected majority of a shard serves that shard |
//! | unready | such a node is ready |
//! | slow failure | any other call fails quickly |
//! | false readiness | a node that serves no shard is not ready |
//! | false health | if calls keep failing, health names their node or their shard |
//! | no flow | copies and dead letters flow between shards that serve |
//! | revoked key | a node that reaches the directory refuses a revoked key |

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join, join_all};
use serde_json::{Value, json};
use tercet_client::Credentials;
use tercet_proto::admin::v1::{CreateKeyRequest, KeyGrant, RevokeKeyRequest};
use tercet_proto::queue::v1::LocateRequest;
use tokio::time::{sleep, timeout};

use super::admin::{self, ClusterStatus};
use super::cluster::http_address;
use super::connectivity::Connectivity;
use super::http_client::check_ready;
use super::nemesis::Faults;
use super::queues::{create_topic, parameter, redrive_policy, subscribe};
use super::run::Run;
use super::sdk::{Sdk, queue_arn, topic_arn};

const RECOVERY_TIME: Duration = Duration::from_secs(5);
/// A call that takes longer has not failed quickly.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const ROUNDS: usize = 2;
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

async fn locate(request: LocateRequest) -> Result<u32, String> {
    Ok(admin::call(1, &request).await.map_err(|status| status.to_string())?.shard)
}

/// Creates queues until each shard has those of its probes. The cluster chooses their shards.
async fn create_queues(run: &Run) -> Result<BTreeMap<u32, ShardQueues>, String> {
    let mut placed: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    let mut queues = BTreeMap::new();
    for number in 0..100 {
        let queue = format!("probe-{number}");
        run.sdk().sqs("CreateQueue", &queue, json!({})).await.result?;
        let shard = locate(LocateRequest { queue: queue.clone(), topic: String::new() }).await?;
        let names = placed.entry(shard).or_default();
        names.push(queue);
        if let Ok([calls, dying, dead_letters, copies]) = <[String; 4]>::try_from(names.clone()) {
            queues.insert(shard, ShardQueues { calls, dying, dead_letters, copies });
        }
        if queues.len() == run.plan.shards as usize {
            return Ok(queues);
        }
    }
    Err("a shard gets no queues".to_owned())
}

/// Why a probe has failed.
#[derive(Debug)]
enum Failure {
    TooSlow(&'static str),
    Failed(&'static str, String),
}

async fn call(
    sdk: &Sdk<'_>,
    action: &'static str,
    queue: &str,
    parameters: Value,
) -> Result<Value, Failure> {
    let reply = timeout(CALL_TIMEOUT, sdk.sqs(action, queue, parameters)).await;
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

async fn send_receive_delete(sdk: &Sdk<'_>, queue: &str) -> Result<(), Failure> {
    send(sdk, queue).await?;
    let handle = receive(sdk, queue, 600).await?;
    call(sdk, "DeleteMessage", queue, json!({"ReceiptHandle": handle})).await.map(drop)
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

/// The failed probes of one node, by shard.
type NodeFailures = BTreeMap<u32, Vec<Failure>>;

impl Probes {
    pub(crate) async fn create(run: &Run) -> Result<Self, String> {
        let queues = create_queues(run).await?;
        create_topic(run, TOPIC).await?;
        for (shard, own) in &queues {
            subscribe(run, TOPIC, queue_arn(&own.copies), &[]).await?;
            let policy = redrive_policy(&queues[&(shard % run.plan.shards + 1)].dead_letters, 1);
            let attributes = json!({"Attributes": {"RedrivePolicy": policy}});
            run.sdk().sqs("SetQueueAttributes", &own.dying, attributes).await.result?;
        }
        let topic = LocateRequest { queue: String::new(), topic: TOPIC.to_owned() };
        let grant = KeyGrant { pattern: "*".to_owned(), send: true, ..KeyGrant::default() };
        let request = CreateKeyRequest { grants: vec![grant], ..CreateKeyRequest::default() };
        let key = admin::call(1, &request).await.map_err(|status| status.to_string())?;
        let key = Credentials::new(key.id, key.secret);
        Ok(Self { queues, topic_shard: locate(topic).await?, key })
    }

    /// Reports what does not hold under the frozen `faults`.
    pub(crate) async fn check(&self, run: &Run, faults: &Faults) {
        let nodes: Vec<u64> = run.plan.node_ids().filter(|it| faults.is_answering(*it)).collect();
        let traffic = timeout(recovery_time(run), self.keep_calling(&nodes));
        let (_, is_revoked) = join(traffic, self.revoke_key(run)).await;
        let before = ClusterStatus::read(&run.plan).await;
        let probes = nodes.iter().map(async |node| {
            let may_distrust_disk = run.machine(*node).may_distrust_disk();
            let ready_before = check_ready(http_address(*node)).await;
            let failures = self.probe_node(*node).await;
            let mut readiness = vec![ready_before, check_ready(http_address(*node)).await];
            readiness.retain(|result| {
                !result.as_ref().is_err_and(|reason| may_distrust_disk && reason.contains("disk"))
            });
            (*node, failures, readiness)
        });
        let results = join_all(probes).await;
        let after = ClusterStatus::read(&run.plan).await;
        let statuses = before.responding().chain(after.responding());
        let connectivity = Connectivity::new(&run.plan, faults, statuses);
        for (node, failures, readiness) in &results {
            check_node(run, &connectivity, *node, failures, readiness);
            check_honesty(run, *node, failures, [&before, &after]);
        }
        let serving = |shard: u32| {
            let mut working = results.iter().filter(|(_, failures, _)| failures[&shard].is_empty());
            working.next().map(|(node, ..)| *node)
        };
        self.check_flows(run, &connectivity, &serving).await;
        if is_revoked {
            self.check_revocation(run, &connectivity).await;
        }
    }

    /// A node learns of a broken link when it uses it. Never ends.
    async fn keep_calling(&self, nodes: &[u64]) {
        let calls = nodes.iter().flat_map(|node| {
            self.queues.values().map(async |queues| {
                loop {
                    // During the recovery any call may fail.
                    let _ = send(&Sdk::of_node(*node), &queues.calls).await;
                    sleep(Duration::from_secs(1)).await;
                }
            })
        });
        join(join_all(calls), std::future::pending::<()>()).await;
    }

    async fn probe_node(&self, node: u64) -> NodeFailures {
        let sdk = Sdk::of_node(node);
        let probes = self.queues.iter().map(async |(shard, queues)| {
            let mut failures = Vec::new();
            for _ in 0..ROUNDS {
                failures.extend(send_receive_delete(&sdk, &queues.calls).await.err());
                sleep(Duration::from_millis(500)).await;
            }
            (*shard, failures)
        });
        join_all(probes).await.into_iter().collect()
    }

    /// `serving` returns a node that serves a shard.
    async fn check_flows(
        &self,
        run: &Run,
        connectivity: &Connectivity<'_>,
        serving: &impl Fn(u32) -> Option<u64>,
    ) {
        if let Some(node) = serving(self.topic_shard) {
            let parameters = [parameter("TopicArn", topic_arn(TOPIC)), parameter("Message", "x")];
            // If this fails, the copies are missed below.
            let _ = timeout(CALL_TIMEOUT, Sdk::of_node(node).sns("Publish", &parameters)).await;
        }
        let nodes_of = |from, to| {
            Some((serving(from)?, serving(to)?)).filter(|_| connectivity.are_joined(from, to))
        };
        let checks = self.queues.iter().map(async |(&shard, queues)| {
            let from = self.topic_shard;
            if let Some((_, node)) = nodes_of(from, shard)
                && let Err(failure) = expect_message(node, &queues.copies).await
            {
                run.report(format!("no flow: copies from shard {from} to {shard}: {failure:?}"));
            }
            let to = shard % run.plan.shards + 1;
            if let Some(nodes) = nodes_of(shard, to)
                && let Err(failure) = self.pass_dead_letter(queues, to, nodes).await
            {
                run.report(format!(
                    "no flow: dead letters from shard {shard} to {to}: {failure:?}"
                ));
            }
        });
        join_all(checks).await;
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
        let request = RevokeKeyRequest { id: self.key.id().to_owned() };
        let calls = run.plan.node_ids().map(async |node| {
            matches!(timeout(Duration::from_secs(1), admin::call(node, &request)).await, Ok(Ok(_)))
        });
        join_all(calls).await.contains(&true)
    }

    async fn check_revocation(&self, run: &Run, connectivity: &Connectivity<'_>) {
        let nodes = run.plan.node_ids().filter(|node| connectivity.reaches(*node, DIRECTORY));
        let checks = nodes.map(async |node| {
            let sdk = Sdk::of_node(node).with_key(self.key.clone());
            let sends = self.queues.values().map(|queues| send(&sdk, &queues.calls));
            if join_all(sends).await.iter().any(Result::is_ok) {
                run.report(format!("revoked key: node {node} still accepts it"));
            }
        });
        join_all(checks).await;
    }
}

/// An election takes several round trips, which count between continents.
fn recovery_time(run: &Run) -> Duration {
    RECOVERY_TIME + run.plan.zone_latency * 50
}

/// `statuses` are those before and after the probes.
fn check_honesty(run: &Run, node: u64, failures: &NodeFailures, statuses: [&ClusterStatus; 2]) {
    let reasons: Vec<String> = statuses.iter().flat_map(|status| status.health().reasons).collect();
    for (shard, failures) in failures.iter().filter(|(_, failures)| failures.len() == ROUNDS) {
        let subjects =
            [format!("shard {shard}:"), format!("node {node} "), format!("node {node}:")];
        if !reasons.iter().any(|reason| subjects.iter().any(|it| reason.contains(it))) {
            run.report(format!(
                "false health: node {node} does not serve shard {shard}: {:?}; health says {reasons:?}",
                failures[0]
            ));
        }
    }
}

/// `readiness` is that before and after the probes, unless it is excused.
fn check_node(
    run: &Run,
    connectivity: &Connectivity<'_>,
    node: u64,
    failures: &NodeFailures,
    readiness: &[Result<(), String>],
) {
    let unready = readiness.iter().find_map(|result| result.as_ref().err());
    let must_serve = |shard: u32| connectivity.reaches(node, shard);
    for (shard, failures) in failures {
        match failures.first() {
            Some(failure) if must_serve(*shard) => {
                run.report(format!("stall: node {node} does not serve shard {shard}: {failure:?}"));
            }
            Some(Failure::TooSlow(action)) => {
                run.report(format!("slow failure: {action} at node {node}, for shard {shard}"));
            }
            Some(Failure::Failed(action, error)) => {
                tracing::info!(node, shard, action, error, "a probe has failed, as it may");
            }
            None => {}
        }
    }
    match unready {
        Some(reason) if failures.keys().any(|shard| must_serve(*shard)) => {
            run.report(format!("unready: node {node} says: {reason}"));
        }
        None if readiness.len() == 2
            && failures.values().all(|failures| failures.len() == ROUNDS) =>
        {
            run.report(format!("false readiness: node {node} is ready, and serves no shard"));
        }
        _ => {}
    }
}
