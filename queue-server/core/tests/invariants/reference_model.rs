//! The reference model: queues as plain lists of messages that are searched for every step. It has
//! no ranges, pages or watermarks, so that it can be verified by reading.
//!
//! In the methods of `Model`, `at` is the index of a queue. In those of `Queue`, it is the index of
//! a message.

mod lanes;
mod ticks;

use std::collections::{BTreeMap, BTreeSet};

use tercet_machine::TimestampMs;
use tercet_queue_core::limits::{LANE_NUMBER_BITS, MAX_CHECK_INTERVAL_MS, MIN_LAST_LEASE_MS};
use tercet_queue_core::{
    Attributes, DeadLetterCount, DeliveryAttempts, DeliveryNumber, EventKind, LeasedMessage,
    MessageCounts, MessageId, NewMessage, QueueId, QueueTotals, Refusal, Reply, SettleAction,
    Settlement, TransactionCheck,
};

use crate::test_shard::SHARD;
use lanes::{LaneKey, Lanes, default_lane};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Visible,
    /// A consumer holds the lease.
    Leased {
        receipt: DeliveryNumber,
        until: TimestampMs,
    },
    /// Nacked with a delay.
    Parked {
        until: TimestampMs,
    },
    /// It waits to be moved.
    DeadLetter,
    Delayed {
        until: TimestampMs,
    },
    /// A transactional message that is not committed yet. `next` is the time of its next check.
    Half {
        next: TimestampMs,
        check_count: u32,
    },
    /// Acked, and retained for a rewind.
    Retained,
}

#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) id: MessageId,
    /// 0 for delayed and half messages.
    pub(crate) seq: u64,
    pub(crate) sent: TimestampMs,
    pub(crate) enqueued: TimestampMs,
    pub(crate) state: State,
    pub(crate) lane_key: LaneKey,
    pub(crate) attempts: DeliveryAttempts,
    /// Id and name of the queue in which it became a dead letter.
    pub(crate) origin: Option<(QueueId, String)>,
    /// Whether it expired while it was leased. It must not become visible again.
    pub(crate) is_expired: bool,
}

/// The id, the FIFO sequence number and the time of a message that a duplicate repeats.
type Original = (MessageId, u64, TimestampMs);

/// What a queue is used for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Named,
    Pushed { attempts: u32 },
    Forwarded { to: String },
}

#[derive(Clone, Debug)]
pub(crate) struct Queue {
    pub(crate) id: QueueId,
    pub(crate) name: String,
    pub(crate) attributes: Attributes,
    pub(crate) messages: Vec<Message>,
    pub(crate) totals: QueueTotals,
    pub(crate) is_deleted: bool,
    /// Decided half messages: whether they were committed.
    decided: BTreeMap<MessageId, bool>,
    /// After a blocked move, all dead letters wait until this time.
    dead_letter_retry_at: TimestampMs,
    /// Since when no dead letter could move.
    dead_letters_blocked_since: Option<TimestampMs>,
    /// For each lane, the position below which messages are not retained when they are acked.
    retained_floors: BTreeMap<LaneKey, u64>,
    /// Lanes of visible messages that were dropped and are not erased yet.
    stale: BTreeSet<LaneKey>,
    /// Lanes of retained messages that were dropped and are not erased yet.
    stale_retained: BTreeSet<LaneKey>,
    lanes: Lanes,
    /// Maps a message group (used only with `dedup_per_group`) and a deduplication id to the end of
    /// the window, and the message.
    dedup_ids: BTreeMap<(String, String), (TimestampMs, Original)>,
    /// For each idempotency key of a send, until when it is remembered, and the reply.
    sends: BTreeMap<String, (TimestampMs, Reply)>,
    pub(crate) role: Role,
    /// Failed forwards since the last successful one, and when the next is tried.
    pub(crate) forward_backoff: (u32, TimestampMs),
    sent: u64,
    delivered: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Model {
    pub(crate) queues: Vec<Queue>,
    pub(crate) acked: BTreeSet<MessageId>,
    /// The events of each message, with their queues.
    pub(crate) events: BTreeMap<MessageId, Vec<(QueueId, EventKind)>>,
}

/// A message that was just sent and is visible.
fn visible_message(id: MessageId, seq: u64, lane_key: LaneKey, now: TimestampMs) -> Message {
    let (state, attempts, origin) = (State::Visible, DeliveryAttempts::default(), None);
    Message {
        id,
        seq,
        sent: now,
        enqueued: now,
        state,
        lane_key,
        attempts,
        origin,
        is_expired: false,
    }
}

impl Queue {
    fn assign_id(&mut self, shard: u64) -> MessageId {
        self.sent += 1;
        self.totals.sent += 1;
        self.totals.sent_bytes += 1;
        MessageId(shard << 56 | u64::from(self.id.0) << 36 | self.sent)
    }

