//! Types and helpers for reading messages without receiving them, so that no lease is taken and no
//! attempt is counted. `search` and `find_message` build on them.

use tercet_machine::{Layout, RowSource, StoreFailure, TimestampMs};

use crate::model::attempts::DeliveryAttempts;
use crate::model::ids::{MessageId, QueueId};
use crate::model::message::{MessageRow, size};
use crate::model::reply::TransactionCheck;
use crate::shard::state::QueueMachine;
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
    pub(crate) fn of_delayed(message: MessageRow) -> Self {
        let until = Some(message.enqueued);
        Self { message, attempts: DeliveryAttempts::default(), until, position: None }
    }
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

    /// The sizes of up to `count` half messages whose checks are due at `now`, in the order of their
    /// checks. Units: bytes of body and headers. Errors: the store failed, or a row is damaged.
    pub fn sizes_of_due_checks(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        now: TimestampMs,
        count: usize,
    ) -> Result<Vec<usize>, StoreFailure> {
        let Some(live) = self.live_queue(queue) else { return Ok(Vec::new()) };
        let due = live.half_messages.due_checks(now).take(count).map(|id| (id, now));
        let views = self.read_half_messages(rows, queue, due)?;
        Ok(views
            .iter()
            .map(|it| size(it.message.body_bytes as usize, &it.message.headers))
            .collect())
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
