//! One connection: a reader, a writer, and the calls between them.
//!
//! Calls start in the order of their requests, so the messages of a producer stay in order. A call
//! that waits for an fsync or a message does not delay others. Each response has the number of its
//! request.
//!
//! The server also sends requests of its own: once a connection has sent half messages to a queue,
//! it receives that queue's transaction checks (both terms are explained in `cmq/mod.rs`).

use std::collections::BTreeSet;
use std::io::Error;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use prost::Message as _;
use tercet_machine::Count as _;
use tercet_net::{
    Budget, BudgetPermit, MIN_COUNTED_RESPONSE_BYTES, PeerInfo, Schema, charge_response,
};
use tercet_telemetry::CallId;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::calls::{ClientCalls, failed, reply_to};
use super::frame::{self, HEAD_BYTES, MAX_ENVELOPE_BYTES, MAX_LOGIN_BYTES};
use super::login::log_in;
use super::wire::{Envelope, Query};
use super::{cmd, result};
use crate::api::budget::{ApiBudgets, REQUEST_BUDGET_EXHAUSTED};
use crate::api::cmq::{
    Cmq, CmqError, DisconnectSignal, DueTransactionCheck, RESPONSE_TIMEOUT, codes,
};
use crate::api::limits::WRITE_STALL_TIMEOUT;
use crate::service::{KeyRing, Origin};

/// Concurrent calls on one connection.
const MAX_CALLS: usize = 256;
/// Total size of the requests of the concurrent calls on one connection.
const MAX_CALL_BYTES: usize = 8 * MAX_ENVELOPE_BYTES;
/// Responses that are buffered for a client that does not read. A call starts only when the channel
/// has a free slot for its response, so no result waits outside the memory budget.
const MAX_WAITING_RESPONSES: usize = MAX_CALLS + 8;
/// What a call is charged in the request budget besides its frame, until its response is written.
/// This covers a response that is too small for the response budget.
const CALL_BYTES: usize = 2 * 1024 + MIN_COUNTED_RESPONSE_BYTES;
/// Queues for which one connection receives transaction checks. Half messages to further queues are
/// refused. Calls that have already started may exceed the limit, by less than [`MAX_CALLS`].
const MAX_HALF_QUEUES: usize = 64;
/// A connection that has not logged in within this time is closed.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection without a request for this long is closed: idle clients send a heartbeat every 3 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause before the next poll for transaction checks, if the last poll returned none.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

/// A call that has ended. It has no `envelope` if the request was one-way and so gets no response.
struct FinishedCall {
    envelope: Option<Envelope>,
    /// The size of the request.
    bytes: usize,
    /// The queue to which the call has sent a half message, if any.
    half_queue: Option<String>,
    permit: Option<BudgetPermit>,
}

static SCHEMA: LazyLock<Schema> =
    LazyLock::new(|| Schema::new(include_bytes!(concat!(env!("OUT_DIR"), "/cmq.bin"))));

struct ChargedRequest {
    request: Envelope,
    /// The permit, or why the request could not be charged. It may then be truncated.
    charge: Result<BudgetPermit, CmqError>,
}

type InFlight = FuturesUnordered<BoxFuture<'static, FinishedCall>>;

struct Connection {
    cmq: Cmq,
    keys: Arc<KeyRing>,
    client: DisconnectSignal,
    peer: PeerInfo,
    /// `None` until the client has logged in.
    calls: Option<ClientCalls>,
    /// The budget for the requests of the key pair. The login sets it, and so allows large frames.
    request_budget: Arc<OnceLock<Budget>>,
    responses: mpsc::Sender<QueuedResponse>,
    budgets: Arc<ApiBudgets>,
    /// The budget for the unread responses of the connection's key pair. It is empty before the
    /// login, when all responses are too small to count.
    response_budget: Budget,
    /// Whether a response without a permit may still be unwritten. No request is read meanwhile.
    has_uncharged_response: bool,
    in_flight: InFlight,
    in_flight_bytes: usize,
    half_queues: BTreeSet<String>,
}

