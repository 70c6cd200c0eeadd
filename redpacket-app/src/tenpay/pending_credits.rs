//! A *pending credit* is a share that a user has opened and that is not booked into the wallet yet.
//! The ledger keeps an index of them for each account. Their sum is shown with the balance. If the
//! balance is too low for a payment, the payer's pending credits are booked first. So a user can
//! spend a share at once, even while its credit waits in the queue.
//!
//! The index holds no money: each credit is paid once, from the packet's escrow. The index may also
//! be wrong: after a recovery from the loss of a majority of nodes, it can name a claim that no
//! longer exists. Before a credit is booked, its *claim* (the record of the open) is therefore
//! looked up in the packet's shard.

use std::sync::Arc;

use futures::StreamExt as _;
use redpacket_ledger::{
    AccountId, AccountKey, AddPendingCredit, BatchItem, CreditShare, LedgerView, Money, Operation,
    PasswordAttempt, PendingCredit, PendingCreditKey,
};
use redpacket_packets::{Credit, PacketId, read};
use tercet_machine::{LoadError, RowSource};
use tokio::time::{Instant, timeout};

use crate::failure::Failure;
use crate::limits::{
    COMMAND_TIMEOUT, IMMEDIATE_CREDIT_TIMEOUT, MAX_CREDITS_PER_PAYMENT, PENDING_CREDITS_TIMEOUT,
};
use crate::shard_map::ShardMap;
use crate::tenpay::accounts::Accounts;
use crate::tenpay::batcher::LedgerReply;
use crate::tenpay::ledger_writer::{LedgerWriter, ledger_account, ledger_share};
use crate::tenpay::settlement::SettlementState;

/// Pending credits of one account that are booked concurrently.
const MAX_CREDITS_IN_FLIGHT: usize = MAX_CREDITS_PER_PAYMENT / 8;

/// A pending credit, with the account that paid for its packet.
struct VerifiedClaim {
    key: PendingCreditKey,
    claim: PendingCredit,
    payer: AccountId,
}

/// Access to the pending credits of all ledger shards.
#[derive(Clone)]
pub(crate) struct PendingCredits {
    shards: Arc<ShardMap>,
    ledger_writer: LedgerWriter,
}

impl PendingCredits {
    pub(crate) const fn new(shards: Arc<ShardMap>, ledger_writer: LedgerWriter) -> Self {
        Self { shards, ledger_writer }
    }

    /// Adds a credit to its account's index, on a best-effort basis. The ledger ignores a credit
    /// that was booked meanwhile.
    pub(crate) async fn add_to_index(&self, credit: &Credit) {
        let account = ledger_account(credit.payee);
        let source = self.shards.ledger_shard(ledger_account(credit.payer));
        let key = PendingCreditKey { account, source, share: ledger_share(credit) };
        let addition = AddPendingCredit { key, money: Money::cny(credit.fen.0) };
        let operation = Operation::AddPendingCredit(addition);
        if let Err(failure) =
            self.ledger_writer.execute(account, operation, IMMEDIATE_CREDIT_TIMEOUT).await
        {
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
            let claims = self.verified_claims(account).await?;
            let mut credits = futures::stream::iter(claims)
                .map(|VerifiedClaim { key, claim, payer }| async move {
                    let operation = CreditShare {
                        share: key.share,
                        payer,
                        account,
                        to_shard: self.shards.ledger_shard(key.account),
                        money: claim.money,
                    };
                    let state =
                        self.ledger_writer.credit_share(operation, PENDING_CREDITS_TIMEOUT).await;
                    if state == Ok(SettlementState::Settled) { claim.money.amount.0 } else { 0 }
                })
                .buffered(MAX_CREDITS_IN_FLIGHT);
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
            return Err(Failure::NotApplied("the payer's credits are not booked yet".to_owned()));
        }
        Ok(())
    }

