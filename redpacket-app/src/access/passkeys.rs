//! Passkeys (WebAuthn). A signed-in user adds a passkey, and can then use it to sign in without a
//! username.
//!
//! A registration or sign-in (a *ceremony*, in WebAuthn's terms) takes two requests, which may
//! reach different nodes. So no node stores its state: the state is signed, and the client returns
//! it with the second request. A passkey records the time of its last challenge, so a challenge
//! cannot be replayed.

use std::fmt::Display;
use std::str::FromStr;

use axum::http::Uri;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use redpacket_packets::limits::MAX_PASSKEYS;
use redpacket_packets::{Login, Passkey, UserId};
use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tercet_machine::{Layout, Tagged, TimestampMs};
use tercet_replica::{WallClock, system_wall_clock};
use webauthn_rp::bin::{Decode as _, Encode as _};
use webauthn_rp::request::auth::AuthenticationVerificationOptions;
use webauthn_rp::request::register::{
    CredProtect, PublicKeyCredentialUserEntity, RegistrationVerificationOptions, UserHandle,
    Username,
};
use webauthn_rp::request::{AsciiDomain, PublicKeyCredentialDescriptor, RpId};
use webauthn_rp::response::register::{DynamicState, StaticState};
use webauthn_rp::response::{AuthTransports, CredentialId};
use webauthn_rp::{
    AuthenticatedCredential, DiscoverableAuthentication16, DiscoverableAuthenticationServerState,
    DiscoverableCredentialRequestOptions, PublicKeyCredentialCreationOptions, Registration,
    RegistrationServerState,
};

use crate::access::Access;
use crate::access::logins::{Logins, device_name};
use crate::access::session::UserSession;
use crate::access::sign_in::check_unchanged;
use crate::failure::{Failure, RequestError};
use crate::keys::SigningKeys;
use crate::sets::Sets;

/// The purpose for which the state of a sign-in is signed.
const SIGN_IN_PURPOSE: &[u8] = b"sign in";

/// The address at which browsers reach the page, such as `https://pay.example.com`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicOrigin {
    pub(crate) url: String,
    host: String,
}

/// The text is not an origin that passkeys can be bound to.
#[derive(Debug, thiserror::Error)]
#[error(
    "write https://NAME[:PORT] or http://localhost:PORT, without a path or a default port; \
     browsers allow no passkeys on IP addresses"
)]
pub struct InvalidOrigin;

impl FromStr for PublicOrigin {
    type Err = InvalidOrigin;

    fn from_str(text: &str) -> Result<Self, InvalidOrigin> {
        let url = text.trim_end_matches('/').to_ascii_lowercase();
        let uri: Uri = url.parse().unwrap_or_default();
        let host = uri.host().unwrap_or_default().to_owned();
        let is_domain_name = !host.starts_with('[')
            && host.parse::<std::net::IpAddr>().is_err()
            && AsciiDomain::try_from(host.clone()).is_ok();

        // The text must be exactly the origin as a browser writes it.
        let scheme =
            if url.starts_with("http://") && host == "localhost" { "http" } else { "https" };
        let port = match uri.port_u16() {
            None | Some(443) => String::new(),
            Some(port) => format!(":{port}"),
        };
        if !is_domain_name || url != format!("{scheme}://{host}{port}") {
            return Err(InvalidOrigin);
        }
        Ok(Self { url, host })
    }
}

/// The first step of a ceremony.
#[derive(Serialize)]
pub(crate) struct PasskeyChallenge {
    /// The argument for the browser's `navigator.credentials` call.
    options: Value,
    /// The signed [`CeremonyState`], which the client returns with the second request.
    ceremony: String,
}

/// The state that the first request of a ceremony passes to the second one.
#[derive(bilrost::Message)]
struct CeremonyState {
    #[bilrost(1)]
    issued: TimestampMs,
    /// The encoded server state of `webauthn_rp`.
    #[bilrost(2)]
    state: Bytes,
}

impl Tagged for CeremonyState {}

/// Registers and verifies passkeys: the *relying party* of WebAuthn.
pub(crate) struct Passkeys {
    origin: Option<PublicOrigin>,
    key: SigningKeys,
    clock: WallClock,
}

impl Passkeys {
    pub(crate) fn new(origin: Option<PublicOrigin>, key: SigningKeys) -> Self {
        Self { origin, key, clock: system_wall_clock() }
    }

