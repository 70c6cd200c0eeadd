//! Hashes passwords with Argon2id, and verifies them with a limit on wrong attempts.
//!
//! The ledger counts an attempt before its password is compared, so all nodes share one count.
//! After a few wrong attempts the user must wait before each further one. The waits grow; see
//! [`redpacket_ledger::limits::PASSWORD_DELAYS_MS`].

use std::sync::Arc;

use argon2::password_hash::{Error, PasswordHash as PhcString, SaltString};
use argon2::{Argon2, PasswordHasher as _, PasswordVerifier as _};
use bytes::Bytes;
use redpacket_ledger::{Operation, PasswordCheck};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::failure::{Failure, RequestError};
use crate::limits::{
    BUSY_RETRY_AFTER_MS, COMMAND_TIMEOUT, MAX_PASSWORD_CHECKS, MAX_PASSWORDS_WAITING,
    PASSWORD_PERMIT_TIMEOUT,
};
use crate::tenpay::ledger_writer::LedgerWriter;

/// Hashes and verifies passwords. Sign-ins and payments use separate verifiers, so that a flood of
/// sign-ins does not stop payments.
pub(crate) struct PasswordVerifier {
    ledger_writer: LedgerWriter,
    /// Limits concurrent hashing, which is memory-intensive.
    hashing: Arc<Semaphore>,
    /// Limits the waiting requests, because each of them holds a permit of admission control that
    /// other requests need.
    waiting: Semaphore,
}

impl PasswordVerifier {
    pub(crate) fn new(ledger_writer: LedgerWriter) -> Self {
        Self {
            ledger_writer,
            hashing: Arc::new(Semaphore::new(MAX_PASSWORD_CHECKS)),
            waiting: Semaphore::new(MAX_PASSWORDS_WAITING),
        }
    }

    /// The hash of a password in the standard PHC string format, which includes the salt and the
    /// parameters. Errors: `Busy`.
    pub(crate) async fn hash(&self, password: &str) -> Result<Bytes, Failure> {
        hash(self.acquire_permit().await?, password).await
    }

    /// Counts an attempt and compares the password. Refuses: `LockedOut`. Errors: `Busy`,
    /// `NotApplied`.
    pub(crate) async fn verify(
        &self,
        counter: PasswordCheck,
        stored: &Bytes,
        password: &str,
    ) -> Result<bool, Failure> {
        // Take the permit first, so that a request rejected as busy does not count as an attempt.
        let permit = self.acquire_permit().await?;
        let begin = Operation::BeginPasswordCheck(counter);
        match self.ledger_writer.execute(counter.account, begin, COMMAND_TIMEOUT).await {
            Ok(_) => {}
            Err(failure) if failure == redpacket_ledger::Refusal::PasswordLocked.into() => {
                return Err(RequestError::LockedOut.into());
            }
            // The attempt may be counted, but the call that needs the password did not happen.
            Err(Failure::Unknown(reason)) => return Err(Failure::NotApplied(reason)),
            Err(failure) => return Err(failure),
        }
        let is_match = hash_matches(permit, stored, password).await?;
        if is_match {
            self.clear_attempts(counter).await;
        }
        Ok(is_match)
    }

    /// Resets the attempt counter. If that fails, the next correct password resets it.
    pub(crate) async fn clear_attempts(&self, counter: PasswordCheck) {
        let clear = Operation::ClearPasswordChecks(counter);
        let cleared = self.ledger_writer.execute(counter.account, clear, COMMAND_TIMEOUT).await;
        if let Err(failure) = cleared {
            tracing::debug!(%failure, "cannot clear the count of attempts");
        }
    }

    /// Waits for permission to compute one hash. Errors: `Busy`.
    async fn acquire_permit(&self) -> Result<OwnedSemaphorePermit, Failure> {
        let busy = || Failure::Busy { after_ms: BUSY_RETRY_AFTER_MS };
        let _waiting = self.waiting.try_acquire().map_err(|_| busy())?;
        match timeout(PASSWORD_PERMIT_TIMEOUT, Arc::clone(&self.hashing).acquire_owned()).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(busy()),
        }
    }
}

/// Hashes a password with a random salt. The default parameters of the library are the first choice
/// of OWASP's password storage cheat sheet for Argon2id: 19 MiB, 2 iterations, 1 lane.
async fn hash(permit: OwnedSemaphorePermit, password: &str) -> Result<Bytes, Failure> {
    let password = password.to_owned();
    run_blocking(permit, move || {
        let salt = SaltString::encode_b64(&rand::random::<[u8; 16]>())?;
        let hash = Argon2::default().hash_password(password.as_bytes(), &salt)?;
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
    let (stored, password) = (stored.clone(), password.to_owned());
    run_blocking(permit, move || {
        let stored = std::str::from_utf8(&stored).map_err(|_| Error::PhcStringField)?;
        let stored = PhcString::new(stored)?;
        match Argon2::default().verify_password(password.as_bytes(), &stored) {
            Err(Error::Password) => Ok(false),
            verified => verified.map(|()| true),
        }
    })
    .await
}

async fn run_blocking<T: Send + 'static>(
    permit: OwnedSemaphorePermit,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Failure> {
    let result = tokio::task::spawn_blocking(move || {
        let result = work();
        drop(permit);
        result
    });
    let failed =
        |reason: String| Failure::NotApplied(format!("cannot check the password: {reason}"));
    let result = result.await.map_err(|error| failed(error.to_string()))?;
    result.map_err(|error| failed(error.to_string()))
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
