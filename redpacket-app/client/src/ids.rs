//! Generates time-ordered, mostly consecutive ids.
//!
//! ```text
//!  48 bits: start of the block, ms since 1970 │ 64 bits: random, one per generator │ 16 bits: counter
//! ```
//!
//! The ledger keeps every id forever and looks up each new one. It stores consecutive ids in one
//! row, while random ids would need a row each. A generator therefore hands out ids in *blocks*:
//! runs of consecutive ids that begin with the same time.
//!
//! Invariant: no id is returned twice, even if the clock is set back.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::transfer::Id;

const COUNTER_BITS: u32 = 16;
/// Maximum age of a block (a run of consecutive ids), so that the ids of all generators stay
/// roughly in time order.
const BLOCK_MS: u64 = 1_000;

/// Generates ids. One generator is enough for a program; ids of different ones do not collide.
#[derive(Debug)]
pub struct IdGenerator {
    /// The random part of every id, which distinguishes this generator from the others.
    generator: u64,
    /// The position of the last id: the start time of its block, followed by its counter in the low
    /// `COUNTER_BITS` bits.
    last: AtomicU64,
}

impl Default for IdGenerator {
    fn default() -> Self {
        Self { generator: rand::random(), last: AtomicU64::new(0) }
    }
}

impl IdGenerator {
    /// A new id, greater than all before it from this generator.
    pub fn next(&self) -> Id {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.next_at(u64::try_from(since_1970.as_millis()).unwrap_or(0))
    }

    fn next_at(&self, now_ms: u64) -> Id {
        let update = self
            .last
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |last| Some(successor(last, now_ms)));
        // `try_update` returns the previous position, so the new one is computed again.
        let (Ok(previous) | Err(previous)) = update;
        let (block, counter) = block_and_counter(successor(previous, now_ms));

        let block = u128::from(block) << (u64::BITS + COUNTER_BITS);
        let generator = u128::from(self.generator) << COUNTER_BITS;
        (block | generator | u128::from(counter)).to_be_bytes()
    }
}

const fn block_and_counter(position: u64) -> (u64, u64) {
    (position >> COUNTER_BITS, position & ((1 << COUNTER_BITS) - 1))
}

/// The position after `last`. It is in the same block, unless that block is full or too old.
fn successor(last: u64, now_ms: u64) -> u64 {
    let (start_ms, counter) = block_and_counter(last);
    let needs_new_block = counter + 1 == 1 << COUNTER_BITS || now_ms >= start_ms + BLOCK_MS;
    if needs_new_block { now_ms.max(start_ms + 1) << COUNTER_BITS } else { last + 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids_at(ids: &IdGenerator, times_ms: impl IntoIterator<Item = u64>) -> Vec<u128> {
        times_ms.into_iter().map(|now_ms| u128::from_be_bytes(ids.next_at(now_ms))).collect()
    }

    #[test]
    fn ids_are_consecutive_within_a_block_even_if_the_clock_goes_back() {
        let times_ms = [7_000, 7_000, 7_999, 3, 0, 8_000, 8_000, 6_000];
        let ids = ids_at(&IdGenerator::default(), times_ms);
        let steps: Vec<u128> = ids.windows(2).map(|pair| pair[1] - pair[0]).collect();
        let next_block = (1_000_u128 << 80) - 4;
        assert_eq!(steps, [1, 1, 1, 1, next_block, 1, 1]);
    }

    #[test]
    fn full_block_rolls_over_even_if_the_clock_does_not_advance() {
        let ids = ids_at(&IdGenerator::default(), std::iter::repeat_n(7_000, 3 << COUNTER_BITS));
        assert!(ids.is_sorted_by(|earlier, later| earlier < later));
        let blocks: std::collections::BTreeSet<u128> = ids.iter().map(|id| id >> 80).collect();
        assert_eq!(blocks.into_iter().collect::<Vec<_>>(), [7_000, 7_001, 7_002]);
    }

    #[test]
    fn two_generators_return_different_ids_at_the_same_time() {
        let ids = [IdGenerator::default(), IdGenerator::default()].map(|ids| ids.next_at(0));
        assert_ne!(ids[0], ids[1]);
    }

    #[test]
    fn id_begins_with_the_time() {
        let now = || {
            SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .expect("the time is after 1970")
                .as_millis()
        };
        let (before, id, after) =
            (now(), u128::from_be_bytes(IdGenerator::default().next()), now());
        assert!((before..=after).contains(&(id >> 80)));
    }
}
