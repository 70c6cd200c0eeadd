//! The directory: which shard holds a queue or topic, and which key pairs may use it.
//! It runs in a shard of its own.
//!
//! Only the shard of a queue records whether the queue exists; the directory does not.
//! So a name keeps its location until that shard has confirmed that the name is unused (see
//! [`ToDirectory`]). This way, an interrupted create, or a delete during a create, cannot put one
//! name into two shards. The rows, by the first byte of their keys:
//!
//! ```text
//!  0x20 name of a queue -> `NameRow`      0x22 key pairs, see `key_pairs`
//!  0x21 name of a topic -> `NameRow`      0x25 quotas, see `quotas`
//!  0x24                 -> `DirectoryRow`  0x26 data keys, see `data_keys`
//! ```

use std::collections::{BTreeMap, BTreeSet};

use tercet_machine::{
    Context, Key, Layout, LoadError, Machine, Resumption, RowSource, Rows, ShardId, StoreFailure,
    Tagged, TimeEvent, TimestampMs, key_with_name, read_name, scan_kind,
};
use tercet_queue_core::{
    FromDirectory, NameKind, QueueLocation, ToDirectory, is_queue_name, is_topic_name,
    matches_pattern, pattern_prefix,
};

use crate::command::{
    AssignLocation, Assignment, DirectoryCommand, DirectoryRefusal, DirectoryReply,
};
use crate::data_keys::WrappedKeys;
use crate::key_pairs::{KeyPair, KeyPairs};
use crate::limits::{MAX_NAMES, MAX_TICK_NAME_CHECKS, NAME_CHECK_DELAY_MS};
use crate::quotas::{Quota, Quotas};
use crate::teams::Teams;

const QUEUE_ROW: u8 = 0x20;
const TOPIC_ROW: u8 = 0x21;
const DIRECTORY_ROW: u8 = 0x24;

/// The row of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
struct NameRow {
    location: QueueLocation,
    /// The token of the first assignment. Lower revisions belong to an earlier queue with this name.
    first_token: u64,
    /// The token of the latest assignment.
    token: u64,
    /// When its shard is asked whether the name is unused.
    check_at: Option<TimestampMs>,
    /// Quotas do not count the name before this time, because its queue was reported missing. A
    /// name that is still there then has a queue after all.
    unused_until: TimestampMs,
    /// See [`DirectoryCommand::RequireTls`].
    #[bilrost(encoding(varint))]
    needs_tls: u8,
}

impl Tagged for NameRow {}

/// The row of the directory itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
struct DirectoryRow {
    /// The greatest token or revision that the directory has seen.
    last_revision: u64,
    /// The shards that have had a name. Any of them may have a redirect.
    shards: Vec<ShardId>,
    /// See [`DirectoryMachine::cluster_id`].
    cluster_id: Option<u64>,
}

impl Tagged for DirectoryRow {}

/// The state of the directory. All of it is in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirectoryMachine {
    row: DirectoryRow,
    locations: Locations,
    /// The names by the time of their next check.
    checks: BTreeSet<(TimestampMs, NameKind, String)>,
    /// The number of names in each shard that has any.
    counts: BTreeMap<ShardId, usize>,
    /// An index for lookups that ignore the case. For each name with upper-case letters it holds
    /// the kind, the name in lower case, and the name itself.
    mixed_case: BTreeSet<(NameKind, String, String)>,
    keys: KeyPairs,
    data_keys: WrappedKeys,
    quotas: Quotas,
}

/// The names in use. Each kind has a map of its own, so that a lookup needs no copy of the name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Locations {
    queues: BTreeMap<String, NameRow>,
    topics: BTreeMap<String, NameRow>,
}

impl Locations {
    const fn of(&self, kind: NameKind) -> &BTreeMap<String, NameRow> {
        match kind {
            NameKind::Queue => &self.queues,
            NameKind::Topic => &self.topics,
        }
    }

