//! Runs on the leader, and selects the items of the next *tick*: the command that does all work
//! that depends on time (see `due_work`). This only reads the state; `tick` applies the items.
//!
//! The queue that has been due longest is visited first. Erasing comes last, so that a large purge
//! never delays a lease or a delayed message. A tick that is lost or repeated does no harm.

use std::collections::BTreeSet;

use bytes::Bytes;
use tercet_machine::{Layout, RowSource, StoreFailure, TimestampMs, prefix_end};

use crate::delivery::dedup_store::key_count;
use crate::delivery::leases::Lease;
use crate::limits::{
    EVENT_RETENTION_MS, MAX_CHECKED_DELAYS, MAX_CORRECTED_DELAYS, MAX_ERASED_EVENTS,
    MAX_TICK_BYTES, MAX_TICK_DEDUP_IDS, MAX_TICK_ERASES, MAX_TICK_EVENT_ERASES,
    MAX_TICK_MIGRATIONS, max_tick_forwards, max_tick_items,
};
use crate::model::event::NewEvent;
use crate::model::ids::{MessageId, QueueId};
use crate::model::message::MessageRow;
use crate::order::lanes::lane_of;
use crate::queue::state::Queue;
use crate::queue_machine::QueueMachine;
use crate::storage::keys;
use crate::storage::load::row_error;
use crate::timers::due_work::{DedupLookup, DueWork};

/// The most items that [`WorkFinder::expired_in_lane`] returns.
const EXPIRY_ITEMS_PER_LANE: usize = 2;

/// The items that are due at `now`, at most as many as fit into a tick.
pub(crate) fn find_due_work(
    machine: &QueueMachine,
    rows: &dyn RowSource,
    now: TimestampMs,
) -> Result<Vec<DueWork>, StoreFailure> {
    let ids = machine.due_queues.range(..=(now, QueueId(u32::MAX)));
    let mut queues: Vec<&Queue> = ids.filter_map(|(_, id)| machine.queues.get(id)).collect();
    queues.sort_unstable_by_key(|queue| queue.id);
    let mut due: Vec<(TimestampMs, &Queue)> = queues
        .iter()
        .copied()
        .filter_map(|queue| Some((queue.next_timer().filter(|due| *due <= now)?, queue)))
        .collect();
    due.sort_unstable_by_key(|(due, queue)| (*due, queue.id));
    let mut finder =
        WorkFinder { dedup_ids: 0, machine, rows, now, items: Vec::new(), body_bytes: 0 };
    finder.add_redrives()?;
    finder.add_migrations()?;
    // The bodies of redrives and migrations do not count towards the byte limit of the remaining
    // items, so that they cannot delay expired leases.
    finder.body_bytes = 0;
    for (_, queue) in due {
        finder.add_leases(queue)?;
        finder.add_rate_slots(queue);
        finder.add_delays(queue)?;
        finder.add_misdated_delays(queue)?;
        finder.add_half_messages(queue);
        finder.add_lanes_to_resume(queue);
        finder.add_dead_letters_by_age(queue)?;
        finder.add_expired(queue)?;
        finder.add_expired_retained(queue)?;
        finder.add_forwards(queue)?;
        finder.add_dedup_packs(queue)?;
        finder.add_subscription_end(queue);
    }
    for queue in queues.iter().copied().filter(|queue| queue.needs_erasing()) {
        finder.add_erasing(queue)?;
    }
    let has_due_events = |queue: &&Queue| queue.events.next_due().is_some_and(|due| due <= now);
    for queue in queues.iter().copied().filter(has_due_events) {
        finder.add_events(queue)?;
    }
    Ok(finder.items)
}

/// Builds the next tick.
pub(crate) struct WorkFinder<'a> {
    /// The deduplication keys in the packs of `items`.
    dedup_ids: usize,
    pub(crate) machine: &'a QueueMachine,
    pub(crate) rows: &'a dyn RowSource,
    pub(crate) now: TimestampMs,
    pub(crate) items: Vec<DueWork>,
    /// Bytes of bodies in the items.
    body_bytes: usize,
}

