//! Measurements of a peak: what the servers answer when requests come at a given rate.
//!
//! ```text
//!  overload, growth ─> testbed ────────> workload ─> phones: the app's HTTP API
//!                       │                  │         messages: SQS
//!                       └─> cpu_cap        └─> a period for each second ─> report
//! ```

mod cpu_cap;
mod credits;
mod growth;
mod messages;
mod overload;
mod period;
mod phones;
mod report;
mod testbed;
mod workload;

pub(crate) use self::growth::Growth;
pub(crate) use self::overload::Overload;
