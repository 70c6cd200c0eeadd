//! Signed requests that arrive twice. An eavesdropper can replay one, and Tencent's Python SDK
//! resends one when it loses its connection.
//!
//! Equal signatures do not prove that two requests are one: some SDKs draw their nonce from only
//! 10,000 values. So no request is answered from a cache.
//!
//! | action | a second request with the same signature |
//! |---|---|
//! | send, publish | is stored once, at any node, if its nonce is large |
//! | administrative change | is not run at the same node |
//! | any other | is run |

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tercet_queue_core::limits::IDEMPOTENCY_WINDOW_S;

use crate::api::cmq::{CmqResult, codes};

/// How much a request's `Timestamp` may differ from the node's clock. Unit: seconds.
pub(super) const MAX_CLOCK_SKEW_S: u64 = 120;
/// How long a signature is remembered after it has expired. The time of a request is checked
/// before the lookup, so a replay in the last valid instant must still find its entry.
const EXPIRY_MARGIN_S: u64 = 5;
/// Capacity in signatures. It is divided equally among callers, and one caller gets at most half.
/// It is small in unit tests, which fill it.
const MAX_SIGNATURES: usize = if cfg!(test) { 1 << 12 } else { 1 << 20 };
/// A nonce up to this may come from a range in which two requests draw the same value.
const MAX_SMALL_NONCE: u128 = 1 << 32;

// An idempotency key must be remembered for as long as its request's signature is valid.
const _: () = assert!(2 * MAX_CLOCK_SKEW_S < IDEMPOTENCY_WINDOW_S as u64);

/// The verified signature of a request. Signatures sort by their expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Signature {
    /// The last second at which it is valid.
    until_s: u64,
    hash: [u8; 16],
}

impl Signature {
    /// `bytes` must be decoded, because one signature can be encoded in several ways.
    pub(super) fn new(bytes: &[u8], timestamp_s: u64) -> Self {
        let hash = *Sha256::digest(bytes).first_chunk().expect("SHA-256 has 32 bytes");
        Self { until_s: timestamp_s + MAX_CLOCK_SKEW_S, hash }
    }

    /// The idempotency key of a send or publish. Returns `None` if another request may have drawn
    /// the same `nonce`.
    pub(super) fn idempotency_key(self, nonce: &str) -> Option<String> {
        if nonce.parse::<u128>().ok()? <= MAX_SMALL_NONCE {
            return None;
        }
        Some(format!("{:032x}", u128::from_be_bytes(self.hash)))
    }
}

/// The signatures of the administrative changes that this node has seen, by caller.
#[derive(Default)]
pub(super) struct SeenSignatures(Mutex<BTreeMap<String, BTreeSet<Signature>>>);

impl SeenSignatures {
    /// Remembers a signature until it has expired.
    ///
    /// Errors: `UNKNOWN` if it was seen before, because that request may have been applied;
    /// `THROTTLED` if the caller has used up its share.
    pub(super) fn insert(&self, caller: &str, signature: Signature, now_s: u64) -> CmqResult<()> {
        let mut callers = self.0.lock();
        callers.retain(|_, seen| {
            while seen.first().is_some_and(|oldest| oldest.until_s + EXPIRY_MARGIN_S < now_s) {
                seen.pop_first();
            }
            !seen.is_empty()
        });

        let share = MAX_SIGNATURES / callers.len().max(2);
        let seen = callers.entry(caller.to_owned()).or_default();
        if seen.contains(&signature) {
            return Err(codes::UNKNOWN.because(
                "a request with this signature came before, so this one was not run; sign it again",
            ));
        }
        if seen.len() >= share {
            return Err(codes::THROTTLED.because("too many administrative requests"));
        }

        seen.insert(signature);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_S: u64 = 1_700_000_000;

    /// Returns CMQ's code.
    fn insert(seen: &SeenSignatures, caller: &str, number: usize, now_s: u64) -> u32 {
        let signature = Signature::new(&number.to_be_bytes(), NOW_S);
        seen.insert(caller, signature, now_s).map_or_else(|error| error.code, |()| 0)
    }

    #[test]
    fn a_signature_is_remembered_while_it_is_valid() {
        let seen = SeenSignatures::default();
        assert_eq!(insert(&seen, "a", 1, NOW_S), 0);

        let last_s = NOW_S + MAX_CLOCK_SKEW_S + EXPIRY_MARGIN_S;
        assert_eq!(insert(&seen, "a", 1, last_s), 6000);

        assert_eq!(insert(&seen, "b", 2, last_s + 1), 0);
        assert!(!seen.0.lock().contains_key("a"));
    }

    #[test]
    fn a_caller_over_its_share_is_refused_and_takes_nothing_from_others() {
        let seen = SeenSignatures::default();
        for number in 0..MAX_SIGNATURES / 2 {
            assert_eq!(insert(&seen, "greedy", number, NOW_S), 0);
        }

        assert_eq!(insert(&seen, "greedy", MAX_SIGNATURES, NOW_S), 4420);
        assert_eq!(insert(&seen, "modest", 1, NOW_S), 0);
        assert_eq!(insert(&seen, "greedy", 0, NOW_S), 6000);
    }
}
