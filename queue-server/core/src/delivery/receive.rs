//! Applies a receive: takes ready messages and gives the consumer a lease on each.
//!
//! The messages of a queue are in *lanes*, one for each priority, tenant and message group (see
//! `lanes`), and `fair_scheduler` decides which lane is served next, within the limits of
//! `throttle`. A message that was received
//! and not acked is *unsettled*. The number of unsettled messages is limited, because each needs
//! memory.

use tercet_machine::{Context, Rows};

use crate::commands::reply::{LeasedMessage, Reply};
use crate::delivery::dedup::{DedupKey, FirstResult};
use crate::delivery::leases::Lease;
use crate::limits::{MAX_BATCH, MAX_LEASE_MS, max_unsettled_per_queue};
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::DeliveryNumber;
use crate::model::refusal::Refusal;
use crate::order::fair_scheduler::ServiceKey;
use crate::order::lanes::{lane_end, lane_of};
use crate::queue::state::Queue;

/// The parameters of a receive.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReceiveOptions {
    /// Maximum number of messages to return.
    pub(crate) count: usize,
    /// See [`crate::Command::Receive`].
    pub(crate) lease_ms: Option<u64>,
    /// How many more messages of the state machine may become unsettled.
    pub(crate) unsettled_capacity: u64,
}

/// The lane from which a receive takes its next messages.
#[derive(Clone, Copy, Debug)]
struct LaneToServe {
    lane: u32,
    /// Whether no other lane can be served.
    is_only: bool,
    /// The position to start from. 0 means the first visible message.
    from: u64,
}

impl Queue {
    /// For the refusals, see [`crate::Command::Receive`].
    pub(crate) fn receive(
        &mut self,
        context: &Context,
        options: ReceiveOptions,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let lease_ms = self.lease_ms(options)?;
        if !self.lanes.has_ready() {
            return Ok(Reply::Empty);
        }
        let mut capacity = options
            .unsettled_capacity
            .min(max_unsettled_per_queue().saturating_sub(self.unsettled()));
        let (mut deliveries, mut passed_over) = (Vec::new(), 0_usize);
        while deliveries.len() < options.count && passed_over < MAX_BATCH {
            // Once there is a message to return, the search for more is limited.
            let max_lanes = if deliveries.is_empty() { usize::MAX } else { MAX_BATCH };
            let Some(lane) = self.next_lane(capacity, max_lanes) else { break };
            let wanted = options.count.saturating_sub(deliveries.len());
            let wanted = self.allowed(lane.lane, wanted, context.now);
            if wanted == 0 {
                break;
            }
            let seqs = match self.take_positions(lane, wanted, &mut capacity) {
                Ok(seqs) => seqs,
                // Return what was received so far. The next call is refused.
                Err(_) if !deliveries.is_empty() || passed_over > 0 => break,
                Err(refusal) => return Err(refusal),
            };
            for seq in seqs {
                match self.deliver(context, seq, lease_ms, rows)? {
                    Some(delivery) => deliveries.push(delivery),
                    None => passed_over = passed_over.saturating_add(1),
                }
            }
        }
        if lease_ms == 0 {
            // Leases of zero duration end now, not at a tick: the next receive must find the
            // messages.
            deliveries
                .iter()
                .for_each(|delivery| self.expire_at_once(context, delivery.receipt, rows));
        }
        if deliveries.is_empty() {
            return Ok(Reply::Empty);
        }
        Ok(Reply::Received { deliveries, has_passed_over: passed_over > 0 })
    }

