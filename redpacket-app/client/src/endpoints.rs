//! Failover between the nodes of the payment server. A call goes to the current node, follows
//! redirects to the leader, and is repeated with the same ids until its outcome is known.
//!
//! Invariant: a refused call is never repeated, and a missing reply never counts as "not applied".

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tercet_client::Backoff;
use tercet_proto::outcome::{Hint, Outcome, outcome_of};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::limits::{BACKOFF_CAP, BACKOFF_FIRST, FIRST_ATTEMPT_TIMEOUT, MAX_CALL_TIMEOUT};

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The server rejected the call permanently.
    #[error("refused ({number}): {text}")]
    Refused {
        /// Stable number of the refusal.
        number: u16,
        /// The text of the refusal.
        text: String,
        /// True if the outcome of an earlier attempt is unknown. That attempt may have been applied
        /// although the retry was refused.
        may_have_happened: bool,
    },
    /// The timeout passed before the outcome was known.
    #[error("unknown outcome: {reason}")]
    Unknown {
        /// Error of the last attempt.
        reason: String,
    },
}

/// The list of endpoints is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no endpoint is configured")]
pub struct NoEndpoints;

/// Connections to the nodes.
#[derive(Debug)]
pub struct Endpoints {
    endpoints: Vec<(String, Channel)>,
    /// The index of the endpoint in use, modulo the number of endpoints.
    current: AtomicUsize,
}

impl Endpoints {
    /// Takes the address of each node with its connection. The first call goes to the endpoint at
    /// `start_index`. Fails if the list is empty.
    pub fn new(endpoints: Vec<(String, Channel)>, start_index: usize) -> Result<Self, NoEndpoints> {
        if endpoints.is_empty() {
            return Err(NoEndpoints);
        }
        Ok(Self { endpoints, current: AtomicUsize::new(start_index) })
    }

    /// Repeats a call until the server replies or refuses, or until too little of `timeout` is left
    /// for another attempt. `attempt` must send the same ids each time. If the future is dropped,
    /// the outcome is unknown.
    ///
    /// # Errors
    ///
    /// [`CallError::Refused`] if the server rejects the call, and [`CallError::Unknown`] if the
    /// time runs out, even if no attempt was applied.
    pub async fn call<R, A, F>(&self, timeout: Duration, attempt: A) -> Result<R, CallError>
    where
        A: Fn(Channel) -> F,
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let (reply, _may_have_happened) = self.call_tracked(timeout, attempt).await?;
        Ok(reply)
    }

    /// As [`Self::call`]. Also returns whether the outcome of an earlier attempt is unknown.
    pub(crate) async fn call_tracked<R, A, F>(
        &self,
        timeout: Duration,
        attempt: A,
    ) -> Result<(R, bool), CallError>
    where
        A: Fn(Channel) -> F,
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let deadline = Instant::now() + timeout.min(MAX_CALL_TIMEOUT);
        let mut backoff = Backoff::new(BACKOFF_FIRST, BACKOFF_CAP);
        let mut leader: Option<Channel> = None;
        let mut may_have_happened = false;
        let mut attempt_timeout = FIRST_ATTEMPT_TIMEOUT;

        loop {
            let index = self.current.load(Ordering::Relaxed);
            let channel = leader.take().unwrap_or_else(|| self.channel_at(index));
            let attempt_deadline = deadline.min(Instant::now() + attempt_timeout);
            let (hint, reason) = match timeout_at(attempt_deadline, attempt(channel)).await {
                Ok(Ok(reply)) => return Ok((reply.into_inner(), may_have_happened)),
                Ok(Err(status)) => match outcome_of(&status) {
                    Outcome::Refused { number } => {
                        return Err(CallError::Refused {
                            number,
                            text: status.message().to_owned(),
                            may_have_happened,
                        });
                    }
                    Outcome::NotApplied(hint) => (hint, status.message().to_owned()),
                    Outcome::Unknown(hint) => {
                        may_have_happened = true;
                        (hint, status.message().to_owned())
                    }
                },
                Err(_) => {
                    may_have_happened = true;
                    attempt_timeout = MAX_CALL_TIMEOUT.min(2 * attempt_timeout);
                    (Hint::default(), "no reply in time".to_owned())
                }
            };

            let pause = hint.retry_after.unwrap_or_else(|| backoff.pause(rand::random()));
            if pause >= deadline.saturating_duration_since(Instant::now()) {
                return Err(CallError::Unknown { reason });
            }

            // If the leader is not in the list, the next node is tried.
            leader = hint.leader.and_then(|leader| self.channel_for(&leader));
            if leader.is_none() {
                self.leave_node(index);
            }
            sleep(pause).await;
        }
    }

    /// Fails over to the next node. If several calls fail on the same node, only the first advances
    /// the index. Otherwise the index could wrap around to the failed node again.
    fn leave_node(&self, index: usize) {
        let next = index.wrapping_add(1);
        let _ = self.current.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    fn channel_at(&self, index: usize) -> Channel {
        let (_, channel) = &self.endpoints[index % self.endpoints.len()];
        channel.clone()
    }

    fn channel_for(&self, address: &str) -> Option<Channel> {
        let (_, channel) = self.endpoints.iter().find(|(known, _)| known == address)?;
        Some(channel.clone())
    }
}

