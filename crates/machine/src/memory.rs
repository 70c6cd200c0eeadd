//! A store for rows (key-value pairs) and message bodies in memory, for simulations and property
//! tests.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::contract::{LoadError, Machine};
use crate::entry::{Command, EntryWriter, RequestId};
use crate::host::{Answer, Host};
use crate::host_rows::HostKey;
use crate::ids::{BodyRef, FeatureLevel, LogIndex, ShardId, TimestampMs};
use crate::key::Key;
use crate::layout::Layout;
use crate::rows::{BodyChange, RowSource, RowVisitor, Rows, ScanRange, StoreFailure};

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
    ) -> Result<M::Reply, String> {
        let result = host
            .apply(&[(index, Self::entry_of(index, now, command))], self)
            .map_err(|failure| failure.to_string())?;
        if let Some(halted) = result.halted {
            return Err(halted.to_string());
        }
        self.commit(&result.rows);
        match result.answers.into_iter().flatten().next() {
            Some(Answer::Reply(reply)) => {
                M::Reply::from_bytes(&reply).map_err(|error| error.to_string())
            }
            Some(Answer::Refused(refusal)) => Err(refusal.to_string()),
            None => Err("the entry has no answer".to_owned()),
        }
    }

    /// Loads a host, with its state machine, from these rows.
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
        let rows = self.rows.range::<[u8], _>(bounds);
        if range.is_descending {
            rows.rev().take_while(|(key, value)| visit(key, value)).for_each(drop);
        } else {
            rows.take_while(|(key, value)| visit(key, value)).for_each(drop);
        }
        Ok(())
    }

    fn body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure> {
        Ok(self.bodies.get(&body).cloned())
    }
}
