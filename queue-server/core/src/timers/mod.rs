//! Work that depends on time. The leader finds it, and proposes it as a tick.

pub(crate) mod delays;
pub(crate) mod due_work;
pub(crate) mod schedules;
pub(crate) mod tick;
pub(crate) mod time_jumps;
pub(crate) mod work_finder;
