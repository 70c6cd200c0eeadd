//! Forwarded calls: one gRPC stream to a peer carries all of them, many in each write.
//!
//! ```text
//!  call ─> unsent ──burst──> stream ─> a task for each call ─┐
//!    ^       └─> sent <────────────────────── burst <────────┘   responses, in any order
//!    └─ dropped: an unsent call is forgotten, and a sent one is cancelled
//! ```
//!
//! An empty request is a ping. The peer answers it at once; see `congestion`.
//!
//! Invariant: a call fails as `Unreachable` only while it is unsent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures::{FutureExt as _, Stream, StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet, yield_now};
use tonic::Status;

use super::transport::TransportError;
use super::wire::CallFrame;
use crate::limits::MAX_FORWARDED_CALLS;

/// A burst (the frames of one write) is full at this size. Later calls stay unsent, and can still
/// be forgotten.
const MAX_BURST_BYTES: usize = 256 * 1024;
/// The calls and responses between two pings have at least this size. So a stream that carries
/// little costs few pings.
const BYTES_PER_PING: usize = 64 * 1024;

type Responder = oneshot::Sender<Result<Bytes, TransportError>>;
pub(super) type PendingResponse = oneshot::Receiver<Result<Bytes, TransportError>>;

/// The caller's end of a stream. Dropping it ends the stream.
pub(super) struct Multiplexer {
    calls: Arc<Calls>,
    task: AbortHandle,
}

/// The calls of one stream that have no response yet.
pub(super) struct Calls {
    address: String,
    state: Mutex<CallsState>,
}

#[derive(Default)]
struct CallsState {
    last_id: u64,
    unsent: BTreeMap<u64, (CallFrame, Responder)>,
    sent: BTreeMap<u64, Responder>,
    /// Sent calls whose callers are gone, and of which the peer has not been told.
    cancelled: Vec<u64>,
    bytes_since_ping: usize,
    /// The task that writes the stream, if it waits.
    writer: Option<Waker>,
    /// Why the stream has ended.
    end: Option<String>,
}

/// Forgets or cancels a call when it is dropped.
struct PendingCall<'a> {
    calls: &'a Calls,
    id: u64,
}

impl Multiplexer {
    /// Opens a stream with `open`, which takes the requests and returns the responses. It must not
    /// poll the requests before it is connected.
    pub(super) fn new<R, F>(
        address: &str,
        open: impl FnOnce(stream::BoxStream<'static, CallFrame>) -> F,
    ) -> Self
    where
        R: Stream<Item = Result<CallFrame, Status>> + Send + Unpin,
        F: Future<Output = Result<R, Status>> + Send + 'static,
    {
        let calls = Arc::new(Calls { address: address.to_owned(), state: Mutex::default() });
        let writer = Arc::clone(&calls);
        let reader = Arc::clone(&calls);
        let opened = open(in_bursts(stream::poll_fn(move |cx| writer.poll_request(cx))).boxed());

        let task = tercet_runtime::spawn(async move {
            let read = async {
                let mut responses = opened.await?;
                while let Some(response) = responses.next().await {
                    reader.respond(response?);
                }
                Ok::<(), Status>(())
            };
            let failure = read.await.err();
            reader.end(failure.as_ref().map_or("the peer has closed it", Status::message));
        });
        Self { calls, task: task.abort_handle() }
    }

    pub(super) fn calls(&self) -> Arc<Calls> {
        Arc::clone(&self.calls)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.calls.state.lock().end.is_some()
    }

    /// Sends a ping behind the present calls, if the stream has carried enough since the last one.
    pub(super) fn ping_if_due(&self) -> Option<PendingResponse> {
        let mut state = self.calls.state.lock();
        if state.end.is_some() || state.bytes_since_ping < BYTES_PER_PING {
            return None;
        }

        let (responder, response) = oneshot::channel();
        state.bytes_since_ping = 0;
        state.enqueue(CallFrame::default(), responder);
        Some(response)
    }
}

impl Drop for Multiplexer {
    fn drop(&mut self) {
        self.task.abort();
        self.calls.end("this node has closed it");
    }
}

impl Calls {
    /// Sends a request and waits for its response.
    pub(super) async fn call(&self, data: Bytes, cluster_id: u64) -> Result<Bytes, TransportError> {
        let (responder, response) = oneshot::channel();
        let pending = {
            let mut state = self.state.lock();
            if let Some(reason) = &state.end {
                return Err(self.unreachable(reason));
            }

            let frame = CallFrame { data, cluster_id, ..CallFrame::default() };
            PendingCall { calls: self, id: state.enqueue(frame, responder) }
        };

        let response = response.await;
        // The call is in neither map any more.
        std::mem::forget(pending);
        response.unwrap_or_else(|_| Err(self.broken("the call was lost")))
    }

