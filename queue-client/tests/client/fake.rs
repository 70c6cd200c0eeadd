//! A fake node. It answers calls correctly unless a test has scripted another behaviour, so that
//! failures occur exactly when a test needs them.

mod history;
mod service;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tercet_client::{Client, ClientConfig, Error};
use tercet_proto::limits::MAX_WIRE_BYTES;
use tercet_proto::queue::v1::queue_server::QueueServer;
use tercet_proto::queue::v1::{Message, NewMessage, RequestId};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::Status;
use tonic::transport::Server;

use history::History;
use service::Fake;

/// Timeout for everything that a test waits for.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);
/// The shard of all queues, unless a test changes it.
pub(crate) const SHARD: u32 = 1;

/// What the node does with a call, instead of answering it at once.
pub(crate) enum Scripted {
    /// Fails the call.
    Fail(Status),
    /// Fails the call after this time.
    FailAfter(Duration, Status),
    /// Never answers.
    Hang,
    /// Answers after the notification.
    After(Arc<Notify>),
    /// Closes the stream or connection without an answer.
    Break,
    /// Leases messages for the request and never answers.
    LeaseAndHang,
}

/// A call received by the node.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RecordedCall {
    /// Its gRPC method.
    pub(crate) call: &'static str,
    /// Its request id.
    pub(crate) request: RequestId,
    /// The receipts of an ack, extend or release; the message count of a send; `max_messages` of a
    /// receive; the shard of a session.
    pub(crate) numbers: Vec<u64>,
    /// Whether a release marks the message as failed.
    pub(crate) failed: bool,
    /// The delay of a release, or the wait of a receive.
    pub(crate) delay_ms: u64,
}

/// The node's state, which survives restarts.
pub(crate) struct NodeState {
    pub(crate) recorded: watch::Sender<Vec<RecordedCall>>,
    pub(crate) script: Mutex<HashMap<&'static str, VecDeque<Scripted>>>,
    pub(crate) messages: Mutex<VecDeque<Message>>,
    /// The messages that each request has leased, by session and sequence number.
    pub(crate) leased_by_request: Mutex<BTreeMap<(u64, u64), Vec<Message>>>,
    pub(crate) message_added: Notify,
    /// The shard that `Locate` reports for every queue.
    pub(crate) shard: Mutex<u32>,
    /// The receipts that the node refuses.
    pub(crate) expired_receipts: Mutex<Vec<u64>>,
    /// This many polls end at once without messages, as if another client had received them.
    pub(crate) empty_polls: Mutex<u32>,
}

/// A running node.
pub(crate) struct Node {
    /// Its address.
    pub(crate) address: SocketAddr,
    /// Its state.
    pub(crate) state: Arc<NodeState>,
    runtime: Option<Runtime>,
}

impl Node {
    /// Starts a node on a free port.
    pub(crate) fn start() -> Self {
        let state = NodeState {
            recorded: watch::Sender::new(Vec::new()),
            script: Mutex::default(),
            messages: Mutex::default(),
            leased_by_request: Mutex::default(),
            message_added: Notify::new(),
            shard: Mutex::new(SHARD),
            expired_receipts: Mutex::default(),
            empty_polls: Mutex::default(),
        };
        let mut node =
            Self { address: ([127, 0, 0, 1], 0).into(), state: Arc::new(state), runtime: None };
        node.restart();
        node
    }

    /// Starts the node again with its address and state.
    pub(crate) fn restart(&mut self) {
        let listener = std::net::TcpListener::bind(self.address).expect("bind the port");
        listener.set_nonblocking(true).expect("set non-blocking");
        self.address = listener.local_addr().expect("local address");
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("start the runtime");
        let fake = Fake { state: Arc::clone(&self.state) };
        let history = History { state: Arc::clone(&self.state) };
        runtime.spawn(async move {
            let listener = TcpListener::from_std(listener).expect("register the listener");
            let incoming = TcpListenerStream::new(listener);
            let service = QueueServer::new(fake).max_decoding_message_size(MAX_WIRE_BYTES);
            Server::builder()
                .add_service(service)
                .add_service(history)
                .serve_with_incoming(incoming)
                .await
        });
        self.runtime = Some(runtime);
    }

    /// Stops the node and closes its connections.
    pub(crate) fn kill(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // A runtime must not be shut down on a test's own async thread.
            let shutdown = std::thread::spawn(move || runtime.shutdown_timeout(TIMEOUT));
            shutdown.join().expect("stop the runtime");
        }
    }

    /// Scripts the behaviour for the next call of this method.
    pub(crate) fn script(&self, call: &'static str, behaviour: Scripted) {
        self.state.script.lock().entry(call).or_default().push_back(behaviour);
    }

    /// Adds a message to the queue; its id equals its receipt.
    pub(crate) fn add_message(&self, receipt: u64, times_failed: u32) {
        self.state.messages.lock().push_back(Message {
            id: receipt,
            receipt: receipt.to_string(),
            times_failed,
            ..Message::default()
        });
        self.state.message_added.notify_waiters();
    }

    /// Received calls of this method.
    pub(crate) fn calls(&self, call: &str) -> Vec<RecordedCall> {
        self.state
            .recorded
            .borrow()
            .iter()
            .filter(|recorded| recorded.call == call)
            .cloned()
            .collect()
    }

    /// Waits until this method was called `count` times.
    pub(crate) async fn wait_for_calls(&self, call: &str, count: usize) -> Vec<RecordedCall> {
        let mut recorded = self.state.recorded.subscribe();
        let has_enough_calls = |recorded: &Vec<RecordedCall>| {
            recorded.iter().filter(|recorded| recorded.call == call).count() >= count
        };
        timeout(TIMEOUT, recorded.wait_for(has_enough_calls))
            .await
            .expect("the calls arrive in time")
            .expect("the node is running");
        self.calls(call)
    }

    /// The address as text.
    pub(crate) fn address_text(&self) -> String {
        self.address.to_string()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A client of these nodes. Its calls and attempts time out after [`TIMEOUT`].
pub(crate) fn client(nodes: &[&Node]) -> Client {
    let mut config = ClientConfig::new(nodes.iter().map(|node| node.address_text()));
    config.call_timeout = TIMEOUT;
    config.attempt_timeout = TIMEOUT;
    Client::new(config).expect("create the client")
}

/// A message with a body of `bytes`.
pub(crate) fn message(bytes: usize) -> NewMessage {
    NewMessage { body: vec![b'x'; bytes].into(), ..NewMessage::default() }
}

/// Waits for a result, with a timeout.
pub(crate) async fn with_test_timeout<T>(work: impl Future<Output = T>) -> T {
    timeout(TIMEOUT, work).await.expect("the result arrives within the test's timeout")
}

/// The request id of an `Unknown` error.
pub(crate) fn expect_unknown(error: Error) -> RequestId {
    match error {
        Error::Unknown { request, .. } => request,
        other => unreachable!("{other} must be unknown"),
    }
}
