//! The stream of an HTTP connection. It releases a response's memory permit once the response is
//! written.
//!
//! Invariant: a flush is reported only after the socket has taken all that hyper had buffered.

use std::io::{Error, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::ResponseSlot;

/// A socket that reports its reads and its flushes.
pub(super) struct HttpStream<S> {
    stream: S,
    slot: ResponseSlot,
}

impl<S> HttpStream<S> {
    pub(super) const fn new(stream: S, slot: ResponseSlot) -> Self {
        Self { stream, slot }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HttpStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<(), Error>> {
        let filled_before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        if !self.slot.count_read(buffer.filled().len() - filled_before) {
            return Poll::Ready(Err(std::io::ErrorKind::OutOfMemory.into()));
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for HttpStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize, Error>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.slot.flushed();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), Error>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<Result<usize, Error>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, bytes)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::FutureExt as _;
    use http_body_util::BodyExt as _;

    use tercet_net::Budget;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufWriter, duplex};

    use super::HttpStream;
    use crate::api::http::{ResponseBody, ResponseSlot};

    #[tokio::test]
    async fn a_response_keeps_its_permit_until_the_socket_has_taken_it() {
        let (budget, slot) = (Budget::new(10), ResponseSlot::default());
        let mut body = ResponseBody::new(Bytes::from_static(b"ab"), budget.hold(2), slot.clone());
        assert!(body.frame().await.is_some());
        // The socket takes one byte at a time. `BufWriter` holds the rest, as a TLS stream does.
        let (socket, mut client) = duplex(1);
        let mut stream = HttpStream::new(BufWriter::new(socket), slot);
        stream.write_all(b"ab").await.expect("the bytes are buffered");
        assert!(stream.flush().now_or_never().is_none(), "the client has not read yet");
        assert_eq!(budget.used_bytes(), 2);
        let mut received = [0_u8; 2];
        tokio::try_join!(stream.flush(), client.read_exact(&mut received))
            .expect("the client reads");
        assert_eq!(budget.used_bytes(), 0);
    }
}
