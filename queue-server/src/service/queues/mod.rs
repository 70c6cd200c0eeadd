//! The calls that manage queues.

pub(super) mod admin;
pub(super) mod inspection;
pub(super) mod lists;
pub(super) mod migrations;
pub(super) mod name_matching;
pub(super) mod transport_policy;
