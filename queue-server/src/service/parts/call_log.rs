//! Follows a call through the nodes, if the log has the level `debug` for the target `call`.

use tercet_telemetry::CallId;

/// The target of these lines in `RUST_LOG`.
pub(in crate::service) const TARGET: &str = "call";

tokio::task_local! {
    /// The call that a task is running.
    pub(in crate::service) static CURRENT_CALL: CallId;
}

/// The id of the running call, if calls are followed.
pub(in crate::service) fn followed_call() -> Option<CallId> {
    if !tracing::enabled!(target: TARGET, tracing::Level::DEBUG) {
        return None;
    }
    CURRENT_CALL.try_with(|id| *id).ok()
}
