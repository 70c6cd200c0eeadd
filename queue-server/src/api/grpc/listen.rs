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
use tercet_net::{ConnectionLimiter, Incoming};
use tercet_proto::admin::v1::admin_server::AdminServer;
use tercet_proto::admin::v1::backups_server::BackupsServer;
use tercet_proto::admin::v1::keys_server::KeysServer;
use tercet_proto::admin::v1::members_server::MembersServer;
use tercet_proto::admin::v1::quotas_server::QuotasServer;
use tercet_proto::limits::{MAX_FRAME_BYTES, MAX_WIRE_BYTES};
use tercet_proto::queue::v1::history_server::HistoryServer;
use tercet_proto::queue::v1::migrations_server::MigrationsServer;
use tercet_proto::queue::v1::queue_server::QueueServer;
use tercet_proto::queue::v1::schedules_server::SchedulesServer;
use tercet_proto::queue::v1::topics_server::TopicsServer;
use tokio::net::TcpListener;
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

/// Serves until `stopped` is true, or until the server fails.
pub(crate) async fn serve_grpc(
    service: QueueService,
    authentication: CallAuthentication,
    (listener, limiter): (TcpListener, ConnectionLimiter),
    mut stopped: watch::Receiver<bool>,
) -> Result<(), String> {
    let (health, health_service) = tonic_health::server::health_reporter();
    health.set_serving::<QueueServer<GrpcServices>>().await;
    health.set_serving::<TopicsServer<GrpcServices>>().await;
    health.set_serving::<HistoryServer<GrpcServices>>().await;
    let announced = service.node().shutdown().announced();
    tokio::spawn(async move {
        announced.await;
        health.set_service_status("", ServingStatus::NotServing).await;
        health.set_not_serving::<QueueServer<GrpcServices>>().await;
        health.set_not_serving::<TopicsServer<GrpcServices>>().await;
        health.set_not_serving::<HistoryServer<GrpcServices>>().await;
    });
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(tercet_proto::FILE_DESCRIPTOR_SET)
        .build_v1()
        .map_err(|error| error.to_string())?;
    let handlers = GrpcServices::new(service.clone());
    let services = authenticated_services(handlers.clone())
        .add_service(health_service.max_decoding_message_size(MAX_GRPC_PUBLIC_REQUEST_BYTES))
        .add_service(reflection.max_decoding_message_size(MAX_GRPC_PUBLIC_REQUEST_BYTES))
        .into_axum_router()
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

fn authenticated_services(services: GrpcServices) -> Routes {
    let queue = QueueServer::new(services.clone())
        .max_decoding_message_size(MAX_WIRE_BYTES)
        .max_encoding_message_size(MAX_WIRE_BYTES);
    let topics = TopicsServer::new(services.clone()).max_decoding_message_size(MAX_WIRE_BYTES);
    let history = HistoryServer::new(services.clone()).max_encoding_message_size(MAX_WIRE_BYTES);
    let backups = BackupsServer::new(services.clone()).max_decoding_message_size(MAX_WIRE_BYTES);
    Routes::new(queue)
        .add_service(topics)
        .add_service(history)
        .add_service(backups)
        .add_service(SchedulesServer::new(services.clone()))
        .add_service(MigrationsServer::new(services.clone()))
        .add_service(KeysServer::new(services.clone()))
        .add_service(QuotasServer::new(services.clone()))
        .add_service(MembersServer::new(services.clone()))
        .add_service(AdminServer::new(services))
}
