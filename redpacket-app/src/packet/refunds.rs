//! Refunds the unclaimed amount of expired packets to their payers.
//!
//! A refund takes two steps in two shards: the ledger books it, and then the packet's shard
//! marks it as done. Both steps are idempotent, so an interrupted refund is simply repeated.

use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use redpacket_packets::lists::ListCursor;
use redpacket_packets::{Command, Refund, Reply, sweep};
use tokio::task::yield_now;

use crate::failure::{Failure, unexpected};
use crate::limits::{COMMAND_TIMEOUT, MAX_REFUNDS_IN_FLIGHT, SWEEP_BATCH};
use crate::sets::PacketShard;
use crate::tenpay::ledger_writer::LedgerWriter;

/// Books refunds, then marks them in their packet's shard.
#[derive(Clone)]
pub(crate) struct PacketRefunds {
    pub(crate) ledger_writer: LedgerWriter,
}

impl PacketRefunds {
    /// Books and marks all pending refunds of a packet shard. A failed refund does not block the
    /// others; the first failure is returned, and the next call retries.
    pub(crate) async fn settle_all(&self, shard: &Arc<PacketShard>) -> Result<(), Failure> {
        let mut after = None;
        let mut attempts = FuturesUnordered::new();
        let mut result = Ok(());

        loop {
            let refunds =
                shard.read_local(|state| sweep::pending_refunds(state.rows, after, SWEEP_BATCH))?;
            let Some(last) = refunds.last() else { break };
            after = Some(ListCursor { at: last.ended, packet: last.packet });

            for refund in refunds {
                if attempts.len() >= MAX_REFUNDS_IN_FLIGHT {
                    result = result.and(attempts.next().await.unwrap_or(Ok(())));
                }
                attempts.push(async move { self.settle(shard, &refund).await });
            }

            // The refunds of a stalled shard fail without awaiting anything.
            yield_now().await;
        }

        while let Some(attempt) = attempts.next().await {
            result = result.and(attempt);
        }
        result
    }

    /// Books one refund and marks it as done. After an error it stays pending, and
    /// [`Self::settle_all`] retries it.
    pub(crate) async fn settle(&self, shard: &PacketShard, refund: &Refund) -> Result<(), Failure> {
        self.ledger_writer.refund(refund, COMMAND_TIMEOUT).await?;

        let command = Command::MarkRefunded { packet: refund.packet };
        match shard.unless_stalled(shard.propose(&command, COMMAND_TIMEOUT)).await?.reply {
            // An unknown packet was marked by another attempt, and has been dropped since.
            Reply::Done | Reply::Refused(redpacket_packets::Refusal::PacketUnknown) => Ok(()),
            Reply::Refused(refusal) => Err(refusal.into()),
            other => Err(unexpected(&other)),
        }
    }
}
