//! Accounts for the messages of a queue: how many came in, are stored, and have left. All tools use
//! these terms.

use crate::queue::v1::{GetRedriveReply, QueueCounters};

impl QueueCounters {
    /// The messages that have come in. They are [`Self::stored`], or have [`Self::left`].
    #[must_use]
    pub const fn entered(&self) -> u64 {
        self.sent + self.arrived + self.rewound
    }

    /// The messages that are there now, in any state.
    #[must_use]
    pub const fn stored(&self) -> u64 {
        self.visible + self.leased + self.delayed + self.half + self.arriving
    }

    /// The messages that have left, by the name of the reason.
    #[must_use]
    pub const fn left(&self) -> [(&'static str, u64); 11] {
        [
            ("acked", self.acked),
            ("forwarded", self.forwarded),
            ("dead_lettered", self.dead_lettered),
            ("redriven", self.redriven),
            ("expired", self.expired),
            ("given_up", self.given_up),
            ("purged", self.purged),
            ("deleted", self.deleted),
            ("replaced", self.replaced),
            ("rolled_back", self.rolled_back),
            ("lost", self.lost),
        ]
    }
}

impl GetRedriveReply {
    /// Describes the messages that a completed redrive has left in its queue, if there are any.
    #[must_use]
    pub fn left_behind(&self) -> Option<String> {
        let mut parts = Vec::new();
        if self.left_invisible > 0 {
            parts.push(format!(
                "{} delayed or in flight, and so not looked at",
                self.left_invisible
            ));
        }
        if self.left_visible > 0 {
            let reason = if self.target.is_empty() && !self.delete {
                "without a source queue to return to, or not visible in time"
            } else {
                "not visible in time"
            };
            parts.push(format!("{} {reason}", self.left_visible));
        }

        if parts.is_empty() { None } else { Some(parts.join("; ")) }
    }
}
