//! Looks up what became of a request to send a packet. The sender chooses an *order id* for each
//! packet, and can query it when a reply was lost.
//!
//! The payment is read linearizably from the payer's own shard, so a payment that may have happened
//! is never reported as absent, and the orders of other users are not visible.

use std::sync::Arc;

use redpacket_ledger::{AccountId, AccountKey, Effect, IdempotencyKey, LedgerView};
use redpacket_packets::{OrderId, PacketId, UserId, read};
use tercet_machine::{LoadError, RowSource, TimestampMs};

use crate::failure::Failure;
use crate::sets::SetShards;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PacketOrderState {
    /// There is no payment.
    Absent,
    /// Paid; the packet is being created.
    Paid,
    /// The packet exists, or has existed.
    Sent,
    /// The send was refused, so the order is never paid.
    Cancelled,
    /// The unclaimed amount was refunded.
    Refunded,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PacketOrderStatus {
    pub(crate) state: PacketOrderState,
    /// The packet, once it is paid.
    pub(crate) packet: Option<PacketId>,
    pub(crate) total_fen: i64,
    pub(crate) refunded_fen: i64,
    /// Time of the payment.
    pub(crate) paid: TimestampMs,
}

const ABSENT: PacketOrderStatus = PacketOrderStatus {
    state: PacketOrderState::Absent,
    packet: None,
    total_fen: 0,
    refunded_fen: 0,
    paid: TimestampMs(0),
};

/// Reads the state of an order of `sender`.
pub(crate) async fn find(
    shards: &Arc<SetShards>,
    order: OrderId,
    sender: UserId,
) -> Result<PacketOrderStatus, Failure> {
    let payer = sender.account();
    let shard = &shards.ledger;
    let read = shard.read_linearizable(|state| ledger_status(state.rows, order, payer));
    let mut status = read.await?;

    if let (PacketOrderState::Paid, Some(packet)) = (status.state, status.packet) {
        let shard = &shards.packets;
        if shard.read_local(|state| was_created_for(state.rows, packet, payer))?
            || shard.read_linearizable(|state| was_created_for(state.rows, packet, payer)).await?
        {
            status.state = PacketOrderState::Sent;
        }
    }
    Ok(status)
}

/// Whether the packet was created for this payer. False if its id was closed because the packet was
/// not created in time. Then the payment is refunded.
fn was_created_for(
    rows: &dyn RowSource,
    packet: PacketId,
    payer: AccountId,
) -> Result<bool, LoadError> {
    let terms = read::packet(rows, packet)?.map(|view| view.packet.terms);
    Ok(terms.is_some_and(|terms| terms.payer.0 == payer.0 && !terms.is_orphaned()))
}

/// The status as far as the ledger records it. It is `Sent` only once all money has left the
/// escrow; until then only the packet's shard has that information.
fn ledger_status(
    rows: &dyn RowSource,
    order: OrderId,
    payer: AccountId,
) -> Result<PacketOrderStatus, LoadError> {
    let view = LedgerView::over(rows);
    let stored = view.transfer(IdempotencyKey::Order(order))?;
    let number = match stored.map(|stored| stored.effect) {
        Some(Effect::Booked(number)) => number,
        Some(_) => {
            return Ok(PacketOrderStatus { state: PacketOrderState::Cancelled, ..ABSENT });
        }
        None => return Ok(ABSENT),
    };

    let Some(entry) = view.journal_entry(number)? else { return Ok(ABSENT) };
    let (AccountKey::Customer(debited), AccountKey::Escrow(packet)) = (entry.debit, entry.credit)
    else {
        return Ok(ABSENT);
    };
    if debited != payer {
        return Ok(ABSENT);
    }

    let refund_effect = view.transfer(IdempotencyKey::Refund(packet))?.map(|stored| stored.effect);
    let refund = match refund_effect.and_then(Effect::journal_number) {
        Some(number) => view.journal_entry(number)?,
        None => None,
    };
    let is_escrow_empty = view.account(entry.credit)?.is_some_and(|escrow| escrow.balance.0 == 0);

    let state = if refund.is_some() {
        PacketOrderState::Refunded
    } else if is_escrow_empty {
        PacketOrderState::Sent
    } else {
        PacketOrderState::Paid
    };
    Ok(PacketOrderStatus {
        state,
        packet: Some(packet),
        total_fen: entry.money.amount.0,
        refunded_fen: refund.map_or(0, |refund| refund.money.amount.0),
        paid: entry.at,
    })
}
