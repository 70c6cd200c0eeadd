//! Payment passwords: six digits that a user enters to spend. The ledger stores their hashes.
//!
//! ```text
//!  hash = salt, 16 bytes | HMAC over account, salt and password, with a key of the cluster
//! ```
//!
//! There are only a million passwords, so no slow hash could protect them. The key protects them
//! against somebody who steals the rows, and the ledger's attempt counter against somebody who
//! steals a session.
//!
//! Invariant: nothing depends on whether an attempt was correct until the ledger has answered it.

use std::sync::Arc;

use bytes::Bytes;
use redpacket_ledger::{
    AccountId, Effect, Fingerprint, LedgerView, Operation, PasswordAttempt, PasswordCheck,
    PasswordHash, Refusal, SetPasswordHash,
};
use redpacket_packets::UserId;

use super::common_passwords::is_common;
use crate::failure::{Failure, RequestError};
use crate::keys::HmacKey;
use crate::sets::SetShards;
use crate::tenpay::ledger_writer::LedgerWriter;
use crate::tenpay::password_attempts::{clear_attempts, submit_attempt};

const SALT_BYTES: usize = 16;

/// Sets and checks payment passwords.
pub(crate) struct PaymentPasswords {
    shards: Arc<SetShards>,
    ledger_writer: LedgerWriter,
    key: HmacKey,
}

impl PaymentPasswords {
    pub(crate) const fn new(
        shards: Arc<SetShards>,
        ledger_writer: LedgerWriter,
        key: HmacKey,
    ) -> Self {
        Self { shards, ledger_writer, key }
    }

    /// Whether the user has a password.
    pub(crate) async fn is_set(&self, user: UserId) -> Result<bool, Failure> {
        Ok(self.read_hash(user).await?.is_some())
    }

    /// Sets the password. If the user already has one, `current_password` must match it.
    ///
    /// Refuses: `PasswordWeak`, `PasswordCommon`, `PasswordNeeded`, `LockedOut`, `PasswordWrong`;
    /// then as the ledger's `SetPasswordHash`.
    pub(crate) async fn set(
        &self,
        user: UserId,
        current_password: &str,
        password: &str,
    ) -> Result<(), Failure> {
        check_strength(password)?;

        let stored = self.read_hash(user).await?;
        if stored.is_some() {
            self.submit(self.attempt(user, stored.as_ref(), current_password)?).await?;
        }

        self.replace(user, stored.as_ref(), password).await
    }

    /// Sets the password without the current one, and ends a lockout. The caller has checked its
    /// strength, and used up the recovery code.
    pub(crate) async fn reset(&self, user: UserId, password: &str) -> Result<(), Failure> {
        let stored = self.read_hash(user).await?;
        self.replace(user, stored.as_ref(), password).await?;
        clear_attempts(&self.ledger_writer, attempt_counter_of(user)).await;
        Ok(())
    }

    /// Checks the password of a payment. Refuses: `PasswordMissing`, `LockedOut`, `PasswordWrong`.
    pub(crate) async fn check(&self, user: UserId, password: &str) -> Result<(), Failure> {
        let stored = self.read_hash(user).await?.ok_or(RequestError::PasswordMissing)?;
        let attempt = self.attempt(user, Some(&stored), password);
        self.submit(attempt.map_err(|_| RequestError::PasswordWrong)?).await
    }

    /// Checks the password, if the user has one. Refuses: `PasswordNeeded`, `LockedOut`,
    /// `PasswordWrong`.
    pub(crate) async fn check_if_set(&self, user: UserId, password: &str) -> Result<(), Failure> {
        self.authorize(user, password, |attempt| submit_attempt(&self.ledger_writer, attempt)).await
    }

