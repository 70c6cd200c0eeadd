//! The heartbeat interval and the election timeouts of Raft.

use std::time::Duration;

/// Raft's timeouts in milliseconds.
///
/// A follower starts an election after the leader's lease and one election timeout have passed
/// without a message. The lease is the time after a leader's message in which a follower refuses to
/// vote for another node. If the leader's process is known to be gone, the follower starts the
/// election at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftTimers {
    /// The leader's heartbeat interval. An idle node wakes up once per interval.
    pub heartbeat_ms: u64,
    /// How long a node waits for the response to a heartbeat.
    pub response_ms: u64,
    /// Shortest election timeout. A vote, with two fsyncs and a round trip, must end within it.
    pub min_election_ms: u64,
    /// Longest election timeout, and the leader's lease.
    pub max_election_ms: u64,
}

impl Default for RaftTimers {
    fn default() -> Self {
        // An election starts after 800 ms of silence, so that clients wait less than a second. Slow
        // disks and busy processors rarely delay heartbeats for that long. The range of the
        // election timeout can be small, because pre-votes and ordered node ids prevent split
        // votes. Heartbeats are most of the work of an idle node, so their interval is only a
        // little shorter than the lease. Under load the appends extend the lease too.
        Self { heartbeat_ms: 330, response_ms: 330, min_election_ms: 390, max_election_ms: 410 }
    }
}

impl RaftTimers {
    /// The default timeouts multiplied by `scale`, for slow disks and distant zones.
    ///
    /// Nodes may have different scales. The heartbeat interval is not scaled, so every leader is in
    /// time for every follower. No read relies on a lease: a majority confirms each one.
    #[must_use]
    pub fn scaled(scale: u64) -> Self {
        let Self { heartbeat_ms, response_ms, min_election_ms, max_election_ms } = Self::default();
        Self {
            heartbeat_ms,
            response_ms: response_ms * scale,
            min_election_ms: min_election_ms * scale,
            max_election_ms: max_election_ms * scale,
        }
    }

    /// After this time a response from a peer is useless.
    pub(crate) const fn response_timeout(self) -> Duration {
        Duration::from_millis(self.response_ms * 3 / 2)
    }

    /// A ping behind forwarded calls is late after this time. By default that is a little less than
    /// three heartbeat intervals, or about a second.
    pub(crate) const fn ping_timeout(self) -> Duration {
        Duration::from_millis(self.response_ms * 5 / 2)
    }

    /// A write that takes this long is slow: a vote cannot be stored in time.
    pub(crate) const fn slow_after(self) -> Duration {
        Duration::from_millis(self.min_election_ms)
    }

    /// A member has caught up if it stores within this time all that the leader has. By default
    /// that is about a second.
    pub(crate) const fn catch_up_round(self) -> Duration {
        Duration::from_millis(5 * self.min_election_ms / 2)
    }

    /// A shard that has had no working leader for this long is unavailable, and not just electing
    /// one.
    pub(crate) const fn unavailable_after(self) -> Duration {
        Duration::from_millis(3 * self.min_election_ms)
    }

    /// A write that takes this long hangs. By default that is two seconds.
    pub(crate) const fn hanging_after(self) -> Duration {
        Duration::from_millis(5 * self.min_election_ms)
    }
}
