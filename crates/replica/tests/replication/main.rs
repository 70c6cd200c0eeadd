//! Tests of replication with a small state machine (`register`). They run on real nodes in this
//! process (`loopback`), or on simulated nodes with faults. Each of the other modules tests one
//! subject.

mod batching;
mod catch_up;
mod clock;
mod damaged_files;
mod disk_faults;
mod export;
mod failover;
mod fixed_releases;
mod halted_shards;
mod idle;
mod loopback;
mod lost_data_dir;
mod non_member;
mod outbox;
mod recovery;
mod register;
mod rejoin_check;
mod replacement;
mod scrub;
mod sick_disks;
mod three_nodes;
mod upgrades;
