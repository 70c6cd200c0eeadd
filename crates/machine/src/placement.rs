//! Chooses the first members of new shards. Servers use it for a new cluster, and the command line
//! for the shards that it adds.
//!
//! The rule of zones: no zone contains a majority of a shard's voters, so the shard survives the
//! loss of any zone. A node without a zone, which is the empty text, counts as being in a zone of
//! its own.

use std::cmp::Reverse;

use crate::count::Count as _;

/// The directory has at most this many voters. The other nodes are its learners.
pub const MAX_DIRECTORY_VOTERS: usize = 5;

/// A node that may get replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate<N> {
    /// Its id or name.
    pub node: N,
    /// Its zone.
    pub zone: String,
    /// The number of units in which it votes.
    pub replicas: usize,
    /// The number of units that it leads.
    pub leaders: usize,
}

impl<N> Candidate<N> {
    /// A node without replicas.
    pub const fn empty(node: N, zone: String) -> Self {
        Self { node, zone, replicas: 0, leaders: 0 }
    }
}

/// How many of `zones` are `zone`. It is 0 for the empty zone.
#[must_use]
pub fn count_in_zone(zones: &[impl AsRef<str>], zone: &str) -> usize {
    if zone.is_empty() {
        return 0;
    }
    zones.iter().filter(|other| other.as_ref() == zone).count()
}

/// The zone that contains a majority of several voters, given the zone of each.
#[must_use]
pub fn majority_zone(zones: &[impl AsRef<str>]) -> Option<&str> {
    let max_minority = (zones.len() / 2).max(1);
    zones.iter().map(AsRef::as_ref).find(|zone: &&str| count_in_zone(zones, zone) > max_minority)
}

/// Chooses the members of a new unit, its preferred leader first, and adds them to the loads of
/// `candidates`. It keeps the rule of zones if that is possible.
pub fn place_unit<N: Clone>(candidates: &mut [Candidate<N>], replicas: usize) -> Vec<N> {
    let mut free: Vec<(usize, &mut Candidate<N>)> = candidates.iter_mut().enumerate().collect();
    // The first node leads the directory, so it comes last among equals.
    free.sort_by_key(|(index, node)| (node.leaders, node.replicas, *index == 0, *index));

    let mut members = Vec::new();
    let mut zones = Vec::new();
    while members.len() < replicas && !free.is_empty() {
        let (_, chosen) = free.remove(0);
        chosen.replicas.increase(1);
        if members.is_empty() {
            chosen.leaders.increase(1);
        }
        members.push(chosen.node.clone());
        zones.push(chosen.zone.clone());

        // Nodes that lead few units come last, because they will be the leaders of the next ones.
        free.sort_by_key(|(index, node)| {
            let in_zone = count_in_zone(&zones, &node.zone);
            (in_zone >= replicas / 2, node.replicas, in_zone, Reverse(node.leaders), *index)
        });
    }
    members
}

/// The first voters of the directory among `nodes`, which include the first node. They are five if
/// the rule of zones allows that, or cannot be kept at all.
///
/// The first units are placed on three consecutive nodes each. The voters are spread over these, so
/// that the directory outlives the machines of one unit.
#[must_use]
pub fn directory_voters<N: Clone>(nodes: &[Candidate<N>]) -> Vec<N> {
    // Of two units, one has a majority of the voters anyway.
    let has_many_units = nodes.len() > 6;
    let free = nodes.iter().enumerate().map(|(position, node)| {
        let unit = if has_many_units { position / 3 } else { 0 };
        (unit, node)
    });
    let mut free: Vec<(usize, &Candidate<N>)> = free.collect();

    let mut voters = Vec::new();
    let mut zones = Vec::new();
    let mut units = Vec::new();
    while voters.len() < MAX_DIRECTORY_VOTERS && !free.is_empty() {
        let (unit, chosen) = free.remove(0);
        units.push(unit);
        voters.push(chosen.node.clone());
        zones.push(chosen.zone.as_str());

        free.sort_by_key(|(unit, node)| {
            let in_unit = units.iter().filter(|other| *other == unit).count();
            (count_in_zone(&zones, &node.zone), in_unit)
        });
    }

    // Four voters tolerate no more failures than three.
    let are_three_safer =
        !survives_zone_loss(&zones, MAX_DIRECTORY_VOTERS) && survives_zone_loss(&zones, 3);
    if voters.len() == 4 || are_three_safer {
        voters.truncate(3);
    }
    voters
}

