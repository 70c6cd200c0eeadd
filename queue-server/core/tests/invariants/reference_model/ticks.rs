//! Time in the reference model: the items of a tick, and messages that move between queues. The
//! state machine finds what is due, and the model checks it.

use tercet_machine::TimestampMs;
use tercet_queue_core::limits::{DEAD_LETTER_RETRY_MS, LANE_NUMBER_BITS, MIN_DEAD_LETTER_RETRY_MS};
use tercet_queue_core::{
    DeadLetterCount, DelayKey, DeliveryAttempts, DeliveryNumber, DueWork, EventKind, QueueId,
};

use super::{Message, Model, Queue, Role, State};

impl Model {
    /// A queue in which no message can be a dead letter is no longer blocked.
    pub(crate) fn end_blockages(&mut self) {
        for queue in self.queues.iter_mut().filter(|it| it.dead_letters_blocked_since.is_some()) {
            let policy = queue.attributes.dead_letter.as_ref();
            let counts_age = policy.is_some_and(|policy| policy.count == DeadLetterCount::Age);
            let may_move = |message: &Message| {
                message.state == State::DeadLetter
                    || (counts_age && message.state == State::Visible)
            };
            if !queue.messages.iter().any(may_move) {
                queue.dead_letter_retry_at = TimestampMs(0);
                queue.dead_letters_blocked_since = None;
            }
        }
    }

    /// Applies one item of a tick, if it is due.
    pub(crate) fn apply_due_work(&mut self, item: &DueWork, now: TimestampMs) {
        self.end_blockages();
        match item {
            DueWork::Lease { queue, delivery, seq } => {
                self.end_wait(*queue, Some(*delivery), *seq, now);
                self.try_parked_dead_letter(*queue, *seq, now);
            }
            DueWork::Wake { queue, seq } => {
                self.end_wait(*queue, None, *seq, now);
                self.try_parked_dead_letter(*queue, *seq, now);
            }
            DueWork::Delay { queue: id, key: DelayKey { due, id: message, .. } } => {
                let (id, message) = (*id, *message);
                let Some(queue) = self.live(id) else { return };
                let is_wanted = |candidate: &Message| {
                    candidate.id == message
                        && matches!(candidate.state, State::Delayed { until } if until == *due)
                };
                let found = queue.messages.iter().position(is_wanted);
                if let Some(at) = found.filter(|_| *due <= now) {
                    let seq = queue.next_seq(&queue.messages[at].lane_key.clone());
                    let candidate = &mut queue.messages[at];
                    (candidate.seq, candidate.state, candidate.enqueued) =
                        (seq, State::Visible, now);
                    self.log(id, message, &[EventKind::Visible]);
                }
            }
            DueWork::Expire { queue, seq } => self.expire(*queue, *seq, now),
            DueWork::DeadLetter { queue, seq, .. } => self.try_dead_letter(*queue, *seq, now),
            DueWork::ExpireRetained { queue, seq } => {
                let Some(queue) = self.live(*queue) else { return };
                let is_wanted =
                    |message: &&Message| message.seq == *seq && message.state == State::Retained;
                let Some(last) = queue.messages.iter().find(is_wanted).cloned() else { return };
                if queue.is_too_old_for_rewind(&last, now) {
                    queue.drop_retained_up_to(&last.lane_key, *seq);
                }
            }
            DueWork::Erase { queue } => {
                let Some(queue) = self.live(*queue) else { return };
                queue.stale.clear();
                queue.stale_retained.clear();
                queue.remove_unused_lanes();
                queue.remove_floors();
            }
            DueWork::Events { .. }
            | DueWork::DedupPacks { .. }
            | DueWork::RateSlots { .. }
            | DueWork::EndOverrides { .. }
            | DueWork::CorrectDelays { .. } => {}
            DueWork::Forward { queue, seq, .. } => self.forward(*queue, *seq, now),
            DueWork::Migrate { .. }
            | DueWork::MissingBody { .. }
            | DueWork::ResumeLanes { .. }
            | DueWork::ForwardBatch { .. } => {
                panic!("these histories have only one shard")
            }
            DueWork::Block { .. } => panic!("these histories have no rights and no quotas"),
            DueWork::EndSubscription { .. } => panic!("no step removes a subscription"),
            DueWork::Redrive { .. } => panic!("redrives are applied elsewhere"),
        }
    }

    fn expire(&mut self, id: QueueId, seq: u64, now: TimestampMs) {
        let Some(queue) = self.live(id) else { return };
        let is_last = |message: &&Message| message.seq == seq && message.state == State::Visible;
        let Some(last) = queue.messages.iter().find(is_last).cloned() else { return };
        if !queue.is_past_retention(&last, now) {
            return;
        }
        let is_in_range = |message: &Message| {
            message.seq >> LANE_NUMBER_BITS == seq >> LANE_NUMBER_BITS
                && message.seq != 0
                && message.seq <= seq
        };
        let is_removed =
            |message: &Message| message.state == State::Visible && is_in_range(message);
        let (expired, remaining): (Vec<Message>, Vec<Message>) =
            queue.messages.drain(..).partition(is_removed);
        queue.messages = remaining;
        queue.totals.expired += expired.len() as u64;
        queue.stale.insert(last.lane_key.clone());
        queue.drop_retained_up_to(&last.lane_key, seq);
        for message in queue.messages.iter_mut().filter(|message| is_in_range(message)) {
            message.is_expired = true;
        }
        for message in expired {
            self.log(id, message.id, &[EventKind::Expired]);
        }
    }

