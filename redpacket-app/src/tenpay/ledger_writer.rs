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

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use redpacket_ledger::{
    BatchItem, CreditShare, Effect, IdempotencyKey, JournalNumber, LedgerView, Money, Operation,
    RefundPacket, ShareId,
};
use redpacket_packets::{Credit, Refund};
use tercet_machine::{LoadError, RowSource, ShardId};
use tercet_proto::traces;
use tokio::time::Instant;

use crate::failure::{Failure, RequestError, unexpected};
use crate::limits::COMMAND_TIMEOUT;
use crate::shard_map::{LedgerShard, ShardMap};
use crate::tenpay::batcher::{LedgerBatcher, LedgerReply};
use crate::tenpay::settlement::{SettlementState, wait_for_settlement};

/// Converts an account id of the packets crate to that of the ledger.
pub(crate) const fn ledger_account(
    account: redpacket_packets::AccountId,
) -> redpacket_ledger::AccountId {
    redpacket_ledger::AccountId(account.0)
}

/// The ledger's id of a packet.
pub(crate) const fn ledger_packet(
    packet: redpacket_packets::PacketId,
) -> redpacket_ledger::PacketId {
    redpacket_ledger::PacketId(packet.bits())
}

/// The ledger's id of a share.
pub(crate) fn ledger_share(credit: &Credit) -> ShareId {
    ShareId { packet: ledger_packet(credit.packet), share: u32::from(credit.share) }
}

/// Whether an operation begins something. The others finish or undo what has begun, or protect an
/// account, so they continue while disks are nearly full.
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

/// Executes operations in the shards of the ledger.
#[derive(Clone)]
pub(crate) struct LedgerWriter {
    shards: Arc<ShardMap>,
    batchers: Arc<BTreeMap<ShardId, LedgerBatcher>>,
    /// Whether the callers are workers, which do not wait for a stalled shard.
    is_background: bool,
}

impl LedgerWriter {
    /// Starts a batcher for each shard.
    pub(crate) fn start(shards: Arc<ShardMap>) -> Self {
        let batchers = shards
            .ledger_shards()
            .map(|shard| (shard.raft.id(), LedgerBatcher::start(Arc::clone(shard))))
            .collect();
        Self { shards, batchers: Arc::new(batchers), is_background: false }
    }

    /// A writer for workers, see [`crate::shard::Shard::unless_stalled`].
    pub(crate) fn for_workers(&self) -> Self {
        Self { is_background: true, ..self.clone() }
    }

    async fn wait_for<T>(
        &self,
        shard: &LedgerShard,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        if self.is_background { shard.unless_stalled(work).await } else { work.await }
    }

    /// Books the credit of a share, and waits until it has reached the user's account or `timeout`
    /// has passed. `Refused` means that the ledger has rejected a valid claim, which an operator
    /// must resolve. After any other error the caller should retry.
    pub(crate) async fn credit(
        &self,
        credit: &Credit,
        timeout: Duration,
    ) -> Result<SettlementState, Failure> {
        let account = ledger_account(credit.payee);
        let operation = CreditShare {
            share: ledger_share(credit),
            payer: ledger_account(credit.payer),
            account,
            to_shard: self.shards.ledger_shard(account),
            money: Money::cny(credit.fen.0),
        };
        self.credit_share(operation, timeout).await
    }

    /// As [`Self::credit`], for a caller that has already built the ledger operation.
    pub(crate) async fn credit_share(
        &self,
        operation: CreditShare,
        timeout: Duration,
    ) -> Result<SettlementState, Failure> {
        let span = tercet_proto::child_span!("tenpay.book");
        traces::run(span, self.book(operation, timeout)).await
    }

    async fn book(
        &self,
        operation: CreditShare,
        timeout: Duration,
    ) -> Result<SettlementState, Failure> {
        let deadline = Instant::now() + timeout;
        let shard = self.shards.ledger_for(operation.payer);
        match self.execute(operation.payer, Operation::CreditShare(operation), timeout).await? {
            Effect::Booked(_) => Ok(SettlementState::Settled),
            Effect::InSuspense(_) => {
                let key = IdempotencyKey::Credit(operation.share);
                let state = shard.read_local(|state| settlement_state(state.rows, key))?;
                // `None` means that this node has not applied the entry yet. Then the credit was
                // suspended only a moment ago, and is reported as suspended.
                Ok(state.unwrap_or(SettlementState::Suspended))
            }
            Effect::Sent(_) => self.wait_for_arrival(shard.raft.id(), &operation, deadline).await,
            other => Err(unexpected(&other)),
        }
    }

