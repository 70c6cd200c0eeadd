//! The parts of the service. Each has private state, and knows nothing of the operations.

pub(super) mod batchers;
pub(super) mod call_log;
pub(super) mod duplicates;
pub(super) mod leaderless_shards;
pub(super) mod load_shedding;
pub(super) mod matchers;
pub(super) mod name_locks;
pub(super) mod peer_calls;
pub(super) mod problem_list;
pub(super) mod quotas;
pub(super) mod reached_limits;
pub(super) mod resets;
pub(super) mod router;
pub(super) mod taps;
pub(super) mod tick_turns;
pub(super) mod waiters;
