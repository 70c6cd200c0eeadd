//! The ledger counts the wrong attempts at all passwords, so that the nodes share one count.

use redpacket_ledger::{Operation, PasswordAttempt, PasswordCheck};

use crate::failure::Failure;
use crate::limits::COMMAND_TIMEOUT;
use crate::tenpay::ledger_writer::LedgerWriter;

/// Submits an attempt to the ledger, which accepts it or counts it as wrong. Refuses: as the
/// ledger's `CheckPassword`. Errors: `Busy`, `NotApplied`.
pub(crate) async fn submit_attempt(
    ledger_writer: &LedgerWriter,
    attempt: PasswordAttempt,
) -> Result<(), Failure> {
    let check = Operation::CheckPassword(attempt);
    match ledger_writer.execute(check, COMMAND_TIMEOUT).await {
        // The attempt may be counted, but the call that needs the password did not happen.
        Err(Failure::Unknown(reason)) => Err(Failure::NotApplied(reason)),
        checked => checked.map(drop),
    }
}

/// Resets an attempt counter. If that fails, the next correct password resets it.
pub(crate) async fn clear_attempts(ledger_writer: &LedgerWriter, counter: PasswordCheck) {
    let clear = Operation::ClearPasswordChecks(counter);
    if let Err(failure) = ledger_writer.execute(clear, COMMAND_TIMEOUT).await {
        tracing::debug!(%failure, "cannot clear the count of attempts");
    }
}
