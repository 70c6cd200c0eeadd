//! OpenID Connect: a token of an issuer that the operator has named is exchanged for a session of a
//! role. Programs do that through STS's `AssumeRoleWithWebIdentity` or with each call of gRPC, and
//! people through the console.
//!
//! ```text
//!  token ─> its issuer's keys ─> Identity ─> the trust of a role ─> session; see `service/access/session.rs`
//! ```
//!
//! The calls need no credential, so each address has a budget for them, and no call makes a node
//! ask an issuer for its keys more often than every few seconds.

mod config;
mod identity;
mod issuer;
mod signatures;

use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use tercet_queue_directory::Trust;
use tercet_telemetry::{AuditEvent, AuditKind};

pub use self::config::IssuerConfig;
pub(crate) use self::identity::Identity;
pub(crate) use self::issuer::{Issuer, IssuerSetupError, SignInCode};
use crate::service::{KeyError, KeyRing, Origin, RateLimits, SessionCredentials};

/// Token exchanges per second that one node allows for one address.
const EXCHANGES_PER_S: u32 = 100;
/// Source: the parameter `WebIdentityToken` of STS.
const MAX_TOKEN_BYTES: usize = 20_000;
/// The length of a session if the client names none, and if its role allows it. Source: STS.
const DEFAULT_SESSION_S: u32 = 3_600;
/// How soon an issuer that has failed is asked again.
const RETRY_PAUSE: Duration = Duration::from_secs(15);

/// Why a token gives no session. The texts quote nothing from the token but its issuer and its
/// verified claims.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OidcError {
    #[error("the token is invalid: {0}")]
    Invalid(String),
    #[error("the token has expired")]
    Expired,
    /// The node's log has the reason.
    #[error("the issuer of the token does not answer this node, whose log has the reason; retry")]
    Unreachable,
    #[error("{0}")]
    Denied(String),
    #[error("the role allows sessions of at most {max_s} seconds")]
    TooLong { max_s: u32 },
    #[error("this address has assumed roles too often; retry")]
    Throttled,
    #[error("the node is not ready to check roles; retry")]
    NotReady,
}

/// The issuers of a node, and the roles that trust them.
pub(crate) struct Federation {
    issuers: Vec<Issuer>,
    keys: Arc<KeyRing>,
    budget: RateLimits,
}

impl Federation {
    /// Fails if a file that an issuer's settings name cannot be used. No issuer is contacted yet.
    pub(crate) fn new(
        configs: &[IssuerConfig],
        keys: Arc<KeyRing>,
    ) -> Result<Self, IssuerSetupError> {
        let issuers = configs.iter().cloned().map(Issuer::new).collect::<Result<_, _>>()?;
        Ok(Self { issuers, keys, budget: RateLimits::new(EXCHANGES_PER_S) })
    }

    /// Fetches the keys of each issuer periodically, so that a wrong setting or an outage shows
    /// before a program needs a session. `report` gets the warnings for the operator. It never
    /// ends, unless there is no issuer.
    pub(crate) async fn watch_issuers(&self, report: impl Fn(Vec<String>)) {
        if self.issuers.is_empty() {
            return;
        }

        loop {
            let results = futures::future::join_all(self.issuers.iter().map(Issuer::refresh)).await;
            let mut warnings = Vec::new();
            for (issuer, result) in self.issuers.iter().zip(results) {
                if let Err(error) = result {
                    let url = &issuer.config().url;
                    warnings.push(format!("cannot read the keys of the issuer {url}: {error}"));
                }
            }

            let pause = if warnings.is_empty() { issuer::REFRESH_AFTER } else { RETRY_PAUSE };
            report(warnings);
            tokio::time::sleep(pause).await;
        }
    }

    /// The issuer at which people sign in to the console.
    pub(crate) fn console_issuer(&self) -> Option<&Issuer> {
        self.issuers.iter().find(|issuer| issuer.config().console.is_some())
    }

    /// Counts a token exchange against the rate limit of the client's address. Fails with
    /// `Throttled` if that is exceeded.
    pub(crate) fn admit(&self, origin: Origin) -> Result<(), OidcError> {
        let address = origin.address.map(|address| address.to_string()).unwrap_or_default();
        self.budget.count_call(&address.into()).map_err(|_| OidcError::Throttled)
    }

    /// Checks the signature and the times of a token, and writes a failure to the audit log. Fails
    /// with `Invalid` or `Expired` for a bad token, and with `Unreachable` if the keys of its
    /// issuer cannot be fetched.
    pub(crate) async fn verify(&self, origin: Origin, token: &str) -> Result<Identity, OidcError> {
        let verified = match self.issuer_of(token) {
            Ok(issuer) => issuer.verify(token).await,
            Err(error) => Err(error),
        };
        verified.inspect_err(|error| self.keys.log_failure(origin, "", &error.to_string()))
    }

