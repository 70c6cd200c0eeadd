//! Writes to the ledger: single operations, credits of shares, and refunds of packets.
//!
//! ```text
//!  payer's shard: escrow ─> user in the same shard            settled
//!                 escrow ─> clearing ··outbox··> user         in transit, until the user's shard has applied it
//! ```
//!
//! A *credit* pays one share of a packet from the packet's *escrow* account, which is in the
//! payer's shard, to the user. If the user is in another shard, the money passes through a
//! *clearing* account and the shard's outbox.
//!
//! The id of a credit consists of the packet and the share, and the ledger books each id only once.
//! So any node may try to book a credit any number of times.

use std::sync::Arc;
use std::time::Duration;

use redpacket_ledger::{
    BatchItem, CreditShare, Effect, IdempotencyKey, LedgerView, Money, Obstacle, Operation,
    RefundPacket, ShareId,
};
use redpacket_packets::{Credit, PacketId, Refund, SetId};
use tercet_machine::{LoadError, RowSource};
use tercet_proto::traces;
use tokio::time::Instant;

use crate::failure::{Failure, unexpected};
use crate::ids::ledger_share;
use crate::limits::{COMMAND_TIMEOUT, IMMEDIATE_CREDIT_TIMEOUT};
use crate::sets::SetShards;
use crate::tenpay::batcher::{LedgerBatcher, LedgerReply};
use crate::tenpay::settlement::{CreditStatus, SettlementState, wait_for_settlement};
use crate::tenpay::suspense;

/// Whether an operation starts new business, which is not accepted while disks are nearly full. The
/// other operations finish or undo what has begun, or protect an account, so they continue.
const fn is_new_business(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::OpenAccount(_)
            | Operation::Fund(_)
            | Operation::Withdraw(_)
            | Operation::Transfer(_)
            | Operation::CrossShardTransfer(_)
            | Operation::Hold(_)
            | Operation::PayPacket(_)
            | Operation::PlaceOrder(_)
            | Operation::PayOrder(_)
    )
}

/// What has become of a credit in the packet's set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Booking {
    /// It is in the user's account.
    Settled,
    /// The user's account could not take it, so it went to the suspense account. It may have left
    /// that since.
    Suspended,
    /// It is for another set, and was in the outbox after the log entry at `index`.
    Sent { index: u64 },
}

/// Executes operations in the ledger of one set.
#[derive(Clone)]
pub(crate) struct LedgerWriter {
    shards: Arc<SetShards>,
    batcher: LedgerBatcher,
    /// Whether the callers are workers, which do not wait for a stalled shard.
    is_background: bool,
}

impl LedgerWriter {
    /// Starts the batcher.
    pub(crate) fn start(shards: Arc<SetShards>) -> Self {
        let batcher = LedgerBatcher::start(Arc::clone(&shards.ledger));
        Self { shards, batcher, is_background: false }
    }

    /// A writer for workers, see [`crate::shard::Shard::unless_stalled`].
    pub(crate) fn for_workers(&self) -> Self {
        Self { is_background: true, ..self.clone() }
    }

    /// Pays a share from its escrow. `Refused` means that the ledger has rejected a valid claim,
    /// which an operator must resolve. After any other error the caller should retry.
    pub(crate) async fn credit(
        &self,
        credit: &Credit,
        timeout: Duration,
    ) -> Result<Booking, Failure> {
        // While the user's set is down, workers retry each of its credits many times. One that is
        // already in the outbox needs no further log entry.
        if self.is_background && credit.user.set() != self.shards.id {
            let shard = &self.shards.ledger;
            let key = IdempotencyKey::Credit(ledger_share(credit));
            let stored = shard.read_local(|state| LedgerView::over(state.rows).transfer(key))?;
            if stored.is_some_and(|stored| matches!(stored.effect, Effect::Sent(_))) {
                return Ok(Booking::Sent { index: *shard.raft.applied_index().borrow() });
            }
        }

        let operation = CreditShare {
            share: ledger_share(credit),
            payer: credit.payer,
            account: credit.user.account(),
            to_shard: credit.user.set().ledger_shard(),
            money: Money::cny(credit.fen.0),
        };
        let items = vec![BatchItem::single(Operation::CreditShare(operation))];
        let span = tercet_proto::child_span!("tenpay.book");
        let reply = traces::run(span, self.execute_batch(items, timeout)).await?;

        match reply.single()? {
            Effect::Booked(_) => Ok(Booking::Settled),
            Effect::Sent(_) => Ok(Booking::Sent { index: reply.index }),
            Effect::InSuspense(_) => Ok(Booking::Suspended),
            other => Err(unexpected(&other)),
        }
    }

    /// Whether the ledger has kept a write waiting for longer than an open would wait.
    pub(crate) fn is_slow(&self) -> bool {
        self.batcher.waiting_for() >= IMMEDIATE_CREDIT_TIMEOUT
    }

    /// Waits until the user's set has a credit that was [`Booking::Sent`]. Returns false if it is
    /// still in transit after `max_wait`.
    pub(crate) async fn wait_delivered(
        &self,
        credit: &Credit,
        index: u64,
        max_wait: Duration,
    ) -> bool {
        let target = credit.user.set().ledger_shard();
        self.shards.ledger.wait_delivered(index, target, max_wait).await
    }

