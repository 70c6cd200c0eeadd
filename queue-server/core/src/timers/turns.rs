//! Decides who is served first when more work is due than can be done at once.
//!
//! Whoever has waited longest for a turn is first. Before all of them come the *newcomers*, who had
//! no work left after the last round. So a party with little work does not wait for those with a
//! backlog, however many they are. Source: the new flows of FQ-CoDel (RFC 8290).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use tercet_machine::{Count as _, TimestampMs};

use crate::model::ids::QueueId;

/// The order of service among teams, or among queues.
#[derive(Clone, Debug)]
struct Turns<P> {
    /// The parties with work that are not newcomers.
    places: BTreeMap<P, Place>,
    round: u64,
    turns_in_round: u64,
}

/// When a party was last served. An earlier round comes first, and within a round the later turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    round: u64,
    turn: Reverse<u64>,
}

impl<P> Default for Turns<P> {
    fn default() -> Self {
        Self { places: BTreeMap::new(), round: 0, turns_in_round: 0 }
    }
}

impl<P: Ord + Clone> Turns<P> {
    /// Begins a round, and returns the order of the parties that have work. `due` has the time at
    /// which the work of each became due; of newcomers, the latest is first.
    fn begin_round(&mut self, due: &BTreeMap<P, TimestampMs>) -> Vec<P> {
        self.places.retain(|party, _| due.contains_key(party));
        self.round.increase(1);
        self.turns_in_round = 0;

        // A newcomer has no place, and `None` sorts first.
        let mut order: Vec<_> = due
            .iter()
            .map(|(party, due)| (self.places.get(party).copied(), Reverse(*due), party))
            .collect();
        order.sort_unstable();
        order.into_iter().map(|(.., party)| party.clone()).collect()
    }

    /// Records that a party was served. The last one of a round may have got less than it wanted,
    /// so it comes before the others of that round next time.
    fn end_turn(&mut self, party: P) {
        self.turns_in_round.increase(1);
        self.places.insert(party, Place { round: self.round, turn: Reverse(self.turns_in_round) });
    }
}

/// The order in which teams, and the queues of each, are served. Only a leader has one, and it is
/// not stored.
#[derive(Clone, Debug, Default)]
pub struct TeamTurns {
    teams: Turns<String>,
    queues: Turns<QueueId>,
}

impl TeamTurns {
    /// Begins a round. `due` has the queues with work, each with its team and the time at which the
    /// work became due. Returns the teams in the order of service, each with its queues in order.
    pub fn begin_round<'a>(
        &mut self,
        due: impl Iterator<Item = (QueueId, &'a str, TimestampMs)>,
    ) -> Vec<(String, Vec<QueueId>)> {
        let mut due_queues = BTreeMap::new();
        let mut team_of = BTreeMap::new();
        for (queue, team, time) in due {
            due_queues.insert(queue, time);
            team_of.insert(queue, team);
        }

        let mut queues_of: BTreeMap<&str, Vec<QueueId>> = BTreeMap::new();
        for queue in self.queues.begin_round(&due_queues) {
            let team = team_of.get(&queue).copied().unwrap_or_default();
            queues_of.entry(team).or_default().push(queue);
        }

        // A team is due when its first queue is.
        let due_teams = queues_of.iter().filter_map(|(team, queues)| {
            Some(((*team).to_owned(), *due_queues.get(queues.first()?)?))
        });
        let order = self.teams.begin_round(&due_teams.collect()).into_iter();
        order.filter_map(|team| Some((team.clone(), queues_of.remove(team.as_str())?))).collect()
    }

    /// Records that a queue and its team were served.
    pub fn end_turn(&mut self, team: &str, queue: QueueId) {
        self.teams.end_turn(team.to_owned());
        self.queues.end_turn(queue);
    }
}
