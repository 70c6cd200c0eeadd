//! Commands of a ledger shard, and the rows that each of them reads. A replica loads these rows for
//! a whole batch at once before it applies the commands.
//!
//! Invariant: a command declares every row that it may read, regardless of the effects of earlier
//! commands. To declare a row is to list its key in [`Command::keys`].

use tercet_machine::{Key, Tagged};

use crate::account::AccountKey;
use crate::idempotency::IdempotencyKey;
use crate::ids::{AccountId, JournalNumber, PendingCreditKey, TransferId};
use crate::limits::{
    MAX_BATCH_ITEMS, MAX_DETAILS_BYTES, MAX_EXPIRED_ORDERS, MAX_MERCHANT_NAME_BYTES,
    MAX_ORDER_NUMBER_BYTES, MAX_ORDER_SUBJECT_BYTES, MAX_PASSWORD_HASH_BYTES, MAX_REPAIRS,
    MAX_RETURN_URL_BYTES, MAX_TICK_HOLDS, MAX_WEBHOOK_URL_BYTES,
};
use crate::operation::{BatchItem, CreditShare, Operation, PasswordCheck};
use crate::order_expiry::DueOrders;
use crate::refusal::Refusal;
use crate::repair::Repair;
use crate::row_key::KeyList;
use crate::rows;

/// A command of a ledger shard.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum Command {
    /// One operation.
    #[bilrost(67)]
    Single(Operation),
    /// Many operations, each with its own result. A batch with too many items is refused as a whole
    /// with `BatchTooLarge`.
    #[bilrost(64)]
    Batch(Vec<BatchItem>),
    /// Ends the listed holds if they have expired by machine time. The leader proposes this
    /// command. A list that is too long is refused with `BatchTooLarge`.
    #[bilrost(65)]
    Tick(Vec<DueHold>),
    /// Stores the number of the last journal entry that was published to the journal topic. The
    /// number never decreases, and never exceeds the end of the journal.
    #[bilrost(66)]
    Published(JournalNumber),
    /// Closes the listed orders if they are open at their deadline. The leader proposes this
    /// command. A list that is too long is refused with `BatchTooLarge`.
    #[bilrost(68)]
    ExpireOrders(DueOrders),
    /// Books what a recovery has lost. A read-only shard accepts only this command. A list that is
    /// too long is refused with `BatchTooLarge`.
    #[bilrost(69)]
    Repair(Vec<Repair>),
}

tercet_machine::tagged_enum!(Command::Published(number));
impl Tagged for Command {}

/// An expired hold (a reservation of money). The accounts are named so that a `Tick` can declare
/// their rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct DueHold {
    /// The hold.
    #[bilrost(1)]
    pub hold: TransferId,
    /// Its debit account.
    #[bilrost(2)]
    pub debit: AccountId,
    /// The account that is credited if the hold is posted.
    #[bilrost(3)]
    pub credit: AccountKey,
}

impl Command {
    /// Checks the sizes and counts. They need no state, so a server checks them before it proposes
    /// the command, and a replica before it reads a row. A command above a limit still decodes, so
    /// that it is refused as a whole and does not halt the shard.
    ///
    /// Refuses: `BatchTooLarge`, `DetailsTooLarge`.
    pub fn check_sizes(&self) -> Result<(), Refusal> {
        match self {
            Self::Single(operation) => operation.check_sizes(),
            Self::Batch(items) => BatchItem::check_sizes(items),
            Self::Tick(due) if due.len() > MAX_TICK_HOLDS => Err(Refusal::BatchTooLarge),
            Self::ExpireOrders(due) if due.orders.len() > MAX_EXPIRED_ORDERS => {
                Err(Refusal::BatchTooLarge)
            }
            Self::Repair(repairs) if repairs.len() > MAX_REPAIRS => Err(Refusal::BatchTooLarge),
            Self::Tick(_) | Self::Published(_) | Self::ExpireOrders(_) | Self::Repair(_) => Ok(()),
        }
    }

