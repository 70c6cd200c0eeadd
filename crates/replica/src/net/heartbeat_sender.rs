//! Sends the heartbeats of one shard to one follower.
//!
//! Heartbeats are most of the work of an idle node, and a message on an open stream costs much less
//! than a call. But only a call exchanges the store ids ([`crate::store_id`]) in both directions.
//! So the first heartbeat is a call, and the following ones use a stream until it fails or expires.
//!
//! Invariant: a stream is reused only after its last heartbeat was accepted. So a late response is
//! never mistaken for the response to a later heartbeat.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryFutureExt as _};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tercet_machine::ShardId;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::message::{AppendResult, Request, read_append_result, read_response};
use super::transport::{ConnectionClass, ResponseStream, Transport, TransportError};
use super::vectored::VectoredMessage;
use crate::raft_types::Config;

/// How long a stream is used. The call that follows it refreshes the store ids.
const STREAM_LIFETIME: Duration = Duration::from_secs(10);

/// The sender of heartbeats to one follower.
pub(super) struct HeartbeatSender {
    shard: ShardId,
    address: String,
    transport: Arc<dyn Transport>,
    /// A response that takes longer than this is useless.
    time_limit: Duration,
    /// A stream that has no heartbeat in flight.
    idle_stream: Mutex<Option<HeartbeatStream>>,
}

struct HeartbeatStream {
    requests: mpsc::UnboundedSender<VectoredMessage>,
    responses: ResponseStream,
    expires_at: Instant,
}

impl HeartbeatStream {
    /// Returns `None` if the stream has ended, or the follower has refused it.
    async fn send(&mut self, message: VectoredMessage) -> Option<Bytes> {
        self.requests.send(message).ok()?;
        read_response(self.responses.next().await?.ok()?).ok()
    }
}

impl HeartbeatSender {
    pub(super) fn new(
        shard: ShardId,
        address: String,
        transport: Arc<dyn Transport>,
        time_limit: Duration,
    ) -> Self {
        Self { shard, address, transport, time_limit, idle_stream: Mutex::default() }
    }

    /// Sends a heartbeat and returns the follower's response. Fails if none arrives in time.
    pub(super) async fn send(
        &self,
        heartbeat: AppendEntriesRequest<Config>,
    ) -> Result<AppendResult, TransportError> {
        let message = Request::Append(heartbeat).encode_vectored(self.shard);
        let outcome = timeout(self.time_limit, self.exchange(message)).await;
        let (body, stream) =
            outcome.unwrap_or_else(|_| Err(self.broken_error("no response to a heartbeat")))?;
        let result = read_append_result(body).map_err(|error| self.broken_error(error))?;

        // Raft ends a stream when it rejects a request.
        if result.is_ok() && Instant::now() < stream.expires_at {
            *self.idle_stream.lock() = Some(stream);
        }
        Ok(result)
    }

    /// Returns the body of the response, and the stream for the next heartbeat.
    async fn exchange(
        &self,
        message: VectoredMessage,
    ) -> Result<(Bytes, HeartbeatStream), TransportError> {
        let idle_stream = self.idle_stream.lock().take();
        if let Some(mut stream) = idle_stream
            && let Some(body) = stream.send(message.clone()).await
        {
            return Ok((body, stream));
        }

        let call = self.transport.call(ConnectionClass::Control, &self.address, message.join());
        let body = read_response(call.await?).map_err(|reason| self.broken_error(reason))?;
        Ok((body, self.new_stream()))
    }

    /// The stream is opened by its first heartbeat, so it carries the store ids of that moment.
    fn new_stream(&self) -> HeartbeatStream {
        let (requests, receiver) = mpsc::unbounded_channel();
        let messages = UnboundedReceiverStream::new(receiver).boxed();

        let transport = Arc::clone(&self.transport);
        let address = self.address.clone();
        let open =
            async move { transport.stream(ConnectionClass::Control, &address, messages).await };
        let responses = open.try_flatten_stream().boxed();
        HeartbeatStream { requests, responses, expires_at: Instant::now() + STREAM_LIFETIME }
    }

