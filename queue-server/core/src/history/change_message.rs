//! Deletes, retries or moves one message by its id, in whatever state it is.
//!
//! The leader looks the message up, and puts its place into the command, so that its row can be
//! prefetched. If the message has left that place by then, the command is refused.

use bytes::Bytes;
use tercet_machine::{Context, Rows, ShardId, StoreFailure, TimestampMs};

use crate::commands::message_change::{MessageAction, MessageChange, MessagePlace};
use crate::commands::outbox_record::TransferCause;
use crate::history::find_message::LocatedMessage;
use crate::history::peek::{PeekState, QueueReader};
use crate::migration::state::Migrations;
use crate::model::address::{BlockedReason, TransferTarget};
use crate::model::attempts::DeliveryAttempts;
use crate::model::ids::{MessageId, QueueId};
use crate::model::message::MessageRow;
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::model::work_outcome::WorkOutcome;
use crate::queue::changes::Found;
use crate::queue::state::Queue;
use crate::queue::transfers::LeavingMessage;
use crate::shard::state::Queues;
use crate::transfer::local::Transfers;
use crate::transfer::route::{Router, TransferRoute};

/// A change, and what its caller has to check.
#[derive(Clone, Debug)]
pub struct PreparedChange {
    /// The change for [`crate::Command::ChangeMessage`].
    pub change: MessageChange,
    /// When the message was sent.
    pub sent: TimestampMs,
    /// The queue to which it moves, if it does.
    pub target: Option<String>,
    /// Whether it is an undecided half message.
    pub is_half: bool,
}

impl QueueReader<'_> {
    /// Looks up the message `id`, and builds the change for it. `home` is this shard. Returns
    /// `None` if the message is not in the queue.
    pub(crate) fn prepare_change(
        self,
        router: Router,
        home: ShardId,
        id: MessageId,
        action: &MessageAction,
    ) -> Result<Option<PreparedChange>, StoreFailure> {
        let Self { queue, rows } = self;
        let Some(found) = self.find_unacked(id)? else { return Ok(None) };
        let place = match (found.message.position, found.state) {
            (Some(seq), _) => MessagePlace::Position(seq),
            (None, PeekState::Half) => MessagePlace::Half,
            (None, _) => match queue.parts().delays.find(rows, id)? {
                Some(key) => MessagePlace::Delayed(key),
                None => return Ok(None),
            },
        };

        let row = &found.message.message;
        let target = action.target(home, row);
        let is_remote = target.is_some_and(|target| router.is_remote(target));
        // A message in transit has no body here either, but that one is not lost.
        let is_in_transit =
            found.message.position.is_some_and(|seq| queue.parts().leases.is_in_transit(seq));
        let body = if is_remote && !is_in_transit {
            Some(rows.body(id.body())?.unwrap_or_default())
        } else {
            None
        };

        Ok(Some(PreparedChange {
            is_half: found.state == PeekState::Half,
            change: MessageChange { id, place, action: action.clone(), body },
            sent: row.sent,
            target: target.map(|target| target.name.to_owned()),
        }))
    }

    /// Whether a message is on its way to another shard. Returns `None` if it has left the queue.
    pub(crate) fn is_in_transit(self, id: MessageId) -> Result<Option<bool>, StoreFailure> {
        let Some(found) = self.find_unacked(id)? else { return Ok(None) };
        Ok(Some(
            found.message.position.is_some_and(|seq| self.queue.parts().leases.is_in_transit(seq)),
        ))
    }

    fn find_unacked(self, id: MessageId) -> Result<Option<LocatedMessage>, StoreFailure> {
        Ok(self.find(id)?.filter(|found| found.state != PeekState::Rewindable))
    }
}

/// Applies one change to a message of one queue.
pub(crate) struct MessageChanger<'a> {
    queues: &'a mut Queues,
    migrations: &'a Migrations,
    queue: QueueId,
    change: &'a MessageChange,
}

impl<'a> MessageChanger<'a> {
    pub(crate) const fn new(
        queues: &'a mut Queues,
        migrations: &'a Migrations,
        queue: QueueId,
        change: &'a MessageChange,
    ) -> Self {
        Self { queues, migrations, queue, change }
    }

