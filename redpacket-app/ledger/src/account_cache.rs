//! A cache of the accounts that a batch of commands uses. Each account is decoded once, changed in
//! place, and written once at the end. A busy account changes thousands of times in a batch, so
//! copying its 200 bytes each time is costly.

use tercet_machine::{Rows, TimestampMs};

use crate::account::{Account, AccountBody};
use crate::money::Currency;
use crate::row_index::RowIndex;

/// The position of an account in the cache. Valid until the cache is cleared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AccountSlot(usize);

/// How a cached account relates to its row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CacheState {
    /// Equal to the row.
    Clean,
    /// A clearing, issue or suspense account that has no row yet and was only read. It is not
    /// written. The next lookup creates it again, so that its opening time is that of the first
    /// command that changes it.
    Unsaved,
    /// The account was changed, and is written at the end of the batch.
    Dirty,
}

#[derive(Debug, PartialEq, Eq)]
struct CachedAccount {
    /// The number of the account's row among the rows that the batch declared.
    row: usize,
    state: CacheState,
    account: Account,
}

/// The accounts that the batch has read so far.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct AccountCache {
    index: RowIndex,
    accounts: Vec<CachedAccount>,
}

/// A placeholder that [`AccountCache::get`] uses instead of `unwrap`, which the lints forbid. It is
/// never returned, because the assertion in that function fails first.
static NO_ACCOUNT: Account = Account::new(Currency(0), TimestampMs(0), AccountBody::Internal);

impl AccountCache {
    /// The slot of the account in the batch's row number `row`, or `None` if the account is not
    /// cached or is [`CacheState::Unsaved`].
    pub(crate) fn find(&self, row: usize) -> Option<AccountSlot> {
        let position = self.index.get(row)?;
        let is_unsaved =
            self.accounts.get(position).is_some_and(|cached| cached.state == CacheState::Unsaved);
        if is_unsaved {
            return None;
        }
        Some(AccountSlot(position))
    }

    pub(crate) fn get(&self, slot: AccountSlot) -> &Account {
        let cached = self.accounts.get(slot.0);
        assert!(cached.is_some(), "an account slot is valid until its batch ends");
        cached.map_or(&NO_ACCOUNT, |cached| &cached.account)
    }

    /// The account, marked as dirty.
    pub(crate) fn get_mut(&mut self, slot: AccountSlot) -> Option<&mut Account> {
        let cached = self.accounts.get_mut(slot.0);
        assert!(cached.is_some(), "an account slot is valid until its batch ends");

        let cached = cached?;
        cached.state = CacheState::Dirty;
        Some(&mut cached.account)
    }

    /// Adds the account at `row`, or replaces it.
    pub(crate) fn insert(
        &mut self,
        row: usize,
        account: Account,
        state: CacheState,
    ) -> AccountSlot {
        if let Some(position) = self.index.get(row)
            && let Some(cached) = self.accounts.get_mut(position)
        {
            cached.account = account;
            cached.state = state;
            return AccountSlot(position);
        }

        let position = self.accounts.len();
        self.accounts.push(CachedAccount { row, state, account });
        self.index.set(row, position);
        AccountSlot(position)
    }

    /// Moves the changed accounts to `target`, and leaves this cache empty.
    pub(crate) fn move_changes_to(&mut self, target: &mut Self) {
        for cached in &self.accounts {
            if cached.state == CacheState::Dirty {
                target.insert(cached.row, cached.account, CacheState::Dirty);
            }
        }
        self.remove_all();
    }

    /// Removes all accounts. Unlike [`Self::clear`], it keeps the length of the index and resets
    /// only the used elements. It runs after every chain of linked operations, and growing the
    /// index again for each of thousands of chains would be slow.
    pub(crate) fn remove_all(&mut self) {
        for cached in &self.accounts {
            self.index.remove(cached.row);
        }
        self.accounts.clear();
    }

    /// Writes the changed accounts and clears the cache, at the end of a batch.
    pub(crate) fn write(&mut self, rows: &mut Rows) {
        for cached in &self.accounts {
            if cached.state == CacheState::Dirty {
                rows.encode_at(cached.row, &cached.account);
            }
        }
        self.clear();
    }

    /// Clears the cache and its index, at the end of a batch.
    pub(crate) fn clear(&mut self) {
        self.accounts.clear();
        self.index.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unsaved_account_is_created_again_and_not_written() {
        let mut cache = AccountCache::default();
        let opened_at =
            |time| Account::new(Currency::CNY, TimestampMs(time), AccountBody::Internal);
        let slot = cache.insert(3, opened_at(1), CacheState::Unsaved);
        assert_eq!(cache.find(3), None, "an unsaved account is not found");
        assert_eq!(cache.insert(3, opened_at(2), CacheState::Unsaved), slot);
        cache.get_mut(slot);
        assert_eq!(cache.find(3).map(|slot| *cache.get(slot)), Some(opened_at(2)));

        let mut target = AccountCache::default();
        target.insert(1, opened_at(5), CacheState::Clean);
        cache.insert(1, opened_at(6), CacheState::Clean);
        cache.move_changes_to(&mut target);
        let in_target = |row| target.find(row).map(|slot| *target.get(slot));
        assert_eq!(in_target(1), Some(opened_at(5)), "an unchanged account is not moved");
        assert_eq!(in_target(3), Some(opened_at(2)));
        assert_eq!((cache.find(1), cache.find(3)), (None, None));
    }
}
