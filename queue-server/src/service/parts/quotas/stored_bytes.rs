//! Finds out how many bytes the messages of queues take.
//!
//! An ack reads no row, so the state machine does not know the size of what it deletes. The leader
//! therefore reads the rows of each queue that has changed, at a bounded rate. Until the next pass
//! has ended, it adds the bytes that were sent, and takes deleted messages to be of average size.

use std::collections::BTreeMap;

use tercet_queue_core::limits::SEAL_BYTES;
use tercet_queue_core::{
    Measurement, MessageVolume, QueueId, QueueMachine, StoredMessages, matches_pattern,
};
use tercet_replica::RaftGroup;

/// The measured queues of one shard.
#[derive(Default)]
pub(super) struct StoredBytes {
    queues: BTreeMap<QueueId, MeasuredQueue>,
    /// The queues take turns; this one had the last.
    last_turn: QueueId,
    copies: Vec<WaitingCopies>,
}

/// The copies that wait in a subscription.
struct WaitingCopies {
    queue: QueueId,
    counters: StoredMessages,
    topic: String,
    subscription: String,
    subscriber: String,
    is_pushed: bool,
    is_paused: bool,
}

impl WaitingCopies {
    fn of_shard(machine: &QueueMachine) -> Vec<Self> {
        let copies = machine.stored_copies().filter_map(|(queue, counters)| {
            let flow = machine.flow_of(queue)?;
            Some(Self {
                queue,
                counters,
                topic: flow.source.to_owned(),
                subscription: flow.subscription?.to_owned(),
                subscriber: machine.subscriber_of(queue)?.to_owned(),
                is_pushed: flow.endpoint.is_none(),
                is_paused: flow.is_paused,
            })
        });
        copies.collect()
    }

    /// Whether these copies count against a quota. Copies for a queue of another team count only
    /// once they are in that queue. Otherwise they would use up the quota for which they wait.
    /// Those of a paused subscription do not count, because nobody can consume them.
    fn count_against(&self, pattern: &str) -> bool {
        self.counters.count > 0
            && !self.is_paused
            && matches_pattern(pattern, &self.subscriber)
            && (self.is_pushed || matches_pattern(pattern, &self.topic))
    }
}

#[derive(Default)]
struct MeasuredQueue {
    /// The counters at the last update.
    counters: StoredMessages,
    bytes: u64,
    /// Whether `bytes` is an estimate.
    is_estimate: bool,
    pass: Option<Pass>,
}

/// A running pass over the rows of a queue.
#[derive(Default)]
struct Pass {
    progress: Measurement,
    /// Whether the queue has changed since the pass began.
    has_changed: bool,
}

/// The bytes of `count` messages of the average size in `volume`.
fn at_average(volume: MessageVolume, count: u64) -> u64 {
    if volume.count == 0 {
        return 0;
    }

    let bytes = u128::from(volume.bytes) * u128::from(count) / u128::from(volume.count);
    bytes.try_into().unwrap_or(u64::MAX)
}

impl MeasuredQueue {
    /// Estimates the bytes from the change of the counters.
    fn update(&mut self, now: StoredMessages) {
        let before = std::mem::replace(&mut self.counters, now);
        if before == now {
            return;
        }

        let count = before.count + now.added.count.saturating_sub(before.added.count);
        let bytes = self.bytes + now.added.bytes.saturating_sub(before.added.bytes);
        self.bytes = at_average(MessageVolume { count, bytes }, now.count);

        // The size of an empty queue is known exactly.
        self.is_estimate = now.count > 0;
        if !self.is_estimate {
            self.pass = None;
        } else if let Some(pass) = &mut self.pass {
            pass.has_changed = true;
        }
    }

    /// Reads the next page of rows. After the last one, the result replaces the estimate.
    fn measure(&mut self, shard: &RaftGroup<QueueMachine>, queue: QueueId) {
        let Pass { progress, has_changed } = self.pass.take().unwrap_or_default();
        let read = shard.read_stale(|view| view.machine.measure(view.rows, queue, progress));
        // After an error the estimate stays, and the pass begins again.
        let Ok(Ok(progress)) = read else { return };

        if !progress.is_complete() {
            self.pass = Some(Pass { progress, has_changed });
        } else if progress.seen.count > 0 {
            // A quota counts the plaintext.
            let MessageVolume { count, bytes } = progress.seen;
            let plain =
                MessageVolume { count, bytes: bytes.saturating_sub(count * SEAL_BYTES as u64) };
            self.bytes = at_average(plain, self.counters.count);
            self.is_estimate = has_changed;
        }
    }
}

impl StoredBytes {
    /// The bytes in the shard for each of the patterns. Reads at most `steps` times 128 rows.
    pub(super) fn update(
        &mut self,
        shard: &RaftGroup<QueueMachine>,
        patterns: &[String],
        steps: usize,
    ) -> Option<BTreeMap<String, u64>> {
        let mut matching = Vec::with_capacity(patterns.len());
        for pattern in patterns {
            matching.push(shard.with_machine(|machine| machine.stored_messages(pattern)).ok()?);
        }
        self.copies = shard.with_machine(WaitingCopies::of_shard).ok()?;

        let copies = self.copies.iter().map(|it| (it.queue, it.counters));
        let counters: BTreeMap<_, _> = matching.iter().flatten().copied().chain(copies).collect();
        self.queues.retain(|id, _| counters.contains_key(id));
        for (id, counters) in counters {
            self.queues.entry(id).or_default().update(counters);
        }

        // The queues whose size is an estimate are read round-robin.
        for _ in 0..steps {
            let next = QueueId(self.last_turn.0 + 1);
            let mut in_turn = self.queues.range(next..).chain(self.queues.range(..next));
            let Some((&id, _)) = in_turn.find(|(_, queue)| queue.is_estimate) else { break };
            self.queues.entry(id).and_modify(|queue| queue.measure(shard, id));
            self.last_turn = id;
        }

        let sums = patterns.iter().zip(matching).map(|(pattern, queues)| {
            let copies =
                self.copies.iter().filter(|it| it.count_against(pattern)).map(|it| it.queue);
            let queues = queues.into_iter().map(|(id, _)| id).chain(copies);
            (pattern.clone(), queues.map(|id| self.queues[&id].bytes).sum())
        });
        Some(sums.collect())
    }

    /// The topic and the name of each subscription whose copies take more than the disk has left.
    /// So a subscription, like a team, can use at most half of the space that is available to it.
    pub(super) fn overflowing(&self, usable_bytes: u64) -> impl Iterator<Item = (String, String)> {
        let large =
            self.copies.iter().filter(move |it| self.queues[&it.queue].bytes > usable_bytes);
        large.map(|it| (it.topic.clone(), it.subscription.clone()))
    }
}
