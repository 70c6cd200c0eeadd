//! Measurements of a peak: what the servers answer under a given load.
//!
//! ```text
//!  overload, growth ─> testbed ────────> workload ─> phones: a number of people
//!                       │                  │         messages: a rate of SQS's requests
//!                       └─> cpu_cap        └─> a period for each second ─> report
//! ```

mod cpu_cap;
mod growth;
mod messages;
mod new_year;
mod overload;
mod period;
mod phones;
mod report;
mod testbed;
mod workload;

pub(crate) use self::growth::Growth;
pub(crate) use self::overload::Overload;
