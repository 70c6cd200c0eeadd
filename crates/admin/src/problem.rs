//! The list of everything that makes a cluster unhealthy.
//!
//! A reason follows its subject, such as "node 2" or "shard 1:".
//! It has no figure that keeps changing, because it is also the label of an alert.
//! Advice begins with "if this lasts" where a node that has just hung shows the same for a while.

use tercet_machine::FORMAT_VERSION;

use crate::finding::Finding;

const ACCEPT_TIME: &str = "tercet cluster accept-time";

/// A reason why a cluster is not healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Problem<'a> {
    // Of the cluster.
    NoShards,
    DirectoryFull,
    TimesDiffer,
    Restored,

    // Of a node.
    Down {
        reason: &'a str,
    },
    /// No node can be replaced while a shard has no majority.
    DownWithoutMajority {
        reason: &'a str,
    },
    OtherFormat(u32),
    OtherCluster,
    DiskSlow,
    DiskNearlyFull,
    DiskHanging,
    LinkRelayed {
        peer: &'a str,
    },
    LinkCongested {
        peer: &'a str,
    },
    LinkBroken {
        peer: &'a str,
    },
    ClockOffset {
        direction: &'static str,
    },
    SignaturesRefused,
    DirectoryStale,
    QueueUnreachable,

    // Of a shard.
    NoLeader {
        recover: Option<&'a str>,
    },
    TwoLeaders {
        term: u64,
        nodes: &'a str,
    },
    MajorityHanging,
    NoMajority {
        recover: Option<&'a str>,
    },
    WritesStalled,
    NoSpace,
    ExpirySuspended,
    TimeAhead,
    TimeSlowed,
    LimitReached {
        reason: &'a str,
        advice: &'a str,
    },

    // Of a set.
    Unserved,

    // Of a replica.
    NoReplica,
    Halted {
        reason: &'a str,
    },
    Repairing {
        damage: &'a str,
    },
    SnapshotFailed {
        error: &'a str,
    },
    ReadOnly,
    Stopped,
    NotFollowing,
    NotApplying,
    Behind,
}

