//! Read-only calls of the ledger service: transfers, the journal, credits that wait in the suspense
//! account for an operator, and streams of new journal entries.
//!
//! Each stream reads independently, so a slow client does not delay others.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{BoxStream, unfold};
use redpacket_ledger::{
    AccountId, AccountKey, Effect, IdempotencyKey, JournalNumber, JournalPage, LedgerView, Refusal,
    TransferId,
};
use redpacket_proto::ledger::v1::{
    FollowJournalRequest, GetTransferReply, GetTransferRequest, JournalReply, JournalRequest,
    ListSuspenseItemsReply, ListSuspenseItemsRequest, TransferRequest, TransferState,
    WatchAccountReply, WatchAccountRequest,
};
use tercet_machine::LoadError;
use tercet_proto::Message as _;
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;

use super::convert::{home_of, ledger_status, set_of_ledger, wire_id};
use super::decode;
use super::encode_ledger as encode;
use crate::api::fields::page_size;
use crate::app::App;
use crate::failure::Failure;
use crate::limits::{BUSY_RETRY_AFTER_MS, MAX_LEDGER_PAGE};
use crate::tenpay::journal_cursor::{JournalCursor, next_statement_lines};

/// Entries in a page of the journal if the request gives no limit.
const DEFAULT_JOURNAL_PAGE: u32 = 100;

pub(super) async fn journal(app: &App, request: &JournalRequest) -> Result<JournalReply, Failure> {
    let limit = if request.limit == 0 { DEFAULT_JOURNAL_PAGE } else { request.limit };
    let limit = page_size(limit, MAX_LEDGER_PAGE as usize)?;
    let from = JournalNumber(request.from.max(1));
    let set = set_of_ledger(app, request.shard).await?;

    let read = set.shards.ledger.read_linearizable(|state| {
        let page = LedgerView::over(state.rows).journal(from, limit)?;
        Ok::<_, LoadError>((page, state.machine.journal_end().0))
    });
    let (page, last) = read.await?;
    Ok(journal_reply(&page, last))
}

/// Encodes a page of the journal for its topic, in the format of the `Journal` call.
pub(crate) fn encode_journal(page: &JournalPage, last: JournalNumber) -> Bytes {
    journal_reply(page, last).encode_to_vec().into()
}

fn journal_reply(page: &JournalPage, last: JournalNumber) -> JournalReply {
    let mut links = page.hashes.iter().peekable();
    let postings = page.entries.iter().map(|(number, entry)| {
        let link = links.next_if(|(end, _)| end == number).map(|(_, link)| link);
        encode::posting(*number, entry, link)
    });
    JournalReply { postings: postings.collect(), last: last.0 }
}

/// Reserves one of the node's streams. Errors: `Busy` if there are too many.
fn stream_permit(app: &App) -> Result<OwnedSemaphorePermit, Failure> {
    Arc::clone(&app.streams)
        .try_acquire_owned()
        .map_err(|_| Failure::Busy { after_ms: BUSY_RETRY_AFTER_MS })
}

pub(super) async fn follow_journal(
    app: &App,
    request: &FollowJournalRequest,
) -> Result<BoxStream<'static, Result<JournalReply, Status>>, Failure> {
    let shard = Arc::clone(&set_of_ledger(app, request.shard).await?.shards.ledger);
    let cursor = JournalCursor::new(shard, JournalNumber(request.from));
    let permit = stream_permit(app)?;

    // The stream ends after its first error.
    let pages = unfold(Some((cursor, permit)), |state| async move {
        let (mut cursor, permit) = state?;
        match cursor.read(MAX_LEDGER_PAGE as usize).await {
            Ok((page, last)) => Some((Ok(journal_reply(&page, last)), Some((cursor, permit)))),
            Err(failure) => Some((Err(ledger_status(failure)), None)),
        }
    });
    Ok(pages.boxed())
}

pub(super) async fn watch_account(
    app: &App,
    request: &WatchAccountRequest,
) -> Result<BoxStream<'static, Result<WatchAccountReply, Status>>, Failure> {
    let account = decode::account(&request.account)?;
    let shard = Arc::clone(&home_of(app, account).await?.shards.ledger);
    let permit = stream_permit(app)?;

    let read = shard.read_linearizable(|state| {
        let row = LedgerView::over(state.rows).account(AccountKey::Customer(account))?;
        Ok::<_, LoadError>((row, state.machine.journal_end().0))
    });
    let (row, last) = read.await?;
    if row.is_none() {
        return Err(Refusal::AccountUnknown.into());
    }

    let after = if request.after == 0 { last } else { JournalNumber(request.after) };
    let cursor = JournalCursor::new(Arc::clone(&shard), after.next());

    let lines = unfold(Some((shard, cursor, permit)), move |state| async move {
        let (shard, mut cursor, permit) = state?;
        loop {
            match next_statement_lines(&shard, account, &mut cursor).await {
                Ok(page) if page.lines.is_empty() => {}
                Ok(page) => {
                    let lines = page
                        .lines
                        .iter()
                        .map(|line| encode::statement_line(account, line))
                        .collect();
                    return Some((Ok(WatchAccountReply { lines }), Some((shard, cursor, permit))));
                }
                Err(failure) => return Some((Err(ledger_status(failure)), None)),
            }
        }
    });
    Ok(lines.boxed())
}

