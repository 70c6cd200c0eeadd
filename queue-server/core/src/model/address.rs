//! Addresses of queues within and across shards, and why a message cannot enter a
//! queue.
//!
//! A message that moves to another queue (a dead letter, a forwarded or a redriven message) finds
//! that queue by its address. The queue may be in another shard, that is, in a state
//! machine with another log.

use tercet_machine::ShardId;

use crate::limits::{MAX_NAME_CHARS, SHARD_BITS};
use crate::model::ids::QueueId;
use crate::model::names::is_queue_name;
use crate::model::refusal::Refusal;

/// A queue in this or another shard.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct QueueAddress {
    /// The shard of the queue. `None` means the shard in which the address is stored.
    #[bilrost(1)]
    pub shard: Option<ShardId>,
    /// The queue's name.
    #[bilrost(2)]
    pub queue: String,
}

/// The queue that a message is to be transferred to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TransferTarget<'a> {
    /// The shard of the queue, or `None` if the queue is in this shard.
    pub(crate) shard: Option<ShardId>,
    /// The id of the queue, or 0 if it is not known. It finds the queue of a subscription, which
    /// cannot be looked up by its name.
    pub(crate) id: QueueId,
    pub(crate) name: &'a str,
}

/// Why a message cannot enter a queue now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub enum BlockedReason {
    /// The queue does not exist.
    QueueMissing = 1,
    /// The queue is full.
    QueueFull = 2,
    /// A quota of the queue allows no more now.
    OverQuota = 4,
}

bilrost::empty_state_via_for_overwrite!(BlockedReason);

impl QueueAddress {
    /// Omits the shard from the address if it is `home`, the shard that stores the address.
    pub(crate) fn relative_to(self, home: ShardId) -> Self {
        Self { shard: self.shard.filter(|shard| *shard != home), ..self }
    }

    pub(crate) fn target(&self) -> TransferTarget<'_> {
        TransferTarget { shard: self.shard, id: QueueId::default(), name: &self.queue }
    }

    /// Whether the name is valid.
    pub(crate) fn is_valid(&self) -> bool {
        self.queue.len() <= MAX_NAME_CHARS && is_queue_name(&self.queue)
    }
}

/// Checks that `shard` may contain queues: it must not be the shard of the directory, and its
/// number must fit into a message id. `None`, which means this shard, always passes.
///
/// Refuses: `ShardOutOfRange`.
pub(crate) fn check_shard(shard: Option<ShardId>) -> Result<(), Refusal> {
    let Some(shard) = shard else { return Ok(()) };
    if shard == ShardId::DIRECTORY || shard.0 >> SHARD_BITS != 0 {
        return Err(Refusal::ShardOutOfRange);
    }
    Ok(())
}

impl core::fmt::Display for BlockedReason {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::QueueMissing => "the queue does not exist",
            Self::QueueFull => "the queue is full",
            Self::OverQuota => "the queue's quota allows no more now",
        })
    }
}
