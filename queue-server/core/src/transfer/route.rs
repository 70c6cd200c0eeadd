//! Decides how a message reaches another queue, and whether that queue accepts it. It changes no
//! queue.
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
use tercet_machine::{Destination, Key, OutboxStream, Rows, ShardId};

use crate::commands::directory_records::ToDirectory;
use crate::commands::outbox_record::{TransferCause, TransferRecord};
use crate::limits::MAX_LANES;
use crate::migration::state::Migrations;
use crate::model::address::{BlockedReason, TransferTarget};
use crate::model::ids::QueueId;
use crate::model::message::MessageRow;
use crate::model::queue_kind::QueueKind;
use crate::queue::state::Queue;
use crate::shard::outbox::outbox_stream;
use crate::shard::state::Queues;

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
    pub(super) id: QueueId,
    pub(super) name: String,
    pub(super) body: Bytes,
}

/// The outbox stream for a transfer and for its answer. The copies of a topic share one (see
/// `fan_out`).
pub(super) fn stream_of(record: &TransferRecord) -> OutboxStream {
    match &record.row.published {
        Some(origin) if record.source.cause == TransferCause::Forward => {
            outbox_stream(&origin.topic)
        }
        _ => outbox_stream(&record.name),
    }
}

/// Finds the targets of transfers: in this shard, behind a redirect, or in another shard.
#[derive(Clone, Copy)]
pub(crate) struct Router<'a> {
    pub(super) queues: &'a Queues,
    pub(super) migrations: &'a Migrations,
}

impl<'a> Router<'a> {
    pub(crate) const fn new(queues: &'a Queues, migrations: &'a Migrations) -> Self {
        Self { queues, migrations }
    }

    /// The queue of this shard that a target refers to.
    pub(super) fn local_queue(&self, target: &TransferTarget) -> Option<QueueId> {
        // A later queue may have the same id, and a later topic the same name, too.
        match self.queues.live(target.id) {
            Some(queue) if queue.name() == target.name && queue.kind() != QueueKind::Topic => {
                Some(queue.id())
            }
            _ => self.queues.id_of(target.name),
        }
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

        let queue = self.queues.live(id).ok_or(BlockedReason::QueueMissing)?;
        if !queue.accepts_transfer(row, self.queues.free_lanes()) {
            return Err(BlockedReason::QueueFull);
        }
        Ok(id)
    }

    /// The target, or the shard in which its queue is now.
    fn follow_redirect<'t>(&self, target: TransferTarget<'t>) -> TransferTarget<'t> {
        if target.shard.is_some() || self.local_queue(&target).is_some() {
            return target;
        }

        match self.migrations.next_hop(self.queues, target.name) {
            Some(shard) => TransferTarget { shard: Some(shard), id: QueueId::default(), ..target },
            None => target,
        }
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

        let Some(body) = body.filter(|body| u32::try_from(body.len()) == Ok(row.body_bytes)) else {
            return Ok(None);
        };
        Ok(Some(TransferRoute::Remote(RemoteRoute {
            to: Destination { shard, stream: outbox_stream(target.name) },
            id: target.id,
            name: target.name.to_owned(),
            body: body.clone(),
        })))
    }

    /// Adds the keys of the rows that the arrival of a record may read. An earlier command of the
    /// batch may open a migrated queue under the record's name.
    pub(crate) fn prefetch_transfer(&self, record: &TransferRecord, keys: &mut Vec<Key>) {
        record.source.keys(keys);
        let ids = self.migrations.incoming_ids().chain(self.queues.id_of(&record.name));
        for queue in ids.filter_map(|id| self.queues.get(id)) {
            queue.prefetch_dedup_id(&record.row.group, &record.row.dedup_id, keys);
        }
    }

    /// The queue that accepts a message from the shard `from`.
    pub(super) fn admit(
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

        let local = self.local_queue(&target);
        let not_open_yet = self.migrations.incoming_queue_id(self.queues, &record.name);
        match (local, not_open_yet) {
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

    /// Whether a queue that is not open yet accepts a dead letter, forwarded or redriven message
    /// from the shard `from`.
    ///
    /// The lanes that a queue has to leave free are open to its migration. Transfers from the
    /// source of the migration may use them, too. Transfers from other shards may not.
    fn accepts_before_opening(&self, from: ShardId, id: QueueId, row: &MessageRow) -> bool {
        let Some(queue) = self.queues.live(id) else { return false };
        let is_source = self.migrations.is_arriving_from(id, from);
        has_lane_within_hard_limit(queue, row)
            && (is_source || queue.has_lane_for(row, self.queues.free_lanes()))
    }

    /// Whether a queue accepts a message from the source of its migration even if it is full.
    ///
    /// There are two reasons. A rejection would delay the migrated messages that follow in the same
    /// outbox stream. Also, the queue may be full of messages in deferred lanes, which cannot be
    /// consumed until the migrated messages have arrived.
    fn accepts_from_migration_source(&self, from: ShardId, id: QueueId, row: &MessageRow) -> bool {
        let is_source = self.migrations.is_arriving_from(id, from);
        is_source
            && self.queues.live(id).is_some_and(|queue| has_lane_within_hard_limit(queue, row))
    }

    /// Whether a dead letter of `queue` may be sent to another shard now. A queue that
    /// is being migrated sends none, since the migration waits for the messages in transit.
    pub(super) fn can_transfer_from(&self, queue: &Queue) -> bool {
        queue.can_send_dead_letter() && !self.migrations.is_migrating_away(queue.id())
    }
}

/// Whether the lane for a new message exists, or the queue has fewer than `MAX_LANES` lanes.
/// How many lanes are free is ignored.
fn has_lane_within_hard_limit(queue: &Queue, row: &MessageRow) -> bool {
    let lanes = queue.parts().lanes;
    lanes.count() < MAX_LANES || lanes.exists(&lanes.lane_for_new(lanes.name_of(row)))
}
