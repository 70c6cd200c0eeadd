//! Finds out how many bytes the messages of queues take.
//!
//! An ack reads no row, so the state machine does not know the size of what it deletes. The leader
//! therefore reads the rows of each queue that has changed, at a bounded rate. Until the next pass
//! has ended, it adds the bytes that were sent, and takes deleted messages to be of average size.

use std::collections::{BTreeMap, BTreeSet};

use tercet_queue_core::limits::SEAL_BYTES;
use tercet_queue_core::{Measurement, MessageVolume, QueueId, QueueMachine, StoredMessages};
use tercet_replica::RaftGroup;

/// The measured queues of one shard.
#[derive(Default)]
pub(super) struct StoredBytes {
    queues: BTreeMap<QueueId, MeasuredQueue>,
    /// The queues take turns; this one had the last.
    last_turn: QueueId,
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
        let ids: BTreeSet<QueueId> = matching.iter().flatten().map(|(id, _)| *id).collect();
        self.queues.retain(|id, _| ids.contains(id));
        for (id, counters) in matching.iter().flatten() {
            self.queues.entry(*id).or_default().update(*counters);
        }
        for _ in 0..steps {
            let next = QueueId(self.last_turn.0 + 1);
            let mut in_turn = self.queues.range(next..).chain(self.queues.range(..next));
            let Some((&id, _)) = in_turn.find(|(_, queue)| queue.is_estimate) else { break };
            self.queues.entry(id).and_modify(|queue| queue.measure(shard, id));
            self.last_turn = id;
        }
        let sum = |queues: &Vec<(QueueId, StoredMessages)>| {
            queues.iter().filter_map(|(id, _)| self.queues.get(id)).map(|queue| queue.bytes).sum()
        };
        Some(patterns.iter().cloned().zip(matching.iter().map(sum)).collect())
    }
}
