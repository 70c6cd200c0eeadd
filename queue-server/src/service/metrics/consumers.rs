//! Who receives from each queue, as the leader of its shard has seen it. This is not in the state
//! machine, because a receive that would find nothing is not proposed.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tercet_machine::{ShardId, TimestampMs};
use tercet_proto::queue::v1::QueueConsumer;
use tercet_queue_core::{DeliveryNumber, LeasedMessage, QueueId, QueueMachine};
use tercet_replica::RaftGroup;
use tokio::time::Instant;

use crate::service::Caller;

/// A consumer counts as present for this long after it has begun a receive. A long poll is shorter.
const PRESENT_FOR: Duration = Duration::from_secs(60);
/// A consumer without a leased message is evicted after this time.
const KEPT_FOR: Duration = Duration::from_secs(15 * 60);
/// A further consumer of a queue replaces the one that has been silent longest.
const MAX_CONSUMERS_PER_QUEUE: usize = 100;
/// A consumer's receipts are compared with the leases when their number has doubled, plus this
/// many.
const UNCHECKED_RECEIPTS: usize = 128;

type QueueKey = (ShardId, QueueId);

/// The name of a caller as a consumer: its key, a space, and its address.
pub(in crate::service) fn consumer_name(caller: &Caller) -> String {
    match caller.origin.address {
        Some(address) => format!("{} {address}", caller.name()),
        None => format!("{} ", caller.name()),
    }
}

struct Consumer {
    last_receive: Instant,
    /// The receipts of its leased messages, and some that it has settled since the last check.
    receipts: Vec<DeliveryNumber>,
    /// How many messages it had leased at the last check.
    checked: usize,
}

impl Consumer {
    fn forget_settled(&mut self, machine: &QueueMachine, queue: QueueId) {
        self.receipts.retain(|receipt| machine.is_in_flight(queue, *receipt));
        self.checked = self.receipts.len();
        self.receipts.shrink_to(2 * self.checked + UNCHECKED_RECEIPTS);
    }
}

/// The consumers that this node knows. Lock order: a state machine is locked before this.
#[derive(Default)]
pub(crate) struct Consumers(Mutex<BTreeMap<QueueKey, BTreeMap<String, Consumer>>>);

impl Consumers {
    /// Notes that the consumer `name` has asked for messages.
    pub(crate) fn record_receive(&self, shard: ShardId, queue: QueueId, name: &str) {
        let mut all = self.0.lock();
        let last_receive = Instant::now();

        let consumers = all.entry((shard, queue)).or_default();
        if let Some(consumer) = consumers.get_mut(name) {
            consumer.last_receive = last_receive;
            return;
        }

        if consumers.len() >= MAX_CONSUMERS_PER_QUEUE
            && let Some((oldest, _)) = consumers.iter().min_by_key(|(_, it)| it.last_receive)
        {
            consumers.remove(&oldest.clone());
        }
        consumers
            .insert(name.to_owned(), Consumer { last_receive, receipts: Vec::new(), checked: 0 });
    }

    /// Notes the messages that the consumer `name` has leased.
    pub(crate) fn record_deliveries(
        &self,
        shard: &RaftGroup<QueueMachine>,
        queue: QueueId,
        name: &str,
        deliveries: &[LeasedMessage],
    ) {
        let key = (shard.id(), queue);
        let needs_check = self.change(key, name, |consumer| {
            consumer.receipts.extend(deliveries.iter().map(|delivery| delivery.receipt));
            consumer.receipts.len() > 2 * consumer.checked + UNCHECKED_RECEIPTS
        });

        if needs_check == Some(true) {
            // A stopped shard delivers nothing more.
            let _ = shard.with_machine(|machine| {
                self.change(key, name, |it| it.forget_settled(machine, queue))
            });
        }
    }

    fn change<T>(
        &self,
        queue: QueueKey,
        name: &str,
        change: impl FnOnce(&mut Consumer) -> T,
    ) -> Option<T> {
        self.0.lock().get_mut(&queue)?.get_mut(name).map(change)
    }

    /// The number of consumers that have tried to receive in the last minute. It is at least 1
    /// while a message is leased, even if an earlier leader has granted that lease.
    pub(crate) fn count(&self, machine: &QueueMachine, shard: ShardId, queue: QueueId) -> u32 {
        let all = self.0.lock();
        let consumers = all.get(&(shard, queue)).into_iter().flat_map(BTreeMap::values);
        let count = consumers.filter(|it| it.last_receive.elapsed() < PRESENT_FOR).count();

        if count == 0 && machine.status(queue).is_some_and(|status| status.counts.leased > 0) {
            return 1;
        }
        count.try_into().unwrap_or(u32::MAX)
    }

    /// The consumers of a queue. `now` is the time of its shard.
    pub(crate) fn list(
        &self,
        machine: &QueueMachine,
        shard: ShardId,
        queue: QueueId,
        now: TimestampMs,
    ) -> Vec<QueueConsumer> {
        let mut all = self.0.lock();
        let Some(consumers) = all.get_mut(&(shard, queue)) else { return Vec::new() };

        let mut listed = Vec::with_capacity(consumers.len());
        for (name, consumer) in consumers {
            consumer.forget_settled(machine, queue);

            let (key, address) = name.rsplit_once(' ').unwrap_or((name, ""));
            let silent_ms = u64::try_from(consumer.last_receive.elapsed().as_millis()).unwrap_or(0);
            listed.push(QueueConsumer {
                key: key.to_owned(),
                key_name: String::new(),
                address: address.to_owned(),
                last_receive_ms: now.0.saturating_sub(silent_ms),
                in_flight: consumer.checked as u64,
            });
        }
        listed
    }

    /// Evicts the consumers that have gone, and those of queues that this node no longer has.
    pub(crate) fn prune(&self, shard_of: impl Fn(ShardId) -> Option<RaftGroup<QueueMachine>>) {
        let keys: Vec<QueueKey> = self.0.lock().keys().copied().collect();
        for (shard, queue) in keys {
            let is_in_use = shard_of(shard).is_some_and(|replica| {
                replica.with_machine(|machine| self.prune_queue(machine, shard, queue)) == Ok(true)
            });
            if !is_in_use {
                self.0.lock().remove(&(shard, queue));
            }
        }
    }

    /// Returns whether the queue exists and still has consumers.
    fn prune_queue(&self, machine: &QueueMachine, shard: ShardId, queue: QueueId) -> bool {
        let mut all = self.0.lock();
        let consumers = all.entry((shard, queue)).or_default();

        consumers.retain(|_, consumer| {
            consumer.forget_settled(machine, queue);
            consumer.checked > 0 || consumer.last_receive.elapsed() < KEPT_FOR
        });
        !consumers.is_empty() && machine.attributes(queue).is_some()
    }
}
