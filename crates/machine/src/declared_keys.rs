//! Finds rows in the order in which commands declared their keys.
//!
//! Before a batch is applied, its commands declare the keys that they may read, and these rows are
//! loaded into a sorted list. A state machine mostly reads rows in the order of their declaration
//! ([`crate::Machine::keys`]). So a look-up first compares the wanted key with the next few
//! declared keys. It searches the hash index only if none of them matches.
//!
//! The example shows two transfers. Each declares its id, its payer and its payee.
//!
//! ```text
//!  declared:   id 1, payer, payee, id 2, payer, …
//!  positions:  17, 3, 90, 42, 3, …                    among the sorted rows
//!  read:       id 1 ─17─> payer ─3─> payee ─90─> id 2 ─42─> …
//! ```

use std::cell::Cell;

use crate::count::Count as _;

/// How many of the next declared keys are compared. It is more than one, because a rejected command
/// skips some of the keys that it declared.
const LOOKAHEAD: usize = 3;
/// After this many misses in a row, the state machine is assumed to read in another order, and only
/// the hash index is used.
const MAX_MISSES: u8 = 8;

/// The positions of the declared rows, in the order of declaration.
#[derive(Debug, Default)]
pub(crate) struct DeclaredKeys {
    positions: Vec<u32>,
    /// Index into `positions` of the key that is expected next. `usize::MAX` after too many misses.
    next: Cell<usize>,
    misses: Cell<u8>,
}

impl DeclaredKeys {
    pub(crate) const fn new(positions: Vec<u32>) -> Self {
        Self { positions, next: Cell::new(0), misses: Cell::new(0) }
    }

    /// Tests the positions of the next [`LOOKAHEAD`] declared keys, and returns the first one for
    /// which `is_wanted` is true. The next search begins after that key.
    pub(crate) fn find_next(&self, is_wanted: impl Fn(usize) -> bool) -> Option<usize> {
        let next = self.next.get();
        let candidates = self.positions.get(next..)?.iter().take(LOOKAHEAD);
        for (&position, index) in candidates.zip(next..) {
            let position = position as usize;
            if is_wanted(position) {
                self.next.set(index.plus(1));
                self.misses.set(0);
                return Some(position);
            }
        }

        self.misses.set(self.misses.get().plus(1));
        if self.misses.get() >= MAX_MISSES {
            self.next.set(usize::MAX);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_found_in_declared_order_even_if_some_are_skipped() {
        let declared = DeclaredKeys::new(vec![5, 3, 9, 6, 3, 8, 7, 1]);
        // The wanted position, and whether it is among the next declared ones.
        let table: [(usize, bool); 9] = [
            (5, true),
            (3, true),
            (9, true),
            (6, true),
            (5, false),
            (7, true),
            (6, false),
            (1, true),
            (1, false),
        ];
        for (wanted, is_found) in table {
            let found = declared.find_next(|position| position == wanted);
            assert_eq!(found, is_found.then_some(wanted), "{wanted}");
        }
    }

    #[test]
    fn prediction_stops_after_repeated_misses() {
        let declared = DeclaredKeys::new(vec![1, 2]);
        for _ in 0..MAX_MISSES {
            assert_eq!(declared.find_next(|_| false), None);
        }
        assert_eq!(declared.find_next(|_| true), None, "nothing is compared any more");
    }
}