    /// Begins a passkey registration. The caller must have confirmed the password. Refuses:
    /// `PasskeysUnavailable`, `TooManyPasskeys`.
    pub(crate) fn begin_registration(
        &self,
        user: UserId,
        login: &Login,
    ) -> Result<PasskeyChallenge, Failure> {
        let (_, relying_party) = self.relying_party()?;
        check_passkey_limit(login)?;

        let handle = UserHandle::from(user.0.to_be_bytes());
        let name = Username::try_from(login.username.as_str()).map_err(rejected)?;
        let entity = PublicKeyCredentialUserEntity { name, id: &handle, display_name: None };
        let existing = login.passkeys.iter().filter_map(|passkey| {
            let id = CredentialId::try_from(passkey.id.to_vec()).ok()?;
            Some(PublicKeyCredentialDescriptor { id, transports: AuthTransports::NONE })
        });
        let mut options =
            PublicKeyCredentialCreationOptions::passkey(&relying_party, entity, existing.collect());
        // Many phones lack this extension. Each sign-in requires user verification anyway.
        options.extensions.cred_protect = CredProtect::None;

        let (server, client) = options.start_ceremony().map_err(rejected)?;
        // Bind the ceremony to the password hash, so that a password change invalidates it.
        let ceremony = self.sign(&login.password_hash, server.encode().map_err(rejected)?);
        Ok(PasskeyChallenge { options: json!(client), ceremony })
    }

    /// Verifies and stores a new passkey. Refuses: `PasskeyRejected`, `TooManyPasskeys`.
    pub(crate) async fn finish_registration(
        &self,
        logins: &Logins,
        user: UserId,
        ceremony: &str,
        credential: &Value,
        device: &str,
    ) -> Result<(), Failure> {
        let password_hash = logins.get(user).await?.password_hash;
        let ceremony = self.verify(&password_hash, ceremony)?;
        let passkey = self.verify_registration(user, &ceremony, credential, device)?;

        let update = logins.update(user, |login, _| {
            check_unchanged(login, &password_hash)?;
            if login.passkeys.iter().all(|existing| existing.id != passkey.id) {
                check_passkey_limit(login)?;
                login.passkeys.push(passkey.clone());
            }
            Ok(())
        });
        update.await
    }

    fn verify_registration(
        &self,
        user: UserId,
        ceremony: &CeremonyState,
        credential: &Value,
        device: &str,
    ) -> Result<Passkey, Failure> {
        let (origin, relying_party) = self.relying_party()?;
        let server =
            RegistrationServerState::<16>::decode(&ceremony.state[..]).map_err(rejected)?;
        let registration =
            Registration::from_json_relaxed(credential.to_string().as_bytes()).map_err(rejected)?;

        let options = RegistrationVerificationOptions::<&str, &str> {
            allowed_origins: &[origin],
            error_on_unsolicited_extensions: false,
            ..RegistrationVerificationOptions::default()
        };
        let verified = server.verify(&relying_party, &registration, &options).map_err(rejected)?;
        let (id, _, handle, public_key, state, _) = verified.into_parts();
        if handle != UserHandle::from(user.0.to_be_bytes()) {
            return Err(rejected("the ceremony belongs to another user"));
        }

        let Ok(public_key) = public_key.encode();
        let Ok(state) = state.encode();
        Ok(Passkey {
            id: Bytes::copy_from_slice(id.as_ref()),
            public_key: public_key.into(),
            state: Bytes::copy_from_slice(&state),
            device: device_name(device),
            created: ceremony.issued,
            last_challenge: TimestampMs(0),
        })
    }

    /// Begins a sign-in. Refuses: `PasskeysUnavailable`.
    pub(crate) fn begin_sign_in(&self) -> Result<PasskeyChallenge, Failure> {
        let (_, relying_party) = self.relying_party()?;
        let options = DiscoverableCredentialRequestOptions::passkey(&relying_party);
        let (server, client) = options.start_ceremony().map_err(rejected)?;
        let ceremony = self.sign(SIGN_IN_PURPOSE, server.encode().map_err(rejected)?);
        Ok(PasskeyChallenge { options: json!(client), ceremony })
    }

    /// Verifies the signature of a passkey and begins a session. Refuses: `PasskeyRejected`.
    pub(crate) async fn finish_sign_in(
        &self,
        sets: &Sets,
        ceremony: &str,
        credential: &Value,
        device: &str,
    ) -> Result<UserSession, Failure> {
        let ceremony = self.verify(SIGN_IN_PURPOSE, ceremony)?;
        let response =
            DiscoverableAuthentication16::from_json_relaxed(credential.to_string().as_bytes())
                .map_err(rejected)?;
        let Ok(handle) = response.response().user_handle().encode();
        let user = UserId(u128::from_be_bytes(handle));
        let id = Bytes::copy_from_slice(response.raw_id().as_ref());

        if !sets.exists(user.set()).await? {
            return Err(rejected("unknown passkey"));
        }
        let set = sets.home::<Access>(user.set()).await?;

        let session = set.logins.begin_session(user, device, |login| {
            let passkey = login.passkeys.iter_mut().find(|passkey| passkey.id == id);
            let passkey = passkey.ok_or_else(|| rejected("unknown passkey"))?;
            self.verify_sign_in(passkey, &ceremony, &response)
        });
        session.await
    }

