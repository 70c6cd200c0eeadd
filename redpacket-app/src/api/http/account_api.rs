//! Accounts in the phone API: sign-up, sign-in, sessions, passkeys and recovery.

use std::net::IpAddr;

use axum::extract::State;
use axum::http::HeaderMap;
use axum::routing::{MethodRouter, post};
use axum::{Extension, Json};
use packets::UserId;
use serde::Deserialize;
use serde_json::{Value, json};

use super::json::{id, id_to_hex, to_hex};
use super::phone_api::{JsonReply, PhoneQuery};
use super::request::{JsonBody, QueryParams, admit_user, bearer_token};
use crate::access::load_shedding::RequestClass;
use crate::access::session::UserSession;
use crate::access::sign_in::{self, SignInForm};
use crate::api::grpc::convert::CheckedAddress;
use crate::api::grpc::{ApiService, decode};
use crate::app::App;
use crate::failure::{Failure, after_commit};

type ClientAddress = Option<Extension<CheckedAddress>>;

/// The body of a `POST`. Each call uses some of the fields.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct AccountCommand {
    user: String,
    password: String,
    new_password: String,
    pay_password: String,
    recovery_code: String,
    new_recovery_code: String,
    session: String,
    passkey: String,
    /// The signed state from the first request of a passkey registration or sign-in.
    ceremony: String,
    /// The browser's WebAuthn response.
    credential: Value,
    device: String,
}

fn client_ip(address: ClientAddress) -> Option<IpAddr> {
    address.map(|Extension(CheckedAddress(address))| address)
}

fn empty_reply() -> JsonReply {
    Ok(Json(json!({})))
}

async fn session_reply(app: &App, session: UserSession) -> JsonReply {
    let name = app.directory.name_of(session.user).await.map_err(after_commit)?;
    let (user, token) = (id_to_hex(session.user.0), app.sessions.issue(&session));
    Ok(Json(json!({ "user": user, "name": name, "token": token })))
}

/// The id of the caller's session, or `None` if the caller has no session, like a trusted program.
fn current_session(app: &App, headers: &HeaderMap, user: UserId) -> Result<Option<u128>, Failure> {
    let session = app.sessions.check(bearer_token(headers), user, app.recent_time()?)?;
    Ok(session.map(|session| session.id))
}

/// The settings that the page needs before a sign-in.
pub(super) async fn settings(State(api): State<ApiService>) -> JsonReply {
    let app = api.app()?;
    let origin = app.origin.as_ref().map(|origin| &origin.url);
    Ok(Json(json!({ "origin": origin, "can_top_up": app.check_funding(1, None).is_ok() })))
}

/// The calls that begin a session with a [`SignInForm`].
#[derive(Clone, Copy)]
pub(super) enum FormAction {
    SignUp,
    SignIn,
    Recover,
}

impl FormAction {
    pub(super) fn route(self) -> MethodRouter<ApiService> {
        post(
            move |State(api): State<ApiService>,
                  address: ClientAddress,
                  JsonBody(form): JsonBody<SignInForm>| {
                self.submit(api, form, client_ip(address))
            },
        )
    }

    async fn submit(self, api: ApiService, form: SignInForm, address: Option<IpAddr>) -> JsonReply {
        let app = api.app()?;
        let session = match self {
            Self::SignUp => sign_in::sign_up(app, &form, address).await?,
            Self::SignIn => sign_in::sign_in(app, &form, address).await?,
            Self::Recover => sign_in::recover(app, &form, address).await?,
        };
        session_reply(app, session).await
    }
}

pub(super) async fn begin_passkey_sign_in(State(api): State<ApiService>) -> JsonReply {
    Ok(Json(json!(api.app()?.passkeys.begin_sign_in()?)))
}

pub(super) async fn sign_in_with_passkey(
    State(api): State<ApiService>,
    address: ClientAddress,
    JsonBody(command): JsonBody<AccountCommand>,
) -> JsonReply {
    let app = api.app()?;
    app.admission.check_sign_in(client_ip(address))?;
    let response = (command.ceremony.as_str(), &command.credential);
    session_reply(app, app.passkeys.finish_sign_in(&app.logins, response, &command.device).await?)
        .await
}

