//! The console's handlers that list, show, create, change, purge and delete queues.

use std::cmp::Reverse;

use axum::extract::Query;
use axum::{Extension, Json};
use serde::Deserialize;
use serde_json::{Value, json};
use tercet_proto::queue::v1::{
    CreateQueueRequest, DeleteQueueRequest, GetQueueRequest, GetRedriveRequest,
    ListDeadLetterSourcesRequest, Override, PurgeQueueRequest, QueueAttributes,
    SetQueueAttributesRequest,
};
use tercet_queue_directory::Permission;

use super::attributes::AttributesForm;
use super::cluster::{self, now_ms};
use super::convert;
use super::error::ConsoleError;
use super::limits::MAX_ROWS;
use super::request::{Authenticated, ConsoleRequest, JsonResult};

#[derive(Deserialize)]
pub(super) struct SearchForm {
    #[serde(default)]
    pub(super) search: String,
}

#[derive(Deserialize)]
pub(super) struct QueueForm {
    pub(super) queue: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ListQuery {
    search: String,
    /// The name of the count by which the list is sorted, in descending order.
    largest: String,
    /// The number of queues on the pages before this one.
    skip: usize,
}

pub(super) async fn list(
    Extension(console): Authenticated,
    Query(ListQuery { search, largest, skip }): Query<ListQuery>,
) -> Json<Value> {
    let search = search.to_ascii_lowercase();
    let cluster::ReadableQueues { mut queues, is_complete } = cluster::queues(&console).await;
    queues.retain(|queue| queue.queue.to_ascii_lowercase().contains(&search));

    let mut rows: Vec<Value> = queues.iter().map(convert::overview).collect();
    rows.sort_by_key(|row| Reverse(row.get(&largest).and_then(Value::as_u64)));

    let rows: Vec<Value> = rows.into_iter().skip(skip).take(MAX_ROWS as usize).collect();
    let shown = skip + rows.len();
    let next = if shown < queues.len() { Some(shown) } else { None };
    Json(json!({"total": queues.len(), "queues": rows, "next": next, "is_complete": is_complete}))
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
    let may_operate = console.caller.may(Permission::Operate, &queue);
    let may_manage = console.caller.may(Permission::Manage, &queue);
    let redrive = console.call(GetRedriveRequest { queue }).await?;

    let mut details = convert::queue(&reply);
    if let Value::Object(fields) = &mut details {
        let sources: Vec<String> = sources.into_iter().map(|source| source.queue).collect();
        fields.insert("now_ms".to_owned(), json!(now_ms(&console)));
        fields.insert("dead_letter_sources".to_owned(), json!(sources));
        fields.insert("may_manage".to_owned(), json!(may_manage));
        fields.insert("may_operate".to_owned(), json!(may_operate));
        let warning = reply.attributes.as_ref().and_then(QueueAttributes::retention_warning);
        fields.insert("retention_warning".to_owned(), json!(warning));
        fields.insert("redrive".to_owned(), convert::redrive(&redrive));
    }
    Ok(Json(details))
}

#[derive(Deserialize)]
pub(super) struct SettingsForm {
    queue: String,
    #[serde(default)]
    attributes: AttributesForm,
    /// See [`change_if_confirmed`].
    confirmation: Option<String>,
}

pub(super) async fn create(
    Extension(console): Authenticated,
    Json(SettingsForm { queue, attributes, .. }): Json<SettingsForm>,
) -> JsonResult {
    let attributes = Some(attributes.parse()?);
    console.call(CreateQueueRequest { queue, attributes, ..CreateQueueRequest::default() }).await?;
    Ok(Json(json!({})))
}

pub(super) async fn update(
    Extension(console): Authenticated,
    Json(SettingsForm { queue, attributes, confirmation }): Json<SettingsForm>,
) -> JsonResult {
    let attributes = Some(attributes.parse()?);
    let call =
        SetQueueAttributesRequest { queue, attributes, ..SetQueueAttributesRequest::default() };
    change_if_confirmed(&console, call, confirmation).await
}

/// Changes the attributes of a queue. If that would delete messages, the operator must have typed
/// the queue's name as a confirmation. Without one, nothing is changed, and the field
/// `would_delete` of the reply says what would be lost.
async fn change_if_confirmed(
    console: &ConsoleRequest,
    change: SetQueueAttributesRequest,
    confirmation: Option<String>,
) -> JsonResult {
    let preview =
        console.call(SetQueueAttributesRequest { dry_run: true, ..change.clone() }).await?;
    if !preview.would_delete.is_empty() {
        let Some(confirmation) = confirmation else {
            return Ok(Json(json!({"would_delete": preview.would_delete})));
        };
        ConfirmedForm { queue: change.queue.clone(), confirmation }.confirmed_queue()?;
    }

    console.call(change).await?;
    Ok(Json(json!({})))
}

#[derive(Deserialize)]
pub(super) struct PauseForm {
    queue: String,
    #[serde(default)]
    tenant: String,
    paused: bool,
}

pub(super) async fn pause(
    Extension(console): Authenticated,
    Json(PauseForm { queue, tenant, paused }): Json<PauseForm>,
) -> JsonResult {
    let current = console.call(GetQueueRequest { queue: queue.clone() }).await?;
    let overrides = vec![current.pause_change(&tenant, paused)];
    console.call(SetQueueAttributesRequest { queue, overrides, ..Default::default() }).await?;
    Ok(Json(json!({})))
}

#[derive(Deserialize)]
pub(super) struct OverrideForm {
    queue: String,
    tenant: String,
    name: String,
    /// See [`change_if_confirmed`].
    confirmation: Option<String>,
}

pub(super) async fn remove_override(
    Extension(console): Authenticated,
    Json(OverrideForm { queue, tenant, name, confirmation }): Json<OverrideForm>,
) -> JsonResult {
    let overrides = vec![Override { tenant, name, ..Override::default() }];
    let call = SetQueueAttributesRequest { queue, overrides, ..Default::default() };
    change_if_confirmed(&console, call, confirmation).await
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
    let reply = console.call(call).await?;
    Ok(Json(json!({"purged": reply.purged})))
}

pub(super) async fn delete(
    Extension(console): Authenticated,
    Json(form): Json<ConfirmedForm>,
) -> JsonResult {
    console.call(DeleteQueueRequest { request: None, queue: form.confirmed_queue()? }).await?;
    Ok(Json(json!({})))
}
