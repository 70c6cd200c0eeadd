//! Accounts and the ledger: the part of the server that books money.
//!
//! The module is named after Tenpay, the payment backend of WeChat. A *credit*, the transfer that
//! pays an opened share into a wallet, is booked immediately if possible; otherwise it is queued
//! and retried.

pub(crate) mod accounts;
pub(crate) mod batcher;
pub(crate) mod credit_status;
pub(crate) mod credit_worker;
pub(crate) mod journal_cursor;
pub(crate) mod journal_publisher;
pub(crate) mod ledger_writer;
pub(crate) mod password_attempts;
pub(crate) mod pending_credits;
pub(crate) mod settlement;
pub(crate) mod statement;
pub(crate) mod suspense;
pub(crate) mod transfer_batch;

use std::sync::Arc;

use self::accounts::{Accounts, InitialLimits};
use self::credit_status::CreditStatusUpdater;
use self::ledger_writer::LedgerWriter;
use self::pending_credits::PendingCredits;
use self::suspense::SuspendedCredits;
use crate::queues::Queues;
use crate::sets::SetShards;

/// The accounts of one set.
pub(crate) struct Tenpay {
    shards: Arc<SetShards>,
    pub(crate) ledger_writer: LedgerWriter,
    pub(crate) accounts: Accounts,
    pub(crate) pending: PendingCredits,
    pub(crate) suspended: Arc<SuspendedCredits>,
    pub(crate) credit_status: CreditStatusUpdater,
}

impl Tenpay {
    /// Must be called within a runtime.
    pub(crate) fn start(
        shards: &Arc<SetShards>,
        queues: &Queues,
        initial_limits: InitialLimits,
    ) -> Self {
        let ledger_writer = LedgerWriter::start(Arc::clone(shards));
        let suspended = SuspendedCredits::new(
            Arc::clone(&shards.ledger),
            ledger_writer.for_workers(),
            queues.clone(),
        );

        Self {
            shards: Arc::clone(shards),
            accounts: Accounts {
                shards: Arc::clone(shards),
                ledger_writer: ledger_writer.clone(),
                initial_limits,
            },
            pending: PendingCredits::new(Arc::clone(shards), ledger_writer.clone()),
            suspended: Arc::new(suspended),
            credit_status: CreditStatusUpdater::start(Arc::clone(&shards.packets)),
            ledger_writer,
        }
    }
}
