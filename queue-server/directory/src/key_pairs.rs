//! Key pairs: the credentials of clients, each a public id and a secret, like an AWS access key.
//! The grants of a key pair define which queues the client may send to, receive from and manage.
//! Key pairs are stored in the directory, since a client may connect to any node.

use core::fmt::{self, Debug, Formatter};
use std::collections::BTreeMap;

use tercet_machine::{
    Key, Layout, LoadError, RowSource, Rows, Tagged, TimestampMs, key_with_name, scan_kind,
};
use tercet_queue_core::limits::MAX_NAME_CHARS;
use tercet_queue_core::{Creator, EncryptedSecret, is_pattern, matches_pattern};

use crate::limits::{MAX_EDITORS, MAX_FORMER_SECRETS, MAX_GRANTS, MAX_KEY_ID_BYTES, MAX_KEY_PAIRS};
use crate::roles::{Trust, is_role_id};

/// The first byte of the row key of a key pair.
const ROW: u8 = 0x22;
/// The bits of all permissions.
const ALL_PERMISSIONS: u8 = Permission::Send as u8
    | Permission::Receive as u8
    | Permission::Manage as u8
    | Permission::Read as u8
    | Permission::Subscribe as u8
    | Permission::Operate as u8;
/// The prefix of every key id. Source: CMQ's error 10450.
const ID_PREFIX: &str = "AKID";

/// What a key may do with a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Permission {
    /// Send and publish.
    Send = 1,
    /// Receive messages, and ack, extend or nack them.
    Receive = 2,
    /// Create, change, delete, purge, rewind, and look at messages. It includes `Subscribe` and
    /// `Operate`.
    Manage = 4,
    /// See settings and counts, but no message. Every other permission includes this one.
    Read = 8,
    /// Subscribe to a topic, and change or remove one's own subscriptions.
    Subscribe = 16,
    /// Pause, limit and redrive, without seeing a message.
    Operate = 32,
}

/// Permissions on all queues with names that match a pattern.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Grant {
    /// A name, or a prefix followed by `*`; case-sensitive.
    #[bilrost(1)]
    pub pattern: String,
    /// A bit set of [`Permission`]s.
    #[bilrost(tag(2), encoding(varint))]
    pub permissions: u8,
}

/// A key pair and its permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct KeyPair {
    /// The public half.
    #[bilrost(1)]
    pub id: String,
    /// The secret half.
    #[bilrost(2)]
    pub secret: EncryptedSecret,
    /// The secrets before the last rotations, and until when each is valid.
    #[bilrost(3)]
    pub former: Vec<(EncryptedSecret, TimestampMs)>,
    /// Its permissions.
    #[bilrost(4)]
    pub grants: Vec<Grant>,
    /// When the pair was created.
    #[bilrost(5)]
    pub created: TimestampMs,
    /// When the secret was last changed.
    #[bilrost(6)]
    pub rotated: TimestampMs,
    /// What it is for. May be empty.
    #[bilrost(7)]
    pub name: String,
    /// From when on it is refused.
    #[bilrost(8)]
    pub expires: Option<TimestampMs>,
    /// When it was last used, to within [`crate::limits::KEY_USE_INTERVAL_MS`].
    #[bilrost(9)]
    pub last_used: Option<TimestampMs>,
    /// Set for a role. Its secret is shown to nobody, and signs its sessions.
    #[bilrost(10)]
    pub trust: Option<Trust>,
    /// Who has created it.
    #[bilrost(11)]
    pub creator: Creator,
    /// The ids of the last other credentials that have changed it, the oldest first.
    #[bilrost(12)]
    pub changed_by: Vec<String>,
    /// As `last_used`, for the former secrets.
    #[bilrost(13)]
    pub former_last_used: Option<TimestampMs>,
}

impl Tagged for KeyPair {}

impl Grant {
    /// All permissions on all queues.
    #[must_use]
    pub fn everything() -> Self {
        Self { pattern: "*".to_owned(), permissions: ALL_PERMISSIONS }
    }

    fn is_valid(&self) -> bool {
        is_pattern(&self.pattern) && (1..=ALL_PERMISSIONS).contains(&self.permissions)
    }

    const fn includes(&self, permission: Permission) -> bool {
        let enough = match permission {
            Permission::Read => ALL_PERMISSIONS,
            Permission::Subscribe | Permission::Operate => {
                permission as u8 | Permission::Manage as u8
            }
            _ => permission as u8,
        };
        self.permissions & enough != 0
    }
}

