//! The calls that send, receive and settle messages.

use futures::FutureExt as _;
use std::time::Duration;
use tercet_proto::Message as _;
use tercet_proto::limits::MAX_WAIT_MS;
use tercet_proto::queue::v1::*;
use tercet_queue_core::{NameKind, QueueId};
use tercet_queue_directory::Permission::{Receive, Send};

use crate::service::access::permissions::RequiredPermission;
use crate::service::calls::operations::Replying;
use crate::service::calls::operations::{CallContext, ServiceOperation};
use crate::service::calls::request_ids::{bind_idempotency_key, digest_input_of_messages, is_key};
use crate::service::cluster::nodes;
use crate::service::convert::{SettleRequest, add_message_id, add_receipt, message_ids};
use crate::service::leader::batching::{Batchable, Results, at_leader_batched};
use crate::service::leader::forwarding::LEADER_TIMEOUT;
use crate::service::leader::forwarding::at_leader;
use crate::service::leader::leader_call::LeaderCall;
use crate::service::leader::leader_call::ReplyFuture;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::messages::half_messages;
use crate::service::messages::receive;
use crate::service::messages::send;
use crate::service::messages::settle;
use crate::service::metrics::consumers::consumer_name;
use crate::service::parts::batchers::{Batcher, Batchers};
use crate::service::parts::load_shedding::CallClass;
use crate::service::state::QueueService;
use crate::service::topics::publish;
use crate::service::{Caller, ServiceResult, Undelivered};

/// This many bytes of a send weigh as much as one message, so that a batch has at most a mebibyte.
const BYTES_PER_WEIGHT: usize = 8 * 1024;

impl ServiceOperation for SendRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Send, &self.queue)
    }

    fn digest_input(&mut self) -> Vec<u8> {
        digest_input_of_messages(&self.queue, &mut self.messages)
    }

    fn identify(&mut self, caller: &Caller) {
        bind_idempotency_key(&mut self.idempotency_key, caller);
    }

    fn add_public_ids(reply: &mut SendReply, cluster_id: u64, _: &str) {
        reply.message_ids = message_ids(cluster_id, &reply.ids, &reply.sent_ms);
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader_batched(context.service, self)
    }
}

impl LeaderCall for SendRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn is_idempotent(&self) -> bool {
        !self.idempotency_key.is_empty()
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        send::send_in(leader, self).boxed()
    }
}

impl Batchable for SendRequest {
    const BATCH_NAME: &'static str = "SendRequestGroup";

    fn batcher(batchers: &Batchers) -> &Batcher<Self> {
        &batchers.sends
    }

    fn weight(&self) -> Option<usize> {
        if self.request.is_some() || !is_key(&self.idempotency_key) {
            return None;
        }

        let weight_of_bytes = self.encoded_len().div_ceil(BYTES_PER_WEIGHT);
        Some(self.messages.len().max(weight_of_bytes))
    }

    async fn run_batch_at_leader(
        calls: &[Self],
        leader: ShardLeader<'_>,
        queue: QueueId,
    ) -> ServiceResult<Results<Self>> {
        send::send_batch_in(leader, queue, calls).await
    }

    fn count(&self, leader: ShardLeader<'_>, queue: QueueId) {
        send::count_send(leader, queue, self);
    }
}

impl ServiceOperation for ReceiveRequest {
    const IS_POLL: bool = true;
    const CLASS: CallClass = CallClass::Receive;

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Receive, &self.queue)
    }

    fn digest_input(&mut self) -> Vec<u8> {
        let wait_ms = std::mem::take(&mut self.wait_ms);
        let input = self.encode_to_vec();
        self.wait_ms = wait_ms;
        input
    }

    fn identify(&mut self, caller: &Caller) {
        self.consumer = consumer_name(caller);
        bind_idempotency_key(&mut self.idempotency_key, caller);
    }

    fn take_back(reply: ReceiveReply, service: &QueueService, queue: String) {
        drop(Undelivered::new(service, queue, reply.messages));
    }

    fn add_public_ids(reply: &mut ReceiveReply, cluster_id: u64, queue: &str) {
        for message in &mut reply.messages {
            add_message_id(message, cluster_id);
            add_receipt(message, queue);
        }
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        receive::receive(context.service, self)
    }
}

impl LeaderCall for ReceiveRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn wait(&self) -> Duration {
        // The queue's default wait has the same upper limit.
        Duration::from_millis(self.wait_ms.unwrap_or(MAX_WAIT_MS).into())
    }

    fn shorten_wait(&mut self, waited: Duration) {
        self.wait_ms = match self.wait_ms {
            Some(wait_ms) => Some(remaining_ms(wait_ms, waited)),
            // Only the leader knows the default wait. A poll that has used much of it hardly waits
            // again.
            None if waited > LEADER_TIMEOUT => Some(1),
            None => None,
        };
        self.first_attempt = false;
    }

    /// A receive without a key is a new one. Nobody gets the messages of the lost answer; they
    /// become visible when their leases end, as they do if the client polls again.
    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        if self.as_notifications {
            return receive::receive_notifications_in(leader, self).boxed();
        }
        receive::receive_in(leader, self).boxed()
    }
}

impl Batchable for ReceiveRequest {
    const BATCH_NAME: &'static str = "ReceiveRequestGroup";

    fn batcher(batchers: &Batchers) -> &Batcher<Self> {
        &batchers.receives
    }

