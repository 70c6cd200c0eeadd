//! A short sorted list of entries that consist of numbers: one block of a `packed_map`.
//!
//! The entries of a block are packed by *frame of reference*, as in column stores: each column has
//! a base, and an entry stores only its distance from the base, in as few bits as the block needs.
//! A column that is equal in all entries takes no space.
//!
//! ```text
//!  entries   (7001, 0, 1700000000123)   (7002, 0, 1700000000125)   (7004, 0, 1700000000124)
//!  bases      7001  0  1700000000123    bits 2, 0, 2
//!  stored    (0, 0)                     (1, 2)                     (3, 1)          one byte each
//! ```
#![expect(
    clippy::arithmetic_side_effects,
    clippy::indexing_slicing,
    reason = "offsets are bounded by the size of a block, and a wrong index is a bug"
)]

use std::cmp::Ordering;

/// A key of `K` numbers, and a value of `V` numbers.
pub(crate) type Entry<const K: usize, const V: usize> = ([u64; K], [u64; V]);

/// A block with at most this many entries is not packed, so that small maps are fast.
pub(crate) const MAX_PLAIN_ENTRIES: usize = 64;
/// A number is read and written as part of a word of this size. The bytes of a block end with one
/// more word, so that each word is within them.
const WORD_BYTES: usize = size_of::<u128>();

/// Entries in the order of their keys.
#[derive(Clone, Debug)]
pub(crate) enum Block<const K: usize, const V: usize> {
    Plain(Vec<Entry<K, V>>),
    Packed(Box<PackedEntries<K, V>>),
}

/// Entries of equal size, one after another.
#[derive(Clone, Debug)]
pub(crate) struct PackedEntries<const K: usize, const V: usize> {
    keys: [Column; K],
    values: [Column; V],
    len: usize,
    entry_bytes: usize,
    bytes: Vec<u8>,
}

/// How one number of each entry is stored.
#[derive(Clone, Copy, Debug)]
struct Column {
    base: u64,
    /// Where the number starts within an entry. Units: bits.
    offset: u32,
    bits: u32,
}

impl Column {
    /// The narrowest column for `numbers`. It starts at `offset`, which is advanced.
    fn fit(numbers: impl Iterator<Item = u64>, offset: &mut u32) -> Self {
        let (min, max) =
            numbers.fold((u64::MAX, 0), |(min, max), number| (number.min(min), number.max(max)));
        let bits = u64::BITS - (max - min).leading_zeros();
        let column = Self { base: min, offset: *offset, bits };
        *offset += bits;

        // The spare range is split, so that both lower and higher numbers may fit later.
        let spare = column.mask() - (max - min);
        Self { base: min.saturating_sub(spare / 2), ..column }
    }

    const fn mask(self) -> u64 {
        if self.bits == 0 { 0 } else { u64::MAX >> (u64::BITS - self.bits) }
    }

    const fn can_store(self, number: u64) -> bool {
        number >= self.base && number - self.base <= self.mask()
    }

    /// Reads the number of the entry with which `bytes` start.
    #[expect(clippy::cast_possible_truncation, reason = "the mask has at most 64 bits")]
    #[inline]
    fn read(self, bytes: &[u8]) -> u64 {
        if self.bits == 0 {
            return self.base;
        }
        let word = bytes[self.offset as usize / 8..].first_chunk().expect("a block is padded");
        self.base + ((u128::from_le_bytes(*word) >> (self.offset % 8)) as u64 & self.mask())
    }

    /// Writes the number of the entry with which `bytes` start.
    fn write(self, bytes: &mut [u8], number: u64) {
        if self.bits == 0 {
            return;
        }
        let word = bytes[self.offset as usize / 8..].first_chunk_mut().expect("a block is padded");
        let shift = self.offset % 8;
        let others = u128::from_le_bytes(*word) & !(u128::from(self.mask()) << shift);
        *word = (others | u128::from(number - self.base) << shift).to_le_bytes();
    }
}

impl<const K: usize, const V: usize> PackedEntries<K, V> {
    /// Invariant: there is at least one entry.
    fn new(entries: &[Entry<K, V>]) -> Self {
        let mut bits = 0;
        let keys = std::array::from_fn(|at| {
            Column::fit(entries.iter().map(|(key, _)| key[at]), &mut bits)
        });
        let values = std::array::from_fn(|at| {
            Column::fit(entries.iter().map(|(_, value)| value[at]), &mut bits)
        });

        let len = entries.len();
        let entry_bytes = bits.div_ceil(8) as usize;
        let bytes = vec![0; len * entry_bytes + WORD_BYTES];
        let mut packed = Self { keys, values, len, entry_bytes, bytes };
        for (index, entry) in entries.iter().enumerate() {
            packed.write(index, entry);
        }
        packed
    }

    /// Whether each number of an entry is within the range of its column.
    fn can_store(&self, (key, value): &Entry<K, V>) -> bool {
        (0..K).all(|at| self.keys[at].can_store(key[at]))
            && (0..V).all(|at| self.values[at].can_store(value[at]))
    }

    fn read(&self, index: usize) -> Entry<K, V> {
        let bytes = &self.bytes[index * self.entry_bytes..];
        let mut key = [0; K];
        let mut value = [0; V];
        (0..K).for_each(|at| key[at] = self.keys[at].read(bytes));
        (0..V).for_each(|at| value[at] = self.values[at].read(bytes));
        (key, value)
    }

