//! The queue service: the operations that all protocols of a node share.
//!
//! ```text
//!  api/grpc ────┐                         ┌─> local copy of the directory: name -> shard
//!  api/sqs ─────┼─> QueueService::call ───┤
//!  api/cmq_* ───┤   audit log, permission └─> shard's leader ─┬─ this node: wait, propose, read
//!  api/console ─┘                                             └─ another node: forward
//! ```
//!
//! Requests and replies are the messages of `tercet_proto::queue::v1` and
//! `tercet_proto::admin::v1`. A request for a queue or a topic runs at the leader of the shard that
//! contains it. The leader's reply or refusal reaches the caller unchanged.
//!
//! An operation is a function. One that takes a `ShardLeader` runs *in* a shard, on its leader, and
//! has the suffix `_in`: any node routes a send to that leader, and `send_in` then proposes it. The
//! table in `calls/table` maps each request to its functions.
//!
//! A module imports only from those below it:
//!
//! | module | contents |
//! |---|---|
//! | `test_server` | what only `tercet dev` does: moving its clock, and emptying it |
//! | `calls` | the entry points, and the table of all calls |
//! | `cluster` | the operations on nodes, keys and quotas, and the list of problems |
//! | `flows` | listing, pausing and cutting whatever moves messages by itself |
//! | `definitions` | the checks of `tercet apply`, which need no node |
//! | `messages`, `topics` | the operations on these subjects |
//! | `queues` | the operations on queues, which the others use to look up a target |
//! | `leader` | routing, batching and forwarding calls to the leader of a shard, and proposing there |
//! | `state` | [`QueueService`], which owns the parts |
//! | `parts` | routes, waiting receives, quotas, turns, matchers, shedding; each with private state |
//! | `metrics`, `convert`, `access`, `error` | counters, data types, callers and errors |
//!
//! To add a protocol, add a folder in `api/`. The protocol gets a [`Caller`] from
//! [`KeyRing::authenticate`], passes the call through [`QueueService::admit`],
//! and translates the call into a request. It then translates the reply or the [`ServiceError`]
//! back. The service provides:
//!
//! - batches: sends, receives and acknowledgements take many messages and have a result for each
//! - long polls: a receive waits for `wait_ms`; dropping its future cancels it, and messages that
//!   were received meanwhile return to the queue
//! - safe retries: a call with a request id of a session, or with an idempotency key, is applied
//!   once

mod access;
mod calls;
pub(crate) mod cluster;
pub(crate) mod convert;
pub(crate) mod definitions;
mod error;
mod flows;
mod leader;
mod messages;
pub(crate) mod metrics;
mod parts;
mod queues;
mod state;
#[cfg(test)]
pub(crate) mod test_node;
mod test_server;
#[cfg(test)]
mod tests;
mod topics;

pub(crate) use self::access::audit_log::AuditEntry;
pub(crate) use self::access::caller::{Caller, DEV_CALLER, ExpectedRefusal, Origin};
pub(crate) use self::access::cluster_key::ClusterKeys;
#[cfg(test)]
pub(crate) use self::access::cluster_key::LOCAL_CLUSTER_KEY;
pub(crate) use self::access::data_keys::{DataKeys, NO_DATA_KEY};
pub(crate) use self::access::key_file::{KeyFileError, read_operator_key};
#[cfg(test)]
pub(crate) use self::access::key_ring::pair;
pub(crate) use self::access::key_ring::{KeyError, KeyRing, LOCAL_KEY};
pub(crate) use self::access::permissions::RequiredPermission;
pub(crate) use self::access::rate_limits::RateLimits;
pub(crate) use self::access::resource_policy::{
    ALLOW_POLICY_FORM, Denials, POLICY_FORM, allows_dead_letters, is_malformed_allow_policy,
    is_malformed_policy,
};
pub(crate) use self::access::session::{Claims, Session, SessionCredentials};
pub(crate) use self::calls::admission::Throttled;
pub(crate) use self::calls::forwarded_calls::ForwardedCalls;
pub(crate) use self::calls::operations::ServiceOperation;
pub(crate) use self::calls::table::{CallRegistry, register_calls};
pub(crate) use self::cluster::data_keys::{DataKeyKeeper, WrongClusterKey};
pub(crate) use self::cluster::nodes::ClusterPlacement;
pub(crate) use self::cluster::nodes::{change_member, cluster_placement, overview, statuses};
pub(crate) use self::cluster::problems::log_problems;
pub(crate) use self::cluster::quotas::quota_statuses;
pub(crate) use self::convert::{MessageControls, SettleRequest, Settlement};
pub(crate) use self::error::{
    ServiceError, ServiceRefusal, ServiceResult, ensure_any_success, ensure_honoured,
};
pub(crate) use self::leader::leader_call::LeaderCall;
pub(crate) use self::messages::delivery::{
    ReplyBudget, Undelivered, drop_lost_messages, undo_receives,
};
pub(crate) use self::messages::notifications::{NotificationReader, wrap_in_notifications};
pub(crate) use self::messages::schedules::run_schedules;
pub(crate) use self::parts::load_shedding::{CallClass, OVERLOADED};
pub(crate) use self::parts::quotas::Quotas;
pub(crate) use self::parts::quotas::monitor::QuotaMonitor;
pub(crate) use self::parts::tick_turns::take_teams_in_turn;
pub(crate) use self::queues::admin::{
    check_local_leader, check_queue_exists, local_attributes, local_default_wait_s,
    queue_attributes,
};
pub(crate) use self::queues::lists::dead_letter_sources;
pub(crate) use self::queues::name_matching::{check_topic_exists, choose_spelling, match_name};
pub(crate) use self::queues::transport_policy::repair_tls_policies;
pub(crate) use self::state::QueueService;
pub(crate) use self::test_server::{advance_clock, reset};
pub(crate) use self::topics::admin::topic_size_limit;
pub(crate) use self::topics::subscriptions::SubscriberRequest;
pub(crate) use self::topics::subscriptions::answer_subscriber;
