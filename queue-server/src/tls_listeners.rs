//! The TLS identity of a node, and its listeners.

use tls::{Acceptor, Protocol, TlsError, TlsIdentity};

use crate::config::{Config, OpenListener};

/// The listeners, with the node's identity.
pub(crate) struct TlsListeners {
    pub(crate) identity: TlsIdentity,
    pub(crate) grpc: Acceptor,
    pub(crate) http: Acceptor,
    pub(crate) tcp: Acceptor,
}

impl TlsListeners {
    /// Without certificates the listeners have no TLS. Errors: the certificates are invalid.
    pub(crate) fn new(config: &Config) -> Result<Self, TlsError> {
        let identity = TlsIdentity::open(config.tls.as_deref(), "queue", config.node)?;
        let with_tls = |name, protocol, listener| {
            identity.acceptor(name, protocol, config.tls_open.contains(&listener))
        };
        // `--plain`: HTTP and TCP have no TLS, even where gRPC has certificates.
        let unless_plain = |name, protocol, listener| {
            if config.plain {
                Acceptor::new(name, None, protocol, false)
            } else {
                with_tls(name, protocol, listener)
            }
        };
        Ok(Self {
            grpc: with_tls("grpc", Protocol::Grpc, OpenListener::Grpc),
            http: unless_plain("http", Protocol::Http, OpenListener::Http),
            tcp: unless_plain("tcp", Protocol::CmqTcp, OpenListener::Tcp),
            identity,
        })
    }
}
