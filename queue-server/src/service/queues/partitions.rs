//! Partitioned queues: one queue that is spread over several shards. Each partition is an
//! ordinary queue, and the first partition has the name of the whole queue.
//!
//! ```text
//!  call about "orders" ──> orders     under the call's own request id ─┐
//!                     ├──> orders.1 ───────────────────────────────────┼──> one reply
//!                     └──> orders.2 ───────────────────────────────────┘
//! ```
//!
//! Most calls reach the partitions in order, so nothing has changed if the first one refuses. A
//! partition is counted in the directory (the shard that maps names to shards) only after it
//! is created, and the first partition is deleted last. A retry therefore completes an interrupted
//! change.
//!
//! A purge and a rewind also reach the first partition last. As for a deletion, a used request id
//! then shows that the other partitions are done, and a retry does not change them again.

use std::time::Duration;

use bytes::Bytes;
use futures::future::select_all;
use tercet_machine::ShardId;
use tercet_proto::limits::MAX_WAIT_MS;
use tercet_proto::queue::v1::*;
use tercet_queue_core::limits::MAX_PARTITIONS;
use tercet_queue_core::{
    Assignment, Attributes, NameKind, QueueLocation, QueueMachine, Refusal, partition_address,
    partition_name, split_partition_name,
};
use tercet_replica::RaftGroup;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::service::QueueService;
use crate::service::calls::forwarding::{NamedCall, request_id};
use crate::service::convert::changes;
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::messages::waiters::Waiters;
use crate::service::queues::admin::FencedCreateQueue;

/// At this interval a waiting receive looks up the partitions again. It then also tries a partition
/// that has no replica on this node, because new messages there cannot wake it.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A page of this size does not continue into the next partition, because the items of that
/// partition alone may nearly fill a reply.
const LARGE_PAGE_BYTES: usize = 1024 * 1024;

/// A call that concerns all partitions of a queue.
pub(in crate::service) trait QueueCall: NamedCall {
    /// Whether the call changes the queue.
    const IS_WRITE: bool;

    /// The call for one partition. Only the first partition gets the request id, because an id is
    /// valid in one shard only.
    fn for_partition(&self, partition: u32) -> Self;
}

/// Implements [`QueueCall`]. `writes with field` marks a call that changes the queue, and names the
/// field with its request id.
macro_rules! queue_calls {
    ($($request:ident $(writes with $id:ident)?;)*) => {$(
        impl QueueCall for $request {
            const IS_WRITE: bool = false $(| !stringify!($id).is_empty())?;

            fn for_partition(&self, partition: u32) -> Self {
                let mut call = self.clone();
                call.queue = partition_name(&self.queue, partition);
                $(call.$id = self.$id.filter(|_| partition == 0);)?
                call
            }
        }
    )*};
}

queue_calls! {
    GetQueueRequest;
    SetQueueAttributesRequest writes with request;
    PurgeQueueRequest writes with request;
    ConfirmHalfRequest writes with request;
    SearchRequest;
    ExplainRequest;
    ListEventsRequest;
    RewindRequest writes with request;
    StartRedriveRequest writes with request;
    StopRedriveRequest writes with request;
    GetRedriveRequest;
    InspectQueueRequest;
}

/// Whether a request id was used before, or has expired. Only nodes send it.
#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::service) struct IsRepeatRequest {
    #[prost(string, tag = "1")]
    pub(in crate::service) queue: String,
    #[prost(message, optional, tag = "2")]
    pub(in crate::service) request: Option<RequestId>,
}

/// A partition with a replica on this node.
struct LocalPartition {
    partition: u32,
    address: String,
    shard: RaftGroup<QueueMachine>,
    applied: watch::Receiver<u64>,
}

impl LocalPartition {
    fn has_messages(&self) -> bool {
        let read = self.shard.with_machine(|machine| {
            machine.queue_id(&self.address).is_some_and(|queue| machine.has_ready(queue))
        });
        read.unwrap_or(false)
    }
}

impl QueueService {
    /// The number of partitions of a queue, from this node's replica of the directory.
    pub(in crate::service) fn partition_count(&self, queue: &str) -> ServiceResult<u32> {
        let route = self.router().resolve_locally(NameKind::Queue, queue)?;
        Ok(route.map_or(1, |route| route.partitions))
    }

