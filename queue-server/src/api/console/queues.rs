//! The console's handlers that list, show, create, purge and delete queues.

use axum::extract::Query;
use axum::{Extension, Json};
use serde::Deserialize;
use serde_json::{Value, json};
use tercet_proto::queue::v1::{
    CreateQueueRequest, DeadLetterCount, DeadLetterPolicy, DeleteQueueRequest, GetQueueRequest,
    GetRedriveRequest, ListDeadLetterSourcesRequest, PurgeQueueRequest,
};

use super::cluster::{self, now_ms};
use super::convert;
use super::error::ConsoleError;
use super::limits::MAX_ROWS;
use super::request::{Authenticated, JsonResult};

#[derive(Deserialize)]
pub(super) struct SearchForm {
    #[serde(default)]
    pub(super) search: String,
}

#[derive(Deserialize)]
pub(super) struct QueueForm {
    pub(super) queue: String,
}

pub(super) async fn list(
    Extension(console): Authenticated,
    Query(SearchForm { search }): Query<SearchForm>,
) -> Json<Value> {
    let search = search.to_ascii_lowercase();
    let mut queues = cluster::queues(&console).await;
    queues.retain(|queue| queue.queue.to_ascii_lowercase().contains(&search));
    let rows = queues.iter().take(MAX_ROWS as usize).map(convert::overview);
    Json(json!({"total": queues.len(), "queues": rows.collect::<Vec<_>>()}))
}

pub(super) async fn show(
    Extension(console): Authenticated,
    Query(QueueForm { queue }): Query<QueueForm>,
) -> JsonResult {
    let reply = console.call(GetQueueRequest { queue: queue.clone() }).await?;
    let call = ListDeadLetterSourcesRequest {
        queue: queue.clone(),
        after: String::new(),
        limit: MAX_ROWS,
        scope: None,
    };
    let sources = console.call(call).await?.queues;
    let redrive = console.call(GetRedriveRequest { queue }).await?;
    let mut details = convert::queue(&reply);
    if let Value::Object(fields) = &mut details {
        let sources: Vec<String> = sources.into_iter().map(|source| source.queue).collect();
        fields.insert("now_ms".to_owned(), json!(now_ms(&console)));
        fields.insert("dead_letter_sources".to_owned(), json!(sources));
        fields.insert("redrive".to_owned(), convert::redrive(&redrive));
    }
    Ok(Json(details))
}

#[derive(Deserialize)]
pub(super) struct NewQueueForm {
    queue: String,
    lease_s: Option<u32>,
    trace: Option<bool>,
    dead_letter_queue: Option<String>,
    /// The number of receives after which a message moves to the dead-letter queue.
    #[serde(default)]
    max_receives: u32,
}

pub(super) async fn create(
    Extension(console): Authenticated,
    Json(form): Json<NewQueueForm>,
) -> JsonResult {
    let mut call = CreateQueueRequest { queue: form.queue, ..CreateQueueRequest::default() };
    let attributes = call.attributes.get_or_insert_default();
    attributes.lease_s = form.lease_s;
    attributes.trace = form.trace;
    attributes.dead_letter = form.dead_letter_queue.map(|queue| DeadLetterPolicy {
        queue,
        count: DeadLetterCount::Received.into(),
        max_times: form.max_receives,
    });
    console.call(call).await?;
    Ok(Json(json!({})))
}

/// The form of a purge or a deletion. Both destroy messages, so the operator must confirm them.
#[derive(Deserialize)]
pub(super) struct ConfirmedForm {
    queue: String,
    /// The queue's name as the operator typed it.
    confirmation: String,
}

impl ConfirmedForm {
    fn confirmed_queue(self) -> Result<String, ConsoleError> {
        if self.confirmation == self.queue {
            Ok(self.queue)
        } else {
            Err(ConsoleError::invalid(&format!("type {:?} to confirm", self.queue)))
        }
    }
}

pub(super) async fn purge(
    Extension(console): Authenticated,
    Json(form): Json<ConfirmedForm>,
) -> JsonResult {
    let call = PurgeQueueRequest { request: None, queue: form.confirmed_queue()? };
    Ok(Json(json!({"purged": console.call(call).await?.purged})))
}

pub(super) async fn delete(
    Extension(console): Authenticated,
    Json(form): Json<ConfirmedForm>,
) -> JsonResult {
    console.call(DeleteQueueRequest { request: None, queue: form.confirmed_queue()? }).await?;
    Ok(Json(json!({})))
}
