//! The history of one run of the app simulation: the requests of the clients and the replies that
//! they received. `invariants` compares it with the journals at the end of the run.

use std::collections::BTreeMap;

use redpacket_ledger::{
    AccountKey, Currency, Effect, IdempotencyKey, Money, Operation, OperationResult,
};
use redpacket_packets::{Credit, PacketId, UserId};
use tercet_machine::ShardId;

/// A movement of money from the `debit` to the `credit` account, in fen (1/100 yuan).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Posting {
    pub(crate) debit: AccountKey,
    pub(crate) credit: AccountKey,
    pub(crate) fen: i64,
}

/// A requested posting and all results for its idempotency key.
#[derive(Clone, Debug)]
pub(crate) struct PostingRequest {
    pub(crate) posting: Posting,
    pub(crate) results: Vec<OperationResult>,
    /// Whether an attempt has an unknown outcome. It may have been applied, or may be applied
    /// later.
    pub(crate) has_unknown_attempt: bool,
}

impl PostingRequest {
    /// The effect in the first successful result.
    pub(crate) fn effect(&self) -> Option<Effect> {
        self.results.iter().find_map(|result| result.ok())
    }
}

/// An attempt to pay for a red packet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PacketPurchase {
    /// The payer's shard.
    pub(crate) shard: ShardId,
    pub(crate) total_fen: i64,
    pub(crate) shares: u16,
    /// Whether the order was cancelled. It must then never be paid.
    pub(crate) is_cancelled: bool,
}

#[derive(Debug, Default)]
pub(crate) struct AppHistory {
    pub(crate) requests: BTreeMap<(ShardId, IdempotencyKey), PostingRequest>,
    /// The keys of each chain of linked transfers. A chain is booked completely or not at all.
    pub(crate) chains: Vec<(ShardId, Vec<IdempotencyKey>)>,
    pub(crate) purchases: BTreeMap<PacketId, PacketPurchase>,
    /// The packets of `purchases`, oldest first.
    pub(crate) purchased: Vec<PacketId>,
    /// The shares that each user received in the replies when opening a packet.
    pub(crate) opened: BTreeMap<(PacketId, UserId), Vec<Credit>>,
    /// Violations found during the run.
    pub(crate) violations: Vec<String>,
    /// Number of requests that were given up with an unknown outcome.
    pub(crate) unknown_outcomes: u64,
}

impl AppHistory {
    /// Records the posting that `operation` requests. Call this before the first attempt.
    pub(crate) fn record_request(&mut self, shard: ShardId, operation: &Operation) {
        if let (Some(key), Some(posting)) = (operation.idempotency_key(), posting(shard, operation))
        {
            self.requests.entry((shard, key)).or_insert(PostingRequest {
                posting,
                results: Vec::new(),
                has_unknown_attempt: false,
            });
        }
    }

    /// Records a result, and checks that it does not contradict an earlier success.
    pub(crate) fn record_result(
        &mut self,
        shard: ShardId,
        operation: &Operation,
        result: OperationResult,
        is_only_attempt: bool,
    ) {
        let Some(request) =
            operation.idempotency_key().and_then(|key| self.requests.get_mut(&(shard, key)))
        else {
            return;
        };
        let previous = request.effect();
        request.has_unknown_attempt |= !is_only_attempt;
        request.results.push(result);
        let is_inconsistent = match result {
            Ok(effect) => previous.is_some_and(|previous| previous != effect),
            // A refusal after a success is wrong only for a key that a client chose. Two workers
            // can use the key of a credit or a refund at once, and their replies arrive in any
            // order.
            Err(_) => {
                previous.is_some()
                    && matches!(operation.idempotency_key(), Some(IdempotencyKey::Client(_)))
            }
        };
        if is_inconsistent {
            self.violations
                .push(format!("retry: {operation:?} returned {previous:?}, then {result:?}"));
        }
    }

    /// Records that the client gave up.
    pub(crate) fn record_unknown(&mut self, shard: ShardId, operation: &Operation) {
        let request =
            operation.idempotency_key().and_then(|key| self.requests.get_mut(&(shard, key)));
        if let Some(request) = request {
            request.has_unknown_attempt = true;
        }
    }
}

/// The posting that an operation requests, or `None` if it moves no money.
///
/// Money enters and leaves the ledger through the issue account. A clearing account holds money on
/// its way to another shard, and an escrow account holds the money of one red packet.
fn posting(shard: ShardId, operation: &Operation) -> Option<Posting> {
    let (customer, issue) = (AccountKey::Customer, AccountKey::Issue(Currency::CNY));
    let clearing = |to| AccountKey::Clearing(to, Currency::CNY);
    let (debit, credit, money) = match operation {
        Operation::Fund(fund) => (issue, customer(fund.account), fund.money),
        Operation::Withdraw(withdraw) => (customer(withdraw.account), issue, withdraw.money),
        Operation::Transfer(transfer) => {
            (customer(transfer.debit), customer(transfer.credit), transfer.money)
        }
        Operation::PostHold(post) => {
            (customer(post.debit), post.credit, Money::cny(post.amount?.0))
        }
        Operation::CrossShardTransfer(cross_shard) => (
            customer(cross_shard.transfer.debit),
            clearing(cross_shard.to_shard),
            cross_shard.transfer.money,
        ),
        Operation::PayPacket(pay) => {
            (customer(pay.payer), AccountKey::Escrow(pay.packet), pay.money)
        }
        Operation::CreditShare(share) => {
            let payee = if share.to_shard == shard {
                customer(share.account)
            } else {
                clearing(share.to_shard)
            };
            (AccountKey::Escrow(share.share.packet), payee, share.money)
        }
        Operation::RefundPacket(refund) => {
            (AccountKey::Escrow(refund.packet), customer(refund.payer), refund.money)
        }
        _ => return None,
    };
    Some(Posting { debit, credit, fen: money.amount.0 })
}
