//! Payment passwords: the stored hash, and the attempt counters that all servers share.
//!
//! A server compares the password with the hash, and proposes its verdict as `CheckPassword`. It
//! tells its client nothing but the ledger's answer. The ledger checks the lockout and counts in
//! one step, so concurrent guesses get no extra attempts, and correct passwords are never counted.
//!
//! ```text
//!  CheckPassword ─> locked? ──no──> correct? ──yes──> reset the counter, apply the linked payment
//!                     └─ PasswordLocked  └─ count, PasswordWrong
//! ```
//!
//! Invariant: during a lockout, neither the answer nor the rows depend on the verdict.
//!
//! A wrong sign-in creates a counter for its username, even if no user has that name. To bound the
//! number of such counters, each occupies a slot that the server picks at random from a fixed
//! range. A new counter evicts the one in its slot, so an attacker cannot choose which counter to
//! evict.
//!
//! Invariant: a counter refers to a slot if and only if that slot refers to the counter.

use bytes::Bytes;
use tercet_machine::{Layout, Tagged, TimestampMs};

use crate::idempotency::Fingerprint;
use crate::limits::{PASSWORD_DELAYS_MS, PASSWORD_FREE_ATTEMPTS};
use crate::operation::{BatchItem, PasswordAttempt, PasswordCheck, SetPasswordHash};
use crate::refusal::Refusal;
use crate::reply::{Effect, OperationResult};
use crate::rows;
use crate::transaction::Transaction;

/// The hash of a payment password. Its format is defined by the servers.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct PasswordHash(pub Bytes);

impl Tagged for PasswordHash {}

impl PasswordHash {
    /// A digest of the hash. [`SetPasswordHash::previous`] uses it to name the hash that is
    /// replaced.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.0)
    }
}

/// The counter of wrong attempts since the last correct password.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
struct PasswordAttempts {
    #[bilrost(1)]
    count: u32,
    /// Machine time of the last attempt.
    #[bilrost(2)]
    last: TimestampMs,
    /// The slot that this counter occupies. Only the counters of sign-ins by username have one.
    #[bilrost(3)]
    slot: Option<u32>,
}

impl Tagged for PasswordAttempts {}

/// The row of a slot: the attempt that created the counter in this slot.
#[derive(bilrost::Message)]
struct SlotOwner(PasswordCheck);

impl Tagged for SlotOwner {}

impl PasswordAttempts {
    /// Machine time from which the next attempt is allowed.
    fn next_attempt_at(self) -> TimestampMs {
        let Some(delay_index) = self.count.checked_sub(PASSWORD_FREE_ATTEMPTS) else {
            return TimestampMs(0);
        };

        let index = usize::try_from(delay_index).unwrap_or(usize::MAX);
        let delay_ms = PASSWORD_DELAYS_MS.get(index).or(PASSWORD_DELAYS_MS.last());
        self.last.plus(delay_ms.copied().unwrap_or_default())
    }
}

/// The fingerprint of an account's stored hash, or all zeros if it has no password.
fn fingerprint_of(hash: Option<&PasswordHash>) -> Fingerprint {
    hash.map(PasswordHash::fingerprint).unwrap_or_default()
}

impl Transaction<'_> {
    /// Applies [`SetPasswordHash`], which lists the refusals.
    pub(crate) fn set_password_hash(&mut self, set: &SetPasswordHash) -> OperationResult {
        self.unclosed_customer(set.account)?;

        let key = rows::password_hash(set.account);
        let current: Option<PasswordHash> = self.get(key);
        if current.as_ref().is_some_and(|current| current.0 == set.hash) {
            return Ok(Effect::Updated);
        }
        if fingerprint_of(current.as_ref()) != set.previous {
            return Err(Refusal::PasswordChanged);
        }

        self.put(key, PasswordHash(set.hash.clone()).to_bytes());
        Ok(Effect::Updated)
    }

    /// Applies [`PasswordAttempt`], which lists the refusals.
    pub(crate) fn check_password(&mut self, attempt: &PasswordAttempt) -> OperationResult {
        let PasswordAttempt { counter, compared_with, is_correct } = attempt;
        if let Some(compared_with) = compared_with {
            let stored: Option<PasswordHash> = self.get(rows::password_hash(counter.account));
            if fingerprint_of(stored.as_ref()) != *compared_with {
                return Err(Refusal::PasswordChanged);
            }
        }

        let key = rows::password_attempts(counter);
        let now = self.context.now;
        let attempts: Option<PasswordAttempts> = self.get(key);
        if attempts.is_some_and(|attempts| now < attempts.next_attempt_at()) {
            return Err(Refusal::PasswordLocked);
        }

        if *is_correct {
            return Ok(self.clear_password_checks(counter));
        }

        let attempts = attempts.unwrap_or_else(|| self.create_counter(counter));
        let count = attempts.count.saturating_add(1);
        self.put(key, PasswordAttempts { count, last: now, ..attempts }.to_bytes());
        Err(Refusal::PasswordWrong)
    }

    /// Applies `item` if the password is accepted. Returns the results of the check and the item.
    /// Unlike a chain, this rolls nothing back, so a wrong attempt stays counted.
    pub(crate) fn apply_with_password(
        &mut self,
        attempt: &PasswordAttempt,
        item: &BatchItem,
    ) -> [OperationResult; 2] {
        let checked = self.check_password(attempt);
        let result = match checked {
            Ok(_) => self.apply(&item.operation, item.is_first_attempt),
            Err(Refusal::PasswordWrong) => checked,
            // A server repeats a command whose reply was lost, and a lockout or a new password may
            // come in between. What was booked must not be reported as refused.
            Err(_) => self.earlier_success(&item.operation).unwrap_or(checked),
        };
        [checked, result]
    }

    /// Creates a counter. If it has a slot, the previous counter in that slot is evicted.
    fn create_counter(&mut self, check: &PasswordCheck) -> PasswordAttempts {
        if let Some(key) = check.slot.map(rows::password_slot) {
            if let Some(SlotOwner(evicted)) = self.get::<SlotOwner>(key) {
                self.delete(rows::password_attempts(&evicted));
            }
            self.put(key, SlotOwner(*check).to_bytes());
        }
        PasswordAttempts { slot: check.slot, ..PasswordAttempts::default() }
    }

    /// Deletes a counter of wrong attempts, and frees its slot.
    pub(crate) fn clear_password_checks(&mut self, check: &PasswordCheck) -> Effect {
        let key = rows::password_attempts(check);
        let Some(attempts) = self.get::<PasswordAttempts>(key) else { return Effect::Counted };

        if let Some(slot) = attempts.slot {
            self.delete(rows::password_slot(slot));
        }
        self.delete(key);
        Effect::Counted
    }
}
