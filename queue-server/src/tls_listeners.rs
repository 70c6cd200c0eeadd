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

        let public_grpc = if config.has_tls_proxy() {
            Acceptor::new("public-grpc", None, Protocol::Grpc, true).only_behind(&config.proxies)
        } else {
            identity.acceptor("public-grpc", Protocol::Grpc, true).behind(&config.proxies)
        };

        Ok(Self {
            public_grpc,
            grpc: with_tls(config, &identity, "grpc", Protocol::Grpc, OpenListener::Grpc),
            http: with_tls_unless_plain(
                config,
                &identity,
                "http",
                Protocol::Http,
                OpenListener::Http,
            ),
            tcp: with_tls_unless_plain(
                config,
                &identity,
                "tcp",
                Protocol::CmqTcp,
                OpenListener::Tcp,
            ),
            identity,
        })
    }
}

/// An acceptor that demands a certificate of its callers, unless `--tls-open` names its listener.
fn with_tls(
    config: &Config,
    identity: &TlsIdentity,
    name: &'static str,
    protocol: Protocol,
    listener: OpenListener,
) -> Acceptor {
    let allows_anonymous = config.tls_open.contains(&listener);
    identity.acceptor(name, protocol, allows_anonymous).behind(&config.proxies)
}

/// With `--plain`, HTTP and TCP have no TLS, even if gRPC has certificates.
fn with_tls_unless_plain(
    config: &Config,
    identity: &TlsIdentity,
    name: &'static str,
    protocol: Protocol,
    listener: OpenListener,
) -> Acceptor {
    if config.plain {
        return Acceptor::new(name, None, protocol, false).behind(&config.proxies);
    }
    with_tls(config, identity, name, protocol, listener)
}
