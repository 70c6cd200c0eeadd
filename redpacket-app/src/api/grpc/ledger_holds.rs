//! Calls of the ledger service for holds. A hold reserves money until it is posted (booked as a
//! transfer) or voided (cancelled).
//!
//! A caller names a hold by its id and its debit account, but the ledger operation needs both
//! accounts. The accounts never change, so a possibly stale local read is enough to find them. The
//! ledger checks the hold again when it applies the operation.

use redpacket_ledger::{
    AccountId, AccountKey, Effect, Hold, IdempotencyKey, LedgerView, Operation, PostHold,
    TransferId, VoidHold,
};
use redpacket_proto::ledger::v1::{
    HoldReply, HoldRequest, PostRequest, TransferReply, VoidReply, VoidRequest,
};
use tercet_machine::LoadError;

use super::convert::home_of;
use super::decode;
use super::ledger_transfers::book;
use crate::app::App;
use crate::failure::{Failure, RequestError, unexpected};
use crate::set::Set;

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

    let set = home_of(app, debit).await?;
    let to_shard = set.shards.shard_to_credit(credit).await?;
    let operation =
        Operation::Hold(Hold { id, debit, credit, to_shard, money, hold_ms, code, memo });
    let reply =
        set.tenpay.pending.spend(&set.tenpay.accounts, debit, money.amount.0, operation).await?;
    match reply.single()? {
        Effect::Held => {}
        other => return Err(unexpected(&other)),
    }

    let shard = &set.shards.ledger;
    let stored_hold =
        shard.read_after_commit(reply.index, |state| LedgerView::over(state.rows).hold(id)).await?;
    Ok(HoldReply { ends_ms: stored_hold.map_or(0, |stored_hold| stored_hold.deadline.0) })
}

pub(super) async fn post(app: &App, request: &PostRequest) -> Result<TransferReply, Failure> {
    let id = decode::transfer_id(&request.id)?;
    let hold = decode::transfer_id(&request.hold)?;
    let named_debit = decode::account(&request.debit)?;
    let set = home_of(app, named_debit).await?;

    let (debit, credit) = match find_hold(&set, named_debit, hold, id).await? {
        FoundHold::Live(accounts) => accounts,
        // A repeated call: the hold is gone, and the accounts are in the journal entry.
        FoundHold::Ended { posting, .. } => posting.ok_or(RequestError::HoldEnded)?,
    };

    // Without an amount, the whole hold is posted.
    let amount = if request.amount_fen == 0 {
        None
    } else {
        Some(redpacket_ledger::Fen(request.amount_fen))
    };
    book(&set, Operation::PostHold(PostHold { id, hold, debit, credit, amount })).await
}

pub(super) async fn void(app: &App, request: &VoidRequest) -> Result<VoidReply, Failure> {
    let id = decode::transfer_id(&request.id)?;
    let hold = decode::transfer_id(&request.hold)?;
    let named_debit = decode::account(&request.debit)?;
    let set = home_of(app, named_debit).await?;

    let (debit, credit) = match find_hold(&set, named_debit, hold, id).await? {
        FoundHold::Live(accounts) => accounts,
        FoundHold::Ended { is_voided: true, .. } => return Ok(VoidReply {}),
        FoundHold::Ended { .. } => return Err(RequestError::HoldEnded.into()),
    };

    let operation = Operation::VoidHold(VoidHold { id, hold, debit, credit });
    set.tenpay.ledger_writer.execute_expecting(operation, Effect::Voided).await?;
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

/// Finds a hold on the account `debit`. `id` is the caller's id for posting or voiding it; if the
/// hold has ended, the result shows whether an earlier call with this id ended it. Refuses:
/// `HoldUnknown`.
async fn find_hold(
    set: &Set,
    debit: AccountId,
    hold: TransferId,
    id: TransferId,
) -> Result<FoundHold, Failure> {
    let shard = &set.shards.ledger;
    let found = match shard.read_local(|state| LedgerView::over(state.rows).hold(hold))? {
        Some(stored_hold) => Some(FoundHold::Live((stored_hold.debit, stored_hold.credit_key()))),
        None => {
            shard
                .read_linearizable(|state| hold_in_shard(&LedgerView::over(state.rows), hold, id))
                .await?
        }
    };

    match found {
        None => Err(RequestError::HoldUnknown.into()),
        Some(FoundHold::Live((hold_debit, _))) if hold_debit != debit => {
            Err(RequestError::HoldUnknown.into())
        }
        Some(found) => Ok(found),
    }
}

/// As [`find_hold`]. Returns `None` if the shard has never had the hold.
fn hold_in_shard(
    view: &LedgerView<'_>,
    hold: TransferId,
    id: TransferId,
) -> Result<Option<FoundHold>, LoadError> {
    if let Some(stored_hold) = view.hold(hold)? {
        return Ok(Some(FoundHold::Live((stored_hold.debit, stored_hold.credit_key()))));
    }

    // The hold has ended, or has never existed.
    let hold_effect = view.transfer(IdempotencyKey::Client(hold))?.map(|stored| stored.effect);
    let Some(hold_effect @ (Effect::Held | Effect::Posted(_))) = hold_effect else {
        return Ok(None);
    };

    let effect = view.transfer(IdempotencyKey::Client(id))?.map(|stored| stored.effect);
    let mut posting = None;
    if let Some(number) = effect.and_then(Effect::journal_number)
        && let Some(entry) = view.journal_entry(number)?
        && let AccountKey::Customer(debit) = entry.debit
    {
        posting = Some((debit, entry.credit));
    }

    Ok(Some(FoundHold::Ended {
        posting,
        is_voided: hold_effect == Effect::Held && effect == Some(Effect::Voided),
    }))
}
