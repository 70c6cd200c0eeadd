//! Teams: the groups of names that each get a share of the common limits.

use std::collections::BTreeSet;

use tercet_queue_core::{matches_pattern, owner_of};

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
            let is_contained = teams
                .0
                .last()
                .is_some_and(|team| team.ends_with('*') && matches_pattern(team, pattern));
            if !is_contained {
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
        if self.is_empty() {
            return None;
        }

        let end = format!("{}*", owner_of(name));
        let candidate = self.0.range(..=end).next_back()?;
        if matches_pattern(candidate, name) { Some(candidate) } else { None }
    }

    /// Whether `pattern` is a team.
    #[must_use]
    pub fn contains(&self, pattern: &str) -> bool {
        self.0.contains(pattern)
    }
}
