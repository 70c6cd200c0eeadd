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
pub(crate) mod outbox_relay;
pub(crate) mod packet_refunds;
pub(crate) mod pending_credits;
pub(crate) mod settlement;
pub(crate) mod statement;
pub(crate) mod transfer_batch;
