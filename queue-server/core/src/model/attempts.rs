//! Delivery attempts of a message: what consumers see, and what a dead-letter policy counts.

use tercet_machine::{Tagged, TimestampMs};

/// The delivery attempts of one message in one queue. The counts start again at 0 in a dead-letter
/// queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct DeliveryAttempts {
    /// How often the message was received. Deliveries that never reached the client do not count.
    #[bilrost(1)]
    pub received: u32,
    /// How often it was nacked as failed, or its lease expired.
    #[bilrost(2)]
    pub failed: u32,
    /// When it was first received.
    #[bilrost(3)]
    pub first_received: TimestampMs,
    /// Whether a subscription has failed to deliver it permanently, so that a retry would not help.
    #[bilrost(4)]
    pub is_rejected: bool,
}

tercet_machine::layout!(struct DeliveryAttempts { received, failed, first_received, is_rejected });

impl DeliveryAttempts {
    /// These attempts plus one receive at `now`.
    pub(crate) fn received_at(self, now: TimestampMs) -> Self {
        let first_received = if self.received == 0 { now } else { self.first_received };
        Self { received: self.received.saturating_add(1), first_received, ..self }
    }

    /// These attempts without the last receive, for a delivery that never reached the client.
    pub(crate) fn undo_receive(self) -> Self {
        // The clamp is intended: a migration may have brought a lease with any attempts.
        match self.received.saturating_sub(1) {
            0 => Self::default(),
            received => Self { received, ..self },
        }
    }

    /// As [`Self::undo_receive`], after the lease of that delivery has expired.
    pub(crate) fn undo_expired_receive(self) -> Self {
        // The clamp is intended: the lease may have ended with a nack, which need not be a failure.
        Self { failed: self.failed.saturating_sub(1), ..self }.undo_receive()
    }

    /// Whether a delivery before the current one was nacked without counting as a failure.
    pub(crate) const fn was_nacked_before(self) -> bool {
        // The clamp is intended: a migration may have brought more failures than receives.
        self.received.saturating_sub(self.failed) > 1
    }

    /// These attempts plus one failure.
    pub(crate) const fn fail(self) -> Self {
        Self { failed: self.failed.saturating_add(1), ..self }
    }
}

/// The row with the attempts of a message that was received before, and is not in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct AttemptsRow(pub(crate) DeliveryAttempts);

impl Tagged for AttemptsRow {}
