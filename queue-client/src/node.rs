//! The gRPC connection to one node. Sends and acknowledgements share one [`MultiplexedStream`] on
//! it. After a failure, the next call opens the connection and the stream again.

use std::sync::Arc;

use bytes::Bytes;
use tercet_proto::credentials::{Authorized, CallCredentials};
use tercet_proto::limits::{MAX_FRAME_BYTES, MAX_WIRE_BYTES};
use tercet_proto::outcome::{self, FOLLOWS_REDIRECTS, Hint};
use tercet_proto::queue::v1::exchange_reply::Outcome as Reply;
use tercet_proto::queue::v1::exchange_request::Call;
use tercet_proto::queue::v1::queue_client::QueueClient;
use tercet_proto::rpc;
use tercet_tls::Connector;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};
use tonic::metadata::MetadataValue;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Endpoint;
use tonic::{Request, Status};

use crate::config::ClientConfig;
use crate::connection;
use crate::error::Error;
use crate::limits::{CONNECTION_WINDOW_BYTES, MAX_CALL_TIMEOUT, STREAM_WINDOW_BYTES};
use crate::multiplexed_stream::MultiplexedStream;
use crate::timeouts::{Deadlines, NodeTimeouts};

/// One node of the cluster.
#[derive(Debug)]
pub(crate) struct Node {
    address: String,
    channel: Authorized,
    timeouts: Arc<NodeTimeouts>,
    stream: Mutex<Option<Arc<MultiplexedStream>>>,
}

impl Node {
    /// Connects on first use. Errors: `NotApplied`, if the address is invalid, or if it starts with
    /// `https://` and [`ClientConfig::tls`] is not set.
    pub(crate) fn new(address: &str, config: &ClientConfig) -> Result<Self, Error> {
        let (scheme, host) = address.split_once("://").unwrap_or(("", address));
        if scheme == "https" && config.tls.is_none() {
            return Err(Error::NotApplied {
                reason: format!("{address} requires TLS; set ClientConfig::tls"),
            });
        }

        // The scheme is `http` even with TLS, because `Connector` adds the TLS layer, not tonic.
        let endpoint = Endpoint::from_shared(format!("http://{host}"))
            .map_err(|error| Error::NotApplied {
                reason: format!("{address} is not a valid address: {error}"),
            })?
            .http2_keep_alive_interval(config.keepalive_interval)
            // The dialer applies the timeouts.
            .keep_alive_timeout(MAX_CALL_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(MAX_FRAME_BYTES);

        let timeouts = Arc::default();
        let dialer = connection::dialer(config.clone(), Arc::clone(&timeouts));
        let connector = Connector::new(config.tls.clone()).with_dialer(dialer);
        let credentials =
            CallCredentials::new(config.credentials.as_ref(), address, !connector.is_plain());
        let channel = InterceptedService::new(connector.channel(&endpoint), credentials);
        Ok(Self { address: address.to_owned(), channel, timeouts, stream: Mutex::new(None) })
    }

    /// The node's address, from the configuration or from a redirect.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    pub(crate) const fn timeouts(&self) -> &Arc<NodeTimeouts> {
        &self.timeouts
    }

    /// Makes a unary call. The server learns the deadline too.
    pub(crate) async fn call(
        &self,
        path: &'static str,
        message: Bytes,
        deadlines: Deadlines,
    ) -> Result<Bytes, Status> {
        let mut request = new_request(message);
        request.set_timeout(deadlines.attempt.saturating_duration_since(Instant::now()));
        let call = rpc::start_call(self.channel.clone(), path, request);
        let reply = reply_before(call, deadlines.attempt).await?;

        match timeout_at(deadlines.call, reply.read()).await {
            Ok(result) => result,
            Err(_) => Err(outcome::unknown(
                "the reply did not arrive in full; on a slow network, ask for less in one call",
                Hint::default(),
            )),
        }
    }

    /// A client for the streaming methods.
    pub(crate) fn stream_client(&self) -> QueueClient<Authorized> {
        QueueClient::new(self.channel.clone())
            .max_decoding_message_size(MAX_WIRE_BYTES)
            .max_encoding_message_size(MAX_WIRE_BYTES)
    }

    /// Makes a call on the stream, which is opened if necessary.
    pub(crate) async fn exchange(&self, call: Call, until: Instant) -> Result<Reply, Status> {
        let Ok(stream) = timeout_at(until, self.get_or_open_stream()).await else {
            return Err(outcome::not_applied(
                "timed out while opening the stream",
                Hint::default(),
            ));
        };
        let stream = stream?;
        stream.call(call, until).await
    }

    async fn get_or_open_stream(&self) -> Result<Arc<MultiplexedStream>, Status> {
        let mut slot = self.stream.lock().await;
        if let Some(stream) = &*slot
            && !stream.is_broken()
        {
            return Ok(Arc::clone(stream));
        }

        // If opening fails, the call has not been sent, so `Unknown` becomes `NotApplied`.
        let stream = MultiplexedStream::open(self.stream_client()).await.map_err(|status| {
            match outcome::outcome_of(&status) {
                outcome::Outcome::Unknown(hint) => outcome::not_applied(status.message(), hint),
                _ => status,
            }
        })?;
        let stream = Arc::new(stream);
        *slot = Some(Arc::clone(&stream));
        Ok(stream)
    }
}

/// A request that asks a follower to redirect to the leader instead of forwarding. That saves later
/// calls a hop.
pub(crate) fn new_request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(FOLLOWS_REDIRECTS, MetadataValue::from_static("yes"));
    request
}

/// Waits for the reply to a call. If `until` passes first, the outcome is unknown.
pub(crate) async fn reply_before<T>(
    call: impl Future<Output = Result<T, Status>>,
    until: Instant,
) -> Result<T, Status> {
    match timeout_at(until, call).await {
        Ok(result) => result,
        Err(_) => Err(outcome::unknown("no answer in time", Hint::default())),
    }
}
