//! Flows: the ways on which messages enter a queue, or leave for a URL, without a call of their own. Each
//! remembers who made it, so that it ends with the maker's right.

/// A subscription, or the dead-letter policy of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow<'a> {
    /// The key pair or role that made it. Empty for the operator, whose right never ends.
    pub creator: &'a str,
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
