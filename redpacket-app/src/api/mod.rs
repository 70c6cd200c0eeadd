//! The two APIs of a node. gRPC serves backend programs, merchants and operators. HTTP
//! serves the phone page, the JSON API for phones and merchants, health checks and metrics.
//!
//! These modules check the form of a request, convert it, call a service, and convert the result.
//! The business rules for money and packets are not here, but in the services and state machines.

mod audit_log;
mod authentication;
mod errors;
mod failed_calls;
mod fields;
mod forwarding;
pub(crate) mod grpc;
pub(crate) mod health;
pub(crate) mod http;
pub(crate) mod peers;

use tercet_net::{Acceptor, ConnectionLimiter, Shutdown, TcpListener};

/// Where one of the two servers accepts its connections, and until when.
pub(crate) struct Endpoint {
    pub(crate) listener: TcpListener,
    pub(crate) acceptor: Acceptor,
    /// Both servers share it.
    pub(crate) limiter: ConnectionLimiter,
    pub(crate) shutdown: Shutdown,
}
