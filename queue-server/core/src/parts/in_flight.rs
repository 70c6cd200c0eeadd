//! What is in flight: which deliveries hold which messages until when.
//!
//! A *lease* keeps a message invisible until a deadline. A consumer holds it, and the number of the
//! delivery is the consumer's receipt. Or another shard holds it: the message is *in transit* (see
//! `transfer::remote`), and the receipt is not valid.
//!
//! The leases of up to 32 consecutive delivery numbers share a row, which is called a pack:
//!
//! ```text
//!  row of a pack: runs     offset u8 | count u8 | first lease
//! ```
//!
//! A *run* is a sequence of similar leases, usually from one receive, and stores only its first
//! lease. The others are equal to it, except that their positions and delivery numbers count up.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use tercet_machine::{DecodeError, Layout, Rows, TimestampMs};

use crate::limits::MIN_TICK_SHARE;
use crate::model::attempts::DeliveryAttempts;
use crate::model::ids::{DeliveryNumber, QueueId};
use crate::model::position::{lane_end, lane_of, lane_start};
use crate::storage::keys::{self, pack_of, pack_offset, pack_start};
use crate::storage::packed_messages::check_runs;

/// Keeps a message invisible until a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lease {
    /// The position of the message in its queue.
    pub(crate) seq: u64,
    pub(crate) deadline: TimestampMs,
    pub(crate) attempts: DeliveryAttempts,
    /// Time from the receive to the deadline, while a consumer holds it. In transit it is the number
    /// of the target's shard, or `DOUBTFUL_TRANSIT_MS` if the answer may have been lost in a recovery.
    pub(crate) length_ms: u32,
    /// The message was sent to another shard, which has not answered yet. Its body is not stored
    /// here.
    pub(crate) is_in_transit: bool,
}

tercet_machine::layout!(struct Lease { seq, deadline, attempts, length_ms, is_in_transit });

impl Lease {
    /// The lease of a message that is received at `now`.
    pub(crate) fn new(
        seq: u64,
        attempts: DeliveryAttempts,
        now: TimestampMs,
        duration_ms: u64,
    ) -> Self {
        let (deadline, length_ms) =
            (now.plus(duration_ms), u32::try_from(duration_ms).unwrap_or(u32::MAX));
        Self { seq, deadline, attempts, length_ms, is_in_transit: false }
    }

    /// The same lease with another deadline.
    pub(crate) fn with_deadline(self, deadline: TimestampMs) -> Self {
        let received_at = self.deadline.0.saturating_sub(self.length_ms.into());
        let length_ms = u32::try_from(deadline.0.saturating_sub(received_at)).unwrap_or(u32::MAX);
        Self { deadline, length_ms, ..self }
    }
}

/// All leases of one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leases {
    by_delivery: BTreeMap<DeliveryNumber, Lease>,
    /// With the lane of each.
    by_deadline: BTreeSet<(TimestampMs, DeliveryNumber, u32)>,
    /// The positions of the messages in transit.
    in_transit: BTreeSet<u64>,
    /// The deliveries of the messages that have a message group, by position. Empty unless the queue
    /// has group batches (see `group_batches`).
    in_batches: BTreeMap<u64, DeliveryNumber>,
    /// Packs that have a row.
    packs: BTreeSet<u64>,
    dirty_packs: BTreeSet<u64>,
}

impl Leases {
    /// Leases held by consumers, including expired ones that no tick has ended yet.
    pub(crate) fn held_by_consumers(&self) -> u64 {
        self.len().saturating_sub(self.in_transit())
    }

    /// The number of messages in transit.
    pub(crate) fn in_transit(&self) -> u64 {
        self.in_transit.len() as u64
    }

    /// The number of a lane's messages in transit.
    pub(crate) fn in_transit_from(&self, lane: u32) -> u64 {
        self.in_transit.range(lane_start(lane)..lane_end(lane)).count() as u64
    }

    pub(crate) fn is_in_transit(&self, seq: u64) -> bool {
        self.in_transit.contains(&seq)
    }

    /// The lease of the message at `seq`. Unless it is in a batch, this scans every lease.
    pub(crate) fn at_position(&self, seq: u64) -> Option<(DeliveryNumber, Lease)> {
        let in_batch = self.in_batches.get(&seq).copied();
        let delivery = in_batch.or_else(|| Some(self.iter().find(|(_, it)| it.seq == seq)?.0))?;
        Some((delivery, *self.get(delivery)?))
    }

