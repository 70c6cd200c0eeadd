//! The errors of SQS and SNS, and the mapping of the service's errors to them.
//!
//! Codes, statuses and most texts are those of AWS, because clients compare them.

use std::fmt::Display;

use axum::http::StatusCode;
use tercet_queue_core::Refusal;

use crate::service::{ServiceError, ServiceRefusal};

pub(super) type SqsResult<T> = Result<T, SqsError>;

/// An error text quotes at most this many characters of a value from the request.
const MAX_ECHO_CHARS: usize = 1_024;

macro_rules! error_kinds {
    ($($kind:ident: $json_type:literal, $code:literal, $status:ident;)*) => {
        /// A kind of error.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum SqsErrorKind {
            $($kind,)*
        }

        impl SqsErrorKind {
            /// The `__type` of the error in the JSON protocol.
            pub(super) const fn json_type(self) -> &'static str {
                match self {
                    $(Self::$kind => $json_type,)*
                }
            }

            /// The code of the error in the query protocol.
            pub(super) const fn query_code(self) -> &'static str {
                match self {
                    $(Self::$kind => $code,)*
                }
            }

            pub(super) const fn status(self) -> StatusCode {
                match self {
                    $(Self::$kind => StatusCode::$status,)*
                }
            }
        }
    };
}

error_kinds! {
    QueueDoesNotExist: "QueueDoesNotExist", "AWS.SimpleQueueService.NonExistentQueue", BAD_REQUEST;
    QueueNameExists: "QueueNameExists", "QueueAlreadyExists", BAD_REQUEST;
    InvalidParameterValue: "InvalidParameterValueException", "InvalidParameterValue", BAD_REQUEST;
    MissingParameter: "MissingRequiredParameterException", "MissingParameter", BAD_REQUEST;
    InvalidAttributeName: "InvalidAttributeName", "InvalidAttributeName", BAD_REQUEST;
    InvalidAttributeValue: "InvalidAttributeValue", "InvalidAttributeValue", BAD_REQUEST;
    InvalidMessageContents: "InvalidMessageContents", "InvalidMessageContents", BAD_REQUEST;
    ReceiptHandleIsInvalid: "ReceiptHandleIsInvalid", "ReceiptHandleIsInvalid", BAD_REQUEST;
    EmptyBatchRequest: "EmptyBatchRequest", "AWS.SimpleQueueService.EmptyBatchRequest", BAD_REQUEST;
    TooManyEntries: "TooManyEntriesInBatchRequest",
        "AWS.SimpleQueueService.TooManyEntriesInBatchRequest", BAD_REQUEST;
    EntryIdsNotDistinct: "BatchEntryIdsNotDistinct",
        "AWS.SimpleQueueService.BatchEntryIdsNotDistinct", BAD_REQUEST;
    InvalidEntryId: "InvalidBatchEntryId",
        "AWS.SimpleQueueService.InvalidBatchEntryId", BAD_REQUEST;
    BatchTooLong: "BatchRequestTooLong", "AWS.SimpleQueueService.BatchRequestTooLong", BAD_REQUEST;
    OverLimit: "OverLimit", "OverLimit", FORBIDDEN;
    RequestThrottled: "RequestThrottled", "RequestThrottled", FORBIDDEN;
    UnsupportedOperation: "UnsupportedOperation",
        "AWS.SimpleQueueService.UnsupportedOperation", BAD_REQUEST;
    ResourceNotFound: "ResourceNotFoundException", "ResourceNotFoundException", NOT_FOUND;
    InvalidAction: "UnknownOperationException", "InvalidAction", BAD_REQUEST;
    MissingAction: "UnknownOperationException", "MissingAction", NOT_FOUND;
    Serialization: "SerializationException", "SerializationException", BAD_REQUEST;
    RequestTimeout: "RequestTimeoutException", "RequestTimeout", REQUEST_TIMEOUT;
    SignatureDoesNotMatch: "InvalidSignatureException", "SignatureDoesNotMatch", FORBIDDEN;
    InvalidClientTokenId: "UnrecognizedClientException", "InvalidClientTokenId", FORBIDDEN;
    MissingAuthentication: "MissingAuthenticationTokenException",
        "MissingAuthenticationToken", FORBIDDEN;
    IncompleteSignature: "IncompleteSignatureException", "IncompleteSignature", BAD_REQUEST;
    AccessDenied: "AccessDeniedException", "AccessDenied", FORBIDDEN;
    TooManyTags: "InvalidParameterValueException", "InvalidParameterValue", BAD_REQUEST;
    // Only SNS has the next six.
    ParameterValueInvalid: "", "ParameterValueInvalid", BAD_REQUEST;
    Validation: "", "ValidationError", BAD_REQUEST;
    TaggedTopicNotFound: "", "ResourceNotFound", NOT_FOUND;
    TooManyTopics: "", "TopicLimitExceeded", FORBIDDEN;
    TooManySubscriptions: "", "SubscriptionLimitExceeded", FORBIDDEN;
    TooManyFilterPolicies: "", "FilterPolicyLimitExceeded", FORBIDDEN;
    ExpiredToken: "ExpiredTokenException", "ExpiredToken", FORBIDDEN;
    // Only STS has the next four.
    InvalidIdentityToken: "", "InvalidIdentityToken", BAD_REQUEST;
    ExpiredIdentityToken: "", "ExpiredTokenException", BAD_REQUEST;
    IssuerUnreachable: "", "IDPCommunicationError", BAD_REQUEST;
    Throttling: "", "Throttling", BAD_REQUEST;
    InternalFailure: "InternalFailure", "InternalFailure", INTERNAL_SERVER_ERROR;
    ServiceUnavailable: "InternalFailure", "ServiceUnavailable", SERVICE_UNAVAILABLE;
}

