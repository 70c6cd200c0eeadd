//! Measurements of a peak: what the servers answer when requests come at a given rate.
//!
//! ```text
//!  scenario ─────────────────────────┬─> driver ─> phones: the app's HTTP API
//!  overload, growth ─> testbed ──────┘     │       messages: SQS
//!                       └─> cpu_cap        └─> a tally for each second ─> report
//! ```

mod cpu_cap;
mod driver;
mod growth;
mod messages;
mod overload;
mod phones;
mod report;
mod scenario;
mod tally;
mod testbed;

pub(crate) use self::growth::Growth;
pub(crate) use self::overload::Overload;
pub(crate) use self::scenario::Scenario;
