//! What is in flight: which messages are leased, by which deliveries, and until when.
//!
//! A *lease* keeps a message invisible until a deadline. Usually it belongs to a consumer, and the
//! number of the delivery is the consumer's receipt. Otherwise the message is *in transit* to
//! another shard (see `transfer::remote`), and the receipt is not valid.
//!
//! The leases of up to 32 consecutive delivery numbers share a row, which is called a pack:
//!
//! ```text
//!  row of a pack: runs     offset u8 | count u8 | first lease
//! ```
//!
//! A *run* is a sequence of similar leases, usually from one receive, and stores only its first
//! lease. The others are equal to it, except that their positions and delivery numbers count up.
//! In memory a run is one entry too. It is split when a part of it is settled.
//!
//! Invariant: runs that continue each other are merged, so the same leases compare equal.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use tercet_machine::{Count as _, DecodeError, Layout, Rows, TimestampMs};

use crate::collections::packed_map::narrow;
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
    /// Time from the receive to the deadline, if a consumer has the lease. In transit it is the
    /// number of the target's shard, or `DOUBTFUL_TRANSIT_MS` if the answer may have been lost in a
    /// recovery.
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
        let deadline = now.plus(duration_ms);
        let length_ms = u32::try_from(duration_ms).unwrap_or(u32::MAX);
        Self { seq, deadline, attempts, length_ms, is_in_transit: false }
    }

    /// The same lease with another deadline.
    pub(crate) fn with_deadline(self, deadline: TimestampMs) -> Self {
        let received_at = self.deadline.0.saturating_sub(self.length_ms.into());
        let length_ms = u32::try_from(deadline.0.saturating_sub(received_at)).unwrap_or(u32::MAX);
        Self { deadline, length_ms, ..self }
    }
}

/// Leases with consecutive delivery numbers and positions that are otherwise equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseRun {
    /// The delivery of the first lease.
    pub(crate) delivery: DeliveryNumber,
    pub(crate) first: Lease,
    pub(crate) count: u64,
}

impl LeaseRun {
    pub(crate) const fn single(delivery: DeliveryNumber, lease: Lease) -> Self {
        Self { delivery, first: lease, count: 1 }
    }

    pub(crate) fn iter(self) -> impl DoubleEndedIterator<Item = (DeliveryNumber, Lease)> + Clone {
        (0..self.count).map(move |steps| self.skip(steps)).map(|rest| (rest.delivery, rest.first))
    }

    /// The delivery after the last.
    const fn end(self) -> DeliveryNumber {
        self.delivery.plus(self.count)
    }

    /// The run without its first `steps` leases, which may be all of them.
    const fn skip(self, steps: u64) -> Self {
        Self {
            delivery: self.delivery.plus(steps),
            first: Lease { seq: self.first.seq.saturating_add(steps), ..self.first },
            count: self.count.saturating_sub(steps),
        }
    }

    /// The part from `delivery` on, which may be empty.
    const fn starting_at(self, delivery: DeliveryNumber) -> Self {
        self.skip(delivery.0.saturating_sub(self.delivery.0))
    }

    /// The part before `delivery`, which may be empty.
    fn before(self, delivery: DeliveryNumber) -> Self {
        Self { count: self.count.min(delivery.0.saturating_sub(self.delivery.0)), ..self }
    }

    /// Both as one run, if `next` continues this one.
    fn join(self, next: Self) -> Option<Self> {
        let joined = Self { count: self.count.plus(next.count), ..self };
        if joined.skip(self.count) == next { Some(joined) } else { None }
    }
}

/// All leases of one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leases {
    /// By their first deliveries.
    runs: BTreeMap<DeliveryNumber, LeaseRun>,
    /// The deadline and the first delivery of each run.
    by_deadline: BTreeSet<(TimestampMs, DeliveryNumber)>,
    len: u64,
    /// The positions of the messages in transit.
    in_transit: BTreeSet<u64>,
    /// The deliveries of the messages that have a message group, by position. Empty unless the
    /// queue has group batches (see `group_batches`).
    in_batches: BTreeMap<u64, DeliveryNumber>,
    /// Packs that have a row.
    packs: BTreeSet<u64>,
    dirty_packs: BTreeSet<u64>,
}

impl Leases {
    /// The number of leases that consumers have, including expired ones that no tick has ended yet.
    pub(crate) fn leased_to_consumers(&self) -> u64 {
        self.len().minus(self.in_transit())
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
        match self.in_batches.get(&seq) {
            Some(&delivery) => Some((delivery, self.get(delivery)?)),
            None => self.iter().find(|(_, lease)| lease.seq == seq),
        }
    }

