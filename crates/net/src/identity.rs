//! A node's certificates, and the listeners and connections that use them.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::HeaderMap;
use parking_lot::Mutex;
use tercet_tls::{CertName, CertReloader, CertStatus, Connector, Protocol, TlsError};

use crate::acceptor::Acceptor;
use crate::peer_stream::PeerInfo;

/// In this header of its health checks, a load balancer reports when its own certificate expires.
/// No node sees that certificate. Units: seconds since the Unix epoch.
const BALANCER_EXPIRY_HEADER: &str = "tercet-certificate-expires";
/// How long such a report is valid.
const BALANCER_REPORT_AGE: Duration = Duration::from_secs(30);

/// A node's TLS identity. Without certificates, all its connections are plain.
#[derive(Clone, Debug)]
pub struct TlsIdentity {
    service: &'static str,
    certificates: Option<Arc<CertReloader>>,
    /// The report of the load balancer whose certificate expires first.
    balancer_expiry: Arc<Mutex<Option<ExpiryReport>>>,
}

#[derive(Clone, Copy, Debug)]
struct ExpiryReport {
    /// Seconds since the Unix epoch.
    expiry_s: u64,
    reported_at: Instant,
}

impl ExpiryReport {
    fn is_stale(self) -> bool {
        self.reported_at.elapsed() > BALANCER_REPORT_AGE
    }
}

impl TlsIdentity {
    /// Loads the certificates in `folder` for the node `number` of `service` (`queue` or `app`).
    /// Fails if they are invalid or were issued for another node.
    pub fn open(
        folder: Option<&Path>,
        service: &'static str,
        number: u64,
    ) -> Result<Self, TlsError> {
        let certificates = folder
            .map(|folder| CertReloader::open(folder, Some(CertName::node(service, number))))
            .transpose()?;
        Ok(Self { service, certificates, balancer_expiry: Arc::default() })
    }

    /// The program that the node runs: `queue` or `app`.
    #[must_use]
    pub const fn service(&self) -> &'static str {
        self.service
    }

    /// The node's certificates.
    #[must_use]
    pub fn certificates(&self) -> Option<Arc<CertReloader>> {
        self.certificates.clone()
    }

    /// An acceptor for the listener `name`. With `allows_anonymous`, clients without a certificate
    /// are accepted.
    #[must_use]
    pub fn acceptor(
        &self,
        name: &'static str,
        protocol: Protocol,
        allows_anonymous: bool,
    ) -> Acceptor {
        Acceptor::new(name, self.certificates.as_ref(), protocol, allows_anonymous)
    }

    /// A connector that presents this node's certificate.
    #[must_use]
    pub fn connector(&self) -> Connector {
        Connector::new(self.certificates())
    }

    /// The state of the certificates, if there are any.
    #[must_use]
    pub fn status(&self) -> Option<CertStatus> {
        self.certificates.as_ref().map(|certificates| certificates.status())
    }

    /// Records when the certificate of a trusted load balancer expires, if its health check says
    /// so.
    pub fn record_health_check(&self, peer: &PeerInfo, headers: &HeaderMap) {
        // A forwarded request has the headers of a client, which must not be trusted.
        if !peer.is_proxy() || headers.contains_key("x-forwarded-for") {
            return;
        }
        let header = headers.get(BALANCER_EXPIRY_HEADER).and_then(|value| value.to_str().ok());
        let Some(expiry_s) = header.and_then(|text| text.parse().ok()) else { return };

        let mut known = self.balancer_expiry.lock();
        if known.is_none_or(|report| expiry_s <= report.expiry_s || report.is_stale()) {
            *known = Some(ExpiryReport { expiry_s, reported_at: Instant::now() });
        }
    }

    /// The time until the first certificate of a load balancer expires, if any has reported that.
    #[must_use]
    pub fn balancer_seconds_left(&self) -> Option<u64> {
        let report = (*self.balancer_expiry.lock())?;
        if report.is_stale() {
            return None;
        }
        Some(tercet_tls::seconds_until(report.expiry_s))
    }

    /// Reloads certificates whenever they change. Returns only if the node has none.
    pub async fn watch(self) {
        if let Some(certificates) = self.certificates {
            certificates.watch().await;
        }
    }
}
