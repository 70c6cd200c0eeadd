//! Calls of the ledger service that set and read an account's spending limits: the largest payment,
//! and the maximum sum of a day. The payer's shard enforces the limits when it books a payment.

use redpacket_ledger::{AccountKey, Effect, Fen, LedgerView, Operation, Refusal, SetSpendingLimit};
use redpacket_proto::ledger::v1::{
    GetPaymentLimitsReply, GetPaymentLimitsRequest, LimitPaymentsReply, LimitPaymentsRequest,
};

use super::convert::home_of;
use super::decode;
use crate::app::App;
use crate::failure::Failure;

pub(super) async fn set(
    app: &App,
    request: &LimitPaymentsRequest,
) -> Result<LimitPaymentsReply, Failure> {
    let account = decode::account(&request.account)?;
    let set = home_of(app, account).await?;

    let limit = SetSpendingLimit {
        account,
        max_payment: request.max_payment_fen.map(Fen),
        max_day: request.max_day_fen.map(Fen),
        is_initial: false,
        id: decode::optional_transfer_id(&request.id)?,
    };
    let operation = Operation::SetSpendingLimit(limit);
    set.tenpay.ledger_writer.execute_expecting(operation, Effect::Updated).await?;
    Ok(LimitPaymentsReply {})
}

pub(super) async fn get(
    app: &App,
    request: &GetPaymentLimitsRequest,
) -> Result<GetPaymentLimitsReply, Failure> {
    let account = decode::account(&request.account)?;
    let set = home_of(app, account).await?;

    let read = set.shards.ledger.read_linearizable_with_time(|state| {
        let view = LedgerView::over(state.rows);
        let row = view.account(AccountKey::Customer(account))?;
        let limit = view.spending_limit(account)?.unwrap_or_default();
        if row.is_none() {
            return Err(Failure::from(Refusal::AccountUnknown));
        }

        Ok(GetPaymentLimitsReply {
            max_payment_fen: limit.max_payment.0,
            max_day_fen: limit.max_day.0,
            day_fen_spent: limit.spent_on(state.now).0,
        })
    });
    read.await
}
