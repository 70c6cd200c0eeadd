//! Collects concurrent calls for one queue into batches. `leader::batching` runs them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tercet_proto::queue::v1::{ReceiveRequest, SendRequest};
use tercet_proto::rpc::RequestMessage;
use tercet_queue_core::limits::MAX_BATCH;
use tercet_replica::Retries;
use tokio::sync::oneshot;

use crate::service::convert::SettleRequest;
use crate::service::error::ServiceResult;

/// This many concurrent calls of one type and queue run unbatched. Further ones are batched.
const UNBATCHED_CALLS: usize = 4;

/// One for each type of call that can be batched.
#[derive(Default)]
pub(in crate::service) struct Batchers {
    pub(in crate::service) sends: Batcher<SendRequest>,
    pub(in crate::service) receives: Batcher<ReceiveRequest>,
    pub(in crate::service) settles: Batcher<SettleRequest>,
}

/// The running calls of one type, by their queues.
#[derive(Default)]
pub(in crate::service) struct Batcher<C: RequestMessage> {
    queues: Mutex<BTreeMap<Arc<str>, QueueCalls<C>>>,
}

/// The calls of one queue. The entry exists as long as any of them runs.
struct QueueCalls<C: RequestMessage> {
    name: Arc<str>,
    running: usize,
    /// The calls that wait for the next batches.
    members: Vec<Member<C>>,
}

/// A call that waits for its batch.
pub(in crate::service) struct Member<C: RequestMessage> {
    pub(in crate::service) call: C,
    pub(in crate::service) weight: usize,
    pub(in crate::service) caller: oneshot::Sender<BatchOutcome<C>>,
}

/// What has become of a call in its batch.
pub(in crate::service) enum BatchOutcome<C: RequestMessage> {
    Done(ServiceResult<C::Reply>),
    /// The retry keeps the deadline of the batch, and whether an earlier attempt may have been
    /// applied.
    RetryUnbatched(C, Retries),
}

/// Counts a call as running until it is dropped.
pub(in crate::service) struct RunningCall<'a, C: RequestMessage> {
    batcher: &'a Batcher<C>,
    queue: Arc<str>,
    should_batch: bool,
}

impl<C: RequestMessage> Batcher<C> {
    /// Counts a call for `queue` as running, until the result is dropped.
    pub(in crate::service) fn begin(&self, queue: &str) -> RunningCall<'_, C> {
        let mut queues = self.queues.lock();
        let calls = match queues.get_mut(queue) {
            Some(calls) => calls,
            None => {
                let name = Arc::<str>::from(queue);
                let new = QueueCalls { name: Arc::clone(&name), running: 0, members: Vec::new() };
                queues.entry(name).or_insert(new)
            }
        };

        calls.running += 1;
        let should_batch = calls.running > UNBATCHED_CALLS;
        RunningCall { batcher: self, queue: Arc::clone(&calls.name), should_batch }
    }

    /// Takes the waiting calls of a queue, in batches that weigh at most [`MAX_BATCH`]. It leaves
    /// out those whose callers were cancelled.
    pub(in crate::service) fn take_batches(&self, queue: &str) -> Vec<Vec<Member<C>>> {
        let members = self.queues.lock().get_mut(queue).map(|it| std::mem::take(&mut it.members));
        let mut members = members.unwrap_or_default();
        members.retain(|member| !member.caller.is_closed());

        let mut batches = Vec::new();
        while !members.is_empty() {
            let mut weight = 0;
            let first_excess = members.iter().position(|member| {
                weight += member.weight;
                weight > MAX_BATCH
            });
            let rest = members.split_off(first_excess.unwrap_or(members.len()).max(1));
            batches.push(std::mem::replace(&mut members, rest));
        }
        batches
    }

    #[cfg(test)]
    pub(in crate::service) fn is_idle(&self) -> bool {
        self.queues.lock().is_empty()
    }
}

impl<C: RequestMessage> RunningCall<'_, C> {
    /// Whether so many calls of its queue run that a batch is likely to form.
    pub(in crate::service) const fn should_batch(&self) -> bool {
        self.should_batch
    }

    /// Adds the call to the next batches. Only the first call gets the name of the queue back. Its
    /// caller must start the task that runs [`Batcher::take_batches`].
    pub(in crate::service) fn join(&self, member: Member<C>) -> Option<Arc<str>> {
        let mut queues = self.batcher.queues.lock();
        let calls = queues.get_mut(&self.queue).expect("the queue has a running call");
        calls.members.push(member);

        let is_first = calls.members.len() == 1;
        if is_first { Some(Arc::clone(&self.queue)) } else { None }
    }
}

impl<C: RequestMessage> Drop for RunningCall<'_, C> {
    fn drop(&mut self) {
        let mut queues = self.batcher.queues.lock();
        let calls = queues.get_mut(&self.queue).expect("the queue has a running call");
        calls.running -= 1;
        if calls.running == 0 {
            queues.remove(&self.queue);
        }
    }
}
