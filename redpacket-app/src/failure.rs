//! Why a call failed, and whether it may have happened.

mod request_error;

pub(crate) use request_error::RequestError;

use tercet_machine::{LoadError, StoreFailure};
use tercet_replica::{ProposeError, ReadError, ShardError};

/// A final rejection: nothing was changed, and a retry would get the same answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// A packet shard has refused the command.
    Packets(redpacket_packets::Refusal),
    /// The ledger has refused the operation.
    Ledger(redpacket_ledger::Refusal),
    /// The API has refused the request, before anything was proposed.
    Request(RequestError),
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Packets(refusal) => refusal.fmt(f),
            Self::Ledger(refusal) => refusal.fmt(f),
            Self::Request(error) => error.fmt(f),
        }
    }
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    /// The call was rejected, and a retry would not help.
    #[error("{0}")]
    Refused(Refusal),
    /// The call had no effect, and may be retried.
    #[error("not applied: {0}")]
    NotApplied(String),
    /// The call had no effect, because of a limit or overload.
    #[error("overloaded or rate limit reached: retry later")]
    Busy {
        /// How long the client should wait before it retries, in milliseconds.
        after_ms: u64,
    },
    /// The request had no effect, because this node does not serve its set. It is forwarded.
    #[error("this node does not serve set {0}")]
    Elsewhere(redpacket_packets::SetId),
    /// The call may have had its effect. Repeat it with the same ids to find out.
    #[error("outcome unknown: {0}")]
    Unknown(String),
}

impl From<redpacket_packets::Refusal> for Failure {
    fn from(refusal: redpacket_packets::Refusal) -> Self {
        Self::Refused(Refusal::Packets(refusal))
    }
}

impl From<redpacket_ledger::Refusal> for Failure {
    fn from(refusal: redpacket_ledger::Refusal) -> Self {
        Self::Refused(Refusal::Ledger(refusal))
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        Self::Refused(Refusal::Request(error))
    }
}

impl From<ProposeError> for Failure {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Unknown(reason) => Self::Unknown(reason),
            other => Self::NotApplied(other.to_string()),
        }
    }
}

impl From<ShardError> for Failure {
    fn from(error: ShardError) -> Self {
        Self::NotApplied(error.to_string())
    }
}

impl From<StoreFailure> for Failure {
    fn from(failure: StoreFailure) -> Self {
        LoadError::from(failure).into()
    }
}

/// For the workers, which repeat a call to the queue whatever its outcome was.
impl From<tercet_client::Error> for Failure {
    fn from(error: tercet_client::Error) -> Self {
        Self::Unknown(error.to_string())
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        Self::NotApplied(error.to_string())
    }
}

impl From<LoadError> for Failure {
    fn from(error: LoadError) -> Self {
        tracing::error!(%error, "cannot read rows");
        Self::NotApplied(format!("cannot read rows: {error}"))
    }
}

/// Logs a reply that does not match its command, which is a bug, and reports the outcome as
/// unknown.
pub(crate) fn unexpected(reply: &impl std::fmt::Debug) -> Failure {
    tracing::error!(?reply, "a state machine returned a reply of another command");
    Failure::Unknown("the reply does not match the command".to_owned())
}

/// Converts the failure of a later step of a call when an earlier step may already have committed.
/// The earlier step is not rolled back, so "not applied" becomes "unknown".
pub(crate) fn after_commit(failure: Failure) -> Failure {
    match failure {
        Failure::NotApplied(reason) => Failure::Unknown(reason),
        Failure::Busy { .. } => Failure::Unknown("overloaded: cannot read the result".to_owned()),
        other => other,
    }
}

/// Converts any failure to "unknown", for a call that may have made a part of its change. Unlike
/// [`after_commit`] it also converts a refusal, which would tell the caller that nothing changed.
pub(crate) fn after_partial_change(failure: Failure) -> Failure {
    let reason = reason_of(failure);
    Failure::Unknown(format!("{reason}; a part of the change may have been made, so repeat it"))
}

/// Why a request has failed, without its outcome.
pub(crate) fn reason_of(failure: Failure) -> String {
    match failure {
        Failure::NotApplied(reason) | Failure::Unknown(reason) => reason,
        other => other.to_string(),
    }
}
