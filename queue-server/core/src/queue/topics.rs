//! What a topic does with its own queue. That queue stores no messages: it numbers those that are
//! published, and remembers their deduplication ids. The module `topic` stores the copies.

use tercet_machine::{Context, Rows, TimestampMs};

use crate::model::ids::MessageId;
use crate::model::reply::{Accepted, Reply};
use crate::parts::dedup::{DedupKey, FirstResult};
use crate::queue::state::Queue;

/// The changes that a publish makes to the queue of its topic.
pub(crate) struct TopicQueue<'a> {
    queue: &'a mut Queue,
}

impl<'a> TopicQueue<'a> {
    pub(crate) const fn of(queue: &'a mut Queue) -> Self {
        Self { queue }
    }

    /// Counts a published message, assigns its numbers and remembers its deduplication id. Returns
    /// `None` if the ids are used up.
    pub(crate) fn accept(
        &mut self,
        context: &Context,
        group: &str,
        dedup_key: Option<DedupKey>,
        rows: &mut Rows,
    ) -> Option<Accepted> {
        self.queue.accept(context, group, dedup_key, rows).ok()
    }

    /// An id under which copies share a body. Returns `None` if the ids are used up.
    pub(crate) fn take_content_id(&mut self, context: &Context) -> Option<MessageId> {
        self.queue.take_id(context)
    }

    /// Remembers the reply to a publish under its idempotency key.
    pub(crate) fn remember_reply(
        &mut self,
        key: DedupKey,
        reply: Reply,
        now: TimestampMs,
        rows: &mut Rows,
    ) {
        self.queue.remember_result(key, FirstResult::Send(reply), now, rows);
    }
}
