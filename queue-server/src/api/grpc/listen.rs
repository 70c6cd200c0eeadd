//! The gRPC server: every service of a node on one address.
//!
//! ```text
//!  connection ─┬─> a node's certificate ─> Replication, which authenticates its callers itself
//!              ├─> a key pair ───────────> Queue, Topics, History, Keys, Admin, Reflection …
//!              └─> no credentials ───────> Health
//! ```

use std::sync::Arc;

use axum::middleware::from_fn_with_state;
use futures::stream::unfold;
use tercet_net::{ConnectionLimiter, Incoming, TcpListener};
use tercet_proto::limits::MAX_FRAME_BYTES;
use tercet_proto::queue::v1::{history_server, queue_server, topics_server};
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic_health::ServingStatus;

use super::GrpcServices;
use super::authentication::{CallAuthentication, authenticate};
use crate::api::limits::{
    GRPC_KEEPALIVE_INTERVAL, GRPC_KEEPALIVE_TIMEOUT, GRPC_STREAM_WINDOW_BYTES, GRPC_TIMEOUTS,
    MAX_GRPC_HEADER_BYTES, MAX_GRPC_PENDING_RESETS, MAX_GRPC_PUBLIC_REQUEST_BYTES,
    MAX_GRPC_STREAMS,
};
use crate::service::QueueService;

/// The services that a health check may name. The empty name is the whole server.
const HEALTH_NAMES: [&str; 4] =
    ["", queue_server::SERVICE_NAME, topics_server::SERVICE_NAME, history_server::SERVICE_NAME];

/// Serves until `stopped` is true, or until the server fails.
pub(crate) async fn serve_grpc(
    service: QueueService,
    authentication: CallAuthentication,
    (listener, limiter): (TcpListener, ConnectionLimiter),
    mut stopped: watch::Receiver<bool>,
) -> Result<(), String> {
    let (health, health_service) = tonic_health::server::health_reporter();
    for name in HEALTH_NAMES {
        health.set_service_status(name, ServingStatus::Serving).await;
    }
    let announced = service.node().shutdown().announced();
    tercet_runtime::spawn(async move {
        announced.await;
        for name in HEALTH_NAMES {
            health.set_service_status(name, ServingStatus::NotServing).await;
        }
    });
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(tercet_proto::FILE_DESCRIPTOR_SET)
        .build_v1()
        .map_err(|error| error.to_string())?;
    let handlers = GrpcServices::new(service.clone());
    let standard_services =
        Routes::new(health_service.max_decoding_message_size(MAX_GRPC_PUBLIC_REQUEST_BYTES))
            .add_service(reflection.max_decoding_message_size(MAX_GRPC_PUBLIC_REQUEST_BYTES))
            .into_axum_router();
    let services = handlers
        .add_routes(standard_services)
        .layer(from_fn_with_state(Arc::new((authentication, handlers)), authenticate));
    let routes = Routes::from(services).add_service(service.node().replica().service());
    let incoming = Incoming::new(
        listener,
        service.node().tls_listeners().grpc.clone(),
        limiter,
        GRPC_TIMEOUTS,
    );
    let connections = unfold(incoming, async |mut incoming| {
        let connection = incoming.next().await?;
        Some((Ok::<_, std::io::Error>(connection), incoming))
    });
    Server::builder()
        .initial_stream_window_size(GRPC_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(16 * 1024 * 1024)
        .max_frame_size(MAX_FRAME_BYTES)
        .http2_keepalive_interval(Some(GRPC_KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(GRPC_KEEPALIVE_TIMEOUT))
        .http2_max_header_list_size(MAX_GRPC_HEADER_BYTES)
        .max_concurrent_streams(MAX_GRPC_STREAMS)
        .http2_max_pending_accept_reset_streams(Some(MAX_GRPC_PENDING_RESETS))
        .add_routes(routes)
        .serve_with_incoming_shutdown(connections, async move {
            // A closed channel stops the server, too.
            let _ = stopped.wait_for(|stopped| *stopped).await;
        })
        .await
        .map_err(|error| error.to_string())
}
