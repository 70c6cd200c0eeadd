//! Searches the messages of a queue that are in one state and match a filter, without receiving
//! them.
//!
//! One call looks at no more than 1,000 messages and 16 MiB of bodies, and returns a cursor for the
//! next call.
//!
//! A search has two phases. The first reads the rows of the candidates, and needs the state
//! machine. The second reads their bodies, and can run while the state machine applies further
//! entries.

use bytes::Bytes;
use tercet_machine::{Count as _, RowSource, StoreFailure, Tagged, TimestampMs};

use crate::history::peek::{MessageView, PeekState, QueueReader, read_half_messages};
use crate::limits::{
    FULL_SEARCH_PAGE_BYTES, MAX_LIST_ITEMS, MAX_SEARCH_BODY_BYTES, MAX_SEARCH_ROWS,
    MAX_SEARCH_TEXT_BYTES,
};
use crate::model::attempts::DeliveryAttempts;
use crate::model::attributes::DeadLetterCount;
use crate::model::delay::DelayKey;
use crate::model::ids::{DeliveryNumber, MessageId};
use crate::model::message::{Header, size};
use crate::parts::in_flight::Lease;
use crate::parts::waiting::parked::Parking;
use crate::queue::state::Queue;

/// The conditions of a search. A message matches if it meets all that are given.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SearchFilter {
    /// It has this id.
    pub id: Option<MessageId>,
    /// It has this header.
    pub header: Option<Header>,
    /// It was sent at this time or later.
    pub sent_from: Option<TimestampMs>,
    /// It entered its queue at this time or later.
    pub arrived_from: Option<TimestampMs>,
    /// It was sent before this time.
    pub sent_before: Option<TimestampMs>,
    /// Minimum number of receives.
    pub min_received: u32,
    /// Minimum number of failures.
    pub min_failed: u32,
    /// It came from the queue with this name.
    pub origin: Option<String>,
    /// It is a dead letter for this reason.
    pub reason: Option<DeadLetterCount>,
    /// It has this tenant, or it has none and this message group. An empty name matches messages
    /// with neither.
    pub tenant: Option<String>,
    /// It has this message group. An empty name matches messages without one.
    pub group: Option<String>,
    /// Its body contains these bytes, at most 256. A longer value matches nothing.
    pub body_contains: Option<Bytes>,
    /// It has attributes with these names and values.
    pub attributes: Vec<Header>,
}

/// Which messages of a queue a search looks for.
#[derive(Clone, Copy, Debug)]
pub struct SearchQuery<'a> {
    /// They are in this state.
    pub state: PeekState,
    /// They match this filter.
    pub filter: &'a SearchFilter,
}

/// The last message that a search looked at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum SearchCursor {
    /// A message with a position.
    #[bilrost(1)]
    Position(u64),
    /// A leased message.
    #[bilrost(2)]
    Delivery(DeliveryNumber),
    /// A message that was sent with a delay.
    #[bilrost(3)]
    Delayed(DelayKey),
    /// A half message.
    #[bilrost(4)]
    Half(MessageId),
    /// A message in backoff, or a dead letter that waits.
    #[bilrost(tag(5), message)]
    Parked {
        /// Its position.
        #[bilrost(1)]
        seq: u64,
        /// What it waits for.
        #[bilrost(2)]
        parking: Parking,
    },
}

tercet_machine::tagged_enum!(SearchCursor::Position(number));
impl Tagged for SearchCursor {}

/// A message with its cursor. The message is `None` if its row no longer exists, or if it does not
/// match the filter.
type Candidate = (SearchCursor, Option<MessageView>);

/// The messages that a search looks at, before their bodies are read.
#[derive(Clone, Debug, Default)]
pub struct SearchCandidates {
    messages: Vec<Candidate>,
    /// Whether there may be more messages.
    has_more: bool,
}

/// A page of search results.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SearchPage {
    /// The messages that match.
    pub messages: Vec<MessageView>,
    /// The cursor for the next page, or `None` if there are no more messages.
    pub next: Option<SearchCursor>,
}

/// The state of a message that is in memory, not in its row.
#[derive(Clone, Copy, Debug)]
pub(super) struct MessageState {
    seq: u64,
    attempts: DeliveryAttempts,
    /// The deadline of its lease, if it has one.
    until: Option<TimestampMs>,
}

impl MessageState {
    /// The state of the visible or retained message at the position `seq`.
    pub(super) fn without_lease(queue: &Queue, seq: u64) -> Self {
        Self { seq, attempts: queue.attempts_of(seq), until: None }
    }

    pub(super) fn of_parked(queue: &Queue, seq: u64, parking: Parking) -> Self {
        let retry_at = queue.dead_letter_retry_at();
        let until = if parking.is_dead_letter { parking.time.max(retry_at) } else { parking.time };
        Self { until: Some(until), ..Self::without_lease(queue, seq) }
    }

