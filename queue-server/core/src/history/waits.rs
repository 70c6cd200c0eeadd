//! Explains why messages wait, and which tenants and message groups a queue's backlog belongs to.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use tercet_machine::{RowSource, StoreFailure, TimestampMs};

use crate::history::peek::{MessageView, PeekState};
use crate::limits::{BLOCKING_RECEIVES, MAX_INSPECTED_LANES, MAX_INSPECTION_ITEMS};
use crate::model::attempts::DeliveryAttempts;
use crate::model::ids::{DeliveryNumber, MessageId, QueueId};
use crate::model::name_hash::NameHash;
use crate::model::position::lane_of;
use crate::parts::throttle::{ReachedLimit, WHOLE_QUEUE};
use crate::queue::state::Queue;
use crate::shard::state::QueueMachine;

/// Why a message is not being delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// A receive could take it, after the messages before it.
    InLine,
    /// This earlier message of its group, sent at this time, is not deleted yet.
    BehindInGroup(MessageId, TimestampMs),
    /// The earlier messages of its group are being migrated here.
    BehindMigration,
    /// It was sent or released with a delay that ends at this time.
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
    /// Its messages that consumers hold.
    pub in_flight: u64,
    /// Its messages that were received before, and wait: usually in backoff.
    pub retrying: u64,
    /// The limit that it has reached, if any.
    pub limit: Option<ReachedLimit>,
}

/// What holds the messages of a queue back.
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

impl Queue {
    /// The first leased or parked position in each of `lanes`, by one scan of the leases.
    fn first_leased(&self, lanes: impl Iterator<Item = u32>) -> BTreeMap<u32, u64> {
        let is_blocked = |lane: &u32| {
            self.lanes.get(*lane).is_some_and(|lane| lane.name.has_group() && lane.leased > 0)
        };
        let mut first: BTreeMap<_, _> = lanes.filter(is_blocked).map(|it| (it, u64::MAX)).collect();
        for (lane, seq) in &mut first {
            let from = if self.lanes.has_batches() { self.lanes.floor(*lane) } else { 0 };
            *seq = self.parked_in(*lane, (from, u64::MAX)).next().unwrap_or(u64::MAX);
        }
        if !first.is_empty() {
            // With group batches, a message that was purged or has expired blocks no other.
            let blocks = |seq: u64| !(self.lanes.has_batches() && self.is_dropped(seq));
            for (_, lease) in self.leases.iter().filter(|(_, lease)| blocks(lease.seq)) {
                first.entry(lane_of(lease.seq)).and_modify(|seq| *seq = lease.seq.min(*seq));
            }
        }
        first
    }

    /// Why a message waits that is parked or in transit.
    fn parked_wait(&self, seq: u64, attempts: &DeliveryAttempts, until: TimestampMs) -> Wait {
        let is_dead_letter = self.waiting.parked.get(seq).is_some_and(|it| it.is_dead_letter);
        if is_dead_letter || self.leases.is_in_transit(seq) || self.has_exhausted_attempts(attempts)
        {
            Wait::Moving
        } else if attempts.failed > 0 && self.definition.attributes.backoff_in_effect().min_ms > 0 {
            Wait::Backoff(until)
        } else {
            Wait::Delayed(until)
        }
    }

    /// The position of the message that the visible one at `seq` waits for in its group.
    fn blocker_of(&self, seq: u64, first_leased: &BTreeMap<u32, u64>) -> Option<u64> {
        let lane = Some(lane_of(seq)).filter(|lane| self.is_message_group(*lane))?;
        let (leased, first) = (first_leased.get(&lane).copied(), self.first_visible(lane, 0)?);
        if !self.lanes.has_batches() {
            return leased.or_else(|| (first < seq).then_some(first));
        }
        // Between two deliveries, a message that keeps failing is visible.
        let is_failing = first < seq && self.attempts.get(first).received >= BLOCKING_RECEIVES;
        is_failing.then_some(first).or_else(|| leased.filter(|leased| *leased < seq))
    }

    /// The position of the first message of each blocked group, its receives, and the messages
    /// behind it. This looks at every lease, and at a limited number of other messages.
    fn blocked_groups(&self) -> Vec<(u64, u32, u64)> {
        let leased = self.leases.iter().map(|(_, it)| (it.seq, it.attempts, it.is_in_transit));
        let others = self.attempts.iter().take(MAX_INSPECTED_LANES);
        let others = others.map(|(seq, it)| (seq, it, self.waiting.parked.get(seq).is_some()));
        let mut first: BTreeMap<u32, (u64, u32)> = BTreeMap::new();
        for (seq, DeliveryAttempts { received, failed, .. }, is_parked) in leased.chain(others) {
            let is_failing = received >= BLOCKING_RECEIVES || (is_parked && failed > 0);
            if is_failing && !self.is_dropped(seq) {
                let first = first.entry(lane_of(seq)).or_insert((seq, received));
                *first = (seq, received).min(*first);
            }
        }
        let with_waiting = |(lane, (seq, received))| {
            let lane = self.lanes.get(lane).filter(|lane| lane.name.has_group())?;
            let waiting = lane.visible.saturating_add(lane.leased).saturating_sub(1);
            (waiting > 0).then_some((seq, received, waiting))
        };
        first.into_iter().filter_map(with_waiting).collect()
    }

