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
use crate::row_key::{KeyList, RowKey};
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
    pub hold: TransferId,
    /// Its debit account.
    pub debit: AccountId,
    /// The account that is credited if the hold is posted.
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
            Self::Repair(repairs) => repairs.iter().for_each(|repair| repair.keys(keys)),
            Self::ExpireOrders(due) => {
                due.orders.iter().for_each(|order| list.push(&rows::order(*order)));
            }
            Self::Batch(items) => items.iter().for_each(|item| item.operation.keys(&mut list)),
            Self::Tick(due_holds) => {
                for due in due_holds {
                    list.push(&rows::hold(due.hold));
                    list.push(&rows::account(AccountKey::Customer(due.debit)));
                    list.push(&rows::account(due.credit));
                }
            }
        }
        list.append_to(keys);
    }
}

impl BatchItem {
    /// As [`Command::check_sizes`], for the items of one caller before they join those of others.
    pub fn check_sizes(items: &[Self]) -> Result<(), Refusal> {
        if items.len() > MAX_BATCH_ITEMS {
            return Err(Refusal::BatchTooLarge);
        }
        items.iter().try_for_each(|item| item.operation.check_sizes())
    }
}

impl Operation {
    /// All other operations have a fixed size. Refuses: `DetailsTooLarge`.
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
        let mut add = |key: RowKey| list.push(&key);
        self.for_each_idempotency_key(&mut |key| add(rows::bucket(key).0));
        let account = rows::account;
        let customer = |account: AccountId| rows::account(AccountKey::Customer(account));
        match self {
            Self::OpenAccount(open) => add(customer(open.account)),
            Self::RestrictAccount(restrict) => add(customer(restrict.account)),
            Self::CloseAccount(account) => add(customer(*account)),
            Self::Fund(body) | Self::Withdraw(body) => {
                add(customer(body.account));
                add(account(AccountKey::Issue(body.money.currency)));
            }
            Self::Transfer(transfer) => {
                add(customer(transfer.debit));
                add(customer(transfer.credit));
            }
            Self::Hold(hold) => {
                add(customer(hold.debit));
                add(customer(hold.credit));
                add(account(AccountKey::Clearing(hold.to_shard, hold.money.currency)));
            }
            Self::CrossShardTransfer(body) => {
                add(customer(body.transfer.debit));
                let currency = body.transfer.money.currency;
                add(account(AccountKey::Clearing(body.to_shard, currency)));
            }
            Self::PostHold(post) => {
                add(rows::hold(post.hold));
                add(customer(post.debit));
                add(account(post.credit));
            }
            Self::VoidHold(void) => {
                add(rows::hold(void.hold));
                add(customer(void.debit));
                add(account(void.credit));
            }
            Self::PayPacket(pay) => {
                add(customer(pay.payer));
                add(account(AccountKey::Escrow(pay.packet)));
                add(rows::spending_limit(pay.payer));
            }
            Self::SetSpendingLimit(limit) => {
                add(customer(limit.account));
                add(rows::spending_limit(limit.account));
            }
            Self::SettleOrCancel(_) => {}
            Self::SetMerchant(set) => {
                add(customer(set.merchant));
                add(rows::merchant(set.merchant));
            }
            Self::PlaceOrder(place) => {
                add(rows::order(place.order));
                add(customer(place.merchant));
            }
            Self::CloseOrder(close) => add(rows::order(close.order)),
            Self::PayOrder(pay) => {
                add(rows::order(pay.order));
                add(customer(pay.payer));
                add(customer(pay.merchant));
                add(account(AccountKey::Clearing(pay.to_shard, pay.money.currency)));
                add(rows::spending_limit(pay.payer));
            }
            Self::RefundOrder(refund) => {
                let currency = refund.money.currency;
                add(rows::order(refund.order));
                add(customer(refund.merchant));
                add(customer(refund.payer));
                add(account(AccountKey::Clearing(refund.to_shard, currency)));
                add(account(AccountKey::Suspense(currency)));
            }
            Self::SetPasswordHash(set) => {
                add(customer(set.account));
                add(rows::password_hash(set.account));
            }
            Self::CheckPassword(attempt) => add_password_keys(&attempt.counter, &mut add),
            Self::ClearPasswordChecks(counter) => add(rows::password_attempts(counter)),
            Self::CreditShare(credit) => add_credit_share_keys(credit, &mut add),
            Self::RefundPacket(refund) => {
                add(account(AccountKey::Escrow(refund.packet)));
                add(customer(refund.payer));
                add(rows::spending_limit(refund.payer));
            }
            Self::AddPendingCredit(credit) => {
                add(rows::pending_credit(&credit.key));
                add(customer(credit.key.account));
            }
            Self::RemovePendingCredit(key) => {
                add(rows::pending_credit(key));
                add(customer(key.account));
            }
            Self::RetrySuspenseItem(retry) => {
                add(rows::suspense_item(retry.item));
                add(rows::redirection(retry.item));
                add(account(AccountKey::Suspense(retry.currency)));
                add(account(AccountKey::Clearing(retry.to_shard, retry.currency)));
                add(customer(retry.account));
            }
        }
    }

    /// Visits the idempotency keys of all stored results that the operation reads.
    fn for_each_idempotency_key(&self, visit: &mut dyn FnMut(IdempotencyKey)) {
        if let Some(key) = self.idempotency_key() {
            visit(key);
        }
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

fn add_password_keys(counter: &PasswordCheck, add: &mut dyn FnMut(RowKey)) {
    add(rows::password_attempts(counter));
    add(rows::password_hash(counter.account));
    counter.slot.map(rows::password_slot).into_iter().for_each(add);
}

/// Adds the keys that a `CreditShare` reads. The payee may be in this shard or in another one. The
/// id of this shard is not available here, so the rows of both cases are declared.
fn add_credit_share_keys(credit: &CreditShare, add: &mut dyn FnMut(RowKey)) {
    let CreditShare { share, payer, account, to_shard, money } = *credit;
    for key in [
        AccountKey::Escrow(share.packet),
        AccountKey::Customer(payer),
        AccountKey::Customer(account),
        AccountKey::Clearing(to_shard, money.currency),
        AccountKey::Suspense(money.currency),
    ] {
        add(rows::account(key));
    }
    // The pending credit is read only if the payee is in this shard. Then `to_shard` is this shard,
    // and so it is also the source of the credit.
    add(rows::pending_credit(&PendingCreditKey { account, source: to_shard, share }));
}
