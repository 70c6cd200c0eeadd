//! Sends, and the calls that settle received messages.
//!
//! A received message is leased to its consumer, and a receipt identifies the lease. To settle a
//! message is to end or change its lease, with `Ack`, `Extend` or `Release`. The call `Settle` has
//! a separate action for each message. A method with the suffix `_in` runs on the leader of one
//! shard (see `forwarding.rs`).

use tercet_machine::RequestId;
use tercet_proto::partitions::{messages_by_partition, partition_of_key, receipts_by_partition};
use tercet_proto::queue::v1::*;
use tercet_queue_core::NameKind;
use tercet_queue_core::{
    Command, DeliveryNumber, QueueMachine, Refusal, Reply, is_fifo, partition_address,
    split_partition_name,
};
use tercet_replica::{Commit, RaftGroup};

use crate::service::QueueService;
use crate::service::calls::forwarding::{NamedCall, check_refusal};
use crate::service::calls::router::Route;
use crate::service::convert::{new_message, receipt_result, settlement};
use crate::service::ensure_honoured;
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::messages::spans::SendSpans;
use crate::service::metrics::request_counters::CountedRequest;

/// A request that settles received messages.
trait SettleCall: NamedCall {
    fn receipts(&self) -> Vec<u64>;

    /// The call for one partition, with only the receipts at the given indexes. It has no request
    /// id, because an id is valid in one shard only.
    fn for_partition(&self, queue: String, indexes: &[usize]) -> Self;

    fn results(reply: Self::Reply) -> Vec<ReceiptResult>;
}

/// Implements [`SettleCall`]. The braces list the fields that are copied to each partition's call.
macro_rules! settle_calls {
    ($($request:ident { $($field:ident)* } -> $reply:ident;)*) => {$(
        impl SettleCall for $request {
            fn receipts(&self) -> Vec<u64> {
                self.receipts.clone()
            }

            fn for_partition(&self, queue: String, indexes: &[usize]) -> Self {
                let receipts = pick(&self.receipts, indexes);
                Self { request: None, queue, receipts, $($field: self.$field),* }
            }

            fn results(reply: $reply) -> Vec<ReceiptResult> {
                reply.results
            }
        }
    )*};
}

settle_calls! {
    AckRequest {} -> AckReply;
    ExtendRequest { lease_ms } -> ExtendReply;
    ReleaseRequest { delay_ms failed } -> ReleaseReply;
}

impl SettleCall for SettleRequest {
    fn receipts(&self) -> Vec<u64> {
        self.settlements.iter().map(|settlement| settlement.receipt).collect()
    }

    fn for_partition(&self, queue: String, indexes: &[usize]) -> Self {
        Self { request: None, queue, settlements: pick(&self.settlements, indexes) }
    }

    fn results(reply: SettleReply) -> Vec<ReceiptResult> {
        reply.results
    }
}

fn pick<T: Copy>(items: &[T], indexes: &[usize]) -> Vec<T> {
    indexes.iter().filter_map(|index| items.get(*index).copied()).collect()
}

impl QueueService {
    pub(in crate::service) async fn send(&self, call: SendRequest) -> ServiceResult<SendReply> {
        match self.router().resolve_locally(NameKind::Queue, &call.queue)? {
            Some(Route { partitions: partitions @ 2.., .. }) => {
                Box::pin(self.send_to_partition(call, partitions)).await
            }
            route => self.follow_route(route, call).await,
        }
    }

    async fn send_to_partition(
        &self,
        call: SendRequest,
        partitions: u32,
    ) -> ServiceResult<SendReply> {
        let partition = self.partition_for(&call, partitions).await?;
        let queue = partition_address(&call.queue, partition);
        self.at_leader(SendRequest { queue, ..call }).await
    }

    /// Chooses the partition for a send. A send with a request id goes to a partition in the
    /// shard of that id. Otherwise the message groups, the deduplication ids or the idempotency key
    /// decide. Without any of these, the partitions that have a leader take turns.
    ///
    /// Refuses: `SeveralPartitions`.
    async fn partition_for(&self, call: &SendRequest, partitions: u32) -> ServiceResult<u32> {
        if let Some(request) = call.request.filter(|request| request.session != 0) {
            let is_shard_of_request = |shard: tercet_machine::ShardId| shard.0 == request.shard;
            return Ok(self.find_partition(&call.queue, 0, is_shard_of_request).await.unwrap_or(0));
        }
        let has_leader = |shard| self.node().replica().may_have_leader(shard);
        let fallback = match call.idempotency_key.as_str() {
            "" => self.find_partition(&call.queue, self.next_partition(), has_leader).await,
            key => partition_of_key(key, partitions),
        };
        let mut targets =
            messages_by_partition(&call.messages, partitions, fallback.unwrap_or(0)).into_keys();
        let partition = targets.next().unwrap_or(0);
        if targets.next().is_some() {
            return Err(ServiceRefusal::SeveralPartitions.into());
        }
        Ok(partition)
    }

