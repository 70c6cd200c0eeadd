//! Flows: the subscriptions, dead-letter policies, redrives and schedules of all teams. No flow
//! stops by itself. Whoever manages its source can pause it, and whoever manages its target can cut
//! it.

pub(super) mod changes;
pub(super) mod list;
