//! The outcome of a failed call, and its encoding in gRPC trailers. A call is *refused* if it was
//! rejected and a retry would not help, *not applied* if it changed nothing and can be retried, and
//! *unknown* if it may have been applied.
//!
//! ```text
//!  trailer                value
//!  tercet-outcome         refused | not-applied | unknown
//!  tercet-refusal         number of the refusal
//!  tercet-leader          host:port of the leader
//!  tercet-retry-after-ms  time to wait before the next try
//!  tercet-shard           the shard that stores the queue, if the request named the wrong shard
//! ```
//!
//! Callers need to know whether a failed call may have been applied. gRPC status codes cannot
//! express this, since proxies, timeouts and broken connections create codes of their own. A status
//! without `tercet-outcome` is therefore unknown, unless the method does not exist or no connection
//! was made.

use std::error::Error as _;
use std::str::FromStr;
use std::time::Duration;

use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::{Code, ConnectError, Status};

use crate::queue::v1::{Failure, FailureOutcome};

/// Trailer: `refused`, `not-applied` or `unknown`.
pub const OUTCOME: &str = "tercet-outcome";
/// Trailer: number of the refusal.
pub const REFUSAL: &str = "tercet-refusal";
/// Trailer: gRPC address of the leader.
pub const LEADER: &str = "tercet-leader";
/// Trailer: milliseconds to wait before the next try.
pub const RETRY_AFTER_MS: &str = "tercet-retry-after-ms";
/// Trailer: the shard that stores the queue.
pub const SHARD: &str = "tercet-shard";

/// Trailer of gRPC's own retry policy: the milliseconds to wait in place of its backoff, or -1 for
/// no retry. Source: gRFC A6.
const PUSHBACK_MS: &str = "grpc-retry-pushback-ms";
/// The first backoff of `service-config.json`. The policy has only five attempts, and shorter waits
/// would use them up at once.
const MIN_PUSHBACK: Duration = Duration::from_millis(500);
/// Header of a request, with any value: the client can reach each node, so a follower may name the
/// leader instead of forwarding a message call. The public address ignores it.
pub const FOLLOWS_REDIRECTS: &str = "tercet-follows-redirects";

/// The start of the error numbers that concern sessions. Lower numbers come from a state machine.
pub const SESSION_REFUSALS: u16 = 10_000;
/// The start of the error numbers of the API layer: limits, names and key pairs.
pub const API_REFUSALS: u16 = 20_000;
/// The call exceeds [`crate::limits::MAX_WIRE_BYTES`], or has too many fields. Clients
/// check the size before they send, because an oversized call would close the `Exchange` stream
/// that other calls share.
pub const CALL_TOO_LARGE: u16 = API_REFUSALS + 1;
/// No queue or topic has this name.
pub const NAME_UNKNOWN: u16 = API_REFUSALS + 2;
/// The request's session or sequence number is no longer known. This attempt was not applied; an
/// earlier one may have been.
pub const REQUEST_TOO_OLD: u16 = SESSION_REFUSALS + 1;
/// The queue has migrated to another shard. No attempt under this request id was applied.
pub const QUEUE_MIGRATED: u16 = 80;
/// Too many messages of the queue are leased. A receive can succeed again once some leases have
/// ended.
pub const TOO_MANY_LEASED: u16 = 23;
/// The queue is full.
pub const QUEUE_FULL: u16 = 21;
/// These messages would exceed a quota for stored bytes.
pub const STORAGE_QUOTA_EXCEEDED: u16 = API_REFUSALS + 38;
/// The queue was deleted while the call was in progress.
pub const QUEUE_MISSING: u16 = 3;
/// The message is no longer in its queue.
pub const MESSAGE_MISSING: u16 = 45;
/// The dead-letter queue named in the request does not exist.
pub const DEAD_LETTER_QUEUE_MISSING: u16 = 13;
/// The call has no key pair, and the address demands one.
pub const KEY_NEEDED: u16 = API_REFUSALS + 25;
/// The key pair is not known or has expired, or its secret is wrong.
pub const KEY_WRONG: u16 = API_REFUSALS + 27;
/// The key pair lacks the permission for this call.
pub const PERMISSION_DENIED: u16 = API_REFUSALS + 31;
/// The caller has too many sessions.
pub const TOO_MANY_SESSIONS: u16 = SESSION_REFUSALS + 2;
/// The request id was used for another request. This one was not applied.
pub const REQUEST_ID_REUSED: u16 = SESSION_REFUSALS + 3;

/// Whether a failed call may have been applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Permanently rejected. Nothing changed.
    Refused {
        /// The refusal's number.
        number: u16,
    },
    /// Not applied.
    NotApplied(Hint),
    /// Possibly applied.
    Unknown(Hint),
}

impl Outcome {
    /// Its name in trailers, JSON and logs.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Refused { .. } => "refused",
            Self::NotApplied(_) => "not-applied",
            Self::Unknown(_) => "unknown",
        }
    }
}

/// Where and when to try again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hint {
    /// gRPC address (host:port) of the leader, if another node leads.
    pub leader: Option<String>,
    /// Time to wait before the next try.
    pub retry_after: Option<Duration>,
    /// The shard that stores the queue, if the request named the wrong shard.
    pub shard: Option<u32>,
}

/// The status of a refused call. `number` is the error number, and `code` the closest gRPC code.
#[must_use]
pub fn refused(code: Code, number: u16, text: &str) -> Status {
    with_outcome(code, text, &Outcome::Refused { number })
}

/// The status of a call that was not applied.
#[must_use]
pub fn not_applied(text: &str, hint: Hint) -> Status {
    with_outcome(Code::Unavailable, text, &Outcome::NotApplied(hint))
}

