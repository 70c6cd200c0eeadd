//! Sends a packet: checks it, takes the payment, creates the packet.
//!
//! ```text
//!  terms, users and chat ─> payer's shard: payer ─> escrow, with an outbox record "packet paid" ─> create the packet
//!          │ invalid              │ balance too low: book pending credits, try again                  │ failed
//!       refused                   └── still too low: refused                                        created by a worker
//! ```
//!
//! The payment moves the money into the packet's *escrow* account. It is never rolled back, so
//! everything that could refuse the packet is checked first. *Pending credits* are shares that the
//! payer has opened and that are not in the balance yet.

use std::sync::Arc;

use redpacket_ledger::{Effect, Money, Operation, PasswordAttempt, PayPacket};
use redpacket_packets::{
    ChatId, PacketId, PacketTerms, PacketType, Refusal, UserId, check_terms, read,
};
use tercet_machine::{Layout as _, LoadError, RowSource, TimestampMs};
use tokio::time::Instant;

use crate::failure::{Failure, unexpected};
use crate::limits::PACKET_CREATION_TIMEOUT;
use crate::packet::directory::repair_copies;
use crate::pay::packet_creator::{NewPayment, PacketCreator};
use crate::pay::packet_order::{self, PacketOrderState};
use crate::pay::risk::{PaymentAttempt, RiskCheck};
use crate::shard_map::ShardMap;
use crate::tenpay::accounts::Accounts;
use crate::tenpay::ledger_writer::{ledger_account, ledger_packet};
use crate::tenpay::pending_credits::PendingCredits;

/// A packet that is paid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SentPacket {
    pub(crate) packet: PacketId,
    /// `None` if the packet does not exist yet; a worker will create it.
    pub(crate) expires: Option<TimestampMs>,
}

/// The operator's limits for new packets. They can only be stricter than those of the state
/// machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PacketLimits {
    /// Smallest average share.
    pub(crate) min_share_fen: i64,
    /// Largest average share.
    pub(crate) max_share_fen: i64,
    pub(crate) max_shares: u16,
}

impl PacketLimits {
    /// Refuses: `TooManyShares`, `ShareBelowOneFen`, `ShareAboveLimit`.
    fn check(&self, terms: &PacketTerms) -> Result<(), Refusal> {
        let shares = i64::from(terms.shares);
        if terms.shares > self.max_shares {
            Err(Refusal::TooManyShares)
        } else if terms.total.0 < shares.saturating_mul(self.min_share_fen) {
            Err(Refusal::ShareBelowOneFen)
        } else if terms.total.0 > shares.saturating_mul(self.max_share_fen) {
            Err(Refusal::ShareAboveLimit)
        } else {
            Ok(())
        }
    }
}

#[derive(Clone)]
pub(crate) struct PacketSender {
    pub(crate) shards: Arc<ShardMap>,
    pub(crate) accounts: Accounts,
    pub(crate) pending: PendingCredits,
    pub(crate) packet_creator: PacketCreator,
    pub(crate) limits: PacketLimits,
    pub(crate) risk: Arc<RiskCheck>,
}

impl PacketSender {
    /// Takes the payment and creates the packet. A repeat with the same order and terms returns the
    /// same packet, and does not create it again if it was dropped.
    ///
    /// Refuses: `AlreadyExists`, `UserUnknown`, `ChatUnknown`, `NotMember`, `TooRisky`; then as the
    /// ledger's `CheckPassword` and `PayPacket`.
    pub(crate) async fn send(
        &self,
        terms: PacketTerms,
        attempt: PasswordAttempt,
    ) -> Result<SentPacket, Failure> {
        let packet = PacketId::of_order(terms.order);
        self.check_participants(packet, &terms).await?;
        let last_membership = self.check_chat(&terms).await?;
        self.check_risk(&terms).await?;
        let fence = self.packet_creator.fence(packet)?;
        let is_new = self.pay(packet, &terms, attempt).await?;
        let paid = is_new.then_some(NewPayment { fence, last_membership });
        match self.packet_creator.create(packet, terms, paid, PACKET_CREATION_TIMEOUT).await {
            Ok(expires) => Ok(SentPacket { packet, expires: Some(expires) }),
            // The payment is refunded: another payer has the packet id, or the packet was closed.
            Err(failure) if failure == Refusal::AlreadyExists.into() => Err(failure),
            Err(failure) => {
                tracing::debug!(packet = packet.bits(), %failure, "a worker will create the packet");
                Ok(SentPacket { packet, expires: None })
            }
        }
    }

    /// Checks the terms, and that neither the payer's shard nor the packet's shard is shedding
    /// requests of this priority level. Refuses: as [`check_terms`] and [`PacketLimits::check`].
    /// Errors: `Busy`.
    pub(crate) fn check(&self, terms: &PacketTerms, level: u32) -> Result<(), Failure> {
        check_terms(terms)?;
        self.limits.check(terms)?;
        let now = Instant::now();
        self.shards.ledger_for(ledger_account(terms.payer)).downstream.check(level, now)?;
        self.shards.packet_for(PacketId::of_order(terms.order)).downstream.check(level, now)
    }

    /// Checks that the sender and a direct recipient exist. Users are never removed, so
    /// the result still holds when the packet is created.
    async fn check_participants(
        &self,
        packet: PacketId,
        terms: &PacketTerms,
    ) -> Result<(), Failure> {
        let shard = self.shards.packet_for(packet);
        if shard.read_local(|state| validate_participants(state.rows, terms))?.is_ok() {
            return Ok(());
        }
        // The packet's shard may lack its copies of the users.
        repair_copies(&self.shards, shard, &users_of(terms)).await?;
        let valid =
            shard.read_linearizable(|state| validate_participants(state.rows, terms)).await?;
        valid?;
        Ok(())
    }