    pub(in crate::service) async fn send_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: SendRequest,
    ) -> ServiceResult<SendReply> {
        let (queue, request) = self.resolve_ids(shard, &call.queue, call.request).await?;
        shard.check_disk_space().map_err(ServiceError::not_applied)?;
        let message_count = call.messages.len();
        self.node().request_counters().count(
            shard.id(),
            queue.0,
            CountedRequest::send(message_count),
        );
        let name = split_partition_name(&call.queue).0;
        let messages = call.messages.into_iter().map(|message| new_message(message, is_fifo(name)));
        let mut messages = messages.collect::<Result<Vec<_>, _>>()?;
        self.check_unique_keys(&call.queue, &messages)?;
        let spans = SendSpans::start(&call.queue, &mut messages);
        let command = match call.idempotency_key {
            key if key.is_empty() => Command::Send { queue, messages },
            key => Command::SendWithKey { queue, key, messages },
        };
        let applied = async {
            let proposed = self.node().quotas.propose(shard, request, &command).await?;
            if proposed.may_receive {
                self.waiters().piggyback_receive(shard, queue, message_count);
            }
            check_refusal(shard.wait_for_reply(proposed.reply).await?)
        };
        let applied = applied.await;
        spans.end(
            self.node().replica(),
            shard.id(),
            applied.as_ref().ok().map(|applied| applied.commit),
        );
        let applied = applied?;
        match applied.reply {
            Reply::Sent { ids, duplicates, sequences, sent, .. } => Ok(SendReply {
                ids: ids.into_iter().map(|id| id.0).collect(),
                durability: Some(durability(applied.commit)),
                duplicates,
                sequences,
                sent_ms: sent.into_iter().map(|time| time.0).collect(),
            }),
            other => Err(other.into()),
        }
    }

    /// A partitioned queue keeps its unique keys in its first partition. Refuses: `FieldUnusable`.
    pub(super) fn check_unique_keys(
        &self,
        queue: &str,
        messages: &[tercet_queue_core::NewMessage],
    ) -> ServiceResult<()> {
        let (name, partition) = split_partition_name(queue);
        for message in messages.iter().filter(|message| !message.unique_key.is_empty()) {
            let is_hashed = !message.group.is_empty() || !message.dedup_id.is_empty();
            ensure_honoured(
                partition.unwrap_or(0) == 0 && (!is_hashed || self.partition_count(name)? == 1),
                "in a partitioned queue, a message with tercet.unique-key goes to the first \
                 partition, so it cannot have a message group or a deduplication id",
            )?;
        }
        Ok(())
    }

    pub(in crate::service) async fn ack(&self, call: AckRequest) -> ServiceResult<AckReply> {
        Ok(AckReply { results: self.route_settle(call).await? })
    }

    pub(in crate::service) async fn extend(
        &self,
        call: ExtendRequest,
    ) -> ServiceResult<ExtendReply> {
        Ok(ExtendReply { results: self.route_settle(call).await? })
    }

    pub(in crate::service) async fn release(
        &self,
        call: ReleaseRequest,
    ) -> ServiceResult<ReleaseReply> {
        Ok(ReleaseReply { results: self.route_settle(call).await? })
    }

    pub(in crate::service) async fn settle(
        &self,
        call: SettleRequest,
    ) -> ServiceResult<SettleReply> {
        Ok(SettleReply { results: self.route_settle(call).await? })
    }

    async fn route_settle<C: SettleCall>(&self, call: C) -> ServiceResult<Vec<ReceiptResult>> {
        match self.router().resolve_locally(NameKind::Queue, call.target().1)? {
            Some(Route { partitions: partitions @ 2.., .. }) => {
                Box::pin(self.settle_by_partition(call, partitions)).await
            }
            route => self.follow_route(route, call).await.map(C::results),
        }
    }

    /// Settles each receipt in the partition that issued it.
    async fn settle_by_partition<C: SettleCall>(
        &self,
        call: C,
        partitions: u32,
    ) -> ServiceResult<Vec<ReceiptResult>> {
        let queue = call.target().1;
        let receipts = call.receipts();
        let mut results = vec![ReceiptResult::default(); receipts.len()];
        let mut is_first_partition = true;
        for (partition, positions) in receipts_by_partition(&receipts, partitions) {
            let partition_call =
                call.for_partition(partition_address(queue, partition), &positions);
            let settled = self.at_leader(partition_call).await;
            let settled = settled
                .map_err(|error| if is_first_partition { error } else { error.after_change() })?;
            is_first_partition = false;
            for (position, result) in positions.into_iter().zip(C::results(settled)) {
                if let Some(slot) = results.get_mut(position) {
                    *slot = result;
                }
            }
        }
        Ok(results)
    }

    pub(in crate::service) async fn ack_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: AckRequest,
    ) -> ServiceResult<AckReply> {
        let (queue, request) = self.resolve_ids(shard, &call.queue, call.request).await?;
        self.node().request_counters().count(shard.id(), queue.0, CountedRequest::Delete);
        let command = Command::settle_each(
            queue,
            delivery_numbers(&call.receipts),
            tercet_queue_core::SettleAction::Ack,
        );
        Ok(AckReply {
            results: self.propose_settle(shard, request, command, &call.receipts).await?,
        })
    }

    pub(in crate::service) async fn extend_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: ExtendRequest,
    ) -> ServiceResult<ExtendReply> {
        let (queue, request) = self.resolve_ids(shard, &call.queue, call.request).await?;
        let lease_ms = match call.lease_ms {
            0 => {
                let status = shard.with_machine(|machine| machine.status(queue))?;
                // If the queue is gone, the state machine refuses the command.
                let attributes = status.map(|status| status.attributes).unwrap_or_default();
                u64::from(attributes.visibility_timeout_s) * 1_000
            }
            lease_ms => lease_ms,
        };
        let command = Command::settle_each(
            queue,
            delivery_numbers(&call.receipts),
            tercet_queue_core::SettleAction::Extend(lease_ms),
        );
        Ok(ExtendReply {
            results: self.propose_settle(shard, request, command, &call.receipts).await?,
        })
    }

    pub(in crate::service) async fn release_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: ReleaseRequest,
    ) -> ServiceResult<ReleaseReply> {
        let (queue, request) = self.resolve_ids(shard, &call.queue, call.request).await?;
        let (delay_ms, failed) = (call.delay_ms, call.failed);
        let command = Command::settle_each(
            queue,
            delivery_numbers(&call.receipts),
            tercet_queue_core::SettleAction::Release { delay_ms, failed },
        );
        Ok(ReleaseReply {
            results: self.propose_settle(shard, request, command, &call.receipts).await?,
        })
    }

    /// Refuses: `ValueMissing` if a settlement has no action.
    pub(in crate::service) async fn settle_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: SettleRequest,
    ) -> ServiceResult<SettleReply> {
        let is_honoured = |one: &tercet_proto::queue::v1::Settlement| {
            one.lease_ms == 0 || one.action() == tercet_proto::queue::v1::SettleAction::SetLease
        };
        ensure_honoured(call.settlements.iter().all(is_honoured), "lease_ms needs SET_LEASE")?;
        let settlements: Option<Vec<_>> = call.settlements.iter().map(settlement).collect();
        let settlements = settlements.ok_or(ServiceRefusal::ValueMissing)?;
        let (queue, request) = self.resolve_ids(shard, &call.queue, call.request).await?;
        if call.settlements.iter().any(|entry| entry.action() != SettleAction::SetLease) {
            self.node().request_counters().count(shard.id(), queue.0, CountedRequest::Delete);
        }
        let command = Command::Settle { queue, settlements };
        Ok(SettleReply {
            results: self.propose_settle(shard, request, command, &call.receipts()).await?,
        })
    }

    /// Proposes a command that settles messages, and returns a result for each receipt.
    async fn propose_settle(
        &self,
        shard: &RaftGroup<QueueMachine>,
        request: RequestId,
        command: Command,
        receipts: &[u64],
    ) -> ServiceResult<Vec<ReceiptResult>> {
        let (results, deadline_ms) = match self.propose(shard, request, &command).await?.reply {
            Reply::Settled { results } => (results, 0),
            Reply::Extended { deadline, results } => (results, deadline.0),
            other => return Err(other.into()),
        };
        let result = |(receipt, refusal): (&u64, Option<Refusal>)| {
            receipt_result(*receipt, refusal, if refusal.is_none() { deadline_ms } else { 0 })
        };
        Ok(receipts.iter().zip(results).map(result).collect())
    }
}

fn delivery_numbers(receipts: &[u64]) -> impl Iterator<Item = DeliveryNumber> {
    receipts.iter().copied().map(DeliveryNumber)
}

/// The proof that a command is on the disks of a majority.
pub(in crate::service) fn durability(commit: Commit) -> Durability {
    Durability {
        shard: commit.shard.0,
        term: commit.term,
        index: commit.index,
        replicas: commit.replicas,
    }
}
