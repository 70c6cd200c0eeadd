//! The queue state machine: commands in, replies and changed rows out.
//!
//! Three replicas apply the same commands and must get the same state. So this crate uses no clock,
//! randomness, I/O or floats: time is a field of the log entry, and rows are read before a command
//! is applied (the command lists the keys to prefetch).
//!
//! The glossary in `ARCHITECTURE.md` defines the terms.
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
//! `model` and `collections` are the bottom layer. Each other folder is a subject, and adds its
//! methods to `Queue` and [`QueueMachine`]. `commands::apply` is the entry point.
#![deny(
    clippy::arithmetic_side_effects,
    clippy::float_arithmetic,
    clippy::indexing_slicing,
    clippy::iter_over_hash_type
)]

mod collections;
mod commands;
mod delivery;
mod history;
pub mod limits;
mod migration;
mod model;
mod naming;
mod order;
mod queue;
mod queue_machine;
mod storage;
mod timers;
mod topic;
mod transfer;

pub use commands::command::{Command, NewMessage, SettleAction, Settlement};
pub use commands::reply::{LeasedMessage, Reply, TransactionCheck};
pub use commands::topic_command::{Publication, PublishOptions, TopicCommand};
pub use delivery::throttle::ReachedLimit;
pub use history::change_message::{MessageAction, MessageChange, PreparedChange};
pub use history::find_message::{LocatedMessage, MessageLookup};
pub use history::message_trace::{EventPage, MessageTrace};
pub use history::peek::{MessageView, PeekState};
pub use history::rewind::RewindRound;
pub use history::search::{SearchCandidates, SearchCursor, SearchFilter, SearchPage};
pub use history::waits::{BlockedGroup, QueueInspection, TenantLoad, Wait};
pub use migration::batch::{MigratingMessage, MigrationBatch};
pub use migration::state::{IncomingMigration, MigrationPhase, OutgoingMigration};
pub use model::address::{BlockedReason, QueueAddress};
pub use model::attempts::DeliveryAttempts;
pub use model::attributes::{
    AttributeChanges, Attributes, DeadLetterCount, DeadLetterPolicy, TransactionPolicy,
};
pub use model::controls::{Backoff, Rate, TenantLimits};
pub use model::event::{EventKind, QueueEvent};
pub use model::filter::keys::FilterKind;
pub use model::filter::policy::FilterScope;
pub use model::ids::{DeliveryNumber, MessageId, QueueId, TopicId};
pub use model::message::{Header, MessageRow, Origin, TopicOrigin};
pub use model::message_attributes::{MessageAttribute, append_attributes};
pub use model::metadata::Metadata;
pub use model::names::{is_fifo, is_queue_name, is_topic_name, matches_search};
pub use model::pattern::{is_pattern, matches_pattern, owner_of, pattern_prefix};
pub use model::redrive::{RedriveFilter, RedriveJob, RedriveOptions, RedriveState};
pub use model::refusal::Refusal;
pub use model::retry::RetryStrategy;
pub use model::secret::EncryptedSecret;
pub use model::subscription::{
    DeliveryFailure, NotifyFormat, SubscriptionAttributes, SubscriptionChanges,
    SubscriptionEndpoint, SubscriptionState,
};
pub use model::topic::{SignatureVersion, TopicAttributes, TopicChanges};
pub use model::totals::QueueTotals;
pub use naming::records::{FromDirectory, NameKind, QueueLocation, ToDirectory};
pub use queue::blocked::BlockedMessages;
pub use queue::read::{BlockedDeadLetters, MemoryUsage, MessageCounts, QueueStatus};
pub use queue::usage::{Measurement, MessageVolume, StoredMessages};
pub use queue_machine::QueueMachine;
pub use storage::keys::queue_of_key;
pub use timers::due_work::{DedupLookup, DueWork, RedriveBatch, RedriveCandidate};
pub use timers::schedules::{Schedule, ScheduleRun};
pub use topic::read::{EndpointQueue, PushBacklog, SubscriptionStatus, TopicStatus};
