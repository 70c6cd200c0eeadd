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

use redpacket_ledger::{Effect, LedgerView, Money, Operation, PasswordAttempt, PayPacket};
use redpacket_packets::{Audience, PacketId, PacketTerms, PacketType, Refusal, check_terms, read};
use tercet_machine::{Layout as _, LoadError, RowSource, TimestampMs};

use crate::failure::{Failure, unexpected};
use crate::limits::{COMMAND_TIMEOUT, PACKET_CREATION_TIMEOUT};
use crate::packet::chats::CheckMembers;
use crate::packet::users::{GetUser, name_of};
use crate::pay::Pay;
use crate::pay::entrance::Payment;
use crate::pay::packet_creator::{NewPayment, PacketCreator};
use crate::pay::packet_order::{self, PacketOrderState};
use crate::pay::risk::{PaymentAttempt, RiskCheck};
use crate::sets::SetShards;
use crate::tenpay::accounts::Accounts;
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
        } else if terms.total.0 < shares * self.min_share_fen {
            Err(Refusal::ShareBelowOneFen)
        } else if terms.total.0 > shares * self.max_share_fen {
            Err(Refusal::ShareAboveLimit)
        } else {
            Ok(())
        }
    }
}

impl Payment for PacketTerms {
    type Booking = ();
    type Receipt = SentPacket;

    fn find(&self, rows: &dyn RowSource) -> Result<Option<()>, LoadError> {
        let is_booked = LedgerView::over(rows).is_booked(&payment_of(self))?;
        Ok(if is_booked { Some(()) } else { None })
    }

    /// Refuses: as [`check_terms`] and [`PacketLimits::check`]; `PasswordNeeded`; as
    /// [`PacketSender::send`]; `LockedOut`, `PasswordWrong`.
    async fn book(&self, pay: &Pay, password: &str) -> Result<SentPacket, Failure> {
        check_terms(self)?;
        let sender = &pay.packet_sender;
        sender.limits.check(self)?;

        pay.passwords
            .authorize(self.sender, password, |attempt| sender.send(self.clone(), attempt))
            .await
    }

    async fn confirm(&self, pay: &Pay, (): ()) -> Result<SentPacket, Failure> {
        pay.packet_sender.create(self.clone(), None).await
    }
}

fn payment_of(terms: &PacketTerms) -> Operation {
    Operation::PayPacket(PayPacket {
        order: terms.order,
        packet: PacketId::of_order(terms.sender, terms.order),
        payer: terms.payer,
        money: Money::cny(terms.total.0),
        details: terms.to_bytes(),
    })
}

/// Sends the packets of the users of one set.
#[derive(Clone)]
pub(crate) struct PacketSender {
    pub(crate) shards: Arc<SetShards>,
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
    /// ledger's `CheckPassword` and `PayPacket`. Each refusal but that of the password uses the
    /// order up.
    async fn send(
        &self,
        terms: PacketTerms,
        attempt: PasswordAttempt,
    ) -> Result<SentPacket, Failure> {
        let packet = PacketId::of_order(terms.sender, terms.order);

        let checked = async {
            let audience = self.check_participants(packet, &terms).await?;
            self.check_risk(&terms).await?;
            Ok(audience)
        };
        let audience = match checked.await {
            Ok(audience) => Some(audience),
            Err(failure) => {
                self.fail_unless_repeat(&terms, failure).await?;
                None
            }
        };

        // The fence must be read before the payment.
        let fence = self.packet_creator.fence()?;
        let is_new = self.pay(&terms, attempt).await?;

        let paid = match audience {
            Some(audience) if is_new => Some(NewPayment { fence, audience }),
            _ => None,
        };
        self.create(terms, paid).await
    }

    /// Decides what a failed check means for the request. The repeat of a paid order must not fail
    /// because somebody has left the chat or a set is down, so `Ok` lets it go on to the ledger.
    async fn fail_unless_repeat(
        &self,
        terms: &PacketTerms,
        failure: Failure,
    ) -> Result<(), Failure> {
        let is_repeat = match failure {
            // A refusal is final, so the order must never be paid afterwards.
            Failure::Refused(_) => self.settle_or_cancel(terms).await?,
            _ => !self.is_new_order(terms).await?,
        };
        if is_repeat {
            return Ok(());
        }

        match failure {
            // The checks only read, so this request has had no effect.
            Failure::Unknown(reason) => Err(Failure::NotApplied(reason)),
            failure => Err(failure),
        }
    }

