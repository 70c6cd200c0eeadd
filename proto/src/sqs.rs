//! What a message looks like to a client of Amazon SQS: its receipt handle and its system
//! attributes. The server's API and the events of `tercet run` share these forms.

use crate::ids::mix_bits;
use crate::queue::v1::Message;

/// The AWS account id in the ARNs and URLs that the cluster returns. The account in a request is
/// ignored.
pub const ACCOUNT: &str = "000000000000";
/// The region in ARNs if no request names one.
pub const DEFAULT_REGION: &str = "us-east-1";
/// The header of `/healthz` with the port at which the same host serves gRPC to applications.
pub const GRPC_PORT_HEADER: &str = "tercet-grpc-port";
/// The system attribute that a producer can set. It is stored as a header.
pub const TRACE_HEADER: &str = "AWSTraceHeader";
/// The most messages that one receive of SQS returns.
pub const MAX_RECEIVED_MESSAGES: u32 = 10;

/// The ARN of a resource of the `service` "sqs", "sns" or "lambda".
#[must_use]
pub fn arn(service: &str, region: &str, resource: &str) -> String {
    format!("arn:aws:{service}:{region}:{ACCOUNT}:{resource}")
}

/// The time of each message, from the field `sent_ms` of the reply to a send or publish. If that
/// field has a single time, it stands for all messages. The iterator is endless, so zip it with the
/// ids.
pub fn sent_times(sent_ms: &[u64]) -> impl Iterator<Item = u64> {
    sent_ms.iter().copied().chain(std::iter::repeat(sent_ms.first().copied().unwrap_or_default()))
}

/// Whether a message attribute with this data type has bytes, and not a text.
#[must_use]
pub fn is_binary(data_type: &str) -> bool {
    data_type.split('.').next() == Some("Binary")
}

/// Formats a sequence number with exactly 20 digits and no leading zero, so that sequence numbers
/// sort in the same order as texts and as numbers.
#[must_use]
pub fn sequence_number(sequence: u64) -> String {
    (10_u128.pow(19) + u128::from(sequence)).to_string()
}

/// The queue from which a message was received.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    /// Its name.
    pub queue: &'a str,
    /// The region for ARNs.
    pub region: &'a str,
}

/// The system attributes that a received message has, by their names.
pub fn system_attributes(
    source: Source<'_>,
    message: &Message,
) -> impl Iterator<Item = (&'static str, String)> + use<> {
    // Only a dead letter has an origin here, and its receives include those in its source queue.
    // The origin of a subscription's dead letter is `topic/name`, which is not a queue that SQS
    // could name.
    let origin =
        message.origin.as_ref().filter(|origin| !origin.redriven && !origin.queue.contains('/'));
    let earlier_receives = origin.map_or(0, |origin| origin.times_received);
    // Both counts come from the wire, so their sum could overflow.
    let receives = message.times_received.saturating_add(earlier_receives);
    let first_received_ms = match origin {
        Some(origin) if origin.first_received_ms > 0 => origin.first_received_ms,
        _ => message.first_received_ms,
    };
    let source_arn = origin.map(|origin| arn("sqs", source.region, &origin.queue));

    // A standard queue stores `MessageGroupId` as the tenant.
    let group = if message.group.is_empty() { &message.tenant } else { &message.group };

    let mut attributes = vec![
        ("SenderId", ACCOUNT.to_owned()),
        ("SentTimestamp", message.enqueued_ms.to_string()),
        ("ApproximateFirstReceiveTimestamp", first_received_ms.to_string()),
        ("ApproximateReceiveCount", receives.to_string()),
        (TRACE_HEADER, message.headers.get(TRACE_HEADER).cloned().unwrap_or_default()),
        ("DeadLetterQueueSourceArn", source_arn.unwrap_or_default()),
        ("MessageGroupId", group.clone()),
    ];
    if source.queue.ends_with(".fifo") {
        let dedup_id = match origin {
            Some(_) => message.message_id.clone(),
            None => message.dedup_id.clone(),
        };
        attributes.push(("MessageDeduplicationId", dedup_id));
        attributes.push(("SequenceNumber", sequence_number(message.sequence)));
    }

    attributes.into_iter().filter(|(_, value)| !value.is_empty())
}

