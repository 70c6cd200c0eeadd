//! UUIDs and ARNs.

use md5::{Digest as _, Md5};
use tercet_proto::ids::{parse_uuid, uuid};
use tercet_proto::sqs::arn;

pub(crate) fn random_uuid() -> String {
    uuid(rand::random())
}

/// The same text always gives the same UUID.
pub(crate) fn uuid_of(text: &str) -> String {
    uuid(u128::from_be_bytes(Md5::digest(text).into()))
}

/// Whether a text has the form of [`random_uuid`].
pub(crate) fn is_random_uuid(text: &str) -> bool {
    parse_uuid(text).is_some_and(|bits| uuid(bits) == text)
}

/// The ARN of a topic: the `stored` one, unless that is empty.
pub(crate) fn topic_arn(stored: &str, region: &str, topic: &str) -> String {
    if stored.is_empty() { arn("sns", region, topic) } else { stored.to_owned() }
}
