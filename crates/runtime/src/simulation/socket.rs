//! TCP on the simulated network.
//!
//! ```text
//!  write ─> segments ─> carry: one task for each direction ─> the peer's buffer ─> read
//! ```

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use tokio::io::ReadBuf;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::network::{CONNECT_TIMEOUT, Network, Route, SEGMENT_TIMEOUT};
use super::process::Process;

/// A write waits while the peer has not read this much.
const WINDOW_BYTES: usize = 4 * 1024 * 1024;
/// One write accepts at most this much. Other connections use the link between two segments.
const MAX_SEGMENT_BYTES: usize = 16 * 1024;

/// The connections that wait for a listener.
#[derive(Clone, Debug)]
pub(super) struct Backlog {
    process: Process,
    connections: mpsc::UnboundedSender<SimulatedStream>,
}

impl Backlog {
    pub(super) fn is_open(&self) -> bool {
        !self.connections.is_closed() && !self.process.has_ended()
    }
}

#[derive(Debug)]
pub(crate) struct SimulatedListener {
    address: SocketAddr,
    connections: Mutex<mpsc::UnboundedReceiver<SimulatedStream>>,
}

impl SimulatedListener {
    pub(crate) fn bind(process: &Process, address: SocketAddr) -> io::Result<Self> {
        let network = process.host().network();
        if address.ip() != process.host().address() {
            return Err(ErrorKind::AddrNotAvailable.into());
        }
        if network.backlog(address).is_some() {
            return Err(ErrorKind::AddrInUse.into());
        }

        let (sender, receiver) = mpsc::unbounded_channel();
        network.set_backlog(address, Backlog { process: process.clone(), connections: sender });
        Ok(Self { address, connections: Mutex::new(receiver) })
    }

    pub(crate) const fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) async fn accept(&self) -> io::Result<SimulatedStream> {
        let stream = poll_fn(|context| self.connections.lock().poll_recv(context)).await;
        stream.ok_or_else(|| ErrorKind::ConnectionAborted.into())
    }
}

/// The bytes of one write.
struct Segment {
    bytes: Bytes,
    sent_at: Instant,
}

/// One end of a connection: the state that a kernel would keep.
#[derive(Debug, Default)]
pub(super) struct Endpoint(Mutex<EndpointState>);

#[derive(Debug, Default)]
struct EndpointState {
    /// It is `None` once nothing more may be written.
    segments: Option<mpsc::UnboundedSender<Segment>>,
    /// The written bytes that the peer has not read.
    unread_bytes: usize,
    received: VecDeque<Bytes>,
    /// The peer writes nothing after `received`.
    has_peer_finished: bool,
    /// Once there is one, nothing more is received.
    error: Option<ErrorKind>,
    /// The host has lost its power, so what it has not sent is never sent.
    is_lost: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Endpoint {
    /// Closes this end. What was written is still sent.
    pub(super) fn close(&self) {
        self.0.lock().received.clear();
        self.fail(ErrorKind::ConnectionAborted);
    }

    pub(super) fn lose(&self) {
        self.0.lock().is_lost = true;
        self.close();
    }

    fn fail(&self, error: ErrorKind) {
        let mut state = self.0.lock();
        state.error.get_or_insert(error);
        state.segments = None;
        wake(&mut state.reader);
        wake(&mut state.writer);
    }

    /// Receives bytes, or with `None` the end of the stream. Returns false if this end is closed.
    fn receive(&self, bytes: Option<Bytes>) -> bool {
        let mut state = self.0.lock();
        if state.error.is_some() {
            return false;
        }

        state.has_peer_finished = bytes.is_none();
        state.received.extend(bytes);
        wake(&mut state.reader);
        true
    }

    /// Records that the peer has read bytes.
    fn open_window(&self, bytes: usize) {
        let mut state = self.0.lock();
        state.unread_bytes -= bytes;
        wake(&mut state.writer);
    }
}

fn wake(task: &mut Option<Waker>) {
    if let Some(task) = task.take() {
        task.wake();
    }
}

/// One direction of a connection.
struct Pipe {
    network: Network,
    route: Route,
    sender: Arc<Endpoint>,
    receiver: Arc<Endpoint>,
}

impl Pipe {
    /// Delivers each segment that is written, and then the end of the stream.
    async fn carry(self, mut segments: mpsc::UnboundedReceiver<Segment>) {
        loop {
            let segment = segments.recv().await;
            let is_last = segment.is_none();
            match self.deliver(segment).await {
                Ok(()) if is_last => return,
                Ok(()) => {}
                Err(error) => return self.sender.fail(error),
            }
        }
    }

