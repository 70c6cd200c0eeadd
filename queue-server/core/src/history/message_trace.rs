//! Reads recorded events: the events of one queue, and the *trace* of one message, which is its
//! events in all queues that it went through.
//!
//! A purge, a rewind or the retention changes any number of messages with one event of the whole
//! queue. So a trace consists of the message's own events and the queue-wide events that affected
//! it. To select the latter, the events are replayed to derive the state of the message at each
//! point.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use tercet_machine::{Count as _, Layout as _, RowSource, StoreFailure, TimestampMs, prefix_end};

use crate::history::peek::QueueReader;
use crate::limits::{MAX_LIST_ITEMS, MAX_TRACE_EVENTS};
use crate::model::event::{EventKind, NewEvent, QueueEvent};
use crate::model::ids::{MessageId, QueueId};
use crate::model::position::lane_of;
use crate::queue::state::Queue;
use crate::shard::state::Queues;
use crate::storage::keys;
use crate::storage::scan::row_error;

/// The recorded events of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageTrace {
    /// The events in order, over all queues. Events of a whole queue are included as events of the
    /// message.
    pub events: Vec<QueueEvent>,
    /// Whether all events were read.
    pub is_complete: bool,
}

/// A page of a queue's events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventPage {
    /// The events in order.
    pub events: Vec<QueueEvent>,
    /// The number to continue with. It is `None` if there are no more events in the range of time.
    pub next: Option<u64>,
}

/// The state of a message, as far as its events show it. The numbers are its position in the queue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TracedState {
    /// Delayed, or sent in a transaction that is not committed yet.
    Waiting,
    Visible(u64),
    Leased(u64),
    /// Nacked or past its lease, and not visible again yet.
    Parked(u64),
    /// Acked, and kept for a rewind.
    Retained(u64),
    Gone,
}

/// The length of the prefix of the event index that selects a message id. Units: bytes.
const MESSAGE_PREFIX_BYTES: usize = 9;
/// The same for a message id and a queue.
const MESSAGE_AND_QUEUE_PREFIX_BYTES: usize = 13;

/// The recorded events of the message `id` in this shard. Errors: the store failed, or a row is
/// damaged.
pub(crate) fn trace_message(
    queues: &Queues,
    rows: &dyn RowSource,
    id: MessageId,
) -> Result<MessageTrace, StoreFailure> {
    let from = keys::event_index(id, QueueId(0), 0);
    let MessageTrace { events, mut is_complete } =
        read_indexed(queues, rows, &from, MESSAGE_PREFIX_BYTES)?;
    let mut events_by_queue: BTreeMap<QueueId, Vec<QueueEvent>> = BTreeMap::new();
    for event in events {
        events_by_queue.entry(event.queue).or_default().push(event);
    }

    // The events of a whole queue are indexed under the message id 0.
    let mut merged = BTreeMap::new();
    for (queue, message_events) in events_by_queue {
        let first_number = message_events.first().map_or(0, |event| event.number);
        let from = keys::event_index(MessageId(0), queue, first_number);
        let of_queue = read_indexed(queues, rows, &from, MESSAGE_AND_QUEUE_PREFIX_BYTES)?;
        is_complete &= of_queue.is_complete;
        merged.insert(queue, VecDeque::from(merge(id, message_events, of_queue.events)));
    }
    Ok(MessageTrace { events: join_queues(merged), is_complete })
}

/// The events in the index from the key `from` on whose keys share its first `prefix_bytes`.
fn read_indexed(
    queues: &Queues,
    rows: &dyn RowSource,
    from: &[u8],
    prefix_bytes: usize,
) -> Result<MessageTrace, StoreFailure> {
    let prefix = from.get(..prefix_bytes).unwrap_or(from);
    let mut event_keys = Vec::new();
    let mut failure = None;
    let mut is_complete = true;
    rows.scan(from, &prefix_end(prefix), &mut |key, _| {
        if event_keys.len() >= MAX_TRACE_EVENTS {
            is_complete = false;
            return false;
        }
        match keys::read_event_index(key) {
            Ok(entry) => event_keys.push(entry),
            Err(error) => failure = Some(row_error(key, error)),
        }
        failure.is_none()
    })?;
    if let Some(failure) = failure {
        return Err(failure);
    }

    // Events that were dropped may not be erased yet.
    event_keys.retain(|(queue, number): &(QueueId, u64)| {
        queues.live(*queue).is_some_and(|queue| *number >= queue.parts().events.kept().start)
    });
    Ok(MessageTrace { events: read_events(rows, &event_keys)?, is_complete })
}

