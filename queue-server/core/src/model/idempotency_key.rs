//! The form in which commands and rows store the idempotency key of a call.

use sha2::{Digest as _, Sha256};

use crate::limits::MAX_DEDUP_ID_BYTES;
use crate::model::refusal::Refusal;

/// The first 128 bits of the SHA-256 of a client's idempotency key. The leader hashes the key once,
/// so the replicas neither hash nor copy its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, bilrost::Message)]
pub struct IdempotencyKey {
    #[bilrost(tag(1), encoding(fixed))]
    high: u64,
    #[bilrost(tag(2), encoding(fixed))]
    low: u64,
}

impl IdempotencyKey {
    /// The key of a call. An empty text means that it has none.
    ///
    /// Refuses: `DedupIdOutOfRange` if the text has more than 128 bytes.
    pub fn parse(text: &str) -> Result<Option<Self>, Refusal> {
        if text.len() > MAX_DEDUP_ID_BYTES {
            return Err(Refusal::DedupIdOutOfRange);
        }
        if text.is_empty() {
            return Ok(None);
        }
        Ok(Some(Self::of(text)))
    }

    /// The key with this text, whatever its length.
    pub fn of(text: &str) -> Self {
        let digest = Sha256::digest(text);
        let (words, _) = digest.as_chunks();
        let mut words = words.iter().copied().map(u64::from_be_bytes);
        Self { high: words.next().unwrap_or_default(), low: words.next().unwrap_or_default() }
    }

    /// 64 of its bits, for an index.
    pub(crate) const fn hash(self) -> u64 {
        self.high
    }
}
