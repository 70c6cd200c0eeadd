//! Reads recorded events: the events of one queue, and the *trace* of one message, which is its
//! events in all queues that it went through.
//!
//! A purge, a rewind or the retention changes any number of messages with one event of the whole
//! queue. So a trace consists of the message's own events and the queue-wide events that affected
//! it. To select the latter, the events are replayed to derive the state of the message at each
//! point.

use std::collections::{BTreeMap, VecDeque};

use tercet_machine::{Layout, RowSource, StoreFailure, TimestampMs, prefix_end};

use crate::limits::{MAX_LIST_ITEMS, MAX_TRACE_EVENTS};
use crate::model::event::{EventKind, NewEvent, QueueEvent};
use crate::model::ids::{MessageId, QueueId};
use crate::model::position::lane_of;
use crate::queue::state::Queue;
use crate::shard::state::QueueMachine;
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
    /// Released, and not visible again yet.
    Parked(u64),
    /// Acked, and kept for a rewind.
    Retained(u64),
    Gone,
}

impl QueueMachine {
    /// The recorded events of the message `id` in this shard. Errors: the store failed, or a row is
    /// damaged.
    pub fn message_trace(
        &self,
        rows: &dyn RowSource,
        id: MessageId,
    ) -> Result<MessageTrace, StoreFailure> {
        let (message_events, mut is_complete) =
            self.read_indexed(rows, &keys::event_index(id, QueueId(0), 0), None)?;
        let mut events_by_queue: BTreeMap<QueueId, Vec<QueueEvent>> = BTreeMap::new();
        for event in message_events {
            events_by_queue.entry(event.queue).or_default().push(event);
        }
        let mut merged = BTreeMap::new();
        for (queue, message_events) in events_by_queue {
            let first_number = message_events.first().map_or(0, |event| event.number);
            let from = keys::event_index(MessageId(0), queue, first_number);
            let (queue_events, has_read_all) = self.read_indexed(rows, &from, Some(queue))?;
            is_complete = is_complete && has_read_all;
            merged.insert(queue, VecDeque::from(merge(id, message_events, queue_events)));
        }
        Ok(MessageTrace { events: join_queues(merged), is_complete })
    }

    /// The events in the index from the key `from` on: those of one message, or those of `queue` as
    /// a whole. The flag is false if the read limit cut the list short.
    fn read_indexed(
        &self,
        rows: &dyn RowSource,
        from: &[u8],
        queue: Option<QueueId>,
    ) -> Result<(Vec<QueueEvent>, bool), StoreFailure> {
        // The key prefix to scan: 9 bytes select a message id, and 13 bytes also select the queue.
        let prefix = from.get(..if queue.is_some() { 13 } else { 9 }).unwrap_or(from);
        let (mut event_keys, mut failure, mut is_complete) = (Vec::new(), None, true);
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
        failure.map_or(Ok(()), Err)?;
        event_keys.retain(|(queue, number): &(QueueId, u64)| {
            self.live_queue(*queue).is_some_and(|queue| *number >= queue.events.kept().start)
        });
        Ok((read_events(rows, &event_keys)?, is_complete))
    }

    /// Events of `queue` from the time `from` on and before `before`, at most 128. `cursor` is
    /// [`EventPage::next`] of the previous page. A missing queue has none. Errors: the store
    /// failed, or a row is damaged.
    pub fn events(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        (from, before): (TimestampMs, TimestampMs),
        cursor: Option<u64>,
        limit: usize,
    ) -> Result<EventPage, StoreFailure> {
        let Some(queue) = self.live_queue(queue) else { return Ok(EventPage::default()) };
        let first_number = match cursor {
            Some(cursor) => cursor.max(queue.events.kept().start),
            None => first_event_since(rows, queue, from)?,
        };
        let end = first_number
            .saturating_add(u64::try_from(limit.min(MAX_LIST_ITEMS)).unwrap_or(0))
            .min(queue.events.kept().end);
        let numbers: Vec<_> = (first_number..end).map(|number| (queue.id, number)).collect();
        let mut events = read_events(rows, &numbers)?;
        let count = events.len();
        events.retain(|event| event.time < before);
        let has_more =
            events.len() == count && end < queue.events.kept().end && first_number <= end;
        Ok(EventPage { events, next: has_more.then_some(end) })
    }
}

/// The first event of `queue` at `time` or later, by binary search.
fn first_event_since(
    rows: &dyn RowSource,
    queue: &Queue,
    time: TimestampMs,
) -> Result<u64, StoreFailure> {
    let (mut low, mut high) = (queue.events.kept().start, queue.events.kept().end);
    while low < high {
        let middle = low.midpoint(high);
        let event = read_events(rows, &[(queue.id, middle)])?.pop();
        let is_before = event.is_none_or(|event| event.time < time);
        if is_before { low = middle.saturating_add(1) } else { high = middle }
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
        (Kind::Released | Kind::Failed, TracedState::Leased(seq)) => TracedState::Parked(seq),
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
    let is_same_lane = |seq: u64| lane_of(seq) == lane_of(event.detail);
    match (event.kind, state) {
        (
            EventKind::Purged,
            TracedState::Waiting
            | TracedState::Parked(_)
            | TracedState::Visible(_)
            | TracedState::Retained(_),
        ) => Some(TracedState::Gone),
        (EventKind::Expired, TracedState::Visible(seq))
            if seq < event.detail && is_same_lane(seq) =>
        {
            Some(TracedState::Gone)
        }
        (EventKind::Rewound, TracedState::Retained(seq))
            if seq >= event.detail && is_same_lane(seq) =>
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
    loop {
        let next_events = || queues.values().filter_map(VecDeque::front);
        // With the same timestamp, a departure sorts before the arrival, and an arrival after the
        // events that are left in its source.
        let order = |event: &QueueEvent| {
            let is_arrival = event.kind == EventKind::Arrived;
            let source = event.other.filter(|_| is_arrival).and_then(|other| queues.get(&other));
            (event.time, is_arrival, source.is_some_and(|left| !left.is_empty()), event.queue)
        };
        let in_current_queue =
            next_events().filter(|event| Some(event.queue) == current_queue).map(order).next();
        let next = in_current_queue.or_else(|| next_events().map(order).min());
        let duplicates =
            next_events().filter(|event| event.kind == EventKind::Duplicate).map(order);
        let earlier_duplicate =
            duplicates.min().filter(|duplicate| next.is_some_and(|next| duplicate.0 < next.0));
        let Some((.., queue)) = earlier_duplicate.or(next) else { return events };
        let Some(event) = queues.get_mut(&queue).and_then(VecDeque::pop_front) else {
            return events;
        };
        match event.kind {
            EventKind::Duplicate => {}
            EventKind::DeadLettered | EventKind::Redriven | EventKind::Moved => {
                current_queue = event.other;
            }
            _ => current_queue = Some(queue),
        }
        events.push(event);
    }
}
