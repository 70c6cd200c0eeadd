//! Finds out who has signed a request. Signing keys are kept, because deriving one costs more than
//! all other work on a signature.
//!
//! Invariant: only a verified signature adds a key, and a kept key proves nothing once its key pair
//! has expired, or has lost the secret.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use super::signature::{SigV4, SigningKey};
use crate::service::{Caller, KeyError, KeyRing, Origin};

/// At this number all keys are forgotten. A key pair needs a new one each day.
const MAX_SIGNING_KEYS: usize = 4_096;
/// A key for a longer credential is not kept.
const MAX_CREDENTIAL_BYTES: usize = 256;

/// The callers that have signed requests, by their credentials.
#[derive(Default)]
pub(super) struct Signers(RwLock<BTreeMap<String, (SigningKey, Caller)>>);

impl Signers {
    /// As [`KeyRing::authenticate`], for a signature of `string_to_sign`. The token of a session must have been
    /// checked, and must name the key id.
    pub(super) fn authenticate(
        &self,
        keys: &Arc<KeyRing>,
        origin: Origin,
        signature: &SigV4<'_>,
        string_to_sign: &str,
    ) -> Result<Caller, KeyError> {
        let known = self.0.read().get(signature.credential).cloned();
        if let Some((key, caller)) = known
            && caller.session().is_some() != signature.token.is_empty()
            && signature.is_signed_with(string_to_sign, &key)
            && let Some(caller) = caller.renew(origin)
        {
            return Ok(caller);
        }
        let mut proven_key = None;
        let caller = keys.authenticate(origin, signature.signer(), |secret| {
            let key = signature.signing_key(secret);
            proven_key = signature.is_signed_with(string_to_sign, &key).then_some(key);
            proven_key.is_some()
        })?;
        if let Some(key) = proven_key.filter(|_| signature.credential.len() <= MAX_CREDENTIAL_BYTES)
        {
            let mut signers = self.0.write();
            if signers.len() >= MAX_SIGNING_KEYS {
                signers.clear();
            }
            signers.insert(signature.credential.to_owned(), (key, caller.clone()));
        }
        Ok(caller)
    }
}
