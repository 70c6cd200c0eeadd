//! Deletes, retries or moves one message by its id, in whatever state it is.
//!
//! The leader looks the message up, and puts its place into the command, so that its row can be
//! prefetched. If the message has left that place by then, the command is refused.

use bytes::Bytes;
use tercet_machine::{Context, Key, RowSource, Rows, ShardId, StoreFailure, TimestampMs};

use crate::commands::reply::Reply;
use crate::delivery::leases::Lease;
use crate::history::peek::PeekState;
use crate::model::address::{BlockedReason, QueueAddress, TransferTarget};
use crate::model::attempts::DeliveryAttempts;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::{DeliveryNumber, MessageId, QueueId};
use crate::model::message::{self, MessageRow};
use crate::model::refusal::Refusal;
use crate::queue::state::Queue;
use crate::queue_machine::QueueMachine;
use crate::storage::keys;
use crate::timers::due_work::WorkOutcome;
use crate::transfer::local::{LeavingMessage, TransferRoute};
use crate::transfer::remote::TransferCause;

/// What is done with a message.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum MessageAction {
    /// Deletes it.
    #[bilrost(tag(1), message)]
    Delete,
    /// Makes it visible now. A dead letter returns to the queue that it came from.
    #[bilrost(tag(2), message)]
    Retry,
    /// Moves it to this queue.
    #[bilrost(3)]
    Move(QueueAddress),
}

tercet_machine::tagged_enum!(MessageAction::Delete);

/// Where the row of a message is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Oneof)]
enum MessagePlace {
    #[bilrost(1)]
    Position(u64),
    #[bilrost(tag(2), message)]
    Delayed { generation: u32, due: TimestampMs },
    #[bilrost(tag(3), message)]
    Half,
}

tercet_machine::tagged_enum!(MessagePlace::Half);

/// A change of one message, from [`QueueMachine::prepare_change`].
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct MessageChange {
    id: MessageId,
    place: MessagePlace,
    action: MessageAction,
    /// The body, if the message goes to another shard.
    body: Option<Bytes>,
}

/// A change, and what its caller has to check.
#[derive(Clone, Debug)]
pub struct PreparedChange {
    /// The change for [`crate::Command::ChangeMessage`].
    pub change: MessageChange,
    /// When the message was sent.
    pub sent: TimestampMs,
    /// The queue to which it moves, if it does.
    pub target: Option<String>,
}

/// The state of a message that can be changed.
#[derive(Clone, Copy)]
enum Found {
    Visible(u64),
    Leased(DeliveryNumber, Lease),
    Delayed,
    Half,
}

impl MessageAction {
    /// The queue to which a message of the shard `home` moves, if it does.
    fn target<'a>(&'a self, home: ShardId, row: &'a MessageRow) -> Option<TransferTarget<'a>> {
        let target = match self {
            Self::Delete => return None,
            Self::Move(address) => address.target(),
            Self::Retry => {
                let origin = row.origin.as_ref().filter(|_| row.is_dead_letter())?;
                TransferTarget { shard: Some(origin.shard), id: origin.queue, name: &origin.name }
            }
        };
        Some(TransferTarget { shard: target.shard.filter(|shard| *shard != home), ..target })
    }
}

impl MessageChange {
    /// Adds the keys to prefetch.
    pub(crate) fn keys(&self, queue: QueueId, prefetch: &mut Vec<Key>) {
        match self.place {
            MessagePlace::Position(seq) => keys::prefetch_message(queue, seq, prefetch),
            MessagePlace::Delayed { generation, due } => {
                prefetch.push(keys::delayed(queue, generation, due, self.id));
            }
            MessagePlace::Half => prefetch.push(keys::half(queue, self.id)),
        }
    }

    pub(crate) fn body_bytes(&self) -> usize {
        self.body.as_ref().map_or(0, Bytes::len)
    }

    /// Refuses: `ShardOutOfRange`, `RedriveTargetMissing`.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        let MessageAction::Move(address) = &self.action else { return Ok(()) };
        crate::model::address::check_shard(address.shard)?;
        Refusal::RedriveTargetMissing.unless(address.is_valid())
    }
}

