//! Answers the other nodes: their requests for this node's status, the calls between sets, and the
//! requests of clients that they forward.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::future::BoxFuture;
use tercet_net::Shutdown;
use tercet_proto::Message as _;
use tercet_replica::{ForwardedCallHandler, RaftNode, ShardError};

use super::forwarding::ForwardedRequests;
use super::health;
use crate::app::AppCell;
use crate::sets::PeerCall;
use tercet_net::TlsIdentity;

/// Serves the other nodes until it is dropped.
pub(crate) struct PeerService {
    replica: Arc<RaftNode>,
    identity: TlsIdentity,
    app_cell: AppCell,
    requests: ForwardedRequests,
}

impl PeerService {
    pub(crate) fn start(
        replica: &Arc<RaftNode>,
        identity: TlsIdentity,
        app_cell: &AppCell,
        shutdown: Shutdown,
    ) -> Arc<Self> {
        let requests = ForwardedRequests::new(app_cell, shutdown);
        let service = Arc::new(Self {
            replica: Arc::clone(replica),
            identity,
            app_cell: Arc::clone(app_cell),
            requests,
        });
        replica.set_forwarded_call_handler(Arc::new(Handler { service: Arc::downgrade(&service) }));
        service
    }

    /// The reply has no bytes if this node cannot serve the message, which then had no effect.
    async fn answer(&self, message: &Bytes) -> Option<Bytes> {
        let (call, body) = PeerCall::decode(message)?;
        match call {
            PeerCall::Status => {
                let sets = self.app_cell.get().map(|app| &*app.sets);
                Some(health::status(&self.replica, &self.identity, sets).encode_to_vec().into())
            }
            PeerCall::Set => Some(self.app_cell.get()?.sets.answer(body).await),
            PeerCall::Request => self.requests.run(&self.app_cell.get()?.sets, body).await,
            PeerCall::ReadStream => self.requests.read_stream(body).await,
            PeerCall::CloseStream => {
                self.requests.close_stream(body);
                None
            }
        }
    }
}

/// The replica holds this, and the service holds the replica.
struct Handler {
    service: Weak<PeerService>,
}

impl ForwardedCallHandler for Handler {
    fn run(&self, message: Bytes) -> BoxFuture<'_, Result<Bytes, ShardError>> {
        Box::pin(async move {
            let Some(service) = self.service.upgrade() else { return Ok(Bytes::new()) };
            Ok(service.answer(&message).await.unwrap_or_default())
        })
    }
}
