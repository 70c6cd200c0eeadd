//! A gRPC client assumes a role by sending its OIDC token with each call. It needs no STS, and only
//! has to renew the token. The node exchanges the token for a session, and caches that for the next
//! calls.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tercet_proto::credentials::Credentials;
use tokio::time::Instant;

use crate::oidc::{Federation, OidcError};
use crate::service::{Caller, KeyRing, Origin, ServiceError, ServiceRefusal, ServiceResult};

/// After this time a token is verified again. A stream that is open keeps its session until that
/// ends.
const REUSE_TIME: Duration = Duration::from_secs(30);
/// An entry takes about 500 bytes. Beyond this number, tokens are verified more often.
const MAX_SESSIONS: NonZeroUsize = NonZeroUsize::new(10_000).expect("it is not zero");

/// The recent sessions of this node.
pub(super) struct TokenSessions {
    federation: Arc<Federation>,
    /// Each session and its start time, by the hash of its role and its token.
    recent: Mutex<LruCache<[u8; 32], (Credentials, Instant)>>,
}

impl TokenSessions {
    pub(super) fn new(federation: Arc<Federation>) -> Self {
        Self { federation, recent: Mutex::new(LruCache::sparse(MAX_SESSIONS)) }
    }

    /// Authenticates a caller whose credentials have the id of a role, and an OIDC token as their
    /// secret.
    ///
    /// Refuses: `KeyWrong`. Errors: `NotApplied` if the token cannot be checked now.
    pub(super) async fn authenticate(
        &self,
        keys: &Arc<KeyRing>,
        origin: Origin,
        given: &Credentials,
    ) -> ServiceResult<Caller> {
        let hash = Sha256::digest(given.header()).into();
        let recent = self.recent.lock().get(&hash).cloned();
        if let Some((session, began)) = recent
            && began.elapsed() < REUSE_TIME
            && let Ok(caller) = keys.authenticate_secret(origin, &session)
        {
            return Ok(caller);
        }

        let session = self.begin(origin, given).await.map_err(|error| service_error(&error))?;
        let caller = keys.authenticate_secret(origin, &session)?;
        self.recent.lock().put(hash, (session, Instant::now()));
        Ok(caller)
    }

    async fn begin(&self, origin: Origin, given: &Credentials) -> Result<Credentials, OidcError> {
        self.federation.admit(origin)?;
        let identity = self.federation.verify(origin, given.secret()).await?;
        let session = self.federation.assume(origin, &identity, given.id(), None)?;
        Ok(Credentials::new(session.token, session.secret))
    }
}

fn service_error(error: &OidcError) -> ServiceError {
    match error {
        OidcError::Unreachable | OidcError::Throttled | OidcError::NotReady => {
            ServiceError::not_applied(error)
        }
        OidcError::Invalid(_)
        | OidcError::Expired
        | OidcError::Denied(_)
        | OidcError::TooLong { .. } => ServiceRefusal::KeyWrong.because(error.to_string()),
    }
}
