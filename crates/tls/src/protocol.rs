//! Protocols negotiated by ALPN.

/// An application protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// gRPC: HTTP/2.
    Grpc,
    /// HTTP/1.1.
    Http,
    /// CMQ's TCP protocol, without ALPN.
    CmqTcp,
}

impl Protocol {
    pub(crate) const ALL: [Self; 3] = [Self::Grpc, Self::Http, Self::CmqTcp];

    /// The protocol's ALPN identifiers.
    pub(crate) fn alpn(self) -> Vec<Vec<u8>> {
        match self {
            Self::Grpc => vec![b"h2".to_vec()],
            Self::Http => vec![b"http/1.1".to_vec()],
            Self::CmqTcp => Vec::new(),
        }
    }
}
