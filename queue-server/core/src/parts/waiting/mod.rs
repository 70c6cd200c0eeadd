//! Everything that waits: for a time, or for a dead-letter queue. These messages are not leased,
//! so they are not in flight, and only the limit on the queue's size applies to them.
//!
//! | message | waits for | has a position | part |
//! |---|---|---|---|
//! | sent with a delay or a date | that time | no | `delays` |
//! | in backoff, or nacked with a delay | that time | yes | `parked` |
//! | a dead letter | its dead-letter queue | yes | `parked` |

pub(crate) mod delays;
pub(crate) mod parked;

use tercet_machine::Rows;

use crate::model::ids::QueueId;
use crate::parts::waiting::delays::{DelaySummary, Delays};
use crate::parts::waiting::parked::{ParkedMessages, ParkedSummary};

/// What [`Waiting`] keeps in the row of counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct WaitingSummary {
    #[bilrost(1)]
    delays: DelaySummary,
    #[bilrost(2)]
    parked: ParkedSummary,
}

/// The waiting messages of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Waiting {
    pub(crate) delays: Delays,
    pub(crate) parked: ParkedMessages,
}

impl Waiting {
    pub(crate) fn new(queue: QueueId, summary: WaitingSummary) -> Self {
        Self {
            delays: Delays::new(queue, summary.delays),
            parked: ParkedMessages::new(queue, summary.parked),
        }
    }

    pub(crate) const fn summary(&self) -> WaitingSummary {
        WaitingSummary { delays: self.delays.summary(), parked: self.parked.summary() }
    }

    /// The number of messages.
    pub(crate) const fn len(&self) -> u64 {
        self.delays.len().saturating_add(self.parked.len())
    }

    /// Drops all messages, without visiting them. Returns their number.
    pub(crate) fn purge(&mut self) -> u64 {
        let count = self.len();
        self.delays.purge();
        self.parked.purge();
        count
    }

    pub(crate) fn write(&mut self, rows: &mut Rows) {
        self.delays.write(rows);
    }
}