    /// Calls every partition of a queue in order, and stops at the first failure.
    pub(in crate::service) async fn call_each_partition<C: QueueCall>(
        &self,
        call: &C,
    ) -> ServiceResult<Vec<C::Reply>> {
        let (kind, queue) = call.target();
        let partitions = self.router().resolve_fresh(kind, queue).await?.partitions;
        self.call_partitions(call, 0..partitions).await
    }

    /// As [`Self::call_each_partition`], in reverse order, for changes that must not be repeated.
    /// The retry of a completed call reaches only the first partition, which has a cached reply.
    pub(in crate::service) async fn call_each_partition_once<C: QueueCall>(
        &self,
        call: &C,
    ) -> ServiceResult<Vec<C::Reply>> {
        let (kind, queue) = call.target();
        let mut partitions = self.router().resolve_fresh(kind, queue).await?.partitions;
        if partitions > 1 && self.is_repeat(call).await? {
            partitions = 1;
        }
        self.call_partitions(call, (0..partitions).rev()).await
    }

    /// Whether the first partition would answer the call from its session instead of applying it.
    /// Fails if the request id belongs to another shard.
    pub(in crate::service) async fn is_repeat<C: NamedCall>(
        &self,
        call: &C,
    ) -> ServiceResult<bool> {
        let request = call.request_id();
        if request.is_none() {
            return Ok(false);
        }
        self.at_leader(IsRepeatRequest { queue: call.target().1.to_owned(), request }).await
    }

