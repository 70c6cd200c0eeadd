//! Finds out who has signed a request. Signing keys are cached, because deriving one costs more
//! than all other work on a signature.
//!
//! Invariant: only a verified signature adds a key to the cache, and a cached key proves nothing
//! once its key pair has expired, or no longer has the secret that the key was derived from.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use super::signature::{SigV4, SigningKey};
use crate::service::{Caller, KeyError, KeyRing, Origin};

/// At this size the cache is cleared. A key pair needs a new signing key each day.
const MAX_SIGNING_KEYS: usize = 4_096;
/// A key for a longer credential is not cached.
const MAX_CREDENTIAL_BYTES: usize = 256;

/// The callers that have signed requests, by their credentials.
#[derive(Default)]
pub(super) struct Signers {
    cache: RwLock<BTreeMap<String, (SigningKey, Caller)>>,
}

impl Signers {
    /// As [`KeyRing::authenticate`], for a signature of `string_to_sign`. The token of a session
    /// must have been checked, and must name the key id.
    pub(super) fn authenticate(
        &self,
        keys: &Arc<KeyRing>,
        origin: Origin,
        signature: &SigV4<'_>,
        string_to_sign: &str,
    ) -> Result<Caller, KeyError> {
        let has_token = !signature.token.is_empty();
        let cached = self.cache.read().get(signature.credential).cloned();
        if let Some((key, caller)) = cached
            && caller.session().is_some() == has_token
            && signature.is_signed_with(string_to_sign, &key)
            && let Some(caller) = caller.renew(origin)
        {
            return Ok(caller);
        }

        let mut proven_key = None;
        let caller = keys.authenticate(origin, signature.signer(), |secret| {
            let key = signature.signing_key(secret);
            proven_key =
                if signature.is_signed_with(string_to_sign, &key) { Some(key) } else { None };
            proven_key.is_some()
        })?;

        if let Some(key) = proven_key
            && signature.credential.len() <= MAX_CREDENTIAL_BYTES
        {
            let mut cache = self.cache.write();
            if cache.len() >= MAX_SIGNING_KEYS {
                cache.clear();
            }
            cache.insert(signature.credential.to_owned(), (key, caller.clone()));
        }
        Ok(caller)
    }
}