    /// The positions and deliveries within `from..to` that are in batches of message groups.
    pub(crate) fn in_batches(
        &self,
        seqs: Range<u64>,
    ) -> impl Iterator<Item = (u64, DeliveryNumber)> {
        // A map panics on a range that starts after its end.
        let start = seqs.start.min(seqs.end);
        self.in_batches.range(start..seqs.end).map(|(seq, delivery)| (*seq, *delivery))
    }

    /// Marks leases as part of a batch of their message group.
    pub(crate) fn add_to_batch(&mut self, run: LeaseRun) {
        self.in_batches.extend(run.iter().map(|(delivery, lease)| (lease.seq, delivery)));
    }

    /// Marks exactly the leases at these positions as parts of batches.
    pub(crate) fn set_batches(&mut self, is_in_batch: impl Fn(u64) -> bool) {
        let leases = self.iter().map(|(delivery, lease)| (lease.seq, delivery));
        self.in_batches = leases.filter(|(seq, _)| is_in_batch(*seq)).collect();
    }

    /// Number of all leases.
    pub(crate) const fn len(&self) -> u64 {
        self.len
    }

    pub(crate) fn get(&self, delivery: DeliveryNumber) -> Option<Lease> {
        Some(self.run_from(delivery)?.first)
    }

    /// The lease of `delivery`, and the rest of its run.
    pub(crate) fn run_from(&self, delivery: DeliveryNumber) -> Option<LeaseRun> {
        Some(self.run_around(delivery)?.starting_at(delivery))
    }

    fn run_around(&self, delivery: DeliveryNumber) -> Option<LeaseRun> {
        let (_, run) = self.runs.range(..=delivery).next_back()?;
        if delivery < run.end() { Some(*run) } else { None }
    }

    /// The leases from `delivery` on.
    fn runs_from(&self, delivery: DeliveryNumber) -> impl Iterator<Item = LeaseRun> {
        let start = self.run_around(delivery).map_or(delivery, |run| run.delivery);
        self.runs.range(start..).map(move |(_, run)| run.starting_at(delivery))
    }

    /// Adds leases, or replaces those of the same deliveries. Returns the first replaced lease.
    ///
    /// Invariant: the deliveries are all new, or all in one run.
    pub(crate) fn put(&mut self, run: LeaseRun) -> Option<Lease> {
        let replaced = self.cut(run);
        if run.first.is_in_transit {
            self.in_transit.extend(run.iter().map(|(_, lease)| lease.seq));
        }

        let mut merged = run;
        if let Some((_, &previous)) = self.runs.range(..run.delivery).next_back()
            && let Some(joined) = previous.join(merged)
        {
            merged = joined;
        }
        if let Some(&next) = self.runs.get(&run.end())
            && let Some(joined) = merged.join(next)
        {
            self.remove_entry(next);
            merged = joined;
        }

        self.put_entry(merged);
        self.len.increase(run.count);
        replaced
    }

    /// Removes a run, or a part of one.
    pub(crate) fn remove(&mut self, run: LeaseRun) {
        self.cut(run);
        if !self.in_batches.is_empty() {
            for (_, lease) in run.iter() {
                self.in_batches.remove(&lease.seq);
            }
        }
    }

    /// Takes the deliveries of `part` out of their run, and marks their packs as changed. Returns
    /// the first of their leases, if they have any.
    fn cut(&mut self, part: LeaseRun) -> Option<Lease> {
        self.dirty_packs.extend(pack_of(part.delivery.0)..=pack_of(part.end().0.saturating_sub(1)));
        let whole = self.run_around(part.delivery)?;
        assert!(part.end() <= whole.end(), "the deliveries are in one run");

        self.remove_entry(whole);
        for rest in [whole.before(part.delivery), whole.starting_at(part.end())] {
            if rest.count > 0 {
                self.put_entry(rest);
            }
        }

        let removed = whole.starting_at(part.delivery).before(part.end());
        self.len.decrease(removed.count);
        if removed.first.is_in_transit {
            for (_, lease) in removed.iter() {
                self.in_transit.remove(&lease.seq);
            }
        }
        Some(removed.first)
    }

    fn put_entry(&mut self, run: LeaseRun) {
        self.runs.insert(run.delivery, run);
        self.by_deadline.insert((run.first.deadline, run.delivery));
    }

    fn remove_entry(&mut self, run: LeaseRun) {
        self.runs.remove(&run.delivery);
        self.by_deadline.remove(&(run.first.deadline, run.delivery));
    }

