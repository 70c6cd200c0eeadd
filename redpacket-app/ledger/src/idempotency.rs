//! Idempotency keys. An operation with a given key is applied once. Its result is stored forever,
//! and is returned for every repeat.
//!
//! Each kind of key has a separate key space. So an id that a caller chose can never collide with
//! the key of a share's credit, for example.

use sha2::{Digest, Sha256};
use tercet_machine::{Count as _, DecodeError, Layout, Reader, ShardId, Writer};

use crate::ids::{OrderId, PacketId, ShareId, TransferId};
use crate::reply::Effect;
use crate::row_key::RowKey;

/// The key under which an operation is applied once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IdempotencyKey {
    /// An id that the caller chose.
    Client(TransferId),
    /// The payment of a packet, or its cancellation.
    Order(OrderId),
    /// The credit of a share from the packet's escrow. It is stored in the shard of the escrow.
    Credit(ShareId),
    /// The credit of a share that arrives from another shard.
    IncomingShare(ShardId, ShareId),
    /// The refund of a packet.
    Refund(PacketId),
    /// A transfer that arrives from another shard.
    IncomingTransfer(ShardId, TransferId),
    /// The reversal that this shard sends when it cannot credit an incoming transfer. The shard id
    /// is that of the payer.
    Reversal(ShardId, TransferId),
    /// A reversal that arrives in the payer's shard. The shard id is that of the sender.
    IncomingReversal(ShardId, TransferId),
}

/// The encoding is written by hand and not derived, because journal entries store the kind in three
/// bits of their flags.
impl IdempotencyKey {
    /// The number of the variant. It fits into three bits.
    pub(crate) const fn kind(self) -> u8 {
        match self {
            Self::Client(_) => 0,
            Self::Order(_) => 1,
            Self::Credit(_) => 2,
            Self::IncomingShare(..) => 3,
            Self::Refund(_) => 4,
            Self::IncomingTransfer(..) => 5,
            Self::Reversal(..) => 6,
            Self::IncomingReversal(..) => 7,
        }
    }

    /// The first byte of an encoded key. Tags start at 1, and kinds at 0.
    fn tag(self) -> u8 {
        self.kind().plus(1)
    }

    /// Appends the same bytes as [`Layout::encode`], without an allocation.
    pub(crate) fn append_to(self, key: &mut RowKey) {
        key.u8(self.tag());
        self.append_id_to(key);
    }

    fn append_id_to(self, key: &mut RowKey) {
        match self {
            Self::Client(TransferId(id)) | Self::Order(OrderId(id)) => {
                key.u128(id);
            }
            Self::Refund(packet) => {
                key.u128(packet.bits());
            }
            Self::Credit(share) => {
                key.u128(share.packet.bits());
                key.u32(share.share);
            }
            Self::IncomingShare(shard, share) => {
                key.u32(shard.0);
                key.u128(share.packet.bits());
                key.u32(share.share);
            }
            Self::IncomingTransfer(shard, id)
            | Self::Reversal(shard, id)
            | Self::IncomingReversal(shard, id) => {
                key.u32(shard.0);
                key.u128(id.0);
            }
        }
    }

    /// Writes the key without its kind.
    pub(crate) fn encode_id(self, out: &mut Writer) {
        // A fast path for the most frequent kind: write the id without building a `RowKey`.
        if let Self::Client(TransferId(id)) = self {
            return out.u128(id);
        }

        let mut key = RowKey::new();
        self.append_id_to(&mut key);
        out.raw(key.as_slice());
    }

    /// Reads a key of `kind`.
    pub(crate) fn decode_id(kind: u8, input: &mut Reader) -> Result<Self, DecodeError> {
        match kind {
            0 => Layout::decode(input).map(Self::Client),
            1 => Layout::decode(input).map(Self::Order),
            2 => Layout::decode(input).map(Self::Credit),
            3 => Layout::decode(input).map(|(shard, share)| Self::IncomingShare(shard, share)),
            4 => Layout::decode(input).map(Self::Refund),
            5 => Layout::decode(input).map(|(shard, id)| Self::IncomingTransfer(shard, id)),
            6 => Layout::decode(input).map(|(shard, id)| Self::Reversal(shard, id)),
            7 => Layout::decode(input).map(|(shard, id)| Self::IncomingReversal(shard, id)),
            tag => Err(DecodeError::Unknown { what: "idempotency key", tag }),
        }
    }
}

impl Layout for IdempotencyKey {
    fn encode(&self, out: &mut Writer) {
        out.u8(self.tag());
        self.encode_id(out);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let tag = input.u8()?;
        let unknown = DecodeError::Unknown { what: "idempotency key", tag };
        Self::decode_id(tag.checked_sub(1).ok_or(unknown)?, input)
    }
}

/// The first half of a SHA-256 digest. It distinguishes a repeated operation from the reuse of an
/// id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint(pub [u8; 16]);

tercet_machine::newtype!(Fingerprint([u8; 16]));

impl Fingerprint {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        let digest: [u8; 32] = Sha256::digest(bytes).into();
        Self(digest.first_chunk().copied().unwrap_or_default())
    }
}

/// The record that is stored permanently under an idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredResult {
    /// What the operation did. Every repeat gets this effect as its result.
    pub effect: Effect,
    /// The fingerprint of the operation or the received record. It is all zeros for a cancelled
    /// order, a sent reversal and a repair.
    pub fingerprint: Fingerprint,
}

tercet_machine::layout!(struct StoredResult { effect, fingerprint });
