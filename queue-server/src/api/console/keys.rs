//! The console's handlers for key pairs and their permissions. A secret is returned only once, by
//! the call that creates or rotates it.

use axum::extract::Query;
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tercet_proto::admin::v1::{
    CreateKeyRequest, GrantKeyRequest, KeyGrant, ListKeysRequest, ListQuotasRequest,
    RevokeKeyRequest, RotateKeyRequest,
};
use tercet_telemetry::AuditKind;

use super::cluster::now_ms;
use super::limits::MAX_ROWS;
use super::request::{Authenticated, JsonResult};
use crate::service::AuditEntry;

/// The permissions on the queues and topics that match a pattern.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct GrantForm {
    pattern: String,
    send: bool,
    receive: bool,
    manage: bool,
    read: bool,
    subscribe: bool,
    operate: bool,
}

impl From<GrantForm> for KeyGrant {
    fn from(
        GrantForm { pattern, send, receive, manage, read, subscribe, operate }: GrantForm,
    ) -> Self {
        Self { pattern, send, receive, manage, read, subscribe, operate }
    }
}

impl From<KeyGrant> for GrantForm {
    fn from(
        KeyGrant { pattern, send, receive, manage, read, subscribe, operate }: KeyGrant,
    ) -> Self {
        Self { pattern, send, receive, manage, read, subscribe, operate }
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

    let keys = page.keys.into_iter().map(|key| {
        let grants: Vec<GrantForm> = key.grants.into_iter().map(GrantForm::from).collect();
        json!({
            "id": key.id,
            "name": key.name,
            "grants": grants,
            "created_ms": key.created_ms,
            "rotated_ms": key.rotated_ms,
            "expires_ms": key.expires_ms,
            "last_used_ms": key.last_used_ms,
            "trusts": key.trust.map(|trust| format!("{} of {}", trust.subject, trust.issuer)),
        })
    });
    Ok(Json(json!({"keys": keys.collect::<Vec<_>>(), "next": page.next})))
}

/// The form for all changes of a key pair. Each handler reads only the fields that it needs.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct KeyForm {
    id: String,
    grant: GrantForm,
    name: String,
    expires_days: Option<u32>,
    /// Time for which the old secret stays valid after a rotation.
    overlap_minutes: u32,
    /// The number of a `FlowChoice`.
    flows: i32,
}

pub(super) async fn create(
    Extension(console): Authenticated,
    Json(form): Json<KeyForm>,
) -> JsonResult {
    let expires_ms = match form.expires_days {
        Some(days) => now_ms(&console) + u64::from(days) * 86_400_000,
        None => 0,
    };
    let call = CreateKeyRequest { grants: vec![form.grant.into()], name: form.name, expires_ms };

    let key = console.call(call).await?;
    Ok(Json(json!({"id": key.id, "secret": key.secret})))
}

pub(super) async fn grant(
    Extension(console): Authenticated,
    Json(form): Json<KeyForm>,
) -> JsonResult {
    let call = GrantKeyRequest { id: form.id, grants: vec![form.grant.into()], flows: form.flows };
    console.call(call).await?;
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
    console.call(RevokeKeyRequest { id: form.id, flows: form.flows }).await?;
    Ok(Json(json!({})))
}

/// Writes a sign-in or a sign-out to the audit log. The server keeps no session.
pub(super) fn record_session(Extension(console): &Authenticated, operation: &str) -> Json<Value> {
    AuditEntry::new(&console.caller, operation, "console", AuditKind::Read).finish(None);
    Json(console.caller_json())
}

pub(super) async fn list_quotas(Extension(console): Authenticated) -> JsonResult {
    let reply = console.call(ListQuotasRequest {}).await?;

    let quotas = reply.quotas.into_iter().map(|status| {
        let quota = status.quota.unwrap_or_default();
        json!({
            "pattern": quota.pattern,
            "queues": status.queues,
            "max_queues": quota.max_queues,
            "stored_bytes": status.stored_bytes,
            "max_stored_bytes": quota.max_stored_bytes,
            "sends_per_s": status.sends_per_s,
            "max_sends_per_s": quota.max_sends_per_s,
        })
    });
    Ok(Json(json!({"quotas": quotas.collect::<Vec<_>>()})))
}
