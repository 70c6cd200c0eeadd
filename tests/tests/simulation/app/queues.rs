//! The real queue state machine, as the app simulation uses it between its clients and its workers.
//!
//! ```text
//!  a red packet is paid for ─> "packet-paid" ─> a worker creates the packet
//!  a user claims a share    ─> "credits"     ─> a worker books the share
//! ```
//!
//! The ledger records a payment in its outbox, from which a worker moves it to the queue. From then
//! on the message is the only trigger that creates the packet, so the app's invariants also detect
//! a lost message.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use redpacket_packets::SetId;
use tercet_machine::ShardId;
use tercet_queue_core::{
    Attributes, Command, DeliveryNumber, MessageId, NewMessage, QueueId, QueueMachine, Reply,
    SettleAction,
};
use tercet_replica::simulation::OutboxNetwork;

use super::client::AppClient;
use super::environment::Environment;
use super::final_state;
use super::harness::ClusterHarness;

const SHARD: ShardId = ShardId(201);
const LEASE_MS: u64 = 1_000;
const RECEIVE_BATCH: u32 = 8;

/// A queue of one set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkQueue {
    /// Paid packets to create.
    Paid(SetId),
    /// Claimed shares to credit.
    Credits(SetId),
}

pub(crate) struct QueueCluster {
    pub(crate) harness: ClusterHarness<QueueMachine>,
    ids: Mutex<Vec<(WorkQueue, QueueId)>>,
}

/// A received message.
pub(crate) struct LeasedWork {
    pub(crate) body: Bytes,
    receipt: DeliveryNumber,
}

impl QueueCluster {
    pub(crate) async fn start(
        seed: u64,
        outbox_network: Arc<OutboxNetwork>,
    ) -> Result<Self, String> {
        Ok(Self {
            harness: ClusterHarness::start(SHARD, seed, outbox_network).await?,
            ids: Mutex::default(),
        })
    }

    fn id(&self, work_queue: WorkQueue) -> QueueId {
        self.ids
            .lock()
            .iter()
            .find(|(other, _)| *other == work_queue)
            .map_or(QueueId(0), |(_, id)| *id)
    }

    pub(crate) async fn create_queues(env: &Environment, client: &mut AppClient, set: SetId) {
        for (work_queue, name) in
            [(WorkQueue::Paid(set), "packet-paid"), (WorkQueue::Credits(set), "credits")]
        {
            let command = Command::CreateQueue {
                name: format!("{name}-{set}"),
                attributes: Attributes::default(),
                token: 0,
            };
            match client
                .call(env, &env.queues.harness, &command)
                .await
                .map(|response| response.reply)
            {
                Some(Reply::Created { queue }) => env.queues.ids.lock().push((work_queue, queue)),
                other => env.report(format!("queue: unexpected reply to a creation: {other:?}")),
            }
        }
    }

    /// Whether a linearizable read finds no message in any queue.
    pub(crate) async fn are_empty(&self) -> bool {
        let ids: Vec<QueueId> = self.ids.lock().iter().map(|(_, id)| *id).collect();
        let remaining = final_state::read_from_leader(&self.harness, |view| {
            let status = |id: &QueueId| view.machine.status(*id).map(|status| status.counts);
            let counts = ids.iter().filter_map(status);
            counts.map(|counts| counts.visible + counts.leased + counts.delayed).sum::<u64>()
        });
        remaining.await == Some(0)
    }

    /// Reads a message's body from any replica that has it.
    fn body(&self, id: MessageId) -> Option<Bytes> {
        let cluster = &self.harness.cluster;
        let mut replicas = cluster.running().into_iter().filter_map(|node| cluster.shard(node));
        replicas
            .find_map(|replica| replica.read_stale(|view| view.rows.body(id.body())).ok()?.ok()?)
    }
}

/// Sends messages. Returns whether the send was confirmed.
pub(crate) async fn enqueue(
    env: &Environment,
    client: &mut AppClient,
    work_queue: WorkQueue,
    bodies: Vec<Bytes>,
) -> bool {
    let messages =
        bodies.into_iter().map(|body| NewMessage { body, ..NewMessage::default() }).collect();
    let command = Command::Send { queue: env.queues.id(work_queue), messages };
    match client.call(env, &env.queues.harness, &command).await.map(|response| response.reply) {
        Some(Reply::Sent { .. }) => true,
        None => false,
        Some(other) => {
            env.report(format!("queue: unexpected reply to a send: {other:?}"));
            false
        }
    }
}

pub(crate) async fn receive(
    env: &Environment,
    client: &mut AppClient,
    work_queue: WorkQueue,
) -> Vec<LeasedWork> {
    let queue = env.queues.id(work_queue);
    // Empty receives would fill the log.
    if !has_ready(&env.queues.harness, queue) {
        return Vec::new();
    }
    let command = Command::Receive { queue, count: RECEIVE_BATCH, lease_ms: Some(LEASE_MS) };
    match client.call(env, &env.queues.harness, &command).await.map(|response| response.reply) {
        Some(Reply::Received { deliveries, .. }) => {
            // If no running replica has the body, the message is delivered again later.
            let work = |id, receipt| Some(LeasedWork { body: env.queues.body(id)?, receipt });
            deliveries
                .into_iter()
                .filter_map(|delivery| work(delivery.id, delivery.receipt))
                .collect()
        }
        Some(Reply::Empty) | None => Vec::new(),
        Some(other) => {
            env.report(format!("queue: unexpected reply to a receive: {other:?}"));
            Vec::new()
        }
    }
}

/// Acks finished work. If the lease has expired, the work is repeated. That is harmless, because
/// the work is idempotent.
pub(crate) async fn ack(
    env: &Environment,
    client: &mut AppClient,
    work_queue: WorkQueue,
    work: &LeasedWork,
) {
    let command =
        Command::settle_each(env.queues.id(work_queue), [work.receipt], SettleAction::Ack);
    match client.call(env, &env.queues.harness, &command).await.map(|response| response.reply) {
        Some(Reply::Settled { .. }) | None => {}
        Some(other) => env.report(format!("queue: unexpected reply to an ack: {other:?}")),
    }
}

/// Whether any running replica has a message ready for delivery. The result may be stale.
fn has_ready(harness: &ClusterHarness<QueueMachine>, queue: QueueId) -> bool {
    let cluster = &harness.cluster;
    let mut replicas = cluster.running().into_iter().filter_map(|node| cluster.shard(node));
    replicas
        .any(|replica| replica.read_stale(|view| view.machine.has_ready(queue)).unwrap_or(false))
}
