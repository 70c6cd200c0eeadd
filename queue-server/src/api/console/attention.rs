//! The console's start page: the problems and the fullest queues, among those that the caller may
//! read.

use std::cmp::Reverse;

use axum::{Extension, Json};
use futures::future::join;
use serde_json::{Value, json};
use tercet_proto::admin::v1::{ListProblemsRequest, Problem};

use super::limits::{FULLEST_QUEUES, MAX_ROWS};
use super::request::{Authenticated, JsonResult};
use super::{cluster, convert};

pub(super) async fn show(Extension(console): Authenticated) -> JsonResult {
    let (list, cluster::ReadableQueues { mut queues, is_complete }) =
        join(console.call(ListProblemsRequest::default()), cluster::queues(&console)).await;
    let list = list?;

    queues.sort_by_key(|queue| Reverse(queue.visible + queue.leased));
    let fullest: Vec<Value> = queues.iter().take(FULLEST_QUEUES).map(convert::overview).collect();
    let problems: Vec<Value> =
        list.problems.iter().take(MAX_ROWS as usize).map(problem_json).collect();

    Ok(Json(json!({
        "problems": problems,
        "problems_total": list.total,
        "fullest": fullest,
        "queues": queues.len(),
        "is_complete": is_complete,
        "visible": queues.iter().map(|queue| queue.visible).sum::<u64>(),
        "leased": queues.iter().map(|queue| queue.leased).sum::<u64>(),
        "delayed": queues.iter().map(|queue| queue.delayed).sum::<u64>(),
    })))
}

fn problem_json(problem: &Problem) -> Value {
    let Problem { kind, severity, queue, topic, reason, details, advice, command, since_ms } =
        problem;
    json!({
        "kind": kind,
        "severity": severity,
        "queue": queue,
        "topic": topic,
        "reason": reason,
        "details": details,
        "advice": advice,
        "command": command,
        "since_ms": since_ms,
    })
}
