//! Explains why messages wait, and which tenants and message groups a queue's backlog belongs to.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use tercet_machine::{Count as _, StoreFailure, TimestampMs};

use crate::history::peek::{MessageView, PeekState, QueueReader};
use crate::limits::{BLOCKING_RECEIVES, MAX_INSPECTED_LANES, MAX_INSPECTION_ITEMS};
use crate::model::attempts::DeliveryAttempts;
use crate::model::ids::MessageId;
use crate::model::name_hash::NameHash;
use crate::model::position::lane_of;
use crate::parts::throttle::{ReachedLimit, WHOLE_QUEUE};
use crate::queue::state::{Queue, QueueParts};

/// Why a message is not being delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// A receive could take it, after the messages before it.
    InLine,
    /// This earlier message of its group, sent at this time, is not deleted yet.
    BehindInGroup(MessageId, TimestampMs),
    /// Earlier messages of its group are being migrated here, or were and are not deleted yet.
    BehindMigration,
    /// It was sent or nacked with a delay that ends at this time.
    Delayed(TimestampMs),
    /// Its backoff ends at this time.
    Backoff(TimestampMs),
    /// The queue has reached a limit.
    QueueLimit(ReachedLimit),
    /// Its tenant has reached a limit.
    TenantLimit(ReachedLimit),
    /// Another queue has not accepted it yet.
    Moving,
    /// It is a half message.
    Uncommitted,
}

/// A message group whose first message keeps failing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedGroup {
    /// Its name.
    pub group: String,
    /// Its first message, and when that was sent.
    pub first: (MessageId, TimestampMs),
    /// How often that message was received.
    pub received: u32,
    /// The messages behind it.
    pub waiting: u64,
}

/// The messages of one tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TenantLoad {
    /// The tenant, or the message group of messages without one.
    pub name: String,
    /// Its visible messages.
    pub visible: u64,
    /// Its messages that are leased to consumers.
    pub in_flight: u64,
    /// Its messages that were received before, and wait: usually in backoff.
    pub retrying: u64,
    /// The limit that it has reached, if any.
    pub limit: Option<ReachedLimit>,
}

/// Why the messages of a queue are not being delivered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueInspection {
    /// One reason of each kind that applies to any message, the most general first.
    pub waits: Vec<Wait>,
    /// The blocked groups with the most messages.
    pub blocked_groups: Vec<BlockedGroup>,
    /// The tenants with the most messages.
    pub tenants: Vec<TenantLoad>,
    /// Whether there are too many tenants to look at them all.
    pub is_sampled: bool,
}

/// The sums over the lanes of a tenant, and the position of one of its messages.
#[derive(Clone, Copy, Default)]
struct TenantSums {
    visible: u64,
    in_flight: u64,
    retrying: u64,
    seq: u64,
}

impl TenantSums {
    fn total(&self) -> u64 {
        self.visible.plus(self.in_flight).plus(self.retrying)
    }
}

/// The first message of a group that keeps failing.
#[derive(Clone, Copy)]
struct FailingMessage {
    seq: u64,
    received: u32,
    /// The messages behind it.
    waiting: u64,
}

/// The number of message groups whose first message keeps failing.
pub(crate) fn count_blocked_groups(queue: &Queue) -> u64 {
    failing_messages(queue).len() as u64
}

