//! The heartbeat interval and the election timeouts of Raft.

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
        Self { heartbeat_ms: 330, min_election_ms: 390, max_election_ms: 410 }
    }
}
