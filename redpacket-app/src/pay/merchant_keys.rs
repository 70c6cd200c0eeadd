//! Merchants' keys: the one that authorizes a merchant's calls, and the secret that signs its
//! webhooks.
//!
//! ```text
//!  key     = base64url( merchant u128 | generation u32 | HMAC over both )
//!  secret  = "whsec_" base64( HMAC over merchant and generation ), with another key of the cluster
//! ```
//!
//! Both are derived instead of stored, so a repeated registration returns the same values. The
//! *generation* counts how often they were renewed. It is stored in the merchant's row. Renewing
//! increases the generation and invalidates the former key. For a day the queue signs webhooks with
//! the former secret too, so that a merchant can switch without losing a webhook.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bilrost::Message as _;
use redpacket_ledger::{AccountId, LedgerView, Merchant, SetMerchant, TransferId};

use crate::failure::{Failure, RequestError};
use crate::keys::{ClusterKeys, HmacKey};
use crate::sets::LedgerShard;

/// The number of times a merchant's keys were renewed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyGeneration(u32);

impl KeyGeneration {
    pub(crate) const fn to_bytes(self) -> [u8; 4] {
        self.0.to_be_bytes()
    }

    pub(crate) const fn of(merchant: &Merchant) -> Self {
        Self(merchant.key_generation)
    }
}

/// Derives and verifies merchants' keys.
#[derive(Clone)]
pub(crate) struct MerchantKeys {
    ledger: Arc<LedgerShard>,
    call_key: HmacKey,
    webhook_key: HmacKey,
}

impl MerchantKeys {
    pub(crate) fn new(ledger: Arc<LedgerShard>, keys: &ClusterKeys) -> Self {
        let ClusterKeys { merchants, webhooks, .. } = keys.clone();
        Self { ledger, call_key: merchants, webhook_key: webhooks }
    }

    /// The key for the merchant's calls.
    pub(crate) fn key(&self, merchant: AccountId, generation: KeyGeneration) -> String {
        call_key(&self.call_key, merchant, generation)
    }

    /// The secret of the merchant's webhooks, in the form of the Standard Webhooks specification.
    pub(crate) fn webhook_secret(&self, merchant: AccountId, generation: KeyGeneration) -> String {
        let secret =
            self.webhook_key.sign(&[&merchant.0.to_be_bytes(), &generation.0.to_be_bytes()]);
        format!("whsec_{}", STANDARD.encode(secret))
    }

    /// The key with which this server proves to the queue that it has published a webhook.
    pub(crate) fn publisher_key(&self, merchant: AccountId) -> String {
        format!("{:032x}", self.webhook_key.derive_id(&[b"publisher", &merchant.0.to_be_bytes()]))
    }

    /// That proof, for one webhook.
    pub(crate) fn publisher_signature(&self, merchant: AccountId, id: &str, body: &str) -> String {
        let key = self.publisher_key(merchant).into_bytes().try_into().expect("it has 32 digits");
        STANDARD.encode(HmacKey::new(key).sign(&[id.as_bytes(), b".", body.as_bytes()]))
    }

    /// An id for a renewal that has none. Attempts that overlap have read the same generation, so
    /// they get the same id, and renew the keys once.
    pub(crate) fn renewal_id(&self, change: &SetMerchant, current: KeyGeneration) -> TransferId {
        let parts: [&[u8]; 3] = [b"renewal", &current.to_bytes(), &change.encode_to_vec()];
        TransferId(self.webhook_key.derive_id(&parts))
    }

    /// Checks that `key` authorizes calls for `merchant`. Refuses: `BadToken`. Errors:
    /// `NotApplied`.
    pub(crate) async fn check(
        &self,
        key: Option<&str>,
        merchant: AccountId,
    ) -> Result<(), Failure> {
        let (owner, generation) = authenticate(&self.call_key, key)?;
        if owner != merchant {
            return Err(RequestError::BadToken.into());
        }

        // The read is linearizable, so a node that lags does not accept a replaced key.
        let read =
            self.ledger.read_linearizable(|state| LedgerView::over(state.rows).merchant(merchant));
        if generation != KeyGeneration::of(&read.await?) {
            return Err(RequestError::BadToken.into());
        }
        Ok(())
    }
}

/// The merchant and generation of a key that this cluster has signed. This does not check whether
/// the key is still current; [`MerchantKeys::check`] does. Refuses: `BadToken`.
pub(crate) fn authenticate(
    signing_key: &HmacKey,
    key: Option<&str>,
) -> Result<(AccountId, KeyGeneration), RequestError> {
    key.and_then(|key| decode_key(signing_key, key)).ok_or(RequestError::BadToken)
}

fn call_key(
    signing_key: &HmacKey,
    merchant: AccountId,
    KeyGeneration(generation): KeyGeneration,
) -> String {
    let merchant = merchant.0.to_be_bytes();
    let generation = generation.to_be_bytes();
    let signature = signing_key.sign(&[&merchant, &generation]);
    URL_SAFE_NO_PAD.encode([&merchant[..], &generation, &signature].concat())
}

/// The merchant and generation of a key, or `None` if the key is invalid.
fn decode_key(signing_key: &HmacKey, key: &str) -> Option<(AccountId, KeyGeneration)> {
    let bytes = URL_SAFE_NO_PAD.decode(key).ok()?;
    let (merchant, rest) = bytes.split_first_chunk::<16>()?;
    let (generation, signature) = rest.split_first_chunk::<4>()?;
    if !signing_key.verifies(&[&merchant[..], &generation[..]], signature) {
        return None;
    }

    let merchant = AccountId(u128::from_be_bytes(*merchant));
    Some((merchant, KeyGeneration(u32::from_be_bytes(*generation))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_valid_for_one_merchant_and_one_generation() {
        let ours = ClusterKeys::derived_from(b"ours");
        let theirs = ClusterKeys::derived_from(b"theirs");
        let key = call_key(&ours.merchants, AccountId(1), KeyGeneration(3));
        assert_eq!(decode_key(&ours.merchants, &key), Some((AccountId(1), KeyGeneration(3))));
        assert_eq!(decode_key(&theirs.merchants, &key), None, "another cluster");
        assert_eq!(decode_key(&ours.webhooks, &key), None, "another purpose");
        // Change the last byte of the merchant, and the last byte of the generation.
        let [forged_merchant, forged_generation] = [15, 19].map(|last_byte| {
            let mut forged = URL_SAFE_NO_PAD.decode(&key).expect("it is base64");
            forged[last_byte] += 1;
            URL_SAFE_NO_PAD.encode(forged)
        });
        for wrong in [forged_merchant.as_str(), forged_generation.as_str(), "", "AAAA", &key[1..]] {
            assert_eq!(decode_key(&ours.merchants, wrong), None, "{wrong:?}");
        }
    }
}
