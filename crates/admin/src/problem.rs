//! The list of everything that makes a cluster unhealthy.
//!
//! A text follows its subject, such as "node 2" or "shard 1:", and has the form "cause; next step".
//! It has no figure that keeps changing, because it is also the label of an alert.

use tercet_machine::FORMAT_VERSION;

/// A reason why a cluster is not healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Problem<'a> {
    // Of the cluster.
    #[error("node has a shard; start the nodes")]
    NoShards,
    #[error("names are in use, so no queue or topic can be created; delete some")]
    DirectoryFull,
    #[error(
        "nodes disagree on the time; correct their system clocks, and run: tercet cluster \
         accept-time"
    )]
    TimesDiffer,
    #[error(
        "cluster was restored from a backup and is held, so nothing expires, and no push or schedule \
         is sent; see what waits, and end the hold with: tercet cluster release"
    )]
    Restored,

    // Of a node.
    #[error("is down: {reason}; start it again, check its network, or replace it")]
    Down { reason: &'a str },
    /// No node can be replaced while a shard has no majority.
    #[error("is down: {reason}; start it again, or check its network")]
    DownWithoutMajority { reason: &'a str },
    #[error("has format version {0}, not {FORMAT_VERSION}; run the same build on all nodes")]
    OtherFormat(u32),
    #[error(
        "belongs to another cluster, or to this one before a restore; stop that process, or \
         correct the address"
    )]
    OtherCluster,
    #[error("the disk is slow; repair it, or raise --timer-scale on all nodes")]
    DiskSlow,
    #[error("the disk is nearly full; free or add space")]
    DiskNearlyFull,
    #[error("the disk hangs; repair it, or replace the node")]
    DiskHanging,
    #[error("reaches node {peer} only through another node; check the network between them")]
    LinkRelayed { peer: &'a str },
    #[error("cannot reach node {peer}; check the network between them")]
    LinkBroken { peer: &'a str },
    #[error(
        "has a system clock that is far {direction} the cluster's time; correct the clock, or if \
         it is right, run: tercet cluster accept-time"
    )]
    ClockOffset { direction: &'static str },
    #[error(
        "refuses all signed calls, because their time is far from its own; check the clocks of the \
         nodes and of the clients"
    )]
    SignaturesRefused,
    #[error(
        "reaches no leader of the directory, so it learns of no new queue and no revoked key; start \
         a majority of shard 0, which is the directory, or check the network"
    )]
    DirectoryStale,
    #[error(
        "gets no answer from the queue cluster, so credits and webhooks can wait; check the queue \
         nodes, and the network to them"
    )]
    QueueUnreachable,

    // Of a shard.
    #[error(
        "no leader; unless one is elected within seconds, start a majority of its voters, \
         or if their disks are lost, run: {recover}"
    )]
    NoLeader { recover: &'a str },
    #[error("two leaders in term {term}: nodes {nodes}; stop one of them")]
    TwoLeaders { term: u64, nodes: &'a str },
    #[error("no majority can write to its disk; repair the disks")]
    MajorityHanging,
    #[error(
        "no majority answers the leader; start its voters, check the network, or if their disks are \
         lost, run: {recover}"
    )]
    NoMajority { recover: &'a str },
    #[error("writes wait, and none completes; check the disks and the network of its voters")]
    WritesStalled,
    #[error("sends are refused because disks are nearly full; free or add space")]
    NoSpace,
    #[error(
        "no node has run for more than an hour, or the clocks are wrong, so old messages do not \
         expire and overdue schedules are stopped; if the clocks are right, and these messages may \
         expire, run: tercet cluster accept-time"
    )]
    ExpiryHeld,
    #[error(
        "its time is far ahead of the system clocks; check them, and run: tercet cluster \
         accept-time"
    )]
    TimeAhead,
    #[error(
        "its time is far ahead of the system clocks, and runs a tenth slower until it is right; \
         check the clocks"
    )]
    TimeSlowed,
    #[error("has reached a limit: {text}")]
    LimitReached { text: &'a str },

    // Of a set.
    #[error(
        "no running node votes in both of its shards, so nobody serves it; finish its move with: \
         redpacket-app set move"
    )]
    Unserved,

    // Of a replica.
    #[error("has no replica; read its log")]
    NoReplica,
    #[error("has halted: {reason}; see docs/runbooks/halted-shard.md")]
    Halted { reason: &'a str },
    #[error("has damaged data: {damage}; if this repeats, replace the disk")]
    Repairing { damage: &'a str },
    #[error("cannot receive its copy of the shard: {error}")]
    SnapshotFailed { error: &'a str },
    #[error("is read-only after a recovery; run: redpacket-app unlock")]
    ReadOnly,
    #[error("has stopped; read its log")]
    Stopped,
    #[error("does not follow the leader; check its network")]
    NotFollowing,
    #[error("applies no entries; check its disk")]
    NotApplying,
    #[error("has fallen behind the leader; if it stays behind, check its disk and its network")]
    Behind,
}

impl Problem<'_> {
    /// Whether some shard cannot commit, or refuses sends.
    pub(crate) const fn is_outage(self) -> bool {
        matches!(
            self,
            Self::NoShards
                | Self::NoLeader { .. }
                | Self::MajorityHanging
                | Self::NoMajority { .. }
                | Self::WritesStalled
                | Self::NoSpace
                | Self::Unserved
        )
    }
}