impl QueueReader<'_> {
    /// The events within `times`, at most 128. `cursor` is [`EventPage::next`] of the previous
    /// page.
    pub(crate) fn events(
        self,
        times: Range<TimestampMs>,
        cursor: Option<u64>,
        limit: usize,
    ) -> Result<EventPage, StoreFailure> {
        let Self { queue, rows } = self;
        let kept = queue.parts().events.kept();
        let first_number = match cursor {
            Some(cursor) => cursor.max(kept.start),
            None => first_event_since(rows, queue, times.start)?,
        };
        let end = first_number.saturating_add(limit.min(MAX_LIST_ITEMS) as u64).min(kept.end);

        let numbers: Vec<_> = (first_number..end).map(|number| (queue.id(), number)).collect();
        let mut events = read_events(rows, &numbers)?;
        let count = events.len();
        events.retain(|event| event.time < times.end);

        let has_more = events.len() == count && end < kept.end && first_number <= end;
        Ok(EventPage { events, next: if has_more { Some(end) } else { None } })
    }
}

/// The first event of `queue` at `time` or later, by binary search.
fn first_event_since(
    rows: &dyn RowSource,
    queue: &Queue,
    time: TimestampMs,
) -> Result<u64, StoreFailure> {
    let Range { start: mut low, end: mut high } = queue.parts().events.kept();
    while low < high {
        let middle = low.midpoint(high);
        let event = read_events(rows, &[(queue.id(), middle)])?.pop();
        let is_before = event.is_none_or(|event| event.time < time);
        if is_before { low = middle.plus(1) } else { high = middle }
    }
    Ok(low)
}

fn read_events(
    rows: &dyn RowSource,
    numbers: &[(QueueId, u64)],
) -> Result<Vec<QueueEvent>, StoreFailure> {
    let keys: Vec<_> = numbers.iter().map(|(queue, number)| keys::event(*queue, *number)).collect();
    let mut events = Vec::with_capacity(keys.len());
    for ((key, (queue, number)), value) in keys.iter().zip(numbers).zip(rows.get_many(&keys)?) {
        let Some(value) = value else { continue };
        let event = NewEvent::from_bytes(&value).map_err(|error| row_error(key, error))?;
        events.push(event.into_event(*queue, *number));
    }
    Ok(events)
}

/// The message's own events in one queue, and the events of the whole queue that changed its state.
fn merge(
    id: MessageId,
    message_events: Vec<QueueEvent>,
    queue_events: Vec<QueueEvent>,
) -> Vec<QueueEvent> {
    let mut events: Vec<QueueEvent> = message_events.into_iter().chain(queue_events).collect();
    events.sort_unstable_by_key(|event| event.number);

    let mut state = TracedState::Gone;
    let mut merged = Vec::new();
    for event in events {
        let next_state = if event.message.is_some() {
            Some(state_after(state, &event))
        } else {
            state_after_queue_event(state, &event)
        };
        let Some(next_state) = next_state else { continue };

        // A purge deletes retained messages, too, but the trace of an acked message omits that.
        let is_hidden = event.message.is_none()
            && matches!(state, TracedState::Retained(_))
            && next_state == TracedState::Gone;

        state = next_state;
        if !is_hidden {
            merged.push(QueueEvent { message: Some(id), ..event });
        }
    }
    merged
}

