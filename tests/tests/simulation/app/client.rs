//! A client for the simulation of the payment app. Unlike the queue's client it needs no session,
//! because every command has an idempotency key and so can be retried safely.

use std::time::Duration;

use rand::Rng as _;
use rand::rngs::StdRng;
use redpacket_ledger::{Operation, OperationResult, ReplyBody};
use tercet_machine::{Machine, RequestId, ShardId};
use tercet_replica::ProposeError;

use super::environment::Environment;
use super::harness::{ClusterHarness, NODES};

/// Timeout of one attempt.
const CALL_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How many of 1,000 attempts with an unknown outcome are not retried, as if the client crashed.
const GIVE_UP_PER_MILLE: u32 = 150;

/// The reply that ended a retry loop.
pub(crate) struct FinalReply<R> {
    pub(crate) reply: R,
    /// `false` if an earlier attempt has an unknown outcome, and so may be applied too.
    pub(crate) is_only_attempt: bool,
}

pub(crate) struct AppClient {
    pub(crate) rng: StdRng,
    /// If `false`, every request is retried until its outcome is known.
    pub(crate) may_give_up: bool,
}

impl AppClient {
    /// Retries a request until its outcome is known. Returns `None` if the client gives up, or
    /// after it has reported a violation.
    pub(crate) async fn call<M: Machine>(
        &mut self,
        env: &Environment,
        harness: &ClusterHarness<M>,
        command: &M::Command,
    ) -> Option<FinalReply<M::Reply>> {
        let mut is_only_attempt = true;
        loop {
            if env.is_past_deadline() {
                env.report("progress: a client gets no reply after healing".to_owned());
                return None;
            }
            let node = self.rng.random_range(NODES);
            match harness.cluster.propose(node, RequestId::NONE, command, CALL_TIMEOUT).await {
                Ok(applied) => return Some(FinalReply { reply: applied.reply, is_only_attempt }),
                Err(ProposeError::Unknown(_)) => {
                    is_only_attempt = false;
                    if self.should_give_up(env) {
                        env.history.lock().unknown_outcomes += 1;
                        return None;
                    }
                }
                Err(ProposeError::Refused(refusal)) => {
                    env.report(format!("a request was refused: {refusal}"));
                    return None;
                }
                Err(ProposeError::NotLeader { .. } | ProposeError::NotApplied(_)) => {}
            }
            self.sleep_random_ms(5..80).await;
        }
    }

    fn should_give_up(&mut self, env: &Environment) -> bool {
        self.may_give_up && !env.is_healed() && self.rng.random_range(0..1_000) < GIVE_UP_PER_MILLE
    }

    pub(crate) async fn sleep_random_ms(&mut self, range_ms: std::ops::Range<u64>) {
        let pause_ms = self.rng.random_range(range_ms);
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }

    /// Runs one operation on a ledger shard and records it in the history.
    pub(crate) async fn execute(
        &mut self,
        env: &Environment,
        shard: ShardId,
        operation: Operation,
    ) -> Option<OperationResult> {
        env.history.lock().record_request(shard, &operation);
        let command = redpacket_ledger::Command::Single(operation.clone());
        let Some(response) = self.call(env, env.ledger(shard), &command).await else {
            env.history.lock().record_unknown(shard, &operation);
            return None;
        };
        let ReplyBody::Single(result) = response.reply.body else {
            env.report(format!("unexpected reply to an operation: {:?}", response.reply));
            return None;
        };
        env.history.lock().record_result(shard, &operation, result, response.is_only_attempt);
        Some(result)
    }
}