    /// Ends a lease, or without `delivery` the wait of a parked message.
    fn end_wait(
        &mut self,
        id: QueueId,
        delivery: Option<DeliveryNumber>,
        seq: u64,
        now: TimestampMs,
    ) {
        let Some(queue) = self.live(id) else { return };
        let is_wanted = |message: &Message| {
            let (receipt, until) = match message.state {
                State::Leased { receipt, until } => (Some(receipt), until),
                State::Parked { until } => (None, until),
                _ => return false,
            };
            message.seq == seq && receipt == delivery && until <= now
        };
        let Some(at) = queue.messages.iter().position(is_wanted) else { return };
        let is_leased = matches!(queue.messages[at].state, State::Leased { .. });
        queue.messages[at].attempts.failed += u32::from(is_leased);
        let message = queue.messages[at].clone();
        if is_leased {
            self.log(id, message.id, &[EventKind::LeaseEnded]);
        }
        let Some(queue) = self.live(id) else { return };
        if message.is_expired || queue.is_past_retention(&message, now) {
            queue.drop_at(at);
            self.log(id, message.id, &[EventKind::Expired]);
        } else if (queue.has_exhausted_attempts(&message.attempts)
            && !(is_leased && queue.counts_receives()))
            || queue.is_dead_letter_by_age(&message, now)
        {
            queue.messages[at].state = State::DeadLetter;
        } else {
            queue.messages[at].state = State::Visible;
            self.log(id, message.id, &[EventKind::Visible]);
        }
    }

    /// The end of a wait tries a parked dead letter, even if an earlier tick has ended that wait.
    fn try_parked_dead_letter(&mut self, id: QueueId, seq: u64, now: TimestampMs) {
        let Some(queue) = self.live(id) else { return };
        if queue.messages.iter().any(|it| it.seq == seq && it.state == State::DeadLetter) {
            self.try_dead_letter(id, seq, now);
        }
    }

    fn try_dead_letter(&mut self, id: QueueId, seq: u64, now: TimestampMs) {
        let Some(queue) = self.live(id) else { return };
        let Some(at) = queue.messages.iter().position(|message| message.seq == seq) else { return };
        let message = queue.messages[at].clone();
        let is_parked = message.state == State::DeadLetter;
        let is_too_old =
            message.state == State::Visible && queue.is_dead_letter_by_age(&message, now);
        if is_parked && (message.is_expired || queue.is_past_retention(&message, now)) {
            queue.drop_at(at);
            self.log(id, message.id, &[EventKind::Expired]);
        } else if (is_parked || is_too_old) && queue.dead_letter_retry_at <= now {
            self.move_dead_letter(id, at, now);
        }
    }

    fn move_dead_letter(&mut self, source: QueueId, at: usize, now: TimestampMs) {
        let policy = self.live(source).and_then(|queue| queue.attributes.dead_letter.clone());
        let target = policy.and_then(|policy| self.named(&policy.queue));
        let has_capacity =
            |queue: &Queue| (queue.message_count() as u64) < queue.attributes.max_messages;
        let target = target.filter(|target| has_capacity(&self.queues[*target]));
        let Some(queue) = self.live(source) else { return };
        if queue.attributes.dead_letter.is_none() {
            queue.remove(at);
            queue.totals.given_up += 1;
            return;
        }
        let Some(target) = target else {
            let blocked_ms = now.since(*queue.dead_letters_blocked_since.get_or_insert(now));
            queue.dead_letter_retry_at =
                now.plus(blocked_ms.clamp(MIN_DEAD_LETTER_RETRY_MS, DEAD_LETTER_RETRY_MS));
            let id = queue.messages[at].id;
            self.log(source, id, &[EventKind::DeadLetterBlocked]);
            return;
        };
        let message = Message { origin: Some((queue.id, queue.name.clone())), ..queue.remove(at) };
        queue.totals.dead_lettered += 1;
        queue.dead_letters_blocked_since = None;
        self.log(source, message.id, &[EventKind::DeadLettered]);
        self.arrive(target, message, now);
    }

    fn arrive(&mut self, target: usize, message: Message, now: TimestampMs) {
        let target = &mut self.queues[target];
        target.totals.arrived += 1;
        target.open(&message.lane_key);
        let due = target.due(None, &message.lane_key, now);
        let (seq, state, kinds): (_, _, &[EventKind]) = match due {
            Some(until) => (0, State::Delayed { until }, &[EventKind::Arrived, EventKind::Delayed]),
            None => (target.next_seq(&message.lane_key), State::Visible, &[EventKind::Arrived]),
        };
        let (id, target_id) = (message.id, target.id);
        let (attempts, enqueued) = (DeliveryAttempts::default(), due.unwrap_or(now));
        target.messages.push(Message {
            seq,
            state,
            attempts,
            enqueued,
            is_expired: false,
            ..message
        });
        self.log(target_id, id, kinds);
    }

