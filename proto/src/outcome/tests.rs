//! The outcome of a failed call is the same in trailers and on a stream. A status that carries no
//! outcome counts as unknown.
//!
//! The pinned trailers must not change, because clients of earlier releases read them.

use std::time::Duration;

use crate::outcome::{self, Hint, Outcome};
use crate::queue::v1::{Failure, FailureOutcome};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, ConnectError, Status};

fn full_hint() -> Hint {
    Hint {
        leader: Some("10.0.0.2:7100".to_owned()),
        retry_after: Some(Duration::from_millis(250)),
        shard: Some(3),
    }
}

fn outcomes() -> Vec<Outcome> {
    vec![
        Outcome::Refused { number: 7 },
        Outcome::Refused { number: outcome::REQUEST_TOO_OLD },
        Outcome::NotApplied(Hint::default()),
        Outcome::NotApplied(full_hint()),
        Outcome::NotApplied(Hint { shard: Some(0), ..Hint::default() }),
        Outcome::Unknown(Hint::default()),
        Outcome::Unknown(full_hint()),
    ]
}

#[test]
fn trailers_round_trip() {
    for expected in outcomes() {
        let status = outcome::with_outcome(Code::FailedPrecondition, "no", &expected);
        assert_eq!(outcome::outcome_of(&status), expected);
    }
}

#[test]
fn stream_failures_round_trip() {
    for expected in outcomes() {
        let status = outcome::with_outcome(Code::NotFound, "no such queue", &expected);
        let decoded = outcome::status_of(&outcome::failure_of(&status));
        assert_eq!(outcome::outcome_of(&decoded), expected);
        assert_eq!((decoded.code(), decoded.message()), (Code::NotFound, "no such queue"));
    }
}

#[test]
fn trailers_are_pinned() {
    let cases = [
        (
            outcome::refused(Code::NotFound, 12, "no"),
            Code::NotFound,
            vec![("tercet-outcome", "refused"), ("tercet-refusal", "12")],
        ),
        (
            outcome::not_applied("no", full_hint()),
            Code::Unavailable,
            vec![
                ("tercet-outcome", "not-applied"),
                ("tercet-leader", "10.0.0.2:7100"),
                ("tercet-retry-after-ms", "250"),
                ("tercet-shard", "3"),
            ],
        ),
        (
            outcome::unknown("no", Hint::default()),
            Code::Unavailable,
            vec![("tercet-outcome", "unknown")],
        ),
        (
            outcome::refused(Code::ResourceExhausted, 22, "full"),
            Code::ResourceExhausted,
            vec![
                ("tercet-outcome", "refused"),
                ("tercet-refusal", "22"),
                ("grpc-retry-pushback-ms", "-1"),
            ],
        ),
    ];
    for (status, code, trailers) in cases {
        assert_eq!(status.code(), code);
        assert_eq!(status.metadata().len(), trailers.len(), "{status:?}");
        for (name, value) in trailers {
            assert_eq!(
                status.metadata().get(name).and_then(|value| value.to_str().ok()),
                Some(value),
                "{name}"
            );
        }
    }
}

#[test]
fn status_without_a_valid_outcome_is_unknown_unless_the_call_cannot_have_run() {
    let mut refusal_without_number = MetadataMap::new();
    refusal_without_number.insert(outcome::OUTCOME, MetadataValue::from_static("refused"));
    let mut outcome_of_a_later_release = MetadataMap::new();
    outcome_of_a_later_release.insert(outcome::OUTCOME, MetadataValue::from_static("postponed"));
    let cases = [
        (Status::unavailable("connection reset"), Outcome::Unknown(Hint::default())),
        (Status::deadline_exceeded("too late"), Outcome::Unknown(Hint::default())),
        (Status::cancelled("stream closed"), Outcome::Unknown(Hint::default())),
        (
            Status::with_metadata(Code::NotFound, "", refusal_without_number),
            Outcome::Unknown(Hint::default()),
        ),
        (
            Status::with_metadata(Code::Unimplemented, "", outcome_of_a_later_release),
            Outcome::Unknown(Hint::default()),
        ),
        (Status::unimplemented("no such call"), Outcome::NotApplied(Hint::default())),
        (
            Status::from_error(Box::new(ConnectError("refused".into()))),
            Outcome::NotApplied(Hint::default()),
        ),
    ];
    for (status, expected) in cases {
        assert_eq!(outcome::outcome_of(&status), expected, "{status:?}");
    }
}

#[test]
fn failure_without_outcome_is_unknown() {
    let cases = [
        (Failure::default(), Outcome::Unknown(Hint::default())),
        (Failure { outcome: 99, ..Failure::default() }, Outcome::Unknown(Hint::default())),
        (
            Failure {
                outcome: FailureOutcome::Refused.into(),
                refusal: 70_000,
                ..Failure::default()
            },
            Outcome::Unknown(Hint::default()),
        ),
    ];
    for (failure, expected) in cases {
        assert_eq!(outcome::outcome_of(&outcome::status_of(&failure)), expected, "{failure:?}");
    }
}

#[test]
fn a_leader_address_that_is_invalid_in_a_trailer_is_left_out() {
    let status =
        outcome::not_applied("no", Hint { leader: Some("\n".to_owned()), ..Hint::default() });
    assert_eq!(outcome::outcome_of(&status), Outcome::NotApplied(Hint::default()));
}
