//! Identifiers. The first 16 bits of the id of a user, chat, account or packet are the number of
//! its set, so routing needs no lookup.
//!
//! The ids of a packet's transfers in the ledger are derived from the packet id. A credit pays one
//! user's share, and the refund returns the unclaimed money.
//!
//! ```text
//!  packet id    set | 104 bits | 0x00
//!  credit id    set | 104 bits | number of the share, 0x01 to 0x64 (1 to 100)
//!  refund id    set | 104 bits | 0xff
//! ```
//!
//! Clients see these ids. The ledger's idempotency keys have the same parts: the packet and the
//! share number for a credit, and the packet for a refund. So the ledger books each of these
//! transfers once. Invariant: the derivation never changes.

use sha2::{Digest as _, Sha256};
use tercet_machine::{Count as _, DecodeError, Layout, Reader, ShardId, Writer};

/// A set: a ledger shard and a packet shard on the same nodes. Sets are numbered from 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SetId(pub u16);

tercet_machine::newtype!(SetId(u16));

/// The bits of an id after the number of its set.
const BITS_AFTER_SET: u32 = 112;

impl SetId {
    /// The set that an id names.
    #[must_use]
    pub const fn of(id: u128) -> Self {
        let [high, low, ..] = id.to_be_bytes();
        Self(u16::from_be_bytes([high, low]))
    }

    /// The id in this set that ends in the last 112 bits of `bits`.
    #[must_use]
    pub fn id(self, bits: u128) -> u128 {
        (u128::from(self.0) << BITS_AFTER_SET) | (bits & !(u128::MAX << BITS_AFTER_SET))
    }

    /// The set that a shard belongs to. Returns `None` for the directory.
    #[must_use]
    pub fn of_shard(shard: ShardId) -> Option<Self> {
        u16::try_from(shard.0.checked_sub(1)? / 2).ok().map(Self)
    }

    /// The shard with the set's accounts. Its id is odd.
    #[must_use]
    pub fn ledger_shard(self) -> ShardId {
        ShardId(u32::from(self.0).saturating_mul(2).plus(1))
    }

    /// The shard with the set's users, chats and packets. Its id is even.
    #[must_use]
    pub fn packet_shard(self) -> ShardId {
        ShardId(self.ledger_shard().0.plus(1))
    }
}

impl core::fmt::Display for SetId {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        self.0.fmt(f)
    }
}

/// A user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UserId(pub u128);

tercet_machine::newtype!(UserId(u128));

impl UserId {
    /// The user's home: the set with the login, the wallet, the memberships and the lists.
    #[must_use]
    pub const fn set(self) -> SetId {
        SetId::of(self.0)
    }

    /// The user's wallet. It has the same id.
    #[must_use]
    pub const fn account(self) -> AccountId {
        AccountId(self.0)
    }
}

/// A chat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChatId(pub u128);

tercet_machine::newtype!(ChatId(u128));

impl ChatId {
    /// The set that has all members of the chat, and decides its changes.
    #[must_use]
    pub const fn set(self) -> SetId {
        SetId::of(self.0)
    }
}

/// An order: either a user's order to pay for a red packet, or an order that a merchant placed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OrderId(pub u128);

tercet_machine::newtype!(OrderId(u128));

impl OrderId {
    /// The order for which `sender` has chosen the id `reference`. It is a hash of both, so neither
    /// neighbouring ids nor those of different users give the same order or the same packet.
    #[must_use]
    pub fn of_sender(sender: UserId, reference: Self) -> Self {
        let hash = Sha256::new_with_prefix("packet order")
            .chain_update(sender.0.to_be_bytes())
            .chain_update(reference.0.to_be_bytes())
            .finalize();
        Self(hash.first_chunk().map_or(0, |half| u128::from_be_bytes(*half)))
    }
}

/// A customer's account in the ledger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AccountId(pub u128);

tercet_machine::newtype!(AccountId(u128));

impl AccountId {
    /// The user whose wallet this account is.
    #[must_use]
    pub const fn owner(self) -> UserId {
        UserId(self.0)
    }
}

/// A transfer or a hold in the ledger. It is also the idempotency key, which never expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransferId(pub u128);

tercet_machine::newtype!(TransferId(u128));

/// The lowest byte of an id. It is zero in a packet id. In a transfer id, it is the number of the
/// share, or 0xff for the refund.
const TRANSFER_BITS: u128 = 0xff;

/// A red packet and its escrow account. Invariant: the lowest byte is zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PacketId(u128);

impl PacketId {
    /// Makes a packet id from `bits` by clearing the lowest byte. The id of one of a packet's
    /// transfers therefore gives the id of that packet.
    #[must_use]
    pub const fn new(bits: u128) -> Self {
        Self(bits & !TRANSFER_BITS)
    }

    /// The packet that `sender` pays for with `order`. It is in the sender's set, and has the other
    /// bits of the order except the lowest byte; see [`OrderId::of_sender`].
    #[must_use]
    pub fn of_order(sender: UserId, order: OrderId) -> Self {
        Self::new(sender.set().id(order.0))
    }

    /// The set with the packet and its escrow.
    #[must_use]
    pub const fn set(self) -> SetId {
        SetId::of(self.0)
    }

    /// The id as an integer.
    #[must_use]
    pub const fn bits(self) -> u128 {
        self.0
    }
}

tercet_machine::proxied!(PacketId as [u8; 16], PlainBytes, |id| id.0.to_be_bytes(), |bytes| {
    Some(Self::new(u128::from_be_bytes(bytes)))
});

impl Layout for PacketId {
    fn encode(&self, out: &mut Writer) {
        out.u128(self.0);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        input.u128().map(Self::new)
    }
}

/// The transfer that credits share `share` (from 1) of `packet`.
#[must_use]
pub fn credit_id(packet: PacketId, share: u16) -> TransferId {
    TransferId(packet.0 | (u128::from(share) & TRANSFER_BITS))
}

/// The transfer that refunds the rest of `packet`.
#[must_use]
pub const fn refund_id(packet: PacketId) -> TransferId {
    TransferId(packet.0 | TRANSFER_BITS)
}
