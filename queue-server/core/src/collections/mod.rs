//! Compact containers for the state that a queue keeps in memory.

pub(crate) mod packed_block;
pub(crate) mod packed_map;
pub(crate) mod range_set;
pub(crate) mod run_map;
pub(crate) mod shares;
pub(crate) mod timer_index;
