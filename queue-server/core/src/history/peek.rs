//! Types and helpers for reading messages without receiving them, so that no lease is taken and no
//! attempt is counted. `search` and `find_message` build on them.

use bytes::Bytes;
use tercet_machine::{Layout, RowSource, StoreFailure, TimestampMs};

use crate::commands::reply::TransactionCheck;
use crate::model::attempts::DeliveryAttempts;
use crate::model::ids::{MessageId, QueueId};
use crate::model::message::MessageRow;
use crate::queue::state::Queue;
use crate::queue_machine::QueueMachine;
use crate::storage::keys;
use crate::storage::load::row_error;

/// The state of the messages to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeekState {
    /// Visible messages, grouped by priority, tenant and message group.
    Visible,
    /// Leased messages, in the order of their deliveries.
    Leased,
    /// Messages that wait for a time: first those that were received before, then those that were
    /// sent with a delay.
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

impl QueueMachine {
    /// Reads the half messages that `checks` refer to, skipping those that were decided meanwhile.
    /// Errors: the store failed, or a row is damaged.
    pub fn half_messages(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        checks: &[TransactionCheck],
    ) -> Result<Vec<MessageView>, StoreFailure> {
        self.read_half_messages(rows, queue, checks.iter().map(|check| (check.id, check.next)))
    }

    /// Reads half messages, given with the time of their next check.
    pub(crate) fn read_half_messages(
        &self,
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
}

/// The first `count` delayed messages from the key `from` on.
pub(crate) fn read_delayed_from(
    rows: &dyn RowSource,
    queue: &Queue,
    from: &[u8],
    count: usize,
) -> Result<Vec<MessageView>, StoreFailure> {
    let to = keys::delayed_generation(queue.id, queue.counters.delay_generation.saturating_add(1));
    let (mut delayed, mut failure) = (Vec::new(), None);
    rows.scan(from, &to, &mut |key, value| {
        if delayed.len() >= count {
            return false;
        }
        match MessageRow::from_bytes(&Bytes::copy_from_slice(value)) {
            Ok(message) => {
                let until = Some(message.enqueued);
                let attempts = DeliveryAttempts::default();
                delayed.push(MessageView { message, attempts, until, position: None });
            }
            Err(error) => failure = Some(row_error(key, error)),
        }
        failure.is_none()
    })?;
    failure.map_or(Ok(delayed), Err)
}
