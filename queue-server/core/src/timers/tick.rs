//! Applies a *tick*: the command that does all work that depends on time. It ends expired leases
//! and delays, moves dead letters, drops messages that have outlived the retention, and erases the
//! rows of dropped messages.
//!
//! The leader selects the items (see `work_finder`). Other commands may be applied before the tick,
//! so each item is checked again here, and does nothing if it is no longer due.

use std::collections::BTreeSet;

use bytes::Bytes;
use tercet_machine::{Context, Count as _, Rows};

use crate::commands::due_work::{DedupLookup, DueWork};
use crate::commands::migration::MigrationBatch;
use crate::limits::MAX_TICK_ITEMS;
use crate::migration::state::{Migrations, Migrator};
use crate::model::ids::QueueId;
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::model::work_outcome::WorkOutcome;
use crate::queue::tick_work::TickWork;
use crate::queue::transfers::Transit;
use crate::shard::state::Queues;
use crate::topic::state::{TopicCommands, Topics};
use crate::transfer::fan_out::{OutgoingCopies, fill_in_bodies};
use crate::transfer::forward::WaitingMessage;
use crate::transfer::local::Transfers;
use crate::transfer::redrive_job::Redrives;

/// Applies the items of a tick. It borrows all state of the shard for one command.
pub(crate) struct Ticker<'a> {
    queues: &'a mut Queues,
    migrations: &'a mut Migrations,
    redrives: &'a mut Redrives,
    topics: &'a mut Topics,
    /// The copies for other shards, which are posted together at the end.
    outgoing: OutgoingCopies,
    /// The queues whose dead letters stay in this tick, because their target is over its quota.
    blocked: BTreeSet<QueueId>,
}

impl<'a> Ticker<'a> {
    pub(crate) fn new(
        queues: &'a mut Queues,
        migrations: &'a mut Migrations,
        redrives: &'a mut Redrives,
        topics: &'a mut Topics,
    ) -> Self {
        Self {
            queues,
            migrations,
            redrives,
            topics,
            outgoing: OutgoingCopies::default(),
            blocked: BTreeSet::new(),
        }
    }

    /// For the refusals, see [`crate::Command::Tick`].
    pub(crate) fn tick(
        mut self,
        context: &Context,
        mut items: Vec<DueWork>,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        if !(1..=MAX_TICK_ITEMS).contains(&items.len()) {
            return Err(Refusal::CountOutOfRange);
        }
        fill_in_bodies(self.queues, &mut items, rows);

        let mut applied: u32 = 0;
        let mut readied = BTreeSet::new();
        for item in items {
            let outcomes = match item {
                DueWork::Redrive { queue, batch } => {
                    let mut transfers = Transfers::new(self.queues, self.migrations);
                    self.redrives.step(context, &mut transfers, queue, batch, rows)
                }
                item => vec![self.apply_item(context, item, rows)],
            };

            for outcome in &outcomes {
                if let WorkOutcome::Readied(queue) = outcome {
                    readied.insert(*queue);
                }
            }
            if outcomes.iter().any(|outcome| !matches!(outcome, WorkOutcome::NotDue)) {
                applied.increase(1);
            }
        }

        self.outgoing.post(rows);
        Ok(Reply::Ticked { applied, readied: readied.into_iter().collect() })
    }

