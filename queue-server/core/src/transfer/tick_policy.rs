//! What a leader knows when it looks for due work, and the state machine does not.

use bytes::Bytes;

/// Gives the search for due work the data keys and quotas of the leader. The answers only decide
/// what the proposed tick contains; `apply` never calls this.
pub trait TickPolicy {
    /// The plaintext of a stored body, or `None` if the leader lacks its key.
    fn open(&self, stored: &Bytes) -> Option<Bytes>;

    /// Whether a quota counts what moves from `source` to the queue `target`.
    fn is_metered(&self, _source: &str, _target: &str) -> bool {
        false
    }

    /// Whether those quotas would take a small message.
    fn has_room(&self, _source: &str, _target: &str) -> bool {
        true
    }

    /// Counts messages of these stored sizes against those quotas: all, or none if one of them
    /// refuses.
    fn admit(&self, _source: &str, _target: &str, _stored_bytes: &[u32]) -> bool {
        true
    }
}

/// The policy of a state machine without a server: nothing is sealed, and everything may flow.
#[derive(Clone, Copy, Debug)]
pub struct NoPolicy;

impl TickPolicy for NoPolicy {
    fn open(&self, stored: &Bytes) -> Option<Bytes> {
        Some(stored.clone())
    }
}
