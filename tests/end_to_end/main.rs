//! End-to-end tests with real server processes.
#![cfg_attr(
    not(feature = "slow"),
    allow(dead_code, unused_imports, reason = "the slow tests use the rest")
)]

mod backups;
mod batching_client;
mod chaos_scripts;
mod checked_load;
#[cfg(feature = "clients")]
mod cmq_sdk;
#[cfg(feature = "clients")]
mod cmq_tcp;
mod connections;
mod console;
mod consume;
mod contexts;
mod control;
mod dead_letters;
mod dev_server;
mod encryption;
mod every_call;
#[cfg(feature = "slow")]
mod expiry;
mod failed_calls;
mod failing_disk;
mod fixtures;
mod flows;
mod host_names;
mod hostile;
mod hostile_team;
mod http2_floods;
mod https_proxy;
mod kept_data;
mod killed_leader;
mod least_privilege;
mod long_polling;
mod metrics;
mod on_call;
mod operations;
mod ordering;
mod parameters;
mod permissions;
#[cfg(feature = "clients")]
mod phone;
mod placement;
mod polling_clients;
mod problems;
mod public_grpc;
mod restart;
mod signed_calls;
#[cfg(feature = "slow")]
mod slow;
mod sns;
mod sqs;
mod subscribers;
mod teams;
mod test_clock;
mod tls_and_keys;
mod topics;
mod traffic;
mod unauthenticated;
mod upgrades;
