//! Accepts the connections of CMQ's TCP protocol.

use std::sync::Arc;

use tls::{Acceptor, ConnectionLimiter};
use tokio::net::TcpListener;

use super::connection::serve;
use crate::api::budget::ApiBudgets;
use crate::api::cmq::Cmq;
use crate::api::limits::CONNECTION_LIMITS;
use crate::service::KeyRing;

/// Runs until the process ends.
pub(crate) async fn serve_tcp(
    listener: TcpListener,
    acceptor: Acceptor,
    cmq: Cmq,
    keys: Arc<KeyRing>,
) {
    let limiter = ConnectionLimiter::new("tcp", &CONNECTION_LIMITS);
    let budgets = Arc::new(ApiBudgets::new());
    while let Some((stream, permit)) = limiter.next(&listener).await {
        let (acceptor, cmq, keys, budgets) =
            (acceptor.clone(), cmq.clone(), Arc::clone(&keys), Arc::clone(&budgets));
        tokio::spawn(async move {
            if let Some(stream) = acceptor.open(stream).await {
                serve(stream, cmq, keys, budgets).await;
            }
            drop(permit);
        });
    }
}