    /// Creates the lane of a message, after all others.
    fn open(&mut self, lane_key: &LaneKey) {
        self.lanes.open(lane_key, self.delivered + 1);
    }

    fn next_seq(&mut self, lane_key: &LaneKey) -> u64 {
        self.open(lane_key);
        self.lanes.next_seq(lane_key)
    }

    /// Removes lanes without messages.
    fn remove_unused_lanes(&mut self) {
        let mut used: BTreeSet<LaneKey> =
            self.messages.iter().map(|message| message.lane_key.clone()).collect();
        used.extend(self.stale.iter().chain(&self.stale_retained).cloned());
        self.lanes.close_unused(&used);
    }

    fn remove(&mut self, at: usize) -> Message {
        let message = self.messages.remove(at);
        self.remove_unused_lanes();
        message
    }

    /// Whether a message waits for a leased one of its message group.
    fn is_blocked(&self, message: &Message) -> bool {
        let blocks = |candidate: &Message| {
            let is_earlier = candidate.seq < message.seq && !candidate.is_expired;
            candidate.lane_key == message.lane_key
                && matches!(
                    candidate.state,
                    State::Leased { .. } | State::Parked { .. } | State::DeadLetter
                )
                && (is_earlier || !self.attributes.group_batches)
        };
        !message.lane_key.group.is_empty() && self.messages.iter().any(blocks)
    }

    /// The messages that are received next: one, or a batch of its message group.
    fn next_to_deliver(&self) -> Vec<usize> {
        let is_ready =
            |candidate: &Message| candidate.state == State::Visible && !self.is_blocked(candidate);
        let ready =
            || self.messages.iter().enumerate().filter(|(_, candidate)| is_ready(candidate));
        let lane_keys: BTreeSet<&LaneKey> =
            ready().map(|(_, candidate)| &candidate.lane_key).collect();
        let next = self.lanes.next(&lane_keys);
        let in_lane = ready().filter(|(_, candidate)| Some(&candidate.lane_key) == next);
        let first = in_lane.min_by_key(|(_, candidate)| candidate.seq);
        let Some((at, first)) = first else { return Vec::new() };
        if first.lane_key.group.is_empty() || !self.attributes.group_batches {
            return vec![at];
        }
        let batch = ready().filter(|(_, candidate)| candidate.lane_key == first.lane_key);
        batch
            .map(|(at, candidate)| (candidate.seq, at))
            .collect::<BTreeMap<_, _>>()
            .into_values()
            .collect()
    }

    /// The deduplication key of a message, or `None` if it is not deduplicated.
    fn dedup_key(&self, message: &NewMessage) -> Option<(String, String)> {
        let group = if self.attributes.dedup_per_group { message.group.as_str() } else { "" };
        let is_deduplicated = self.attributes.dedup_window_s > 0 && !message.dedup_id.is_empty();
        is_deduplicated.then(|| (group.to_owned(), message.dedup_id.clone()))
    }

    /// The message that was sent with the same deduplication id.
    fn original(&self, message: &NewMessage, now: TimestampMs) -> Option<Original> {
        let entry =
            self.dedup_ids.get(&self.dedup_key(message)?).filter(|(until, ..)| now < *until);
        entry.map(|(_, original)| *original)
    }

