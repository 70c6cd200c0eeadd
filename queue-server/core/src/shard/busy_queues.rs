//! The queues that may keep their changed lanes unpacked. That limits the memory which a shard
//! spends on them. It is a cache, and has no effect on any reply or row.

use std::collections::VecDeque;

use crate::model::ids::QueueId;

const MAX_BUSY_QUEUES: usize = 16;

/// The queues whose lanes have changed last, the latest at the back. All values compare as equal,
/// because a cache is no part of the replicated state.
#[derive(Clone, Debug, Default)]
pub(super) struct BusyQueues {
    queues: VecDeque<QueueId>,
}

impl BusyQueues {
    /// Adds a queue. Returns the one that is evicted for it, which must be packed.
    pub(super) fn add(&mut self, queue: QueueId) -> Option<QueueId> {
        self.queues.retain(|other| *other != queue);
        self.queues.push_back(queue);
        if self.queues.len() > MAX_BUSY_QUEUES { self.queues.pop_front() } else { None }
    }
}

impl PartialEq for BusyQueues {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for BusyQueues {}
