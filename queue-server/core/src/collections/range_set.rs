//! A set of numbers, stored as ranges: ten million consecutive positions need one entry.
//!
//! Invariant: adjacent ranges are merged, so sets with the same numbers compare equal.

use tercet_machine::Count as _;

use crate::collections::packed_map::PackedMap;
use crate::model::position::{join_position, split_position};

/// A set of `u64`. `ranges` maps the start of each range to its length.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RangeSet {
    ranges: PackedMap<2, 1>,
    len: u64,
}

/// The start and the exclusive end of a stored range.
fn to_range((start, [len]): ([u64; 2], [u64; 1])) -> (u64, u64) {
    let start = join_position(start);
    (start, start.plus(len))
}

impl RangeSet {
    /// How many numbers are in the set.
    pub(crate) const fn len(&self) -> u64 {
        self.len
    }

    /// How many ranges are stored.
    pub(crate) const fn ranges(&self) -> usize {
        self.ranges.len()
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        self.last_starting_by(number).is_some_and(|(_, end)| number < end)
    }

    /// All numbers, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u64> {
        self.within(0, u64::MAX).flat_map(|(start, end)| start..end)
    }

    /// The last range that starts at `number` or before.
    fn last_starting_by(&self, number: u64) -> Option<(u64, u64)> {
        self.ranges.last_up_to(split_position(number)).map(to_range)
    }

    /// The ranges that start at `number` or later.
    fn starting_from(&self, number: u64) -> impl Iterator<Item = (u64, u64)> {
        self.ranges.iter_from(split_position(number)).map(to_range)
    }

    fn put(&mut self, start: u64, end: u64) {
        self.ranges.insert(split_position(start), [end.minus(start)]);
    }

    /// Adds or removes a number, if `was_member` and `is_member` differ.
    pub(crate) fn update(&mut self, number: u32, was_member: bool, is_member: bool) {
        let start = u64::from(number);
        let end = start.plus(1);
        match (was_member, is_member) {
            (false, true) => self.insert(start, end),
            (true, false) => self.cut(start, end),
            _ => {}
        }
    }

    /// Adds `start..end`. None of it may be in the set.
    pub(crate) fn insert(&mut self, start: u64, end: u64) {
        let preceding = self.last_starting_by(start);
        let following = self.starting_from(start).next();
        let is_free = preceding.is_none_or(|(_, other_end)| other_end <= start)
            && following.is_none_or(|(other_start, _)| end <= other_start);
        assert!(start < end && is_free, "a number is inserted twice");
        self.len.increase(end.minus(start));

        // Adjacent ranges are merged.
        let mut merged_start = start;
        let mut merged_end = end;
        if let Some((other_start, other_end)) = preceding
            && other_end == start
        {
            merged_start = other_start;
        }
        if let Some((other_start, other_end)) = following
            && other_start == end
        {
            self.ranges.remove(split_position(other_start));
            merged_end = other_end;
        }
        self.put(merged_start, merged_end);
    }

    /// The first range that ends after `floor`, clipped to start at `floor` or later.
    fn range_from(&self, floor: u64) -> Option<(u64, u64)> {
        match self.last_starting_by(floor) {
            Some((_, end)) if floor < end => Some((floor, end)),
            _ => self.starting_from(floor).next(),
        }
    }

    /// The first number that is not less than `floor`.
    pub(crate) fn first_from(&self, floor: u64) -> Option<u64> {
        self.range_from(floor).map(|(start, _)| start)
    }

    /// The first number from `floor` on that is not in the set.
    pub(crate) fn first_gap(&self, floor: u64) -> u64 {
        match self.range_from(floor) {
            Some((start, end)) if start == floor => end,
            _ => floor,
        }
    }

    /// The ranges within `from..to`, clipped to it.
    pub(crate) fn within(&self, from: u64, to: u64) -> impl Iterator<Item = (u64, u64)> {
        let containing = match self.last_starting_by(from) {
            Some((_, end)) if from < to.min(end) => Some((from, end)),
            _ => None,
        };
        let following =
            self.starting_from(from.saturating_add(1)).take_while(move |(start, _)| *start < to);
        containing.into_iter().chain(following).map(move |(start, end)| (start, end.min(to)))
    }

    /// How many numbers are within `from..to`.
    pub(crate) fn count_within(&self, from: u64, to: u64) -> u64 {
        self.within(from, to).map(|(start, end)| end.minus(start)).sum()
    }

    /// The first `count` numbers within `from..to`, in order.
    pub(crate) fn list(&self, from: u64, to: u64, count: usize) -> Vec<u64> {
        self.within(from, to).flat_map(|(start, end)| start..end).take(count).collect()
    }

    /// Removes and returns the first `count` numbers within `floor..ceiling`, in order.
    pub(crate) fn take(&mut self, floor: u64, ceiling: u64, count: usize) -> Vec<u64> {
        let mut numbers = Vec::new();
        while numbers.len() < count {
            let Some((start, end)) = self.range_from(floor) else { break };
            if start >= ceiling {
                break;
            }

            let remaining = u64::try_from(count.minus(numbers.len())).unwrap_or(u64::MAX);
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
        let (_, end) = self.last_starting_by(ceiling.checked_sub(1)?)?;
        Some(end.min(ceiling).minus(1))
    }

    /// Removes `start..end`, which must lie within one range.
    fn cut(&mut self, start: u64, end: u64) {
        let Some((range_start, range_end)) = self.last_starting_by(start) else { return };

        if range_start < start {
            self.put(range_start, start);
        } else {
            self.ranges.remove(split_position(range_start));
        }
        if end < range_end {
            self.put(end, range_end);
        }

        self.len.decrease(end.minus(start));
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
        assert_eq!((set.list(0, 9, 9), set.len()), (vec![1, 2, 8], 3));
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
        assert_eq!(set.list(from, u64::MAX, 100), expected);
        assert_eq!(
            set.list(from, u64::MAX, 3),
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
