//! Forms groups from the calls for one queue that reach this node together. `leader::merging` runs them.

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

/// So many calls of one type and queue run alone before further ones are merged.
const UNMERGED_CALLS: usize = 4;

/// One for each type of call that can be merged.
#[derive(Default)]
pub(in crate::service) struct Mergers {
    pub(in crate::service) sends: Merger<SendRequest>,
    pub(in crate::service) receives: Merger<ReceiveRequest>,
    pub(in crate::service) settles: Merger<SettleRequest>,
}

/// The running calls of one type, by their queues.
#[derive(Default)]
pub(in crate::service) struct Merger<C: RequestMessage> {
    queues: Mutex<BTreeMap<Arc<str>, QueueCalls<C>>>,
}

/// It exists while a call runs.
struct QueueCalls<C: RequestMessage> {
    name: Arc<str>,
    running: usize,
    /// The calls of the next groups.
    members: Vec<Member<C>>,
}

/// A call that waits for its group.
pub(in crate::service) struct Member<C: RequestMessage> {
    pub(in crate::service) call: C,
    pub(in crate::service) weight: usize,
    pub(in crate::service) caller: oneshot::Sender<GroupResult<C>>,
}

/// What has become of a call in its group.
pub(in crate::service) enum GroupResult<C: RequestMessage> {
    Done(ServiceResult<C::Reply>),
    /// It goes on with the time that is left, and with any doubt about an earlier attempt.
    Alone(C, Retries),
}

/// Counts a call as running until it is dropped.
pub(in crate::service) struct RunningCall<'a, C: RequestMessage> {
    merger: &'a Merger<C>,
    queue: Arc<str>,
    should_merge: bool,
}

impl<C: RequestMessage> Merger<C> {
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
        let should_merge = calls.running > UNMERGED_CALLS;
        RunningCall { merger: self, queue: Arc::clone(&calls.name), should_merge }
    }

    /// Takes the waiting calls of a queue, in groups that weigh at most [`MAX_BATCH`]. It leaves out those
    /// whose callers are gone.
    pub(in crate::service) fn take_groups(&self, queue: &str) -> Vec<Vec<Member<C>>> {
        let members = self.queues.lock().get_mut(queue).map(|it| std::mem::take(&mut it.members));
        let mut members = members.unwrap_or_default();
        members.retain(|member| !member.caller.is_closed());
        let mut groups = Vec::new();
        while !members.is_empty() {
            let mut weight = 0;
            let first_excess = members.iter().position(|member| {
                weight += member.weight;
                weight > MAX_BATCH
            });
            let rest = members.split_off(first_excess.unwrap_or(members.len()).max(1));
            groups.push(std::mem::replace(&mut members, rest));
        }
        groups
    }

    #[cfg(test)]
    pub(in crate::service) fn is_idle(&self) -> bool {
        self.queues.lock().is_empty()
    }
}

impl<C: RequestMessage> RunningCall<'_, C> {
    /// Whether so many calls of its queue run that a group is likely to form.
    pub(in crate::service) const fn should_merge(&self) -> bool {
        self.should_merge
    }

    /// Adds the call to the next groups. The first one gets the name of the queue, and must see to it that
    /// they are taken.
    pub(in crate::service) fn join(&self, member: Member<C>) -> Option<Arc<str>> {
        let mut queues = self.merger.queues.lock();
        let calls = queues.get_mut(&self.queue).expect("the queue has a running call");
        calls.members.push(member);
        (calls.members.len() == 1).then(|| Arc::clone(&self.queue))
    }
}

impl<C: RequestMessage> Drop for RunningCall<'_, C> {
    fn drop(&mut self) {
        let mut queues = self.merger.queues.lock();
        let calls = queues.get_mut(&self.queue).expect("the queue has a running call");
        calls.running -= 1;
        if calls.running == 0 {
            queues.remove(&self.queue);
        }
    }
}
