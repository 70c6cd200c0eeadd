//! A map from the positions of messages in a queue to their ids. It is stored as *runs*: ranges in
//! which both the position and the id increase by one.
//!
//! Consecutively sent messages have consecutive ids, so most queues need one entry. An ack needs
//! the message id to delete the body, and finds it here without reading a row.
//!
//! Invariant: runs that continue each other are merged, so maps with the same contents compare
//! equal.

use std::collections::BTreeMap;

use crate::ids::MessageId;

/// Consecutive positions with consecutive ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MessageRun {
    /// The id at the first position.
    pub(crate) id: MessageId,
    /// Number of positions.
    pub(crate) count: u64,
}

/// Message ids by position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RunMap {
    runs: BTreeMap<u64, MessageRun>,
}

impl RunMap {
    /// How many runs are stored.
    pub(crate) fn run_count(&self) -> usize {
        self.runs.len()
    }

    /// Adds a run at unused positions. It is merged with the preceding run only, so the caller must
    /// ensure that no existing run continues it.
    pub(crate) fn push(&mut self, seq: u64, run: MessageRun) {
        if let Some((previous_start, previous)) = self.runs.range_mut(..=seq).next_back() {
            let end = previous_start.saturating_add(previous.count);
            assert!(end <= seq, "a position is used twice");
            if end == seq && previous.id.plus(previous.count) == run.id {
                previous.count = previous.count.saturating_add(run.count);
                return;
            }
        }
        self.runs.insert(seq, run);
    }

    /// The id at `seq`.
    pub(crate) fn get(&self, seq: u64) -> Option<MessageId> {
        let (first, run) = self.runs.range(..=seq).next_back()?;
        let steps = seq.saturating_sub(*first);
        (steps < run.count).then(|| run.id.plus(steps))
    }

    /// The positions of `id`. Reads all runs.
    pub(crate) fn positions_of(&self, id: MessageId) -> impl Iterator<Item = u64> {
        self.runs.iter().filter_map(move |(first, run)| {
            let steps = id.0.checked_sub(run.id.0).filter(|steps| *steps < run.count)?;
            Some(first.saturating_add(steps))
        })
    }

    /// The runs within `from..to`, clipped to it.
    pub(crate) fn within(&self, from: u64, to: u64) -> impl Iterator<Item = (u64, MessageRun)> {
        let start = self.runs.range(..=from).next_back().map_or(from, |(first, _)| *first).min(to);
        self.runs.range(start..to).filter_map(move |(first, run)| {
            let end = first.saturating_add(run.count).min(to);
            let begin = (*first).max(from);
            let id = run.id.plus(begin.saturating_sub(*first));
            (begin < end).then(|| (begin, MessageRun { id, count: end.saturating_sub(begin) }))
        })
    }

    /// The first and the last position within `from..to`.
    pub(crate) fn first_and_last(&self, from: u64, to: u64) -> Option<(u64, u64)> {
        let (first, _) = self.within(from, to).next()?;
        let (last_run_start, run) = self.runs.range(..to).next_back()?;
        Some((first, last_run_start.saturating_add(run.count).min(to).saturating_sub(1)))
    }

    /// Removes `from..to`.
    pub(crate) fn remove_range(&mut self, from: u64, to: u64) {
        let start = self.runs.range(..=from).next_back().map_or(from, |(first, _)| *first).min(to);
        let overlapping: Vec<(u64, MessageRun)> =
            self.runs.range(start..to).map(|(first, run)| (*first, *run)).collect();
        for (first, run) in overlapping {
            let end = first.saturating_add(run.count);
            if end <= from {
                continue;
            }
            self.runs.remove(&first);
            if first < from {
                self.runs
                    .insert(first, MessageRun { id: run.id, count: from.saturating_sub(first) });
            }
            if to < end {
                let id = run.id.plus(to.saturating_sub(first));
                self.runs.insert(to, MessageRun { id, count: end.saturating_sub(to) });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{MessageRun, RunMap};
    use crate::ids::MessageId;
    use proptest::prelude::{any, proptest};
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn run_map_behaves_like_a_map_of_positions(steps in proptest::collection::vec(
            (any::<bool>(), 0_u64..12, 0_u64..40, 0_u64..40), 1..60,
        )) {
            let (mut map, mut model) = (RunMap::default(), BTreeMap::new());
            let (mut next_seq, mut next_id) = (0_u64, 1_u64);
            for (is_push, gap, from, to) in steps {
                if is_push {
                    // Most additions continue the last run. Two of the twelve values of `gap` skip
                    // a position or some ids.
                    next_seq = next_seq.saturating_add(if gap == 10 { 1 } else { 0 });
                    next_id = next_id.saturating_add(if gap == 11 { 3 } else { 0 });
                    map.push(next_seq, MessageRun { id: MessageId(next_id), count: 1 });
                    model.insert(next_seq, next_id);
                    next_seq = next_seq.saturating_add(1);
                    next_id = next_id.saturating_add(1);
                } else if from < to {
                    map.remove_range(from, to);
                    model.retain(|seq, _| *seq < from || *seq >= to);
                }
                check(&map, &model, from, to);
            }
        }
    }

    fn check(map: &RunMap, model: &BTreeMap<u64, u64>, from: u64, to: u64) {
        for seq in 0..48 {
            assert_eq!(map.get(seq), model.get(&seq).copied().map(MessageId));
        }
        let continues = |(seq, id): &(&u64, &u64)| {
            seq.checked_sub(1).and_then(|before| model.get(&before)) == id.checked_sub(1).as_ref()
        };
        assert_eq!(
            map.run_count(),
            model.iter().filter(|entry| !continues(entry)).count(),
            "adjacent runs are merged"
        );
        let within = |seq: &&u64| (from..to).contains(*seq);
        let ends = model.keys().find(within).copied().zip(model.keys().rfind(within).copied());
        assert_eq!(map.first_and_last(from, to.max(from)), ends);
        let listed: Vec<(u64, u64)> = map
            .within(from, to)
            .flat_map(|(seq, run)| (seq..seq.saturating_add(run.count)).zip(run.id.0..))
            .collect();
        let expected: Vec<(u64, u64)> = model
            .iter()
            .filter(|(seq, _)| **seq >= from && **seq < to)
            .map(|(seq, id)| (*seq, *id))
            .collect();
        assert_eq!(listed, expected);
        for id in 0..64 {
            let actual: Vec<u64> = map.positions_of(MessageId(id)).collect();
            let positions: Vec<u64> = model
                .iter()
                .filter(|(_, stored_id)| **stored_id == id)
                .map(|(seq, _)| *seq)
                .collect();
            assert_eq!(actual, positions, "{id}");
        }
    }
}
