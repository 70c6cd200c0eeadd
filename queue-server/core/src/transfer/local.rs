//! Transfers a message from one queue to another. Dead letters, forwarding and redrives all use
//! this.
//!
//! ```text
//!  route(target) ──> Local      the row moves within this log entry; id and body stay the same
//!               ├──> Remote     row and body go through the outbox, see `transfer::remote`
//!               ├──> Err        the target is missing or full: the message stays
//!               └──> None       a remote transfer, but the command does not contain the body
//! ```
//!
//! `apply` reads no bodies, so the leader reads the body for a remote transfer and puts it into the
//! tick.

use bytes::Bytes;
use tercet_machine::{Context, Destination, Key, Layout, OutboxStream, Rows, ShardId, TimestampMs};

use crate::commands::directory_records::ToDirectory;
use crate::commands::outbox_record::{OutboxRecord, TransferCause, TransferRecord, TransferSource};
use crate::model::address::{BlockedReason, TransferTarget};
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::{DeliveryNumber, QueueId};
use crate::model::message::MessageRow;
use crate::model::queue_kind::QueueKind;
use crate::model::reply::Accepted;
use crate::model::work_outcome::WorkOutcome;
use crate::parts::dedup::FirstResult;
use crate::queue::state::Queue;
use crate::shard::state::QueueMachine;
use crate::transfer::fan_out::RecordBuilder;

/// How a message reaches its target.
#[derive(Debug)]
pub(crate) enum TransferRoute {
    Local(QueueId),
    Remote(RemoteRoute),
}

/// The way to a queue of another shard.
#[derive(Debug)]
pub(crate) struct RemoteRoute {
    pub(super) to: Destination,
    /// The id of the queue in its shard, or 0 to look it up by name.
    id: QueueId,
    name: String,
    body: Bytes,
}

/// A message that leaves its queue.
#[derive(Debug)]
pub(crate) struct LeavingMessage {
    pub(crate) queue: QueueId,
    pub(crate) seq: u64,
    /// The lease that ends with the transfer. It is `None` if the message is visible or parked.
    pub(crate) lease: Option<DeliveryNumber>,
    /// The row for the target.
    pub(crate) row: MessageRow,
    pub(crate) cause: TransferCause,
}

/// The outbox stream for records about the queue `name`. Records of one stream are delivered in
/// order, and streams do not delay each other. The number of streams is limited, so queues share
/// one if their names have the same hash. Stream 0 is left to records about a whole shard.
///
/// Source: FNV-1a (Fowler, Noll, Vo), 32 bits, folded to 16.
pub(crate) fn outbox_stream(name: &str) -> OutboxStream {
    const FNV_OFFSET_BASIS: u32 = 0x811c_9dc5;
    const FNV_PRIME: u32 = 0x0100_0193;
    let hash = name
        .bytes()
        .fold(FNV_OFFSET_BASIS, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(FNV_PRIME));
    let [a, b, c, d] = hash.to_be_bytes();
    OutboxStream(u16::from_be_bytes([a ^ c, b ^ d]).max(1))
}

/// The outbox stream for a transfer and for its answer. The copies of a topic share one (see `fan_out`).
pub(super) fn stream_of(record: &TransferRecord) -> OutboxStream {
    match &record.row.published {
        Some(origin) if record.source.cause == TransferCause::Forward => {
            outbox_stream(&origin.topic)
        }
        _ => outbox_stream(&record.name),
    }
}

impl QueueMachine {
    /// The queue of this shard that a target refers to.
    fn local_queue(&self, target: &TransferTarget) -> Option<QueueId> {
        // A later queue may have the same id, and a later topic the same name, too.
        let is_meant =
            |queue: &&Queue| queue.definition.name == target.name && queue.kind != QueueKind::Topic;
        let by_id = self.live_queue(target.id).filter(is_meant);
        by_id.map(|queue| queue.id).or_else(|| self.queue_id(target.name))
    }

    /// The local queue that a target refers to, if it accepts a message now. If there is none, the
    /// directory is asked for it, so that a later attempt can find it in another shard.
    fn accepting_queue(
        &self,
        target: &TransferTarget,
        row: &MessageRow,
        rows: &mut Rows,
    ) -> Result<QueueId, BlockedReason> {
        let Some(id) = self.local_queue(target) else {
            ToDirectory::Locate { name: target.name.to_owned() }.post(rows);
            return Err(BlockedReason::QueueMissing);
        };
        let queue = self.live_queue(id).ok_or(BlockedReason::QueueMissing)?;
        let has_capacity = queue.count() < queue.definition.attributes.max_messages
            && queue.has_lane_for(row, self.free_lanes())
            && !(queue.lanes.is_arriving() && row.is_checked_for_uniqueness());
        if has_capacity { Ok(id) } else { Err(BlockedReason::QueueFull) }
    }