    /// Writes the changed packs.
    pub(crate) fn write(&mut self, queue: QueueId, rows: &mut Rows) {
        for pack in std::mem::take(&mut self.dirty_packs) {
            let end = DeliveryNumber(pack_start(pack.plus(1)));
            let runs = self
                .runs_from(DeliveryNumber(pack_start(pack)))
                .take_while(|run| run.delivery < end);
            let row = LeasePack(runs.map(|run| StoredRun::new(run.before(end))).collect());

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
    pub(crate) fn iter(&self) -> impl Iterator<Item = (DeliveryNumber, Lease)> {
        self.runs.values().flat_map(|run| run.iter())
    }

    /// The leases after `delivery`, in the order of their deliveries.
    pub(crate) fn after(
        &self,
        delivery: DeliveryNumber,
    ) -> impl Iterator<Item = (DeliveryNumber, Lease)> {
        self.runs_from(delivery.plus(1)).flat_map(LeaseRun::iter)
    }

    pub(crate) fn first_deadline(&self) -> Option<TimestampMs> {
        self.by_deadline.first().map(|(deadline, ..)| *deadline)
    }

    /// Up to `count` leases that have ended at `now`, with their positions, the earliest first.
    ///
    /// If there are more, one tenant's burst must not delay the others. So half of the result is
    /// reserved for the first few leases of each lane, and a quarter for those that have ended
    /// last.
    pub(crate) fn list_due(&self, now: TimestampMs, count: usize) -> Vec<(DeliveryNumber, u64)> {
        let due = self.by_deadline.range(..=(now, DeliveryNumber(u64::MAX)));
        let due = due.filter_map(|(_, first)| self.runs.get(first)).flat_map(|run| run.iter());
        let due = due.map(|(delivery, lease)| DueLease {
            deadline: lease.deadline,
            delivery,
            seq: lease.seq,
        });

        let max_per_lane = (count / 8).clamp(1, MIN_TICK_SHARE);
        let mut seen_by_lane: BTreeMap<u32, usize> = BTreeMap::new();
        let first_of_lanes = due.clone().filter(|lease| {
            let seen = seen_by_lane.entry(lane_of(lease.seq)).or_default();
            seen.increase(1);
            *seen <= max_per_lane
        });
        let mut chosen: BTreeSet<DueLease> = first_of_lanes.take(count.div_ceil(2)).collect();

        let latest = due.clone().rev().take(count / 4);
        for lease in latest.chain(due) {
            if chosen.len() >= count {
                break;
            }
            chosen.insert(lease);
        }

        chosen.into_iter().map(|lease| (lease.delivery, lease.seq)).collect()
    }
}

/// A lease that has ended. The order is that of the deadlines.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct DueLease {
    deadline: TimestampMs,
    delivery: DeliveryNumber,
    seq: u64,
}

/// The part of a [`LeaseRun`] that is in one pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct StoredRun {
    offset: u8,
    count: u8,
    first: Lease,
}

tercet_machine::layout!(struct StoredRun { offset, count, first });

/// The leases of a pack.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LeasePack(Vec<StoredRun>);

tercet_machine::layout!(struct LeasePack(list), version = 1, check = check_leases);

fn check_leases(pack: &LeasePack) -> Result<(), DecodeError> {
    check_runs(pack.0.iter().map(|run| (run.offset, run.count)), "run of leases")
}

impl StoredRun {
    fn new(run: LeaseRun) -> Self {
        Self { offset: pack_offset(run.delivery.0), count: narrow(run.count), first: run.first }
    }
}

impl LeasePack {
    /// The leases of pack `pack`.
    pub(crate) fn runs(&self, pack: u64) -> impl Iterator<Item = LeaseRun> {
        self.0.iter().map(move |run| LeaseRun {
            delivery: DeliveryNumber(pack_start(pack)).plus(run.offset.into()),
            first: run.first,
            count: run.count.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::position::lane_start;

    #[test]
    fn a_run_is_split_only_while_its_leases_differ() {
        let first = Lease::new(100, DeliveryAttempts::default(), TimestampMs(0), 30);
        let batch = LeaseRun { delivery: DeliveryNumber(1), first, count: 128 };
        let slow = LeaseRun { count: 1, ..batch.skip(50) };
        let mut leases = Leases::default();

        leases.put(batch);
        leases.put(LeaseRun { first: slow.first.with_deadline(TimestampMs(60)), ..slow });
        assert_eq!((leases.runs.len(), leases.len()), (3, 128));

        leases.put(slow);
        assert_eq!((leases.runs.len(), leases.by_deadline.len()), (1, 1));

        leases.remove(batch.before(slow.delivery));
        leases.remove(batch.starting_at(slow.end()));
        assert!(leases.iter().eq(slow.iter()));
    }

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
            leases.put(LeaseRun::single(DeliveryNumber(number), lease));
        }
        let due = leases.list_due(TimestampMs(10_000), 64);
        assert_eq!(due.len(), 64);
        assert!(due.contains(&(DeliveryNumber(5_000), lane_start(2))), "{due:?}");
    }
}
