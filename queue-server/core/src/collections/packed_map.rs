//! An ordered map for the state that a queue keeps for each lane, run of ids or span of time. Keys
//! and values are arrays of numbers. An entry takes a few bytes, where a `BTreeMap` would take
//! dozens, because neighbouring entries are similar (see `packed_block`).
//!
//! The map is a B-tree of blocks. It grows and shrinks one block at a time, so no operation copies
//! the whole map, and no choice of keys makes it slow.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use tercet_machine::Count as _;

use crate::collections::packed_block::{Block, Entry, MAX_PLAIN_ENTRIES};

/// A larger block is split.
const MAX_BLOCK_ENTRIES: usize = 256;
/// A smaller block is merged with a neighbour, if both fit into one block.
const MIN_BLOCK_ENTRIES: usize = MAX_BLOCK_ENTRIES / 3;

/// A map from `K` numbers to `V` numbers. Maps with the same entries are equal.
#[derive(Clone, Default)]
pub(crate) struct PackedMap<const K: usize, const V: usize> {
    /// The lowest keys. It is empty only if the map is.
    first: Block<K, V>,
    /// The other blocks, each under a lower bound of its keys. None of them is empty.
    rest: BTreeMap<[u64; K], Block<K, V>>,
    len: usize,
}

/// A set of keys of `K` numbers.
pub(crate) type PackedSet<const K: usize> = PackedMap<K, 0>;

/// Identifies a block by its lower bound. `None` is the first block.
type BlockId<const K: usize> = Option<[u64; K]>;

/// Converts a number of an entry back to the narrower type that it was made from.
pub(crate) fn narrow<T: TryFrom<u64>>(number: u64) -> T {
    T::try_from(number).ok().expect("the number was made from this type")
}