    /// The messages that are not duplicates.
    fn non_duplicates<'a>(
        &self,
        messages: &'a [NewMessage],
        now: TimestampMs,
    ) -> Vec<&'a NewMessage> {
        let mut new_keys = BTreeSet::new();
        let is_new = |message: &&NewMessage| {
            let key = self.dedup_key(message);
            key.is_none_or(|key| self.original(message, now).is_none() && new_keys.insert(key))
        };
        messages.iter().filter(is_new).collect()
    }

    /// When a new message becomes visible. Returns `None` if it is visible at once.
    fn due(
        &self,
        delay_ms: Option<u64>,
        lane_key: &LaneKey,
        now: TimestampMs,
    ) -> Option<TimestampMs> {
        let delay_ms = delay_ms.unwrap_or(u64::from(self.attributes.delay_s) * 1_000);
        let keeps_order = self.attributes.group_batches && !lane_key.group.is_empty();
        let earlier = self.messages.iter().filter_map(|candidate| match candidate.state {
            State::Delayed { until } if keeps_order && candidate.lane_key == *lane_key => {
                Some(until.max(now))
            }
            _ => None,
        });
        earlier.chain((delay_ms > 0).then(|| now.plus(delay_ms))).max()
    }

    /// Acks the message at this index.
    fn consume(&mut self, at: usize) {
        let message = &self.messages[at];
        self.totals.acked += 1;
        let is_dropped = message.is_expired || self.is_forgotten(message);
        if self.attributes.rewind_s == 0 || is_dropped {
            self.remove(at);
        } else {
            let message = &mut self.messages[at];
            (message.state, message.attempts) = (State::Retained, DeliveryAttempts::default());
        }
    }

    fn has_exhausted_attempts(&self, attempts: &DeliveryAttempts) -> bool {
        match self.role {
            Role::Named => {}
            Role::Pushed { attempts: max_attempts } => return attempts.failed >= max_attempts,
            Role::Forwarded { .. } => return false,
        }
        self.attributes.dead_letter.as_ref().is_some_and(|policy| match policy.count {
            DeadLetterCount::Received => attempts.received >= policy.limit,
            DeadLetterCount::Failed => attempts.failed >= policy.limit,
            DeadLetterCount::Age | DeadLetterCount::Expired => false,
        })
    }

    /// Whether only a receive makes a message a dead letter, by passing it over.
    pub(crate) fn counts_receives(&self) -> bool {
        let policy = self.attributes.dead_letter.as_ref();
        policy.is_some_and(|policy| policy.count == DeadLetterCount::Received)
    }

    fn is_past_retention(&self, message: &Message, now: TimestampMs) -> bool {
        now >= message.enqueued.plus(u64::from(self.attributes.retention_s) * 1_000)
    }

    fn is_dead_letter_by_age(&self, message: &Message, now: TimestampMs) -> bool {
        let policy = self
            .attributes
            .dead_letter
            .as_ref()
            .filter(|policy| policy.count == DeadLetterCount::Age);
        policy.is_some_and(|policy| now >= message.enqueued.plus(u64::from(policy.limit) * 1_000))
    }

    fn is_too_old_for_rewind(&self, message: &Message, now: TimestampMs) -> bool {
        now >= message.enqueued.plus(u64::from(self.attributes.rewind_s) * 1_000)
    }

    /// The number of messages that count towards `max_messages`.
    fn message_count(&self) -> usize {
        self.messages.iter().filter(|message| message.state != State::Retained).count()
    }

    /// Whether a message that is acked at this position is not retained.
    fn is_forgotten(&self, message: &Message) -> bool {
        self.retained_floors.get(&message.lane_key).is_some_and(|floor| message.seq < *floor)
    }

    /// Drops retained messages of a lane up to `seq`.
    fn drop_retained_up_to(&mut self, lane_key: &LaneKey, seq: u64) {
        let is_removed = |candidate: &Message| {
            candidate.state == State::Retained
                && candidate.lane_key == *lane_key
                && candidate.seq <= seq
        };
        if self.messages.iter().any(is_removed) {
            self.stale_retained.insert(lane_key.clone());
        }
        if self.stale_retained.contains(lane_key) {
            let floor = self.retained_floors.entry(lane_key.clone()).or_default();
            *floor = (*floor).max(seq + 1);
        }
        self.messages.retain(|message| !is_removed(message));
    }

    /// Drops all retained messages.
    pub(crate) fn forget_all(&mut self) {
        let retained = self.messages.iter().filter(|message| message.state == State::Retained);
        let positions: Vec<(LaneKey, u64)> =
            retained.map(|message| (message.lane_key.clone(), message.seq)).collect();
        for (lane_key, seq) in positions {
            self.drop_retained_up_to(&lane_key, seq);
        }
    }

    /// Forgets the floors of lanes without retained or unerased messages.
    fn remove_floors(&mut self) {
        let retained = self.messages.iter().filter(|message| message.state == State::Retained);
        let kept: BTreeSet<LaneKey> = retained.map(|message| message.lane_key.clone()).collect();
        self.retained_floors.retain(|lane_key, _| {
            kept.contains(lane_key) || self.stale_retained.contains(lane_key)
        });
    }

    fn find_lease(&self, receipt: DeliveryNumber, now: TimestampMs) -> Option<usize> {
        self.messages.iter().position(
            |message| matches!(message.state, State::Leased { receipt: current, until } if current == receipt && now < until),
        )
    }

    fn drop_at(&mut self, at: usize) {
        self.remove(at);
        self.totals.expired += 1;
    }

    pub(crate) fn counts(&self) -> MessageCounts {
        let count = |wanted: fn(&State) -> bool| {
            self.messages.iter().filter(|message| wanted(&message.state)).count() as u64
        };
        MessageCounts {
            visible: count(|state| matches!(state, State::Visible)),
            leased: count(|state| matches!(state, State::Leased { .. })),
            delayed: count(|state| {
                matches!(state, State::Parked { .. } | State::DeadLetter | State::Delayed { .. })
            }),
            half: count(|state| matches!(state, State::Half { .. })),
            rewindable: count(|state| matches!(state, State::Retained)),
            stale: 0,
            arriving: 0,
        }
    }
}

