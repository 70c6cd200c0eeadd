//! The TCP server.

use std::sync::Arc;

use tls::{Acceptor, Budget, ConnectionLimiter};
use tokio::net::TcpListener;

use super::connection::serve;
use crate::api::cmq::Cmq;
use crate::api::limits::{CONNECTION_LIMITS, MAX_TCP_RESPONSE_BYTES};
use crate::service::KeyRing;

/// Runs until the process ends.
pub(crate) async fn serve_tcp(
    listener: TcpListener,
    acceptor: Acceptor,
    cmq: Cmq,
    keys: Arc<KeyRing>,
) {
    let (limiter, response_budget) =
        (ConnectionLimiter::new("tcp", &CONNECTION_LIMITS), Budget::new(MAX_TCP_RESPONSE_BYTES));
    while let Some((stream, permit)) = limiter.next(&listener).await {
        let (acceptor, cmq, keys, response_budget) =
            (acceptor.clone(), cmq.clone(), Arc::clone(&keys), response_budget.clone());
        tokio::spawn(async move {
            if let Some(stream) = acceptor.open(stream).await {
                serve(stream, cmq, keys, response_budget).await;
            }
            drop(permit);
        });
    }
}
