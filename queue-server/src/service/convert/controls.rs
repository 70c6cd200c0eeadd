//! Converts what controls delivery: the limits of queues, the attributes `tercet.*` of messages,
//! and the reasons why messages wait.

use jiff::Timestamp;
use tercet_machine::TimestampMs;
use tercet_proto::controls::{DELIVER_AT, PRIORITY, UNIQUE_KEY, UNIQUE_MODE};
use tercet_proto::ids::message_uuid;
use tercet_proto::queue::v1::{self as wire, WaitReason};
use tercet_queue_core::limits::{
    MAX_DEDUP_ID_BYTES, MAX_FIRST_CHECK_S, MAX_PRIORITY, MIN_FIRST_CHECK_S,
};
use tercet_queue_core::{MessageId, Rate, ReachedLimit, Refusal, TenantLimits, UniqueMode, Wait};

/// The prefix of the message attributes that control delivery.
const RESERVED_PREFIX: &str = "tercet.";

/// Why a control of a message, or an override of a queue, cannot be honoured.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidControl {
    #[error("the attribute {name:.60} cannot be \"{value:.60}\": {reason}")]
    Attribute { name: String, value: String, reason: InvalidValue },
    #[error("the attribute {UNIQUE_MODE} needs {UNIQUE_KEY}")]
    ModeWithoutKey,
    #[error("priority differs from the attribute tercet.priority")]
    ConflictingPriorities,
    #[error(
        "a half message cannot have a dedup_id or a unique key: after a rollback, the messages that \
         were dropped as its duplicates would be lost; use an idempotency_key"
    )]
    DeduplicatedHalfMessage,
    #[error(
        "first_check_s is {0}; give {MIN_FIRST_CHECK_S} to {MAX_FIRST_CHECK_S}, and only for a half message"
    )]
    FirstCheck(u32),
    #[error("\"{name:.60}\" cannot be overridden; give {}", known.join(", "))]
    UnknownOverride { name: String, known: Vec<&'static str> },
    #[error("{0} cannot be overridden")]
    NotOverridable(&'static str),
    /// The value of an override does not parse.
    #[error("{0}")]
    OverrideMalformed(Box<dyn std::error::Error + Send + Sync>),
    #[error("{0}")]
    OverrideRefused(Refusal),
}

/// What is wrong with an attribute `tercet.*`.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum InvalidValue {
    #[error("it would break the order of FIFO")]
    BreaksOrder,
    #[error("give a number from 0 to 9")]
    Priority,
    #[error("give a time with its offset, such as 2030-01-31T09:00:00Z")]
    Time,
    #[error("give a text of 1 to 128 bytes")]
    UniqueKey,
    #[error("give until-delivered, until-deleted or replace")]
    UniqueMode,
    #[error(
        "only tercet.priority, tercet.deliver-at, tercet.unique-key and tercet.unique-mode exist"
    )]
    UnknownName,
}

pub(super) const fn rate(wire: wire::Rate) -> Rate {
    Rate { count: wire.count, period_s: if wire.count == 0 { 0 } else { wire.period_s } }
}

pub(super) const fn wire_rate(Rate { count, period_s }: Rate) -> wire::Rate {
    wire::Rate { count, period_s }
}

pub(super) fn tenant_limits(wire: wire::TenantLimits) -> TenantLimits {
    let wire::TenantLimits { max_in_flight, max_rate, paused } = wire;
    TenantLimits { max_in_flight, max_rate: max_rate.map(rate), is_paused: paused }
}

pub(super) fn wire_tenant_limits(limits: TenantLimits) -> wire::TenantLimits {
    let TenantLimits { max_in_flight, max_rate, is_paused } = limits;
    wire::TenantLimits { max_in_flight, max_rate: max_rate.map(wire_rate), paused: is_paused }
}

/// What the attributes `tercet.*` of a message ask for.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct MessageControls {
    pub(crate) priority: Option<u8>,
    /// 0 is no time.
    pub(crate) deliver_at: TimestampMs,
    pub(crate) unique_key: String,
    pub(crate) unique_mode: Option<UniqueMode>,
}

impl MessageControls {
    /// Reads the attributes of a message. `is_fifo` is whether it is for a FIFO queue or topic.
    pub(crate) fn parse(
        attributes: &[wire::MessageAttribute],
        is_fifo: bool,
    ) -> Result<Self, InvalidControl> {
        let mut controls = Self::default();
        for attribute in attributes.iter().filter(|it| is_reserved(&it.name)) {
            let value = str::from_utf8(&attribute.value).unwrap_or_default();
            if let Err(reason) = controls.set(&attribute.name, value, is_fifo) {
                return Err(InvalidControl::Attribute {
                    name: attribute.name.clone(),
                    value: value.to_owned(),
                    reason,
                });
            }
        }

        if controls.unique_mode.is_some() && controls.unique_key.is_empty() {
            return Err(InvalidControl::ModeWithoutKey);
        }
        Ok(controls)
    }

