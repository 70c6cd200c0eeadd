//! A queue client for the simulation.
//!
//! It opens a session and numbers its requests. A retry has the same session and sequence number,
//! so the state machine applies the request once and repeats its reply.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tercet_machine::{Layout as _, RequestId, key_hash};
use tercet_queue_core::{Command, Reply};
use tercet_replica::ProposeError;
use tokio::time::Instant;

use crate::harness::NODES;
use crate::history::IndexRange;
use crate::run::QueueRun;

/// The id of the key pair that owns a session. All simulated clients use the same one.
const OWNER: u64 = 1;
/// Timeout of one attempt.
const CALL_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How many of 1,000 attempts with an unknown outcome are not retried, as if the client crashed.
const GIVE_UP_PER_MILLE: u32 = 150;

/// A reply, and the position of its command in the log.
pub(crate) struct LoggedReply {
    pub(crate) reply: Reply,
    pub(crate) at: IndexRange,
}

pub(crate) struct SessionClient {
    /// The session id, or 0 until a session is open.
    session: u64,
    next_sequence: u64,
    pub(crate) rng: StdRng,
    may_give_up: bool,
}

impl SessionClient {
    /// A client that retries every request until its outcome is known.
    pub(crate) fn persistent(seed: u64) -> Self {
        Self { session: 0, next_sequence: 1, rng: StdRng::seed_from_u64(seed), may_give_up: false }
    }

    /// A client that sometimes gives up a request with an unknown outcome.
    pub(crate) fn unreliable(seed: u64) -> Self {
        Self { may_give_up: true, ..Self::persistent(seed) }
    }

    /// Retries a request until its outcome is known. Returns `None` if the client gives up, or
    /// after it has reported a violation.
    pub(crate) async fn call(&mut self, run: &QueueRun, command: &Command) -> Option<LoggedReply> {
        let (index_before_call, mut is_only_attempt) = (run.last_replied_index(), true);
        loop {
            if run.is_past_deadline() {
                run.report("progress: a client gets no reply after healing".to_owned());
                return None;
            }
            if self.session == 0 {
                self.open_session(run).await;
            } else {
                let (session, sequence) = (self.session, self.next_sequence);
                let digest = key_hash(&command.to_bytes());
                let request = RequestId { session, sequence, owner: OWNER, digest };
                let node = self.rng.random_range(NODES);
                match run.harness.cluster.propose(node, request, command, CALL_TIMEOUT).await {
                    Ok(applied) => {
                        self.next_sequence += 1;
                        let to = applied.commit.index;
                        run.record_reply(to);
                        let at = IndexRange {
                            from: if is_only_attempt { to } else { index_before_call + 1 },
                            to,
                        };
                        return Some(LoggedReply { reply: applied.reply, at });
                    }
                    Err(ProposeError::Unknown(_)) if self.should_give_up(run) => {
                        self.next_sequence += 1;
                        run.history.lock().unknown_outcomes += 1;
                        return None;
                    }
                    Err(ProposeError::Refused(refusal)) => {
                        run.report(format!("the session refused a request: {refusal}"));
                        return None;
                    }
                    Err(ProposeError::Unknown(_)) => is_only_attempt = false,
                    Err(ProposeError::NotLeader { .. } | ProposeError::NotApplied(_)) => {}
                }
            }
            let pause_ms = self.rng.random_range(5..80);
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    fn should_give_up(&mut self, run: &QueueRun) -> bool {
        self.may_give_up && !run.is_healed() && self.rng.random_range(0..1_000) < GIVE_UP_PER_MILLE
    }

    async fn open_session(&mut self, run: &QueueRun) {
        let Some(shard) =
            run.harness.cluster.leader().and_then(|leader| run.harness.cluster.shard(leader))
        else {
            return;
        };
        let deadline = Instant::now() + CALL_TIMEOUT;
        if let Ok(Ok(session)) = tokio::time::timeout_at(deadline, shard.open_session(OWNER)).await
        {
            self.session = session;
        }
    }
}
