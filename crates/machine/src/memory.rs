//! A store for rows (key-value pairs) and message bodies in memory, for simulations and property
//! tests.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::contract::{LoadError, Machine};
use crate::entry::{Command, EntryWriter, RequestId};
use crate::host::{Answer, Halted, Host};
use crate::host_rows::HostKey;
use crate::ids::{BodyRef, FeatureLevel, LogIndex, ShardId, TimestampMs};
use crate::key::Key;
use crate::layout::{DecodeError, Layout};
use crate::rows::{BodyChange, RowSource, RowVisitor, Rows, ScanRange, StoreFailure};
use crate::session::SessionRefusal;

/// Why [`MemoryStore::run`] has no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunError {
    /// A row that the command needs cannot be read.
    Store(StoreFailure),
    /// The entry cannot be applied.
    Halted(Halted),
    /// The host has refused the request.
    Refused(SessionRefusal),
    /// The host has not answered.
    NoAnswer,
    /// The reply does not decode.
    Reply(DecodeError),
}

impl core::fmt::Display for RunError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Store(failure) => failure.fmt(f),
            Self::Halted(halted) => halted.fmt(f),
            Self::Refused(refusal) => refusal.fmt(f),
            Self::NoAnswer => f.write_str("the entry has no answer"),
            Self::Reply(error) => error.fmt(f),
        }
    }
}

impl core::error::Error for RunError {}

/// Rows and bodies in ordered maps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryStore {
    rows: BTreeMap<Key, Bytes>,
    bodies: BTreeMap<BodyRef, Bytes>,
}

impl MemoryStore {
    /// The rows of a new shard at this feature level.
    #[must_use]
    pub fn with_feature_level(level: FeatureLevel) -> Self {
        let row = (HostKey::FeatureLevel.to_bytes(), level.to_bytes());
        Self { rows: BTreeMap::from([row]), bodies: BTreeMap::new() }
    }

    /// Commits the changes of a batch. Panics if [`Rows::add`] was called for a row that already
    /// exists, which is a bug of the state machine.
    pub fn commit(&mut self, changes: &Rows) {
        for key in changes.added() {
            assert!(!self.rows.contains_key(key), "an added row already exists: {key:?}");
        }

        for (key, value) in changes.changes() {
            match value {
                Some(value) => self.rows.insert(key.clone(), value.clone()),
                None => self.rows.remove(key),
            };
        }

        for (body, change) in changes.bodies() {
            match change {
                BodyChange::Keep(bytes) | BodyChange::Share(_, bytes) => {
                    self.bodies.insert(body, bytes)
                }
                BodyChange::Drop => self.bodies.remove(&body),
            };
        }
    }

    /// All rows in key order.
    pub fn rows(&self) -> impl Iterator<Item = (&Key, &Bytes)> {
        self.rows.iter()
    }

    /// All bodies in the order of their numbers.
    pub fn bodies(&self) -> impl Iterator<Item = (BodyRef, &Bytes)> {
        self.bodies.iter().map(|(body, bytes)| (*body, bytes))
    }

    /// Replaces all rows and bodies.
    pub fn replace(&mut self, rows: BTreeMap<Key, Bytes>, bodies: BTreeMap<BodyRef, Bytes>) {
        self.rows = rows;
        self.bodies = bodies;
    }

    /// The entry that [`Self::run`] applies.
    pub fn entry_of(index: LogIndex, now: TimestampMs, command: &impl Layout) -> Bytes {
        let mut entry = EntryWriter::default();
        entry.push(RequestId::NONE, &Command::Machine(command.to_bytes()));
        // Any large odd factor gives each entry a different seed.
        entry.finish(now, index.0.wrapping_mul(0x5851_f42d_4c95_7f2d))
    }

    /// Applies one command as an entry of its own, and commits it.
    ///
    /// Fails if the command was not applied, or if its reply does not decode.
    pub fn run<M: Machine>(
        &mut self,
        host: &mut Host<M>,
        index: LogIndex,
        now: TimestampMs,
        command: &M::Command,
    ) -> Result<M::Reply, RunError> {
        let entry = Self::entry_of(index, now, command);
        let result = host.apply(&[(index, entry)], self).map_err(RunError::Store)?;
        if let Some(halted) = result.halted {
            return Err(RunError::Halted(halted));
        }

        self.commit(&result.rows);

        match result.answers.into_iter().flatten().next() {
            Some(Answer::Reply(reply)) => M::Reply::from_bytes(&reply).map_err(RunError::Reply),
            Some(Answer::Refused(refusal)) => Err(RunError::Refused(refusal)),
            None => Err(RunError::NoAnswer),
        }
    }

    /// Loads a host, with its state machine, from these rows. Errors: as [`Host::load`].
    pub fn host<M: Machine>(&self, shard: ShardId) -> Result<Host<M>, LoadError> {
        Host::load(shard, self, FeatureLevel::LATEST)
    }
}

impl RowSource for MemoryStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreFailure> {
        Ok(self.rows.get(key).cloned())
    }

    fn scan_range(&self, range: ScanRange<'_>, visit: RowVisitor<'_>) -> Result<(), StoreFailure> {
        // `BTreeMap::range` panics if the start is after the end.
        if range.from >= range.to {
            return Ok(());
        }

        let bounds = (Bound::Included(range.from), Bound::Excluded(range.to));
        let mut rows = self.rows.range::<[u8], _>(bounds);
        loop {
            let row = if range.is_descending { rows.next_back() } else { rows.next() };
            let Some((key, value)) = row else { break };
            if !visit(key, value) {
                break;
            }
        }
        Ok(())
    }

    fn body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure> {
        Ok(self.bodies.get(&body).cloned())
    }
}
