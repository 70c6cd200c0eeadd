//! How often a subscription tries to deliver a message. The server computes the delays.

use crate::limits::{BACKOFF_RETRIES, DECAY_RETRIES, MAX_POLICY_RETRIES};

/// How failed deliveries are repeated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Enumeration)]
pub enum RetryStrategy {
    /// Retries 3 times, after 10 to 20 s. Source: CMQ documentation 406/4552.
    Backoff = 1,
    /// Retries 176 times in about a day. The delay starts at 1 s and doubles up to 512 s. Source:
    /// the same.
    #[default]
    ExponentialDecay = 2,
    /// As in SNS: by the delivery policies in the metadata, and not after a permanent failure. A
    /// missing queue is one.
    DeliveryPolicy = 3,
}

bilrost::empty_state_via_for_overwrite!(RetryStrategy);

impl RetryStrategy {
    /// The most attempts before a message is given up, including the first one.
    pub(crate) const fn max_attempts(self) -> u32 {
        let retries = match self {
            Self::Backoff => BACKOFF_RETRIES,
            Self::ExponentialDecay => DECAY_RETRIES,
            Self::DeliveryPolicy => MAX_POLICY_RETRIES,
        };
        retries.saturating_add(1)
    }
}
