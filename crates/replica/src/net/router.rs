//! The server side: checks the messages of peers, and routes them to their shards.
//!
//! A message is refused if it has another format version, if its peer is not a member of the
//! cluster, if it names another sender than the peer's certificate, if a data directory was
//! replaced ([`crate::store_id`]), or if the peer has another cluster id
//! ([`crate::cluster_id`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use openraft::raft::AppendEntriesRequest;
use parking_lot::RwLock;
use tercet_machine::{FORMAT_VERSION, Layout as _, ShardId};
use tokio::sync::{broadcast, watch};
use tokio::time::sleep;

use super::message::{
    AppendResult, ProposeResponse, Request, write_append_result, write_non_member_response,
    write_not_open_response, write_response,
};
use super::peer_identity::PeerIdentity;
use crate::cluster_id::{ClusterGuard, ClusterId};
use crate::cluster_level::ClusterLevel;
use crate::raft_types::Config;
use crate::shard::ShardError;

/// Refusals are delayed by this time. The sender retries at once, and would otherwise spin.
const REFUSAL_DELAY: Duration = Duration::from_millis(200);

/// The requests that a shard serves, without the type of its state machine.
pub(crate) trait ShardRpc: Send + Sync + 'static {
    /// Handles a single request that `peer` is authorized to send.
    fn handle(
        &self,
        peer: PeerIdentity,
        request: Request,
    ) -> BoxFuture<'_, Result<Bytes, ShardError>>;

    /// Whether `node` is a member of the shard. Returns `None` if no membership is known yet.
    fn has_member(&self, node: u64) -> Option<bool>;

    /// Handles append requests in order.
    fn append(
        &self,
        requests: BoxStream<'static, AppendEntriesRequest<Config>>,
    ) -> BoxStream<'static, Result<AppendResult, ShardError>>;
}

/// Runs calls that other nodes forward to this process.
pub trait ForwardedCallHandler: Send + Sync + 'static {
    /// Runs a call. `payload` and the response are opaque to this crate. The future is dropped if
    /// the caller gives up.
    ///
    /// An error reaches the caller as `Broken`, which means that the call may have run. So a
    /// refusal belongs in the response.
    fn run(&self, payload: Bytes) -> BoxFuture<'_, Result<Bytes, ShardError>>;
}

/// The sender of a message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender {
    pub peer: PeerIdentity,
    pub cluster_id: ClusterId,
    /// Neither node's data directory was replaced: each has the store id that its peer remembers.
    pub stores_match: bool,
}

#[cfg(feature = "simulation")]
impl Sender {
    /// A sender without authentication or identity, as in simulations.
    const ANONYMOUS: Self =
        Self { peer: PeerIdentity::Anonymous, cluster_id: ClusterId::NONE, stores_match: true };
}

/// Routes messages to the shards of this process.
#[derive(Default)]
pub(crate) struct ShardRouter {
    shards: RwLock<BTreeMap<ShardId, Arc<dyn ShardRpc>>>,
    /// The nodes that this one was started with.
    seed_nodes: Vec<u64>,
    forwarded_calls: RwLock<Option<Arc<dyn ForwardedCallHandler>>>,
    missing: MissingShards,
    /// Whether all stored replicas are open. False while the node starts, and once it stops.
    has_all_shards: AtomicBool,
    closed: watch::Sender<bool>,
    cluster_guard: Arc<ClusterGuard>,
    level: Arc<ClusterLevel>,
    /// A peer with another format version repeats its messages, so only the first is logged.
    has_logged_other_format: AtomicBool,
}

/// Announces the shards that a leader replicates to this node, and that are not open. The leader
/// repeats its messages, so an announcement may be lost.
struct MissingShards(broadcast::Sender<ShardId>);

impl Default for MissingShards {
    fn default() -> Self {
        Self(broadcast::Sender::new(64))
    }
}

