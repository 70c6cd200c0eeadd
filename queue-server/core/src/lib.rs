//! The queue state machine: commands in, replies and changed rows out.
//!
//! Three replicas apply the same commands and must get the same state. So this crate uses no clock,
//! randomness, I/O or floats: time is a field of the log entry, and rows are read before a command
//! is applied (the command lists the keys to prefetch).
//!
//! The glossary in `ARCHITECTURE.md` defines the terms.
//!
//! A module imports only from those below it, and the methods of a type stand in the module that
//! defines it. So no call runs upwards. Each type in the middle column keeps its fields to its
//! module.
//!
//! | module | state | contents |
//! |---|---|---|
//! | `machine` | [`QueueMachine`] | the entry points; it is composed of the next four types |
//! | `timers` | | ticks: the leader finds the work that is due, and each replica applies it |
//! | `topic`, `history` | `Topics` | topics and subscriptions; searching, tracing and changing stored messages |
//! | `transfer` | `Redrives` | messages that move to another queue |
//! | `migration` | `Migrations` | queues that move to another shard, and where they are now |
//! | `shard` | `Queues` | all queues, their names and the limits that they share |
//! | `queue` | `Queue` | one queue, whose operations combine its parts |
//! | `commands` | | the input, as data |
//! | `parts` | | what is ready, in flight or waiting, limits, deduplication; each with its own rows |
//! | `storage` | | the keys of the rows |
//! | `model`, `collections`, `limits` | | data types |
#![deny(
    clippy::arithmetic_side_effects,
    clippy::float_arithmetic,
    clippy::indexing_slicing,
    clippy::iter_over_hash_type
)]

mod collections;
mod commands;
mod history;
pub mod limits;
mod machine;
mod migration;
mod model;
mod parts;
mod queue;
mod shard;
mod storage;
mod timers;
mod topic;
mod transfer;

pub use commands::command::{Command, NewMessage, ScheduleRun, SettleAction, Settlement};
pub use commands::directory_records::{FromDirectory, NameKind, QueueLocation, ToDirectory};
pub use commands::due_work::{DedupLookup, DueWork, RedriveBatch, RedriveCandidate};
pub use commands::message_change::{MessageAction, MessageChange};
pub use commands::migration::{MigratingMessage, MigrationBatch};
pub use commands::outbox_record::QueueRecord;
pub use commands::topic_command::{Matches, Publication, PublishOptions, Recipients, TopicCommand};
pub use commands::volume::MessageVolume;
pub use history::change_message::PreparedChange;
pub use history::find_message::LocatedMessage;
pub use history::measure::Measurement;
pub use history::message_trace::{EventPage, MessageTrace};
pub use history::peek::{MessageView, PeekState};
pub use history::rewind::RewindRound;
pub use history::search::{SearchCandidates, SearchCursor, SearchFilter, SearchPage, SearchQuery};
pub use history::waits::{BlockedGroup, QueueInspection, TenantLoad, Wait};
pub use machine::blocked::BlockedMessages;
pub use machine::history::MessageLookup;
pub use machine::state::QueueMachine;
pub use migration::phases::{IncomingMigration, MigrationPhase, OutgoingMigration};
pub use model::address::{BlockedReason, QueueAddress};
pub use model::attempts::DeliveryAttempts;
pub use model::attributes::{
    AttributeChanges, Attributes, DeadLetterCount, DeadLetterPolicy, TransactionPolicy,
};
pub use model::controls::{Backoff, Rate, TenantLimits};
pub use model::delay::DelayKey;
pub use model::departure::Departure;
pub use model::event::{EventKind, QueueEvent};
pub use model::filter::keys::FilterKind;
pub use model::filter::policy::FilterScope;
pub use model::filter::policy_error::FilterPolicyError;
pub use model::flow::{Creator, Flow};
pub use model::idempotency_key::IdempotencyKey;
pub use model::ids::{DeliveryNumber, MessageId, QueueId, TopicId};
pub use model::message::{Header, MessageRow, Origin, TopicOrigin, UniqueMode};
pub use model::message_attributes::{MessageAttribute, append_attributes};
pub use model::metadata::Metadata;
pub use model::names::{is_fifo, is_queue_name, is_topic_name, matches_search};
pub use model::overrides::{Control, Override};
pub use model::pattern::{is_pattern, matches_pattern, owner_of, pattern_prefix};
pub use model::redrive::{RedriveFilter, RedriveJob, RedriveOptions, RedriveState};
pub use model::refusal::Refusal;
pub use model::reply::{LeasedMessage, Reply, TransactionCheck};
pub use model::retry::RetryStrategy;
pub use model::schedule::Schedule;
pub use model::secret::EncryptedSecret;
pub use model::subscription::{
    DeliveryFailure, NotifyFormat, SubscriptionAttributes, SubscriptionChanges,
    SubscriptionEndpoint, SubscriptionState, is_url,
};
pub use model::topic::{SignatureVersion, TopicAttributes, TopicChanges};
pub use model::totals::QueueTotals;
pub use parts::throttle::ReachedLimit;
pub use queue::status::{
    BlockedDeadLetters, MemoryUsage, MessageCounts, QueueStatus, StoredMessages,
};
pub use storage::keys::queue_of_key;
pub use timers::expiry_preview::DroppedMessages;
pub use timers::turns::TeamTurns;
pub use topic::matcher::{TopicFilters, TopicMatcher};
pub use topic::read::{EndpointQueue, PushBacklog, SubscriptionStatus, TopicStatus};
pub use transfer::tick_policy::{NoPolicy, TickPolicy};
