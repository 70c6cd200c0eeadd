//! Merchants' keys: the one that authorizes a merchant's calls, and the secret that signs its
//! webhooks.
//!
//! ```text
//!  key     = base64url( merchant u128 | generation u32 | HMAC over both )
//!  secret  = "whsec_" base64( HMAC over merchant and generation ), with another key of the cluster
//! ```
//!
//! Both are derived instead of stored, so a repeated registration returns the same values. The
//! *generation* counts how often they were renewed. It is stored in the account's password row,
//! which a merchant does not otherwise need. Renewing increases the generation and invalidates the
//! former key. For a day the queue signs webhooks with the former secret too, so that a merchant
//! can switch without losing a webhook.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use redpacket_ledger::{AccountId, Effect, LedgerView, Operation, PasswordHash, SetPasswordHash};

use crate::failure::{Failure, RequestError, unexpected};
use crate::keys::{ClusterKeys, HmacKey};
use crate::limits::COMMAND_TIMEOUT;
use crate::pay::payment_passwords::fingerprint;
use crate::sets::SetShards;
use crate::tenpay::ledger_writer::LedgerWriter;

/// The number of times a merchant's keys were renewed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyGeneration(u32);

impl KeyGeneration {
    pub(crate) const fn to_bytes(self) -> [u8; 4] {
        self.0.to_be_bytes()
    }

    /// Reads the generation from the merchant's row. Without a row the keys were never renewed.
    fn of(row: Option<&PasswordHash>) -> Self {
        let bytes = row.and_then(|PasswordHash(bytes)| <[u8; 4]>::try_from(bytes.as_ref()).ok());
        Self(bytes.map_or(0, u32::from_be_bytes))
    }
}

/// Derives and verifies merchants' keys.
#[derive(Clone)]
pub(crate) struct MerchantKeys {
    shards: Arc<SetShards>,
    ledger_writer: LedgerWriter,
    call_key: HmacKey,
    webhook_key: HmacKey,
}

impl MerchantKeys {
    pub(crate) fn new(
        shards: Arc<SetShards>,
        ledger_writer: LedgerWriter,
        keys: &ClusterKeys,
    ) -> Self {
        let ClusterKeys { merchants, webhooks, .. } = keys.clone();
        Self { shards, ledger_writer, call_key: merchants, webhook_key: webhooks }
    }

    /// The generation as this node has applied it.
    pub(crate) fn local_generation(&self, merchant: AccountId) -> Result<KeyGeneration, Failure> {
        let shard = &self.shards.ledger;
        let row = shard.read_local(|state| LedgerView::over(state.rows).password_hash(merchant))?;
        Ok(KeyGeneration::of(row.as_ref()))
    }

    async fn read_generation_row(
        &self,
        merchant: AccountId,
    ) -> Result<Option<PasswordHash>, Failure> {
        let shard = &self.shards.ledger;
        let read =
            shard.read_linearizable(|state| LedgerView::over(state.rows).password_hash(merchant));
        read.await
    }

    /// Returns the current generation. If `renew` is true, it is increased first. Concurrent
    /// renewals increase it only once.
    pub(crate) async fn generation(
        &self,
        merchant: AccountId,
        renew: bool,
    ) -> Result<KeyGeneration, Failure> {
        let row = self.read_generation_row(merchant).await?;
        let current = KeyGeneration::of(row.as_ref());
        if !renew {
            return Ok(current);
        }

        let renewed = KeyGeneration(current.0.saturating_add(1));
        let set = SetPasswordHash {
            account: merchant,
            previous: fingerprint(row.as_ref()),
            hash: Bytes::copy_from_slice(&renewed.0.to_be_bytes()),
        };
        let operation = Operation::SetPasswordHash(set);

        match self.ledger_writer.execute(operation, COMMAND_TIMEOUT).await {
            Ok(Effect::Updated) => Ok(renewed),
            Ok(other) => Err(unexpected(&other)),
            // A concurrent request has renewed the keys first.
            Err(failure) if failure == redpacket_ledger::Refusal::PasswordChanged.into() => {
                Ok(KeyGeneration::of(self.read_generation_row(merchant).await?.as_ref()))
            }
            Err(failure) => Err(failure),
        }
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

        // If the key has a later generation than the local rows, this node has not applied the
        // renewal yet, so read the generation linearizably.
        let mut current = self.local_generation(merchant)?;
        if current < generation {
            current = KeyGeneration::of(self.read_generation_row(merchant).await?.as_ref());
        }

        if generation != current {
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

    #[test]
    fn generation_is_stored_in_four_bytes() {
        let row = |bytes: &'static [u8]| PasswordHash(Bytes::from_static(bytes));
        assert_eq!(KeyGeneration::of(None), KeyGeneration(0));
        assert_eq!(KeyGeneration::of(Some(&row(&[0, 0, 1, 0]))), KeyGeneration(256));
        assert_eq!(
            KeyGeneration::of(Some(&row(&[1; 97]))),
            KeyGeneration(0),
            "the hash of a user's password counts as generation 0"
        );
    }
}
