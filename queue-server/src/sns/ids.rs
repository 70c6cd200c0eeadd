//! UUIDs and ARNs.

use md5::{Digest as _, Md5};
use tercet_machine::mix_bits;

/// The AWS account id in the ARNs and URLs that the cluster returns. The account in a request is
/// ignored.
pub(crate) const ACCOUNT: &str = "000000000000";
/// The region in ARNs if no request names one.
pub(crate) const DEFAULT_REGION: &str = "us-east-1";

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

pub(crate) fn random_uuid() -> String {
    uuid(rand::random())
}

/// The same text always gives the same UUID.
pub(crate) fn uuid_of(text: &str) -> String {
    uuid(u128::from_be_bytes(Md5::digest(text).into()))
}

/// Whether a text has the form of [`random_uuid`].
pub(crate) fn is_random_uuid(text: &str) -> bool {
    u128::from_str_radix(&text.replace('-', ""), 16).is_ok_and(|bits| uuid(bits) == text)
}

/// The UUID of a message. Its second and last fields together are the message's numeric id in
/// hexadecimal. Another cluster, or one that was restored, gives out the same numbers, so the other
/// 58 bits come from the cluster's id and the time of the send.
pub(crate) fn message_uuid(cluster: u64, sent_ms: u64, id: u64) -> String {
    const LOW_48_BITS: u128 = (1 << 48) - 1;
    let high = mix_bits(mix_bits(cluster ^ sent_ms) ^ id);
    let (hash, id) = (u128::from(high) << 64 | u128::from(mix_bits(high)), u128::from(id));
    uuid(hash & !(0xffff << 80 | LOW_48_BITS) | (id >> 48) << 80 | id & LOW_48_BITS)
}

pub(crate) fn arn(service: &str, region: &str, resource: &str) -> String {
    format!("arn:aws:{service}:{region}:{ACCOUNT}:{resource}")
}

/// The ARN of a topic: the `stored` one, unless that is empty.
pub(crate) fn topic_arn(stored: &str, region: &str, topic: &str) -> String {
    if stored.is_empty() { arn("sns", region, topic) } else { stored.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_uuid_contains_the_id_and_depends_on_the_cluster_and_the_time() {
        let id = 0x0123_4567_89ab_cdef;
        let uuid = message_uuid(1, 2, id);
        let fields: Vec<&str> = uuid.split('-').collect();
        assert_eq!((fields[1], fields[4]), ("0123", "456789abcdef"));
        assert!(is_random_uuid(&uuid) && !is_random_uuid("1") && !is_random_uuid("orders"));
        assert!(uuid != message_uuid(7, 2, id) && uuid != message_uuid(1, 7, id));
    }
}