    fn write(&mut self, index: usize, (key, value): &Entry<K, V>) {
        let bytes = &mut self.bytes[index * self.entry_bytes..];
        (0..K).for_each(|at| self.keys[at].write(bytes, key[at]));
        (0..V).for_each(|at| self.values[at].write(bytes, value[at]));
    }

    /// Compares the key of an entry with `key`, from the column `first` on.
    #[inline]
    fn compare(&self, index: usize, key: &[u64; K], first: usize) -> Ordering {
        let bytes = &self.bytes[index * self.entry_bytes..];
        let mut orders = (first..K).map(|at| self.keys[at].read(bytes).cmp(&key[at]));
        orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    }

    fn search(&self, key: &[u64; K]) -> Result<usize, usize> {
        // Leading columns in which all entries equal the key decide nothing.
        let first = (0..K)
            .take_while(|&at| self.keys[at].bits == 0 && self.keys[at].base == key[at])
            .count();
        let Some(last) = self.len.checked_sub(1) else { return Err(0) };

        // Most maps grow at their end.
        let mut high = match self.compare(last, key, first) {
            Ordering::Less => return Err(self.len),
            Ordering::Equal => return Ok(last),
            Ordering::Greater => last,
        };

        let mut low = 0;
        while low < high {
            let middle = low.midpoint(high);
            match self.compare(middle, key, first) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    fn insert(&mut self, index: usize, entry: &Entry<K, V>) {
        // A vector that doubles would leave a quarter of the memory unused. This one grows by the
        // steps of the allocator, which has four sizes between two powers of two.
        let size = self.bytes.len() + self.entry_bytes;
        let capacity = size.next_multiple_of(size.next_power_of_two() / 8);
        self.bytes.reserve_exact(capacity - self.bytes.len());

        let start = index * self.entry_bytes;
        let end = self.len * self.entry_bytes;
        self.bytes.resize(size, 0);
        self.bytes.copy_within(start..end, start + self.entry_bytes);
        self.len += 1;
        self.write(index, entry);
    }

    fn remove(&mut self, index: usize) {
        self.bytes.drain(index * self.entry_bytes..(index + 1) * self.entry_bytes);
        self.len -= 1;
        if self.bytes.capacity() - self.bytes.len() > self.bytes.len() / 4 {
            self.bytes.shrink_to_fit();
        }
    }
}

impl<const K: usize, const V: usize> Default for Block<K, V> {
    fn default() -> Self {
        Self::Plain(Vec::new())
    }
}

impl<const K: usize, const V: usize> Block<K, V> {
    /// A packed block. Invariant: there is at least one entry, and the keys are sorted.
    pub(crate) fn pack(entries: &[Entry<K, V>]) -> Self {
        Self::Packed(Box::new(PackedEntries::new(entries)))
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Plain(entries) => entries.len(),
            Self::Packed(packed) => packed.len,
        }
    }

    pub(crate) fn get(&self, index: usize) -> Entry<K, V> {
        match self {
            Self::Plain(entries) => entries[index],
            Self::Packed(packed) => packed.read(index),
        }
    }

    /// The entries from `index` on.
    pub(crate) fn iter_from(&self, index: usize) -> impl Iterator<Item = Entry<K, V>> {
        (index..self.len()).map(|index| self.get(index))
    }

    /// The index of `key`, or the index at which it would be inserted.
    pub(crate) fn search(&self, key: &[u64; K]) -> Result<usize, usize> {
        match self {
            Self::Plain(entries) => entries.binary_search_by(|(other, _)| other.cmp(key)),
            Self::Packed(packed) => packed.search(key),
        }
    }

    /// A lower and an upper bound for each number of the values.
    pub(crate) fn value_bounds(&self) -> ([u64; V], [u64; V]) {
        let Self::Packed(packed) = self else { return ([0; V], [u64::MAX; V]) };
        let lowest = packed.values.map(|column| column.base);
        let highest = packed.values.map(|column| column.base.saturating_add(column.mask()));
        (lowest, highest)
    }

    pub(crate) fn set(&mut self, index: usize, entry: Entry<K, V>) {
        match self {
            Self::Plain(entries) => entries[index] = entry,
            Self::Packed(packed) if packed.can_store(&entry) => packed.write(index, &entry),
            Self::Packed(_) => self.repack(|entries| entries[index] = entry),
        }
    }

    pub(crate) fn insert(&mut self, index: usize, entry: Entry<K, V>) {
        match self {
            Self::Plain(entries) if entries.len() < MAX_PLAIN_ENTRIES => {
                // Most maps of a queue never have a second entry.
                if entries.is_empty() {
                    entries.reserve_exact(1);
                }
                entries.insert(index, entry);
            }
            Self::Packed(packed) if packed.can_store(&entry) => packed.insert(index, &entry),
            _ => self.repack(|entries| entries.insert(index, entry)),
        }
    }

    pub(crate) fn remove(&mut self, index: usize) {
        match self {
            Self::Plain(entries) => drop(entries.remove(index)),
            Self::Packed(packed) => packed.remove(index),
        }
    }

    /// Changes the entries, and packs them with columns that fit.
    pub(crate) fn repack(&mut self, change: impl FnOnce(&mut Vec<Entry<K, V>>)) {
        let mut entries = Vec::with_capacity(self.len() + 1);
        entries.extend(self.iter_from(0));
        change(&mut entries);
        *self = Self::pack(&entries);
    }
}
