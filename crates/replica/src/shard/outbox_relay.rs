//! The outbox relay delivers the records of a shard that this node leads to their target shards.
//!
//! A state machine puts records for other shards into its outbox, in ordered streams. The relay
//! proposes them to the target shard. Then it proposes an acknowledgement to its own shard, which
//! deletes them. The target ignores duplicates.
//!
//! A round delivers once on each stream to one target shard. The rounds of different target shards
//! run independently, so that a shard without a leader delays only the records for itself.
//!
//! Each stream has its own backoff. After a failure, for example because the target is full, a
//! stream is retried at growing intervals and with only one record. So the retries add little to
//! the target's log, and do not delay the other streams.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tercet_machine::{
    Command, DeliveryReply, Destination, Machine, OutboxStatus, OutboxStream, RequestId, ShardId,
    SystemCommand,
};
use tokio::time::{Instant, sleep};

use super::Urgency;
use super::errors::{ProposeError, ShardError};
use super::handle::{RaftGroup, decode_reply};
use super::leader_balance::nth_voter;
use crate::limits::{MAX_OUTBOX_DELIVERY_BYTES, OUTBOX_STREAMS_AT_ONCE};

pub(crate) const DELIVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The first and the longest pause after a failed delivery.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(8);

/// The streams of a shard for which the last delivery failed.
pub(super) type OutboxBackoffs = Mutex<BTreeMap<Destination, OutboxBackoff>>;

/// Why a delivery failed, and when it is retried.
#[derive(Debug)]
pub(super) struct OutboxBackoff {
    reason: String,
    pause: Duration,
    until: Instant,
}

impl OutboxBackoff {
    /// The backoff after a failed delivery. `last_pause` is set if the previous delivery failed
    /// too.
    fn after(last_pause: Option<Duration>, reason: String) -> Self {
        let pause = match last_pause {
            Some(pause) => (pause * 2).min(MAX_RETRY_PAUSE),
            None => RETRY_PAUSE,
        };
        Self { reason, pause, until: Instant::now() + pause }
    }
}

/// Routes deliveries from a shard to the other shards of the cluster, and knows where they are.
pub(crate) trait OutboxSink: Send + Sync + 'static {
    /// Proposes `deliver` to the leader of `target`. After an error the records stay in the outbox.
    fn deliver(
        &self,
        target: ShardId,
        deliver: SystemCommand,
        urgency: Urgency,
    ) -> BoxFuture<'_, Result<DeliveryReply, ShardError>>;

    /// The current nodes of the cluster: the members of [`ShardId::DIRECTORY`].
    fn nodes(&self) -> BTreeMap<u64, String> {
        BTreeMap::new()
    }

    /// Whether the topology decides where a shard is. Otherwise all nodes are its members.
    fn is_placed(&self, _shard: ShardId) -> bool {
        false
    }

    /// The nodes that initialize a shard, given those of the configuration. Returns `None` while
    /// they are not known.
    fn first_members(&self, _shard: ShardId, configured: Vec<u64>) -> Option<Vec<u64>> {
        Some(configured)
    }

    /// The preferred leader among `voters`, which are sorted by id. Returns `None` while it is not
    /// known.
    fn preferred_leader(&self, shard: ShardId, voters: &[u64]) -> Option<u64> {
        nth_voter(shard.0, voters)
    }
}

/// A stream that has records, and is not in a backoff.
struct DueStream {
    target: Destination,
    /// The last backoff, if the previous delivery failed.
    last_pause: Option<Duration>,
}

