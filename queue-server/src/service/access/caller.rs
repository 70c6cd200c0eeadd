//! The authenticated client of a call. A protocol creates a [`Caller`], and the service uses it to
//! check permissions, to apply the rate limit and to write the audit log.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tercet_machine::key_hash;
use tercet_proto::queue::v1::NameScope;
use tercet_queue_core::{Creator, EncryptedSecret};
use tercet_queue_directory::{KeyPair, Permission};
use tercet_telemetry::{AuditKind, CallId};

use crate::service::access::audit_log::AuditEntry;
use crate::service::access::key_ring::KeyRing;
use crate::service::access::permissions::RequiredPermission;
use crate::service::access::session::Session;
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};

/// The session owner that all callers without a key pair share. See [`Caller::session_owner`].
const KEYLESS_OWNER: u64 = 1;

/// The name of all callers of a test server that accepts any key.
pub(crate) const DEV_CALLER: &str = "dev";

/// How a call has reached the node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    /// The label `protocol` in the metrics.
    pub(crate) protocol: &'static str,
    /// The client's address.
    pub(crate) address: Option<IpAddr>,
    /// Whether the client has used TLS.
    pub(crate) has_tls: bool,
    /// What the client sees in its response, and an operator in the log.
    pub(crate) request_id: CallId,
}

impl Origin {
    /// A call of the server itself.
    pub(crate) const LOCAL: Self =
        Self { protocol: "grpc", address: None, has_tls: true, request_id: CallId::number(0) };
}

/// A client of the service.
#[derive(Clone)]
pub(crate) struct Caller {
    name: Arc<str>,
    pub(crate) origin: Origin,
    /// A caller without a key may do everything.
    key: Option<Arc<AuthenticatedKey>>,
    /// See [`Self::expecting`].
    expected_refusal: Option<ExpectedRefusal>,
}

/// Selects the refusals that are no failure for a protocol.
pub(crate) type ExpectedRefusal = fn(&ServiceError) -> bool;

/// The secret that the caller has proved to know. It is checked again at each use, because the key
/// pair may be rotated, be revoked or expire meanwhile.
struct AuthenticatedKey {
    keys: Arc<KeyRing>,
    secret: EncryptedSecret,
    /// Set if the caller has assumed a role.
    session: Option<Session>,
}

impl Caller {
    /// A caller that needs no key pair. `name` identifies it in the audit log.
    pub(crate) fn keyless(name: &str, origin: Origin) -> Self {
        Self { name: name.into(), origin, key: None, expected_refusal: None }
    }

    pub(super) fn with_key(
        keys: Arc<KeyRing>,
        id: &str,
        secret: EncryptedSecret,
        session: Option<Session>,
        origin: Origin,
    ) -> Self {
        Self {
            name: id.into(),
            origin,
            key: Some(Arc::new(AuthenticatedKey { keys, secret, session })),
            expected_refusal: None,
        }
    }

    /// The same caller for another request that proves the same secret. Returns `None` if that
    /// secret is no longer valid.
    pub(crate) fn renew(self, origin: Origin) -> Option<Self> {
        if self.with_pair(|_| ()).is_err() {
            return None;
        }
        Some(Self { origin, ..self })
    }

    /// The same caller, for a call whose refusal the client does not see. For example, SQS reports
    /// success for the creation of a queue that exists. The logs then show no failure either.
    pub(crate) fn expecting(&self, refusal: ExpectedRefusal) -> Self {
        Self { expected_refusal: Some(refusal), ..self.clone() }
    }

    /// Whether this is the refusal of [`Self::expecting`].
    pub(crate) fn expects(&self, error: &ServiceError) -> bool {
        self.expected_refusal.is_some_and(|is_expected| is_expected(error))
    }

