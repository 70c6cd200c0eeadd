//! The key pairs that authenticate callers: the pairs stored in the directory (the shard that
//! every node has a copy of), the operator's pair from a file, and the well-known pair for local
//! clusters.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use subtle::ConstantTimeEq as _;
use tercet_machine::TimestampMs;
use tercet_proto::credentials::Credentials;
use tercet_queue_core::{Grant, KeyPair, Secret};

use crate::node::Node;
use crate::service::access::permissions::RequiredPermission;
use crate::service::access::rate_limits::RateLimits;
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};

/// The id and the secret that the examples of CMQ's SDKs use against a local server.
pub(crate) const LOCAL_KEY: (&str, &str) = ("AKIDlocal", "local");

/// Minimum length of the operator's secret.
const MIN_SECRET_CHARS: usize = 16;
/// The bits of a file mode that give access to users other than the owner.
const GROUP_AND_OTHER_BITS: u32 = 0o077;

pub(crate) struct KeyRing {
    /// Gives access to the directory. It is `None` only in tests.
    node: Option<Arc<Node>>,
    /// The pairs from the node's configuration, which are not stored in the directory.
    fixed: Vec<KeyPair>,
    rate_limits: RateLimits,
    accepts_any_key: bool,
}

impl KeyRing {
    /// `calls_per_s` is the rate limit of each pair at this node; 0 = unlimited.
    pub(crate) fn new(
        node: Arc<Node>,
        operator: Option<KeyPair>,
        accepts_local_key: bool,
        calls_per_s: u32,
    ) -> Self {
        let local =
            accepts_local_key.then(|| pair(LOCAL_KEY.0, LOCAL_KEY.1, vec![Grant::everything()]));
        Self {
            node: Some(node),
            fixed: operator.into_iter().chain(local).collect(),
            rate_limits: RateLimits::new(calls_per_s),
            accepts_any_key: false,
        }
    }

    /// Turns all checks of keys and signatures off, for `tercet dev`.
    pub(crate) fn with_any_key(self, accepts_any_key: bool) -> Self {
        Self { accepts_any_key, ..self }
    }

    pub(crate) const fn accepts_any_key(&self) -> bool {
        self.accepts_any_key
    }

    /// Counts a call against the rate limit of the key pair `id`. Errors: `RateLimited`.
    pub(in crate::service) fn count_call(&self, id: &Arc<str>) -> ServiceResult<()> {
        let counted = self.rate_limits.count_call(id);
        counted.map_err(|retry_after| ServiceError::RateLimited { retry_after })
    }

    /// Looks up a key pair by its id, and passes it to `inspect` with the current time. The time
    /// decides whether the previous secret of a rotated pair is still valid. Returns `None` if
    /// there is no such pair.
    pub(crate) fn with_pair<T>(
        &self,
        id: &str,
        inspect: impl FnOnce(&KeyPair, TimestampMs) -> T,
    ) -> Option<T> {
        if let Some(pair) = self.fixed.iter().find(|pair| pair.id == id) {
            return Some(inspect(
                pair,
                TimestampMs(tercet_replica::system_wall_nanos() / 1_000_000),
            ));
        }
        let directory = self.node.as_ref()?.directory()?;
        let now = directory.current_time().ok()?;
        let read =
            directory.with_machine(|machine| machine.key_pair(id).map(|pair| inspect(pair, now)));
        read.ok().flatten()
    }

    /// Checks the secret, in constant time, and then the permission.
    ///
    /// Refuses: `KeyWrong`, `PermissionDenied`. Errors: `NotApplied` if the directory cannot be
    /// read.
    pub(in crate::service) fn authorize(
        &self,
        credentials: &Credentials,
        needed: &RequiredPermission<'_>,
    ) -> ServiceResult<()> {
        let secret = credentials.secret().as_bytes();
        let matches_secret = |known: &Secret| known.expose().as_bytes().ct_eq(secret).into();
        let checked = self.with_pair(credentials.id(), |pair, now| {
            if !pair.secrets(now).any(matches_secret) {
                Err(ServiceRefusal::KeyWrong.into())
            } else if needed.is_granted_to(pair) {
                Ok(())
            } else {
                Err(ServiceRefusal::PermissionDenied.because(needed.denial_text(pair)))
            }
        });
        checked.unwrap_or_else(|| Err(self.unknown_key_error()))
    }

    /// The error for an id that was not found. A node that cannot read the directory, for example
    /// because it is starting, must not refuse permanently: the pair may be valid.
    pub(crate) fn unknown_key_error(&self) -> ServiceError {
        let can_read_directory = |node: &Node| {
            node.directory().is_some_and(|directory| directory.with_machine(|_| ()).is_ok())
        };
        if self.node.as_deref().is_none_or(can_read_directory) {
            ServiceRefusal::KeyWrong.into()
        } else {
            ServiceError::not_applied("the node is not ready to check key pairs; retry")
        }
    }

