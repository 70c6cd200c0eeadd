//! Reads leased messages for a reply. Messages that do not reach a consumer are returned to their
//! queue.

use tercet_machine::{RequestId, StoreFailure};
use tercet_proto::limits::MAX_REPLY_BYTES;
use tercet_proto::queue::v1::Message;
use tercet_queue_core::limits::MAX_TICK_ITEMS;
use tercet_queue_core::{
    Command, DeliveryNumber, LeasedMessage, MessageId, QueueId, QueueMachine, SettleAction,
    Settlement,
};
use tercet_replica::{RaftGroup, ReadError, View};
use tokio::runtime::Handle;

use crate::service::access::data_keys::{DataKeys, NO_DATA_KEY};
use crate::service::convert::delivered_message;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::leader::forwarding::at_leader;
use crate::service::leader::shard_leader::{ShardLeader, check_refusal};
use crate::service::state::QueueService;

/// The number of messages that are read from the store at once. Adjacent messages share rows, and
/// reading stops early when the reply is full.
const READ_BATCH_SIZE: usize = 32;
/// An estimate of what a message adds to a reply besides its body.
const MESSAGE_FIELDS_BYTES: u64 = 512;

/// The bytes left for messages in a reply. A queue may contain messages above its size limit: dead
/// letters of another queue, or messages sent before the limit was lowered.
pub(crate) struct ReplyBudget(usize);

impl Default for ReplyBudget {
    fn default() -> Self {
        const OTHER_FIELDS_BYTES: usize = 1_024;
        Self(MAX_REPLY_BYTES - OTHER_FIELDS_BYTES)
    }
}

impl ReplyBudget {
    /// Reserves space for a message and returns whether it fits. After the first failure, nothing
    /// fits.
    pub(crate) fn try_reserve(&mut self, message: &impl tercet_proto::Message) -> bool {
        // The protobuf tag and length prefix, and the receipt and the two UUIDs that are added
        // later.
        const ADDED_BYTES: usize = 160;

        let left = self.0.checked_sub(message.encoded_len() + ADDED_BYTES);
        self.0 = left.unwrap_or(0);
        left.is_some()
    }
}

/// How many messages with bodies of this size fit into a reply.
pub(in crate::service) fn messages_per_reply(body_bytes: u64) -> u32 {
    let count = MAX_REPLY_BYTES as u64 / (body_bytes + MESSAGE_FIELDS_BYTES);
    u32::try_from(count.max(1)).unwrap_or(u32::MAX)
}

/// Reads the leased messages of a receive. Those that do not fit into a reply, or whose data key
/// this node lacks, are returned to the queue.
///
/// Errors: always `Unknown`, because the messages are already leased.
pub(super) async fn read_messages(
    ShardLeader { service, shard }: ShardLeader<'_>,
    queue: QueueId,
    deliveries: &[LeasedMessage],
) -> ServiceResult<Vec<Message>> {
    let keys = &service.node().data_keys;
    let read = shard.read_stale(|view| read_rows(view, keys, queue, deliveries));
    let (messages, read_count) = read_after_change(read)?;

    let (examined, excess) = deliveries.split_at(read_count);
    if messages.len() < examined.len() {
        Box::pin(drop_lost_messages(shard, queue, examined)).await;
    }

    if !excess.is_empty() {
        let excess = excess.iter().map(|delivery| (delivery.receipt, delivery.id)).collect();
        Box::pin(return_excess(shard, queue, excess)).await;

        // One message always fits into a reply, so a key is missing.
        if messages.is_empty() {
            return Err(ServiceError::unknown(NO_DATA_KEY));
        }
    }
    Ok(messages)
}

