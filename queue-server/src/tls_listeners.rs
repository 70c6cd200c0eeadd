//! The TLS settings of a node: its certificate, and an acceptor for each of its listeners.

use tercet_net::{Acceptor, Protocol, TlsError, TlsIdentity};

use crate::config::{Config, OpenListener};

/// The node's identity, and the acceptors that perform the TLS handshake for each listener.
pub(crate) struct TlsListeners {
    pub(crate) identity: TlsIdentity,
    pub(crate) grpc: Acceptor,
    pub(crate) public_grpc: Acceptor,
    pub(crate) http: Acceptor,
    pub(crate) tcp: Acceptor,
}

impl TlsListeners {
    /// Without certificates the listeners have no TLS. Fails if the certificates are invalid.
    pub(crate) fn new(config: &Config) -> Result<Self, TlsError> {
        let identity = TlsIdentity::open(config.tls.as_deref(), "queue", config.node)?;
        let with_tls = |name, protocol, listener| {
            let allows_anonymous = config.tls_open.contains(&listener);
            identity.acceptor(name, protocol, allows_anonymous)
        };
        // With `--plain`, HTTP and TCP have no TLS, even if gRPC has certificates.
        let with_tls_unless_plain = |name, protocol, listener| {
            if config.plain {
                Acceptor::new(name, None, protocol, false)
            } else {
                with_tls(name, protocol, listener)
            }
        };

        let public_grpc = if config.has_tls_proxy() {
            Acceptor::new("public-grpc", None, Protocol::Grpc, true).only_behind(&config.proxies)
        } else {
            identity.acceptor("public-grpc", Protocol::Grpc, true).behind(&config.proxies)
        };

        Ok(Self {
            public_grpc,
            grpc: with_tls("grpc", Protocol::Grpc, OpenListener::Grpc).behind(&config.proxies),
            http: with_tls_unless_plain("http", Protocol::Http, OpenListener::Http)
                .behind(&config.proxies),
            tcp: with_tls_unless_plain("tcp", Protocol::CmqTcp, OpenListener::Tcp)
                .behind(&config.proxies),
            identity,
        })
    }
}
