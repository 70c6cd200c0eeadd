//! Adds the UUIDs of messages and the receipts of deliveries to replies, for all protocols.
//!
//! For sends and receives, the node that was called does this, so these texts do not travel between
//! nodes. That node knows the cluster's id, because it has found the queue in its copy of the
//! directory.

use tercet_proto::ids::message_uuid;
use tercet_proto::queue::v1::Message;
use tercet_proto::sqs::{ReceiptHandle, sent_times};

/// The UUIDs for the fields `ids` and `sent_ms` of the reply to a send or a publish.
pub(crate) fn message_ids(cluster_id: u64, ids: &[u64], sent_ms: &[u64]) -> Vec<String> {
    let messages = ids.iter().zip(sent_times(sent_ms));
    messages.map(|(id, sent_ms)| message_uuid(cluster_id, sent_ms, *id)).collect()
}

pub(crate) fn add_message_id(message: &mut Message, cluster_id: u64) {
    message.message_id = message_uuid(cluster_id, message.enqueued_ms, message.id);
    if let Some(published) = &mut message.published {
        published.message_id = message_uuid(cluster_id, message.enqueued_ms, published.id);
    }
}

pub(crate) fn add_receipt(message: &mut Message, queue: &str) {
    let handle =
        ReceiptHandle { delivery_number: message.delivery_number, message_number: message.id };
    message.receipt = handle.encode(queue);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_time_of_a_send_stands_for_all_its_messages() {
        for (sent_ms, second_ms) in [(&[5][..], 5), (&[5, 6][..], 6)] {
            let expected = [message_uuid(9, 5, 1), message_uuid(9, second_ms, 2)];
            assert_eq!(message_ids(9, &[1, 2], sent_ms), expected);
        }
    }
}
