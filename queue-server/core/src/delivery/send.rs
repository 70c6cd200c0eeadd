//! Applies a send. All checks run before the first change, so either all messages of a batch are
//! stored or none.
//!
//! A stored message becomes visible at once, or is delayed, or is a *half message*, which stays
//! invisible until its transaction is committed. It belongs to the *lane* for its priority, tenant
//! and message group (see `lanes`). A duplicate is not stored (see `dedup`).

use std::collections::BTreeSet;

use tercet_machine::{Context, Layout, Rows, TimestampMs};

use crate::commands::command::NewMessage;
use crate::commands::reply::Reply;
use crate::delivery::dedup::{DedupKey, Duplicate, FirstResult};
use crate::limits::{MAX_DELAY_MS, MAX_HALF_MESSAGES_PER_QUEUE};
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::MessageId;
use crate::model::message::MessageRow;
use crate::model::message_attributes::check_body;
use crate::model::refusal::Refusal;
use crate::order::lane::LaneName;
use crate::queue::state::Queue;
use crate::storage::keys;

/// The remaining capacity of the state machine, over all queues.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SendCapacity {
    /// How many more half messages may be stored. They share a limit with unacked deliveries.
    pub(crate) unsettled: u64,
    /// How many more lanes may be created.
    pub(crate) lanes: u64,
}

impl Queue {
    /// For the refusals, see [`crate::Command::Send`] and [`crate::Command::SendWithKey`].
    pub(crate) fn send(
        &mut self,
        context: &Context,
        key: Option<DedupKey>,
        messages: Vec<NewMessage>,
        capacity: SendCapacity,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let first_result = key.as_ref().and_then(|key| self.first_result(key, context.now, rows));
        if let Some(FirstResult::Send(reply)) = first_result {
            let has_same_count =
                matches!(&reply, Reply::Sent { ids, .. } if ids.len() == messages.len());
            return Refusal::IdempotencyKeyReused.unless(has_same_count).map(|()| reply);
        }
        let duplicate_checks = self.find_duplicates(context.now, &messages, rows);
        let is_new = |index: &usize| {
            duplicate_checks.get(*index).is_none_or(|check| *check == Duplicate::No)
        };
        let new_messages = messages.iter().enumerate().filter(|(index, _)| is_new(index));
        let new_messages: Vec<&NewMessage> = new_messages.map(|(_, message)| message).collect();
        self.check_send(context, &messages, &new_messages)?;
        self.check_lanes(&new_messages, capacity.lanes)?;
        self.check_half_messages(&new_messages, capacity.unsettled)?;
        let reply = self.store_all(context, messages, &duplicate_checks, rows)?;
        if let Some(key) = key {
            let result = FirstResult::Send(reply.clone());
            self.remember_result(key, result, context.now, rows);
        }
        Ok(reply)
    }

    /// Stores the messages that are not duplicates.
    fn store_all(
        &mut self,
        context: &Context,
        messages: Vec<NewMessage>,
        duplicate_checks: &[Duplicate],
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let count = messages.len();
        let mut ids: Vec<MessageId> = Vec::with_capacity(count);
        let (mut first_seq, mut duplicates, mut sequences) = (0, Vec::new(), Vec::new());
        for (index, message) in messages.into_iter().enumerate() {
            let duplicate = duplicate_checks.get(index).copied().unwrap_or(Duplicate::No);
            let (id, sequence) = match duplicate {
                Duplicate::No => self.store(context, message, &mut first_seq, rows)?,
                Duplicate::OfMessage(id, sequence) => (id, sequence),
                Duplicate::InBatch(original_index) => (
                    ids.get(original_index).copied().unwrap_or_default(),
                    sequences.get(original_index).copied().unwrap_or(0),
                ),
            };
            if duplicate != Duplicate::No {
                self.record_event(NewEvent::new(context.now, id, EventKind::Duplicate, 0), rows);
                duplicates.push(u32::try_from(index).unwrap_or(u32::MAX));
            }
            // `sequences` stays empty unless a message has a sequence number. Then the messages
            // without one get 0.
            if sequence > 0 {
                sequences.resize(index, 0);
                sequences.push(sequence);
            }
            ids.push(id);
        }
        if !sequences.is_empty() {
            sequences.resize(count, 0);
        }
        Ok(Reply::Sent { ids, first_seq, duplicates, sequences })
    }

