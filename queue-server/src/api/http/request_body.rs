//! Reads the bodies of HTTP requests within limits of time, size and memory.
//!
//! The signatures of SQS and CMQ cover the body, so the caller is unknown while the body is read.
//! The memory is therefore limited for each client address. After the signature check, those APIs
//! count the body against the budget of its key pair instead (see `api/budget.rs`).
//!
//! Behind a load balancer many clients have one address. So a body that finds no room evicts the
//! oldest unfinished one of its address: a stranger's bodies wait, and honest ones arrive at once.

use std::collections::BTreeMap;
use std::error::Error;
use std::iter::successors;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use bytes::{Bytes, BytesMut};
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use tercet_net::{BudgetPermit, SharedBudget};
use tokio::time::timeout;

/// Timeout for reading a whole body.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the body of a refused request is read and discarded.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes of all bodies in one [`BodyBuffers`].
const MAX_BUFFERED_BYTES: usize = 256 * 1024 * 1024;
/// How much of that total one client address may use.
const MAX_BUFFERED_BYTES_PER_IP: usize = MAX_BUFFERED_BYTES / 8;
/// A body up to this size is read even if the budget is exhausted. Behind a load balancer all
/// clients share one address, so a stranger's unfinished bodies would otherwise stop every call.
const SMALL_BODY_BYTES: usize = 8 * 1024;
/// At most this multiple of the size limit is discarded from a refused body.
const DRAIN_FACTOR: usize = 3;

/// Why a body was not read. The connection cannot be used after that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BodyReadError {
    #[error("the request is too large")]
    TooLarge,
    #[error("the request was cut off, or did not arrive in time")]
    Incomplete,
    #[error("too many requests are incomplete; retry later")]
    BudgetExhausted,
}

/// The memory for the bodies that one API is reading.
pub(crate) struct BodyBuffers {
    budget: SharedBudget,
    /// The bodies above [`SMALL_BODY_BYTES`] that are arriving, by address and then by age.
    unfinished: Mutex<BTreeMap<(IpAddr, u64), PartialBody>>,
    last_number: AtomicU64,
    read_timeout: Duration,
    max_bytes: usize,
}

/// The part of a body that has arrived. It is `None` after an eviction.
type PartialBody = Arc<Mutex<Option<(BytesMut, BudgetPermit)>>>;

/// Lists a body as unfinished until it is dropped.
struct Unfinished<'a>(&'a BodyBuffers, (IpAddr, u64));

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        self.0.unfinished.lock().remove(&self.1);
    }
}

/// A complete body. Unless it is known to be small, it counts against the limit of its client's
/// address until `permit` is dropped.
pub(crate) struct RequestBody {
    pub(crate) bytes: Bytes,
    pub(crate) permit: Option<BudgetPermit>,
}

impl BodyBuffers {
    /// `max_bytes` is the size limit of one body.
    pub(crate) fn new(max_bytes: usize) -> Self {
        let budget = SharedBudget::new(MAX_BUFFERED_BYTES, MAX_BUFFERED_BYTES_PER_IP);
        Self {
            budget,
            unfinished: Mutex::default(),
            last_number: AtomicU64::new(0),
            read_timeout: READ_TIMEOUT,
            max_bytes,
        }
    }

    /// Reads a body to its end.
    pub(crate) async fn read(
        &self,
        peer: IpAddr,
        body: Body,
    ) -> Result<RequestBody, BodyReadError> {
        let max_small_bytes = SMALL_BODY_BYTES.min(self.max_bytes) as u64;
        let result = if body.size_hint().upper().is_some_and(|bytes| bytes <= max_small_bytes) {
            timeout(self.read_timeout, collect_small(body)).await
        } else {
            timeout(self.read_timeout, self.collect(peer, body).boxed()).await
        };
        result.unwrap_or(Err(BodyReadError::Incomplete))
    }

    /// Bytes of the budget that are in use.
    #[cfg(test)]
    pub(crate) fn held_bytes(&self) -> usize {
        self.budget.whole().used_bytes()
    }

    /// Drops the body of a refused request as it arrives, for a short time. Returns whether it has
    /// ended, so that the connection can be reused.
    pub(crate) async fn discard(&self, body: Body) -> bool {
        timeout(DISCARD_TIMEOUT, drain(body.into_data_stream(), self.max_bytes)).await == Ok(true)
    }

    async fn collect(&self, peer: IpAddr, body: Body) -> Result<RequestBody, BodyReadError> {
        let permit = BudgetPermit::empty(&self.budget.of_address(Some(peer)));
        let partial: PartialBody = Arc::new(Mutex::new(Some((BytesMut::new(), permit))));
        let key = (peer, self.last_number.fetch_add(1, Ordering::Relaxed));
        let (mut frames, mut length, mut listed) = (body.into_data_stream(), 0, None);
        let refusal = loop {
            let Some(frame) = frames.next().await else {
                let (bytes, permit) =
                    partial.lock().take().ok_or(BodyReadError::BudgetExhausted)?;
                return Ok(RequestBody { bytes: bytes.freeze(), permit: Some(permit) });
            };
            let frame = frame.map_err(|error| cause_of(&error))?;
            length += frame.len();
            if length > self.max_bytes {
                break BodyReadError::TooLarge;
            }
            if length > SMALL_BODY_BYTES && listed.is_none() {
                self.unfinished.lock().insert(key, Arc::clone(&partial));
                listed = Some(Unfinished(self, key));
            }
            if !self.append(&partial, key, &frame) {
                break BodyReadError::BudgetExhausted;
            }
        };
        drop((partial, listed));
        drain(frames, self.max_bytes).await;
        Err(refusal)
    }