    /// A key ring with only these pairs.
    #[cfg(test)]
    pub(crate) fn of(fixed: Vec<KeyPair>) -> Self {
        Self { node: None, fixed, rate_limits: RateLimits::new(0), accepts_any_key: false }
    }

    #[cfg(test)]
    pub(crate) fn limited(self, calls_per_s: u32) -> Self {
        Self { rate_limits: RateLimits::new(calls_per_s), ..self }
    }
}

/// Reads the operator's pair, `AKID… SECRET`, which may do everything.
///
/// Errors: the file cannot be read, it is readable by other users, or it holds something else.
pub(crate) fn read_operator_key(file: &Path) -> Result<KeyPair, String> {
    let failed = |what: String| format!("the operator's key {}: {what}", file.display());
    let mode =
        std::fs::metadata(file).map_err(|error| failed(error.to_string()))?.permissions().mode();
    if mode & GROUP_AND_OTHER_BITS != 0 {
        return Err(failed(format!(
            "other users have access to it (mode {:o}); run chmod 600 on it",
            mode & 0o777
        )));
    }
    let text = std::fs::read_to_string(file).map_err(|error| failed(error.to_string()))?;
    match text.split_whitespace().collect::<Vec<_>>()[..] {
        [id, secret] if id.starts_with("AKID") && secret.len() >= MIN_SECRET_CHARS => {
            Ok(pair(id, secret, vec![Grant::everything()]))
        }
        _ => Err(failed(format!(
            "it must hold AKID… and a secret of {MIN_SECRET_CHARS} characters or more"
        ))),
    }
}

/// A key pair without a previous secret.
pub(crate) fn pair(id: &str, secret: &str, grants: Vec<Grant>) -> KeyPair {
    let (created, rotated) = (TimestampMs(0), TimestampMs(0));
    KeyPair {
        id: id.to_owned(),
        secret: Secret::new(secret.to_owned()),
        former: None,
        grants,
        created,
        rotated,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::service::test_node::TestNode;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_starting_node_does_not_refuse_a_key_pair_permanently() {
        let (test_node, config) = TestNode::starting();
        let node = test_node.service.node();
        let keys = KeyRing::new(Arc::clone(node), None, false, 0);
        let check = || keys.authorize(&Credentials::new("AKIDx", "s"), &RequiredPermission::AnyKey);
        assert!(matches!(check(), Err(ServiceError::NotApplied { .. })), "{:?}", check());
        node.open_shards(&config).await.expect("the shards open");
        assert_eq!(check(), Err(ServiceRefusal::KeyWrong.into()));
    }

    #[test]
    fn a_caller_authenticates_with_the_current_or_the_previous_secret() {
        let rotated = KeyPair {
            former: Some((Secret::new("old".to_owned()), TimestampMs(u64::MAX))),
            ..pair("AKIDx", "new", Vec::new())
        };
        let keys = KeyRing::of(vec![rotated, pair("AKIDy", "other", Vec::new())]);
        for (id, secret, is_accepted) in [
            ("AKIDx", "new", true),
            ("AKIDx", "old", true),
            ("AKIDx", "nev", false),
            ("AKIDx", "", false),
            ("AKIDx", "newer", false),
            ("AKIDx", "other", false),
            ("AKIDz", "new", false),
        ] {
            let checked =
                keys.authorize(&Credentials::new(id, secret), &RequiredPermission::AnyKey);
            assert_eq!(checked.is_ok(), is_accepted, "{id} {secret}");
        }
    }

    #[test]
    fn a_previous_secret_expires_by_the_wall_clock() {
        let former = Some((Secret::new("old".to_owned()), TimestampMs(1)));
        let keys = KeyRing::of(vec![KeyPair { former, ..pair("AKIDx", "new", Vec::new()) }]);
        let checked =
            keys.authorize(&Credentials::new("AKIDx", "old"), &RequiredPermission::AnyKey);
        assert_eq!(checked, Err(ServiceRefusal::KeyWrong.into()));
    }

    #[test]
    fn an_operators_key_file_is_readable_by_its_owner_alone() {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let file = folder.path().join("key");
        let good = "AKIDop 0123456789abcdef\n";
        let table = [
            (good, 0o600, true),
            (good, 0o400, true),
            (good, 0o640, false),
            (good, 0o604, false),
            ("AKIDop short", 0o600, false),
            ("op 0123456789abcdef", 0o600, false),
            ("AKIDop", 0o600, false),
            ("", 0o600, false),
        ];
        for (text, mode, is_accepted) in table {
            let _ = fs::remove_file(&file);
            fs::write(&file, text).expect("the file can be written");
            fs::set_permissions(&file, fs::Permissions::from_mode(mode))
                .expect("its mode can be set");
            let read = read_operator_key(&file);
            assert_eq!(read.is_ok(), is_accepted, "{text:?} {mode:o}");
            assert!(
                read.is_err()
                    || read.is_ok_and(|pair| pair.id == "AKIDop"
                        && pair.allows(tercet_queue_core::Permission::Manage, ""))
            );
        }
        assert!(read_operator_key(&folder.path().join("none")).is_err());
    }
}
