//! The queue service: the operations that all protocols of a node share.
//!
//! ```text
//!  api/grpc ────┐                         ┌─> local copy of the directory: name -> shard
//!  api/sqs ─────┼─> QueueService::call ───┤
//!  api/cmq_* ───┤   audit log, permission └─> shard's leader ─┬─ this node: wait, propose, read
//!  api/console ─┘                                             └─ another node: forward
//! ```
//!
//! Requests and replies are the messages of `tercet_proto::queue::v1` and `tercet_proto::admin::v1`. A request
//! for a queue or a topic runs at the leader of the shard that holds it. The leader's reply or
//! refusal reaches the caller unchanged.
//!
//! A method with the suffix `_in` runs *in* one shard, on that shard's leader: any node routes a
//! send to that leader, and `send_in` then proposes it. The table in `calls/table` maps each
//! request to its `_in` method.
//!
//! To add a protocol, add a folder in `api/`. The protocol gets a [`Caller`] from
//! [`KeyRing::authenticate`], counts the call against the caller's rate limit,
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
mod error;
mod messages;
pub(crate) mod metrics;
mod queues;
mod quotas;
#[cfg(test)]
pub(crate) mod test_node;
#[cfg(test)]
mod tests;
mod topics;

use std::sync::Arc;

pub(crate) use self::access::audit_log::AuditEntry;
pub(crate) use self::access::caller::{Caller, DEV_CALLER, Origin};
pub(crate) use self::access::cluster_key::ClusterKeys;
#[cfg(test)]
pub(crate) use self::access::cluster_key::LOCAL_CLUSTER_KEY;
pub(crate) use self::access::key_file::{KeyFileError, read_operator_key};
#[cfg(test)]
pub(crate) use self::access::key_ring::pair;
pub(crate) use self::access::key_ring::{KeyError, KeyRing, LOCAL_KEY};
pub(crate) use self::access::load_shedding::{CallClass, LoadShedder, OVERLOADED};
pub(crate) use self::access::permissions::RequiredPermission;
pub(crate) use self::calls::forwarded_calls::ForwardedCalls;
pub(crate) use self::calls::leader_call::LeaderCall;
pub(crate) use self::calls::operations::ServiceOperation;
use self::calls::router::Router;
pub(crate) use self::cluster::nodes::ClusterPlacement;
pub(crate) use self::convert::MessageControls;
pub(crate) use self::error::{ServiceError, ServiceRefusal, ServiceResult, ensure_honoured};
pub(crate) use self::messages::receive::Undelivered;
use self::messages::waiters::Waiters;
use self::metrics::request_durations::RequestDurations;
pub(crate) use self::queues::name_matching::choose_spelling;
pub(crate) use self::quotas::Quotas;
pub(crate) use self::topics::SubscriberRequest;
use crate::node::Node;

/// The service of this node.
#[derive(Clone)]
pub(crate) struct QueueService(Arc<ServiceState>);

struct ServiceState {
    router: Router,
    waiters: Arc<Waiters>,
    request_durations: RequestDurations,
    load_shedder: LoadShedder,
}

impl QueueService {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self(Arc::new(ServiceState {
            router: Router::new(node),
            waiters: Arc::default(),
            request_durations: RequestDurations::default(),
            load_shedder: LoadShedder::default(),
        }))
    }

    pub(crate) fn node(&self) -> &Arc<Node> {
        self.0.router.node()
    }

    pub(crate) fn request_durations(&self) -> &RequestDurations {
        &self.0.request_durations
    }

    pub(crate) fn load_shedder(&self) -> &LoadShedder {
        &self.0.load_shedder
    }

    /// Fails as not applied if the node is ending its waits and connections.
    pub(crate) fn check_not_closing(&self) -> ServiceResult<()> {
        let is_closing = self.node().shutdown().is_closing();
        if is_closing { Err(ServiceError::not_applied("the node is stopping")) } else { Ok(()) }
    }

    fn router(&self) -> &Router {
        &self.0.router
    }

    fn waiters(&self) -> &Arc<Waiters> {
        &self.0.waiters
    }
}