impl Model {
    pub(crate) fn create(&mut self, name: &str, attributes: Attributes) -> QueueId {
        let id = QueueId(u32::try_from(self.queues.len()).expect("histories are short") + 1);
        let (name, totals) = (name.to_owned(), QueueTotals::default());
        let messages = Vec::new();
        self.queues.push(Queue {
            id,
            name,
            attributes,
            messages,
            totals,
            is_deleted: false,
            decided: BTreeMap::new(),
            dead_letter_retry_at: TimestampMs(0),
            dead_letters_blocked_since: None,
            retained_floors: BTreeMap::new(),
            stale: BTreeSet::new(),
            stale_retained: BTreeSet::new(),
            lanes: Lanes::new(),
            dedup_ids: BTreeMap::new(),
            sends: BTreeMap::new(),
            role: Role::Named,
            forward_backoff: (0, TimestampMs(0)),
            sent: 0,
            delivered: 0,
        });
        id
    }

    pub(crate) fn named(&self, name: &str) -> Option<usize> {
        self.queues.iter().position(|queue| queue.name == name && !queue.is_deleted)
    }

    fn live(&mut self, id: QueueId) -> Option<&mut Queue> {
        self.queues.iter_mut().find(|queue| queue.id == id && !queue.is_deleted)
    }

    pub(crate) fn delete(&mut self, at: usize) {
        self.queues[at].is_deleted = true;
        self.queues[at].messages.clear();
    }

    fn log(&mut self, queue: QueueId, id: MessageId, kinds: &[EventKind]) {
        if !self.queues.iter().any(|candidate| candidate.id == queue && candidate.attributes.trace)
        {
            return;
        }
        let events = self.events.entry(id).or_default();
        events.extend(kinds.iter().map(|kind| (queue, *kind)));
    }

    pub(crate) fn send(&mut self, at: usize, messages: &[NewMessage], now: TimestampMs) -> Reply {
        let queue = &self.queues[at];
        let new = queue.non_duplicates(messages, now);
        if !new.is_empty()
            && (queue.message_count() + new.len()) as u64 > queue.attributes.max_messages
        {
            return Reply::Refused(Refusal::QueueFull);
        }
        let policy = queue.attributes.transaction;
        if policy.is_some() && new.iter().any(|message| message.delay_ms.is_some_and(|ms| ms > 0)) {
            return Reply::Refused(Refusal::DelayInTransaction);
        }
        if policy.is_none() && new.iter().any(|message| message.is_half) {
            return Reply::Refused(Refusal::NotTransactional);
        }
        let (mut ids, mut first_seq, mut duplicates) = (Vec::new(), 0, Vec::new());
        let (mut sequences, mut sent) = (Vec::new(), Vec::new());
        for (index, message) in (0..).zip(messages) {
            if let Some((id, sequence, time)) = self.queues[at].original(message, now) {
                self.log(self.queues[at].id, id, &[EventKind::Duplicate]);
                ids.push(id);
                sequences.push(sequence);
                sent.push(time);
                duplicates.push(index);
                continue;
            }
            let (id, seq) = self.store(at, message, now);
            first_seq = if first_seq == 0 { seq } else { first_seq };
            ids.push(id);
            let queue = &mut self.queues[at];
            let sequence =
                if message.group.is_empty() { 0 } else { queue.sent + queue.totals.arrived };
            sequences.push(sequence);
            sent.push(now);
            let until = now.plus(u64::from(queue.attributes.dedup_window_s) * 1_000);
            let key = queue.dedup_key(message);
            queue.dedup_ids.extend(key.map(|key| (key, (until, (id, sequence, now)))));
        }
        if sequences.iter().all(|sequence| *sequence == 0) {
            sequences.clear();
        }
        if sent.iter().all(|time| *time == sent[0]) {
            sent.truncate(1);
        }
        Reply::Sent { ids, first_seq, duplicates, sequences, sent }
    }