    /// Books pending credits of a payer until the balance covers `fen` or no credits are left.
    /// `refused_at` is when the payment was refused for insufficient funds; the balance is read
    /// from a state that is at least that recent. Errors: `NotApplied`.
    pub(crate) async fn settle_for_payment(
        &self,
        payer: AccountId,
        fen: i64,
        refused_at: Instant,
    ) -> Result<(), Failure> {
        let key = AccountKey::Customer(payer);
        let shard = self.shards.ledger_for(payer);
        let read = shard.read_bounded_stale(refused_at.elapsed(), |state| {
            LedgerView::over(state.rows).account(key)
        });
        let available = read.await?.map_or(0, |account| account.available().0);
        let missing_fen = fen.saturating_sub(available);
        if missing_fen > 0 {
            self.settle(payer, missing_fen).await?;
        }
        Ok(())
    }

    /// Executes an operation that takes `fen` from `payer`. If the balance is too low, pending
    /// credits are booked, and the operation is tried once more. The second answer is final.
    pub(crate) async fn spend(
        &self,
        accounts: &Accounts,
        spender: (AccountId, i64),
        operation: Operation,
    ) -> Result<LedgerReply, Failure> {
        self.spend_with_password(accounts, spender, None, operation).await
    }

    /// As [`Self::spend`], if the ledger accepts `attempt` in the same log entry. Otherwise the
    /// answer is the refusal of the attempt.
    pub(crate) async fn spend_with_password(
        &self,
        accounts: &Accounts,
        (payer, fen): (AccountId, i64),
        attempt: Option<PasswordAttempt>,
        operation: Operation,
    ) -> Result<LedgerReply, Failure> {
        let shard = self.shards.ledger_shard(payer);
        // With this flag the ledger does not store a refusal that pending credits could still
        // avert.
        let first_attempt =
            BatchItem { is_first_attempt: true, ..BatchItem::single(operation.clone()) };
        let check = attempt.map(|attempt| BatchItem {
            is_linked: true,
            ..BatchItem::single(Operation::CheckPassword(attempt))
        });
        let items = check.into_iter().chain([first_attempt]).collect();
        let mut reply = self.ledger_writer.execute_batch(shard, items, COMMAND_TIMEOUT).await?;
        reply.answers.drain(..reply.answers.len().saturating_sub(1));
        if reply.answers.first() != Some(&Err(redpacket_ledger::Refusal::InsufficientUntilCredited))
        {
            return Ok(reply);
        }
        self.cover(accounts, payer, fen).await?;
        self.ledger_writer
            .execute_batch(shard, vec![BatchItem::single(operation)], COMMAND_TIMEOUT)
            .await
    }

    /// The oldest claims of an account with their payers. Claims that do not exist in their
    /// packet's shard are removed from the index.
    async fn verified_claims(&self, account: AccountId) -> Result<Vec<VerifiedClaim>, Failure> {
        let shard = self.shards.ledger_for(account);
        let read =
            shard.read_linearizable(|state| LedgerView::over(state.rows).pending_credits(account));
        let claims = read.await?;
        let mut verified = Vec::new();
        for (key, claim) in claims.into_iter().take(MAX_CREDITS_PER_PAYMENT) {
            match self.find_payer(&key, &claim).await {
                Ok(Some(payer)) => verified.push(VerifiedClaim { key, claim, payer }),
                Ok(None) => self.remove(key).await,
                // A halted shard delays only its own credits.
                Err(failure) => {
                    tracing::debug!(%failure, "cannot read the packet of a pending credit");
                }
            }
        }
        Ok(verified)
    }

    /// The payer of a claim's packet, or `None` if the claim does not exist. Errors: `NotApplied`.
    async fn find_payer(
        &self,
        key: &PendingCreditKey,
        claim: &PendingCredit,
    ) -> Result<Option<AccountId>, Failure> {
        let shard = self.shards.packet_for(PacketId::new(key.share.packet.0));
        match shard.read_local(|state| payer_of(state.rows, key, claim))? {
            None => shard.read_linearizable(|state| payer_of(state.rows, key, claim)).await,
            payer => Ok(payer),
        }
    }