    fn poll_request(&self, context: &Context<'_>) -> Poll<Option<CallFrame>> {
        let mut state = self.state.lock();
        if state.end.is_some() {
            return Poll::Ready(None);
        }

        if let Some(id) = state.cancelled.pop() {
            return Poll::Ready(Some(CallFrame { id, is_cancelled: true, ..CallFrame::default() }));
        }

        let Some((id, (frame, responder))) = state.unsent.pop_first() else {
            state.writer = Some(context.waker().clone());
            return Poll::Pending;
        };
        state.sent.insert(id, responder);
        Poll::Ready(Some(frame))
    }

    fn respond(&self, response: CallFrame) {
        let CallFrame { id, data, .. } = response;
        let responder = {
            let mut state = self.state.lock();
            state.bytes_since_ping += data.len();
            state.sent.remove(&id)
        };

        if let Some(responder) = responder {
            // The caller may be going away.
            let _ = responder.send(Ok(data));
        }
    }

    /// Fails all calls.
    fn end(&self, reason: &str) {
        let mut state = self.state.lock();
        state.end.get_or_insert_with(|| reason.to_owned());

        for (_, responder) in std::mem::take(&mut state.unsent).into_values() {
            let _ = responder.send(Err(self.unreachable(reason)));
        }
        for responder in std::mem::take(&mut state.sent).into_values() {
            let _ = responder.send(Err(self.broken(reason)));
        }
        state.wake_writer();
    }

    fn unreachable(&self, reason: &str) -> TransportError {
        TransportError::Unreachable { address: self.address.clone(), reason: reason.to_owned() }
    }

    fn broken(&self, reason: &str) -> TransportError {
        TransportError::Broken { address: self.address.clone(), reason: reason.to_owned() }
    }
}

impl CallsState {
    /// Gives a request its id, and returns that.
    fn enqueue(&mut self, frame: CallFrame, responder: Responder) -> u64 {
        self.last_id += 1;
        let id = self.last_id;
        self.bytes_since_ping += frame.data.len();

        self.unsent.insert(id, (CallFrame { id, ..frame }, responder));
        self.wake_writer();
        id
    }