    pub(crate) fn send_with_key(
        &mut self,
        at: usize,
        key: &str,
        messages: &[NewMessage],
        now: TimestampMs,
    ) -> Reply {
        match self.queues[at].sends.get(key).filter(|(until, _)| now < *until) {
            Some((_, Reply::Sent { ids, .. })) if ids.len() != messages.len() => {
                return Reply::Refused(Refusal::IdempotencyKeyReused);
            }
            Some((_, first)) => return first.clone(),
            None => {}
        }
        let reply = self.send(at, messages, now);
        if matches!(reply, Reply::Sent { .. }) {
            self.queues[at].sends.insert(key.to_owned(), (now.plus(300_000), reply.clone()));
        }
        reply
    }

    /// Adds a new message. Returns its id and position, 0 if it has none yet.
    fn store(&mut self, at: usize, message: &NewMessage, now: TimestampMs) -> (MessageId, u64) {
        let queue = &mut self.queues[at];
        let id = queue.assign_id(SHARD.0.into());
        let lane_key = LaneKey {
            priority: message.priority,
            tenant: message.tenant.clone(),
            group: message.group.clone(),
        };
        queue.open(&lane_key);
        let due = queue.due(message.delay_ms, &lane_key, now);
        let enqueued = due.unwrap_or(now);
        let (seq, state, kinds): (_, _, &[EventKind]) = if message.is_half {
            queue.totals.half_sent += 1;
            let first_s = queue.attributes.transaction.map_or(0, |policy| policy.first_check_s);
            let next = now.plus(u64::from(first_s) * 1_000);
            (0, State::Half { next, check_count: 0 }, &[EventKind::HalfSent])
        } else if due.is_none() {
            (queue.next_seq(&lane_key), State::Visible, &[EventKind::Sent])
        } else {
            (0, State::Delayed { until: enqueued }, &[EventKind::Sent, EventKind::Delayed])
        };
        queue.messages.push(Message { enqueued, state, ..visible_message(id, seq, lane_key, now) });
        let queue = queue.id;
        self.log(queue, id, kinds);
        (id, seq)
    }

    pub(crate) fn receive(
        &mut self,
        at: usize,
        count: usize,
        lease_ms: u64,
        now: TimestampMs,
    ) -> Reply {
        let queue = &mut self.queues[at];
        let mut deliveries = Vec::new();
        let (mut batch, mut has_passed_over) = (Vec::new(), false);
        while deliveries.len() < count {
            if batch.is_empty() {
                batch = queue.next_to_deliver();
                batch.truncate(count - deliveries.len());
                batch.reverse();
            }
            let Some(at) = batch.pop() else { break };
            queue.delivered += 1;
            let is_dead_letter = queue.counts_receives()
                && queue.has_exhausted_attempts(&queue.messages[at].attempts);
            let message = &mut queue.messages[at];
            queue.lanes.serve(&message.lane_key, queue.delivered + 1);
            let receipt = DeliveryNumber(u64::from(queue.id.0) << 44 | queue.delivered);
            if is_dead_letter {
                (message.state, has_passed_over) = (State::DeadLetter, true);
                continue;
            }
            let first_received =
                if message.attempts.received == 0 { now } else { message.attempts.first_received };
            message.attempts = DeliveryAttempts {
                received: message.attempts.received + 1,
                first_received,
                ..message.attempts
            };
            let deadline = now.plus(lease_ms);
            message.state = State::Leased { receipt, until: deadline };
            queue.totals.received += 1;
            queue.totals.redelivered += u64::from(message.attempts.received > 1);
            deliveries.push(LeasedMessage {
                seq: message.seq,
                id: message.id,
                receipt,
                deadline,
                attempts: message.attempts,
            });
        }
        let id = queue.id;
        for delivery in &deliveries {
            self.log(id, delivery.id, &[EventKind::Received]);
            if lease_ms == 0 {
                self.expire_at_once(at, delivery);
            }
        }
        if deliveries.is_empty() {
            Reply::Empty
        } else {
            Reply::Received { deliveries, has_passed_over }
        }
    }