    /// The positions and deliveries within `from..to` that are in batches of message groups.
    pub(crate) fn in_batches(
        &self,
        (from, to): (u64, u64),
    ) -> impl Iterator<Item = (u64, DeliveryNumber)> {
        self.in_batches.range(from.min(to)..to).map(|(seq, delivery)| (*seq, *delivery))
    }

    /// Marks a lease as part of a batch of its message group.
    pub(crate) fn add_to_batch(&mut self, delivery: DeliveryNumber) {
        self.in_batches.extend(self.by_delivery.get(&delivery).map(|it| (it.seq, delivery)));
    }

    /// Marks exactly the leases at these positions as parts of batches.
    pub(crate) fn set_batches(&mut self, is_in_batch: impl Fn(u64) -> bool) {
        let leases = self.iter().map(|(delivery, lease)| (lease.seq, delivery));
        self.in_batches = leases.filter(|(seq, _)| is_in_batch(*seq)).collect();
    }

    /// Number of all leases.
    pub(crate) fn len(&self) -> u64 {
        u64::try_from(self.by_delivery.len()).unwrap_or(u64::MAX)
    }

    pub(crate) fn get(&self, delivery: DeliveryNumber) -> Option<&Lease> {
        self.by_delivery.get(&delivery)
    }

    /// The lease for which `receipt` is valid at `now`.
    pub(crate) fn get_valid(&self, receipt: DeliveryNumber, now: TimestampMs) -> Option<&Lease> {
        self.get(receipt).filter(|lease| !lease.is_in_transit && now < lease.deadline)
    }

    /// Adds a lease, or replaces and returns that of the same delivery.
    pub(crate) fn put(&mut self, delivery: DeliveryNumber, lease: Lease) -> Option<Lease> {
        let previous = self.by_delivery.insert(delivery, lease);
        previous.inspect(|previous| self.unindex(delivery, previous));
        self.by_deadline.insert((lease.deadline, delivery, lane_of(lease.seq)));
        self.in_transit.extend(lease.is_in_transit.then_some(lease.seq));
        self.dirty_packs.insert(pack_of(delivery.0));
        previous
    }

    pub(crate) fn remove(&mut self, delivery: DeliveryNumber) -> Option<Lease> {
        let lease = self.by_delivery.remove(&delivery)?;
        self.unindex(delivery, &lease);
        self.in_batches.remove(&lease.seq);
        self.dirty_packs.insert(pack_of(delivery.0));
        Some(lease)
    }

    fn unindex(&mut self, delivery: DeliveryNumber, lease: &Lease) {
        self.by_deadline.remove(&(lease.deadline, delivery, lane_of(lease.seq)));
        self.in_transit.remove(&lease.seq);
    }

    /// Writes the changed packs.
    pub(crate) fn write(&mut self, queue: QueueId, rows: &mut Rows) {
        for pack in std::mem::take(&mut self.dirty_packs) {
            let span = DeliveryNumber(pack_start(pack))
                ..DeliveryNumber(pack_start(pack.saturating_add(1)));
            let row = LeasePack::new(self.by_delivery.range(span));
            let key = keys::leases(queue, pack);
            if row.0.is_empty() {
                if self.packs.remove(&pack) {
                    rows.delete(key);
                }
            } else if self.packs.insert(pack) {
                rows.add(key, row.to_bytes());
            } else {
                rows.put(key, row.to_bytes());
            }
        }
    }

    /// Records that a pack has a stored row. Call it after the leases of the pack are loaded.
    pub(crate) fn load_pack(&mut self, pack: u64) {
        self.packs.insert(pack);
        self.dirty_packs.remove(&pack);
    }

