//! Maps a row to its position in a cache. The rows that a batch of commands may read are loaded
//! beforehand and numbered from 0, so a plain array can map that number to the position in the
//! cache. A batch may load tens of thousands of rows and read some of them many times, so the
//! lookup must be fast.

use tercet_machine::Count as _;

/// Indexed by row. Each element is the position in the cache plus one, or 0 if the row is not
/// cached.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RowIndex(Vec<u32>);

impl RowIndex {
    pub(crate) fn get(&self, row: usize) -> Option<usize> {
        usize::try_from(self.0.get(row)?.checked_sub(1)?).ok()
    }

    pub(crate) fn set(&mut self, row: usize, position: usize) {
        let min_length = row.plus(1);
        if self.0.len() < min_length {
            self.0.resize(min_length, 0);
        }
        if let Some(entry) = self.0.get_mut(row) {
            *entry = u32::try_from(position.plus(1)).unwrap_or_default();
        }
    }

    pub(crate) fn remove(&mut self, row: usize) {
        if let Some(entry) = self.0.get_mut(row) {
            *entry = 0;
        }
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}
