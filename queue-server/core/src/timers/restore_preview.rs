//! Tells an operator what would happen if a restored shard were activated. Until then nothing
//! expires, and no schedule sends (see `shard::time_jumps`).

use tercet_machine::{Count as _, RowSource, StoreFailure, TimestampMs};

use crate::history::ages::OldMessages;
use crate::history::peek::QueueReader;
use crate::model::queue_kind::QueueKind;
use crate::shard::state::Queues;
use crate::topic::state::Topics;

/// One line for each kind of suspended work of each queue. Errors: the store failed, or a row is
/// damaged.
pub(crate) fn describe_suspended_work(
    queues: &Queues,
    topics: &Topics,
    rows: &dyn RowSource,
    now: TimestampMs,
) -> Result<Vec<String>, StoreFailure> {
    let mut lines = Vec::new();
    for queue in queues.iter_live() {
        if queue.is_paused_subscription() {
            continue;
        }

        let name = match topics.subscription(queue.id()) {
            Some(it) => format!("subscription `{}` of topic `{}`", it.name, queue.topic_name()),
            None => format!("queue `{}`", queue.name()),
        };

        let (age_ms, fate) = match queue.dead_letter_age_ms() {
            Some(age_ms) if queue.attributes().is_flow_paused => {
                (age_ms, "be due for its dead-letter policy, which is paused")
            }
            Some(age_ms) => (age_ms, "become dead letters"),
            None => (queue.attributes().retention_ms(), "expire"),
        };
        let OldMessages { count: old, is_exact } =
            QueueReader::new(queue, rows).count_older(age_ms, now)?;
        if old > 0 {
            let bound = if is_exact { "" } else { "at least " };
            let all = queue.count();
            lines.push(format!("{name}: {bound}{old} of {all} messages would {fate}"));
        }

        let pushed = queue.count().minus(old);
        if matches!(queue.kind(), QueueKind::Pushed { .. }) && pushed > 0 {
            lines.push(format!("{name}: {pushed} messages would be posted to its endpoint"));
        }

        for schedule in queue.parts().schedules.iter().filter(|it| !it.is_paused) {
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
