//! Connections to nodes, with the caller's key pair and certificates. These come from the first of
//! the following sources that has them:
//!
//! ```text
//!  1. --key and --certs   2. the saved context   3. the directory of a local cluster
//! ```
//!
//! They are chosen once per process and kept in a static, because a command talks to only one
//! cluster.

use std::collections::BTreeSet;
use std::error::Error as StdError;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use serde::{Deserialize, Serialize};
use tercet_admin::health::UNREACHABLE;
use tercet_client::{CertReloader, ClientConfig};
use tercet_net::{CertName, Connector, Protocol, Stream};
use tercet_proto::admin::v1::StatusRequest;
use tercet_proto::admin::v1::admin_client::AdminClient;
use tercet_proto::credentials::{Authorized, CallCredentials, Credentials};
use tercet_tls::HandshakeError;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};

use crate::error::Error;
use crate::key::LOCAL_ID;
use crate::limits::{ADMIN_CALL_TIMEOUT, STATUS_TIMEOUT};

/// Files with which the caller proves its identity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
pub struct CredentialFiles {
    /// File with the id and the secret of a key pair. A local cluster has its own.
    #[arg(long, env = "TERCET_KEY", value_name = "FILE", global = true)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
    /// The file ca.crt of the cluster. Operators of the payments name a directory with ca.crt,
    /// tls.crt and tls.key. A local cluster has its own.
    #[arg(long, env = "TERCET_CERTS", value_name = "PATH", global = true)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certs: Option<PathBuf>,
}

impl CredentialFiles {
    /// The same files by absolute paths. Fails if the working directory is unknown.
    pub(crate) fn absolute(&self) -> Result<Self, Error> {
        Ok(Self {
            key: self.key.as_deref().map(absolute_path).transpose()?,
            certs: self.certs.as_deref().map(absolute_path).transpose()?,
        })
    }
}

fn absolute_path(path: &Path) -> Result<PathBuf, Error> {
    std::path::absolute(path).map_err(Error::on(path))
}

