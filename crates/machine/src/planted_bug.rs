//! Bugs that a simulation can switch on, to show that its invariants detect them. No other build
//! has them.

/// A bug that Tercet has had, or might have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerBug {
    /// A revocation succeeds, and the key pair stays.
    KeepsRevokedKeys,
    /// A broken link is not relayed.
    UsesNoRelays,
    /// A learner is promoted whatever it has.
    PromotesEarly,
    /// The cluster time follows every step of the system clock.
    FollowsClockSteps,
    /// Messages expire after a start with wrong clocks.
    HoldsNothing,
}

#[cfg(feature = "simulation")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<ServerBug>> = const { std::cell::Cell::new(None) };
}

impl ServerBug {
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