/// The body of a message for an item.
pub(crate) enum BodyForTick<T> {
    Found(T),
    /// The tick has reached its byte limit. A later tick takes the message.
    TickFull,
    /// The body is missing, which should not happen. The message is skipped, because an error here
    /// would stop all ticks.
    Missing,
}

impl WorkFinder<'_> {
    /// Reads the body of a message if the tick may contain more bytes.
    pub(crate) fn read_body(&mut self, id: MessageId) -> Result<BodyForTick<Bytes>, StoreFailure> {
        if self.body_bytes >= MAX_TICK_BYTES {
            return Ok(BodyForTick::TickFull);
        }
        let Some(body) = self.rows.body(id.body())? else { return Ok(BodyForTick::Missing) };
        self.body_bytes = self.body_bytes.saturating_add(body.len());
        Ok(BodyForTick::Found(body))
    }

    /// Reads the body of a message only if it goes to another shard. Such messages use
    /// at most half of the bytes of a tick, so that they do not delay expired leases and
    /// migrations.
    pub(crate) fn read_body_if(
        &mut self,
        is_remote: bool,
        id: MessageId,
    ) -> Result<BodyForTick<Option<Bytes>>, StoreFailure> {
        if !is_remote {
            return Ok(BodyForTick::Found(None));
        }
        if self.body_bytes >= MAX_TICK_BYTES / 2 {
            return Ok(BodyForTick::TickFull);
        }
        Ok(match self.read_body(id)? {
            BodyForTick::Found(body) => BodyForTick::Found(Some(body)),
            BodyForTick::TickFull => BodyForTick::TickFull,
            BodyForTick::Missing => BodyForTick::Missing,
        })
    }

    /// How many items may still be added.
    fn free_items(&self) -> usize {
        max_tick_items().saturating_sub(self.items.len())
    }

    fn count_items(&self, is_kind: fn(&DueWork) -> bool) -> usize {
        self.items.iter().filter(|item| is_kind(item)).count()
    }

    fn has_remote_dead_letter_queue(&self, queue: &Queue) -> bool {
        let policy = queue.definition.attributes.dead_letter.as_ref();
        policy.is_some_and(|policy| self.machine.is_remote(policy.address().target()))
    }

    fn add_leases(&mut self, queue: &Queue) -> Result<(), StoreFailure> {
        let now = self.now;
        // Computed on first use, because it scans the migrations.
        let mut can_transfer = None;
        for (delivery, lease) in
            queue.leases.by_deadline().take_while(|(_, lease)| lease.deadline <= now)
        {
            if self.free_items() == 0 {
                break;
            }
            let (id, seq) = (queue.id, lease.seq);
            // A message that cannot be transferred now needs no body.
            let needs_body = self.is_remote_dead_letter(queue, lease)?
                && *can_transfer.get_or_insert_with(|| self.machine.can_transfer_from(queue));
            if !needs_body {
                self.items.push(DueWork::Lease { queue: id, delivery, seq, body: None });
                continue;
            }
            match self.read_body(queue.index.id(seq))? {
                BodyForTick::Found(body) => {
                    let body = Some(body);
                    self.items.push(DueWork::Lease { queue: id, delivery, seq, body });
                    // While the dead-letter queue rejects messages, only one is sent at a time.
                    can_transfer = Some(queue.counters.dead_letter_blocked.is_none());
                }
                BodyForTick::TickFull => break,
                BodyForTick::Missing => {}
            }
        }
        Ok(())
    }

    /// Whether the message of an expired lease is a dead letter for another shard.
    fn is_remote_dead_letter(&self, queue: &Queue, lease: &Lease) -> Result<bool, StoreFailure> {
        if lease.is_in_transit || !self.has_remote_dead_letter_queue(queue) {
            return Ok(false);
        }
        let attempts = if lease.is_parked { lease.attempts } else { lease.attempts.fail() };
        if queue.moves_after_lease(&attempts, lease.is_parked) {
            return Ok(true);
        }
        let age_ms = queue.definition.attributes.dead_letter_age_ms();
        age_ms.map_or(Ok(false), |age_ms| self.is_older(queue, lease.seq, age_ms))
    }

    fn add_forwards(&mut self, queue: &Queue) -> Result<(), StoreFailure> {
        let Some(address) = self.machine.endpoint_queue(queue.id) else { return Ok(()) };
        let is_remote = self.machine.is_remote(address.target());
        if queue.next_forward().is_none_or(|due| due > self.now) {
            return Ok(());
        }
        let forwards = self.count_items(|item| matches!(item, DueWork::Forward { .. }));
        // After a rejection, one message is enough to see whether the endpoint accepts messages
        // again.
        let limit = if queue.counters.failing.is_some() { 1 } else { max_tick_forwards() };
        let max_items =
            self.free_items().min(limit).min(max_tick_forwards().saturating_sub(forwards));
        let target = self.machine.queue_id(&address.queue).filter(|_| !is_remote);
        for seq in queue.next_forwards(is_remote, max_items) {
            let mut lookup = None;
            if let Some(target) = target.filter(|_| queue.is_message_group(lane_of(seq))) {
                let row = self.machine.message(self.rows, queue.id, seq)?;
                lookup = row.map(|row| DedupLookup {
                    queue: target,
                    group: row.group,
                    id: row.dedup_id,
                });
            }
            match self.read_body_if(is_remote, queue.index.id(seq))? {
                BodyForTick::Found(body) => {
                    self.items.push(DueWork::Forward { queue: queue.id, seq, body, lookup });
                }
                BodyForTick::TickFull => break,
                BodyForTick::Missing => {}
            }
        }
        Ok(())
    }

    fn add_subscription_end(&mut self, queue: &Queue) {
        if self.free_items() > 0 && queue.subscription_end().is_some_and(|end| end <= self.now) {
            self.items.push(DueWork::EndSubscription { queue: queue.id });
        }
    }

    fn add_rate_slots(&mut self, queue: &Queue) {
        if self.free_items() > 0 && queue.throttle.next_due().is_some_and(|due| due <= self.now) {
            self.items.push(DueWork::RateSlots { queue: queue.id });
        }
    }

    fn add_delays(&mut self, queue: &Queue) -> Result<(), StoreFailure> {
        // A message must not overtake one whose due time is still wrong.
        let is_correcting = queue.counters.misdated_delays.is_some();
        if is_correcting || queue.delays.next_due().is_none_or(|next_due| next_due > self.now) {
            return Ok(());
        }
        let generation = queue.counters.delay_generation;
        self.scan_delays(queue, (generation, generation.saturating_add(1)), self.now)
    }

    fn add_misdated_delays(&mut self, queue: &Queue) -> Result<(), StoreFailure> {
        let is_correction = |item: &DueWork| matches!(item, DueWork::CorrectDelays { .. });
        let Some(set_back) = queue.counters.misdated_delays else { return Ok(()) };
        if self.free_items() == 0 || self.count_items(is_correction) > 0 {
            return Ok(());
        }
        let generation = queue.counters.delay_generation;
        let from = set_back.unchecked;
        let first_key = keys::delayed(queue.id, generation, from.0, from.1);
        let end_key =
            keys::delayed(queue.id, generation.saturating_add(1), TimestampMs(0), MessageId(0));
        let (mut delayed, mut checked, mut next, mut failure) = (Vec::new(), 0_usize, None, None);
        self.rows.scan(&first_key, &end_key, &mut |key, value| {
            let is_full = delayed.len() == MAX_CORRECTED_DELAYS || checked == MAX_CHECKED_DELAYS;
            checked = checked.saturating_add(1);
            match MessageRow::from_bytes(&Bytes::copy_from_slice(value)) {
                Ok(row) if is_full => next = Some((row.enqueued, row.id)),
                Ok(row) if set_back.is_misdated(&row, self.now) => {
                    delayed.push((row.enqueued, row.id));
                }
                Ok(_) => {}
                Err(error) => failure = Some(row_error(key, error)),
            }
            failure.is_none() && !is_full
        })?;
        self.items.push(DueWork::CorrectDelays {
            queue: queue.id,
            generation,
            delayed,
            from,
            next,
        });
        failure.map_or(Ok(()), Err)
    }

    fn add_expired(&mut self, queue: &Queue) -> Result<(), StoreFailure> {
        let retention_ms = queue.definition.attributes.retention_ms();
        for (oldest, lane) in queue.lanes.by_age() {
            if self.free_items() < EXPIRY_ITEMS_PER_LANE || queue.expiry(oldest) > self.now {
                break;
            }
            let items = self.expired_in_lane(
                queue,
                lane,
                retention_ms,
                |seq| queue.first_visible(lane, seq),
                |seq| DueWork::Expire { queue: queue.id, seq },
            )?;
            self.items.extend(items);
        }
        Ok(())
    }

    fn add_expired_retained(&mut self, queue: &Queue) -> Result<(), StoreFailure> {
        let rewind_ms = queue.definition.attributes.rewind_ms();
        for (oldest, lane) in queue.retained.by_age() {
            if self.free_items() < EXPIRY_ITEMS_PER_LANE || queue.rewind_end(oldest) > self.now {
                break;
            }
            let items = self.expired_in_lane(
                queue,
                lane,
                rewind_ms,
                |seq| queue.retained.first_from(lane, seq),
                |seq| DueWork::ExpireRetained { queue: queue.id, seq },
            )?;
            self.items.extend(items);
        }
        Ok(())
    }

    /// Returns up to two items for a lane. One is for the last message that is older than `age_ms`,
    /// and expires all messages up to it. The second is for the first younger message, and sets
    /// when a tick visits the lane next. `first_from` finds the first message from a position on.
    fn expired_in_lane(
        &self,
        queue: &Queue,
        lane: u32,
        age_ms: u64,
        first_from: impl Fn(u64) -> Option<u64>,
        make_item: impl Fn(u64) -> DueWork,
    ) -> Result<Vec<DueWork>, StoreFailure> {
        let Some(first) = first_from(0) else { return Ok(Vec::new()) };
        if !self.is_older(queue, first, age_ms)? {
            return Ok(vec![make_item(first)]);
        }
        let span = (first, queue.next_position(lane));
        let last = last_match(span, &first_from, |seq| self.is_older(queue, seq, age_ms))?;
        Ok([Some(last), first_from(last.saturating_add(1))]
            .into_iter()
            .flatten()
            .map(make_item)
            .collect())
    }

    /// Whether the message at `seq` was enqueued at least `age_ms` ago.
    fn is_older(&self, queue: &Queue, seq: u64, age_ms: u64) -> Result<bool, StoreFailure> {
        let row = self.machine.message(self.rows, queue.id, seq)?;
        Ok(row.is_some_and(|row| queue.time_of_age(row.enqueued, age_ms) <= self.now))
    }

    fn add_lanes_to_resume(&mut self, queue: &Queue) {
        let is_resume = |item: &DueWork| matches!(item, DueWork::ResumeLanes { .. });
        if queue.lanes.has_lanes_to_resume()
            && self.free_items() > 0
            && self.count_items(is_resume) < MAX_TICK_MIGRATIONS
        {
            self.items.push(DueWork::ResumeLanes { queue: queue.id });
        }
    }

    fn add_half_messages(&mut self, queue: &Queue) {
        let expired = queue.half_messages.expired(|sent| queue.expiry(sent), self.now);
        let items = expired.map(|id| DueWork::HalfMessage { queue: queue.id, id });
        let max_items = self.free_items();
        self.items.extend(items.take(max_items));
    }

    /// Adds the visible messages that are dead letters because of their age. For each lane it also
    /// adds the first younger message, which sets when a tick visits the lane next.
    fn add_dead_letters_by_age(&mut self, queue: &Queue) -> Result<(), StoreFailure> {
        let Some(age_ms) = queue.definition.attributes.dead_letter_age_ms() else { return Ok(()) };
        if queue.next_dead_letter_by_age().is_none_or(|due| due > self.now) {
            return Ok(());
        }
        let is_remote = self.has_remote_dead_letter_queue(queue);
        for (oldest, lane) in queue.lanes.by_age() {
            if self.free_items() == 0 || queue.time_of_age(oldest, age_ms) > self.now {
                break;
            }
            for seq in queue.index.list_ready(queue.visible_span(lane, 0), self.free_items()) {
                if !self.is_older(queue, seq, age_ms)? {
                    self.items.push(DueWork::Expire { queue: queue.id, seq });
                    break;
                }
                if is_remote && !self.machine.can_transfer_from(queue) {
                    let item = DueWork::DeadLetterByAge { queue: queue.id, seq, body: None };
                    self.items.push(item);
                    return Ok(());
                }
                match self.read_body_if(is_remote, queue.index.id(seq))? {
                    BodyForTick::Found(body) => {
                        self.items.push(DueWork::DeadLetterByAge { queue: queue.id, seq, body });
                        if is_remote && queue.counters.dead_letter_blocked.is_some() {
                            return Ok(());
                        }
                    }
                    BodyForTick::TickFull => return Ok(()),
                    BodyForTick::Missing => {}
                }
            }
        }
        Ok(())
    }

    /// Adds the first events that are dropped or too old, and the first that stays.
    fn add_events(&mut self, queue: &Queue) -> Result<(), StoreFailure> {
        let event_items = self.count_items(|item| matches!(item, DueWork::Events { .. }));
        if self.free_items() == 0 || event_items >= MAX_TICK_EVENT_ERASES {
            return Ok(());
        }
        let (from, floor) = (queue.events.erased, queue.events.floor);
        let end = from.saturating_add(MAX_ERASED_EVENTS).min(queue.events.next);
        let (mut to, mut failure) = (from, None);
        self.rows.scan(
            &keys::event(queue.id, from),
            &keys::event(queue.id, end),
            &mut |key, value| {
                to = to.saturating_add(1);
                match NewEvent::from_bytes(&Bytes::copy_from_slice(value)) {
                    Ok(event) => to <= floor || event.time.plus(EVENT_RETENTION_MS) <= self.now,
                    Err(error) => {
                        failure = Some(row_error(key, error));
                        false
                    }
                }
            },
        )?;
        self.items.push(DueWork::Events { queue: queue.id, from, to });
        failure.map_or(Ok(()), Err)
    }

    /// Adds the packs of deduplication keys that have ended, and the first that has not, which sets
    /// the queue's next due time.
    fn add_dedup_packs(&mut self, queue: &Queue) -> Result<(), StoreFailure> {
        let now = self.now;
        let is_due = |end: TimestampMs| queue.has_pack_ended(end, now);
        let has_room = self.free_items() > 0 && self.dedup_ids < MAX_TICK_DEDUP_IDS;
        if !has_room || !queue.next_pack_end().is_some_and(is_due) {
            return Ok(());
        }
        let from = keys::dedup_packs(queue.id);
        let (mut failure, mut packs) = (None, Vec::new());
        self.rows.scan(
            &from,
            &prefix_end(&from),
            &mut |key, value| match keys::read_dedup_pack(key)
                .and_then(|pack| Ok((pack, key_count(value)?)))
            {
                Ok((pack, count)) => {
                    packs.push(pack);
                    self.dedup_ids = self.dedup_ids.saturating_add(count.max(1));
                    self.dedup_ids < MAX_TICK_DEDUP_IDS && is_due(pack.0)
                }
                Err(error) => {
                    failure = Some(row_error(key, error));
                    false
                }
            },
        )?;
        if !packs.is_empty() {
            self.items.push(DueWork::DedupPacks { queue: queue.id, packs });
        }
        failure.map_or(Ok(()), Err)
    }

    /// Adds the items that erase the rows of purged and expired messages, and of a deleted queue.
    fn add_erasing(&mut self, queue: &Queue) -> Result<(), StoreFailure> {
        if queue.definition.is_deleted {
            self.add_dedup_packs(queue)?;
        }
        if queue.counters.stale_delays > 0 {
            self.scan_delays(queue, (0, queue.counters.delay_generation), TimestampMs(u64::MAX))?;
        }
        let erases = self.count_items(|item| matches!(item, DueWork::Erase { .. }));
        let has_stale = queue.lanes.first_stale().is_some() || queue.retained.stale() > 0;
        let has_messages_to_erase =
            has_stale || (queue.definition.is_deleted && queue.leases.len() > 0);
        if has_messages_to_erase && erases < MAX_TICK_ERASES && self.free_items() > 0 {
            self.items.push(DueWork::Erase { queue: queue.id });
        }
        Ok(())
    }

    /// Adds the delayed messages that are due by `until`, from the delay generations
    /// `generations.0..generations.1`. Generations before the current one contain purged messages (see `delays`).
    fn scan_delays(
        &mut self,
        queue: &Queue,
        generations: (u32, u32),
        until: TimestampMs,
    ) -> Result<(), StoreFailure> {
        let (from, to) = (
            keys::delayed_generation(queue.id, generations.0),
            keys::delayed_generation(queue.id, generations.1),
        );
        let (mut failure, max_items, mut items) = (None, self.free_items(), Vec::new());
        self.rows.scan(&from, &to, &mut |key, _| {
            match keys::read_delayed(key) {
                Ok((generation, due, id)) if due <= until && items.len() < max_items => {
                    items.push(DueWork::Delay { queue: queue.id, generation, due, id });
                    return true;
                }
                Ok(_) => {}
                Err(error) => failure = Some(row_error(key, error)),
            }
            false
        })?;
        self.items.append(&mut items);
        failure.map_or(Ok(()), Err)
    }
}

