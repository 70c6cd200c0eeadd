//! The state of one lane. A *lane* is the ordered list of the messages of a queue that have the
//! same priority, tenant and message group; `lanes` explains how lanes work. Each message has a
//! *position* (`seq`) in its lane. A lane is *served* when a receive takes a message from it.

use tercet_machine::{Count as _, Tagged, TimestampMs};

use crate::limits::PRIORITY_DEFAULT;
use crate::model::name_hash::NameHash;
use crate::model::position::OldestMessage;

/// What the messages of a lane have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, bilrost::Message)]
pub(crate) struct LaneName {
    #[bilrost(tag(1), encoding(varint))]
    pub(crate) priority: u8,
    #[bilrost(2)]
    pub(crate) tenant: NameHash,
    #[bilrost(3)]
    pub(crate) group: NameHash,
    /// Whether this lane contains new messages that have to wait for the older messages of a
    /// migration, see `deferred_lanes`.
    #[bilrost(4)]
    pub(crate) is_deferred: bool,
}

impl Default for LaneName {
    fn default() -> Self {
        let none = NameHash::default();
        Self { priority: PRIORITY_DEFAULT, tenant: none, group: none, is_deferred: false }
    }
}

impl LaneName {
    /// Whether the messages of the lane have a message group.
    pub(crate) const fn has_group(&self) -> bool {
        !self.group.is_empty()
    }

    /// The tenant for limits: its own, or else the message group.
    pub(crate) const fn tenant_or_group(&self) -> NameHash {
        if self.tenant.is_empty() { self.group } else { self.tenant }
    }

    /// The priority and the tenant, as the start of a key.
    pub(crate) fn tenant_key(&self) -> [u64; 3] {
        [self.priority.into(), self.tenant.high.into(), self.tenant.low]
    }

    /// The name of the deferred lane with the same priority, tenant and message group.
    pub(crate) fn to_deferred(self) -> Self {
        Self { is_deferred: true, ..self }
    }

    /// The name of the regular lane with the same priority, tenant and message group.
    pub(crate) fn to_regular(self) -> Self {
        Self { is_deferred: false, ..self }
    }

    /// Whether this is the default lane: default priority, no tenant, no message group.
    pub(crate) fn is_default(&self) -> bool {
        self.priority == PRIORITY_DEFAULT && self.tenant.is_empty() && self.group.is_empty()
    }
}

/// The watermarks of a lane. Units: positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct Watermarks {
    /// The position of the next message that is appended.
    #[bilrost(1)]
    pub(crate) next: u64,
    /// Messages below this position were purged.
    #[bilrost(2)]
    pub(crate) purged_below: u64,
    /// Messages below this position have outlived the retention.
    #[bilrost(3)]
    pub(crate) expired_below: u64,
    #[bilrost(4)]
    pub(crate) oldest: Option<OldestMessage>,
}

impl Watermarks {
    /// The watermarks of an empty lane that starts at `next`.
    pub(crate) const fn starting_at(next: u64) -> Self {
        Self { next, purged_below: 0, expired_below: 0, oldest: None }
    }

    /// The floor of the lane: messages below this position were purged or have expired.
    pub(crate) fn floor(&self) -> u64 {
        self.purged_below.max(self.expired_below)
    }
}

/// When a lane was last served. Units: deliveries of its queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct ServiceTime {
    #[bilrost(1)]
    pub(crate) lane: u64,
    /// When the lane's tenant was last served. Only the first lane of a tenant stores it (see
    /// `lane_table`); in the others it has no meaning.
    #[bilrost(2)]
    pub(crate) tenant: u64,
}

/// A lane of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
#[bilrost(default_per_field)]
pub(crate) struct QueueLane {
    #[bilrost(1)]
    pub(crate) name: LaneName,
    #[bilrost(2)]
    pub(crate) watermarks: Watermarks,
    #[bilrost(3)]
    pub(crate) served: ServiceTime,
    /// The number of delayed and half (uncommitted) messages that will be appended later. They keep
    /// the lane from being removed. Not counted for the default lane, which always exists.
    #[bilrost(4)]
    pub(crate) reserved: u64,
    /// When the last delayed message of the lane is due, or 0 if there is none.
    #[bilrost(5)]
    pub(crate) last_due: TimestampMs,
    /// The generation in which the lane was last changed, see `lane_table`.
    #[bilrost(6)]
    pub(crate) generation: u32,
    /// Whether this is a deferred lane that has not been resumed after its migration yet.
    #[bilrost(7)]
    pub(crate) awaits_arrival: bool,
    /// Messages that have a position in the lane: visible, leased, retained or stale.
    #[bilrost(ignore)]
    pub(crate) stored: u64,
    /// Ready messages at or above the floor.
    #[bilrost(ignore)]
    pub(crate) visible: u64,
    /// Messages below the floor that were dropped and are not erased yet.
    #[bilrost(ignore)]
    pub(crate) stale: u64,
    /// Messages that are under a lease, or parked. They block their message group.
    #[bilrost(ignore)]
    pub(crate) leased: u64,
    /// Those of them that are parked.
    #[bilrost(ignore)]
    pub(crate) parked: u64,
    /// Whether this is a deferred lane that cannot be served yet, see `deferred_lanes`.
    #[bilrost(ignore)]
    pub(crate) is_paused: bool,
    /// The visible messages before the first leased one, see `group_batches`. It is 0 if no message
    /// is leased, or group batches do not apply to this lane.
    #[bilrost(ignore)]
    pub(crate) max_batch: u64,
}

