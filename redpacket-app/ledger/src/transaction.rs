//! A transaction: what one command reads and changes, and the only place where money moves.
//!
//! An operation does all its checks before it writes, so a single operation needs no rollback. A
//! chain of linked operations must succeed or fail as a whole, so its changes are buffered until
//! the whole chain has succeeded.
//!
//! ```text
//!  operation ─> checks ─> book(debit, credit) ─> cached accounts, open journal page, sums
//!                                          └─ in a chain: into the changes of the chain
//! ```
//!
//! Invariant: a balance changes only together with a journal entry.

mod accounts;
mod results;

use std::collections::BTreeMap;

use bytes::Bytes;
use tercet_machine::{Context, Destination, Key, Layout, Rows};

use crate::account::{Account, AccountKey};
use crate::account_cache::{AccountCache, AccountSlot};
use crate::buckets::Buckets;
use crate::idempotency::{IdempotencyKey, StoredResult};
use crate::ids::JournalNumber;
use crate::journal::{JournalEntry, OpenPage, PageRow};
use crate::money::{Fen, Money};
use crate::refusal::Refusal;
use crate::row_key::RowKey;
use crate::rows;
use crate::state::State;
use crate::statement::StoredLine;

/// A movement of money that is not booked yet. [`Transaction::book`] turns it into a
/// [`JournalEntry`], which explains the fields.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Posting {
    pub(crate) key: IdempotencyKey,
    pub(crate) debit: AccountKey,
    pub(crate) credit: AccountKey,
    pub(crate) money: Money,
    pub(crate) code: u16,
    pub(crate) memo: u128,
    pub(crate) serial: u64,
}

impl Posting {
    pub(crate) const fn new(
        key: IdempotencyKey,
        debit: AccountKey,
        credit: AccountKey,
        money: Money,
    ) -> Self {
        Self { key, debit, credit, money, code: 0, memo: 0, serial: 0 }
    }
}

/// The positions of both accounts of a posting in the cache.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TransferSlots {
    pub(crate) debit: AccountSlot,
    pub(crate) credit: AccountSlot,
}

/// The balances of both accounts after a posting.
#[derive(Clone, Copy, Debug)]
struct Balances {
    debit: Fen,
    credit: Fen,
}

/// The buffered changes of the running chain of linked operations, and the state to restore if it
/// fails.
#[derive(Debug)]
struct Chain {
    results: BTreeMap<IdempotencyKey, StoredResult>,
    pages: Vec<PageRow>,
    rows: BTreeMap<Key, Option<Bytes>>,
    outbox: Vec<(Destination, Bytes)>,
    state_before: State,
    page_before: Option<OpenPage>,
}

/// The cache that the commands of a batch share. It is written to the rows at the end of the batch.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct BatchCache {
    page: Option<OpenPage>,
    accounts: AccountCache,
    /// The accounts of the current chain; empty between chains.
    chain_accounts: AccountCache,
    buckets: Buckets,
}

impl BatchCache {
    /// Writes all changes, at the end of a batch.
    pub(crate) fn write(&mut self, state: &mut State, rows: &mut Rows) {
        self.write_page(state, rows);
        self.accounts.write(rows);
        self.chain_accounts.clear();
        self.buckets.write(rows);
    }

    fn write_page(&mut self, state: &mut State, rows: &mut Rows) {
        if let Some(page) = self.page.take() {
            let page = page.to_row(state.hash);
            state.hash = page.hash;
            rows.add(rows::journal(page.first).to_key(), page.value);
        }
    }
}

/// One command on a shard.
#[derive(Debug)]
pub(crate) struct Transaction<'a> {
    pub(crate) context: &'a Context,
    pub(crate) state: &'a mut State,
    cache: &'a mut BatchCache,
    rows: &'a mut Rows,
    chain: Option<Chain>,
}

impl<'a> Transaction<'a> {
    /// Begins a command. If the open journal page belongs to an earlier Raft log entry, it is
    /// written first, because a page never spans two log entries.
    pub(crate) fn begin(
        context: &'a Context,
        state: &'a mut State,
        cache: &'a mut BatchCache,
        rows: &'a mut Rows,
    ) -> Self {
        if cache.page.as_ref().is_some_and(|page| page.index != context.index) {
            cache.write_page(state, rows);
        }
        Self { context, state, cache, rows, chain: None }
    }

    /// Buffers the following changes until [`Self::commit_chain`] or [`Self::roll_back_chain`].
    pub(crate) fn begin_chain(&mut self) {
        self.chain = Some(Chain {
            results: BTreeMap::new(),
            pages: Vec::new(),
            rows: BTreeMap::new(),
            outbox: Vec::new(),
            state_before: self.state.clone(),
            page_before: self.cache.page.clone(),
        });
    }

    /// Moves the buffered changes of the chain into the batch.
    pub(crate) fn commit_chain(&mut self) {
        let Some(chain) = self.chain.take() else { return };

        for (key, value) in chain.rows {
            match value {
                Some(value) => self.rows.put(key, value),
                None => self.rows.delete(key),
            }
        }
        for page in chain.pages {
            self.rows.add(rows::journal(page.first).to_key(), page.value);
        }

        for (key, result) in chain.results {
            let slot = self.result_slot(key);
            self.store_result(&slot, result);
        }
        let BatchCache { accounts, chain_accounts, .. } = &mut *self.cache;
        chain_accounts.move_changes_to(accounts);

        for (target, record) in chain.outbox {
            self.rows.post(target, record);
        }
    }

