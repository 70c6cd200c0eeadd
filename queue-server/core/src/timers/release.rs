//! The hold of a restored shard: nothing expires, and no schedule sends, until an operator releases
//! it. It extends the hold of `time_jumps` to all messages. The server holds the pushes.

use tercet_machine::{RowSource, Rows, StoreFailure, TimeEvent, TimestampMs};

use crate::model::queue_kind::QueueKind;
use crate::queue::state::Queue;
use crate::shard::state::QueueMachine;
use crate::timers::work_finder::last_match;

/// The most lanes of a queue in which old messages are counted.
const MAX_COUNTED_LANES: usize = 1_000;

impl QueueMachine {
    /// The age of the backup has caused a jump of the time, too. One release ends both holds.
    pub(crate) fn end_hold(&mut self, now: TimestampMs, rows: &mut Rows) {
        self.row.is_restored = false;
        self.apply_time_event(now, TimeEvent::Accepted { set_back_ms: 0 }, rows);
    }

    /// See [`tercet_machine::Machine::describe_release`].
    pub(crate) fn list_held_work(
        &self,
        rows: &dyn RowSource,
        now: TimestampMs,
    ) -> Result<Vec<String>, StoreFailure> {
        let mut lines = Vec::new();
        for queue in self.queues.keys().filter_map(|id| self.live_queue(*id)) {
            if queue.is_paused_subscription() {
                continue;
            }

            let name = match self.topics.subscriptions.get(&queue.id) {
                Some(it) => format!("subscription `{}` of topic `{}`", it.name, queue.topic_name()),
                None => format!("queue `{}`", queue.definition.name),
            };
            let (age_ms, fate) = match queue.dead_letter_age_ms() {
                Some(age_ms) if queue.definition.attributes.is_flow_paused => {
                    (age_ms, "be due for its dead-letter policy, which is paused")
                }
                Some(age_ms) => (age_ms, "become dead letters"),
                None => (queue.definition.attributes.retention_ms(), "expire"),
            };
            let (old, is_exact) = self.count_older(rows, queue, age_ms, now)?;
            if old > 0 {
                let (bound, all) = (if is_exact { "" } else { "at least " }, queue.count());
                lines.push(format!("{name}: {bound}{old} of {all} messages would {fate}"));
            }
            let pushed = queue.count().saturating_sub(old);
            if matches!(queue.kind, QueueKind::Pushed { .. }) && pushed > 0 {
                lines.push(format!("{name}: {pushed} messages would be posted to its endpoint"));
            }
            for schedule in queue.schedules.iter().filter(|it| !it.is_paused) {
                let when = match schedule.next {
                    Some(next) if next <= now => "is overdue, and would send at once",
                    Some(_) => "would send again",
                    None => continue,
                };
                lines.push(format!("{name}: schedule `{}` {when}", schedule.name));
            }
        }
        Ok(lines)
    }

    /// The visible messages that are at least `age_ms` old, and whether all lanes were counted.
    pub(crate) fn count_older(
        &self,
        rows: &dyn RowSource,
        queue: &Queue,
        age_ms: u64,
        now: TimestampMs,
    ) -> Result<(u64, bool), StoreFailure> {
        let is_older = |seq| {
            let row = self.message(rows, queue.id, seq)?;
            Ok(row.is_some_and(|row| row.enqueued.plus(age_ms) <= now))
        };
        let mut lanes = queue.lanes.by_age().take_while(|(oldest, _)| oldest.plus(age_ms) <= now);
        let mut count: u64 = 0;
        for (_, lane) in lanes.by_ref().take(MAX_COUNTED_LANES) {
            let first_from = |seq| queue.first_visible(lane, seq);
            let Some(first) = first_from(0) else { continue };
            if is_older(first)? {
                let last = last_match((first, queue.next_position(lane)), first_from, is_older)?;
                count = count.saturating_add(queue.count_visible(first, last.saturating_add(1)));
            }
        }
        Ok((count, lanes.next().is_none()))
    }
}