impl ShardRouter {
    /// A router that checks cluster ids.
    pub(crate) fn new(
        cluster_guard: Arc<ClusterGuard>,
        level: Arc<ClusterLevel>,
        seed_nodes: Vec<u64>,
    ) -> Self {
        Self { cluster_guard, level, seed_nodes, ..Self::default() }
    }

    /// Whether `node` is a member of any shard. While `shard` has no membership, and the directory
    /// has none either, the nodes of the configuration count as members.
    pub(crate) fn is_member(&self, node: u64, shard: ShardId) -> bool {
        let shards = self.shards.read();
        if shards.values().any(|shard| shard.has_member(node) == Some(true)) {
            return true;
        }

        self.seed_nodes.contains(&node)
            && shards.get(&shard).is_some_and(|shard| shard.has_member(node).is_none())
            && shards
                .get(&ShardId::DIRECTORY)
                .is_none_or(|directory| directory.has_member(node).is_none())
    }

    pub(super) fn check_member(
        &self,
        peer: PeerIdentity,
        shard: ShardId,
    ) -> Result<(), ShardError> {
        match peer {
            PeerIdentity::Node(node) if !self.is_member(node, shard) => {
                Err(ShardError::UnknownPeer(node))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn add(&self, shard: ShardId, handler: Arc<dyn ShardRpc>) {
        self.shards.write().insert(shard, handler);
    }

    /// Records that all stored replicas are open, so a shard that is missing has no data here.
    pub(crate) fn start_serving(&self) {
        self.has_all_shards.store(true, Ordering::SeqCst);
    }

    /// See [`MissingShards`].
    pub(crate) fn missing_shards(&self) -> broadcast::Receiver<ShardId> {
        self.missing.0.subscribe()
    }

    /// Asks for a shard to be opened. The request may be lost.
    pub(crate) fn announce_missing(&self, shard: ShardId) {
        let _ = self.missing.0.send(shard);
    }

    /// Answers a request for a shard that is not open.
    async fn handle_missing(
        &self,
        sender: Sender,
        shard: ShardId,
        request: &Request,
    ) -> Result<Bytes, ShardError> {
        match request {
            // An error would leave the outcome unknown.
            Request::Propose { .. } => return Ok(ProposeResponse::NotLeader.to_bytes()),
            // A recovery takes `NotOpen` to mean that this node has no data of the shard.
            Request::MembershipInfo if !self.has_all_shards.load(Ordering::SeqCst) => {
                return Err(ShardError::Protocol("this node is starting or stopping"));
            }
            Request::Append(_) | Request::SnapshotOffer { .. }
                if self.missing.0.receiver_count() > 0 =>
            {
                self.authorize(sender, shard, request).await?;
                self.announce_missing(shard);
            }
            _ => {}
        }
        Err(ShardError::NotOpen(shard))
    }

    /// Removes a shard, so that requests for it fail.
    pub(crate) fn remove(&self, shard: ShardId) {
        self.shards.write().remove(&shard);
    }

    pub(crate) fn set_forwarded_call_handler(
        &self,
        forwarded_calls: Arc<dyn ForwardedCallHandler>,
    ) {
        *self.forwarded_calls.write() = Some(forwarded_calls);
    }

    /// Removes all shards, and ends the requests in progress. Raft may never answer a request that
    /// arrived during its shutdown, and the server would wait for it. The handler of forwarded
    /// calls stays, so that it can answer later ones as not applied.
    pub(crate) fn close(&self) {
        self.has_all_shards.store(false, Ordering::SeqCst);
        self.shards.write().clear();
        self.closed.send_replace(true);
    }

    /// Completes after [`Self::close`].
    pub(crate) fn wait_closed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut closed = self.closed.subscribe();
        async move {
            // A dropped router counts as closed.
            let _ = closed.wait_for(|closed| *closed).await;
        }
    }

    /// Runs `work`. Returns `None` if the router is closed first. Then `work` is cancelled, and may
    /// or may not have had an effect.
    pub(super) async fn while_open<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            result = work => Some(result),
            () = self.wait_closed() => None,
        }
    }

    pub(crate) fn cluster_guard(&self) -> &ClusterGuard {
        &self.cluster_guard
    }