    /// All leases, in the order of their deliveries.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (DeliveryNumber, &Lease)> {
        self.by_delivery.iter().map(|(delivery, lease)| (*delivery, lease))
    }

    /// The leases after `delivery`, in the order of their deliveries.
    pub(crate) fn after(
        &self,
        delivery: DeliveryNumber,
    ) -> impl Iterator<Item = (DeliveryNumber, &Lease)> {
        let after = (Bound::Excluded(delivery), Bound::Unbounded);
        self.by_delivery.range(after).map(|(delivery, lease)| (*delivery, lease))
    }

    pub(crate) fn first_deadline(&self) -> Option<TimestampMs> {
        self.by_deadline.first().map(|(deadline, ..)| *deadline)
    }

    /// Up to `count` leases that have ended at `now`, with their positions, the earliest first.
    ///
    /// If there are more, one tenant's burst must not delay the others. So half of the places are for
    /// the first few leases of each lane, and a quarter for those that have ended last.
    pub(crate) fn list_due(&self, now: TimestampMs, count: usize) -> Vec<(DeliveryNumber, u64)> {
        let due = self.by_deadline.range(..=(now, DeliveryNumber(u64::MAX), u32::MAX));
        let mut seen: BTreeMap<u32, usize> = BTreeMap::new();
        let first_of_lanes = due.clone().filter(|(.., lane)| {
            let seen = seen.entry(*lane).or_default();
            *seen = seen.saturating_add(1);
            *seen <= (count / 8).clamp(1, MIN_TICK_SHARE)
        });
        let mut chosen: BTreeSet<_> = first_of_lanes.take(count.div_ceil(2)).collect();
        for entry in due.clone().rev().take(count / 4).chain(due) {
            if chosen.len() >= count {
                break;
            }
            chosen.insert(entry);
        }
        let deliveries = chosen.into_iter().map(|(_, delivery, _)| *delivery);
        deliveries.filter_map(|delivery| Some((delivery, self.get(delivery)?.seq))).collect()
    }
}

/// Leases with consecutive delivery numbers and positions that are otherwise equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LeaseRun {
    offset: u8,
    count: u8,
    first: Lease,
}

tercet_machine::layout!(struct LeaseRun { offset, count, first });

/// The leases of a pack.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LeasePack(Vec<LeaseRun>);

tercet_machine::layout!(struct LeasePack(list), version = 1, check = check_leases);

fn check_leases(pack: &LeasePack) -> Result<(), DecodeError> {
    check_runs(pack.0.iter().map(|run| (run.offset, run.count)), "run of leases")
}

impl LeaseRun {
    /// The lease that is `steps` after the first.
    fn lease(&self, steps: u8) -> Lease {
        Lease { seq: self.first.seq.saturating_add(u64::from(steps)), ..self.first }
    }
}

impl LeasePack {
    fn new<'a>(leases: impl Iterator<Item = (&'a DeliveryNumber, &'a Lease)>) -> Self {
        let mut runs: Vec<LeaseRun> = Vec::new();
        for (delivery, lease) in leases {
            let offset = pack_offset(delivery.0);
            let continues = |run: &&mut LeaseRun| {
                run.offset.saturating_add(run.count) == offset && run.lease(run.count) == *lease
            };
            match runs.last_mut().filter(continues) {
                Some(run) => run.count = run.count.saturating_add(1),
                None => runs.push(LeaseRun { offset, count: 1, first: *lease }),
            }
        }
        Self(runs)
    }

    /// The leases of pack `pack` with their deliveries.
    pub(crate) fn leases(&self, pack: u64) -> impl Iterator<Item = (DeliveryNumber, Lease)> {
        self.0.iter().flat_map(move |run| {
            let first = pack_start(pack).saturating_add(u64::from(run.offset));
            let delivery = move |steps: u8| DeliveryNumber(first.saturating_add(u64::from(steps)));
            (0..run.count).map(move |steps| (delivery(steps), run.lease(steps)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::position::lane_start;

    #[test]
    fn a_lease_in_the_middle_of_the_burst_of_another_tenant_is_in_the_next_tick() {
        let mut leases = Leases::default();
        for number in 0..10_000 {
            let seq = if number == 5_000 { lane_start(2) } else { lane_start(1) | number };
            let lease = Lease {
                seq,
                deadline: TimestampMs(number),
                attempts: DeliveryAttempts::default(),
                length_ms: 0,
                is_in_transit: false,
            };
            leases.put(DeliveryNumber(number), lease);
        }
        let due = leases.list_due(TimestampMs(10_000), 64);
        assert_eq!(due.len(), 64);
        assert!(due.contains(&(DeliveryNumber(5_000), lane_start(2))), "{due:?}");
    }
}
