//! The directory: which shard contains a queue or topic, and which key pairs may use it.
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
    Context, Count as _, Key, Layout, LoadError, Machine, RecordRejection, Resumption, RowSource,
    Rows, ShardId, StoreFailure, Tagged, TimeEvent, TimestampMs, key_with_name, read_name,
    scan_kind,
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
    #[bilrost(1)]
    location: QueueLocation,
    /// The token of the first assignment. Lower revisions belong to an earlier queue with this
    /// name.
    #[bilrost(2)]
    first_token: u64,
    /// The token of the latest assignment.
    #[bilrost(3)]
    token: u64,
    /// When its shard is asked whether the name is unused.
    #[bilrost(4)]
    check_at: Option<TimestampMs>,
    /// Quotas do not count the name before this time, because its queue was reported missing. A
    /// name that is still there then has a queue after all.
    #[bilrost(5)]
    unused_until: TimestampMs,
    /// See [`DirectoryCommand::RequireTls`].
    #[bilrost(tag(6), encoding(varint))]
    denied_without_tls: u8,
    /// After a recovery or a restore, `denied_without_tls` may differ from the policy in the shard, until
    /// that shard has written it again.
    #[bilrost(7)]
    is_tls_unconfirmed: bool,
}

impl Tagged for NameRow {}

/// The row of the directory itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
struct DirectoryRow {
    /// The greatest token or revision that the directory has seen.
    #[bilrost(1)]
    last_revision: u64,
    /// The shards that have had a name. Any of them may have a redirect.
    #[bilrost(2)]
    shards: Vec<ShardId>,
    /// See [`DirectoryMachine::cluster_id`].
    #[bilrost(3)]
    cluster_id: Option<u64>,
}

impl Tagged for DirectoryRow {}

/// The state of the directory. All of it is in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirectoryMachine {
    row: DirectoryRow,
    locations: Locations,
    /// The names by the time of their next check.
    checks: BTreeSet<NameCheck>,
    /// The number of names in each shard that has any.
    counts: BTreeMap<ShardId, usize>,
    /// The names with upper-case letters, as an index for lookups that ignore the case.
    mixed_case: BTreeSet<Spelling>,
    keys: KeyPairs,
    data_keys: WrappedKeys,
    quotas: Quotas,
}

/// When the shard of a name is asked whether the name is unused. Sorted by that time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct NameCheck {
    due: TimestampMs,
    kind: NameKind,
    name: String,
}

/// A name, sorted by its form in lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Spelling {
    kind: NameKind,
    lower_case: String,
    name: String,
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
        self.queues.len().plus(self.topics.len())
    }

    fn iter(&self) -> impl Iterator<Item = ((NameKind, &str), &NameRow)> {
        [NameKind::Queue, NameKind::Topic].into_iter().flat_map(|kind| {
            self.of(kind).iter().map(move |(name, row)| ((kind, name.as_str()), row))
        })
    }
}

impl DirectoryMachine {
    /// A random number that is drawn with the first name. It distinguishes the messages of this
    /// cluster from those of others.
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

    /// The permissions on a name that only calls with TLS may use, as a bit set. Returns `None` if
    /// the name is missing, or if its shard has not confirmed them since a recovery or a restore.
    #[must_use]
    pub fn denied_without_tls(&self, kind: NameKind, name: &str) -> Option<u8> {
        let row = self.name(kind, name)?;
        if row.is_tls_unconfirmed { None } else { Some(row.denied_without_tls) }
    }

