//! Applies a send. All checks run before the first change, so either all messages of a batch are
//! stored or none.
//!
//! A stored message becomes visible at once, or is delayed, or is a *half message*, which stays
//! invisible until its transaction is committed. It belongs to the *lane* for its priority, tenant
//! and message group (see `lanes`). A duplicate is not stored (see `dedup`).

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use bytes::Bytes;
use smallvec::SmallVec;
use tercet_machine::{Context, Count as _, Rows, TimestampMs};

use crate::collections::packed_map::narrow;
use crate::commands::command::NewMessage;
use crate::limits::{MAX_DELAY_MS, MAX_HALF_MESSAGES_PER_QUEUE};
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::MessageId;
use crate::model::message::MessageRow;
use crate::model::message_attributes::plain_len;
use crate::model::queue_kind::QueueKind;
use crate::model::refusal::Refusal;
use crate::model::reply::{Accepted, Reply};
use crate::parts::dedup::{DedupKey, FirstResult};
use crate::parts::ready::lane::LaneName;
use crate::parts::unique_keys::OwnerPlace;
use crate::queue::duplicates::Duplicate;
use crate::queue::state::{Queue, Usage};

/// A value for each message of a send or publish. Most have one message, which takes no allocation.
pub(crate) type PerMessage<T> = SmallVec<[T; 1]>;

/// The messages of one send or publish, in order.
#[derive(Default)]
pub(crate) struct Acceptances(PerMessage<Accepted>);

/// The per-message lists of [`Reply::Sent`] and [`Reply::Published`].
pub(crate) struct AcceptedLists {
    pub(crate) ids: Vec<MessageId>,
    /// Empty if no message has a FIFO sequence number.
    pub(crate) sequences: Vec<u64>,
    /// A single time if all messages share it.
    pub(crate) sent: Vec<TimestampMs>,
}

impl Acceptances {
    pub(crate) fn push(&mut self, accepted: Accepted) {
        self.0.push(accepted);
    }

    /// The message that a duplicate repeats.
    pub(crate) fn original(&self, duplicate: Duplicate) -> Option<Accepted> {
        match duplicate {
            Duplicate::No => None,
            Duplicate::OfMessage(original) => Some(original),
            Duplicate::InBatch(index) => self.0.get(index).copied(),
        }
    }

    /// Turns the messages into the lists of a reply.
    pub(crate) fn finish(self) -> AcceptedLists {
        let messages = self.0.as_slice();
        let ids = messages.iter().map(|message| message.id).collect();

        let sequences = if messages.iter().any(|message| message.sequence > 0) {
            messages.iter().map(|message| message.sequence).collect()
        } else {
            Vec::new()
        };

        let has_one_time = messages.is_sorted_by(|one, next| one.sent == next.sent);
        let times = if has_one_time { 1 } else { messages.len() };
        let sent = messages.iter().take(times).map(|message| message.sent).collect();

        AcceptedLists { ids, sequences, sent }
    }
}

/// Collects the reply to a send while its messages are stored.
struct SendOutcome {
    messages: Acceptances,
    /// The indexes of the messages that are duplicates.
    duplicates: Vec<u32>,
    /// The position of the first message that is visible at once.
    first_seq: Option<NonZeroU64>,
}

impl SendOutcome {
    fn with_capacity(count: usize) -> Self {
        let messages = Acceptances(PerMessage::with_capacity(count));
        Self { messages, duplicates: Vec::new(), first_seq: None }
    }

    fn push_duplicate(&mut self, original: Accepted) {
        self.duplicates.push(narrow(self.messages.0.len() as u64));
        self.messages.push(original);
    }

    fn into_reply(self) -> Reply {
        let AcceptedLists { ids, sequences, sent } = self.messages.finish();
        let first_seq = self.first_seq.map_or(0, NonZeroU64::get);
        Reply::Sent { ids, first_seq, duplicates: self.duplicates, sequences, sent }
    }
}

impl Queue {
    /// For the refusals, see [`crate::Command::Send`] and [`crate::Command::SendWithKey`].
    /// `capacity` is what is left of the limits of the shard.
    pub(crate) fn send(
        &mut self,
        context: &Context,
        key: Option<DedupKey>,
        messages: Vec<NewMessage>,
        capacity: Usage,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        if let Some(reply) = self.first_reply(key.as_ref(), messages.len(), context.now, rows) {
            return reply;
        }

        let keys = messages.iter().map(|message| self.dedup_key(&message.group, &message.dedup_id));
        let keys: PerMessage<_> = keys.collect();
        let mut duplicate_checks = self.find_duplicates(context.now, &keys, rows);
        self.find_taken_keys(&messages, &mut duplicate_checks);

        self.check_all(context, &messages, &duplicate_checks, capacity)?;
        let reply = self.store_all(context, messages, keys, &duplicate_checks, rows)?;

        if let Some(key) = key {
            let result = FirstResult::Send(reply.clone());
            self.remember_result(key, result, context.now, rows);
        }
        Ok(reply)
    }