    const fn of_mut(&mut self, kind: NameKind) -> &mut BTreeMap<String, NameRow> {
        match kind {
            NameKind::Queue => &mut self.queues,
            NameKind::Topic => &mut self.topics,
        }
    }

    fn len(&self) -> usize {
        self.queues.len().saturating_add(self.topics.len())
    }

    fn iter(&self) -> impl Iterator<Item = ((NameKind, &str), &NameRow)> {
        [NameKind::Queue, NameKind::Topic].into_iter().flat_map(|kind| {
            self.of(kind).iter().map(move |(name, row)| ((kind, name.as_str()), row))
        })
    }
}

impl DirectoryMachine {
    /// A random number that is drawn with the first name. It tells the messages of this cluster
    /// from those of others.
    #[must_use]
    pub const fn cluster_id(&self) -> Option<u64> {
        self.row.cluster_id
    }

    /// Whether the name of a queue has a location, and its queue was not reported missing since.
    #[must_use]
    pub fn is_queue_expected(&self, name: &str) -> bool {
        self.name(NameKind::Queue, name).is_some_and(|row| row.unused_until == TimestampMs(0))
    }

    /// Whether no further name can be assigned.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.locations.len() >= MAX_NAMES
    }

    /// The location of a queue.
    #[must_use]
    pub fn location(&self, name: &str) -> Option<QueueLocation> {
        self.location_of(NameKind::Queue, name)
    }

    /// The location of a queue or topic.
    #[must_use]
    pub fn location_of(&self, kind: NameKind, name: &str) -> Option<QueueLocation> {
        self.name(kind, name).map(|row| row.location)
    }

    fn name(&self, kind: NameKind, name: &str) -> Option<NameRow> {
        self.locations.of(kind).get(name).copied()
    }

    /// The permissions on a name that only calls with TLS may use, as a bit set.
    #[must_use]
    pub fn needs_tls(&self, kind: NameKind, name: &str) -> u8 {
        self.name(kind, name).map_or(0, |row| row.needs_tls)
    }

    /// The names in `shard` that are expected to have a queue or topic, in order.
    pub fn names_in(&self, kind: NameKind, shard: ShardId) -> impl Iterator<Item = &str> {
        let names = self.locations.of(kind).iter();
        names
            .filter(move |(_, row)| row.location.shard == shard && row.unused_until.0 == 0)
            .map(|(name, _)| name.as_str())
    }

    /// The number of names in use, at most [`MAX_NAMES`].
    #[must_use]
    pub fn name_count(&self) -> usize {
        self.locations.len()
    }

    /// The names that equal `name` if the case is ignored. Their queues or topics may not exist.
    #[must_use]
    pub fn spellings(&self, kind: NameKind, name: &str) -> Vec<String> {
        let lower = name.to_ascii_lowercase();
        let entries = self.mixed_case.range((kind, lower.clone(), String::new())..);
        let mixed_case_names = entries
            .take_while(|(entry_kind, entry_lower, _)| *entry_kind == kind && *entry_lower == lower)
            .map(|(_, _, spelling)| spelling.clone());
        mixed_case_names.chain(self.location_of(kind, &lower).map(|_| lower.clone())).collect()
    }

    /// The key pair with this id.
    #[must_use]
    pub fn key_pair(&self, id: &str) -> Option<&KeyPair> {
        self.keys.get(id)
    }

    /// All key pairs, in the order of their ids.
    pub fn key_pairs(&self) -> impl Iterator<Item = &KeyPair> {
        self.keys.all()
    }

    /// The data keys.
    #[must_use]
    pub const fn data_keys(&self) -> &WrappedKeys {
        &self.data_keys
    }

    /// All quotas, in the order of their patterns.
    pub fn quotas(&self) -> impl Iterator<Item = &Quota> {
        self.quotas.all()
    }

    /// The teams: the widest patterns among those of all quotas.
    #[must_use]
    pub fn teams(&self) -> Teams {
        self.quotas().map(|quota| quota.pattern.as_str()).collect()
    }

    /// The token of the latest assignment of a queue's name.
    #[must_use]
    pub fn token(&self, name: &str) -> Option<u64> {
        self.name(NameKind::Queue, name).map(|row| row.token)
    }

    /// The number of queues that a quota with this pattern counts at `now`.
    #[must_use]
    pub fn queue_count(&self, pattern: &str, now: TimestampMs) -> u64 {
        let names = self.matching(NameKind::Queue, pattern);
        names.filter(|row| row.unused_until <= now).count().try_into().unwrap_or(u64::MAX)
    }

    /// The first quota that allows no further queue with this name.
    #[must_use]
    pub fn exhausted_quota(&self, name: &str, now: TimestampMs) -> Option<&Quota> {
        self.quotas().filter(|quota| matches_pattern(&quota.pattern, name)).find(|quota| {
            quota.max_queues.is_some_and(|max| self.queue_count(&quota.pattern, now) >= max)
        })
    }

    fn matching(&self, kind: NameKind, pattern: &str) -> impl Iterator<Item = &NameRow> {
        let prefix = pattern_prefix(pattern);
        let from_prefix = self.locations.of(kind).range(prefix.to_owned()..);
        from_prefix
            .take_while(move |(name, _)| name.starts_with(prefix))
            .filter(move |(name, _)| matches_pattern(pattern, name))
            .map(|(_, row)| row)
    }

    /// Whether the team of a new name would leave as many names free as it has.
    fn is_within_share(&self, name: &str) -> bool {
        let free = MAX_NAMES.saturating_sub(self.locations.len());
        self.locations.len() < free
            || self.teams().of(name).is_none_or(|team| {
                let topics = self.matching(NameKind::Topic, team);
                self.matching(NameKind::Queue, team).chain(topics).count() < free
            })
    }

    fn assign_location(
        &mut self,
        &Context { now, seed, .. }: &Context,
        command: &AssignLocation,
        rows: &mut Rows,
    ) -> Result<Assignment, DirectoryRefusal> {
        let is_valid = if command.kind == NameKind::Topic { is_topic_name } else { is_queue_name };
        if !is_valid(&command.name) {
            return Err(DirectoryRefusal::NameInvalid);
        }
        let token = self.row.last_revision.saturating_add(1).max(now.0);
        let assigned = self.name(command.kind, &command.name);
        if command.kind == NameKind::Queue
            && assigned.is_none_or(|row| now < row.unused_until)
            && self.exhausted_quota(&command.name, now).is_some()
        {
            return Err(DirectoryRefusal::QuotaExceeded);
        }
        let (location, first_token) = match assigned {
            Some(row) => (row.location, row.first_token),
            None => (QueueLocation { shard: self.choose_shard(command)?, revision: token }, token),
        };
        self.row.cluster_id.get_or_insert(seed);
        self.observe(location.shard, token, rows);
        let check_at = Some(now.plus(NAME_CHECK_DELAY_MS));
        let needs_tls = assigned.map_or(0, |row| row.needs_tls);
        let row = NameRow {
            location,
            first_token,
            token,
            check_at,
            unused_until: TimestampMs(0),
            needs_tls,
        };
        self.put_name(command.kind, &command.name, row, rows);
        Ok(Assignment { location, token })
    }

    fn choose_shard(&self, command: &AssignLocation) -> Result<ShardId, DirectoryRefusal> {
        let load = |shard: &&ShardId| (self.counts.get(*shard).copied().unwrap_or(0), shard.0);
        let emptiest_shard = || command.shards.iter().min_by_key(load).copied();
        let colocate_with = self.location(&command.colocate_with).map(|location| location.shard);
        let colocate_with = colocate_with.filter(|shard| command.shards.contains(shard));
        let shard = colocate_with.or_else(emptiest_shard).ok_or(DirectoryRefusal::NoShard)?;
        if self.is_full() {
            return Err(DirectoryRefusal::DirectoryFull);
        }
        self.is_within_share(&command.name).then_some(shard).ok_or(DirectoryRefusal::ShareExceeded)
    }

    /// Records that a shard has a name with this token or revision.
    fn observe(&mut self, shard: ShardId, revision: u64, rows: &mut Rows) {
        self.row.last_revision = self.row.last_revision.max(revision);
        if !self.row.shards.contains(&shard) {
            self.row.shards.push(shard);
        }
        rows.put(Key::from_static(&[DIRECTORY_ROW]), self.row.to_bytes());
    }

    fn put_name(&mut self, kind: NameKind, name: &str, row: NameRow, rows: &mut Rows) {
        rows.put(name_key(kind, name), row.to_bytes());
        self.remove(kind, name);
        self.insert(kind, name.to_owned(), row);
    }

    fn insert(&mut self, kind: NameKind, name: String, row: NameRow) {
        let lower = name.to_ascii_lowercase();
        if lower != name {
            self.mixed_case.insert((kind, lower, name.clone()));
        }
        self.checks.extend(row.check_at.map(|at| (at, kind, name.clone())));
        let count = self.counts.entry(row.location.shard).or_default();
        *count = count.saturating_add(1);
        self.locations.of_mut(kind).insert(name, row);
    }

    fn remove(&mut self, kind: NameKind, name: &str) {
        let Some(row) = self.locations.of_mut(kind).remove(name) else { return };
        self.mixed_case.remove(&(kind, name.to_ascii_lowercase(), name.to_owned()));
        if let Some(at) = row.check_at {
            self.checks.remove(&(at, kind, name.to_owned()));
        }
        let shard = row.location.shard;
        if let Some(count @ 2..) = self.counts.remove(&shard) {
            self.counts.insert(shard, count.saturating_sub(1));
        }
    }

    /// Asks the shards about the names that are due.
    fn tick(&mut self, now: TimestampMs, rows: &mut Rows) {
        let due = self.checks.iter().take_while(|(at, ..)| *at <= now).take(MAX_TICK_NAME_CHECKS);
        for (_, kind, name) in due.cloned().collect::<Vec<_>>() {
            let Some(row) = self.name(kind, &name) else { continue };
            self.put_name(kind, &name, NameRow { check_at: None, ..row }, rows);
            FromDirectory::Check { kind, name, token: row.token }.post(row.location.shard, rows);
        }
    }

    fn check_later(&mut self, now: TimestampMs, kind: NameKind, name: &str, rows: &mut Rows) {
        if let Some(row) = self.name(kind, name) {
            let check_at = Some(now.plus(NAME_CHECK_DELAY_MS));
            self.put_name(kind, name, NameRow { check_at, ..row }, rows);
        }
    }

    /// Makes no name wait for a time that was computed from a wrong one.
    fn set_checks_back(&mut self, now: TimestampMs, rows: &mut Rows) {
        let latest = now.plus(2 * NAME_CHECK_DELAY_MS);
        let misdated = self
            .locations
            .iter()
            .filter(|(_, row)| row.check_at > Some(latest) || row.unused_until > latest);
        for ((kind, name), row) in
            misdated.map(|((kind, name), row)| ((kind, name.to_owned()), *row)).collect::<Vec<_>>()
        {
            let check_at = row.check_at.map(|time| time.min(latest));
            let unused_until = row.unused_until.min(latest);
            self.put_name(kind, &name, NameRow { check_at, unused_until, ..row }, rows);
        }
    }

    fn report_unused(&mut self, now: TimestampMs, name: &str, token: u64, rows: &mut Rows) {
        if let Some(row) = self.name(NameKind::Queue, name).filter(|row| row.token == token) {
            let unused_until = now.plus(2 * NAME_CHECK_DELAY_MS);
            self.put_name(NameKind::Queue, name, NameRow { unused_until, ..row }, rows);
        }
    }

    fn record_migration(
        &mut self,
        now: TimestampMs,
        name: &str,
        location: QueueLocation,
        rows: &mut Rows,
    ) {
        self.observe(location.shard, location.revision, rows);
        match self.name(NameKind::Queue, name) {
            Some(row) if row.location.revision < location.revision => {
                self.put_name(NameKind::Queue, name, NameRow { location, ..row }, rows);
            }
            Some(row) if row.first_token <= location.revision => {}
            // The queue has moved on, and its name was freed before this report arrived. The shard
            // may have been unknown then, and its redirect may have failed a check since.
            row => {
                let revision = row.map_or(self.row.last_revision, |row| row.first_token);
                FromDirectory::Freed { name: name.to_owned(), token: 0, revision }
                    .post(location.shard, rows);
                self.check_later(now, NameKind::Queue, name, rows);
            }
        }
    }

    /// Learns again of a queue or topic whose assignment, migration or deletion may have been lost. A
    /// name that was assigned since the question (`asked`) keeps its new shard.
    fn record_existing(
        &mut self,
        now: TimestampMs,
        (kind, name): (NameKind, &str),
        location: QueueLocation,
        asked: u64,
        rows: &mut Rows,
    ) {
        self.observe(location.shard, location.revision, rows);
        let Some(row) = self.name(kind, name) else {
            let row = NameRow {
                location,
                first_token: location.revision,
                token: location.revision,
                check_at: Some(now.plus(NAME_CHECK_DELAY_MS)),
                unused_until: TimestampMs(0),
                needs_tls: 0,
            };
            return self.put_name(kind, name, row, rows);
        };
        if row.location.shard == location.shard {
            return;
        }
        let (shard, other) = if row.location.revision < asked {
            self.put_name(kind, name, NameRow { location, ..row }, rows);
            (location.shard, row.location.shard)
        } else {
            (row.location.shard, location.shard)
        };
        // If both shards have the queue, they merge the two.
        if kind == NameKind::Queue {
            FromDirectory::Located { name: name.to_owned(), shard }.post(other, rows);
        }
    }

    /// Asks a recovered shard about each of its names.
    fn check_shard(&mut self, now: TimestampMs, shard: ShardId, rows: &mut Rows) {
        let names = self.locations.iter().filter(|(_, row)| row.location.shard == shard);
        for (kind, name) in names.map(|((kind, it), _)| (kind, it.to_owned())).collect::<Vec<_>>() {
            self.check_later(now, kind, &name, rows);
        }
    }

    fn free(&mut self, kind: NameKind, name: &str, row: NameRow, rows: &mut Rows) {
        rows.delete(name_key(kind, name));
        self.remove(kind, name);
        if kind == NameKind::Queue {
            let (token, revision) = (row.token, row.location.revision);
            for shard in self.row.shards.iter().filter(|shard| **shard != row.location.shard) {
                FromDirectory::Freed { name: name.to_owned(), token, revision }.post(*shard, rows);
            }
        }
    }
}