impl QueueMachine {
    /// Looks up the message `id` in a queue of the shard `home`. Returns `None` if it is not there.
    /// Errors: the store failed, or a row is damaged.
    pub fn prepare_change(
        &self,
        rows: &dyn RowSource,
        (home, queue): (ShardId, QueueId),
        id: MessageId,
        action: &MessageAction,
    ) -> Result<Option<PreparedChange>, StoreFailure> {
        let Some(queue) = self.live_queue(queue) else { return Ok(None) };
        let found = self.find_in_queue(rows, queue, id)?;
        let Some(found) = found.filter(|found| found.state != PeekState::Rewindable) else {
            return Ok(None);
        };
        let (row, generation) = (&found.message.message, queue.counters.delay_generation);
        let place = match (found.message.position, found.state) {
            (Some(seq), _) => MessagePlace::Position(seq),
            (None, PeekState::Half) => MessagePlace::Half,
            (None, _) => MessagePlace::Delayed { generation, due: row.enqueued },
        };
        let target = action.target(home, row);
        let is_remote = target.is_some_and(|target| self.is_remote(target));
        let body = if is_remote { rows.body(id.body())? } else { None };
        Ok(Some(PreparedChange {
            change: MessageChange { id, place, action: action.clone(), body },
            sent: row.sent,
            target: target.map(|target| target.name.to_owned()),
        }))
    }

    /// Whether a changed message is on its way to another shard (`true`), or is in its place
    /// (`false`). Returns `None` if it has left the queue.
    /// Errors: the store failed, or a row is damaged.
    pub fn is_in_transit(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        id: MessageId,
    ) -> Result<Option<bool>, StoreFailure> {
        let Some(queue) = self.live_queue(queue) else { return Ok(None) };
        let found = self.find_in_queue(rows, queue, id)?;
        let found = found.filter(|found| found.state != PeekState::Rewindable);
        Ok(found.map(|it| it.message.position.is_some_and(|seq| queue.in_transit.contains(&seq))))
    }

    /// For the refusals, see [`crate::Command::ChangeMessage`].
    pub(crate) fn change_message(
        &mut self,
        context: &Context,
        id: QueueId,
        change: &MessageChange,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let queue = self.live_queue(id).ok_or_else(|| self.refusal_for_missing(id))?;
        let (found, row) = queue.find_changed(change, rows).ok_or(Refusal::MessageMissing)?;
        let is_delete = change.action == MessageAction::Delete;
        match found {
            Found::Leased(_, lease) => Refusal::MessageInTransit.unless(!lease.is_in_transit)?,
            Found::Half => Refusal::MessageUncommitted.unless(is_delete)?,
            Found::Visible(_) | Found::Delayed => {}
        }
        if let Some(target) = change.action.target(context.shard, &row) {
            return self.move_message(context, id, (found, &row), (target, change), rows);
        }
        self.change_queue(id, |queue| match is_delete {
            true => queue.delete_found(context.now, found, &row, rows),
            false => queue.retry_found(context.now, found, &row, rows),
        });
        Ok(Reply::Done)
    }

    fn move_message(
        &mut self,
        context: &Context,
        id: QueueId,
        (found, row): (Found, &MessageRow),
        (target, change): (TransferTarget, &MessageChange),
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let queue = self.live_queue(id).ok_or(Refusal::QueueMissing)?;
        if self.is_remote(target) {
            Refusal::QueueMigrating.unless(!self.is_migrating_away(id))?;
            Refusal::TooManyLeased.unless(!queue.is_transit_full())?;
        }
        let attempts = match found {
            Found::Visible(seq) => queue.attempts(seq),
            Found::Leased(_, lease) => lease.attempts,
            Found::Delayed | Found::Half => DeliveryAttempts::default(),
        };
        let origin = match row.origin.clone().filter(|_| row.is_dead_letter()) {
            Some(origin) => origin.redriven_again(),
            None => queue.origin(context.shard, row, attempts, None),
        };
        let keeps_time = matches!(found, Found::Delayed) && change.action != MessageAction::Retry;
        let deliver_at = if keeps_time { row.enqueued } else { row.deliver_at };
        let moved = MessageRow { origin: Some(origin), deliver_at, ..row.clone() };
        let route = match self.route(&target, &moved, change.body.as_ref(), rows) {
            Ok(Some(TransferRoute::Local(to))) if to == id => return Err(Refusal::RedriveToItself),
            Ok(Some(route)) => route,
            // The target has migrated since the lookup.
            Ok(None) => return Err(Refusal::MessageMissing),
            Err(BlockedReason::QueueMissing) => return Err(Refusal::RedriveTargetMissing),
            Err(BlockedReason::QueueFull) => return Err(Refusal::TargetFull),
        };
        let (seq, lease) = match found {
            Found::Visible(seq) => (seq, None),
            Found::Leased(delivery, lease) => (lease.seq, Some((delivery, attempts))),
            Found::Delayed | Found::Half => {
                let seq = self.change_queue(id, |queue| queue.make_due(row, context.now, rows));
                (seq.ok_or(Refusal::QueueMissing)?, None)
            }
        };
        let due = if matches!(found, Found::Delayed) { row.enqueued } else { TimestampMs(0) };
        let cause = TransferCause::Move { seq, due };
        let message = LeavingMessage { queue: id, seq, lease, row: moved, cause };
        match self.transfer(context, message, route, rows) {
            WorkOutcome::NotDue => Err(Refusal::NumbersExhausted),
            WorkOutcome::Readied(_) => Ok(Reply::Done),
            WorkOutcome::Done => Ok(Reply::InTransit),
        }
    }
}