    /// Checks all messages, and the capacity for those that are not duplicates.
    fn check_all(
        &self,
        context: &Context,
        messages: &[NewMessage],
        duplicate_checks: &[Duplicate],
        capacity: Usage,
    ) -> Result<(), Refusal> {
        let new = messages.iter().zip(duplicate_checks).filter(|(_, it)| **it == Duplicate::No);
        let new_messages: PerMessage<&NewMessage> = new.map(|(message, _)| message).collect();
        self.check_send(context, messages, &new_messages)?;
        self.check_lanes(&new_messages, capacity.lanes)?;
        self.check_half_messages(&new_messages, capacity.half_messages)
    }

    /// Stores the messages that are not duplicates. Neighbours that go to the same lane at the same
    /// time form a *run*, which is enqueued in one step.
    fn store_all(
        &mut self,
        context: &Context,
        messages: Vec<NewMessage>,
        dedup_keys: PerMessage<Option<DedupKey>>,
        duplicate_checks: &[Duplicate],
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let mut outcome = SendOutcome::with_capacity(messages.len());
        let mut run = PerMessage::with_capacity(messages.len());

        let checks = dedup_keys.into_iter().zip(duplicate_checks);
        let mut batch = messages.into_iter().zip(checks).peekable();
        while let Some((message, (dedup_key, duplicate))) = batch.next() {
            if let Some(original) = outcome.messages.original(*duplicate) {
                let event = NewEvent::new(context.now, original.id, EventKind::Duplicate, 0);
                self.record_event(event, rows);
                outcome.push_duplicate(original);
                continue;
            }

            let accepted = self.accept(context, &message.group, dedup_key, rows)?;
            outcome.messages.push(accepted);
            if message.is_half {
                self.store_half_message(message, accepted, rows);
                continue;
            }

            let delay_ms = message.delay_ms;
            let is_continued = batch.peek().is_some_and(|(next, (_, check))| {
                **check == Duplicate::No && have_same_fate(&message, next)
            });
            let row = self.store_body(message, accepted, rows);
            self.remove_replaced(&row, context.now, rows);
            run.push(row);

            if !is_continued {
                let event = NewEvent::new(context.now, accepted.id, EventKind::Sent, 0);
                let seq = self.end_run(&mut run, delay_ms, event, rows);
                outcome.first_seq = outcome.first_seq.or(seq);
            }
        }

        Ok(outcome.into_reply())
    }

    /// Stores a message that stays invisible until its transaction is committed.
    fn store_half_message(&mut self, message: NewMessage, accepted: Accepted, rows: &mut Rows) {
        let first_check_s = message.first_check_s;
        let row = self.store_body(message, accepted, rows);
        self.claim_unique_key(&row, OwnerPlace::Half, rows);
        self.add_half_message(&row, first_check_s, rows);
    }

    /// Enqueues the messages of `run`, and empties it. Returns the position of the first, or `None`
    /// if they are delayed.
    fn end_run(
        &mut self,
        run: &mut PerMessage<MessageRow>,
        delay_ms: Option<u64>,
        event: NewEvent,
        rows: &mut Rows,
    ) -> Option<NonZeroU64> {
        let seq = self.enqueue(run.as_mut_slice(), delay_ms, event, rows);
        run.clear();
        NonZeroU64::new(seq)
    }

    /// Stores the copy of a published message under a new id. Returns its position and its row, or
    /// `None` if its unique key is taken.
    pub(crate) fn add_copy(
        &mut self,
        context: &Context,
        row: MessageRow,
        body: Bytes,
        sealed_size: Option<u32>,
        rows: &mut Rows,
    ) -> Option<(u64, MessageRow)> {
        if self.original_of_copy(&row, context.now).is_some() {
            return None;
        }

        let id = self.accept(context, "", None, rows).ok()?.id;
        self.remove_replaced(&row, context.now, rows);
        let row = MessageRow { id, body_bytes: self.count_sent_bytes(&body, sealed_size), ..row };
        row.keep_body(body, rows);

        let event = NewEvent::new(context.now, id, EventKind::Sent, 0);
        let seq = self.enqueue(&mut [row.clone()], None, event, rows);
        Some((seq, row))
    }

    /// Counts a new message, assigns its numbers and remembers its deduplication id. Refuses:
    /// `NumbersExhausted`.
    pub(super) fn accept(
        &mut self,
        context: &Context,
        group: &str,
        dedup_key: Option<DedupKey>,
        rows: &mut Rows,
    ) -> Result<Accepted, Refusal> {
        let id = self.take_id(context).ok_or(Refusal::NumbersExhausted)?;
        self.counters.totals.sent.increase(1);

        let accepted = Accepted { id, sequence: self.last_sequence(group), sent: context.now };
        if let Some(key) = dedup_key {
            self.remember_result(key, FirstResult::Message(accepted), context.now, rows);
        }
        Ok(accepted)
    }

