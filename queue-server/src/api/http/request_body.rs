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

/// Time for a body to arrive.
const READ_MAX: Duration = Duration::from_secs(10);
/// Time for the body of a refused request.
const DISCARD_MAX: Duration = Duration::from_secs(1);
/// Bytes of all bodies in memory.
const HELD_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Bytes of unauthenticated bodies from one address.
const UNCHECKED_BYTES_MAX: usize = HELD_BYTES_MAX / 8;
/// A body that is too large is read up to this multiple of the limit before its connection closes.
const DRAIN_FACTOR: usize = 4;

const _: () = assert!(HELD_BYTES_MAX < u32::MAX as usize);

/// Why a body was not read. The connection cannot be used after that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BodyReadError {
    #[error("the request is too large")]
    TooLarge,
    #[error("the request was cut off, or did not arrive in time")]
    Incomplete,
    #[error("too many requests of this address are incomplete")]
    AddressLimit,
}

/// The memory for bodies.
pub(crate) struct BodyBuffers {
    budget: Arc<Semaphore>,
    unchecked: PerIpLimiter,
    within: Duration,
    bytes_max: usize,
}

/// A body, with its permit for the memory.
pub(crate) struct RequestBody {
    pub(crate) bytes: Bytes,
    pub(crate) held: Option<OwnedSemaphorePermit>,
    /// Its permit from the limit for the client's address.
    _unchecked: PerIpPermit,
}

impl RequestBody {
    /// Ends the count against the address. The permit for the memory remains.
    pub(crate) fn into_checked(self) -> (Bytes, Option<OwnedSemaphorePermit>) {
        (self.bytes, self.held)
    }
}

impl BodyBuffers {
    /// `bytes_max`: of one body.
    pub(crate) fn new(bytes_max: usize) -> Self {
        let budget = Arc::new(Semaphore::new(HELD_BYTES_MAX));
        let unchecked = PerIpLimiter::new(UNCHECKED_BYTES_MAX, true);
        Self { budget, unchecked, within: READ_MAX, bytes_max }
    }

    /// Reads a body to its end.
    pub(crate) async fn read(
        &self,
        peer: IpAddr,
        body: Body,
    ) -> Result<RequestBody, BodyReadError> {
        let unchecked = self.unchecked.enter(peer).ok_or(BodyReadError::AddressLimit)?;
        let whole = timeout(self.within, self.collect(unchecked, body)).await;
        whole.unwrap_or(Err(BodyReadError::Incomplete))
    }

    /// Bytes of the budget that are in use.
    #[cfg(test)]
    pub(crate) fn held_bytes(&self) -> usize {
        HELD_BYTES_MAX - self.budget.available_permits()
    }

    /// Drops the body of a refused request as it arrives, for a short time.
    pub(crate) async fn discard(&self, body: Body) {
        let _ = timeout(DISCARD_MAX, drain(body.into_data_stream(), self.bytes_max)).await;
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
            if bytes.len() + frame.len() > self.bytes_max {
                drop((bytes, held));
                drain(frames, self.bytes_max).await;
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

/// Reads on for a while, so that the client gets the response instead of a reset connection.
async fn drain(mut frames: axum::body::BodyDataStream, bytes_max: usize) {
    let mut bytes = bytes_max;
    while let Some(Ok(frame)) = frames.next().await {
        bytes += frame.len();
        if bytes > DRAIN_FACTOR * bytes_max {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const BYTES_MAX: usize = 3 * 1024 * 1024;
    const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    #[tokio::test]
    async fn a_body_is_read_whole_and_its_budget_given_back() {
        let buffers = BodyBuffers::new(BYTES_MAX);
        let whole = buffers.read(HERE, Body::from("a=1")).await.expect("it is small");
        assert_eq!(
            (&whole.bytes[..], buffers.budget.available_permits()),
            (&b"a=1"[..], HELD_BYTES_MAX - 3)
        );
        drop(whole);
        assert_eq!(buffers.budget.available_permits(), HELD_BYTES_MAX);
    }

    #[tokio::test]
    async fn a_body_that_is_too_large_is_refused_and_holds_nothing() {
        let buffers = BodyBuffers::new(BYTES_MAX);
        let refused = buffers.read(HERE, Body::from(vec![b'x'; BYTES_MAX + 1])).await;
        assert_eq!(refused.err(), Some(BodyReadError::TooLarge));
        assert_eq!(buffers.budget.available_permits(), HELD_BYTES_MAX);
    }

    #[tokio::test]
    async fn a_body_that_does_not_come_is_given_up() {
        let stream = futures::stream::pending::<Result<Bytes, std::io::Error>>();
        let buffers = BodyBuffers { within: Duration::ZERO, ..BodyBuffers::new(BYTES_MAX) };
        let refused = buffers.read(HERE, Body::from_stream(stream)).await;
        assert_eq!(refused.err(), Some(BodyReadError::Incomplete));
    }

    #[tokio::test]
    async fn one_address_cannot_hold_the_room_of_all_before_it_has_shown_a_signature() {
        let buffers = BodyBuffers::new(BYTES_MAX);
        let post = |peer| buffers.read(peer, Body::from(vec![b'x'; BYTES_MAX]));
        let mut held = Vec::new();
        while let Ok(whole) = post(HERE).await {
            held.push(whole);
        }
        assert!(held.len() >= 8 && held.len() * BYTES_MAX <= UNCHECKED_BYTES_MAX);
        assert!(post(IpAddr::from([10, 0, 0, 1])).await.is_ok());
        held.pop();
        assert!(post(HERE).await.is_ok());
    }
}
