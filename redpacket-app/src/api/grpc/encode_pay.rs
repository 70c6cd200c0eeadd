//! Encodes merchants' orders and refunds as protobuf messages.

use bytes::Bytes;
use redpacket_ledger::{OrderId, OrderState};
use redpacket_proto::pay::v1 as wire;
use redpacket_proto::pay::v1::MoneyState;

use super::convert::wire_id;
use crate::pay::merchant_orders::OrderView;
use crate::pay::merchant_refunds::RefundView;
use crate::tenpay::settlement::SettlementState;

pub(super) fn order(view: &OrderView) -> wire::Order {
    let (state, payment) = match view.state() {
        OrderState::Open => (wire::OrderState::Open, None),
        OrderState::Closed(_) => (wire::OrderState::Closed, None),
        OrderState::Paid(payment) => (wire::OrderState::Paid, Some(payment)),
    };

    wire::Order {
        order: wire_id(view.id.0),
        merchant: wire_id(view.order.merchant.0),
        number: String::from_utf8_lossy(&view.order.number).into_owned(),
        amount_fen: view.order.money.amount.0,
        subject: String::from_utf8_lossy(&view.order.subject).into_owned(),
        state: state.into(),
        placed_ms: view.order.placed.0,
        ends_ms: view.order.deadline.0,
        payer: payment.map_or_else(Bytes::new, |payment| wire_id(payment.payer.0)),
        paid_ms: payment.map_or(0, |payment| payment.at.0),
        refunded_fen: payment.map_or(0, |payment| payment.refunded.0),
        merchant_name: view.merchant.name.clone(),
        return_url: view.merchant.return_url.clone(),
    }
}

const fn state(state: SettlementState) -> MoneyState {
    match state {
        SettlementState::Settled => MoneyState::Arrived,
        SettlementState::InTransit => MoneyState::InTransit,
        SettlementState::Suspended => MoneyState::Suspended,
        SettlementState::Redirected => MoneyState::Redirected,
    }
}

/// `number` is the merchant's own number for the refund.
pub(super) fn refund(order: OrderId, number: &str, refund: &RefundView) -> wire::Refund {
    wire::Refund {
        order: wire_id(order.0),
        refund: number.to_owned(),
        amount_fen: refund.money.amount.0,
        state: state(refund.state).into(),
        at_ms: refund.at.0,
    }
}