    /// Returns `false` if the body was evicted, or finds no room. It evicts only older bodies, so two
    /// never wait for each other's locks.
    fn append(&self, partial: &PartialBody, key: (IpAddr, u64), frame: &[u8]) -> bool {
        let mut partial = partial.lock();
        let Some((bytes, permit)) = partial.as_mut() else { return false };
        while !permit.grow(frame.len()) && bytes.len() + frame.len() > SMALL_BODY_BYTES {
            let oldest = self.unfinished.lock().extract_if((key.0, 0)..key, |_, _| true).next();
            let Some((_, oldest)) = oldest else { return false };
            oldest.lock().take();
        }
        bytes.extend_from_slice(frame);
        true
    }
}

/// Reads a small body. One that arrives in one piece is not copied.
async fn collect_small(body: Body) -> Result<RequestBody, BodyReadError> {
    let (mut frames, mut bytes) = (body.into_data_stream(), Bytes::new());
    while let Some(frame) = frames.next().await {
        let frame = frame.map_err(|error| cause_of(&error))?;
        bytes = if bytes.is_empty() { frame } else { [bytes, frame].concat().into() };
    }
    Ok(RequestBody { bytes, permit: None })
}

/// Why a body has failed. The SQS API reads some bodies before it passes them to CMQ. If that read
/// fails, the body that CMQ gets fails with the same [`BodyReadError`].
fn cause_of(error: &(dyn Error + 'static)) -> BodyReadError {
    successors(Some(error), |&error| error.source())
        .find_map(|error| error.downcast_ref::<BodyReadError>().copied())
        .unwrap_or(BodyReadError::Incomplete)
}

/// Reads and discards the rest of a body up to a limit, so that the client gets the response
/// instead of a reset connection. Returns whether the body has ended.
async fn drain(mut frames: axum::body::BodyDataStream, max_bytes: usize) -> bool {
    let mut discarded_bytes = 0;
    while let Some(frame) = frames.next().await {
        let Ok(frame) = frame else { return false };
        discarded_bytes += frame.len();
        if discarded_bytes > DRAIN_FACTOR * max_bytes {
            return false;
        }
    }
    true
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
        let text = "a".repeat(SMALL_BODY_BYTES + 1);
        let body = buffers.read(CLIENT_IP, Body::from(text.clone())).await.expect("it fits");
        assert_eq!((&body.bytes[..], buffers.held_bytes()), (text.as_bytes(), text.len()));
        drop(body);
        assert_eq!(buffers.held_bytes(), 0);
    }

    #[tokio::test]
    async fn a_body_that_is_too_large_is_refused_and_holds_nothing() {
        let buffers = BodyBuffers::new(MAX_BYTES);
        let refused = buffers.read(CLIENT_IP, Body::from(vec![b'x'; MAX_BYTES + 1])).await;
        assert_eq!(refused.err(), Some(BodyReadError::TooLarge));
        assert_eq!(buffers.held_bytes(), 0);
    }

    #[tokio::test]
    async fn a_body_that_never_arrives_times_out() {
        let stream = futures::stream::pending::<Result<Bytes, std::io::Error>>();
        let buffers = BodyBuffers { read_timeout: Duration::ZERO, ..BodyBuffers::new(MAX_BYTES) };
        let refused = buffers.read(CLIENT_IP, Body::from_stream(stream)).await;
        assert_eq!(refused.err(), Some(BodyReadError::Incomplete));
    }

    #[tokio::test]
    async fn a_body_that_failed_in_an_earlier_read_keeps_its_error() {
        let frames = futures::stream::iter([Err::<Bytes, _>(BodyReadError::BudgetExhausted)]);
        let refused = BodyBuffers::new(MAX_BYTES).read(CLIENT_IP, Body::from_stream(frames)).await;
        assert_eq!(refused.err(), Some(BodyReadError::BudgetExhausted));
    }

    #[tokio::test]
    async fn unfinished_bodies_give_way_to_a_new_one_of_their_address() {
        let buffers = BodyBuffers::new(MAX_BYTES);
        let unfinished = || {
            let start = futures::stream::iter([Ok::<_, BodyReadError>(vec![b'x'; MAX_BYTES - 1])]);
            buffers.read(CLIENT_IP, Body::from_stream(start.chain(futures::stream::pending())))
        };
        let mut strangers = Box::pin(futures::future::join_all((0..20).map(|_| unfinished())));
        assert!(futures::poll!(&mut strangers).is_pending());
        assert!(buffers.read(CLIENT_IP, Body::from(vec![b'x'; MAX_BYTES])).await.is_ok());
        assert!(buffers.held_bytes() <= MAX_BUFFERED_BYTES_PER_IP);
        drop(strangers);
        assert!(buffers.held_bytes() == 0 && buffers.unfinished.lock().is_empty());
    }

    #[tokio::test]
    async fn unauthenticated_bodies_from_one_address_cannot_exhaust_the_budget() {
        let buffers = BodyBuffers::new(MAX_BYTES);
        let post = |peer| buffers.read(peer, Body::from(vec![b'x'; MAX_BYTES]));
        let mut bodies = Vec::new();
        while let Ok(body) = post(CLIENT_IP).await {
            bodies.push(body);
        }
        assert!(bodies.len() >= 8 && bodies.len() * MAX_BYTES <= MAX_BUFFERED_BYTES_PER_IP);
        assert!(post(IpAddr::from([10, 0, 0, 1])).await.is_ok());
        let rest = buffers.budget.of_address(Some(CLIENT_IP));
        let rest = rest.hold(MAX_BUFFERED_BYTES_PER_IP - rest.used_bytes());
        assert!(buffers.read(CLIENT_IP, Body::from("a=1")).await.is_ok(), "a small body is read");
        drop(rest);
        bodies.pop();
        assert!(post(CLIENT_IP).await.is_ok());
    }
}
