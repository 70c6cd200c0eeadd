//! Addresses of queues within and across replication groups, and why a message cannot enter a
//! queue.

use machine::{GroupId, Layout};

use crate::ids::QueueId;
use crate::limits::{GROUP_BITS, MAX_NAME_CHARS};
use crate::names::is_queue_name;
use crate::refusal::Refusal;

/// A queue in this or another replication group.
#[derive(Clone, Debug, PartialEq, Eq, Layout)]
pub struct QueueAddress {
    /// The replication group of the queue. `None`: the group in which the address is used.
    pub group: Option<GroupId>,
    /// The queue's name.
    pub queue: String,
}

/// The queue that a message is to be transferred to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TransferTarget<'a> {
    /// `None`: this group.
    pub(crate) group: Option<GroupId>,
    /// The id of the queue; 0: unknown. The name is used only if no live queue has this id.
    pub(crate) id: QueueId,
    pub(crate) name: &'a str,
}

/// Why a message cannot enter a queue now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Layout)]
pub enum BlockedReason {
    /// The queue does not exist.
    QueueMissing = 1,
    /// The queue is full.
    QueueFull = 2,
}

impl QueueAddress {
    /// Omits the group from the address if it is `home`.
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

/// Whether `group` may hold queues: it is not the directory's group, and its number fits a message
/// id.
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
