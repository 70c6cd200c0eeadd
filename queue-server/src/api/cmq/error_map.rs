//! Maps the service's errors to CMQ's error codes.

use tercet_queue_core::{NameKind, Refusal};

use super::errors::{CmqCode, CmqError, codes};
use crate::service::{KeyError, OVERLOADED, ServiceError, ServiceRefusal, Throttled};

/// CMQ has separate codes for queues and topics, so `kind` is what the failed call refers to.
pub(crate) fn error_of(error: &ServiceError, kind: NameKind) -> CmqError {
    match error {
        // CMQ has no other code for "not applied, try again".
        ServiceError::RateLimited { .. }
        | ServiceError::NotLeader { .. }
        | ServiceError::Migrated { .. }
        | ServiceError::NotApplied { .. } => codes::THROTTLED.because(&error.to_string()),
        ServiceError::Unknown { .. } => {
            tracing::debug!(%error, "the outcome of a call is unknown");
            codes::UNKNOWN.into()
        }
        ServiceError::Refused { .. } if error.is(ServiceRefusal::QueueNotFound) => match kind {
            NameKind::Queue => codes::QUEUE_MISSING.into(),
            NameKind::Topic => codes::TOPIC_MISSING.into(),
        },
        ServiceError::Refused { .. } if error.is(ServiceRefusal::DirectoryFull) => match kind {
            NameKind::Queue => codes::TOO_MANY_QUEUES.into(),
            NameKind::Topic => codes::TOO_MANY_TOPICS.into(),
        },
        ServiceError::Refused { .. } if error.is(ServiceRefusal::KeyWrong) => {
            codes::SIGNATURE.into()
        }
        ServiceError::Refused { .. } if error.is(ServiceRefusal::PermissionDenied) => {
            codes::PERMISSION_DENIED.into()
        }
        ServiceError::Refused { text, .. } if error.is(ServiceRefusal::NameAmbiguous) => {
            codes::REQUEST.because(text)
        }
        ServiceError::Refused { text, .. } if error.is(ServiceRefusal::QueueQuotaExceeded) => {
            codes::TOO_MANY_QUEUES.because(text)
        }
        ServiceError::Refused { text, .. } if error.is(ServiceRefusal::StorageQuotaExceeded) => {
            codes::QUEUE_FULL.because(text)
        }
        ServiceError::Refused { number, .. } => refusal_error((*number).into()),
    }
}

/// The error for a failed check of a key pair. `wrong_key` is the code if the pair is not valid.
pub(crate) fn key_error(error: &ServiceError, wrong_key: CmqCode) -> CmqError {
    if error.is(ServiceRefusal::KeyWrong) {
        wrong_key.into()
    } else {
        error_of(error, NameKind::Queue)
    }
}

/// The error for a request or a login that is not authenticated.
pub(crate) fn authentication_error(error: KeyError) -> CmqError {
    match error {
        KeyError::Unknown => codes::NO_SECRET_ID.into(),
        KeyError::WrongSecret => codes::SIGNATURE.into(),
        KeyError::Expired | KeyError::SessionExpired => {
            codes::SIGNATURE.because(&error.to_string())
        }
        KeyError::NotReady => codes::THROTTLED.because(&error.to_string()),
    }
}

/// The error for one item of a batch. The refusal number 0 means success.
pub(super) fn item_error(number: u32) -> Option<CmqError> {
    if number == 0 { None } else { Some(refusal_error(number)) }
}