    /// The target, or the shard in which its queue is now.
    fn follow_redirect<'a>(&self, target: TransferTarget<'a>) -> TransferTarget<'a> {
        if target.shard.is_some() || self.local_queue(&target).is_some() {
            return target;
        }
        self.next_hop(target.name).map_or(target, |shard| TransferTarget {
            shard: Some(shard),
            id: QueueId::default(),
            ..target
        })
    }

    pub(crate) fn is_remote(&self, target: TransferTarget) -> bool {
        self.follow_redirect(target).shard.is_some()
    }

    /// How a message reaches its target now. Returns `Ok(None)` if the target is in another
    /// shard and `body` is missing or has the wrong size.
    pub(crate) fn route(
        &self,
        target: &TransferTarget,
        row: &MessageRow,
        body: Option<&Bytes>,
        rows: &mut Rows,
    ) -> Result<Option<TransferRoute>, BlockedReason> {
        let target = &self.follow_redirect(*target);
        let Some(shard) = target.shard else {
            return self.accepting_queue(target, row, rows).map(TransferRoute::Local).map(Some);
        };
        let has_expected_size = |body: &&Bytes| u32::try_from(body.len()) == Ok(row.body_bytes);
        let to = Destination { shard, stream: outbox_stream(target.name) };
        Ok(body.filter(has_expected_size).map(|body| {
            TransferRoute::Remote(RemoteRoute {
                to,
                id: target.id,
                name: target.name.to_owned(),
                body: body.clone(),
            })
        }))
    }

    /// Moves a message along the route that [`Self::route`] returned.
    pub(crate) fn transfer(
        &mut self,
        context: &Context,
        message: LeavingMessage,
        route: TransferRoute,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let target = match route {
            TransferRoute::Local(target) => target,
            TransferRoute::Remote(route) => {
                let to = route.to;
                let Some(record) = self.put_in_transit(context, message, route, rows) else {
                    return WorkOutcome::NotDue;
                };
                rows.post(to, OutboxRecord::Transfer(vec![record]).to_bytes());
                return WorkOutcome::Done;
            }
        };
        let LeavingMessage { queue, seq, lease, row, cause } = message;
        self.change_queue(queue, |queue| {
            if let Some(delivery) = lease {
                queue.end_lease(delivery);
            } else {
                queue.take_unleased(seq, rows);
            }
            queue.count_transfer(context.now, row.id, cause, target, rows);
            queue.remove_without_body(seq, rows);
        });
        self.change_queue(target, |to| to.arrive(context.now, (queue, cause), row, rows));
        WorkOutcome::Readied(target)
    }

    /// Returns the record that the caller has to post, or `None` if the message stays.
    pub(super) fn put_in_transit(
        &mut self,
        context: &Context,
        LeavingMessage { queue, seq, lease, mut row, cause }: LeavingMessage,
        RemoteRoute { to, id, name, body }: RemoteRoute,
        rows: &mut Rows,
    ) -> Option<TransferRecord> {
        let delivery = self.change_queue(queue, |it| {
            it.begin_transfer(seq, lease, row.enqueued, to.shard, rows)
        })??;
        self.renumber_if_doubtful(context, queue, &mut row, rows);
        let source =
            TransferSource { shard: context.shard, queue, delivery, cause, content: row.content() };
        Some(TransferRecord { source, id, name, row, body })
    }

    /// Adds the keys of the rows that [`Self::handle_transfers`] may read. An earlier command of the
    /// batch may open a migrated queue under the record's name.
    pub(crate) fn prefetch_transfer(&self, record: &TransferRecord, keys: &mut Vec<Key>) {
        record.source.keys(keys);
        let ids = self.incoming.keys().copied().chain(self.queue_id(&record.name));
        for queue in ids.filter_map(|id| self.queues.get(&id)) {
            queue.prefetch_dedup_id(&record.row.group, &record.row.dedup_id, keys);
        }
    }

    /// Accepts or rejects messages for one queue from another shard, and answers the sender.
    pub(crate) fn handle_transfers(
        &mut self,
        context: &Context,
        from: ShardId,
        mut records: Vec<TransferRecord>,
        rows: &mut Rows,
    ) {
        let Some(first) = records.first() else { return };
        if self.local_queue(&first.target()).is_none()
            && let Some(shard) = self.next_hop(&first.name)
        {
            let to = Destination { shard, stream: outbox_stream(&first.name) };
            // The id is not valid in the other shard.
            records.iter_mut().for_each(|record| record.id = QueueId::default());
            let mut passed_on = RecordBuilder::default();
            passed_on.add(records);
            rows.post(to, passed_on.finish());
            return;
        }
        let mut rejection = None;
        for record in records {
            let admission = rejection.map_or_else(|| self.admit(from, &record, rows), Err);
            let stream = stream_of(&record);
            let TransferRecord { source, mut row, body, .. } = record;
            match admission {
                Ok(id) => {
                    self.renumber_if_doubtful(context, id, &mut row, rows);
                    row.keep_body(body, rows);
                    let from = (QueueId::default(), source.cause);
                    self.change_queue(id, |queue| queue.arrive(context.now, from, row, rows));
                    self.accept_transfer(context, stream, source, rows);
                }
                Err(reason) => {
                    rejection = Some(reason);
                    self.reject_transfer(context, stream, source, reason, body, rows);
                }
            }
        }
    }

    /// The queue that accepts a message from the shard `from`.
    fn admit(
        &self,
        from: ShardId,
        record: &TransferRecord,
        rows: &mut Rows,
    ) -> Result<QueueId, BlockedReason> {
        let target = record.target();
        // A migrated queue gets its FIFO sequence number only when it is opened.
        let needs_sequence =
            record.source.cause == TransferCause::Forward && !record.row.group.is_empty();
        let needs_keys = record.row.is_checked_for_uniqueness();
        match (self.local_queue(&target), self.incoming_queue_id(&record.name)) {
            (Some(id), _)
                if !needs_keys && self.accepts_from_migration_source(from, id, &record.row) =>
            {
                Ok(id)
            }
            (None, Some(_)) if needs_sequence || needs_keys => Err(BlockedReason::QueueFull),
            (None, Some(id)) if self.accepts_before_opening(from, id, &record.row) => Ok(id),
            (None, Some(_)) => Err(BlockedReason::QueueFull),
            _ => self.accepting_queue(&target, &record.row, rows),
        }
    }
}

