//! Answers the other nodes: their requests for this node's status, the calls between sets, and the
//! requests of clients that they forward.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::future::BoxFuture;
use tercet_net::{Shutdown, TlsIdentity};
use tercet_proto::Message as _;
use tercet_replica::{ForwardedCallHandler, RaftNode, ShardError};
use tercet_runtime::ClientThreads;

use super::forwarding::ForwardedRequests;
use super::health;
use crate::app::AppCell;
use crate::hosting::call_table;
use crate::sets::PeerCall;

/// Serves the other nodes until it is dropped.
pub(crate) struct PeerService {
    replica: Arc<RaftNode>,
    identity: TlsIdentity,
    app_cell: AppCell,
    requests: ForwardedRequests,
    phone_threads: Arc<ClientThreads>,
}

impl PeerService {
    pub(crate) fn start(
        replica: &Arc<RaftNode>,
        identity: TlsIdentity,
        app_cell: &AppCell,
        phone_threads: &Arc<ClientThreads>,
        shutdown: Shutdown,
    ) -> Arc<Self> {
        let requests = ForwardedRequests::new(app_cell, shutdown);
        let service = Arc::new(Self {
            replica: Arc::clone(replica),
            identity,
            app_cell: Arc::clone(app_cell),
            requests,
            phone_threads: Arc::clone(phone_threads),
        });
        replica.set_forwarded_call_handler(Arc::new(Handler { service: Arc::downgrade(&service) }));
        service
    }

    /// Returns `None` if this node cannot serve the message, which then had no effect.
    async fn answer(&self, message: &Bytes) -> Option<Bytes> {
        let (call, body) = PeerCall::decode(message)?;
        match call {
            PeerCall::Status => {
                let app = self.app_cell.get().map(Arc::as_ref);
                Some(health::status(&self.replica, &self.identity, app).encode_to_vec().into())
            }
            PeerCall::Set => {
                let app = self.app_cell.get()?;
                // The call is counted only to measure the delay, and not as running. Otherwise
                // calls that wait for one set could fill the node's limit, and keep all phones out.
                drop(app.load.begin_request());
                Some(app.sets.answer(body, call_table::run).await)
            }
            PeerCall::Request => self.requests.run(&self.app_cell.get()?.sets, body).await,
            PeerCall::ReadStream => self.requests.read_stream(body).await,
            PeerCall::CloseStream => {
                self.requests.close_stream(body);
                None
            }
        }
    }
}

/// The service owns the replica, which owns this handler. So the reference is weak.
struct Handler {
    service: Weak<PeerService>,
}

impl ForwardedCallHandler for Handler {
    fn run(&self, message: Bytes) -> BoxFuture<'_, Result<Bytes, ShardError>> {
        Box::pin(async move {
            let Some(service) = self.service.upgrade() else { return Ok(Bytes::new()) };
            if matches!(PeerCall::decode(&message), Some((PeerCall::Status, _))) {
                return Ok(service.answer(&message).await.unwrap_or_default());
            }

            // The other calls do the work of phones, so they run on the phones' threads.
            let threads = Arc::clone(&service.phone_threads);
            let answer =
                Box::pin(async move { service.answer(&message).await.unwrap_or_default() });
            match threads.run(answer).await {
                Some(reply) => Ok(reply),
                // The outcome is unknown, and any reply would claim to know it.
                None => std::future::pending().await,
            }
        })
    }
}
