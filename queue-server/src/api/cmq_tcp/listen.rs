//! Accepts the connections of CMQ's TCP protocol.

use std::sync::Arc;

use tercet_net::{Acceptor, ConnectionLimiter, Incoming, TcpListener};

use super::connection::serve;
use crate::api::budget::ApiBudgets;
use crate::api::cmq::Cmq;
use crate::api::limits::CONNECTION_TIMEOUTS;
use crate::service::KeyRing;

/// Accepts and serves connections until the shutdown.
pub(crate) async fn serve_tcp(
    listener: TcpListener,
    acceptor: Acceptor,
    limiter: ConnectionLimiter,
    cmq: Cmq,
    keys: Arc<KeyRing>,
) {
    let budgets = Arc::new(ApiBudgets::new());
    let incoming = Incoming::new(listener, acceptor, limiter, CONNECTION_TIMEOUTS);
    let served = incoming.serve_each(cmq.service.node().shutdown(), |connection| {
        let peer = connection.peer().clone();
        serve(connection, peer, cmq.clone(), Arc::clone(&keys), Arc::clone(&budgets))
    });
    served.await;
}
