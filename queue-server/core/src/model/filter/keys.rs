//! CMQ's filters: tags and binding keys.
//!
//! ```text
//!  tags      at least one tag in common; case-sensitive
//!  routing   words between dots; in a binding key `*` matches one word, `#` any number of words
//! ```
//!
//! A subscription without tags or binding keys matches every message.
//!
//! Source: CMQ documentation 406/7405, 406/7411. As in RabbitMQ, `#` also matches zero words.
//!
//! A topic filters either by tags or by routing keys. A message has a *routing key*, and a
//! subscription has *binding keys*, which are patterns for routing keys.

use super::json::Json;
use super::{Field, Filter, Rule};
use crate::limits::{MAX_ROUTING_KEY_BYTES, MAX_ROUTING_KEY_DOTS, MAX_TAG_CHARS, MAX_TAGS};
use crate::model::refusal::Refusal;

/// How the subscriptions of a topic select messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Enumeration)]
pub enum FilterKind {
    /// By tags.
    #[default]
    Tags = 1,
    /// By routing keys.
    Routing = 2,
}

bilrost::empty_state_via_for_overwrite!(FilterKind);

impl FilterKind {
    /// Checks the tags or binding keys of a subscription.
    ///
    /// Refuses: `TagsOutOfRange`, or `BindingKeysOutOfRange`.
    pub fn check(self, filters: &[String]) -> Result<(), Refusal> {
        match self {
            Self::Tags => check_tags(filters),
            Self::Routing => check_binding_keys(filters),
        }
    }

    /// The filter of a subscription with these tags or binding keys.
    pub(crate) fn compile(self, filters: &[String]) -> Filter {
        if filters.is_empty() {
            return Filter::All(Vec::new());
        }

        let filters = filters.iter().cloned();
        match self {
            Self::Tags => {
                Filter::Condition(Field::Tags, filters.map(Json::Text).map(Rule::Equals).collect())
            }
            Self::Routing => {
                Filter::Condition(Field::RoutingKey, filters.map(Rule::BindingKey).collect())
            }
        }
    }
}

/// Refuses: `TagsOutOfRange`.
pub(crate) fn check_tags(tags: &[String]) -> Result<(), Refusal> {
    let has_invalid_tag =
        tags.iter().any(|tag| !(1..=MAX_TAG_CHARS).contains(&tag.chars().count()));
    if tags.len() > MAX_TAGS || has_invalid_tag {
        return Err(Refusal::TagsOutOfRange);
    }
    Ok(())
}

/// Refuses: `BindingKeysOutOfRange`.
fn check_binding_keys(keys: &[String]) -> Result<(), Refusal> {
    if keys.len() > MAX_TAGS || keys.iter().any(|key| key.is_empty() || !is_routing_key(key)) {
        return Err(Refusal::BindingKeysOutOfRange);
    }
    Ok(())
}

/// Whether `key` is a valid routing key. An empty one has no words.
pub(crate) fn is_routing_key(key: &str) -> bool {
    key.len() <= MAX_ROUTING_KEY_BYTES && key.matches('.').count() <= MAX_ROUTING_KEY_DOTS
}

fn words(key: &str) -> Vec<&str> {
    if key.is_empty() { Vec::new() } else { key.split('.').collect() }
}