    /// The name under which the caller's rate limit and load are counted. For a caller with a key
    /// pair or a role, this is its id.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn session(&self) -> Option<&Session> {
        self.key.as_ref()?.session.as_ref()
    }

    /// The caller in the audit log: its name, and who has assumed the role.
    pub(crate) fn audit_name(&self) -> String {
        match self.session() {
            Some(session) => format!("{} as {}", session.subject, session.role),
            None => self.name().to_owned(),
        }
    }

    /// This caller, as it is recorded in a flow or a key pair that it creates. Refuses: `KeyWrong`.
    pub(in crate::service) fn as_creator(&self) -> ServiceResult<Creator> {
        let creator = self.with_pair(|pair| Creator {
            credential: pair.id.clone(),
            person: self.session().map_or(&pair.name, |session| &session.subject).clone(),
        });
        Ok(creator?.unwrap_or_default())
    }

    /// As [`Self::authorize`], without an error and an entry in the audit log.
    pub(crate) fn has(&self, needed: &RequiredPermission<'_>) -> bool {
        self.is_allowed_if(|pair| needed.check(pair).is_ok())
    }

    pub(crate) fn has_key(&self) -> bool {
        self.key.is_some()
    }

    /// Counts a call against the rate limit of the key pair. Errors: `RateLimited`.
    pub(crate) fn count_call(&self) -> ServiceResult<()> {
        let Some(key) = &self.key else { return Ok(()) };
        key.keys.count_call(&self.name)
    }

    /// As [`Self::count_call`], but waits for up to `max_wait`. Returns whether the call may run.
    pub(in crate::service) async fn take_turn(&self, max_wait: Duration) -> bool {
        let Some(key) = &self.key else { return true };
        key.keys.take_turn(&self.name, max_wait).await
    }

    /// Returns `None` for a caller without a key pair. Refuses: `KeyWrong`.
    pub(crate) fn with_pair<T>(
        &self,
        inspect: impl FnOnce(&KeyPair) -> T,
    ) -> ServiceResult<Option<T>> {
        let Some(key) = &self.key else { return Ok(None) };

        let inspected =
            key.keys.with_valid_pair(&self.name, &key.secret, key.session.as_ref(), inspect)?;
        Ok(Some(inspected))
    }

    /// Whether the caller has a permission on a name.
    pub(crate) fn may(&self, permission: Permission, name: &str) -> bool {
        self.is_allowed_if(|pair| pair.allows(permission, name))
    }

    fn is_allowed_if(&self, allows: impl FnOnce(&KeyPair) -> bool) -> bool {
        match self.with_pair(allows) {
            Ok(Some(is_allowed)) => is_allowed,
            // A caller without a key may do everything, and one whose key is no longer valid
            // nothing.
            Ok(None) => true,
            Err(_) => false,
        }
    }

    /// Checks the permission for an operation, and writes a refusal to the audit log.
    ///
    /// Refuses: `KeyWrong` if the key pair was revoked, or `PermissionDenied`.
    pub(crate) fn authorize(
        &self,
        operation: &str,
        needed: &RequiredPermission<'_>,
    ) -> ServiceResult<()> {
        let checked = match self.with_pair(|pair| needed.check(pair)) {
            Ok(Some(checked)) => checked,
            Ok(None) => Ok(()),
            Err(error) => Err(error),
        };

        if let Err(denial) = &checked {
            AuditEntry::new(self, operation, needed.shown_name(), AuditKind::Failure)
                .finish(Some(denial));
        }
        checked
    }

    /// Sets a request's scope to the names on which the caller has one of the permissions. `None`
    /// is all.
    pub(in crate::service) fn set_scope(
        &self,
        scope: &mut Option<NameScope>,
        permissions: &[Permission],
    ) -> ServiceResult<()> {
        if scope.is_some() {
            return Err(ServiceRefusal::ValueMissing.because("only the server sets the scope"));
        }

        let patterns = self.with_pair(|pair| {
            permissions.iter().flat_map(|it| pair.patterns(*it)).map(str::to_owned).collect()
        })?;
        *scope = patterns.map(|patterns| NameScope { patterns });
        Ok(())
    }

    /// The number that a shard stores as the owner of this caller's sessions. Only the owner
    /// of a session can send requests in it.
    pub(in crate::service) fn session_owner(&self) -> u64 {
        if self.has_key() { key_hash(self.name.as_bytes()) } else { KEYLESS_OWNER }
    }
}

#[cfg(test)]
mod tests {
    use tercet_proto::credentials::Credentials;
    use tercet_queue_directory::Grant;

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
        Arc::new(keys)
            .authenticate_secret(Origin::LOCAL, &Credentials::new("AKIDx", "key"))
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
            assert_eq!(caller.authorize("Test", &needed), expected, "{needed:?}");
        }
        let key = caller.key.expect("the caller has a key");
        let keys = Arc::new(KeyRing::of(Vec::new()));
        let revoked = AuthenticatedKey { keys, secret: key.secret.clone(), session: None };
        let revoked =
            Caller { key: Some(Arc::new(revoked)), ..Caller::keyless("AKIDx", Origin::LOCAL) };
        let refused = revoked.authorize("Test", &RequiredPermission::AnyKey);
        assert_eq!(refused, Err(ServiceRefusal::KeyWrong.into()));
    }

    #[test]
    fn a_key_pair_over_its_rate_is_limited() {
        let caller = caller(keys().limited(1));
        // Even on a slow machine, two of a thousand calls fall within the same second.
        let refused = (0..1_000).find_map(|_| caller.count_call().err());
        assert!(matches!(refused, Some(ServiceError::RateLimited { .. })));
        let keyless = Caller::keyless("loopback", Origin::LOCAL);
        assert!((0..1_000).all(|_| keyless.count_call().is_ok()));
    }
}
