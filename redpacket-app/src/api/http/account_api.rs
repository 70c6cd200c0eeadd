//! Accounts in the phone API: sign-up, sign-in, sessions, passkeys and recovery.

use redpacket_packets::UserId;
use serde::Deserialize;
use serde_json::{Value, json};
use tercet_telemetry::AuditKind;

use super::call::{Admitted, HttpCall};
use super::decode::{self, PhoneCommand, PhoneQuery};
use super::json::{self, JsonReply, empty_reply, id_to_hex, object, to_hex};
use crate::access::session::UserSession;
use crate::access::sign_in::{self, SignInForm};
use crate::api::audit_log::{
    AuditedCall, LoggedFailure, log_credential_change, may_have_happened, user_name,
};
use crate::app::App;
use crate::failure::{Failure, after_commit};
use crate::overload::RequestClass;
use crate::packet::users::name_of;
use crate::set::Set;

/// The body of a `POST`. Each call uses some of the fields.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct AccountCommand {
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

async fn session_reply(app: &App, session: UserSession) -> JsonReply {
    // The set may have left this node since. The request must not be forwarded and run again.
    let set = app.sets.local::<Set>(session.user.set());
    let set = set.ok_or_else(|| Failure::Unknown("the set has moved: retry".to_owned()))?;
    let name = name_of(&set.shards, session.user).await.map_err(after_commit)?;

    let user = id_to_hex(session.user.0);
    let token = app.access.sessions.issue(&session);
    json::reply(object! { user: user, name: name, token: token })
}

/// Logs a call that begins a session. `kind` applies if it may have succeeded, and `named_user` is
/// the subject if it has failed.
fn log_sign_in(
    call: &HttpCall,
    operation: &str,
    kind: AuditKind,
    named_user: impl FnOnce() -> Option<UserId>,
    session: Result<UserSession, Failure>,
) -> Result<UserSession, Failure> {
    let (caller, subject) = match &session {
        Ok(session) => (user_name(session.user), user_name(session.user)),
        Err(_) => (String::new(), named_user().map(user_name).unwrap_or_default()),
    };
    let failure = session.as_ref().err().map(LoggedFailure::from);
    let kind = if may_have_happened(failure.as_ref()) { kind } else { AuditKind::Unauthenticated };

    AuditedCall {
        caller: &caller,
        address: call.address(),
        operation,
        subject: &subject,
        details: "",
    }
    .log(kind, failure);
    session
}

/// Logs a change of a user's credentials, and replies to it.
pub(super) fn change_reply(
    call: &HttpCall,
    user: UserId,
    operation: &str,
    changed: Result<(), Failure>,
) -> JsonReply {
    log_credential_change(user, call.address(), operation, changed.as_ref().err());
    changed?;
    empty_reply()
}

/// The settings that the page needs before a sign-in.
pub(super) async fn settings(call: HttpCall) -> JsonReply {
    let app = &call.app;
    let origin = app.origin.as_ref().map(|origin| &origin.url);
    let can_top_up = app.access.check_funding(1, None).is_ok();
    json::reply(object! { origin: origin, sets: app.sets.count(), can_top_up: can_top_up })
}

/// Registers a user of a program, which authenticates its users itself. A repeat only begins
/// another session.
pub(super) async fn register(call: HttpCall) -> JsonReply {
    let command: PhoneCommand = call.body()?;
    let app = &call.app;
    app.access.sessions.check_program(call.token())?;

    let user = decode::user(&command.user)?;
    let set = app.sets.home::<Set>(user.set()).await?;
    let _admitted = app.access.admission.admit(RequestClass::List, user, "")?;
    app.access.check_funding(command.fund_fen, call.token())?;

    set.red_packet.register(user, &command.name, command.fund_fen).await?;
    let session =
        set.access.logins.begin_session(user, "", |_| Ok(())).await.map_err(after_commit)?;

    let token = app.access.sessions.issue(&session);
    json::reply(object! { account: id_to_hex(user.account().0), token: token })
}

pub(super) async fn sign_up(call: HttpCall) -> JsonReply {
    let form: SignInForm = call.body()?;
    let app = &call.app;

    let session = sign_in::sign_up(&app.access, &form, call.address()).await;
    let session =
        log_sign_in(&call, "SignUp", AuditKind::Read, || form.named_user(&app.access), session)?;
    session_reply(app, session).await
}

pub(super) async fn sign_in(call: HttpCall) -> JsonReply {
    let form: SignInForm = call.body()?;
    let app = &call.app;

    let session = sign_in::sign_in(&app.access, &form, call.address()).await;
    let session =
        log_sign_in(&call, "SignIn", AuditKind::Read, || form.named_user(&app.access), session)?;
    session_reply(app, session).await
}

pub(super) async fn recover(call: HttpCall) -> JsonReply {
    let form: SignInForm = call.body()?;
    let app = &call.app;

    let session = sign_in::recover(&app.access, &form, call.address()).await;
    let session =
        log_sign_in(&call, "Recover", AuditKind::Change, || form.named_user(&app.access), session)?;
    session_reply(app, session).await
}

pub(super) async fn begin_passkey_sign_in(call: HttpCall) -> JsonReply {
    json::reply(json!(call.app.access.passkeys.begin_sign_in()?))
}

