//! What the clients of one run have done and seen. It has nothing of the nodes' own state.
//!
//! All times are true times since the start of the run.

use std::time::Duration;

use tercet_queue_core::UniqueMode;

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

/// A unique key. All sends with one key have the same mode, and follow one another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct UniqueKey {
    pub(crate) number: u64,
    pub(crate) mode: UniqueMode,
}

/// A message that should arrive in a queue. A publish has one for each matching subscription.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Sent {
    pub(crate) queue: Queue,
    /// The number in its body. Within a message group, numbers rise in the order of the sends.
    pub(crate) number: u64,
    pub(crate) group: Option<&'static str>,
    pub(crate) delay: Duration,
    pub(crate) unique_key: Option<UniqueKey>,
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
    /// Its `ApproximateReceiveCount`. It also counts the receives whose replies were lost.
    pub(crate) receive_count: u64,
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

    /// Whether its consumer has certainly ended it with a visibility timeout of 0.
    pub(crate) fn is_released(&self, time_tolerance: Duration) -> bool {
        self.change.is_some_and(|(change, visibility)| {
            visibility.is_zero()
                && change.outcome == Outcome::Applied
                && change.ended + time_tolerance < self.call.began + self.visibility
        })
    }

    /// When it was certainly deleted. A delete after the visibility timeout may succeed and do
    /// nothing, as at AWS.
    pub(crate) fn deleted_by(&self, time_tolerance: Duration) -> Option<Duration> {
        let ended = self.delete.filter(|call| call.outcome == Outcome::Applied)?.ended;
        (ended + time_tolerance < self.visible_from()).then_some(ended)
    }

    /// Whether its delete had succeeded when the receive of `other` began.
    pub(crate) fn was_delete_answered_before(&self, other: &Self) -> bool {
        self.delete
            .is_some_and(|call| call.outcome == Outcome::Applied && call.ended < other.call.began)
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
    /// When the subscription of [`Queue::Guest`] was certainly paused.
    pub(crate) flow_pauses: Vec<std::ops::Range<Duration>>,
    /// How far the time of a shard may be from the true time.
    pub(crate) time_tolerance: Duration,
    /// A node has started while most clocks were wrong. Nothing may be lost, but timeouts, delays
    /// and deduplication windows may have ended early.
    pub(crate) may_have_time_jumps: bool,
}
