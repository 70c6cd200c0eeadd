//! Recent signatures. All subscribers of a topic get the same one for a message, and a repeated
//! delivery does too.

use std::num::NonZeroUsize;
use std::sync::Arc;

use bytes::Bytes;
use lru::LruCache;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

/// What a signature depends on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SignatureInput {
    /// The file name of the certificate. It identifies the key at all nodes.
    pub(crate) certificate: String,
    /// SHA-1 or SHA-256 of the signed fields.
    pub(crate) hash: Bytes,
}

/// An entry takes about 500 bytes.
pub(crate) struct SignatureCache(Mutex<LruCache<SignatureInput, Arc<OnceCell<Bytes>>>>);

impl SignatureCache {
    pub(super) fn new(entries: NonZeroUsize) -> Self {
        Self(Mutex::new(LruCache::sparse(entries)))
    }

    /// Returns the cached signature, or else that of `obtain`. Of the callers that need the same
    /// one at once, one obtains it. If that one fails or is cancelled, the next one tries.
    pub(crate) async fn get_or(
        &self,
        input: &SignatureInput,
        obtain: impl Future<Output = Option<Bytes>>,
    ) -> Option<Bytes> {
        let cell = Arc::clone(self.0.lock().get_or_insert(input.clone(), Arc::default));
        cell.get_or_try_init(async || obtain.await.ok_or(())).await.ok().cloned()
    }
}
