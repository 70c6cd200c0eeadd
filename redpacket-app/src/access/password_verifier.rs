//! Hashes the passwords of accounts with Argon2id, and verifies them with a limit on wrong
//! attempts.
//!
//! The ledger accepts or counts each attempt before its result is shown, so all nodes share one
//! count. After a few wrong attempts the user must wait before each further one. The waits grow;
//! see [`redpacket_ledger::limits::PASSWORD_DELAYS_MS`].

use std::sync::Arc;

use argon2::password_hash::Error;
use argon2::{Argon2, PasswordHash as PhcString, PasswordHasher as _, PasswordVerifier as _};
use bytes::Bytes;
use redpacket_ledger::{PasswordAttempt, PasswordCheck, Refusal};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::failure::{Failure, RequestError};
use crate::limits::{
    BUSY_RETRY_AFTER_MS, MAX_PASSWORD_CHECKS, MAX_PASSWORDS_WAITING, PASSWORD_PERMIT_TIMEOUT,
};
use crate::tenpay::ledger_writer::LedgerWriter;
use crate::tenpay::password_attempts::{clear_attempts, submit_attempt};

/// Hashes and verifies the passwords with which users sign in.
pub(crate) struct PasswordVerifier {
    ledger_writer: LedgerWriter,
    limits: Arc<HashingLimits>,
}

/// The limits of all verifiers of a node.
pub(crate) struct HashingLimits {
    /// Limits concurrent hashing, which is memory-intensive.
    hashing: Arc<Semaphore>,
    /// Limits the waiting requests, because each of them occupies a slot of admission control that
    /// other requests need.
    waiting: Semaphore,
}

impl Default for HashingLimits {
    fn default() -> Self {
        Self {
            hashing: Arc::new(Semaphore::new(MAX_PASSWORD_CHECKS)),
            waiting: Semaphore::new(MAX_PASSWORDS_WAITING),
        }
    }
}

impl PasswordVerifier {
    pub(crate) const fn new(ledger_writer: LedgerWriter, limits: Arc<HashingLimits>) -> Self {
        Self { ledger_writer, limits }
    }

    /// The hash of a password in the standard PHC string format, which includes the salt and the
    /// parameters. Errors: `Busy`.
    pub(crate) async fn hash(&self, password: &str) -> Result<Bytes, Failure> {
        hash(self.acquire_permit().await?, password).await
    }

    /// Compares the password, and counts a wrong one. Refuses: `LockedOut`. Errors: `Busy`,
    /// `NotApplied`.
    pub(crate) async fn verify(
        &self,
        counter: PasswordCheck,
        stored: &Bytes,
        password: &str,
    ) -> Result<bool, Failure> {
        let is_correct = hash_matches(self.acquire_permit().await?, stored, password).await?;

        let attempt = PasswordAttempt { counter, compared_with: None, is_correct };
        match submit_attempt(&self.ledger_writer, attempt).await {
            Ok(()) => Ok(true),
            Err(failure) if failure == Refusal::PasswordWrong.into() => Ok(false),
            Err(failure) if failure == Refusal::PasswordLocked.into() => {
                Err(RequestError::LockedOut.into())
            }
            Err(failure) => Err(failure),
        }
    }

    /// See [`clear_attempts`].
    pub(crate) async fn clear_attempts(&self, counter: PasswordCheck) {
        clear_attempts(&self.ledger_writer, counter).await;
    }

    /// Waits for permission to compute one hash. Errors: `Busy`.
    async fn acquire_permit(&self) -> Result<OwnedSemaphorePermit, Failure> {
        const BUSY: Failure = Failure::Busy { after_ms: BUSY_RETRY_AFTER_MS };

        let Ok(_waiting) = self.limits.waiting.try_acquire() else { return Err(BUSY) };
        let acquire = Arc::clone(&self.limits.hashing).acquire_owned();
        match timeout(PASSWORD_PERMIT_TIMEOUT, acquire).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(BUSY),
        }
    }
}

/// Hashes a password with a random salt. The default parameters of the library are the first choice
/// of OWASP's password storage cheat sheet for Argon2id: 19 MiB, 2 iterations, 1 lane.
async fn hash(permit: OwnedSemaphorePermit, password: &str) -> Result<Bytes, Failure> {
    let password = password.to_owned();
    run_blocking(permit, move || {
        let salt: [u8; 16] = rand::random();
        let hash = Argon2::default().hash_password_with_salt(password.as_bytes(), &salt)?;
        Ok(Bytes::from(hash.to_string()))
    })
    .await
}

/// Whether the password matches the stored hash.
async fn hash_matches(
    permit: OwnedSemaphorePermit,
    stored: &Bytes,
    password: &str,
) -> Result<bool, Failure> {
    let stored = stored.clone();
    let password = password.to_owned();

    run_blocking(permit, move || {
        let stored = std::str::from_utf8(&stored).map_err(|_| Error::EncodingInvalid)?;
        let stored = PhcString::new(stored)?;
        match Argon2::default().verify_password(password.as_bytes(), &stored) {
            Err(Error::PasswordInvalid) => Ok(false),
            verified => verified.map(|()| true),
        }
    })
    .await
}

async fn run_blocking<T: Send + 'static>(
    permit: OwnedSemaphorePermit,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Failure> {
    let result = tercet_runtime::run_blocking(move || {
        let result = work();
        drop(permit);
        result
    });
    result.await.map_err(hashing_failure)?.map_err(hashing_failure)
}

fn hashing_failure(cause: impl std::fmt::Display) -> Failure {
    Failure::NotApplied(format!("cannot check the password: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn permit() -> OwnedSemaphorePermit {
        Arc::new(Semaphore::new(1)).acquire_owned().await.expect("it is open")
    }

    #[tokio::test]
    async fn only_the_same_password_matches_and_each_hash_has_its_own_salt() {
        let first_hash = hash(permit().await, "123456").await.expect("hashed");
        let second_hash = hash(permit().await, "123456").await.expect("hashed");
        assert_ne!(first_hash, second_hash);
        assert!(first_hash.len() <= redpacket_ledger::limits::MAX_PASSWORD_HASH_BYTES);
        for (password, expected) in [("123456", true), ("123457", false), ("", false)] {
            assert_eq!(
                hash_matches(permit().await, &first_hash, password).await,
                Ok(expected),
                "{password}"
            );
        }
        let invalid = Bytes::from_static(&[1; 49]);
        assert!(hash_matches(permit().await, &invalid, "123456").await.is_err());
    }
}
