//! The queries that read the rows of messages. They change nothing, and treat a missing queue as an
//! empty one.

use std::ops::Range;

use bytes::Bytes;
use tercet_machine::{RowSource, ShardId, StoreFailure, TimestampMs};

use crate::commands::due_work::DueWork;
use crate::commands::message_change::MessageAction;
use crate::history::change_message::PreparedChange;
use crate::history::find_message::{LocatedMessage, find_in_shard};
use crate::history::measure::Measurement;
use crate::history::message_trace::{EventPage, MessageTrace, trace_message};
use crate::history::peek::{MessageView, PeekState, QueueReader, read_half_messages};
use crate::history::rewind::RewindRound;
use crate::history::search::{SearchCandidates, SearchCursor, SearchPage, SearchQuery};
use crate::history::waits::{QueueInspection, Wait, count_blocked_groups};
use crate::machine::state::QueueMachine;
use crate::model::attributes::Attributes;
use crate::model::event::QueueEvent;
use crate::model::idempotency_key::IdempotencyKey;
use crate::model::ids::{MessageId, QueueId};
use crate::model::message::MessageRow;
use crate::model::reply::{LeasedMessage, TransactionCheck};
use crate::timers::expiry_preview::{DroppedMessages, preview_expiry};

/// The result of a lookup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageLookup {
    /// The message, or `None` if it was not found in this shard.
    pub found: Option<LocatedMessage>,
}

impl MessageLookup {
    /// Whether the message `id` is related to `queue` of the shard `home`: it was sent to the
    /// queue, is in it, came from it, or has an event in it. `events` is the trace of the message.
    ///
    /// This is for permission checks: a lookup searches all queues of the shard, but the caller may
    /// have a permission on only one of them.
    #[must_use]
    pub fn involves(
        &self,
        machine: &QueueMachine,
        home: ShardId,
        queue: QueueId,
        id: MessageId,
        events: &[QueueEvent],
    ) -> bool {
        let Some(live) = machine.queues.live(queue) else { return false };
        let is_or_was_there = self.found.as_ref().is_some_and(|found| {
            // An earlier queue may have had the same id.
            let origin = found.message.message.origin.as_ref();
            found.queue == queue
                || origin.is_some_and(|it| {
                    it.shard == home && it.queue == queue && it.name == live.name()
                })
        });

        is_or_was_there
            || live.has_id_in_range(home, id)
            || events.iter().any(|event| event.queue == queue)
    }
}

impl QueueMachine {
    fn reader<'a>(&'a self, rows: &'a dyn RowSource, queue: QueueId) -> Option<QueueReader<'a>> {
        Some(QueueReader::new(self.queues.live(queue)?, rows))
    }

    /// The message at `seq`: visible, leased or retained. A message that was removed may still be
    /// returned, if it shared its row with others. Errors: the store failed, or the row is damaged.
    pub fn message(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        seq: u64,
    ) -> Result<Option<MessageRow>, StoreFailure> {
        Ok(self.messages(rows, queue, &[seq])?.pop().flatten())
    }

    /// The messages at `seqs`, in their order, with one read of the store. Errors: as
    /// [`Self::message`].
    pub fn messages(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        seqs: &[u64],
    ) -> Result<Vec<Option<MessageRow>>, StoreFailure> {
        let Some(queue) = self.queues.get(queue) else { return Ok(vec![None; seqs.len()]) };
        queue.read_messages(rows, seqs)
    }

    /// The messages of these deliveries with their stored bodies, in order. An element is `None` if
    /// the message was removed since, its body is missing, or the delivery is unknown.
    /// Errors: as [`Self::message`].
    pub fn delivered(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        deliveries: &[LeasedMessage],
    ) -> Result<Vec<Option<(MessageRow, Bytes)>>, StoreFailure> {
        let Some(queue) = self.queues.get(queue) else { return Ok(vec![None; deliveries.len()]) };
        QueueReader::new(queue, rows).delivered(deliveries)
    }

    /// Whether the lease of a delivery has not ended.
    #[must_use]
    pub fn has_lease(&self, queue: QueueId, delivery: &LeasedMessage) -> bool {
        self.queues.get(queue).is_some_and(|queue| queue.has_lease(delivery))
    }

    /// The items of a tick that drop those of these messages whose bodies a recovery has lost.
    /// `rows` must be the stored rows, and not a view that hides bodies. Errors: the store failed.
    pub fn lost_bodies(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        deliveries: &[LeasedMessage],
    ) -> Result<Vec<DueWork>, StoreFailure> {
        let Some(reader) = self.reader(rows, queue) else { return Ok(Vec::new()) };
        reader.lost_bodies(deliveries)
    }

