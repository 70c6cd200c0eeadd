//! The state of one lane. A *lane* is the ordered list of the messages of a queue that have the
//! same priority, tenant and message group; `lanes` explains how lanes work. Each message has a
//! *position* (`seq`) in its lane. A lane is *served* when a receive takes a message from it.

use std::sync::Arc;

use machine::{Layout, TimestampMs};

use crate::limits::PRIORITY_DEFAULT;

/// What the messages of a lane have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Layout)]
pub(crate) struct LaneName {
    pub(crate) priority: u8,
    /// The tenant, or empty if the messages have none.
    pub(crate) tenant: Arc<str>,
    /// The message group, or empty if the messages have none.
    pub(crate) group: Arc<str>,
    /// Whether this lane holds new messages that have to wait for the older messages of a
    /// migration, see `deferred_lanes`.
    pub(crate) is_deferred: bool,
}

impl Default for LaneName {
    fn default() -> Self {
        Self::new(PRIORITY_DEFAULT, "", "")
    }
}

impl LaneName {
    pub(crate) fn new(priority: u8, tenant: &str, group: &str) -> Self {
        Self { priority, tenant: tenant.into(), group: group.into(), is_deferred: false }
    }

    /// The name of the deferred lane with the same priority, tenant and message group.
    pub(crate) fn to_deferred(&self) -> Self {
        Self { is_deferred: true, ..self.clone() }
    }

    /// The name of the regular lane with the same priority, tenant and message group.
    pub(crate) fn to_regular(&self) -> Self {
        Self { is_deferred: false, ..self.clone() }
    }

    /// Whether this is the default lane: default priority, no tenant, no message group.
    pub(crate) fn is_default(&self) -> bool {
        self.priority == PRIORITY_DEFAULT && self.tenant.is_empty() && self.group.is_empty()
    }
}

/// The watermarks of a lane. Units: positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Layout)]
pub(crate) struct Watermarks {
    /// The position of the next message that is appended.
    pub(crate) next: u64,
    /// Messages below this position were purged.
    pub(crate) purged_below: u64,
    /// Messages below this position have outlived the retention.
    pub(crate) expired_below: u64,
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

/// A lower bound for the position and the enqueue time of the visible messages of a lane. The
/// message itself may be gone. No message of the lane expires earlier than this one would.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Layout)]
pub(crate) struct OldestMessage {
    pub(crate) seq: u64,
    /// The enqueue time, or 0 until the next tick has read it from the row of the message.
    pub(crate) enqueued: TimestampMs,
}

/// When a lane was last served. Units: deliveries of its queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Layout)]
pub(crate) struct ServiceTime {
    pub(crate) lane: u64,
    /// When the lane's tenant was last served. The value may be outdated: the tenant's actual
    /// service time is the maximum of this field over all its lanes.
    pub(crate) tenant: u64,
}

/// A lane of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Layout)]
#[layout(version = 1)]
pub(crate) struct QueueLane {
    pub(crate) name: LaneName,
    pub(crate) watermarks: Watermarks,
    pub(crate) served: ServiceTime,
    /// The number of delayed and half (uncommitted) messages that will be appended later. They keep
    /// the lane from being removed. Not counted for the default lane, which always exists.
    pub(crate) reserved: u64,
    /// When the last delayed message of the lane is due, or 0 if there is none.
    pub(crate) last_due: TimestampMs,
    /// Messages that have a position in the lane: visible, leased, retained or stale.
    #[layout(skip)]
    pub(crate) stored: u64,
    /// Ready messages at or above the floor.
    #[layout(skip)]
    pub(crate) visible: u64,
    /// Messages below the floor that were dropped and are not erased yet.
    #[layout(skip)]
    pub(crate) stale: u64,
    /// Messages under a lease.
    #[layout(skip)]
    pub(crate) leased: u64,
    /// Whether this is a deferred lane that cannot be served yet, see `deferred_lanes`.
    #[layout(skip)]
    pub(crate) is_paused: bool,
    /// Maximum number of messages that a receive can take, see `group_batches`. It is `None` if
    /// group batches do not apply to this lane.
    #[layout(skip)]
    pub(crate) max_batch: Option<u64>,
}

/// The part of a lane's state that [`crate::lanes::Lanes`] keeps sums and indexes of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LaneSummary {
    pub(crate) visible: u64,
    pub(crate) stale: u64,
    /// Lower bound of when its visible messages were enqueued.
    pub(crate) oldest: Option<TimestampMs>,
    /// When the lane was last served, or `None` if it has nothing to deliver now.
    pub(crate) served: Option<u64>,
    /// Visible messages that one receive could take now.
    pub(crate) ready: u64,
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
            stored: 0,
            visible: 0,
            stale: 0,
            leased: 0,
            is_paused: false,
            max_batch: None,
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.stored == 0 && self.reserved == 0
    }

    /// Visible messages that one receive could take now.
    pub(crate) fn ready(&self) -> u64 {
        if self.name.group.is_empty() {
            self.visible
        } else if self.is_paused {
            0
        } else {
            // Without batches, the messages of a message group are delivered one after another.
            self.max_batch.unwrap_or(u64::from(self.leased == 0)).min(self.visible)
        }
    }

    pub(crate) fn summary(&self) -> LaneSummary {
        let oldest = self.watermarks.oldest.filter(|_| self.visible > 0);
        let ready = self.ready();
        LaneSummary {
            visible: self.visible,
            stale: self.stale,
            oldest: oldest.map(|oldest| oldest.enqueued),
            served: (ready > 0).then_some(self.served.lane),
            ready,
        }
    }

    /// Appends a visible message. Returns its position.
    pub(crate) fn append(&mut self, enqueued: TimestampMs) -> u64 {
        let seq = self.watermarks.next;
        self.watermarks.next = seq.saturating_add(1);
        if self.visible == 0 && self.leased == 0 {
            self.watermarks.oldest = Some(OldestMessage { seq, enqueued });
        }
        self.stored = self.stored.saturating_add(1);
        self.visible = self.visible.saturating_add(1);
        seq
    }
}