    /// The index of the queue `name`, if it exists and is not full.
    fn queue_with_capacity(&self, name: &str) -> Option<usize> {
        let has_capacity = |at: &usize| {
            (self.queues[*at].message_count() as u64) < self.queues[*at].attributes.max_messages
        };
        self.named(name).filter(has_capacity)
    }

    pub(super) fn forward(&mut self, source: QueueId, seq: u64, now: TimestampMs) {
        let Some(queue) = self.live(source) else { return };
        let Role::Forwarded { to } = queue.role.clone() else { return };
        let is_wanted = |message: &Message| message.seq == seq && message.state == State::Visible;
        let Some(at) = queue.messages.iter().position(is_wanted) else { return };
        if queue.forward_backoff.1 > now || queue.is_past_retention(&queue.messages[at], now) {
            return;
        }
        let target = self.queue_with_capacity(&to);
        let Some(queue) = self.live(source) else { return };
        let Some(target) = target else {
            let wait_ms = (1_000 << queue.forward_backoff.0.min(10)).min(60_000);
            queue.forward_backoff = (queue.forward_backoff.0 + 1, now.plus(wait_ms));
            return;
        };
        queue.forward_backoff = (0, TimestampMs(0));
        queue.totals.forwarded += 1;
        let message = queue.remove(at);
        self.arrive(target, message, now);
    }

    /// The index of the queue that a dead letter came from, if it is not full. If that queue was
    /// deleted, a new queue with the same name takes its place.
    fn origin_with_capacity(&self, message: &Message) -> Option<usize> {
        let (id, name) = message.origin.as_ref()?;
        let same = self.queues.iter().position(|queue| queue.id == *id && !queue.is_deleted);
        let has_capacity = |at: &usize| {
            (self.queues[*at].message_count() as u64) < self.queues[*at].attributes.max_messages
        };
        same.or_else(|| self.named(name)).filter(has_capacity)
    }

    /// Redrives the visible messages at `positions` that were enqueued at or before `until`. They
    /// move to the queue `to`, or back to their origin if it is `None`. Stops when one is blocked
    /// or `max_moves` have moved. Returns how many moved, and whether one was blocked.
    pub(crate) fn redrive(
        &mut self,
        source: usize,
        (now, until, positions): (TimestampMs, TimestampMs, &[u64]),
        to: Option<&str>,
        max_moves: u64,
    ) -> (u64, bool) {
        let (mut moved, queue) = (0, self.queues[source].id);
        self.queues[source].messages.sort_by_key(|message| message.seq);
        let mut at = 0;
        while let Some(message) = self.queues[source].messages.get(at).cloned() {
            let is_wanted = message.state == State::Visible
                && message.enqueued <= until
                && positions.contains(&message.seq);
            let has_origin = message.origin.as_ref().is_some_and(|(origin, _)| *origin != queue);
            if !is_wanted || (to.is_none() && !has_origin) {
                at += 1;
                continue;
            }
            if moved == max_moves {
                break;
            }
            let target = to.map_or_else(
                || self.origin_with_capacity(&message),
                |to| self.queue_with_capacity(to),
            );
            let Some(target) = target else { return (moved, true) };
            let name = self.queues[source].name.clone();
            let origin = message.origin.or(Some((queue, name)));
            let message = Message { origin, ..self.queues[source].remove(at) };
            self.queues[source].totals.redriven += 1;
            self.log(queue, message.id, &[EventKind::Redriven]);
            self.arrive(target, message, now);
            moved += 1;
        }
        (moved, false)
    }

    /// Messages that a tick should have handled by `now`.
    pub(crate) fn overdue(&self, now: TimestampMs) -> Vec<(QueueId, Message)> {
        let mut overdue = Vec::new();
        for queue in self.queues.iter().filter(|queue| !queue.is_deleted) {
            let is_overdue = |message: &&Message| match message.state {
                State::Visible => {
                    let is_forwarded = matches!(queue.role, Role::Forwarded { .. });
                    queue.is_past_retention(message, now)
                        || (queue.is_dead_letter_by_age(message, now)
                            && queue.dead_letter_retry_at <= now)
                        || (is_forwarded && queue.forward_backoff.1 <= now)
                }
                State::DeadLetter => queue.dead_letter_retry_at <= now,
                State::Half { .. } => false,
                State::Retained => queue.is_too_old_for_rewind(message, now),
                State::Leased { until, .. }
                | State::Parked { until }
                | State::Delayed { until } => until <= now,
            };
            overdue.extend(
                queue.messages.iter().filter(is_overdue).map(|message| (queue.id, message.clone())),
            );
        }
        overdue
    }
}
