//! Counters of the requests for each queue and topic since this node started. They are not in the
//! state machine, because a receive that would find nothing is not proposed.
//! `docs/reference/metrics.md` maps the counters to the metrics of CMQ.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tercet_machine::{Count as _, ShardId};

/// What a counter counts. Each kind has its own metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub(crate) enum CountedRequest {
    Send,
    SendBatch,
    Receive,
    ReceiveBatch,
    EmptyReceive,
    EmptyReceiveBatch,
    Delete,
    Publish,
    PublishBatch,
    PublishBytes,
    Push,
    PushSucceeded,
}

impl CountedRequest {
    /// All kinds in their order, with the name and the help text of their metric.
    pub(crate) const ALL: [(Self, &'static str, &'static str); 12] = [
        (Self::Send, "queue_send_requests", "Sends of one message"),
        (Self::SendBatch, "queue_send_batch_requests", "Sends of several messages"),
        (Self::Receive, "queue_receive_requests", "Receives for one message"),
        (Self::ReceiveBatch, "queue_receive_batch_requests", "Receives for several messages"),
        (Self::EmptyReceive, "queue_receives_empty", "Receives for one message that found none"),
        (Self::EmptyReceiveBatch, "queue_batch_receives_empty", "Batch receives that found none"),
        (Self::Delete, "queue_delete_requests", "Acknowledgement requests"),
        (Self::Publish, "topic_publish_requests", "Publishes of one message"),
        (Self::PublishBatch, "topic_publish_batch_requests", "Publishes of several messages"),
        (Self::PublishBytes, "topic_publish_bytes", "Size of the bodies published"),
        (Self::Push, "topic_pushes", "Attempts to push to an HTTP subscriber"),
        (Self::PushSucceeded, "topic_pushes_succeeded", "Successful pushes"),
    ];

    /// The kind of a send with this number of messages.
    pub(crate) const fn send(messages: usize) -> Self {
        if messages == 1 { Self::Send } else { Self::SendBatch }
    }

    /// The kind of a receive with this maximum number of messages.
    pub(crate) const fn receive(max_messages: usize) -> Self {
        if max_messages == 1 { Self::Receive } else { Self::ReceiveBatch }
    }

    /// The kind of a receive with this maximum number of messages that returned none.
    pub(crate) const fn empty_receive(max_messages: usize) -> Self {
        if max_messages == 1 { Self::EmptyReceive } else { Self::EmptyReceiveBatch }
    }

    /// The kind of a publish with this number of messages.
    pub(crate) const fn publish(messages: usize) -> Self {
        if messages == 1 { Self::Publish } else { Self::PublishBatch }
    }
}

/// The counts of one queue or topic, in the order of [`CountedRequest::ALL`].
pub(crate) type RequestCounts = [u64; CountedRequest::ALL.len()];

/// A shard, and the id of a queue or a topic in it.
type CounterKey = (ShardId, u32);

/// The counters of a node.
#[derive(Debug, Default)]
pub(crate) struct RequestCounters(Mutex<BTreeMap<CounterKey, RequestCounts>>);

impl RequestCounters {
    /// Counts one request for the queue or topic with this `id`.
    pub(crate) fn count(&self, shard: ShardId, id: u32, request: CountedRequest) {
        self.add(shard, id, request, 1);
    }

    /// Adds `amount` to a counter of the queue or topic with this `id`.
    pub(crate) fn add(&self, shard: ShardId, id: u32, request: CountedRequest, amount: u64) {
        let mut counts = self.0.lock();
        let counts = counts.entry((shard, id)).or_default();
        if let Some(count) = counts.get_mut(request as usize) {
            count.increase(amount);
        }
    }

    /// Removes the counters of all queues and topics for which `exists` is false. It is called
    /// without the lock, because readers of a shard hold the shard's lock while they take this one.
    pub(crate) fn retain(&self, exists: impl Fn(ShardId, u32) -> bool) {
        let keys: Vec<CounterKey> = self.0.lock().keys().copied().collect();
        for key in keys.into_iter().filter(|(shard, id)| !exists(*shard, *id)) {
            self.0.lock().remove(&key);
        }
    }

    /// The counts of a queue or topic.
    pub(crate) fn of(&self, shard: ShardId, id: u32) -> RequestCounts {
        self.0.lock().get(&(shard, id)).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_request_has_its_own_position_and_metric() {
        let request_counters = RequestCounters::default();
        for (position, (request, name, _)) in CountedRequest::ALL.into_iter().enumerate() {
            assert_eq!(request as usize, position, "{name}");
            request_counters.add(ShardId(1), 7, request, position as u64 + 1);
            request_counters.count(ShardId(2), 7, request);
        }
        assert_eq!(
            request_counters.of(ShardId(1), 7),
            std::array::from_fn(|position| position as u64 + 1)
        );
        assert_eq!(request_counters.of(ShardId(2), 7), [1; CountedRequest::ALL.len()]);
        assert_eq!(request_counters.of(ShardId(3), 7), [0; CountedRequest::ALL.len()]);
        request_counters.retain(|shard, _| shard == ShardId(2));
        assert_eq!(request_counters.0.lock().keys().collect::<Vec<_>>(), [&(ShardId(2), 7)]);
        let mut names: Vec<_> = CountedRequest::ALL.iter().map(|(_, name, _)| name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), CountedRequest::ALL.len());
    }

    #[test]
    fn a_single_message_does_not_count_as_a_batch() {
        assert_eq!(
            (CountedRequest::send(1), CountedRequest::send(2)),
            (CountedRequest::Send, CountedRequest::SendBatch)
        );
        assert_eq!(
            (CountedRequest::receive(1), CountedRequest::receive(16)),
            (CountedRequest::Receive, CountedRequest::ReceiveBatch)
        );
        assert_eq!(
            (CountedRequest::empty_receive(1), CountedRequest::empty_receive(2)),
            (CountedRequest::EmptyReceive, CountedRequest::EmptyReceiveBatch)
        );
        assert_eq!(
            (CountedRequest::publish(1), CountedRequest::publish(9)),
            (CountedRequest::Publish, CountedRequest::PublishBatch)
        );
    }
}
