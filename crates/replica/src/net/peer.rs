//! The client side: sends openraft's requests to one peer over a transport.

use std::future::{Future, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::BasicNode;
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use tercet_machine::{DecodeError, ShardId};
use tokio::time::{Instant, sleep_until, timeout};

use super::catch_up::{AppendInfo, CatchUpThrottle, StreamThrottle};
use super::commit_notifier::coalesce_commits;
use super::heartbeat_acks::HeartbeatAcks;
use super::heartbeat_sender::HeartbeatSender;
use super::message::{
    AppendResult, Request, read_append_result, read_response, read_vote_response,
};
use super::purge_limit::end_behind_purge_limit;
use super::snapshot::{LogRetention, SnapshotRecipient, send_snapshot_paced};
use super::transport::{ConnectionClass, Transport, TransportError, call};
use crate::codec;
use crate::raft_types::{Config, Snapshot, Vote};
use crate::state::SnapshotData;

/// The pause between calls to an unreachable peer. It is short, so that the peer catches up soon
/// after a restart.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Makes a [`Peer`] for each member of a shard.
pub(crate) struct Peers {
    pub shard: ShardId,
    pub transport: Arc<dyn Transport>,
    /// The last index of this node's log.
    pub last_index: Arc<AtomicU64>,
    pub log: LogRetention,
    pub catch_up: Arc<CatchUpThrottle>,
    pub heartbeat_acks: Arc<HeartbeatAcks>,
    pub heartbeat_timeout: Duration,
}

impl Peers {
    fn peer(&self, class: ConnectionClass, target: u64, node: &BasicNode) -> Peer {
        self.transport.register_peer(target, &node.addr);
        let heartbeat_sender = HeartbeatSender::new(
            self.shard,
            node.addr.clone(),
            Arc::clone(&self.transport),
            self.heartbeat_timeout,
        );
        Peer {
            shard: self.shard,
            class,
            node: target,
            address: node.addr.clone(),
            transport: Arc::clone(&self.transport),
            last_index: Arc::clone(&self.last_index),
            log: self.log.clone(),
            catch_up: Arc::clone(&self.catch_up),
            heartbeat_sender: Arc::new(heartbeat_sender),
            heartbeat_acks: Arc::clone(&self.heartbeat_acks),
        }
    }
}

impl RaftNetworkFactory<Config> for Peers {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        self.peer(ConnectionClass::Log, target, node)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        self.peer(ConnectionClass::Control, target, node)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        self.peer(ConnectionClass::Snapshot, target, node)
    }
}

/// One peer, for one shard and one connection class.
pub(crate) struct Peer {
    shard: ShardId,
    class: ConnectionClass,
    node: u64,
    address: String,
    transport: Arc<dyn Transport>,
    last_index: Arc<AtomicU64>,
    log: LogRetention,
    catch_up: Arc<CatchUpThrottle>,
    heartbeat_sender: Arc<HeartbeatSender>,
    heartbeat_acks: Arc<HeartbeatAcks>,
}

impl Peer {
    async fn send_control_request(
        &self,
        request: &Request,
        option: &RPCOption,
    ) -> Result<Bytes, RPCError<Config>> {
        // Votes and transfers must not queue behind entries.
        let response = call(
            &*self.transport,
            ConnectionClass::Control,
            &self.address,
            request.encode(self.shard),
            option.hard_ttl(),
        )
        .await;
        response.map_err(|error| rpc_error(&error))
    }

    /// Sends a heartbeat. openraft sends the next one only after this one has returned, so it waits
    /// at most `time_limit`. The request goes on in its own task, so that a busy peer still reads it.
    async fn send_heartbeat(
        &self,
        heartbeat: AppendEntriesRequest<Config>,
        time_limit: Duration,
    ) -> Result<AppendResult, RPCError<Config>> {
        let leader_id = heartbeat.vote.leader_id;
        let sent = Instant::now();
        let node = self.node;
        let heartbeat_sender = Arc::clone(&self.heartbeat_sender);
        let heartbeat_acks = Arc::clone(&self.heartbeat_acks);

        let task = tercet_runtime::spawn(async move {
            let response =
                heartbeat_sender.send(heartbeat).await.map_err(|error| rpc_error(&error))?;
            if response.is_ok() {
                heartbeat_acks.record_ack(leader_id, node, sent);
            }
            Ok::<_, RPCError<Config>>(response)
        });

        let Ok(joined) = timeout(time_limit, task).await else {
            return Err(network_error("no response to a heartbeat yet".to_owned()));
        };
        joined.map_err(|error| network_error(error.to_string()))?
    }
}

