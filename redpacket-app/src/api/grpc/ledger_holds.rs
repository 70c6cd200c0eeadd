//! Calls of the ledger service for holds. A hold reserves money until it is posted (booked as a
//! transfer) or voided (released).
//!
//! A caller names a hold by its id only, but the ledger operation also needs the hold's accounts.
//! The accounts never change, so a possibly stale local read is enough to find them. The ledger
//! checks the hold again when it applies the operation.

use redpacket_ledger::{
    AccountId, AccountKey, Effect, Hold, IdempotencyKey, LedgerView, Operation, PostHold,
    TransferId, VoidHold,
};
use redpacket_proto::ledger::v1::{
    HoldReply, HoldRequest, PostRequest, TransferReply, VoidReply, VoidRequest,
};
use tercet_machine::LoadError;

use super::decode;
use super::ledger_queries::find_in_any_shard;
use super::ledger_transfers::book;
use crate::app::App;
use crate::failure::{Failure, RequestError, unexpected};

pub(super) async fn hold(app: &App, request: &HoldRequest) -> Result<HoldReply, Failure> {
    let transfer =
        decode::transfer_request(request.transfer.as_ref().ok_or(RequestError::BadField)?)?;
    let redpacket_ledger::Transfer { id, debit, credit, money, code, memo } = transfer;
    // Every hold must expire, so a timeout of 0 means the maximum duration.
    let hold_ms = if request.timeout_ms == 0 {
        redpacket_ledger::limits::MAX_HOLD_MS
    } else {
        request.timeout_ms
    };
    let to_shard = app.shards.ledger_shard(credit);
    let operation =
        Operation::Hold(Hold { id, debit, credit, to_shard, money, hold_ms, code, memo });
    let payer = (debit, money.amount.0);
    let reply = app.packet_opener.pending.spend(&app.accounts, payer, operation).await?;
    match reply.single()? {
        Effect::Held => {}
        other => return Err(unexpected(&other)),
    }
    let shard = app.shards.ledger_for(debit);
    let stored_hold =
        shard.read_after_commit(reply.index, |state| LedgerView::over(state.rows).hold(id)).await?;
    Ok(HoldReply { ends_ms: stored_hold.map_or(0, |stored_hold| stored_hold.deadline.0) })
}

pub(super) async fn post(app: &App, request: &PostRequest) -> Result<TransferReply, Failure> {
    let (id, hold) = (decode::transfer_id(&request.id)?, decode::transfer_id(&request.hold)?);
    let (debit, credit) = match find_hold(app, hold, id).await? {
        FoundHold::Live(accounts) => accounts,
        // A repeated call: the hold is gone, and the accounts are in the journal entry.
        FoundHold::Ended { posting, .. } => posting.ok_or(RequestError::HoldEnded)?,
    };
    let amount = (request.amount_fen != 0).then_some(redpacket_ledger::Fen(request.amount_fen));
    book(
        app,
        app.shards.ledger_shard(debit),
        Operation::PostHold(PostHold { id, hold, debit, credit, amount }),
    )
    .await
}

pub(super) async fn void(app: &App, request: &VoidRequest) -> Result<VoidReply, Failure> {
    let (id, hold) = (decode::transfer_id(&request.id)?, decode::transfer_id(&request.hold)?);
    let (debit, credit) = match find_hold(app, hold, id).await? {
        FoundHold::Live(accounts) => accounts,
        FoundHold::Ended { is_voided: true, .. } => return Ok(VoidReply {}),
        FoundHold::Ended { .. } => return Err(RequestError::HoldEnded.into()),
    };
    let operation = Operation::VoidHold(VoidHold { id, hold, debit, credit });
    app.accounts.ledger_writer.execute_expecting(debit, operation, Effect::Voided).await?;
    Ok(VoidReply {})
}

/// The debit and credit accounts of a hold.
type DebitAndCredit = (AccountId, AccountKey);

enum FoundHold {
    /// The hold was still active when it was read.
    Live(DebitAndCredit),
    Ended {
        /// The accounts of the transfer that was booked under the caller's id.
        posting: Option<DebitAndCredit>,
        /// The hold was not posted, and the caller's transfer id is recorded as a void.
        is_voided: bool,
    },
}

/// Finds `hold` in any shard. `id` is the caller's id for posting or voiding it; if the hold has
/// ended, the result shows whether an earlier call with this id ended it. Refuses: `HoldUnknown`.
async fn find_hold(app: &App, hold: TransferId, id: TransferId) -> Result<FoundHold, Failure> {
    for shard in app.shards.ledger_shards() {
        // Errors are ignored here: if no local read finds the hold, `find_in_any_shard` reads the
        // shards again and reports them.
        if let Ok(Some(stored_hold)) =
            shard.read_local(|state| LedgerView::over(state.rows).hold(hold))
        {
            return Ok(FoundHold::Live((stored_hold.debit, stored_hold.credit_key())));
        }
    }
    find_in_any_shard(app, |view| hold_in_shard(view, hold, id))
        .await?
        .ok_or_else(|| RequestError::HoldUnknown.into())
}

/// As [`find_hold`], in one shard. Returns `None` if this shard does not have the hold.
fn hold_in_shard(
    view: &LedgerView<'_>,
    hold: TransferId,
    id: TransferId,
) -> Result<Option<FoundHold>, LoadError> {
    if let Some(stored_hold) = view.hold(hold)? {
        return Ok(Some(FoundHold::Live((stored_hold.debit, stored_hold.credit_key()))));
    }
    let hold_effect = view.transfer(IdempotencyKey::Client(hold))?.map(|stored| stored.effect);
    let Some(hold_effect @ (Effect::Held | Effect::Posted(_))) = hold_effect else {
        return Ok(None);
    };
    let effect = view.transfer(IdempotencyKey::Client(id))?.map(|stored| stored.effect);
    let entry = effect
        .and_then(Effect::journal_number)
        .map(|number| view.journal_entry(number))
        .transpose()?
        .flatten();
    let posting = entry.and_then(|entry| match entry.debit {
        AccountKey::Customer(debit) => Some((debit, entry.credit)),
        _ => None,
    });
    Ok(Some(FoundHold::Ended {
        posting,
        is_voided: hold_effect == Effect::Held && effect == Some(Effect::Voided),
    }))
}
