//! Deletes or retries one message for an operator, in whatever state it is. See
//! `history::change_message`.

use tercet_machine::{Rows, TimestampMs};

use crate::commands::message_change::{MessageChange, MessagePlace};
use crate::model::attempts::DeliveryAttempts;
use crate::model::delay::DelayKey;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::DeliveryNumber;
use crate::model::message::{self, MessageRow};
use crate::parts::half_messages::TransactionOutcome;
use crate::parts::in_flight::Lease;
use crate::queue::state::Queue;
use crate::storage::keys;

/// The state of a message that can be changed.
#[derive(Clone, Copy)]
pub(crate) enum Found {
    Visible(u64),
    Parked(u64),
    Leased(DeliveryNumber, Lease),
    Delayed(DelayKey),
    Half,
}

impl Queue {
    /// The message of a change, if it is still in the place where the leader has found it.
    pub(crate) fn find_changed(
        &self,
        change: &MessageChange,
        rows: &Rows,
    ) -> Option<(Found, MessageRow)> {
        let (found, row) = match change.place {
            MessagePlace::Position(seq) if self.is_visible(seq) => {
                (Found::Visible(seq), self.message(seq, rows)?)
            }
            MessagePlace::Position(seq) if self.is_parked(seq) => {
                (Found::Parked(seq), self.message(seq, rows)?)
            }
            MessagePlace::Position(seq) => {
                let (delivery, lease) = self.leases.at_position(seq)?;
                (Found::Leased(delivery, lease), self.message(seq, rows)?)
            }
            MessagePlace::Delayed(key) => (Found::Delayed(key), self.delayed_message(key, rows)?),
            MessagePlace::Half => {
                (Found::Half, message::read(&keys::half(self.id, change.id), rows)?)
            }
        };

        if row.id == change.id { Some((found, row)) } else { None }
    }

    /// Deletes a message with its body. A half message counts as rolled back.
    pub(crate) fn delete_found(
        &mut self,
        now: TimestampMs,
        found: Found,
        row: &MessageRow,
        rows: &mut Rows,
    ) {
        match found {
            Found::Visible(seq) | Found::Parked(seq) => {
                self.take_unleased(seq, rows);
                self.erase(seq, rows);
            }
            Found::Leased(delivery, _) => self.erase_leased(delivery, rows),
            Found::Delayed(key) => self.erase_delayed(key, rows),
            Found::Half => {
                self.remove_half(row.id, rows);
                self.discard(row.id, rows);
                self.remember_outcome(TransactionOutcome { id: row.id, is_commit: false }, rows);
            }
        }

        self.count_deletion(now, row.id, rows);
    }

    /// Makes a message visible now. One that has used up its attempts starts again, or it would not
    /// be delivered.
    pub(crate) fn retry_found(
        &mut self,
        now: TimestampMs,
        found: Found,
        row: &MessageRow,
        rows: &mut Rows,
    ) {
        self.record_event(NewEvent::new(now, row.id, EventKind::Retried, 0), rows);

        match found {
            Found::Visible(seq) if self.has_exhausted_attempts(&self.attempts.get(seq)) => {
                self.take_attempts(seq, rows);
            }
            Found::Visible(_) | Found::Half => {}
            Found::Parked(seq) => {
                let attempts = self.take_unleased(seq, rows);
                self.retry_at(seq, attempts, row, now, rows);
            }
            Found::Leased(delivery, lease) => {
                self.end_lease(delivery);
                self.retry_at(lease.seq, lease.attempts, row, now, rows);
            }
            Found::Delayed(key) => {
                let row = MessageRow { deliver_at: TimestampMs(0), ..row.clone() };
                self.make_due(key, row, now, rows);
            }
        }
    }

    fn retry_at(
        &mut self,
        seq: u64,
        attempts: DeliveryAttempts,
        row: &MessageRow,
        now: TimestampMs,
        rows: &mut Rows,
    ) {
        let attempts = if self.has_exhausted_attempts(&attempts) {
            DeliveryAttempts::default()
        } else {
            attempts
        };
        self.make_visible(seq, attempts, Some(row.enqueued), now, rows);
    }
}
