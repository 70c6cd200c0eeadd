//! The identifiers of the ledger.

use tercet_machine::ShardId;

/// A customer's account. Any number, chosen by the caller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AccountId(pub u128);

tercet_machine::newtype!(AccountId(u128));

/// A red packet and its escrow account. Chosen by the caller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PacketId(pub u128);

tercet_machine::newtype!(PacketId(u128));

/// An order: either a user's order to pay for a red packet, or an order that a merchant placed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OrderId(pub u128);

tercet_machine::newtype!(OrderId(u128));

/// A transfer or a hold. Chosen by the caller. It is also the idempotency key, which never expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransferId(pub u128);

tercet_machine::newtype!(TransferId(u128));

/// The position of an entry in the journal of a shard. Numbers start at 1 and have no gaps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JournalNumber(pub u64);

tercet_machine::newtype!(JournalNumber(u64));

impl JournalNumber {
    /// The next number.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// One share of a red packet: the part of its money that one user claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, bilrost::Message)]
pub struct ShareId {
    /// The packet.
    pub packet: PacketId,
    /// The number of the share within the packet.
    pub share: u32,
}

tercet_machine::layout!(struct ShareId { packet, share });

/// Identifies a pending credit: a share that was claimed but is not booked to the account yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, bilrost::Message)]
pub struct PendingCreditKey {
    /// The account that will be credited. It is in this shard.
    pub account: AccountId,
    /// The shard of the packet's payer, which may be this shard.
    pub source: ShardId,
    /// The share.
    pub share: ShareId,
}

tercet_machine::layout!(struct PendingCreditKey { account, source, share });
