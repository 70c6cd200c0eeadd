//! Flows: the routes by which messages enter a queue, or are pushed to a URL, without a client's
//! call.
//!
//! Permissions are checked when a flow is made or changed. It outlives its creator, and only a
//! person pauses it.

use core::fmt;

/// Who has made a flow, a key pair or a role.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Creator {
    /// The id of the key pair or role. Empty if the server needs no credentials.
    #[bilrost(1)]
    pub credential: String,
    /// The name of that key pair, or who had assumed that role. May be empty.
    #[bilrost(2)]
    pub person: String,
}

impl fmt::Display for Creator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.person.is_empty() {
            write!(f, "{} as ", self.person)?;
        }
        f.write_str(&self.credential)
    }
}

/// A subscription, or the dead-letter policy of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow<'a> {
    /// Who has chosen its endpoint, or the target of the policy.
    pub creator: &'a Creator,
    /// Whether its messages wait until a person resumes it.
    pub is_paused: bool,
    /// The name under which quotas have counted its waiting messages, if they count them at all.
    pub counted_as: &'a str,
    /// The topic of a subscription, or else the queue.
    pub source: &'a str,
    /// The name of the subscription, if it is one.
    pub subscription: Option<&'a str>,
    /// The queue to which a subscription forwards.
    pub endpoint: Option<&'a str>,
    /// The dead-letter queue.
    pub dead_letters: Option<&'a str>,
}

impl<'a> Flow<'a> {
    /// The queues that it leads into.
    pub fn targets(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        self.endpoint.into_iter().chain(self.dead_letters)
    }
}
