//! The identifiers of the ledger.

use redpacket_types::varint::Varint;
pub use redpacket_types::{AccountId, OrderId, PacketId, TransferId};
use tercet_machine::ShardId;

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

impl Varint for JournalNumber {
    fn to_u64(self) -> u64 {
        self.0
    }

    fn from_u64(value: u64) -> Option<Self> {
        Some(Self(value))
    }
}

/// One share of a red packet: the part of its money that one user claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, bilrost::Message)]
pub struct ShareId {
    /// The packet.
    #[bilrost(1)]
    pub packet: PacketId,
    /// The number of the share within the packet.
    #[bilrost(2)]
    pub share: u32,
}

tercet_machine::layout!(struct ShareId { packet, share });

/// Identifies a pending credit: a share that was claimed but is not booked to the account yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, bilrost::Message)]
pub struct PendingCreditKey {
    /// The account that will be credited. It is in this shard.
    #[bilrost(1)]
    pub account: AccountId,
    /// The shard of the packet's payer, which may be this shard.
    #[bilrost(2)]
    pub source: ShardId,
    /// The share.
    #[bilrost(3)]
    pub share: ShareId,
}

tercet_machine::layout!(struct PendingCreditKey { account, source, share });
