//! What the clients of one run have done and seen. It has nothing of the nodes' own state.
//!
//! All times are true times since the start of the run.

use std::time::Duration;

use super::queues::Queue;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Outcome {
    Applied,
    /// Each attempt was refused, or answered with 503.
    NotApplied,
    /// It may have been applied, and may still be after the call's end.
    Unknown,
}

/// A call, from its first attempt to its last.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Call {
    pub(crate) began: Duration,
    pub(crate) ended: Duration,
    pub(crate) outcome: Outcome,
}

/// A message that should arrive in a queue. A publish has one for each matching subscription.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Sent {
    pub(crate) queue: Queue,
    /// The number in its body. Within a message group, numbers rise in the order of the sends.
    pub(crate) number: u64,
    pub(crate) group: Option<&'static str>,
    pub(crate) delay: Duration,
    /// The `MessageId` that a send to a standard queue has returned.
    pub(crate) message_id: Option<String>,
    pub(crate) call: Call,
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct Delivery {
    pub(crate) queue: Queue,
    pub(crate) number: u64,
    pub(crate) message_id: String,
    /// The number in the receipt handle.
    pub(crate) receipt: u64,
    pub(crate) call: Call,
    /// The same for the messages of one receive, which are recorded in their order.
    pub(crate) batch: usize,
    pub(crate) visibility: Duration,
    /// A ChangeMessageVisibility, and its timeout. A consumer makes at most one.
    pub(crate) change: Option<(Call, Duration)>,
    pub(crate) delete: Option<Call>,
}

impl Delivery {
    /// The earliest time at which the message may become visible again.
    pub(crate) fn visible_from(&self) -> Duration {
        let first_end = self.call.began + self.visibility;
        let Some((change, visibility)) = self.change else { return first_end };
        match change.outcome {
            Outcome::Applied if change.ended < first_end => change.began + visibility,
            Outcome::NotApplied => first_end,
            Outcome::Applied | Outcome::Unknown => first_end.min(change.began + visibility),
        }
    }

    /// The earliest time at which the message may have been deleted.
    pub(crate) fn deleted_from(&self) -> Option<Duration> {
        self.delete.filter(|call| call.outcome != Outcome::NotApplied).map(|call| call.began)
    }
}

#[derive(Debug, Default, Hash)]
pub(crate) struct History {
    pub(crate) sent: Vec<Sent>,
    pub(crate) deliveries: Vec<Delivery>,
    /// When the queue [`Queue::Limited`] was certainly paused.
    pub(crate) pauses: Vec<std::ops::Range<Duration>>,
    /// How far the time of a shard may be from the true time.
    pub(crate) time_tolerance: Duration,
    /// A node has started while most clocks were wrong. Nothing may be lost, but timeouts, delays and
    /// deduplication windows may have ended early.
    pub(crate) may_have_time_jumps: bool,
}
