//! Transfers a message from one queue to another, along the route that `route` has found. Dead
//! letters, forwarding and redrives all use this.

use tercet_machine::{Context, Layout as _, Rows};

use crate::commands::outbox_record::{OutboxRecord, TransferRecord, TransferSource};
use crate::migration::state::Migrations;
use crate::model::work_outcome::WorkOutcome;
use crate::queue::transfers::{LeavingMessage, Transit};
use crate::shard::state::Queues;
use crate::transfer::route::{RemoteRoute, Router, TransferRoute};

/// Moves messages between queues. It borrows the queues for one command or record.
pub(crate) struct Transfers<'a> {
    pub(super) queues: &'a mut Queues,
    pub(super) migrations: &'a Migrations,
}

impl<'a> Transfers<'a> {
    pub(crate) const fn new(queues: &'a mut Queues, migrations: &'a Migrations) -> Self {
        Self { queues, migrations }
    }

    pub(super) const fn router(&self) -> Router<'_> {
        Router::new(self.queues, self.migrations)
    }

    /// Moves a message along the route that [`Router::route`] returned.
    pub(crate) fn transfer(
        &mut self,
        context: &Context,
        message: LeavingMessage,
        route: TransferRoute,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let target = match route {
            TransferRoute::Local(target) => target,
            TransferRoute::Remote(route) => {
                let to = route.to;
                let Some(record) = self.put_in_transit(context, message, route, rows) else {
                    return WorkOutcome::NotDue;
                };
                rows.post(to, OutboxRecord::Transfer(vec![record]).to_bytes());
                return WorkOutcome::Done;
            }
        };

        self.queues.change(message.queue, |queue| {
            Transit::of(queue).depart(context.now, &message, target, rows);
        });
        let LeavingMessage { queue: source, row, cause, .. } = message;
        self.queues.change(target, |queue| {
            Transit::of(queue).arrive(context.now, source, cause, row, rows);
        });
        WorkOutcome::Readied(target)
    }

    /// Returns the record that the caller has to post, or `None` if the message stays.
    pub(super) fn put_in_transit(
        &mut self,
        context: &Context,
        LeavingMessage { queue, seq, lease, mut row, cause }: LeavingMessage,
        RemoteRoute { to, id, name, body }: RemoteRoute,
        rows: &mut Rows,
    ) -> Option<TransferRecord> {
        let delivery = self.queues.change(queue, |it| {
            Transit::of(it).begin_transfer(seq, lease, row.enqueued, to.shard, rows)
        })??;

        self.queues.renumber_if_doubtful(context, queue, &mut row, rows);
        let source =
            TransferSource { shard: context.shard, queue, delivery, cause, content: row.content() };
        Some(TransferRecord { source, id, name, row, body })
    }
}
