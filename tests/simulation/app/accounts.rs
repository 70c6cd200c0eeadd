//! The accounts, the users and the chat of the workload.

use redpacket_ledger::AccountId;
use redpacket_packets::{ChatId, SetId, UserId};
use tercet_machine::ShardId;

/// The number of accounts in each set.
pub(crate) const ACCOUNTS: u128 = 4;
pub(crate) const INITIAL_BALANCE_FEN: i64 = 1_500;
/// The number of users in each set. Their wallets are its first accounts.
pub(crate) const USERS: u128 = 2;
/// The owner of [`CHAT`], who never leaves it.
pub(crate) const OWNER: UserId = UserId(1);
/// The chat of all users. It is in the first set.
pub(crate) const CHAT: ChatId = ChatId(1);

/// The account of a set with this `number`. The numbers start at 1.
pub(crate) fn account(set: SetId, number: u128) -> AccountId {
    AccountId(set.id(number))
}

pub(crate) fn shard_of(account: AccountId) -> ShardId {
    SetId::of(account.0).ledger_shard()
}

pub(crate) fn users_of(set: SetId) -> impl Iterator<Item = UserId> {
    (1..=USERS).map(move |number| UserId(set.id(number)))
}

/// The user with whom a set is probed.
pub(crate) fn probing_user(set: SetId) -> UserId {
    UserId(set.id(ACCOUNTS + 1))
}
