//! Finds a message by its id, for operators. It works whether or not the queue records events.
//!
//! There is no index by id, so this scans the ranges of ids that each queue has in memory (see
//! `run_map`), starting with the queue that assigned the id. For a leased message it looks at every
//! lease of its queue. Delayed messages have an index on disk.

use tercet_machine::{RowSource, StoreFailure};

use crate::history::peek::{MessageView, PeekState, QueueReader, read_half_messages};
use crate::history::search::MessageState;
use crate::model::address::BlockedReason;
use crate::model::ids::{MessageId, QueueId};
use crate::queue::state::Queue;
use crate::shard::state::Queues;

/// A message and its location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocatedMessage {
    /// The queue.
    pub queue: QueueId,
    /// Its state.
    pub state: PeekState,
    /// The message. Its origin shows where it came from.
    pub message: MessageView,
    /// Set if the dead-letter queue of its queue is missing or full.
    pub dead_letter_blocked: Option<BlockedReason>,
}

/// Finds the message `id` in any live queue. Errors: the store failed, or a row is damaged.
pub(crate) fn find_in_shard(
    queues: &Queues,
    rows: &dyn RowSource,
    id: MessageId,
) -> Result<Option<LocatedMessage>, StoreFailure> {
    let origin = id.origin_queue();
    let others = queues.iter_live().filter(|queue| queue.id() != origin);

    for queue in queues.live(origin).into_iter().chain(others) {
        if let Some(found) = QueueReader::new(queue, rows).find(id)? {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

impl QueueReader<'_> {
    /// Finds the message `id`, in whatever state it is.
    pub(crate) fn find(self, id: MessageId) -> Result<Option<LocatedMessage>, StoreFailure> {
        let Self { queue, rows } = self;
        if let Some(half) = queue.parts().half_messages.get(id) {
            let half = std::iter::once((id, half.deadline));
            let message = read_half_messages(rows, queue.id(), half)?.pop();
            return Ok(message.map(|message| locate(queue, PeekState::Half, message)));
        }

        for seq in queue.parts().index.positions_of(id) {
            let Some(current_state) = state_at(queue, seq) else { continue };
            if let Some((state, Some(message))) = self.read_views(vec![current_state])?.pop() {
                return Ok(Some(locate(queue, state, message)));
            }
        }

        let Some(key) = queue.parts().delays.find(rows, id)? else { return Ok(None) };
        let row = queue.parts().delays.read_from(rows, key, 1)?.pop();
        Ok(row.map(|(_, row)| locate(queue, PeekState::Delayed, MessageView::of_delayed(row))))
    }
}

fn locate(queue: &Queue, state: PeekState, message: MessageView) -> LocatedMessage {
    let dead_letter_blocked = queue.dead_letter_blocked();
    LocatedMessage { queue: queue.id(), state, message, dead_letter_blocked }
}

/// The state of the message at the position `seq`, or `None` if it was removed.
fn state_at(queue: &Queue, seq: u64) -> Option<(PeekState, MessageState)> {
    if queue.is_visible(seq) {
        return Some((PeekState::Visible, MessageState::without_lease(queue, seq)));
    }
    if queue.parts().retained.contains(seq) {
        return Some((PeekState::Rewindable, MessageState::without_lease(queue, seq)));
    }
    if let Some(parking) = queue.parts().parked.get(seq) {
        return Some((PeekState::Delayed, MessageState::of_parked(queue, seq, parking)));
    }

    let (_, lease) = queue.parts().leases.at_position(seq)?;
    let state = if lease.is_in_transit { PeekState::Delayed } else { PeekState::Leased };
    Some((state, MessageState::of_lease(&lease)))
}
