//! The outbox records between the directory and the shards of queues. They keep the location of a
//! name up to date, and free the name when nothing has it any more.
//!
//! ```text
//!  directory                                     the shard of the name
//!   AssignLocation ─── token, via the service ──> create, unless the token is fenced
//!   a minute later ─── Check { token } ─────────> no such queue: fence the token
//!   frees the name <── Unused { token } ─────────┘
//!        └──────────── Freed ───────────────────> other shards drop their redirects
//!   checks again <──── Deleted ────────────────── delete
//! ```
//!
//! Every assignment returns a new *fencing token*. A name is freed only after its shard has fenced
//! the latest one, so a create that is still on its way cannot succeed there afterwards.
//!
//! Tokens and the revisions of locations come from one Lamport clock: each is the current time, but
//! greater than all that its shard has seen. So they are ordered whatever the shards' clocks say.

use tercet_machine::{Destination, Layout, OutboxStream, Rows, ShardId, Tagged};

use crate::commands::outbox_record::OutboxRecord;

/// All these records use one stream, so they arrive in order. None is ever rejected.
const STREAM: OutboxStream = OutboxStream(0);

/// What a name belongs to. A queue and a topic may have the same name, and be in different shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, bilrost::Enumeration)]
pub enum NameKind {
    /// A queue.
    Queue = 1,
    /// A topic, with its subscriptions.
    Topic = 2,
}

bilrost::empty_state_via_for_overwrite!(NameKind);

/// The shard of a queue or topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct QueueLocation {
    /// The shard that contains the queue or topic, or will once it is created.
    #[bilrost(1)]
    pub shard: ShardId,
    /// The version of this location. It grows with each migration of the queue, so that the
    /// directory can ignore an outdated update.
    #[bilrost(2)]
    pub revision: u64,
}

/// A record from a shard to the directory.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum ToDirectory {
    /// A queue has migrated. If it migrates twice, the later report may arrive first, so the
    /// directory keeps the location with the greater revision.
    #[bilrost(tag(1), message)]
    Migrated {
        /// The name of the queue or topic.
        #[bilrost(1)]
        name: String,
        /// Its new location.
        #[bilrost(2)]
        location: QueueLocation,
    },
    /// A queue or topic was deleted.
    #[bilrost(tag(2), message)]
    Deleted {
        /// What the name belongs to.
        #[bilrost(1)]
        kind: NameKind,
        /// The name of the queue or topic.
        #[bilrost(2)]
        name: String,
    },
    /// The shard has nothing with this name, and refuses a create with this token or a lower one.
    #[bilrost(tag(3), message)]
    Unused {
        /// What the name belongs to.
        #[bilrost(1)]
        kind: NameKind,
        /// The name of the queue or topic.
        #[bilrost(2)]
        name: String,
        /// The fencing token of the latest assignment.
        #[bilrost(3)]
        token: u64,
    },
    /// The shard has a message for a queue that it does not have. The queue may have been created
    /// again in another shard.
    #[bilrost(tag(4), message)]
    Locate {
        /// The name of the queue or topic.
        #[bilrost(1)]
        name: String,
    },
    /// The shard has lost entries, so it may lack queues and topics that the directory expects.
    #[bilrost(tag(5), message)]
    Recovered {},
    /// The shard has this queue or topic. It says so after its own recovery, and in answer to
    /// [`FromDirectory::Recovered`].
    #[bilrost(tag(6), message)]
    Exists {
        /// What the name belongs to.
        #[bilrost(1)]
        kind: NameKind,
        /// The name of the queue or topic.
        #[bilrost(2)]
        name: String,
        /// A new revision of its location.
        #[bilrost(3)]
        revision: u64,
        /// The `token` of the question, or 0 if there was none.
        #[bilrost(4)]
        asked: u64,
    },
}

tercet_machine::tagged_enum!(ToDirectory::Locate { name });
impl Tagged for ToDirectory {}

/// A record from the directory to a shard.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum FromDirectory {
    /// Asks whether the name is unused. The shard answers only if it is.
    #[bilrost(tag(1), message)]
    Check {
        /// What the name belongs to.
        #[bilrost(1)]
        kind: NameKind,
        /// The name of the queue or topic.
        #[bilrost(2)]
        name: String,
        /// The fencing token of the latest assignment.
        #[bilrost(3)]
        token: u64,
    },
    /// The name of a queue in another shard is free. `token` and `revision` were its last ones.
    #[bilrost(tag(2), message)]
    Freed {
        /// The name of the queue or topic.
        #[bilrost(1)]
        name: String,
        /// The fencing token of the latest assignment.
        #[bilrost(2)]
        token: u64,
        /// The revision of the last location.
        #[bilrost(3)]
        revision: u64,
    },
    /// The answer to `Locate` or `Exists`, if the name belongs to another shard.
    #[bilrost(tag(3), message)]
    Located {
        /// The name of the queue or topic.
        #[bilrost(1)]
        name: String,
        /// The shard of the name.
        #[bilrost(2)]
        shard: ShardId,
    },
    /// The directory has lost entries, and asks for all names of the shard.
    #[bilrost(tag(4), message)]
    Recovered {
        /// No later assignment has a lower token.
        #[bilrost(1)]
        token: u64,
    },
}

tercet_machine::tagged_enum!(FromDirectory::Located { name, shard });

impl ToDirectory {
    /// Posts the record, unless it repeats the previous one.
    pub(crate) fn post(&self, rows: &mut Rows) {
        let to = Destination { shard: ShardId::DIRECTORY, stream: STREAM };
        let record = self.to_bytes();
        if rows.last_post(to).is_none_or(|previous| *previous != record) {
            rows.post(to, record);
        }
    }
}

impl FromDirectory {
    /// Posts the record to a shard of queues.
    pub fn post(self, shard: ShardId, rows: &mut Rows) {
        rows.post(Destination { shard, stream: STREAM }, OutboxRecord::Directory(self).to_bytes());
    }
}