impl Queue {
    /// Adds a transferred message. `source` is the queue that it left, or 0 if it came from another
    /// shard. A forwarded message is new here: it is deduplicated and numbered like a sent one.
    fn arrive(
        &mut self,
        now: TimestampMs,
        (source, cause): (QueueId, TransferCause),
        mut row: MessageRow,
        rows: &mut Rows,
    ) {
        let (id, is_new) = (row.id, cause == TransferCause::Forward);
        let key = self.dedup_key(&row.group, &row.dedup_id).filter(|_| is_new);
        let window_ms = u64::from(self.definition.attributes.dedup_window_s).saturating_mul(1_000);
        // Messages that were published far apart can wait in a subscription, and arrive together.
        let repeated = match key.as_ref().and_then(|key| self.dedup.first_result(key, now, rows)) {
            Some(FirstResult::Message(it)) if it.sent.0.abs_diff(row.sent.0) < window_ms => {
                Some(it)
            }
            _ => None,
        };
        if let Some(original) =
            repeated.or_else(|| self.original_of_copy(&row, now).filter(|_| is_new))
        {
            rows.drop_body(id.body());
            return self
                .record_event(NewEvent::new(now, original.id, EventKind::Duplicate, 0), rows);
        }
        self.counters.totals.arrived = self.counters.totals.arrived.saturating_add(1);
        if is_new {
            self.remove_replaced(&row, now, rows);
        }
        // A dead letter of a subscription has no number yet.
        if is_new || row.sequence == 0 {
            row.sequence = self.last_sequence(&row.group);
        }
        if let Some(key) = key {
            let accepted = Accepted { id, sequence: row.sequence, sent: row.sent };
            self.remember_result(key, FirstResult::Message(accepted), now, rows);
        }
        let event = NewEvent::new(now, id, EventKind::Arrived, 0).with_other(source);
        self.enqueue(&mut [row], None, event, rows);
    }
}