pub(super) async fn account(
    State(api): State<ApiService>,
    headers: HeaderMap,
    QueryParams(query): QueryParams<PhoneQuery>,
) -> JsonReply {
    let app = api.app()?;
    let (_admitted, user) = admit_user(app, &headers, &query.user, RequestClass::Money).await?;
    let (login, has_pay_password) =
        (app.logins.get(user).await?, app.passwords.is_set(user).await?);
    let (current_session_id, now) = (current_session(app, &headers, user)?, app.recent_time()?);
    let sessions = login.sessions.iter().filter(|session| now < session.ends).map(|session| {
        json!({
            "session": id_to_hex(session.id), "device": session.device,
            "began_ms": session.began.0, "ends_ms": session.ends.0,
            "is_current": Some(session.id) == current_session_id,
        })
    });
    let passkeys = login.passkeys.iter().map(|passkey| {
        json!({
            "passkey": to_hex(&passkey.id), "device": passkey.device,
            "created_ms": passkey.created.0,
        })
    });
    Ok(Json(json!({
        "username": login.username, "has_pay_password": has_pay_password,
        "sessions": sessions.collect::<Vec<_>>(), "passkeys": passkeys.collect::<Vec<_>>(),
    })))
}

/// Ends sessions. The field `session` selects them: empty for the caller's own, an id for that
/// session, or "others" for all except the caller's.
pub(super) async fn sign_out(
    State(api): State<ApiService>,
    headers: HeaderMap,
    JsonBody(command): JsonBody<AccountCommand>,
) -> JsonReply {
    let app = api.app()?;
    let (_admitted, user) = admit_user(app, &headers, &command.user, RequestClass::Money).await?;
    let current_session_id = current_session(app, &headers, user)?;
    let (selected, keeps_only_selected) = match command.session.as_str() {
        "" => (current_session_id, false),
        "others" => (current_session_id, true),
        session => (Some(decode::id(&id(session))?), false),
    };
    let update = app.logins.update(user, |login, _| {
        login.sessions.retain(|stored| {
            let is_selected = Some(stored.id) == selected;
            if keeps_only_selected { is_selected } else { !is_selected }
        });
        Ok(())
    });
    update.await?;
    empty_reply()
}

pub(super) async fn change_password(
    State(api): State<ApiService>,
    headers: HeaderMap,
    JsonBody(command): JsonBody<AccountCommand>,
) -> JsonReply {
    let app = api.app()?;
    let (_admitted, user) = admit_user(app, &headers, &command.user, RequestClass::Money).await?;
    let caller = (user, current_session(app, &headers, user)?);
    sign_in::change_password(app, caller, &command.password, &command.new_password).await?;
    empty_reply()
}

pub(super) async fn replace_recovery_code(
    State(api): State<ApiService>,
    headers: HeaderMap,
    JsonBody(command): JsonBody<AccountCommand>,
) -> JsonReply {
    let app = api.app()?;
    let (_admitted, user) = admit_user(app, &headers, &command.user, RequestClass::Money).await?;
    let passwords = (command.password.as_str(), command.pay_password.as_str());
    sign_in::replace_recovery_code(app, user, passwords, &command.new_recovery_code).await?;
    empty_reply()
}

pub(super) async fn reset_pay_password(
    State(api): State<ApiService>,
    headers: HeaderMap,
    JsonBody(command): JsonBody<AccountCommand>,
) -> JsonReply {
    let app = api.app()?;
    let (_admitted, user) = admit_user(app, &headers, &command.user, RequestClass::Money).await?;
    sign_in::check_recovery_code(app, user, &command.recovery_code).await?;
    app.passwords.reset(user, &command.pay_password).await?;
    empty_reply()
}

pub(super) async fn begin_adding_passkey(
    State(api): State<ApiService>,
    headers: HeaderMap,
    JsonBody(command): JsonBody<AccountCommand>,
) -> JsonReply {
    let app = api.app()?;
    let (_admitted, user) = admit_user(app, &headers, &command.user, RequestClass::Money).await?;
    let login = sign_in::confirm(app, user, &command.password).await?;
    Ok(Json(json!(app.passkeys.begin_registration(user, &login)?)))
}

pub(super) async fn add_passkey(
    State(api): State<ApiService>,
    headers: HeaderMap,
    JsonBody(command): JsonBody<AccountCommand>,
) -> JsonReply {
    let app = api.app()?;
    let (_admitted, user) = admit_user(app, &headers, &command.user, RequestClass::Money).await?;
    let response = (command.ceremony.as_str(), &command.credential);
    app.passkeys.finish_registration(&app.logins, user, response, &command.device).await?;
    empty_reply()
}

pub(super) async fn remove_passkey(
    State(api): State<ApiService>,
    headers: HeaderMap,
    JsonBody(command): JsonBody<AccountCommand>,
) -> JsonReply {
    let app = api.app()?;
    let (_admitted, user) = admit_user(app, &headers, &command.user, RequestClass::Money).await?;
    sign_in::confirm(app, user, &command.password).await?;
    let update = app.logins.update(user, |login, _| {
        login.passkeys.retain(|passkey| to_hex(&passkey.id) != command.passkey);
        Ok(())
    });
    update.await?;
    empty_reply()
}
