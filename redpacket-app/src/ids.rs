//! Deterministic ids: a repeated request derives the same id.
//!
//! Such an id is a plain hash, so anybody can compute it from its inputs. Ids that must be secret
//! are derived from a key, see `keys`.

use redpacket_ledger::ShareId;
use redpacket_packets::Credit;
use sha2::{Digest, Sha256};

/// The ledger's id of a share.
pub(crate) fn ledger_share(credit: &Credit) -> ShareId {
    ShareId { packet: credit.packet, share: u32::from(credit.share) }
}

/// The first 16 bytes of the SHA-256 of the concatenated parts. Only the last part may have a
/// variable length; otherwise two different lists of parts could give the same bytes.
pub(crate) fn derive_id(parts: &[&[u8]]) -> u128 {
    let hash = parts.iter().fold(Sha256::new(), Digest::chain_update);
    let digest: [u8; 32] = hash.finalize().into();
    digest.iter().take(16).fold(0, |id, byte| (id << 8) | u128::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_depends_on_its_parts_only() {
        let user = 7_u128.to_be_bytes();
        let id = derive_id(&[b"first funding", &user]);
        assert_eq!(id, derive_id(&[b"first ", b"funding", &user]));
        assert_ne!(id, derive_id(&[b"first funding", &8_u128.to_be_bytes()]));
    }
}