    /// The next message id, unless all are used up.
    pub(super) fn take_id(&mut self, context: &Context) -> Option<MessageId> {
        let id = MessageId::new(context.shard, self.id, self.counters.next_message)?;
        self.counters.next_message = self.counters.next_message.saturating_add(1);
        Some(id)
    }

    /// The FIFO sequence number of the message that was counted last. It comes from the totals,
    /// which a migration carries over. The counter for message ids starts again in the new shard.
    pub(super) fn last_sequence(&self, group: &str) -> u64 {
        let totals = &self.counters.totals;
        let counted = totals.sent.plus(totals.arrived);
        if group.is_empty() { 0 } else { counted.saturating_add(totals.skipped_sequences) }
    }

    /// Counts the plaintext of a new message, and returns the size of its stored body.
    fn count_sent_bytes(&mut self, body: &Bytes, sealed_size: Option<u32>) -> u32 {
        self.counters.totals.sent_bytes.increase(plain_len(body, sealed_size) as u64);
        u32::try_from(body.len()).unwrap_or(u32::MAX)
    }

    /// Stores the body of a new message, and returns its row.
    fn store_body(
        &mut self,
        message: NewMessage,
        accepted: Accepted,
        rows: &mut Rows,
    ) -> MessageRow {
        let Accepted { id, sequence, sent } = accepted;
        let row = MessageRow {
            attribute_bytes: message.attribute_bytes,
            headers: message.headers,
            priority: message.priority,
            tenant: message.tenant,
            dedup_id: if message.group.is_empty() { String::new() } else { message.dedup_id },
            group: message.group,
            sequence,
            deliver_at: message.deliver_at,
            unique_key: message.unique_key,
            unique_mode: message.unique_mode,
            ..MessageRow::plain(id, sent, self.count_sent_bytes(&message.body, message.sealed_size))
        };

        rows.keep_body(id.body(), message.body);
        row
    }

    /// Adds messages that were sent, published, dead-lettered or redriven, and records `event` for
    /// each. Without `delay_ms` they get the delay of the queue. Returns the position of the first,
    /// or 0 if they are delayed.
    ///
    /// Invariant: they have consecutive ids, and one lane and delivery time. The caller has checked
    /// the limits on lanes.
    pub(super) fn enqueue(
        &mut self,
        run: &mut [MessageRow],
        delay_ms: Option<u64>,
        event: NewEvent,
        rows: &mut Rows,
    ) -> u64 {
        run.iter_mut().for_each(|row| row.enqueued = event.time);
        let first = run.first().expect("a run has a message");

        let mut delay_ms = self.delay_ms(delay_ms);
        // The delivery time of a forwarded copy applies in the endpoint queue, and a dead letter
        // ignores it.
        if self.kind != QueueKind::Forwarded
            && first.origin.as_ref().is_none_or(|it| it.is_redriven || it.reason.is_none())
        {
            delay_ms = delay_ms.max(first.deliver_at.since(event.time));
        }

        if let Some(due) = self.due_time(first, delay_ms) {
            for row in run {
                row.enqueued = due;
                self.add_delayed(row, rows);
                self.record_event(NewEvent { id: row.id, ..event }, rows);
                self.record_event(
                    NewEvent::new(event.time, row.id, EventKind::Delayed, due.0),
                    rows,
                );
            }
            return 0;
        }

        let lane = self.get_or_create_lane_for(first);
        let mut first_seq = None;
        for part in run.chunk_by(|row, next| row.is_plain() == next.is_plain()) {
            let is_packed = part.first().is_some_and(MessageRow::is_plain);
            let start = self.append_run(lane, part, is_packed, rows);
            first_seq.get_or_insert(start);
            for (row, seq) in part.iter().zip(start..) {
                self.record_event(NewEvent { id: row.id, detail: seq, ..event }, rows);
            }
        }
        first_seq.unwrap_or_default()
    }

    fn delay_ms(&self, own_ms: Option<u64>) -> u64 {
        let default_ms = u64::from(self.definition.attributes.delay_s).saturating_mul(1_000);
        own_ms.unwrap_or(default_ms)
    }

    /// When a new message becomes visible. Returns `None` if it is visible at once. With group
    /// batches it does not overtake a delayed message of its message group, even if its own delay
    /// is shorter.
    fn due_time(&mut self, row: &MessageRow, delay_ms: u64) -> Option<TimestampMs> {
        let mut last_due = TimestampMs(0);
        if self.lanes.has_batches() && !row.group.is_empty() {
            let lane = self.get_or_create_lane_for(row);
            last_due = self.lanes.get(lane).map_or(last_due, |lane| lane.last_due);
            last_due = self.waiting.delays.corrected(lane, last_due);
        }
        if delay_ms == 0 && last_due.0 == 0 {
            return None;
        }
        Some(row.enqueued.plus(delay_ms).max(last_due))
    }

