//! Why a call to the service failed. Each protocol maps these errors to its own.
//!
//! Invariant: a call that may have been applied, fully or in part, fails with
//! [`ServiceError::Unknown`]. The exception is a call whose steps build on each other, such as a
//! long rewind. If a later step is refused, the call may return that refusal, and the earlier steps
//! remain.

use std::time::Duration;

use tercet_machine::{SessionRefusal, StoreFailure};
use tercet_proto::outcome::{
    self, API_REFUSALS, DEAD_LETTER_QUEUE_MISSING, Hint, MESSAGE_MISSING, NAME_UNKNOWN, Outcome,
    PERMISSION_DENIED, QUEUE_FULL, QUEUE_MIGRATED, QUEUE_MISSING, REQUEST_ID_REUSED,
    REQUEST_TOO_OLD, STORAGE_QUOTA_EXCEEDED, TOO_MANY_LEASED, TOO_MANY_SESSIONS,
};
use tercet_queue_core::{Refusal, Reply};
use tercet_queue_directory::limits::MAX_QUOTAS;
use tercet_queue_directory::{DirectoryRefusal, KeyRefusal};
use tercet_replica::{Leader, ProposeError, ReadError};
use tonic::{Code, Status};

use crate::service::convert::InvalidControl;

/// A new leader is usually elected within tens of milliseconds.
const RETRY_AFTER: Duration = Duration::from_millis(10);

pub(crate) type ServiceResult<T> = Result<T, ServiceError>;

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ServiceError {
    /// Refused permanently: nothing was changed. A `number` below 10,000 is a [`Refusal`] of the
    /// state machine. Refusals of sessions start at 10,000, and [`ServiceRefusal`]s at 20,000.
    #[error("{text}")]
    Refused { number: u16, text: String },
    /// Not applied: the call reached a node that does not lead the shard of the queue.
    #[error("{}", match leader {
        Some(_) => "another node leads the shard",
        None => "the shard has no leader, perhaps because a majority of its nodes is down",
    })]
    NotLeader { leader: Option<String> },
    /// Not applied: the queue is in another shard now, or is being migrated.
    #[error("the queue is being migrated to another shard; retry")]
    Migrated { shard: Option<u32> },
    /// Not applied: the key pair has exceeded its rate limit, or a quota its sends per second.
    #[error("{text}")]
    RateLimited { text: String, retry_after: Duration },
    /// Not applied, for another reason.
    #[error("{text}")]
    NotApplied { text: String, hint: Hint },
    /// The call may have been applied, or may be yet.
    #[error("{text}")]
    Unknown { text: String, hint: Hint },
}

