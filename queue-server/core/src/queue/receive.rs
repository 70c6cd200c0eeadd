//! Applies a receive: takes ready messages and gives the consumer a lease on each.
//!
//! The messages of a queue are in *lanes*, one for each priority, tenant and message group (see
//! `lanes`), and `fair_scheduler` decides which lane is served next, within the limits of
//! `throttle`.

use tercet_machine::{Context, Count as _, Rows};

use crate::collections::packed_map::narrow;
use crate::limits::{MAX_BATCH, MAX_LEASE_MS};
use crate::model::attempts::DeliveryAttempts;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::{DeliveryNumber, MessageId};
use crate::model::refusal::Refusal;
use crate::model::reply::{LeasedMessage, Reply};
use crate::parts::dedup::{DedupKey, FirstResult};
use crate::parts::in_flight::{Lease, LeaseRun};
use crate::parts::ready::message_index::IndexedRun;
use crate::parts::throttle::WHOLE_QUEUE;
use crate::parts::waiting::parked::Parking;
use crate::queue::state::Queue;

/// The parameters of a receive.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReceiveOptions {
    /// Maximum number of messages to return.
    pub(crate) count: usize,
    /// See [`crate::Command::Receive`].
    pub(crate) lease_ms: Option<u64>,
    /// How many more messages of the shard may be in flight.
    pub(crate) shard_capacity: u64,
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
        let capacity = options.shard_capacity.min(self.in_flight_capacity());
        if capacity == 0 && self.ready() > 0 {
            return Err(Refusal::TooManyLeased);
        }
        let count = options.count.min(capacity.try_into().unwrap_or(usize::MAX));

        let mut deliveries = Vec::new();
        let mut passed_over = 0_usize;
        let mut throttled = 0_usize;
        while deliveries.len() < count && passed_over.plus(throttled) < MAX_BATCH {
            let Some((lane, is_only)) = self.lanes.next_to_serve() else { break };
            let wanted = self.allowed(lane, count.minus(deliveries.len()), context.now);
            if self.throttle.headroom(WHOLE_QUEUE) == 0 {
                break;
            }
            // The tenant's window was filled under an earlier rate.
            if wanted == 0 {
                throttled.increase(1);
                continue;
            }

            let seqs = match self.take_positions(lane, is_only, wanted) {
                Ok(seqs) => seqs,
                // Return what was received so far. The next call is refused.
                Err(_) if !deliveries.is_empty() || passed_over > 0 => break,
                Err(refusal) => return Err(refusal),
            };

            let mut rest = seqs.as_slice();
            while let Some(run) = self.split_off_run(&mut rest) {
                match self.lease_run(context, run, lease_ms, rows)? {
                    Some(leases) => {
                        let leases = leases.iter().zip(run.ids());
                        deliveries.extend(
                            leases.map(|((receipt, lease), id)| leased_message(id, receipt, lease)),
                        );
                    }
                    None => passed_over.increase(narrow(run.count)),
                }
            }
        }

        if lease_ms == 0 {
            // Leases of zero duration end now, not at a tick: the next receive must find the
            // messages.
            for delivery in &deliveries {
                self.expire_at_once(context, delivery.receipt, rows);
            }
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
        let now = context.now;
        let lease_ms = self.lease_ms(options)?;

        let first_result = self.dedup.first_result(&key, now, rows);
        let leases = first_result.and_then(|first_result| self.unchanged_leases(&first_result));
        let reply = match leases {
            Some(leases) if leases.iter().all(|(_, lease)| now < lease.deadline) => {
                self.restart_leases(context, leases, lease_ms, rows)
            }
            _ => self.receive(context, options, rows)?,
        };

        if let Reply::Received { deliveries, .. } = &reply {
            let receipts = deliveries.iter().map(|delivery| delivery.receipt).collect();
            let result = FirstResult::Receive { deadline: now.plus(lease_ms), receipts };
            self.remember_result(key, result, now, rows);
        }
        Ok(reply)
    }

    /// Answers a repeated receive: its leases begin again, with the same receipts.
    fn restart_leases(
        &mut self,
        context: &Context,
        leases: Vec<(DeliveryNumber, Lease)>,
        lease_ms: u64,
        rows: &mut Rows,
    ) -> Reply {
        let mut deliveries = Vec::with_capacity(leases.len());
        for (receipt, lease) in leases {
            let lease = Lease::new(lease.seq, lease.attempts, context.now, lease_ms);
            let message = self.index.run_at(lease.seq, 1);
            self.set_deadlines(context, LeaseRun::single(receipt, lease), message, rows);
            deliveries.push(leased_message(message.id, receipt, lease));
        }
        Reply::Received { deliveries, has_passed_over: false }
    }

    /// The leases of an earlier receive with the same idempotency key, up to the first that was
    /// ended or changed since, or whose message was purged or has expired. The leader ends the last
    /// ones if their messages do not fit into its reply. Returns `None` if no lease is left.
    pub(super) fn unchanged_leases(
        &self,
        first_result: &FirstResult,
    ) -> Option<Vec<(DeliveryNumber, Lease)>> {
        let FirstResult::Receive { deadline, receipts } = first_result else { return None };

        let mut leases = Vec::new();
        for receipt in receipts {
            let Some(lease) = self.leases.get(*receipt) else { break };
            if lease.deadline != *deadline || lease.is_in_transit || self.is_dropped(lease.seq) {
                break;
            }
            leases.push((*receipt, lease));
        }

        if leases.is_empty() { None } else { Some(leases) }
    }

    /// The duration of the leases of a receive. Refuses: `LeaseOutOfRange`.
    fn lease_ms(&self, options: ReceiveOptions) -> Result<u64, Refusal> {
        let default_ms = self.definition.attributes.visibility_timeout_ms();
        let lease_ms = options.lease_ms.unwrap_or(default_ms);
        if lease_ms > MAX_LEASE_MS {
            return Err(Refusal::LeaseOutOfRange);
        }
        Ok(lease_ms)
    }

    /// Takes the next messages of a lane out of the ready set. Lanes take turns, so this is one
    /// message, or up to `wanted` if no other lane can be served (`is_only`). A message group
    /// delivers one message, or several if the queue has group batches.
    ///
    /// Refuses: `NumbersExhausted`.
    fn take_positions(
        &mut self,
        lane: u32,
        is_only: bool,
        wanted: usize,
    ) -> Result<Vec<u64>, Refusal> {
        let state = self.lanes.get(lane).expect("the lane is ready");
        let limit = if is_only || state.name.has_group() { wanted } else { 1 };
        let count = state.ready(self.lanes.has_batches()).min(limit as u64);

        let next_delivery = self.counters.next_delivery.saturating_add(count);
        let last_receipt = DeliveryNumber::from_count(self.id, next_delivery.saturating_sub(1));
        if last_receipt.is_none() {
            return Err(Refusal::NumbersExhausted);
        }

        self.lanes.deliver(lane, count, next_delivery);
        Ok(self.index.take_ready(self.visible_span(lane, 0), narrow(count)))
    }

    /// Takes the first messages off `seqs` that follow each other, and have had the same attempts.
    fn split_off_run(&self, seqs: &mut &[u64]) -> Option<IndexedRun> {
        let longest = self.index.run_at(*seqs.first()?, seqs.len() as u64);
        let attempts = self.attempts.get(longest.seq);
        let pairs = seqs.iter().zip(longest.positions());
        let count = pairs
            .take_while(|(seq, next)| *seq == next && self.attempts.get(*next) == attempts)
            .count();

        seqs.split_off(..count)?;
        Some(IndexedRun { count: count as u64, ..longest })
    }

    /// Leases messages. Returns `None` if they were received too often: they are parked until the
    /// next tick moves them to the dead-letter queue.
    fn lease_run(
        &mut self,
        context: &Context,
        run: IndexedRun,
        lease_ms: u64,
        rows: &mut Rows,
    ) -> Result<Option<LeaseRun>, Refusal> {
        let IndexedRun { seq, count, .. } = run;
        let delivery = DeliveryNumber::from_count(self.id, self.counters.next_delivery)
            .ok_or(Refusal::NumbersExhausted)?;
        self.counters.next_delivery = self.counters.next_delivery.saturating_add(count);

        let attempts = self.attempts.get(seq);
        if attempts != DeliveryAttempts::default() {
            for seq in run.positions() {
                self.take_attempts(seq, rows);
            }
        }

        if self.definition.attributes.counts_receives() && self.has_exhausted_attempts(&attempts) {
            for seq in run.positions() {
                self.lanes.end_leases(seq, 1);
                self.park(seq, attempts, Parking::dead_letter(context.now), context.now, rows);
            }
            return Ok(None);
        }

        let attempts = attempts.received_at(context.now);
        let totals = &mut self.counters.totals;
        totals.received.increase(count);
        if attempts.received > 1 {
            totals.redelivered.increase(count);
        }

        let leases =
            LeaseRun { delivery, first: Lease::new(seq, attempts, context.now, lease_ms), count };
        self.start_leases(leases);
        self.count_deliveries(leases, context.now);
        for (id, receipt) in run.ids().zip(delivery.0..) {
            self.record_event(NewEvent::new(context.now, id, EventKind::Received, receipt), rows);
        }
        Ok(Some(leases))
    }
}

const fn leased_message(id: MessageId, receipt: DeliveryNumber, lease: Lease) -> LeasedMessage {
    let Lease { seq, deadline, attempts, .. } = lease;
    LeasedMessage { seq, id, receipt, deadline, attempts }
}
