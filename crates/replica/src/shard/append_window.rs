//! Backpressure on a stream of append requests.
//!
//! Raft takes 64 requests before it answers the first, however large they are. Their entries stay
//! in memory until they are synced. So a follower that catches up on large entries would need
//! hundreds of megabytes for each shard.

use std::collections::VecDeque;
use std::sync::Arc;

use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::codec::payload_bytes;
use crate::limits::MAX_UNANSWERED_APPEND_BYTES;
use crate::raft_types::Config;

/// The requests of one stream that Raft has taken and not answered yet.
pub(super) struct AppendWindow {
    /// One permit for each byte.
    free_bytes: Arc<Semaphore>,
    /// The permits that each request has taken, oldest first.
    unanswered: Mutex<VecDeque<OwnedSemaphorePermit>>,
}

impl Default for AppendWindow {
    fn default() -> Self {
        let free_bytes = Arc::new(Semaphore::new(MAX_UNANSWERED_APPEND_BYTES));
        Self { free_bytes, unanswered: Mutex::default() }
    }
}

impl AppendWindow {
    /// Waits until the request fits into the window. A larger one waits until that is empty.
    pub(super) async fn admit(&self, request: &AppendEntriesRequest<Config>) {
        let bytes: usize = request.entries.iter().map(payload_bytes).sum();
        let bytes = bytes.min(MAX_UNANSWERED_APPEND_BYTES);

        let count = u32::try_from(bytes).expect("the window is small");
        let permits = Arc::clone(&self.free_bytes).acquire_many_owned(count).await;
        self.unanswered.lock().push_back(permits.expect("it is never closed"));
    }

    /// Frees the room of the oldest request. Raft answers the requests in their order.
    pub(super) fn record_answer(&self) {
        drop(self.unanswered.lock().pop_front());
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use openraft::EntryPayload;

    use super::*;
    use crate::raft_types::{Entry, LogId, Payload, Vote};

    fn request(bytes: usize) -> AppendEntriesRequest<Config> {
        let vote = Vote::new_committed(1, 1);
        let payload = EntryPayload::Normal(Payload::new(vec![0; bytes].into()));
        let entries = vec![Entry { log_id: LogId::new(vote.leader_id, 1), payload }];
        AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: None }
    }

    #[test]
    fn a_request_waits_until_enough_earlier_ones_are_answered() {
        let window = AppendWindow::default();
        let is_admitted = |bytes| window.admit(&request(bytes)).now_or_never().is_some();

        assert!(is_admitted(MAX_UNANSWERED_APPEND_BYTES - 100));
        assert!(is_admitted(100));
        assert!(!is_admitted(1));

        window.record_answer();
        assert!(!is_admitted(MAX_UNANSWERED_APPEND_BYTES + 1), "an oversized request goes alone");
        window.record_answer();
        assert!(is_admitted(MAX_UNANSWERED_APPEND_BYTES + 1));
    }
}
