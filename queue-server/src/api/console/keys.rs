//! The console's handlers for key pairs and their permissions. A secret is returned only once, by
//! the call that creates or rotates it.

use axum::extract::Query;
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tercet_proto::admin::v1::{
    CreateKeyRequest, GrantKeyRequest, Key, KeyGrant, ListKeysRequest, RevokeKeyRequest,
    RotateKeyRequest,
};

use super::limits::MAX_ROWS;
use super::request::{Authenticated, JsonResult};

/// The permissions on the queues and topics that match a pattern.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct GrantForm {
    pattern: String,
    send: bool,
    receive: bool,
    manage: bool,
}

impl From<GrantForm> for KeyGrant {
    fn from(GrantForm { pattern, send, receive, manage }: GrantForm) -> Self {
        Self { pattern, send, receive, manage }
    }
}

impl From<KeyGrant> for GrantForm {
    fn from(KeyGrant { pattern, send, receive, manage }: KeyGrant) -> Self {
        Self { pattern, send, receive, manage }
    }
}

#[derive(Deserialize)]
pub(super) struct KeyPageQuery {
    #[serde(default)]
    after: String,
}

pub(super) async fn list(
    Extension(console): Authenticated,
    Query(KeyPageQuery { after }): Query<KeyPageQuery>,
) -> JsonResult {
    let page = console.call(ListKeysRequest { after, limit: MAX_ROWS }).await?;
    let keys = page.keys.into_iter().map(|Key { id, grants, created_ms, rotated_ms }| {
        let grants: Vec<GrantForm> = grants.into_iter().map(GrantForm::from).collect();
        json!({"id": id, "grants": grants, "created_ms": created_ms, "rotated_ms": rotated_ms})
    });
    Ok(Json(json!({"keys": keys.collect::<Vec<_>>(), "next": page.next})))
}

/// The form for all changes of a key pair. Each handler reads only the fields that it needs.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct KeyForm {
    id: String,
    grant: GrantForm,
    /// Time for which the old secret stays valid after a rotation.
    overlap_minutes: u32,
}

pub(super) async fn create(
    Extension(console): Authenticated,
    Json(form): Json<KeyForm>,
) -> JsonResult {
    let key = console.call(CreateKeyRequest { grants: vec![form.grant.into()] }).await?;
    Ok(Json(json!({"id": key.id, "secret": key.secret})))
}

pub(super) async fn grant(
    Extension(console): Authenticated,
    Json(form): Json<KeyForm>,
) -> JsonResult {
    console.call(GrantKeyRequest { id: form.id, grants: vec![form.grant.into()] }).await?;
    Ok(Json(json!({})))
}

pub(super) async fn rotate(
    Extension(console): Authenticated,
    Json(form): Json<KeyForm>,
) -> JsonResult {
    let overlap_ms = u64::from(form.overlap_minutes) * 60_000;
    let rotated = console.call(RotateKeyRequest { id: form.id.clone(), overlap_ms }).await?;
    Ok(Json(json!({"id": form.id, "secret": rotated.secret})))
}

pub(super) async fn revoke(
    Extension(console): Authenticated,
    Json(form): Json<KeyForm>,
) -> JsonResult {
    console.call(RevokeKeyRequest { id: form.id }).await?;
    Ok(Json(json!({})))
}