    /// The issuer that a token claims to be from. The token is not verified yet.
    fn issuer_of(&self, token: &str) -> Result<&Issuer, OidcError> {
        #[derive(Deserialize)]
        struct Claimed {
            iss: String,
        }

        const NOT_A_JWT: &str = "it is not a JWT with an issuer";
        if token.len() > MAX_TOKEN_BYTES {
            return Err(invalid(NOT_A_JWT));
        }
        let Ok(Claimed { iss }) = jsonwebtoken::dangerous::insecure_decode_claims(token) else {
            return Err(invalid(NOT_A_JWT));
        };

        let issuer = self.issuers.iter().find(|issuer| issuer.config().url == iss);
        issuer.ok_or_else(|| {
            let reason =
                format!("its issuer {iss:.200} is not among the --oidc-issuer of this node");
            invalid(&reason.replace(char::is_control, ""))
        })
    }

    /// Begins a session of the role `id`, and writes that to the audit log. Fails with `Denied` if
    /// no such role trusts the identity, with `TooLong` if the role does not allow `duration_s`,
    /// and with `NotReady` if this node cannot read its roles yet, or may lack the role.
    pub(crate) fn assume(
        &self,
        origin: Origin,
        identity: &Identity,
        id: &str,
        duration_s: Option<u32>,
    ) -> Result<SessionCredentials, OidcError> {
        let result = match self.begin_session(identity, id, duration_s) {
            Err(OidcError::Denied(_)) if self.keys.may_be_behind() => Err(OidcError::NotReady),
            result => result,
        };

        let event = AuditEvent {
            caller: identity.name(),
            address: origin.address,
            operation: "AssumeRole".to_owned(),
            subject: id.to_owned(),
            details: String::new(),
            outcome: if result.is_ok() { "done" } else { "refused" },
            error: result.as_ref().err().map(ToString::to_string),
        };
        event.log(if result.is_ok() { AuditKind::Read } else { AuditKind::Failure });
        result
    }

    fn begin_session(
        &self,
        identity: &Identity,
        id: &str,
        duration_s: Option<u32>,
    ) -> Result<SessionCredentials, OidcError> {
        let trust = self.keys.trust_of(id).map_err(|error| role_refusal(error, id, identity))?;
        if !identity.is_trusted_by(&trust) {
            return Err(role_refusal(KeyError::Unknown, id, identity));
        }

        let max_s = trust.max_session_s;
        let duration_s = duration_s.unwrap_or(DEFAULT_SESSION_S.min(max_s));
        if duration_s > max_s {
            return Err(OidcError::TooLong { max_s });
        }

        self.keys
            .begin_session(id, &identity.name(), identity.claims_for(&trust), duration_s)
            .map_err(|error| role_refusal(error, id, identity))
    }

    /// The roles that trust an identity. Fails with `NotReady` if this node cannot read its roles
    /// yet, or if it finds none and may be behind.
    pub(crate) fn roles_of(&self, identity: &Identity) -> Result<Vec<(String, Trust)>, OidcError> {
        let mut roles = self.keys.roles().map_err(|_| OidcError::NotReady)?;
        roles.retain(|(_, trust)| identity.is_trusted_by(trust));
        if roles.is_empty() && self.keys.may_be_behind() {
            return Err(OidcError::NotReady);
        }
        Ok(roles)
    }
}

/// A missing role and a role that does not trust the identity get the same error.
fn role_refusal(error: KeyError, id: &str, identity: &Identity) -> OidcError {
    match error {
        KeyError::NotReady => OidcError::NotReady,
        _ => {
            OidcError::Denied(format!("no role {id:.100} trusts {identity}; see: tercet role list"))
        }
    }
}

fn invalid(reason: &str) -> OidcError {
    OidcError::Invalid(reason.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::test_node::TestNode;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_node_that_is_not_ready_does_not_deny_a_role_that_it_lacks() {
        // The node can read its directory, but it gets no data key and so never becomes ready.
        let (test_node, config) = TestNode::starting();
        let node = test_node.service.node();
        node.open_shards(&config).await.expect("the shards open");
        let keys = Arc::new(KeyRing::new(Arc::clone(node), None, false, 0));
        let readable = async {
            while keys.trust_of("role/new").err() != Some(KeyError::Unknown) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), readable).await.expect("the directory opens");

        let federation = Federation::new(&[], keys).expect("there is no issuer");
        let identity = Identity(serde_json::Map::new());
        let assumed = federation.assume(Origin::LOCAL, &identity, "role/new", None);
        assert_eq!(assumed.err(), Some(OidcError::NotReady));
        assert_eq!(federation.roles_of(&identity).err(), Some(OidcError::NotReady));
    }
}
