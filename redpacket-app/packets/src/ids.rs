//! Identifiers, and the function that assigns a packet to a shard.
//!
//! The ids of a packet's transfers in the ledger are derived from the packet id. A credit pays one
//! user's share, and the refund returns the unclaimed money.
//!
//! ```text
//!  packet id    120 bits | 0x00
//!  credit id    120 bits | number of the share, 0x01 to 0x64 (1 to 100)
//!  refund id    120 bits | 0xff
//! ```
//!
//! Clients see these ids. The ledger's idempotency keys have the same parts: the packet and the
//! share number for a credit, and the packet for a refund. So the ledger books each of these
//! transfers once. Invariant: the derivation never changes.

use tercet_machine::{DecodeError, Layout, Reader, ShardId, Writer, mix_bits};

/// A user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UserId(pub u128);

tercet_machine::newtype!(UserId(u128));

/// A chat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChatId(pub u128);

tercet_machine::newtype!(ChatId(u128));

/// The payment of a packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OrderId(pub u128);

tercet_machine::newtype!(OrderId(u128));

/// An account in the ledger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AccountId(pub u128);

tercet_machine::newtype!(AccountId(u128));

/// A transfer in the ledger: the credit of a share or the refund of a packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransferId(pub u128);

tercet_machine::newtype!(TransferId(u128));

/// The lowest byte of an id. It is zero in a packet id. In a transfer id, it is the number of the
/// share, or 0xff for the refund.
const TRANSFER_BITS: u128 = 0xff;

/// A red packet. Invariant: the lowest byte is zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PacketId(u128);

impl PacketId {
    /// Makes a packet id from `bits` by clearing the lowest byte. The id of one of a packet's
    /// transfers therefore gives the id of that packet.
    #[must_use]
    pub const fn new(bits: u128) -> Self {
        Self(bits & !TRANSFER_BITS)
    }

    /// The packet that `order` pays for. Its id is the order id with the lowest byte set to zero.
    /// Two orders that differ only in that byte get the same packet id, so the creation of the
    /// second packet is refused.
    #[must_use]
    pub const fn of_order(order: OrderId) -> Self {
        Self::new(order.0)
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

/// The shard that stores `packet`. `shards` lists all packet shards in any order, and must not
/// be empty.
///
/// If a shard is added, each packet either keeps its shard or is assigned to the new one. Source:
/// rendezvous hashing (Thaler, Ravishankar 1996).
#[must_use]
pub fn shard_for(packet: PacketId, shards: &[ShardId]) -> ShardId {
    let best = shards.iter().copied().max_by_key(|shard| (weight(packet, *shard), *shard));
    assert!(best.is_some(), "there are no shards for packets");
    best.unwrap_or(ShardId::DIRECTORY)
}

fn weight(packet: PacketId, shard: ShardId) -> u64 {
    let mut weight = mix_bits(u64::from(shard.0));
    for part in packet.0.to_be_bytes().as_chunks::<8>().0 {
        weight = mix_bits(weight ^ u64::from_be_bytes(*part));
    }
    weight
}