/// The status of a call that may have been applied.
#[must_use]
pub fn unknown(text: &str, hint: Hint) -> Status {
    with_outcome(Code::Unavailable, text, &Outcome::Unknown(hint))
}

/// A status with `outcome` in its trailers.
#[must_use]
pub fn with_outcome(code: Code, text: &str, outcome: &Outcome) -> Status {
    let mut trailers = MetadataMap::new();
    trailers.insert(OUTCOME, MetadataValue::from_static(outcome.name()));
    match outcome {
        Outcome::Refused { number } => {
            trailers.insert(REFUSAL, MetadataValue::from(*number));
        }
        Outcome::NotApplied(hint) | Outcome::Unknown(hint) => hint.write(&mut trailers),
    }

    if let Some(pushback) = pushback(code, outcome) {
        trailers.insert(PUSHBACK_MS, pushback);
    }
    Status::with_metadata(code, text, trailers)
}

/// The value for [`PUSHBACK_MS`], if any. A full queue and a rate limit have the same gRPC code,
/// and only the pushback tells a client that retrying the first is useless.
fn pushback(code: Code, outcome: &Outcome) -> Option<MetadataValue<Ascii>> {
    let is_limit = code == Code::ResourceExhausted;
    match outcome {
        Outcome::Refused { .. } if is_limit => Some(MetadataValue::from_static("-1")),
        Outcome::NotApplied(Hint { retry_after: Some(wait), .. })
            if is_limit || *wait > MIN_PUSHBACK =>
        {
            Some(millis(MIN_PUSHBACK.max(*wait)).into())
        }
        _ => None,
    }
}

impl Hint {
    fn write(&self, trailers: &mut MetadataMap) {
        // Non-ASCII addresses cannot be used and are omitted.
        if let Some(leader) = &self.leader
            && let Ok(leader) = MetadataValue::try_from(leader.as_str())
        {
            trailers.insert(LEADER, leader);
        }
        if let Some(retry_after) = self.retry_after {
            trailers.insert(RETRY_AFTER_MS, MetadataValue::from(millis(retry_after)));
        }
        if let Some(shard) = self.shard {
            trailers.insert(SHARD, MetadataValue::from(shard));
        }
    }

    fn read(trailers: &MetadataMap) -> Self {
        Self {
            leader: trailer_text(trailers, LEADER).map(str::to_owned),
            retry_after: trailer_number(trailers, RETRY_AFTER_MS).map(Duration::from_millis),
            shard: trailer_number(trailers, SHARD),
        }
    }
}

/// The outcome of a status. See the module's documentation for statuses without trailers.
#[must_use]
pub fn outcome_of(status: &Status) -> Outcome {
    let trailers = status.metadata();
    match (trailer_text(trailers, OUTCOME), trailer_number(trailers, REFUSAL)) {
        (Some("refused"), Some(number)) => Outcome::Refused { number },
        (Some("not-applied"), _) => Outcome::NotApplied(Hint::read(trailers)),
        (None, _) if status.code() == Code::Unimplemented || is_unsent(status) => {
            Outcome::NotApplied(Hint::default())
        }
        _ => Outcome::Unknown(Hint::read(trailers)),
    }
}

/// Whether the call was never sent because no connection was made.
fn is_unsent(status: &Status) -> bool {
    let mut cause = status.source();
    while let Some(error) = cause {
        if error.is::<ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

/// Converts a status to a `Failure`, the form that an error has on an `Exchange` stream.
#[must_use]
pub fn failure_of(status: &Status) -> Failure {
    let (outcome, refusal, hint) = match outcome_of(status) {
        Outcome::Refused { number } => (FailureOutcome::Refused, number, Hint::default()),
        Outcome::NotApplied(hint) => (FailureOutcome::NotApplied, 0, hint),
        Outcome::Unknown(hint) => (FailureOutcome::Unknown, 0, hint),
    };

    Failure {
        code: u32::from(code_number(status.code())),
        text: status.message().to_owned(),
        outcome: outcome.into(),
        refusal: u32::from(refusal),
        leader: hint.leader.unwrap_or_default(),
        retry_after_ms: hint.retry_after.map_or(0, millis),
        shard: hint.shard,
    }
}

/// Converts a `Failure` from an `Exchange` stream back to a status with trailers.
#[must_use]
pub fn status_of(failure: &Failure) -> Status {
    let hint = Hint {
        leader: if failure.leader.is_empty() { None } else { Some(failure.leader.clone()) },
        retry_after: match failure.retry_after_ms {
            0 => None,
            ms => Some(Duration::from_millis(ms)),
        },
        shard: failure.shard,
    };

    let outcome = match (failure.outcome(), u16::try_from(failure.refusal)) {
        (FailureOutcome::Refused, Ok(number)) => Outcome::Refused { number },
        (FailureOutcome::NotApplied, _) => Outcome::NotApplied(hint),
        _ => Outcome::Unknown(hint),
    };

    let code = i32::try_from(failure.code).map_or(Code::Unknown, Code::from_i32);
    with_outcome(code, &failure.text, &outcome)
}

fn trailer_text<'a>(trailers: &'a MetadataMap, name: &str) -> Option<&'a str> {
    trailers.get(name).and_then(|value: &MetadataValue<Ascii>| value.to_str().ok())
}

fn trailer_number<N: FromStr>(trailers: &MetadataMap, name: &str) -> Option<N> {
    trailer_text(trailers, name).and_then(|digits| digits.parse().ok())
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// gRPC codes range from 0 to 16.
fn code_number(code: Code) -> u8 {
    u8::try_from(code as i32).unwrap_or(Code::Unknown as u8)
}

#[cfg(test)]
mod tests;
