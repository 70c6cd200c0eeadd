//! Measures the bytes of the stored messages of a queue, for quotas.

use tercet_machine::{Count as _, StoreFailure};

use crate::commands::volume::MessageVolume;
use crate::history::peek::{PeekState, QueueReader};
use crate::history::search::SearchCursor;
use crate::limits::MAX_LIST_ITEMS;
use crate::model::message::size;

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

    /// Ends a measurement early, because its queue is gone.
    pub(crate) const fn completed(self) -> Self {
        Self { state: STATES.len(), ..self }
    }
}

impl QueueReader<'_> {
    /// Continues a measurement by the rows of about 128 messages.
    pub(crate) fn measure(self, mut measurement: Measurement) -> Result<Measurement, StoreFailure> {
        while let Some(state) = STATES.get(measurement.state) {
            let page = self.read_after(*state, measurement.after, MAX_LIST_ITEMS)?;
            for row in page.iter().filter_map(|(_, view)| Some(&view.as_ref()?.message)) {
                let bytes = size(row.body_bytes as usize, &row.headers);
                measurement.seen = measurement.seen.plus_message(bytes);
            }

            if page.len() >= MAX_LIST_ITEMS {
                measurement.after = page.last().map(|(cursor, _)| *cursor);
                break;
            }
            measurement.state.increase(1);
            measurement.after = None;
        }
        Ok(measurement)
    }
}
