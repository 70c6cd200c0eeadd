//! The status of a node, as far as the queue server and the payment server have it in common.

use tercet_machine::{FORMAT_VERSION, ShardId, Topology};
use tercet_net::TlsIdentity;
use tercet_proto::admin::v1::{
    CertificateStatus, DiskHealth, FsyncStatus, LinkFault, Member, Role, ScrubStatus, ShardKind,
    ShardStatus, StatusReply,
};
use tercet_replica::{RaftNode, ScrubStats};

/// The status of a node. `name` gives the name of a node, and `kind` the state machine of a shard.
/// This does not wait for a write to the disk.
#[must_use]
pub fn node_status(
    replica: &RaftNode,
    identity: &TlsIdentity,
    name: fn(u64) -> String,
    kind: fn(ShardId) -> ShardKind,
) -> StatusReply {
    let tercet_replica::FsyncSummary { p50_us, p99_us, count } = replica.fsyncs();
    let (disk_free_bytes, disk_bytes) = replica.disk();
    let disk_health = match replica.disk_health() {
        tercet_replica::DiskHealth::Healthy => DiskHealth::Healthy,
        tercet_replica::DiskHealth::Slow => DiskHealth::Slow,
        tercet_replica::DiskHealth::NearlyFull => DiskHealth::NearlyFull,
        tercet_replica::DiskHealth::Hanging => DiskHealth::Hanging,
    };
    let ScrubStats { bytes, damaged, passed_ms } = replica.scrub_stats();

    let topology = replica.topology();
    let mut shards = replica.status();
    shards.retain(|status| !status.is_non_member);
    let remote_shards = (0..=topology.shard_count())
        .filter(|id| shards.iter().all(|status| status.shard.0 != *id))
        .collect();
    let link_faults = replica.link_faults().into_iter().map(|fault| LinkFault {
        node: name(fault.node),
        relay: fault.relay.map(name).unwrap_or_default(),
    });

    StatusReply {
        node: name(replica.node()),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        shards: shards
            .into_iter()
            .map(|status| shard_status(status, &topology, name, kind))
            .collect(),
        remote_shards,
        shard_count: topology.shard_count(),
        format_version: FORMAT_VERSION.into(),
        zone: replica.zone().to_owned(),
        shards_per_unit: replica.shards_per_unit(),
        fsync: Some(FsyncStatus { count, p50_us, p99_us }),
        scrub: Some(ScrubStatus { bytes, damaged, passed_ms }),
        disk_free_bytes,
        disk_bytes,
        disk_health: disk_health.into(),
        uptime_ms: u64::try_from(replica.uptime().as_millis()).unwrap_or(u64::MAX),
        max_feature_level: replica.max_feature_level().0,
        cluster_id: replica.cluster_id(),
        wall_ms: tercet_replica::system_wall_nanos() / 1_000_000,
        clock_offset_ms: replica.clock().system_offset_ms(),
        refuses_signatures: replica.clock().refuses_signatures(),
        link_faults: link_faults.collect(),
        congested_links: replica.congested_links().into_iter().map(name).collect(),
        given_up_nodes: replica.given_up_nodes().into_iter().map(name).collect(),
        panicked_tasks: tercet_runtime::panicked_tasks(),
        drained: replica.is_drained(),
        certificate: identity.status().map(|status| CertificateStatus {
            seconds_left: status.seconds_left,
            authority_seconds_left: status.authority_seconds_left,
            load_balancer_seconds_left: identity.balancer_seconds_left(),
            renewed: status.renewed,
            reload_error: status.reload_error.unwrap_or_default(),
        }),
        ..StatusReply::default()
    }
}

fn shard_status(
    status: tercet_replica::ShardStatus,
    topology: &Topology,
    name: fn(u64) -> String,
    kind: fn(ShardId) -> ShardKind,
) -> ShardStatus {
    let role = match status.role {
        tercet_replica::Role::Leader => Role::Leader,
        tercet_replica::Role::Follower => Role::Follower,
        tercet_replica::Role::Candidate => Role::Candidate,
        tercet_replica::Role::Learner => Role::Learner,
        tercet_replica::Role::Stopped => Role::Stopped,
    };

    let voters = status.voters;
    let members = status.members.into_iter().map(|member| Member {
        node: name(member.node),
        grpc: member.address,
        is_voter: voters.contains(&member.node),
        matched_index: member.matched,
        is_behind: status.lagging.contains(&member.node),
        zone: topology.zones.get(&member.node).cloned().unwrap_or_default(),
    });

    ShardStatus {
        shard: status.shard.0,
        kind: kind(status.shard).into(),
        role: role.into(),
        term: status.term,
        last_index: status.last,
        committed_index: status.committed,
        applied_index: status.applied,
        snapshot_index: status.snapshot,
        leader: status.leader.map(name).unwrap_or_default(),
        halted: status.halted.unwrap_or_default(),
        damaged: status.is_damaged,
        repairing: status.repairing.unwrap_or_default(),
        snapshot_error: status.snapshot_error.unwrap_or_default(),
        feature_level: status.feature_level,
        read_only: status.recovery.is_read_only,
        restored: status.recovery.is_restored,
        recovered: status.recovery.is_recovered,
        lost_records: status.recovery.lost_records,
        last_gap_ms: status.recovery.last_gap.0,
        last_term: status.last_term,
        time_ms: status.time.0,
        members: members.collect(),
        cut_off: status.health.is_cut_off,
        stalled: status.health.is_stalled,
        lacks_space: status.health.lacks_space,
        behind: status.health.is_behind,
        // The API calls a shard `held` while expiry and overdue schedules are suspended after a
        // time jump.
        held: status.is_expiry_suspended,
        time_ahead: status.is_time_ahead,
    }
}