    /// The names in `shard` for which [`Self::denied_without_tls`] is unknown.
    pub fn names_with_unconfirmed_tls(
        &self,
        shard: ShardId,
    ) -> impl Iterator<Item = (NameKind, &str)> {
        let rows = self.locations.iter();
        rows.filter(move |(_, row)| row.is_tls_unconfirmed && row.location.shard == shard)
            .map(|(name, _)| name)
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
        let first = Spelling { kind, lower_case: lower.clone(), name: String::new() };
        let mixed_case = self
            .mixed_case
            .range(first..)
            .take_while(|entry| entry.kind == kind && entry.lower_case == lower);

        let mut names: Vec<String> = mixed_case.map(|entry| entry.name.clone()).collect();
        if self.location_of(kind, &lower).is_some() {
            names.push(lower);
        }
        names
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

    /// Whether the team of a new name uses fewer names than the directory has free. So one team
    /// gets at most half of all names.
    fn is_within_share(&self, name: &str) -> bool {
        let free = MAX_NAMES.saturating_sub(self.locations.len());
        // While the directory is less than half full, no team's names need to be counted.
        if self.locations.len() < free {
            return true;
        }

        let teams = self.teams();
        let Some(team) = teams.of(name) else { return true };
        let names =
            self.matching(NameKind::Queue, team).chain(self.matching(NameKind::Topic, team));
        names.count() < free
    }

    /// Refuses: `NameInvalid`, `QuotaExceeded`, and as [`Self::choose_shard`].
    fn assign_location(
        &mut self,
        context: &Context,
        command: &AssignLocation,
        rows: &mut Rows,
    ) -> Result<Assignment, DirectoryRefusal> {
        let now = context.now;
        let is_valid = match command.kind {
            NameKind::Queue => is_queue_name(&command.name),
            NameKind::Topic => is_topic_name(&command.name),
        };
        if !is_valid {
            return Err(DirectoryRefusal::NameInvalid);
        }

        let assigned = self.name(command.kind, &command.name);
        let is_counted = assigned.is_some_and(|row| row.unused_until <= now);
        if command.kind == NameKind::Queue
            && !is_counted
            && self.exhausted_quota(&command.name, now).is_some()
        {
            return Err(DirectoryRefusal::QuotaExceeded);
        }

        let token = self.next_token(now);
        let check_at = Some(now.plus(NAME_CHECK_DELAY_MS));
        let unused_until = TimestampMs(0);
        let row = match assigned {
            Some(row) => NameRow { token, check_at, unused_until, ..row },
            None => {
                let location =
                    QueueLocation { shard: self.choose_shard(command)?, revision: token };
                NameRow {
                    location,
                    first_token: token,
                    token,
                    check_at,
                    unused_until,
                    denied_without_tls: 0,
                    is_tls_unconfirmed: false,
                }
            }
        };

        self.row.cluster_id.get_or_insert(context.seed);
        self.observe(row.location.shard, token, rows);
        self.put_name(command.kind, &command.name, row, rows);
        Ok(Assignment { location: row.location, token })
    }

    /// The next value of the Lamport clock for tokens and revisions.
    fn next_token(&self, now: TimestampMs) -> u64 {
        self.row.last_revision.saturating_add(1).max(now.0)
    }

    /// The shard for a new name. Refuses: `NoShard`, `DirectoryFull`, `ShareExceeded`.
    fn choose_shard(&self, command: &AssignLocation) -> Result<ShardId, DirectoryRefusal> {
        let shard = match self.location(&command.colocate_with) {
            Some(related) if command.shards.contains(&related.shard) => related.shard,
            _ => self.emptiest_shard(&command.shards).ok_or(DirectoryRefusal::NoShard)?,
        };

        if self.is_full() {
            return Err(DirectoryRefusal::DirectoryFull);
        }
        if !self.is_within_share(&command.name) {
            return Err(DirectoryRefusal::ShareExceeded);
        }
        Ok(shard)
    }

    /// The lowest of `shards` among those with the fewest names.
    fn emptiest_shard(&self, shards: &[ShardId]) -> Option<ShardId> {
        shards
            .iter()
            .copied()
            .min_by_key(|shard| (self.counts.get(shard).copied().unwrap_or(0), *shard))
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
            self.mixed_case.insert(Spelling { kind, lower_case: lower, name: name.clone() });
        }
        if let Some(due) = row.check_at {
            self.checks.insert(NameCheck { due, kind, name: name.clone() });
        }

        self.counts.entry(row.location.shard).or_default().increase(1);
        self.locations.of_mut(kind).insert(name, row);
    }

    fn remove(&mut self, kind: NameKind, name: &str) {
        let Some(row) = self.locations.of_mut(kind).remove(name) else { return };

        self.mixed_case.remove(&Spelling {
            kind,
            lower_case: name.to_ascii_lowercase(),
            name: name.to_owned(),
        });
        if let Some(due) = row.check_at {
            self.checks.remove(&NameCheck { due, kind, name: name.to_owned() });
        }

        if let Some(count) = self.counts.get_mut(&row.location.shard) {
            count.decrease(1);
            if *count == 0 {
                self.counts.remove(&row.location.shard);
            }
        }
    }

