//! Voids a packet about which the two shards of a recovered set disagree.
//!
//! ```text
//!  pay its known claims from the escrow ─> drop the packet ─> give the rest back to the payer
//! ```
//!
//! No money is issued for it. If the ledger has lost the payment, the payer has the money again,
//! and the claims are not paid.

use redpacket_ledger::{
    AccountBody, AccountId, AccountKey, CreditShare, IdempotencyKey, LedgerView, Money,
    RefundPacket, Repair, ShareId,
};
use redpacket_packets::read::{self, PacketView};
use redpacket_packets::retention::SettledPacket;
use redpacket_packets::{Command, PacketId, Reply};
use tercet_machine::LoadError;

use super::payments::book;
use crate::failure::{Failure, unexpected};
use crate::limits::COMMAND_TIMEOUT;
use crate::sets::{SetCall, SetShards};

/// The share number under which the rest of an escrow is paid if the packet's refund was booked
/// before. No claim has this number, so its transfer id is free.
const REST_SHARE: u32 = 0;

/// Voids a packet if `books_differences` is set. Replies with a description of the difference.
#[derive(bilrost::Message)]
pub(crate) struct VoidPacket {
    /// `None` for all dropped packets whose entries the journal has lost.
    #[bilrost(1)]
    pub(crate) packet: Option<PacketId>,
    #[bilrost(2)]
    pub(crate) books_differences: bool,
}

#[derive(bilrost::Message)]
pub(crate) struct Description {
    #[bilrost(1)]
    pub(super) text: String,
}

impl SetCall for VoidPacket {
    type Service = SetShards;
    type Reply = Description;

    async fn run(self, shards: &SetShards) -> Result<Description, Failure> {
        self.describe_and_book(shards).await.map(|text| Description { text })
    }
}

impl VoidPacket {
    async fn describe_and_book(self, shards: &SetShards) -> Result<String, Failure> {
        let Some(packet) = self.packet else {
            if self.books_differences {
                void(shards, None).await?;
            }
            return Ok(
                "the ledger has lost entries of dropped packets; their escrows are refunded \
                       as orphaned payments"
                    .to_owned(),
            );
        };

        let view =
            shards.packets.read_linearizable(|state| read::packet(state.rows, packet)).await?;
        let Payout { credits, rest, unpaid_fen } = payout(shards, packet, view.as_ref()).await?;
        let paid_fen: i64 = credits.iter().map(|credit| credit.money.amount.0).sum();
        let rest_fen = rest.map_or(0, |(fen, _)| fen);
        let text = format!(
            "the ledger disagrees about packet {:032x}; void it: {paid_fen} fen to its claimants, \
             {rest_fen} fen back to its sender, {unpaid_fen} fen of claims stay unpaid",
            packet.bits()
        );
        if !self.books_differences {
            return Ok(text);
        }

        tracing::warn!(set = shards.id.0, "booking a difference: {text}");
        book(shards, credits.into_iter().map(Repair::Credit).collect()).await?;
        if let Some(view) = &view {
            void(shards, Some(SettledPacket::of(packet, &view.packet, &view.progress))).await?;
        }

        // A packet shard that is writable may have got another claim. The next audit finds that.
        let left =
            shards.packets.read_linearizable(|state| read::packet(state.rows, packet)).await?;
        if left.is_none() {
            if let Some((_, refund)) = payout(shards, packet, None).await?.rest {
                book(shards, vec![refund]).await?;
            }
            void(shards, None).await?;
        }
        Ok(text)
    }
}

/// How an escrow is emptied.
#[derive(Default)]
struct Payout {
    credits: Vec<CreditShare>,
    /// The fen that are left after the credits, and their booking.
    rest: Option<(i64, Repair)>,
    unpaid_fen: i64,
}

/// Plans how to empty the escrow of a packet: first the unpaid claims of `view`, as far as the
/// money lasts, and then the payer.
async fn payout(
    shards: &SetShards,
    packet: PacketId,
    view: Option<&PacketView>,
) -> Result<Payout, Failure> {
    let read = shards.ledger.read_linearizable(|state| {
        let ledger = LedgerView::over(state.rows);
        let (payer, mut left) = match ledger.account(AccountKey::Escrow(packet))? {
            Some(redpacket_ledger::Account {
                body: AccountBody::Escrow { payer, .. },
                balance,
                ..
            }) => (payer, balance.0),
            _ => (AccountId::default(), 0),
        };

        let credit = |share, account: AccountId, fen| CreditShare {
            share: ShareId { packet, share },
            payer,
            account,
            to_shard: account.owner().set().ledger_shard(),
            money: Money::cny(fen),
        };

        let mut payout = Payout::default();
        for (number, share) in (1..).zip(view.iter().flat_map(|view| &view.shares)) {
            let claim = credit(number, share.user.account(), share.fen.0);
            if ledger.transfer(IdempotencyKey::Credit(claim.share))?.is_some() {
                continue;
            }
            if share.fen.0 <= left {
                left -= share.fen.0;
                payout.credits.push(claim);
            } else {
                payout.unpaid_fen += share.fen.0;
            }
        }

        let refund = match ledger.transfer(IdempotencyKey::Refund(packet))? {
            Some(_) => Repair::Credit(credit(REST_SHARE, payer, left)),
            None => {
                let money = Money::cny(left);
                Repair::Refund(RefundPacket { packet, payer, money, is_undone: false })
            }
        };
        if left > 0 {
            payout.rest = Some((left, refund));
        }
        Ok::<_, LoadError>(payout)
    });
    read.await
}

/// Drops a packet, and records that the journal up to its end may pay from dropped packets.
async fn void(shards: &SetShards, packet: Option<SettledPacket>) -> Result<(), Failure> {
    let end = shards.ledger.read_linearizable(|state| LedgerView::over(state.rows).last_entry());
    let command = Command::VoidPacket { packet, audited: end.await?.0 };
    match shards.packets.propose(&command, COMMAND_TIMEOUT).await?.reply {
        Reply::Done => Ok(()),
        Reply::Refused(refusal) => Err(refusal.into()),
        other => Err(unexpected(&other)),
    }
}