    pub(super) const fn of_lease(lease: &Lease) -> Self {
        Self { seq: lease.seq, attempts: lease.attempts, until: Some(lease.deadline) }
    }
}

impl SearchCandidates {
    /// The second phase of [`crate::QueueMachine::search`]: reads bodies, and does not need the
    /// state machine. A body that was deleted since counts as empty.
    ///
    /// Errors: the store failed.
    pub fn search(
        self,
        rows: &dyn RowSource,
        filter: &SearchFilter,
        limit: usize,
    ) -> Result<SearchPage, StoreFailure> {
        let mut messages = Vec::new();
        let mut last_cursor = None;
        let mut bytes = 0_usize;
        let mut page_bytes = 0_usize;
        for (cursor, view) in self.messages {
            let is_full =
                messages.len() >= limit.min(MAX_LIST_ITEMS) || page_bytes >= FULL_SEARCH_PAGE_BYTES;
            if is_full || bytes >= MAX_SEARCH_BODY_BYTES {
                return Ok(SearchPage { messages, next: last_cursor });
            }

            last_cursor = Some(cursor);
            let Some(view) = view else { continue };

            // Count the body even if the filter does not read it, because the caller reads the body
            // of each result.
            let body_bytes = usize::try_from(view.message.body_bytes).unwrap_or(usize::MAX);
            bytes.increase(body_bytes);

            if filter.body_contains.is_some() || !filter.attributes.is_empty() {
                let body = rows.body(view.message.id.body())?.unwrap_or_default();
                let wanted = filter.body_contains.as_deref().unwrap_or_default();
                if !view.message.has_attributes(&body, &filter.attributes)
                    || !contains(&view.message.split_body(body).0, wanted)
                {
                    continue;
                }
            }

            page_bytes.increase(size(body_bytes, &view.message.headers));
            messages.push(view);
        }

        let next = if self.has_more { last_cursor } else { None };
        Ok(SearchPage { messages, next })
    }

    /// Ends the first phase early, because the queue is gone.
    pub(crate) const fn end(&mut self) {
        self.has_more = false;
    }
}

impl QueueReader<'_> {
    /// See [`crate::QueueMachine::add_candidates`].
    pub(crate) fn add_candidates(
        self,
        state: PeekState,
        filter: &SearchFilter,
        after: Option<SearchCursor>,
        limit: usize,
        candidates: &mut SearchCandidates,
    ) -> Result<bool, StoreFailure> {
        let matches_all = *filter == SearchFilter::default();
        let max_rows = if matches_all { limit.clamp(1, MAX_LIST_ITEMS) } else { MAX_SEARCH_ROWS };
        let step_rows = max_rows.saturating_sub(candidates.messages.len()).min(MAX_LIST_ITEMS);
        let after = candidates.messages.last().map(|(cursor, _)| *cursor).or(after);

        candidates.has_more = false;
        let mut messages = self.read_after(state, after, step_rows)?;
        for (_, view) in &mut messages {
            view.take_if(|view| !filter.matches(view));
        }

        candidates.has_more = messages.len() >= step_rows;
        candidates.messages.append(&mut messages);
        Ok(candidates.has_more && candidates.messages.len() < max_rows)
    }

    /// The next messages in `state`, at most `max_rows`.
    pub(super) fn read_after(
        self,
        state: PeekState,
        after: Option<SearchCursor>,
        max_rows: usize,
    ) -> Result<Vec<Candidate>, StoreFailure> {
        let queue = self.queue;
        let next_position = match after {
            Some(SearchCursor::Position(seq)) => seq.saturating_add(1),
            _ => 0,
        };

        match state {
            PeekState::Visible => {
                self.read_at_positions(queue.visible_from(next_position, max_rows))
            }
            PeekState::Rewindable => {
                self.read_at_positions(queue.parts().retained.list(next_position, max_rows))
            }
            PeekState::Leased => {
                self.read_views(list_leases(queue, after, |lease| !lease.is_in_transit, max_rows))
            }
            PeekState::Half => self.read_half_after(after, max_rows),
            PeekState::Delayed => self.read_delayed_after(after, max_rows),
        }
    }

    /// Reads visible or retained messages.
    fn read_at_positions(self, seqs: Vec<u64>) -> Result<Vec<Candidate>, StoreFailure> {
        let states = seqs
            .into_iter()
            .map(|seq| (SearchCursor::Position(seq), MessageState::without_lease(self.queue, seq)));
        self.read_views(states.collect())
    }

    fn read_half_after(
        self,
        after: Option<SearchCursor>,
        max_rows: usize,
    ) -> Result<Vec<Candidate>, StoreFailure> {
        let first = match after {
            Some(SearchCursor::Half(id)) => id.plus(1),
            _ => MessageId(0),
        };

        let half_messages = self.queue.parts().half_messages.iter_from(first).take(max_rows);
        let next_checks = half_messages.map(|(id, half)| (id, half.deadline));
        let views = read_half_messages(self.rows, self.queue.id(), next_checks)?;
        Ok(views
            .into_iter()
            .map(|view| (SearchCursor::Half(view.message.id), Some(view)))
            .collect())
    }

    /// Waiting messages: first those in transit, then the parked ones, then those that were sent
    /// with a delay.
    fn read_delayed_after(
        self,
        after: Option<SearchCursor>,
        max_rows: usize,
    ) -> Result<Vec<Candidate>, StoreFailure> {
        let Self { queue, rows } = self;
        let mut states = Vec::new();
        let mut first_delayed = DelayKey::default();
        match after {
            Some(SearchCursor::Delayed(key)) => {
                first_delayed = DelayKey { id: key.id.plus(1), ..key }
            }
            Some(SearchCursor::Parked { seq, parking }) => {
                states.extend(list_parked(queue, Some((seq, parking))).take(max_rows));
            }
            _ => {
                if queue.in_transit() > 0 {
                    states = list_leases(queue, after, |lease| lease.is_in_transit, max_rows);
                }
                states.extend(list_parked(queue, None).take(max_rows.minus(states.len())));
            }
        }

        let mut messages = self.read_views(states)?;
        let remaining = max_rows.minus(messages.len());
        for (key, row) in queue.parts().delays.read_from(rows, first_delayed, remaining)? {
            messages.push((SearchCursor::Delayed(key), Some(MessageView::of_delayed(row))));
        }
        Ok(messages)
    }

    /// Reads the rows of messages with positions. Each result keeps the value `T` that the caller
    /// passed with the message.
    pub(super) fn read_views<T>(
        self,
        states: Vec<(T, MessageState)>,
    ) -> Result<Vec<(T, Option<MessageView>)>, StoreFailure> {
        let seqs: Vec<u64> = states.iter().map(|(_, state)| state.seq).collect();
        let messages = self.queue.read_messages(self.rows, &seqs)?;

        let views = states.into_iter().zip(messages).map(|((tag, state), message)| {
            let MessageState { attempts, until, seq } = state;
            (
                tag,
                message.map(|message| MessageView {
                    message,
                    attempts,
                    until,
                    position: Some(seq),
                }),
            )
        });
        Ok(views.collect())
    }
}

