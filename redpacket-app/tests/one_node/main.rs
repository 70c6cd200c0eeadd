//! Tests of the payment server through its gRPC and HTTP APIs. Each test starts a single node as a
//! separate process. No queue server runs, so the features that need one are tested with whole
//! clusters, in the `tests` crate.
#![cfg_attr(
    not(feature = "slow"),
    allow(dead_code, unused_imports, reason = "the slow tests use the rest")
)]

mod accounts;
mod audit_log;
mod bad_inputs;
mod chats;
mod closed_registration;
mod codes;
mod events;
mod grpc_helpers;
mod http_api;
mod ledger;
mod memory;
mod merchant_api;
mod merchants;
mod node;
mod orphaned_payments;
mod overload;
mod packets;
mod passwords;
mod paying_orders;
mod pending_credits;
mod phone;
mod queues;
#[cfg(feature = "slow")]
mod retention;
mod risk;
