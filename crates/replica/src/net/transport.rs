//! The interface for sending messages to other nodes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

use super::message::read_response;
use super::vectored::VectoredMessage;

/// The kind of traffic. Each class has its own connection to a peer, so that snapshots and entries
/// never delay heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionClass {
    /// Votes, heartbeats and other small requests.
    Control,
    /// Read indexes, and forwarded proposals other than those of [`Self::Bulk`].
    Forward,
    /// Deliveries of outboxes, and repairs. They can be large, and do not depend on which node a
    /// client calls.
    Bulk,
    /// Whole API calls that a server forwards with [`crate::RaftNode::forward_call`]. Some of them
    /// wait for a long time.
    ForwardedCall,
    /// Log entries.
    Log,
    /// Snapshots.
    Snapshot,
}

impl ConnectionClass {
    pub(super) const COUNT: usize = Self::Snapshot as usize + 1;

    /// Whether one stream carries all requests of the class; see `multiplexer`.
    pub(super) const fn is_multiplexed(self) -> bool {
        matches!(self, Self::Forward | Self::Bulk | Self::ForwardedCall)
    }

    /// Whether the class carries work for the clients that have called this node.
    pub(super) const fn is_for_clients(self) -> bool {
        matches!(self, Self::Forward | Self::ForwardedCall)
    }
}

/// Why a request has no response.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TransportError {
    /// The peer cannot be reached, so the message certainly did not arrive.
    #[error("{address} cannot be reached: {reason}")]
    Unreachable {
        /// The peer's address.
        address: String,
        /// The cause.
        reason: String,
    },
    /// The connection broke; the message may have arrived.
    #[error("the connection to {address} broke: {reason}")]
    Broken {
        /// The peer's address.
        address: String,
        /// The cause.
        reason: String,
    },
}

/// What a node has asked of other nodes since its start.
#[derive(Debug, Default)]
pub struct PeerTraffic {
    /// Requests, including those in streams.
    pub calls: AtomicU64,
    /// Bytes of the requests and of their responses, without the framing of the transport.
    pub bytes: AtomicU64,
}

impl PeerTraffic {
    pub(super) fn count_request(&self, bytes: usize) {
        self.calls.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn count_response(&self, response: &Bytes) {
        self.bytes.fetch_add(response.len() as u64, Ordering::Relaxed);
    }
}

/// The responses of a stream, in the order of its requests.
pub(crate) type ResponseStream = BoxStream<'static, Result<Bytes, TransportError>>;

/// Sends messages to other nodes.
pub trait Transport: Send + Sync + 'static {
    /// Sends a request and waits for its response.
    ///
    /// After `Unreachable` the request has not arrived. After `Broken` it may have.
    fn call(
        &self,
        class: ConnectionClass,
        address: &str,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>>;

    /// Sends pipelined requests. The responses have the same order.
    ///
    /// Fails if the stream cannot be opened. Later errors arrive among the responses.
    fn stream(
        &self,
        class: ConnectionClass,
        address: &str,
        requests: BoxStream<'static, VectoredMessage>,
    ) -> BoxFuture<'static, Result<ResponseStream, TransportError>>;

    /// The time limit of a large request, if a small one has `time_limit`. A transport that notices
    /// a dead connection by itself can allow more.
    fn transfer_timeout(&self, time_limit: Duration) -> Duration {
        time_limit
    }

    /// Records that `node` is at `address`. With TLS, the peer at that address must then show the
    /// certificate of `node`.
    fn register_peer(&self, node: u64, address: &str) {
        let _ = (node, address);
    }

    /// Whether the last probe has found no route to `address`. A link is probed when its requests
    /// go unanswered.
    fn is_link_broken(&self, address: &str) -> bool {
        let _ = address;
        false
    }

    /// Whether the probes of the link to `address` keep changing their result, as with heavy loss.
    fn is_link_unstable(&self, address: &str) -> bool {
        let _ = address;
        false
    }

    /// The nodes to which forwarded calls have lately queued up or broken off.
    fn congested_links(&self) -> Vec<u64> {
        Vec::new()
    }

    /// Completes when the process at `address` is gone: it has announced its stop, or its
    /// connection has ended and a new one is refused. A hung or unreachable process is not gone.
    fn wait_until_gone(&self, address: &str) -> BoxFuture<'static, ()>;
}

/// Sends a request, and waits at most `time_limit` for the body of its response. A timeout and an
/// error response are both `Broken`, because the request may have had an effect.
pub(crate) async fn call(
    transport: &dyn Transport,
    class: ConnectionClass,
    address: &str,
    request: Bytes,
    time_limit: Duration,
) -> Result<Bytes, TransportError> {
    let reason =
        match tokio::time::timeout(time_limit, transport.call(class, address, request)).await {
            Ok(response) => match read_response(response?) {
                Ok(body) => return Ok(body),
                Err(error) => error.to_string(),
            },
            Err(_) => format!("no response within {} ms", time_limit.as_millis()),
        };
    Err(TransportError::Broken { address: address.to_owned(), reason })
}
