//! Key pairs: the credentials of clients, each a public id and a secret, like an AWS access key.
//! The grants of a key pair define which queues the client may send to, receive from and manage.
//! Key pairs are stored in the directory (see `directory`), since a client may connect to any node.

use core::fmt::{self, Debug, Formatter};
use std::collections::BTreeMap;

use tercet_machine::{Key, Layout, LoadError, RowSource, Rows, Tagged, TimestampMs};

use crate::limits::{MAX_GRANTS, MAX_KEY_ID_BYTES, MAX_KEY_PAIRS};
use crate::model::names::{is_name_prefix, is_queue_name};
use crate::model::partition::split_partition_name;
use crate::model::secret::Secret;
use crate::storage::load::scan;

/// The first byte of the row key of a key pair.
const ROW: u8 = 0x22;
/// The bits of all permissions.
const ALL_PERMISSIONS: u8 =
    Permission::Send as u8 | Permission::Receive as u8 | Permission::Manage as u8;
/// The prefix of every key id. Source: CMQ's error 10450.
const ID_PREFIX: &str = "AKID";

/// What a key may do with a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Permission {
    /// Send and publish.
    Send = 1,
    /// Receive messages, and ack, extend or release them.
    Receive = 2,
    /// Create, change, delete, list, purge, rewind.
    Manage = 4,
}

/// Permissions on all queues with names that match a pattern.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Grant {
    /// A name, or a prefix followed by `*`; case-sensitive.
    pub pattern: String,
    /// A bit set of [`Permission`]s.
    #[bilrost(encoding(varint))]
    pub permissions: u8,
}

/// A key pair and its permissions.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct KeyPair {
    /// The public half.
    pub id: String,
    /// The secret half.
    pub secret: Secret,
    /// The secret before the last rotation, and until when it is valid.
    pub former: Option<(Secret, TimestampMs)>,
    /// Its permissions.
    pub grants: Vec<Grant>,
    /// When the pair was created.
    pub created: TimestampMs,
    /// When the secret was last changed.
    pub rotated: TimestampMs,
}

impl Tagged for KeyPair {}

impl Grant {
    /// All permissions on all queues.
    #[must_use]
    pub fn everything() -> Self {
        Self { pattern: "*".to_owned(), permissions: ALL_PERMISSIONS }
    }

    fn is_valid(&self) -> bool {
        let is_pattern = match self.pattern.strip_suffix('*') {
            Some(prefix) => is_name_prefix(prefix),
            None => is_queue_name(&self.pattern),
        };
        is_pattern && (1..=ALL_PERMISSIONS).contains(&self.permissions)
    }

    fn allows(&self, permission: Permission, queue: &str) -> bool {
        // Permissions on a queue include its partitions.
        let name = split_partition_name(queue).0;
        let matches = match self.pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == self.pattern,
        };
        matches && self.permissions & permission as u8 != 0
    }
}

impl KeyPair {
    /// Whether the key has a permission on `queue`. Calls that concern all queues use
    /// the name "".
    #[must_use]
    pub fn allows(&self, permission: Permission, queue: &str) -> bool {
        self.grants.iter().any(|grant| grant.allows(permission, queue))
    }

    /// The secrets that are valid at `now`.
    pub fn secrets(&self, now: TimestampMs) -> impl Iterator<Item = &Secret> {
        let previous_secret =
            self.former.as_ref().filter(move |(_, until)| now < *until).map(|(secret, _)| secret);
        core::iter::once(&self.secret).chain(previous_secret)
    }
}

/// A command that manages key pairs.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum KeyCommand {
    /// Creates a pair. Refuses: `KeyInvalid`, `KeyExists`, `TooManyKeys`.
    #[bilrost(tag(2), message)]
    Create {
        /// The public half: `AKID` and letters or digits.
        id: String,
        /// The secret half.
        secret: Secret,
        /// Its permissions.
        grants: Vec<Grant>,
    },
    /// Changes the secret. Refuses: `KeyInvalid`, `KeyMissing`.
    #[bilrost(tag(3), message)]
    Rotate {
        /// The public half.
        id: String,
        /// The new secret.
        secret: Secret,
        /// How long the former secret stays valid. Units: milliseconds.
        overlap_ms: u64,
    },
    /// Changes the permissions on the given patterns. Grants for other patterns stay. Refuses:
    /// `KeyInvalid`, `KeyMissing`.
    #[bilrost(tag(4), message)]
    Grant {
        /// The public half.
        id: String,
        /// The new permissions on each pattern; 0 removes the grant.
        grants: Vec<Grant>,
    },
    /// Deletes a pair. Refuses: `KeyMissing`.
    #[bilrost(tag(5), message)]
    Revoke {
        /// The public half.
        id: String,
    },
}

tercet_machine::tagged_enum!(KeyCommand::Revoke { id });

/// Why a key command is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub enum KeyRefusal {
    /// An id, a secret or a grant is invalid.
    KeyInvalid = 4,
    /// A pair with this id exists.
    KeyExists = 5,
    /// No pair has this id.
    KeyMissing = 6,
    /// The limit on key pairs is reached.
    TooManyKeys = 7,
}

bilrost::empty_state_via_for_overwrite!(KeyRefusal);