/// Runs on every replica, and delivers while it leads.
pub(super) async fn run<M: Machine>(shard: RaftGroup<M>, sink: Arc<dyn OutboxSink>) {
    let mut has_records = true;
    // The rounds in progress, and their target shards.
    let mut rounds: FuturesUnordered<BoxFuture<'_, ShardId>> = FuturesUnordered::new();
    let mut busy_targets: BTreeSet<ShardId> = BTreeSet::new();
    let mut clock_running = shard.0.clock.running();

    loop {
        // `outbox_ready` is notified after each applied batch if the outbox has records. A new
        // leader becomes active when its clock starts.
        has_records = tokio::select! {
            () = shard.wait_closed() => return,
            Some(target) = rounds.next() => {
                busy_targets.remove(&target);
                true
            }
            () = shard.0.state.outbox_ready.notified() => true,
            Ok(()) = clock_running.changed() => true,
            () = sleep(RETRY_PAUSE), if has_records => {
                shard.with_host(|host, _| host.has_outbox_records())
            }
        };

        if !shard.is_active_leader() {
            shard.0.outbox_backoffs.lock().clear();
            continue;
        }
        for (target, streams) in due_streams(&shard, &busy_targets) {
            busy_targets.insert(target);
            rounds.push(Box::pin(deliver_round(&shard, &*sink, target, streams)));
        }
    }
}

/// The streams that have records and are not in a backoff, by target shard. Leaves out the shards
/// in `busy_targets`.
fn due_streams<M: Machine>(
    shard: &RaftGroup<M>,
    busy_targets: &BTreeSet<ShardId>,
) -> BTreeMap<ShardId, Vec<DueStream>> {
    let targets: Vec<_> = shard.outbox_status().into_iter().map(|status| status.target).collect();
    let now = Instant::now();
    let mut outbox_backoffs = shard.0.outbox_backoffs.lock();
    outbox_backoffs.retain(|target, _| targets.binary_search(target).is_ok());

    let mut due: BTreeMap<ShardId, Vec<DueStream>> = BTreeMap::new();
    for target in targets {
        let backoff = outbox_backoffs.get(&target);
        if target.shard != ShardId::OUTSIDE
            && !busy_targets.contains(&target.shard)
            && backoff.is_none_or(|backoff| backoff.until <= now)
        {
            let last_pause = backoff.map(|backoff| backoff.pause);
            due.entry(target.shard).or_default().push(DueStream { target, last_pause });
        }
    }
    due
}

/// Delivers once on each of the `streams` to `target_shard`, several at a time. Returns
/// `target_shard`.
async fn deliver_round<M: Machine>(
    shard: &RaftGroup<M>,
    sink: &dyn OutboxSink,
    target_shard: ShardId,
    streams: Vec<DueStream>,
) -> ShardId {
    futures::stream::iter(streams)
        .for_each_concurrent(OUTBOX_STREAMS_AT_ONCE, |stream| {
            deliver_or_back_off(shard, sink, stream)
        })
        .await;
    target_shard
}

/// Delivers once on a stream. A failure begins or extends its backoff, and a success ends it.
async fn deliver_or_back_off<M: Machine>(
    shard: &RaftGroup<M>,
    sink: &dyn OutboxSink,
    stream: DueStream,
) {
    let DueStream { target, last_pause } = stream;

    match deliver_stream(shard, sink, target, last_pause.is_some()).await {
        Ok(()) => {
            shard.0.outbox_backoffs.lock().remove(&target);
        }
        Err(reason) => {
            tracing::debug!(
                source = shard.0.id.0,
                target = target.shard.0,
                %reason,
                "an outbox delivery failed"
            );
            let mut backoffs = shard.0.outbox_backoffs.lock();
            backoffs.insert(target, OutboxBackoff::after(last_pause, reason.to_string()));
        }
    }
}