    async fn deliver(&self, segment: Option<Segment>) -> Result<(), ErrorKind> {
        let sent_at = segment.as_ref().map_or_else(Instant::now, |segment| segment.sent_at);
        let bytes = segment.map(|segment| segment.bytes);
        let length = bytes.as_ref().map_or(0, Bytes::len);
        self.network.transmit(self.route, length, sent_at, SEGMENT_TIMEOUT).await?;
        if self.sender.0.lock().is_lost {
            return Err(ErrorKind::ConnectionAborted);
        }

        let is_accepted = self.receiver.receive(bytes);
        // Without an acknowledgement nothing more is sent, and no reset arrives.
        self.network.pass(self.route.reversed(), 0, SEGMENT_TIMEOUT).await?;
        if is_accepted { Ok(()) } else { Err(ErrorKind::ConnectionReset) }
    }
}

/// One end of a connection, as its process uses it.
#[derive(Debug)]
pub(crate) struct SimulatedStream {
    process: Process,
    local: Arc<Endpoint>,
    peer: Arc<Endpoint>,
    peer_address: SocketAddr,
}

impl SimulatedStream {
    pub(crate) async fn connect(process: &Process, address: SocketAddr) -> io::Result<Self> {
        let network = process.host().network();
        let from = SocketAddr::new(process.host().address(), network.client_port());
        let route = Route { from, to: address };
        for direction in [route, route.reversed()] {
            match network.transmit(direction, 0, Instant::now(), CONNECT_TIMEOUT).await {
                Ok(()) => {}
                Err(ErrorKind::ConnectionReset) => return Err(ErrorKind::ConnectionRefused.into()),
                Err(error) => return Err(error.into()),
            }
        }

        let backlog = network.backlog(address).ok_or(ErrorKind::ConnectionRefused)?;
        let client = Arc::default();
        let server = Arc::default();
        let accepted = Self::open(&backlog.process, route.reversed(), &server, &client);
        backlog.connections.send(accepted).map_err(|_| ErrorKind::ConnectionRefused)?;
        Ok(Self::open(process, route, &client, &server))
    }

    fn open(process: &Process, route: Route, local: &Arc<Endpoint>, peer: &Arc<Endpoint>) -> Self {
        let (sender, segments) = mpsc::unbounded_channel();
        local.0.lock().segments = Some(sender);
        let pipe = Pipe {
            network: process.host().network().clone(),
            route,
            sender: Arc::clone(local),
            receiver: Arc::clone(peer),
        };

        // This is the work of the host, so it goes on while the process is paused or has ended.
        tokio::spawn(pipe.carry(segments));
        process.add_socket(local);

        Self {
            process: process.clone(),
            local: Arc::clone(local),
            peer: Arc::clone(peer),
            peer_address: route.to,
        }
    }

    pub(crate) const fn peer_address(&self) -> SocketAddr {
        self.peer_address
    }

    pub(crate) fn poll_peek(
        &self,
        context: &Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<usize>> {
        ready!(self.process.poll_running(context));
        let mut state = self.local.0.lock();
        if state.received.is_empty() && !state.has_peer_finished {
            state.reader = Some(context.waker().clone());
            return match state.error {
                Some(error) => Poll::Ready(Err(error.into())),
                None => Poll::Pending,
            };
        }

        let room = buffer.remaining();
        for bytes in &state.received {
            buffer.put_slice(&bytes[..bytes.len().min(buffer.remaining())]);
        }
        Poll::Ready(Ok(room - buffer.remaining()))
    }

    pub(crate) fn poll_read(
        &self,
        context: &Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let length = ready!(self.poll_peek(context, buffer))?;

        let mut state = self.local.0.lock();
        let mut left = length;
        while let Some(first) = state.received.front_mut() {
            if first.len() > left {
                first.advance(left);
                break;
            }
            left -= first.len();
            state.received.pop_front();
        }

        self.peer.open_window(length);
        Poll::Ready(Ok(()))
    }

    pub(crate) fn poll_write(
        &self,
        context: &Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.process.poll_running(context));
        let mut state = self.local.0.lock();
        let Some(segments) = state.segments.clone() else {
            return Poll::Ready(Err(state.error.unwrap_or(ErrorKind::BrokenPipe).into()));
        };
        if state.unread_bytes >= WINDOW_BYTES {
            state.writer = Some(context.waker().clone());
            return Poll::Pending;
        }

        let mut bytes = Vec::new();
        for slice in slices {
            bytes.extend_from_slice(&slice[..slice.len().min(MAX_SEGMENT_BYTES - bytes.len())]);
        }

        let length = bytes.len();
        if length > 0 {
            state.unread_bytes += length;
            let segment = Segment { bytes: bytes.into(), sent_at: Instant::now() };
            segments.send(segment).map_err(|_| ErrorKind::BrokenPipe)?;
        }
        Poll::Ready(Ok(length))
    }

    pub(crate) fn poll_shutdown(&self, context: &Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.process.poll_running(context));
        self.local.0.lock().segments = None;
        Poll::Ready(Ok(()))
    }
}

impl Drop for SimulatedStream {
    fn drop(&mut self) {
        self.local.close();
    }
}