/// Serves a connection until it ends.
pub(super) async fn serve<S>(
    stream: S,
    peer: PeerInfo,
    cmq: Cmq,
    keys: Arc<KeyRing>,
    budgets: Arc<ApiBudgets>,
) where
    S: AsyncRead + AsyncWrite + Send + 'static,
{
    let (reader, writer) = tokio::io::split(stream);
    let (responses, queued) = mpsc::channel(MAX_WAITING_RESPONSES);
    let (requests, mut incoming) = mpsc::channel(1);
    let request_budget = Arc::default();
    let reading =
        tercet_runtime::spawn(read_requests(reader, Arc::clone(&request_budget), requests));
    let writing = tercet_runtime::spawn(write_responses(writer, queued));

    let (connected, client) = DisconnectSignal::new();
    let mut connection = Connection {
        cmq,
        keys,
        client,
        peer,
        calls: None,
        request_budget,
        responses,
        budgets,
        response_budget: Budget::new(0),
        has_uncharged_response: false,
        in_flight: FuturesUnordered::new(),
        in_flight_bytes: 0,
        half_queues: BTreeSet::new(),
    };

    let outcome = connection.run(&mut incoming, connected).await;
    reading.abort();
    drop(connection);
    if outcome.is_err() {
        writing.abort();
    }
    // Responses that are ready are still sent.
    let _ = writing.await;
}

/// An unsent response.
struct QueuedResponse {
    frame: Bytes,
    /// The permit of its request, which is kept until the response is written.
    permit: Option<BudgetPermit>,
}

/// The client reads no more responses.
struct Disconnected;

impl Connection {
    async fn run(
        &mut self,
        incoming: &mut mpsc::Receiver<ChargedRequest>,
        connected: watch::Sender<()>,
    ) -> Result<(), Disconnected> {
        let login_deadline = Instant::now() + LOGIN_TIMEOUT;
        let mut checks = self.transaction_checks();
        let mut closing = std::pin::pin!(self.cmq.service.node().shutdown().closing());

        loop {
            // Backpressure: a request is read only below the limits on calls, and with a slot for
            // its response.
            let is_below_limits =
                self.in_flight.len() < MAX_CALLS && self.in_flight_bytes < MAX_CALL_BYTES;
            let slots = self.slots_needed();
            let has_slots = self.responses.capacity() >= slots;
            let responses = self.responses.clone();

            let idle_deadline = Instant::now() + IDLE_TIMEOUT;
            let deadline = if self.calls.is_some() { idle_deadline } else { login_deadline };
            // Requests before the login do not extend the login timeout.
            if deadline <= Instant::now() {
                return Ok(());
            }

            tokio::select! {
                biased;
                () = &mut closing => break,
                Some(finished) = self.in_flight.next(), if !self.in_flight.is_empty() => {
                    if self.finish_call(finished).await? {
                        checks = self.transaction_checks();
                    }
                }
                reserved = responses.reserve_many(slots), if !has_slots => drop(reserved.map_err(|_| Disconnected)?),
                request = timeout_at(deadline, incoming.recv()), if is_below_limits && has_slots => match request {
                    Ok(Some(request)) => if self.start_call(request).await? {
                        checks = self.transaction_checks();
                    },
                    Ok(None) => break,
                    Err(_) if self.calls.is_some() => {}
                    Err(_) => return Ok(()),
                },
                due_checks = &mut checks => {
                    self.send_transaction_checks(due_checks).await?;
                    checks = self.transaction_checks();
                }
            }
        }

        // Dropping the sender ends the long polls of this connection. Other calls run to
        // completion.
        drop(connected);
        let drained = timeout(RESPONSE_TIMEOUT, async {
            while let Some(finished) = self.in_flight.next().await {
                self.finish_call(finished).await?;
            }
            Ok(())
        });
        drained.await.unwrap_or(Ok(()))
    }

    /// How many slots of the response channel must be free before the next request is read.
    fn slots_needed(&mut self) -> usize {
        let is_all_written = self.responses.capacity() == MAX_WAITING_RESPONSES;
        if is_all_written {
            self.has_uncharged_response = false;
        }

        // No budget limits the uncharged responses, so only one of them may wait at a time.
        if self.has_uncharged_response { MAX_WAITING_RESPONSES } else { self.in_flight.len() + 1 }
    }

    /// Queues a response. If the response budget is exhausted, the client gets an error with an
    /// unknown outcome instead.
    async fn respond(
        &mut self,
        envelope: &Envelope,
        permit: Option<BudgetPermit>,
    ) -> Result<(), Disconnected> {
        self.has_uncharged_response |= permit.is_none();

        let frame = frame::write(envelope).ok_or(Disconnected)?;
        let frame = match charge_response(frame, &self.response_budget) {
            Some(frame) => frame,
            None => frame::write(&failed(envelope, &codes::UNKNOWN.into())).ok_or(Disconnected)?,
        };
        self.responses.send(QueuedResponse { frame, permit }).await.map_err(|_| Disconnected)
    }