    /// Stores a message. Returns its id and its FIFO sequence number. If it is the first of the
    /// send to become visible at once, `first_seq` is set to its position.
    fn store(
        &mut self,
        context: &Context,
        message: NewMessage,
        first_seq: &mut u64,
        rows: &mut Rows,
    ) -> Result<(MessageId, u64), Refusal> {
        let id = MessageId::new(context.shard, self.id, self.counters.next_message);
        let id = id.ok_or(Refusal::NumbersExhausted)?;
        self.counters.next_message = self.counters.next_message.saturating_add(1);
        let body_bytes = u32::try_from(message.body.len()).unwrap_or(u32::MAX);
        let totals = &mut self.counters.totals;
        totals.sent = totals.sent.saturating_add(1);
        totals.sent_bytes = totals.sent_bytes.saturating_add(body_bytes.into());
        let has_group = !message.group.is_empty();
        // The FIFO sequence number comes from the total of sent messages, which a migration carries
        // over. The counter for message ids starts again in the new shard.
        let sequence = if has_group { totals.sent } else { 0 };
        if let Some(key) = self.dedup_key(&message) {
            let result = FirstResult::Message { id, sequence };
            self.remember_result(key, result, context.now, rows);
        }
        let delay_ms = self.delay_ms(&message);
        let row = MessageRow {
            attribute_bytes: message.attribute_bytes,
            headers: message.headers,
            priority: message.priority,
            tenant: message.tenant,
            group: message.group,
            dedup_id: if has_group { message.dedup_id } else { String::new() },
            sequence,
            ..MessageRow::plain(id, context.now, body_bytes)
        };
        if message.is_half {
            self.add_half_message(&row, rows);
        } else if let Some(due) = self.due_time(&row, delay_ms) {
            self.add_delayed(&MessageRow { enqueued: due, ..row }, rows);
            self.record_event(NewEvent::new(context.now, id, EventKind::Sent, 0), rows);
            self.record_event(NewEvent::new(context.now, id, EventKind::Delayed, due.0), rows);
        } else {
            let seq = if row.is_plain() {
                self.append_packed(&row, rows)
            } else {
                self.append(&row, rows)
            };
            self.record_event(NewEvent::new(context.now, id, EventKind::Sent, seq), rows);
            if *first_seq == 0 {
                *first_seq = seq;
            }
        }
        rows.keep_body(id.body(), message.body);
        Ok((id, sequence))
    }

    fn delay_ms(&self, message: &NewMessage) -> u64 {
        let default_ms = u64::from(self.definition.attributes.delay_s).saturating_mul(1_000);
        message.delay_ms.unwrap_or(default_ms)
    }

    /// When a new message becomes visible. Returns `None` if it is visible at once. With group
    /// batches it does not overtake a delayed message of its message group, even if its own delay
    /// is shorter.
    fn due_time(&mut self, row: &MessageRow, delay_ms: u64) -> Option<TimestampMs> {
        let mut last_due = TimestampMs(0);
        if self.lanes.has_batches() && !row.group.is_empty() {
            let lane = self.get_or_create_lane_for(row);
            last_due = self.lanes.get(lane).map_or(last_due, |lane| lane.last_due);
        }
        (delay_ms > 0 || last_due.0 > 0).then(|| row.sent.plus(delay_ms).max(last_due))
    }

    /// Stores a message that becomes visible at `row.enqueued`.
    pub(crate) fn add_delayed(&mut self, row: &MessageRow, rows: &mut Rows) {
        let key = keys::delayed(self.id, self.counters.delay_generation, row.enqueued, row.id);
        rows.put(key, row.to_bytes());
        self.delays.add(row.enqueued);
        let lane = self.get_or_create_lane_for(row);
        self.lanes.reserve_for_delayed(lane, row.enqueued);
    }

    /// Checks the sizes of the messages and the capacity of the queue. `new_messages` are those of
    /// `messages` that are not duplicates.
    fn check_send(
        &self,
        context: &Context,
        messages: &[NewMessage],
        new_messages: &[&NewMessage],
    ) -> Result<(), Refusal> {
        let refusals = messages.iter().filter_map(|message| self.check_message(message).err());
        refusals.min().map_or(Ok(()), Err)?;
        let count = u64::try_from(new_messages.len()).unwrap_or(u64::MAX);
        let total = self.count().saturating_add(count);
        Refusal::QueueFull
            .unless(count == 0 || total <= self.definition.attributes.max_messages)?;
        let last_count = self.counters.next_message.saturating_add(count.saturating_sub(1));
        Refusal::NumbersExhausted
            .unless(count == 0 || MessageId::new(context.shard, self.id, last_count).is_some())
    }

    /// Checks the room for new lanes. `new_messages` are those
    /// that are not duplicates, and `free_lanes` is how many lanes the state machine may still
    /// create.
    fn check_lanes(&self, new_messages: &[&NewMessage], free_lanes: u64) -> Result<(), Refusal> {
        let names = new_messages.iter().filter(|message| message.needs_own_lane()).map(|message| {
            let name = self.lanes.name(message.priority, &message.tenant, &message.group);
            self.lanes.lane_for_new(name)
        });
        let new_lanes: BTreeSet<LaneName> = names.filter(|name| !self.lanes.exists(name)).collect();
        Refusal::TooManyLanes
            .unless(new_lanes.is_empty() || self.has_lane_capacity(new_lanes.len(), free_lanes))
    }

    fn check_half_messages(&self, messages: &[&NewMessage], capacity: u64) -> Result<(), Refusal> {
        let is_transactional = self.definition.attributes.transaction.is_some();
        let half_count = messages.iter().filter(|message| message.is_half).count();
        let half_count = u64::try_from(half_count).unwrap_or(u64::MAX);
        Refusal::DelayInTransaction.unless(
            !is_transactional || messages.iter().all(|message| self.delay_ms(message) == 0),
        )?;
        Refusal::NotTransactional.unless(half_count == 0 || is_transactional)?;
        let capacity =
            capacity.min(MAX_HALF_MESSAGES_PER_QUEUE.saturating_sub(self.half_messages.len()));
        Refusal::TooManyHalfMessages.unless(half_count <= capacity)
    }

    fn check_message(&self, message: &NewMessage) -> Result<(), Refusal> {
        let max_bytes = self.definition.attributes.max_message_bytes;
        Refusal::DelayOutOfRange.unless(self.delay_ms(message) <= MAX_DELAY_MS)?;
        check_body(&message.body, message.attribute_bytes, max_bytes)
    }
}
