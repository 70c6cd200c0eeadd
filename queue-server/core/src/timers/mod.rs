//! Work that depends on time. The leader finds it, and proposes it as a tick.

pub(crate) mod due_times;
pub(crate) mod expiry_preview;
mod release;
mod tick;
mod time_jumps;
pub(crate) mod turns;
pub(crate) mod work_finder;
