//! The outbox relay delivers the records of a group that this node leads to their target groups.
//!
//! A state machine puts records for other groups into its outbox, in ordered streams. The relay
//! proposes them to the target group. Then it proposes an acknowledgement to its own group, which
//! deletes them. The target ignores duplicates.
//!
//! A round delivers once on each stream to one target group. The rounds of different target groups
//! run independently, so that a group without a leader delays only the records for itself.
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
    Answer, Command, DeliveryReply, Destination, GroupId, Layout as _, Machine, OutboxStatus,
    OutboxStream, RequestId, SystemCommand,
};
use tokio::time::{Instant, sleep};

use super::admission::NO_PRIORITY;
use super::errors::{GroupError, ProposeError};
use super::handle::Group;
use crate::limits::{MAX_OUTBOX_DELIVERY_BYTES, OUTBOX_STREAMS_AT_ONCE};

const DELIVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The first and the longest pause after a failed delivery.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(8);

/// The streams of a group for which the last delivery failed.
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
        let pause = last_pause.map_or(RETRY_PAUSE, |pause| (pause * 2).min(MAX_RETRY_PAUSE));
        Self { reason, pause, until: Instant::now() + pause }
    }
}

/// Routes deliveries from a group to the other groups of the cluster.
pub(crate) trait OutboxSink: Send + Sync + 'static {
    /// Proposes `deliver` to the leader of `target`. After an error the records stay in the outbox.
    fn deliver(
        &self,
        target: GroupId,
        deliver: SystemCommand,
    ) -> BoxFuture<'_, Result<DeliveryReply, GroupError>>;

    /// The current nodes of the cluster: the members of [`GroupId::DIRECTORY`].
    fn nodes(&self) -> BTreeMap<u64, String> {
        BTreeMap::new()
    }
}

/// A stream that is due, and its last pause if its previous delivery failed.
type DueStream = (Destination, Option<Duration>);

/// Runs on every replica, and delivers while it leads.
pub(super) async fn run<M: Machine>(group: Group<M>, sink: Arc<dyn OutboxSink>) {
    let mut has_records = true;
    // The rounds in progress, and their target groups.
    let mut rounds: FuturesUnordered<BoxFuture<'_, GroupId>> = FuturesUnordered::new();
    let mut busy_targets: BTreeSet<GroupId> = BTreeSet::new();
    let mut clock_running = group.0.clock.running();
    loop {
        // `outbox_ready` is notified after each applied batch if the outbox has records. A new
        // leader becomes active when its clock starts.
        has_records = tokio::select! {
            () = group.wait_closed() => return,
            Some(target) = rounds.next() => {
                busy_targets.remove(&target);
                true
            }
            () = group.0.state.outbox_ready.notified() => true,
            Ok(()) = clock_running.changed() => true,
            () = sleep(RETRY_PAUSE), if has_records => {
                group.with_host(|host, _| host.has_outbox_records())
            }
        };
        if !group.is_active_leader() {
            group.0.outbox_backoffs.lock().clear();
            continue;
        }
        for (target, streams) in due_streams(&group, &busy_targets) {
            busy_targets.insert(target);
            rounds.push(Box::pin(deliver_round(&group, &*sink, target, streams)));
        }
    }
}

/// The streams that have records and are not in a backoff, by target group. Leaves out the groups
/// in `busy_targets`.
fn due_streams<M: Machine>(
    group: &Group<M>,
    busy_targets: &BTreeSet<GroupId>,
) -> BTreeMap<GroupId, Vec<DueStream>> {
    let targets: Vec<_> = group.outbox_status().into_iter().map(|status| status.target).collect();
    let now = Instant::now();
    let mut outbox_backoffs = group.0.outbox_backoffs.lock();
    outbox_backoffs.retain(|target, _| targets.binary_search(target).is_ok());
    let mut due: BTreeMap<GroupId, Vec<DueStream>> = BTreeMap::new();
    for target in targets {
        let backoff = outbox_backoffs.get(&target);
        if target.group != GroupId::OUTSIDE
            && !busy_targets.contains(&target.group)
            && backoff.is_none_or(|backoff| backoff.until <= now)
        {
            let last_pause = backoff.map(|backoff| backoff.pause);
            due.entry(target.group).or_default().push((target, last_pause));
        }
    }
    due
}

