//! What an item of a tick has done.

use crate::model::ids::QueueId;

/// The result of an item.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WorkOutcome {
    /// Nothing changed: the item is not due, or not any more.
    NotDue,
    /// The item changed the state, but no message became ready.
    Done,
    /// A message became ready in this queue.
    Readied(QueueId),
}