    /// For the refusals, see [`crate::Command::ReceiveWithKey`].
    pub(crate) fn receive_with_key(
        &mut self,
        context: &Context,
        key: DedupKey,
        options: ReceiveOptions,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let (now, lease_ms) = (context.now, self.lease_ms(options)?);
        Refusal::DedupIdOutOfRange.unless(key.is_valid())?;
        let first_result = self.first_result(&key, now, rows);
        let leases = first_result.and_then(|first_result| self.unchanged_leases(&first_result));
        let reply =
            match leases.filter(|leases| leases.iter().all(|(_, lease)| now < lease.deadline)) {
                None => self.receive(context, options, rows)?,
                Some(leases) => {
                    let restart = |(receipt, lease): (DeliveryNumber, Lease)| {
                        let lease = Lease::new(lease.seq, lease.attempts, now, lease_ms);
                        self.set_lease(context, receipt, lease, rows);
                        self.leased_message(receipt, lease)
                    };
                    let deliveries = leases.into_iter().map(restart).collect();
                    Reply::Received { deliveries, has_passed_over: false }
                }
            };
        if let Reply::Received { deliveries, .. } = &reply {
            let receipts = deliveries.iter().map(|delivery| delivery.receipt).collect();
            let result = FirstResult::Receive { deadline: now.plus(lease_ms), receipts };
            self.remember_result(key, result, now, rows);
        }
        Ok(reply)
    }

    /// The leases of an earlier receive with the same idempotency key. Returns `None` if one of
    /// them was ended or changed since, or if its message was purged or has expired.
    pub(crate) fn unchanged_leases(
        &self,
        first_result: &FirstResult,
    ) -> Option<Vec<(DeliveryNumber, Lease)>> {
        let FirstResult::Receive { deadline, receipts } = first_result else { return None };
        let is_unchanged = |lease: &&Lease| {
            lease.deadline == *deadline && !lease.is_parked && !self.is_dropped(lease.seq)
        };
        let find_lease = |receipt: &DeliveryNumber| {
            Some((*receipt, *self.leases.get(*receipt).filter(is_unchanged)?))
        };
        receipts.iter().map(find_lease).collect()
    }

    /// The duration of the leases of a receive. Refuses: `LeaseOutOfRange`.
    fn lease_ms(&self, options: ReceiveOptions) -> Result<u64, Refusal> {
        let default_ms = self.definition.attributes.visibility_timeout_ms();
        let lease_ms = options.lease_ms.unwrap_or(default_ms);
        Refusal::LeaseOutOfRange.unless(lease_ms <= MAX_LEASE_MS).map(|()| lease_ms)
    }

    /// Chooses the lane to serve. Returns `None` if no lane can be served.
    ///
    /// Normally this is the lane that is next in turn. But if the limit on unsettled messages is
    /// reached (`capacity` is 0), only messages that were received before can be delivered, because
    /// they count as unsettled already. Then the first lane with such a message is preferred.
    fn next_lane(&self, capacity: u64, max_lanes: usize) -> Option<LaneToServe> {
        let (lane, is_only) = self.lanes.next_to_serve()?;
        let in_turn = LaneToServe { lane, is_only, from: 0 };
        if capacity > 0 {
            return Some(in_turn);
        }
        if let Some(from) = self.first_redelivery(lane) {
            return Some(LaneToServe { from, ..in_turn });
        }
        let redelivery = self.next_redelivery_lane(max_lanes).and_then(|lane| {
            Some(LaneToServe { lane, is_only: false, from: self.first_redelivery(lane)? })
        });
        Some(redelivery.unwrap_or(in_turn))
    }

    /// The first message of a lane that was received before. It already counts as unsettled, so it
    /// can be delivered even at the limit on unsettled messages. In a message group it qualifies
    /// only if no visible message precedes it.
    ///
    /// A rewind or a migration can put messages without delivery attempts before it. Those cannot
    /// be received until acks bring the queue below the limit.
    fn first_redelivery(&self, lane: u32) -> Option<u64> {
        let (from, to) = self.visible_span(lane, 0);
        let first_visible = self.index.first_ready((from, to))?;
        let redelivery = self.attempts.range(first_visible..to).next().map(|(seq, _)| *seq)?;
        (redelivery == first_visible || !self.is_message_group(lane)).then_some(redelivery)
    }

