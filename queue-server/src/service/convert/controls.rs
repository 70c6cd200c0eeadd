//! Converts what controls delivery: the limits of queues, the attributes `tercet.*` of messages, and
//! the reasons why messages wait.

use jiff::Timestamp;
use tercet_machine::TimestampMs;
use tercet_proto::controls::{DELIVER_AT, PRIORITY, UNIQUE_KEY, UNIQUE_MODE};
use tercet_proto::ids::message_uuid;
use tercet_proto::queue::v1::{self as wire, WaitReason};
use tercet_queue_core::limits::{MAX_DEDUP_ID_BYTES, MAX_PRIORITY};
use tercet_queue_core::{MessageId, Rate, ReachedLimit, TenantLimits, UniqueMode, Wait};

/// Why an attribute `tercet.*` cannot be honoured.
#[derive(Debug)]
pub(crate) struct InvalidControl(pub(crate) String);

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
    /// `is_fifo` is whether the message is for a FIFO queue or topic.
    pub(crate) fn parse(
        attributes: &[wire::MessageAttribute],
        is_fifo: bool,
    ) -> Result<Self, InvalidControl> {
        let mut controls = Self::default();
        // Other cases are reserved too, so that they are refused and not ignored.
        let is_reserved =
            |name: &str| name.get(..7).is_some_and(|it| it.eq_ignore_ascii_case("tercet."));
        for attribute in attributes.iter().filter(|it| is_reserved(&it.name)) {
            let (name, text) = (attribute.name.as_str(), str::from_utf8(&attribute.value));
            let text = text.unwrap_or_default();
            controls.set(name, text, is_fifo).map_err(|reason| {
                let text = format!("the attribute {name:.60} cannot be \"{text:.60}\": {reason}");
                InvalidControl(text)
            })?;
        }
        if controls.unique_mode.is_some() && controls.unique_key.is_empty() {
            return Err(InvalidControl(format!("the attribute {UNIQUE_MODE} needs {UNIQUE_KEY}")));
        }
        Ok(controls)
    }

    fn set(&mut self, name: &str, text: &str, is_fifo: bool) -> Result<(), &'static str> {
        match name {
            PRIORITY | DELIVER_AT if is_fifo => return Err("it would break the order of FIFO"),
            PRIORITY => {
                let priority = text.parse().ok().filter(|priority| *priority <= MAX_PRIORITY);
                self.priority = Some(priority.ok_or("give a number from 0 to 9")?);
            }
            DELIVER_AT => {
                let time = text.parse::<Timestamp>();
                let time =
                    time.map_err(|_| "give a time with its offset, such as 2030-01-31T09:00:00Z")?;
                // Rounded up, so that it is never early. Any time in the past means now.
                let ms = u128::try_from(time.as_nanosecond()).unwrap_or(0).div_ceil(1_000_000);
                self.deliver_at = TimestampMs(u64::try_from(ms).unwrap_or(u64::MAX));
            }
            UNIQUE_KEY if (1..=MAX_DEDUP_ID_BYTES).contains(&text.len()) => {
                text.clone_into(&mut self.unique_key);
            }
            UNIQUE_KEY => return Err("give a text of 1 to 128 bytes"),
            UNIQUE_MODE => {
                self.unique_mode = Some(match text {
                    "until-delivered" => UniqueMode::UntilDelivered,
                    "until-deleted" => UniqueMode::UntilDeleted,
                    "replace" => UniqueMode::Replace,
                    _ => return Err("give until-delivered, until-deleted or replace"),
                });
            }
            _ => {
                return Err("only tercet.priority, tercet.deliver-at, tercet.unique-key and \
                            tercet.unique-mode exist");
            }
        }
        Ok(())
    }
}

/// Describes the messages of one queue.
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
        let (mut behind, mut until_ms) = (String::new(), 0);
        let mut until = |time: TimestampMs| {
            until_ms = time.0;
            let time =
                i64::try_from(time.0).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
            format!("{:.0}", time.unwrap_or(Timestamp::MAX))
        };
        let mut at_limit = |subject: &str, limit| match limit {
            ReachedLimit::Paused => (WaitReason::Paused, format!("{subject} is paused")),
            ReachedLimit::InFlight(max) => {
                (WaitReason::InFlightLimit, format!("{subject} is at its limit of {max} in flight"))
            }
            ReachedLimit::Rate(rate, time) => {
                let (rate, time) = (wire_rate(rate), until(time));
                (WaitReason::RateLimit, format!("{subject} is at its limit of {rate} until {time}"))
            }
        };
        let (reason, text) = match wait {
            Wait::InLine if self.has_consumers => {
                (WaitReason::InLine, "in line for a consumer".into())
            }
            Wait::InLine => (
                WaitReason::NoConsumer,
                "no consumer has asked for messages in the last minute".into(),
            ),
            Wait::BehindInGroup(id, sent) => {
                behind = self.message_id(id, sent);
                (WaitReason::BehindInGroup, format!("behind message {behind} of its group"))
            }
            Wait::BehindMigration => (
                WaitReason::BehindInGroup,
                "behind messages of its group that are being migrated".into(),
            ),
            Wait::QueueLimit(limit) => at_limit("the queue", limit),
            Wait::TenantLimit(limit) => at_limit("the tenant", limit),
            Wait::Delayed(time) => (WaitReason::Delayed, format!("delayed until {}", until(time))),
            Wait::Backoff(time) => {
                (WaitReason::Backoff, format!("in backoff until {}", until(time)))
            }
            Wait::Moving => (WaitReason::Moving, "waiting for another queue to accept it".into()),
            Wait::Uncommitted => (WaitReason::Uncommitted, "not committed by its producer".into()),
        };
        wire::Wait { reason: reason.into(), text, until_ms, behind }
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