    /// For the refusals, see [`crate::Command::ChangeMessage`].
    pub(crate) fn apply(self, context: &Context, rows: &mut Rows) -> Result<Reply, Refusal> {
        let queue = self.migrations.find_live(self.queues, self.queue)?;
        let (found, row) = queue.find_changed(self.change, rows).ok_or(Refusal::MessageMissing)?;
        let is_delete = self.change.action == MessageAction::Delete;
        match found {
            Found::Leased(_, lease) if lease.is_in_transit => {
                return Err(Refusal::MessageInTransit);
            }
            Found::Half if !is_delete => return Err(Refusal::MessageUncommitted),
            _ => {}
        }

        if let Some(target) = self.change.action.target(context.shard, &row) {
            return self.move_message(context, found, &row, target, rows);
        }

        self.queues.change(self.queue, |queue| {
            if is_delete {
                queue.delete_found(context.now, found, &row, rows);
            } else {
                queue.retry_found(context.now, found, &row, rows);
            }
        });
        Ok(Reply::Done)
    }

    fn move_message(
        self,
        context: &Context,
        found: Found,
        row: &MessageRow,
        target: TransferTarget,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let id = self.queue;
        let queue = self.queues.live(id).ok_or(Refusal::QueueMissing)?;
        let router = Router::new(self.queues, self.migrations);
        if router.is_remote(target) {
            if self.migrations.is_migrating_away(id) {
                return Err(Refusal::QueueMigrating);
            }
            if queue.is_transit_full() {
                return Err(Refusal::TooManyLeased);
            }
        }

        let moved = self.row_for_target(context.shard, queue, found, row);
        let route = match router.route(&target, &moved, self.change.body.as_ref(), rows) {
            Ok(Some(TransferRoute::Local(to))) if to == id => return Err(Refusal::RedriveToItself),
            Ok(Some(route)) => route,
            Ok(None) if self.change.body.as_ref().is_some_and(Bytes::is_empty) => {
                return Err(Refusal::BodyEmpty);
            }
            // The target has migrated since the lookup.
            Ok(None) => return Err(Refusal::MessageMissing),
            Err(BlockedReason::QueueMissing) => return Err(Refusal::RedriveTargetMissing),
            Err(_) => return Err(Refusal::TargetFull),
        };

        // Only a message with a position can leave, so a delayed one gets one first.
        let (seq, lease) = match found {
            Found::Visible(seq) | Found::Parked(seq) => (seq, None),
            Found::Leased(delivery, lease) => (lease.seq, Some(delivery)),
            Found::Delayed(key) => {
                let seq = self
                    .queues
                    .change(id, |queue| queue.make_due(key, row.clone(), context.now, rows));
                (seq.ok_or(Refusal::QueueMissing)?, None)
            }
            Found::Half => return Err(Refusal::MessageUncommitted),
        };
        let due = if matches!(found, Found::Delayed(_)) { row.enqueued } else { TimestampMs(0) };
        let cause = TransferCause::Move { seq, due };
        let message = LeavingMessage { queue: id, seq, lease, row: moved, cause };

        match Transfers::new(self.queues, self.migrations).transfer(context, message, route, rows) {
            WorkOutcome::NotDue => Err(Refusal::NumbersExhausted),
            WorkOutcome::Readied(_) => Ok(Reply::Done),
            WorkOutcome::Done => Ok(Reply::InTransit),
        }
    }

    /// The row of a message that moves. It records the origin, and keeps a delay unless the change
    /// is a retry.
    fn row_for_target(
        &self,
        shard: ShardId,
        queue: &Queue,
        found: Found,
        row: &MessageRow,
    ) -> MessageRow {
        let attempts = match found {
            Found::Visible(seq) | Found::Parked(seq) => queue.attempts_of(seq),
            Found::Leased(_, lease) => lease.attempts,
            Found::Delayed(_) | Found::Half => DeliveryAttempts::default(),
        };
        let origin = match &row.origin {
            Some(origin) if row.is_dead_letter() => origin.clone().redriven_again(),
            _ => queue.origin(shard, row, attempts, None),
        };

        let keeps_time =
            matches!(found, Found::Delayed(_)) && self.change.action != MessageAction::Retry;
        let deliver_at = if keeps_time { row.enqueued } else { row.deliver_at };
        MessageRow { origin: Some(Box::new(origin)), deliver_at, ..row.clone() }
    }
}
