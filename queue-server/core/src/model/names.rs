//! Names of queues, topics and subscriptions. They are case-sensitive.

use crate::limits::{MAX_NAME_CHARS, MAX_TOPIC_NAME_CHARS};

/// The end of the name of a FIFO queue.
const FIFO_SUFFIX: &str = ".fifo";

/// Whether `name` is a valid name: 1 to 80 characters, which are ASCII letters, digits, `-` and
/// `_`, optionally followed by `.fifo`.
///
/// Source: Amazon SQS API reference, CreateQueue. CMQ's names are a subset.
#[must_use]
pub fn is_queue_name(name: &str) -> bool {
    name.len() <= MAX_NAME_CHARS && is_topic_name(name)
}

/// As [`is_queue_name`], with up to 256 characters.
///
/// Source: Amazon SNS API reference, CreateTopic.
#[must_use]
pub fn is_topic_name(name: &str) -> bool {
    name.len() <= MAX_TOPIC_NAME_CHARS && is_stem(name.strip_suffix(FIFO_SUFFIX).unwrap_or(name))
}

/// Whether `name` is that of a FIFO queue or topic. As at AWS, the name alone decides.
#[must_use]
pub fn is_fifo(name: &str) -> bool {
    name.ends_with(FIFO_SUFFIX)
}

/// Whether a valid name can start with `prefix`.
pub(crate) fn is_name_prefix(prefix: &str) -> bool {
    let (stem, suffix) = prefix.split_at(prefix.find('.').unwrap_or(prefix.len()));
    let is_valid = is_stem(stem) && FIFO_SUFFIX.starts_with(suffix);
    prefix.is_empty() || (is_valid && prefix.len() <= MAX_TOPIC_NAME_CHARS)
}

/// Whether `stem` is valid as the part of a name before the optional `.fifo`.
fn is_stem(stem: &str) -> bool {
    !stem.is_empty()
        && stem.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
}

/// Whether `name` contains `search`, ignoring ASCII case.
#[must_use]
pub fn matches_search(name: &str, search: &str) -> bool {
    if search.is_empty() {
        return true;
    }
    name.as_bytes().windows(search.len()).any(|part| part.eq_ignore_ascii_case(search.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::{is_name_prefix, is_queue_name};

    #[test]
    fn names_have_no_special_characters_except_for_the_fifo_suffix() {
        let (longest, too_long) = ("a".repeat(80), "a".repeat(81));
        let (longest_fifo, too_long_fifo) = ("a".repeat(75) + ".fifo", "a".repeat(76) + ".fifo");
        let too_long_topic = "a".repeat(257);
        // The columns are the name, whether it is valid, and whether a valid name can start with
        // it.
        let rows = [
            ("q", true, true),
            ("Orders-2_b", true, true),
            ("1q", true, true),
            ("-q", true, true),
            ("_q.fifo", true, true),
            (longest.as_str(), true, true),
            (longest_fifo.as_str(), true, true),
            ("", false, true),
            ("q.fi", false, true),
            (too_long.as_str(), false, true),
            (too_long_fifo.as_str(), false, true),
            (too_long_topic.as_str(), false, false),
            (".fifo", false, false),
            ("q.FIFO", false, false),
            ("q.fifo.fifo", false, false),
            ("a b", false, false),
            ("a.b", false, false),
            ("aé", false, false),
        ];
        for (name, is_valid, is_prefix) in rows {
            let actual = (is_queue_name(name), is_name_prefix(name));
            assert_eq!(actual, (is_valid, is_prefix), "{name:?}");
        }
    }
}
