//! Forwards published messages to the queue that a subscription has as its endpoint. Each
//! subscription buffers its messages in a queue of its own. The publish moves them from there if it
//! can, and otherwise ticks do.
//!
//! Another shard may reject one record and accept the next. So a message group has only one record
//! on its way there, with a batch of its first messages.
//!
//! While the endpoint queue is missing or full, one message is retried after 1 s, 2 s, 4 s and so
//! on, until the topic's retention ends. Then messages expire, or go to the subscription's
//! dead-letter queue. If there is one, they go there after a few seconds already if the endpoint is
//! missing.

use bytes::Bytes;
use tercet_machine::{Context, Count as _, RowSource, Rows, StoreFailure};

use crate::collections::shares::{share_of, with_number_left};
use crate::commands::due_work::{DedupLookup, DueWork};
use crate::commands::outbox_record::TransferCause;
use crate::limits::{MAX_FORWARD_BATCH, MAX_FORWARD_BATCH_BYTES, MAX_LANES_PER_TURN};
use crate::model::address::QueueAddress;
use crate::model::ids::QueueId;
use crate::model::message::MessageRow;
use crate::model::position::lane_of;
use crate::model::work_outcome::WorkOutcome;
use crate::queue::state::Queue;
use crate::queue::transfers::{LeavingMessage, Transit};
use crate::shard::body_reader::{BodyForTick, BodyReader};
use crate::transfer::fan_out::OutgoingCopies;
use crate::transfer::local::Transfers;
use crate::transfer::route::{Router, TransferRoute};

/// A visible or parked message that may have to move to another queue.
#[derive(Debug)]
pub(crate) struct WaitingMessage {
    /// The queue in which it waits.
    pub(crate) queue: QueueId,
    pub(crate) seq: u64,
    pub(crate) row: MessageRow,
    /// The body, if the message goes to another shard.
    pub(crate) body: Option<Bytes>,
}

impl Transfers<'_> {
    /// Moves a message from the queue of a subscription to its `endpoint`, if that is due.
    /// `prefetched` has the queues in which the command can look up the message's deduplication id.
    pub(crate) fn forward(
        &mut self,
        context: &Context,
        message: WaitingMessage,
        endpoint: &QueueAddress,
        prefetched: &[QueueId],
        outgoing: &mut OutgoingCopies,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let WaitingMessage { queue: id, seq, row, body } = message;
        let Some(queue) = self.queues.live(id) else { return WorkOutcome::NotDue };
        if !queue.can_forward(seq, &row, context.now) || !queue.leads_its_group(seq) {
            return WorkOutcome::NotDue;
        }

        match self.router().route(&endpoint.target(), &row, body.as_ref(), rows) {
            Ok(None) => WorkOutcome::NotDue,
            Ok(Some(TransferRoute::Local(target)))
                if !row.dedup_id.is_empty() && !prefetched.contains(&target) =>
            {
                WorkOutcome::NotDue
            }
            Ok(Some(route)) => {
                let cause = TransferCause::Forward;
                let message = LeavingMessage { queue: id, seq, lease: None, row, cause };
                let TransferRoute::Remote(route) = route else {
                    return self.transfer(context, message, route, rows);
                };

                let shard = route.to.shard;
                let Some(record) = self.put_in_transit(context, message, route, rows) else {
                    return WorkOutcome::NotDue;
                };
                outgoing.add(shard, vec![record]);
                WorkOutcome::Done
            }
            Err(blocked) => {
                self.queues.change(id, |queue| queue.record_forward_failure(context.now, blocked));
                WorkOutcome::Done
            }
        }
    }

    /// Sends the first messages of a message group to an endpoint queue in another shard.
    pub(crate) fn forward_batch(
        &mut self,
        context: &Context,
        id: QueueId,
        endpoint: &QueueAddress,
        copies: Vec<(u64, Bytes)>,
        outgoing: &mut OutgoingCopies,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let Some((first, _)) = copies.first() else { return WorkOutcome::NotDue };
        let lane = lane_of(*first);
        let leads_its_group =
            self.queues.live(id).is_some_and(|queue| queue.leads_its_group(*first));
        if !leads_its_group || !self.router().is_remote(endpoint.target()) {
            return WorkOutcome::NotDue;
        }

        let mut destination = None;
        let mut records = Vec::new();
        for (seq, body) in copies {
            let Some(queue) = self.queues.live(id) else { break };
            if queue.first_visible(lane, 0) != Some(seq) {
                break;
            }
            let Some(row) = queue.message(seq, rows) else { break };

            // Once the first message is in transit it blocks its group, so `can_forward` may be
            // false for the rest.
            let may_follow = !records.is_empty()
                && queue.has_transit_capacity(queue.delivery_failure().is_some())
                && !queue.has_expired(seq, &row, context.now);
            if !may_follow && !queue.can_forward(seq, &row, context.now) {
                break;
            }

            let route = self.router().route(&endpoint.target(), &row, Some(&body), rows);
            let Ok(Some(TransferRoute::Remote(route))) = route else { break };
            let shard = route.to.shard;
            let cause = TransferCause::Forward;
            let message = LeavingMessage { queue: id, seq, lease: None, row, cause };
            let Some(record) = self.put_in_transit(context, message, route, rows) else { break };
            destination = Some(shard);
            records.push(record);
        }

        let Some(shard) = destination else { return WorkOutcome::NotDue };
        outgoing.add(shard, records);
        WorkOutcome::Done
    }

    /// Gives up a visible message in the queue of a subscription, whose endpoint queue is missing.
    pub(crate) fn reject_copy(&mut self, context: &Context, copy: WaitingMessage, rows: &mut Rows) {
        self.queues.change(copy.queue, |queue| {
            Transit::of(queue).reject_copy(copy.seq, context.now, rows);
        });
        // If the dead-letter queue is in another shard, a tick moves the parked message.
        self.dead_letter(context, copy, rows);
    }
}