impl<const K: usize, const V: usize> PackedMap<K, V> {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, key: [u64; K]) -> Option<[u64; V]> {
        let (_, block) = self.block_of(&key);
        let index = block.search(&key).ok()?;
        let (_, value) = block.get(index);
        Some(value)
    }

    /// The entry with the lowest key.
    pub(crate) fn first(&self) -> Option<Entry<K, V>> {
        self.first.iter_from(0).next()
    }

    /// The entry with the highest key that is not above `key`.
    pub(crate) fn last_up_to(&self, key: [u64; K]) -> Option<Entry<K, V>> {
        let (id, block) = self.block_of(&key);
        let (block, end) = match block.search(&key) {
            Ok(index) => return Some(block.get(index)),
            Err(0) => self.block_before(id).map(|(_, before)| (before, before.len()))?,
            Err(end) => (block, end),
        };
        end.checked_sub(1).map(|index| block.get(index))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Entry<K, V>> {
        self.iter_from([0; K])
    }

    /// The entries from `key` on, in order.
    pub(crate) fn iter_from(&self, key: [u64; K]) -> impl Iterator<Item = Entry<K, V>> {
        let (_, mut block) = self.block_of(&key);
        let mut index = block.search(&key).unwrap_or_else(|index| index);
        let mut later_blocks = None;
        std::iter::from_fn(move || {
            if index == block.len() {
                // Most callers stop within a block, so the later ones are looked up only now.
                let later =
                    later_blocks.get_or_insert_with(|| self.rest.range((Excluded(key), Unbounded)));
                (_, block) = later.next()?;
                index = 0;
            }

            let entry = block.get(index);
            index.increase(1);
            Some(entry)
        })
    }

    /// The entries of the blocks for which `may_match` is true, in order. It gets a lower and an
    /// upper bound for each number of the values in a block.
    pub(crate) fn iter_where(
        &self,
        may_match: impl Fn(([u64; V], [u64; V])) -> bool,
    ) -> impl Iterator<Item = Entry<K, V>> {
        let blocks = std::iter::once(&self.first).chain(self.rest.values());
        blocks
            .filter(move |block| may_match(block.value_bounds()))
            .flat_map(|block| block.iter_from(0))
    }

    /// Adds an entry, or replaces its value.
    pub(crate) fn insert(&mut self, key: [u64; K], value: [u64; V]) {
        let block = self.block_of_mut(&key);
        let index = match block.search(&key) {
            Ok(index) => return block.set(index, (key, value)),
            Err(index) => index,
        };

        if block.len() < MAX_BLOCK_ENTRIES {
            block.insert(index, (key, value));
        } else if index == block.len() && self.iter_from(key).next().is_none() {
            // Ascending keys leave full blocks behind.
            self.rest.insert(key, Block::Plain(vec![(key, value)]));
        } else {
            self.insert_and_split(index, key, value);
        }

        self.len.increase(1);
    }

    /// Inserts an entry at `index` of its block, which is full, and moves the upper half to a new
    /// block.
    fn insert_and_split(&mut self, index: usize, key: [u64; K], value: [u64; V]) {
        let mut upper = Vec::new();
        self.block_of_mut(&key).repack(|entries| {
            entries.insert(index, (key, value));
            upper = entries.split_off(MAX_BLOCK_ENTRIES / 2);
        });

        let upper = Block::pack(&upper);
        let (lowest_key, _) = upper.get(0);
        self.rest.insert(lowest_key, upper);
    }

    /// Removes an entry, if it exists.
    pub(crate) fn remove(&mut self, key: [u64; K]) {
        let block = self.block_of_mut(&key);
        let Ok(index) = block.search(&key) else { return };
        block.remove(index);
        let is_small = block.len() < MIN_BLOCK_ENTRIES;
        self.len.decrease(1);

        if is_small {
            self.merge_block_of(&key);
        }

        let is_packed = matches!(self.first, Block::Packed(_));
        if is_packed && self.rest.is_empty() && self.len <= MAX_PLAIN_ENTRIES / 2 {
            self.first = Block::Plain(self.first.iter_from(0).collect());
        }
    }

    /// Merges the block of `key` with a neighbour, if both fit into one block.
    fn merge_block_of(&mut self, key: &[u64; K]) {
        let Some(upper_id) = self.upper_block_to_merge(key) else { return };
        let Some((id, upper)) = self.rest.remove_entry(&upper_id) else { return };

        let lower = self.block_of_mut(&id);
        if lower.len() == 0 {
            *lower = upper;
        } else if upper.len() > 0 {
            lower.repack(|entries| entries.extend(upper.iter_from(0)));
        }
    }

    /// The upper one of two blocks that can be merged: the block of `key` and the one before it, or
    /// else the one after it.
    fn upper_block_to_merge(&self, key: &[u64; K]) -> Option<[u64; K]> {
        let (id, block) = self.block_of(key);
        if let Some((_, before)) = self.block_before(id)
            && block.len().plus(before.len()) <= MAX_BLOCK_ENTRIES
        {
            return id;
        }

        let (after_id, after) = self.rest.range((Excluded(*key), Unbounded)).next()?;
        if block.len().plus(after.len()) <= MAX_BLOCK_ENTRIES { Some(*after_id) } else { None }
    }

    /// The block to which `key` belongs.
    fn block_of(&self, key: &[u64; K]) -> (BlockId<K>, &Block<K, V>) {
        // Most keys are at one of the two ends.
        if self.is_in_first_block(key) {
            return (None, &self.first);
        }
        if let Some((id, last)) = self.rest.last_key_value()
            && id <= key
        {
            return (Some(*id), last);
        }

        match self.rest.range::<[u64; K], _>(..=key).next_back() {
            Some((id, block)) => (Some(*id), block),
            None => (None, &self.first),
        }
    }

    fn block_of_mut(&mut self, key: &[u64; K]) -> &mut Block<K, V> {
        let later = if self.is_in_first_block(key) {
            None
        } else if self.rest.last_key_value().is_some_and(|(id, _)| id <= key) {
            self.rest.values_mut().next_back()
        } else {
            self.rest.range_mut::<[u64; K], _>(..=key).next_back().map(|(_, block)| block)
        };
        later.unwrap_or(&mut self.first)
    }

    fn is_in_first_block(&self, key: &[u64; K]) -> bool {
        self.rest.first_key_value().is_none_or(|(id, _)| key < id)
    }

    fn block_before(&self, id: BlockId<K>) -> Option<(BlockId<K>, &Block<K, V>)> {
        match self.rest.range(..id?).next_back() {
            Some((id, block)) => Some((Some(*id), block)),
            None => Some((None, &self.first)),
        }
    }
}

