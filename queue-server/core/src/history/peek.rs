//! Types and helpers for reading messages without receiving them, so that no lease is taken and no
//! attempt is counted. `search` and `find_message` build on them.

use bytes::Bytes;
use tercet_machine::{BodyRef, Layout as _, RowSource, StoreFailure, TimestampMs};

use crate::commands::due_work::DueWork;
use crate::model::attempts::DeliveryAttempts;
use crate::model::ids::{MessageId, QueueId};
use crate::model::message::{MessageRow, size};
use crate::model::reply::LeasedMessage;
use crate::queue::state::Queue;
use crate::storage::keys;
use crate::storage::scan::row_error;

/// The state of the messages to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeekState {
    /// Visible messages, grouped by priority, tenant and message group.
    Visible,
    /// Leased messages, in the order of their deliveries.
    Leased,
    /// Messages that wait for a time: first those that were received before, then those that were
    /// sent with a delay. Each are grouped as the visible ones, and then sorted by time.
    Delayed,
    /// Undecided half messages, in the order of their ids.
    Half,
    /// Acked messages that are retained for a rewind, in the order of their positions.
    Rewindable,
}

/// A message that was read without receiving it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageView {
    /// Its row.
    pub message: MessageRow,
    /// Its delivery attempts so far.
    pub attempts: DeliveryAttempts,
    /// When its lease or delay ends, or the next transaction check is due. It is `None` for a
    /// visible or retained message.
    pub until: Option<TimestampMs>,
    /// Its position in the queue. Messages that were sent with a delay or in a transaction have
    /// none until they become visible.
    pub position: Option<u64>,
}

impl MessageView {
    pub(super) fn of_delayed(message: MessageRow) -> Self {
        let until = Some(message.enqueued);
        Self { message, attempts: DeliveryAttempts::default(), until, position: None }
    }
}

/// Reads the messages of one queue: their states from memory, and their rows from the store.
///
/// Each method that reads rows fails if the store fails, or if a row is damaged.
#[derive(Clone, Copy)]
pub(crate) struct QueueReader<'a> {
    pub(super) queue: &'a Queue,
    pub(super) rows: &'a dyn RowSource,
}

impl<'a> QueueReader<'a> {
    pub(crate) const fn new(queue: &'a Queue, rows: &'a dyn RowSource) -> Self {
        Self { queue, rows }
    }

    pub(super) fn message(self, seq: u64) -> Result<Option<MessageRow>, StoreFailure> {
        self.queue.read_message(self.rows, seq)
    }

    /// The messages of these deliveries with their stored bodies, in order. An element is `None` if
    /// the message was removed since, or its body is missing.
    pub(crate) fn delivered(
        self,
        deliveries: &[LeasedMessage],
    ) -> Result<Vec<Option<(MessageRow, Bytes)>>, StoreFailure> {
        let seqs: Vec<u64> = deliveries.iter().map(|delivery| delivery.seq).collect();
        let bodies: Vec<BodyRef> = deliveries.iter().map(|delivery| delivery.id.body()).collect();
        let messages = self.queue.read_messages(self.rows, &seqs)?;
        let bodies = self.rows.bodies(&bodies)?;

        // A packed row outlives its message, so the queue has to confirm each one.
        let read = deliveries.iter().zip(messages).zip(bodies);
        Ok(read
            .map(
                |((delivery, message), body)| {
                    if self.queue.still_has(delivery) { message.zip(body) } else { None }
                },
            )
            .collect())
    }

    /// See [`crate::QueueMachine::lost_bodies`].
    pub(crate) fn lost_bodies(
        self,
        deliveries: &[LeasedMessage],
    ) -> Result<Vec<DueWork>, StoreFailure> {
        let mut items = Vec::new();
        for delivery in deliveries {
            // The body of a message in transit is in the outbox.
            let is_in_transit = self.queue.parts().leases.is_in_transit(delivery.seq);
            if is_in_transit || !self.queue.still_has(delivery) {
                continue;
            }

            if self.rows.body(delivery.id.body())?.is_none() {
                items.push(DueWork::MissingBody { queue: self.queue.id(), seq: delivery.seq });
            }
        }
        Ok(items)
    }

    /// The sizes of up to `count` half messages whose checks are due at `now`, in the order of
    /// their checks. Units: bytes of body and headers.
    pub(crate) fn sizes_of_due_checks(
        self,
        now: TimestampMs,
        count: usize,
    ) -> Result<Vec<usize>, StoreFailure> {
        let due = self.queue.parts().half_messages.due_checks(now).take(count).map(|id| (id, now));
        let views = read_half_messages(self.rows, self.queue.id(), due)?;
        Ok(views
            .iter()
            .map(|it| size(it.message.body_bytes as usize, &it.message.headers))
            .collect())
    }
}

/// Reads half messages, given with the time of their next check. It skips those that were decided
/// meanwhile.
pub(crate) fn read_half_messages(
    rows: &dyn RowSource,
    queue: QueueId,
    half_messages: impl Iterator<Item = (MessageId, TimestampMs)>,
) -> Result<Vec<MessageView>, StoreFailure> {
    let mut views = Vec::new();
    for (id, next_check) in half_messages {
        let key = keys::half(queue, id);
        let Some(value) = rows.get(&key)? else { continue };
        let message = MessageRow::from_bytes(&value).map_err(|error| row_error(&key, error))?;

        let attempts = DeliveryAttempts::default();
        views.push(MessageView { message, attempts, until: Some(next_check), position: None });
    }
    Ok(views)
}
