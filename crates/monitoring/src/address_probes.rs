//! Probes the cluster from the outside: a node calls the addresses that clients use, through DNS
//! and the load balancer.
//!
//! The results only go into the node's status. They never affect its readiness: otherwise a load
//! balancer that was down once would find no ready node, and would stay down.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tercet_http_client::{ClientBuilder, HttpError, fetch, probe, probe_builder};
use tercet_proto::admin::v1::AddressProbe;

const INTERVAL: Duration = Duration::from_secs(5);
/// This timeout is divided among the IP addresses of a name, so a probe still succeeds if one of
/// two load balancers is down.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
const TIMEOUT: Duration = Duration::from_secs(6);
/// A failure is reported after this many probes in a row have failed. A restart of the load
/// balancer takes less time.
const MIN_FAILURES: u32 = 3;
const MAX_RESPONSE_BYTES: usize = 64 * 1024;

/// An address that clients use.
#[derive(Clone, Debug)]
pub enum PublicAddress {
    /// The URL below which a node answers `/healthz`.
    Http(String),
    /// `HOST:PORT`, with TLS.
    Grpc(String),
}

/// Why a probe has failed.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("it answers {0}")]
    Unhealthy(http::StatusCode),
}

impl PublicAddress {
    fn name(&self) -> &str {
        let (Self::Http(name) | Self::Grpc(name)) = self;
        name
    }

    /// The file in which the address is recorded once it has worked. It must survive a restart,
    /// because an outage often begins with one.
    fn marker(&self, data_dir: &Path) -> PathBuf {
        data_dir.join(match self {
            Self::Http(_) => "reached-http",
            Self::Grpc(_) => "reached-grpc",
        })
    }

    async fn call(&self) -> Result<(), ProbeError> {
        match self {
            Self::Grpc(address) => probe(&format!("https://{address}"), builder("h2")?).await?,
            Self::Http(url) => {
                let client = builder("http/1.1")?.build().map_err(HttpError::Build)?;
                let response =
                    fetch(client.get(format!("{url}/healthz")), MAX_RESPONSE_BYTES).await?;
                if !response.status().is_success() {
                    return Err(ProbeError::Unhealthy(response.status()));
                }
            }
        }
        Ok(())
    }
}

fn builder(protocol: &str) -> Result<ClientBuilder, HttpError> {
    Ok(probe_builder(protocol)?.connect_timeout(CONNECT_TIMEOUT).timeout(TIMEOUT))
}

/// The results of a node's probes. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct AddressProbes(Arc<Mutex<BTreeMap<String, AddressProbe>>>);

impl AddressProbes {
    /// An address is missing until it has worked, or has failed several times.
    #[must_use]
    pub fn results(&self) -> Vec<AddressProbe> {
        self.0.lock().values().cloned().collect()
    }

    /// Probes these addresses for ever. `data_dir` is that of the node.
    pub async fn run(self, addresses: Vec<PublicAddress>, data_dir: PathBuf) {
        // The HTTP client would use the real network.
        if tercet_runtime::is_simulated() {
            return;
        }

        let watches =
            addresses.iter().map(|address| self.watch(address, address.marker(&data_dir)));
        join_all(watches).await;
    }

    async fn watch(&self, address: &PublicAddress, marker: PathBuf) {
        let name = address.name();
        let mut has_worked = match tokio::fs::read_to_string(&marker).await {
            Ok(text) => text == name,
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            Err(error) => {
                tracing::warn!(file = %marker.display(), %error, "cannot read whether {name} has ever worked");
                false
            }
        };
        let mut is_recorded = has_worked;
        let mut failures = 0;

        loop {
            let error = address.call().await.err().map(|error| error.to_string());
            if error.is_some() {
                failures += 1;
            } else {
                failures = 0;
                has_worked = true;
            }

            if failures == 0 || failures >= MIN_FAILURES {
                let result = AddressProbe {
                    address: name.to_owned(),
                    has_worked,
                    error: error.unwrap_or_default(),
                };
                self.0.lock().insert(name.to_owned(), result);
            }

            if has_worked && !is_recorded {
                is_recorded = tokio::fs::write(&marker, name).await.is_ok();
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