fn name_key(kind: NameKind, name: &str) -> Key {
    key_with_name(if kind == NameKind::Queue { QUEUE_ROW } else { TOPIC_ROW }, name)
}

impl Machine for DirectoryMachine {
    type Command = DirectoryCommand;
    type Reply = DirectoryReply;
    type Record = ToDirectory;

    const CAN_SET_TIME_BACK: bool = true;
    const RUNS_TIMERS_WHILE_HELD: bool = true;

    fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let keys = KeyPairs::load(rows)?;
        let data_keys = WrappedKeys::load(rows)?;
        let mut directory =
            Self { keys, data_keys, quotas: Quotas::load(rows)?, ..Self::default() };
        for (kind, key_prefix) in [(NameKind::Queue, QUEUE_ROW), (NameKind::Topic, TOPIC_ROW)] {
            scan_kind(rows, key_prefix, &mut |key, value| {
                directory.insert(kind, read_name(key)?, NameRow::from_bytes(value)?);
                Ok(())
            })?;
        }
        scan_kind(rows, DIRECTORY_ROW, &mut |key, value| {
            directory.row = DirectoryRow::from_bytes(value)?;
            key.end()
        })?;
        Ok(directory)
    }

    fn keys(&self, _command: &DirectoryCommand, _keys: &mut Vec<Key>) {}

    fn apply(
        &mut self,
        context: &Context,
        command: DirectoryCommand,
        rows: &mut Rows,
    ) -> DirectoryReply {
        if let Err(refusal) = command.check_size() {
            return DirectoryReply::Done(Err(refusal));
        }
        match command {
            DirectoryCommand::SetQuota(quota) => DirectoryReply::Done(self.quotas.set(quota, rows)),
            DirectoryCommand::SetDataKeys(keys) => {
                DirectoryReply::Done(self.data_keys.set(keys, rows))
            }
            DirectoryCommand::DeleteQuota(pattern) => {
                DirectoryReply::Done(self.quotas.delete(&pattern, rows))
            }
            DirectoryCommand::ReportUnused { name, token } => {
                self.report_unused(context.now, &name, token, rows);
                DirectoryReply::Done(Ok(()))
            }
            DirectoryCommand::AssignLocation(command) => {
                DirectoryReply::Location(self.assign_location(context, &command, rows))
            }
            DirectoryCommand::RequireTls { kind, name, permissions } => {
                if let Some(row) = self.name(kind, &name) {
                    self.put_name(kind, &name, NameRow { needs_tls: permissions, ..row }, rows);
                }
                DirectoryReply::Done(Ok(()))
            }
            DirectoryCommand::Tick => {
                self.tick(context.now, rows);
                DirectoryReply::Ticked
            }
            DirectoryCommand::Key(command) => {
                DirectoryReply::KeyDone(self.keys.apply(context.now, command, rows))
            }
        }
    }

    fn save(&mut self, _rows: &mut Rows) {}

    fn handle_time_event(&mut self, context: &Context, event: TimeEvent, rows: &mut Rows) {
        if let TimeEvent::Accepted { set_back_ms: set_back_ms @ 1.. } = event {
            self.keys.set_time_back(context.now, set_back_ms, rows);
            self.set_checks_back(context.now, rows);
        }
    }

    fn resume(&mut self, context: &Context, resumption: Resumption, rows: &mut Rows) {
        if !resumption.is_behind {
            return;
        }
        let token = self.row.last_revision.saturating_add(1).max(context.now.0);
        for shard in (1..=resumption.shard_count).map(ShardId) {
            self.observe(shard, token, rows);
            FromDirectory::Recovered { token }.post(shard, rows);
        }
    }

    fn deliver(
        &mut self,
        context: &Context,
        source: ShardId,
        record: ToDirectory,
        rows: &mut Rows,
    ) -> Result<(), String> {
        match record {
            ToDirectory::Migrated { name, location } => {
                self.record_migration(context.now, &name, location, rows);
            }
            ToDirectory::Deleted { kind, name } => self.check_later(context.now, kind, &name, rows),
            ToDirectory::Unused { kind, name, token } => {
                // After a later assignment, the queue or topic may have been created.
                let is_latest = |row: &NameRow| row.token == token && row.location.shard == source;
                if let Some(row) = self.name(kind, &name).filter(is_latest) {
                    self.free(kind, &name, row, rows);
                }
            }
            ToDirectory::Recovered {} => self.check_shard(context.now, source, rows),
            ToDirectory::Exists { kind, name, revision, asked } => {
                let location = QueueLocation { shard: source, revision };
                self.record_existing(context.now, (kind, &name), location, asked, rows);
            }
            ToDirectory::Locate { name } => {
                let shard = self.location(&name).map(|location| location.shard);
                if let Some(shard) = shard.filter(|shard| *shard != source) {
                    FromDirectory::Located { name, shard }.post(source, rows);
                }
            }
        }
        Ok(())
    }

    fn due(
        &self,
        _rows: &dyn RowSource,
        now: TimestampMs,
    ) -> Result<Option<DirectoryCommand>, StoreFailure> {
        Ok(self.checks.first().filter(|(at, ..)| *at <= now).map(|_| DirectoryCommand::Tick))
    }
}
