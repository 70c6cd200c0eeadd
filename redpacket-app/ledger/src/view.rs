//! Read-only queries of a shard: accounts, orders, the journal and statements. They read committed
//! rows from a consistent view of the store, and do not need the state machine.

use tercet_machine::{Layout, LoadError, RowSource, TimestampMs, prefix_end};

use crate::account::{Account, AccountKey};
use crate::hold::ActiveHold;
use crate::idempotency::{Fingerprint, IdempotencyKey, StoredResult};
use crate::ids::{AccountId, JournalNumber, OrderId, PendingCreditKey, TransferId};
use crate::journal::{JournalEntry, JournalPage};
use crate::journal_reader::JournalReader;
use crate::limits::{MAX_PAGE_ITEMS, MAX_PENDING_CREDITS_PER_ACCOUNT};
use crate::money::Fen;
use crate::operation::Operation;
use crate::order::{Merchant, Order};
use crate::password::PasswordHash;
use crate::pending_credit::PendingCredit;
use crate::row_key::RowKey;
use crate::spending_limit::SpendingLimit;
use crate::state::State;
use crate::statement::{self, StatementPage, StatementQuery};
use crate::suspense::{Obstacle, SuspenseItem};
use crate::{buckets, rows};

/// The rows of a shard. Every read fails if the store fails or a row is damaged.
pub struct LedgerView<'a> {
    pub(crate) rows: &'a dyn RowSource,
}

impl<'a> LedgerView<'a> {
    /// A view of `rows`.
    #[must_use]
    pub const fn over(rows: &'a dyn RowSource) -> Self {
        Self { rows }
    }

    pub(crate) fn get<T: Layout>(&self, key: RowKey) -> Result<Option<T>, LoadError> {
        let key = key.as_slice();
        self.rows.get(key)?.map(|value| rows::decode_value(key, &value)).transpose()
    }

    /// An account.
    pub fn account(&self, key: AccountKey) -> Result<Option<Account>, LoadError> {
        self.get(rows::account(key))
    }

    /// The spending limits of an account, or `None` if it has no limits.
    pub fn spending_limit(&self, account: AccountId) -> Result<Option<SpendingLimit>, LoadError> {
        self.get(rows::spending_limit(account))
    }

    /// A merchant of this shard. All fields are empty if none was set.
    pub fn merchant(&self, merchant: AccountId) -> Result<Merchant, LoadError> {
        Ok(self.get(rows::merchant(merchant))?.unwrap_or_default())
    }

    /// An order of a merchant of this shard.
    pub fn order(&self, order: OrderId) -> Result<Option<Order>, LoadError> {
        self.get(rows::order(order))
    }

    /// Up to `limit` orders of a merchant (at most `MAX_PAGE_ITEMS`), newest first. To read the
    /// next page, pass the placing time and the id of the last returned order as `after`.
    pub fn orders_of(
        &self,
        merchant: AccountId,
        after: Option<(TimestampMs, OrderId)>,
        limit: usize,
    ) -> Result<Vec<(OrderId, Order)>, LoadError> {
        let prefix = rows::merchant_orders(merchant);
        let end = match after {
            Some((placed, order)) => {
                rows::merchant_order(merchant, placed, order).as_slice().to_vec()
            }
            None => prefix_end(prefix.as_slice()),
        };

        let mut ids = Vec::new();
        self.rows.scan_back(prefix.as_slice(), &end, &mut |key, _| {
            ids.extend(rows::last_order_id(key));
            ids.len() < limit.min(MAX_PAGE_ITEMS)
        })?;

        let mut orders = Vec::new();
        for id in ids.into_iter().take(limit) {
            if let Some(order) = self.order(id)? {
                orders.push((id, order));
            }
        }
        Ok(orders)
    }

    /// Up to `limit` refunds of an order (at most `MAX_PAGE_ITEMS`), from the journal entry `from`
    /// on. Each has its journal entry, and the merchant's number for it.
    pub fn refunds_of(
        &self,
        order: OrderId,
        from: JournalNumber,
        limit: usize,
    ) -> Result<Vec<(JournalNumber, Vec<u8>)>, LoadError> {
        let first = rows::order_refund(order, from);
        let end = prefix_end(rows::order_refunds(order).as_slice());

        let mut refunds = Vec::new();
        self.rows.scan(first.as_slice(), &end, &mut |key, number| {
            if let Some(entry) = key.last_chunk() {
                refunds.push((JournalNumber(u64::from_be_bytes(*entry)), number.to_vec()));
            }
            refunds.len() < limit.min(MAX_PAGE_ITEMS)
        })?;
        refunds.truncate(limit);
        Ok(refunds)
    }

    /// The hash of an account's payment password, or `None` if no password is set.
    pub fn password_hash(&self, account: AccountId) -> Result<Option<PasswordHash>, LoadError> {
        self.get(rows::password_hash(account))
    }

    /// The result that is stored under an idempotency key. If money moved, the result has the
    /// number of the journal entry, which has the accounts and the amount.
    pub fn transfer(&self, key: IdempotencyKey) -> Result<Option<StoredResult>, LoadError> {
        let rows::BucketKey { row, last_byte } = rows::bucket(key);
        let Some(value) = self.rows.get(row.as_slice())? else { return Ok(None) };
        buckets::find(&value, last_byte).map_err(|error| LoadError::row(row.as_slice(), error))
    }

