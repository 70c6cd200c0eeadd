//! The key pairs that authenticate callers: the pairs stored in the directory (the shard that
//! every node has a copy of), the operator's pair from a file, and the well-known pair for local
//! clusters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use subtle::ConstantTimeEq as _;
use tercet_machine::{RequestId, TimestampMs};
use tercet_proto::credentials::Credentials;
use tercet_queue_core::EncryptedSecret;
use tercet_queue_directory::limits::KEY_USE_INTERVAL_MS;
use tercet_queue_directory::{
    DirectoryCommand, Grant, KeyCommand, KeyPair, ROLE_PREFIX, Trust, is_key_id,
};
use tercet_replica::ReadError;
use tercet_telemetry::{AuditEvent, AuditKind};
use tokio::sync::Notify;

use crate::node::Node;
use crate::service::access::caller::{Caller, Origin};
use crate::service::access::cluster_key::LOCAL_CLUSTER_KEY;
use crate::service::access::rate_limits::RateLimits;
use crate::service::access::session::{Claims, Session, SessionCredentials};
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};

/// How long the directory may take to store when key pairs were last used.
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);
/// The id and the secret that the examples of CMQ's SDKs use against a local server.
pub(crate) const LOCAL_KEY: (&str, &str) = ("AKIDlocal", "local");
/// The length of the ids that the server generates. Its secrets are shorter.
const GENERATED_ID_BYTES: usize = 36;
/// The pause between two reports of used key pairs.
const USE_REPORT_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct KeyRing {
    /// Gives access to the directory. It is `None` only in tests.
    node: Option<Arc<Node>>,
    /// The pairs from the node's configuration, which are not stored in the directory.
    fixed: Vec<KeyPair>,
    rate_limits: RateLimits,
    accepts_any_key: bool,
    /// The stored pairs whose use has yet to be recorded in the directory. The value is whether a
    /// former secret was used.
    used: Mutex<BTreeMap<String, bool>>,
    has_used: Notify,
}

/// A valid secret of a key pair or a role.
struct ValidSecret {
    stored: EncryptedSecret,
    plain: String,
}

/// A session whose token has been verified.
struct VerifiedSession {
    session: Session,
    /// The secret of its role that has signed the token, as it is stored.
    role_secret: EncryptedSecret,
    /// The secret with which its client signs.
    secret: String,
}

/// Why a caller is not authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum KeyError {
    #[error("{}", ServiceRefusal::KeyWrong)]
    Unknown,
    #[error("{}", ServiceRefusal::KeyWrong)]
    WrongSecret,
    #[error("the key pair has expired; ask an operator to extend it")]
    Expired,
    #[error("the session has expired, or its role no longer trusts it; assume the role again")]
    SessionExpired,
    /// The node cannot read the directory, for example because it is starting. The pair may be
    /// valid.
    #[error("the node is not ready to check key pairs; retry")]
    NotReady,
}

/// The cause goes only to the log, because the caller is not authenticated.
impl From<ReadError> for KeyError {
    fn from(error: ReadError) -> Self {
        tracing::debug!(%error, "cannot read the key pairs from the directory");
        Self::NotReady
    }
}

impl From<KeyError> for ServiceError {
    fn from(error: KeyError) -> Self {
        match error {
            KeyError::NotReady => Self::not_applied(error),
            _ => ServiceRefusal::KeyWrong.because(error),
        }
    }
}

impl KeyRing {
    /// `calls_per_s` is the rate limit of each pair at this node; 0 = unlimited.
    pub(crate) fn new(
        node: Arc<Node>,
        operator: Option<KeyPair>,
        accepts_local_key: bool,
        calls_per_s: u32,
    ) -> Self {
        let mut fixed = Vec::from_iter(operator);
        if accepts_local_key {
            let (id, secret) = LOCAL_KEY;
            fixed.push(pair(id, secret, vec![Grant::everything()]));
        }

        Self { node: Some(node), ..Self::of(fixed).limited(calls_per_s) }
    }

    /// A key ring with only these pairs.
    pub(crate) fn of(fixed: Vec<KeyPair>) -> Self {
        Self {
            node: None,
            fixed,
            rate_limits: RateLimits::new(0),
            accepts_any_key: false,
            used: Mutex::default(),
            has_used: Notify::new(),
        }
    }

    pub(crate) fn limited(self, calls_per_s: u32) -> Self {
        Self { rate_limits: RateLimits::new(calls_per_s), ..self }
    }

    /// Turns all checks of keys and signatures off, for `tercet dev`.
    pub(crate) fn with_any_key(self, accepts_any_key: bool) -> Self {
        Self { accepts_any_key, ..self }
    }

