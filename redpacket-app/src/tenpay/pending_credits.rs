//! A *pending credit* is a share that a user has opened and that is not booked into the wallet yet.
//! The ledger keeps an index of them for each account. Their sum is shown with the balance. If the
//! balance is too low for a payment, the payer's pending credits are booked first. So a user can
//! spend a share at once, even while its credit waits in the queue. In a peak nothing is indexed,
//! and a share can be spent only when it has arrived.
//!
//! The index contains no money: each credit is paid once, from the packet's escrow. The index may
//! also be wrong: after a recovery from the loss of a majority of nodes, it can name a claim that
//! no longer exists. So the packet's set books a credit from its *claim*, the record of the open.

use std::sync::Arc;

use futures::StreamExt as _;
use redpacket_ledger::{
    AccountId, AccountKey, AddPendingCredit, BatchItem, LedgerView, Money, Operation,
    PasswordAttempt, PendingCreditKey, ShareId,
};
use redpacket_packets::{Credit, Refusal};
use tokio::time::{Instant, timeout};

use crate::failure::{self, Failure};
use crate::ids::ledger_share;
use crate::limits::{
    COMMAND_TIMEOUT, MAX_CREDITS_PER_PAYMENT, PENDING_CREDITS_TIMEOUT, PENDING_INDEX_TIMEOUT,
};
use crate::sets::{SetCall, SetShards};
use crate::tenpay::Tenpay;
use crate::tenpay::accounts::Accounts;
use crate::tenpay::batcher::LedgerReply;
use crate::tenpay::ledger_writer::LedgerWriter;
use crate::tenpay::settlement::CreditStatus;

/// Pending credits of one account that are booked concurrently.
const MAX_CREDITS_IN_FLIGHT: usize = MAX_CREDITS_PER_PAYMENT / 8;

/// Pays a pending credit from its escrow. Refuses: `ClaimUnknown` if the claim does not exist, or
/// has another user or amount.
#[derive(bilrost::Message)]
pub(crate) struct BookCredit {
    #[bilrost(1)]
    share: ShareId,
    #[bilrost(2)]
    account: AccountId,
    #[bilrost(3)]
    money: Money,
}

impl SetCall for BookCredit {
    type Service = Tenpay;
    type Reply = ();
    const UNKNOWN_SET: failure::Refusal = failure::Refusal::Packets(Refusal::ClaimUnknown);

    async fn run(self, tenpay: &Tenpay) -> Result<(), Failure> {
        let Some((credit, _)) = tenpay.credit_status.find(self.share).await? else {
            return Err(Refusal::ClaimUnknown.into());
        };
        if credit.user.account() != self.account || Money::cny(credit.fen.0) != self.money {
            return Err(Refusal::ClaimUnknown.into());
        }

        tenpay.ledger_writer.credit(&credit, PENDING_CREDITS_TIMEOUT).await.map(drop)
    }
}

/// Access to the pending credits of one set.
#[derive(Clone)]
pub(crate) struct PendingCredits {
    shards: Arc<SetShards>,
    ledger_writer: LedgerWriter,
}

impl PendingCredits {
    pub(crate) const fn new(shards: Arc<SetShards>, ledger_writer: LedgerWriter) -> Self {
        Self { shards, ledger_writer }
    }

    /// Adds a credit to its account's index, on a best-effort basis. The ledger ignores a credit
    /// that was booked meanwhile. A credit for a user of another set is indexed by that set.
    pub(crate) async fn add_to_index(&self, credit: &Credit) {
        if credit.user.set() != self.shards.id {
            return;
        }

        let account = credit.user.account();
        let source = credit.packet.set().ledger_shard();
        let key = PendingCreditKey { account, source, share: ledger_share(credit) };
        let addition = AddPendingCredit { key, money: Money::cny(credit.fen.0) };

        let operation = Operation::AddPendingCredit(addition);
        if let Err(failure) = self.ledger_writer.execute(operation, PENDING_INDEX_TIMEOUT).await {
            tracing::debug!(%failure, "a pending credit is not indexed yet");
        }
    }

    /// Books pending credits of an account, the oldest first, until they cover `missing_fen` fen or
    /// the timeout has passed. Returns the fen that were booked.
    pub(crate) async fn settle(
        &self,
        account: AccountId,
        missing_fen: i64,
    ) -> Result<i64, Failure> {
        let mut booked_fen = 0;
        let settling = async {
            let read = self
                .shards
                .ledger
                .read_linearizable(|state| LedgerView::over(state.rows).pending_credits(account));
            let oldest = read.await?.into_iter().take(MAX_CREDITS_PER_PAYMENT);

            let mut credits = futures::stream::iter(oldest)
                .map(|(key, credit)| self.book(key, credit.money))
                .buffer_unordered(MAX_CREDITS_IN_FLIGHT);
            while booked_fen < missing_fen
                && let Some(fen) = credits.next().await
            {
                booked_fen += fen;
            }
            Ok(())
        };

        match timeout(PENDING_CREDITS_TIMEOUT, settling).await {
            Ok(Err(failure)) => Err(failure),
            Ok(Ok(())) | Err(_) => Ok(booked_fen),
        }
    }