    /// Applies any item but a redrive.
    fn apply_item(&mut self, context: &Context, item: DueWork, rows: &mut Rows) -> WorkOutcome {
        let now = context.now;
        let row = item.position().and_then(|(id, seq)| self.queues.get(id)?.message(seq, rows));

        match (item, row) {
            (DueWork::Lease { queue, delivery, seq }, Some(row)) => {
                let outcome = self.change_live(queue, |it| {
                    it.end_expired_lease(context, delivery, seq, &row, rows)
                });
                let message = WaitingMessage { queue, seq, row, body: None };
                self.move_if_dead_letter(context, message, rows).unwrap_or(outcome)
            }
            (DueWork::Wake { queue, seq }, Some(row)) => {
                let outcome = self.change_live(queue, |it| it.wake(seq, &row, now, rows));
                let message = WaitingMessage { queue, seq, row, body: None };
                self.move_if_dead_letter(context, message, rows).unwrap_or(outcome)
            }
            (DueWork::DeadLetter { queue, seq, body }, Some(row)) => {
                let message = WaitingMessage { queue, seq, row, body };
                Transfers::new(self.queues, self.migrations).dead_letter(context, message, rows)
            }
            (DueWork::Forward { queue, seq, body, lookup }, Some(row)) => {
                self.forward(context, WaitingMessage { queue, seq, row, body }, lookup, rows)
            }
            (DueWork::ForwardBatch { queue, copies }, _) => {
                self.forward_batch(context, queue, copies, rows)
            }
            (DueWork::Migrate { queue, batch }, _) => self.migrate(context, queue, &batch, rows),
            (DueWork::MissingBody { queue, seq }, _) => {
                self.change_live(queue, |it| it.drop_without_body(seq, now, rows))
            }
            (DueWork::EndSubscription { queue }, _) => {
                TopicCommands::new(self.topics, self.queues, self.migrations, self.redrives)
                    .end_subscription(now, queue, rows)
            }
            (DueWork::Expire { queue, seq }, Some(row)) => {
                self.change_any(queue, rows, |it, rows| it.expire(seq, row.enqueued, now, rows))
            }
            (DueWork::ExpireRetained { queue, seq }, Some(row)) => {
                self.change_any(queue, rows, |it, _| it.expire_retained(seq, row.enqueued, now))
            }
            (DueWork::Delay { queue, key }, _) => {
                self.change_any(queue, rows, |it, rows| it.end_delay(key, now, rows))
            }
            (DueWork::CorrectDelays { queue, delayed, from, next }, _) => {
                self.change_any(queue, rows, |it, rows| {
                    it.correct_delays(&delayed, from, next, now, rows)
                })
            }
            (DueWork::DedupPacks { queue, packs }, _) => {
                self.change_any(queue, rows, |it, rows| it.end_dedup_packs(&packs, now, rows))
            }
            (DueWork::Events { queue, from, to }, _) => {
                self.change_any(queue, rows, |it, rows| it.erase_events(from..to, now, rows))
            }
            #[expect(
                clippy::redundant_closure_for_method_calls,
                reason = "the method's path would fix the lifetime of `TickWork`"
            )]
            (DueWork::Erase { queue }, _) => {
                self.change_any(queue, rows, |it, rows| it.erase_batch(rows))
            }
            (DueWork::ResumeLanes { queue }, _) => {
                self.change_any(queue, rows, |it, _| it.resume_lanes())
            }
            (DueWork::EndOverrides { queue }, _) => {
                self.change_live(queue, |it| it.end_overrides(now, rows))
            }
            (DueWork::Block { queue, reason, is_forward }, _) => {
                if !is_forward {
                    self.blocked.insert(queue);
                }
                self.change_live(queue, |it| it.block(reason, is_forward, now))
            }
            (DueWork::RateSlots { queue }, _) => {
                self.change_any(queue, rows, |it, _| it.end_due_slots(now))
            }
            (DueWork::Redrive { .. }, _) | (_, None) => WorkOutcome::NotDue,
        }
    }

    /// Forwards one copy. `lookup` names the deduplication id that was prefetched for it.
    fn forward(
        &mut self,
        context: &Context,
        message: WaitingMessage,
        lookup: Option<DedupLookup>,
        rows: &mut Rows,
    ) -> WorkOutcome {
        self.queues.change(message.queue, |queue| Transit::of(queue).end_forward_turn(message.seq));
        let Some(endpoint) = self.topics.endpoint_queue(message.queue) else {
            return WorkOutcome::NotDue;
        };

        let row = &message.row;
        let lookup = lookup.filter(|it| it.group == row.group && it.id == row.dedup_id);
        let prefetched = lookup.map(|it| it.queue);
        let mut transfers = Transfers::new(self.queues, self.migrations);
        transfers.forward(
            context,
            message,
            endpoint,
            prefetched.as_slice(),
            &mut self.outgoing,
            rows,
        )
    }

    fn forward_batch(
        &mut self,
        context: &Context,
        id: QueueId,
        copies: Vec<(u64, Bytes)>,
        rows: &mut Rows,
    ) -> WorkOutcome {
        if let Some((seq, _)) = copies.first() {
            self.queues.change(id, |queue| Transit::of(queue).end_forward_turn(*seq));
        }
        let Some(endpoint) = self.topics.endpoint_queue(id) else { return WorkOutcome::NotDue };

        let mut transfers = Transfers::new(self.queues, self.migrations);
        transfers.forward_batch(context, id, endpoint, copies, &mut self.outgoing, rows)
    }

    fn migrate(
        &mut self,
        context: &Context,
        id: QueueId,
        batch: &MigrationBatch,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let outcome =
            Migrator::new(self.migrations, self.queues).send_batch(context, id, batch, rows);

        // Redrives do not migrate with their queue.
        if self.queues.live(id).is_none() {
            self.redrives.forget(id, rows);
        }
        outcome
    }

    /// Applies an item to a queue that is neither deleted nor migrated.
    fn change_live(
        &mut self,
        id: QueueId,
        apply: impl FnOnce(&mut TickWork) -> WorkOutcome,
    ) -> WorkOutcome {
        if self.queues.live(id).is_none() {
            return WorkOutcome::NotDue;
        }
        self.queues
            .change(id, |queue| apply(&mut TickWork::of(queue)))
            .unwrap_or(WorkOutcome::NotDue)
    }

    /// Applies an item to any queue. It may erase the last remains of a deleted one.
    fn change_any(
        &mut self,
        id: QueueId,
        rows: &mut Rows,
        apply: impl FnOnce(&mut TickWork, &mut Rows) -> WorkOutcome,
    ) -> WorkOutcome {
        let outcome = self.queues.change(id, |queue| apply(&mut TickWork::of(queue), rows));
        self.queues.forget_if_erased(id, rows);
        outcome.unwrap_or(WorkOutcome::NotDue)
    }

    /// Moves a message that is parked as a dead letter, if that needs no further tick. Returns
    /// `None` if nothing has changed.
    fn move_if_dead_letter(
        &mut self,
        context: &Context,
        message: WaitingMessage,
        rows: &mut Rows,
    ) -> Option<WorkOutcome> {
        if self.blocked.contains(&message.queue)
            || !self.queues.live(message.queue)?.is_parked_dead_letter(message.seq)
        {
            return None;
        }

        match Transfers::new(self.queues, self.migrations).dead_letter(context, message, rows) {
            WorkOutcome::NotDue => None,
            outcome => Some(outcome),
        }
    }
}
