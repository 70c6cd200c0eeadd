//! Settings of a client.

use std::sync::Arc;
use std::time::Duration;

use tercet_tls::{CertReloader, Dialer};

use crate::credentials::Credentials;

/// Settings of a [`crate::Client`].
///
/// The timeouts of an attempt, of connecting and of keep-alive pings suit a fast network. They back
/// off automatically when a call keeps timing out, so a slow network only needs a
/// [`Self::call_timeout`] that is long enough for its messages.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// The cluster's public gRPC address, or the addresses of some nodes (`host:port` or a URL).
    /// With those of nodes, the client finds the leaders and calls them directly.
    pub nodes: Vec<String>,
    /// Timeout of a call, including its retries. For a receive it starts when the wait ends.
    pub call_timeout: Duration,
    /// If a node has not begun its reply after this time, the call is tried at another node.
    pub attempt_timeout: Duration,
    /// Timeout for connecting.
    pub connect_timeout: Duration,
    /// Interval of HTTP/2 keep-alive pings.
    pub keepalive_interval: Duration,
    /// A connection is closed if nothing arrives for this time after a ping.
    pub keepalive_timeout: Duration,
    /// The key pair or the role for all calls. A local cluster may accept calls without one.
    /// Without [`Self::tls`] it is sent to loopback addresses only.
    pub credentials: Option<Credentials>,
    /// The trusted certificate authorities, and optionally a client certificate. Their files are
    /// reloaded when they change. With `None`, connections are not encrypted.
    pub tls: Option<Arc<CertReloader>>,
    /// Opens the connections, for example through a proxy. With `None`, they are TCP sockets.
    pub dialer: Option<Dialer>,
}

impl ClientConfig {
    /// Default settings for a cluster with these nodes.
    #[must_use]
    pub fn new(nodes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            nodes: nodes.into_iter().map(Into::into).collect(),
            call_timeout: Duration::from_secs(30),
            attempt_timeout: Duration::from_secs(5),
            connect_timeout: Duration::from_millis(500),
            // The sum of these two is shorter than an election, so that a hanging leader is
            // detected before the next one is elected.
            keepalive_interval: Duration::from_millis(300),
            keepalive_timeout: Duration::from_millis(400),
            credentials: None,
            tls: None,
            dialer: None,
        }
    }
}