    fn wake_writer(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        let mut state = self.calls.state.lock();
        if state.unsent.remove(&self.id).is_none() && state.sent.remove(&self.id).is_some() {
            state.cancelled.push(self.id);
            state.wake_writer();
        }
    }
}

/// The other end of a stream: runs each request with `run`, in a task of its own, and returns the
/// responses. When the requests end, or the responses are dropped, all calls are cancelled. No
/// request is read while the peer reads no responses. Once `closed` has completed, the stream ends
/// as soon as it has answered its calls.
pub(super) fn serve<F: Future<Output = Bytes> + Send + 'static>(
    mut requests: impl Stream<Item = Result<CallFrame, Status>> + Send + Unpin,
    run: impl Fn(CallFrame) -> F + Send,
    closed: impl Future<Output = ()> + Send,
) -> impl Stream<Item = CallFrame> + Send {
    let mut closed = Box::pin(closed);
    // A stream is opened for a call, which is answered even if `closed` has completed before.
    let mut has_request = false;
    let mut tasks = JoinSet::new();
    let mut running = BTreeMap::<u64, AbortHandle>::new();

    in_bursts(stream::poll_fn(move |context| {
        loop {
            match tasks.poll_join_next(context) {
                Poll::Ready(Some(Ok((id, data)))) => {
                    running.remove(&id);
                    return Poll::Ready(Some(CallFrame { id, data, ..CallFrame::default() }));
                }
                // It was cancelled, or has panicked and is cancelled at its caller's timeout.
                Poll::Ready(Some(Err(_))) => continue,
                Poll::Pending if tasks.len() >= MAX_FORWARDED_CALLS => return Poll::Pending,
                Poll::Ready(None) | Poll::Pending => {}
            }

            let request = match requests.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(request))) => request,
                Poll::Ready(_) => return Poll::Ready(None),
                Poll::Pending if has_request && tasks.is_empty() => {
                    return closed.poll_unpin(context).map(|()| None);
                }
                Poll::Pending => return Poll::Pending,
            };

            has_request = true;
            let id = request.id;
            if request.is_cancelled {
                if let Some(task) = running.remove(&id) {
                    task.abort();
                }
            } else if request.data.is_empty() {
                return Poll::Ready(Some(CallFrame { id, ..CallFrame::default() }));
            } else {
                running.insert(id, tasks.spawn(run(request).map(move |data| (id, data))));
            }
        }
    }))
}

/// Lets the other tasks run once after the first frame of a burst, so that their frames share its
/// write. tokio runs the most recently woken task first, which would write each frame by itself.
fn in_bursts(
    frames: impl Stream<Item = CallFrame> + Send + Unpin,
) -> impl Stream<Item = CallFrame> + Send {
    let bursts = stream::unfold(frames.fuse(), async |mut frames| {
        let first = frames.next().await?;
        let mut bytes = size_in_burst(&first);
        let mut burst = vec![first];

        yield_now().await;
        while bytes < MAX_BURST_BYTES
            && let Some(Some(frame)) = frames.next().now_or_never()
        {
            bytes += size_in_burst(&frame);
            burst.push(frame);
        }
        Some((stream::iter(burst), frames))
    });
    bursts.flatten()
}