impl KeyPair {
    /// Whether the key has a permission on `queue`. Calls that concern all queues use
    /// the name "".
    #[must_use]
    pub fn allows(&self, permission: Permission, queue: &str) -> bool {
        self.patterns(permission).any(|pattern| matches_pattern(pattern, queue))
    }

    /// Sets the permissions on the patterns of `grants`, as [`KeyCommand::Grant`] does.
    ///
    /// Refuses: `KeyInvalid`. The pair may be partly changed then, and must be discarded.
    pub fn regrant(&mut self, grants: Vec<Grant>) -> Result<(), KeyRefusal> {
        let are_valid = grants.iter().all(|grant| grant.permissions == 0 || grant.is_valid());
        if grants.len() > 2 * MAX_GRANTS || !are_valid {
            return Err(KeyRefusal::KeyInvalid);
        }

        for grant in grants {
            self.grants.retain(|existing| existing.pattern != grant.pattern);
            if grant.permissions != 0 {
                self.grants.push(grant);
            }
        }

        if self.grants.len() > MAX_GRANTS {
            return Err(KeyRefusal::KeyInvalid);
        }
        Ok(())
    }

    /// Whether it has each grant of `other`, perhaps with more permissions.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        other.grants.iter().all(|wanted| {
            self.grants.iter().any(|own| {
                own.pattern == wanted.pattern && wanted.permissions & !own.permissions == 0
            })
        })
    }

    fn record_change(&mut self, by: Creator) {
        if by.credential == self.id || by.credential.is_empty() {
            return;
        }

        self.changed_by.retain(|earlier| *earlier != by.credential);
        if self.changed_by.len() == MAX_EDITORS {
            self.changed_by.remove(0);
        }
        self.changed_by.push(by.credential);
    }

    /// Replaces the secret. A rotation may be retried because its reply was lost, so the former
    /// secrets stay valid too, but for no longer than `overlap_ms`. Refuses: `TooManySecrets`.
    fn rotate(
        &mut self,
        now: TimestampMs,
        secret: EncryptedSecret,
        overlap_ms: u64,
    ) -> Result<(), KeyRefusal> {
        let end = now.plus(overlap_ms);
        self.former.push((core::mem::replace(&mut self.secret, secret), end));
        self.former.retain_mut(|(_, until)| {
            *until = end.min(*until);
            now < *until
        });

        self.rotated = now;
        if self.former.len() > MAX_FORMER_SECRETS {
            return Err(KeyRefusal::TooManySecrets);
        }
        Ok(())
    }

    /// The patterns on which the key has a permission.
    pub fn patterns(&self, permission: Permission) -> impl Iterator<Item = &str> {
        let grants = self.grants.iter().filter(move |grant| grant.includes(permission));
        grants.map(|grant| grant.pattern.as_str())
    }

    /// The secrets that are valid at `now`.
    pub fn secrets(&self, now: TimestampMs) -> impl Iterator<Item = &EncryptedSecret> {
        let former =
            self.former.iter().filter(move |(_, until)| now < *until).map(|(secret, _)| secret);
        core::iter::once(&self.secret).chain(former)
    }
}