    /// Ends a zero-length lease. A dead letter waits for a tick.
    fn expire_at_once(&mut self, at: usize, delivery: &LeasedMessage) {
        let queue = &mut self.queues[at];
        let attempts =
            DeliveryAttempts { failed: delivery.attempts.failed + 1, ..delivery.attempts };
        let until = delivery.deadline.plus(MIN_LAST_LEASE_MS);
        let parked = State::Parked { until };
        let moves = queue.has_exhausted_attempts(&attempts) && !queue.counts_receives();
        let (state, kinds): (_, &[EventKind]) = if moves {
            (parked, &[EventKind::LeaseEnded])
        } else {
            (State::Visible, &[EventKind::LeaseEnded, EventKind::Visible])
        };
        let message = queue.messages.iter_mut().find(|candidate| candidate.id == delivery.id);
        let message = message.expect("it was just received");
        (message.state, message.attempts) = (state, attempts);
        let queue = queue.id;
        self.log(queue, delivery.id, kinds);
    }

    pub(crate) fn settle(
        &mut self,
        at: usize,
        Settlement { receipt, message, action }: Settlement,
        now: TimestampMs,
    ) -> Result<(), Refusal> {
        let id = message.expect("the other settlements have methods of their own");
        let queue = &mut self.queues[at];
        if queue.find_lease(receipt, now).is_some() {
            match action {
                SettleAction::Ack | SettleAction::AckLate => self.ack(at, &[receipt], now),
                SettleAction::SetLease(0) => self.release(at, receipt, (0, false), now),
                SettleAction::SetLease(lease_ms) => self.extend(at, receipt, lease_ms, now),
                SettleAction::Nack { delay_ms, failed } => {
                    self.release(at, receipt, (delay_ms, failed), now)
                }
                SettleAction::Return => self.return_undelivered(at, receipt, now),
                other => panic!("the model lacks {other:?}"),
            };
            return Ok(());
        }
        let is_wanted = |candidate: &Message| candidate.id == id && !candidate.is_expired;
        let found = queue.messages.iter().position(is_wanted).ok_or(Refusal::MessageMissing)?;
        let Message { state, attempts, .. } = queue.messages[found];
        match state {
            State::Leased { receipt: own, .. } if own == receipt => {}
            State::Visible | State::Parked { .. } | State::DeadLetter if attempts.received > 0 => {}
            State::Leased { .. } if attempts.received > 1 && action == SettleAction::Return => {
                let attempts = &mut queue.messages[found].attempts;
                attempts.received -= 1;
                attempts.failed = attempts.failed.saturating_sub(1);
                return Ok(());
            }
            State::Leased { .. } if attempts.received > 1 => {
                return Err(Refusal::ReceivedAgain);
            }
            _ => return Err(Refusal::MessageMissing),
        }
        if action == SettleAction::Return {
            let message = &mut queue.messages[found];
            if !matches!(state, State::Leased { .. }) {
                message.attempts.failed = attempts.failed.saturating_sub(1);
            }
            message.attempts.received -= 1;
            if message.attempts.received == 0 {
                message.attempts = DeliveryAttempts::default();
            }
            message.state = State::Visible;

            let queue = queue.id;
            self.log(queue, id, &[EventKind::Nacked]);
            if state != State::Visible {
                self.log(queue, id, &[EventKind::Visible]);
            }
            return Ok(());
        }
        if action != SettleAction::AckLate {
            return Err(Refusal::LeaseExpired);
        }
        queue.consume(found);
        let queue = queue.id;
        self.acked.insert(id);
        self.log(queue, id, &[EventKind::Acked]);
        Ok(())
    }

    pub(crate) fn ack(
        &mut self,
        at: usize,
        receipts: &[DeliveryNumber],
        now: TimestampMs,
    ) -> Reply {
        let mut results = Vec::new();
        for receipt in receipts {
            let queue = &mut self.queues[at];
            let found = queue.find_lease(*receipt, now);
            if let Some(at) = found {
                let id = queue.messages[at].id;
                self.acked.insert(id);
                queue.consume(at);
                let queue = queue.id;
                self.log(queue, id, &[EventKind::Acked]);
            }
            results.push(if found.is_some() { None } else { Some(Refusal::StaleReceipt) });
        }
        Reply::Settled { results }
    }

