//! The gRPC services: each rpc is one operation of the queue service.

use futures::StreamExt as _;
use futures::stream::BoxStream;
use tercet_net::{Budget, PeerInfo, RequestMessages};
use tercet_proto::admin::v1::admin_server::Admin;
use tercet_proto::admin::v1::backups_server::Backups;
use tercet_proto::admin::v1::keys_server::Keys;
use tercet_proto::admin::v1::members_server::Members;
use tercet_proto::admin::v1::quotas_server::Quotas;
use tercet_proto::admin::v1::*;
use tercet_proto::queue::v1::history_server::History;
use tercet_proto::queue::v1::migrations_server::Migrations;
use tercet_proto::queue::v1::queue_server::Queue;
use tercet_proto::queue::v1::schedules_server::Schedules;
use tercet_proto::queue::v1::topics_server::Topics;
use tercet_proto::queue::v1::*;
use tonic::{Request, Response, Status, Streaming};

use super::authentication::caller_of;
use super::long_calls::LongCalls;
use super::response_buffer::stream_response;
use super::{consume, exchange};
use crate::api::limits::MAX_GRPC_LONG_CALLS;
use crate::service::{Caller, NamedCall, QueueService, ServiceOperation, calls};

type Replies<T> = BoxStream<'static, Result<T, Status>>;

/// All services of a node.
#[derive(Clone)]
pub(super) struct GrpcServices {
    service: QueueService,
    long_calls: LongCalls,
}

impl GrpcServices {
    pub(super) fn new(service: QueueService) -> Self {
        Self { service, long_calls: LongCalls::new(MAX_GRPC_LONG_CALLS) }
    }

    async fn call<O: ServiceOperation>(&self, request: Request<O>) -> Result<O::Reply, Status> {
        Ok(self.service.call(&caller_of(&request)?, request.into_inner()).await?)
    }

    async fn call_leader<O, R>(&self, request: Request<O>) -> Result<R, Status>
    where
        O: ServiceOperation<Reply = R> + NamedCall<Reply = R>,
    {
        Ok(self.service.call_leader(&caller_of(&request)?, request.into_inner()).await?)
    }

    async fn session_call(
        &self,
        request: Request<OpenSessionRequest>,
    ) -> Result<OpenSessionReply, Status> {
        Ok(self.service.open_session(&caller_of(&request)?, request.into_inner()).await?)
    }

    async fn long_call(&self, request: Request<ReceiveRequest>) -> Result<ReceiveReply, Status> {
        let caller = caller_of(&request)?;
        // The call counts toward the limit of long calls until this guard is dropped.
        let _call = self.long_calls.begin(request.extensions().get())?;
        Ok(self.service.call_leader(&caller, request.into_inner()).await?)
    }

    pub(super) async fn consume_stream(
        &self,
        caller: Caller,
        peer: &PeerInfo,
        budget: &Budget,
        requests: RequestMessages,
    ) -> Result<axum::response::Response, Status> {
        let call = self.long_calls.begin(Some(peer))?;
        let replies = consume::consume(self.service.clone(), caller, budget, requests).await?;
        let replies = replies.map(move |reply| {
            // The closure owns the `LongCall`, so the call counts until the stream is dropped.
            let _call = &call;
            reply
        });
        Ok(stream_response(replies.boxed()))
    }

    pub(super) fn exchange_stream(
        &self,
        caller: Caller,
        peer: PeerInfo,
        budget: &Budget,
        requests: RequestMessages,
    ) -> axum::response::Response {
        let (service, long_calls) = (self.service.clone(), self.long_calls.clone());
        let client = exchange::StreamClient { service, caller, long_calls, connection: Some(peer) };
        stream_response(exchange::exchange(client, budget, requests))
    }

    /// tonic keeps the buffers of a stream at their largest size, so the middleware serves the
    /// streams itself.
    #[expect(clippy::unused_async, reason = "all entries have the same form")]
    async fn not_by_tonic<T, R>(&self, _: Request<Streaming<T>>) -> Result<Replies<R>, Status> {
        Err(Status::internal("the stream has passed the middleware"))
    }

    async fn backup_stream(
        &self,
        request: Request<BackupRequest>,
    ) -> Result<Replies<BackupPart>, Status> {
        Ok(self.call(request).await?.map(|part| part.map_err(Status::from)).boxed())
    }
}

/// Implements the gRPC services from the table of calls.
macro_rules! rpcs {
    (
        $($service:ident {$(
            $rpc:ident($request:ident $(<$streamed:ident>)?) -> $reply:ident $(in $stream:ident)?
            $(by $entry:ident)? { $($service_parts:tt)* }
        )*})*
        ; $($internal:tt)*
    ) => {$(
        #[tonic::async_trait]
        impl $service for GrpcServices {$(
            $(type $stream = Replies<$reply>;)?

            async fn $rpc(
                &self,
                request: Request<$request $(<$streamed>)?>,
            ) -> Result<Response<first!($({Self::$stream})? {$reply})>, Status> {
                first!($({Self::$entry})? {Self::call})(self, request).await.map(Response::new)
            }
        )*}
    )*};
}

/// The first of several alternatives, each in braces.
macro_rules! first {
    ({$($first:tt)*} $($others:tt)*) => { $($first)* };
}

calls!(rpcs);