    /// Verifies a signature, and updates the passkey's counter and last challenge.
    fn verify_sign_in(
        &self,
        passkey: &mut Passkey,
        ceremony: &CeremonyState,
        response: &DiscoverableAuthentication16,
    ) -> Result<(), Failure> {
        let (origin, relying_party) = self.relying_party()?;
        if ceremony.issued <= passkey.last_challenge {
            return Err(rejected("the challenge was used before"));
        }

        let server =
            DiscoverableAuthenticationServerState::decode(&ceremony.state[..]).map_err(rejected)?;
        let state = <[u8; 7]>::try_from(&passkey.state[..]).map_err(rejected)?;
        let mut credential = AuthenticatedCredential::new(
            response.raw_id(),
            response.response().user_handle(),
            StaticState::decode(&passkey.public_key[..]).map_err(rejected)?,
            DynamicState::decode(state).map_err(rejected)?,
        )
        .map_err(rejected)?;

        let options = AuthenticationVerificationOptions::<&str, &str> {
            allowed_origins: &[origin],
            error_on_unsolicited_extensions: false,
            ..AuthenticationVerificationOptions::default()
        };
        server.verify(&relying_party, response, &mut credential, &options).map_err(rejected)?;

        let Ok(state) = credential.dynamic_state().encode();
        passkey.state = Bytes::copy_from_slice(&state);
        passkey.last_challenge = ceremony.issued;
        Ok(())
    }

    /// The origin and id of the relying party. Refuses: `PasskeysUnavailable`.
    fn relying_party(&self) -> Result<(&str, RpId), Failure> {
        let origin = self.origin.as_ref().ok_or(RequestError::PasskeysUnavailable)?;
        let domain = AsciiDomain::try_from(origin.host.clone()).map_err(rejected)?;
        Ok((&origin.url, RpId::Domain(domain)))
    }

    /// Signs the state of a ceremony. [`Self::verify`] accepts the result only with the same
    /// `purpose`.
    fn sign(&self, purpose: &[u8], state: Vec<u8>) -> String {
        let body = CeremonyState { issued: TimestampMs((self.clock)()), state: state.into() };
        let body = body.to_bytes();
        let signature = self.key.sign(&[&Sha256::digest(purpose), &body]);
        URL_SAFE_NO_PAD.encode([&signature[..], &body].concat())
    }

    fn verify(&self, purpose: &[u8], ceremony: &str) -> Result<CeremonyState, Failure> {
        let bytes = URL_SAFE_NO_PAD.decode(ceremony).map_err(rejected)?;
        let body = match bytes.split_first_chunk::<32>() {
            Some((signature, body))
                if self.key.verifies(&[&Sha256::digest(purpose), body], signature) =>
            {
                body
            }
            _ => return Err(rejected("the ceremony has a wrong signature")),
        };
        CeremonyState::from_bytes(&Bytes::copy_from_slice(body)).map_err(rejected)
    }
}

/// Refuses: `TooManyPasskeys`.
fn check_passkey_limit(login: &Login) -> Result<(), RequestError> {
    if login.passkeys.len() < MAX_PASSKEYS { Ok(()) } else { Err(RequestError::TooManyPasskeys) }
}

/// The refusal `PasskeyRejected`. The reason is only logged, because it could reveal whether a
/// passkey exists.
fn rejected(reason: impl Display) -> Failure {
    tracing::debug!(%reason, "a passkey was rejected");
    RequestError::PasskeyRejected.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_is_an_https_domain_or_localhost() {
        for (text, expected) in [
            ("https://Pay.example.com/", Some("https://pay.example.com")),
            ("https://pay.example.com:8443", Some("https://pay.example.com:8443")),
            ("http://localhost:7110", Some("http://localhost:7110")),
            ("http://pay.example.com", None),
            ("https://pay.example.com/app", None),
            ("https://192.0.2.1", None),
            ("https://[::1]", None),
            ("pay.example.com", None),
            ("", None),
        ] {
            let url = text.parse::<PublicOrigin>().ok().map(|origin| origin.url);
            assert_eq!(url.as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn ceremony_is_valid_for_one_purpose_and_one_cluster() {
        let [ours, theirs] = [1, 2].map(|key| {
            Passkeys::new(None, crate::keys::ClusterKeys::derived_from(&[key]).passkeys)
        });
        let ceremony = ours.sign(b"one", vec![7]);
        assert_eq!(ours.verify(b"one", &ceremony).map(|state| state.state), Ok(vec![7].into()));
        assert!(ours.verify(b"two", &ceremony).is_err());
        assert!(theirs.verify(b"one", &ceremony).is_err());
        assert!(ours.verify(b"one", &ceremony[4..]).is_err());
    }
}