impl Tagged for QueueLane {}

/// The part of a lane's state that [`super::lanes::Lanes`] keeps sums and indexes of. The default
/// is that of a lane that does not exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LaneSummary {
    pub(crate) visible: u64,
    pub(crate) stale: u64,
    /// Lower bound of when its visible messages were enqueued.
    pub(crate) oldest: Option<TimestampMs>,
    /// Visible messages that one receive could take now, without and with group batches.
    pub(crate) ready: u64,
    pub(crate) ready_in_batches: u64,
    pub(crate) is_deferred: bool,
    pub(crate) awaits_arrival: bool,
    /// Whether a tick has to visit the lane, to erase its stale messages or the lane itself.
    pub(crate) needs_erasing: bool,
}

impl QueueLane {
    /// An empty lane.
    pub(crate) const fn new(name: LaneName, watermarks: Watermarks, served: ServiceTime) -> Self {
        Self {
            name,
            watermarks,
            served,
            reserved: 0,
            last_due: TimestampMs(0),
            generation: 0,
            awaits_arrival: false,
            stored: 0,
            visible: 0,
            stale: 0,
            leased: 0,
            parked: 0,
            is_paused: false,
            max_batch: 0,
        }
    }

    /// Whether nothing keeps the lane from being removed.
    pub(crate) fn is_unused(&self) -> bool {
        self.stored == 0 && self.reserved == 0 && !self.name.is_default()
    }

    /// Visible messages that one receive could take now, with or without group batches.
    pub(crate) fn ready(&self, has_batches: bool) -> u64 {
        if !self.name.has_group() {
            self.visible
        } else if self.is_paused {
            0
        } else if self.leased > 0 {
            self.max_batch.min(self.visible)
        } else if has_batches {
            self.visible
        } else {
            self.visible.min(1)
        }
    }

    /// When the lane was last served, or `None` if it has nothing to deliver now.
    pub(crate) fn turn(&self) -> Option<u64> {
        if self.ready(false) > 0 { Some(self.served.lane) } else { None }
    }

    /// `generation` is the current generation of the queue.
    pub(crate) fn summary(&self, generation: u32) -> LaneSummary {
        let oldest = if self.visible > 0 { self.watermarks.oldest } else { None };
        LaneSummary {
            visible: self.visible,
            stale: self.stale,
            oldest: oldest.map(|oldest| oldest.enqueued),
            ready: self.ready(false),
            ready_in_batches: self.ready(true),
            is_deferred: self.name.is_deferred,
            awaits_arrival: self.awaits_arrival,
            needs_erasing: self.stale > 0 || self.generation != generation || self.is_unused(),
        }
    }

    pub(super) fn add_parked(&mut self) {
        self.leased.increase(1);
        self.parked.increase(1);
    }

    /// Drops the visible and the parked messages, and the reservations for delayed and half
    /// messages.
    pub(crate) fn purge(&mut self) {
        self.watermarks.purged_below = self.watermarks.next;
        self.stale.increase(self.visible.plus(self.parked));
        self.leased.decrease(self.parked);

        self.visible = 0;
        self.parked = 0;
        self.reserved = 0;
        self.last_due = TimestampMs(0);
    }

    /// Appends visible messages. Returns the position of the first.
    pub(crate) fn append(&mut self, count: u64, enqueued: TimestampMs) -> u64 {
        let seq = self.watermarks.next;
        self.watermarks.next.increase(count);
        if self.visible == 0 && self.leased == 0 {
            self.watermarks.oldest = Some(OldestMessage { seq, enqueued });
        }

        self.stored.increase(count);
        self.visible.increase(count);
        seq
    }
}