    fn find(&self, shard: ShardId) -> Result<Arc<dyn ShardRpc>, ShardError> {
        let handler = self.shards.read().get(&shard).map(Arc::clone);
        handler.ok_or(ShardError::NotOpen(shard))
    }

    /// As [`Self::call_from`], for an anonymous sender.
    #[cfg(feature = "simulation")]
    pub(crate) async fn call(&self, message: Bytes) -> Bytes {
        self.call_from(Sender::ANONYMOUS, message).await
    }

    /// Handles one message. After an error the request may still have had an effect.
    pub(crate) async fn call_from(&self, sender: Sender, message: Bytes) -> Bytes {
        let response = self.while_open(self.handle(sender, message)).await;
        write_shard_response(response.unwrap_or_else(|| Err(ShardError::Stopping)))
    }

    /// Decodes the first message of a call or a stream.
    async fn decode(
        &self,
        sender: Sender,
        message: Bytes,
    ) -> Result<(ShardId, Request), ShardError> {
        let version = match message.first() {
            Some(&version) if version != FORMAT_VERSION => version,
            _ => return Ok(Request::decode(message)?),
        };

        let error = ShardError::OtherFormatVersion(version);
        if !self.has_logged_other_format.swap(true, Ordering::Relaxed) {
            tracing::error!(peer = ?sender.peer, %error, "refused a node of another build");
        }
        sleep(REFUSAL_DELAY).await;
        Err(error)
    }

    async fn handle(&self, sender: Sender, message: Bytes) -> Result<Bytes, ShardError> {
        let (shard, request) = self.decode(sender, message).await?;
        if let Request::ForwardedCall { level, payload } = request {
            self.check_member(sender.peer, ShardId::DIRECTORY)?;
            // A blank node does not adopt the cluster id of a forwarded call.
            self.cluster_guard.admit(sender.cluster_id, false)?;
            self.level.observe(level)?;

            let forwarded_calls = self
                .forwarded_calls
                .read()
                .clone()
                .ok_or(ShardError::Protocol("this node accepts no forwarded calls"))?;
            return forwarded_calls.run(payload).await;
        }

        let Ok(handler) = self.find(shard) else {
            return self.handle_missing(sender, shard, &request).await;
        };
        self.authorize(sender, shard, &request).await?;
        handler.handle(sender.peer, request).await
    }

    /// Checks the sender's certificate, membership, store id and cluster id. For `Hello` only the
    /// certificate is checked.
    async fn authorize(
        &self,
        sender: Sender,
        shard: ShardId,
        request: &Request,
    ) -> Result<(), ShardError> {
        sender.peer.authorize(request)?;
        if matches!(request, Request::Hello { .. }) {
            return Ok(());
        }

        // A node asks for the membership before it is added, and after it was removed.
        let is_public = matches!(request, Request::MembershipInfo);
        if is_public && sender.cluster_id == ClusterId::NONE && sender.stores_match {
            return Ok(());
        }

        let admitted = self.admit(sender, shard, request, is_public);
        if admitted.is_err() {
            sleep(REFUSAL_DELAY).await;
        }
        admitted
    }

    /// Checks the sender's membership, unless the request `is_public`, and its store id and cluster
    /// id.
    fn admit(
        &self,
        sender: Sender,
        shard: ShardId,
        request: &Request,
        is_public: bool,
    ) -> Result<(), ShardError> {
        if !is_public {
            self.check_member(sender.peer, shard)?;
        }
        if !sender.stores_match {
            return Err(ShardError::StoreMismatch);
        }

        // A node without data adopts the sender's cluster id only from a request that writes to it.
        let writes = matches!(
            request,
            Request::Vote(_)
                | Request::PreVote(_)
                | Request::SnapshotOffer { .. }
                | Request::Append(_)
        );
        Ok(self.cluster_guard.admit(sender.cluster_id, writes)?)
    }

