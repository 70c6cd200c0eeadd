//! Bugs that a simulation can switch on, to show that its invariants detect them. No other build
//! has them.

use std::rc::Rc;

use crate::contract::{Context, Machine};
use crate::ids::ShardId;
use crate::rows::Rows;

/// A bug that Tercet has had, or might have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerBug {
    /// A revocation succeeds, and the key pair stays.
    KeepsRevokedKeys,
    /// A broken link is not relayed.
    UsesNoRelays,
    /// A learner counts as caught up while it lacks only some hundred entries, however large.
    PromotesEarly,
    /// The cluster time follows every step of the system clock.
    FollowsClockSteps,
    /// Messages expire after a start with wrong clocks.
    HoldsNothing,
    /// A linearizable read does not wait for the leader.
    ReadsStale,
    /// A tick gives its whole budget to the queue whose work is oldest.
    TicksServeOneQueue,
    /// A shard runs the schedules of one queue at a time.
    SchedulesBlockEachOther,
    /// Health says nothing of a limit that is reached.
    HidesLimits,
    /// An open says "arrived" as soon as its share is claimed.
    SaysArrivedEarly,
    /// The leader proposes a send without sealing it.
    LeaksPlaintext,
    /// A flow goes on after its creator has lost the permission.
    FlowsOutliveRights,
    /// A notification gets the cached signature of another one.
    MixesUpSignatures,
    /// No refusal is held.
    RefusesAtOnce,
    /// The messages of a suspended subscription expire with the retention of its topic.
    ExpiresSuspendedCopies,
    /// A merged call gets the reply to another one.
    MixesUpMergedCalls,
    /// A recovered shard numbers new records as those that it has lost.
    KeepsIncarnation,
    /// A recovered shard waits for records that it has acknowledged and lost.
    WaitsForLostRecords,
    /// A node that was given up can return with its old data.
    AdmitsLostNodes,
    /// A recovered shard keeps its old copy of a queue that has migrated away.
    KeepsStrayQueues,
    /// A recovered shard is not told of the queues that have migrated to it since its copy.
    ForgetsMigratedQueues,
    /// The time for which a shard has no leader counts as time without a consumer.
    BlamesConsumersForOutages,
    /// A shard raises its feature level as soon as its own members support it.
    UpgradesShardsAlone,
    /// An upgraded cluster adds a node that has not told its release.
    AdmitsUnknownReleases,
    /// A node that still answers can be removed as lost, which leaves a shard with two voters.
    TakesLiveNodesForLost,
}

#[cfg(feature = "simulation")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<ServerBug>> = const { std::cell::Cell::new(None) };
    /// An `Rc<dyn MachineBug<M>>`.
    static PLANTED_IN_MACHINE: std::cell::OnceCell<Box<dyn std::any::Any>> =
        const { std::cell::OnceCell::new() };
}

impl ServerBug {
    /// Each of the bugs.
    pub const ALL: [Self; 25] = [
        Self::KeepsRevokedKeys,
        Self::UsesNoRelays,
        Self::PromotesEarly,
        Self::FollowsClockSteps,
        Self::HoldsNothing,
        Self::ReadsStale,
        Self::TicksServeOneQueue,
        Self::SchedulesBlockEachOther,
        Self::HidesLimits,
        Self::SaysArrivedEarly,
        Self::LeaksPlaintext,
        Self::FlowsOutliveRights,
        Self::MixesUpSignatures,
        Self::RefusesAtOnce,
        Self::ExpiresSuspendedCopies,
        Self::MixesUpMergedCalls,
        Self::KeepsIncarnation,
        Self::WaitsForLostRecords,
        Self::AdmitsLostNodes,
        Self::KeepsStrayQueues,
        Self::ForgetsMigratedQueues,
        Self::BlamesConsumersForOutages,
        Self::UpgradesShardsAlone,
        Self::AdmitsUnknownReleases,
        Self::TakesLiveNodesForLost,
    ];

    /// Gives this bug to all nodes on this thread.
    #[cfg(feature = "simulation")]
    pub fn plant(self) {
        PLANTED.set(Some(self));
    }

    /// Whether the nodes on this thread have this bug.
    #[cfg(feature = "simulation")]
    #[must_use]
    pub fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }

    /// Whether the nodes on this thread have this bug.
    #[cfg(not(feature = "simulation"))]
    #[must_use]
    pub const fn is_planted(self) -> bool {
        false
    }
}

/// A bug in the state machine `M`. Its methods are called instead of those of [`Machine`].
pub trait MachineBug<M: Machine> {
    /// See [`Machine::apply`].
    fn apply(
        &self,
        machine: &mut M,
        context: &Context,
        command: M::Command,
        rows: &mut Rows,
    ) -> M::Reply;

    /// See [`Machine::deliver`].
    fn deliver(
        &self,
        machine: &mut M,
        context: &Context,
        source: ShardId,
        record: M::Record,
        rows: &mut Rows,
    ) -> Result<(), String> {
        machine.deliver(context, source, record, rows)
    }
}

/// Gives `bug` to all state machines of the type `M` on this thread. Only the first call has an
/// effect.
#[cfg(feature = "simulation")]
pub fn plant_in_machine<M: Machine>(bug: impl MachineBug<M> + 'static) {
    let bug: Rc<dyn MachineBug<M>> = Rc::new(bug);
    PLANTED_IN_MACHINE.with(|planted| drop(planted.set(Box::new(bug))));
}

#[cfg(feature = "simulation")]
pub(crate) fn planted_in_machine<M: Machine>() -> Option<Rc<dyn MachineBug<M>>> {
    PLANTED_IN_MACHINE.with(|planted| planted.get()?.downcast_ref().cloned())
}

#[cfg(not(feature = "simulation"))]
pub(crate) const fn planted_in_machine<M: Machine>() -> Option<Rc<dyn MachineBug<M>>> {
    None
}