impl Problem<'_> {
    /// Its reason, still without a subject, and the next step.
    #[expect(clippy::too_many_lines, reason = "a table of texts")]
    pub(crate) fn finding(self) -> Finding {
        match self {
            Self::NoShards => Finding::new("node reports a shard", "start the nodes"),
            Self::DirectoryFull => {
                Finding::new("names are in use, so no queue or topic can be created", "delete some")
            }
            Self::TimesDiffer => {
                Finding::new("nodes disagree on the time", "correct their system clocks, and run")
                    .with_command(ACCEPT_TIME)
            }
            Self::Restored => Finding::new(
                "cluster was restored from a backup and is held, so nothing expires, and no \
                 push or schedule is sent",
                "see what waits, and end the hold with",
            )
            .with_command("tercet cluster release"),
            // A process that hangs looks the same as one that has ended.
            Self::Down { reason } => Finding::new(
                format!("is down: {reason}"),
                "start it, restart it if it hangs, check its network, or replace it",
            ),
            Self::DownWithoutMajority { reason } => Finding::new(
                format!("is down: {reason}"),
                "start it, restart it if it hangs, or check its network",
            ),
            Self::OtherFormat(version) => Finding::new(
                format!("has format version {version}, not {FORMAT_VERSION}"),
                "run the same build on all nodes",
            ),
            Self::OtherCluster => Finding::new(
                "belongs to another cluster, or to this one before a restore",
                "stop that process, or correct the address",
            ),
            // A write is timed by the clock, so a thread that waits for a processor looks the same.
            Self::DiskSlow => Finding::new(
                "the disk is slow",
                "unless the host's processors are overloaded, repair it, or raise --timer-scale on \
                 all nodes",
            ),
            Self::DiskNearlyFull => Finding::new("the disk is nearly full", "free or add space"),
            Self::DiskHanging => Finding::new(
                "the disk hangs",
                "unless the host's processors are overloaded, repair it, or replace the node",
            ),
            Self::LinkRelayed { peer } => Finding::new(
                format!("reaches node {peer} only through another node"),
                "if this lasts, check the network between them",
            ),
            Self::LinkCongested { peer } => Finding::new(
                format!("has a congested link to node {peer}"),
                "if this lasts, check the network and the processors of both hosts, or send less",
            ),
            Self::LinkBroken { peer } => Finding::new(
                format!("cannot reach node {peer}"),
                "if this lasts, check the network between them",
            ),
            Self::ClockOffset { direction } => Finding::new(
                format!("has a system clock that is far {direction} the cluster's time"),
                "correct the clock, or if it is right, run",
            )
            .with_command(ACCEPT_TIME),
            Self::SignaturesRefused => Finding::new(
                "refuses all signed calls, because their time is far from its own",
                "check the clocks of the nodes and of the clients",
            ),
            Self::DirectoryStale => Finding::new(
                "reaches no leader of the directory, so it learns of no new queue and no \
                 revoked key",
                "if this lasts, start a majority of the directory's voters, or check the network",
            ),
            Self::QueueUnreachable => Finding::new(
                "gets no answer from the queue cluster, so credits and webhooks can wait",
                "check the queue nodes, and the network to them",
            ),
            Self::NoLeader { recover } => advise_recovery(
                "no leader",
                "unless one is elected within seconds, start a majority of its voters, or if \
                 their disks are lost, run",
                recover,
            ),
            Self::TwoLeaders { term, nodes } => Finding::new(
                format!("two leaders in term {term}: nodes {nodes}"),
                "stop one of them",
            ),
            Self::MajorityHanging => {
                Finding::new("no majority can write to its disk", "repair the disks")
            }
            Self::NoMajority { recover } => advise_recovery(
                "no majority answers the leader",
                "start its voters, check the network, or if their disks are lost, run",
                recover,
            ),
            Self::WritesStalled => Finding::new(
                "writes wait, and none completes",
                "check the disks and the network of its voters",
            ),
            Self::NoSpace => {
                Finding::new("sends are refused because disks are nearly full", "free or add space")
            }
            Self::ExpirySuspended => Finding::new(
                "no node has run for more than an hour, or the clocks are wrong, so old \
                 messages do not expire and overdue schedules are stopped",
                "if the clocks are right, and these messages may expire, run",
            )
            .with_command(ACCEPT_TIME),
            Self::TimeAhead => {
                Finding::new("its time is far ahead of the system clocks", "check them, and run")
                    .with_command(ACCEPT_TIME)
            }
            Self::TimeSlowed => Finding::new(
                "its time is far ahead of the system clocks, and runs a tenth slower until it \
                 is right",
                "check the clocks",
            ),
            Self::LimitReached { reason, advice } => {
                Finding::new(format!("has reached a limit: {reason}"), advice)
            }
            Self::Unserved => Finding::new(
                "no running node votes in both of its shards, so nobody serves it",
                "finish its move with: redpacket-app set move",
            ),
            Self::NoReplica => Finding::new("has no replica", "read its log"),
            Self::Halted { reason } => {
                Finding::new(format!("has halted: {reason}"), "see docs/runbooks/halted-shard.md")
            }
            Self::Repairing { damage } => Finding::new(
                format!("has damaged data: {damage}"),
                "if this repeats, replace the disk",
            ),
            Self::SnapshotFailed { error } => {
                Finding::without_advice(format!("cannot receive its copy of the shard: {error}"))
            }
            Self::ReadOnly => {
                Finding::new("is read-only after a recovery", "run: redpacket-app unlock")
            }
            Self::Stopped => Finding::new("has stopped", "read its log"),
            Self::NotFollowing => {
                Finding::new("does not follow the leader", "if this lasts, check its network")
            }
            Self::NotApplying => Finding::new("applies no entries", "check its disk"),
            Self::Behind => Finding::new(
                "has fallen behind the leader",
                "if it stays behind, check its disk and its network",
            ),
        }
    }

    /// Whether its command is `tercet cluster accept-time`.
    pub(crate) const fn advises_accept_time(self) -> bool {
        matches!(
            self,
            Self::TimesDiffer | Self::ClockOffset { .. } | Self::ExpirySuspended | Self::TimeAhead
        )
    }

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

/// `command` is known only if the lost nodes are. Otherwise the operator has to add the arguments.
fn advise_recovery(reason: &str, advice: &str, command: Option<&str>) -> Finding {
    match command {
        Some(command) => Finding::new(reason, advice).with_command(command),
        None => Finding::new(reason, format!("{advice}: tercet recover")),
    }
}