    /// When the oldest visible, leased or parked message was enqueued (CMQ: minMsgTime). This scans
    /// every lease in memory. It reads one row for each lane with leases (at most 1,000), and one
    /// for each lane that may contain the oldest visible message (as many).
    ///
    /// Errors: as [`Self::message`].
    pub fn oldest_unconsumed(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
    ) -> Result<Option<TimestampMs>, StoreFailure> {
        let Some(reader) = self.reader(rows, queue) else { return Ok(None) };
        reader.oldest_unconsumed()
    }

    /// When the oldest visible message was enqueued: how far consumers are behind. Errors: as
    /// [`Self::message`].
    pub fn oldest_visible(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
    ) -> Result<Option<TimestampMs>, StoreFailure> {
        let Some(reader) = self.reader(rows, queue) else { return Ok(None) };
        reader.oldest_visible()
    }

    /// As [`Self::oldest_visible`], without the messages of paused tenants. Errors: as
    /// [`Self::message`].
    pub fn oldest_unpaused(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
    ) -> Result<Option<TimestampMs>, StoreFailure> {
        let Some(reader) = self.reader(rows, queue) else { return Ok(None) };
        reader.oldest_unpaused()
    }

    /// Whether a receive with this idempotency key may be a repeat. If so, the caller must propose
    /// it even if no message is ready, because it may return the messages of the first receive.
    ///
    /// Errors: the store failed, or the row is damaged.
    pub fn is_repeated_receive(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        key: IdempotencyKey,
    ) -> Result<bool, StoreFailure> {
        let Some(queue) = self.queues.live(queue) else { return Ok(false) };
        queue.is_repeated_receive(rows, key)
    }

    /// Finds the message `id`. Errors: the store failed, or a row is damaged.
    pub fn find_message(
        &self,
        rows: &dyn RowSource,
        id: MessageId,
    ) -> Result<MessageLookup, StoreFailure> {
        Ok(MessageLookup { found: find_in_shard(&self.queues, rows, id)? })
    }