impl QueueReader<'_> {
    /// Why each of these messages waits. It is `None` for one that is leased or acked. `capacity`
    /// is how many more messages of the queue the server allows in flight.
    pub(crate) fn waits(
        self,
        state: PeekState,
        messages: &[MessageView],
        capacity: u64,
    ) -> Result<Vec<Option<Wait>>, StoreFailure> {
        let queue = self.queue;
        let first_leased =
            first_leased(queue, messages.iter().filter_map(|it| it.position).map(lane_of));

        let mut waits = Vec::with_capacity(messages.len());
        for view in messages {
            let until = view.until.unwrap_or_default();
            waits.push(match (state, view.position) {
                (PeekState::Half, _) => Some(Wait::Uncommitted),
                (PeekState::Delayed, None) => Some(Wait::Delayed(until)),
                (PeekState::Delayed, Some(seq)) => {
                    Some(parked_wait(queue, seq, &view.attempts, until))
                }
                (PeekState::Visible, Some(seq)) => {
                    Some(self.visible_wait(seq, &first_leased, capacity)?)
                }
                _ => None,
            });
        }
        Ok(waits)
    }

    /// The limit of the whole queue that allows no further delivery: its own, or that of the
    /// server.
    fn reached_queue_limit(self, capacity: u64) -> Option<ReachedLimit> {
        let queue = self.queue;
        if let Some(limit) = queue.parts().throttle.reached_limit(WHOLE_QUEUE) {
            return Some(limit);
        }
        if capacity > 0 || queue.ready() == 0 {
            return None;
        }

        let in_flight = u32::try_from(queue.usage().in_flight).unwrap_or(u32::MAX);
        Some(ReachedLimit::InFlight(in_flight))
    }

    /// The limit that the tenant of a lane has reached.
    pub(super) fn reached_tenant_limit(self, lane: u32) -> Option<ReachedLimit> {
        self.queue.parts().throttle.reached_limit(self.queue.limited_tenant(lane)?)
    }

    fn visible_wait(
        self,
        seq: u64,
        first_leased: &BTreeMap<u32, u64>,
        capacity: u64,
    ) -> Result<Wait, StoreFailure> {
        let lane = lane_of(seq);
        let of_queue = self.reached_queue_limit(capacity);
        let of_tenant = self.reached_tenant_limit(lane);
        let blocker = match blocker_of(self.queue, seq, first_leased) {
            Some(blocker) => self.message(blocker)?,
            None => None,
        };

        // A pause outlasts everything else, and a group outlasts a limit.
        Ok(if of_queue == Some(ReachedLimit::Paused) {
            Wait::QueueLimit(ReachedLimit::Paused)
        } else if of_tenant == Some(ReachedLimit::Paused) {
            Wait::TenantLimit(ReachedLimit::Paused)
        } else if self.queue.parts().lanes.get(lane).is_some_and(|lane| lane.is_paused) {
            Wait::BehindMigration
        } else if let Some(row) = blocker {
            Wait::BehindInGroup(row.id, row.sent)
        } else if let Some(limit) = of_tenant {
            Wait::TenantLimit(limit)
        } else if let Some(limit) = of_queue {
            Wait::QueueLimit(limit)
        } else {
            Wait::InLine
        })
    }

    /// Why the messages of the queue wait, and whose they are. For `capacity`, see [`Self::waits`].
    pub(crate) fn inspect(self, capacity: u64) -> Result<QueueInspection, StoreFailure> {
        let queue = self.queue;
        let QueueParts { lanes, delays, half_messages, throttle, .. } = queue.parts();
        let blocked_groups = self.largest_blocked_groups()?;
        let (sums, is_complete) = tenant_sums(queue);
        let mut with_visible = sums.iter().filter(|(_, sums)| sums.visible > 0);
        let tenant_limit = with_visible.find_map(|(tenant, _)| throttle.reached_limit(*tenant));
        let tenants = self.largest_tenants(sums)?;

        let mut waits = Vec::new();
        if let Some(limit) = self.reached_queue_limit(capacity)
            && (limit == ReachedLimit::Paused || lanes.visible() > 0)
        {
            waits.push(Wait::QueueLimit(limit));
        }
        if let Some(BlockedGroup { first: (id, sent), .. }) = blocked_groups.first() {
            waits.push(Wait::BehindInGroup(*id, *sent));
        } else if let Some(wait) = self.first_wait_in_group()? {
            waits.push(wait);
        }
        if has_group_behind_migration(queue) {
            waits.push(Wait::BehindMigration);
        }
        if let Some(limit) = tenant_limit {
            waits.push(Wait::TenantLimit(limit));
        }
        if capacity > 0 && queue.ready() > 0 {
            waits.push(Wait::InLine);
        }

        if let Some(due) = delays.next_due() {
            waits.push(Wait::Delayed(due));
        }
        if half_messages.len() > 0 {
            waits.push(Wait::Uncommitted);
        }
        if queue.in_transit() > 0 {
            waits.push(Wait::Moving);
        }
        add_parked_waits(queue, &mut waits);

        Ok(QueueInspection { waits, blocked_groups, tenants, is_sampled: !is_complete })
    }

    fn largest_blocked_groups(self) -> Result<Vec<BlockedGroup>, StoreFailure> {
        let mut failing = failing_messages(self.queue);
        failing.sort_by_key(|message| Reverse(message.waiting));

        let mut groups = Vec::new();
        for FailingMessage { seq, received, waiting } in
            failing.into_iter().take(MAX_INSPECTION_ITEMS)
        {
            let Some(row) = self.message(seq)? else { continue };
            groups.push(BlockedGroup {
                group: row.group,
                first: (row.id, row.sent),
                received,
                waiting,
            });
        }
        Ok(groups)
    }

    fn largest_tenants(
        self,
        sums: BTreeMap<NameHash, TenantSums>,
    ) -> Result<Vec<TenantLoad>, StoreFailure> {
        let mut sums: Vec<_> = sums.into_iter().collect();
        sums.sort_by_key(|(_, sums)| Reverse(sums.total()));

        let mut tenants = Vec::new();
        for (tenant, sums) in sums.into_iter().take(MAX_INSPECTION_ITEMS) {
            // Only the hash of a name is in memory, so one of its messages is read.
            let TenantSums { visible, in_flight, retrying, seq } = sums;
            let Some(row) = self.message(seq)? else { continue };
            let name = if row.tenant.is_empty() { row.group } else { row.tenant };
            let limit = self.queue.parts().throttle.reached_limit(tenant);
            tenants.push(TenantLoad { name, visible, in_flight, retrying, limit });
        }
        Ok(tenants)
    }

    /// The wait of the first message group that has messages behind a leased or parked one.
    fn first_wait_in_group(self) -> Result<Option<Wait>, StoreFailure> {
        let QueueParts { lanes, leases, parked, .. } = self.queue.parts();
        let leased = leases.iter().take(MAX_INSPECTED_LANES).map(|(_, it)| it.seq);
        let parked = parked.after(None).take(MAX_INSPECTED_LANES).map(|(seq, _)| seq);
        let blocker = leased.chain(parked).find(|seq| {
            lanes.get(lane_of(*seq)).is_some_and(|it| it.name.has_group() && it.visible > 0)
        });

        let Some(seq) = blocker else { return Ok(None) };
        Ok(self.message(seq)?.map(|row| Wait::BehindInGroup(row.id, row.sent)))
    }
}

