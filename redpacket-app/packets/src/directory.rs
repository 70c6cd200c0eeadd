//! The state machine of the directory shard: it keeps usernames unique, and maps each to its user.
//! Every node has a replica, so a sign-in finds the user's set without a call. It also stores the
//! cluster's data key, which the server has encrypted.

use std::collections::BTreeMap;

use bytes::Bytes;
use redpacket_types::{SetId, UserId};
use tercet_machine::{
    Context, Count as _, Key, Layout as _, LoadError, Machine, RowSource, Rows, Tagged,
};

use crate::limits::{MAX_NAME_BYTES, MAX_WRAPPED_KEY_BYTES};
use crate::rows;

/// The first byte of the key of a username's row. The username follows.
const USERNAME: u8 = 0x10;
/// The key of the [`DirectoryMachine`]'s own row.
const COUNTS: [u8; 1] = [0x11];

/// Gives a username to a user, unless it has an owner. It can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct ClaimUsername {
    /// The username.
    #[bilrost(1)]
    pub username: String,
    /// The user.
    #[bilrost(2)]
    pub user: UserId,
}

/// A command. Each can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum DirectoryCommand {
    /// Claims a username. The reply has the user who owns it afterwards.
    #[bilrost(1)]
    ClaimUsername(ClaimUsername),
    /// Replaces the encrypted data key, if the stored one is `previous`. The reply is empty.
    #[bilrost(tag(2), message)]
    StoreKey {
        /// Empty for the first key.
        #[bilrost(1)]
        previous: Bytes,
        /// It is ignored if it is empty or too long.
        #[bilrost(2)]
        wrapped: Bytes,
    },
}

tercet_machine::tagged_enum!(DirectoryCommand::StoreKey { previous, wrapped });
impl Tagged for DirectoryCommand {}

/// The row of a username, and the reply to a claim.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct UsernameOwner {
    /// The owner. It never changes. It is `None` for a username that is empty or too long.
    #[bilrost(1)]
    pub user: Option<UserId>,
}

impl Tagged for UsernameOwner {}

/// The directory. Only the counts and the key are in memory.
#[derive(Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct DirectoryMachine {
    #[bilrost(1)]
    usernames: BTreeMap<SetId, u64>,
    #[bilrost(2)]
    wrapped_key: Bytes,
}

impl Tagged for DirectoryMachine {}

impl DirectoryMachine {
    /// The number of users of a set who have a username.
    #[must_use]
    pub fn usernames(&self, set: SetId) -> u64 {
        self.usernames.get(&set).copied().unwrap_or(0)
    }

    /// The encrypted data key. It is empty until the first node has stored one.
    #[must_use]
    pub const fn wrapped_key(&self) -> &Bytes {
        &self.wrapped_key
    }

    fn claim(&mut self, claim: &ClaimUsername, rows: &mut Rows) -> UsernameOwner {
        let Some(key) = key(&claim.username) else { return UsernameOwner::default() };
        if let Some(owner) = rows::get(rows, &key) {
            return owner;
        }

        let owner = UsernameOwner { user: Some(claim.user) };
        rows.put(key, owner.to_bytes());
        self.usernames.entry(claim.user.set()).or_default().increase(1);
        rows.put(Key::from_static(&COUNTS), self.to_bytes());
        owner
    }
}

/// Returns `None` for a username that cannot be stored.
fn key(username: &str) -> Option<Key> {
    if username.is_empty() || username.len() > MAX_NAME_BYTES {
        return None;
    }
    Some([&[USERNAME], username.as_bytes()].concat().into())
}

/// The user with this username. Errors: the store fails, or the row is damaged.
pub fn user_named(source: &dyn RowSource, username: &str) -> Result<Option<UserId>, LoadError> {
    let Some(key) = key(username) else { return Ok(None) };
    Ok(rows::read::<UsernameOwner>(source, &key)?.and_then(|owner| owner.user))
}

impl Machine for DirectoryMachine {
    type Command = DirectoryCommand;
    type Reply = UsernameOwner;
    type Record = ();

    fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        Ok(rows::read(rows, &COUNTS)?.unwrap_or_default())
    }

    fn keys(&self, command: &DirectoryCommand, keys: &mut Vec<Key>) {
        if let DirectoryCommand::ClaimUsername(claim) = command {
            keys.extend(key(&claim.username));
        }
    }

    fn apply(&mut self, _: &Context, command: DirectoryCommand, rows: &mut Rows) -> UsernameOwner {
        match command {
            DirectoryCommand::ClaimUsername(claim) => self.claim(&claim, rows),
            DirectoryCommand::StoreKey { previous, wrapped } => {
                let has_valid_size = (1..=MAX_WRAPPED_KEY_BYTES).contains(&wrapped.len());
                if previous == self.wrapped_key && has_valid_size {
                    self.wrapped_key = wrapped;
                    rows.put(Key::from_static(&COUNTS), self.to_bytes());
                }
                UsernameOwner::default()
            }
        }
    }

    fn save(&mut self, _: &mut Rows) {}
}