    pub(crate) const fn accepts_any_key(&self) -> bool {
        self.accepts_any_key
    }

    /// Whether this node may lack recent changes to key pairs and roles, for example because it has
    /// just started.
    pub(crate) fn may_be_behind(&self) -> bool {
        self.node.as_ref().is_some_and(|node| !node.has_current_directory())
    }

    /// Counts a call against the rate limit of the key pair `id`. Errors: `RateLimited`.
    pub(in crate::service) fn count_call(&self, id: &Arc<str>) -> ServiceResult<()> {
        self.rate_limits.count_call(id).map_err(|retry_after| ServiceError::RateLimited {
            text: "the key pair has exceeded its rate limit; retry later".to_owned(),
            retry_after,
        })
    }

    /// See [`RateLimits::take_turn`].
    pub(in crate::service) async fn take_turn(&self, id: &Arc<str>, max_wait: Duration) -> bool {
        self.rate_limits.take_turn(id, max_wait).await
    }

    /// Passes a key pair to `inspect`, with the current time.
    fn with_pair<T>(
        &self,
        id: &str,
        inspect: impl FnOnce(&KeyPair, TimestampMs) -> T,
    ) -> Result<T, KeyError> {
        if let Some(pair) = self.fixed.iter().find(|pair| pair.id == id) {
            let now = TimestampMs(tercet_replica::system_wall_nanos() / 1_000_000);
            return Ok(inspect(pair, now));
        }

        let node = self.node.as_ref().ok_or(KeyError::Unknown)?;
        let directory = node.directory().ok_or(KeyError::NotReady)?;
        let now = directory.current_time()?;

        let read =
            directory.with_machine(|machine| machine.key_pair(id).map(|pair| inspect(pair, now)));
        read?.ok_or(KeyError::Unknown)
    }

    /// Checks that a key pair has this id, or that it is the token of a session. A protocol can do
    /// this before it reads a request's body.
    pub(crate) fn check_id(&self, id: &str) -> Result<(), KeyError> {
        if Session::is_token(id) {
            return self.verify_token(id).map(drop).map_err(|error| self.unless_behind(error));
        }

        // The id of a role authenticates nobody.
        let is_role = self.with_pair(id, |pair, _| pair.trust.is_some());
        if is_role.map_err(|error| self.unless_behind(error))? {
            return Err(KeyError::Unknown);
        }
        Ok(())
    }

    /// Turns `Unknown` into `NotReady` if this node may not have the key pair yet. Clients retry
    /// after the latter, but give up after the former.
    fn unless_behind(&self, error: KeyError) -> KeyError {
        if error == KeyError::Unknown && self.may_be_behind() { KeyError::NotReady } else { error }
    }

    /// Checks that a valid secret of a role has signed this token, and that the session has not
    /// ended.
    fn verify_token(&self, token: &str) -> Result<VerifiedSession, KeyError> {
        let session = Session::claimed_by(token).ok_or(KeyError::Unknown)?;
        if !session.role.starts_with(ROLE_PREFIX) {
            return Err(KeyError::Unknown);
        }

        for ValidSecret { stored, plain } in self.secrets_of(&session.role)? {
            if let Some(secret) = session.verify(token, &plain) {
                self.with_valid_pair(&session.role, &stored, Some(&session), |_| ())?;
                return Ok(VerifiedSession { session, role_secret: stored, secret });
            }
        }
        Err(KeyError::Unknown)
    }

    /// The ids of all roles, and whom they trust.
    pub(crate) fn roles(&self) -> Result<Vec<(String, Trust)>, KeyError> {
        let node = self.node.as_ref().ok_or(KeyError::NotReady)?;
        let directory = node.directory().ok_or(KeyError::NotReady)?;

        let roles = directory.with_machine(|machine| {
            let pairs = machine.key_pairs();
            pairs.filter_map(|pair| Some((pair.id.clone(), pair.trust.clone()?))).collect()
        });
        Ok(roles?)
    }

    /// The trust policy of the role `id`. Fails with `Unknown` if there is no such role, and with
    /// `NotReady` if the directory cannot be read.
    pub(crate) fn trust_of(&self, id: &str) -> Result<Trust, KeyError> {
        self.with_pair(id, |pair, _| pair.trust.clone())?.ok_or(KeyError::Unknown)
    }

