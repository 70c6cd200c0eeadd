//! The sessions of roles. They are stateless: the token contains the whole session, and is signed
//! with the secret of its role. So a session ends when it expires, and at once when its role is
//! deleted, is rotated, or no longer trusts its subject.
//!
//! ```text
//!  token  = "session." Base64(JSON of the session) "." Base64(HMAC(role's secret, "token" JSON))
//!  secret = Base64(HMAC(role's secret, "secret" JSON))
//! ```
//!
//! A client of SQS or SNS signs with the secret, and sends the token beside it. In the other
//! protocols the token stands in place of a key's id.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq as _;
use tercet_queue_directory::Trust;

const TOKEN_PREFIX: &str = "session.";
/// Longer tokens are not decoded.
const MAX_TOKEN_BYTES: usize = 4_096;

/// The values of some claims of a token of OpenID Connect.
pub(crate) type Claims = BTreeMap<String, Vec<String>>;

/// What a token says.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Session {
    /// The id of the role.
    pub(crate) role: String,
    /// The program or the person, as their issuer names them.
    pub(crate) subject: String,
    /// What the trust of the role is compared with, at each call.
    pub(crate) claims: Claims,
    /// The `AccessKeyId` that belongs to the token.
    pub(crate) key_id: String,
    /// Milliseconds since the Unix epoch.
    pub(crate) expires_ms: u64,
}

/// A session with what a client needs to use it.
pub(crate) struct SessionCredentials {
    pub(crate) session: Session,
    pub(crate) token: String,
    pub(crate) secret: String,
}

impl Session {
    /// Only the claims are compared. Lowering a role's longest duration does not end a running
    /// session, because an SDK renews its session by the clock, and never after an error.
    pub(super) fn is_trusted_by(&self, trust: &Trust) -> bool {
        trust.admits(|claim| self.claims.get(claim).into_iter().flatten().map(String::as_str))
    }

    /// Whether a text is meant as a token, and not as the id of a key pair.
    pub(crate) fn is_token(text: &str) -> bool {
        text.starts_with(TOKEN_PREFIX)
    }

    /// What a token claims. Nothing is verified.
    pub(crate) fn claimed_by(token: &str) -> Option<Self> {
        if token.len() > MAX_TOKEN_BYTES {
            return None;
        }

        let (payload, _signature) = token.strip_prefix(TOKEN_PREFIX)?.split_once('.')?;
        let json = URL_SAFE_NO_PAD.decode(payload).ok()?;
        serde_json::from_slice(&json).ok()
    }

    pub(crate) fn sign(self, role_secret: &str) -> SessionCredentials {
        let json = serde_json::to_string(&self).expect("texts and a number serialize");
        let key = hmac::Key::new(hmac::HMAC_SHA256, role_secret.as_bytes());
        let [signature, secret] = ["token", "secret"].map(|purpose| {
            URL_SAFE_NO_PAD.encode(hmac::sign(&key, format!("{purpose}{json}").as_bytes()))
        });

        let token = format!("{TOKEN_PREFIX}{}.{signature}", URL_SAFE_NO_PAD.encode(&json));
        SessionCredentials { session: self, token, secret }
    }

    /// The secret of this session, if `token` is its token under `role_secret`.
    pub(super) fn verify(&self, token: &str, role_secret: &str) -> Option<String> {
        let signed = self.clone().sign(role_secret);
        let is_authentic = bool::from(signed.token.as_bytes().ct_eq(token.as_bytes()));
        if is_authentic { Some(signed.secret) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_holds_only_unchanged_and_under_the_secret_of_its_role() {
        let session = Session {
            role: "role/web".to_owned(),
            subject: "ann".to_owned(),
            claims: Claims::new(),
            key_id: "ASIA1".to_owned(),
            expires_ms: 5,
        };
        let SessionCredentials { token, secret, .. } = session.clone().sign("role's");
        let verify = |token: &str, key| Session::claimed_by(token)?.verify(token, key);
        assert_eq!((verify(&token, "role's"), verify(&token, "other")), (Some(secret), None));
        let longer = Session { expires_ms: 6, ..session }.sign("guess").token;
        let (claims, _) = longer.rsplit_once('.').expect("it has a signature");
        let (_, signature) = token.rsplit_once('.').expect("it has a signature");
        assert_eq!(verify(&format!("{claims}.{signature}"), "role's"), None);
    }
}