/// Drops the messages whose bodies a recovery has lost, and counts them as lost. Otherwise they
/// would be leased again and again, and hold up their groups. After a failure, the next receive
/// tries again.
pub(crate) async fn drop_lost_messages(
    shard: &RaftGroup<QueueMachine>,
    queue: QueueId,
    deliveries: &[LeasedMessage],
) {
    let read = shard.read_stale(|view| view.machine.lost_bodies(view.rows, queue, deliveries));
    let Ok(Ok(items)) = read else { return };

    for items in items.chunks(MAX_TICK_ITEMS) {
        tracing::error!(
            shard = shard.id().0,
            queue_id = queue.0,
            count = items.len(),
            "dropping messages whose bodies were lost in a recovery"
        );
        let _ = shard.propose(RequestId::NONE, &Command::Tick { items: items.to_vec() }).await;
    }
}

/// Returns the messages that a reply leaves out to their queue. Each settlement names its message,
/// because a short lease may have ended by now, and then the receipt alone would not find it.
pub(super) async fn return_excess(
    shard: &RaftGroup<QueueMachine>,
    queue: QueueId,
    excess: Vec<(DeliveryNumber, MessageId)>,
) {
    let settlements = excess.into_iter().map(|(receipt, id)| Settlement {
        receipt,
        message: Some(id),
        action: SettleAction::Return,
    });
    let command = Command::Settle { queue, settlements: settlements.collect() };

    let reply = shard.propose(RequestId::NONE, &command).await.map_err(ServiceError::from);
    if let Err(error) = reply.and_then(check_refusal) {
        tracing::debug!(
            shard = shard.id().0,
            queue_id = queue.0,
            error = %error.for_log(),
            "cannot return excess messages; they are received again when their leases end"
        );
    }
}

/// The result of a read that follows an applied command. Any failure becomes `Unknown`, because the
/// command has already taken effect.
pub(in crate::service) fn read_after_change<T>(
    read: Result<Result<T, StoreFailure>, ReadError>,
) -> ServiceResult<T> {
    let read = read.map_err(|error| ServiceError::from(error).after_change())?;
    read.map_err(ServiceError::unknown)
}

/// Returns the messages and the number of deliveries that were read. Messages that were
/// acknowledged or have expired meanwhile are omitted, and so are those without a body.
fn read_rows(
    view: &View<'_, QueueMachine>,
    keys: &DataKeys,
    queue: QueueId,
    deliveries: &[LeasedMessage],
) -> Result<(Vec<Message>, usize), StoreFailure> {
    let mut messages = Vec::with_capacity(deliveries.len());
    let mut budget = ReplyBudget::default();

    let mut read_count: usize = 0;
    for deliveries in deliveries.chunks(READ_BATCH_SIZE) {
        let rows = keys.opened(view.rows);
        let stored = view.machine.delivered(&rows, queue, deliveries)?;
        if rows.lacks_key() {
            break;
        }

        for (delivery, stored) in deliveries.iter().zip(stored) {
            if let Some((stored, body)) = stored {
                let message = delivered_message(delivery, stored, body);
                if !budget.try_reserve(&message) {
                    return Ok((messages, read_count));
                }
                messages.push(message);
            }
            read_count += 1;
        }
    }
    Ok((messages, read_count))
}

/// Leased messages that have not been handed to the consumer yet. Dropping this value returns them
/// to the queue.
pub(crate) struct Undelivered {
    service: QueueService,
    /// The queue to return the messages to. If it is `None`, the messages stay leased, so that a
    /// retry with the same request id or idempotency key gets them.
    queue: Option<String>,
    messages: Vec<Message>,
}

impl Undelivered {
    pub(crate) fn new(service: &QueueService, queue: String, messages: Vec<Message>) -> Self {
        Self { service: service.clone(), queue: Some(queue), messages }
    }

    /// As [`Self::new`]. Without a `queue`, the messages stay leased for a retry.
    pub(super) const fn returning_to(
        service: QueueService,
        queue: Option<String>,
        messages: Vec<Message>,
    ) -> Self {
        Self { service, queue, messages }
    }