fn list_parked(
    queue: &Queue,
    after: Option<(u64, Parking)>,
) -> impl Iterator<Item = (SearchCursor, MessageState)> {
    queue.parts().parked.after(after).map(|(seq, parking)| {
        (SearchCursor::Parked { seq, parking }, MessageState::of_parked(queue, seq, parking))
    })
}

/// The leases that match, after the cursor `after`, in the order of their deliveries.
fn list_leases(
    queue: &Queue,
    after: Option<SearchCursor>,
    matches: fn(&Lease) -> bool,
    max_rows: usize,
) -> Vec<(SearchCursor, MessageState)> {
    let last = match after {
        Some(SearchCursor::Delivery(delivery)) => delivery,
        _ => DeliveryNumber(0),
    };
    let leases = queue.parts().leases.after(last).filter(|(_, lease)| matches(lease));
    let states = leases.map(|(delivery, lease)| {
        (SearchCursor::Delivery(delivery), MessageState::of_lease(&lease))
    });
    states.take(max_rows).collect()
}

impl SearchFilter {
    /// Whether a message matches all conditions except those on its body and attributes.
    fn matches(&self, view: &MessageView) -> bool {
        let MessageView { message, attempts, .. } = view;
        let origin = message.origin.as_ref();
        let reason = origin.and_then(|origin| origin.reason);

        self.id.is_none_or(|id| message.id == id)
            && self.header.as_ref().is_none_or(|header| message.headers.contains(header))
            && self.sent_from.is_none_or(|from| message.sent >= from)
            && self.arrived_from.is_none_or(|from| message.enqueued >= from)
            && self.sent_before.is_none_or(|before| message.sent < before)
            && attempts.received >= self.min_received
            && attempts.failed >= self.min_failed
            && self
                .origin
                .as_ref()
                .is_none_or(|name| origin.is_some_and(|origin| origin.name == *name))
            && self.tenant.as_ref().is_none_or(|tenant| message.effective_tenant() == tenant)
            && self.group.as_ref().is_none_or(|group| message.group == *group)
            && self.reason.is_none_or(|wanted| reason == Some(wanted))
    }
}

fn contains(body: &[u8], wanted: &[u8]) -> bool {
    let fits = wanted.len() <= MAX_SEARCH_TEXT_BYTES;
    wanted.is_empty() || (fits && body.windows(wanted.len()).any(|window| window == wanted))
}
