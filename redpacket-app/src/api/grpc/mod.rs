//! The gRPC server: merchants' orders, the ledger, administration, health checks and
//! reflection. The other nodes replicate over the same port.
//!
//! ```text
//!  connection ─> connection limits ─┬─> certificate of a node ─> Replication
//!                                   └─> authentication, memory limits ─┬─> admin, health, reflection
//!                                                                      └─> timeout ─> forwarding ─> Ledger, Merchants
//! ```

mod admin;
mod audit_log;
mod audits;
mod authentication;
mod backups;
pub(super) mod convert;
mod decode;
mod degradation;
mod encode_ledger;
mod encode_pay;
mod ledger_accounts;
mod ledger_batch;
mod ledger_holds;
mod ledger_limits;
mod ledger_queries;
mod ledger_service;
mod ledger_transfers;
mod members;
mod merchant_service;
mod packed_batch;
mod risk_client;
mod service;

pub(crate) use authentication::refuse_newer_call;
pub(crate) use ledger_queries::encode_journal;
pub(crate) use risk_client::{InvalidRiskAddress, risk_client};

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::Response;
use redpacket_proto::admin::v1::audits_server::AuditsServer;
use redpacket_proto::admin::v1::degradation_server::DegradationServer;
use redpacket_proto::ledger::v1::ledger_server::LedgerServer;
use redpacket_proto::pay::v1::merchants_server::MerchantsServer;
use tercet_net::{Incoming, Shutdown};
use tercet_proto::FILE_DESCRIPTOR_SET;
use tercet_proto::admin::v1::members_server::MembersServer;
use tercet_proto::admin::v1::{admin_server::AdminServer, backups_server::BackupsServer};
use tercet_proto::limits::{MAX_DEGRADE_REQUEST_BYTES, MAX_FRAME_BYTES, MAX_WIRE_BYTES};
use tercet_proto::outcome::{Hint, not_applied, unknown};
use tercet_proto::traces;
use tercet_replica::ReplicationService;
use tokio::time::timeout;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic_health::server::HealthReporter;
use tracing::Instrument as _;

use self::authentication::authenticate;
use self::service::ApiService;
use super::Endpoint;
use super::authentication::Authentication;
use super::forwarding::{EntryNode, Protocol, forward};
use super::health::OpenedCell;
use crate::app::AppCell;
use crate::limits::{
    GRPC_CALL_TIMEOUT, GRPC_CONNECTION_TIMEOUTS, GRPC_CONNECTION_WINDOW_BYTES,
    GRPC_KEEPALIVE_INTERVAL, GRPC_KEEPALIVE_TIMEOUT, GRPC_STREAM_WINDOW_BYTES,
    MAX_GRPC_HEADER_BYTES, MAX_GRPC_OPEN_BYTES, MAX_GRPC_STREAMS, MAX_REQUEST_BYTES,
};

