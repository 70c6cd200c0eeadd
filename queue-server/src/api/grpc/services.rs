//! The gRPC services: each method is one operation of the queue service.
//!
//! tonic's generated servers would compile its whole call path once for each method. Here it
//! handles only bytes, and a [`Method`] decodes and encodes them.

use std::sync::LazyLock;

use axum::Router;
use axum::extract::Request as HttpRequest;
use axum::response::IntoResponse as _;
use axum::routing::post;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tercet_backup::BackupKeys;
use tercet_net::{Budget, PeerInfo, RequestMessages};
use tercet_proto::Message as _;
use tercet_proto::admin::v1::*;
use tercet_proto::codec::{BytesCodec, ExactCodec};
use tercet_proto::limits::MAX_WIRE_BYTES;
use tercet_proto::queue::v1::*;
use tercet_proto::rpc::{Rpc, decode};
use tercet_telemetry::REQUEST_ID_HEADER;
use tonic::server::{Grpc, ServerStreamingService, UnaryService};
use tonic::{Request, Response, Status};

use super::authentication::caller_of;
use super::long_calls::LongCalls;
use super::replies::AdaptedReply;
use super::response_buffer::stream_response;
use super::routing::{Audience, Routing};
use super::{consume, exchange};
use crate::api::limits::MAX_GRPC_LONG_CALLS;
use crate::service::{
    CallClass, CallRegistry, Caller, LeaderCall, QueueService, ServiceOperation, register_calls,
};

/// The only streaming method that tonic serves. It keeps the buffers of a stream at their largest
/// size, so the middleware serves `Consume` and `Exchange` itself.
const BACKUP: &str = "/tercet.admin.v1.Backups/Backup";

/// The beginning of the paths of the operators' methods.
pub(super) const ADMIN_SERVICES: &str = "/tercet.admin.";

type StatusFuture<'a, T> = BoxFuture<'a, Result<T, Status>>;

/// Decodes a request, runs it, and encodes its reply.
type Handler = for<'a> fn(&'a QueueService, &'a Caller, Routing, Bytes) -> StatusFuture<'a, Bytes>;

static UNARY_METHODS: LazyLock<Vec<Method>> = LazyLock::new(|| {
    let mut methods = Vec::new();
    register_calls(&mut methods);
    methods
});

#[derive(Clone, Copy)]
struct Method {
    path: &'static str,
    class: CallClass,
    /// Whether a call counts toward the limit of [`LongCalls`].
    is_long: bool,
    run: Handler,
}

impl Method {
    fn new<O: ServiceOperation + Rpc>(run: Handler) -> Self {
        Self { path: O::PATH, class: O::CLASS, is_long: O::IS_POLL, run }
    }
}

impl CallRegistry for Vec<Method> {
    fn public<O: ServiceOperation + Rpc>(&mut self) {
        let run = match O::PATH {
            // These replies differ from those of the service.
            ConfirmHalfRequest::PATH => run_adapted::<ConfirmHalfRequest>,
            ListSchedulesRequest::PATH => run_adapted::<ListSchedulesRequest>,
            ListSubscriptionsRequest::PATH => run_adapted::<ListSubscriptionsRequest>,
            _ => run::<O>,
        };
        self.push(Method::new::<O>(run));
    }

    fn redirectable<O: ServiceOperation + Rpc + LeaderCall>(&mut self) {
        let run: Handler =
            if O::PATH == ReceiveRequest::PATH { run_receive } else { run_routed::<O> };
        self.push(Method::new::<O>(run));
    }
}

/// The class of the unary method at `path`.
pub(super) fn unary_class(path: &str) -> CallClass {
    let method = UNARY_METHODS.iter().find(|method| method.path == path);
    method.map_or(CallClass::Other, |method| method.class)
}

fn run<'a, O: ServiceOperation + Rpc>(
    service: &'a QueueService,
    caller: &'a Caller,
    _: Routing,
    request: Bytes,
) -> StatusFuture<'a, Bytes> {
    Box::pin(async move {
        let reply = service.call(caller, decode::<O>(request)?).await?;
        Ok(reply.encode_to_vec().into())
    })
}

fn run_routed<'a, O: ServiceOperation + LeaderCall + Rpc>(
    service: &'a QueueService,
    caller: &'a Caller,
    routing: Routing,
    request: Bytes,
) -> StatusFuture<'a, Bytes> {
    Box::pin(async move {
        let reply = routing.call(service, caller, decode::<O>(request)?).await?;
        Ok(reply.encode_to_vec().into())
    })
}

fn run_receive<'a>(
    service: &'a QueueService,
    caller: &'a Caller,
    routing: Routing,
    request: Bytes,
) -> StatusFuture<'a, Bytes> {
    Box::pin(async move {
        let reply = routing.call(service, caller, with_defaults(decode(request)?)).await?;
        Ok(reply.encode_to_vec().into())
    })
}

/// Applies the defaults of a client's receive. gRPC's retries resend the same bytes, so
/// `first_attempt` cannot be trusted.
pub(super) fn with_defaults(call: ReceiveRequest) -> ReceiveRequest {
    ReceiveRequest { max_messages: call.max_messages.max(1), first_attempt: false, ..call }
}

fn run_adapted<'a, O: ServiceOperation<Reply: AdaptedReply> + Rpc>(
    service: &'a QueueService,
    caller: &'a Caller,
    _: Routing,
    request: Bytes,
) -> StatusFuture<'a, Bytes> {
    Box::pin(async move {
        let mut reply = service.call(caller, decode::<O>(request)?).await?;
        reply.adapt()?;
        Ok(reply.encode_to_vec().into())
    })
}