/// Whether visible messages wait for migrated ones of their group. This looks at a limited number
/// of lanes.
fn has_group_behind_migration(queue: &Queue) -> bool {
    let lanes = queue.parts().lanes;
    let mut with_visible = lanes.visible_lanes(true, 0).take(MAX_INSPECTED_LANES);
    with_visible.any(|lane| lanes.get(lane).is_some_and(|lane| lane.is_paused))
}

/// Adds the kinds of waits of parked messages that `waits` does not have yet.
fn add_parked_waits(queue: &Queue, waits: &mut Vec<Wait>) {
    let parked = queue.parts().parked;
    let first_due = parked.list_due(TimestampMs(u64::MAX), 1).into_iter();
    let others = parked.after(None).take(MAX_INSPECTED_LANES).map(|(seq, _)| seq);
    for seq in first_due.chain(others) {
        let until = parked.get(seq).map(|it| it.time).unwrap_or_default();
        let wait = parked_wait(queue, seq, &queue.attempts_of(seq), until);
        if waits.iter().all(|it| std::mem::discriminant(it) != std::mem::discriminant(&wait)) {
            waits.push(wait);
        }
    }
}

/// The first leased or parked position in each of the `wanted` lanes, by one scan of the leases.
fn first_leased(queue: &Queue, wanted: impl Iterator<Item = u32>) -> BTreeMap<u32, u64> {
    let QueueParts { lanes, leases, .. } = queue.parts();
    let blocked = wanted.filter(|lane| {
        lanes.get(*lane).is_some_and(|lane| lane.name.has_group() && lane.leased > 0)
    });
    let mut first: BTreeMap<_, _> = blocked.map(|lane| (lane, u64::MAX)).collect();
    if first.is_empty() {
        return first;
    }

    for (lane, seq) in &mut first {
        let from = if lanes.has_batches() { lanes.floor(*lane) } else { 0 };
        *seq = queue.parked_in(*lane, from..u64::MAX).next().unwrap_or(u64::MAX);
    }

    for (_, lease) in leases.iter() {
        // With group batches, a message that was purged or has expired blocks no other.
        if lanes.has_batches() && queue.is_dropped(lease.seq) {
            continue;
        }
        first.entry(lane_of(lease.seq)).and_modify(|seq| *seq = lease.seq.min(*seq));
    }
    first
}

/// Why a message waits that is parked or in transit.
fn parked_wait(queue: &Queue, seq: u64, attempts: &DeliveryAttempts, until: TimestampMs) -> Wait {
    if queue.is_parked_dead_letter(seq)
        || queue.parts().leases.is_in_transit(seq)
        || queue.has_exhausted_attempts(attempts)
    {
        Wait::Moving
    } else if attempts.failed > 0 && queue.attributes().backoff_in_effect().min_ms > 0 {
        Wait::Backoff(until)
    } else {
        Wait::Delayed(until)
    }
}

