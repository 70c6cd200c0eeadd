//! The urgency of a command.

/// How long a command may wait to share a log entry with others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// A caller waits for it. It waits only if the node is configured to linger.
    Awaited,
    /// No caller waits for it. It waits for up to `BACKGROUND_LINGER`.
    Background,
    /// Neither a caller nor other background work waits for it. It waits for up to
    /// `DEFERRED_LINGER`, so that it mostly joins an entry that is written anyway.
    Deferred,
}
tercet_machine::layout!(enum Urgency { 0 => Awaited, 1 => Background, 2 => Deferred });