/// An empty frame counts too, or a flood of pings would never fill a burst.
const fn size_in_burst(frame: &CallFrame) -> usize {
    size_of::<CallFrame>() + frame.data.len()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::{join_all, pending};
    use tokio::sync::mpsc;
    use tokio::time::{sleep, timeout};

    use super::*;

    /// A stream to a peer that answers `n` after `n` milliseconds, and reports each call that ends.
    fn connect(
        closed: impl Future<Output = ()> + Send + 'static,
    ) -> (Multiplexer, mpsc::UnboundedReceiver<Bytes>) {
        struct Report(mpsc::UnboundedSender<Bytes>, Bytes);
        impl Drop for Report {
            fn drop(&mut self) {
                let _ = self.0.send(self.1.clone());
            }
        }
        let (report, ended) = mpsc::unbounded_channel();
        let run = move |CallFrame { data, .. }| {
            let report = Report(report.clone(), data);
            async move {
                sleep(Duration::from_millis(report.1[0].into())).await;
                report.1.clone()
            }
        };
        let open = |requests: stream::BoxStream<'static, _>| async move {
            Ok(serve(requests.map(Ok), run, closed).map(Ok).boxed())
        };
        (Multiplexer::new("peer", open), ended)
    }

    #[tokio::test(start_paused = true)]
    async fn each_call_gets_its_own_response_and_a_slow_one_delays_none() {
        let (multiplexer, mut ended) = connect(pending());
        let calls = multiplexer.calls();
        let requests: Vec<Bytes> = (0..=u8::MAX).rev().map(|ms| vec![ms].into()).collect();
        let responses = join_all(requests.iter().map(|data| calls.call(data.clone(), 0))).await;
        assert_eq!(responses.into_iter().flatten().collect::<Vec<_>>(), requests);
        assert_eq!(ended.recv().await, Some(vec![0].into()));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_busy_stream_is_pinged_and_a_ping_waits_for_no_running_call() {
        let (multiplexer, _ended) = connect(pending());
        let calls = multiplexer.calls();
        calls.call(vec![1; 100].into(), 0).await.expect("a response");
        assert!(multiplexer.ping_if_due().is_none());

        let mut slow_call = Box::pin(calls.call(vec![200; BYTES_PER_PING].into(), 0));
        assert!(slow_call.as_mut().now_or_never().is_none());
        let ping = multiplexer.ping_if_due().expect("the stream is busy");
        assert!(matches!(timeout(Duration::from_millis(5), ping).await, Ok(Ok(Ok(_)))));
        assert!(multiplexer.ping_if_due().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_dropped_call_is_cancelled_or_never_sent() {
        let (multiplexer, mut ended) = connect(pending());
        let calls = multiplexer.calls();
        assert!(calls.call(vec![1].into(), 0).now_or_never().is_none());
        assert!(timeout(Duration::from_millis(5), calls.call(vec![200].into(), 0)).await.is_err());
        sleep(Duration::from_millis(5)).await;
        assert_eq!(ended.try_recv(), Ok(vec![200].into()));
        let state = calls.state.lock();
        assert!(state.unsent.is_empty() && state.sent.is_empty() && state.cancelled.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_call_that_was_not_sent_is_unreachable() {
        for is_connected in [false, true] {
            let open = move |mut requests: stream::BoxStream<'static, _>| async move {
                let read =
                    async { if is_connected { requests.next().await } else { pending().await } };
                let _ = timeout(Duration::from_secs(1), read).await;
                Err::<stream::Empty<_>, _>(Status::unavailable("gone"))
            };
            let multiplexer = Multiplexer::new("peer", open);
            let calls = multiplexer.calls();
            let first = calls.call(Bytes::new(), 0).await;
            assert_eq!(matches!(first, Err(TransportError::Broken { .. })), is_connected);
            let later = calls.call(Bytes::new(), 0).await;
            assert!(matches!(later, Err(TransportError::Unreachable { .. })));
            assert!(multiplexer.has_ended());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_has_closed_answers_and_then_ends_the_stream() {
        let (multiplexer, _ended) = connect(async {});
        assert!(multiplexer.calls().call(vec![9].into(), 0).await.is_ok());
        sleep(Duration::from_millis(1)).await;
        assert!(multiplexer.has_ended());
    }

    #[tokio::test(start_paused = true)]
    async fn calls_behind_a_full_burst_stay_unsent() {
        let open = |mut requests: stream::BoxStream<'static, _>| async move {
            requests.next().await;
            Err::<stream::Empty<_>, _>(Status::unavailable("gone"))
        };
        let multiplexer = Multiplexer::new("peer", open);
        let (calls, large) = (multiplexer.calls(), Bytes::from(vec![0; MAX_BURST_BYTES]));
        let (first, second) = tokio::join!(calls.call(large.clone(), 0), calls.call(large, 0));
        assert!(matches!(first, Err(TransportError::Broken { .. })));
        assert!(matches!(second, Err(TransportError::Unreachable { .. })));
    }

    #[tokio::test]
    async fn a_flood_of_pings_is_read_one_burst_at_a_time() {
        let mut pings = stream::repeat(CallFrame::default()).take(MAX_BURST_BYTES);
        let responses = serve(pings.by_ref().map(Ok), |_| pending(), pending());
        assert!(responses.boxed().next().await.is_some());
        assert!(pings.next().await.is_some(), "all pings were read for the first response");
    }

    #[tokio::test]
    async fn calls_that_are_ready_together_are_written_together() {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let items = in_bursts(stream::poll_fn(move |context| receiver.poll_recv(context)));
        let writer = tokio::spawn(async { items.ready_chunks(100).boxed().next().await });
        for id in 0..20 {
            let sender = sender.clone();
            tokio::spawn(async move { sender.send(CallFrame { id, ..CallFrame::default() }) });
        }
        assert_eq!(writer.await.ok().flatten().map(|write| write.len()), Some(20));
    }
}