/// Why no connection to a node was made. The texts leave out the node, which the caller's message
/// names.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The address is not of the form `HOST:PORT`.
    #[error(transparent)]
    InvalidAddress(tonic::transport::Error),
    /// Nothing listens at the address. That is how a stopped node usually looks, so the text adds
    /// no cause.
    #[error("{UNREACHABLE}")]
    Refused(#[source] tonic::transport::Error),
    /// The TLS handshake has failed, for example because a certificate is not trusted.
    #[error("{}", root_cause(.0))]
    Handshake(#[source] tonic::transport::Error),
    /// Any other failure, such as an unknown host name or a missing route.
    #[error("{UNREACHABLE}: {}", root_cause(.0))]
    Unreachable(#[source] tonic::transport::Error),
}

impl ConnectError {
    fn classify(error: tonic::transport::Error) -> Self {
        let Some(cause) = root_cause(&error).downcast_ref::<io::Error>() else {
            return Self::Unreachable(error);
        };

        if matches!(cause.get_ref(), Some(inner) if inner.is::<HandshakeError>()) {
            Self::Handshake(error)
        } else if cause.kind() == io::ErrorKind::ConnectionRefused {
            Self::Refused(error)
        } else {
            Self::Unreachable(error)
        }
    }
}

fn root_cause(error: &tonic::transport::Error) -> &(dyn StdError + 'static) {
    let mut root: &(dyn StdError + 'static) = error;
    while let Some(cause) = root.source() {
        root = cause;
    }
    root
}

#[derive(Debug, Default)]
struct Identity {
    credentials: Option<Credentials>,
    certificates: Option<Arc<CertReloader>>,
}

/// The files of the command line.
static COMMAND_LINE_FILES: OnceLock<CredentialFiles> = OnceLock::new();
static IDENTITY: OnceLock<Identity> = OnceLock::new();
/// The addresses of payment nodes. These face the internet, so they must not learn a key pair of
/// the queue.
static APP_ADDRESSES: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Sends no key pair to this address from now on.
pub(crate) fn mark_as_app(address: &str) {
    APP_ADDRESSES.lock().unwrap_or_else(PoisonError::into_inner).insert(address.to_owned());
}

pub(crate) fn is_app(address: &str) -> bool {
    APP_ADDRESSES.lock().unwrap_or_else(PoisonError::into_inner).contains(address)
}

fn observe_certificate(address: &str, names: &[CertName]) {
    if names.iter().any(|name| matches!(name, CertName::Node { service, .. } if service == "app")) {
        mark_as_app(address);
    }
}

/// Stores the files of the command line. They take precedence over those of the cluster.
pub(crate) fn set_credentials(command_line: CredentialFiles) {
    // Called once, before the command runs.
    let _ = COMMAND_LINE_FILES.set(command_line);
}

/// Chooses the credentials for all calls: those of the command line if given, otherwise
/// `cluster_files`. Fails if a file cannot be read.
pub fn configure(cluster_files: &CredentialFiles) -> Result<(), Error> {
    configure_with(cluster_files, None)
}

/// Chooses the credentials for `tercet dev`: those of the command line if given, otherwise the test
/// server's built-in key pair, which is valid with and without `--keys`.
pub(crate) fn configure_for_dev() -> Result<(), Error> {
    configure_with(&CredentialFiles::default(), Some(test_key()))
}

fn test_key() -> Credentials {
    Credentials::new(LOCAL_ID, "local")
}

/// Whether a node answers without TLS to the key pair of the test server. No secret is sent.
pub(crate) async fn accepts_test_key(address: &str) -> bool {
    let Ok(endpoint) = endpoint(address) else { return false };
    let Ok(channel) = Connector::new(None).connected(&endpoint).await else { return false };

    let credentials = CallCredentials::new(Some(&test_key()), address, false);
    let mut client = AdminClient::new(InterceptedService::new(channel, credentials));
    client.status(StatusRequest {}).await.is_ok()
}

/// Asks a node for its status with the certificate in `certs`, whatever the chosen credentials are.
pub(crate) async fn probe(address: &str, certs: &Path) -> Result<(), Error> {
    let certificates = CertReloader::open(certs, None).map_err(Error::call(address))?;
    let endpoint = admin_endpoint(address).map_err(Error::call(address))?;
    let channel = Connector::new(Some(certificates)).connected(&endpoint).await;

    let mut client = AdminClient::new(channel.map_err(Error::call(address))?);
    client.status(StatusRequest {}).await.map_err(Error::status(address))?;
    Ok(())
}

/// As [`configure`], with a key pair for the case that no file has one.
pub(crate) fn configure_with(
    cluster_files: &CredentialFiles,
    default_key: Option<Credentials>,
) -> Result<(), Error> {
    let command_line = COMMAND_LINE_FILES.get().cloned().unwrap_or_default();
    let key = command_line.key.as_ref().or(cluster_files.key.as_ref());
    let certs = command_line.certs.as_ref().or(cluster_files.certs.as_ref());

    let credentials = match key {
        Some(key) => Some(Credentials::read(key).map_err(Error::from_cause)?),
        None => default_key,
    };
    let certificates = match certs {
        Some(certs) => Some(CertReloader::open(certs, None).map_err(Error::from_cause)?),
        None => None,
    };

    // If this is called again, the first choice stays.
    let _ = IDENTITY.set(Identity { credentials, certificates });
    Ok(())
}

fn identity() -> &'static Identity {
    IDENTITY.get_or_init(Identity::default)
}

/// Whether connections use TLS.
pub fn is_encrypted() -> bool {
    identity().certificates.is_some()
}

/// The chosen key pair, if there is one.
pub(crate) fn credentials() -> Option<Credentials> {
    identity().credentials.clone()
}

/// Opens connections with the chosen certificate, if there is one.
pub fn connector() -> Connector {
    Connector::new(identity().certificates.clone()).with_observer(observe_certificate)
}

fn endpoint(address: &str) -> Result<Endpoint, ConnectError> {
    let endpoint =
        Endpoint::from_shared(format!("http://{address}")).map_err(ConnectError::InvalidAddress)?;
    Ok(endpoint.tcp_nodelay(true).connect_timeout(STATUS_TIMEOUT))
}

/// An endpoint for the operator's calls. The timeout covers only the wait for the response headers,
/// so it does not limit a stream such as a backup.
fn admin_endpoint(address: &str) -> Result<Endpoint, ConnectError> {
    Ok(endpoint(address)?.timeout(ADMIN_CALL_TIMEOUT))
}

fn with_credentials(channel: Channel, address: &str) -> Authorized {
    let Identity { credentials, certificates } = identity();
    let credentials = if is_app(address) { None } else { credentials.as_ref() };
    let credentials = CallCredentials::new(credentials, address, certificates.is_some());
    InterceptedService::new(channel, credentials)
}

/// Connects lazily, without a key pair, as the users of the payment app do. Fails if the address is
/// invalid.
pub fn channel(address: &str) -> Result<Channel, Error> {
    let endpoint = endpoint(address).map_err(Error::call(address))?;
    Ok(connector().channel(&endpoint))
}

/// Connects lazily, with the key pair. Fails if the address is invalid.
pub fn authorized(address: &str) -> Result<Authorized, Error> {
    let endpoint = admin_endpoint(address).map_err(Error::call(address))?;
    Ok(with_credentials(connector().channel(&endpoint), address))
}

/// Connects immediately, with the key pair. Fails if the node cannot be reached, or its certificate
/// is not trusted.
pub async fn connected(address: &str) -> Result<Authorized, Error> {
    connect(address).await.map_err(Error::call(address))
}

/// As [`connected`], for a caller that needs the kind of the failure.
pub(crate) async fn connect(address: &str) -> Result<Authorized, ConnectError> {
    let endpoint = admin_endpoint(address)?;
    let channel = connector().connected(&endpoint).await.map_err(ConnectError::classify)?;
    Ok(with_credentials(channel, address))
}

/// Settings of a queue client for these nodes.
pub fn client_config(nodes: impl IntoIterator<Item = impl Into<String>>) -> ClientConfig {
    let Identity { credentials, certificates } = identity();
    ClientConfig {
        credentials: credentials.clone(),
        tls: certificates.clone(),
        ..ClientConfig::new(nodes)
    }
}

/// Connects to a node's HTTP address. Fails if the node cannot be reached, or the TLS handshake
/// fails.
pub async fn http(address: &str) -> io::Result<Box<dyn Stream>> {
    connector().stream(address, Protocol::Http).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_closed_port_is_told_from_other_failures() {
        let closed = connect("127.0.0.1:1").await.expect_err("nothing listens");
        assert!(matches!(closed, ConnectError::Refused(_)), "{closed:?}");
        assert_eq!(closed.to_string(), "cannot be reached");

        // TCP cannot connect to a broadcast address.
        let no_route = connect("255.255.255.255:1").await.expect_err("there is no route");
        assert!(no_route.to_string().starts_with("cannot be reached: "), "{no_route}");
    }
}