    fn weight(&self) -> Option<usize> {
        // Without a key, the messages of a cancelled caller would have to return to the queue.
        if self.request.is_some() || !is_key(&self.idempotency_key) {
            return None;
        }
        if self.as_notifications || self.wait_ms.is_some_and(|wait_ms| wait_ms > MAX_WAIT_MS) {
            return None;
        }

        Some(self.max_messages as usize)
    }

    async fn run_batch_at_leader(
        calls: &[Self],
        leader: ShardLeader<'_>,
        queue: QueueId,
    ) -> ServiceResult<Results<Self>> {
        receive::receive_batch_in(leader, queue, calls).await
    }

    fn count(&self, leader: ShardLeader<'_>, queue: QueueId) {
        receive::count_receive(leader, queue, self);
    }
}

impl ServiceOperation for AckRequest {
    const CLASS: CallClass = CallClass::Settle;

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Receive, &self.queue)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        settle::ack(context.service, self).boxed()
    }
}

impl LeaderCall for AckRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        settle::ack_in(leader, self).boxed()
    }
}

impl ServiceOperation for ExtendRequest {
    const CLASS: CallClass = CallClass::Settle;

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Receive, &self.queue)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for ExtendRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        settle::extend_in(leader, self).boxed()
    }
}

/// `Release` is the public name of a nack.
impl ServiceOperation for ReleaseRequest {
    const CLASS: CallClass = CallClass::Settle;

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Receive, &self.queue)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for ReleaseRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        settle::nack_in(leader, self).boxed()
    }
}

impl ServiceOperation for SettleRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Receive, &self.queue)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader_batched(context.service, self)
    }
}

impl LeaderCall for SettleRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        settle::settle_in(leader, self).boxed()
    }
}

impl Batchable for SettleRequest {
    const BATCH_NAME: &'static str = "SettleRequestGroup";

    fn batcher(batchers: &Batchers) -> &Batcher<Self> {
        &batchers.settles
    }

    fn weight(&self) -> Option<usize> {
        if self.request.is_some() {
            return None;
        }
        Some(self.settlements.len())
    }

    async fn run_batch_at_leader(
        calls: &[Self],
        leader: ShardLeader<'_>,
        queue: QueueId,
    ) -> ServiceResult<Results<Self>> {
        settle::settle_batch_in(leader, queue, calls).await
    }

    fn count(&self, leader: ShardLeader<'_>, queue: QueueId) {
        settle::count_delete(leader, queue, self);
    }
}

impl ServiceOperation for PublishRequest {
    const KIND: NameKind = NameKind::Topic;

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Send, &self.topic)
    }

    fn digest_input(&mut self) -> Vec<u8> {
        digest_input_of_messages(&self.topic, &mut self.messages)
    }

    fn identify(&mut self, caller: &Caller) {
        bind_idempotency_key(&mut self.idempotency_key, caller);
    }

    fn add_public_ids(reply: &mut PublishReply, cluster_id: u64, _: &str) {
        reply.message_ids = message_ids(cluster_id, &reply.ids, &reply.sent_ms);
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for PublishRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Topic, &self.topic))
    }

    fn is_idempotent(&self) -> bool {
        !self.idempotency_key.is_empty()
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        publish::publish_in(leader, self).boxed()
    }
}

impl ServiceOperation for ConfirmHalfRequest {
    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Send, &self.queue)
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        at_leader(context.service, self).boxed()
    }
}

impl LeaderCall for ConfirmHalfRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn is_idempotent(&self) -> bool {
        true
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        half_messages::confirm_half_in(leader, self).boxed()
    }
}

impl ServiceOperation for TakeTransactionChecksRequest {
    const IS_POLL: bool = true;

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::one(Send, &self.queue)
    }

    fn digest_input(&mut self) -> Vec<u8> {
        let wait_ms = std::mem::take(&mut self.wait_ms);
        let input = self.encode_to_vec();
        self.wait_ms = wait_ms;
        input
    }

    fn add_public_ids(reply: &mut TakeTransactionChecksReply, cluster_id: u64, _: &str) {
        for message in &mut reply.messages {
            add_message_id(message, cluster_id);
        }
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        half_messages::take_transaction_checks(context.service, self).boxed()
    }
}

impl LeaderCall for TakeTransactionChecksRequest {
    fn target(&self) -> Option<(NameKind, &str)> {
        Some((NameKind::Queue, &self.queue))
    }

    fn wait(&self) -> Duration {
        Duration::from_millis(self.wait_ms.into())
    }

    fn shorten_wait(&mut self, waited: Duration) {
        self.wait_ms = remaining_ms(self.wait_ms, waited);
    }

    fn run_at_leader(self, leader: ShardLeader<'_>) -> ReplyFuture<'_, Self> {
        half_messages::take_transaction_checks_in(leader, self).boxed()
    }
}

/// Any key suffices, because a session gives no access to a queue.
impl ServiceOperation for OpenSessionRequest {
    /// A consumer needs it before it can receive.
    const CLASS: CallClass = CallClass::Receive;

    fn permission(&self) -> RequiredPermission<'_> {
        RequiredPermission::AnyKey
    }

    fn run(self, context: CallContext<'_>) -> impl Replying<Self> {
        nodes::open_session(context.service, self, context.caller).boxed()
    }
}

/// What is left of a wait. A long poll keeps at least 1 ms, because the in-flight limit refuses
/// short polls, and only delays long ones.
fn remaining_ms(wait_ms: u32, waited: Duration) -> u32 {
    let waited_ms = u32::try_from(waited.as_millis()).unwrap_or(u32::MAX);
    wait_ms.saturating_sub(waited_ms).max(wait_ms.min(1))
}
