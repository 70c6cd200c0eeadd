//! Transactional messages. A producer sends a *half message*, which stays invisible until the
//! producer commits it or rolls it back. While it is undecided, the queue issues *checks*: requests
//! to the producer to decide. `half_messages` keeps the state in memory.
//!
//! A half message has no position in the queue until it is committed.
//!
//! Invariant: time never decides a half message. Its transaction may have committed, so it outlasts
//! all checks and the retention.

use tercet_machine::{Context, Count as _, Layout as _, Rows, TimestampMs};

use crate::limits::MAX_CHECK_INTERVAL_MS;
use crate::model::attributes::TransactionPolicy;
use crate::model::departure::Departure;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::MessageId;
use crate::model::message::{self, MessageRow};
use crate::model::refusal::Refusal;
use crate::model::reply::{Reply, TransactionCheck};
use crate::parts::half_messages::{HalfMessage, TransactionOutcome};
use crate::queue::state::Queue;
use crate::storage::keys;

/// The time until the next check, after `checks` checks were made. It doubles with each of the
/// first `max_checks`. Units: milliseconds.
fn check_interval_ms(policy: TransactionPolicy, checks: u32) -> u64 {
    let first_ms = u64::from(policy.first_check_s).saturating_mul(1_000);
    let factor = 1_u64.checked_shl(checks.min(policy.max_checks)).unwrap_or(u64::MAX);
    first_ms.saturating_mul(factor).min(MAX_CHECK_INTERVAL_MS)
}

impl Queue {
    /// Stores a new half message. Its own `first_check_s` takes precedence over that of the queue.
    ///
    /// Invariant: the queue has a transaction policy.
    pub(super) fn add_half_message(
        &mut self,
        row: &MessageRow,
        first_check_s: Option<u32>,
        rows: &mut Rows,
    ) {
        let default_s = self.definition.attributes.transaction.map_or(0, |it| it.first_check_s);
        let first_check_s = first_check_s.unwrap_or(default_s);
        let deadline = row.sent.plus(u64::from(first_check_s).saturating_mul(1_000));

        rows.put(keys::half(self.id, row.id), row.to_bytes());
        let lane = self.get_or_create_lane_for(row);
        self.lanes.reserve(lane);
        let half = HalfMessage { sent: row.sent, deadline, checks: 0, first_check: deadline, lane };
        self.put_half(row.id, half, rows);

        self.counters.totals.half_sent.increase(1);
        self.record_event(NewEvent::new(row.sent, row.id, EventKind::HalfSent, deadline.0), rows);
    }

    pub(super) fn put_half(&mut self, id: MessageId, half: HalfMessage, rows: &mut Rows) {
        rows.put(keys::transaction_check(self.id, id), half.to_bytes());
        self.half_messages.put(id, half);
    }

    pub(super) fn remove_half(&mut self, id: MessageId, rows: &mut Rows) {
        rows.delete(keys::half(self.id, id));
        rows.delete(keys::transaction_check(self.id, id));
        if let Some(half) = self.half_messages.remove(id) {
            self.lanes.cancel_reservation(half.lane);
        }
    }

    pub(super) fn remember_outcome(&mut self, outcome: TransactionOutcome, rows: &mut Rows) {
        let (number, evicted) = self.half_messages.add_outcome(outcome);
        rows.put(keys::transaction_outcome(self.id, number), outcome.to_bytes());
        if let Some(number) = evicted {
            rows.delete(keys::transaction_outcome(self.id, number));
        }
    }

    /// Commits half messages, or rolls them back. See [`crate::Command::Confirm`].
    pub(crate) fn confirm(
        &mut self,
        context: &Context,
        ids: &[MessageId],
        is_commit: bool,
        rows: &mut Rows,
    ) -> Reply {
        let mut results = Vec::with_capacity(ids.len());
        for &id in ids {
            results
                .push(self.confirm_one(context, TransactionOutcome { id, is_commit }, rows).err());
        }
        Reply::Settled { results }
    }

    fn confirm_one(
        &mut self,
        context: &Context,
        outcome: TransactionOutcome,
        rows: &mut Rows,
    ) -> Result<(), Refusal> {
        let TransactionOutcome { id, is_commit } = outcome;
        if let Some(was_committed) = self.half_messages.outcome(id) {
            return self.repeat_decision(was_committed, is_commit);
        }

        let row = message::read(&keys::half(self.id, id), rows).ok_or(Refusal::DecisionUnknown)?;

        if is_commit {
            self.counters.totals.half_committed.increase(1);

            // Append first: `remove_half` frees the message's reservation of its lane, which
            // would remove the lane if it is empty.
            let seq = self.append(&MessageRow { enqueued: context.now, ..row }, rows);
            self.record_event(NewEvent::new(context.now, id, EventKind::Committed, seq), rows);
        } else {
            self.count_departures(Departure::RolledBack, 1, context.now);
            self.discard(id, rows);
            self.record_event(NewEvent::new(context.now, id, EventKind::RolledBack, 0), rows);
        }

        self.remove_half(id, rows);
        self.remember_outcome(outcome, rows);
        Ok(())
    }

    /// A decision can be repeated, but not changed. Refuses: `AlreadyCommitted`,
    /// `AlreadyRolledBack`.
    fn repeat_decision(&mut self, was_committed: bool, is_commit: bool) -> Result<(), Refusal> {
        if was_committed == is_commit {
            return Ok(());
        }

        self.counters.totals.conflicting_decisions.increase(1);
        Err(if was_committed { Refusal::AlreadyCommitted } else { Refusal::AlreadyRolledBack })
    }

    /// Returns up to `count` checks that are due, and schedules the next check of each message.
    /// For the refusals, see [`crate::Command::TakeTransactionChecks`].
    pub(crate) fn take_transaction_checks(
        &mut self,
        now: TimestampMs,
        count: usize,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let policy = self.definition.attributes.transaction.ok_or(Refusal::NotTransactional)?;

        let due: Vec<MessageId> = self.half_messages.due_checks(now).take(count).collect();
        let mut checks = Vec::with_capacity(due.len());
        for id in due {
            let Some(half) = self.half_messages.get(id).copied() else { continue };
            let count = half.checks.saturating_add(1);
            let deadline = now.plus(check_interval_ms(policy, count));
            self.put_half(id, HalfMessage { deadline, checks: count, ..half }, rows);

            self.record_event(NewEvent::new(now, id, EventKind::Checked, u64::from(count)), rows);
            checks.push(TransactionCheck {
                id,
                sent: half.sent,
                check_count: count,
                next: deadline,
            });
        }

        Ok(if checks.is_empty() { Reply::Empty } else { Reply::TransactionChecks { checks } })
    }

    /// Drops all half messages. Returns their number.
    pub(super) fn drop_half_messages(&mut self, rows: &mut Rows) -> u64 {
        let ids: Vec<MessageId> =
            self.half_messages.iter_from(MessageId(0)).map(|(id, _)| id).collect();
        for id in &ids {
            self.remove_half(*id, rows);
            self.discard(*id, rows);
        }
        ids.len() as u64
    }

    /// Forgets the outcomes of half messages when the queue is deleted.
    pub(super) fn forget_outcomes(&mut self, rows: &mut Rows) {
        for number in self.half_messages.clear_outcomes() {
            rows.delete(keys::transaction_outcome(self.id, number));
        }
    }
}