    fn set(&mut self, name: &str, text: &str, is_fifo: bool) -> Result<(), InvalidValue> {
        match name {
            PRIORITY | DELIVER_AT if is_fifo => return Err(InvalidValue::BreaksOrder),
            PRIORITY => match text.parse() {
                Ok(priority) if priority <= MAX_PRIORITY => self.priority = Some(priority),
                _ => return Err(InvalidValue::Priority),
            },
            DELIVER_AT => {
                let time = text.parse::<Timestamp>().map_err(|_| InvalidValue::Time)?;
                // Rounded up, so that it is never early. Any time in the past means now.
                let ms = u128::try_from(time.as_nanosecond()).unwrap_or(0).div_ceil(1_000_000);
                self.deliver_at = TimestampMs(u64::try_from(ms).unwrap_or(u64::MAX));
            }
            UNIQUE_KEY if (1..=MAX_DEDUP_ID_BYTES).contains(&text.len()) => {
                text.clone_into(&mut self.unique_key);
            }
            UNIQUE_KEY => return Err(InvalidValue::UniqueKey),
            UNIQUE_MODE => {
                self.unique_mode = Some(match text {
                    "until-delivered" => UniqueMode::UntilDelivered,
                    "until-deleted" => UniqueMode::UntilDeleted,
                    "replace" => UniqueMode::Replace,
                    _ => return Err(InvalidValue::UniqueMode),
                });
            }
            _ => return Err(InvalidValue::UnknownName),
        }
        Ok(())
    }
}

/// The prefix is reserved in any case of its letters, so that `Tercet.Priority` is refused and not
/// ignored.
fn is_reserved(name: &str) -> bool {
    name.get(..RESERVED_PREFIX.len())
        .is_some_and(|start| start.eq_ignore_ascii_case(RESERVED_PREFIX))
}

/// Describes why the messages of one queue wait.
#[derive(Clone, Copy)]
pub(crate) struct WaitTexts {
    pub(crate) cluster_id: u64,
    pub(crate) has_consumers: bool,
}

impl WaitTexts {
    /// The `MessageId` of SQS.
    pub(crate) fn message_id(self, id: MessageId, sent: TimestampMs) -> String {
        message_uuid(self.cluster_id, sent.0, id.0)
    }

    pub(crate) fn describe(self, wait: Wait) -> wire::Wait {
        match wait {
            Wait::InLine if self.has_consumers => {
                waiting(WaitReason::InLine, "in line for a consumer")
            }
            Wait::InLine => waiting(
                WaitReason::NoConsumer,
                "no consumer has asked for messages in the last minute",
            ),
            Wait::BehindInGroup(id, sent) => {
                let behind = self.message_id(id, sent);
                let text = format!("behind message {behind} of its group");
                wire::Wait { behind, ..waiting(WaitReason::BehindInGroup, text) }
            }
            Wait::BehindMigration => waiting(
                WaitReason::BehindInGroup,
                "behind messages of its group from before a migration",
            ),
            Wait::QueueLimit(limit) => waiting_at_limit("the queue", limit),
            Wait::TenantLimit(limit) => waiting_at_limit("the tenant", limit),
            Wait::Delayed(time) => waiting_until(WaitReason::Delayed, "delayed", time),
            Wait::Backoff(time) => waiting_until(WaitReason::Backoff, "in backoff", time),
            Wait::Moving => waiting(WaitReason::Moving, "waiting for another queue to accept it"),
            Wait::Uncommitted => waiting(WaitReason::Uncommitted, "not committed by its producer"),
        }
    }
}

fn waiting(reason: WaitReason, text: impl Into<String>) -> wire::Wait {
    wire::Wait { reason: reason.into(), text: text.into(), until_ms: 0, behind: String::new() }
}

fn waiting_until(reason: WaitReason, state: &str, until: TimestampMs) -> wire::Wait {
    let ms = i64::try_from(until.0).unwrap_or(i64::MAX);
    let time = Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX);
    wire::Wait { until_ms: until.0, ..waiting(reason, format!("{state} until {time:.0}")) }
}

fn waiting_at_limit(subject: &str, limit: ReachedLimit) -> wire::Wait {
    match limit {
        ReachedLimit::Paused => waiting(WaitReason::Paused, format!("{subject} is paused")),
        ReachedLimit::InFlight(max) => waiting(
            WaitReason::InFlightLimit,
            format!("{subject} is at its limit of {max} in flight"),
        ),
        ReachedLimit::Rate(rate, until) => {
            let state = format!("{subject} is at its limit of {}", wire_rate(rate));
            waiting_until(WaitReason::RateLimit, &state, until)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &str, value: &'static str, is_fifo: bool) -> Option<MessageControls> {
        let attribute =
            wire::MessageAttribute { name: name.into(), value: value.into(), ..Default::default() };
        MessageControls::parse(&[attribute], is_fifo).ok()
    }

    #[test]
    fn attributes_are_honoured_or_refused() {
        let at = |ms| Some(MessageControls { deliver_at: TimestampMs(ms), ..Default::default() });
        assert_eq!(parse(DELIVER_AT, "1970-01-01T02:00:01.0001+02:00", false), at(1_001));
        assert_eq!(parse(DELIVER_AT, "1900-01-01T00:00:00Z", false), at(0));
        assert_eq!(parse("tercet", "x", true), at(0));
        assert_eq!(parse(PRIORITY, "9", false).and_then(|it| it.priority), Some(9));
        assert!(parse(UNIQUE_KEY, "k", true).is_some());
        for (name, value, is_fifo) in [
            (PRIORITY, "10", false),
            (PRIORITY, "1.5", false),
            (PRIORITY, "1", true),
            (DELIVER_AT, "1999-01-01T00:00:00Z", true),
            (DELIVER_AT, "1999-01-01T00:00:00", false),
            (UNIQUE_KEY, "", false),
            (UNIQUE_MODE, "replace", false),
            ("tercet.priorty", "1", false),
            ("Tercet.Priority", "1", false),
        ] {
            assert_eq!(parse(name, value, is_fifo), None, "{name}={value}");
        }
    }
}