    /// The tenants of a limited number of lanes and leases, and whether these were all.
    fn tenant_sums(&self) -> (BTreeMap<NameHash, TenantSums>, bool) {
        let mut sums: BTreeMap<NameHash, TenantSums> = BTreeMap::new();
        let mut lanes = self.lanes.visible_from(0);
        for lane in lanes.by_ref().take(MAX_INSPECTED_LANES) {
            let Some(state) = self.lanes.get(lane) else { continue };
            let sum = sums.entry(state.name.tenant_or_group()).or_default();
            sum.visible = sum.visible.saturating_add(state.visible);
            sum.seq = self.first_visible(lane, 0).unwrap_or(sum.seq);
        }
        let mut held = self.leases.iter().filter(|(_, lease)| !lease.is_in_transit);
        for (_, lease) in held.by_ref().take(MAX_INSPECTED_LANES) {
            let Some(state) = self.lanes.get(lane_of(lease.seq)) else { continue };
            let sum = sums.entry(state.name.tenant_or_group()).or_default();
            (sum.in_flight, sum.seq) = (sum.in_flight.saturating_add(1), lease.seq);
        }
        let mut parked_lanes = self.waiting.parked.lanes();
        for lane in parked_lanes.by_ref().take(MAX_INSPECTED_LANES) {
            let first = self.waiting.parked.within(self.visible_span(lane, 0)).next();
            let Some((state, first)) = self.lanes.get(lane).zip(first) else { continue };
            let sum = sums.entry(state.name.tenant_or_group()).or_default();
            sum.retrying = sum.retrying.saturating_add(state.parked);
            sum.seq = first;
        }
        sums.remove(&WHOLE_QUEUE);
        (sums, lanes.next().is_none() && held.next().is_none() && parked_lanes.next().is_none())
    }
}

impl QueueMachine {
    /// Why each of these messages of a queue waits. It is `None` for one that is leased or acked.
    /// Errors: the store failed, or a row is damaged.
    pub fn waits(
        &self,
        rows: &dyn RowSource,
        queue: QueueId,
        state: PeekState,
        messages: &[MessageView],
    ) -> Result<Vec<Option<Wait>>, StoreFailure> {
        let Some(queue) = self.live_queue(queue) else { return Ok(vec![None; messages.len()]) };
        let first_leased =
            queue.first_leased(messages.iter().filter_map(|it| it.position).map(lane_of));
        let wait = |view: &MessageView| {
            let until = view.until.unwrap_or_default();
            Ok(Some(match (state, view.position) {
                (PeekState::Half, _) => Wait::Uncommitted,
                (PeekState::Delayed, None) => Wait::Delayed(until),
                (PeekState::Delayed, Some(seq)) => queue.parked_wait(seq, &view.attempts, until),
                (PeekState::Visible, Some(seq)) => {
                    self.visible_wait(rows, queue, seq, &first_leased)?
                }
                _ => return Ok(None),
            }))
        };
        messages.iter().map(wait).collect()
    }

    /// The limit of the whole queue that allows no further delivery: its own, or that of the server.
    fn reached_queue_limit(&self, queue: &Queue) -> Option<ReachedLimit> {
        let in_flight = u32::try_from(queue.leases.held_by_consumers()).unwrap_or(u32::MAX);
        let of_server = self.is_at_in_flight_limit(queue.id).then_some(in_flight);
        queue.throttle.reached_limit(WHOLE_QUEUE).or_else(|| of_server.map(ReachedLimit::InFlight))
    }

    fn visible_wait(
        &self,
        rows: &dyn RowSource,
        queue: &Queue,
        seq: u64,
        first_leased: &BTreeMap<u32, u64>,
    ) -> Result<Wait, StoreFailure> {
        let lane = lane_of(seq);
        let of_queue = self.reached_queue_limit(queue).map(Wait::QueueLimit);
        let of_tenant =
            queue.limited_tenant(lane).and_then(|tenant| queue.throttle.reached_limit(tenant));
        let blocker =
            queue.blocker_of(seq, first_leased).map(|it| self.message(rows, queue.id, it));
        let behind =
            blocker.transpose()?.flatten().map(|row| Wait::BehindInGroup(row.id, row.sent));
        let is_deferred = queue.lanes.get(lane).is_some_and(|lane| lane.is_paused);
        // A pause outlasts everything else, and a group outlasts a limit.
        let paused =
            [of_queue, of_tenant.map(Wait::TenantLimit)].into_iter().flatten().find(|wait| {
                matches!(
                    wait,
                    Wait::QueueLimit(ReachedLimit::Paused)
                        | Wait::TenantLimit(ReachedLimit::Paused)
                )
            });
        let waits = [paused, is_deferred.then_some(Wait::BehindMigration), behind];
        let limits = [of_tenant.map(Wait::TenantLimit), of_queue];
        Ok(waits.into_iter().chain(limits).flatten().next().unwrap_or(Wait::InLine))
    }

