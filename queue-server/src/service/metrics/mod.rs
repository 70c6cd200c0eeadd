//! Counters and durations of the requests.

pub(crate) mod consumers;
pub(crate) mod request_counters;
pub(super) mod request_durations;
pub(crate) mod samples;
