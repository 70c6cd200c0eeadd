//! Reads the bodies of requests within limits of time, size, and memory for all connections. Until
//! its signature is checked, a request also counts against the limit of its client's address.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use tls::{PerIpLimiter, PerIpPermit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// Timeout for reading a whole body.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the body of a refused request is read and discarded.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes of all bodies in memory.
const MAX_BUFFERED_BYTES: usize = 256 * 1024 * 1024;
/// Bytes of unauthenticated bodies from one address.
const MAX_UNAUTHENTICATED_BYTES_PER_IP: usize = MAX_BUFFERED_BYTES / 8;
/// A body that is too large is read up to this multiple of the limit before its connection closes.
const DRAIN_FACTOR: usize = 4;

const _: () = assert!(MAX_BUFFERED_BYTES < u32::MAX as usize);

/// Why a body was not read. The connection cannot be used after that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BodyReadError {
    #[error("the request is too large")]
    TooLarge,
    #[error("the request was cut off, or did not arrive in time")]
    Incomplete,
    #[error("too many requests from this address are incomplete")]
    AddressLimit,
}

/// The memory for bodies.
pub(crate) struct BodyBuffers {
    budget: Arc<Semaphore>,
    unchecked: PerIpLimiter,
    read_timeout: Duration,
    max_bytes: usize,
}

/// A body, with its permit for the memory.
pub(crate) struct RequestBody {
    pub(crate) bytes: Bytes,
    pub(crate) held: Option<OwnedSemaphorePermit>,
    /// Its permit from the limit for the client's address.
    _unchecked: PerIpPermit,
}

impl RequestBody {
    /// Releases the per-address permit once the request is authenticated. The memory permit
    /// remains.
    pub(crate) fn into_checked(self) -> (Bytes, Option<OwnedSemaphorePermit>) {
        (self.bytes, self.held)
    }
}

impl BodyBuffers {
    /// `max_bytes` is the size limit of one body.
    pub(crate) fn new(max_bytes: usize) -> Self {
        let budget = Arc::new(Semaphore::new(MAX_BUFFERED_BYTES));
        let unchecked = PerIpLimiter::new(MAX_UNAUTHENTICATED_BYTES_PER_IP, true);
        Self { budget, unchecked, read_timeout: READ_TIMEOUT, max_bytes }
    }

    /// Reads a body to its end.
    pub(crate) async fn read(
        &self,
        peer: IpAddr,
        body: Body,
    ) -> Result<RequestBody, BodyReadError> {
        let unchecked = self.unchecked.enter(peer).ok_or(BodyReadError::AddressLimit)?;
        let whole = timeout(self.read_timeout, self.collect(unchecked, body)).await;
        whole.unwrap_or(Err(BodyReadError::Incomplete))
    }

    /// Bytes of the budget that are in use.
    #[cfg(test)]
    pub(crate) fn held_bytes(&self) -> usize {
        MAX_BUFFERED_BYTES - self.budget.available_permits()
    }

    /// Drops the body of a refused request as it arrives, for a short time.
    pub(crate) async fn discard(&self, body: Body) {
        let _ = timeout(DISCARD_TIMEOUT, drain(body.into_data_stream(), self.max_bytes)).await;
    }

    async fn collect(
        &self,
        mut unchecked: PerIpPermit,
        body: Body,
    ) -> Result<RequestBody, BodyReadError> {
        let (mut bytes, mut held) = (BytesMut::new(), None::<OwnedSemaphorePermit>);
        let mut frames = body.into_data_stream();
        while let Some(frame) = frames.next().await {
            let frame = frame.map_err(|_| BodyReadError::Incomplete)?;
            if bytes.len() + frame.len() > self.max_bytes {
                drop((bytes, held));
                drain(frames, self.max_bytes).await;
                return Err(BodyReadError::TooLarge);
            }
            if !unchecked.grow(frame.len()) {
                return Err(BodyReadError::AddressLimit);
            }
            let permits = u32::try_from(frame.len()).map_err(|_| BodyReadError::TooLarge)?;
            let more = Arc::clone(&self.budget).acquire_many_owned(permits).await;
            let more = more.map_err(|_| BodyReadError::Incomplete)?;
            match &mut held {
                Some(held) => held.merge(more),
                None => held = Some(more),
            }
            bytes.extend_from_slice(&frame);
        }
        Ok(RequestBody { bytes: bytes.freeze(), held, _unchecked: unchecked })
    }
}

/// Reads and discards the rest of a body up to a limit, so that the client gets the response
/// instead of a reset connection.
async fn drain(mut frames: axum::body::BodyDataStream, max_bytes: usize) {
    let mut bytes = max_bytes;
    while let Some(Ok(frame)) = frames.next().await {
        bytes += frame.len();
        if bytes > DRAIN_FACTOR * max_bytes {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const MAX_BYTES: usize = 3 * 1024 * 1024;
    const CLIENT_IP: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    #[tokio::test]
    async fn a_body_is_read_whole_and_its_budget_given_back() {
        let buffers = BodyBuffers::new(MAX_BYTES);
        let whole = buffers.read(CLIENT_IP, Body::from("a=1")).await.expect("it is small");
        assert_eq!(
            (&whole.bytes[..], buffers.budget.available_permits()),
            (&b"a=1"[..], MAX_BUFFERED_BYTES - 3)
        );
        drop(whole);
        assert_eq!(buffers.budget.available_permits(), MAX_BUFFERED_BYTES);
    }

    #[tokio::test]
    async fn a_body_that_is_too_large_is_refused_and_holds_nothing() {
        let buffers = BodyBuffers::new(MAX_BYTES);
        let refused = buffers.read(CLIENT_IP, Body::from(vec![b'x'; MAX_BYTES + 1])).await;
        assert_eq!(refused.err(), Some(BodyReadError::TooLarge));
        assert_eq!(buffers.budget.available_permits(), MAX_BUFFERED_BYTES);
    }

    #[tokio::test]
    async fn a_body_that_never_arrives_times_out() {
        let stream = futures::stream::pending::<Result<Bytes, std::io::Error>>();
        let buffers = BodyBuffers { read_timeout: Duration::ZERO, ..BodyBuffers::new(MAX_BYTES) };
        let refused = buffers.read(CLIENT_IP, Body::from_stream(stream)).await;
        assert_eq!(refused.err(), Some(BodyReadError::Incomplete));
    }

    #[tokio::test]
    async fn unauthenticated_bodies_from_one_address_cannot_exhaust_the_budget() {
        let buffers = BodyBuffers::new(MAX_BYTES);
        let post = |peer| buffers.read(peer, Body::from(vec![b'x'; MAX_BYTES]));
        let mut held = Vec::new();
        while let Ok(whole) = post(CLIENT_IP).await {
            held.push(whole);
        }
        assert!(held.len() >= 8 && held.len() * MAX_BYTES <= MAX_UNAUTHENTICATED_BYTES_PER_IP);
        assert!(post(IpAddr::from([10, 0, 0, 1])).await.is_ok());
        held.pop();
        assert!(post(CLIENT_IP).await.is_ok());
    }
}