/// Decodes a response on an append stream. `vote` is that of the stream's requests, if it has any.
/// `last_index` is the end of this node's log.
fn read_append_response(
    response: Result<Bytes, TransportError>,
    vote: Option<Vote>,
    last_index: u64,
) -> Result<AppendResult, RPCError<Config>> {
    let response = response.map_err(|error| rpc_error(&error))?;
    let body = read_response(response).map_err(|error| network_error(error.to_string()))?;
    let result = read_append_result(body).map_err(bad_response)?;

    // Raft would continue after that entry, whether it exists or not.
    if let Ok(Some(matched)) = result
        && (matched.index > last_index
            || vote.is_none_or(|vote| matched.leader_id > vote.leader_id))
    {
        let reason = format!("the follower has confirmed entry {matched}, which is not in the log");
        return Err(network_error(reason));
    }
    Ok(result)
}

/// Whether a request is empty although committed entries follow its position. openraft makes such
/// requests without end if the entries for a stream were purged. openraft notices that the
/// follower has received a snapshot only when that stream ends.
fn lacks_purged_entries(append: &AppendEntriesRequest<Config>) -> bool {
    append.entries.is_empty() && append.leader_commit > append.prev_log_id
}

fn append_info(append: &AppendEntriesRequest<Config>, last_index: u64) -> AppendInfo {
    let bytes = append.entries.iter().map(|entry| codec::payload_bytes(entry) as u64).sum();
    let committed = append.leader_commit.as_ref().map_or(0, |id| id.index);
    let last = append.entries.last().map_or(committed, |entry| entry.log_id.index);
    AppendInfo { bytes, entries: append.entries.len() as u64, last, committed, last_index }
}

