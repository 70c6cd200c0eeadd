//! The order of delivery: lanes for priorities, tenants and message groups.

pub(crate) mod deferred_lanes;
pub(crate) mod fair_scheduler;
pub(crate) mod group_batches;
pub(crate) mod lane;
pub(crate) mod lane_table;
pub(crate) mod lanes;
pub(crate) mod message_index;