    /// The first lane in service order with a message that was received before, searching at most
    /// `max_lanes` lanes.
    ///
    /// There may be millions of lanes without redeliveries, or 200,000 with them. So two searches are
    /// interleaved, one through the lanes in service order and one through the redeliveries. The
    /// first to finish gives the result.
    fn next_redelivery_lane(&self, max_lanes: usize) -> Option<u32> {
        let (mut from, mut best_key): (u64, Option<ServiceKey>) = (0, None);
        for lane in self.lanes.in_service_order().take(max_lanes) {
            if self.first_redelivery(lane).is_some() {
                return Some(lane);
            }
            let Some((seq, _)) = self.attempts.range(from..).next() else {
                return best_key.map(|(.., lane)| lane);
            };
            let redelivery_lane = lane_of(*seq);
            from = lane_end(redelivery_lane);
            let key = self.lanes.service_key(redelivery_lane);
            let key = key.filter(|_| self.first_redelivery(redelivery_lane).is_some());
            best_key = best_key.into_iter().chain(key).min();
        }
        None
    }

    /// Takes the next messages of a lane out of the ready set. Lanes take turns, so this is one
    /// message, or up to `wanted` if no other lane can be served. A message group delivers one
    /// message, or several if the queue has group batches.
    ///
    /// Refuses: `TooManyLeased`, `NumbersExhausted`.
    fn take_positions(
        &mut self,
        LaneToServe { lane, is_only, from }: LaneToServe,
        wanted: usize,
        capacity: &mut u64,
    ) -> Result<Vec<u64>, Refusal> {
        let limit = if self.is_message_group(lane) {
            let ready = self.lanes.get(lane).map_or(0, |lane| lane.ready(self.lanes.has_batches()));
            usize::try_from(ready).unwrap_or(usize::MAX).min(wanted)
        } else if is_only {
            wanted
        } else {
            1
        };
        let take_capacity = |seq: &u64| {
            let is_new = !self.attempts.contains_key(seq);
            let fits = !is_new || *capacity > 0;
            *capacity = capacity.saturating_sub(u64::from(is_new));
            fits
        };
        let span = self.visible_span(lane, from);
        let count =
            self.index.list_ready(span, limit).into_iter().take_while(take_capacity).count();
        Refusal::TooManyLeased.unless(count > 0)?;
        let deliveries = u64::try_from(count).unwrap_or(u64::MAX);
        let next_delivery = self.counters.next_delivery.saturating_add(deliveries);
        let last_receipt = DeliveryNumber::from_count(self.id, next_delivery.saturating_sub(1));
        Refusal::NumbersExhausted.unless(last_receipt.is_some())?;
        self.lanes.deliver(lane, deliveries, next_delivery);
        Ok(self.index.take_ready(span, count))
    }

    /// Leases a message. Returns `None` for one that was received too often: it is parked until the
    /// next tick moves it to the dead-letter queue.
    fn deliver(
        &mut self,
        context: &Context,
        seq: u64,
        lease_ms: u64,
        rows: &mut Rows,
    ) -> Result<Option<LeasedMessage>, Refusal> {
        let receipt = DeliveryNumber::from_count(self.id, self.counters.next_delivery)
            .ok_or(Refusal::NumbersExhausted)?;
        self.counters.next_delivery = self.counters.next_delivery.saturating_add(1);
        let attempts = self.take_attempts(seq, rows);
        if self.definition.attributes.counts_receives() && self.has_exhausted_attempts(&attempts) {
            let lease = Lease::new(seq, attempts, context.now, 0);
            self.start_lease(receipt, Lease { is_parked: true, ..lease });
            return Ok(None);
        }
        let attempts = attempts.received_at(context.now);
        let totals = &mut self.counters.totals;
        totals.received = totals.received.saturating_add(1);
        totals.redelivered = totals.redelivered.saturating_add(u64::from(attempts.received > 1));
        let lease = Lease::new(seq, attempts, context.now, lease_ms);
        self.start_lease(receipt, lease);
        self.count_delivery(seq, context.now);
        let message = self.leased_message(receipt, lease);
        self.record_event(
            NewEvent::new(context.now, message.id, EventKind::Received, receipt.0),
            rows,
        );
        Ok(Some(message))
    }

    fn leased_message(&self, receipt: DeliveryNumber, lease: Lease) -> LeasedMessage {
        let Lease { seq, deadline, attempts, .. } = lease;
        LeasedMessage { seq, id: self.index.id(seq), receipt, deadline, attempts }
    }
}
