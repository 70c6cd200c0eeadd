//! The gRPC server of one address.
//!
//! | caller | `--grpc` | `--public-grpc` |
//! |---|---|---|
//! | without credentials | health | health |
//! | a key pair or a role | the services of the queue and of operators, reflection | [`PUBLIC_SERVICES`], reflection |
//! | a queue node's certificate with the backup key | backups | nothing |
//! | a node's certificate | the status, and replication, which authenticates its callers itself | nothing |

use std::sync::Arc;

use axum::middleware::from_fn_with_state;
use futures::stream::unfold;
use tercet_net::{ConnectionLimiter, Incoming, ServerConnection, TcpListener, report_grpc_health};
use tercet_proto::limits::MAX_FRAME_BYTES;
use tokio::sync::{oneshot, watch};
use tonic::service::Routes;
use tonic::transport::Server;
use tonic_health::pb::health_server;
use tonic_health::server::HealthReporter;
use tonic_reflection::server::Builder as ReflectionBuilder;

use super::GrpcServices;
use super::authentication::{CallAuthentication, authenticate};
use super::routing::{Audience, PUBLIC_SERVICES};
use crate::api::limits::{
    GRPC_KEEPALIVE_INTERVAL, GRPC_KEEPALIVE_TIMEOUT, GRPC_STREAM_WINDOW_BYTES, GRPC_TIMEOUTS,
    MAX_GRPC_ANONYMOUS_REQUEST_BYTES, MAX_GRPC_HEADER_BYTES, MAX_GRPC_PENDING_RESETS,
    MAX_GRPC_STREAMS, PUBLIC_GRPC_KEEPALIVE_TIMEOUT,
};
use crate::service::QueueService;

/// Why the gRPC server of an address has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GrpcServerError {
    /// The descriptors for reflection are invalid.
    #[error(transparent)]
    Reflection(#[from] tonic_reflection::server::Error),
    #[error(transparent)]
    Transport(#[from] tonic::transport::Error),
}

/// Serves until `stopped` is true, until the server fails, or until no more connections can be
/// accepted.
pub(crate) async fn serve_grpc(
    service: QueueService,
    audience: Audience,
    authentication: Arc<CallAuthentication>,
    listener: TcpListener,
    limiter: ConnectionLimiter,
    mut stopped: watch::Receiver<bool>,
) -> Result<(), GrpcServerError> {
    let standard_services = standard_services(&service, audience)?;
    let handlers = GrpcServices::new(service.clone(), audience);
    let services = handlers
        .add_routes(standard_services.into_axum_router())
        .layer(from_fn_with_state(Arc::new((authentication, handlers)), authenticate));
    let mut routes = Routes::from(services);
    if audience == Audience::Cluster {
        routes = routes.add_service(service.node().replica().service());
    }

    let acceptors = service.node().tls_listeners();
    let (acceptor, keepalive_timeout) = match audience {
        Audience::Cluster => (&acceptors.grpc, GRPC_KEEPALIVE_TIMEOUT),
        Audience::Public => (&acceptors.public_grpc, PUBLIC_GRPC_KEEPALIVE_TIMEOUT),
    };
    let incoming = Incoming::new(listener, acceptor.clone(), limiter, GRPC_TIMEOUTS);
    let (report_end, accepting_ended) = oneshot::channel();
    let connections = unfold((incoming, report_end), next_connection);

    let server = Server::builder()
        .initial_stream_window_size(GRPC_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(16 * 1024 * 1024)
        .max_frame_size(MAX_FRAME_BYTES)
        .http2_keepalive_interval(Some(GRPC_KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(keepalive_timeout))
        .http2_max_header_list_size(MAX_GRPC_HEADER_BYTES)
        .max_concurrent_streams(MAX_GRPC_STREAMS)
        .http2_max_pending_accept_reset_streams(Some(MAX_GRPC_PENDING_RESETS))
        .add_routes(routes)
        .serve_with_incoming_shutdown(connections, async move {
            // A closed channel stops the server, too.
            let _ = stopped.wait_for(|stopped| *stopped).await;
        });

    tokio::select! {
        served = server => served?,
        // tonic would wait for the open connections to end, and those of other nodes never do.
        Ok(()) = accepting_ended => {}
    }
    Ok(())
}

/// The connections of a listener, and the channel that reports when there are no more.
type Accepting = (Incoming, oneshot::Sender<()>);

async fn next_connection(
    (mut incoming, report_end): Accepting,
) -> Option<(std::io::Result<ServerConnection>, Accepting)> {
    let Some(connection) = incoming.next().await else {
        let _ = report_end.send(());
        return None;
    };
    Some((Ok(connection), (incoming, report_end)))
}

/// Health, and both versions of reflection. Python's client knows only the older one.
fn standard_services(
    service: &QueueService,
    audience: Audience,
) -> Result<Routes, tonic_reflection::server::Error> {
    let (reporter, health) = tonic_health::server::health_reporter();
    tercet_runtime::spawn_restarting("gRPC health", service.clone(), move |service| {
        report_health(service, reporter.clone())
    });

    let max_bytes = MAX_GRPC_ANONYMOUS_REQUEST_BYTES;
    Ok(Routes::new(health.max_decoding_message_size(max_bytes))
        .add_service(reflection(audience).build_v1()?.max_decoding_message_size(max_bytes))
        .add_service(reflection(audience).build_v1alpha()?.max_decoding_message_size(max_bytes)))
}

fn reflection(audience: Audience) -> ReflectionBuilder<'static> {
    let mut builder = ReflectionBuilder::configure()
        .register_encoded_file_descriptor_set(tercet_proto::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET);

    if audience == Audience::Public {
        for name in PUBLIC_SERVICES.into_iter().chain([health_server::SERVICE_NAME]) {
            builder = builder.with_service_name(name);
        }
    }
    builder
}

/// Makes gRPC's health service and the other nodes see the same readiness as `/readyz`.
async fn report_health(service: QueueService, reporter: HealthReporter) {
    let node = service.node();
    report_grpc_health(&reporter, &PUBLIC_SERVICES, node.shutdown(), || async {
        node.replica().wait_for_lookups().await;
        let is_ready = node.not_ready_reasons().is_empty();
        node.replica().report_readiness(is_ready);
        is_ready
    })
    .await;

    node.replica().report_readiness(false);
}
