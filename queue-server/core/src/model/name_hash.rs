//! The hashes that stand for tenants and message groups in memory.

use sha2::{Digest, Sha256};

use crate::collections::packed_map::narrow;

/// Stands for a tenant or a message group, so that a lane takes the same memory for any name. The
/// names themselves are in the rows of the messages.
///
/// It is 96 bits of SHA-256 over a random key of the queue and the name. No client learns the key,
/// so none can choose names that collide. The default, all zeros, stands for the empty name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, bilrost::Message)]
pub(crate) struct NameHash {
    #[bilrost(1)]
    pub(crate) high: u32,
    #[bilrost(2)]
    pub(crate) low: u64,
}

impl NameHash {
    pub(crate) fn new(key: u64, name: &str) -> Self {
        if name.is_empty() {
            return Self::default();
        }

        let digest = Sha256::new().chain_update(key.to_be_bytes()).chain_update(name).finalize();
        let [a, b, c, d, low @ .., _, _, _, _]: [u8; 16] =
            digest.first_chunk().copied().unwrap_or_default();
        Self { high: u32::from_be_bytes([a, b, c, d]), low: u64::from_be_bytes(low).max(1) }
    }

    /// The hash as two columns of a packed map.
    pub(crate) fn to_columns(self) -> [u64; 2] {
        [self.high.into(), self.low]
    }

    pub(crate) fn from_columns([high, low]: [u64; 2]) -> Self {
        Self { high: narrow(high), low }
    }

    pub(crate) const fn is_empty(self) -> bool {
        self.low == 0
    }
}
