//! Leases: which deliveries hold which messages until when.
//!
//! A *lease* keeps a message invisible until a deadline. Normally a consumer holds it, and the
//! number of the delivery is the consumer's receipt. A lease without a consumer is *parked*, and
//! its receipt is not valid. A lease is parked if its message is in backoff or was released with a delay, is a dead
//! letter that cannot move yet, or is in transit to a queue of another shard (see
//! `transfer::remote`).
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

use tercet_machine::{Count as _, DecodeError, Layout, Rows, TimestampMs};

use crate::model::attempts::DeliveryAttempts;
use crate::model::ids::{DeliveryNumber, QueueId};
use crate::storage::keys::{self, pack_of, pack_offset, pack_start};
use crate::storage::packed_messages::check_runs;

/// Keeps a message invisible until a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lease {
    /// The position of the message in its queue.
    pub(crate) seq: u64,
    pub(crate) deadline: TimestampMs,
    pub(crate) attempts: DeliveryAttempts,
    /// Time from the receive to the deadline, while a consumer holds it.
    pub(crate) length_ms: u32,
    /// True if no consumer holds the lease, see the module comment.
    pub(crate) is_parked: bool,
    /// The message was sent to another shard, which has not answered yet. The lease is
    /// parked, too.
    pub(crate) is_in_transit: bool,
}

tercet_machine::layout!(struct Lease { seq, deadline, attempts, length_ms, is_parked, is_in_transit });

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
        Self { seq, deadline, attempts, length_ms, is_parked: false, is_in_transit: false }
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
    by_deadline: BTreeSet<(TimestampMs, DeliveryNumber)>,
    parked: u64,
    /// Packs that have a row.
    packs: BTreeSet<u64>,
    dirty_packs: BTreeSet<u64>,
}

impl Leases {
    /// Leases held by consumers, including expired ones that no tick has ended yet.
    pub(crate) fn held_by_consumers(&self) -> u64 {
        self.len().saturating_sub(self.parked)
    }

    pub(crate) const fn parked(&self) -> u64 {
        self.parked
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
        self.get(receipt).filter(|lease| !lease.is_parked && now < lease.deadline)
    }

    /// Adds a lease, or replaces and returns that of the same delivery.
    pub(crate) fn put(&mut self, delivery: DeliveryNumber, lease: Lease) -> Option<Lease> {
        let previous = self.by_delivery.insert(delivery, lease);
        previous.inspect(|previous| self.unindex(delivery, previous));
        self.by_deadline.insert((lease.deadline, delivery));
        self.parked = self.parked.saturating_add(u64::from(lease.is_parked));
        self.dirty_packs.insert(pack_of(delivery.0));
        previous
    }

    pub(crate) fn remove(&mut self, delivery: DeliveryNumber) -> Option<Lease> {
        let lease = self.by_delivery.remove(&delivery)?;
        self.unindex(delivery, &lease);
        self.dirty_packs.insert(pack_of(delivery.0));
        Some(lease)
    }

    fn unindex(&mut self, delivery: DeliveryNumber, lease: &Lease) {
        self.by_deadline.remove(&(lease.deadline, delivery));
        self.parked.decrease(u64::from(lease.is_parked));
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
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    /// All leases, in the order of their deadlines.
    pub(crate) fn by_deadline(&self) -> impl Iterator<Item = (DeliveryNumber, &Lease)> {
        self.by_deadline.iter().filter_map(|(_, delivery)| Some((*delivery, self.get(*delivery)?)))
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
