//! The half messages of a queue in memory. A *half message* is a transactional message that its
//! producer has neither committed nor rolled back yet, and a *check* is a request to the producer
//! to decide. This module tracks when each message is checked next, and whether recently decided
//! messages were committed or rolled back.
//!
//! ```text
//!   send ──> undecided ──commit─────> appended to the queue
//!             ^     │ └──roll back──> gone
//!             └check┘
//! ```
//!
//! This state is in memory because `TakeTransactionChecks` does not name its messages, so their
//! rows could not be prefetched. The number of half messages is limited, and their headers and
//! bodies stay on disk.

use std::collections::{BTreeMap, BTreeSet};

use tercet_machine::{Count as _, Tagged, TimestampMs};

use crate::limits::MAX_TRANSACTION_OUTCOMES;
use crate::model::ids::MessageId;

/// When one half message is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct HalfMessage {
    #[bilrost(1)]
    pub(crate) sent: TimestampMs,
    /// When the next check is due.
    #[bilrost(2)]
    pub(crate) deadline: TimestampMs,
    /// Checks so far.
    #[bilrost(3)]
    pub(crate) checks: u32,
    /// When the first check is or was due. Its producer should have decided by then.
    #[bilrost(4)]
    pub(crate) first_check: TimestampMs,
    /// The lane (see `lanes`) to which the message is appended if it is committed.
    #[bilrost(5)]
    pub(crate) lane: u32,
}

impl Tagged for HalfMessage {}

/// The outcome of a half message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct TransactionOutcome {
    #[bilrost(1)]
    pub(crate) id: MessageId,
    #[bilrost(2)]
    pub(crate) is_commit: bool,
}

impl Tagged for TransactionOutcome {}

/// The half messages of one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HalfMessages {
    by_id: BTreeMap<MessageId, HalfMessage>,
    /// The messages by the time of their next check.
    by_deadline: BTreeSet<(TimestampMs, MessageId)>,
    /// The most recent outcomes, by their number.
    outcomes: BTreeMap<u64, TransactionOutcome>,
    /// For each message in `outcomes`, whether it was committed.
    outcome_by_id: BTreeMap<MessageId, bool>,
}

impl HalfMessages {
    pub(crate) fn len(&self) -> u64 {
        u64::try_from(self.by_id.len()).unwrap_or(u64::MAX)
    }

    pub(crate) fn get(&self, id: MessageId) -> Option<&HalfMessage> {
        self.by_id.get(&id)
    }

    /// The half messages from `id` on, in the order of their ids.
    pub(crate) fn iter_from(
        &self,
        id: MessageId,
    ) -> impl Iterator<Item = (MessageId, &HalfMessage)> {
        self.by_id.range(id..).map(|(id, half)| (*id, half))
    }

    /// Adds or replaces a half message.
    pub(crate) fn put(&mut self, id: MessageId, half: HalfMessage) {
        self.remove(id);
        self.by_deadline.insert((half.deadline, id));
        self.by_id.insert(id, half);
    }

    pub(crate) fn remove(&mut self, id: MessageId) -> Option<HalfMessage> {
        let half = self.by_id.remove(&id)?;
        self.by_deadline.remove(&(half.deadline, id));
        Some(half)
    }

    /// When the next check is due.
    pub(crate) fn next_check(&self) -> Option<TimestampMs> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    /// Messages with a check due at `now`, in the order in which they became due.
    pub(crate) fn due_checks(&self, now: TimestampMs) -> impl Iterator<Item = MessageId> {
        self.by_deadline.iter().take_while(move |(deadline, _)| *deadline <= now).map(|(_, id)| *id)
    }

    /// The number of messages whose first check was due at least `overdue_ms` before `now`.
    pub(crate) fn count_overdue(&self, now: TimestampMs, overdue_ms: u64) -> u64 {
        self.by_id.values().filter(|half| half.first_check.plus(overdue_ms) <= now).count() as u64
    }

    /// Whether a half message was committed, if its outcome is remembered.
    pub(crate) fn outcome(&self, id: MessageId) -> Option<bool> {
        self.outcome_by_id.get(&id).copied()
    }

    /// Remembers an outcome. Outcomes are numbered, and only a limited number is kept. Returns the
    /// number of the new outcome, and the number of the oldest outcome if that was evicted.
    pub(crate) fn add_outcome(&mut self, outcome: TransactionOutcome) -> (u64, Option<u64>) {
        let number = self.outcomes.last_key_value().map_or(0, |(last, _)| last.plus(1));
        self.load_outcome(number, outcome);

        if self.outcomes.len() > MAX_TRANSACTION_OUTCOMES
            && let Some((evicted, oldest)) = self.outcomes.pop_first()
        {
            self.outcome_by_id.remove(&oldest.id);
            return (number, Some(evicted));
        }
        (number, None)
    }

    /// Loads the row of an outcome.
    pub(crate) fn load_outcome(&mut self, number: u64, outcome: TransactionOutcome) {
        self.outcome_by_id.insert(outcome.id, outcome.is_commit);
        self.outcomes.insert(number, outcome);
    }

    /// Forgets all outcomes. Returns their numbers.
    pub(crate) fn clear_outcomes(&mut self) -> Vec<u64> {
        self.outcome_by_id.clear();
        std::mem::take(&mut self.outcomes).into_keys().collect()
    }
}