    async fn remove(&self, key: PendingCreditKey) {
        let (packet, share) = (key.share.packet.0, key.share.share);
        tracing::warn!(packet, share, "a pending credit has no claim: removing it from the index");
        let operation = Operation::RemovePendingCredit(key);
        if let Err(failure) =
            self.ledger_writer.execute(key.account, operation, IMMEDIATE_CREDIT_TIMEOUT).await
        {
            tracing::debug!(%failure, "cannot remove a pending credit from the index");
        }
    }
}

/// The payer of a claim's packet. Returns `None` if the claim does not exist, or has another
/// account or amount.
fn payer_of(
    rows: &dyn RowSource,
    key: &PendingCreditKey,
    claim: &PendingCredit,
) -> Result<Option<AccountId>, LoadError> {
    let Ok(number) = u16::try_from(key.share.share) else { return Ok(None) };
    let credit = read::credit(rows, PacketId::new(key.share.packet.0), number)?;
    let expected = (key.account, claim.money.amount.0);
    let credit = credit
        .map(|(credit, _)| credit)
        .filter(|credit| (ledger_account(credit.payee), credit.fen.0) == expected);
    Ok(credit.map(|credit| ledger_account(credit.payer)))
}

#[cfg(test)]
mod tests {
    use redpacket_packets::{
        Command, Fen, OpenPacket, OrderId, PacketTerms, PacketType, PacketsMachine, UserId,
    };
    use tercet_machine::{Host, LogIndex, MemoryStore, ShardId, TimestampMs};

    use super::*;
    use crate::ids::wallet_of;

    const SENDER: UserId = UserId(1);
    const RECIPIENT: UserId = UserId(2);

    /// A packet with one share of 5 fen that the recipient has opened.
    fn opened_packet() -> (MemoryStore, PacketId) {
        let packet = PacketId::new(0x100);
        let register = |user: UserId| {
            let account = redpacket_packets::AccountId(user.0);
            Command::RegisterUser { user, account, name: "somebody".to_owned() }
        };
        let terms = PacketTerms {
            order: OrderId(0x100),
            sender: SENDER,
            payer: redpacket_packets::AccountId(SENDER.0),
            kind: PacketType::Direct { recipient: RECIPIENT },
            total: Fen(5),
            shares: 1,
            greeting: String::new(),
            cover: String::new(),
            passphrase: None,
            lifetime_ms: 1000,
        };
        let mut store = MemoryStore::default();
        let mut host: Host<PacketsMachine> =
            store.host(ShardId(101)).expect("an empty store loads");
        let create =
            Command::CreatePacket { packet, terms: Box::new(terms), fence: 0, last_membership: 0 };
        let open = Command::OpenPacket(OpenPacket {
            packet,
            user: RECIPIENT,
            membership: None,
            passphrase: None,
        });
        for (index, command) in (1..).zip([register(SENDER), register(RECIPIENT), create, open]) {
            store
                .run(&mut host, LogIndex(index), TimestampMs(1), &command)
                .expect("the command is applied");
        }
        (store, packet)
    }

    #[test]
    fn only_existing_claims_are_paid() {
        let (store, packet_id) = opened_packet();
        let key = |packet: PacketId, share: u32, user: UserId| {
            let share = redpacket_ledger::ShareId {
                packet: redpacket_ledger::PacketId(packet.bits()),
                share,
            };
            PendingCreditKey { account: wallet_of(user), source: ShardId(1), share }
        };
        let table = [
            ("claimed", key(packet_id, 1, RECIPIENT), 5, Some(wallet_of(SENDER))),
            ("claimed by another user", key(packet_id, 1, SENDER), 5, None),
            ("claimed with another amount", key(packet_id, 1, RECIPIENT), 4, None),
            ("not claimed", key(packet_id, 2, RECIPIENT), 5, None),
            ("no such share", key(packet_id, 0, RECIPIENT), 5, None),
            ("no such packet", key(PacketId::new(0x200), 1, RECIPIENT), 5, None),
        ];
        for (name, key, fen, payer) in table {
            let credit = PendingCredit { money: Money::cny(fen), since: TimestampMs(1) };
            assert_eq!(payer_of(&store, &key, &credit), Ok(payer), "{name}");
        }
    }
}