    /// Sends the response of a finished call. Returns `true` if it added the connection's first
    /// queue with half messages. A running poll for transaction checks continues when queues are
    /// added, because cancelling it would lose checks that were already counted. The next poll
    /// includes the new queues.
    async fn finish_call(&mut self, finished: FinishedCall) -> Result<bool, Disconnected> {
        self.in_flight_bytes.decrease(finished.bytes);
        if let Some(envelope) = &finished.envelope {
            self.respond(envelope, finished.permit).await?;
        }

        let Some(queue) = finished.half_queue else { return Ok(false) };
        let is_first = self.half_queues.is_empty();
        self.half_queues.insert(queue);
        Ok(is_first)
    }

    /// The refusal of a half message for which this connection could receive no transaction checks.
    fn half_queue_refusal(&self, request: &Envelope) -> Option<CmqError> {
        let queue = half_queue(request)?;
        if self.half_queues.len() < MAX_HALF_QUEUES || self.half_queues.contains(&queue) {
            return None;
        }

        Some(codes::NOT_ALLOWED.because(&format!(
            "a connection can send transaction messages to at most {MAX_HALF_QUEUES} queues; use \
             another connection"
        )))
    }

    /// Starts a call. If it finishes at once, returns the result of [`Self::finish_call`].
    async fn start_call(&mut self, charged: ChargedRequest) -> Result<bool, Disconnected> {
        let ChargedRequest { request, charge } = charged;
        let (permit, refusal) = match charge {
            Ok(permit) => (Some(permit), None),
            Err(refusal) => (None, Some(refusal)),
        };

        match (request.cmd, self.calls.clone()) {
            (cmd::HEARTBEAT, _) => self.respond(&reply_to(&request), permit).await?,
            (cmd::AUTH, Some(_)) => {
                let result = Some(result::LOGGED_IN_BEFORE);
                self.respond(&Envelope { result, ..reply_to(&request) }, permit).await?;
            }
            (cmd::AUTH, None) => self.log_in(request).await?,
            (_, None) => {
                self.respond(&failed(&request, &codes::NOT_LOGGED_IN.into()), None).await?;
            }
            (_, Some(calls)) => {
                let refusal = refusal.or_else(|| self.half_queue_refusal(&request));
                let bytes = request.encoded_len();
                self.in_flight_bytes += bytes;
                let mut call = run_call(request, calls, bytes, permit, refusal);

                // The future proposes its command when it is first polled. Polling it here, before
                // the next request is read, keeps the proposals in request order.
                match (&mut call).now_or_never() {
                    Some(finished) => return self.finish_call(finished).await,
                    None => self.in_flight.push(call),
                }
            }
        }
        Ok(false)
    }

    async fn log_in(&mut self, mut request: Envelope) -> Result<(), Disconnected> {
        let Some(auth) = request.auth.take() else {
            return self.respond(&failed(&request, &codes::REQUEST.into()), None).await;
        };

        let origin = Origin {
            protocol: "cmq-tcp",
            address: self.peer.address.map(|peer| peer.ip()),
            has_tls: self.peer.has_tls,
            request_id: CallId::number(request.request_id()),
        };
        let caller = match log_in(&auth, &self.keys, origin) {
            Ok(caller) => caller,
            Err(error) => {
                self.keys.log_failure(origin, &auth.secret_id, &error.text);
                return self.respond(&failed(&request, &error), None).await;
            }
        };

        self.peer.protection.for_client(caller.name());
        let _ = self.request_budget.set(self.budgets.requests(&caller));
        self.response_budget = self.budgets.responses(&caller);
        self.calls =
            Some(ClientCalls { cmq: self.cmq.clone(), caller, client: self.client.clone() });
        self.respond(&reply_to(&request), None).await
    }

    /// Waits for transaction checks for the producer on this connection.
    fn transaction_checks(&self) -> BoxFuture<'static, Vec<DueTransactionCheck>> {
        let ClientCalls { cmq, caller, .. } = match &self.calls {
            Some(calls) if !self.half_queues.is_empty() => calls.clone(),
            _ => return Box::pin(futures::future::pending()),
        };
        let queues: Vec<String> = self.half_queues.iter().cloned().collect();

        Box::pin(async move {
            let due_checks = cmq.transaction_checks(&caller, &queues).await.unwrap_or_default();
            if due_checks.is_empty() {
                sleep(CHECK_PAUSE).await;
            }
            due_checks
        })
    }

    async fn send_transaction_checks(
        &mut self,
        due_checks: Vec<DueTransactionCheck>,
    ) -> Result<(), Disconnected> {
        for DueTransactionCheck { queue, id } in due_checks {
            let query = Some(Query { queue_name: queue, msg_id: id });
            let envelope = Envelope { seqno: 0, cmd: cmd::QUERY, query, ..Envelope::default() };
            self.respond(&envelope, None).await?;
        }
        Ok(())
    }
}

