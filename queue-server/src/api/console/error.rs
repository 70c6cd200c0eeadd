//! The errors of the console's API. As over gRPC, each has an outcome: the call was refused, it was
//! not applied and can be retried, or it is unknown whether it was applied.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::json;
use tercet_net::BodyError;
use tercet_proto::controls::SettingError;
use tercet_proto::ids::InvalidMessageId;
use tercet_proto::outcome::{Outcome, outcome_of};
use tonic::{Code, Status};

use crate::service::ServiceError;

/// What has become of a failed call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ErrorOutcome {
    Refused,
    NotApplied,
    Unknown,
}

impl ErrorOutcome {
    /// Its name in a response.
    fn name(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::NotApplied => "not-applied",
            Self::Unknown => "unknown",
        }
    }
}

/// An error response.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ConsoleError {
    status: StatusCode,
    outcome: ErrorOutcome,
    /// The service's number for a refusal, or 0 for any other error.
    number: u16,
    text: String,
}

impl ConsoleError {
    /// The request is invalid.
    pub(super) fn invalid(text: &str) -> Self {
        Self::refused(StatusCode::BAD_REQUEST, text)
    }

    /// The request cannot be served now. Nothing was changed.
    pub(super) fn unavailable(text: &str) -> Self {
        Self {
            outcome: ErrorOutcome::NotApplied,
            ..Self::refused(StatusCode::SERVICE_UNAVAILABLE, text)
        }
    }

    /// The request is refused by the console, not by the service.
    pub(super) fn refused(status: StatusCode, text: &str) -> Self {
        Self { status, outcome: ErrorOutcome::Refused, number: 0, text: text.to_owned() }
    }

    /// Whether the same request would fail again.
    pub(super) fn is_refusal(&self) -> bool {
        self.outcome == ErrorOutcome::Refused
    }
}

impl From<BodyError> for ConsoleError {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::BudgetExhausted | BodyError::Incomplete => {
                Self::unavailable(&error.to_string())
            }
            BodyError::TooLarge | BodyError::Compressed | BodyError::UnknownField { .. } => {
                Self::invalid(&error.to_string())
            }
        }
    }
}

impl From<SettingError> for ConsoleError {
    fn from(error: SettingError) -> Self {
        Self::invalid(&error.to_string())
    }
}

impl From<InvalidMessageId> for ConsoleError {
    fn from(error: InvalidMessageId) -> Self {
        Self::invalid(&error.to_string())
    }
}

impl From<ServiceError> for ConsoleError {
    fn from(error: ServiceError) -> Self {
        Status::from(error).into()
    }
}

impl From<Status> for ConsoleError {
    fn from(status: Status) -> Self {
        let text = status.message().to_owned();
        match outcome_of(&status) {
            Outcome::Refused { number } => {
                let status = match status.code() {
                    Code::NotFound => StatusCode::NOT_FOUND,
                    Code::FailedPrecondition | Code::AlreadyExists => StatusCode::CONFLICT,
                    Code::PermissionDenied | Code::Unauthenticated => StatusCode::FORBIDDEN,
                    _ => StatusCode::BAD_REQUEST,
                };
                Self { status, outcome: ErrorOutcome::Refused, number, text }
            }
            Outcome::NotApplied(_) => Self::unavailable(&text),
            Outcome::Unknown(_) => Self {
                status: StatusCode::BAD_GATEWAY,
                outcome: ErrorOutcome::Unknown,
                number: 0,
                text,
            },
        }
    }
}

impl IntoResponse for ConsoleError {
    fn into_response(self) -> Response {
        let Self { status, outcome, number, text } = self;
        let body = json!({"error": {"outcome": outcome.name(), "number": number, "text": text}});
        (status, Json(body)).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tercet_proto::outcome::{Hint, not_applied, refused, unknown};

    #[test]
    fn an_error_has_the_outcome_of_the_call() {
        let table = [
            (refused(Code::NotFound, 7, "x"), (StatusCode::NOT_FOUND, "refused", 7)),
            (refused(Code::FailedPrecondition, 8, "x"), (StatusCode::CONFLICT, "refused", 8)),
            (refused(Code::InvalidArgument, 9, "x"), (StatusCode::BAD_REQUEST, "refused", 9)),
            (
                not_applied("x", Hint::default()),
                (StatusCode::SERVICE_UNAVAILABLE, "not-applied", 0),
            ),
            (unknown("x", Hint::default()), (StatusCode::BAD_GATEWAY, "unknown", 0)),
            (Status::unavailable("x"), (StatusCode::BAD_GATEWAY, "unknown", 0)),
        ];
        for (status, (code, outcome, number)) in table {
            let error = ConsoleError::from(status);
            assert_eq!((error.status, error.outcome.name(), error.number), (code, outcome, number));
            assert_eq!(error.text, "x");
        }
    }
}
