//! Identifiers in AWS's forms: UUIDs, ARNs, receipt handles and page tokens. None needs state, so
//! each is valid at every node.

use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use md5::{Digest as _, Md5};
use serde_json::{Value, json};
use tercet_machine::key_hash;
use tercet_queue_core::is_queue_name;

use super::errors::{SqsError, SqsErrorKind, SqsResult, echo};

/// The AWS account id in the ARNs and URLs that the cluster returns. The account in a request is
/// ignored.
pub(super) const ACCOUNT: &str = "000000000000";

/// Formats 128 bits as a UUID. The version and variant bits are set to those of a random UUID
/// (version 4), because some clients check them.
fn uuid(bits: u128) -> String {
    let bits = bits & !(0xf << 76 | 0x3 << 62) | 0x4 << 76 | 0x2 << 62;
    let mut text = String::with_capacity(36);
    for (index, byte) in bits.to_be_bytes().into_iter().enumerate() {
        text.extend(matches!(index, 4 | 6 | 8 | 10).then_some('-'));
        text.extend(
            [byte >> 4, byte & 0xf]
                .map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])),
        );
    }
    text
}

pub(super) fn random_uuid() -> String {
    uuid(rand::random())
}

/// The same text always gives the same UUID.
pub(super) fn uuid_of(text: &str) -> String {
    uuid(u128::from_be_bytes(Md5::digest(text).into()))
}

/// The UUID of a message. Its second and last fields together are the message's numeric id in
/// hexadecimal.
pub(super) fn message_uuid(id: u64) -> String {
    const LOW_48_BITS: u128 = (1 << 48) - 1;
    let hash = u128::from_be_bytes(Md5::digest(id.to_be_bytes()).into());
    let id = u128::from(id);
    uuid(hash & !(0xffff << 80 | LOW_48_BITS) | (id >> 48) << 80 | id & LOW_48_BITS)
}

/// Formats a sequence number with exactly 20 digits and no leading zero, so that sequence numbers
/// sort in the same order as texts and as numbers.
pub(super) fn sequence_number(sequence: u64) -> String {
    (10_u128.pow(19) + u128::from(sequence)).to_string()
}

pub(super) fn arn(service: &str, region: &str, resource: &str) -> String {
    format!("arn:aws:{service}:{region}:{ACCOUNT}:{resource}")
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
    /// Encodes four `u64` in Base64: the receipt, the message id, a hash of the queue's name, and a
    /// checksum of the first three.
    pub(super) fn encode(self, queue: &str) -> String {
        let fields = [self.receipt, self.message_id, key_hash(queue.as_bytes())];
        let mut bytes = fields.map(u64::to_be_bytes).concat();
        bytes.extend(key_hash(&bytes).to_be_bytes());
        BASE64_URL_SAFE_NO_PAD.encode(bytes)
    }

    pub(super) fn decode(text: &str, queue: &str) -> SqsResult<Self> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).unwrap_or_default();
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
    fn a_message_uuid_contains_the_id() {
        let uuid = message_uuid(0x0123_4567_89ab_cdef);
        let fields: Vec<&str> = uuid.split('-').collect();
        assert_eq!((fields[1], fields[4]), ("0123", "456789abcdef"));
        assert!(fields[2].starts_with('4') && fields[3].starts_with(['8', '9', 'a', 'b']));
    }

    #[test]
    fn a_receipt_handle_is_valid_only_unchanged_and_for_its_queue() {
        let handle = ReceiptHandle { receipt: 7, message_id: u64::MAX };
        let text = handle.encode("a");
        assert_eq!(ReceiptHandle::decode(&text, "a"), Ok(handle));
        for (text, queue, expected) in [
            (text.as_str(), "A", "is not valid for this queue."),
            (&text.replacen('A', "B", 1), "a", "is not a valid receipt handle."),
            (&text[4..], "a", "is not a valid receipt handle."),
        ] {
            let error = ReceiptHandle::decode(text, queue).expect_err("the handle is refused");
            assert!(error.message.ends_with(expected), "{error:?}");
        }
    }
}