/// Runs a call with a request of `bytes`. With a `refusal`, it only responds with that.
fn run_call(
    request: Envelope,
    calls: ClientCalls,
    bytes: usize,
    permit: Option<BudgetPermit>,
    refusal: Option<CmqError>,
) -> BoxFuture<'static, FinishedCall> {
    Box::pin(async move {
        let envelope = match &refusal {
            None => calls.handle(&request).await,
            Some(refusal) => failed(&request, refusal),
        };

        let half_queue = if envelope.result == Some(0) { half_queue(&request) } else { None };
        let is_oneway = request.is_oneway.is_some_and(|is_oneway| is_oneway != 0);
        let envelope = if is_oneway { None } else { Some(envelope) };
        FinishedCall { envelope, bytes, half_queue, permit }
    })
}

/// The queue to which a request sends half messages, if it does.
fn half_queue(request: &Envelope) -> Option<String> {
    match (&request.send, &request.batch_send) {
        (Some(send), _) if send.is_transaction == Some(1) => Some(send.queue_name.clone()),
        (_, Some(batch)) if batch.is_transaction == Some(1) => Some(batch.queue_name.clone()),
        _ => None,
    }
}

/// Reads the next request. If it exceeds the budget, only as much of it is kept as its refusal
/// needs.
async fn read_request(
    stream: &mut (impl AsyncRead + Unpin),
    budget: &OnceLock<Budget>,
) -> Result<Option<ChargedRequest>, Error> {
    let frame = frame::read(stream, IDLE_TIMEOUT, |head| reserve_frame(head, budget)).await?;
    let Some((body, permit)) = frame else { return Ok(None) };

    // The memory of the decoded request is charged before it is decoded.
    let envelope_type = SCHEMA.find(".cmq.Envelope");
    let decoding = envelope_type.and_then(|kind| kind.inspect(&body, 2 * MAX_ENVELOPE_BYTES));
    let is_too_large = decoding.is_none();
    if let Some(mut permit) = permit
        && let Some(decoding) = decoding
        && permit.grow(decoding.bytes)
    {
        let request = frame::envelope(body)?;
        return Ok(Some(ChargedRequest { request, charge: Ok(permit) }));
    }

    let refusal = if is_too_large {
        codes::UNREADABLE.about("request")
    } else {
        codes::THROTTLED.because(REQUEST_BUDGET_EXHAUSTED)
    };

    // Decoding a truncated request fails, but only after its number and its command, which come
    // first. The refusal needs nothing else.
    let mut request = Envelope::default();
    let _ = request.merge(&body[..body.len().min(MAX_LOGIN_BYTES)]);
    Ok(Some(ChargedRequest { request, charge: Err(refusal) }))
}

/// Returns the size of the envelope that follows `head`, and a permit for it if the budget allows.
/// Before the login there is no budget, and only small frames are accepted.
fn reserve_frame(
    head: [u8; HEAD_BYTES],
    budget: &OnceLock<Budget>,
) -> Result<(usize, Option<BudgetPermit>), Error> {
    match budget.get() {
        Some(budget) => {
            let length = frame::body_bytes(head, MAX_ENVELOPE_BYTES)?;
            Ok((length, budget.try_reserve(length + CALL_BYTES)))
        }
        None => {
            let length = frame::body_bytes(head, MAX_LOGIN_BYTES)?;
            Ok((length, Budget::new(usize::MAX).try_reserve(0)))
        }
    }
}

async fn read_requests(
    mut stream: impl AsyncRead + Unpin,
    request_budget: Arc<OnceLock<Budget>>,
    requests: mpsc::Sender<ChargedRequest>,
) {
    loop {
        match read_request(&mut stream, &request_budget).await {
            Ok(Some(request)) => {
                if requests.send(request).await.is_err() {
                    return;
                }
            }
            Ok(None) => return,
            Err(error) => {
                tracing::trace!(%error, "closing a CMQ TCP connection");
                return;
            }
        }
    }
}

async fn write_responses(
    mut stream: impl AsyncWrite + Unpin,
    mut queued: mpsc::Receiver<QueuedResponse>,
) {
    while let Some(QueuedResponse { frame, permit: _permit }) = queued.recv().await {
        let written = timeout(WRITE_STALL_TIMEOUT, async {
            stream.write_all(&frame).await?;
            stream.flush().await?;
            Ok::<(), Error>(())
        });
        if !matches!(written.await, Ok(Ok(()))) {
            return;
        }
    }

    // If this fails the client notices the end of the connection anyway.
    let _ = stream.shutdown().await;
}
