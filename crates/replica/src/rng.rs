//! Random numbers from the operating system, or from a seed in simulations.
//!
//! Outside of simulations they must be unpredictable, because state machines get their random seeds
//! from here. The red-packet app, for example, uses them to split money at random.

use std::cell::RefCell;

use rand::rngs::{OsRng, StdRng};
use rand::{RngCore as _, SeedableRng as _, TryRngCore as _};

thread_local! {
    /// The generator of a simulation on this thread.
    static SEEDED: RefCell<Option<StdRng>> = const { RefCell::new(None) };
}

pub(crate) fn random_u64() -> u64 {
    SEEDED
        .with_borrow_mut(|seeded| seeded.as_mut().map(StdRng::next_u64))
        .unwrap_or_else(system_random_u64)
}

fn system_random_u64() -> u64 {
    OsRng.try_next_u64().unwrap_or_else(|error| {
        tracing::error!(%error, "the operating system returns no random numbers");
        std::process::abort()
    })
}

/// From now on all random numbers on this thread follow from `seed`. For simulations only, which
/// have a thread of their own.
pub(crate) fn seed_thread(seed: u64) {
    SEEDED.set(Some(StdRng::seed_from_u64(seed)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_follow_a_seed_only_on_its_thread() {
        let draw = || [random_u64(), random_u64()];
        assert_ne!(draw(), draw());
        let draw_seeded = move || {
            seed_thread(7);
            draw()
        };
        let other_thread =
            std::thread::spawn(draw_seeded).join().expect("the thread does not panic");
        assert_ne!(draw(), other_thread);
        assert_eq!(draw_seeded(), other_thread);
    }
}