    /// Refunds the unclaimed amount of a packet to its payer. Errors: as [`Self::credit`].
    pub(crate) async fn refund(&self, refund: &Refund, timeout: Duration) -> Result<(), Failure> {
        let payer = ledger_account(refund.payer);
        let operation = RefundPacket {
            packet: ledger_packet(refund.packet),
            payer,
            money: Money::cny(refund.fen.0),
            is_undone: refund.is_undone,
        };
        match self.execute(payer, Operation::RefundPacket(operation), timeout).await? {
            Effect::Booked(_) => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// Executes one operation in the shard of `account`.
    pub(crate) async fn execute(
        &self,
        account: redpacket_ledger::AccountId,
        operation: Operation,
        timeout: Duration,
    ) -> Result<Effect, Failure> {
        let items = vec![BatchItem::single(operation)];
        self.execute_batch(self.shards.ledger_shard(account), items, timeout).await?.single()
    }

    /// Executes an operation in the shard of `account`. It must have only one possible effect,
    /// `expected`.
    pub(crate) async fn execute_expecting(
        &self,
        account: redpacket_ledger::AccountId,
        operation: Operation,
        expected: Effect,
    ) -> Result<(), Failure> {
        let effect = self.execute(account, operation, COMMAND_TIMEOUT).await?;
        if effect == expected { Ok(()) } else { Err(unexpected(&effect)) }
    }

    /// Executes operations in a shard. Refuses: `ShardUnknown`; as [`BatchItem::check_sizes`].
    /// Errors: also `NotApplied` for new business while disks are nearly full.
    pub(crate) async fn execute_batch(
        &self,
        shard_id: ShardId,
        items: Vec<BatchItem>,
        timeout: Duration,
    ) -> Result<LedgerReply, Failure> {
        let batcher = self.batchers.get(&shard_id).ok_or(RequestError::ShardUnknown)?;
        let shard = self.shards.ledger_by_shard(shard_id).ok_or(RequestError::ShardUnknown)?;
        BatchItem::check_sizes(&items)?;
        if items.iter().any(|item| is_new_business(&item.operation)) {
            shard.raft.check_disk_space()?;
        }
        self.wait_for(shard, batcher.execute(items, timeout)).await
    }

    /// Waits until the local copy of the user's shard has applied a credit from another shard.
    async fn wait_for_arrival(
        &self,
        source: ShardId,
        operation: &CreditShare,
        deadline: Instant,
    ) -> Result<SettlementState, Failure> {
        let shard = self.shards.ledger_for(operation.account);
        let key = IdempotencyKey::IncomingShare(source, operation.share);
        let check = || shard.read_local(|state| settlement_state(state.rows, key));
        let state =
            self.wait_for(shard, wait_for_settlement((shard, shard), deadline, check)).await?;
        Ok(state.unwrap_or(SettlementState::InTransit))
    }
}

/// The state of a credit in the user's shard, or `None` if it has not arrived there. A credit that
/// the user's account cannot take goes to the suspense account. It counts as settled once an
/// operator has moved it out of there.
pub(crate) fn settlement_state(
    rows: &dyn RowSource,
    key: IdempotencyKey,
) -> Result<Option<SettlementState>, LoadError> {
    let view = LedgerView::over(rows);
    let Some(stored) = view.transfer(key)? else { return Ok(None) };
    let Effect::InSuspense(number) = stored.effect else {
        return Ok(Some(SettlementState::Settled));
    };
    // Read the first item from `number` on, to see whether this credit is still in the list.
    let suspended = view.suspense_items(JournalNumber(number.0.saturating_sub(1)), 1)?;
    let is_suspended = suspended.first().is_some_and(|(first, _)| *first == number);
    let state = if is_suspended { SettlementState::Suspended } else { SettlementState::Settled };
    Ok(Some(state))
}