pub(super) async fn sign_in_with_passkey(call: HttpCall) -> JsonReply {
    let command: AccountCommand = call.body()?;
    let app = &call.app;
    app.access.admission.check_sign_in(call.address())?;

    let AccountCommand { ceremony, credential, device, .. } = &command;
    let session = app.access.passkeys.finish_sign_in(&app.sets, ceremony, credential, device).await;
    let session = log_sign_in(&call, "SignInWithPasskey", AuditKind::Read, || None, session)?;
    session_reply(app, session).await
}

pub(super) async fn account(call: HttpCall) -> JsonReply {
    let query: PhoneQuery = call.query()?;
    let app = &call.app;
    let Admitted { _permit, user, set } = call.admit(&query.user, RequestClass::Money).await?;

    let login = set.access.logins.get(user).await?;
    let has_pay_password = set.pay.passwords.is_set(user).await?;
    let current_session_id = call.session(user)?.map(|session| session.id);
    let now = app.access.now();

    let sessions = login.sessions.iter().filter(|session| now < session.ends).map(|session| {
        object! {
            session: id_to_hex(session.id),
            device: &session.device,
            began_ms: session.began.0,
            ends_ms: session.ends.0,
            is_current: Some(session.id) == current_session_id,
        }
    });
    let passkeys = login.passkeys.iter().map(|passkey| {
        object! {
            passkey: to_hex(&passkey.id),
            device: &passkey.device,
            created_ms: passkey.created.0,
        }
    });

    json::reply(object! {
        username: login.username,
        has_pay_password: has_pay_password,
        recovered_ms: login.recovered.0,
        sessions: sessions.collect::<Vec<_>>(),
        passkeys: passkeys.collect::<Vec<_>>(),
    })
}

/// Ends sessions. The field `session` selects them: empty for the caller's own, an id for that
/// session, or "others" for all except the caller's.
pub(super) async fn sign_out(call: HttpCall) -> JsonReply {
    let command: AccountCommand = call.body()?;
    let Admitted { _permit, user, set } = call.admit(&command.user, RequestClass::Money).await?;
    let current_session_id = call.session(user)?.map(|session| session.id);

    let (selected, keeps_only_selected) = match command.session.as_str() {
        "" => (current_session_id, false),
        "others" => (current_session_id, true),
        session => (Some(decode::id(session)?), false),
    };

    let update = set.access.logins.update(user, |login, _| {
        login.sessions.retain(|stored| {
            let is_selected = Some(stored.id) == selected;
            if keeps_only_selected { is_selected } else { !is_selected }
        });
        Ok(())
    });
    update.await?;
    empty_reply()
}

pub(super) async fn change_password(call: HttpCall) -> JsonReply {
    let command: AccountCommand = call.body()?;
    let Admitted { _permit, user, set } = call.admit(&command.user, RequestClass::Money).await?;
    let current_session_id = call.session(user)?.map(|session| session.id);

    let AccountCommand { password, new_password, .. } = &command;
    let changed =
        sign_in::change_password(&set.access, user, current_session_id, password, new_password)
            .await;
    change_reply(&call, user, "ChangePassword", changed)
}

pub(super) async fn replace_recovery_code(call: HttpCall) -> JsonReply {
    let command: AccountCommand = call.body()?;
    let Admitted { _permit, user, set } = call.admit(&command.user, RequestClass::Money).await?;

    let AccountCommand { password, pay_password, new_recovery_code, .. } = &command;
    let changed = sign_in::replace_recovery_code(
        &set.access,
        user,
        password,
        pay_password,
        new_recovery_code,
    )
    .await;
    change_reply(&call, user, "ReplaceRecoveryCode", changed)
}

pub(super) async fn reset_pay_password(call: HttpCall) -> JsonReply {
    let command: AccountCommand = call.body()?;
    let Admitted { _permit, user, set } = call.admit(&command.user, RequestClass::Money).await?;

    let AccountCommand { recovery_code, new_recovery_code, pay_password, .. } = &command;
    let reset = sign_in::reset_pay_password(
        &set.access,
        user,
        recovery_code,
        new_recovery_code,
        pay_password,
    );
    change_reply(&call, user, "ResetPayPassword", reset.await)
}

pub(super) async fn begin_adding_passkey(call: HttpCall) -> JsonReply {
    let command: AccountCommand = call.body()?;
    let app = &call.app;
    let Admitted { _permit, user, set } = call.admit(&command.user, RequestClass::Money).await?;

    let login = sign_in::confirm(&set.access, user, &command.password).await?;
    json::reply(json!(app.access.passkeys.begin_registration(user, &login)?))
}

pub(super) async fn add_passkey(call: HttpCall) -> JsonReply {
    let command: AccountCommand = call.body()?;
    let app = &call.app;
    let Admitted { _permit, user, set } = call.admit(&command.user, RequestClass::Money).await?;

    let AccountCommand { ceremony, credential, device, .. } = &command;
    let changed = app
        .access
        .passkeys
        .finish_registration(&set.access.logins, user, ceremony, credential, device)
        .await;
    change_reply(&call, user, "AddPasskey", changed)
}

pub(super) async fn remove_passkey(call: HttpCall) -> JsonReply {
    let command: AccountCommand = call.body()?;
    let Admitted { _permit, user, set } = call.admit(&command.user, RequestClass::Money).await?;

    let remove = async {
        sign_in::confirm(&set.access, user, &command.password).await?;
        let update = set.access.logins.update(user, |login, _| {
            login.passkeys.retain(|passkey| to_hex(&passkey.id) != command.passkey);
            Ok(())
        });
        update.await
    };

    change_reply(&call, user, "RemovePasskey", remove.await)
}
