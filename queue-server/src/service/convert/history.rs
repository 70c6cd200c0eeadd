//! Converts searches, message events and redrives between protobuf and the state machine's types. A
//! redrive is a job that moves messages out of a dead-letter queue.

use bytes::Bytes;
use tercet_machine::{DecodeError, Layout as _, TimestampMs};
use tercet_proto::queue::v1::{self as wire, MessageState};
use tercet_queue_core::{
    EventKind, Header, PeekState, QueueAddress, QueueEvent, QueueId, QueueMachine, RedriveFilter,
    RedriveJob, RedriveOptions, RedriveState, Refusal, SearchCursor, SearchFilter,
};

use super::queue::blocked_text;

fn header(filter: &wire::MessageFilter) -> Option<Header> {
    let name = optional_text(&filter.header_name)?;
    Some(Header { name, value: filter.header_value.clone() })
}

fn attributes(filter: &wire::MessageFilter) -> Vec<Header> {
    let pairs = filter.attributes.clone().into_iter();
    pairs.map(|(name, value)| Header { name, value }).collect()
}

/// Protobuf cannot tell a missing field from one with the default value, such as 0. So that means
/// "not given".
fn optional<T: Default + PartialEq>(value: T) -> Option<T> {
    if value == T::default() { None } else { Some(value) }
}

fn optional_time(ms: u64) -> Option<TimestampMs> {
    optional(ms).map(TimestampMs)
}

fn optional_text(text: &str) -> Option<String> {
    optional(text).map(str::to_owned)
}

pub(crate) fn filter(wire: &wire::MessageFilter) -> SearchFilter {
    SearchFilter {
        id: None,
        header: header(wire),
        sent_from: optional_time(wire.sent_from_ms),
        arrived_from: optional_time(wire.arrived_from_ms),
        sent_before: optional_time(wire.sent_until_ms),
        min_received: wire.min_times_received,
        min_failed: wire.min_times_failed,
        origin: optional_text(&wire.origin_queue),
        reason: None,
        body_contains: optional(wire.body_contains.clone()),
        tenant: optional_text(&wire.tenant),
        group: optional_text(&wire.group),
        attributes: attributes(wire),
    }
}

/// Refuses: `FilterUnusable`, because a redrive cannot filter by body or by arrival.
pub(crate) fn redrive_options(
    call: &wire::StartRedriveRequest,
    to: Option<QueueAddress>,
    creator: tercet_queue_core::Creator,
) -> Result<RedriveOptions, Refusal> {
    let conditions = call.filter.clone().unwrap_or_default();
    if !conditions.body_contains.is_empty() || conditions.arrived_from_ms > 0 {
        return Err(Refusal::FilterUnusable);
    }

    Ok(RedriveOptions {
        to,
        filter: RedriveFilter {
            header: header(&conditions),
            sent_before: optional_time(conditions.sent_until_ms),
            sent_from: optional_time(conditions.sent_from_ms),
            reason: None,
            origin: optional_text(&conditions.origin_queue),
            min_failed: conditions.min_times_failed,
            min_received: conditions.min_times_received,
            attributes: attributes(&conditions),
            tenant: optional_text(&conditions.tenant),
            group: optional_text(&conditions.group),
        },
        max_messages: optional(call.max_messages),
        rate: optional(call.rate),
        is_dry_run: call.dry_run,
        id: call.id.clone(),
        fail_if_target_missing: call.fail_if_target_missing,
        allowed_origins: call.scope.clone().map(|scope| scope.patterns),
        creator,
        deletes: call.delete,
    })
}