/// Refusals that the service makes itself, outside the queue's state machine. Numbers are never
/// reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[repr(u16)]
pub(crate) enum ServiceRefusal {
    /// Detected before this attempt was proposed. An earlier attempt may still have been applied.
    #[error("{}", Refusal::QueueMissing)]
    QueueNotFound = 2,
    #[error("a call waits at most 30 s")]
    WaitTooLong = 3,
    #[error("a required field is missing or has an unknown value")]
    ValueMissing = 4,
    #[error("the page size is too large or the cursor is invalid")]
    BadPage = 5,
    #[error("there is no such shard of queues")]
    ShardNotFound = 8,
    #[error("the cluster has too many queues and topics; delete unused ones")]
    DirectoryFull = 9,
    #[error("a stream may have at most 10000 unused credits")]
    TooManyCredits = 10,
    #[error("{}", KeyRefusal::KeyInvalid)]
    KeyInvalid = 20,
    #[error("{}", KeyRefusal::KeyExists)]
    KeyExists = 21,
    #[error("{}", KeyRefusal::KeyMissing)]
    KeyMissing = 22,
    #[error("{}", KeyRefusal::TooManyKeys)]
    TooManyKeys = 23,
    #[error(
        "this address accepts only calls with a key pair, in the header authorization: Basic BASE64(ID:SECRET)"
    )]
    KeyNeeded = 25,
    #[error("invalid authorization header; expected Basic BASE64(ID:SECRET)")]
    CredentialsMalformed = 26,
    #[error("the key pair is not known, or its secret is wrong")]
    KeyWrong = 27,
    #[error("the key pair lacks a permission that the call needs")]
    PermissionDenied = 31,
    /// The change would leave too few replicas, or the node id is in use.
    #[error("the membership change was refused")]
    MembershipChangeRefused = 32,
    #[error("several names differ from this one only in the case of letters: use the exact name")]
    NameAmbiguous = 36,
    #[error("a quota allows no further queue")]
    QueueQuotaExceeded = 37,
    #[error("a quota allows no further stored bytes")]
    StorageQuotaExceeded = 38,
    #[error(
        "a quota is for a name, or a prefix followed by *, and a cluster has at most {MAX_QUOTAS}"
    )]
    QuotaInvalid = 39,
    #[error("no quota has this pattern; see: tercet quota list")]
    QuotaMissing = 40,
    #[error("a field of the request would have no effect")]
    FieldUnusable = 42,
    #[error("the link is invalid, or its subscription no longer exists")]
    LinkInvalid = 44,
    #[error("an attribute whose name begins with \"tercet.\" is invalid")]
    ControlInvalid = 45,
    #[error("the cron expression or the time zone is invalid")]
    ScheduleInvalid = 47,
    #[error("a node lacks the cluster key under which the data keys would be wrapped")]
    ClusterKeyMissing = 48,
    #[error("a cluster has at most 1,000 data keys")]
    TooManyDataKeys = 49,
    #[error("{}", KeyRefusal::RoleInvalid)]
    RoleInvalid = 50,
    #[error("no such subscription, dead-letter policy or redrive leads into this queue")]
    InflowMissing = 51,
    #[error("{}", KeyRefusal::TooManySecrets)]
    TooManySecrets = 52,
    #[error("the receipt is invalid, or belongs to another queue")]
    ReceiptInvalid = 53,
    #[error(
        "the key pair or role has made flows to a URL or to another team; choose to keep or to pause them"
    )]
    FlowsUndecided = 54,
    #[error(
        "no subscription, dead-letter policy or running redrive has this name; see: tercet flow list"
    )]
    FlowMissing = 55,
}

// Clients take these numbers from the `proto` crate, so both definitions must agree.
const _: () = assert!(Refusal::QueueFull.number() == QUEUE_FULL);
const _: () = assert!(ServiceRefusal::StorageQuotaExceeded.number() == STORAGE_QUOTA_EXCEEDED);
const _: () = assert!(Refusal::QueueMigrated.number() == QUEUE_MIGRATED);
const _: () = assert!(Refusal::TooManyLeased.number() == TOO_MANY_LEASED);
const _: () = assert!(Refusal::MessageMissing.number() == MESSAGE_MISSING);
const _: () = assert!(Refusal::QueueMissing.number() == QUEUE_MISSING);
const _: () = assert!(Refusal::DeadLetterQueueMissing.number() == DEAD_LETTER_QUEUE_MISSING);
const _: () = assert!(ServiceRefusal::PermissionDenied.number() == PERMISSION_DENIED);
const _: () = assert!(ServiceRefusal::KeyNeeded.number() == tercet_proto::outcome::KEY_NEEDED);
const _: () = assert!(ServiceRefusal::KeyWrong.number() == tercet_proto::outcome::KEY_WRONG);
const _: () = assert!(ServiceRefusal::QueueNotFound.number() == NAME_UNKNOWN);

impl ServiceRefusal {
    pub(crate) const fn number(self) -> u16 {
        API_REFUSALS + self as u16
    }

    /// The refusal, with a more specific text.
    #[expect(clippy::needless_pass_by_value, reason = "it fits into map_err")]
    pub(crate) fn because(self, text: impl ToString) -> ServiceError {
        ServiceError::Refused { number: self.number(), text: text.to_string() }
    }
}

/// Refuses a request with the text `reason`, unless all its fields would have an effect.
pub(crate) fn ensure_honoured(is_honoured: bool, reason: &str) -> ServiceResult<()> {
    if is_honoured { Ok(()) } else { Err(ServiceRefusal::FieldUnusable.because(reason)) }
}

