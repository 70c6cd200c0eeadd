//! The backlog of notifications that are signed in the background, before anybody asks for them.

use std::collections::{BTreeMap, VecDeque};

use super::signature_cache::SignatureInput;

/// A queue for each party. Invariant: a party has a queue exactly while a task drains it.
pub(super) struct UnsignedQueues {
    by_party: BTreeMap<String, VecDeque<SignatureInput>>,
    /// How many more inputs the queues can take together.
    free: usize,
}

impl UnsignedQueues {
    pub(super) const fn new(capacity: usize) -> Self {
        Self { by_party: BTreeMap::new(), free: capacity }
    }

    /// Adds an input, unless its party already has as many waiting as there are free slots. So one
    /// party can use at most half of the capacity. Returns whether the caller has to start the
    /// party's task.
    pub(super) fn push(&mut self, party: &str, input: SignatureInput) -> bool {
        let waiting = self.by_party.get(party).map(VecDeque::len);
        if waiting.unwrap_or(0) >= self.free {
            return false;
        }

        self.free -= 1;
        self.by_party.entry(party.to_owned()).or_default().push_back(input);
        waiting.is_none()
    }

    /// The oldest input of a party. After `None` its task has to end.
    pub(super) fn pop(&mut self, party: &str) -> Option<SignatureInput> {
        let input = self.by_party.get_mut(party)?.pop_front();
        if input.is_some() {
            self.free += 1;
        } else {
            self.by_party.remove(party);
        }
        input
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_leaves_room_for_others_and_has_one_task() {
        let input =
            |byte: u8| SignatureInput { certificate: String::new(), hash: vec![byte].into() };
        let mut queues = UnsignedQueues::new(10);
        let tasks = (0..20).filter(|byte| queues.push("burst", input(*byte))).count();
        assert_eq!(tasks, 1);
        assert!(queues.push("other", input(99)));
        let signed: Vec<_> = std::iter::from_fn(|| queues.pop("burst")).collect();
        assert_eq!(signed, [0, 1, 2, 3, 4].map(input));
        assert!(queues.push("burst", input(5)));
    }
}