pub(super) async fn list_suspense_items(
    app: &App,
    request: &ListSuspenseItemsRequest,
) -> Result<ListSuspenseItemsReply, Failure> {
    let limit = page_size(request.limit, MAX_LEDGER_PAGE as usize)?;
    let after = JournalNumber(request.after);
    let set = set_of_ledger(app, request.shard).await?;

    let read = set
        .shards
        .ledger
        .read_linearizable(|state| LedgerView::over(state.rows).suspense_items(after, limit));
    let items =
        read.await?.iter().map(|(number, credit)| encode::suspense_item(*number, credit)).collect();
    Ok(ListSuspenseItemsReply { items })
}

pub(super) async fn get_transfer(
    app: &App,
    request: &GetTransferRequest,
) -> Result<GetTransferReply, Failure> {
    let id = decode::transfer_id(&request.id)?;
    let account = decode::account(&request.account)?;
    let set = home_of(app, account).await?;

    let read = set
        .shards
        .ledger
        .read_linearizable(|state| read_transfer(&LedgerView::over(state.rows), id, account));
    Ok(read.await?.ok_or(Refusal::AccountUnknown)?)
}

/// Reads what has become of a transfer or a hold. Returns `None` if the account `payer` does not
/// exist.
fn read_transfer(
    view: &LedgerView<'_>,
    id: TransferId,
    payer: AccountId,
) -> Result<Option<GetTransferReply>, LoadError> {
    let effect = view.transfer(IdempotencyKey::Client(id))?.map(|stored| stored.effect);
    let entry_number = match effect {
        Some(Effect::Posted(number)) => Some(number),
        _ => effect.and_then(Effect::journal_number),
    };
    let entry = match entry_number {
        Some(number) => view.journal_entry(number)?,
        None => None,
    };

    // A transfer to another shard may have come back. Its reversal has the error number as its
    // code.
    let mut reversal = None;
    if let Some(AccountKey::Clearing(target, _)) = entry.map(|entry| entry.credit)
        && let Some(stored) = view.transfer(IdempotencyKey::IncomingReversal(target, id))?
        && let Some(number) = stored.effect.journal_number()
    {
        reversal = view.journal_entry(number)?;
    }

    let payer = view.account(AccountKey::Customer(payer))?;
    let active_hold = view.hold(id)?;
    if payer.is_none() {
        return Ok(None);
    }

    let state = match effect {
        // The id of a restriction, a limit or a registration names no transfer.
        None | Some(Effect::Updated) => TransferState::Absent,
        // The payer was debited even if the money went to the suspense account.
        Some(Effect::Booked(_) | Effect::InSuspense(_)) => TransferState::Booked,
        Some(Effect::Sent(_)) if reversal.is_some() => TransferState::Returned,
        Some(Effect::Sent(_)) => TransferState::Sent,
        Some(Effect::Held) if active_hold.is_some() => TransferState::Held,
        Some(Effect::Posted(_)) => TransferState::Posted,
        Some(Effect::Cancelled) => TransferState::Cancelled,
        Some(Effect::Refused(_)) => TransferState::Refused,
        Some(_) => TransferState::Voided,
    };
    let transfer = match (&entry, active_hold) {
        (Some(entry), _) => Some(encode::transfer_request(entry)),
        (None, Some(hold)) => Some(TransferRequest {
            id: wire_id(id.0),
            debit: wire_id(hold.debit.0),
            credit: wire_id(hold.credit.0),
            amount_fen: hold.money.amount.0,
            currency: encode::wire_currency(hold.money.currency),
            ..TransferRequest::default()
        }),
        (None, None) => None,
    };
    let refusal = match effect {
        Some(Effect::Refused(refusal)) => refusal.number(),
        _ => reversal.map_or(0, |entry| entry.code),
    };

    Ok(Some(GetTransferReply {
        state: state.into(),
        transfer,
        journal: effect.and_then(Effect::journal_number).map_or(0, |number| number.0),
        stamp_ms: entry.map_or(0, |entry| entry.at.0),
        refusal: u32::from(refusal),
    }))
}
