//! Runs the calls that other nodes forward to this one.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tercet_machine::ShardId;
use tercet_proto::Message;
use tercet_replica::{ForwardedCallHandler, ShardError};
use tracing::Instrument as _;

use super::table::{CallRegistry, register_calls};
use crate::service::cluster::nodes;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::leader::leader_call::LeaderCall;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::parts::call_log;
use crate::service::parts::peer_calls::{
    ForwardedCall, NODE_STATUS, decode_header, decode_request, encode_answer, encode_error,
};
use crate::service::parts::quotas::monitor::QUOTA_USAGE;
use crate::service::state::{QueueService, WeakService};

/// The future of an encoded answer.
type AnswerFuture<'a> = BoxFuture<'a, ServiceResult<Bytes>>;

/// Starts the forwarded calls of one type.
type Handler = fn(ShardLeader<'_>, Bytes) -> ServiceResult<AnswerFuture<'_>>;

/// By the names of their requests.
static HANDLERS: LazyLock<BTreeMap<&str, Handler>> = LazyLock::new(|| {
    let mut handlers = BTreeMap::new();
    register_calls(&mut handlers);
    handlers
});

impl CallRegistry for BTreeMap<&str, Handler> {
    fn forwarded<C: LeaderCall>(&mut self) {
        self.insert(C::NAME, decode_and_start::<C>);
    }
}

/// The future does not keep `request`, which would pin a buffer that it shares with other calls.
fn decode_and_start<C: LeaderCall>(
    leader: ShardLeader<'_>,
    request: Bytes,
) -> ServiceResult<AnswerFuture<'_>> {
    let reply = decode_request::<C>(request)?.run_at_leader(leader);
    Ok(Box::pin(async move { Ok(encode_answer(&reply.await?)) }))
}

/// Runs the calls that other nodes forward to this one. A call is cancelled when its caller is
/// gone.
pub(crate) struct ForwardedCalls(WeakService);

impl ForwardedCalls {
    pub(crate) fn new(service: &QueueService) -> Self {
        Self(service.downgrade())
    }

    async fn reply(&self, mut request: Bytes) -> ServiceResult<Bytes> {
        let Some(service) = self.0.upgrade() else {
            return Err(ServiceError::not_applied("the node is stopping"));
        };
        let _in_flight = service.node().shutdown().track();

        let mut call = decode_header(&mut request)?;
        let request_id = std::mem::take(&mut call.request_id);
        let shard = call.shard;

        let traceparent = Some(call.traceparent.as_str());
        let span = tercet_proto::remote_span!(traceparent, "queue.forwarded", otel.kind = "server");
        let answer = run(&service, call, request).instrument(span).await;

        if !request_id.is_empty() {
            let error = answer.as_ref().err().map(ServiceError::for_log);
            tracing::debug!(target: call_log::TARGET, request_id, shard, error, "answered a forwarded call");
        }
        answer
    }
}

/// Runs a call that another node has forwarded to this one. Returns the encoded answer.
async fn run(service: &QueueService, call: ForwardedCall, request: Bytes) -> ServiceResult<Bytes> {
    match str::from_utf8(&call.name).unwrap_or_default() {
        NODE_STATUS => Ok(encode_answer(&nodes::status(service)?)),
        QUOTA_USAGE => {
            let report = Message::decode(request).map_err(ServiceError::not_applied)?;
            Ok(encode_answer(&service.node().quotas.add_usage(report)))
        }
        name => {
            let Some(handler) = HANDLERS.get(name) else {
                return Err(ServiceError::not_applied("this release does not support the call"));
            };

            let shard = service.node().shard(ShardId(call.shard));
            let shard = shard.ok_or(ServiceError::NotLeader { leader: None })?;
            if !shard.is_leader() {
                return Err(shard.leader().into());
            }

            // The header would pin a buffer that it shares with other calls.
            drop(call);
            handler(ShardLeader { service, shard: &shard }, request)?.await
        }
    }
}

impl ForwardedCallHandler for ForwardedCalls {
    fn run(&self, call: Bytes) -> BoxFuture<'_, Result<Bytes, ShardError>> {
        Box::pin(self.reply(call).map(move |reply| Ok(reply.unwrap_or_else(encode_error))))
    }
}
