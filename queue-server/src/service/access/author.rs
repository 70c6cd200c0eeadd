//! What the leader of a shard has to know about whoever makes or changes a flow.

use tercet_proto::queue::v1::NameScope;
use tercet_queue_core::Creator;
use tercet_queue_directory::Permission::{Manage, Receive, Send};
use tercet_queue_directory::{KeyPair, Permission, Teams};

use crate::service::access::caller::Caller;
use crate::service::access::permissions::is_in_scope;
use crate::service::error::ServiceResult;

/// A caller, as the node that was called has authenticated it.
#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::service) struct Author {
    #[prost(string, tag = "1")]
    credential: String,
    #[prost(string, tag = "2")]
    person: String,
    /// See [`team_of`]. It may be empty.
    #[prost(string, tag = "3")]
    team: String,
    #[prost(message, optional, tag = "4")]
    manages: Option<NameScope>,
    #[prost(message, optional, tag = "5")]
    receives: Option<NameScope>,
}

impl Author {
    /// Refuses: `KeyWrong`.
    pub(in crate::service) fn of(caller: &Caller, teams: &Teams) -> ServiceResult<Self> {
        let Creator { credential, person } = caller.as_creator()?;

        let with_key = caller.with_pair(|pair| Self {
            credential,
            person,
            team: team_of(pair, teams).unwrap_or_default().to_owned(),
            manages: Some(scope_of(pair, Manage)),
            receives: Some(scope_of(pair, Receive)),
        });
        Ok(with_key?.unwrap_or_default())
    }

    pub(in crate::service) fn creator(&self) -> Creator {
        Creator { credential: self.credential.clone(), person: self.person.clone() }
    }

    /// See [`tercet_queue_core::SubscriptionAttributes::guest_team`].
    pub(in crate::service) fn guest_team(&self, topic: &str) -> Option<String> {
        if self.manages(topic) { None } else { Some(self.team.clone()) }
    }

    pub(in crate::service) fn manages(&self, name: &str) -> bool {
        is_in_scope(self.manages.as_ref(), name)
    }

    pub(in crate::service) fn receives_from(&self, queue: &str) -> bool {
        is_in_scope(self.receives.as_ref(), queue)
    }

    /// Whether this caller, or another one of its team, has made a subscription.
    pub(in crate::service) fn has_made(
        &self,
        credential: &str,
        guest_team: &str,
        teams: &Teams,
    ) -> bool {
        if self.credential == credential {
            return true;
        }

        let their_team = teams.of(guest_team).unwrap_or(guest_team);
        let own_team = teams.of(&self.team).unwrap_or(&self.team);
        !guest_team.is_empty() && their_team == own_team
    }
}

fn scope_of(pair: &KeyPair, permission: Permission) -> NameScope {
    NameScope { patterns: pair.patterns(permission).map(str::to_owned).collect() }
}

/// A pattern that tells the team of a key pair. In the order of preference, it is one that the pair
/// manages, a prefix or a team from which it receives, or a whole team to which it sends. Using a
/// single queue of a team does not make it a member.
///
/// Patterns that belong to no team come last. Such a one counts if it gets a quota later.
pub(in crate::service) fn team_of<'a>(pair: &'a KeyPair, teams: &Teams) -> Option<&'a str> {
    let received = pair.patterns(Receive).filter(|it| it.ends_with('*') || teams.contains(it));
    let sent = pair.patterns(Send).filter(|it| teams.contains(it));

    let candidates = pair.patterns(Manage).chain(received).chain(sent).filter(|it| *it != "*");
    candidates.min_by_key(|pattern| teams.of(pattern).is_none())
}
