//! Limits that a simulation makes small, so that it reaches them in seconds. FoundationDB does the
//! same with its knobs.
//!
//! All replicas of a simulation run on one thread, so they have the same limits from first to last.

#[cfg(feature = "simulation")]
thread_local! {
    static SEED: std::cell::Cell<Option<u64>> = const { std::cell::Cell::new(None) };
}

/// Makes about half of the shrinkable limits small on this thread. `seed` selects them.
#[cfg(feature = "simulation")]
pub fn shrink_limits(seed: u64) {
    SEED.set(Some(seed));
}

#[cfg(feature = "simulation")]
fn is_shrunken(name: &str) -> bool {
    let Some(seed) = SEED.get() else { return false };
    crate::mix_bits(seed ^ crate::key_hash(name.as_bytes())) & 1 == 1
}

#[cfg(not(feature = "simulation"))]
const fn is_shrunken(_: &str) -> bool {
    false
}

/// Returns `limit`, or `small` if a simulation has shrunken the limit with this name.
#[inline]
pub fn shrinkable<T>(name: &str, limit: T, small: T) -> T {
    if is_shrunken(name) { small } else { limit }
}