impl RaftNetworkV2<Config> for Peer {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Config>,
        option: RPCOption,
    ) -> Result<AppendResult, RPCError<Config>> {
        let input = futures::stream::iter([rpc]);
        let mut responses = self.stream_append(input, option).await?;

        let Some(response) = responses.next().await else {
            return Err(network_error("the append stream ended without an answer".to_owned()));
        };
        response
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult, RPCError<Config>>>, RPCError<Config>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Config>> + OptionalSend + Unpin + 'static,
    {
        let shard = self.shard;
        let last_index = Arc::clone(&self.last_index);
        let throttle = StreamThrottle::new(Arc::clone(&self.catch_up));

        Box::pin(async move {
            // The stream is opened only after the first request has arrived. openraft's backoff
            // delays that request, so opening earlier would reconnect to a dead peer in a busy
            // loop. `input` is fused, because it may end before its first request and must not be
            // polled after that.
            let mut input = input.fuse();
            let first = input.next().await;

            // openraft sends only heartbeats to a peer of the class `Control`, one per stream.
            if let (ConnectionClass::Control, Some(heartbeat)) = (self.class, &first) {
                let response = self.send_heartbeat(heartbeat.clone(), option.hard_ttl()).await?;
                return Ok(futures::stream::iter([Ok(response)]).boxed());
            }

            let vote = first.as_ref().map(|first| first.vote);
            let prev_log_id = first.as_ref().and_then(|first| first.prev_log_id);
            // The first request is always sent, because it may be a probe.
            let later = input.take_while(|append| ready(!lacks_purged_entries(append)));
            let requests = coalesce_commits(futures::stream::iter(first).chain(later));
            let throttled = requests.scan(throttle, move |throttle, append| {
                let info = append_info(&append, last_index.load(Ordering::Relaxed));
                let due = throttle.due(info, Instant::now());
                async move {
                    // Most requests are due at once, and need no timer.
                    if due > Instant::now() {
                        sleep_until(due).await;
                    }
                    Some(append)
                }
            });

            let messages =
                throttled.map(move |append| Request::Append(append).encode_vectored(shard)).boxed();
            let opened = self.transport.stream(self.class, &self.address, messages);
            let responses = opened.await.map_err(|error| rpc_error(&error))?;

            let log_end = Arc::clone(&self.last_index);
            let results = responses.map(move |response| {
                read_append_response(response, vote, log_end.load(Ordering::Relaxed))
            });
            Ok(end_behind_purge_limit(results, prev_log_id, self.log.purge_limit.clone()).boxed())
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Config>,
        option: RPCOption,
    ) -> Result<VoteResponse<Config>, RPCError<Config>> {
        read_vote_response(self.send_control_request(&Request::Vote(rpc), &option).await?)
            .map_err(bad_response)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Config>,
        option: RPCOption,
    ) -> Result<VoteResponse<Config>, RPCError<Config>> {
        let body = self.send_control_request(&Request::PreVote(rpc), &option).await?;
        read_vote_response(body).map_err(bad_response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Config>, StreamingError<Config>> {
        let to = SnapshotRecipient {
            shard: self.shard,
            transport: &*self.transport,
            address: &self.address,
        };
        let transfer = send_snapshot_paced(&self.log, &to, vote, snapshot, option.hard_ttl());

        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = transfer => sent,
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_PAUSE)))
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<Config>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Config>, RPCError<Config>> {
        self.send_control_request(&Request::TransferLeader(req), &option).await.map(|_| Ok(()))
    }
}

/// Raft backs off from an unreachable peer, and retries a broken connection at once.
fn rpc_error(error: &TransportError) -> RPCError<Config> {
    match error {
        TransportError::Unreachable { .. } => RPCError::Unreachable(Unreachable::new(error)),
        TransportError::Broken { .. } => RPCError::Network(NetworkError::new(error)),
    }
}

fn network_error(text: String) -> RPCError<Config> {
    RPCError::Network(NetworkError::from_string(text))
}

fn bad_response(error: DecodeError) -> RPCError<Config> {
    RPCError::Network(NetworkError::from_string(format!(
        "the peer's response does not decode: {error}"
    )))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use openraft::impls::leader_id_adv::LeaderId;
    use tokio::sync::watch;

    use super::super::message::{write_append_result, write_response};
    use super::super::transport::ResponseStream;
    use super::super::vectored::VectoredMessage;
    use super::*;
    use crate::log::LogPins;
    use crate::raft_types::LogId;
    use crate::volume::Volume;

    const LEADER: LeaderId<u64, u64> = LeaderId { term: 1, node_id: 1 };

    fn at(index: u64) -> LogId {
        LogId::new(LEADER, index)
    }

    /// Accepts every append request on a stream.
    struct AcceptingFollower;

    impl Transport for AcceptingFollower {
        fn call(
            &self,
            _: ConnectionClass,
            _: &str,
            _: Bytes,
        ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
            std::future::pending().boxed()
        }

        fn stream(
            &self,
            _: ConnectionClass,
            _: &str,
            requests: BoxStream<'static, VectoredMessage>,
        ) -> BoxFuture<'static, Result<ResponseStream, TransportError>> {
            let accept = |_| Ok(write_response(Ok::<_, &str>(write_append_result(&Ok(None)))));
            ready(Ok(requests.map(accept).boxed())).boxed()
        }

        fn wait_until_gone(&self, _: &str) -> BoxFuture<'static, ()> {
            std::future::pending().boxed()
        }
    }

    #[test]
    fn a_follower_cannot_confirm_an_entry_beyond_the_log() {
        let vote = Some(Vote { leader_id: LEADER, committed: true });
        let of_later_term = LogId::new(LeaderId { term: 2, ..LEADER }, 7);
        let table = [(at(7), true), (at(8), false), (at(u64::MAX), false), (of_later_term, false)];

        for (matched, is_accepted) in table {
            let response = write_response(Ok::<_, &str>(write_append_result(&Ok(Some(matched)))));
            assert_eq!(
                read_append_response(Ok(response), vote, 7).is_ok(),
                is_accepted,
                "{matched}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn append_stream_ends_when_its_entries_are_purged() {
        let peers = Peers {
            shard: ShardId(1),
            transport: Arc::new(AcceptingFollower),
            last_index: Arc::default(),
            log: LogRetention {
                pins: LogPins::default(),
                purge_limit: watch::channel(0).1,
                volume: Volume::unlimited(),
            },
            catch_up: Arc::default(),
            heartbeat_acks: Arc::default(),
            heartbeat_timeout: RETRY_PAUSE,
        };
        let mut peer = peers.peer(ConnectionClass::Log, 2, &BasicNode::default());
        // Five empty requests after entry 7. They are commit notifications, unless later entries
        // are committed.
        for (committed, sent) in [(6, 5), (7, 5), (8, 1)] {
            let requests = futures::stream::iter(0..5).then(move |_| async move {
                tokio::time::sleep(Duration::from_secs(1)).await;
                AppendEntriesRequest {
                    vote: Vote { leader_id: LEADER, committed: true },
                    prev_log_id: Some(at(7)),
                    entries: Vec::new(),
                    leader_commit: Some(at(committed)),
                }
            });
            let responses = peer.stream_append(requests.boxed(), RPCOption::new(RETRY_PAUSE)).await;
            assert_eq!(responses.expect("the stream opens").count().await, sent, "{committed}");
        }
    }
}
