//! A map from the positions of messages in a queue to their ids. It is stored as *runs*: ranges in
//! which both the position and the id increase by one.
//!
//! Consecutively sent messages have consecutive ids, so most queues need one entry. An ack needs
//! the message id to delete the body, and finds it here without reading a row.
//!
//! Invariant: runs that continue each other are merged, so maps with the same contents compare
//! equal.

use tercet_machine::Count as _;

use crate::collections::packed_map::PackedMap;
use crate::model::ids::MessageId;
use crate::model::position::{join_position, split_position};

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
    /// The first position of each run, with its id and its count.
    runs: PackedMap<2, 2>,
}

const fn to_run((first, [id, count]): ([u64; 2], [u64; 2])) -> (u64, MessageRun) {
    (join_position(first), MessageRun { id: MessageId(id), count })
}

impl RunMap {
    /// How many runs are stored.
    pub(crate) const fn run_count(&self) -> usize {
        self.runs.len()
    }

    /// The last run that starts at `seq` or before.
    fn last_starting_by(&self, seq: u64) -> Option<(u64, MessageRun)> {
        self.runs.last_up_to(split_position(seq)).map(to_run)
    }

    /// The runs that overlap `from..to`.
    fn overlapping(&self, from: u64, to: u64) -> impl Iterator<Item = (u64, MessageRun)> {
        let start = match self.last_starting_by(from) {
            Some((first, run)) if from < first.plus(run.count) => first,
            _ => from,
        };
        let runs = self.runs.iter_from(split_position(start)).map(to_run);
        runs.take_while(move |(first, _)| from.max(*first) < to)
    }

    fn put(&mut self, seq: u64, run: MessageRun) {
        self.runs.insert(split_position(seq), [run.id.0, run.count]);
    }

    /// Adds a run at unused positions. It is merged with the preceding run only, so the caller must
    /// ensure that no existing run continues it.
    pub(crate) fn push(&mut self, seq: u64, run: MessageRun) {
        if let Some((previous_start, previous)) = self.last_starting_by(seq) {
            let end = previous_start.plus(previous.count);
            assert!(end <= seq, "a position is used twice");
            if end == seq && previous.id.plus(previous.count) == run.id {
                let count = previous.count.plus(run.count);
                return self.put(previous_start, MessageRun { count, ..previous });
            }
        }
        self.put(seq, run);
    }

    /// The id at `seq`.
    pub(crate) fn get(&self, seq: u64) -> Option<MessageId> {
        Some(self.run_from(seq)?.id)
    }

    /// The id at `seq`, and the rest of its run.
    pub(crate) fn run_from(&self, seq: u64) -> Option<MessageRun> {
        let (first, run) = self.last_starting_by(seq)?;
        let steps = seq.minus(first);
        if steps >= run.count {
            return None;
        }
        Some(MessageRun { id: run.id.plus(steps), count: run.count.minus(steps) })
    }

    /// The positions of `id`. Scans all blocks whose range of ids may contain it.
    pub(crate) fn positions_of(&self, id: MessageId) -> impl Iterator<Item = u64> {
        let runs = self.runs.iter_where(move |([min_id, _], [max_id, max_count])| {
            (min_id..=max_id.saturating_add(max_count)).contains(&id.0)
        });
        runs.map(to_run).filter_map(move |(first, run)| {
            let steps = id.0.checked_sub(run.id.0)?;
            if steps < run.count { Some(first.plus(steps)) } else { None }
        })
    }

    /// The runs within `from..to`, clipped to it.
    pub(crate) fn within(&self, from: u64, to: u64) -> impl Iterator<Item = (u64, MessageRun)> {
        self.overlapping(from, to).map(move |(first, run)| {
            let begin = first.max(from);
            let end = first.plus(run.count).min(to);
            let id = run.id.plus(begin.minus(first));
            (begin, MessageRun { id, count: end.minus(begin) })
        })
    }

    /// The first and the last position within `from..to`.
    pub(crate) fn first_and_last(&self, from: u64, to: u64) -> Option<(u64, u64)> {
        let (first, _) = self.within(from, to).next()?;
        let (last_run_start, run) = self.last_starting_by(to.checked_sub(1)?)?;
        let end = last_run_start.plus(run.count).min(to);
        Some((first, end.minus(1)))
    }

    /// Removes `from..to`.
    pub(crate) fn remove_range(&mut self, from: u64, to: u64) {
        let overlapping: Vec<(u64, MessageRun)> = self.overlapping(from, to).collect();
        for (first, run) in overlapping {
            let end = first.plus(run.count);
            self.runs.remove(split_position(first));

            // What lies outside of `from..to` stays.
            if first < from {
                self.put(first, MessageRun { id: run.id, count: from.minus(first) });
            }
            if to < end {
                let id = run.id.plus(to.minus(first));
                self.put(to, MessageRun { id, count: end.minus(to) });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{MessageRun, RunMap};
    use crate::model::ids::MessageId;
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