/// A command that manages key pairs.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum KeyCommand {
    /// Creates a pair. Refuses: `KeyInvalid`, `KeyExists`, `TooManyKeys`.
    #[bilrost(tag(2), message)]
    Create {
        /// The public half: `AKID` and letters or digits.
        #[bilrost(1)]
        id: String,
        /// The secret half.
        #[bilrost(2)]
        secret: EncryptedSecret,
        /// Its permissions.
        #[bilrost(3)]
        grants: Vec<Grant>,
        /// See [`KeyPair::name`].
        #[bilrost(4)]
        name: String,
        /// See [`KeyPair::expires`].
        #[bilrost(5)]
        expires: Option<TimestampMs>,
        /// The caller.
        #[bilrost(6)]
        by: Creator,
    },
    /// Changes the secret. Refuses: `KeyInvalid`, `KeyMissing`, `TooManySecrets`.
    #[bilrost(tag(3), message)]
    Rotate {
        /// The public half.
        #[bilrost(1)]
        id: String,
        /// The new secret.
        #[bilrost(2)]
        secret: EncryptedSecret,
        /// How long former secrets stay valid at most. Units: milliseconds.
        #[bilrost(3)]
        overlap_ms: u64,
        /// The caller.
        #[bilrost(4)]
        by: Creator,
    },
    /// Changes the permissions on the given patterns. Grants for other patterns stay. Refuses:
    /// `KeyInvalid`, `KeyMissing`.
    #[bilrost(tag(4), message)]
    Grant {
        /// The public half.
        #[bilrost(1)]
        id: String,
        /// The new permissions on each pattern; 0 removes the grant.
        #[bilrost(2)]
        grants: Vec<Grant>,
        /// The caller.
        #[bilrost(3)]
        by: Creator,
    },
    /// Deletes a pair. Refuses: `KeyMissing`.
    #[bilrost(tag(5), message)]
    Revoke {
        /// The public half.
        #[bilrost(1)]
        id: String,
    },
    /// Changes the name or the expiry. Refuses: `KeyInvalid`, `KeyMissing`.
    #[bilrost(tag(6), message)]
    Update {
        /// The public half.
        #[bilrost(1)]
        id: String,
        /// The new name, if it changes.
        #[bilrost(2)]
        name: Option<String>,
        /// The new expiry, if it changes. The time 0 removes it.
        #[bilrost(3)]
        expires: Option<TimestampMs>,
        /// The caller.
        #[bilrost(4)]
        by: Creator,
    },
    /// Records that these pairs were just used. Unknown ids are ignored.
    #[bilrost(tag(7), message)]
    RecordUse {
        /// Their public halves.
        #[bilrost(1)]
        ids: Vec<String>,
        /// Those that were used with a former secret.
        #[bilrost(2)]
        with_former: Vec<String>,
    },
    /// Creates a role. The other commands treat it as a pair. Refuses: `RoleInvalid`, and as
    /// `Create`.
    #[bilrost(tag(8), message)]
    CreateRole {
        /// `role/` and its name.
        #[bilrost(1)]
        id: String,
        /// What signs its sessions.
        #[bilrost(2)]
        secret: EncryptedSecret,
        /// Its permissions.
        #[bilrost(3)]
        grants: Vec<Grant>,
        /// Who may assume it.
        #[bilrost(4)]
        trust: Trust,
        /// The caller.
        #[bilrost(5)]
        by: Creator,
    },
    /// Changes whom a role trusts. Refuses: `RoleInvalid`, `KeyMissing`.
    #[bilrost(tag(9), message)]
    SetTrust {
        /// `role/` and its name.
        #[bilrost(1)]
        id: String,
        /// Who may assume it.
        #[bilrost(2)]
        trust: Trust,
        /// The caller.
        #[bilrost(3)]
        by: Creator,
    },
}

tercet_machine::tagged_enum!(KeyCommand::Revoke { id });

/// Why a key command is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub enum KeyRefusal {
    /// An id, a secret, a name or a grant is invalid.
    KeyInvalid = 4,
    /// A pair with this id exists.
    KeyExists = 5,
    /// No pair has this id.
    KeyMissing = 6,
    /// The limit on key pairs is reached.
    TooManyKeys = 7,
    /// The name of a role, or whom it trusts, is invalid.
    RoleInvalid = 8,
    /// The limit on the former secrets of a pair is reached.
    TooManySecrets = 16,
}

bilrost::empty_state_via_for_overwrite!(KeyRefusal);