    /// As [`Self::check_if_set`], without a log entry of its own: `pay` must link the attempt to
    /// its payment, and return the ledger's refusal.
    ///
    /// The hash is read from local rows. If the ledger has a newer one, `pay` is called again.
    pub(crate) async fn authorize<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        user: UserId,
        password: &str,
        pay: impl Fn(PasswordAttempt) -> F,
    ) -> Result<T, Failure> {
        let account = user.account();
        let shard = &self.shards.ledger;

        let local =
            shard.read_local(|state| LedgerView::over(state.rows).password_hash(account))?;
        match pay(self.attempt(user, local.as_ref(), password)?).await {
            Err(failure) if failure == Refusal::PasswordChanged.into() => {}
            paid => return paid.map_err(attempt_failure),
        }

        let stored = self.read_hash(user).await?;
        pay(self.attempt(user, stored.as_ref(), password)?).await.map_err(attempt_failure)
    }

    /// Compares the password. Without a stored hash every password is correct. Refuses:
    /// `PasswordNeeded`.
    fn attempt(
        &self,
        user: UserId,
        stored: Option<&PasswordHash>,
        password: &str,
    ) -> Result<PasswordAttempt, RequestError> {
        if stored.is_some() && password.is_empty() {
            return Err(RequestError::PasswordNeeded);
        }

        let counter = attempt_counter_of(user);
        let is_correct =
            stored.is_none_or(|stored| is_match(&self.key, counter.account, &stored.0, password));
        Ok(PasswordAttempt { counter, compared_with: Some(fingerprint(stored)), is_correct })
    }

    async fn submit(&self, attempt: PasswordAttempt) -> Result<(), Failure> {
        submit_attempt(&self.ledger_writer, attempt).await.map_err(attempt_failure)
    }

    /// Replaces the stored hash. Refuses: as the ledger's `SetPasswordHash`.
    async fn replace(
        &self,
        user: UserId,
        stored: Option<&PasswordHash>,
        password: &str,
    ) -> Result<(), Failure> {
        let account = user.account();
        let hash = hash(&self.key, account, password);
        let set = SetPasswordHash { account, previous: fingerprint(stored), hash };
        let operation = Operation::SetPasswordHash(set);
        self.ledger_writer.execute_expecting(operation, Effect::Updated).await
    }

    /// The user's current password hash, or `None` if the user has no password.
    async fn read_hash(&self, user: UserId) -> Result<Option<PasswordHash>, Failure> {
        let account = user.account();
        let shard = &self.shards.ledger;
        shard.read_linearizable(|state| LedgerView::over(state.rows).password_hash(account)).await
    }
}

fn hash(key: &HmacKey, account: AccountId, password: &str) -> Bytes {
    let salt: [u8; SALT_BYTES] = rand::random();
    let mac = key.sign(&[&account.0.to_be_bytes(), &salt, password.as_bytes()]);
    [&salt[..], &mac].concat().into()
}

fn is_match(key: &HmacKey, account: AccountId, hash: &[u8], password: &str) -> bool {
    hash.split_at_checked(SALT_BYTES).is_some_and(|(salt, mac)| {
        key.verifies(&[&account.0.to_be_bytes(), salt, password.as_bytes()], mac)
    })
}

/// Turns the ledger's refusal of an attempt into the failure of the call.
fn attempt_failure(failure: Failure) -> Failure {
    if failure == Refusal::PasswordWrong.into() {
        RequestError::PasswordWrong.into()
    } else if failure == Refusal::PasswordLocked.into() {
        RequestError::LockedOut.into()
    } else if failure == Refusal::PasswordChanged.into() {
        Failure::NotApplied("the payment password was changed meanwhile: retry".to_owned())
    } else {
        failure
    }
}

/// The key of the attempt counter that payments and password changes share.
const fn attempt_counter_of(user: UserId) -> PasswordCheck {
    PasswordCheck { account: user.account(), scope: 0, slot: None }
}

/// Refuses: `PasswordWeak`, `PasswordCommon`.
pub(crate) fn check_strength(password: &str) -> Result<(), RequestError> {
    let Ok(digits) = <[u8; 6]>::try_from(password.as_bytes()) else {
        return Err(RequestError::PasswordWeak);
    };
    if !digits.iter().all(u8::is_ascii_digit) {
        return Err(RequestError::PasswordWeak);
    }
    if is_common(digits) {
        return Err(RequestError::PasswordCommon);
    }
    Ok(())
}

/// The fingerprint of a stored hash, or zeros if there is none. The ledger replaces a hash only if
/// this fingerprint still matches (compare and swap).
fn fingerprint(hash: Option<&PasswordHash>) -> Fingerprint {
    hash.map_or_else(Fingerprint::default, PasswordHash::fingerprint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_is_salted_and_matches_only_with_its_key_account_and_password() {
        let stored = hash(&HmacKey::new([1; 32]), AccountId(7), "135790");
        assert_ne!(stored, hash(&HmacKey::new([1; 32]), AccountId(7), "135790"));
        for (key, account, hash, password, expected) in [
            (1, 7, &stored[..], "135790", true),
            (2, 7, &stored[..], "135790", false),
            (1, 8, &stored[..], "135790", false),
            (1, 7, &stored[..], "135791", false),
            (1, 7, &stored[..SALT_BYTES], "135790", false),
            (1, 7, &stored[..4], "135790", false),
        ] {
            let actual = is_match(&HmacKey::new([key; 32]), AccountId(account), hash, password);
            assert_eq!(actual, expected, "key {key}, account {account}, {password}");
        }
    }
}