    /// Creates the packet of a booked payment, unless it exists.
    async fn create(
        &self,
        terms: PacketTerms,
        paid: Option<NewPayment>,
    ) -> Result<SentPacket, Failure> {
        let packet = PacketId::of_order(terms.sender, terms.order);
        match self.packet_creator.create(packet, terms, paid, PACKET_CREATION_TIMEOUT).await {
            Ok(expires) => Ok(SentPacket { packet, expires: Some(expires) }),
            // The payment is refunded: the packet was closed as an orphan.
            Err(failure) if failure == Refusal::AlreadyExists.into() => Err(failure),
            Err(failure) => {
                tracing::debug!(packet = packet.bits(), %failure, "a worker will create the packet");
                Ok(SentPacket { packet, expires: None })
            }
        }
    }

    /// Checks that the sender and the named recipients exist and are in the chat, and that no other
    /// payer has used the packet id. Only named recipients need another set.
    async fn check_participants(
        &self,
        packet: PacketId,
        terms: &PacketTerms,
    ) -> Result<Audience, Failure> {
        let SetShards { id: home, packets, sets, .. } = &*self.shards;

        let existing = packets.read_local(|state| read::packet_in(state.rows, *home, packet))?;
        if existing.is_some_and(|existing| existing.terms.payer != terms.payer) {
            return Err(Refusal::AlreadyExists.into());
        }

        name_of(&self.shards, terms.sender).await?;

        let chat = match terms.kind {
            PacketType::Direct { recipient: user } => {
                return sets.call(user.set(), GetUser { user }).await.map(|()| Audience::default());
            }
            PacketType::GroupEqual { chat }
            | PacketType::GroupLucky { chat }
            | PacketType::Exclusive { chat, .. } => chat,
        };

        let read = packets.read_linearizable(|state| {
            let membership = read::membership(state.rows, chat, terms.sender)?;
            Ok::<_, LoadError>((read::chat_in(state.rows, *home, chat)?, membership))
        });
        let audience = match read.await? {
            (Some(stored), Some(_)) => stored.audience(),
            (None, _) if chat.set() == *home || !sets.exists(chat.set()).await? => {
                return Err(Refusal::ChatUnknown.into());
            }
            _ => return Err(Refusal::NotMember.into()),
        };

        if let PacketType::Exclusive { users, .. } = &terms.kind {
            sets.call(chat.set(), CheckMembers { chat, users: users.iter().copied().collect() })
                .await?;
        }
        Ok(audience)
    }

    /// Returns whether the order is paid. If it is not, it never will be, so that a late copy of a
    /// refused request is refused too.
    async fn settle_or_cancel(&self, terms: &PacketTerms) -> Result<bool, Failure> {
        // A cancellation adds a row, so it is not allowed while disks are nearly full.
        if let Err(no_space) = self.shards.ledger.raft.check_disk_space()
            && self.is_new_order(terms).await?
        {
            return Err(no_space.into());
        }

        let operation = Operation::SettleOrCancel(terms.order);
        let effect = self.accounts.ledger_writer.execute(operation, COMMAND_TIMEOUT).await?;
        Ok(matches!(effect, Effect::Booked(_)))
    }

    /// Whether the ledger has neither a payment nor a cancellation for the order.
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

        let PacketTerms { payer, order, .. } = *terms;
        self.risk.check(PaymentAttempt { payer, merchant: None, order, fen: terms.total.0 }).await
    }

    /// Returns whether this call has booked the payment, and not an earlier one.
    async fn pay(&self, terms: &PacketTerms, attempt: PasswordAttempt) -> Result<bool, Failure> {
        let PacketTerms { payer, total, .. } = *terms;
        let reply = self
            .pending
            .spend_with_password(&self.accounts, payer, total.0, Some(attempt), payment_of(terms))
            .await?;

        match reply.single()? {
            effect @ Effect::Booked(_) => Ok(reply.booked_at(effect).is_some()),
            Effect::Cancelled => Err(redpacket_ledger::Refusal::OrderCancelled.into()),
            other => Err(unexpected(&other)),
        }
    }
}

#[cfg(test)]
mod tests {
    use redpacket_packets::{AccountId, ChatId, Fen, OrderId, UserId};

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
                reference: OrderId::default(),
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
