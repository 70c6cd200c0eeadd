//! Replicates a small state machine (`register`) on real nodes in this process (`loopback`) and on
//! simulated nodes with faults. Each other module tests one subject.

mod batching;
mod catch_up;
mod disk_faults;
mod export;
mod failover;
mod halted_groups;
mod idle;
mod loopback;
mod lost_data_dir;
mod non_member;
mod outbox;
mod recovery;
mod register;
mod replacement;
mod scrub;
mod simulation;
mod startup_check;
mod three_nodes;
mod upgrades;