/// Why the gRPC server has stopped.
#[derive(Debug, thiserror::Error)]
pub enum GrpcError {
    /// The reflection service cannot be built from the descriptors.
    #[error(transparent)]
    Reflection(#[from] tonic_reflection::server::Error),
    /// The server has failed.
    #[error(transparent)]
    Transport(#[from] tonic::transport::Error),
}

fn reflection() -> tonic_reflection::server::Builder<'static> {
    tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(redpacket_proto::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
}

/// Makes gRPC's health service and the other nodes see the same readiness as `/readyz`.
async fn report_health(app_cell: AppCell, shutdown: Shutdown, reporter: HealthReporter) {
    let services = [redpacket_proto::ledger::v1::ledger_server::SERVICE_NAME];
    tercet_net::report_grpc_health(&reporter, &services, &shutdown, || async {
        let Some(app) = app_cell.get() else { return false };
        app.replica.wait_for_lookups().await;
        let is_ready = app.not_ready_reasons(None).is_empty();
        app.replica.report_readiness(is_ready);
        is_ready
    })
    .await;

    if let Some(app) = app_cell.get() {
        app.replica.report_readiness(false);
    }
}

/// Runs the gRPC server. Returns only if it fails.
pub(crate) async fn serve(
    endpoint: Endpoint,
    replication: ReplicationService,
    app_cell: AppCell,
    opened: OpenedCell,
    backup_keys: tercet_backup::BackupKeys,
) -> Result<(), GrpcError> {
    let Endpoint { listener, acceptor, limiter, shutdown } = endpoint;

    let reflection_v1 = reflection().build_v1()?;
    let reflection_v1alpha = reflection().build_v1alpha()?;
    let (reporter, health_service) = tonic_health::server::health_reporter();
    let app = Arc::clone(&app_cell);
    tercet_runtime::spawn_restarting("gRPC health", shutdown.clone(), move |shutdown| {
        report_health(Arc::clone(&app), shutdown, reporter.clone())
    });

    let api = ApiService::new(Arc::clone(&app_cell))
        .with_status_of(opened)
        .with_backup_keys(&backup_keys);
    let authentication = Authentication::new(Arc::clone(&app_cell), acceptor.is_plain());
    let authentication = Arc::new(authentication.with_backup_keys(backup_keys));

    let incoming = Incoming::new(listener, acceptor, limiter, GRPC_CONNECTION_TIMEOUTS);
    let connections = futures::stream::unfold(incoming, async |mut incoming| {
        let stream = incoming.next().await?;
        Some((Ok::<_, std::io::Error>(stream), incoming))
    });

    let degradation =
        DegradationServer::new(api.clone()).max_decoding_message_size(MAX_DEGRADE_REQUEST_BYTES);
    let entry = EntryNode {
        app_cell: Arc::clone(&app_cell),
        protocol: Protocol::Grpc,
        shutdown: shutdown.clone(),
    };
    let mut routes = calls(&app_cell)
        .layer(from_fn_with_state(entry, forward))
        .layer(from_fn_with_state(shutdown, with_timeout))
        .layer(from_fn(super::failed_calls::log_grpc));
    if tercet_telemetry::is_tracing() {
        routes = routes.layer(from_fn(traced));
    }

    // Authentication covers all services but replication, which is added afterwards.
    let routes = Routes::from(routes)
        .add_service(AdminServer::new(api.clone()))
        .add_service(MembersServer::new(api.clone()))
        .add_service(degradation)
        .add_service(AuditsServer::new(api.clone()))
        .add_service(BackupsServer::new(api).max_decoding_message_size(MAX_WIRE_BYTES))
        .add_service(health_service.max_decoding_message_size(MAX_GRPC_OPEN_BYTES))
        .add_service(reflection_v1alpha.max_decoding_message_size(MAX_GRPC_OPEN_BYTES))
        .add_service(reflection_v1.max_decoding_message_size(MAX_GRPC_OPEN_BYTES))
        .into_axum_router()
        .layer(from_fn_with_state(authentication, authenticate));

    Server::builder()
        .initial_stream_window_size(GRPC_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(GRPC_CONNECTION_WINDOW_BYTES)
        .max_frame_size(MAX_FRAME_BYTES)
        .http2_keepalive_interval(Some(GRPC_KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(GRPC_KEEPALIVE_TIMEOUT))
        .http2_max_header_list_size(MAX_GRPC_HEADER_BYTES)
        .max_concurrent_streams(MAX_GRPC_STREAMS)
        .http2_max_pending_accept_reset_streams(Some(MAX_GRPC_STREAMS as usize))
        .add_routes(Routes::from(routes).add_service(replication))
        .serve_with_incoming(connections)
        .await?;
    Ok(())
}

/// The services whose calls belong to a set.
pub(super) fn calls(app_cell: &AppCell) -> axum::Router {
    let api = ApiService::new(Arc::clone(app_cell));
    Routes::new(LedgerServer::new(api.clone()).max_decoding_message_size(MAX_WIRE_BYTES))
        .add_service(MerchantsServer::new(api).max_decoding_message_size(MAX_REQUEST_BYTES))
        .into_axum_router()
}

/// Applies the call timeout; for a stream, only until the response begins. After a timeout the
/// outcome is unknown. A shutdown waits for the call, and sends later ones to other nodes.
async fn with_timeout(State(shutdown): State<Shutdown>, request: Request, next: Next) -> Response {
    let _in_flight = shutdown.track();
    if shutdown.is_closing() {
        return not_applied("the node is stopping", Hint::default()).into_http();
    }

    let response = timeout(GRPC_CALL_TIMEOUT, next.run(request)).await;
    response.unwrap_or_else(|_| unknown("the call has timed out", Hint::default()).into_http())
}

/// Middleware that continues the trace of the request, or begins a new trace.
async fn traced(request: Request, next: Next) -> Response {
    let name = request.uri().path().trim_start_matches('/');
    let span = tercet_proto::request_span!(
        traces::header(request.headers()),
        "request",
        otel.name = name,
        otel.kind = "server"
    );
    next.run(request).instrument(span).await
}
