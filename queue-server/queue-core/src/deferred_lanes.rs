//! Deferred lanes keep the order of message groups while a queue is migrated to this replication
//! group.
//!
//! A *lane* is the ordered list of the messages of one message group (see `lanes`). Clients already
//! send to this replication group while older messages are still arriving from the source of the
//! migration. So new messages wait in a second, *deferred* lane, which is *paused*: no receive
//! takes messages from it.
//!
//! ```text
//!   sent before the migration ──outbox──> regular lane    served first
//!   sent here meanwhile ────────────────> deferred lane   paused until the regular lane is empty
//! ```

use crate::lane::LaneName;
use crate::lanes::Lanes;

impl Lanes {
    /// Starts an incoming migration: older messages may arrive from the source.
    pub(crate) const fn begin_arrival(&mut self) {
        self.is_arriving = true;
    }

    /// Ends an incoming migration: all older messages have arrived.
    pub(crate) fn end_arrival(&mut self) {
        self.is_arriving = false;
        self.deferred_lanes().into_iter().for_each(|lane| self.update_paused(lane));
    }

    /// The lane for a new message. A message of a message group goes to the deferred lane while
    /// older messages are still arriving, and afterwards for as long as the deferred lane exists.
    pub(crate) fn lane_for_new(&self, name: LaneName) -> LaneName {
        if name.group.is_empty() {
            return name;
        }
        let deferred = name.to_deferred();
        if self.is_arriving || self.exists(&deferred) { deferred } else { name }
    }

    /// Whether a lane with this name has to wait for the regular lane.
    pub(crate) fn must_wait(&self, name: &LaneName) -> bool {
        name.is_deferred && (self.is_arriving || self.exists(&name.to_regular()))
    }

    /// Whether a deferred lane waits for `lane`, or may do so soon. Acked messages of `lane` are
    /// then not retained for a rewind: they would keep `lane` from being removed, and the deferred
    /// lane is served only after that.
    pub(crate) fn blocks_deferred_lane(&self, lane: u32) -> bool {
        self.get(lane).is_some_and(|state| {
            let is_regular = !state.name.group.is_empty() && !state.name.is_deferred;
            is_regular && (self.is_arriving || self.exists(&state.name.to_deferred()))
        })
    }

    /// Recomputes whether a deferred lane has to wait. It is served once all older messages have
    /// arrived and the regular lane is removed.
    pub(crate) fn update_paused(&mut self, lane: u32) {
        let Some(is_paused) = self.get(lane).map(|lane| self.must_wait(&lane.name)) else { return };
        self.set_paused(lane, is_paused);
    }

    /// Restores whether a migration is incoming, and derives which lanes are paused. Call it after
    /// all rows are loaded.
    pub(crate) fn load_arrival(&mut self, is_arriving: bool) {
        self.is_arriving = is_arriving;
        for lane in self.deferred_lanes() {
            let is_paused = self.get(lane).is_some_and(|state| self.must_wait(&state.name));
            self.load_paused(lane, is_paused);
        }
    }

    fn deferred_lanes(&self) -> Vec<u32> {
        self.numbers_from(0).filter(|lane| self.is_deferred(*lane)).collect()
    }

    pub(crate) fn is_deferred(&self, lane: u32) -> bool {
        self.get(lane).is_some_and(|lane| lane.name.is_deferred)
    }
}
