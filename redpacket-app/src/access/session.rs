//! Issues and verifies session tokens, which a phone sends as bearer tokens.
//!
//! ```text
//!  token = base64url( user 16 bytes | end in ms 8 | session id 16 | HMAC-SHA256 of the rest 32 )
//! ```
//!
//! The signature rejects forged tokens without a read. But a correct signature is not enough: a
//! session is valid only while the user's login record lists it, see [`super::logins`].
//!
//! A *program*, which is a trusted backend client, sends its own credential in place of a token,
//! and may act for every user.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use redpacket_packets::UserId;
use tercet_machine::TimestampMs;

use crate::access::programs::ProgramCredentials;
use crate::failure::RequestError;
use crate::keys::SigningKeys;

/// Length of the signed part of a token: the user, the end and the session id.
const BODY_BYTES: usize = 40;

/// The content of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UserSession {
    pub(crate) user: UserId,
    /// End of the session. Using it does not extend it.
    pub(crate) ends: TimestampMs,
    pub(crate) id: u128,
}

/// Creates and verifies tokens.
#[derive(Clone)]
pub(crate) struct SessionTokens {
    key: SigningKeys,
    programs: ProgramCredentials,
    /// Whether the node runs with `--open-registration`. Then calls need no token.
    is_open_registration: bool,
}

impl SessionTokens {
    /// `key` must be the same on every node.
    pub(crate) const fn new(
        key: SigningKeys,
        programs: ProgramCredentials,
        is_open_registration: bool,
    ) -> Self {
        Self { key, programs, is_open_registration }
    }

    /// The token of a session.
    pub(crate) fn issue(&self, UserSession { user, ends, id }: &UserSession) -> String {
        let body = [&user.0.to_be_bytes()[..], &ends.0.to_be_bytes(), &id.to_be_bytes()].concat();
        let signature = self.key.sign(&[&body]);
        URL_SAFE_NO_PAD.encode([&body[..], &signature].concat())
    }

    /// Verifies that the token is a session of `user` or a program's credential. Returns `None` for
    /// a program, and for a missing token with open registration. It does not check whether the
    /// user has signed out. Refuses: `BadToken`; an invalid token is refused even with open
    /// registration.
    pub(crate) fn check(
        &self,
        token: Option<&str>,
        user: UserId,
        now: TimestampMs,
    ) -> Result<Option<UserSession>, RequestError> {
        match self.authenticate(token, now)? {
            Some(session) if session.user != user => Err(RequestError::BadToken),
            session => Ok(session),
        }
    }

    /// As [`Self::check`], but accepts a session of any user. So it can run before the request
    /// body, which names the user, has been read.
    pub(crate) fn authenticate(
        &self,
        token: Option<&str>,
        now: TimestampMs,
    ) -> Result<Option<UserSession>, RequestError> {
        let Some(token) = token else {
            return if self.is_open_registration { Ok(None) } else { Err(RequestError::BadToken) };
        };

        match self.decode(token) {
            Some(session) if now < session.ends => Ok(Some(session)),
            _ if self.programs.find(token).is_some() => Ok(None),
            _ => Err(RequestError::BadToken),
        }
    }

    /// Checks that the token is a program's credential, and returns the program's name. With open
    /// registration every caller passes, and the name may be empty. Refuses: `BadToken`.
    pub(crate) fn check_program(&self, token: Option<&str>) -> Result<&str, RequestError> {
        match token.and_then(|token| self.programs.find(token)) {
            Some(program) => Ok(program),
            None if self.is_open_registration => Ok(""),
            None => Err(RequestError::BadToken),
        }
    }

    /// Returns `None` if the token is not signed by this cluster.
    fn decode(&self, token: &str) -> Option<UserSession> {
        let bytes = URL_SAFE_NO_PAD.decode(token).ok()?;
        let (body, signature) = bytes.split_first_chunk::<BODY_BYTES>()?;
        if !self.key.verifies(&[&body[..]], signature) {
            return None;
        }

        let (user, rest) = body.split_first_chunk::<16>()?;
        let (ends, id) = rest.split_first_chunk::<8>()?;
        Some(UserSession {
            user: UserId(u128::from_be_bytes(*user)),
            ends: TimestampMs(u64::from_be_bytes(*ends)),
            id: u128::from_be_bytes(id.try_into().ok()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::ClusterKeys;

    const PROGRAM: &str = "reports.0123456789abcdef0123456789abcdef";

    fn tokens(secret: &str, is_open_registration: bool) -> SessionTokens {
        let file = tempfile::NamedTempFile::new().expect("a file can be made");
        std::fs::write(file.path(), PROGRAM).expect("it is written");
        let programs =
            ProgramCredentials::read(&[file.path().to_owned()]).expect("a valid credential");
        let key = ClusterKeys::derived_from(secret.as_bytes()).sessions;
        SessionTokens::new(key, programs, is_open_registration)
    }

    #[test]
    fn token_is_valid_for_its_user_until_it_ends() {
        let ours = tokens("key", false);
        let end_ms = 6000;
        let session = UserSession { user: UserId(7), ends: TimestampMs(end_ms), id: 9 };
        let (token, other_cluster_token) =
            (ours.issue(&session), tokens("other", false).issue(&session));
        // Each row has the token, the user that the request names, the time, and the expected
        // result. A program's credential is valid for any user, and has no session.
        let table = [
            (Some(token.as_str()), 7, 1000, Ok(Some(session))),
            (Some(token.as_str()), 7, end_ms - 1, Ok(Some(session))),
            (Some(token.as_str()), 7, end_ms, Err(RequestError::BadToken)),
            (Some(token.as_str()), 8, 1000, Err(RequestError::BadToken)),
            (Some(other_cluster_token.as_str()), 7, 1000, Err(RequestError::BadToken)),
            (Some(&token[1..]), 7, 1000, Err(RequestError::BadToken)),
            (Some("no token"), 7, 1000, Err(RequestError::BadToken)),
            (Some(PROGRAM), 8, end_ms, Ok(None)),
            (Some("key"), 8, end_ms, Err(RequestError::BadToken)),
            (None, 7, 1000, Err(RequestError::BadToken)),
        ];
        for (token, user, now, expected) in table {
            let result = ours.check(token, UserId(user), TimestampMs(now));
            assert_eq!(result, expected, "{token:?} {user} {now}");
        }
        let with_open_registration = tokens("key", true);
        assert_eq!(with_open_registration.check(None, UserId(1), TimestampMs(0)), Ok(None));
        assert_eq!(
            with_open_registration.check(Some(&token), UserId(7), TimestampMs(1000)),
            Ok(Some(session))
        );
        let forged = with_open_registration.check(Some("no token"), UserId(1), TimestampMs(0));
        assert_eq!(forged, Err(RequestError::BadToken), "invalid tokens are always refused");
        for token in [Some(token.as_str()), Some("kez"), Some(""), None] {
            assert_eq!(ours.check_program(token), Err(RequestError::BadToken), "{token:?}");
        }
        assert_eq!(ours.check_program(Some(PROGRAM)), Ok("reports"));
    }
}
