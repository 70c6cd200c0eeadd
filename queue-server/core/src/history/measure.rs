//! Measures the bytes of the stored messages of a queue, for quotas.

use tercet_machine::{RowSource, StoreFailure};

use crate::history::peek::PeekState;
use crate::history::search::SearchCursor;
use crate::limits::MAX_LIST_ITEMS;
use crate::model::ids::QueueId;
use crate::model::message::size;
use crate::shard::state::QueueMachine;
use crate::shard::usage::MessageVolume;

/// The states of stored messages, in the order in which they are measured.
const STATES: [PeekState; 5] = [
    PeekState::Visible,
    PeekState::Leased,
    PeekState::Delayed,
    PeekState::Half,
    PeekState::Rewindable,
];

/// A measurement of the stored messages of one queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Measurement {
    /// The messages that were seen so far.
    pub seen: MessageVolume,
    state: usize,
    after: Option<SearchCursor>,
}

impl Measurement {
    /// Whether it has reached the end of the queue.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.state >= STATES.len()
    }
}

impl QueueMachine {
    /// Continues a measurement by the rows of about 128 messages. Errors: the store failed, or a row
    /// is damaged.
    pub fn measure(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        mut measurement: Measurement,
    ) -> Result<Measurement, StoreFailure> {
        let Some(queue) = self.live_queue(queue) else {
            return Ok(Measurement { state: STATES.len(), ..measurement });
        };
        while let Some(state) = STATES.get(measurement.state) {
            let page = self.read_after(rows, queue, *state, measurement.after, MAX_LIST_ITEMS)?;
            for row in page.iter().filter_map(|(_, view)| Some(&view.as_ref()?.message)) {
                let bytes = size(row.body_bytes as usize, &row.headers);
                measurement.seen = measurement.seen.plus_message(bytes);
            }
            if page.len() >= MAX_LIST_ITEMS {
                measurement.after = page.last().map(|(cursor, _)| *cursor);
                break;
            }
            (measurement.state, measurement.after) = (measurement.state.saturating_add(1), None);
        }
        Ok(measurement)
    }
}