/// Fails a batch in which every entry was refused, because a program that sends a single entry
/// seldom checks its result. Each result is a refusal's number, or 0 for a success, and its text.
pub(crate) fn ensure_any_success<'a>(
    results: impl Iterator<Item = (u32, &'a String)> + Clone,
) -> ServiceResult<()> {
    if results.clone().any(|(refusal, _)| refusal == 0) {
        return Ok(());
    }

    // The refusal with the highest number is returned. So "the decision is unknown" cannot hide "it
    // conflicts with another".
    let Some((refusal, text)) = results.max() else { return Ok(()) };
    let number = u16::try_from(refusal).map_err(ServiceError::unknown)?;
    Err(ServiceError::Refused { number, text: text.clone() })
}

/// Refuses a call that uses a feature which some node lacks. This is a refusal and not a retryable
/// error, so the other calls of its batch are retried unbatched.
pub(crate) fn ensure_upgraded(is_supported: bool) -> ServiceResult<()> {
    let reason = "this needs a higher feature level, which the cluster gets when every node runs the newer release";
    ensure_honoured(is_supported, reason)
}

impl ServiceError {
    /// Not applied; the caller may repeat the call at once.
    #[expect(clippy::needless_pass_by_value, reason = "it fits into map_err")]
    pub(crate) fn not_applied(text: impl ToString) -> Self {
        Self::NotApplied { text: text.to_string(), hint: retry_hint(RETRY_AFTER) }
    }

    #[expect(clippy::needless_pass_by_value, reason = "it fits into map_err")]
    pub(crate) fn unknown(text: impl ToString) -> Self {
        Self::Unknown { text: text.to_string(), hint: Hint::default() }
    }

    /// The text for the log. It ends at the first quotation, which may be a receipt or a part of a
    /// message.
    pub(in crate::service) fn for_log(&self) -> String {
        let text = self.to_string();
        match text.split_once('"') {
            Some((start, _)) => format!("{start}…"),
            None => text,
        }
    }

    pub(crate) fn topic_not_found() -> Self {
        ServiceRefusal::QueueNotFound.because(Refusal::TopicMissing)
    }

    /// The queue is in `shard`, but the call's request id belongs to a different shard.
    pub(crate) fn other_shard(shard: u32) -> Self {
        let hint = Hint { shard: Some(shard), ..Hint::default() };
        Self::NotApplied { text: "the request id belongs to another shard".to_owned(), hint }
    }

    /// Whether this error is the given refusal.
    pub(crate) fn is(&self, refusal: ServiceRefusal) -> bool {
        matches!(self, Self::Refused { number, .. } if *number == refusal.number())
    }

    /// Whether this is a refusal of the state machine, whatever its text.
    pub(crate) fn is_refusal(&self, refusal: Refusal) -> bool {
        matches!(self, Self::Refused { number, .. } if *number == refusal.number())
    }

    /// Whether the directory or a state machine has reported a missing queue or topic.
    pub(crate) fn is_missing(&self) -> bool {
        let missing = [Refusal::QueueMissing, Refusal::TopicMissing].map(Refusal::number);
        self.is(ServiceRefusal::QueueNotFound)
            || matches!(self, Self::Refused { number, .. } if missing.contains(number))
    }

    /// Converts the error of a call that was already partly applied: "not applied" is no longer
    /// true, so it becomes "unknown". A refusal is kept, because a retry would be refused too.
    pub(crate) fn after_change(self) -> Self {
        match self.outcome() {
            Outcome::NotApplied(hint) => Self::Unknown { text: self.to_string(), hint },
            Outcome::Refused { .. } | Outcome::Unknown(_) => self,
        }
    }

    /// As [`Self::after_change`], but a refusal becomes "unknown" too. It is for calls that make
    /// several independent changes, of which some are done.
    pub(in crate::service) fn after_partial_change(self) -> Self {
        match self {
            Self::Refused { text, .. } => {
                Self::unknown(format!("a part of the change may have been made, and then: {text}"))
            }
            error => error.after_change(),
        }
    }

    /// Adds to a refusal which of the `count` messages of a call has caused it. `index` counts
    /// from 0, and the text from 1.
    pub(in crate::service) fn for_message(self, index: usize, count: usize) -> Self {
        match self {
            Self::Refused { number, text } if count > 1 => {
                Self::Refused { number, text: format!("message {} of {count}: {text}", index + 1) }
            }
            error => error,
        }
    }

