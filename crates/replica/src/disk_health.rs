//! The health of a disk, as nodes report it to each other. `disk_monitor` determines it.

/// The health of a disk, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, bilrost::Enumeration)]
pub enum DiskHealth {
    /// None of the following.
    #[default]
    Healthy = 0,
    /// Writes keep taking longer than an election timeout, or did so a moment ago.
    Slow = 1,
    /// Less than the reserve is free.
    NearlyFull = 2,
    /// A write takes five election timeouts, or fails.
    Hanging = 3,
}

tercet_machine::layout!(enum DiskHealth {
    0 => Healthy,
    1 => Slow,
    2 => NearlyFull,
    3 => Hanging,
});
