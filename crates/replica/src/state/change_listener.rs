//! A callback for changed rows.

/// Gets the keys of all changed rows on every replica, so that a process can notify its clients of
/// changes without polling.
///
/// The listener is called just before the change is committed, while the state machine is locked. A
/// read that the notification triggers waits for that lock, and so sees the change. The calls block
/// the shard, so they must be very short and must not wait.
pub trait ChangeListener: Send + Sync + 'static {
    /// The row under `key` is written or deleted.
    fn on_row_change(&self, key: &[u8]);

    /// Any row can have changed: a snapshot replaces all of them, or they cannot be read any more.
    fn on_reset(&self);
}
