//! The call by which all protocols delete received messages. A follower forwards it, so it is a
//! protobuf message.

use tercet_proto::queue::v1::{ReceiptResult, RequestId};
use tercet_proto::rpc::RequestMessage;
use tercet_proto::sqs::ReceiptHandle;
use tercet_queue_core::{self as machine, DeliveryNumber, MessageId, SettleAction, is_fifo};

/// Deletes messages, or changes their visibility timeouts as SQS does.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SettleRequest {
    #[prost(message, optional, tag = "1")]
    pub(crate) request: Option<RequestId>,
    #[prost(string, tag = "2")]
    pub(crate) queue: String,
    #[prost(message, repeated, tag = "3")]
    pub(crate) settlements: Vec<Settlement>,
}

/// What to do with one delivery.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Settlement {
    #[prost(uint64, tag = "1")]
    pub(crate) delivery_number: u64,
    /// Without it, the message cannot be found after its lease has ended.
    #[prost(uint64, optional, tag = "2")]
    pub(crate) message_number: Option<u64>,
    /// The lease ends this long after now. `None` deletes the message.
    #[prost(uint64, optional, tag = "3")]
    pub(crate) lease_ms: Option<u64>,
}

/// The result of each settlement, in their order.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SettleReply {
    #[prost(message, repeated, tag = "1")]
    pub(crate) results: Vec<ReceiptResult>,
}

impl RequestMessage for SettleRequest {
    type Reply = SettleReply;

    const NAME: &'static str = "SettleRequest";

    /// The id of the `Ack` from which this call was made. It is already bound to its caller.
    fn request_id(&self) -> Option<RequestId> {
        self.request
    }
}

impl Settlement {
    pub(crate) const fn delete(handle: ReceiptHandle) -> Self {
        Self {
            delivery_number: handle.delivery_number,
            message_number: Some(handle.message_number),
            lease_ms: None,
        }
    }

    pub(crate) const fn set_lease(handle: ReceiptHandle, lease_ms: u64) -> Self {
        Self { lease_ms: Some(lease_ms), ..Self::delete(handle) }
    }

    pub(crate) const fn is_delete(&self) -> bool {
        self.lease_ms.is_none()
    }

    /// As at AWS, only a standard queue accepts a delete after the visibility timeout.
    pub(crate) fn for_machine(self, queue: &str) -> machine::Settlement {
        let action = match self.lease_ms {
            Some(lease_ms) => SettleAction::SetLease(lease_ms),
            None if is_fifo(queue) => SettleAction::Ack,
            None => SettleAction::AckLate,
        };

        machine::Settlement {
            receipt: DeliveryNumber(self.delivery_number),
            message: self.message_number.map(MessageId),
            action,
        }
    }
}