    /// Hands the messages to the consumer; they are no longer returned on drop.
    pub(crate) fn deliver(mut self) -> Vec<Message> {
        std::mem::take(&mut self.messages)
    }
}

impl Drop for Undelivered {
    fn drop(&mut self) {
        let Some(queue) = self.queue.take() else { return };
        if self.messages.is_empty() {
            return;
        }

        // Without a runtime the process is ending, and the leases end soon.
        let Ok(runtime) = Handle::try_current() else { return };
        let service = self.service.clone();
        let delivery_numbers =
            self.messages.iter().map(|message| message.delivery_number).collect();
        runtime.spawn(async move {
            if let Err(error) = undo_receives(&service, queue.clone(), delivery_numbers).await {
                tracing::debug!(
                    %queue,
                    error = %error.for_log(),
                    "cannot return undelivered messages; they are received again when their leases end"
                );
            }
        });
    }
}

/// Returns messages to their queue as if they had not been received. Only nodes send it.
#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::service) struct ReturnMessagesRequest {
    #[prost(string, tag = "1")]
    pub(in crate::service) queue: String,
    #[prost(uint64, repeated, tag = "2")]
    delivery_numbers: Vec<u64>,
}

/// Returns leased messages to their queue as if they had not been received. It checks no
/// permission.
pub(crate) async fn undo_receives(
    service: &QueueService,
    queue: String,
    delivery_numbers: Vec<u64>,
) -> ServiceResult<()> {
    at_leader(service, ReturnMessagesRequest { queue, delivery_numbers }).await
}

pub(in crate::service) async fn return_messages_in(
    leader: ShardLeader<'_>,
    ReturnMessagesRequest { queue, delivery_numbers }: ReturnMessagesRequest,
) -> ServiceResult<()> {
    let (queue, _) = leader.resolve_ids(&queue, None).await?;

    let delivery_numbers = delivery_numbers.into_iter().map(DeliveryNumber);
    let command = Command::settle_each(queue, delivery_numbers, SettleAction::Return);
    check_refusal(leader.shard.propose(RequestId::NONE, &command).await?).map(drop)
}

#[cfg(test)]
mod tests {
    use tercet_proto::outcome::{Hint, Outcome};
    use tercet_proto::queue::v1::ReceiveReply;
    use tercet_replica::Leader;

    use super::*;

    #[test]
    fn a_reply_holds_as_many_messages_as_fit_into_the_wire_limit() {
        for (body_bytes, fits) in [(1024 * 1024, 3), (32 * 1024, 127), (30 * 1024, 128)] {
            let message = Message { body: vec![7; body_bytes].into(), ..Message::default() };
            let mut budget = ReplyBudget::default();
            let messages: Vec<_> = (0..128)
                .map_while(|_| budget.try_reserve(&message).then(|| message.clone()))
                .collect();
            assert_eq!(messages.len(), fits, "{body_bytes}");
            assert!(
                tercet_proto::Message::encoded_len(&ReceiveReply { messages }) <= MAX_REPLY_BYTES
            );
        }
    }

    #[test]
    fn messages_that_were_leased_and_cannot_be_read_have_an_unknown_outcome() {
        let leader = Some(Leader { node: 2, address: "b:1".to_owned() });
        let elsewhere = Hint { leader: Some("b:1".to_owned()), ..Hint::default() };
        let read = read_after_change::<()>(Err(ReadError::NotLeader { leader }));
        assert_eq!(read.map_err(|error| error.outcome()), Err(Outcome::Unknown(elsewhere)));
        for read in [
            Err(ReadError::Stopped("halted".to_owned())),
            Ok(Err(StoreFailure::new("a damaged row".to_owned()))),
        ] {
            let outcome = read_after_change::<()>(read).map_err(|error| error.outcome());
            assert!(matches!(outcome, Err(Outcome::Unknown(_))), "{outcome:?}");
        }
    }
}
