//! The `MessageId` of SQS: a UUID that contains the numeric id of a message.

const LOW_48_BITS: u128 = (1 << 48) - 1;

/// A text is neither a `MessageId` nor the numeric id of a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("\"{text:.60}\" is not the id of a message; give its MessageId, which is a UUID")]
pub struct InvalidMessageId {
    text: String,
}

/// Formats 128 bits as a UUID. The version and variant bits are set to those of a random UUID
/// (version 4), because some clients check them.
#[must_use]
pub fn uuid(bits: u128) -> String {
    let bits = bits & !(0xf << 76 | 0x3 << 62) | 0x4 << 76 | 0x2 << 62;
    let mut hex = const_hex::Buffer::<16>::new();
    let hex = hex.format(&bits.to_be_bytes());
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

/// The bits of a text that [`uuid`] can return, in either case.
#[must_use]
pub fn parse_uuid(text: &str) -> Option<u128> {
    let bits = u128::from_str_radix(&text.replace('-', ""), 16).ok()?;
    if uuid(bits).eq_ignore_ascii_case(text) { Some(bits) } else { None }
}

/// The `MessageId` of a message. Its second and last fields together are the message's numeric id
/// in hexadecimal. Another cluster, or one that was restored, gives out the same numbers, so the
/// other 58 bits come from the cluster's id and from `Message::enqueued_ms`.
#[must_use]
pub fn message_uuid(cluster: u64, sent_ms: u64, id: u64) -> String {
    let high = mix_bits(mix_bits(cluster ^ sent_ms) ^ id);
    let hash = u128::from(high) << 64 | u128::from(mix_bits(high));

    // The high 16 bits of the id are the second field, and the low 48 bits are the last.
    let id = u128::from(id);
    let id_fields = (id >> 48) << 80 | id & LOW_48_BITS;
    uuid(hash & !(0xffff << 80 | LOW_48_BITS) | id_fields)
}

/// The numeric id of a message, from its `MessageId` or from decimal digits. Fails if the text is
/// neither.
pub fn parse_message_id(text: &str) -> Result<u64, InvalidMessageId> {
    let id = match parse_uuid(text) {
        Some(bits) => u64::try_from((bits >> 80 & 0xffff) << 48 | bits & LOW_48_BITS).ok(),
        None => text.parse().ok(),
    };
    id.ok_or_else(|| InvalidMessageId { text: text.to_owned() })
}

/// Mixes all bits. Source: the final steps of SplitMix64.
pub(crate) const fn mix_bits(bits: u64) -> u64 {
    let bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_uuid_contains_the_id_and_depends_on_the_cluster_and_the_time() {
        let id = 0x0123_4567_89ab_cdef;
        let uuid = message_uuid(1, 2, id);
        assert!(uuid != message_uuid(7, 2, id) && uuid != message_uuid(1, 7, id));
        for text in [uuid.clone(), uuid.to_uppercase(), id.to_string()] {
            assert_eq!(parse_message_id(&text), Ok(id));
        }
        for text in ["", "orders", "-1", &uuid[1..], &uuid.replace('-', "")] {
            assert!(parse_message_id(text).is_err(), "{text}");
        }
    }
}