    /// Rewinds the lanes with these numbers.
    pub(crate) fn rewind(&mut self, at: usize, to: TimestampMs, lanes: &BTreeSet<u64>) -> Reply {
        let queue = &mut self.queues[at];
        if queue.attributes.rewind_s == 0 {
            return Reply::Refused(Refusal::RewindOff);
        }
        let mut restored = Vec::new();
        let is_restored = |candidate: &Message| {
            candidate.state == State::Retained
                && candidate.enqueued >= to
                && lanes.contains(&(candidate.seq >> LANE_NUMBER_BITS))
        };
        for message in queue.messages.iter_mut().filter(|candidate| is_restored(candidate)) {
            message.state = State::Visible;
            restored.push(message.id);
        }
        queue.totals.rewound += restored.len() as u64;
        queue.remove_floors();
        let queue = queue.id;
        for id in &restored {
            self.acked.remove(id);
            self.log(queue, *id, &[EventKind::Rewound]);
        }
        Reply::Rewound { messages: restored.len() as u64 }
    }

    /// Numbers of the lanes with retained messages.
    pub(crate) fn retained_lanes(&self, at: usize) -> BTreeSet<u64> {
        let retained =
            self.queues[at].messages.iter().filter(|message| message.state == State::Retained);
        retained.map(|message| message.seq >> LANE_NUMBER_BITS).collect()
    }

    pub(crate) fn confirm(
        &mut self,
        at: usize,
        ids: &[MessageId],
        is_commit: bool,
        now: TimestampMs,
    ) -> Reply {
        let results =
            ids.iter().map(|id| self.confirm_one(at, *id, is_commit, now).err()).collect();
        Reply::Settled { results }
    }

    fn confirm_one(
        &mut self,
        at: usize,
        id: MessageId,
        is_commit: bool,
        now: TimestampMs,
    ) -> Result<(), Refusal> {
        let queue = &mut self.queues[at];
        if let Some(was_committed) = queue.decided.get(&id) {
            if *was_committed == is_commit {
                return Ok(());
            }
            queue.totals.conflicting_decisions += 1;
            return Err(if is_commit {
                Refusal::AlreadyRolledBack
            } else {
                Refusal::AlreadyCommitted
            });
        }
        let is_wanted =
            |message: &Message| message.id == id && matches!(message.state, State::Half { .. });
        let found = queue.messages.iter().position(is_wanted);
        let found = found.ok_or(Refusal::DecisionUnknown)?;
        queue.decided.insert(id, is_commit);
        let kind = if is_commit {
            queue.totals.half_committed += 1;
            let seq = queue.next_seq(&queue.messages[found].lane_key.clone());
            let message = &mut queue.messages[found];
            (message.seq, message.state, message.enqueued) = (seq, State::Visible, now);
            EventKind::Committed
        } else {
            queue.totals.rolled_back += 1;
            queue.remove(found);
            EventKind::RolledBack
        };
        let queue = queue.id;
        self.log(queue, id, &[kind]);
        Ok(())
    }

    pub(crate) fn take_checks(&mut self, at: usize, count: usize, now: TimestampMs) -> Reply {
        let queue = &mut self.queues[at];
        let Some(policy) = queue.attributes.transaction else {
            return Reply::Refused(Refusal::NotTransactional);
        };
        let mut due: Vec<(TimestampMs, MessageId)> = Vec::new();
        for message in &queue.messages {
            if let State::Half { next, .. } = message.state
                && next <= now
            {
                due.push((next, message.id));
            }
        }
        due.sort_unstable();
        let mut checks = Vec::new();
        for (_, id) in due.into_iter().take(count) {
            let Some(found) = queue.messages.iter().position(|message| message.id == id) else {
                continue;
            };
            let message = &mut queue.messages[found];
            let State::Half { check_count, .. } = message.state else { continue };
            let check_count = check_count + 1;
            let wait_ms =
                (u64::from(policy.first_check_s) * 1_000) << check_count.min(policy.max_checks);
            let next = now.plus(wait_ms.min(MAX_CHECK_INTERVAL_MS));
            message.state = State::Half { next, check_count };
            checks.push(TransactionCheck { id, sent: message.sent, check_count, next });
        }
        let queue = queue.id;
        for transaction_check in &checks {
            self.log(queue, transaction_check.id, &[EventKind::Checked]);
        }
        if checks.is_empty() { Reply::Empty } else { Reply::TransactionChecks { checks } }
    }