    /// The number of message groups whose first message keeps failing.
    #[must_use]
    pub fn blocked_group_count(&self, queue: QueueId) -> u64 {
        self.live_queue(queue).map_or(0, |queue| queue.blocked_groups().len() as u64)
    }

    /// Whether a consumer holds this delivery.
    #[must_use]
    pub fn is_in_flight(&self, queue: QueueId, receipt: DeliveryNumber) -> bool {
        let lease = self.live_queue(queue).and_then(|queue| queue.leases.get(receipt));
        lease.is_some_and(|lease| !lease.is_in_transit)
    }

    /// Errors: the store failed, or a row is damaged.
    pub fn inspect(
        &self,
        rows: &dyn RowSource,
        id: QueueId,
    ) -> Result<QueueInspection, StoreFailure> {
        let Some(queue) = self.live_queue(id) else { return Ok(QueueInspection::default()) };
        let mut blocked = queue.blocked_groups();
        blocked.sort_by_key(|(.., waiting)| Reverse(*waiting));
        let mut blocked_groups = Vec::new();
        for (seq, received, waiting) in blocked.into_iter().take(MAX_INSPECTION_ITEMS) {
            let Some(row) = self.message(rows, id, seq)? else { continue };
            let (group, first) = (row.group, (row.id, row.sent));
            blocked_groups.push(BlockedGroup { group, first, received, waiting });
        }
        let (sums, is_complete) = queue.tenant_sums();
        let waiting = sums.iter().filter(|(_, sums)| sums.visible > 0);
        let of_tenant =
            waiting.filter_map(|(tenant, _)| queue.throttle.reached_limit(*tenant)).next();
        let mut sums: Vec<_> = sums.into_iter().collect();
        sums.sort_by_key(|(_, sums)| {
            Reverse(sums.visible.saturating_add(sums.in_flight).saturating_add(sums.retrying))
        });
        let mut tenants = Vec::new();
        for (tenant, TenantSums { visible, in_flight, retrying, seq }) in
            sums.into_iter().take(MAX_INSPECTION_ITEMS)
        {
            let Some(row) = self.message(rows, id, seq)? else { continue };
            let name = if row.tenant.is_empty() { row.group } else { row.tenant };
            tenants.push(TenantLoad {
                name,
                visible,
                in_flight,
                retrying,
                limit: queue.throttle.reached_limit(tenant),
            });
        }
        let of_queue = self.reached_queue_limit(queue);
        let of_queue =
            of_queue.filter(|it| *it == ReachedLimit::Paused || queue.lanes.visible() > 0);
        let behind = match blocked_groups.first() {
            Some(BlockedGroup { first: (id, sent), .. }) => Some(Wait::BehindInGroup(*id, *sent)),
            None => self.first_wait_in_group(rows, queue)?,
        };
        let mut waits: Vec<Wait> = [
            of_queue.map(Wait::QueueLimit),
            behind,
            of_tenant.map(Wait::TenantLimit),
            self.has_ready(id).then_some(Wait::InLine),
            queue.waiting.delays.next_due().map(Wait::Delayed),
            (queue.half_messages.len() > 0).then_some(Wait::Uncommitted),
        ]
        .into_iter()
        .flatten()
        .collect();
        waits.extend((queue.leases.in_transit() > 0).then_some(Wait::Moving));
        let parked = &queue.waiting.parked;
        let first_due = parked.list_due(TimestampMs(u64::MAX), 1).into_iter();
        let others = parked.after(None).take(MAX_INSPECTED_LANES).map(|(seq, _)| seq);
        for seq in first_due.chain(others) {
            let until = parked.get(seq).map(|it| it.time).unwrap_or_default();
            let wait = queue.parked_wait(seq, &queue.attempts.get(seq), until);
            if waits.iter().all(|it| std::mem::discriminant(it) != std::mem::discriminant(&wait)) {
                waits.push(wait);
            }
        }
        Ok(QueueInspection { waits, blocked_groups, tenants, is_sampled: !is_complete })
    }

    /// The wait of the first message group that has messages behind a leased one.
    fn first_wait_in_group(
        &self,
        rows: &dyn RowSource,
        queue: &Queue,
    ) -> Result<Option<Wait>, StoreFailure> {
        let blocks = |seq: &u64| {
            queue.lanes.get(lane_of(*seq)).is_some_and(|it| it.name.has_group() && it.visible > 0)
        };
        let leased = queue.leases.iter().take(MAX_INSPECTED_LANES).map(|(_, it)| it.seq);
        let parked = queue.waiting.parked.after(None).take(MAX_INSPECTED_LANES).map(|(seq, _)| seq);
        let seq = leased.chain(parked).find(blocks);
        let row = seq.map(|seq| self.message(rows, queue.id, seq)).transpose()?.flatten();
        Ok(row.map(|row| Wait::BehindInGroup(row.id, row.sent)))
    }
}
