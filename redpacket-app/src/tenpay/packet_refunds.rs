//! Refunds the unclaimed amount of expired packets to their payers.
//!
//! A refund takes two steps in two Raft groups: the ledger books it, and then the packet's group
//! marks it as done. Both steps are idempotent, so an interrupted refund is simply repeated.

use std::sync::Arc;

use futures::StreamExt as _;
use packets::{Command, Refund, Reply, sweep};

use crate::failure::{Failure, unexpected};
use crate::limits::{COMMAND_TIMEOUT, MAX_REFUNDS_IN_FLIGHT, SWEEP_BATCH};
use crate::shard_map::PacketShard;
use crate::tenpay::ledger_writer::LedgerWriter;

/// Books refunds, then marks them in their packet's group.
pub(crate) struct PacketRefunds {
    pub(crate) ledger_writer: LedgerWriter,
}

impl PacketRefunds {
    /// Books and marks all pending refunds of a packet group. A failed refund does not block the
    /// others; the next call retries it.
    pub(crate) async fn settle_all(&self, shard: &Arc<PacketShard>) -> Result<(), Failure> {
        let mut after = None;
        loop {
            let refunds = shard
                .read_local(|state| sweep::pending_refunds(state.rows, after, SWEEP_BATCH))??;
            let Some(last) = refunds.last() else { return Ok(()) };
            after = Some(packets::lists::ListCursor { at: last.ended, packet: last.packet });
            let attempts = refunds.into_iter().map(|refund| async move {
                if let Err(failure) = self.settle(shard, &refund).await {
                    tracing::warn!(packet = refund.packet.bits(), %failure, "refund failed; retrying");
                }
            });
            futures::stream::iter(attempts)
                .buffer_unordered(MAX_REFUNDS_IN_FLIGHT)
                .for_each(|()| async {})
                .await;
        }
    }

    /// Books one refund and marks it as done. After an error it stays pending, and
    /// [`Self::settle_all`] retries it.
    pub(crate) async fn settle(&self, shard: &PacketShard, refund: &Refund) -> Result<(), Failure> {
        self.ledger_writer.refund(refund, COMMAND_TIMEOUT).await?;
        let command = Command::MarkRefunded { packet: refund.packet };
        match shard.propose(&command, COMMAND_TIMEOUT).await?.reply {
            // A sold-out packet has no refund, so there is nothing to mark.
            Reply::Done | Reply::Refused(packets::Refusal::NothingToRefund) => Ok(()),
            Reply::Refused(refusal) => Err(refusal.into()),
            other => Err(unexpected(&other)),
        }
    }
}
