//! Tests of replication with a small state machine (`register`). They run on real nodes in this
//! process (`loopback`), or on simulated nodes with faults. Each of the other modules tests one
//! subject.
#![cfg_attr(
    not(feature = "slow"),
    allow(dead_code, unused_imports, reason = "the slow tests use the rest")
)]

mod batching;
mod catch_up;
mod clock;
#[cfg(feature = "slow")]
mod damaged_files;
mod damaged_rows;
mod disk_faults;
mod export;
mod failover;
mod fixed_releases;
mod halted_leaders;
mod halted_shards;
mod idle;
mod loopback;
#[cfg(feature = "slow")]
mod lost_data_dir;
mod non_member;
mod outbox;
mod proposer;
mod recovery;
mod register;
mod rejoin_check;
mod replacement;
mod scrub;
mod sick_disks;
mod three_nodes;
mod upgrades;
