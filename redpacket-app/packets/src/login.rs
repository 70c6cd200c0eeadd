//! Logins: the credentials and sessions of a user.
//!
//! The servers hash and verify credentials. The state machine only replaces a login by
//! compare-and-swap on its revision. The [`crate::directory`] keeps usernames unique.

use bytes::Bytes;
use redpacket_types::UserId;
use tercet_machine::{Layout, Tagged, TimestampMs};

use crate::command::Reply;
use crate::machine::CommandContext;
use crate::refusal::Refusal;
use crate::rows;

/// The credentials and sessions of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Login {
    /// The number of writes so far. Each write must increase it by exactly one.
    #[bilrost(1)]
    pub revision: u64,
    /// The name for signing in. It never changes. It is empty if a client program registered the
    /// user through the API. Such a user cannot sign in by name, so that program must start the
    /// user's sessions.
    #[bilrost(2)]
    pub username: String,
    /// Hash of the password. Opaque to the state machine.
    #[bilrost(3)]
    pub password_hash: Bytes,
    /// Hash of the recovery code.
    #[bilrost(tag(4), encoding(plainbytes))]
    pub recovery_hash: [u8; 32],
    /// The passkeys, oldest first.
    #[bilrost(5)]
    pub passkeys: Vec<Passkey>,
    /// The sessions, oldest first.
    #[bilrost(6)]
    pub sessions: Vec<LoginSession>,
    /// When a recovery code was last used. Zero if none was.
    #[bilrost(7)]
    pub recovered: TimestampMs,
    /// Marks a reset of the payment password that may be incomplete. Such a reset uses up a
    /// recovery code, and this field equals the new `recovery_hash` until the reset is known to be
    /// complete.
    #[bilrost(tag(8), encoding(plainbytes))]
    pub unfinished_reset: [u8; 32],
}

impl Tagged for Login {}

/// A WebAuthn credential.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Passkey {
    /// The credential id.
    #[bilrost(1)]
    pub id: Bytes,
    /// The public key. Opaque to the state machine.
    #[bilrost(2)]
    pub public_key: Bytes,
    /// The signature counter and flags. Opaque to the state machine.
    #[bilrost(3)]
    pub state: Bytes,
    /// The device on which it was created.
    #[bilrost(4)]
    pub device: String,
    /// When it was added.
    #[bilrost(5)]
    pub created: TimestampMs,
    /// The issue time of the last challenge that this passkey signed. Only later challenges are
    /// accepted, which prevents replays.
    #[bilrost(6)]
    pub last_challenge: TimestampMs,
}

/// A signed-in device.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct LoginSession {
    /// The id in the session's token.
    #[bilrost(tag(1), encoding(tercet_machine::Wide))]
    pub id: u128,
    /// The name of the device.
    #[bilrost(2)]
    pub device: String,
    /// When it began.
    #[bilrost(3)]
    pub began: TimestampMs,
    /// When it expires.
    #[bilrost(4)]
    pub ends: TimestampMs,
}

/// Writes the next revision of a login. Refuses: `UserUnknown`, `LoginChanged`.
pub(crate) fn put(
    context: &mut CommandContext<'_>,
    user: UserId,
    login: &Login,
) -> Result<Reply, Refusal> {
    let stored = rows::get::<Login>(context.rows, &rows::login(user));
    if stored.as_ref() == Some(login) {
        return Ok(Reply::Done);
    }

    context.check_user(user)?;
    let stored = stored.unwrap_or_default();
    let is_renamed = stored.revision > 0 && stored.username != login.username;
    if is_renamed || stored.revision.checked_add(1) != Some(login.revision) {
        return Err(Refusal::LoginChanged);
    }

    context.rows.put(rows::login(user), login.to_bytes());
    Ok(Reply::Done)
}