    /// Discards the changes of the chain.
    pub(crate) fn roll_back_chain(&mut self) {
        let Some(chain) = self.chain.take() else { return };
        *self.state = chain.state_before;
        self.cache.page = chain.page_before;
        self.cache.chain_accounts.remove_all();
    }

    /// Reads a row. The command must have declared its key, so that the row is loaded already.
    pub(crate) fn get<T: Layout>(&self, key: RowKey) -> Option<T> {
        let key = key.as_slice();
        let changed = self.chain.as_ref().and_then(|chain| chain.rows.get(key));
        let value = match changed {
            Some(value) => value.as_ref()?,
            None => self.rows.get(key)?,
        };
        decode_or_panic(key, value)
    }

    pub(crate) fn put(&mut self, key: RowKey, value: Bytes) {
        if let Some(chain) = &mut self.chain {
            chain.rows.insert(key.to_key(), Some(value));
        } else {
            self.rows.set(key.as_slice(), value);
        }
    }

    pub(crate) fn delete(&mut self, key: RowKey) {
        if let Some(chain) = &mut self.chain {
            chain.rows.insert(key.to_key(), None);
        } else {
            self.rows.delete(key.to_key());
        }
    }

    /// Puts a record into the outbox.
    pub(crate) fn send(&mut self, target: impl Into<Destination>, record: Bytes) {
        match &mut self.chain {
            Some(chain) => chain.outbox.push((target.into(), record)),
            None => self.rows.post(target, record),
        }
    }

    /// Books `posting`. `debit` and `credit` are copies of the two accounts, which the caller may
    /// have changed. This function stores both copies, and updates their balances and statements.
    ///
    /// Refuses: `InsufficientEscrow`, `InsufficientFunds`, `BalanceLimit`.
    pub(crate) fn book(
        &mut self,
        posting: &Posting,
        debit: Account,
        credit: Account,
    ) -> Result<JournalNumber, Refusal> {
        let balances = balances_after(posting, &debit, &credit)?;
        let slots = TransferSlots {
            debit: self.put_account(posting.debit, debit),
            credit: self.put_account(posting.credit, credit),
        };
        Ok(self.write_entry(posting, slots, balances))
    }

    /// As [`Self::book`], but changes the cached accounts in place. It saves two copies when only
    /// balances and statements change.
    pub(crate) fn book_between(
        &mut self,
        posting: &Posting,
        slots: TransferSlots,
    ) -> Result<JournalNumber, Refusal> {
        let balances =
            balances_after(posting, self.account_at(slots.debit), self.account_at(slots.credit))?;
        Ok(self.write_entry(posting, slots, balances))
    }

    /// Writes the journal entry and both balances. All checks have passed.
    fn write_entry(
        &mut self,
        posting: &Posting,
        slots: TransferSlots,
        balances: Balances,
    ) -> JournalNumber {
        let Posting { key, debit, credit, money, code, memo, serial } = *posting;
        let number = self.state.last.next();
        let at = self.context.now;
        let entry = JournalEntry {
            key,
            debit,
            credit,
            money,
            code,
            memo,
            serial,
            at,
            debit_balance: balances.debit,
            credit_balance: balances.credit,
        };

        self.state.last = number;
        self.state.update_sums(money.currency, debit, credit, money.amount);
        let line = StoredLine { number, kind: entry.kind() };
        self.set_balance(debit, slots.debit, balances.debit, line);
        self.set_balance(credit, slots.credit, balances.credit, line);

        let index = self.context.index;
        let page = self.cache.page.get_or_insert_with(|| OpenPage::new(index, number, at));
        let is_page_full = page.push(&entry);
        if is_page_full && let Some(page) = self.cache.page.take() {
            let page = page.to_row(self.state.hash);
            self.state.hash = page.hash;
            match &mut self.chain {
                Some(chain) => chain.pages.push(page),
                None => self.rows.add(rows::journal(page.first).to_key(), page.value),
            }
        }
        number
    }

    /// Sets the balance of one account of a posting, and adds the line to the account's statement.
    fn set_balance(&mut self, key: AccountKey, slot: AccountSlot, balance: Fen, line: StoredLine) {
        let Some(account) = self.accounts_mut().get_mut(slot) else { return };
        account.balance = balance;

        let full_row = account.customer_mut().and_then(|customer| customer.statement.push(line));
        if let (AccountKey::Customer(id), Some(row)) = (key, full_row) {
            self.put(rows::statement(id, row.first), row.value);
        }
    }
}

/// Both balances after a posting. Refuses: `InsufficientEscrow`, `InsufficientFunds`,
/// `BalanceLimit`.
fn balances_after(
    posting: &Posting,
    debit: &Account,
    credit: &Account,
) -> Result<Balances, Refusal> {
    Ok(Balances {
        debit: debit.balance_after_debit(posting.money.amount)?,
        credit: credit.balance_after_credit(posting.money.amount)?,
    })
}

/// Decodes a row that the ledger itself wrote, and panics if the row is damaged. The result is
/// never `None`. It is an `Option` only to avoid `unwrap`, which the lints forbid.
fn decode_or_panic<T: Layout>(key: &[u8], value: &Bytes) -> Option<T> {
    let value = T::from_bytes(value);
    assert!(value.is_ok(), "the row {key:02x?} is damaged");
    value.ok()
}
