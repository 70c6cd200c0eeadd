//! TLS, certificate reloading and connection limits for all servers and clients.
//!
//! ```text
//!  ca.crt, tls.crt, tls.key ─> CertReloader ─┬─> Acceptor   incoming connections ─┐
//!                                            └─> Connector  outgoing connections ─┴─> PeerStream
//!  ConnectionLimiter, Budget, SharedBudget: limits on connections and memory
//!  Shutdown: the order in which a server ends its connections
//! ```

mod acceptor;
mod body;
mod budget;
mod cert_files;
mod cert_name;
mod cert_reloader;
mod connection_limiter;
mod connector;
mod cross_site;
mod error;
mod identity;
mod incoming;
mod limits;
mod listeners;
mod not_after;
mod peer_stream;
mod protocol;
mod server_connection;
mod shutdown;
mod socket;
mod write_timeout;

pub use acceptor::Acceptor;
pub use body::{BodyError, BodyLimits, LimitedBody};
pub use budget::{Budget, BudgetPermit, SharedBudget};
pub use cert_files::{AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE};
pub use cert_name::CertName;
pub use cert_reloader::{CertReloader, CertStatus};
pub use connection_limiter::{ConnectionLimiter, Protection};
pub use connector::Connector;
pub use cross_site::{cross_site, is_own_host};
pub use error::TlsError;
pub use identity::TlsIdentity;
pub use incoming::{Incoming, listen};
pub use limits::CERT_CHECK_INTERVAL;
pub use listeners::{Listener, ListenerFlags, check_listeners, is_loopback};
pub use peer_stream::{PeerInfo, PeerStream};
pub use protocol::Protocol;
pub use server_connection::{ConnectionTimeouts, ServerConnection};
pub use shutdown::{InFlight, Shutdown};
pub use socket::Socket;
