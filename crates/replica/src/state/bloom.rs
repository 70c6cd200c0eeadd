//! A bloom filter for the keys of a memtable.
//!
//! Most new rows, such as those of new transfers, are looked up before they are written. Without a
//! filter each of these look-ups would search both memtables (the active and the frozen one) in
//! vain.
//!
//! ```text
//!  hash of a key ─> one word of 64 bits ─> two bits in it: both set if the key is present
//! ```

/// With this many keys for each word, about 5 % of absent keys are false positives.
const KEYS_PER_WORD: usize = 8;

#[derive(Debug, Default)]
pub(super) struct BloomFilter {
    /// The bits of the filter. The number of words is a power of two, or 0.
    words: Vec<u64>,
    key_count: usize,
}

impl BloomFilter {
    /// An empty filter with room for `count` keys.
    pub(super) fn with_capacity(count: usize) -> Self {
        Self { words: vec![0; count.div_ceil(KEYS_PER_WORD).next_power_of_two()], key_count: 0 }
    }

    /// A filter with `count` keys, given by their hashes, and with room for as many more.
    pub(super) fn from_hashes(count: usize, hashes: impl Iterator<Item = u64>) -> Self {
        let mut filter = Self::with_capacity(2 * count);
        filter.key_count = count;
        for hash in hashes {
            filter.set(hash);
        }
        filter
    }

    /// Adds a key. Returns false if the filter is full; the caller then makes a larger one.
    #[must_use]
    pub(super) fn insert(&mut self, hash: u64) -> bool {
        if self.key_count >= self.words.len() * KEYS_PER_WORD {
            return false;
        }

        self.key_count += 1;
        self.set(hash);
        true
    }

    /// Returns false only if the key was never added.
    pub(super) fn may_contain(&self, hash: u64) -> bool {
        self.words
            .get(self.word_index(hash))
            .is_some_and(|word| word & bit_mask(hash) == bit_mask(hash))
    }

    fn set(&mut self, hash: u64) {
        let word = self.word_index(hash);
        if let Some(word) = self.words.get_mut(word) {
            *word |= bit_mask(hash);
        }
    }

    fn word_index(&self, hash: u64) -> usize {
        usize::try_from(hash >> 32).unwrap_or(0) & self.words.len().wrapping_sub(1)
    }
}

/// The two bits of a key in its word.
const fn bit_mask(hash: u64) -> u64 {
    (1 << (hash >> 58)) | (1 << ((hash >> 26) & 63))
}

#[cfg(test)]
mod tests {
    use tercet_machine::key_hash;

    use super::*;

    /// Keys as the ledger has them: a constant prefix and a sequence number.
    fn hash(id: u64) -> u64 {
        key_hash(&[&[0x21; 9][..], &id.to_be_bytes()].concat())
    }

    #[test]
    fn filter_has_room_for_its_capacity() {
        let mut filter = BloomFilter::with_capacity(20_000);
        assert!((0..20_000).all(|id| filter.insert(hash(id))));
        assert!((0..20_000).all(|id| filter.may_contain(hash(id))));
    }

    #[test]
    fn filter_passes_all_of_its_keys_and_few_others() {
        let mut filter = BloomFilter::default();
        assert!(!filter.may_contain(hash(0)), "it is empty");
        for id in 0..20_000 {
            if !filter.insert(hash(id)) {
                let count = usize::try_from(id).expect("small") + 1;
                filter = BloomFilter::from_hashes(count, (0..=id).map(hash));
            }
            assert!(filter.may_contain(hash(id)));
        }
        assert!((0..20_000).all(|id| filter.may_contain(hash(id))));
        let false_positives = (20_000..40_000).filter(|id| filter.may_contain(hash(*id))).count();
        assert!(false_positives < 2_000, "{false_positives} of 20,000 absent keys pass");
    }
}
