//! The network side of both servers: listeners, TLS, limits of connections, and the shutdown.
//!
//! ```text
//!  ca.crt, tls.crt, tls.key ─> CertReloader ─┬─> Acceptor   incoming connections ─> PeerStream
//!                                            └─> Connector  outgoing connections
//!  ConnectionLimiter, Budget, SharedBudget: limits on connections and memory
//!  BodyReader, RequestMessages, charge_response: charge requests and unread responses to a budget
//!  Admission: sheds calls that would wait for too long
//!  Shutdown: the order in which a server ends its connections
//!  reserve_ports: free ports for the servers of a local cluster
//! ```

mod acceptor;
mod admission;
mod budget;
mod connection_limiter;
#[cfg(test)]
mod connection_tests;
mod cross_site;
mod dialer;
mod grpc_health;
mod http_server;
mod identity;
mod incoming;
mod limits;
mod listeners;
mod local_ports;
mod peer_body;
mod peer_stream;
mod proxies;
mod request_body;
mod request_messages;
mod resolver;
mod schema;
mod server_connection;
mod shutdown;
mod socket;
mod unread_response;
mod write_timeout;

pub use acceptor::Acceptor;
pub use admission::{Admission, RunningCall};
pub use budget::{Budget, BudgetPermit, SharedBudget};
pub use connection_limiter::{ConnectionLimiter, Protection};
pub use cross_site::{cross_site, foreign_site, is_own_host};
pub use dialer::{dial, server_dialer};
pub use grpc_health::report_grpc_health;
pub use http_server::{HttpLimits, route, serve_http_connection};
pub use identity::TlsIdentity;
pub use incoming::{Incoming, listen};
pub use limits::{MIN_COUNTED_RESPONSE_BYTES, SMALL_BODY_BYTES};
pub use listeners::{Listener, ListenerError, ListenerFlags, check_listeners, is_loopback};
pub use local_ports::reserve_ports;
pub use peer_body::{PeerBody, PeerBodyLimits, SlowProgress};
pub use peer_stream::{PeerInfo, PeerStream};
pub use proxies::{NetworkSyntaxError, ProxyNetwork, TrustedProxies};
pub use request_body::{BodyError, BodyReader, ChargedBody};
pub use request_messages::{ChargedMessage, MessageLimits, RequestMessages};
pub use schema::{Decoding, MessageType, Schema};
pub use server_connection::{ConnectionTimeouts, ServerConnection};
pub use shutdown::{InFlight, Shutdown};
pub use socket::Socket;
pub use tercet_runtime::TcpListener;
pub use tercet_tls::{
    AUTHORITY_FILE, CERT_CHECK_INTERVAL, CERTIFICATE_FILE, CertName, CertReloader, CertStatus,
    Connector, Dialer, KEY_FILE, Protocol, Stream, TlsError,
};
pub use unread_response::{
    Buffered, NOT_READ_IN_TIME, ResponseLimits, WeakBuffered, charge_response, with_permit,
};
