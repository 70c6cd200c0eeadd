//! Patterns for the names of queues and topics: a name, or a prefix followed by `*`. They are
//! case-sensitive. Grants and quotas have one each.

use crate::model::names::{is_name_prefix, is_topic_name};

/// Whether `pattern` is a valid pattern.
#[must_use]
pub fn is_pattern(pattern: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => is_name_prefix(prefix),
        None => is_topic_name(pattern),
    }
}

/// Whether a pattern matches a name. The pattern of a topic also matches the queues of its
/// subscriptions, which are named `topic/subscription`.
#[must_use]
pub fn matches_pattern(pattern: &str, name: &str) -> bool {
    let name = owner_of(name);
    match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    }
}

/// The prefix of all names that a pattern matches.
#[must_use]
pub fn pattern_prefix(pattern: &str) -> &str {
    pattern.strip_suffix('*').unwrap_or(pattern)
}

/// The name that patterns are compared with: for the queue of a subscription, that of its topic.
#[must_use]
pub fn owner_of(name: &str) -> &str {
    name.split_once('/').map_or(name, |(topic, _)| topic)
}
