//! A set of numbers, stored as ranges: ten million consecutive positions need one entry.
//!
//! Invariant: adjacent ranges are merged, so sets with the same numbers compare equal.

use std::collections::BTreeMap;

/// A set of `u64`. `ranges` maps the start of each range to its exclusive end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RangeSet {
    ranges: BTreeMap<u64, u64>,
    len: u64,
}

impl RangeSet {
    /// How many numbers are in the set.
    pub(crate) const fn len(&self) -> u64 {
        self.len
    }

    /// How many ranges are stored.
    pub(crate) fn ranges(&self) -> usize {
        self.ranges.len()
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        self.ranges.range(..=number).next_back().is_some_and(|(_, end)| number < *end)
    }

    /// Adds `start..end`. None of it may be in the set.
    pub(crate) fn insert(&mut self, start: u64, end: u64) {
        let preceding = self
            .ranges
            .range(..=start)
            .next_back()
            .map(|(other_start, other_end)| (*other_start, *other_end));
        let following = self
            .ranges
            .range(start..)
            .next()
            .map(|(other_start, other_end)| (*other_start, *other_end));
        let is_free = preceding.is_none_or(|(_, other_end)| other_end <= start)
            && following.is_none_or(|(other_start, _)| end <= other_start);
        assert!(start < end && is_free, "a number is inserted twice");
        self.len = self.len.saturating_add(end.saturating_sub(start));
        let start = preceding
            .filter(|(_, other_end)| *other_end == start)
            .map_or(start, |(other_start, _)| other_start);
        let end = match following.filter(|(other_start, _)| *other_start == end) {
            Some((other_start, other_end)) => {
                self.ranges.remove(&other_start);
                other_end
            }
            None => end,
        };
        self.ranges.insert(start, end);
    }

    /// The first range that ends after `floor`, clipped to start at `floor` or later.
    fn range_from(&self, floor: u64) -> Option<(u64, u64)> {
        let containing = self.ranges.range(..=floor).next_back().filter(|(_, end)| floor < **end);
        containing
            .map(|(_, end)| (floor, *end))
            .or_else(|| self.ranges.range(floor..).next().map(|(start, end)| (*start, *end)))
    }

    /// The first number that is not less than `floor`.
    pub(crate) fn first_from(&self, floor: u64) -> Option<u64> {
        self.range_from(floor).map(|(start, _)| start)
    }

    /// The first number from `floor` on that is not in the set.
    pub(crate) fn first_gap(&self, floor: u64) -> u64 {
        self.range_from(floor).filter(|(start, _)| *start == floor).map_or(floor, |(_, end)| end)
    }

    /// The ranges within `from..to`, clipped to it.
    pub(crate) fn within(&self, from: u64, to: u64) -> impl Iterator<Item = (u64, u64)> {
        let containing = self.range_from(from).filter(|(start, _)| *start == from && from < to);
        let following = self
            .ranges
            .range(from.saturating_add(1).min(to)..to)
            .map(|(start, end)| (*start, *end));
        containing.into_iter().chain(following).map(move |(start, end)| (start, end.min(to)))
    }

    /// How many numbers are within `from..to`.
    pub(crate) fn count_within(&self, from: u64, to: u64) -> u64 {
        self.within(from, to)
            .fold(0, |count, (start, end)| count.saturating_add(end.saturating_sub(start)))
    }

    /// The first `count` numbers within `from..to`, in order.
    pub(crate) fn list(&self, (from, to): (u64, u64), count: usize) -> Vec<u64> {
        self.within(from, to).flat_map(|(start, end)| start..end).take(count).collect()
    }

    /// Removes and returns the first `count` numbers within `floor..ceiling`, in order.
    pub(crate) fn take(&mut self, floor: u64, ceiling: u64, count: usize) -> Vec<u64> {
        let mut numbers = Vec::new();
        while numbers.len() < count {
            let Some((start, end)) = self.range_from(floor).filter(|(start, _)| *start < ceiling)
            else {
                break;
            };
            let remaining = u64::try_from(count.saturating_sub(numbers.len())).unwrap_or(u64::MAX);
            let end = end.min(ceiling).min(start.saturating_add(remaining));
            self.cut(start, end);
            numbers.extend(start..end);
        }
        numbers
    }

