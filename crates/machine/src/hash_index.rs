//! A hash index over sorted keys, and the function that sorts and deduplicates declared keys.
//!
//! The commands of a batch declare in advance which rows they may read. A batch declares tens of
//! thousands of rows, with many duplicates, and looks up each several times. A binary search needs
//! about a dozen key comparisons; the index usually needs one. Clients choose parts of the keys and
//! could force collisions in a standard hash table. So a look-up in this index probes only a few
//! slots. If they all contain other keys, the caller falls back to a binary search.

use crate::count::Count as _;
use crate::declared_keys::DeclaredKeys;
use crate::key::{Key, key_hash, key_head};

/// Maps a key to its position in a separate list of keys. Uses open addressing with linear probing.
/// The length is a power of two, and at least half of the slots are [`VACANT`].
#[derive(Debug, Default)]
pub(crate) struct HashIndex(Vec<u32>);

const VACANT: u32 = u32::MAX;
/// Slots that are probed before a look-up gives up.
const MAX_PROBES: usize = 16;

/// The result of a look-up.
pub(crate) enum Lookup {
    /// The key is at this position of the list.
    Found(usize),
    /// The key is not in the index. This slot is free for it.
    Vacant(usize),
    /// The probe limit was reached. The key may be in the list.
    Unknown,
}

impl HashIndex {
    /// An empty index for `count` keys.
    pub(crate) fn with_capacity(count: usize) -> Self {
        Self(vec![VACANT; count.saturating_mul(2).next_power_of_two()])
    }

    /// Looks up `key`. `is_at` returns whether `key` is at the given position of the list.
    pub(crate) fn find(&self, key: &[u8], is_at: impl Fn(usize) -> bool) -> Lookup {
        let mask = self.0.len().saturating_sub(1);
        let home_slot = slot_hash(key);
        for probe in 0..MAX_PROBES {
            let slot = home_slot.wrapping_add(probe) & mask;
            match self.0.get(slot) {
                Some(&VACANT) => return Lookup::Vacant(slot),
                Some(&position) => {
                    let position = usize::try_from(position).unwrap_or(usize::MAX);
                    if is_at(position) {
                        return Lookup::Found(position);
                    }
                }
                None => break,
            }
        }
        Lookup::Unknown
    }

    /// Stores a key's position in the slot that [`Self::find`] returned.
    pub(crate) fn set(&mut self, slot: usize, position: usize) {
        if let Some(entry) = self.0.get_mut(slot) {
            *entry = to_u32(position);
        }
    }
}

fn slot_hash(key: &[u8]) -> usize {
    usize::try_from(key_hash(key) >> 32).unwrap_or(0)
}

/// Sorted keys without duplicates, with look-up by hash and by order of declaration.
#[derive(Debug)]
pub(crate) struct SortedKeys {
    pub(crate) keys: Vec<Key>,
    pub(crate) index: HashIndex,
    pub(crate) declared: DeclaredKeys,
}

/// Sorts `declared` and removes duplicates.
pub(crate) fn sort_keys(declared: Vec<Key>) -> SortedKeys {
    let mut index = HashIndex::with_capacity(declared.len());
    let mut unique: Vec<Key> = Vec::with_capacity(declared.len());
    // For each declared key, its position in `unique`.
    let mut positions: Vec<u32> = Vec::with_capacity(declared.len());

    for key in declared {
        match index.find(&key, |position| unique.get(position) == Some(&key)) {
            Lookup::Found(position) => {
                positions.push(to_u32(position));
                continue;
            }
            Lookup::Vacant(slot) => index.set(slot, unique.len()),
            // This may be a duplicate. Sorting removes it.
            Lookup::Unknown => {}
        }
        positions.push(to_u32(unique.len()));
        unique.push(key);
    }

    // Sorting moves the keys, so all positions have to follow.
    let (keys, new_positions) = sort_unique(&mut unique);
    for position in &mut positions {
        *position = moved_position(*position, &new_positions);
    }
    for slot in index.0.iter_mut().filter(|slot| **slot != VACANT) {
        *slot = moved_position(*slot, &new_positions);
    }

    SortedKeys { keys, index, declared: DeclaredKeys::new(positions) }
}

fn moved_position(old: u32, new_positions: &[u32]) -> u32 {
    new_positions.get(old as usize).copied().unwrap_or(VACANT)
}

/// Moves the keys into a sorted list without duplicates. Also returns the new position of each key.
fn sort_unique(keys: &mut [Key]) -> (Vec<Key>, Vec<u32>) {
    // Most comparisons need only the head of a key, which is its first 16 bytes as an integer.
    let mut order: Vec<(u128, usize)> = keys.iter().map(|key| key_head(key)).zip(0..).collect();
    order.sort_unstable_by(|(head, index), (other_head, other_index)| {
        head.cmp(other_head).then_with(|| keys.get(*index).cmp(&keys.get(*other_index)))
    });

    let mut positions = vec![VACANT; keys.len()];
    let mut sorted: Vec<Key> = Vec::with_capacity(keys.len());
    let mut last_head = None;
    for (head, index) in order {
        let key = keys.get_mut(index).map(std::mem::take).unwrap_or_default();
        let is_duplicate = last_head == Some(head) && sorted.last() == Some(&key);
        if !is_duplicate {
            sorted.push(key);
        }
        last_head = Some(head);

        if let Some(position) = positions.get_mut(index) {
            *position = to_u32(sorted.len().minus(1));
        }
    }
    (sorted, positions)
}

fn to_u32(position: usize) -> u32 {
    u32::try_from(position).unwrap_or(VACANT)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Sorts `declared`, compares the result, and finds each key in both ways.
    fn check(declared: &[Key], expected: &[Key]) {
        let SortedKeys { keys, index, declared: order } = sort_keys(declared.to_vec());
        assert_eq!(keys, expected);
        for key in declared {
            let position = keys.binary_search(key).ok();
            let is_at = |position: usize| keys.get(position) == Some(key);
            assert_eq!(order.find_next(is_at), position, "{key:?}");
            match index.find(key, is_at) {
                Lookup::Found(found) => assert_eq!(Some(found), position, "{key:?}"),
                Lookup::Vacant(_) => panic!("{key:?} is in the index"),
                Lookup::Unknown => {}
            }
        }
    }

    #[test]
    fn keys_are_sorted_and_unique() {
        // Short keys, keys that end in zeros, and keys that differ only after their 16th byte.
        let texts: [&[u8]; 9] = [
            b"b",
            b"a",
            b"",
            b"a\0",
            b"a\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
            b"0123456789abcdefz",
            b"0123456789abcdefa",
            b"0123456789abcdef",
            b"a\0\x01",
        ];
        let keys: Vec<Key> = texts
            .iter()
            .chain(&texts)
            .chain(texts.iter().rev())
            .map(|text| Key::from_static(text))
            .collect();
        let expected: Vec<Key> =
            keys.iter().cloned().collect::<BTreeSet<_>>().into_iter().collect();
        check(&keys, &expected);
    }

    #[test]
    fn colliding_keys_are_neither_lost_nor_duplicated() {
        let key = |number: u32| Key::copy_from_slice(&number.to_be_bytes());
        let mask = HashIndex::with_capacity(200).0.len().saturating_sub(1);
        // A hundred keys for one slot: most of them do not fit into the index.
        let slot = slot_hash(&key(0)) & mask;
        let colliding: Vec<Key> =
            (0..).map(key).filter(|key| slot_hash(key) & mask == slot).take(100).collect();
        let twice: Vec<Key> = colliding.iter().chain(colliding.iter().rev()).cloned().collect();
        check(&twice, &colliding);
    }
}
