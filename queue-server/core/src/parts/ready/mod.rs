//! What is ready, and the order of delivery: lanes for priorities, tenants and message groups.

mod deferred_lanes;
mod fair_scheduler;
pub(crate) mod lane;
mod lane_table;
pub(crate) mod lanes;
pub(crate) mod message_index;