    /// Removes `from..to` and returns the ranges that were there.
    pub(crate) fn take_ranges(&mut self, from: u64, to: u64) -> Vec<(u64, u64)> {
        let ranges: Vec<_> = self.within(from, to).collect();
        for (start, end) in &ranges {
            self.cut(*start, *end);
        }
        ranges
    }

    /// The last number less than `ceiling`.
    pub(crate) fn last_below(&self, ceiling: u64) -> Option<u64> {
        let (_, end) = self.ranges.range(..ceiling).next_back()?;
        Some((*end).min(ceiling).saturating_sub(1))
    }

    /// Removes `start..end`, which must lie within one range.
    fn cut(&mut self, start: u64, end: u64) {
        let containing = self
            .ranges
            .range(..=start)
            .next_back()
            .map(|(range_start, range_end)| (*range_start, *range_end));
        let Some((range_start, range_end)) = containing else { return };
        self.ranges.remove(&range_start);
        if range_start < start {
            self.ranges.insert(range_start, start);
        }
        if end < range_end {
            self.ranges.insert(end, range_end);
        }
        self.len = self.len.saturating_sub(end.saturating_sub(start));
    }
}

#[cfg(test)]
mod tests {
    use super::RangeSet;
    use proptest::prelude::{any, proptest};
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn range_set_behaves_like_a_set_of_numbers(steps in proptest::collection::vec(
            (any::<bool>(), 0_u64..48, 0_u64..48, 0_usize..6), 1..80,
        )) {
            let (mut set, mut model) = (RangeSet::default(), BTreeSet::new());
            for (is_insert, from, to, count) in steps {
                if is_insert {
                    if model.insert(from) {
                        set.insert(from, from.saturating_add(1));
                    }
                } else {
                    let taken: Vec<u64> = model.range(from..).filter(|n| **n < to).take(count).copied().collect();
                    assert_eq!(set.take(from, to, count), taken);
                    model.retain(|number| !taken.contains(number));
                }
                check(&set, &model, from, to);
            }
        }
    }

    #[test]
    fn taken_ranges_are_clipped() {
        let mut set = RangeSet::default();
        set.insert(1, 5);
        set.insert(7, 9);
        assert_eq!(set.take_ranges(3, 8), [(3, 5), (7, 8)]);
        assert_eq!((set.list((0, 9), 9), set.len()), (vec![1, 2, 8], 3));
        let last: Vec<_> =
            [1, 2, 3, 8, 9].into_iter().map(|ceiling| set.last_below(ceiling)).collect();
        assert_eq!(last, [None, Some(1), Some(2), Some(2), Some(8)]);
    }

    fn check(set: &RangeSet, model: &BTreeSet<u64>, from: u64, to: u64) {
        let expected: Vec<u64> = model.iter().copied().filter(|number| *number >= from).collect();
        let starts = model
            .iter()
            .filter(|number| number.checked_sub(1).is_none_or(|before| !model.contains(&before)));
        assert_eq!(set.ranges(), starts.count(), "adjacent ranges are merged");
        assert_eq!(set.len(), model.len() as u64);
        assert_eq!(set.first_from(from), expected.first().copied());
        assert_eq!(set.contains(from), model.contains(&from));
        assert_eq!(Some(set.first_gap(from)), (from..).find(|number| !model.contains(number)));
        assert_eq!(set.list((from, u64::MAX), 100), expected);
        assert_eq!(
            set.list((from, u64::MAX), 3),
            expected.iter().copied().take(3).collect::<Vec<_>>()
        );
        let within = model.iter().filter(|number| **number >= from && **number < to).count();
        assert_eq!(set.count_within(from, to), within as u64);
        let clipped: Vec<u64> = set.within(from, to).flat_map(|(start, end)| start..end).collect();
        assert_eq!(clipped, expected.into_iter().filter(|number| *number < to).collect::<Vec<_>>());
    }

    #[test]
    #[should_panic(expected = "a number is inserted twice")]
    fn number_cannot_be_inserted_twice() {
        let mut set = RangeSet::default();
        set.insert(1, 5);
        set.insert(4, 6);
    }
}
