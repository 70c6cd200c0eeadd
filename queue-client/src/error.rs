//! The error type of the client. Each variant shows whether the call may have been applied.

use tercet_proto::outcome::{NAME_UNKNOWN, PERMISSION_DENIED, SESSION_REFUSALS};
use tercet_proto::queue::v1::RequestId;

/// Why a call failed.
///
/// A method's documentation names its typical refusals. Besides those, every call to the cluster
/// can fail with:
///
/// - `Refused`, if the key pair is invalid or lacks the permission.
/// - `NotApplied`, if the cluster had no leader, was overloaded or could not be reached until the
///   call timeout.
/// - `Unknown`, if the call changes something and its reply was lost. Changes of schedules and of
///   messages by their ids have no request id, so they also stay unknown if their retry is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The cluster rejected the call permanently. Nothing changed, and a repeat would be rejected
    /// too.
    #[error("refused ({number}): {text}")]
    Refused {
        /// The refusal's number; proto/README.md lists the ranges.
        number: u16,
        /// The reason for the refusal, for people to read.
        text: String,
    },
    /// The call was not applied. It can be repeated.
    #[error("not applied: {reason}")]
    NotApplied {
        /// The last failure.
        reason: String,
    },
    /// The call may have been applied. [`crate::Client::repeating`] repeats it safely under the
    /// same request id. That is not possible for a message that a producer sent in a batch: it has
    /// no request id of its own. A message with a `dedup_id` can be sent again.
    #[error("unknown{}: {reason}", describe(request))]
    Unknown {
        /// The id under which the call can be repeated. Its session is 0 if the call has no id.
        request: RequestId,
        /// The last failure.
        reason: String,
    },
}

/// The request id as a remark, or nothing if the call had none.
fn describe(request: &RequestId) -> String {
    let RequestId { shard, session, sequence, .. } = request;
    if *session == 0 {
        return String::new();
    }
    format!(" (request {sequence} of session {session} of shard {shard})")
}

impl Error {
    /// Whether the refusal concerns this particular call: the queue or topic rejected it, the name
    /// does not exist, or the key pair lacks the permission.
    ///
    /// False for the other refusals, such as an unknown key pair or too many sessions. Those do not
    /// depend on the queue, so the same call may succeed later.
    #[must_use]
    pub const fn is_call_refused(&self) -> bool {
        let Self::Refused { number, .. } = self else { return false };
        // The numbers below `SESSION_REFUSALS` are those of the queue's state machine.
        *number < SESSION_REFUSALS || matches!(*number, NAME_UNKNOWN | PERMISSION_DENIED)
    }
}