    /// Checks that the sender and the named recipients are in the chat. Returns the packet's
    /// `last_membership`.
    async fn check_chat(&self, terms: &PacketTerms) -> Result<u64, Failure> {
        let Some(chat) = terms.kind.chat() else { return Ok(0) };
        let read = self.shards.directory().read_linearizable(|state| {
            let members = validate_members(state.rows, chat, terms)?;
            Ok::<_, LoadError>((members, read::last_membership(state.rows)?))
        });
        let (members, last_membership) = read.await?;
        // The repeat of a paid order is not refused because somebody has left since.
        if members.is_err() && self.is_new_order(terms).await? {
            members?;
        }
        Ok(last_membership)
    }

    async fn is_new_order(&self, terms: &PacketTerms) -> Result<bool, Failure> {
        let status = packet_order::find(&self.shards, terms.order, terms.sender).await?;
        Ok(status.state == PacketOrderState::Absent)
    }

    /// Runs the risk check, for new payments only: a repeat must return the result of the first
    /// request.
    async fn check_risk(&self, terms: &PacketTerms) -> Result<(), Failure> {
        if !self.risk.has_client() || !self.is_new_order(terms).await? {
            return Ok(());
        }
        let (payer, order) =
            (ledger_account(terms.payer), redpacket_ledger::OrderId(terms.order.0));
        self.risk.check(PaymentAttempt { payer, merchant: None, order, fen: terms.total.0 }).await
    }

    /// Returns whether this call has booked the payment, and not an earlier one.
    async fn pay(
        &self,
        packet: PacketId,
        terms: &PacketTerms,
        attempt: PasswordAttempt,
    ) -> Result<bool, Failure> {
        let payer = ledger_account(terms.payer);
        let pay = PayPacket {
            order: redpacket_ledger::OrderId(terms.order.0),
            packet: ledger_packet(packet),
            payer,
            money: Money::cny(terms.total.0),
            details: terms.to_bytes(),
        };
        let spender = (payer, terms.total.0);
        let reply = self
            .pending
            .spend_with_password(&self.accounts, spender, Some(attempt), Operation::PayPacket(pay))
            .await?;
        match reply.single()? {
            effect @ Effect::Booked(_) => Ok(reply.booked_at(effect).is_some()),
            Effect::Cancelled => Err(redpacket_ledger::Refusal::OrderCancelled.into()),
            other => Err(unexpected(&other)),
        }
    }
}

/// The sender and the named recipients.
fn users_of(terms: &PacketTerms) -> Vec<UserId> {
    let mut users = vec![terms.sender];
    match &terms.kind {
        PacketType::Direct { recipient } => users.push(*recipient),
        PacketType::Exclusive { users: recipients, .. } => users.extend(recipients),
        PacketType::GroupEqual { .. } | PacketType::GroupLucky { .. } => {}
    }
    users
}

/// Checks that the sender and a direct recipient exist in the packet's shard, and that no
/// other payer has used the packet id.
fn validate_participants(
    rows: &dyn RowSource,
    terms: &PacketTerms,
) -> Result<Result<(), Refusal>, LoadError> {
    // The payer's shard cannot detect an id that was used on another shard, so check it here.
    let existing = read::packet(rows, PacketId::of_order(terms.order))?;
    if existing.is_some_and(|existing| existing.packet.terms.payer != terms.payer) {
        return Ok(Err(Refusal::AlreadyExists));
    }
    let users = users_of(terms);
    // An unknown recipient in a chat is refused later, as a non-member.
    let must_exist = if terms.kind.chat().is_some() { &users[..1] } else { &users[..] };
    if read::users(rows, must_exist)?.iter().any(Option::is_none) {
        return Ok(Err(Refusal::UserUnknown));
    }
    Ok(Ok(()))
}

/// Checks that the chat exists, and that the sender and the named recipients are in it.
fn validate_members(
    rows: &dyn RowSource,
    chat: ChatId,
    terms: &PacketTerms,
) -> Result<Result<(), Refusal>, LoadError> {
    if read::chat(rows, chat)?.is_none() {
        return Ok(Err(Refusal::ChatUnknown));
    }
    for user in users_of(terms) {
        if read::membership(rows, chat, user)?.is_none() {
            return Ok(Err(Refusal::NotMember));
        }
    }
    Ok(Ok(()))
}

#[cfg(test)]
mod tests {
    use redpacket_packets::{AccountId, Fen, OrderId};

    use super::*;

    #[test]
    fn operator_limits_apply_to_the_average_share() {
        let limits = PacketLimits { min_share_fen: 5, max_share_fen: 100, max_shares: 10 };
        let table = [
            (50, 10, Ok(())),
            (49, 10, Err(Refusal::ShareBelowOneFen)),
            (1000, 10, Ok(())),
            (1001, 10, Err(Refusal::ShareAboveLimit)),
            (110, 11, Err(Refusal::TooManyShares)),
        ];
        for (total, shares, expected) in table {
            let terms = PacketTerms {
                order: OrderId(1),
                sender: UserId(1),
                payer: AccountId(1),
                kind: PacketType::GroupLucky { chat: ChatId(9) },
                total: Fen(total),
                shares,
                greeting: String::new(),
                cover: String::new(),
                passphrase: None,
                lifetime_ms: 1,
            };
            assert_eq!(limits.check(&terms), expected, "{total} fen in {shares} shares");
        }
    }
}
