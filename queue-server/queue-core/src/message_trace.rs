//! The trace of a message: its recorded events in all queues that it went through; and the events
//! of one queue.
//!
//! A purge, a rewind or the retention changes any number of messages with one event of the whole
//! queue. So a trace consists of the message's own events and the queue-wide events that affected
//! it.

use std::collections::{BTreeMap, VecDeque};

use machine::{Layout, RowSource, StoreFailure, TimestampMs, prefix_end};

use crate::event::{EventKind, NewEvent, QueueEvent};
use crate::ids::{MessageId, QueueId};
use crate::keys;
use crate::lanes::lane_of;
use crate::limits::{MAX_LIST_ITEMS, MAX_TRACE_EVENTS};
use crate::load::row_error;
use crate::queue::Queue;
use crate::queue_machine::QueueMachine;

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
    /// The number to continue with. `None`: there are no more events in the range of time.
    pub next: Option<u64>,
}

/// The state of a message, as far as its events show it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TracedState {
    /// Delayed or half.
    Waiting,
    Visible(u64),
    Leased(u64),
    /// Released, and not visible again yet.
    Parked(u64),
    Retained(u64),
    Gone,
}

impl QueueMachine {
    /// The recorded events of the message `id` in this group. Errors: the store failed, or a row is
    /// damaged.
    pub fn message_trace(
        &self,
        rows: &dyn RowSource,
        id: MessageId,
    ) -> Result<MessageTrace, StoreFailure> {
        let (own, mut is_complete) =
            self.read_indexed(rows, &keys::event_index(id, QueueId(0), 0), None)?;
        let mut own_by_queue: BTreeMap<QueueId, Vec<QueueEvent>> = BTreeMap::new();
        for event in own {
            own_by_queue.entry(event.queue).or_default().push(event);
        }
        let mut merged = BTreeMap::new();
        for (queue, own) in own_by_queue {
            let first = own.first().map_or(0, |event| event.number);
            let from = keys::event_index(MessageId(0), queue, first);
            let (of_queue, has_read_all) = self.read_indexed(rows, &from, Some(queue))?;
            is_complete = is_complete && has_read_all;
            merged.insert(queue, VecDeque::from(merge(id, own, of_queue)));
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
        let (mut found, mut failure, mut is_complete) = (Vec::new(), None, true);
        rows.scan(from, &prefix_end(prefix), &mut |key, _| {
            if found.len() >= MAX_TRACE_EVENTS {
                is_complete = false;
                return false;
            }
            match keys::read_event_index(key) {
                Ok(entry) => found.push(entry),
                Err(error) => failure = Some(row_error(key, error)),
            }
            failure.is_none()
        })?;
        failure.map_or(Ok(()), Err)?;
        found.retain(|(queue, number): &(QueueId, u64)| {
            self.live(*queue).is_some_and(|queue| *number >= queue.events.floor)
        });
        Ok((read_events(rows, &found)?, is_complete))
    }

    /// Events of `queue` from the time `from` on and before `before`, at most 128. `next` is the
    /// cursor from the previous page. A missing queue has none. Errors: the store failed, or a row
    /// is damaged.
    pub fn events(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        (from, before): (TimestampMs, TimestampMs),
        next: Option<u64>,
        limit: usize,
    ) -> Result<EventPage, StoreFailure> {
        let Some(queue) = self.live(queue) else { return Ok(EventPage::default()) };
        let first = match next {
            Some(next) => next.max(queue.events.floor),
            None => first_event_since(rows, queue, from)?,
        };
        let end = first
            .saturating_add(u64::try_from(limit.min(MAX_LIST_ITEMS)).unwrap_or(0))
            .min(queue.events.next);
        let numbers: Vec<_> = (first..end).map(|number| (queue.id, number)).collect();
        let mut events = read_events(rows, &numbers)?;
        let count = events.len();
        events.retain(|event| event.time < before);
        let has_more = events.len() == count && end < queue.events.next && first <= end;
        Ok(EventPage { events, next: has_more.then_some(end) })
    }
}

/// The first event of `queue` at `time` or later, by binary search.
fn first_event_since(
    rows: &dyn RowSource,
    queue: &Queue,
    time: TimestampMs,
) -> Result<u64, StoreFailure> {
    let (mut low, mut high) = (queue.events.floor, queue.events.next);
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
        events.push(event.numbered(*queue, *number));
    }
    Ok(events)
}

/// The message's own events in one queue, and the events of the whole queue that changed its state.
fn merge(id: MessageId, own: Vec<QueueEvent>, of_queue: Vec<QueueEvent>) -> Vec<QueueEvent> {
    let mut all: Vec<QueueEvent> = own.into_iter().chain(of_queue).collect();
    all.sort_unstable_by_key(|event| event.number);
    let mut state = TracedState::Gone;
    let mut merged = Vec::new();
    for event in all {
        let next = if event.message.is_some() {
            Some(state_after(state, &event))
        } else {
            state_after_queue_event(state, &event)
        };
        let Some(next) = next else { continue };
        // A purge deletes retained messages, too, but the trace of an acked message omits that.
        let is_hidden = event.message.is_none()
            && matches!(state, TracedState::Retained(_))
            && next == TracedState::Gone;
        state = next;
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
        (Kind::Sent, _) if event.detail == 0 => TracedState::Waiting,
        (Kind::Sent | Kind::Visible | Kind::Arrived | Kind::Committed, _) => {
            TracedState::Visible(event.detail)
        }
        (Kind::Received, TracedState::Visible(seq)) => TracedState::Leased(seq),
        // A late ack finds the message visible or parked.
        (
            Kind::Acked,
            TracedState::Leased(seq) | TracedState::Visible(seq) | TracedState::Parked(seq),
        ) if event.detail == 1 => TracedState::Retained(seq),
        (Kind::Delayed | Kind::HalfSent, _) => TracedState::Waiting,
        (Kind::Released | Kind::Failed, TracedState::Leased(seq)) => TracedState::Parked(seq),
        (
            Kind::DeadLettered
            | Kind::Redriven
            | Kind::Purged
            | Kind::Expired
            | Kind::RolledBack
            | Kind::HalfExpired
            | Kind::Acked,
            _,
        ) => TracedState::Gone,
        (_, state) => state,
    }
}

/// The state of a message after an event of its whole queue. `None`: the event does not apply to
/// it.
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
    let mut current: Option<QueueId> = None;
    loop {
        let next_events = || queues.values().filter_map(VecDeque::front);
        // With the same timestamp, a departure sorts before the arrival.
        let order =
            |event: &QueueEvent| (event.time, event.kind == EventKind::Arrived, event.queue);
        let here = next_events().filter(|event| Some(event.queue) == current).map(order).next();
        let next = here.or_else(|| next_events().map(order).min());
        let duplicates =
            next_events().filter(|event| event.kind == EventKind::Duplicate).map(order);
        let earlier =
            duplicates.min().filter(|duplicate| next.is_some_and(|next| duplicate.0 < next.0));
        let Some((.., queue)) = earlier.or(next) else { return events };
        let Some(event) = queues.get_mut(&queue).and_then(VecDeque::pop_front) else {
            return events;
        };
        match event.kind {
            EventKind::Duplicate => {}
            EventKind::DeadLettered | EventKind::Redriven => current = event.other,
            _ => current = Some(queue),
        }
        events.push(event);
    }
}