#[cfg(test)]
mod tests {
    use redpacket_proto::ledger::v1::GetAccountRequest;
    use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
    use tercet_proto::outcome::{not_applied, refused};
    use tonic::Code;
    use tonic::transport::Endpoint;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// Two endpoints at which nothing listens.
    fn endpoints() -> Endpoints {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let address = listener.local_addr().expect("it has an address").to_string();
        let endpoint =
            Endpoint::from_shared(format!("http://{address}")).expect("it is an address");
        let connection = || (address.clone(), endpoint.connect_lazy());
        Endpoints::new(vec![connection(), connection()], 0).expect("two endpoints")
    }

    /// Makes a call with these replies to its attempts. Returns its result and the number of
    /// replies left.
    async fn call(
        endpoints: &Endpoints,
        timeout: Duration,
        replies: Vec<Result<u8, Status>>,
    ) -> (Result<u8, CallError>, usize) {
        let replies = std::sync::Mutex::new(replies.into_iter());
        let next_reply = || {
            replies.lock().expect("no attempt panics").next().expect("no further attempt is made")
        };
        let result =
            endpoints.call(timeout, |_| std::future::ready(next_reply().map(Response::new))).await;
        (result, replies.into_inner().expect("no attempt panics").len())
    }

    #[tokio::test]
    async fn retry_after_beyond_the_timeout_ends_the_call_at_once() {
        let late_retry = Hint { retry_after: Some(TIMEOUT), ..Hint::default() };
        let replies = vec![Err(not_applied("overloaded", late_retry)), Ok(1)];
        let (result, unused_replies) = call(&endpoints(), TIMEOUT / 2, replies).await;
        assert_eq!(
            (result, unused_replies),
            (Err(CallError::Unknown { reason: "overloaded".to_owned() }), 1)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn call_that_is_slower_than_the_first_attempt_timeout_completes() {
        let slow = |_| async {
            tokio::time::sleep(FIRST_ATTEMPT_TIMEOUT * 3 / 2).await;
            Ok(Response::new(1))
        };
        assert_eq!(endpoints().call(TIMEOUT, slow).await, Ok(1));
    }

    #[tokio::test]
    async fn unlisted_leader_makes_the_call_go_to_the_next_endpoint() {
        let endpoints = endpoints();
        let unlisted_leader = Hint { leader: Some("elsewhere:1".to_owned()), ..Hint::default() };
        let replies = vec![Err(not_applied("not the leader", unlisted_leader)), Ok(1)];
        let (result, _) = call(&endpoints, TIMEOUT, replies).await;
        assert_eq!((result, endpoints.current.load(Ordering::Relaxed)), (Ok(1), 1));
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_time_out_together_move_to_the_next_endpoint() {
        let endpoints = endpoints();
        // The first of the two nodes never replies.
        let attempt = |_: Channel| {
            let is_first_node = endpoints.current.load(Ordering::Relaxed).is_multiple_of(2);
            async move {
                if is_first_node {
                    std::future::pending::<()>().await;
                }
                Ok::<_, Status>(Response::new(1))
            }
        };
        let timeout = 2 * FIRST_ATTEMPT_TIMEOUT;
        let results =
            tokio::join!(endpoints.call(timeout, attempt), endpoints.call(timeout, attempt));
        assert_eq!(results, (Ok(1), Ok(1)));
    }

    #[tokio::test]
    async fn failed_connection_does_not_count_as_possibly_applied() {
        let (endpoints, attempts) = (endpoints(), AtomicUsize::new(0));
        let result = endpoints.call(TIMEOUT, |channel| {
            let is_first = attempts.fetch_add(1, Ordering::Relaxed) == 0;
            async move {
                if is_first {
                    return LedgerClient::new(channel)
                        .get_account(GetAccountRequest::default())
                        .await;
                }
                Err(refused(Code::FailedPrecondition, 7, "no"))
            }
        });
        let expected =
            CallError::Refused { number: 7, text: "no".to_owned(), may_have_happened: false };
        assert_eq!(result.await, Err(expected));
    }

    #[tokio::test(start_paused = true)]
    async fn missing_reply_counts_as_possibly_applied_and_a_refusal_is_not_repeated() {
        for is_silent in [true, false] {
            let attempts = AtomicUsize::new(0);
            let attempt = |_: Channel| {
                let is_first = attempts.fetch_add(1, Ordering::Relaxed) == 0;
                async move {
                    if is_first && is_silent {
                        std::future::pending::<()>().await;
                    }
                    let refusal = refused(Code::FailedPrecondition, 7, "no");
                    let status = if is_first { Status::unknown("broken") } else { refusal };
                    Err::<Response<u8>, Status>(status)
                }
            };
            let result = endpoints().call(TIMEOUT, attempt).await;
            let expected =
                CallError::Refused { number: 7, text: "no".to_owned(), may_have_happened: true };
            assert_eq!(
                (result, attempts.load(Ordering::Relaxed)),
                (Err(expected), 2),
                "{is_silent}"
            );
        }
    }
}
