//! Why a phone's call failed, and whether it may have happened.

use std::time::Duration;

use http::StatusCode;
use serde::Deserialize;

/// Why a phone's call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PhoneError {
    /// The server rejected the call, and a retry would not help.
    #[error("refused ({number}): {text}")]
    Refused {
        /// Stable number of the refusal.
        number: u16,
        /// The HTTP status.
        status: u16,
        /// The text of the refusal.
        text: String,
        /// True if the outcome of an earlier attempt is unknown. That attempt may have been applied
        /// although the retry was refused.
        may_have_happened: bool,
    },
    /// The server has not applied the call, for example because it is overloaded.
    #[error("not applied: {reason}")]
    NotApplied {
        /// The server's text.
        reason: String,
        /// The time after which the server expects a retry.
        retry_after: Option<Duration>,
    },
    /// The call was not sent, and so not applied.
    #[error("not sent: {reason}")]
    NotSent {
        /// Why there was no connection.
        reason: String,
    },
    /// The call may have been applied. Repeat it with the same ids to find out.
    #[error("unknown outcome: {reason}")]
    Unknown {
        /// Error of the last attempt.
        reason: String,
    },
    /// No reply arrived in time, so the outcome is unknown.
    #[error("unknown outcome: no reply in time")]
    TimedOut,
}

/// The body of an error response.
#[derive(Deserialize)]
struct ErrorBody {
    outcome: String,
    refusal: Option<u16>,
    text: String,
    retry_after_ms: Option<u64>,
}

impl PhoneError {
    /// Whether the call may have been applied.
    #[must_use]
    pub const fn may_have_happened(&self) -> bool {
        match self {
            Self::Refused { may_have_happened, .. } => *may_have_happened,
            Self::NotApplied { .. } | Self::NotSent { .. } => false,
            Self::Unknown { .. } | Self::TimedOut => true,
        }
    }

    /// The number of the refusal, if the call was refused.
    #[must_use]
    pub const fn refusal(&self) -> Option<u16> {
        match self {
            Self::Refused { number, .. } => Some(*number),
            _ => None,
        }
    }

    /// The error that a response reports. A body of another form may come from a proxy, which does
    /// not know the outcome.
    pub(super) fn from_response(status: StatusCode, body: &[u8]) -> Self {
        let Ok(error) = serde_json::from_slice::<ErrorBody>(body) else {
            return Self::Unknown {
                reason: format!("{status}: {}", String::from_utf8_lossy(body)),
            };
        };

        match (error.outcome.as_str(), error.refusal) {
            ("refused", Some(number)) => Self::Refused {
                number,
                status: status.as_u16(),
                text: error.text,
                may_have_happened: false,
            },
            ("not-applied", _) => Self::NotApplied {
                reason: error.text,
                retry_after: error.retry_after_ms.map(Duration::from_millis),
            },
            _ => Self::Unknown { reason: error.text },
        }
    }

    /// The error of a call of which an earlier attempt may have been applied.
    pub(super) fn after_unknown_attempt(self) -> Self {
        match self {
            Self::Refused { number, status, text, .. } => {
                Self::Refused { number, status, text, may_have_happened: true }
            }
            Self::NotApplied { reason, .. } | Self::NotSent { reason } => Self::Unknown { reason },
            Self::Unknown { .. } | Self::TimedOut => self,
        }
    }

    pub(super) fn not_sent(cause: impl std::fmt::Display) -> Self {
        Self::NotSent { reason: cause.to_string() }
    }

    pub(super) fn unknown(cause: impl std::fmt::Display) -> Self {
        Self::Unknown { reason: cause.to_string() }
    }
}
