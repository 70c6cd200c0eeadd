//! Admission control: the process decides which commands the leader of a shard accepts.
//!
//! ```text
//!  caller ──priority──> leader: admit? ──no──> ProposeError::Overloaded, with a load hint
//!                                      └─yes─> proposer ─> … ─> reply, with a load hint
//! ```
//!
//! The caller gives each command a priority, and the leader returns a load hint, which shows how
//! loaded it is. Both cross the network if the caller is on another node. They are 8 opaque bytes
//! here, and the process that uses this crate defines what they mean. Commands that the shard
//! itself proposes bypass admission control.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The priority of a command for which the caller has given none.
pub(crate) const NO_PRIORITY: u64 = 0;

/// Admission control for one shard. It is called only on the node that leads the shard.
pub trait AdmissionController: Send + Sync {
    /// Whether a command with this priority is accepted. Priority 0 means "not given" and must be
    /// accepted.
    fn admit(&self, priority: u64) -> bool;

    /// Whether this priority marks background work, for which no caller waits. Such a command may
    /// be delayed by [`crate::limits::BACKGROUND_LINGER`] to share a log entry with others.
    fn is_background(&self, priority: u64) -> bool;

    /// Called for each accepted command, with the time that it has waited for its log entry.
    fn record_wait(&self, wait: Duration);

    /// The load hint that is sent to callers.
    fn load_hint(&self) -> u64;
}

/// The admission controller of one shard, if the process has set one.
#[derive(Clone, Default)]
pub(super) struct ShardAdmission(Arc<OnceLock<Arc<dyn AdmissionController>>>);

impl ShardAdmission {
    /// Sets the controller. Only the first call has an effect.
    pub(super) fn set(&self, controller: Arc<dyn AdmissionController>) {
        let _ = self.0.set(controller);
    }

    pub(super) fn controller(&self) -> Option<&dyn AdmissionController> {
        self.0.get().map(|controller| &**controller)
    }

    pub(super) fn is_background(&self, priority: u64) -> bool {
        self.controller().is_some_and(|controller| controller.is_background(priority))
    }

    /// The controller's load hint, or 0 without a controller.
    pub(super) fn load_hint(&self) -> u64 {
        self.controller().map_or(0, AdmissionController::load_hint)
    }
}
