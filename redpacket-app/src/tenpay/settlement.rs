//! Waits until money that moves between shards has arrived, or has come back to its source. Such a
//! transfer is debited in one shard and delivered to the other one through an outbox, so it is *in
//! transit* for a moment.
//!
//! The local state of both shards is checked again after each entry that this node applies, so
//! waiting sends no requests.

use tokio::time::{Instant, timeout_at};

use crate::failure::Failure;
use crate::shard_map::LedgerShard;

/// The progress of a credit, payment or refund.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SettlementState {
    /// The money is credited to the target account, or to an account that an operator chose.
    Settled,
    /// The money has left the source account, and the outbox delivers it to the target's shard.
    InTransit,
    /// The target account cannot be credited. The money waits in the suspense account for an
    /// operator.
    Suspended,
}

/// Repeats `check` whenever a shard has applied an entry, until it returns a value. Returns `None`
/// if the deadline passes first. A caller that watches only one shard passes it twice.
pub(crate) async fn wait_for_settlement<T>(
    (source, target): (&LedgerShard, &LedgerShard),
    deadline: Instant,
    mut check: impl FnMut() -> Result<Option<T>, Failure>,
) -> Result<Option<T>, Failure> {
    let (mut source, mut target) = (source.raft.applied_index(), target.raft.applied_index());
    loop {
        source.mark_unchanged();
        target.mark_unchanged();
        if let Some(result) = check()? {
            return Ok(Some(result));
        }
        let has_advanced = async {
            tokio::select! {
                changed = source.changed() => changed.is_ok(),
                changed = target.changed() => changed.is_ok(),
            }
        };
        if !matches!(timeout_at(deadline, has_advanced).await, Ok(true)) {
            return Ok(None);
        }
    }
}
