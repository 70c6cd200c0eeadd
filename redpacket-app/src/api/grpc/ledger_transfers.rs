//! Calls of the ledger service that book one transfer.

use bytes::Bytes;
use redpacket_ledger::{
    AccountId, AccountKey, BatchItem, Currency, Effect, ExternalTransfer, IdempotencyKey,
    LedgerView, Operation, PaymentId, RetrySuspenseItem,
};
use redpacket_packets::PacketId;
use redpacket_proto::ledger::v1::{RetrySuspenseItemRequest, TransferReply, TransferRequest};
use tercet_machine::{ShardId, TimestampMs};

use super::decode;
use super::encode_ledger as encode;
use crate::app::App;
use crate::failure::{Failure, RequestError, unexpected};
use crate::limits::COMMAND_TIMEOUT;
use crate::tenpay::batcher::LedgerReply;

/// Funds a wallet, or withdraws from it. `operation` is `Operation::Fund` or `Operation::Withdraw`.
pub(super) async fn fund_or_withdraw(
    app: &App,
    (id, account): (&Bytes, &Bytes),
    (fen, currency): (i64, u32),
    operation: fn(ExternalTransfer) -> Operation,
) -> Result<TransferReply, Failure> {
    let account = decode::account(account)?;
    let transfer = ExternalTransfer {
        id: decode::transfer_id(id)?,
        account,
        money: decode::money(fen, currency)?,
        memo: 0,
    };
    let reply =
        app.packet_opener.pending.spend(&app.accounts, (account, fen), operation(transfer)).await?;
    transfer_reply(app, app.shards.ledger_shard(account), &reply).await
}

pub(super) async fn transfer(
    app: &App,
    request: &TransferRequest,
) -> Result<TransferReply, Failure> {
    let transfer = decode::transfer_request(request)?;
    let shard = app.shards.ledger_shard(transfer.debit);
    let payer = (transfer.debit, transfer.money.amount.0);
    let operation = encode::transfer_operation(&app.shards, shard, transfer);
    let reply = app.packet_opener.pending.spend(&app.accounts, payer, operation).await?;
    transfer_reply(app, shard, &reply).await
}

/// Moves a credit out of the suspense account, where it went because its account could not take it.
/// The money goes to the account in the request, or to the original payee if the request names
/// none.
pub(super) async fn retry_suspense_item(
    app: &App,
    request: &RetrySuspenseItemRequest,
) -> Result<TransferReply, Failure> {
    let shard_id = ShardId(request.shard);
    let (id, item_number) =
        (decode::transfer_id(&request.id)?, redpacket_ledger::JournalNumber(request.number));
    let shard = app.shards.ledger_by_shard(shard_id).ok_or(RequestError::ShardUnknown)?;
    let read = shard.read_linearizable(|state| {
        let view = LedgerView::over(state.rows);
        let before = redpacket_ledger::JournalNumber(item_number.0.saturating_sub(1));
        let item =
            view.suspense_items(before, 1)?.into_iter().find(|(number, _)| *number == item_number);
        Ok::<_, tercet_machine::LoadError>((
            item.map(|(_, credit)| credit),
            find_booked(&view, id)?,
        ))
    });
    let (item, booked) = read.await?;
    // On a retry the suspense item is already gone, so the account comes from the journal entry.
    let original_target =
        item.map(|credit| (Some(credit.account), credit.money.currency)).or(booked);
    let account = match (request.account.is_empty(), original_target) {
        (false, _) => decode::account(&request.account)?,
        (true, Some((Some(account), _))) => account,
        (true, _) => return Err(redpacket_ledger::Refusal::SuspenseItemUnknown.into()),
    };
    let currency = original_target.map_or(Currency::CNY, |(_, currency)| currency);
    let to_shard = app.shards.ledger_shard(account);
    let retry = RetrySuspenseItem { id, item: item_number, account, to_shard, currency };
    let reply = book(app, shard_id, Operation::RetrySuspenseItem(retry)).await?;
    if let Some(PaymentId::Share(share)) = item.map(|credit| credit.payment_id)
        && let Ok(number) = u16::try_from(share.share)
    {
        // Update the status now, or the phone would show "waiting" until the sweep queues the
        // credit again.
        app.packet_opener.credit_status.mark_credited_later(PacketId::new(share.packet.0), number);
    }
    Ok(reply)
}

/// The credited account and the currency of the transfer `id`, or `None` if it is not booked. The
/// account is `None` if it belongs to another shard.
fn find_booked(
    view: &LedgerView<'_>,
    id: redpacket_ledger::TransferId,
) -> Result<Option<(Option<AccountId>, Currency)>, tercet_machine::LoadError> {
    let stored = view.transfer(IdempotencyKey::Client(id))?;
    let Some(number) = stored.and_then(|stored| stored.effect.journal_number()) else {
        return Ok(None);
    };
    Ok(view.journal_entry(number)?.map(|entry| match entry.credit {
        AccountKey::Customer(account) => (Some(account), entry.money.currency),
        _ => (None, entry.money.currency),
    }))
}

/// Executes an operation that books one journal entry.
pub(super) async fn book(
    app: &App,
    shard: ShardId,
    operation: Operation,
) -> Result<TransferReply, Failure> {
    let items = vec![BatchItem::single(operation)];
    let reply = app.accounts.ledger_writer.execute_batch(shard, items, COMMAND_TIMEOUT).await?;
    transfer_reply(app, shard, &reply).await
}

async fn transfer_reply(
    app: &App,
    shard: ShardId,
    reply: &LedgerReply,
) -> Result<TransferReply, Failure> {
    let effect = reply.single()?;
    let Some(journal) = effect.journal_number() else { return Err(unexpected(&effect)) };
    let booked_ms = booked_at(app, shard, reply, effect).await?.0;
    Ok(TransferReply {
        journal: journal.0,
        booked_ms,
        in_transit: matches!(effect, Effect::Sent(_)),
    })
}

/// The booking time of `effect`. If an earlier call booked it, the time is read from the journal.
async fn booked_at(
    app: &App,
    shard_id: ShardId,
    reply: &LedgerReply,
    effect: Effect,
) -> Result<TimestampMs, Failure> {
    if let Some(at) = reply.booked_at(effect) {
        return Ok(at);
    }
    let (Some(shard), Some(number)) =
        (app.shards.ledger_by_shard(shard_id), effect.journal_number())
    else {
        return Err(unexpected(&effect));
    };
    let entry = shard
        .read_after_commit(reply.index, |state| LedgerView::over(state.rows).journal_entry(number))
        .await?;
    Ok(entry.map_or(TimestampMs(0), |entry| entry.at))
}
