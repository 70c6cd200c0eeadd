//! A node's certificates, and the listeners and connections that use them.

use std::path::Path;
use std::sync::Arc;

use crate::acceptor::Acceptor;
use tercet_tls::CertName;
use tercet_tls::Connector;
use tercet_tls::Protocol;
use tercet_tls::TlsError;
use tercet_tls::{CertReloader, CertStatus};

/// A node's TLS identity. Without certificates, all its connections are plain.
#[derive(Clone, Debug)]
pub struct TlsIdentity {
    service: &'static str,
    certificates: Option<Arc<CertReloader>>,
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
        Ok(Self { service, certificates })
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

    /// Reloads certificates whenever they change. Returns only if the node has none.
    pub async fn watch(self) {
        if let Some(certificates) = self.certificates {
            certificates.watch().await;
        }
    }
}
