//! The node's certificates, and how its two listeners use them.

use tercet_net::{Acceptor, Protocol, TlsError, TlsIdentity};

use crate::config::{Config, TlsListener};

#[derive(Clone)]
pub(crate) struct TlsSetup {
    pub(crate) identity: TlsIdentity,
    pub(crate) grpc: Acceptor,
    pub(crate) http: Acceptor,
}

impl TlsSetup {
    /// Loads the certificates, and fails if they are invalid. Without `--tls`, neither listener
    /// uses TLS.
    pub(crate) fn new(config: &Config) -> Result<Self, TlsError> {
        let identity = TlsIdentity::open(config.tls.as_deref(), "app", config.node)?;
        let is_grpc_open = config.tls_open.contains(&TlsListener::Grpc);
        let is_http_open = config.tls_open.contains(&TlsListener::Http);

        let grpc = identity.acceptor("grpc", Protocol::Grpc, is_grpc_open);
        // With `--plain` HTTP has no TLS, even if gRPC has certificates.
        let http = if config.plain {
            Acceptor::new("http", None, Protocol::Http, false)
        } else {
            identity.acceptor("http", Protocol::Http, is_http_open)
        };

        Ok(Self {
            identity,
            grpc: grpc.behind(&config.proxies),
            http: http.behind(&config.proxies),
        })
    }
}