fn refusal_error(number: u32) -> CmqError {
    let refusal = Refusal::ALL.iter().find(|known| u32::from(known.number()) == number);
    let Some(refusal) = refusal else { return codes::REQUEST.into() };

    match refusal {
        Refusal::CountOutOfRange => codes::BATCH_SIZE.about("batch"),
        Refusal::NameInvalid => codes::QUEUE_NAME.into(),
        Refusal::QueueMissing | Refusal::DeadLetterQueueMissing | Refusal::EndpointQueueMissing => {
            codes::QUEUE_MISSING.into()
        }
        Refusal::QueueMigrated | Refusal::QueueMigrating | Refusal::TokenFenced => {
            codes::THROTTLED.because(&refusal.to_string())
        }
        Refusal::QueueExists => codes::QUEUE_EXISTS.into(),
        Refusal::MaxMessagesOutOfRange => codes::OUT_OF_RANGE.about("maxMsgHeapNum"),
        Refusal::PollingWaitOutOfRange => codes::OUT_OF_RANGE.about("pollingWaitSeconds"),
        Refusal::VisibilityTimeoutOutOfRange | Refusal::LeaseOutOfRange => {
            codes::OUT_OF_RANGE.about("visibilityTimeout")
        }
        Refusal::MaxMessageBytesOutOfRange => codes::OUT_OF_RANGE.about("maxMsgSize"),
        Refusal::RetentionOutOfRange => codes::OUT_OF_RANGE.about("msgRetentionSeconds"),
        Refusal::RewindOutOfRange => codes::OUT_OF_RANGE.about("rewindSeconds"),
        Refusal::DeadLetterLimitOutOfRange => codes::OUT_OF_RANGE.about("maxReceiveCount"),
        Refusal::DeadLetterQueueIsItself => codes::OUT_OF_RANGE.about("deadLetterQueueName"),
        Refusal::TooManyQueues => codes::TOO_MANY_QUEUES.into(),
        Refusal::DelayOutOfRange | Refusal::DelayInTransaction => codes::DELAY.into(),
        Refusal::BodyEmpty => codes::BODY_EMPTY.into(),
        Refusal::BodyTooLarge => codes::MESSAGE_SIZE.into(),
        Refusal::SendTooLarge | Refusal::PublishTooLarge => codes::BATCH_BYTES.into(),
        Refusal::QueueFull | Refusal::NumbersExhausted => codes::QUEUE_FULL.into(),
        Refusal::TooManyLeased | Refusal::TooManyHalfMessages => codes::TOO_MANY_UNACKED.into(),
        Refusal::StaleReceipt => codes::STALE_HANDLE.into(),
        Refusal::TransactionOutOfRange => codes::OUT_OF_RANGE.about("firstQueryInterval"),
        Refusal::NotTransactional => codes::NOT_TRANSACTIONAL.into(),
        Refusal::DecisionUnknown => codes::UNKNOWN.because(&refusal.to_string()),
        Refusal::AlreadyRolledBack | Refusal::AlreadyCommitted => {
            codes::NOT_ALLOWED.because(&refusal.to_string())
        }
        Refusal::RewindOff => codes::NOT_REWINDABLE.into(),
        Refusal::TopicMissing => codes::TOPIC_MISSING.into(),
        Refusal::TopicExists => codes::TOPIC_EXISTS.into(),
        Refusal::TooManyTopics => codes::TOO_MANY_TOPICS.into(),
        Refusal::TopicHasSubscriptions => codes::HAS_SUBSCRIPTIONS.into(),
        Refusal::SubscriptionMissing => codes::REQUEST.because("subscription is not existed"),
        Refusal::SubscriptionExists => codes::SUBSCRIPTION_EXISTS.into(),
        Refusal::TooManySubscriptions => codes::TOO_MANY_SUBSCRIPTIONS.into(),
        Refusal::TagsOutOfRange => codes::MESSAGE_TAGS.into(),
        Refusal::BindingKeysOutOfRange => codes::BINDING_KEYS.into(),
        Refusal::RoutingKeyOutOfRange => codes::OUT_OF_RANGE.about("routingKey"),
        Refusal::EndpointInvalid => codes::ENDPOINT.into(),
        Refusal::NoSubscription => codes::NO_SUBSCRIPTION.into(),
        Refusal::NothingMatches => codes::NOTHING_MATCHES.into(),
        // CMQ has no specific error for the other refusals.
        _ => codes::REQUEST.into(),
    }
}

impl From<Throttled> for CmqError {
    fn from(throttled: Throttled) -> Self {
        match throttled {
            Throttled::Overloaded => codes::THROTTLED.because(OVERLOADED),
            Throttled::OverRateLimit(_) => codes::THROTTLED.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unknown_outcome_has_the_code_6000() {
        let moved = ServiceError::Migrated { shard: None };
        for (error, kind, expected) in [
            (Refusal::QueueFull.into(), NameKind::Queue, codes::QUEUE_FULL.into()),
            (ServiceRefusal::QueueNotFound.into(), NameKind::Queue, codes::QUEUE_MISSING.into()),
            (ServiceRefusal::QueueNotFound.into(), NameKind::Topic, codes::TOPIC_MISSING.into()),
            (ServiceRefusal::DirectoryFull.into(), NameKind::Topic, codes::TOO_MANY_TOPICS.into()),
            (moved.clone(), NameKind::Queue, codes::THROTTLED.because(&moved.to_string())),
            (ServiceError::not_applied("busy"), NameKind::Queue, codes::THROTTLED.because("busy")),
            (ServiceError::unknown("no answer"), NameKind::Queue, codes::UNKNOWN.into()),
        ] {
            assert_eq!(error_of(&error, kind), expected, "{error:?}");
        }
    }
}