    /// Removes the leader's address from the error, for a client that cannot connect to the leader
    /// itself.
    pub(crate) fn without_leader(mut self) -> Self {
        match &mut self {
            Self::NotLeader { leader } => *leader = None,
            Self::NotApplied { hint, .. } | Self::Unknown { hint, .. } => hint.leader = None,
            Self::Refused { .. } | Self::Migrated { .. } | Self::RateLimited { .. } => {}
        }
        self
    }

    /// Whether the call was refused, was not applied, or may have been applied. The outcome is
    /// written to the gRPC trailers and to the audit log.
    pub(crate) fn outcome(&self) -> Outcome {
        match self {
            Self::Refused { number, .. } => Outcome::Refused { number: *number },
            Self::NotLeader { leader: Some(leader) } => {
                Outcome::NotApplied(Hint { leader: Some(leader.clone()), ..Hint::default() })
            }
            Self::NotLeader { leader: None } | Self::Migrated { .. } => {
                Outcome::NotApplied(retry_hint(RETRY_AFTER))
            }
            Self::RateLimited { retry_after, .. } => {
                Outcome::NotApplied(retry_hint((*retry_after).max(RETRY_AFTER)))
            }
            Self::NotApplied { hint, .. } => Outcome::NotApplied(hint.clone()),
            Self::Unknown { hint, .. } => Outcome::Unknown(hint.clone()),
        }
    }
}

fn retry_hint(retry_after: Duration) -> Hint {
    Hint { retry_after: Some(retry_after), ..Hint::default() }
}

impl From<ServiceRefusal> for ServiceError {
    fn from(refusal: ServiceRefusal) -> Self {
        refusal.because(refusal)
    }
}

impl From<Refusal> for ServiceError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused { number: refusal.number(), text: refusal.to_string() }
    }
}

impl From<InvalidControl> for ServiceError {
    fn from(error: InvalidControl) -> Self {
        ServiceRefusal::ControlInvalid.because(error)
    }
}

impl From<KeyRefusal> for ServiceError {
    fn from(refusal: KeyRefusal) -> Self {
        match refusal {
            KeyRefusal::KeyInvalid => ServiceRefusal::KeyInvalid,
            KeyRefusal::KeyExists => ServiceRefusal::KeyExists,
            KeyRefusal::KeyMissing => ServiceRefusal::KeyMissing,
            KeyRefusal::TooManyKeys => ServiceRefusal::TooManyKeys,
            KeyRefusal::RoleInvalid => ServiceRefusal::RoleInvalid,
            KeyRefusal::TooManySecrets => ServiceRefusal::TooManySecrets,
        }
        .into()
    }
}

impl From<DirectoryRefusal> for ServiceError {
    fn from(refusal: DirectoryRefusal) -> Self {
        match refusal {
            DirectoryRefusal::NameInvalid => Refusal::NameInvalid.into(),
            DirectoryRefusal::QuotaExceeded => ServiceRefusal::QueueQuotaExceeded.into(),
            DirectoryRefusal::QuotaInvalid => ServiceRefusal::QuotaInvalid.into(),
            DirectoryRefusal::QuotaMissing => ServiceRefusal::QuotaMissing.into(),
            DirectoryRefusal::DataKeysChanged => {
                Self::not_applied("the data keys have just changed; retry")
            }
            DirectoryRefusal::TooManyDataKeys => ServiceRefusal::TooManyDataKeys.into(),
            DirectoryRefusal::CommandTooLarge => Refusal::CommandTooLarge.into(),
            DirectoryRefusal::ShareExceeded => ServiceRefusal::DirectoryFull.because(
                "the team of this name has its share of the cluster's names; delete unused queues",
            ),
            DirectoryRefusal::NoShard | DirectoryRefusal::DirectoryFull => {
                ServiceRefusal::DirectoryFull.into()
            }
        }
    }
}

/// Converts a reply that is not the command's success reply. Anything but a refusal is a bug.
impl From<Reply> for ServiceError {
    fn from(reply: Reply) -> Self {
        if let Reply::Refused(refusal) = reply {
            return refusal.into();
        }

        tracing::error!(?reply, "the state machine returned an unexpected reply");
        Self::unknown("the state machine returned an unexpected reply")
    }
}

