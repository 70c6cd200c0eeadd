//! Deferred lanes keep the order of message groups while a queue is migrated to this
//! shard.
//!
//! A *lane* is the ordered list of the messages of one message group (see `lanes`). Clients already
//! send to this shard while older messages are still arriving from the source of the
//! migration. So new messages wait in a second, *deferred* lane, which is *paused*: no receive
//! takes messages from it.
//!
//! ```text
//!   sent before the migration ──outbox──> regular lane    served first
//!   sent here meanwhile ────────────────> deferred lane   paused until the regular lane is empty
//! ```

use crate::limits::max_lanes_per_step;
use crate::parts::ready::lane::LaneName;
use crate::parts::ready::lanes::Lanes;

impl Lanes {
    /// Starts an incoming migration: older messages may arrive from the source.
    pub(crate) const fn begin_arrival(&mut self) {
        self.is_arriving = true;
    }

    /// Whether older messages may still arrive from the source of a migration.
    pub(crate) const fn is_arriving(&self) -> bool {
        self.is_arriving
    }

    /// Ends an incoming migration because the queue is deleted.
    pub(crate) const fn cancel_arrival(&mut self) {
        self.is_arriving = false;
    }

    /// Ends an incoming migration: all older messages have arrived.
    pub(crate) fn end_arrival(&mut self) {
        self.is_arriving = false;
        self.resume_deferred();
    }

    /// Whether [`Self::resume_deferred`] has work left, which ticks do.
    pub(crate) fn has_lanes_to_resume(&self) -> bool {
        !self.is_arriving && self.first_awaiting_arrival().is_some()
    }

    /// Resumes a limited number of deferred lanes after all older messages have arrived. Each is
    /// served as soon as its regular lane is removed.
    pub(crate) fn resume_deferred(&mut self) {
        for _ in 0..max_lanes_per_step() {
            let Some(lane) = self.first_awaiting_arrival() else { return };
            let is_paused = self.get(lane).is_some_and(|lane| self.exists(&lane.name.to_regular()));
            self.change(lane, |lane| {
                lane.awaits_arrival = false;
                lane.is_paused = is_paused;
            });
        }
    }

    /// The lane for a new message. A message of a message group goes to the deferred lane while
    /// older messages are still arriving, and afterwards for as long as the deferred lane exists.
    pub(crate) fn lane_for_new(&self, name: LaneName) -> LaneName {
        if !name.has_group() {
            return name;
        }
        let deferred = name.to_deferred();
        if self.is_arriving || self.exists(&deferred) { deferred } else { name }
    }

    /// The lane for a message of a migration. It is the regular one, unless the deferred lane of an
    /// earlier migration is being served. That happens only when a stray is merged into the queue.
    pub(crate) fn lane_for_migrated(&self, name: LaneName) -> LaneName {
        if !name.has_group() {
            return name;
        }
        let deferred = name.to_deferred();
        if self.is_served(&deferred) { deferred } else { name }
    }

    /// Whether a deferred lane waits for `lane`, or may do so soon. Acked messages of `lane` are
    /// then not retained for a rewind: they would keep `lane` from being removed, and the deferred
    /// lane is served only after that.
    pub(crate) fn blocks_deferred_lane(&self, lane: u32) -> bool {
        let Some(state) = self.get(lane) else { return false };
        let is_regular = state.name.has_group() && !state.name.is_deferred;
        is_regular && (self.is_arriving || self.exists(&state.name.to_deferred()))
    }
}