    pub(crate) fn extend(
        &mut self,
        at: usize,
        receipt: DeliveryNumber,
        lease_ms: u64,
        now: TimestampMs,
    ) -> Reply {
        let queue = &mut self.queues[at];
        let deadline = now.plus(lease_ms);
        let Some(at) = queue.find_lease(receipt, now) else {
            return Reply::Extended { deadline, results: vec![Some(Refusal::StaleReceipt)] };
        };
        queue.messages[at].state = State::Leased { receipt, until: deadline };
        let (queue, id) = (queue.id, queue.messages[at].id);
        self.log(queue, id, &[EventKind::Extended]);
        Reply::Extended { deadline, results: vec![None] }
    }

    pub(crate) fn release(
        &mut self,
        at: usize,
        receipt: DeliveryNumber,
        (delay_ms, failed): (u64, bool),
        now: TimestampMs,
    ) -> Reply {
        let queue = &mut self.queues[at];
        let Some(at) = queue.find_lease(receipt, now) else {
            return Reply::Settled { results: vec![Some(Refusal::StaleReceipt)] };
        };
        queue.messages[at].attempts.failed += u32::from(failed);
        let message = queue.messages[at].clone();
        let is_exhausted =
            queue.has_exhausted_attempts(&message.attempts) && !queue.counts_receives();
        let kind = if failed { EventKind::Failed } else { EventKind::Nacked };
        let next_event = if message.is_expired {
            queue.drop_at(at);
            Some(EventKind::Expired)
        } else if is_exhausted {
            queue.messages[at].state = State::DeadLetter;
            None
        } else if delay_ms > 0 {
            let retention_ms = u64::from(queue.attributes.retention_s) * 1_000;
            let until = now.plus(delay_ms).min(message.attempts.first_received.plus(retention_ms));
            queue.messages[at].state = State::Parked { until };
            None
        } else {
            queue.messages[at].state = State::Visible;
            Some(EventKind::Visible)
        };
        let queue = queue.id;
        self.log(queue, message.id, &[kind]);
        self.log(queue, message.id, next_event.as_slice());
        Reply::Settled { results: vec![None] }
    }

    /// Returns a message that never reached its consumer. The delivery does not count.
    pub(crate) fn return_undelivered(
        &mut self,
        at: usize,
        receipt: DeliveryNumber,
        now: TimestampMs,
    ) -> Reply {
        let queue = &mut self.queues[at];
        let Some(at) = queue.find_lease(receipt, now) else {
            return Reply::Settled { results: vec![Some(Refusal::StaleReceipt)] };
        };
        let message = &mut queue.messages[at];
        message.state = State::Visible;
        message.attempts.received -= 1;
        if message.attempts.received == 0 {
            message.attempts = DeliveryAttempts::default();
        }
        let (id, is_expired) = (message.id, message.is_expired);
        if is_expired {
            queue.drop_at(at);
        }
        let next_event = if is_expired { EventKind::Expired } else { EventKind::Visible };
        let queue = queue.id;
        self.log(queue, id, &[EventKind::Nacked, next_event]);
        Reply::Settled { results: vec![None] }
    }

    pub(crate) fn purge(&mut self, at: usize) -> Reply {
        let queue = &mut self.queues[at];
        queue.forget_all();
        queue.dedup_ids.clear();
        let dropped = std::mem::take(&mut queue.messages);
        let unleased = dropped.iter().filter(|message| {
            matches!(message.state, State::Visible | State::Parked { .. } | State::DeadLetter)
        });
        (queue.dead_letter_retry_at, queue.dead_letters_blocked_since) = (TimestampMs(0), None);
        queue.stale.extend(unleased.map(|message| message.lane_key.clone()));
        let messages = dropped.len() as u64;
        queue.totals.purged += messages;
        queue.remove_unused_lanes();
        let queue = queue.id;
        for message in dropped {
            self.log(queue, message.id, &[EventKind::Purged]);
        }
        Reply::Purged { messages }
    }

    /// Adds the queue of a topic, which has no name and no messages.
    pub(crate) fn create_topic(&mut self) -> u32 {
        self.create("", Attributes::default()).0
    }

    /// Adds a copy to the queue of a subscription. It is forwarded at once if it is the only one.
    pub(crate) fn add_copy(&mut self, at: usize, now: TimestampMs) {
        let queue = &mut self.queues[at];
        let (id, seq) = (queue.assign_id(SHARD.0.into()), queue.next_seq(&default_lane()));
        queue.messages.push(visible_message(id, seq, default_lane(), now));
        let (queue, is_only) = (queue.id, queue.messages.len() == 1);
        self.log(queue, id, &[EventKind::Sent]);
        if is_only {
            self.queues[at].forward_backoff = (0, TimestampMs(0));
            self.forward(queue, seq, now);
        }
    }
}
