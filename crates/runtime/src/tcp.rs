//! TCP sockets of the operating system, or of the simulated network.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd as _, RawFd};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpSocket, ToSocketAddrs};

#[cfg(feature = "simulation")]
use crate::simulation::{Process, SimulatedListener, SimulatedStream};

/// A socket that accepts connections.
#[derive(Debug)]
pub struct TcpListener(ListenerKind);

#[derive(Debug)]
enum ListenerKind {
    System(tokio::net::TcpListener),
    #[cfg(feature = "simulation")]
    Simulated(SimulatedListener),
}

impl TcpListener {
    /// Listens on an address. Up to `backlog` connections wait until they are accepted. Fails if
    /// the address is in use or cannot be bound.
    pub fn bind(address: SocketAddr, backlog: u32) -> io::Result<Self> {
        #[cfg(feature = "simulation")]
        if let Some(process) = Process::current() {
            return Ok(Self(ListenerKind::Simulated(SimulatedListener::bind(&process, address)?)));
        }

        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        Ok(socket.listen(backlog)?.into())
    }

    /// The next connection, and the address of its peer.
    ///
    /// Fails if the process may open no more files, or if the peer has aborted the connection. The
    /// listener can still be used then.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match &self.0 {
            ListenerKind::System(listener) => {
                let (stream, peer) = listener.accept().await?;
                Ok((stream.into(), peer))
            }
            #[cfg(feature = "simulation")]
            ListenerKind::Simulated(listener) => {
                let stream = listener.accept().await?;
                let peer = stream.peer_address();
                Ok((TcpStream(StreamKind::Simulated(stream)), peer))
            }
        }
    }

    /// The address that the socket is bound to. Fails only if `getsockname` does.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            ListenerKind::System(listener) => listener.local_addr(),
            #[cfg(feature = "simulation")]
            ListenerKind::Simulated(listener) => Ok(listener.address()),
        }
    }
}

impl From<tokio::net::TcpListener> for TcpListener {
    fn from(listener: tokio::net::TcpListener) -> Self {
        Self(ListenerKind::System(listener))
    }
}

/// A connection.
#[derive(Debug)]
pub struct TcpStream(StreamKind);

#[derive(Debug)]
enum StreamKind {
    System(tokio::net::TcpStream),
    #[cfg(feature = "simulation")]
    Simulated(SimulatedStream),
}

impl TcpStream {
    /// Connects to an address. In a simulation it must not be a host name. Fails if the address
    /// cannot be resolved or reached.
    pub async fn connect(address: impl ToSocketAddrs) -> io::Result<Self> {
        #[cfg(feature = "simulation")]
        if let Some(process) = Process::current() {
            let address = tokio::net::lookup_host(address).await?.next();
            let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
            let stream = Box::pin(SimulatedStream::connect(&process, address)).await?;
            return Ok(Self(StreamKind::Simulated(stream)));
        }
        Ok(tokio::net::TcpStream::connect(address).await?.into())
    }

    /// The address of the other end. Fails if that has disconnected.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            StreamKind::System(stream) => stream.peer_addr(),
            #[cfg(feature = "simulation")]
            StreamKind::Simulated(stream) => Ok(stream.peer_address()),
        }
    }

    /// The number of the socket's file descriptor. A simulated socket has none.
    #[must_use]
    pub fn descriptor(&self) -> Option<RawFd> {
        match &self.0 {
            StreamKind::System(stream) => Some(stream.as_raw_fd()),
            #[cfg(feature = "simulation")]
            StreamKind::Simulated(_) => None,
        }
    }

    /// Sends each write at once, without Nagle's algorithm. Fails if the system refuses
    /// `TCP_NODELAY`, as some do once the peer has reset the connection.
    pub fn set_nodelay(&self) -> io::Result<()> {
        match &self.0 {
            StreamKind::System(stream) => stream.set_nodelay(true),
            #[cfg(feature = "simulation")]
            StreamKind::Simulated(_) => Ok(()),
        }
    }

    /// Copies received bytes without consuming them, and returns their number. Fails if the
    /// connection is broken. The end of the stream is `Ok(0)`.
    pub fn poll_peek(
        &self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<usize>> {
        match &self.0 {
            StreamKind::System(stream) => stream.poll_peek(context, buffer),
            #[cfg(feature = "simulation")]
            StreamKind::Simulated(stream) => stream.poll_peek(context, buffer),
        }
    }
}

impl From<tokio::net::TcpStream> for TcpStream {
    fn from(stream: tokio::net::TcpStream) -> Self {
        Self(StreamKind::System(stream))
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.0 {
            StreamKind::System(stream) => Pin::new(stream).poll_read(context, buffer),
            #[cfg(feature = "simulation")]
            StreamKind::Simulated(stream) => stream.poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.0 {
            StreamKind::System(stream) => Pin::new(stream).poll_write(context, bytes),
            #[cfg(feature = "simulation")]
            StreamKind::Simulated(stream) => stream.poll_write(context, &[IoSlice::new(bytes)]),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.0 {
            StreamKind::System(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            #[cfg(feature = "simulation")]
            StreamKind::Simulated(stream) => stream.poll_write(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// A socket has no buffer of its own.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            StreamKind::System(stream) => Pin::new(stream).poll_shutdown(context),
            #[cfg(feature = "simulation")]
            StreamKind::Simulated(stream) => stream.poll_shutdown(context),
        }
    }
}
