//! Delays commit notifications: append requests without entries, which only carry a new commit
//! index.
//!
//! ```text
//!  entry 7 ─> (7 is committed) ─> entry 8 with "7 is committed"     the notification is dropped
//!  entry 9 ─> (9 is committed) ─> COMMIT_NOTIFY_DELAY passes        it is sent alone
//! ```
//! Raft notifies each follower of each commit at once. Under load the next entry carries the same
//! commit index, and a separate message costs almost as much as an entry. The delay affects only
//! reads on followers, which wait for the commit index. Entries are never delayed.

use std::pin::Pin;

use futures::stream::Fuse;
use futures::{Stream, StreamExt as _};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, Sleep, sleep};

use crate::limits::COMMIT_NOTIFY_DELAY;
use crate::raft_types::Config;

type Append = AppendEntriesRequest<Config>;

struct CommitCoalescer<S> {
    requests: Fuse<S>,
    /// A delayed notification.
    pending: Option<Append>,
    /// The timer of the pending notification. It is reset for each notification and never
    /// cancelled, because tokio takes no lock to move a running timer to a later time.
    delay: Pin<Box<Sleep>>,
}

impl<S: Stream<Item = Append> + Unpin> CommitCoalescer<S> {
    async fn next(&mut self) -> Option<Append> {
        loop {
            let next = if self.pending.is_some() {
                tokio::select! {
                    biased;
                    next = self.requests.next() => next,
                    () = &mut self.delay => return self.pending.take(),
                }
            } else {
                self.requests.next().await
            };

            match next {
                // A newer notification replaces the pending one.
                Some(notification) if notification.entries.is_empty() => {
                    if self.pending.is_none() {
                        self.delay.as_mut().reset(Instant::now() + COMMIT_NOTIFY_DELAY);
                    }
                    self.pending = Some(notification);
                }
                Some(with_entries) => {
                    self.pending = None;
                    return Some(with_entries);
                }
                None => return self.pending.take(),
            }
        }
    }
}

/// The same requests, without notifications that a following request makes redundant.
pub(super) fn coalesce_commits(
    requests: impl Stream<Item = Append> + Unpin,
) -> impl Stream<Item = Append> {
    let coalescer = CommitCoalescer {
        requests: requests.fuse(),
        pending: None,
        delay: Box::pin(sleep(COMMIT_NOTIFY_DELAY)),
    };

    futures::stream::unfold(coalescer, |mut coalescer| async {
        coalescer.next().await.map(|next| (next, coalescer))
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt as _;
    use openraft::EntryPayload;
    use openraft::impls::leader_id_adv::LeaderId;
    use tokio::sync::mpsc;
    use tokio::time::advance;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;
    use crate::raft_types::{Entry, LogId, Vote};

    /// A request with a commit index and a number of entries.
    fn request(committed: u64, entries: u64) -> Append {
        let id = |index| LogId::new(LeaderId { term: 1, node_id: 1 }, index);
        let entry = |index| Entry { log_id: id(index), payload: EntryPayload::Blank };
        let entries = (1..=entries).map(|offset| entry(committed + offset)).collect();
        Append {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries,
            leader_commit: Some(id(committed)),
        }
    }

    fn commit_and_count(request: &Append) -> (u64, usize) {
        (request.leader_commit.map_or(0, |id| id.index), request.entries.len())
    }

    #[tokio::test(start_paused = true)]
    async fn commit_is_sent_with_the_next_entry_or_alone() {
        let (sender, requests) = mpsc::channel(8);
        let mut coalesced = Box::pin(coalesce_commits(ReceiverStream::new(requests)));
        for (committed, entries) in [(1, 1), (2, 0), (3, 0), (3, 2)] {
            sender.send(request(committed, entries)).await.expect("the channel is open");
        }
        for expected in [(1, 1), (3, 2)] {
            assert_eq!(coalesced.next().await.as_ref().map(commit_and_count), Some(expected));
        }
        for committed in [5, 6] {
            sender.send(request(committed, 0)).await.expect("the channel is open");
            let began = Instant::now();
            assert_eq!(coalesced.next().await.as_ref().map(commit_and_count), Some((committed, 0)));
            assert!(
                began.elapsed() <= COMMIT_NOTIFY_DELAY + Duration::from_millis(1),
                "{:?}",
                began.elapsed()
            );
        }
        sender.send(request(7, 0)).await.expect("the channel is open");
        drop(sender);
        let began = Instant::now();
        assert_eq!(
            coalesced.next().await.as_ref().map(commit_and_count),
            Some((7, 0)),
            "the last notification is sent"
        );
        assert_eq!(
            (coalesced.next().await.as_ref().map(commit_and_count), began.elapsed()),
            (None, Duration::ZERO)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn each_notification_gets_the_full_delay() {
        let (sender, requests) = mpsc::channel(8);
        let mut coalesced = Box::pin(coalesce_commits(ReceiverStream::new(requests)));
        for committed in 1..=4 {
            sender.send(request(committed, 0)).await.expect("the channel is open");
            assert!(coalesced.next().now_or_never().is_none(), "it is delayed");
            advance(COMMIT_NOTIFY_DELAY * 3 / 4).await;
            assert!(coalesced.next().now_or_never().is_none(), "it is still delayed");
            sender.send(request(committed, 1)).await.expect("the channel is open");
            assert_eq!(coalesced.next().await.as_ref().map(commit_and_count), Some((committed, 1)));
        }
    }
}