    /// As [`Self::stream_from`], for an anonymous sender.
    #[cfg(feature = "simulation")]
    pub(crate) async fn stream(
        self: &Arc<Self>,
        messages: BoxStream<'static, Bytes>,
    ) -> BoxStream<'static, Bytes> {
        self.stream_from(Sender::ANONYMOUS, messages).await
    }

    /// Handles a stream of append messages. All must be for the shard of the first. A stream may
    /// instead carry one request of a snapshot transfer.
    pub(crate) async fn stream_from(
        self: &Arc<Self>,
        sender: Sender,
        messages: BoxStream<'static, Bytes>,
    ) -> BoxStream<'static, Bytes> {
        let peer = sender.peer;
        let mut messages = messages.take_until(self.wait_closed().boxed());
        let Some(first) = messages.next().await else { return futures::stream::empty().boxed() };

        let (shard, request) = match self.decode(sender, first).await {
            Ok(decoded) => decoded,
            Err(error) => return error_stream(error),
        };
        let handler = match self.find(shard) {
            Ok(handler) => handler,
            Err(not_open) => {
                let answer = self.handle_missing(sender, shard, &request).await;
                return error_stream(answer.err().unwrap_or(not_open));
            }
        };
        if let Err(error) = self.authorize(sender, shard, &request).await {
            return error_stream(error);
        }

        let first = match request {
            Request::Append(first) => first,
            Request::SnapshotOffer { .. }
            | Request::SnapshotChunk { .. }
            | Request::SnapshotInstall { .. } => {
                let response = self.while_open(handler.handle(peer, request)).await;
                let response = response.unwrap_or_else(|| Err(ShardError::Stopping));
                return futures::stream::iter([write_shard_response(response)]).boxed();
            }
            _ => {
                return error_stream(ShardError::Protocol(
                    "a stream carries only entries or a snapshot",
                ));
            }
        };

        // An invalid message ends the stream: the leader opens a new one.
        let router = Arc::clone(self);
        let rest = messages.scan((), move |(), message| {
            futures::future::ready(router.next_append(peer, shard, message))
        });

        let requests = futures::stream::iter([first]).chain(rest).boxed();
        let responses = handler.append(requests).take_until(self.wait_closed().boxed());
        responses
            .map(|result| write_response(result.map(|result| write_append_result(&result))))
            .boxed()
    }

    /// Decodes a later message of an append stream. Returns `None` unless it is an append request
    /// for `shard`, in the name of `peer`, which must still be a member.
    fn next_append(
        &self,
        peer: PeerIdentity,
        shard: ShardId,
        message: Bytes,
    ) -> Option<AppendEntriesRequest<Config>> {
        let (message_shard, request) = match Request::decode(message) {
            Ok(decoded) => decoded,
            Err(error) => {
                tracing::warn!(shard = shard.0, ?peer, %error, "a leader has sent invalid entries");
                return None;
            }
        };
        if message_shard != shard
            || peer.authorize(&request).is_err()
            || self.check_member(peer, shard).is_err()
        {
            return None;
        }

        match request {
            Request::Append(append) => Some(append),
            _ => None,
        }
    }
}

fn error_stream(error: ShardError) -> BoxStream<'static, Bytes> {
    async move { write_response(Err(error)) }.into_stream().boxed()
}

/// Encodes a response so that the peer can tell `NotOpen` from other errors.
fn write_shard_response(response: Result<Bytes, ShardError>) -> Bytes {
    match response {
        Err(error @ ShardError::NotOpen(_)) => write_not_open_response(&error.to_string()),
        Err(error @ ShardError::NonMember) => write_non_member_response(&error.to_string()),
        response => write_response(response),
    }
}

#[cfg(test)]
mod tests {
    use futures::future::pending;
    use openraft::impls::leader_id_adv::LeaderId;

    use super::super::message::{ResponseError, read_response};
    use super::*;
    use crate::raft_types::Vote;

    const SHARD: ShardId = ShardId(1);

    /// A shard that answers nothing.
    struct Silent;