    /// Begins a session of a role for `subject`, whose token the caller has checked against the
    /// role's trust.
    pub(crate) fn begin_session(
        &self,
        role: &str,
        subject: &str,
        claims: Claims,
        duration_s: u32,
    ) -> Result<SessionCredentials, KeyError> {
        let current = self.secrets_of(role)?.into_iter().next().ok_or(KeyError::Unknown)?;
        self.with_valid_pair(role, &current.stored, None, |_| ())?;

        let now = self.with_pair(role, |_, now| now)?;
        let session = Session {
            role: role.to_owned(),
            subject: subject.to_owned(),
            claims,
            key_id: format!("ASIA{:016X}", rand::random::<u64>()),
            expires_ms: now.plus(u64::from(duration_s) * 1_000).0,
        };
        Ok(session.sign(&current.plain))
    }

    /// Authenticates a caller. `is_proof` gets each valid secret of the pair `id`, and checks in
    /// constant time whether the request proves it. `id` may also be the token of a session.
    pub(crate) fn authenticate(
        self: &Arc<Self>,
        origin: Origin,
        id: &str,
        mut is_proof: impl FnMut(&str) -> bool,
    ) -> Result<Caller, KeyError> {
        if self.accepts_any_key {
            return Ok(Caller::keyless("dev", origin));
        }

        if Session::is_token(id) {
            let VerifiedSession { session, role_secret, secret } =
                self.verify_token(id).map_err(|error| self.unless_behind(error))?;
            if !is_proof(&secret) {
                return Err(KeyError::WrongSecret);
            }
            let role = session.role.clone();
            return Ok(Caller::with_key(
                Arc::clone(self),
                &role,
                role_secret,
                Some(session),
                origin,
            ));
        }

        // A signature may cover megabytes, so it is checked after the directory is unlocked.
        self.check_id(id)?;
        let secrets = self.secrets_of(id)?;
        let Some(proven) = secrets.into_iter().find(|secret| is_proof(&secret.plain)) else {
            return Err(KeyError::WrongSecret);
        };

        self.with_valid_pair(id, &proven.stored, None, |_| ())?;
        Ok(Caller::with_key(Arc::clone(self), id, proven.stored, None, origin))
    }

    /// The valid secrets of a pair. The current one is the first.
    fn secrets_of(&self, id: &str) -> Result<Vec<ValidSecret>, KeyError> {
        let secrets =
            self.with_pair(id, |pair, now| pair.secrets(now).cloned().collect::<Vec<_>>())?;

        let mut valid = Vec::with_capacity(secrets.len());
        for stored in secrets {
            // A node learns a data key a moment after its directory has it.
            let plain = self.decrypt(&stored).ok_or(KeyError::NotReady)?;
            valid.push(ValidSecret { stored, plain });
        }
        Ok(valid)
    }

    /// The secrets of fixed pairs are encrypted under the local cluster key, and stored ones under
    /// a data key.
    fn decrypt(&self, secret: &EncryptedSecret) -> Option<String> {
        if let Some(plain) = LOCAL_CLUSTER_KEY.decrypt(secret) {
            return Some(plain);
        }
        self.node.as_ref()?.data_keys.decrypt(secret)
    }

    /// Authenticates a caller that has sent its secret.
    pub(crate) fn authenticate_secret(
        self: &Arc<Self>,
        origin: Origin,
        credentials: &Credentials,
    ) -> Result<Caller, KeyError> {
        let given = credentials.secret().as_bytes();
        self.authenticate(origin, credentials.id(), |secret| secret.as_bytes().ct_eq(given).into())
    }

    /// Passes the pair `id` to `inspect`, unless it or the `session` has expired, or it no longer
    /// has `secret`.
    pub(super) fn with_valid_pair<T>(
        &self,
        id: &str,
        secret: &EncryptedSecret,
        session: Option<&Session>,
        inspect: impl FnOnce(&KeyPair) -> T,
    ) -> Result<T, KeyError> {
        self.with_pair(id, |pair, now| {
            if !pair.secrets(now).any(|valid| valid == secret) {
                return Err(KeyError::WrongSecret);
            }
            if pair.expires.is_some_and(|expires| expires <= now) {
                return Err(KeyError::Expired);
            }
            if session.is_some_and(|session| session.expires_ms <= now.0) {
                return Err(KeyError::SessionExpired);
            }
            if let (Some(session), Some(trust)) = (session, &pair.trust)
                && !session.is_trusted_by(trust)
            {
                return Err(KeyError::SessionExpired);
            }

            self.note_use(pair, *secret != pair.secret, now);
            Ok(inspect(pair))
        })?
    }

