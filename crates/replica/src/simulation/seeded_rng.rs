//! The random numbers of a simulation. They replace those of [`crate::rng`] on its thread.

use std::cell::RefCell;

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

thread_local! {
    static SEEDED: RefCell<Option<StdRng>> = const { RefCell::new(None) };
}

/// From now on all random numbers on this thread follow from `seed`.
pub(super) fn seed_thread(seed: u64) {
    SEEDED.set(Some(StdRng::seed_from_u64(seed)));
}

/// The next number, or `None` if no simulation runs on this thread.
pub(crate) fn next_u64() -> Option<u64> {
    SEEDED.with_borrow_mut(|seeded| seeded.as_mut().map(StdRng::next_u64))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::random_u64;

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
