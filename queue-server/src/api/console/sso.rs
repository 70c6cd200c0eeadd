//! Single sign-on: people sign in at an issuer of OpenID Connect, with PKCE, and get sessions of
//! the roles that trust them. The browser keeps the verifier and the state, so any node can finish
//! a sign-in.
//!
//! ```text
//!  GET sso ─> the issuer's page ─> /console?code=… ─> POST sso ─> the issuer's token ─> sessions
//! ```

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde::Deserialize;
use serde_json::{Value, json};

use super::error::ConsoleError;
use super::request::Console;
use crate::api::http::{origin_of, peer_ip};
use crate::oidc::{Federation, OidcError, SignInCode};
use crate::service::Origin;

/// The most roles that a sign-in offers to a person.
const MAX_ROLES: usize = 20;

#[derive(Clone)]
struct SingleSignOn {
    console: Arc<Console>,
    federation: Arc<Federation>,
}

#[derive(Deserialize)]
struct SignInForm {
    #[serde(flatten)]
    code: SignInCode,
    /// What the browser has asked the issuer to put into the token.
    nonce: String,
}

/// The routes. They need no credential.
pub(super) fn router(console: Arc<Console>, federation: Arc<Federation>) -> Router {
    let state = SingleSignOn { console, federation };
    Router::new().route("/console/api/sso", get(describe).post(sign_in)).with_state(state)
}

/// Tells the page where a person signs in. The object is empty if this node has no issuer for the
/// console.
async fn describe(State(sso): State<SingleSignOn>) -> Result<Json<Value>, OidcError> {
    let Some(issuer) = sso.federation.console_issuer() else { return Ok(Json(json!({}))) };
    let config = issuer.config();
    Ok(Json(json!({
        "endpoint": issuer.authorization_endpoint().await?,
        "client_id": config.console,
        "scope": format!("openid email {}", config.scopes.join(" ")).trim_end(),
    })))
}

async fn sign_in(State(sso): State<SingleSignOn>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    if let Err(denied) = sso.console.access.check_sign_in(&parts.headers) {
        return denied.into_response();
    }
    let origin = origin_of(&parts, "console");
    if let Err(error) = sso.federation.admit(origin) {
        return error.into_response();
    }

    let body = match sso.console.buffers.read(peer_ip(&parts), body).await {
        Ok(body) => body,
        Err(error) => return ConsoleError::from(error).into_response(),
    };
    match serde_json::from_slice(&body.bytes) {
        Ok(form) => begin_sessions(&sso.federation, origin, form).await.into_response(),
        Err(_) => {
            ConsoleError::invalid("the sign-in is incomplete; begin it again").into_response()
        }
    }
}

async fn begin_sessions(
    federation: &Federation,
    origin: Origin,
    SignInForm { code, nonce }: SignInForm,
) -> Result<Json<Value>, OidcError> {
    let Some(issuer) = federation.console_issuer() else {
        return Err(OidcError::Denied("this node has no single sign-on".to_owned()));
    };
    let identity = federation.verify(origin, &issuer.redeem(&code, origin.address).await?).await?;

    let config = issuer.config();
    let is_for_console =
        identity.values("aud").any(|audience| Some(audience) == config.console.as_deref());
    if identity.value("iss") != config.url || !is_for_console || identity.value("nonce") != nonce {
        let text = "the token belongs to another sign-in; begin it again";
        return Err(OidcError::Denied(text.to_owned()));
    }

    let mut sessions = Vec::new();
    for (role, trust) in federation.roles_of(&identity)?.into_iter().take(MAX_ROLES) {
        let assumed = match federation.assume(origin, &identity, &role, Some(trust.max_session_s)) {
            Ok(assumed) => assumed,
            Err(error @ OidcError::NotReady) => return Err(error),
            // A role that has expired, or has just been changed, is left out.
            Err(_) => continue,
        };
        sessions.push(json!({"role": role, "id": assumed.token, "secret": assumed.secret}));
    }

    if sessions.is_empty() {
        return Err(OidcError::Denied(format!(
            "no role trusts {identity}; an operator can add one with: tercet role create"
        )));
    }
    Ok(Json(json!({"sessions": sessions})))
}

impl IntoResponse for OidcError {
    fn into_response(self) -> Response {
        let (status, outcome) = match self {
            Self::Unreachable | Self::Throttled | Self::NotReady => {
                (StatusCode::SERVICE_UNAVAILABLE, "not-applied")
            }
            _ => (StatusCode::FORBIDDEN, "refused"),
        };
        let body = json!({"error": {"outcome": outcome, "text": self.to_string()}});
        (status, Json(body)).into_response()
    }
}
