//! Ends the append stream of a follower that keeps the leader from purging its log.
//!
//! Raft purges no entry that an append stream may still send. A follower with a hanging disk
//! answers pings, and never answers its stream, so the leader's log would grow until its disk is
//! full. After an error on the stream, Raft purges the log and sends that follower a snapshot.

use futures::{Stream, StreamExt as _};
use openraft::errors::{NetworkError, RPCError};
use tokio::sync::watch;

use super::message::AppendResult;
use crate::raft_types::{Config, LogId};

type Response = Result<AppendResult, RPCError<Config>>;

struct LimitedResponses<S> {
    responses: S,
    /// The last entry that the follower has, or is assumed to have before its first response.
    matched: Option<LogId>,
    purge_limit: watch::Receiver<u64>,
    has_ended: bool,
}

impl<S: Stream<Item = Response> + Unpin> LimitedResponses<S> {
    async fn next(&mut self) -> Option<Response> {
        if self.has_ended {
            return None;
        }

        loop {
            tokio::select! {
                biased;
                response = self.responses.next() => {
                    if let Some(Ok(Ok(matched))) = &response {
                        self.matched = self.matched.max(*matched);
                    }
                    return response;
                }
                Ok(()) = self.purge_limit.changed() => {}
            }

            let matched = self.matched.map_or(0, |id| id.index);
            let limit = *self.purge_limit.borrow();
            if matched < limit {
                self.has_ended = true;
                let error = NetworkError::from_string(format!(
                    "the follower is at entry {matched}, and the log must be purged up to {limit}"
                ));
                return Some(Err(RPCError::Network(error)));
            }
        }
    }
}

/// The responses of a stream whose entries follow `prev_log_id`. They end with an error if a purge
/// limit is announced that the follower has not reached.
///
/// Earlier announcements do not count. Raft has already seen their purges, and sends no entries
/// before them.
pub(super) fn end_behind_purge_limit(
    responses: impl Stream<Item = Response> + Unpin,
    prev_log_id: Option<LogId>,
    mut purge_limit: watch::Receiver<u64>,
) -> impl Stream<Item = Response> {
    purge_limit.mark_unchanged();
    let limited =
        LimitedResponses { responses, matched: prev_log_id, purge_limit, has_ended: false };

    futures::stream::unfold(limited, |mut limited| async move {
        let response = limited.next().await?;
        Some((response, limited))
    })
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::{FutureExt as _, stream};
    use openraft::impls::leader_id_adv::LeaderId;

    use super::*;

    fn at(index: u64) -> Option<LogId> {
        Some(LogId::new(LeaderId { term: 1, node_id: 1 }, index))
    }

    #[test]
    fn the_stream_of_a_silent_follower_ends_when_it_is_behind_the_limit() {
        // The stream begins after entry 10. The follower confirms these entries, and falls silent.
        let table: [(&[u64], u64, bool); 5] = [
            (&[], 0, false),
            (&[], 10, false),
            (&[], 11, true),
            (&[50, 100], 100, false),
            (&[50, 99], 100, true),
        ];

        for (confirmed, limit, has_ended) in table {
            let (announcer, purge_limit) = watch::channel(0);
            let responses = stream::iter(confirmed).map(|index| Ok(Ok(at(*index))));
            let responses = responses.chain(stream::pending());
            let mut responses = pin!(end_behind_purge_limit(responses, at(10), purge_limit));
            for _ in confirmed {
                assert!(matches!(responses.next().now_or_never(), Some(Some(Ok(_)))));
            }

            announcer.send_replace(limit);

            let next = responses.next().now_or_never();
            if has_ended {
                assert!(matches!(next, Some(Some(Err(_)))), "{confirmed:?} {limit}");
                assert!(matches!(responses.next().now_or_never(), Some(None)));
            } else {
                assert!(next.is_none(), "{confirmed:?} {limit}");
            }
        }
    }
}
