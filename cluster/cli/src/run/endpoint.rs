//! Reaches the queue with what a handler has anyway: the variables of the AWS SDKs.

use std::path::{Path, PathBuf};

use axum::http::{Method, StatusCode, Uri};
use bytes::Bytes;
use tercet_client::{Client, Credentials};
use tercet_proto::credentials::is_loopback_address;
use tercet_proto::sqs::GRPC_PORT_HEADER;
use tokio::time::timeout;

use crate::connection::{self, CredentialFiles};
use crate::error::Error;
use crate::http_client::{HttpError, HttpTarget, parse_url};
use crate::limits::CALL_TIMEOUT;
use crate::output::note;
use crate::safeguard;
use crate::target::{ClusterOptions, client_of};

/// Why an endpoint of SQS has not named its gRPC port.
#[derive(Debug, thiserror::Error)]
enum EndpointError {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("it does not answer")]
    TimedOut,
    #[error(
        "it answers with {0}, and not as Tercet does; correct AWS_ENDPOINT_URL, or name a cluster with --server"
    )]
    NotTercet(StatusCode),
}

/// A client of the cluster that the options name, or else of the handler's endpoint.
pub(super) async fn connect(options: &ClusterOptions) -> Result<Client, Error> {
    let endpoint = match first_variable(["AWS_ENDPOINT_URL_SQS", "AWS_ENDPOINT_URL"]) {
        Some(endpoint) if !options.names_cluster() => endpoint,
        _ => return options.queue_client().await,
    };

    let url = parse_url(&format!("{}/healthz", endpoint.trim_end_matches('/')));
    let url = url.map_err(Error::call("AWS_ENDPOINT_URL"))?;
    safeguard::announce(endpoint.clone());

    let mut certs = None;
    if url.scheme_str() == Some("https") {
        let own = first_variable(["AWS_CA_BUNDLE", "NODE_EXTRA_CA_CERTS"]).map(PathBuf::from);
        certs = own.or_else(|| tercet_tls::system_authorities().map(Path::to_owned));
    }
    let address = find_grpc_address(url, certs.as_slice()).await.map_err(Error::call(&endpoint))?;

    // An SQS request is only signed, but a gRPC call contains the secret. A test server in a
    // container needs none.
    let mut credentials = None;
    if certs.is_some() || is_loopback_address(&address) {
        credentials =
            Credentials::from_aws_environment().map_err(Error::call("the role's token"))?;
    } else {
        note(
            "warning: the endpoint has no TLS, so no credentials are sent; only a test server accepts that",
        );
    }

    connection::configure_with(&CredentialFiles { key: None, certs }, credentials)?;
    client_of([address])
}

fn first_variable(names: [&str; 2]) -> Option<String> {
    names.into_iter().find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
}

/// The response to `/healthz` names the gRPC port in a header.
async fn find_grpc_address(url: Uri, authorities: &[PathBuf]) -> Result<String, EndpointError> {
    let host = url.host().unwrap_or_default().to_owned();
    let target = HttpTarget::new(url, Vec::new(), authorities)?;
    let Ok(response) = timeout(CALL_TIMEOUT, target.send(Method::GET, Bytes::new())).await else {
        return Err(EndpointError::TimedOut);
    };
    let response = response?;

    match response.headers().get(GRPC_PORT_HEADER).and_then(|port| port.to_str().ok()) {
        Some(port) => Ok(format!("{host}:{port}")),
        None => Err(EndpointError::NotTercet(response.status())),
    }
}
