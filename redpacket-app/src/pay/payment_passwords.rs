//! Payment passwords: six digits that a user enters to spend. The ledger stores their hashes.

use std::sync::Arc;
use std::time::Duration;

use redpacket_ledger::{
    Effect, Fingerprint, LedgerView, Operation, PasswordCheck, PasswordHash, SetPasswordHash,
};
use redpacket_packets::UserId;

use super::common_passwords::is_common;
use crate::access::password_verifier::PasswordVerifier;
use crate::failure::{Failure, RequestError};
use crate::ids::wallet_of;
use crate::limits::MAX_PASSWORD_STALENESS;
use crate::shard_map::ShardMap;
use crate::tenpay::ledger_writer::LedgerWriter;

/// Sets and checks payment passwords.
pub(crate) struct PaymentPasswords {
    shards: Arc<ShardMap>,
    ledger_writer: LedgerWriter,
    verifier: PasswordVerifier,
}

impl PaymentPasswords {
    pub(crate) fn new(shards: Arc<ShardMap>, ledger_writer: LedgerWriter) -> Self {
        Self { shards, verifier: PasswordVerifier::new(ledger_writer.clone()), ledger_writer }
    }

    /// Whether the user has a password.
    pub(crate) async fn is_set(&self, user: UserId) -> Result<bool, Failure> {
        Ok(self.read_hash(user, Duration::ZERO).await?.is_some())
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
        let stored = self.read_hash(user, Duration::ZERO).await?;
        self.verify_if_set(user, stored.as_ref(), current_password).await?;
        self.replace(user, stored.as_ref(), password).await
    }

    /// Sets the password without the current one, and ends a lockout. The caller has checked its
    /// strength, and used up the recovery code.
    pub(crate) async fn reset(&self, user: UserId, password: &str) -> Result<(), Failure> {
        let stored = self.read_hash(user, Duration::ZERO).await?;
        self.replace(user, stored.as_ref(), password).await?;
        self.verifier.clear_attempts(attempt_counter_of(user)).await;
        Ok(())
    }

    /// Checks the password of a payment. Refuses: `PasswordMissing`, `LockedOut`, `PasswordWrong`.
    /// Errors: `Busy`.
    pub(crate) async fn check(&self, user: UserId, password: &str) -> Result<(), Failure> {
        let stored = self.read_hash(user, Duration::ZERO).await?;
        self.verify(user, &stored.ok_or(RequestError::PasswordMissing)?, password).await
    }

    /// Checks the password, if the user has one. Refuses: `PasswordNeeded`, `LockedOut`,
    /// `PasswordWrong`. Errors: `Busy`.
    ///
    /// This check runs for every packet that is sent, so it accepts a hash that is up to a second
    /// stale instead of making a linearizable read.
    pub(crate) async fn check_if_set(&self, user: UserId, password: &str) -> Result<(), Failure> {
        let stored = self.read_hash(user, MAX_PASSWORD_STALENESS).await?;
        self.verify_if_set(user, stored.as_ref(), password).await
    }

    async fn verify_if_set(
        &self,
        user: UserId,
        stored: Option<&PasswordHash>,
        password: &str,
    ) -> Result<(), Failure> {
        match stored {
            None => Ok(()),
            Some(_) if password.is_empty() => Err(RequestError::PasswordNeeded.into()),
            Some(stored) => self.verify(user, stored, password).await,
        }
    }

    async fn verify(
        &self,
        user: UserId,
        stored: &PasswordHash,
        password: &str,
    ) -> Result<(), Failure> {
        if self.verifier.verify(attempt_counter_of(user), &stored.0, password).await? {
            Ok(())
        } else {
            Err(RequestError::PasswordWrong.into())
        }
    }

    /// Replaces the stored hash. Refuses: as the ledger's `SetPasswordHash`.
    async fn replace(
        &self,
        user: UserId,
        stored: Option<&PasswordHash>,
        password: &str,
    ) -> Result<(), Failure> {
        let (account, hash) = (wallet_of(user), self.verifier.hash(password).await?);
        let set = SetPasswordHash { account, previous: fingerprint(stored), hash };
        let operation = Operation::SetPasswordHash(set);
        self.ledger_writer.execute_expecting(account, operation, Effect::Updated).await
    }

    /// Reads the user's password hash from a state that is at most `max_age` old. Returns `None` if
    /// the user has no password.
    async fn read_hash(
        &self,
        user: UserId,
        max_age: Duration,
    ) -> Result<Option<PasswordHash>, Failure> {
        let account = wallet_of(user);
        let read = self.shards.ledger_for(account).read_bounded_stale(max_age, |state| {
            LedgerView::over(state.rows).password_hash(account)
        });
        read.await
    }
}

/// The key of the attempt counter that payments and password changes share.
const fn attempt_counter_of(user: UserId) -> PasswordCheck {
    PasswordCheck { account: wallet_of(user), scope: 0, slot: None }
}

/// Refuses: `PasswordWeak`, `PasswordCommon`.
pub(crate) fn check_strength(password: &str) -> Result<(), RequestError> {
    let digits = <[u8; 6]>::try_from(password.as_bytes()).ok();
    let digits = digits.filter(|digits| digits.iter().all(u8::is_ascii_digit));
    if is_common(digits.ok_or(RequestError::PasswordWeak)?) {
        return Err(RequestError::PasswordCommon);
    }
    Ok(())
}

/// The fingerprint of a stored hash, or zeros if there is none. The ledger replaces a hash only if
/// this fingerprint still matches (compare and swap).
pub(super) fn fingerprint(hash: Option<&PasswordHash>) -> Fingerprint {
    hash.map_or_else(Fingerprint::default, PasswordHash::fingerprint)
}