impl SqsErrorKind {
    pub(super) fn because(self, message: impl Into<String>) -> SqsError {
        SqsError { kind: self, message: message.into(), is_logged: false }
    }

    /// SNS's code for the same error.
    pub(super) fn sns_code(self) -> &'static str {
        match self {
            Self::InvalidParameterValue
            | Self::MissingParameter
            | Self::InvalidAttributeValue
            | Self::Serialization => "InvalidParameter",
            Self::ResourceNotFound => "NotFound",
            Self::AccessDenied => "AuthorizationError",
            Self::TooManyTags => "TagLimitExceeded",
            // SNS documents "Throttled", which Go's SDK does not retry. Source: amzn/smoke-aws#149.
            Self::RequestThrottled => "Throttling",
            Self::InternalFailure => "InternalError",
            _ => self.query_code().trim_start_matches("AWS.SimpleQueueService."),
        }
    }

    /// Whether the request is at fault, not the server.
    pub(super) fn is_sender_fault(self) -> bool {
        !self.status().is_server_error()
    }
}

/// The failure of a call, or of one entry of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SqsError {
    pub(super) kind: SqsErrorKind,
    pub(super) message: String,
    /// Whether the failure is already in the log. A shed call is logged before its refusal is
    /// delayed.
    pub(super) is_logged: bool,
}

impl SqsError {
    /// `InvalidParameterValue` with the given text.
    pub(super) fn invalid(message: impl Into<String>) -> Self {
        SqsErrorKind::InvalidParameterValue.because(message)
    }

    /// `InvalidParameterValue` in AWS's usual form.
    pub(super) fn invalid_value(parameter: &str, value: impl Display, reason: &str) -> Self {
        let value = value.to_string();
        let value = echo(&value);
        Self::invalid(format!(
            "Value {value} for parameter {parameter} is invalid. Reason: {reason}"
        ))
    }

    pub(super) fn missing(parameter: &str) -> Self {
        SqsErrorKind::MissingParameter
            .because(format!("The request must contain the parameter {parameter}."))
    }