    fn broken_error(&self, reason: impl std::fmt::Display) -> TransportError {
        TransportError::Broken { address: self.address.clone(), reason: reason.to_string() }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use futures::FutureExt as _;
    use futures::future::{BoxFuture, ready};
    use futures::stream::BoxStream;
    use openraft::impls::leader_id_adv::LeaderId;
    use openraft::raft::AppendError;
    use tokio::time::sleep;

    use self::Behavior::{Accept, Disconnect, Reject, Stall};
    use super::super::message::{write_append_result, write_response};
    use super::*;
    use crate::raft_types::Vote;

    const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(500);
    const VOTE: Vote = Vote { leader_id: LeaderId { term: 1, node_id: 1 }, committed: true };

    /// What the follower does with a heartbeat.
    #[derive(Clone, Copy, Debug)]
    enum Behavior {
        Accept,
        Reject,
        Disconnect,
        /// Accepts the heartbeat after the sender's timeout.
        Stall,
    }

    /// A scripted follower. It records how each heartbeat arrived.
    #[derive(Clone, Default)]
    struct Follower {
        script: Arc<Mutex<VecDeque<Behavior>>>,
        arrivals: Arc<Mutex<Vec<&'static str>>>,
    }

    impl Follower {
        async fn respond(self, arrival: &'static str) -> Result<Bytes, TransportError> {
            self.arrivals.lock().push(arrival);
            let behavior = self.script.lock().pop_front();
            let result = match behavior.expect("the script covers every heartbeat") {
                Accept => Ok(None),
                Reject => Err(AppendError::HigherVote(VOTE)),
                Disconnect => {
                    let (address, reason) = (String::new(), String::new());
                    return Err(TransportError::Broken { address, reason });
                }
                Stall => sleep(2 * HEARTBEAT_TIMEOUT).map(|()| Ok(None)).await,
            };
            Ok(write_response(Ok::<_, &str>(write_append_result(&result))))
        }
    }

    impl Transport for Follower {
        fn call(
            &self,
            _: ConnectionClass,
            _: &str,
            _: Bytes,
        ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
            self.clone().respond("call").boxed()
        }

        fn stream(
            &self,
            _: ConnectionClass,
            _: &str,
            requests: BoxStream<'static, VectoredMessage>,
        ) -> BoxFuture<'static, Result<ResponseStream, TransportError>> {
            let follower = self.clone();
            ready(Ok(requests.then(move |_| follower.clone().respond("stream")).boxed())).boxed()
        }

        fn wait_until_gone(&self, _: &str) -> BoxFuture<'static, ()> {
            std::future::pending().boxed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_is_reused_only_after_an_accepted_heartbeat() {
        // The seconds before a heartbeat, the follower's behavior, how the heartbeat arrives, and
        // whether it counts as accepted.
        let table: [(u64, &[Behavior], &[&str], bool); 12] = [
            (0, &[Disconnect], &["call"], false),
            (0, &[Accept], &["call"], true),
            (1, &[Accept], &["stream"], true),
            (1, &[Accept], &["stream"], true),
            (1, &[Disconnect, Accept], &["stream", "call"], true),
            (1, &[Stall], &["stream"], false),
            (1, &[Reject], &["call"], false),
            (1, &[Accept], &["call"], true),
            (1, &[Reject], &["stream"], false),
            (1, &[Accept], &["call"], true),
            (STREAM_LIFETIME.as_secs(), &[Accept], &["stream"], true),
            (1, &[Accept], &["call"], true),
        ];
        let follower = Follower::default();
        let sender = HeartbeatSender::new(
            ShardId(1),
            "2".to_owned(),
            Arc::new(follower.clone()),
            HEARTBEAT_TIMEOUT,
        );
        for (row, (pause_secs, script, arrivals, is_accepted)) in table.into_iter().enumerate() {
            sleep(Duration::from_secs(pause_secs)).await;
            follower.script.lock().extend(script);
            let heartbeat = AppendEntriesRequest {
                vote: VOTE,
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: None,
            };
            let result = sender.send(heartbeat).await;
            assert_eq!(matches!(result, Ok(Ok(_))), is_accepted, "row {row}: {result:?}");
            assert_eq!(std::mem::take(&mut *follower.arrivals.lock()), arrivals, "row {row}");
        }
    }
}
