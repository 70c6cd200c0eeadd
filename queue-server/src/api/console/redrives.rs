//! Changes that the console offers: redrive messages, stop a redrive, purge a queue.

use std::sync::Arc;

use axum::{Extension, Json};
use proto::queue::v1::{PurgeQueueRequest, StartRedriveRequest, StopRedriveRequest};
use serde::Deserialize;
use serde_json::{Value, json};

use super::console_call::ConsoleCall;
use super::error::ConsoleError;
use super::messages::FilterForm;

#[derive(Debug, Deserialize)]
pub(super) struct RedriveForm {
    queue: String,
    /// Empty = each message goes to the queue it came from.
    #[serde(default)]
    target: String,
    #[serde(default)]
    filter: FilterForm,
    /// 0 = all that match.
    #[serde(default)]
    messages_max: u64,
    /// Messages a second; 0 = unlimited.
    #[serde(default)]
    rate: u32,
    /// Only count.
    is_dry: bool,
}

#[derive(Debug, Deserialize)]
pub(super) struct QueueForm {
    queue: String,
}

/// A queue, and the name that the operator has typed to confirm.
#[derive(Debug, Deserialize)]
pub(super) struct PurgeForm {
    queue: String,
    typed: String,
}

pub(super) async fn redrive(
    Extension(console): Extension<Arc<ConsoleCall>>,
    Json(form): Json<RedriveForm>,
) -> Result<Json<Value>, ConsoleError> {
    let call = StartRedriveRequest {
        filter: Some(form.filter.filter()),
        queue: form.queue,
        target: form.target,
        messages_max: form.messages_max,
        rate: form.rate,
        dry_run: form.is_dry,
        ..StartRedriveRequest::default()
    };
    console.call(call).await?;
    Ok(Json(json!({"is_started": true})))
}

pub(super) async fn stop_redrive(
    Extension(console): Extension<Arc<ConsoleCall>>,
    Json(QueueForm { queue }): Json<QueueForm>,
) -> Result<Json<Value>, ConsoleError> {
    console.call(StopRedriveRequest { queue, ..StopRedriveRequest::default() }).await?;
    Ok(Json(json!({"is_stopped": true})))
}

pub(super) async fn purge(
    Extension(console): Extension<Arc<ConsoleCall>>,
    Json(PurgeForm { queue, typed }): Json<PurgeForm>,
) -> Result<Json<Value>, ConsoleError> {
    if typed != queue {
        return Err(ConsoleError::form(
            "the queue's name was typed differently: nothing was purged",
        ));
    }
    let purged = console.call(PurgeQueueRequest { request: None, queue }).await?.purged;
    Ok(Json(json!({"purged": purged})))
}