    /// The name of the queue that has the message `id`, among those that `is_allowed`. Errors: the
    /// store failed, or a row is damaged.
    pub fn queue_of_message(
        &self,
        rows: &dyn RowSource,
        id: MessageId,
        is_allowed: impl Fn(&str) -> bool,
    ) -> Result<Option<&str>, StoreFailure> {
        for (queue, name) in self.queue_names().filter(|(_, name)| is_allowed(name)) {
            let Some(reader) = self.reader(rows, queue) else { continue };
            if reader.find(id)?.is_some() {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Looks up the message `id` in a queue of the shard `home`. Returns `None` if it is not there.
    /// Errors: the store failed, or a row is damaged.
    pub fn prepare_change(
        &self,
        rows: &dyn RowSource,
        home: ShardId,
        queue: QueueId,
        id: MessageId,
        action: &MessageAction,
    ) -> Result<Option<PreparedChange>, StoreFailure> {
        let Some(reader) = self.reader(rows, queue) else { return Ok(None) };
        reader.prepare_change(self.router(), home, id, action)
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
        let Some(reader) = self.reader(rows, queue) else { return Ok(None) };
        reader.is_in_transit(id)
    }

    /// Messages of `queue` that match `query`, at most 128, after the cursor `after`. A
    /// missing queue has none.
    ///
    /// Errors: the store failed, or a row is damaged.
    pub fn search(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        query: SearchQuery<'_>,
        after: Option<SearchCursor>,
        limit: usize,
    ) -> Result<SearchPage, StoreFailure> {
        let mut candidates = SearchCandidates::default();
        while self.add_candidates(rows, queue, query, after, limit, &mut candidates)? {}
        candidates.search(rows, query.filter, limit)
    }

    /// One step of the first phase of [`Self::search`]: reads the rows of the next messages, at
    /// most 128. Only this phase needs the state machine, and entries may be applied between its
    /// steps. Returns whether another step is needed.
    ///
    /// Errors: the store failed, or a row is damaged.
    pub fn add_candidates(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        query: SearchQuery<'_>,
        after: Option<SearchCursor>,
        limit: usize,
        candidates: &mut SearchCandidates,
    ) -> Result<bool, StoreFailure> {
        let Some(reader) = self.reader(rows, queue) else {
            candidates.end();
            return Ok(false);
        };
        reader.add_candidates(query.state, query.filter, after, limit, candidates)
    }

    /// Reads the half messages that `checks` refer to, skipping those that were decided meanwhile.
    /// Errors: the store failed, or a row is damaged.
    pub fn half_messages(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        checks: &[TransactionCheck],
    ) -> Result<Vec<MessageView>, StoreFailure> {
        read_half_messages(rows, queue, checks.iter().map(|check| (check.id, check.next)))
    }

    /// The sizes of up to `count` half messages whose checks are due at `now`, in the order of
    /// their checks. Units: bytes of body and headers. Errors: the store failed, or a row is
    /// damaged.
    pub fn sizes_of_due_checks(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        now: TimestampMs,
        count: usize,
    ) -> Result<Vec<usize>, StoreFailure> {
        let Some(reader) = self.reader(rows, queue) else { return Ok(Vec::new()) };
        reader.sizes_of_due_checks(now, count)
    }

    /// Continues a measurement by the rows of about 128 messages. Errors: the store failed, or a
    /// row is damaged.
    pub fn measure(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        measurement: Measurement,
    ) -> Result<Measurement, StoreFailure> {
        let Some(reader) = self.reader(rows, queue) else { return Ok(measurement.completed()) };
        reader.measure(measurement)
    }

    /// The recorded events of the message `id` in this shard. Errors: the store failed, or a row is
    /// damaged.
    pub fn message_trace(
        &self,
        rows: &dyn RowSource,
        id: MessageId,
    ) -> Result<MessageTrace, StoreFailure> {
        trace_message(&self.queues, rows, id)
    }

    /// Events of `queue` whose time is within `times`, at most 128. `cursor` is
    /// [`EventPage::next`] of the previous page. A missing queue has none. Errors: the store
    /// failed, or a row is damaged.
    pub fn events(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        times: Range<TimestampMs>,
        cursor: Option<u64>,
        limit: usize,
    ) -> Result<EventPage, StoreFailure> {
        let Some(reader) = self.reader(rows, queue) else { return Ok(EventPage::default()) };
        reader.events(times, cursor, limit)
    }

    /// The positions for a command that rewinds `queue` to the time `to`, one for each lane that
    /// has messages to restore. Each is the position of the first message in the lane that was
    /// enqueued at `to` or later, whether that message is retained or not.
    ///
    /// A round looks at [`crate::limits::MAX_REWIND_POSITIONS`] lanes. For the remaining lanes,
    /// call this again with [`RewindRound::next`] as `from`. Do not start from the first lane
    /// again: consumers may have acked the restored messages by then, and these would be restored a
    /// second time.
    ///
    /// Reads a few dozen rows for each lane. Errors: the store failed, or a row is damaged.
    pub fn rewind_positions(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        to: TimestampMs,
        from: Option<u64>,
    ) -> Result<RewindRound, StoreFailure> {
        let Some(reader) = self.reader(rows, queue) else { return Ok(RewindRound::default()) };
        reader.rewind_positions(to, from)
    }

    /// Why each of these messages of a queue waits. It is `None` for one that is leased or acked.
    /// Errors: the store failed, or a row is damaged.
    pub fn waits(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        state: PeekState,
        messages: &[MessageView],
    ) -> Result<Vec<Option<Wait>>, StoreFailure> {
        let Some(queue) = self.queues.live(queue) else { return Ok(vec![None; messages.len()]) };
        QueueReader::new(queue, rows).waits(state, messages, self.queues.in_flight_capacity(queue))
    }

    /// The number of message groups whose first message keeps failing.
    #[must_use]
    pub fn blocked_group_count(&self, queue: QueueId) -> u64 {
        self.queues.live(queue).map_or(0, count_blocked_groups)
    }

    /// Why the messages of a queue wait, and which tenants and groups they belong to.
    /// Errors: the store failed, or a row is damaged.
    pub fn inspect(
        &self,
        rows: &dyn RowSource,
        id: QueueId,
    ) -> Result<QueueInspection, StoreFailure> {
        let Some(queue) = self.queues.live(id) else { return Ok(QueueInspection::default()) };
        QueueReader::new(queue, rows).inspect(self.queues.in_flight_capacity(queue))
    }

    /// What a queue would lose if it had the attributes `new`. Errors: the store failed.
    pub fn preview_expiry(
        &self,
        rows: &dyn RowSource,
        id: QueueId,
        new: &Attributes,
        now: TimestampMs,
    ) -> Result<DroppedMessages, StoreFailure> {
        let Some(queue) = self.queues.live(id) else { return Ok(DroppedMessages::default()) };
        preview_expiry(queue, rows, new, now)
    }
}
