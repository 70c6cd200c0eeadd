//! Addresses of queues within and across replication groups, and why a message cannot enter a
//! queue.
//!
//! A message that moves to another queue (a dead letter, a forwarded or a redriven message) finds
//! that queue by its address. The queue may be in another replication group, that is, in a state
//! machine with another log.

use tercet_machine::GroupId;

use crate::limits::{GROUP_BITS, MAX_NAME_CHARS};
use crate::model::ids::QueueId;
use crate::model::names::is_queue_name;
use crate::model::refusal::Refusal;

/// A queue in this or another replication group.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct QueueAddress {
    /// The replication group of the queue. `None` means the group in which the address is stored.
    pub group: Option<GroupId>,
    /// The queue's name.
    pub queue: String,
}

/// The queue that a message is to be transferred to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TransferTarget<'a> {
    /// The replication group of the queue, or `None` if the queue is in this group.
    pub(crate) group: Option<GroupId>,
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
}

bilrost::empty_state_via_for_overwrite!(BlockedReason);

impl QueueAddress {
    /// Omits the group from the address if it is `home`, the group that stores the address.
    pub(crate) fn relative_to(self, home: GroupId) -> Self {
        Self { group: self.group.filter(|group| *group != home), ..self }
    }

    pub(crate) fn target(&self) -> TransferTarget<'_> {
        TransferTarget { group: self.group, id: QueueId::default(), name: &self.queue }
    }

    /// Whether the name is valid.
    pub(crate) fn is_valid(&self) -> bool {
        self.queue.len() <= MAX_NAME_CHARS && is_queue_name(&self.queue)
    }
}

/// Checks that `group` may hold queues: it must not be the group of the directory, and its number
/// must fit into a message id. `None`, which means this group, always passes.
pub(crate) fn check_group(group: Option<GroupId>) -> Result<(), Refusal> {
    let fits = |group: GroupId| group != GroupId::DIRECTORY && group.0 >> GROUP_BITS == 0;
    Refusal::GroupOutOfRange.unless(group.is_none_or(fits))
}

impl core::fmt::Display for BlockedReason {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::QueueMissing => "the queue does not exist",
            Self::QueueFull => "the queue is full",
        })
    }
}
