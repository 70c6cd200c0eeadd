//! Topics and their subscriptions. A topic and all its subscriptions are in one shard.

pub(super) mod admin;
pub(super) mod publish;
pub(super) mod subscriber_limits;
pub(super) mod subscriptions;