    /// Whether this operation, with the same id and the same terms, has moved money.
    pub fn is_booked(&self, operation: &Operation) -> Result<bool, LoadError> {
        let Some(key) = operation.idempotency_key() else { return Ok(false) };
        let Some(stored) = self.transfer(key)? else { return Ok(false) };

        let has_same_terms = stored.fingerprint == Fingerprint::of(&rows::bytes_of(operation));
        Ok(has_same_terms && stored.effect.journal_number().is_some())
    }

    /// A hold that has not ended.
    pub fn hold(&self, hold: TransferId) -> Result<Option<ActiveHold>, LoadError> {
        self.get(rows::hold(hold))
    }

    /// The number of the last journal entry.
    pub fn last_entry(&self) -> Result<JournalNumber, LoadError> {
        Ok(State::load(self.rows)?.last)
    }

    /// A journal entry.
    pub fn journal_entry(&self, number: JournalNumber) -> Result<Option<JournalEntry>, LoadError> {
        JournalReader::new(self.rows).entry(number)
    }

    /// Up to `limit` journal entries (at most `MAX_PAGE_ITEMS`), beginning with `from`, and their
    /// hashes.
    pub fn journal(&self, from: JournalNumber, limit: usize) -> Result<JournalPage, LoadError> {
        JournalReader::new(self.rows).range(from, limit.min(MAX_PAGE_ITEMS))
    }

    /// A page of the statement of a customer's account.
    pub fn statement(
        &self,
        account: AccountId,
        query: &StatementQuery,
    ) -> Result<StatementPage, LoadError> {
        statement::page(self.rows, account, query)
    }

    /// The balance of a customer's account just before an instant.
    pub fn balance_at(&self, account: AccountId, before: TimestampMs) -> Result<Fen, LoadError> {
        let query = StatementQuery { before: Some(before), limit: 1, ..StatementQuery::default() };
        let page = self.statement(account, &query)?;
        Ok(page.lines.first().map_or(Fen::ZERO, |line| line.balance))
    }

    /// All pending credits of an account (shares that are claimed but not booked), the oldest
    /// first.
    pub fn pending_credits(
        &self,
        account: AccountId,
    ) -> Result<Vec<(PendingCreditKey, PendingCredit)>, LoadError> {
        let prefix = rows::pending_credits(account);
        let prefix = prefix.as_slice();
        let limit = usize::try_from(MAX_PENDING_CREDITS_PER_ACCOUNT).unwrap_or(usize::MAX);
        let mut credits: Vec<(PendingCreditKey, PendingCredit)> =
            self.page(prefix, &prefix_end(prefix), limit)?;
        credits.sort_by_key(|(key, credit)| (credit.since, *key));
        Ok(credits)
    }

    /// Up to `limit` suspense items (at most `MAX_PAGE_ITEMS`) after the journal number `after`. A
    /// suspense item is money that could not be credited.
    pub fn suspense_items(
        &self,
        after: JournalNumber,
        limit: usize,
    ) -> Result<Vec<(JournalNumber, SuspenseItem)>, LoadError> {
        let from = rows::suspense_item(after.next());
        self.page(from.as_slice(), &prefix_end(&[rows::SUSPENSE_ITEM]), limit.min(MAX_PAGE_ITEMS))
    }

    /// The money that the journal entry `number` has suspended, unless it was retried since.
    pub fn suspense_item(&self, number: JournalNumber) -> Result<Option<SuspenseItem>, LoadError> {
        self.get(rows::suspense_item(number))
    }

    /// The sum of the suspense items that are for `account`.
    pub fn suspended_amount(&self, account: AccountId) -> Result<Fen, LoadError> {
        let prefix = rows::suspended_credits(account);
        let prefix = prefix.as_slice();

        let mut sum: i64 = 0;
        rows::scan_bytes(self.rows, prefix, &prefix_end(prefix), |key, value| {
            sum = sum.saturating_add(rows::decode_value::<Fen>(key, value)?.0);
            Ok(true)
        })?;
        Ok(Fen(sum))
    }

    /// Why the account of `item` cannot take it now, or `None` if it can.
    pub fn obstacle(&self, item: &SuspenseItem) -> Result<Option<Obstacle>, LoadError> {
        Ok(item.obstacle(self.account(AccountKey::Customer(item.account))?.as_ref()))
    }

    /// The account to which an operator has booked a suspense item, if it is not the one that the
    /// money was for.
    pub fn redirection(&self, item: JournalNumber) -> Result<Option<AccountId>, LoadError> {
        self.get(rows::redirection(item))
    }

    /// Up to `limit` decoded rows with keys in `from..to`.
    fn page<K: Layout, V: Layout>(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<(K, V)>, LoadError> {
        let mut page = Vec::new();
        if limit > 0 {
            rows::scan(self.rows, from, to, &mut |key, value| {
                page.push((key, value));
                Ok(page.len() < limit)
            })?;
        }
        Ok(page)
    }
}