/// The highest key below `key`.
fn predecessor<const K: usize>(mut key: [u64; K]) -> Option<[u64; K]> {
    for number in key.iter_mut().rev() {
        let is_borrowing = *number == 0;
        *number = number.wrapping_sub(1);
        if !is_borrowing {
            return Some(key);
        }
    }
    None
}

impl<const K: usize> PackedSet<K> {
    /// Up to `count` keys that are not above `last`, highest first. If there are more, those in the
    /// middle are left out.
    pub(crate) fn both_ends_up_to(&self, last: [u64; K], count: usize) -> Vec<[u64; K]> {
        let keys = self.iter().map(|(key, [])| key).take_while(|key| *key <= last);
        let lowest: Vec<[u64; K]> = keys.take(count.div_ceil(2)).collect();

        let highest = std::iter::successors(self.last_up_to(last), |(key, [])| {
            self.last_up_to(predecessor(*key)?)
        });
        let highest = highest.map(|(key, [])| key).take_while(|key| Some(key) > lowest.last());

        highest.take(count / 2).chain(lowest.iter().rev().copied()).collect()
    }

    /// Replaces the key `before` by the key `after`. `None` is no key.
    pub(crate) fn replace(&mut self, before: Option<[u64; K]>, after: Option<[u64; K]>) {
        if before == after {
            return;
        }

        if let Some(key) = before {
            self.remove(key);
        }
        if let Some(key) = after {
            self.insert(key, []);
        }
    }
}

impl<const K: usize, const V: usize> PartialEq for PackedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<const K: usize, const V: usize> Eq for PackedMap<K, V> {}

impl<const K: usize, const V: usize> std::fmt::Debug for PackedMap<K, V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::PackedMap;

    /// A number with any count of bits, so that columns have all widths.
    fn random(seed: &mut u64) -> u64 {
        *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        seed.rotate_left(29).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (*seed >> 58)
    }

    #[test]
    fn packed_map_behaves_like_a_b_tree_map() {
        type KeyOf = fn(u64, u64) -> [u64; 2];
        let orders: [(&str, KeyOf); 4] = [
            ("ascending", |step, _| [1, step]),
            ("descending", |step, _| [!step, u64::MAX]),
            ("narrow", |_, random| [random & 3, random.wrapping_mul(77) & 1_023]),
            ("wide", |_, random| [random, !random]),
        ];
        for (order, key_of) in orders {
            let (mut map, mut model) = (PackedMap::<2, 2>::default(), BTreeMap::new());
            let mut seed = 1;
            // The map grows, is drained at random, grows again, and is drained from its start.
            for step in 0..24_000_u64 {
                let key = key_of(step, random(&mut seed));
                let near = key_of(random(&mut seed) & 0x3fff, random(&mut seed));
                let phase = step / 6_000;
                if phase & 1 == 0 {
                    let value = [step, if phase == 0 { 7 } else { random(&mut seed) }];
                    map.insert(key, value);
                    model.insert(key, value);
                } else {
                    let from = if phase == 1 { near } else { [0, 0] };
                    let found = model.range(from..).chain(&model).next();
                    let key = found.map_or(key, |(key, _)| *key);
                    map.remove(key);
                    model.remove(&key);
                }
                let copy = |(key, value): (&[u64; 2], &[u64; 2])| (*key, *value);
                assert_eq!(map.len(), model.len(), "{order} {step}");
                assert_eq!(map.first(), model.first_key_value().map(copy));
                assert_eq!(map.get(key), model.get(&key).copied());
                assert_eq!(map.last_up_to(near), model.range(..=near).next_back().map(copy));
                assert!(map.iter_from(near).take(3).eq(model.range(near..).take(3).map(copy)));
                if step % 500 == 0 {
                    assert!(map.iter().eq(model.iter().map(copy)), "{order} {step}");
                    let wanted = step.saturating_sub(300);
                    let found = map.iter_where(|(min, max)| (min[0]..=max[0]).contains(&wanted));
                    let expected = model.values().any(|value| value[0] == wanted);
                    assert_eq!({ found }.any(|(_, value)| value[0] == wanted), expected);
                }
            }
            assert!(map.first().is_none() && map.rest.is_empty(), "{order}: all blocks are freed");
        }
    }
}
