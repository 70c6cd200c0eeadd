//! Reads and stores the results of operations under their idempotency keys, so that an operation is
//! applied once and a repeat gets the first result. Results with neighbouring keys share a row,
//! called a bucket (see `buckets.rs`).

use super::Transaction;
use crate::buckets::BucketSlot;
use crate::idempotency::{Fingerprint, IdempotencyKey, StoredResult};
use crate::operation::Operation;
use crate::refusal::Refusal;
use crate::reply::{Effect, OperationResult};
use crate::rows::{self, BucketKey};

/// An idempotency key and the position of its result in the cache. Keeping the position saves a
/// second lookup when the result is stored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResultSlot {
    key: IdempotencyKey,
    bucket: BucketSlot,
}

impl Transaction<'_> {
    /// Looks up the slot of a key's result. Panics if the command did not declare the bucket's row.
    pub(crate) fn result_slot(&mut self, key: IdempotencyKey) -> ResultSlot {
        let BucketKey { row: bucket_key, last_byte } = rows::bucket(key);
        let row = self.rows.index_of(bucket_key.as_slice());
        assert!(row.is_some(), "a command reads a result that it did not declare");
        let row = row.unwrap_or_default();

        let bucket = self.cache.buckets.find(row, last_byte).unwrap_or_else(|| {
            let bucket = self.cache.buckets.load(row, last_byte, self.rows.get_at(row));
            assert!(bucket.is_ok(), "the row {:02x?} is damaged", bucket_key.as_slice());
            bucket.unwrap_or_default()
        });
        ResultSlot { key, bucket }
    }

    /// The result in this slot, including one that the running chain has stored.
    pub(crate) fn stored_result(&self, slot: &ResultSlot) -> Option<StoredResult> {
        if let Some(chain) = &self.chain
            && let Some(result) = chain.results.get(&slot.key)
        {
            return Some(*result);
        }
        self.cache.buckets.get(slot.bucket)
    }

    /// Stores a result, and replaces an older one.
    pub(crate) fn store_result(&mut self, slot: &ResultSlot, result: StoredResult) {
        if let Some(chain) = &mut self.chain {
            chain.results.insert(slot.key, result);
        } else {
            self.cache.buckets.insert(slot.bucket, result);
        }
    }

    /// The result to return if the idempotency key of `operation` was used before: the stored
    /// result for a repeat, or a refusal for a different operation. Returns `None` if the key is
    /// unused.
    ///
    /// Refuses: `IdReused`, `AlreadyRefunded`, `OrderCancelled`, or the stored refusal of the first
    /// attempt.
    pub(crate) fn earlier_result(
        &self,
        slot: &ResultSlot,
        operation: &Operation,
    ) -> Option<OperationResult> {
        let stored = self.stored_result(slot)?;
        if stored.effect == Effect::Cancelled {
            return Some(Err(Refusal::OrderCancelled));
        }

        let is_repeat = stored.fingerprint == Fingerprint::of(&rows::bytes_of(operation));
        if is_repeat {
            return Some(match stored.effect {
                Effect::Posted(_) => Ok(Effect::Held),
                Effect::Refused(refusal) => Err(refusal),
                effect => Ok(effect),
            });
        }

        Some(match operation {
            // A repair has booked this share, and did not know all fields of its operation.
            Operation::CreditShare(_) if stored.fingerprint == Fingerprint::default() => {
                Ok(stored.effect)
            }
            Operation::RefundPacket(_) => Err(Refusal::AlreadyRefunded),
            _ => Err(Refusal::IdReused),
        })
    }

    /// Stores a refusal that could otherwise turn into a success, such as `InsufficientFunds`, so
    /// that a delayed repeat is refused too. [`Operation::stores_refusals`] gives the reason.
    pub(crate) fn store_refusal(&mut self, operation: &Operation, refusal: Refusal) {
        if !refusal.is_temporary() || !operation.stores_refusals() {
            return;
        }
        let Some(key) = operation.idempotency_key() else { return };

        let slot = self.result_slot(key);
        self.store_effect(&slot, operation, Effect::Refused(refusal));
    }

    /// Stores the effect of an operation with its fingerprint, by which a repeat is recognized.
    pub(crate) fn store_effect(
        &mut self,
        slot: &ResultSlot,
        operation: &Operation,
        effect: Effect,
    ) {
        let fingerprint = self.rows.with_encoded(operation, Fingerprint::of);
        self.store_result(slot, StoredResult { effect, fingerprint });
    }
}
