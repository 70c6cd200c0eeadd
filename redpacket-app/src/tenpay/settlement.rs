//! Waits until money that moves between shards has arrived, or has come back to its source. Such a
//! transfer is debited in one shard and delivered to the other one through an outbox, so it is *in
//! transit* for a moment.
//!
//! The local state is checked again after each entry that this node applies, so waiting sends no
//! further requests.

use std::time::Duration;

use redpacket_ledger::{Effect, IdempotencyKey, LedgerView, TransferId};
use redpacket_packets::SetId;
use tercet_machine::{LoadError, ShardId};
use tokio::time::{Instant, timeout, timeout_at};

use crate::failure::Failure;
use crate::limits::SETTLEMENT_TIMEOUT;
use crate::sets::{LedgerShard, SetCall, SetShards};
use crate::tenpay::ledger_writer::settlement_state;

/// The progress of a credit, payment or refund.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub(crate) enum SettlementState {
    /// The money is credited to the target account.
    Settled = 1,
    /// The money has left the source account, and the outbox delivers it to the target's shard.
    InTransit = 0,
    /// The target account cannot be credited. The money waits in the suspense account until a
    /// worker or an operator retries the credit.
    Suspended = 2,
    /// It was suspended, and an operator has booked it to another account.
    Redirected = 3,
}

/// What a user is told about the credit of a share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CreditStatus {
    /// The claim is stored, and a worker will book its credit.
    Waiting,
    /// A worker will book it once the wallet has room.
    WalletFull,
    /// The wallet is closed, or the share alone is above its limit.
    NeedsOperator,
    /// The wallet has the money.
    Arrived,
    /// The wallet could not take it, and an operator has booked it to another account.
    Redirected,
}

impl CreditStatus {
    pub(crate) const fn is_final(self) -> bool {
        matches!(self, Self::Arrived | Self::Redirected)
    }
}

/// Repeats `check` whenever the shard has applied an entry, until it returns a value. Returns
/// `None` if the deadline passes first.
pub(crate) async fn wait_for_settlement<T>(
    shard: &LedgerShard,
    deadline: Instant,
    mut check: impl FnMut() -> Result<Option<T>, Failure>,
) -> Result<Option<T>, Failure> {
    let mut applied = shard.raft.applied_index();
    loop {
        applied.mark_unchanged();
        if let Some(result) = check()? {
            return Ok(Some(result));
        }

        if Instant::now() >= deadline {
            return Ok(None);
        }
        let Ok(Ok(())) = timeout_at(deadline, applied.changed()).await else { return Ok(None) };
    }
}

/// Waits in the target's set until a transfer from the shard `source` is there.
#[derive(bilrost::Message)]
pub(crate) struct AwaitTransfer {
    #[bilrost(1)]
    source: ShardId,
    #[bilrost(2)]
    id: TransferId,
    #[bilrost(3)]
    max_wait_ms: u64,
}

/// What the target's set has done with a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct Arrival {
    #[bilrost(1)]
    pub(crate) state: SettlementState,
    /// Whether the money was sent back.
    #[bilrost(2)]
    pub(crate) is_returned: bool,
}

impl Arrival {
    const IN_TRANSIT: Self = Self { state: SettlementState::InTransit, is_returned: false };
}

impl SetCall for AwaitTransfer {
    type Service = SetShards;
    type Reply = Arrival;

    async fn run(self, shards: &SetShards) -> Result<Arrival, Failure> {
        let shard = &shards.ledger;
        let key = IdempotencyKey::IncomingTransfer(self.source, self.id);
        let max_wait = Duration::from_millis(self.max_wait_ms).min(SETTLEMENT_TIMEOUT);

        let arrival = wait_for_settlement(shard, Instant::now() + max_wait, || {
            shard.read_local(|state| {
                let stored = LedgerView::over(state.rows).transfer(key)?;
                let is_returned =
                    stored.is_some_and(|stored| matches!(stored.effect, Effect::Reversed(_)));
                let state = settlement_state(state.rows, key)?;
                Ok::<_, LoadError>(state.map(|state| Arrival { state, is_returned }))
            })
        });
        Ok(arrival.await?.unwrap_or(Arrival::IN_TRANSIT))
    }
}

/// Asks the set `target` for a transfer that this set has sent, and waits up to `max_wait` for
/// it. If that set does not answer, the transfer is reported as in transit.
pub(crate) async fn await_transfer(
    shards: &SetShards,
    target: SetId,
    id: TransferId,
    max_wait: Duration,
) -> Arrival {
    let max_wait_ms = u64::try_from(max_wait.as_millis()).unwrap_or(u64::MAX);
    let call = AwaitTransfer { source: shards.id.ledger_shard(), id, max_wait_ms };

    match timeout(SETTLEMENT_TIMEOUT, shards.sets.call(target, call)).await {
        Ok(Ok(arrival)) => arrival,
        Ok(Err(_)) | Err(_) => Arrival::IN_TRANSIT,
    }
}
