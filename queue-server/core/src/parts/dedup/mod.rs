//! Deduplication: within a window, a queue stores only one message with the same deduplication id,
//! and applies only one send or receive with the same idempotency key.
//!
//! A *window* is the time for which one key is remembered. The number of keys has no limit of its
//! own: it is the rate of requests times their window. `store` keeps them.
//!
//! Each key gets the next number of its queue. A purge stores the current number, and
//! deduplication ids with lower numbers are ignored from then on. Idempotency keys survive a purge,
//! because a repeated send must not bring back a purged message.

pub(crate) mod store;

use sha2::{Digest as _, Sha256};
use tercet_machine::{Key, Layout, Tagged, TimestampMs};

use crate::limits::{MAX_DEDUP_ID_BYTES, MAX_MESSAGE_GROUP_BYTES};
use crate::model::idempotency_key::IdempotencyKey;
use crate::model::ids::{DeliveryNumber, QueueId};
use crate::model::reply::{Accepted, Reply};
use crate::storage::keys;

/// Identifies a repeated message or request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, bilrost::Oneof)]
pub(crate) enum DedupKey {
    /// A deduplication id. It is compared within the message group `group`, or within the whole
    /// queue if `group` is empty. `hash` is that of both.
    #[bilrost(tag(1), message)]
    Message {
        #[bilrost(1)]
        group: String,
        #[bilrost(2)]
        id: String,
        #[bilrost(tag(3), encoding(fixed))]
        hash: u64,
    },
    /// The idempotency key of a send or a publish.
    #[bilrost(2)]
    Send(IdempotencyKey),
    /// The idempotency key of a receive.
    #[bilrost(3)]
    Receive(IdempotencyKey),
}

tercet_machine::tagged_enum!(DedupKey::Send(key));
impl Tagged for DedupKey {}

/// The original result, which is returned again for a repeated message or request.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub(crate) enum FirstResult {
    #[bilrost(1)]
    Message(Accepted),
    /// The reply to a send or a publish.
    #[bilrost(2)]
    Send(Reply),
    #[bilrost(tag(3), message)]
    Receive {
        #[bilrost(1)]
        deadline: TimestampMs,
        #[bilrost(2)]
        receipts: Vec<DeliveryNumber>,
    },
}

tercet_machine::tagged_enum!(FirstResult::Send(reply));

/// A key that a queue remembers.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct DedupEntry {
    #[bilrost(1)]
    pub(crate) key: DedupKey,
    #[bilrost(2)]
    pub(crate) result: FirstResult,
    /// When its window ends.
    #[bilrost(3)]
    pub(crate) until: TimestampMs,
    /// Its number in the queue.
    #[bilrost(4)]
    pub(crate) number: u64,
    /// Whether it is found through the index in memory. Otherwise it has a lookup row.
    #[bilrost(5)]
    pub(crate) is_indexed: bool,
}

impl Tagged for DedupEntry {}

impl DedupKey {
    pub(crate) fn message(group: &str, id: &str) -> Self {
        let group_len = u8::try_from(group.len()).unwrap_or(u8::MAX);
        let digest = Sha256::new_with_prefix([group_len]).chain_update(group).chain_update(id);
        let hash = u64::from_be_bytes(digest.finalize().first_chunk().copied().unwrap_or_default());
        Self::Message { group: group.to_owned(), id: id.to_owned(), hash }
    }

    pub(crate) const fn is_valid(&self) -> bool {
        match self {
            Self::Message { group, id, .. } => {
                group.len() <= MAX_MESSAGE_GROUP_BYTES && id.len() <= MAX_DEDUP_ID_BYTES
            }
            Self::Send(_) | Self::Receive(_) => true,
        }
    }

    /// A hash that is never 0. No client can find a key with the hash of a given one.
    pub(crate) fn hash(&self) -> u64 {
        let hash = match self {
            Self::Message { hash, .. } => *hash,
            Self::Send(key) => key.hash(),
            // A send and a receive may have the same key.
            Self::Receive(key) => !key.hash(),
        };
        hash.max(1)
    }

    /// The key of its lookup row, or `None` if it exceeds the length limit.
    pub(crate) fn row_key(&self, queue: QueueId) -> Option<Key> {
        if !self.is_valid() {
            return None;
        }
        Some(keys::dedup(queue, &self.to_bytes()))
    }
}