    /// Asks the shards about the names that are due.
    fn tick(&mut self, now: TimestampMs, rows: &mut Rows) {
        let due =
            self.checks.iter().take_while(|check| check.due <= now).take(MAX_TICK_NAME_CHECKS);
        let due: Vec<NameCheck> = due.cloned().collect();

        for NameCheck { kind, name, .. } in due {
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

    /// After the time was set back, caps the deadlines that were computed from the wrong time.
    fn set_checks_back(&mut self, now: TimestampMs, rows: &mut Rows) {
        let latest = now.plus(2 * NAME_CHECK_DELAY_MS);
        let misdated =
            self.names_where(|row| row.check_at > Some(latest) || row.unused_until > latest);

        for (kind, name, row) in misdated {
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

    /// Updates the location of a queue, unless a later migration was reported already.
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
            // The queue has migrated again, and its name was freed before this report arrived. The
            // shard may have been unknown then, and its redirect may have failed a check since.
            row => {
                let revision = row.map_or(self.row.last_revision, |row| row.first_token);
                FromDirectory::Freed { name: name.to_owned(), token: 0, revision }
                    .post(location.shard, rows);
                self.check_later(now, NameKind::Queue, name, rows);
            }
        }
    }

    /// Learns again of a queue or topic whose assignment, migration or deletion may have been lost.
    /// A name that was assigned since the question (`asked`) keeps its new shard.
    fn record_existing(
        &mut self,
        now: TimestampMs,
        kind: NameKind,
        name: &str,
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
                denied_without_tls: 0,
                is_tls_unconfirmed: true,
            };
            return self.put_name(kind, name, row, rows);
        };

        if row.location.shard == location.shard {
            return;
        }
        let (shard, other) = if row.location.revision < asked {
            self.put_name(kind, name, NameRow { location, is_tls_unconfirmed: true, ..row }, rows);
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
        let check_at = Some(now.plus(NAME_CHECK_DELAY_MS));
        for (kind, name, row) in self.names_where(|row| row.location.shard == shard) {
            self.put_name(kind, &name, NameRow { check_at, is_tls_unconfirmed: true, ..row }, rows);
        }
    }

    /// Copies of the rows that match, so that the caller can change them.
    fn names_where(&self, matches: impl Fn(&NameRow) -> bool) -> Vec<(NameKind, String, NameRow)> {
        let found = self.locations.iter().filter(|(_, row)| matches(row));
        found.map(|((kind, name), row)| (kind, name.to_owned(), *row)).collect()
    }

    fn free(&mut self, kind: NameKind, name: &str, row: NameRow, rows: &mut Rows) {
        rows.delete(name_key(kind, name));
        self.remove(kind, name);

        // Any other shard may have a redirect for a queue.
        if kind == NameKind::Queue {
            let token = row.token;
            let revision = row.location.revision;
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
    const RUNS_TIMERS_BEFORE_ACTIVATION: bool = true;

    fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let mut directory = Self {
            keys: KeyPairs::load(rows)?,
            data_keys: WrappedKeys::load(rows)?,
            quotas: Quotas::load(rows)?,
            ..Self::default()
        };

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
                    let row = NameRow {
                        denied_without_tls: permissions,
                        is_tls_unconfirmed: false,
                        ..row
                    };
                    self.put_name(kind, &name, row, rows);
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
        if let TimeEvent::Accepted { set_back_ms } = event
            && set_back_ms > 0
        {
            self.keys.set_time_back(context.now, set_back_ms, rows);
            self.set_checks_back(context.now, rows);
        }
    }

    fn continue_from_copy(&mut self, context: &Context, resumption: Resumption, rows: &mut Rows) {
        for (kind, name, row) in self.names_where(|row| !row.is_tls_unconfirmed) {
            self.put_name(kind, &name, NameRow { is_tls_unconfirmed: true, ..row }, rows);
        }

        if !resumption.is_behind {
            return;
        }

        let token = self.next_token(context.now);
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
    ) -> Result<(), RecordRejection> {
        match record {
            ToDirectory::Migrated { name, location } => {
                self.record_migration(context.now, &name, location, rows);
            }
            ToDirectory::Deleted { kind, name } => self.check_later(context.now, kind, &name, rows),
            ToDirectory::Unused { kind, name, token } => {
                // After a later assignment, the queue or topic may have been created.
                if let Some(row) = self.name(kind, &name)
                    && row.token == token
                    && row.location.shard == source
                {
                    self.free(kind, &name, row, rows);
                }
            }
            ToDirectory::Recovered {} => self.check_shard(context.now, source, rows),
            ToDirectory::Exists { kind, name, revision, asked } => {
                let location = QueueLocation { shard: source, revision };
                self.record_existing(context.now, kind, &name, location, asked, rows);
            }
            ToDirectory::Locate { name } => {
                if let Some(location) = self.location(&name)
                    && location.shard != source
                {
                    FromDirectory::Located { name, shard: location.shard }.post(source, rows);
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
        let is_due = self.checks.first().is_some_and(|check| check.due <= now);
        Ok(if is_due { Some(DirectoryCommand::Tick) } else { None })
    }
}