impl Queue {
    /// The lease of the message at `seq`. Without group batches this scans every lease.
    pub(crate) fn lease_at(&self, seq: u64) -> Option<(DeliveryNumber, Lease)> {
        if self.is_in_batch_lane(seq) {
            let delivery = *self.batch_leases.get(&seq)?;
            return Some((delivery, *self.leases.get(delivery)?));
        }
        let mut leases = self.leases.iter();
        leases.find(|(_, lease)| lease.seq == seq).map(|(delivery, lease)| (delivery, *lease))
    }

    fn find_changed(&self, change: &MessageChange, rows: &Rows) -> Option<(Found, MessageRow)> {
        let (found, row) = match change.place {
            MessagePlace::Position(seq) if self.is_visible(seq) => {
                (Found::Visible(seq), self.message(seq, rows)?)
            }
            MessagePlace::Position(seq) => {
                let (delivery, lease) = self.lease_at(seq)?;
                (Found::Leased(delivery, lease), self.message(seq, rows)?)
            }
            MessagePlace::Delayed { generation, due } => {
                let row = message::read(&keys::delayed(self.id, generation, due, change.id), rows);
                (Found::Delayed, row.filter(|_| generation == self.counters.delay_generation)?)
            }
            MessagePlace::Half => {
                (Found::Half, message::read(&keys::half(self.id, change.id), rows)?)
            }
        };
        (row.id == change.id).then_some((found, row))
    }

    fn delete_found(&mut self, now: TimestampMs, found: Found, row: &MessageRow, rows: &mut Rows) {
        match found {
            Found::Visible(seq) => {
                self.withdraw(seq, rows);
                self.erase(seq, rows);
            }
            Found::Leased(delivery, lease) => {
                self.end_lease(delivery);
                self.erase(lease.seq, rows);
            }
            Found::Delayed => self.erase_delayed(row, rows),
            Found::Half => {
                self.remove_half(row.id, rows);
                self.discard(row.id, rows);
            }
        }
        self.counters.totals.purged = self.counters.totals.purged.saturating_add(1);
        self.record_event(NewEvent::new(now, row.id, EventKind::Deleted, 0), rows);
    }

    /// A message that has used up its attempts starts again, or it would not be delivered.
    fn retry_found(&mut self, now: TimestampMs, found: Found, row: &MessageRow, rows: &mut Rows) {
        self.record_event(NewEvent::new(now, row.id, EventKind::Retried, 0), rows);
        match found {
            Found::Visible(seq) if self.has_exhausted_attempts(&self.attempts(seq)) => {
                self.take_attempts(seq, rows);
            }
            Found::Visible(_) | Found::Half => {}
            Found::Leased(delivery, lease) => {
                let attempts = Some(lease.attempts).filter(|it| !self.has_exhausted_attempts(it));
                self.end_lease(delivery);
                self.make_visible(
                    lease.seq,
                    attempts.unwrap_or_default(),
                    Some(row.enqueued),
                    now,
                    rows,
                );
            }
            Found::Delayed => {
                self.make_due(&MessageRow { deliver_at: TimestampMs(0), ..row.clone() }, now, rows);
            }
        }
    }
}
