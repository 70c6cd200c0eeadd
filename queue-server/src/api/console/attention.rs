//! The first page: the queues that need attention, among those that the caller may read.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use axum::{Extension, Json};
use serde::Serialize;
use serde_json::{Value, json};
use tercet_proto::admin::v1::QueueOverview;

use super::limits::{FULLEST_QUEUES, MAX_ROWS};
use super::request::Authenticated;
use super::{cluster, convert};

/// What is wrong with a queue. The most urgent comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Problem {
    Blocked,
    NoConsumer,
    Growing,
    DeadLetters,
    Paused,
}

/// A cause hides its effects: a paused queue grows, and a dead-letter queue has no consumer.
const fn problem_of(queue: &QueueOverview, takes_dead_letters: bool) -> Option<Problem> {
    if takes_dead_letters && queue.visible > 0 {
        Some(Problem::DeadLetters)
    } else if queue.paused {
        Some(Problem::Paused)
    } else if queue.blocked_groups > 0 {
        Some(Problem::Blocked)
    } else if queue.visible > 0 && queue.consumers == 0 {
        Some(Problem::NoConsumer)
    } else if queue.backlog_growth > 0 {
        Some(Problem::Growing)
    } else {
        None
    }
}

pub(super) async fn show(Extension(console): Authenticated) -> Json<Value> {
    let mut queues = cluster::queues(&console).await;
    queues.sort_by_key(|queue| Reverse(queue.visible + queue.leased));
    let mut sources: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for queue in &queues {
        sources.entry(&queue.dead_letter_queue).or_default().push(&queue.queue);
    }
    let problems = queues.iter().filter_map(|queue| {
        let sources = sources.get(queue.queue.as_str());
        Some((problem_of(queue, sources.is_some())?, queue, sources))
    });
    let mut problems: Vec<_> = problems.collect();
    problems.sort_by_key(|(problem, ..)| *problem);
    let rows = problems.iter().take(MAX_ROWS as usize).map(|(problem, queue, sources)| {
        json!({"problem": problem, "queue": convert::overview(queue), "sources": sources})
    });
    let sum = |count: fn(&QueueOverview) -> u64| queues.iter().map(count).sum::<u64>();
    Json(json!({
        "problems": rows.collect::<Vec<_>>(),
        "problems_total": problems.len(),
        "fullest": queues.iter().take(FULLEST_QUEUES).map(convert::overview).collect::<Vec<_>>(),
        "queues": queues.len(),
        "visible": sum(|queue| queue.visible),
        "leased": sum(|queue| queue.leased),
        "delayed": sum(|queue| queue.delayed),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_is_listed_with_the_cause_of_its_backlog() {
        type Change = fn(&mut QueueOverview);
        let table: [(Change, bool, Option<Problem>); 8] = [
            (|_| {}, false, Some(Problem::Growing)),
            (|_| {}, true, Some(Problem::DeadLetters)),
            (|queue| queue.consumers = 0, false, Some(Problem::NoConsumer)),
            (|queue| queue.blocked_groups = 1, false, Some(Problem::Blocked)),
            (|queue| queue.paused = true, false, Some(Problem::Paused)),
            (|queue| queue.backlog_growth = 0, false, None),
            (|queue| *queue = QueueOverview::default(), false, None),
            (|queue| *queue = QueueOverview::default(), true, None),
        ];
        for (change, takes_dead_letters, expected) in table {
            let mut queue = QueueOverview {
                visible: 9,
                consumers: 1,
                backlog_growth: 5,
                ..QueueOverview::default()
            };
            change(&mut queue);
            assert_eq!(problem_of(&queue, takes_dead_letters), expected, "{queue:?}");
        }
    }
}
