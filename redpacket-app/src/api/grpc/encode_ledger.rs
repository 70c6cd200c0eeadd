//! Encodes accounts, transfers and journal entries of the ledger as protobuf messages.

use bytes::Bytes;
use redpacket_ledger::{
    AccountKey, ChainHash, Currency, CustomerKind, Effect, JournalEntry, JournalNumber,
};
use redpacket_proto::ledger::v1::{
    AccountKind, Posting, StatementLine, SuspenseItem, TransferRequest, TransferResult,
};

use super::convert::wire_id;
use super::decode::wire_line_kind;
use crate::tenpay::statement::transfer_id;
use crate::tenpay::transfer_batch::TimedResult;

pub(super) const fn account_kind(kind: CustomerKind) -> AccountKind {
    match kind {
        CustomerKind::User => AccountKind::User,
        CustomerKind::Merchant => AccountKind::Merchant,
    }
}

/// The result of one transfer of a batch.
pub(super) fn transfer_result((answer, at): &TimedResult) -> TransferResult {
    match answer {
        Ok(effect) => TransferResult {
            journal: effect.journal_number().map_or(0, |number| number.0),
            booked_ms: at.map_or(0, |at| at.0),
            in_transit: matches!(effect, Effect::Sent(_)),
            ..TransferResult::default()
        },
        Err(refusal) => TransferResult {
            refusal: u32::from(refusal.number()),
            text: refusal.to_string(),
            ..TransferResult::default()
        },
    }
}

/// A credit that its account could not take, and that waits in the suspense account for an
/// operator.
pub(super) fn suspense_item(
    number: JournalNumber,
    credit: &redpacket_ledger::SuspenseItem,
) -> SuspenseItem {
    SuspenseItem {
        number: number.0,
        account: wire_id(credit.account.0),
        amount_fen: credit.money.amount.0,
        currency: u32::from(credit.money.currency.0),
        source: credit.source.0,
        transfer: wire_id(transfer_id(credit.payment_id.incoming_key(credit.source)).0),
        refusal: u32::from(credit.reason.number()),
        text: credit.reason.to_string(),
        suspended_ms: credit.since.0,
    }
}

pub(super) fn statement_line(
    account: redpacket_ledger::AccountId,
    line: &redpacket_ledger::StatementLine,
) -> StatementLine {
    let entry = &line.entry;
    let counterparty =
        if entry.debit == AccountKey::Customer(account) { entry.credit } else { entry.debit };

    StatementLine {
        number: line.number.0,
        transfer: wire_id(transfer_id(entry.key).0),
        other: account_id(counterparty),
        amount_fen: line.change.0,
        balance_fen: line.balance.0,
        code: u32::from(entry.code),
        memo: memo(entry.memo),
        booked_ms: entry.at.0,
        journal: line.number.0,
        kind: wire_line_kind(line.kind).into(),
    }
}

/// An entry of the journal, which the API calls a *posting*. `link` is the value of the journal's
/// hash chain at this entry; it is stored for some entries only.
pub(super) fn posting(
    number: JournalNumber,
    entry: &JournalEntry,
    link: Option<&ChainHash>,
) -> Posting {
    Posting {
        number: number.0,
        transfer: wire_id(transfer_id(entry.key).0),
        debit: account_id(entry.debit),
        credit: account_id(entry.credit),
        amount_fen: entry.money.amount.0,
        code: u32::from(entry.code),
        booked_ms: entry.at.0,
        debit_balance_fen: entry.debit_balance.0,
        credit_balance_fen: entry.credit_balance.0,
        link: link.map_or_else(Bytes::new, |link| Bytes::copy_from_slice(&link.0)),
        memo: memo(entry.memo),
        serial: entry.serial,
        currency: wire_currency(entry.money.currency),
    }
}

/// Reconstructs the request of a booked transfer from its journal entry.
pub(super) fn transfer_request(entry: &JournalEntry) -> TransferRequest {
    TransferRequest {
        id: wire_id(transfer_id(entry.key).0),
        debit: account_id(entry.debit),
        credit: account_id(entry.credit),
        amount_fen: entry.money.amount.0,
        code: u32::from(entry.code),
        memo: memo(entry.memo),
        currency: wire_currency(entry.money.currency),
    }
}

/// The ISO 4217 number of a currency, except that yuan is encoded as 0.
pub(super) fn wire_currency(currency: Currency) -> u32 {
    if currency == Currency::CNY { 0 } else { u32::from(currency.0) }
}

fn memo(memo: u128) -> Bytes {
    if memo == 0 { Bytes::new() } else { wire_id(memo) }
}

/// The id of an account. An internal account uses the id of its packet, shard or currency.
fn account_id(key: AccountKey) -> Bytes {
    wire_id(match key {
        AccountKey::Customer(account) => account.0,
        AccountKey::Escrow(packet) => packet.bits(),
        AccountKey::Clearing(shard, _) => u128::from(shard.0),
        AccountKey::Issue(currency) | AccountKey::Suspense(currency) => u128::from(currency.0),
    })
}
