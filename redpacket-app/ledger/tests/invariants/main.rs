//! Tests of the invariants of the ledger.

mod audits;
mod buckets;
mod cross_shard;
mod escrows;
mod golden;
mod golden_bytes;
mod holds;
mod model;
mod orders;
mod passwords;
mod properties;
mod refusals;
mod repairs;
mod shard;
mod spending_limits;
mod statements;
mod transfers;
