//! Tests of the queue state machine: each command with its refusals, the binary formats, and random
//! histories that are compared with a simple reference model. They use only commands, replies,
//! reads and rows.
#![cfg_attr(
    not(feature = "slow"),
    allow(dead_code, unused_imports, reason = "the slow tests use the rest")
)]

mod backlog;
mod backoff;
mod control_refusals;
mod dead_letters;
mod dedup;
mod delays;
mod delivery_limits;
mod departures;
mod fifo_topics;
mod golden;
mod golden_controls;
mod golden_topics;
mod group_batches;
mod id_fencing;
mod idempotency;
mod lane_lifetime;
mod leases;
mod many_lanes;
mod merged_commands;
mod message_attributes;
mod message_changes;
mod message_options;
mod message_traces;
mod migrations;
mod ordering;
mod overrides;
mod queue_admin;
mod random_controls;
mod random_histories;
mod random_migrations;
mod random_steps;
mod reads;
mod recovery;
mod redrives;
mod reference_model;
mod refusals;
mod retention;
mod rewinds;
mod schedules;
mod settlements;
mod shard_transfers;
mod sizes_and_shares;
mod sns_subscriptions;
mod subscription_dead_letters;
mod test_shard;
mod time_jumps;
mod topic_refusals;
mod topics;
mod transactions;
mod turns;
mod waiting;
mod waits;