    /// Waits up to `max_wait` until a share for a user of this set is booked. Returns `Waiting`
    /// after that time, and if the shard cannot be read.
    pub(crate) async fn wait_for_arrival(
        &self,
        packet: PacketId,
        share: u16,
        max_wait: Duration,
    ) -> CreditStatus {
        let shard = &self.shards.ledger;
        let key = arrival_key(self.shards.id, packet, share);

        let status = wait_for_settlement(shard, Instant::now() + max_wait, || {
            shard.read_local(|state| credit_status(state.rows, key))
        });
        match status.await {
            Ok(Some(status)) => status,
            Ok(None) | Err(_) => CreditStatus::Waiting,
        }
    }

    /// Refunds the unclaimed amount of a packet to its payer. Errors: as [`Self::credit`].
    pub(crate) async fn refund(&self, refund: &Refund, timeout: Duration) -> Result<(), Failure> {
        let payer = refund.payer;
        let operation = RefundPacket {
            packet: refund.packet,
            payer,
            money: Money::cny(refund.fen.0),
            is_undone: refund.is_undone,
        };

        match self.execute(Operation::RefundPacket(operation), timeout).await? {
            Effect::Booked(_) => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// Executes one operation. Refuses: as the operation. Errors: as [`Self::execute_batch`].
    pub(crate) async fn execute(
        &self,
        operation: Operation,
        timeout: Duration,
    ) -> Result<Effect, Failure> {
        self.execute_batch(vec![BatchItem::single(operation)], timeout).await?.single()
    }

    /// Executes an operation that has only one possible effect, `expected`.
    pub(crate) async fn execute_expecting(
        &self,
        operation: Operation,
        expected: Effect,
    ) -> Result<(), Failure> {
        let effect = self.execute(operation, COMMAND_TIMEOUT).await?;
        if effect == expected { Ok(()) } else { Err(unexpected(&effect)) }
    }

    /// Executes operations. Refuses: as [`BatchItem::check_sizes`]. Errors: `Unknown` if they may
    /// have been executed; otherwise `NotApplied`, also for new business while disks are nearly
    /// full.
    pub(crate) async fn execute_batch(
        &self,
        items: Vec<BatchItem>,
        timeout: Duration,
    ) -> Result<LedgerReply, Failure> {
        let shard = &self.shards.ledger;
        BatchItem::check_sizes(&items)?;
        if items.iter().any(|item| is_new_business(&item.operation)) {
            shard.raft.check_disk_space()?;
        }

        let execution = self.batcher.execute(items, timeout);
        if self.is_background { shard.unless_stalled(execution).await } else { execution.await }
    }
}

/// The key under which the set `home` books a share for one of its users.
fn arrival_key(home: SetId, packet: PacketId, share: u16) -> IdempotencyKey {
    let share = ShareId { packet, share: share.into() };
    if packet.set() == home {
        IdempotencyKey::Credit(share)
    } else {
        IdempotencyKey::IncomingShare(packet.set().ledger_shard(), share)
    }
}

/// The status of a share of a user of this set, according to this node's replica.
pub(crate) fn status_in_wallet(
    shards: &SetShards,
    packet: PacketId,
    share: u16,
) -> Result<CreditStatus, Failure> {
    let key = arrival_key(shards.id, packet, share);
    let status = shards.ledger.read_local(|state| credit_status(state.rows, key))?;
    Ok(status.unwrap_or(CreditStatus::Waiting))
}

/// The status of a credit in the user's shard, or `None` if it has not arrived there. A credit that
/// the user's account cannot take goes to the suspense account, and from there to that account or
/// to another one.
fn credit_status(
    rows: &dyn RowSource,
    key: IdempotencyKey,
) -> Result<Option<CreditStatus>, LoadError> {
    let view = LedgerView::over(rows);
    let Some(stored) = view.transfer(key)? else { return Ok(None) };
    let Effect::InSuspense(number) = stored.effect else { return Ok(Some(CreditStatus::Arrived)) };

    Ok(Some(match suspense::read_item(rows, number)? {
        Some((_, None)) => CreditStatus::Waiting,
        Some((_, Some(Obstacle::AccountFull))) => CreditStatus::WalletFull,
        Some((_, Some(_))) => CreditStatus::NeedsOperator,
        None if view.redirection(number)?.is_some() => CreditStatus::Redirected,
        None => CreditStatus::Arrived,
    }))
}

/// The state of a transfer in its target's shard, or `None` if it has not arrived there.
pub(crate) fn settlement_state(
    rows: &dyn RowSource,
    key: IdempotencyKey,
) -> Result<Option<SettlementState>, LoadError> {
    Ok(credit_status(rows, key)?.map(|status| match status {
        CreditStatus::Arrived => SettlementState::Settled,
        CreditStatus::Redirected => SettlementState::Redirected,
        CreditStatus::Waiting | CreditStatus::WalletFull | CreditStatus::NeedsOperator => {
            SettlementState::Suspended
        }
    }))
}