    pub(super) fn no_queue() -> Self {
        SqsErrorKind::QueueDoesNotExist.because("The specified queue does not exist.")
    }

    pub(super) fn no_subscription() -> Self {
        SqsErrorKind::ResourceNotFound.because("Subscription does not exist")
    }

    pub(super) fn unknown_key() -> Self {
        SqsErrorKind::InvalidClientTokenId
            .because("The security token included in the request is invalid.")
    }

    pub(super) fn invalid_action(action: &str) -> Self {
        SqsErrorKind::InvalidAction
            .because(format!("The action {} is not valid for this endpoint.", echo(action)))
    }

    /// Returns `other()` if this error is `QueueDoesNotExist`, and otherwise this error.
    pub(super) fn or_if_no_queue(self, other: impl FnOnce() -> Self) -> Self {
        if self.kind == SqsErrorKind::QueueDoesNotExist { other() } else { self }
    }
}

/// Truncates a caller's value for use in an error text.
pub(super) fn echo(value: &str) -> &str {
    match value.char_indices().nth(MAX_ECHO_CHARS) {
        Some((end, _)) => &value[..end],
        None => value,
    }
}

/// The state machine's refusal with this number.
pub(super) fn refusal_of(number: u32) -> Option<Refusal> {
    Refusal::ALL.iter().copied().find(|refusal| u32::from(refusal.number()) == number)
}

/// SDKs retry a call after the statuses 500 and 503. Here, 500 means that the call may have been
/// applied, and 503 that it was not.
impl From<ServiceError> for SqsError {
    fn from(error: ServiceError) -> Self {
        use SqsErrorKind as Kind;

        let kind = match &error {
            ServiceError::RateLimited { .. } => Kind::RequestThrottled,
            ServiceError::NotLeader { .. }
            | ServiceError::Migrated { .. }
            | ServiceError::NotApplied { .. } => Kind::ServiceUnavailable,
            ServiceError::Unknown { .. } => Kind::InternalFailure,
            _ if error.is(ServiceRefusal::QueueNotFound) => return Self::no_queue(),
            // Only the generic text is replaced by AWS's. A more specific one is kept.
            _ if error == ServiceRefusal::KeyWrong.into() => return Self::unknown_key(),
            _ if error.is(ServiceRefusal::KeyWrong) => Kind::InvalidClientTokenId,
            _ if error.is(ServiceRefusal::QueueQuotaExceeded) => Kind::OverLimit,
            _ if error.is(ServiceRefusal::StorageQuotaExceeded) => Kind::OverLimit,
            _ if error.is(ServiceRefusal::PermissionDenied) => Kind::AccessDenied,
            _ if error.is(ServiceRefusal::DirectoryFull) => Kind::OverLimit,
            ServiceError::Refused { number, .. } => match refusal_of((*number).into()) {
                Some(Refusal::QueueMissing | Refusal::TopicMissing) => return Self::no_queue(),
                Some(Refusal::QueueMigrated | Refusal::QueueMigrating | Refusal::TokenFenced) => {
                    Kind::ServiceUnavailable
                }
                Some(Refusal::QueueExists) => Kind::QueueNameExists,
                Some(Refusal::SubscriptionMissing) => return Self::no_subscription(),
                Some(Refusal::TooManyTopics) => Kind::TooManyTopics,
                Some(Refusal::TooManySubscriptions) => Kind::TooManySubscriptions,
                Some(Refusal::TooManyFilterPolicies) => Kind::TooManyFilterPolicies,
                Some(
                    Refusal::TooManyQueues
                    | Refusal::QueueFull
                    | Refusal::TooManyLeased
                    | Refusal::TooManyLanes
                    | Refusal::NumbersExhausted,
                ) => Kind::OverLimit,
                _ => Kind::InvalidParameterValue,
            },
        };

        kind.because(error.to_string())
    }
}
