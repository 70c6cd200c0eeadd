//! Messages that move to another queue: dead letters, copies of a subscription, and redrives.
//!
//! A [`route::Router`] decides where a message goes, and [`local::Transfers`] moves it. Both only
//! borrow the queues: a message in transit is a lease of its queue. [`redrive_job::Redrives`]
//! stores the redrive jobs.

mod dead_letter;
pub(crate) mod fan_out;
pub(crate) mod forward;
pub(crate) mod local;
pub(crate) mod redrive_job;
mod redrive_scan;
mod remote;
pub(crate) mod route;
pub(crate) mod tick_policy;