impl fmt::Display for KeyRefusal {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::KeyInvalid => "the id or the secret of the key, or a grant, is invalid",
            Self::KeyExists => "a key with this id already exists",
            Self::KeyMissing => "no key has this id",
            Self::TooManyKeys => "the limit on keys is reached",
        })
    }
}

/// All key pairs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyPairs(BTreeMap<String, KeyPair>);

impl KeyPairs {
    pub(crate) fn get(&self, id: &str) -> Option<&KeyPair> {
        self.0.get(id)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &KeyPair> {
        self.0.values()
    }

    pub(crate) fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let mut pairs = BTreeMap::new();
        scan(rows, ROW, &mut |_, value| {
            let pair = KeyPair::from_bytes(value)?;
            pairs.insert(pair.id.clone(), pair);
            Ok(())
        })?;
        Ok(Self(pairs))
    }

    /// For the refusals, see [`KeyCommand`].
    pub(crate) fn apply(
        &mut self,
        now: TimestampMs,
        command: KeyCommand,
        rows: &mut Rows,
    ) -> Result<(), KeyRefusal> {
        let pair = match command {
            KeyCommand::Create { id, secret, grants } => {
                let are_grants_valid =
                    grants.len() <= MAX_GRANTS && grants.iter().all(Grant::is_valid);
                if !is_key_id(&id) || !secret.is_valid() || !are_grants_valid {
                    return Err(KeyRefusal::KeyInvalid);
                }
                if self.0.contains_key(&id) {
                    return Err(KeyRefusal::KeyExists);
                }
                if self.0.len() >= MAX_KEY_PAIRS {
                    return Err(KeyRefusal::TooManyKeys);
                }
                KeyPair { id, secret, former: None, grants, created: now, rotated: now }
            }
            KeyCommand::Rotate { id, secret, overlap_ms } => {
                if !secret.is_valid() {
                    return Err(KeyRefusal::KeyInvalid);
                }
                let mut pair = self.0.get(&id).cloned().ok_or(KeyRefusal::KeyMissing)?;
                let previous_secret = core::mem::replace(&mut pair.secret, secret);
                pair.former = (overlap_ms > 0).then(|| (previous_secret, now.plus(overlap_ms)));
                pair.rotated = now;
                pair
            }
            KeyCommand::Grant { id, grants } => {
                if !grants.iter().all(|grant| grant.permissions == 0 || grant.is_valid()) {
                    return Err(KeyRefusal::KeyInvalid);
                }
                let mut pair = self.0.get(&id).cloned().ok_or(KeyRefusal::KeyMissing)?;
                for grant in grants {
                    pair.grants.retain(|existing| existing.pattern != grant.pattern);
                    pair.grants.extend((grant.permissions != 0).then_some(grant));
                }
                if pair.grants.len() > MAX_GRANTS {
                    return Err(KeyRefusal::KeyInvalid);
                }
                pair
            }
            KeyCommand::Revoke { id } => {
                self.0.remove(&id).ok_or(KeyRefusal::KeyMissing)?;
                rows.delete(row_key(&id));
                return Ok(());
            }
        };
        rows.put(row_key(&pair.id), pair.to_bytes());
        self.0.insert(pair.id.clone(), pair);
        Ok(())
    }
}

fn row_key(id: &str) -> Key {
    [&[ROW], id.as_bytes()].concat().into()
}

/// Whether `id` is a valid key id: `AKID`, then letters and digits.
#[must_use]
pub fn is_key_id(id: &str) -> bool {
    let is_valid =
        |rest: &str| !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_alphanumeric());
    id.len() <= MAX_KEY_ID_BYTES && id.strip_prefix(ID_PREFIX).is_some_and(is_valid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_apply_to_matching_names_and_secrets_are_not_printed() {
        let table = [
            ("orders", 1, Permission::Send, "orders", true),
            ("orders", 1, Permission::Send, "Orders", false),
            ("orders", 1, Permission::Send, "orders.fifo", false),
            ("orders.fifo", 1, Permission::Send, "orders.fifo.2", true),
            ("orders", 1, Permission::Send, "orders2", false),
            ("orders", 1, Permission::Receive, "orders", false),
            ("or*", 6, Permission::Manage, "orders", true),
            ("or*", 6, Permission::Manage, "ORDERS", false),
            ("*", 7, Permission::Manage, "", true),
            ("or*", 7, Permission::Manage, "", false),
            // Permissions on a queue include its partitions.
            ("orders", 2, Permission::Receive, "orders.3", true),
            ("orders.3", 2, Permission::Receive, "orders", false),
        ];
        for (pattern, permissions, permission, queue, expected) in table {
            let now = TimestampMs(1);
            let grants = vec![Grant { pattern: pattern.to_owned(), permissions }];
            let pair = KeyPair {
                id: "AKIDa".to_owned(),
                secret: Secret::new("hush".to_owned()),
                former: None,
                grants,
                created: now,
                rotated: now,
            };
            assert_eq!(
                pair.allows(permission, queue),
                expected,
                "{pattern} {permissions} {permission:?} {queue:?}"
            );
            assert!(!format!("{pair:?}").contains("hush"));
        }
    }
}