/// The position of the message that the visible one at `seq` waits for in its group.
fn blocker_of(queue: &Queue, seq: u64, first_leased: &BTreeMap<u32, u64>) -> Option<u64> {
    let lane = lane_of(seq);
    if !queue.is_message_group(lane) {
        return None;
    }

    let leased = first_leased.get(&lane).copied();
    let earlier_visible = Some(queue.first_visible(lane, 0)?).filter(|first| *first < seq);
    if !queue.parts().lanes.has_batches() {
        return leased.or(earlier_visible);
    }

    // Between two deliveries, a message that keeps failing is visible.
    match earlier_visible {
        Some(first) if queue.attempts_of(first).received >= BLOCKING_RECEIVES => Some(first),
        _ => leased.filter(|leased| *leased < seq),
    }
}

/// The first message of each blocked group. This looks at every lease, and at a limited number of
/// other messages.
fn failing_messages(queue: &Queue) -> Vec<FailingMessage> {
    let QueueParts { lanes, leases, attempts, .. } = queue.parts();
    let leased = leases
        .iter()
        .filter(|(_, it)| is_failing(it.attempts, it.is_in_transit))
        .map(|(_, it)| (it.seq, it.attempts));
    let others = attempts
        .iter()
        .take(MAX_INSPECTED_LANES)
        .filter(|&(seq, it)| is_failing(it, queue.is_parked(seq)));

    let mut first: BTreeMap<u32, (u64, u32)> = BTreeMap::new();
    for (seq, DeliveryAttempts { received, .. }) in leased.chain(others) {
        if !queue.is_dropped(seq) {
            let first = first.entry(lane_of(seq)).or_insert((seq, received));
            *first = (seq, received).min(*first);
        }
    }

    let mut failing = Vec::new();
    for (lane, (seq, received)) in first {
        let Some(lane) = lanes.get(lane) else { continue };
        let waiting = lane.visible.plus(lane.leased).saturating_sub(1);
        if lane.name.has_group() && waiting > 0 {
            failing.push(FailingMessage { seq, received, waiting });
        }
    }
    failing
}

/// Whether a message counts as one that keeps failing. `is_waiting` says that it is parked or in
/// transit.
const fn is_failing(attempts: DeliveryAttempts, is_waiting: bool) -> bool {
    attempts.received >= BLOCKING_RECEIVES || (is_waiting && attempts.failed > 0)
}

/// The tenants of a limited number of lanes and leases, and whether these were all.
fn tenant_sums(queue: &Queue) -> (BTreeMap<NameHash, TenantSums>, bool) {
    let QueueParts { lanes, leases, parked, .. } = queue.parts();
    let mut sums: BTreeMap<NameHash, TenantSums> = BTreeMap::new();

    let mut visible_lanes = lanes.visible_from(0);
    for lane in visible_lanes.by_ref().take(MAX_INSPECTED_LANES) {
        let Some(state) = lanes.get(lane) else { continue };
        let sum = sums.entry(state.name.tenant_or_group()).or_default();
        sum.visible.increase(state.visible);
        sum.seq = queue.first_visible(lane, 0).unwrap_or(sum.seq);
    }

    let mut in_flight = leases.iter().filter(|(_, lease)| !lease.is_in_transit);
    for (_, lease) in in_flight.by_ref().take(MAX_INSPECTED_LANES) {
        let Some(state) = lanes.get(lane_of(lease.seq)) else { continue };
        let sum = sums.entry(state.name.tenant_or_group()).or_default();
        sum.in_flight.increase(1);
        sum.seq = lease.seq;
    }

    let mut parked_lanes = parked.lanes();
    for lane in parked_lanes.by_ref().take(MAX_INSPECTED_LANES) {
        let Some(first) = parked.within(queue.visible_span(lane, 0)).next() else { continue };
        let Some(state) = lanes.get(lane) else { continue };
        let sum = sums.entry(state.name.tenant_or_group()).or_default();
        sum.retrying.increase(state.parked);
        sum.seq = first;
    }

    sums.remove(&WHOLE_QUEUE);
    let is_complete = visible_lanes.next().is_none()
        && in_flight.next().is_none()
        && parked_lanes.next().is_none();
    (sums, is_complete)
}