/// Delivers once on each of the `streams` to `target_group`, several at a time. Returns
/// `target_group`.
async fn deliver_round<M: Machine>(
    group: &Group<M>,
    sink: &dyn OutboxSink,
    target_group: GroupId,
    streams: Vec<DueStream>,
) -> GroupId {
    let deliver = |(target, last_pause): DueStream| async move {
        match deliver_stream(group, sink, target, last_pause.is_some()).await {
            Ok(()) => {
                group.0.outbox_backoffs.lock().remove(&target);
            }
            Err(reason) => {
                tracing::debug!(
                    source = group.0.id.0,
                    target = target.group.0,
                    %reason,
                    "an outbox delivery failed"
                );
                group
                    .0
                    .outbox_backoffs
                    .lock()
                    .insert(target, OutboxBackoff::after(last_pause, reason.to_string()));
            }
        }
    };
    futures::stream::iter(streams).for_each_concurrent(OUTBOX_STREAMS_AT_ONCE, deliver).await;
    target_group
}

/// Delivers the next records of one stream, and acknowledges those that the target has applied.
/// Fails with the reason if the target did not accept all of them.
async fn deliver_stream<M: Machine>(
    group: &Group<M>,
    sink: &dyn OutboxSink,
    target: Destination,
    is_retry: bool,
) -> Result<(), GroupError> {
    // A limit of 0 bytes selects only the first record.
    let max_bytes = if is_retry { 0 } else { MAX_OUTBOX_DELIVERY_BYTES };
    let (records, incarnation) = group.with_host(|host, rows| {
        host.outbox_records(target, max_bytes, rows)
            .map(|records| (records, host.outbox_incarnation()))
    })?;
    let Some(first) = records.first().map(|record| record.sequence) else { return Ok(()) };
    let records: Vec<_> = records.into_iter().map(|record| record.bytes).collect();
    let deliver = SystemCommand::Deliver {
        source: group.0.id,
        stream: target.stream,
        incarnation,
        first,
        records,
    };
    let delivery = sink.deliver(target.group, deliver).await?;
    if delivery.applied >= first {
        group.acknowledge(target, delivery.applied).await?;
    }
    delivery.refused.map_or(Ok(()), |text| Err(GroupError::Refused(text)))
}

/// Proposes a delivery to a group of this process, through its leader.
pub(super) async fn deliver_to<M: Machine>(
    group: &Group<M>,
    deliver: SystemCommand,
) -> Result<DeliveryReply, GroupError> {
    let answer = group
        .submit_via_leader(NO_PRIORITY, RequestId::NONE, Command::System(deliver), DELIVER_TIMEOUT)
        .await;
    match answer?.0 {
        Answer::Reply(reply) => DeliveryReply::from_bytes(&reply).map_err(GroupError::from),
        Answer::Refused(refusal) => Err(ProposeError::Refused(refusal).into()),
    }
}

/// The backlog of one outbox stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutboxStreamStatus {
    /// The stream, and how many records wait.
    pub status: OutboxStatus,
    /// Why the last delivery failed. Set only on the leader.
    pub refused: Option<String>,
}

impl<M: Machine> Group<M> {
    /// Deletes the records up to and including `upto` of a stream that leaves the cluster
    /// ([`GroupId::OUTSIDE`]). The process calls this after it has delivered them.
    pub async fn acknowledge_outside(
        &self,
        stream: OutboxStream,
        upto: u64,
    ) -> Result<(), ProposeError> {
        self.acknowledge(Destination { group: GroupId::OUTSIDE, stream }, upto).await
    }

    async fn acknowledge(&self, target: Destination, upto: u64) -> Result<(), ProposeError> {
        let acknowledge = Command::System(SystemCommand::Acknowledge { target, upto });
        let streams = self.outbox_status();
        // An acknowledgement is cheaper if it waits to share a log entry with later commands. But
        // the round does not end until it is applied, so it is proposed at once if more records or
        // streams are waiting.
        let has_more = |status: &OutboxStatus| {
            status.target == target && status.first + status.waiting > upto + 1
        };
        let acknowledged = if streams.len() > OUTBOX_STREAMS_AT_ONCE || streams.iter().any(has_more)
        {
            self.submit(RequestId::NONE, acknowledge).await
        } else {
            self.submit_in_background(acknowledge).await
        };
        acknowledged.map(|_| ())
    }

    /// The outbox streams that have records.
    #[must_use]
    pub fn outbox_backlog(&self) -> Vec<OutboxStreamStatus> {
        let outbox_backoffs = self.0.outbox_backoffs.lock();
        let reason = |status: &OutboxStatus| {
            outbox_backoffs.get(&status.target).map(|backoff| backoff.reason.clone())
        };
        let stream_status = |status| OutboxStreamStatus { refused: reason(&status), status };
        self.outbox_status().into_iter().map(stream_status).collect()
    }
}