    /// Checks the sizes of the messages and the capacity of the queue. `new_messages` are those of
    /// `messages` that are not duplicates.
    fn check_send(
        &self,
        context: &Context,
        messages: &[NewMessage],
        new_messages: &[&NewMessage],
    ) -> Result<(), Refusal> {
        let refusals =
            messages.iter().filter_map(|message| self.check_message(context.now, message).err());
        if let Some(refusal) = refusals.min() {
            return Err(refusal);
        }

        // The key may belong to a message that has not arrived yet.
        let needs_keys = new_messages.iter().any(|message| !message.unique_key.is_empty());
        if needs_keys && self.lanes.is_arriving() {
            return Err(Refusal::QueueMigrating);
        }

        let added = new_messages.len().minus(self.count_replaced(new_messages)) as u64;
        if added > 0 && self.count().plus(added) > self.definition.attributes.max_messages {
            return Err(Refusal::QueueFull);
        }

        self.check_ids(context, new_messages.len())
    }

    /// Checks that the queue has ids for `count` messages. Refuses: `NumbersExhausted`.
    pub(crate) fn check_ids(&self, context: &Context, count: usize) -> Result<(), Refusal> {
        let Some(after_first) = count.checked_sub(1) else { return Ok(()) };

        let last_count = self.counters.next_message.saturating_add(after_first as u64);
        if MessageId::new(context.shard, self.id, last_count).is_none() {
            return Err(Refusal::NumbersExhausted);
        }
        Ok(())
    }

    /// Checks the limit on lanes. `new_messages` are those that are not duplicates, and
    /// `free_lanes` is how many lanes the shard may still create.
    fn check_lanes(&self, new_messages: &[&NewMessage], free_lanes: u64) -> Result<(), Refusal> {
        let names = new_messages.iter().filter(|message| message.needs_own_lane()).map(|message| {
            let name = self.lanes.name(message.priority, &message.tenant, &message.group);
            self.lanes.lane_for_new(name)
        });
        let new_lanes: BTreeSet<LaneName> = names.filter(|name| !self.lanes.exists(name)).collect();
        let with_keys = new_messages.iter().filter(|message| !message.unique_key.is_empty());
        let new_keys = with_keys.count().minus(self.count_replaced(new_messages));

        let count = new_lanes.len().plus(new_keys);
        if count > 0 && !self.has_lane_capacity(count, free_lanes) {
            return Err(Refusal::TooManyLanes);
        }
        Ok(())
    }

    fn check_half_messages(&self, messages: &[&NewMessage], capacity: u64) -> Result<(), Refusal> {
        let is_transactional = self.definition.attributes.transaction.is_some();
        if is_transactional && messages.iter().any(|message| self.is_delayed(message)) {
            return Err(Refusal::DelayInTransaction);
        }

        let half_count = messages.iter().filter(|message| message.is_half).count() as u64;
        if half_count > 0 && !is_transactional {
            return Err(Refusal::NotTransactional);
        }

        let queue_capacity = MAX_HALF_MESSAGES_PER_QUEUE.saturating_sub(self.half_messages.len());
        if half_count > capacity.min(queue_capacity) {
            return Err(Refusal::TooManyHalfMessages);
        }
        Ok(())
    }

    fn is_delayed(&self, message: &NewMessage) -> bool {
        self.delay_ms(message.delay_ms) > 0 || message.deliver_at.0 > 0
    }

    fn check_message(&self, now: TimestampMs, message: &NewMessage) -> Result<(), Refusal> {
        let delay_ms = self.delay_ms(message.delay_ms).max(message.deliver_at.since(now));
        if delay_ms > MAX_DELAY_MS {
            return Err(Refusal::DelayOutOfRange);
        }

        message.check_body(self.definition.attributes.max_message_bytes)
    }
}

/// Whether two messages go to the same lane at the same time. One with a unique key may replace the
/// other.
fn have_same_fate(message: &NewMessage, next: &NewMessage) -> bool {
    // Comparing two empty strings is slow in glibc, because their pointers dangle.
    let have_default_lane = !message.needs_own_lane() && !next.needs_own_lane();
    let have_same_lane = have_default_lane
        || (message.priority == next.priority
            && message.tenant == next.tenant
            && message.group == next.group);

    have_same_lane
        && message.delay_ms == next.delay_ms
        && message.deliver_at == next.deliver_at
        && message.is_half == next.is_half
        && next.unique_key.is_empty()
}