impl From<Option<Leader>> for ServiceError {
    fn from(leader: Option<Leader>) -> Self {
        Self::NotLeader { leader: leader.map(|leader| leader.address) }
    }
}

impl From<SessionRefusal> for ServiceError {
    fn from(refusal: SessionRefusal) -> Self {
        let number = match refusal {
            SessionRefusal::RequestTooOld => REQUEST_TOO_OLD,
            SessionRefusal::TooManySessions => TOO_MANY_SESSIONS,
            SessionRefusal::RequestIdReused => REQUEST_ID_REUSED,
        };
        Self::Refused { number, text: refusal.to_string() }
    }
}

impl From<ProposeError> for ServiceError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Refused(refusal) => refusal.into(),
            ProposeError::NotLeader { leader } => leader.into(),
            ProposeError::NotApplied(reason) => Self::not_applied(reason),
            ProposeError::Unknown(text) => Self::Unknown { text, hint: retry_hint(RETRY_AFTER) },
        }
    }
}

impl From<ReadError> for ServiceError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NotLeader { leader } => leader.into(),
            ReadError::Stopped(reason) => Self::not_applied(reason),
        }
    }
}

/// Combines the two errors of a read: the replica may be unable to serve it, or the rows may be
/// unreadable.
pub(super) fn flatten<T, E: Into<ServiceError>>(
    read: Result<Result<T, E>, ReadError>,
) -> ServiceResult<T> {
    read?.map_err(Into::into)
}

impl From<StoreFailure> for ServiceError {
    fn from(failure: StoreFailure) -> Self {
        Self::not_applied(failure)
    }
}

impl From<ServiceError> for Status {
    fn from(error: ServiceError) -> Self {
        let code = match &error {
            ServiceError::Refused { number, .. } => grpc_code(*number),
            ServiceError::RateLimited { .. } => Code::ResourceExhausted,
            _ => Code::Unavailable,
        };
        outcome::with_outcome(code, &error.to_string(), &error.outcome())
    }
}

/// The gRPC codes of the service's own refusals. All others are `InvalidArgument`.
const GRPC_CODES: [(ServiceRefusal, Code); 12] = [
    (ServiceRefusal::ClusterKeyMissing, Code::FailedPrecondition),
    (ServiceRefusal::TooManyKeys, Code::ResourceExhausted),
    (ServiceRefusal::QueueQuotaExceeded, Code::ResourceExhausted),
    (ServiceRefusal::StorageQuotaExceeded, Code::ResourceExhausted),
    (ServiceRefusal::QueueNotFound, Code::NotFound),
    (ServiceRefusal::KeyMissing, Code::NotFound),
    (ServiceRefusal::QuotaMissing, Code::NotFound),
    (ServiceRefusal::KeyExists, Code::AlreadyExists),
    (ServiceRefusal::KeyNeeded, Code::Unauthenticated),
    (ServiceRefusal::CredentialsMalformed, Code::Unauthenticated),
    (ServiceRefusal::KeyWrong, Code::Unauthenticated),
    (ServiceRefusal::PermissionDenied, Code::PermissionDenied),
];

/// The gRPC code of a refusal.
fn grpc_code(number: u16) -> Code {
    if let Some(refusal) = Refusal::ALL.iter().find(|known| known.number() == number) {
        return grpc_code_of_machine_refusal(*refusal);
    }
    if let Some((_, code)) = GRPC_CODES.iter().find(|(known, _)| known.number() == number) {
        return *code;
    }

    match number {
        REQUEST_TOO_OLD => Code::FailedPrecondition,
        TOO_MANY_SESSIONS => Code::ResourceExhausted,
        _ => Code::InvalidArgument,
    }
}

