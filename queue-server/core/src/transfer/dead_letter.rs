//! Dead letters: a message that could not be consumed, or that is too old, moves to the queue of
//! its dead-letter policy. The end of the retention makes a message a dead letter once between two
//! redrives, so that queues which are each other's dead-letter queues do not keep it for ever.
//!
//! If that queue does not accept it, the message stays in its source queue: a visible message stays
//! visible, and any other is parked. The dead letters of the queue are then *blocked*. They share
//! one retry time, at which only one of them is tried. So the work does not grow with their number.

use tercet_machine::{Context, Rows, StoreFailure, TimestampMs};

use crate::commands::due_work::DueWork;
use crate::commands::outbox_record::TransferCause;
use crate::model::work_outcome::WorkOutcome;
use crate::queue::dead_letters::DeadLetterFate;
use crate::queue::state::Queue;
use crate::queue::transfers::{LeavingMessage, Transit};
use crate::shard::body_reader::{BodyForTick, BodyReader};
use crate::transfer::forward::WaitingMessage;
use crate::transfer::local::Transfers;
use crate::transfer::route::Router;

impl Transfers<'_> {
    /// Moves a parked dead letter, or a visible message that is too old, to the dead-letter queue.
    pub(crate) fn dead_letter(
        &mut self,
        context: &Context,
        message: WaitingMessage,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let WaitingMessage { queue: id, seq, mut row, body } = message;
        let now = context.now;
        let Some(queue) = self.queues.live(id) else { return WorkOutcome::NotDue };
        match queue.dead_letter_fate(seq, &row, now) {
            DeadLetterFate::Moves => {}
            DeadLetterFate::NotDue => return WorkOutcome::NotDue,
            DeadLetterFate::Ends => {
                let outcome = self
                    .queues
                    .change(id, |queue| Transit::of(queue).end_dead_letter(seq, &row, now, rows));
                return outcome.unwrap_or(WorkOutcome::NotDue);
            }
        }

        let Some(policy) = &queue.attributes().dead_letter else { return WorkOutcome::NotDue };
        if queue.dead_letter_retry_at() > now {
            return WorkOutcome::NotDue;
        }

        let router = self.router();
        let address = policy.address();
        if router.is_remote(address.target()) && !router.can_transfer_from(queue) {
            // At the limit on messages in transit, the next answer makes the dead letters due
            // again.
            if !queue.can_send_dead_letter() {
                return WorkOutcome::NotDue;
            }
            // The queue is migrating away.
            self.queues.change(id, |queue| queue.postpone_dead_letters(now));
            return WorkOutcome::Done;
        }

        let attempts = queue.attempts_of(seq);
        let reason = queue.dead_letter_reason(&attempts, policy.count);
        row.origin = Some(Box::new(queue.origin(context.shard, &row, attempts, Some(reason))));

        match router.route(&address.target(), &row, body.as_ref(), rows) {
            Ok(None) => WorkOutcome::NotDue,
            Ok(Some(route)) => {
                let cause = TransferCause::DeadLetter(reason);
                let message = LeavingMessage { queue: id, seq, lease: None, row, cause };
                self.transfer(context, message, route, rows)
            }
            Err(blocked) => {
                self.queues.change(id, |it| {
                    it.record_dead_letter_blocked(row.id, blocked, now, rows);
                });
                WorkOutcome::Done
            }
        }
    }
}

impl Router<'_> {
    /// The items for up to `count` parked dead letters.
    pub(crate) fn find_parked_dead_letters(
        &self,
        queue: &Queue,
        count: usize,
        now: TimestampMs,
        bodies: &mut BodyReader,
    ) -> Result<Vec<DueWork>, StoreFailure> {
        let seqs = queue.parts().parked.list_dead_letters(count);
        let mut items = Vec::new();
        let mut moving = Vec::new();
        for (seq, row) in seqs.iter().zip(queue.read_messages(bodies.rows(), &seqs)?) {
            if row.is_some_and(|row| queue.still_moves(*seq, &row, now)) {
                moving.push(*seq);
            } else {
                items.push(DueWork::DeadLetter { queue: queue.id(), seq: *seq, body: None });
            }
        }

        // The messages that cannot move any more go first. A failed retry in the same tick would
        // delay them.
        if items.is_empty() {
            items = self.dead_letter_items(queue, moving, bodies)?;
        }
        Ok(items)
    }

    /// The items that move the messages at `seqs`. While the move is likely to fail, only the first
    /// message is tried.
    pub(crate) fn dead_letter_items(
        &self,
        queue: &Queue,
        mut seqs: Vec<u64>,
        bodies: &mut BodyReader,
    ) -> Result<Vec<DueWork>, StoreFailure> {
        let policy = queue.attributes().dead_letter.as_ref();
        let is_remote = policy.is_some_and(|policy| self.is_remote(policy.address().target()));
        let is_stuck = is_remote && !self.can_transfer_from(queue);
        if is_stuck || queue.dead_letter_blocked().is_some() {
            seqs.truncate(1);
        }

        let mut items = Vec::new();
        for seq in seqs {
            match bodies.read_if(is_remote && !is_stuck, queue.id_at(seq))? {
                BodyForTick::Found(body) => {
                    items.push(DueWork::DeadLetter { queue: queue.id(), seq, body });
                }
                BodyForTick::TickFull => break,
                BodyForTick::Missing => items.push(DueWork::MissingBody { queue: queue.id(), seq }),
            }
        }
        Ok(items)
    }
}