impl fmt::Display for KeyRefusal {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::KeyInvalid => {
                "a key has at most 64 grants, each on a name or on a prefix followed by *, and a \
                 name of at most 80 characters"
            }
            Self::KeyExists => "a key pair or role with this id already exists",
            Self::KeyMissing => "no key pair or role has this id",
            Self::TooManyKeys => "the limit on keys is reached",
            Self::TooManySecrets => {
                "too many former secrets of this key pair are still valid; wait until one ends, or \
                 end all with an overlap of 0s"
            }
            Self::RoleInvalid => {
                "a role has a name of up to 64 letters, digits and +=,.@_-, an issuer, an audience, a \
                 subject with at most one *, and sessions of 1 minute to 12 hours"
            }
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
        scan_kind(rows, ROW, &mut |_, value| {
            let pair = KeyPair::from_bytes(value)?;
            pairs.insert(pair.id.clone(), pair);
            Ok(())
        })?;
        Ok(Self(pairs))
    }

    /// Corrects the rotations that happened at a wrong time, so that their former secrets do not
    /// stay valid.
    pub(crate) fn set_time_back(&mut self, now: TimestampMs, set_back_ms: u64, rows: &mut Rows) {
        for pair in self.0.values_mut().filter(|pair| pair.rotated > now) {
            pair.rotated = now;
            for (_, until) in &mut pair.former {
                *until = until.minus(set_back_ms);
            }
            rows.put(row_key(&pair.id), pair.to_bytes());
        }
    }

    /// Refuses: `KeyInvalid`, `KeyExists`, `TooManyKeys`.
    fn new_pair(
        &self,
        now: TimestampMs,
        id: String,
        secret: EncryptedSecret,
        grants: Vec<Grant>,
    ) -> Result<KeyPair, KeyRefusal> {
        if !secret.is_valid() || grants.len() > MAX_GRANTS || !grants.iter().all(Grant::is_valid) {
            return Err(KeyRefusal::KeyInvalid);
        }
        if self.0.contains_key(&id) {
            return Err(KeyRefusal::KeyExists);
        }
        if self.0.len() >= MAX_KEY_PAIRS {
            return Err(KeyRefusal::TooManyKeys);
        }

        Ok(KeyPair { id, secret, grants, created: now, rotated: now, ..KeyPair::default() })
    }

    /// For the refusals, see [`KeyCommand`].
    pub(crate) fn apply(
        &mut self,
        now: TimestampMs,
        command: KeyCommand,
        rows: &mut Rows,
    ) -> Result<(), KeyRefusal> {
        let pair = match command {
            KeyCommand::Create { id, secret, grants, name, expires, by } => {
                if !is_key_id(&id) || !is_key_name(&name) {
                    return Err(KeyRefusal::KeyInvalid);
                }
                KeyPair { name, expires, creator: by, ..self.new_pair(now, id, secret, grants)? }
            }
            KeyCommand::CreateRole { id, secret, grants, trust, by } => {
                if !is_role_id(&id) || !trust.is_valid() {
                    return Err(KeyRefusal::RoleInvalid);
                }
                KeyPair {
                    trust: Some(trust),
                    creator: by,
                    ..self.new_pair(now, id, secret, grants)?
                }
            }
            KeyCommand::Rotate { id, secret, overlap_ms, by } => {
                if !secret.is_valid() {
                    return Err(KeyRefusal::KeyInvalid);
                }

                let mut pair = self.0.get(&id).cloned().ok_or(KeyRefusal::KeyMissing)?;
                pair.rotate(now, secret, overlap_ms)?;
                // Nobody gets the secret of a role.
                if pair.trust.is_none() {
                    pair.record_change(by);
                }
                pair
            }
            KeyCommand::Grant { id, grants, by } => {
                let mut pair = self.0.get(&id).cloned().ok_or(KeyRefusal::KeyMissing)?;
                pair.regrant(grants)?;
                pair.record_change(by);
                pair
            }
            KeyCommand::Update { id, name, expires, by } => {
                if name.as_deref().is_some_and(|name| !is_key_name(name)) {
                    return Err(KeyRefusal::KeyInvalid);
                }

                let mut pair = self.0.get(&id).cloned().ok_or(KeyRefusal::KeyMissing)?;
                pair.record_change(by);
                let expires = match expires.or(pair.expires) {
                    Some(TimestampMs(0)) => None,
                    expires => expires,
                };
                KeyPair { name: name.unwrap_or(pair.name), expires, ..pair }
            }
            KeyCommand::SetTrust { id, trust, by } => {
                if !is_role_id(&id) || !trust.is_valid() {
                    return Err(KeyRefusal::RoleInvalid);
                }

                let mut pair = self.0.get(&id).cloned().ok_or(KeyRefusal::KeyMissing)?;
                pair.trust = Some(trust);
                pair.record_change(by);
                pair
            }
            KeyCommand::RecordUse { ids, with_former } => {
                for id in ids {
                    if let Some(pair) = self.0.get_mut(&id) {
                        pair.last_used = Some(now);
                        if with_former.contains(&id) {
                            pair.former_last_used = Some(now);
                        }
                        rows.put(row_key(&id), pair.to_bytes());
                    }
                }
                return Ok(());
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
    key_with_name(ROW, id)
}

fn is_key_name(name: &str) -> bool {
    name.chars().count() <= MAX_NAME_CHARS && !name.contains(char::is_control)
}

/// Whether `id` is a valid key id: `AKID`, then letters and digits.
#[must_use]
pub fn is_key_id(id: &str) -> bool {
    let Some(rest) = id.strip_prefix(ID_PREFIX) else { return false };
    id.len() <= MAX_KEY_ID_BYTES
        && !rest.is_empty()
        && rest.bytes().all(|byte| byte.is_ascii_alphanumeric())
}
