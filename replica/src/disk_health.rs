//! The health of a disk, as nodes report it to each other. `disk_monitor` determines it.

use machine::Layout;

/// The health of a disk, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Layout)]
pub enum DiskHealth {
    /// None of the following.
    #[default]
    #[layout(tag = 0)]
    Healthy,
    /// Writes keep taking longer than an election timeout, or did so a moment ago.
    #[layout(tag = 1)]
    Slow,
    /// Less than the reserve is free.
    #[layout(tag = 2)]
    NearlyFull,
    /// A write takes five election timeouts, or fails.
    #[layout(tag = 3)]
    Hanging,
}