/// Delivers the next records of one stream, and acknowledges those that the target has applied.
/// Fails with the reason if the target did not accept all of them.
async fn deliver_stream<M: Machine>(
    shard: &RaftGroup<M>,
    sink: &dyn OutboxSink,
    target: Destination,
    is_retry: bool,
) -> Result<(), ShardError> {
    // A limit of 0 bytes selects only the first record.
    let max_bytes = if is_retry { 0 } else { MAX_OUTBOX_DELIVERY_BYTES };
    let (records, incarnation) = shard.with_host(|host, rows| {
        host.outbox_records(target, max_bytes, rows)
            .map(|records| (records, host.outbox_incarnation(target)))
    })?;
    let Some(first) = records.first().map(|record| record.sequence) else { return Ok(()) };
    let last = records.last().map_or(first, |record| record.sequence);

    let records: Vec<_> = records.into_iter().map(|record| record.bytes).collect();
    let can_defer = !is_retry && records.iter().all(M::can_defer);
    let deliver = SystemCommand::Deliver {
        source: shard.0.id,
        stream: target.stream,
        incarnation,
        first,
        records,
    };
    let urgency = if can_defer { Urgency::Deferred } else { Urgency::Awaited };
    let delivery = sink.deliver(target.shard, deliver, urgency).await?;

    if delivery.applied >= first {
        let urgency = if can_defer { Urgency::Deferred } else { Urgency::Background };
        // After a recovery the target may have applied later records of the former incarnation.
        shard.acknowledge(target, delivery.applied.min(last), urgency).await?;
    }

    match delivery.refused {
        Some(text) => Err(ShardError::Refused(text)),
        None => Ok(()),
    }
}

/// Proposes a delivery to a shard of this process, through its leader.
pub(super) async fn deliver_to<M: Machine>(
    shard: &RaftGroup<M>,
    deliver: SystemCommand,
    urgency: Urgency,
) -> Result<DeliveryReply, ShardError> {
    let answer =
        shard.submit_via_leader(urgency, Command::System(deliver), DELIVER_TIMEOUT).await?;
    Ok(decode_reply(answer)?)
}

/// The backlog of one outbox stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutboxStreamStatus {
    /// The stream, and how many records wait.
    pub status: OutboxStatus,
    /// Why the last delivery failed. Set only on the leader.
    pub refused: Option<String>,
}

impl<M: Machine> RaftGroup<M> {
    /// Deletes the records up to and including `upto` of a stream that leaves the cluster
    /// ([`ShardId::OUTSIDE`]). The process calls this after it has delivered them.
    ///
    /// # Errors
    /// Fails as [`Self::propose`] does. Records that were not deleted are delivered again.
    pub async fn acknowledge_outside(
        &self,
        stream: OutboxStream,
        upto: u64,
    ) -> Result<(), ProposeError> {
        self.acknowledge(Destination { shard: ShardId::OUTSIDE, stream }, upto, Urgency::Deferred)
            .await
    }

    /// Deletes the delivered records up to `upto` from the outbox. This is cheaper if the command
    /// waits to share a log entry with later ones. But the round does not end until it is applied,
    /// so `urgency` is used only if no other records wait for the next round.
    async fn acknowledge(
        &self,
        target: Destination,
        upto: u64,
        urgency: Urgency,
    ) -> Result<(), ProposeError> {
        let acknowledge = Command::System(SystemCommand::Acknowledge { target, upto });
        let mut streams = self.outbox_status();
        streams.retain(|status| status.target.shard == target.shard);
        let has_more =
            streams.iter().any(|it| it.target == target && it.first + it.waiting > upto + 1);

        let acknowledged = if streams.len() > OUTBOX_STREAMS_AT_ONCE || has_more {
            self.submit(RequestId::NONE, acknowledge).await
        } else {
            self.submit_with_urgency(urgency, RequestId::NONE, acknowledge).await
        };
        acknowledged.map(|_| ())
    }

    /// The outbox streams that have records.
    #[must_use]
    pub fn outbox_backlog(&self) -> Vec<OutboxStreamStatus> {
        let outbox_backoffs = self.0.outbox_backoffs.lock();

        let streams = self.outbox_status().into_iter().map(|status| {
            let refused = outbox_backoffs.get(&status.target).map(|backoff| backoff.reason.clone());
            OutboxStreamStatus { status, refused }
        });
        streams.collect()
    }
}