    pub(in crate::service) async fn is_repeat_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        IsRepeatRequest { queue, request }: IsRepeatRequest,
    ) -> ServiceResult<bool> {
        let request = request_id(request, shard.id())?;
        // After this linearizable read, even a new leader has applied every completed attempt.
        let has_queue = shard.read(|view| view.machine.queue_id(&queue).is_some()).await?;
        let is_repeat = !shard.is_new(request);
        if is_repeat || has_queue {
            Ok(is_repeat)
        } else if shard.with_machine(|machine| machine.migrated_queue_id(&queue).is_some())? {
            // The call itself would get this refusal, after which the client takes a new id.
            Err(Refusal::QueueMigrated.into())
        } else {
            Err(self.missing_queue_error(shard, &queue, request).await)
        }
    }

    async fn call_partitions<C: QueueCall>(
        &self,
        call: &C,
        partitions: impl Iterator<Item = u32> + Send,
    ) -> ServiceResult<Vec<C::Reply>> {
        let mut replies = Vec::new();
        for partition in partitions {
            match self.at_leader(call.for_partition(partition)).await {
                Ok(reply) => replies.push(reply),
                Err(error) if C::IS_WRITE && !replies.is_empty() => {
                    let text =
                        format!("partition {partition}: {error}; other partitions were changed");
                    return Err(ServiceError::unknown(text));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(replies)
    }

    /// Reads one page of a list that spans all partitions, in order. The cursor is one byte with
    /// the partition number, followed by that partition's cursor. `page_request` sets the cursor
    /// and the limit of a call; `read` extracts the items and the next cursor from a reply.
    ///
    /// Refuses: `BadPage`.
    pub(in crate::service) async fn read_page<C: QueueCall, T>(
        &self,
        call: &C,
        (after, limit): (&Bytes, u32),
        page_request: impl Fn(C, Bytes, u32) -> C + Send + Sync,
        read: impl Fn(C::Reply) -> (Vec<T>, Bytes) + Send + Sync,
    ) -> ServiceResult<(Vec<T>, Bytes)>
    where
        T: tercet_proto::Message,
    {
        let (kind, queue) = call.target();
        let partitions = self.router().resolve_fresh(kind, queue).await?.partitions;
        if partitions == 1 {
            let call = page_request(call.clone(), after.clone(), limit);
            return Ok(read(self.at_leader(call).await?));
        }
        let mut partition = after.first().copied().unwrap_or(0);
        let mut after = after.slice(after.len().min(1)..);
        if u32::from(partition) >= partitions {
            return Err(ServiceRefusal::BadPage.into());
        }
        let mut items = Vec::new();
        let mut remaining = limit;
        while u32::from(partition) < partitions {
            let call = page_request(call.for_partition(partition.into()), after, remaining);
            let (mut page, next) = read(self.at_leader(call).await?);
            remaining = remaining.saturating_sub(u32::try_from(page.len()).unwrap_or(u32::MAX));
            items.append(&mut page);
            if next.is_empty() {
                partition += 1;
            }
            let page_bytes: usize = items.iter().map(T::encoded_len).sum();
            let is_full = remaining == 0 || page_bytes >= LARGE_PAGE_BYTES;
            if !next.is_empty() || (is_full && u32::from(partition) < partitions) {
                return Ok((items, [[partition].as_slice(), &next].concat().into()));
            }
            after = next;
        }
        Ok((items, Bytes::new()))
    }

    /// Refuses: `PartitionsOutOfRange`, and the refusals of [`Self::grow_partitions`].
    pub(in crate::service) async fn scale_queue(
        &self,
        call: ScaleQueueRequest,
    ) -> ServiceResult<ScaleQueueReply> {
        check_partitions(call.partitions)?;
        self.check_partition_quota(&call.queue, call.partitions).await?;
        Ok(ScaleQueueReply { shards: self.grow_partitions(&call.queue, call.partitions).await? })
    }

    /// Grows a queue to the given number of partitions; it never shrinks. Returns the shard of
    /// each partition.
    ///
    /// Refuses: `NameInvalid`, `QueueNotFound`, and the refusals of
    /// `CreateQueue`.
    pub(in crate::service) async fn grow_partitions(
        &self,
        queue: &str,
        partitions: u32,
    ) -> ServiceResult<Vec<u32>> {
        if split_partition_name(queue).1.is_some() {
            return Err(Refusal::NameInvalid.into());
        }
        let existing = self.router().resolve_fresh(NameKind::Queue, queue).await?.partitions;
        let partitions = partitions.max(existing);
        let get_first_partition = || self.at_leader(GetQueueRequest { queue: queue.to_owned() });
        let first_partition = get_first_partition().await?;
        let attributes = with_explicit_defaults(first_partition.attributes);
        check_partitioning(partitions, &attributes)?;
        self.check_schedules(queue, partitions).await?;
        let mut shards = vec![ShardId(first_partition.shard)];
        for partition in 1..partitions {
            shards.push(self.create_partition(queue, partition, &shards, &attributes).await?);
        }
        self.router().set_partitions(queue, partitions).await?;
        // The attributes may have changed while partitions were created.
        let latest_attributes = with_explicit_defaults(get_first_partition().await?.attributes);
        if latest_attributes != attributes {
            for partition in 1..partitions {
                self.set_partition_attributes(queue, partition, &latest_attributes).await?;
            }
        }
        Ok(shards.into_iter().map(|shard| shard.0).collect())
    }

    /// Creates a partition, or gives an existing one the queue's attributes.
    async fn create_partition(
        &self,
        queue: &str,
        partition: u32,
        other_shards: &[ShardId],
        attributes: &QueueAttributes,
    ) -> ServiceResult<ShardId> {
        let Assignment { location: QueueLocation { shard, .. }, token } =
            self.router().place_partition(queue, partition, other_shards).await?;
        let call = CreateQueueRequest {
            queue: partition_name(queue, partition),
            attributes: Some(attributes.clone()),
            ..CreateQueueRequest::default()
        };
        match self.in_shard(shard, &FencedCreateQueue { call, token }).await {
            Ok(_) => {}
            Err(error) if error == Refusal::QueueExists.into() => {
                self.set_partition_attributes(queue, partition, attributes).await?;
            }
            Err(error) => return Err(error),
        }
        Ok(shard)
    }

    async fn set_partition_attributes(
        &self,
        queue: &str,
        partition: u32,
        attributes: &QueueAttributes,
    ) -> ServiceResult<()> {
        let (queue, attributes) = (partition_name(queue, partition), Some(attributes.clone()));
        let call = SetQueueAttributesRequest { queue, attributes, ..Default::default() };
        self.at_leader(call).await.map(drop)
    }

    /// Deletes all partitions but the first. Partitions that do not exist are skipped.
    pub(in crate::service) async fn delete_partitions(
        &self,
        queue: &str,
        partitions: u32,
    ) -> ServiceResult<()> {
        for partition in (1..partitions).rev() {
            let call =
                DeleteQueueRequest { request: None, queue: partition_name(queue, partition) };
            match self.at_leader(call).await {
                Ok(_) => {}
                Err(error) if error.is_missing() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Resets the partition count in the directory if it is left over from an interrupted deletion
    /// of a queue with this name.
    pub(in crate::service) async fn reset_stale_partition_count(
        &self,
        queue: &str,
    ) -> ServiceResult<()> {
        if self.partition_count(queue)? == 1 {
            return Ok(());
        }
        match self.at_leader(GetQueueRequest { queue: partition_name(queue, 1) }).await {
            Ok(_) => Ok(()),
            Err(error) if error.is_missing() => self.router().set_partitions(queue, 0).await,
            Err(error) => Err(error),
        }
    }

    /// Refuses: `WaitTooLong`.
    pub(in crate::service) async fn find_ready(
        &self,
        call: FindReadyRequest,
    ) -> ServiceResult<FindReadyReply> {
        if call.wait_ms > MAX_WAIT_MS {
            return Err(ServiceRefusal::WaitTooLong.into());
        }
        let until = Instant::now() + Duration::from_millis(call.wait_ms.into());
        let ready = self.wait_for_ready_partition(&call.queue, call.first, until);
        Ok(FindReadyReply { partition: self.poll_until_closing(None, ready).await? })
    }

    /// Waits for a partition that may have messages, judging by the local replicas. The search
    /// starts at `first`. If the replicas show no message within [`POLL_INTERVAL`], returns a
    /// partition that has no local replica, if there is one. Otherwise returns `None` at the
    /// deadline.
    pub(in crate::service) async fn wait_for_ready_partition(
        &self,
        queue: &str,
        first: u32,
        until: Instant,
    ) -> ServiceResult<Option<u32>> {
        loop {
            let (mut local, remote) = self.local_partitions(queue, first).await?;
            let poll_deadline = until.min(Instant::now() + POLL_INTERVAL);
            if let Some(partition) = wait_in_turn(self.waiters(), &mut local, poll_deadline).await {
                return Ok(Some(partition));
            }
            if remote.is_some() || Instant::now() >= until {
                return Ok(remote);
            }
        }
    }

    /// The partitions with a local replica, and the first partition without one.
    async fn local_partitions(
        &self,
        queue: &str,
        first: u32,
    ) -> ServiceResult<(Vec<LocalPartition>, Option<u32>)> {
        let partitions = self.partition_count(queue)?;
        let (mut local, mut remote) = (Vec::new(), None);
        for partition in round_robin(partitions, first) {
            let address = if partitions == 1 {
                queue.to_owned()
            } else {
                partition_address(queue, partition)
            };
            let shard = self.router().resolve(NameKind::Queue, &address).await?.shard;
            if let Some(shard) = shard.replica.filter(|shard| shard.with_machine(|_| ()).is_ok()) {
                let applied = shard.applied_index();
                local.push(LocalPartition { partition, address, shard, applied });
            } else {
                remote = remote.or(Some(partition));
            }
        }
        Ok((local, remote))
    }
}

/// Refuses: `PartitionsOutOfRange`.
pub(in crate::service) fn check_partitions(partitions: u32) -> ServiceResult<()> {
    let is_valid = (1..=MAX_PARTITIONS).contains(&partitions);
    if is_valid { Ok(()) } else { Err(ServiceRefusal::PartitionsOutOfRange.into()) }
}

/// Refuses attributes that would not hold across partitions. The message group selects the
/// partition, so equal deduplication ids of different groups would not meet.
///
/// Refuses: `LimitAcrossPartitions`, `DedupAcrossPartitions`.
pub(in crate::service) fn check_partitioning(
    partitions: u32,
    attributes: &QueueAttributes,
) -> ServiceResult<()> {
    if partitions > 1 && Attributes::default().changed(changes(attributes)?).limits_deliveries() {
        return Err(ServiceRefusal::LimitAcrossPartitions.into());
    }
    let holds = partitions <= 1 || attributes.dedup_window_s() == 0 || attributes.dedup_per_group();
    if holds { Ok(()) } else { Err(ServiceRefusal::DedupAcrossPartitions.into()) }
}

/// Fills in empty dead-letter and transaction policies, so that applying the attributes to a
/// partition removes any policy that the queue does not have.
fn with_explicit_defaults(attributes: Option<QueueAttributes>) -> QueueAttributes {
    let mut attributes = attributes.unwrap_or_default();
    attributes.dead_letter.get_or_insert_default();
    attributes.transaction.get_or_insert_default();
    attributes
}

/// All partitions, starting at `first` and wrapping around.
pub(in crate::service) fn round_robin(partitions: u32, first: u32) -> impl Iterator<Item = u32> {
    let first = first % partitions.max(1);
    (first..partitions).chain(0..first)
}

/// As [`wait_for_messages`], behind the other receives that begin with the same partition. Each
/// applied entry would otherwise wake all of them.
async fn wait_in_turn(
    waiters: &Waiters,
    local: &mut [LocalPartition],
    until: Instant,
) -> Option<u32> {
    if let Some(ready) = local.iter().find(|candidate| candidate.has_messages()) {
        return Some(ready.partition);
    }
    let waiter = local.first().and_then(|first| {
        let queue =
            first.shard.with_machine(|machine| machine.queue_id(&first.address)).ok().flatten()?;
        Some(waiters.join(first.shard.id(), queue))
    });
    let _turn = match &waiter {
        Some(waiter) => Some(timeout_at(until, waiter.first_for_any_partition()).await.ok()?),
        None => None,
    };
    wait_for_messages(local, until).await
}

/// Waits until a partition has messages, and returns the first such partition.
async fn wait_for_messages(local: &mut [LocalPartition], until: Instant) -> Option<u32> {
    loop {
        // Any entry that is applied from now on ends the wait below.
        local.iter_mut().for_each(|candidate| candidate.applied.mark_unchanged());
        if let Some(ready) = local.iter().find(|candidate| candidate.has_messages()) {
            return Some(ready.partition);
        }
        if local.is_empty() {
            sleep_until(until).await;
            return None;
        }
        let changes =
            select_all(local.iter_mut().map(|candidate| Box::pin(candidate.applied.changed())));
        match timeout_at(until, changes).await {
            Ok((Ok(()), ..)) => {}
            // A replica has stopped.
            Ok((Err(_), ..)) => {
                sleep_until(until).await;
                return None;
            }
            Err(_) => return None,
        }
    }
}

/// Merges the replies of the partitions into one for the queue.
pub(in crate::service) fn merge_queue(mut partitions: Vec<GetQueueReply>) -> GetQueueReply {
    if partitions.len() < 2 {
        return partitions.pop().unwrap_or_default();
    }
    let summaries = partitions
        .iter()
        .map(|partition| QueuePartition { shard: partition.shard, counters: partition.counters });
    let summaries = summaries.collect();
    let oldest = |time_of: fn(&GetQueueReply) -> u64| {
        partitions.iter().map(time_of).filter(|oldest| *oldest > 0).min().unwrap_or(0)
    };
    let oldest_visible_ms = oldest(|partition| partition.oldest_visible_ms);
    let oldest_unconsumed_ms = oldest(|partition| partition.oldest_unconsumed_ms);
    let dead_letter_blocked_since_ms = oldest(|partition| partition.dead_letter_blocked_since_ms);
    let counters =
        partitions.iter().filter_map(|partition| partition.counters).reduce(add_counters);
    let mut blocked = partitions.iter().map(|partition| &partition.dead_letter_blocked);
    let dead_letter_blocked = blocked.find(|text| !text.is_empty()).cloned().unwrap_or_default();
    let dead_letters_waiting =
        partitions.iter().map(|partition| partition.dead_letters_waiting).sum();
    GetQueueReply {
        counters,
        oldest_visible_ms,
        oldest_unconsumed_ms,
        dead_letter_blocked,
        dead_letters_waiting,
        dead_letter_blocked_since_ms,
        partitions: summaries,
        ..partitions.swap_remove(0)
    }
}

fn add_counters(left: QueueCounters, right: QueueCounters) -> QueueCounters {
    QueueCounters {
        visible: left.visible + right.visible,
        leased: left.leased + right.leased,
        delayed: left.delayed + right.delayed,
        sent: left.sent + right.sent,
        received: left.received + right.received,
        acked: left.acked + right.acked,
        redelivered: left.redelivered + right.redelivered,
        expired: left.expired + right.expired,
        purged: left.purged + right.purged,
        dead_lettered: left.dead_lettered + right.dead_lettered,
        sent_bytes: left.sent_bytes + right.sent_bytes,
        arrived: left.arrived + right.arrived,
        half: left.half + right.half,
        rolled_back: left.rolled_back + right.rolled_back,
        half_expired: left.half_expired + right.half_expired,
        rewindable: left.rewindable + right.rewindable,
        rewound: left.rewound + right.rewound,
        redriven: left.redriven + right.redriven,
        arriving: left.arriving + right.arriving,
    }
}

/// Merges the partitions' reports on redrives (jobs that move messages out of a dead-letter queue).
pub(in crate::service) fn merge_redrive(partitions: Vec<GetRedriveReply>) -> GetRedriveReply {
    partitions.into_iter().reduce(add_redrives).unwrap_or_default()
}

fn add_redrives(left: GetRedriveReply, right: GetRedriveReply) -> GetRedriveReply {
    // `none` means that the partition has no redrive.
    if left.none || right.none {
        return if left.none { right } else { left };
    }
    // A partition that was added later has no record of the oldest redrives.
    let mut right_earlier = right.earlier.into_iter();
    let earlier = left
        .earlier
        .into_iter()
        .map(|job| right_earlier.next().into_iter().fold(job, add_redrives));
    let ended = left.ended && right.ended;
    GetRedriveReply {
        ended,
        scanned: left.scanned + right.scanned,
        matched: left.matched + right.matched,
        moved: left.moved + right.moved,
        blocked: if left.blocked.is_empty() { right.blocked } else { left.blocked },
        started_ms: left.started_ms.min(right.started_ms),
        stalled: left.stalled + right.stalled,
        rate: left.rate + right.rate,
        visible_at_start: left.visible_at_start + right.visible_at_start,
        stopped: left.stopped || right.stopped,
        failed: left.failed || right.failed,
        earlier: earlier.collect(),
        ..left
    }
}

/// Merges the results of committing or rolling back half (transactional) messages. Each result is
/// taken from the partition that holds the message.
pub(in crate::service) fn merge_half_results(
    partitions: Vec<ConfirmHalfReply>,
) -> ConfirmHalfReply {
    let unknown = u32::from(Refusal::HalfUnknown.number());
    let merge = |mut merged: ConfirmHalfReply, other: ConfirmHalfReply| {
        for (merged, other) in merged.results.iter_mut().zip(other.results) {
            if merged.refusal == unknown {
                *merged = other;
            }
        }
        merged
    };
    partitions.into_iter().reduce(merge).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_robin_starts_at_the_given_partition_and_wraps() {
        let order = |partitions, first| round_robin(partitions, first).collect::<Vec<_>>();
        assert_eq!([order(3, 0), order(3, 1), order(3, 5)], [[0, 1, 2], [1, 2, 0], [2, 0, 1]]);
        assert_eq!(order(1, 9), [0]);
    }

    #[test]
    fn the_state_machine_and_the_clients_address_partitions_alike() {
        for partition in [0, 1, MAX_PARTITIONS - 1] {
            let address = tercet_proto::partitions::partition_address("orders", partition);
            assert_eq!(partition_address("orders", partition), address);
            assert_eq!(split_partition_name(&address), ("orders", Some(partition)));
            assert!(check_partitions(partition + 1).is_ok());
        }
        assert!(check_partitions(0).is_err() && check_partitions(MAX_PARTITIONS + 1).is_err());
    }

    #[test]
    fn the_counters_of_a_queue_are_the_sums_of_its_partitions() {
        let partition = |shard, visible, oldest_visible_ms| GetQueueReply {
            queue: "orders".to_owned(),
            shard,
            counters: Some(QueueCounters { visible, ..QueueCounters::default() }),
            oldest_visible_ms,
            ..GetQueueReply::default()
        };
        let queue = merge_queue(vec![partition(1, 2, 0), partition(2, 3, 9), partition(3, 0, 7)]);
        let visible = queue.counters.map(|counters| counters.visible);
        assert_eq!((queue.shard, queue.oldest_visible_ms, visible), (1, 7, Some(5)));
        let shards: Vec<u32> = queue.partitions.iter().map(|partition| partition.shard).collect();
        assert_eq!(shards, [1, 2, 3]);
        let single = partition(1, 2, 5);
        assert_eq!(
            merge_queue(vec![single.clone()]),
            single,
            "an ordinary queue lists no partitions"
        );
    }

    #[test]
    fn a_half_message_has_the_result_of_the_partition_that_holds_it() {
        let unknown = u32::from(Refusal::HalfUnknown.number());
        let reply = |refusals: [u32; 3]| ConfirmHalfReply {
            results: refusals.map(|refusal| HalfResult { refusal, ..HalfResult::default() }).into(),
        };
        let merged =
            merge_half_results(vec![reply([unknown, 0, unknown]), reply([unknown, unknown, 7])]);
        assert_eq!(merged, reply([unknown, 0, 7]));
    }
}