/// The services at one address of a node.
#[derive(Clone)]
pub(super) struct GrpcServices {
    service: QueueService,
    audience: Audience,
    long_calls: LongCalls,
}

impl GrpcServices {
    pub(super) fn new(service: QueueService, audience: Audience) -> Self {
        Self { service, audience, long_calls: LongCalls::new(MAX_GRPC_LONG_CALLS) }
    }

    pub(super) const fn service(&self) -> &QueueService {
        &self.service
    }

    pub(super) const fn audience(&self) -> Audience {
        self.audience
    }

    pub(super) fn backup_keys(&self) -> &BackupKeys {
        &self.service.node().backup_keys
    }

    /// Adds a route for each method that tonic serves.
    pub(super) fn add_routes(&self, mut router: Router) -> Router {
        for &method in UNARY_METHODS.iter().filter(|method| self.audience.serves(method.path)) {
            let call = UnaryCall { services: self.clone(), method };
            router = router.route(method.path, post(move |request| call.serve(request)));
        }

        if self.audience.serves(BACKUP) {
            let call = BackupCall(self.service.clone());
            router = router.route(BACKUP, post(move |request| call.serve(request)));
        }
        router
    }

    pub(super) async fn consume_stream(
        &self,
        caller: Caller,
        routing: Routing,
        peer: &PeerInfo,
        budget: &Budget,
        requests: RequestMessages,
    ) -> Result<axum::response::Response, Status> {
        let call = self.long_calls.begin(Some(peer))?;
        let replies =
            consume::consume(self.service.clone(), caller, routing, budget, requests).await?;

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
        routing: Routing,
        peer: PeerInfo,
        budget: &Budget,
        requests: RequestMessages,
    ) -> axum::response::Response {
        let client = exchange::StreamClient {
            service: self.service.clone(),
            caller,
            routing,
            long_calls: self.long_calls.clone(),
            connection: Some(peer),
        };
        stream_response(exchange::exchange(client, budget, requests))
    }
}

#[derive(Clone)]
struct UnaryCall {
    services: GrpcServices,
    method: Method,
}

impl UnaryCall {
    async fn serve(self, request: HttpRequest) -> axum::response::Response {
        let mut grpc = Grpc::new(BytesCodec).max_decoding_message_size(MAX_WIRE_BYTES);
        grpc.unary(self, request).await.into_response()
    }
}

impl UnaryService<Bytes> for UnaryCall {
    type Response = Bytes;
    type Future = StatusFuture<'static, Response<Bytes>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        let Self { services, method } = self.clone();
        Box::pin(async move {
            let caller = caller_of(&request)?;

            // The call counts toward the limit of long calls until this guard is dropped.
            let client = request.extensions().get();
            let _long_call =
                if method.is_long { Some(services.long_calls.begin(client)?) } else { None };

            let routing = Routing::of(services.audience, request.metadata().as_ref());
            let reply =
                (method.run)(&services.service, &caller, routing, request.into_inner()).await;
            reply.map(Response::new).map_err(|status| with_request_id(status, &caller))
        })
    }
}

/// Adds the id under which the node has logged the call to an error.
pub(super) fn with_request_id(mut status: Status, caller: &Caller) -> Status {
    if let Ok(id) = caller.origin.request_id.text().parse() {
        status.metadata_mut().insert(REQUEST_ID_HEADER, id);
    }
    status
}

#[derive(Clone)]
struct BackupCall(QueueService);

impl BackupCall {
    async fn serve(self, request: HttpRequest) -> axum::response::Response {
        let mut grpc = Grpc::new(ExactCodec::default()).max_decoding_message_size(MAX_WIRE_BYTES);
        grpc.server_streaming(self, request).await.into_response()
    }
}

impl ServerStreamingService<BackupRequest> for BackupCall {
    type Response = BackupPart;
    type ResponseStream = BoxStream<'static, Result<BackupPart, Status>>;
    type Future = StatusFuture<'static, Response<Self::ResponseStream>>;

    fn call(&mut self, request: Request<BackupRequest>) -> Self::Future {
        let Self(service) = self.clone();
        Box::pin(async move {
            let parts = service.call_backup(&caller_of(&request)?, request.into_inner()).await?;
            Ok(Response::new(parts.map(|part| part.map_err(Status::from)).boxed()))
        })
    }
}

#[cfg(test)]
mod tests {
    use prost_types::FileDescriptorSet;

    use super::*;

    #[test]
    fn each_method_of_the_contracts_is_served() {
        let contracts = FileDescriptorSet::decode(tercet_proto::FILE_DESCRIPTOR_SET);
        let mut declared = Vec::new();
        for file in contracts.expect("the descriptors decode").file {
            for service in &file.service {
                // The middleware serves the streams of clients.
                for method in service.method.iter().filter(|method| !method.client_streaming()) {
                    declared.push(format!(
                        "/{}.{}/{}",
                        file.package(),
                        service.name(),
                        method.name()
                    ));
                }
            }
        }
        let mut served: Vec<&str> =
            UNARY_METHODS.iter().map(|method| method.path).chain([BACKUP]).collect();
        declared.sort_unstable();
        served.sort_unstable();
        assert_eq!(served, declared);
    }
}