    /// Books enough pending credits of a payer for a payment of `fen`. Does nothing if all of them
    /// together would not be enough. Errors: `NotApplied` if they cannot be booked in time.
    async fn cover(&self, accounts: &Accounts, payer: AccountId, fen: i64) -> Result<(), Failure> {
        let view = accounts.read(payer).await?;
        let missing_fen = fen.saturating_sub(view.account.available().0);
        if view.balance.pending < missing_fen {
            return Ok(());
        }

        if self.settle(payer, missing_fen).await? < missing_fen {
            return Err(credits_not_booked());
        }
        Ok(())
    }

    /// Books pending credits of a payer until the balance covers `fen` or no credits are left.
    /// `refused_at` is when the payment was refused for insufficient funds; the balance is read
    /// from a state that is at least that recent. Errors: `NotApplied` if that takes too long.
    pub(crate) async fn settle_for_payment(
        &self,
        payer: AccountId,
        fen: i64,
        refused_at: Instant,
    ) -> Result<(), Failure> {
        let key = AccountKey::Customer(payer);
        let shard = &self.shards.ledger;
        let read = shard.read_bounded_stale(refused_at.elapsed(), |state| {
            LedgerView::over(state.rows).account(key)
        });
        let available = read.await?.map_or(0, |account| account.available().0);

        let missing_fen = fen.saturating_sub(available);
        if missing_fen <= 0 || self.settle(payer, missing_fen).await? >= missing_fen {
            return Ok(());
        }

        let read = shard.read_linearizable(|state| LedgerView::over(state.rows).account(key));
        let Some(account) = read.await? else { return Ok(()) };
        let has_pending = account.customer().is_some_and(|customer| customer.pending_credits > 0);
        if has_pending && account.available().0 < fen {
            return Err(credits_not_booked());
        }
        Ok(())
    }

    /// Executes an operation that takes `fen` from `payer`. If the balance is too low, pending
    /// credits are booked, and the operation is tried once more. The second answer is final.
    pub(crate) async fn spend(
        &self,
        accounts: &Accounts,
        payer: AccountId,
        fen: i64,
        operation: Operation,
    ) -> Result<LedgerReply, Failure> {
        self.spend_with_password(accounts, payer, fen, None, operation).await
    }

    /// As [`Self::spend`], if the ledger accepts `attempt` in the same log entry. Otherwise the
    /// answer is the refusal of the attempt.
    pub(crate) async fn spend_with_password(
        &self,
        accounts: &Accounts,
        payer: AccountId,
        fen: i64,
        attempt: Option<PasswordAttempt>,
        operation: Operation,
    ) -> Result<LedgerReply, Failure> {
        // With this flag the ledger does not store a refusal that pending credits could still
        // avert.
        let first_attempt =
            BatchItem { is_first_attempt: true, ..BatchItem::single(operation.clone()) };
        let check = attempt.map(|attempt| BatchItem {
            is_linked: true,
            ..BatchItem::single(Operation::CheckPassword(attempt))
        });
        let items = check.into_iter().chain([first_attempt]).collect();
        let mut reply = self.ledger_writer.execute_batch(items, COMMAND_TIMEOUT).await?;

        // Only the last answer, that of the operation, is returned.
        reply.answers.drain(..reply.answers.len().saturating_sub(1));
        let needs_credits = reply.answers.first()
            == Some(&Err(redpacket_ledger::Refusal::InsufficientUntilCredited));
        if !needs_credits {
            return Ok(reply);
        }

        self.cover(accounts, payer, fen).await?;
        self.ledger_writer.execute_batch(vec![BatchItem::single(operation)], COMMAND_TIMEOUT).await
    }

    /// Books a pending credit, and returns the fen that have arrived. One without a claim is
    /// removed from the index.
    async fn book(&self, key: PendingCreditKey, money: Money) -> i64 {
        let PendingCreditKey { share, account, .. } = key;
        let packet = share.packet;

        match self.shards.sets.call(packet.set(), BookCredit { share, account, money }).await {
            Ok(()) => {
                let number = u16::try_from(share.share).unwrap_or(0);
                let arrival =
                    self.ledger_writer.wait_for_arrival(packet, number, PENDING_CREDITS_TIMEOUT);
                if arrival.await == CreditStatus::Arrived {
                    return money.amount.0;
                }
            }
            Err(failure) if failure == Refusal::ClaimUnknown.into() => self.remove(key).await,
            Err(failure) => tracing::debug!(%failure, "cannot book a pending credit"),
        }
        0
    }

    async fn remove(&self, key: PendingCreditKey) {
        let ShareId { packet, share } = key.share;
        tracing::warn!(
            packet = packet.bits(),
            share,
            "a pending credit has no claim: removing it from the index"
        );

        let operation = Operation::RemovePendingCredit(key);
        if let Err(failure) = self.ledger_writer.execute(operation, PENDING_INDEX_TIMEOUT).await {
            tracing::debug!(%failure, "cannot remove a pending credit from the index");
        }
    }
}

/// The failure of a payment whose pending credits could not be booked in time.
pub(super) fn credits_not_booked() -> Failure {
    Failure::NotApplied("the payer's credits are not booked yet".to_owned())
}
