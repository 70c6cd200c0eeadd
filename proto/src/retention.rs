//! Whether the attempts that a queue allows fit into its retention.

use crate::attributes::Value;
use crate::queue::v1::{DeadLetterCount, QueueAttributes};

impl QueueAttributes {
    /// A warning if the retention ends before a failing message has had all its attempts. It
    /// presumes that each attempt lasts for the visibility timeout. All attributes must be set, as
    /// in a reply.
    #[must_use]
    pub fn retention_warning(&self) -> Option<String> {
        let policy = self.dead_letter.as_ref()?;
        if policy.queue.is_empty() || policy.count() == DeadLetterCount::Age {
            return None;
        }

        let allowed = policy.max_times;
        let attempts = self.attempts_within_retention(allowed);
        if attempts >= allowed {
            return None;
        }

        let retention = Value::Seconds(self.retention_s());
        let fate = if self.drop_expired() { "is deleted" } else { "becomes a dead letter" };
        Some(format!(
            "only about {attempts} of {allowed} attempts fit into the retention of {retention}, and a failing \
             message then {fate}; raise the retention, or shorten the backoff or the visibility timeout"
        ))
    }

    fn attempts_within_retention(&self, at_most: u32) -> u32 {
        let backoff = self.backoff.unwrap_or_default();
        let mut wait_ms = u64::from(backoff.min_ms);
        let mut elapsed_ms = 0;

        for attempts in 1..at_most {
            elapsed_ms += u64::from(self.lease_s()) * 1_000 + wait_ms;
            if elapsed_ms >= u64::from(self.retention_s()) * 1_000 {
                return attempts;
            }
            wait_ms = (2 * wait_ms).min(backoff.max_ms.into());
        }
        at_most
    }
}

#[cfg(test)]
mod tests {
    use crate::attributes::defaults;

    #[test]
    fn attempts_are_counted_with_their_waits() {
        for (backoff, allowed, expected) in
            [("1h..1d", 10, 8), ("15s..1d", 25, 16), ("none", 1000, 1000)]
        {
            let mut queue = defaults(false);
            queue.backoff = backoff.parse().ok();
            assert_eq!(queue.attempts_within_retention(allowed), expected, "{backoff}");
        }
    }
}