/// Whether there are `count` voters, and no zone contains a majority of the first `count`.
fn survives_zone_loss(zones: &[&str], count: usize) -> bool {
    zones.get(..count).is_some_and(|zones| majority_zone(zones).is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One node for each letter, which is its zone. A dot is no zone.
    fn nodes(zones: &str) -> Vec<Candidate<usize>> {
        let zones = zones.chars().map(|zone| zone.to_string().replace('.', ""));
        zones.enumerate().map(|(node, zone)| Candidate::empty(node, zone)).collect()
    }

    fn spread(counts: impl Iterator<Item = usize> + Clone) -> usize {
        counts.clone().max().unwrap_or(0).abs_diff(counts.min().unwrap_or(0))
    }

    #[test]
    fn replicas_and_leaders_are_spread_evenly() {
        let plain = (1..=32).map(|count| ".".repeat(count));
        for zones in plain.chain((1..=10).map(|count| "abc".repeat(count))) {
            let mut nodes = nodes(&zones);
            for unit in 0..100 {
                assert_eq!(place_unit(&mut nodes, 3).len(), zones.len().min(3));
                assert!(spread(nodes.iter().map(|node| node.leaders)) <= 1, "{zones} {unit}");
                let replicas = spread(nodes.iter().map(|node| node.replicas));
                assert!(replicas <= 2, "{zones} {unit}");
                assert!(
                    spread(nodes.iter().map(|node| node.leaders)) > 0 || replicas <= 1,
                    "{zones}"
                );
            }
        }
    }

    #[test]
    fn no_zone_gets_a_majority_if_that_is_possible() {
        for (zones, replicas, is_possible) in [
            ("aaaabc", 3, true),
            ("aabbcc", 3, true),
            ("aabbcc", 5, true),
            ("aaa..", 3, true),
            ("aaabbb", 3, false),
            ("aaaabc", 5, false),
        ] {
            let mut nodes = nodes(zones);
            for _ in 0..20 {
                let members = place_unit(&mut nodes, replicas);
                let chosen: Vec<_> =
                    members.iter().filter_map(|node| Some(&nodes.get(*node)?.zone)).collect();
                assert_eq!(chosen.len(), replicas);
                assert_eq!(majority_zone(&chosen).is_none(), is_possible, "{zones}: {members:?}");
            }
        }
    }

    #[test]
    fn the_directory_has_at_most_five_voters_in_several_zones() {
        let table: [(&str, &[usize]); 7] = [
            ("..", &[0, 1]),
            ("....", &[0, 1, 2]),
            (".......", &[0, 1, 3, 4, 6]),
            ("aabc", &[0, 2, 3]),
            ("aaaabc", &[0, 4, 5]),
            ("aaabbbccc", &[0, 3, 4, 6, 7]),
            ("aaaaaa", &[0, 1, 2, 3, 4]),
        ];
        for (zones, expected) in table {
            let mut voters = directory_voters(&nodes(zones));
            voters.sort_unstable();
            assert_eq!(voters, expected, "{zones}");
        }
    }

    #[test]
    fn no_unit_of_three_has_a_majority_of_the_directory() {
        for zones in [".........", "abcabcabc", "............"] {
            let mut nodes = nodes(zones);
            let voters = directory_voters(&nodes);
            for _ in 0..3 {
                let unit = place_unit(&mut nodes, 3);
                let shared = unit.iter().filter(|node| voters.contains(node)).count();
                assert!(shared <= voters.len() / 2, "{zones}: {voters:?} and {unit:?}");
            }
        }
    }
}