/// The state of a message after one of its own events.
fn state_after(state: TracedState, event: &QueueEvent) -> TracedState {
    use EventKind as Kind;
    match (event.kind, state) {
        // The detail of `Sent` is the position, which a delayed message does not have yet.
        (Kind::Sent, _) if event.detail == 0 => TracedState::Waiting,
        (Kind::Sent | Kind::Visible | Kind::Arrived | Kind::Committed, _) => {
            TracedState::Visible(event.detail)
        }
        (Kind::Received, TracedState::Visible(seq)) => TracedState::Leased(seq),
        // An ack with the detail 1 retains the message. A late ack, after the end of the lease,
        // finds the message visible or parked.
        (
            Kind::Acked,
            TracedState::Leased(seq) | TracedState::Visible(seq) | TracedState::Parked(seq),
        ) if event.detail == 1 => TracedState::Retained(seq),
        (Kind::Delayed | Kind::HalfSent, _) => TracedState::Waiting,
        (Kind::Nacked | Kind::Failed | Kind::LeaseEnded, TracedState::Leased(seq)) => {
            TracedState::Parked(seq)
        }
        (
            Kind::DeadLettered
            | Kind::Redriven
            | Kind::Deleted
            | Kind::Moved
            | Kind::Purged
            | Kind::Expired
            | Kind::RolledBack
            | Kind::Acked,
            _,
        ) => TracedState::Gone,
        (_, state) => state,
    }
}

/// The state of a message after an event of its whole queue. Returns `None` if the event does not
/// apply to the message.
fn state_after_queue_event(state: TracedState, event: &QueueEvent) -> Option<TracedState> {
    let lane = lane_of(event.detail);
    match (event.kind, state) {
        (
            EventKind::Purged,
            TracedState::Waiting
            | TracedState::Parked(_)
            | TracedState::Visible(_)
            | TracedState::Retained(_),
        ) => Some(TracedState::Gone),
        (EventKind::Expired, TracedState::Visible(seq))
            if seq < event.detail && lane_of(seq) == lane =>
        {
            Some(TracedState::Gone)
        }
        (EventKind::Rewound, TracedState::Retained(seq))
            if seq >= event.detail && lane_of(seq) == lane =>
        {
            Some(TracedState::Visible(seq))
        }
        _ => None,
    }
}

/// Joins the events of several queues. The result follows the message from queue to queue. Where no
/// event names the next queue, events are ordered by time. A `Duplicate` event is ordered by its
/// time only: it is recorded in the queue that got the repeated send, which the original message
/// may have left already.
fn join_queues(mut queues: BTreeMap<QueueId, VecDeque<QueueEvent>>) -> Vec<QueueEvent> {
    let mut events: Vec<QueueEvent> = Vec::new();
    let mut current_queue: Option<QueueId> = None;
    while let Some(queue) = next_queue(&queues, current_queue) {
        let Some(event) = queues.get_mut(&queue).and_then(VecDeque::pop_front) else { break };

        match event.kind {
            EventKind::Duplicate => {}
            EventKind::DeadLettered | EventKind::Redriven | EventKind::Moved => {
                current_queue = event.other;
            }
            _ => current_queue = Some(queue),
        }
        events.push(event);
    }
    events
}

/// The order of events from different queues. With the same time, a departure sorts before the
/// arrival, and an arrival after the events that are left in its source.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct EventOrder {
    time: TimestampMs,
    is_arrival: bool,
    has_events_in_source: bool,
    queue: QueueId,
}

impl EventOrder {
    fn of(event: &QueueEvent, queues: &BTreeMap<QueueId, VecDeque<QueueEvent>>) -> Self {
        let is_arrival = event.kind == EventKind::Arrived;
        let source = event.other.and_then(|other| queues.get(&other));
        let has_events_in_source = is_arrival && source.is_some_and(|left| !left.is_empty());
        Self { time: event.time, is_arrival, has_events_in_source, queue: event.queue }
    }
}

/// The queue whose first event comes next in a trace. `current` is the queue in which the message
/// is.
fn next_queue(
    queues: &BTreeMap<QueueId, VecDeque<QueueEvent>>,
    current: Option<QueueId>,
) -> Option<QueueId> {
    let first_events = queues.values().filter_map(VecDeque::front);
    let next = match first_events.clone().find(|event| Some(event.queue) == current) {
        Some(event) => EventOrder::of(event, queues),
        None => first_events.clone().map(|event| EventOrder::of(event, queues)).min()?,
    };

    let duplicates = first_events.filter(|event| event.kind == EventKind::Duplicate);
    match duplicates.map(|event| EventOrder::of(event, queues)).min() {
        Some(duplicate) if duplicate.time < next.time => Some(duplicate.queue),
        _ => Some(next.queue),
    }
}
