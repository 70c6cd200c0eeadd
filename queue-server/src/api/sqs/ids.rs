//! Identifiers in AWS's forms: sequence numbers, ARNs, receipt handles and page tokens. None needs
//! state, so each is valid at every node.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use tercet_machine::key_hash;
use tercet_queue_core::is_queue_name;

use super::errors::{SqsError, SqsErrorKind, SqsResult, echo};

/// Formats a sequence number with exactly 20 digits and no leading zero, so that sequence numbers
/// sort in the same order as texts and as numbers.
pub(super) fn sequence_number(sequence: u64) -> String {
    (10_u128.pow(19) + u128::from(sequence)).to_string()
}

/// The resource in an ARN of `service`, with any partition, region and account.
pub(super) fn arn_resource<'a>(service: &str, arn: &'a str) -> Option<&'a str> {
    match arn.splitn(6, ':').collect::<Vec<_>>()[..] {
        ["arn", _, arn_service, _, _, resource] if arn_service == service => Some(resource),
        _ => None,
    }
}

pub(super) fn queue_in_arn(arn: &str) -> Option<&str> {
    arn_resource("sqs", arn).filter(|name| is_queue_name(name))
}

/// The `NextToken` with which a list continues after the name `last`.
pub(super) fn page_token(last: &str) -> String {
    BASE64_STANDARD.encode(json!({"last": last}).to_string())
}

/// Decodes a `NextToken` into the name after which the page begins. Without a token, the name is
/// empty.
pub(super) fn page_start(token: Option<&str>) -> SqsResult<String> {
    let Some(token) = token else { return Ok(String::new()) };
    let last = decode_json(token).and_then(|token| token["last"].as_str().map(str::to_owned));
    last.ok_or_else(|| SqsError::invalid("Invalid NextToken value."))
}

/// Decodes JSON in Base64.
pub(super) fn decode_json(text: &str) -> Option<Value> {
    const MAX_BYTES: usize = 1_024;
    let bytes = BASE64_STANDARD.decode(text).ok().filter(|bytes| bytes.len() <= MAX_BYTES)?;
    serde_json::from_slice(&bytes).ok()
}

/// Identifies one delivery of a message. A consumer needs it to delete the message or to change its
/// visibility.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReceiptHandle {
    pub(super) receipt: u64,
    pub(super) message_id: u64,
}

impl ReceiptHandle {
    /// Encodes four `u64`: the receipt, the message id, a hash of the queue's name, and a checksum of
    /// the first three. The digits are hexadecimal, because AWS's extended client splits at `-`.
    pub(super) fn encode(self, queue: &str) -> String {
        let fields = [self.receipt, self.message_id, key_hash(queue.as_bytes())];
        let mut bytes = fields.map(u64::to_be_bytes).concat();
        bytes.extend(key_hash(&bytes).to_be_bytes());
        const_hex::encode(bytes)
    }

    pub(super) fn decode(text: &str, queue: &str) -> SqsResult<Self> {
        let bytes = const_hex::decode(text).unwrap_or_default();
        let message = match bytes.as_chunks::<8>() {
            ([receipt, message_id, queue_hash, checksum], [])
                if key_hash(&bytes[..24]).to_be_bytes() == *checksum =>
            {
                if key_hash(queue.as_bytes()).to_be_bytes() == *queue_hash {
                    let [receipt, message_id] = [*receipt, *message_id].map(u64::from_be_bytes);
                    return Ok(Self { receipt, message_id });
                }
                format!("The receipt handle \"{text}\" is not valid for this queue.")
            }
            _ => format!(
                "The input receipt handle \"{}\" is not a valid receipt handle.",
                echo(text)
            ),
        };
        Err(SqsErrorKind::ReceiptHandleIsInvalid.because(message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_handle_is_valid_only_unchanged_and_for_its_queue() {
        let handle = ReceiptHandle { receipt: 7, message_id: u64::MAX };
        let text = handle.encode("a");
        assert_eq!(ReceiptHandle::decode(&text, "a"), Ok(handle));
        for (text, queue, expected) in [
            (text.as_str(), "A", "is not valid for this queue."),
            (&text.replacen('0', "1", 1), "a", "is not a valid receipt handle."),
            (&text[4..], "a", "is not a valid receipt handle."),
        ] {
            let error = ReceiptHandle::decode(text, queue).expect_err("the handle is refused");
            assert!(error.message.ends_with(expected), "{error:?}");
        }
    }
}
