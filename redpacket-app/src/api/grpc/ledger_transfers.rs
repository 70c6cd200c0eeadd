//! Calls of the ledger service that book one transfer.

use bytes::Bytes;
use redpacket_ledger::{
    AccountId, AccountKey, BatchItem, Currency, Effect, ExternalTransfer, IdempotencyKey,
    JournalNumber, LedgerView, Operation, Refusal, RetrySuspenseItem, TransferId,
};
use redpacket_proto::ledger::v1::{RetrySuspenseItemRequest, TransferReply, TransferRequest};
use tercet_machine::{LoadError, TimestampMs};

use super::convert::{home_of, set_of_ledger};
use super::decode;
use crate::app::App;
use crate::failure::{Failure, unexpected};
use crate::limits::COMMAND_TIMEOUT;
use crate::set::Set;
use crate::tenpay::batcher::LedgerReply;
use crate::tenpay::transfer_batch::transfer_operation;

/// Funds a wallet, or withdraws from it. `operation` is `Operation::Fund` or `Operation::Withdraw`.
pub(super) async fn fund_or_withdraw(
    app: &App,
    id: &Bytes,
    account: &Bytes,
    fen: i64,
    currency: u32,
    operation: fn(ExternalTransfer) -> Operation,
) -> Result<TransferReply, Failure> {
    let account = decode::account(account)?;
    let set = home_of(app, account).await?;
    let transfer = ExternalTransfer {
        id: decode::transfer_id(id)?,
        account,
        money: decode::money(fen, currency)?,
        memo: 0,
    };

    let reply =
        set.tenpay.pending.spend(&set.tenpay.accounts, account, fen, operation(transfer)).await?;
    transfer_reply(&set, &reply).await
}

pub(super) async fn transfer(
    app: &App,
    request: &TransferRequest,
) -> Result<TransferReply, Failure> {
    let transfer = decode::transfer_request(request)?;
    let set = home_of(app, transfer.debit).await?;

    let operation = transfer_operation(&set.shards, transfer).await?;
    let fen = transfer.money.amount.0;
    let reply =
        set.tenpay.pending.spend(&set.tenpay.accounts, transfer.debit, fen, operation).await?;
    transfer_reply(&set, &reply).await
}

/// Moves a credit out of the suspense account, where it went because its account could not take it.
/// The money goes to the account in the request, or to the original payee if the request names
/// none.
pub(super) async fn retry_suspense_item(
    app: &App,
    request: &RetrySuspenseItemRequest,
) -> Result<TransferReply, Failure> {
    let set = set_of_ledger(app, request.shard).await?;
    let id = decode::transfer_id(&request.id)?;
    let item = JournalNumber(request.number);

    let read = set.shards.ledger.read_linearizable(|state| {
        let view = LedgerView::over(state.rows);
        let of_item = payee_of_item(&view, item)?;
        // On a retry the suspense item is already gone, so the payee comes from the journal entry.
        let of_booking = payee_of_transfer(&view, id)?;
        Ok::<_, LoadError>(of_item.or(of_booking))
    });
    let payee = read.await?;

    let account = if request.account.is_empty() {
        payee.and_then(|payee| payee.account).ok_or(Refusal::SuspenseItemUnknown)?
    } else {
        decode::account(&request.account)?
    };
    let currency = payee.map_or(Currency::CNY, |payee| payee.currency);

    let to_shard = set.shards.shard_to_credit(account).await?;
    let retry = RetrySuspenseItem { id, item, account, to_shard, currency };
    book(&set, Operation::RetrySuspenseItem(retry)).await
}

/// Whom a credit is for, and in which currency.
#[derive(Clone, Copy)]
struct Payee {
    /// `None` if the account belongs to another shard.
    account: Option<AccountId>,
    currency: Currency,
}

/// The payee of a suspense item, or `None` if there is no such item.
fn payee_of_item(view: &LedgerView<'_>, item: JournalNumber) -> Result<Option<Payee>, LoadError> {
    let before = JournalNumber(item.0.saturating_sub(1));
    let found = view.suspense_items(before, 1)?.into_iter().find(|(number, _)| *number == item);
    Ok(found.map(|(_, credit)| Payee {
        account: Some(credit.account),
        currency: credit.money.currency,
    }))
}

/// The payee of the transfer `id`, or `None` if it is not booked.
fn payee_of_transfer(view: &LedgerView<'_>, id: TransferId) -> Result<Option<Payee>, LoadError> {
    let stored = view.transfer(IdempotencyKey::Client(id))?;
    let Some(number) = stored.and_then(|stored| stored.effect.journal_number()) else {
        return Ok(None);
    };
    let Some(entry) = view.journal_entry(number)? else { return Ok(None) };

    let account = match entry.credit {
        AccountKey::Customer(account) => Some(account),
        _ => None,
    };
    Ok(Some(Payee { account, currency: entry.money.currency }))
}

/// Executes an operation that books one journal entry.
pub(super) async fn book(set: &Set, operation: Operation) -> Result<TransferReply, Failure> {
    let items = vec![BatchItem::single(operation)];
    let reply = set.tenpay.ledger_writer.execute_batch(items, COMMAND_TIMEOUT).await?;
    transfer_reply(set, &reply).await
}

async fn transfer_reply(set: &Set, reply: &LedgerReply) -> Result<TransferReply, Failure> {
    let effect = reply.single()?;
    let Some(journal) = effect.journal_number() else { return Err(unexpected(&effect)) };

    let booked_ms = booked_at(set, reply, effect).await?.0;
    Ok(TransferReply {
        journal: journal.0,
        booked_ms,
        in_transit: matches!(effect, Effect::Sent(_)),
    })
}

/// The booking time of `effect`. If an earlier call booked it, the time is read from the journal.
async fn booked_at(set: &Set, reply: &LedgerReply, effect: Effect) -> Result<TimestampMs, Failure> {
    if let Some(at) = reply.booked_at(effect) {
        return Ok(at);
    }

    let Some(number) = effect.journal_number() else { return Err(unexpected(&effect)) };
    let entry = set
        .shards
        .ledger
        .read_after_commit(reply.index, |state| LedgerView::over(state.rows).journal_entry(number))
        .await?;
    Ok(entry.map_or(TimestampMs(0), |entry| entry.at))
}