impl Queue {
    /// Updates the entry of this queue in [`QueueMachine::due_queues`].
    pub(crate) fn update_due_index(&mut self, due_queues: &mut BTreeSet<(TimestampMs, QueueId)>) {
        let due = self.next_due();
        if due != self.indexed_due {
            self.indexed_due.map(|previous| due_queues.remove(&(previous, self.id)));
            due_queues.extend(due.map(|due| (due, self.id)));
            self.indexed_due = due;
        }
    }

    /// When a tick has to visit the queue next. `TimestampMs(0)` means now.
    fn next_due(&self) -> Option<TimestampMs> {
        let next = self.next_timer().into_iter().chain(self.events.next_due()).min();
        if self.needs_erasing() { Some(TimestampMs(0)) } else { next }
    }

    /// When the next lease, delay, half message, retention or window ends.
    fn next_timer(&self) -> Option<TimestampMs> {
        let timers = [
            self.leases.first_deadline(),
            self.delays.next_due(),
            self.throttle.next_due(),
            self.half_messages.next_expiry(|sent| self.expiry(sent)),
            self.counters.misdated_delays.map(|_| TimestampMs(0)),
            self.next_forward(),
            self.subscription_end(),
            self.lanes.has_lanes_to_resume().then_some(TimestampMs(0)),
            self.lanes.oldest().map(|oldest| self.expiry(oldest)),
            self.next_dead_letter_by_age(),
            self.retained.oldest().map(|oldest| self.rewind_end(oldest)),
            self.next_pack_end(),
        ];
        let is_live = !self.definition.is_deleted && !self.is_cut_over;
        timers.into_iter().flatten().min().filter(|_| is_live)
    }

    fn needs_erasing(&self) -> bool {
        self.stale() > 0 || self.lanes.first_stale().is_some() || self.definition.is_deleted
    }
}

/// Binary search for the last position within `first..end` that matches. `first` must match, and
/// all matching positions must precede the others. `first_from` finds the first message from a
/// position on.
fn last_match(
    (first, mut end): (u64, u64),
    first_from: impl Fn(u64) -> Option<u64>,
    matches: impl Fn(u64) -> Result<bool, StoreFailure>,
) -> Result<u64, StoreFailure> {
    let mut last = first;
    while last.saturating_add(1) < end {
        let middle = last.midpoint(end);
        match first_from(middle).filter(|seq| *seq < end) {
            Some(seq) if matches(seq)? => last = seq,
            _ => end = middle,
        }
    }
    Ok(last)
}