impl Router<'_> {
    /// The items that forward up to `count` messages of a subscription's queue. Lanes take turns.
    pub(crate) fn find_forwards(
        &self,
        queue: &Queue,
        endpoint: &QueueAddress,
        count: usize,
        bodies: &mut BodyReader,
    ) -> Result<Vec<DueWork>, StoreFailure> {
        let is_remote = self.is_remote(endpoint.target());
        // After a rejection, one message is enough to see whether the endpoint accepts messages
        // again.
        let mut left = if queue.delivery_failure().is_some() { 1 } else { count };
        let lanes =
            queue.parts().lanes.in_service_order().take(left.min(MAX_LANES_PER_TURN)).collect();

        let mut items = Vec::new();
        for (lane, lanes_left) in with_number_left(lanes) {
            let seqs = queue
                .parts()
                .index
                .list_ready(queue.visible_span(lane, 0), share_of(left, lanes_left));
            left.decrease(seqs.len());

            let is_group = queue.is_message_group(lane);
            if !is_remote {
                // Only a message of a group has a deduplication id.
                let target = if is_group { self.queues.id_of(&endpoint.queue) } else { None };
                add_local_items(queue, &seqs, target, bodies.rows(), &mut items)?;
            } else if is_group {
                items.extend(forward_batch_item(queue, &seqs, bodies)?);
            } else if !add_remote_items(queue, &seqs, bodies, &mut items)? {
                break;
            }
        }
        Ok(items)
    }
}

/// Adds the items for an endpoint in this shard. With a `target`, each names the deduplication id
/// to look up there.
fn add_local_items(
    queue: &Queue,
    seqs: &[u64],
    target: Option<QueueId>,
    rows: &dyn RowSource,
    items: &mut Vec<DueWork>,
) -> Result<(), StoreFailure> {
    for &seq in seqs {
        let mut lookup = None;
        if let Some(target) = target
            && let Some(row) = queue.read_message(rows, seq)?
        {
            lookup = Some(DedupLookup { queue: target, group: row.group, id: row.dedup_id });
        }
        items.push(DueWork::Forward { queue: queue.id(), seq, body: None, lookup });
    }
    Ok(())
}

/// Adds the items for an endpoint in another shard, with their bodies. Returns `false` if the tick
/// is full.
fn add_remote_items(
    queue: &Queue,
    seqs: &[u64],
    bodies: &mut BodyReader,
    items: &mut Vec<DueWork>,
) -> Result<bool, StoreFailure> {
    for (&seq, row) in seqs.iter().zip(queue.read_messages(bodies.rows(), seqs)?) {
        let Some(row) = row else { continue };
        let body = match bodies.read_copy(&row)? {
            BodyForTick::Found(body) => Some(body),
            BodyForTick::TickFull => return Ok(false),
            BodyForTick::Missing => {
                items.push(DueWork::MissingBody { queue: queue.id(), seq });
                continue;
            }
        };
        items.push(DueWork::Forward { queue: queue.id(), seq, body, lookup: None });
    }
    Ok(true)
}

/// The item for as many of `seqs` as fit into one outbox record. If the body of the first is lost,
/// the item drops that message, so that its group can go on.
fn forward_batch_item(
    queue: &Queue,
    seqs: &[u64],
    bodies: &mut BodyReader,
) -> Result<Option<DueWork>, StoreFailure> {
    let seqs = seqs.get(..MAX_FORWARD_BATCH).unwrap_or(seqs);
    let mut copies = Vec::new();
    let mut bytes = 0_usize;
    for (seq, row) in seqs.iter().zip(queue.read_messages(bodies.rows(), seqs)?) {
        let Some(row) = row else { break };
        bytes.increase(bilrost::Message::encoded_len(&row).plus(row.body_bytes as usize));
        if bytes > MAX_FORWARD_BATCH_BYTES && !copies.is_empty() {
            break;
        }

        match bodies.read_copy(&row)? {
            BodyForTick::Found(body) => copies.push((*seq, body)),
            BodyForTick::Missing if copies.is_empty() => {
                return Ok(Some(DueWork::MissingBody { queue: queue.id(), seq: *seq }));
            }
            BodyForTick::Missing | BodyForTick::TickFull => break,
        }
    }

    if copies.is_empty() {
        return Ok(None);
    }
    Ok(Some(DueWork::ForwardBatch { queue: queue.id(), copies }))
}
