//! The queue state machine: commands in, replies and changed rows out.
//!
//! Three replicas apply the same commands and must get the same state. So this crate uses no clock,
//! randomness, I/O or floats: time is a field of the log entry, and rows are read before a command
//! is applied (the command lists the keys to prefetch).
//!
//! Terms:
//!
//! - A *replication group* is a set of replicas with one log and one state machine. In comments,
//!   "group" alone means this. A *message group* is a key that orders messages within a queue, as
//!   in SQS FIFO queues. *Group batches* and `dedup_per_group` refer to message groups.
//! - A *position* (`seq` in the code) locates a message within its queue. It is unrelated to the
//!   *FIFO sequence number* (`sequence`), which clients see on messages of a message group.
//! - A *lane* is an ordered list of the messages of a queue that have the same priority, tenant and
//!   message group. Most queues have only the default lane. See `lanes`.
//! - A *tick* is a command that the leader proposes for work that depends on time, such as expired
//!   leases.
//! - A *retained* message was acked, and is kept so that a *rewind* can deliver it again.
//! - An *unsettled* message was received and not acked, or is a half message.
//! - A *half message* is a transactional message that is neither committed nor rolled back yet.
//! - A *dropped* message is logically deleted. A later tick *erases* its row and body. Until then
//!   it is *stale*.
//!
//! ```text
//!  Command ──> QueueMachine ──> Queue ──> lanes: ready positions, message ids
//!                  │              ├─────> leases, delivery attempts, delays
//!                  │              ├─────> transactions, deduplication ids
//!                  │              ├─────> retained messages (for a rewind)
//!                  │              └─────> event log
//!                  └──> Reply, changed rows (see `keys`), outbox records
//! ```
//!
//! | modules | contents |
//! |---|---|
//! | `command`, `topic_command`, `reply`, `refusal`, `due_work` | input and output |
//! | `apply` | which function handles a command |
//! | `queue_admin`, `send`, `receive`, `settle`, `purge`, `rewind`, `tick` | commands to queues |
//! | `dedup`, `group_batches`, `message_attributes`, `metadata` | features of sends, receives and queues |
//! | `transfer`, `remote_transfer`, `dead_letter`, `forward` | messages that move to another queue |
//! | `migration`, `migration_*` | queues that move to another replication group |
//! | `topic_admin`, `subscribe`, `publish`, `filter`, `retry` | topics and subscriptions |
//! | `redrive`, `redrive_job` | moves dead letters back |
//! | `work_finder` | what the next tick has to do |
//! | `read`, `topic_read`, `peek`, `search`, `find_message`, `message_trace` | reads |
//! | `queue`, `lane`, `lanes`, `fair_scheduler`, `message_index`, `leases`, `delays` | state in memory |
//! | `lane_table`, `range_set`, `run_map`, `packed_map`, `packed_block` | compact containers for that state |
//! | `keys`, `rows`, `load`, `packed_messages` | state on disk |
//! | `directory`, `key_pairs`, `partition_counts` | the state machine of the directory |
#![deny(
    clippy::arithmetic_side_effects,
    clippy::float_arithmetic,
    clippy::indexing_slicing,
    clippy::iter_over_hash_type
)]

mod address;
mod advance_ids;
mod apply;
mod attempts;
mod attributes;
mod blocked;
mod command;
mod dead_letter;
mod dedup;
mod deferred_lanes;
mod delays;
mod directory;
mod directory_command;
mod due_work;
mod event;
mod event_log;
mod fair_scheduler;
mod filter;
mod find_message;
mod forward;
mod group_batches;
mod half_messages;
mod id_pool;
mod ids;
mod key_pairs;
mod keys;
mod lane;
mod lane_table;
mod lanes;
mod leases;
pub mod limits;
mod load;
mod message;
mod message_attributes;
mod message_index;
mod message_trace;
mod metadata;
mod migration;
mod migration_batch;
mod migration_messages;
mod migration_source;
mod migration_target;
mod name_records;
mod name_release;
mod names;
mod outbox_record;
mod packed_block;
mod packed_map;
mod packed_messages;
mod partition;
mod partition_counts;
mod peek;
mod publish;
mod purge;
mod queue;
mod queue_admin;
mod queue_kind;
mod queue_machine;
mod range_set;
mod read;
mod receive;
mod redrive;
mod redrive_job;
mod refusal;
mod remote_transfer;
mod reply;
mod retained;
mod retry;
mod rewind;
mod rows;
mod run_map;
mod search;
mod send;
mod settle;
mod subscribe;
mod subscription;
mod tick;
mod topic;
mod topic_admin;
mod topic_command;
mod topic_read;
mod totals;
mod transactions;
mod transfer;
mod work_finder;

pub use address::{BlockedReason, QueueAddress};
pub use attempts::DeliveryAttempts;
pub use attributes::{
    AttributeChanges, Attributes, DeadLetterCount, DeadLetterPolicy, TransactionPolicy,
};
pub use blocked::BlockedMessages;
pub use command::{Command, NewMessage, SettleAction, Settlement};
pub use directory::DirectoryMachine;
pub use directory_command::{
    AssignLocation, Assignment, DirectoryCommand, DirectoryRefusal, DirectoryReply, NameKind,
    QueueLocation,
};
pub use due_work::{DueWork, RedriveBatch, RedriveCandidate};
pub use event::{EventKind, QueueEvent};
pub use filter::FilterKind;
pub use find_message::{LocatedMessage, MessageLookup};
pub use ids::{DeliveryNumber, MessageId, QueueId, TopicId};
pub use key_pairs::{Grant, KeyCommand, KeyPair, KeyRefusal, Permission, Secret, is_key_id};
pub use keys::queue_of_key;
pub use message::{Header, MessageRow, Origin, TopicOrigin};
pub use message_attributes::{MessageAttribute, append_attributes};
pub use message_trace::{EventPage, MessageTrace};
pub use metadata::Metadata;
pub use migration::{IncomingMigration, MigrationPhase, OutgoingMigration};
pub use migration_batch::{MigratingMessage, MigrationBatch};
pub use names::{is_fifo, is_queue_name, matches_search, stored_name};
pub use partition::{partition_address, partition_name, split_partition_name};
pub use partition_counts::SetPartitions;
pub use peek::{MessageView, PeekState};
pub use queue_machine::QueueMachine;
pub use read::{BlockedDeadLetters, MemoryUsage, MessageCounts, QueueStatus};
pub use redrive::{RedriveFilter, RedriveJob, RedriveOptions, RedriveState};
pub use refusal::Refusal;
pub use reply::{LeasedMessage, Reply, TransactionCheck};
pub use retry::{RetryStrategy, next_retry};
pub use rewind::RewindRound;
pub use search::{SearchCandidates, SearchCursor, SearchFilter, SearchPage};
pub use subscription::{
    DeliveryFailure, NotifyFormat, SubscriptionAttributes, SubscriptionChanges,
    SubscriptionEndpoint,
};
pub use topic::{TopicAttributes, TopicChanges};
pub use topic_command::{Publication, TopicCommand};
pub use topic_read::{PushBacklog, SubscriptionStatus, TopicStatus};
pub use totals::QueueTotals;