const fn grpc_code_of_machine_refusal(refusal: Refusal) -> Code {
    match refusal {
        Refusal::QueueMissing
        | Refusal::DeadLetterQueueMissing
        | Refusal::TopicMissing
        | Refusal::SubscriptionMissing
        | Refusal::EndpointQueueMissing
        | Refusal::RedriveTargetMissing
        | Refusal::ScheduleMissing
        | Refusal::MessageMissing => Code::NotFound,
        Refusal::DecisionUnknown => Code::Unknown,
        Refusal::QueueExists | Refusal::TopicExists | Refusal::SubscriptionExists => {
            Code::AlreadyExists
        }
        Refusal::TooManyQueues
        | Refusal::QueueFull
        | Refusal::TargetFull
        | Refusal::TooManyLeased
        | Refusal::NumbersExhausted
        | Refusal::TooManyLanes
        | Refusal::TooManyHalfMessages
        | Refusal::TooMuchMetadata
        | Refusal::TooManyTopics
        | Refusal::TooManyFilterPolicies
        | Refusal::TooManySubscriptions => Code::ResourceExhausted,
        Refusal::StaleReceipt
        | Refusal::LeaseExpired
        | Refusal::ReceivedAgain
        | Refusal::MessageInTransit
        | Refusal::MessageUncommitted
        | Refusal::TopicChanged
        | Refusal::MetadataChanged
        | Refusal::AlreadyRolledBack
        | Refusal::AlreadyCommitted
        | Refusal::TransactionsUndecided
        | Refusal::RewindOff
        | Refusal::RewindPositionChanged
        | Refusal::NotTransactional
        | Refusal::TopicHasSubscriptions
        | Refusal::NoSubscription
        | Refusal::NotConfirmable
        | Refusal::NothingMatches
        | Refusal::RedriveRunning
        | Refusal::RedriveMissing
        | Refusal::QueueMigrated
        | Refusal::QueueMigrating
        | Refusal::MigrationToSameShard
        | Refusal::MigrationMissing
        | Refusal::TokenFenced
        | Refusal::ShardTimesDiffer
        | Refusal::MigrationCutOver => Code::FailedPrecondition,
        _ => Code::InvalidArgument,
    }
}

#[cfg(test)]
mod tests {
    use tercet_proto::outcome::outcome_of;

    use super::*;

    #[test]
    fn a_status_has_the_code_and_the_outcome_of_its_error() {
        let leader = Some("b:1".to_owned());
        let table = [
            (Refusal::QueueExists.into(), Code::AlreadyExists),
            (ServiceRefusal::QueueNotFound.into(), Code::NotFound),
            (ServiceRefusal::KeyWrong.into(), Code::Unauthenticated),
            (ServiceError::from(SessionRefusal::TooManySessions), Code::ResourceExhausted),
            (ServiceError::NotLeader { leader }, Code::Unavailable),
            (
                ServiceError::RateLimited { text: String::new(), retry_after: RETRY_AFTER },
                Code::ResourceExhausted,
            ),
            (ServiceError::unknown("no answer"), Code::Unavailable),
            (Refusal::ScheduleMissing.into(), Code::NotFound),
            (Refusal::MessageMissing.into(), Code::NotFound),
            (Refusal::MessageInTransit.into(), Code::FailedPrecondition),
            (Refusal::TargetFull.into(), Code::ResourceExhausted),
        ];
        for (error, code) in table {
            let status = Status::from(error.clone());
            assert_eq!((status.code(), outcome_of(&status)), (code, error.outcome()), "{error}");
        }
    }

    #[test]
    fn an_error_after_a_change_does_not_claim_that_nothing_was_applied() {
        for error in [
            ServiceError::NotLeader { leader: None },
            ServiceError::Migrated { shard: None },
            ServiceError::not_applied("overloaded"),
        ] {
            let after = error.clone().after_change();
            assert!(matches!(after.outcome(), Outcome::Unknown(_)), "{error}");
            assert_eq!(after.to_string(), error.to_string());
        }
    }

    #[test]
    fn only_a_proposal_that_may_have_been_applied_is_unknown() {
        for (error, is_unknown) in [
            (ProposeError::Refused(SessionRefusal::TooManySessions), false),
            (ProposeError::NotLeader { leader: None }, false),
            (ProposeError::NotApplied("stopping".to_owned()), false),
            (ProposeError::Unknown("no reply".to_owned()), true),
        ] {
            let outcome = ServiceError::from(error.clone()).outcome();
            assert_eq!(matches!(outcome, Outcome::Unknown(_)), is_unknown, "{error}");
        }
    }
}