    /// Notes the use of a pair for [`Self::record_uses`], unless the directory has a recent one.
    fn note_use(&self, pair: &KeyPair, is_former: bool, now: TimestampMs) {
        let last_used = if is_former { pair.former_last_used } else { pair.last_used };
        let is_recorded = last_used.is_some_and(|used| now.since(used) < KEY_USE_INTERVAL_MS);
        let is_stored = pair.created > TimestampMs(0);

        if is_stored && !is_recorded {
            *self.used.lock().entry(pair.id.clone()).or_default() |= is_former;
            self.has_used.notify_one();
        }
    }

    /// Writes a failed authentication to the audit log. An unknown id is left out, because it may
    /// be a secret in the wrong field, unless it looks like that of a revoked pair.
    pub(crate) fn log_failure(&self, origin: Origin, id: &str, error: &str) {
        let is_known =
            self.check_id(id).is_ok() || (is_key_id(id) && id.len() == GENERATED_ID_BYTES);
        let caller = if !is_known {
            String::new()
        } else if let Some(session) = Session::claimed_by(id) {
            session.role
        } else {
            id.to_owned()
        };

        let event = AuditEvent {
            caller,
            address: origin.address,
            operation: "Authenticate".to_owned(),
            subject: origin.protocol.to_owned(),
            details: String::new(),
            outcome: "refused",
            error: Some(error.to_owned()),
        };
        event.log(AuditKind::Unauthenticated);
    }

    /// Records the use of key pairs in the directory, for as long as the node runs.
    pub(crate) async fn record_uses(self: Arc<Self>) {
        loop {
            self.has_used.notified().await;
            let used = self.used.lock().clone();
            if !used.is_empty()
                && let Some(directory) = self.node.as_ref().and_then(|node| node.directory())
            {
                let ids = used.keys().cloned().collect();
                let with_former = used.keys().filter(|id| used[*id]).cloned().collect();
                let command = DirectoryCommand::Key(KeyCommand::RecordUse { ids, with_former });
                // After a failure, the next use is reported again.
                let _ =
                    directory.propose_via_leader(RequestId::NONE, &command, RECORD_TIMEOUT).await;
            }

            tokio::time::sleep(USE_REPORT_PAUSE).await;
            self.used.lock().retain(|id, is_former| used.get(id) != Some(is_former));
        }
    }
}

/// A key pair of the node's configuration.
pub(crate) fn pair(id: &str, secret: &str, grants: Vec<Grant>) -> KeyPair {
    let secret = LOCAL_CLUSTER_KEY.encrypt(secret);
    KeyPair { id: id.to_owned(), secret, grants, ..KeyPair::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::test_node::TestNode;

    fn check(keys: &Arc<KeyRing>, id: &str, secret: &str) -> Option<KeyError> {
        keys.authenticate_secret(Origin::LOCAL, &Credentials::new(id, secret)).err()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_starting_node_does_not_refuse_a_key_pair_permanently() {
        let (test_node, config) = TestNode::starting();
        let node = test_node.service.node();
        let keys = Arc::new(KeyRing::new(Arc::clone(node), None, false, 0));
        assert_eq!(check(&keys, "AKIDx", "s"), Some(KeyError::NotReady));
        node.open_shards(&config).await.expect("the shards open");
        assert_eq!(check(&keys, "AKIDx", "s"), Some(KeyError::NotReady), "it has no data key yet");
    }

    #[test]
    fn a_caller_needs_a_secret_that_is_valid_now() {
        let rotated = |id, until| KeyPair {
            former: vec![(pair(id, "old", Vec::new()).secret, TimestampMs(until))],
            ..pair(id, "new", Vec::new())
        };
        let expired = KeyPair { expires: Some(TimestampMs(1)), ..pair("AKIDe", "new", Vec::new()) };
        let keys =
            Arc::new(KeyRing::of(vec![rotated("AKIDx", u64::MAX), rotated("AKIDy", 1), expired]));
        for (id, secret, error) in [
            ("AKIDx", "new", None),
            ("AKIDx", "old", None),
            ("AKIDx", "nev", Some(KeyError::WrongSecret)),
            ("AKIDx", "", Some(KeyError::WrongSecret)),
            ("AKIDx", "newer", Some(KeyError::WrongSecret)),
            ("AKIDy", "old", Some(KeyError::WrongSecret)),
            ("AKIDe", "new", Some(KeyError::Expired)),
            ("AKIDe", "old", Some(KeyError::WrongSecret)),
            ("AKIDz", "new", Some(KeyError::Unknown)),
        ] {
            assert_eq!(check(&keys, id, secret), error, "{id} {secret}");
        }
    }
}