pub(crate) fn redrive(job: &RedriveJob) -> wire::GetRedriveReply {
    wire::GetRedriveReply {
        none: false,
        ended: job.state != RedriveState::Running,
        dry_run: job.options.is_dry_run,
        scanned: job.scanned,
        matched: job.matched,
        moved: job.moved,
        blocked: blocked_text(job.blocked),
        started_ms: job.started.0,
        stalled: job.blocked_messages,
        id: job.options.id.clone(),
        target: job.options.to.as_ref().map(|to| to.queue.clone()).unwrap_or_default(),
        rate: job.options.rate.unwrap_or(0),
        visible_at_start: job.visible_at_start,
        stopped: job.state == RedriveState::Stopped,
        failed: job.state == RedriveState::Failed,
        earlier: Vec::new(),
        delete: job.options.deletes,
        left_invisible: job.left_invisible,
        left_visible: job.left_visible,
    }
}

pub(crate) const fn wire_state(state: PeekState) -> MessageState {
    match state {
        PeekState::Visible => MessageState::Visible,
        PeekState::Leased => MessageState::Leased,
        PeekState::Delayed => MessageState::Delayed,
        PeekState::Half => MessageState::Half,
        PeekState::Rewindable => MessageState::Rewindable,
    }
}

/// Decodes a cursor, which is opaque to clients. Empty bytes select the first page and give `None`.
pub(crate) fn read_cursor(bytes: &Bytes) -> Result<Option<SearchCursor>, DecodeError> {
    if bytes.is_empty() { Ok(None) } else { SearchCursor::from_bytes(bytes).map(Some) }
}

/// Converts an event. A queue that no longer exists gets an empty name.
pub(crate) fn event(machine: &QueueMachine, event: &QueueEvent) -> wire::MessageEvent {
    wire::MessageEvent {
        at_ms: event.time.0,
        id: event.message.map_or(0, |message| message.0),
        kind: kind_name(event.kind).to_owned(),
        detail: event.detail,
        queue: queue_name(machine, event.queue),
        other_queue: event.other.map(|other| queue_name(machine, other)).unwrap_or_default(),
    }
}

fn queue_name(machine: &QueueMachine, queue: QueueId) -> String {
    machine.status(queue).map(|status| status.name).unwrap_or_default()
}

const fn kind_name(kind: EventKind) -> &'static str {
    match kind {
        EventKind::Sent => "sent",
        EventKind::Delayed => "delayed",
        EventKind::Visible => "visible",
        EventKind::Received => "received",
        EventKind::Extended => "extended",
        EventKind::Nacked => "released",
        EventKind::Failed => "failed",
        EventKind::LeaseEnded => "lease-ended",
        EventKind::DeadLettered => "dead-lettered",
        EventKind::Arrived => "arrived",
        EventKind::Redriven => "redriven",
        EventKind::Acked => "acked",
        EventKind::Rewound => "rewound",
        EventKind::Purged => "purged",
        EventKind::Expired => "expired",
        EventKind::HalfSent => "half-sent",
        EventKind::Committed => "committed",
        EventKind::RolledBack => "rolled-back",
        EventKind::Checked => "checked",
        EventKind::Duplicate => "duplicate",
        EventKind::DeadLetterBlocked => "stalled",
        EventKind::Deleted => "deleted",
        EventKind::Retried => "retried",
        EventKind::Moved => "moved",
    }
}

#[cfg(test)]
mod tests {
    use tercet_queue_core::{DeliveryNumber, MessageId};

    use super::*;

    #[test]
    fn cursors_round_trip_and_invalid_ones_are_refused() {
        let cursors = [
            SearchCursor::Position(7),
            SearchCursor::Delivery(DeliveryNumber(8)),
            SearchCursor::Delayed(tercet_queue_core::DelayKey {
                due: TimestampMs(9),
                ..Default::default()
            }),
            SearchCursor::Half(MessageId(11)),
        ];
        for cursor in cursors {
            assert_eq!(read_cursor(&cursor.to_bytes()), Ok(Some(cursor)));
        }
        assert_eq!(read_cursor(&Bytes::new()), Ok(None));
        for bad in [&[0_u8][..], &[9, 0, 0], &[1, 2, 3], &[1, 0, 0, 0, 0, 0, 0, 0, 0, 0]] {
            assert!(read_cursor(&Bytes::copy_from_slice(bad)).is_err(), "{bad:?}");
        }
    }
}