    /// Whether a late copy of the command leaves later changes alone. A batch is repeatable if all
    /// its operations are.
    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        match self {
            Self::Single(operation) => operation.is_repeatable(),
            Self::Batch(items) => items.iter().all(|item| item.operation.is_repeatable()),
            Self::Tick(_) | Self::Published(_) | Self::ExpireOrders(_) | Self::Repair(_) => true,
        }
    }

    /// Appends the keys of the rows that the command reads.
    pub(crate) fn keys(&self, keys: &mut Vec<Key>) {
        if self.check_sizes().is_err() {
            return;
        }

        let operations = if let Self::Batch(items) = self { items.len() } else { 1 };
        let mut list = KeyList::for_operations(operations);
        match self {
            Self::Single(operation) => operation.keys(&mut list),
            Self::Published(_) => {}
            Self::Repair(repairs) => {
                for repair in repairs {
                    repair.keys(keys);
                }
            }
            Self::ExpireOrders(due) => {
                for order in &due.orders {
                    list.push(&rows::order(*order));
                }
            }
            Self::Batch(items) => {
                for item in items {
                    item.operation.keys(&mut list);
                }
            }
            Self::Tick(due_holds) => {
                for due in due_holds {
                    list.push(&rows::hold(due.hold));
                    list.push(&rows::customer(due.debit));
                    list.push(&rows::account(due.credit));
                }
            }
        }
        list.append_to(keys);
    }
}

impl BatchItem {
    /// As [`Command::check_sizes`], for the items of one caller before a server batches them with
    /// those of other callers. Refuses: `BatchTooLarge`, `DetailsTooLarge`.
    pub fn check_sizes(items: &[Self]) -> Result<(), Refusal> {
        if items.len() > MAX_BATCH_ITEMS {
            return Err(Refusal::BatchTooLarge);
        }
        items.iter().try_for_each(|item| item.operation.check_sizes())
    }
}

impl Operation {
    /// Checks the operations that have fields of variable size. Refuses: `DetailsTooLarge`.
    fn check_sizes(&self) -> Result<(), Refusal> {
        let fits = match self {
            Self::PayPacket(pay) => pay.details.len() <= MAX_DETAILS_BYTES,
            Self::PlaceOrder(place) => {
                place.number.len() <= MAX_ORDER_NUMBER_BYTES
                    && place.subject.len() <= MAX_ORDER_SUBJECT_BYTES
            }
            Self::RefundOrder(refund) => refund.number.len() <= MAX_ORDER_NUMBER_BYTES,
            Self::SetMerchant(set) => {
                set.name.as_ref().is_none_or(|name| name.len() <= MAX_MERCHANT_NAME_BYTES)
                    && set.return_url.as_ref().is_none_or(|url| url.len() <= MAX_RETURN_URL_BYTES)
                    && set.webhook_url.as_ref().is_none_or(|url| url.len() <= MAX_WEBHOOK_URL_BYTES)
            }
            Self::SetPasswordHash(set) => (1..=MAX_PASSWORD_HASH_BYTES).contains(&set.hash.len()),
            _ => true,
        };
        if fits { Ok(()) } else { Err(Refusal::DetailsTooLarge) }
    }

