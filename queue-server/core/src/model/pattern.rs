//! Patterns for the names of queues and topics: a name, or a prefix followed by `*`. They are
//! case-sensitive. Grants and quotas have one each.

use std::collections::BTreeSet;

use crate::model::names::{is_name_prefix, is_topic_name};

pub(crate) fn is_pattern(pattern: &str) -> bool {
    pattern.strip_suffix('*').map_or_else(|| is_topic_name(pattern), is_name_prefix)
}

/// Whether a pattern matches a name. The pattern of a topic also matches the queues of its
/// subscriptions, which are named `topic/subscription`.
#[must_use]
pub fn matches_pattern(pattern: &str, name: &str) -> bool {
    let name = owner_of(name);
    pattern.strip_suffix('*').map_or(name == pattern, |prefix| name.starts_with(prefix))
}

/// What all names begin with that a pattern matches.
#[must_use]
pub fn pattern_prefix(pattern: &str) -> &str {
    pattern.strip_suffix('*').unwrap_or(pattern)
}

fn owner_of(name: &str) -> &str {
    name.split_once('/').map_or(name, |(topic, _)| topic)
}

/// The teams of a cluster. Each is a pattern that no other one contains, except for `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Teams(BTreeSet<String>);

impl<'a> FromIterator<&'a str> for Teams {
    fn from_iter<I: IntoIterator<Item = &'a str>>(patterns: I) -> Self {
        // `*` sorts before all characters of a name, so a pattern precedes those that it contains.
        let sorted: BTreeSet<&str> =
            patterns.into_iter().filter(|pattern| *pattern != "*").collect();
        let mut teams = Self::default();
        for pattern in sorted {
            let contains = |team: &String| team.ends_with('*') && matches_pattern(team, pattern);
            if !teams.0.last().is_some_and(contains) {
                teams.0.insert(pattern.to_owned());
            }
        }
        teams
    }
}

impl Teams {
    /// Whether there is no team.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The team that a queue or topic belongs to.
    #[must_use]
    pub fn of(&self, name: &str) -> Option<&str> {
        let end = format!("{}*", owner_of(name));
        let candidate = self.0.range(..=end).next_back()?;
        matches_pattern(candidate, name).then_some(candidate)
    }

    /// Whether `pattern` is a team.
    #[must_use]
    pub fn contains(&self, pattern: &str) -> bool {
        self.0.contains(pattern)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_belongs_to_the_widest_pattern_that_matches_it() {
        let patterns =
            ["*", "bill-eu-*", "bill-*", "bill-x", "bill", "log", "log*", "orders", "z*"];
        let teams: Teams = patterns.into_iter().collect();
        for (name, team) in [
            ("bill-eu-1", Some("bill-*")),
            ("bill-x", Some("bill-*")),
            ("bill-", Some("bill-*")),
            ("bill", Some("bill")),
            ("billy", None),
            ("log", Some("log*")),
            ("orders/audit", Some("orders")),
            ("orders2", None),
            ("a", None),
        ] {
            assert_eq!(teams.of(name), team, "{name}");
        }
    }
}
