//! The audit log: each call that changes queues, topics, subscriptions, keys or nodes is a line in
//! the log, under the target `audit`.
//!
//! | field | holds |
//! |---|---|
//! | caller | id of the key pair; or `certificate` and the certificate's name; or `loopback` |
//! | operation | the rpc, or the action of SQS or CMQ |
//! | subject | name of the queue, topic or key, or the numbers of the shard and the node |
//! | outcome | `done`, `refused`, `not-applied`, `unknown` |
//! | error | text of the failure |
//!
//! Invariant: an entry holds no secret, no address that may contain one, and nothing of a message.

use crate::service::error::ServiceResult;

/// Logged fields are truncated to this length. No valid name is longer.
const MAX_TEXT_BYTES: usize = 256;

/// A running audited call. It is logged on drop, because a cancelled call may still take effect.
pub(crate) struct AuditEntry {
    caller: String,
    operation: &'static str,
    subject: String,
    outcome: &'static str,
    error: Option<String>,
}

impl AuditEntry {
    pub(crate) fn new(caller: &str, operation: &'static str, subject: String) -> Self {
        Self {
            caller: caller.to_owned(),
            operation: operation.trim_end_matches("Request"),
            subject,
            outcome: "unknown",
            error: Some("the call ended before it was answered".to_owned()),
        }
    }

    /// Logs the entry with the result of the call. `subject`, if given, replaces the subject of the
    /// entry: the id of a new key, for example, is known only from the reply.
    pub(crate) fn finish<T>(mut self, result: &ServiceResult<T>, subject: Option<String>) {
        self.subject = subject.unwrap_or(std::mem::take(&mut self.subject));
        let failure = result.as_ref().err();
        self.outcome = failure.map_or("done", |error| error.outcome().name());
        self.error = failure.map(ToString::to_string);
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        let Self { caller, operation, subject, outcome, error } = self;
        // Written as quoted strings: a caller may choose a name with line breaks.
        tracing::info!(
            target: "audit",
            caller = truncate(caller),
            operation,
            subject = truncate(subject),
            outcome,
            error = error.as_deref().map(truncate),
        );
    }
}

fn truncate(text: &str) -> &str {
    text.get(..text.floor_char_boundary(MAX_TEXT_BYTES)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_is_cut_between_characters() {
        assert_eq!(truncate("orders"), "orders");
        assert_eq!(truncate(&"包".repeat(100)), "包".repeat(MAX_TEXT_BYTES / "包".len()));
    }
}
