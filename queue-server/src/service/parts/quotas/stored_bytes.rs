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

    /// Copies for a queue of another team count only once they are there. Otherwise they would use up the room
    /// for which they wait. Those of a paused subscription do not count, because nobody can consume them.
    fn count_against(&self, pattern: &str) -> bool {
        self.counters.count > 0
            && !self.is_paused
            && matches_pattern(pattern, &self.subscriber)
            && (self.is_pushed || matches_pattern(pattern, &self.topic))
    }
}

#[derive(Default)]
struct MeasuredQueue {
    /// The counters at the last look.
    counters: StoredMessages,
    bytes: u64,
    /// Whether `bytes` is an estimate.
    is_estimate: bool,
    /// The running pass, and whether the queue has changed since it began.
    pass: Option<(Measurement, bool)>,
}

/// The bytes of `count` messages of the average size in `volume`.
fn at_average(volume: MessageVolume, count: u64) -> u64 {
    let bytes = (u128::from(volume.bytes) * u128::from(count)).checked_div(volume.count.into());
    bytes.map_or(0, |bytes| bytes.try_into().unwrap_or(u64::MAX))
}

impl MeasuredQueue {
    fn update(&mut self, now: StoredMessages) {
        let before = std::mem::replace(&mut self.counters, now);
        if before != now {
            let count = before.count + now.added.count.saturating_sub(before.added.count);
            let bytes = self.bytes + now.added.bytes.saturating_sub(before.added.bytes);
            self.bytes = at_average(MessageVolume { count, bytes }, now.count);
            self.is_estimate = now.count > 0;
            self.pass = self.pass.filter(|_| self.is_estimate).map(|(pass, _)| (pass, true));
        }
    }

    fn measure(&mut self, shard: &RaftGroup<QueueMachine>, queue: QueueId) {
        let (pass, has_changed) = self.pass.take().unwrap_or_default();
        // After an error the estimate stays, and the pass begins again.
        let Ok(Ok(pass)) = shard.read_stale(|view| view.machine.measure(view.rows, queue, pass))
        else {
            return;
        };
        if !pass.is_complete() {
            self.pass = Some((pass, has_changed));
        } else if pass.seen.count > 0 {
            // A quota counts the plaintext.
            let seals = pass.seen.count * SEAL_BYTES as u64;
            let seen = MessageVolume { bytes: pass.seen.bytes.saturating_sub(seals), ..pass.seen };
            (self.bytes, self.is_estimate) = (at_average(seen, self.counters.count), has_changed);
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
        let read =
            |pattern: &String| shard.with_machine(|machine| machine.stored_messages(pattern)).ok();
        let matching: Vec<_> = patterns.iter().map(read).collect::<Option<_>>()?;
        self.copies = shard.with_machine(WaitingCopies::of_shard).ok()?;

        let copies = self.copies.iter().map(|it| (it.queue, it.counters));
        let counters: BTreeMap<_, _> = matching.iter().flatten().copied().chain(copies).collect();
        self.queues.retain(|id, _| counters.contains_key(id));
        for (id, counters) in counters {
            self.queues.entry(id).or_default().update(counters);
        }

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

    /// The topic and the name of each subscription whose copies take more than the disk has left. So, like a team,
    /// a subscription leaves as much free as it uses.
    pub(super) fn overflowing(&self, usable_bytes: u64) -> impl Iterator<Item = (String, String)> {
        let large =
            self.copies.iter().filter(move |it| self.queues[&it.queue].bytes > usable_bytes);
        large.map(|it| (it.topic.clone(), it.subscription.clone()))
    }
}
