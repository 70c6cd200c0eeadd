//! Applies single operations and batches of operations.
//!
//! Consecutive items of a batch can be linked into a chain (see [`BatchItem::is_linked`]). A chain
//! is applied as a whole or not at all, and never leaves its shard. A refusal affects no operation
//! outside its chain.

use tercet_machine::Count as _;

use crate::account::{Account, AccountKey};
use crate::operation::{BatchItem, Operation};
use crate::refusal::Refusal;
use crate::reply::OperationResult;
use crate::transaction::Transaction;

/// The item that made a chain fail.
#[derive(Clone, Copy)]
struct ChainFailure {
    /// Its position in the chain.
    position: usize,
    refusal: Refusal,
}

impl Transaction<'_> {
    /// Applies an operation, or returns the stored result if it is a repeat. For
    /// `is_first_attempt`, see [`BatchItem::is_first_attempt`].
    pub(crate) fn apply(
        &mut self,
        operation: &Operation,
        is_first_attempt: bool,
    ) -> OperationResult {
        let Some(key) = operation.idempotency_key() else { return self.execute(operation) };
        let slot = self.result_slot(key);
        if let Some(result) = self.earlier_result(&slot, operation) {
            return result;
        }

        let result = self.execute(operation);
        match result {
            Ok(effect) => self.store_effect(&slot, operation, effect),
            Err(Refusal::InsufficientFunds)
                if is_first_attempt && self.payer_has_pending_credits(operation) =>
            {
                return Err(Refusal::InsufficientUntilCredited);
            }
            Err(refusal) => self.store_refusal(operation, refusal),
        }
        result
    }

    /// The stored result of `operation`, if it is the repeat of one that has succeeded.
    pub(crate) fn earlier_success(&mut self, operation: &Operation) -> Option<OperationResult> {
        let slot = self.result_slot(operation.idempotency_key()?);
        self.earlier_result(&slot, operation).filter(Result::is_ok)
    }

    fn payer_has_pending_credits(&self, operation: &Operation) -> bool {
        let Some(payer) = operation.payer() else { return false };
        let account = self.account(AccountKey::Customer(payer));
        let customer = account.as_ref().and_then(Account::customer);
        customer.is_some_and(|customer| customer.pending_credits > 0)
    }

    fn execute(&mut self, operation: &Operation) -> OperationResult {
        match operation {
            Operation::OpenAccount(open) => self.open_account(open),
            Operation::CloseAccount(account) => self.close_account(*account),
            Operation::Fund(fund) => self.fund(fund),
            Operation::Withdraw(withdraw) => self.withdraw(withdraw),
            Operation::Transfer(transfer) => self.transfer(transfer),
            Operation::Hold(hold) => self.hold(hold),
            Operation::PostHold(post) => self.post_hold(post),
            Operation::VoidHold(void) => self.void_hold(void),
            Operation::PayPacket(pay) => self.pay_packet(pay),
            Operation::SettleOrCancel(order) => Ok(self.settle_or_cancel(*order)),
            Operation::CreditShare(credit) => self.credit_share(credit),
            Operation::RefundPacket(refund) => self.refund_packet(refund),
            Operation::AddPendingCredit(credit) => self.add_pending_credit(credit),
            Operation::RemovePendingCredit(key) => Ok(self.remove_pending_credit(key)),
            Operation::RetrySuspenseItem(retry) => self.retry_suspense_item(retry),
            Operation::CrossShardTransfer(transfer) => self.cross_shard_transfer(transfer),
            Operation::RestrictAccount(restrict) => self.restrict_account(restrict),
            Operation::SetSpendingLimit(limit) => self.set_spending_limit(limit),
            Operation::SetMerchant(set) => self.set_merchant(set),
            Operation::PlaceOrder(place) => self.place_order(place),
            Operation::PayOrder(pay) => self.pay_order(pay),
            Operation::CloseOrder(close) => self.close_order(close),
            Operation::RefundOrder(refund) => self.refund_order(refund),
            Operation::SetPasswordHash(set) => self.set_password_hash(set),
            Operation::CheckPassword(attempt) => self.check_password(attempt),
            Operation::ClearPasswordChecks(check) => Ok(self.clear_password_checks(check)),
        }
    }

    /// Applies the items of a batch in order, chain by chain.
    pub(crate) fn apply_batch(&mut self, items: &[BatchItem]) -> Vec<OperationResult> {
        let mut results = Vec::with_capacity(items.len());
        let mut remaining = items;

        while let Some((first, after_first)) = remaining.split_first() {
            if let [check, item, after_item @ ..] = remaining
                && let Operation::CheckPassword(attempt) = &check.operation
                && check.is_linked
                && !item.is_linked
            {
                // Not a chain: a rollback would undo the count of a wrong attempt.
                results.extend(self.apply_with_password(attempt, item));
                remaining = after_item;
            } else if first.is_linked {
                let linked_items = remaining.iter().take_while(|item| item.is_linked).count();
                let is_unterminated = linked_items == remaining.len();
                let length = if is_unterminated { linked_items } else { linked_items.plus(1) };
                let (chain, after_chain) = remaining.split_at(length);
                self.apply_chain(chain, is_unterminated, &mut results);
                remaining = after_chain;
            } else {
                results.push(self.apply(&first.operation, first.is_first_attempt));
                remaining = after_first;
            }
        }
        results
    }

    /// Applies all operations of a chain, or none. If one is refused, the rest get `LinkedFailed`.
    /// An operation that was applied before this chain still returns its stored result.
    ///
    /// `is_unterminated` means that the batch ends with a linked item. That item is refused with
    /// `ChainUnterminated`, and nothing is applied.
    ///
    /// `LinkedFailed` is never stored. If the refusal of the failed operation is stored, every
    /// repeat of the chain fails too.
    fn apply_chain(
        &mut self,
        chain: &[BatchItem],
        is_unterminated: bool,
        results: &mut Vec<OperationResult>,
    ) {
        let failure = if is_unterminated {
            ChainFailure { position: chain.len().minus(1), refusal: Refusal::ChainUnterminated }
        } else {
            match self.try_chain(chain, results) {
                Ok(()) => return,
                Err(failure) => failure,
            }
        };

        for (position, item) in chain.iter().enumerate() {
            let refusal =
                if position == failure.position { failure.refusal } else { Refusal::LinkedFailed };
            results.push(self.earlier_success(&item.operation).unwrap_or(Err(refusal)));
        }
    }

    /// Applies a chain and appends its results. If an item is refused, rolls the chain back,
    /// appends nothing, and stores only that refusal.
    fn try_chain(
        &mut self,
        chain: &[BatchItem],
        results: &mut Vec<OperationResult>,
    ) -> Result<(), ChainFailure> {
        let results_before = results.len();
        self.begin_chain();

        for (position, item) in chain.iter().enumerate() {
            match self.apply(&item.operation, item.is_first_attempt) {
                Ok(effect) => results.push(Ok(effect)),
                Err(refusal) => {
                    self.roll_back_chain();
                    results.truncate(results_before);
                    self.store_refusal(&item.operation, refusal);
                    return Err(ChainFailure { position, refusal });
                }
            }
        }

        self.commit_chain();
        Ok(())
    }
}
