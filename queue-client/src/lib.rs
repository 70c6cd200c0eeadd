//! The Rust client of the queue server: finds leaders, retries safely, batches, consumes.
//!
//! ```text
//!  Producer ──batches──┐                        ┌─ Session   request ids, which make retries idempotent
//!  Consumer ──polls────┼──> Client ─> RetryLoop ┼─ Cluster   the leader of each shard
//!  your code ──────────┘                        └─ Node      one connection, one multiplexed stream
//! ```
//!
//! The server stores each queue in a *shard*: a Raft group of three replicas. Every [`Error`] shows
//! whether the call may have been applied. A request that may have been applied is only repeated
//! under the same request id, so the shard applies it at most once.

mod backoff;
mod client;
mod cluster;
mod config;
mod connection;
mod consumer;
mod credentials;
mod deliveries;
mod error;
mod history;
pub mod limits;
mod multiplexed_stream;
mod node;
mod producer;
mod queues;
mod requests;
mod retry_loop;
mod schedules;
mod session;
mod state;
mod timeouts;
mod topics;
mod window;

pub use backoff::Backoff;
pub use client::{Client, Receive, Release};
pub use config::ClientConfig;
pub use consumer::{Consumer, ConsumerConfig, Delivery, Lease};
pub use credentials::Credentials;
pub use deliveries::Deliveries;
pub use error::Error;
pub use producer::{Producer, ProducerConfig, SendResult, Sent};
pub use tercet_tls::{CertReloader, Dialer, TlsError};
pub use topics::SubscriptionChange;

pub use tercet_proto::queue::v1::{
    Backoff as QueueBackoff, ChangeMessagesRequest, ContentFormat, DeadLetterCount,
    DeadLetterPolicy, Durability, ExplainReply, FilterKind, FilterScope, GetMigrationReply,
    GetQueueReply, GetRedriveReply, GetSubscriptionReply, GetTopicReply, HalfResult,
    InspectQueueReply, ListEventsReply, ListEventsRequest, ListQueuesReply, ListSubscriptionsReply,
    ListTopicsReply, Message, MessageAttribute, MessageChange, MessageEvent, MessageFilter,
    MessageResult, MessageState, MigrationPhase, NewMessage, NewPublication, Override, PeekReply,
    PublishReply, QueueAttributes, Rate, ReceiptResult, RequestId, RetryStrategy, RunScheduleReply,
    Schedule, ScheduleStatus, SearchReply, SearchRequest, SendReply, SetQueueAttributesRequest,
    SignatureVersion, StartRedriveRequest, Subscription, SubscriptionState, TailReply,
    TenantLimits, TopicAttributes, TransactionPolicy, Wait, WaitReason, subscription::Endpoint,
};
