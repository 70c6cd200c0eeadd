//! Helpers for tests of the whole system: local clusters, single nodes and raw gRPC calls.
//! No shipped crate depends on this one.

pub mod local;
mod programs;
pub mod raw_grpc;
pub mod repository;
pub mod single_node;
pub mod skipped;