    impl ShardRpc for Silent {
        fn has_member(&self, node: u64) -> Option<bool> {
            Some(node <= 3)
        }

        fn handle(
            &self,
            _peer: PeerIdentity,
            _request: Request,
        ) -> BoxFuture<'_, Result<Bytes, ShardError>> {
            pending().boxed()
        }

        fn append(
            &self,
            _requests: BoxStream<'static, AppendEntriesRequest<Config>>,
        ) -> BoxStream<'static, Result<AppendResult, ShardError>> {
            futures::stream::pending().boxed()
        }
    }

    fn router_with_silent_shard() -> Arc<ShardRouter> {
        let router = Arc::new(ShardRouter::default());
        router.add(SHARD, Arc::new(Silent));
        router
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_of_an_earlier_build_is_told_both_format_versions() {
        let router = router_with_silent_shard();
        let mut message = Request::ReadIndex.encode(SHARD).to_vec();
        message[0] = 1;
        let message = Bytes::from(message);
        let mut stream = router.stream(futures::stream::iter([message.clone()]).boxed()).await;
        let expected = format!("format version 1 has called one with version {FORMAT_VERSION}");
        for response in [router.call(message).await, stream.next().await.expect("a response")] {
            let error = read_response(response).expect_err("the message is refused").to_string();
            assert!(error.contains(&expected), "{error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_certificate_is_not_enough_without_membership() {
        let router = router_with_silent_shard();
        let from = |node| Sender { peer: PeerIdentity::Node(node), ..Sender::ANONYMOUS };
        let (request, command) = (tercet_machine::RequestId::NONE, Bytes::new());
        for request in [
            Request::Propose {
                level: tercet_machine::FeatureLevel::FIRST,
                request,
                urgency: crate::Urgency::Awaited,
                is_system: false,
                command,
            },
            Request::ForwardedCall {
                level: tercet_machine::FeatureLevel::FIRST,
                payload: Bytes::new(),
            },
            Request::ReadIndex,
            Request::Entry { index: 1 },
            Request::SnapshotOffer { id: 1, files: Vec::new() },
        ] {
            let response = router.call_from(from(99), request.encode(SHARD)).await;
            assert_eq!(
                read_response(response),
                Err(ResponseError::Remote(ShardError::UnknownPeer(99).to_string()))
            );
        }
        let of_member = router.call_from(from(3), Request::ReadIndex.encode(SHARD));
        assert!(
            tokio::time::timeout(2 * REFUSAL_DELAY, of_member).await.is_err(),
            "it is passed on"
        );
    }

    #[tokio::test]
    async fn a_starting_or_stopped_node_does_not_deny_having_a_replica() {
        let starting = Arc::new(ShardRouter::default());
        let stopped = router_with_silent_shard();
        stopped.close();

        for router in [starting, stopped] {
            let answer = read_response(router.call(Request::MembershipInfo.encode(SHARD)).await);
            assert!(matches!(answer, Err(ResponseError::Remote(_))), "{answer:?}");
        }
    }

    #[tokio::test]
    async fn close_ends_pending_calls() {
        let router = router_with_silent_shard();
        let mut response = router.call(Request::ReadIndex.encode(SHARD)).boxed();
        assert!((&mut response).now_or_never().is_none(), "the shard is silent");
        router.close();
        let response = response.now_or_never().expect("the call has ended");
        assert_eq!(
            read_response(response),
            Err(ResponseError::Remote("the replica is stopping".to_owned()))
        );
    }

    #[tokio::test]
    async fn close_ends_pending_streams() {
        let router = router_with_silent_shard();
        let vote = Vote { leader_id: LeaderId { term: 1, node_id: 1 }, committed: true };
        let append = AppendEntriesRequest {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let message = Request::Append(append).encode(SHARD);
        let mut responses = router
            .stream(futures::stream::iter([message]).chain(futures::stream::pending()).boxed())
            .await;
        assert!(responses.next().now_or_never().is_none(), "the shard is silent");
        router.close();
        assert_eq!(responses.next().now_or_never(), Some(None));
    }
}