/// Matches a binding key word by word. After each word, `matched[n]` is true if the key so far
/// matches the first `n` words of the routing key. This needs no backtracking: the cost is the
/// number of words in the binding key times the number of words in the routing key.
pub(super) fn key_matches(binding: &str, routing: &str) -> bool {
    let words = words(routing);
    let mut matched: Vec<bool> =
        core::iter::once(true).chain(words.iter().map(|_| false)).collect();

    for pattern in binding.split('.') {
        if pattern == "#" {
            // `#` stands for any number of words, so whatever extends a match matches too.
            let mut has_earlier_match = false;
            for is_match in &mut matched {
                has_earlier_match |= *is_match;
                *is_match = has_earlier_match;
            }
        } else {
            let extended = matched
                .iter()
                .zip(&words)
                .map(|(is_match, word)| *is_match && (pattern == "*" || pattern == *word));
            matched = core::iter::once(false).chain(extended).collect();
        }
    }

    matched.last() == Some(&true)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::{FilterBudget, FilterInput};
    use super::FilterKind;
    use crate::model::refusal::Refusal;

    impl FilterKind {
        fn matches(self, filters: &[String], tags: &[String], routing_key: &str) -> bool {
            let body = Bytes::new();
            let budget = FilterBudget::new(usize::MAX);
            let input = FilterInput::new(tags, routing_key, &body, 0, &budget);
            self.compile(filters).matches(&input, &budget)
        }
    }

    fn texts(list: &str) -> Vec<String> {
        list.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn tags_match_without_a_filter_or_with_a_common_tag() {
        let table = [
            ("", "", true),
            ("", "a b", true),
            ("a", "", false),
            ("a", "a", true),
            ("a", "b", false),
            ("a b c", "x c", true),
            ("a b c", "x y", false),
            ("A", "a", false),
        ];
        for (filters, tags, expected) in table {
            assert_eq!(
                FilterKind::Tags.matches(&texts(filters), &texts(tags), ""),
                expected,
                "{filters:?} {tags:?}"
            );
        }
    }

    #[test]
    fn star_matches_one_word_and_hash_any_number() {
        let table = [
            ("1.*.0", "1.x.0", true),
            ("1.*.0", "1.0", false),
            ("1.*.0", "1.x.y.0", false),
            ("1.#.0", "1.2.3.4.4.2.2.0", true),
            ("1.#.0", "1.0", true),
            ("1.#.0", "1.0.1", false),
            ("1.#.0", "1", false),
            ("#", "a.b.c", true),
            ("#", "", true),
            ("*", "", false),
            ("*", "a", true),
            ("*", "a.b", false),
            ("a", "a", true),
            ("a", "A", false),
            ("a", "a.b", false),
            ("a.b", "a", false),
            ("#.b", "a.a.b", true),
            ("#.b.#", "a.b.c", true),
            ("#.#", "a", true),
            ("#.*", "", false),
            ("*.#", "a", true),
            ("a*", "ab", false),
            ("a..b", "a..b", true),
            ("a.*.b", "a..b", true),
            ("b a.#", "a.c", true),
            ("", "anything", true),
        ];
        for (keys, routing, expected) in table {
            let matches = FilterKind::Routing.matches(&texts(keys), &texts("a b"), routing);
            assert_eq!(matches, expected, "{keys:?} {routing:?}");
        }
    }

    #[test]
    fn binding_key_with_many_hashes_is_matched_quickly() {
        let keys = vec![["#"; 8].join(".a."); 5];
        assert!(!FilterKind::Routing.matches(&keys, &[], &["a"; 16].join(".").replace('a', "b")));
    }

    #[test]
    fn filters_are_limited() {
        let (tags, keys) = (FilterKind::Tags, FilterKind::Routing);
        let long = "é".repeat(16);
        let table = [
            (tags, vec!["a".to_owned(); 5], Ok(())),
            (tags, vec!["a".to_owned(); 6], Err(Refusal::TagsOutOfRange)),
            (tags, vec![String::new()], Err(Refusal::TagsOutOfRange)),
            (tags, vec![long.clone()], Ok(())),
            (tags, vec![long + "x"], Err(Refusal::TagsOutOfRange)),
            (keys, vec!["a".repeat(64)], Ok(())),
            (keys, vec!["a".repeat(65)], Err(Refusal::BindingKeysOutOfRange)),
            (keys, vec![".".repeat(15)], Ok(())),
            (keys, vec![".".repeat(16)], Err(Refusal::BindingKeysOutOfRange)),
            (keys, vec![String::new()], Err(Refusal::BindingKeysOutOfRange)),
            (keys, vec!["a".to_owned(); 6], Err(Refusal::BindingKeysOutOfRange)),
        ];
        for (kind, filters, expected) in table {
            assert_eq!(kind.check(&filters), expected, "{filters:?}");
        }
    }
}