/// Identifies one delivery of a message. A consumer needs it to delete the message or to change its
/// visibility.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReceiptHandle {
    /// See `Message::delivery_number`.
    pub delivery_number: u64,
    /// The numeric id of the message.
    pub message_number: u64,
}

/// Why a text is not a receipt handle of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReceiptHandleError {
    /// It is malformed, or its checksum is wrong.
    Invalid,
    /// It belongs to another queue.
    OtherQueue,
}

impl ReceiptHandle {
    /// Encodes four `u64`: the delivery, the message id, a hash of the queue's name, and a checksum
    /// of the first three. The digits are hexadecimal, because AWS's extended client splits at `-`.
    #[must_use]
    pub fn encode(self, queue: &str) -> String {
        let fields = [self.delivery_number, self.message_number, name_hash(queue)];
        let [delivery_number, message_number, queue_hash] = fields;
        let fields = [delivery_number, message_number, queue_hash, checksum(fields)];
        const_hex::encode(fields.map(u64::to_be_bytes).as_flattened())
    }

    /// The reverse of [`Self::encode`]. Fails if the text is malformed, has a wrong checksum, or is
    /// a handle of another queue.
    pub fn decode(text: &str, queue: &str) -> Result<Self, ReceiptHandleError> {
        let bytes: [u8; 32] =
            const_hex::decode_to_array(text).map_err(|_| ReceiptHandleError::Invalid)?;
        let (&[delivery_number, message_number, queue_hash, sum], []) = bytes.as_chunks::<8>()
        else {
            return Err(ReceiptHandleError::Invalid);
        };

        let fields = [delivery_number, message_number, queue_hash].map(u64::from_be_bytes);
        let [delivery_number, message_number, queue_hash] = fields;
        if checksum(fields) != u64::from_be_bytes(sum) {
            return Err(ReceiptHandleError::Invalid);
        }
        if queue_hash != name_hash(queue) {
            return Err(ReceiptHandleError::OtherQueue);
        }
        Ok(Self { delivery_number, message_number })
    }
}

fn checksum(numbers: impl IntoIterator<Item = u64>) -> u64 {
    numbers.into_iter().fold(1, |hash, number| mix_bits(hash ^ number))
}

fn name_hash(name: &str) -> u64 {
    checksum(name.bytes().map(u64::from))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::v1::Origin;

    #[test]
    fn a_receipt_handle_is_valid_only_unchanged_and_for_its_queue() {
        let handle = ReceiptHandle { delivery_number: 7, message_number: u64::MAX };
        let text = handle.encode("a");
        for (text, queue, expected) in [
            (text.as_str(), "a", Ok(handle)),
            (&text, "A", Err(ReceiptHandleError::OtherQueue)),
            (&text.replacen('0', "1", 1), "a", Err(ReceiptHandleError::Invalid)),
            (&text[4..], "a", Err(ReceiptHandleError::Invalid)),
            (&"0".repeat(64), "a", Err(ReceiptHandleError::Invalid)),
        ] {
            assert_eq!(ReceiptHandle::decode(text, queue), expected, "{text}");
        }
    }

    #[test]
    fn a_dead_letter_keeps_the_time_of_its_first_receive() {
        let origin = Origin { queue: "jobs".to_owned(), first_received_ms: 5, ..Origin::default() };
        let message =
            Message { origin: Some(Box::new(origin)), first_received_ms: 9, ..Message::default() };
        let source = Source { queue: "dead", region: DEFAULT_REGION };
        let first = ("ApproximateFirstReceiveTimestamp", "5".to_owned());
        assert!(system_attributes(source, &message).any(|attribute| attribute == first));
    }
}
