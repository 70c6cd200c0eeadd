//! The memory for HTTP bodies whose caller is not known yet.
//!
//! The signatures of SQS and CMQ cover the body, so the caller is unknown while the body is read.
//! The memory is therefore limited for each client address. After the signature check, those APIs
//! count the body against the budget of its key pair instead (see `api/budget.rs`).

use std::net::IpAddr;

use axum::body::Body;
use tercet_net::{BodyError, BodyReader, ChargedBody, SharedBudget};

/// Bytes of all bodies in one [`BodyBuffers`].
const MAX_BUFFERED_BYTES: usize = 256 * 1024 * 1024;
/// How much of that total one client address may use.
const MAX_BUFFERED_BYTES_PER_IP: usize = MAX_BUFFERED_BYTES / 8;

/// The memory for the bodies that one API is reading.
pub(crate) struct BodyBuffers {
    reader: BodyReader,
    budget: SharedBudget,
}

impl BodyBuffers {
    /// `max_bytes` is the size limit of one body.
    pub(crate) fn new(max_bytes: usize) -> Self {
        let budget = SharedBudget::new(MAX_BUFFERED_BYTES, MAX_BUFFERED_BYTES_PER_IP);
        Self { reader: BodyReader::new(max_bytes), budget }
    }

    /// Reads a body to its end, and charges it to its client's address. Fails if the body is too
    /// large, does not arrive in time, or exceeds the budget of that address.
    pub(crate) async fn read(&self, peer: IpAddr, body: Body) -> Result<ChargedBody, BodyError> {
        self.reader.read(body, || self.budget.of_address(Some(peer))).await
    }

    /// See [`BodyReader::discard`].
    pub(crate) async fn discard(&self, body: Body) -> bool {
        self.reader.discard(body).await
    }

    /// Bytes of the budget that are in use.
    #[cfg(test)]
    pub(crate) fn used_bytes(&self) -> usize {
        self.budget.whole().used_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unauthenticated_bodies_from_one_address_cannot_exhaust_the_budget() {
        const MAX_BYTES: usize = 3 * 1024 * 1024;
        let client = IpAddr::from([127, 0, 0, 1]);
        let buffers = BodyBuffers::new(MAX_BYTES);
        let post = |peer| buffers.read(peer, Body::from(vec![b'x'; MAX_BYTES]));
        let mut bodies = Vec::new();
        while let Ok(body) = post(client).await {
            bodies.push(body);
        }
        assert!(bodies.len() >= 8 && bodies.len() * MAX_BYTES <= MAX_BUFFERED_BYTES_PER_IP);
        assert!(post(IpAddr::from([10, 0, 0, 1])).await.is_ok());
        bodies.pop();
        assert!(post(client).await.is_ok());
    }
}