    /// Appends the keys of the rows that the operation reads, at most `MAX_KEYS_PER_OPERATION`.
    fn keys(&self, list: &mut KeyList) {
        self.for_each_idempotency_key(&mut |key| list.push(&rows::bucket(key).row));

        match self {
            Self::OpenAccount(open) => list.push(&rows::customer(open.account)),
            Self::RestrictAccount(restrict) => list.push(&rows::customer(restrict.account)),
            Self::CloseAccount(account) => list.push(&rows::customer(*account)),
            Self::Fund(body) | Self::Withdraw(body) => {
                list.push(&rows::customer(body.account));
                list.push(&rows::account(AccountKey::Issue(body.money.currency)));
            }
            Self::Transfer(transfer) => {
                list.push(&rows::customer(transfer.debit));
                list.push(&rows::customer(transfer.credit));
            }
            Self::Hold(hold) => {
                list.push(&rows::customer(hold.debit));
                list.push(&rows::customer(hold.credit));
                list.push(&rows::clearing(hold.to_shard, hold.money.currency));
            }
            Self::CrossShardTransfer(body) => {
                list.push(&rows::customer(body.transfer.debit));
                list.push(&rows::clearing(body.to_shard, body.transfer.money.currency));
            }
            Self::PostHold(post) => {
                list.push(&rows::hold(post.hold));
                list.push(&rows::customer(post.debit));
                list.push(&rows::account(post.credit));
            }
            Self::VoidHold(void) => {
                list.push(&rows::hold(void.hold));
                list.push(&rows::customer(void.debit));
                list.push(&rows::account(void.credit));
            }
            Self::PayPacket(pay) => {
                list.push(&rows::customer(pay.payer));
                list.push(&rows::account(AccountKey::Escrow(pay.packet)));
                list.push(&rows::spending_limit(pay.payer));
            }
            Self::SetSpendingLimit(limit) => {
                list.push(&rows::customer(limit.account));
                list.push(&rows::spending_limit(limit.account));
            }
            Self::SettleOrCancel(_) => {}
            Self::SetMerchant(set) => {
                list.push(&rows::customer(set.merchant));
                list.push(&rows::merchant(set.merchant));
            }
            Self::PlaceOrder(place) => {
                list.push(&rows::order(place.order));
                list.push(&rows::customer(place.merchant));
            }
            Self::CloseOrder(close) => list.push(&rows::order(close.order)),
            Self::PayOrder(pay) => {
                list.push(&rows::order(pay.order));
                list.push(&rows::customer(pay.payer));
                list.push(&rows::customer(pay.merchant));
                list.push(&rows::clearing(pay.to_shard, pay.money.currency));
                list.push(&rows::spending_limit(pay.payer));
            }
            Self::RefundOrder(refund) => {
                list.push(&rows::order(refund.order));
                list.push(&rows::customer(refund.merchant));
                list.push(&rows::customer(refund.payer));
                list.push(&rows::clearing(refund.to_shard, refund.money.currency));
                list.push(&rows::account(AccountKey::Suspense(refund.money.currency)));
            }
            Self::SetPasswordHash(set) => {
                list.push(&rows::customer(set.account));
                list.push(&rows::password_hash(set.account));
            }
            Self::CheckPassword(attempt) => add_password_keys(&attempt.counter, list),
            Self::ClearPasswordChecks(counter) => list.push(&rows::password_attempts(counter)),
            Self::CreditShare(credit) => add_credit_share_keys(credit, list),
            Self::RefundPacket(refund) => {
                list.push(&rows::account(AccountKey::Escrow(refund.packet)));
                list.push(&rows::customer(refund.payer));
                list.push(&rows::spending_limit(refund.payer));
            }
            Self::AddPendingCredit(credit) => {
                list.push(&rows::pending_credit(&credit.key));
                list.push(&rows::customer(credit.key.account));
            }
            Self::RemovePendingCredit(key) => {
                list.push(&rows::pending_credit(key));
                list.push(&rows::customer(key.account));
            }
            Self::RetrySuspenseItem(retry) => {
                list.push(&rows::suspense_item(retry.item));
                list.push(&rows::redirection(retry.item));
                list.push(&rows::account(AccountKey::Suspense(retry.currency)));
                list.push(&rows::clearing(retry.to_shard, retry.currency));
                list.push(&rows::customer(retry.account));
            }
        }
    }

    /// Visits the idempotency keys of all stored results that the operation reads.
    fn for_each_idempotency_key(&self, visit: &mut dyn FnMut(IdempotencyKey)) {
        if let Some(key) = self.idempotency_key() {
            visit(key);
        }

        // These also read the results of other operations.
        match self {
            Self::PostHold(post) => visit(IdempotencyKey::Client(post.hold)),
            Self::VoidHold(void) => visit(IdempotencyKey::Client(void.hold)),
            Self::SettleOrCancel(order) => visit(IdempotencyKey::Order(*order)),
            Self::AddPendingCredit(credit) => {
                visit(IdempotencyKey::Credit(credit.key.share));
                visit(IdempotencyKey::IncomingShare(credit.key.source, credit.key.share));
            }
            _ => {}
        }
    }
}

fn add_password_keys(counter: &PasswordCheck, list: &mut KeyList) {
    list.push(&rows::password_attempts(counter));
    list.push(&rows::password_hash(counter.account));
    if let Some(slot) = counter.slot {
        list.push(&rows::password_slot(slot));
    }
}

/// Adds the keys that a `CreditShare` reads. The payee may be in this shard or in another one. The
/// id of this shard is not available here, so the rows of both cases are declared.
fn add_credit_share_keys(credit: &CreditShare, list: &mut KeyList) {
    let CreditShare { share, payer, account, to_shard, money } = *credit;
    list.push(&rows::account(AccountKey::Escrow(share.packet)));
    list.push(&rows::customer(payer));
    list.push(&rows::customer(account));
    list.push(&rows::clearing(to_shard, money.currency));
    list.push(&rows::account(AccountKey::Suspense(money.currency)));

    // The pending credit is read only if the payee is in this shard. Then `to_shard` is this shard,
    // and so it is also the source of the credit.
    list.push(&rows::pending_credit(&PendingCreditKey { account, source: to_shard, share }));
}
