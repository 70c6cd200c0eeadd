//! Limits the *long calls* on each connection: polls, which may wait for messages, and streams.
//!
//! HTTP/2 limits the calls on a connection, and further ones wait at the client. So a long call
//! beyond the limit is refused at once, which keeps HTTP/2 streams free for short calls.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tercet_net::PeerInfo;
use tercet_proto::outcome::{Hint, not_applied};
use tonic::Status;

/// Time after which a refused call may be repeated.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The number of running long calls, by connection.
#[derive(Clone, Debug)]
pub(super) struct LongCalls {
    limit: u32,
    counts: Arc<Mutex<BTreeMap<SocketAddr, u32>>>,
}

/// Counts as one running long call until it is dropped.
#[derive(Debug)]
pub(super) struct LongCall {
    calls: LongCalls,
    connection: Option<SocketAddr>,
}

impl LongCalls {
    /// Allows `limit` concurrent long calls on each connection.
    pub(super) fn new(limit: u32) -> Self {
        Self { limit, counts: Arc::default() }
    }

    /// Begins a long call on the connection of `client`. Fails as not applied if the connection is
    /// at its limit. A call without a connection is not counted.
    pub(super) fn begin(&self, client: Option<&PeerInfo>) -> Result<LongCall, Status> {
        let connection = client.and_then(|client| client.address);
        if let Some(connection) = connection {
            let mut counts = self.counts.lock();
            let count = counts.entry(connection).or_default();
            if *count >= self.limit {
                let text = format!(
                    "this connection already has {} receives and streams; open another one",
                    self.limit
                );
                let hint = Hint { retry_after: Some(RETRY_AFTER), ..Hint::default() };
                return Err(not_applied(&text, hint));
            }
            *count += 1;
        }

        Ok(LongCall { calls: self.clone(), connection })
    }
}

impl Drop for LongCall {
    fn drop(&mut self) {
        let Some(connection) = self.connection else { return };

        let mut counts = self.calls.counts.lock();
        if let Some(count) = counts.get_mut(&connection) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&connection);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_counts_for_each_connection() {
        let calls = LongCalls::new(2);
        let client = |port| PeerInfo {
            address: Some(SocketAddr::from(([127, 0, 0, 1], port))),
            ..PeerInfo::default()
        };
        let first = calls.begin(Some(&client(1)));
        let second = calls.begin(Some(&client(1)));
        assert!(first.is_ok() && second.is_ok());
        assert!(calls.begin(Some(&client(1))).is_err(), "the limit is reached");
        let other = calls.begin(Some(&client(2)));
        assert!(other.is_ok(), "another connection has its own limit");
        drop(first);
        assert!(calls.begin(Some(&client(1))).is_ok(), "a call has ended");
        drop((second, other));
        assert!(calls.counts.lock().is_empty(), "no counter remains");
    }
}
