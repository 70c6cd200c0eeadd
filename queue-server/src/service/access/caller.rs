//! The authenticated client of a call. A protocol creates a [`Caller`], and the service uses it to
//! check permissions, to apply the rate limit and to write the audit log.

use std::sync::Arc;

use tercet_machine::key_hash;
use tercet_proto::credentials::Credentials;

use crate::service::access::key_ring::KeyRing;
use crate::service::access::permissions::RequiredPermission;
use crate::service::error::ServiceResult;

/// The session owner that all callers without a key pair share. See [`Caller::session_owner`].
const KEYLESS_OWNER: u64 = 1;
const DEFAULT_PROTOCOL: &str = "grpc";

/// A client of the service.
#[derive(Clone)]
pub(crate) struct Caller {
    name: Arc<str>,
    protocol: &'static str,
    /// A caller without a key may do everything.
    key: Option<Arc<AuthenticatedKey>>,
}

/// A key pair that was valid when the caller was authenticated. It is checked again at each use,
/// because it may be rotated or revoked meanwhile.
struct AuthenticatedKey {
    keys: Arc<KeyRing>,
    credentials: Credentials,
}

impl Caller {
    /// A caller that needs no key pair. `name` identifies it in the audit log.
    pub(crate) fn keyless(name: &str) -> Self {
        Self { name: name.into(), protocol: DEFAULT_PROTOCOL, key: None }
    }

    /// Authenticates a caller by its key pair. Refuses: `KeyWrong`.
    pub(crate) fn with_key(keys: &Arc<KeyRing>, credentials: Credentials) -> ServiceResult<Self> {
        if keys.accepts_any_key() {
            return Ok(Self::keyless("dev"));
        }
        keys.authorize(&credentials, &RequiredPermission::AnyKey)?;
        let (keys, name) = (Arc::clone(keys), credentials.id().into());
        let key = AuthenticatedKey { keys, credentials };
        Ok(Self { name, protocol: DEFAULT_PROTOCOL, key: Some(Arc::new(key)) })
    }

    /// Sets the label `protocol` of the caller's requests in the metrics. The default is `grpc`.
    pub(crate) fn with_protocol(self, protocol: &'static str) -> Self {
        Self { protocol, ..self }
    }

    pub(in crate::service) const fn protocol(&self) -> &'static str {
        self.protocol
    }

    /// The caller's name in the audit log. For a caller with a key pair, this is the pair's id.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn has_key(&self) -> bool {
        self.key.is_some()
    }

    /// Counts a call against the rate limit of the key pair. Errors: `RateLimited`.
    pub(crate) fn count_call(&self) -> ServiceResult<()> {
        let Some(key) = &self.key else { return Ok(()) };
        key.keys.count_call(&self.name)
    }

    /// Refuses: `KeyWrong` if the key pair was revoked, or `PermissionDenied`.
    pub(crate) fn authorize(&self, needed: &RequiredPermission<'_>) -> ServiceResult<()> {
        let Some(key) = &self.key else { return Ok(()) };
        key.keys.authorize(&key.credentials, needed)
    }

    /// The number that a shard stores as the owner of this caller's sessions. Only the owner
    /// of a session can send requests in it.
    pub(in crate::service) fn session_owner(&self) -> u64 {
        self.key.as_ref().map_or(KEYLESS_OWNER, |key| key_hash(key.credentials.id().as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use tercet_queue_core::{Grant, Permission};

    use super::*;
    use crate::service::access::key_ring::pair;
    use crate::service::error::{ServiceError, ServiceRefusal};

    fn keys() -> KeyRing {
        KeyRing::of(vec![pair(
            "AKIDx",
            "key",
            vec![Grant { pattern: "or*".to_owned(), permissions: Permission::Send as u8 }],
        )])
    }

    fn caller(keys: KeyRing) -> Caller {
        Caller::with_key(&Arc::new(keys), Credentials::new("AKIDx", "key"))
            .expect("the key pair is valid")
    }

    #[test]
    fn a_permission_is_checked_at_each_use() {
        let caller = caller(keys());
        let lacks = |what: &str| {
            ServiceRefusal::PermissionDenied.because(format!("the key pair lacks the {what}"))
        };
        for (permission, queue, expected) in [
            (Permission::Send, "orders", Ok(())),
            (Permission::Send, "bills", Err(lacks(r#"send permission on "bills""#))),
            (Permission::Receive, "orders", Err(lacks(r#"receive permission on "orders""#))),
            (Permission::Manage, "", Err(lacks(r#"manage permission on "*""#))),
        ] {
            let needed = RequiredPermission::one(permission, queue);
            assert_eq!(caller.authorize(&needed), expected, "{needed:?}");
        }
        let key = caller.key.expect("the caller has a key");
        let keys = Arc::new(KeyRing::of(Vec::new()));
        let revoked = AuthenticatedKey { keys, credentials: key.credentials.clone() };
        let revoked = Caller { key: Some(Arc::new(revoked)), ..Caller::keyless("AKIDx") };
        let refused = revoked.authorize(&RequiredPermission::AnyKey);
        assert_eq!(refused, Err(ServiceRefusal::KeyWrong.into()));
    }

    #[test]
    fn a_key_pair_over_its_rate_is_limited() {
        let caller = caller(keys().limited(1));
        // Even on a slow machine, two of a thousand calls fall within the same second.
        let refused = (0..1_000).find_map(|_| caller.count_call().err());
        assert!(matches!(refused, Some(ServiceError::RateLimited { .. })));
        let keyless = Caller::keyless("loopback");
        assert!((0..1_000).all(|_| keyless.count_call().is_ok()));
    }
}
