//! Runs a state machine over log entries, together with its client sessions, outbox and clock.
//!
//! Sessions detect repeated requests. The outbox stores records for other shards, and the inbox
//! tracks the records received from them. The clock is the time in the log entries.
//!
//! All of this state changes in the same deterministic pass, and is therefore equal on all
//! replicas. The caller commits the returned rows before it sends any reply.

use std::sync::Arc;

use bytes::Bytes;

use crate::Layout;
use crate::contract::{Context, LoadError, Machine, TimeEvent};
use crate::entry::{Command, EntryView, RequestId, SystemCommand};
use crate::host_rows::HostKey;
use crate::ids::{Destination, FeatureLevel, LogIndex, ShardId, TimestampMs};
use crate::layout::DecodeError;
use crate::outbox::{DeliveryReply, Inbox, Outbox, OutboxStatus, PendingRecord, RecordRejection};
use crate::recovery::{RecoveryState, Resumption};
use crate::rows::{RowSource, Rows, StoreFailure};
use crate::session::{RequestStatus, SessionRefusal, SessionTable};
use crate::split_mix::mix_bits;
use crate::topology::Topology;

/// Increment of the SplitMix64 generator (Steele, Lea, Flood 2014).
const SEED_INCREMENT: u64 = 0x9e37_79b9_7f4a_7c15;

/// The answer to one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The encoded reply of the state machine, or of the host to a system command.
    Reply(Bytes),
    /// The request id cannot be used. The command was not applied.
    Refused(SessionRefusal),
}

crate::layout!(enum Answer {
    0 => Reply(bytes),
    1 => Refused(session_refusal),
});

/// A committed entry that this replica cannot apply. The shard halts before it; other shards of the
/// process continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Halted {
    /// The entry.
    pub index: LogIndex,
    /// Why it cannot be applied.
    pub reason: HaltReason,
}

impl Halted {
    /// The entry that another replica must have applied to take the place of this one.
    #[must_use]
    pub const fn required_index(&self) -> LogIndex {
        match self.reason {
            // The entry itself may not exist yet.
            HaltReason::Damaged(_) => LogIndex(self.index.0.saturating_sub(1)),
            HaltReason::Unreadable(_) | HaltReason::Panicked(_) => self.index,
        }
    }
}

impl core::fmt::Display for Halted {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        if matches!(self.reason, HaltReason::Damaged(_)) {
            return self.reason.fmt(f);
        }
        write!(f, "entry {} cannot be applied: {}", self.index.0, self.reason)
    }
}

/// Why an entry cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HaltReason {
    /// A newer release wrote the entry. The shard continues when this node runs that release.
    Unreadable(DecodeError),
    /// The state machine panicked with this message.
    Panicked(String),
    /// The rows of this replica are damaged. The text says how.
    Damaged(String),
}

impl From<DecodeError> for HaltReason {
    fn from(error: DecodeError) -> Self {
        Self::Unreadable(error)
    }
}

impl core::fmt::Display for HaltReason {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Unreadable(error) => write!(f, "this build cannot read it: {error}"),
            Self::Panicked(message) => write!(f, "the state machine panicked: {message}"),
            Self::Damaged(damage) => write!(
                f,
                "the rows are damaged, and are replaced without your help if another replica is intact: {damage}"
            ),
        }
    }
}

/// The result of applying a batch of entries.
#[derive(Debug)]
pub struct AppliedBatch {
    /// Row and body changes of the whole batch. They must be committed before any answer is sent.
    pub rows: Rows,
    /// For each applied entry, the answers to its commands.
    pub answers: Vec<Vec<Answer>>,
    /// Set if the batch ended early at an entry that cannot be applied.
    pub halted: Option<Halted>,
}

enum DecodedCommand<M: Machine> {
    /// A system command, with its decoded records if it is a delivery.
    System(SystemCommand, Vec<M::Record>),
    Machine(M::Command),
}

struct DecodedEntry<M: Machine> {
    index: LogIndex,
    timestamp: TimestampMs,
    seed: u64,
    commands: Vec<(RequestId, DecodedCommand<M>)>,
}

/// The records of a delivery to the state machine `M`. Any other command has none.
///
/// Errors: a record does not decode.
pub fn decode_records<M: Machine>(command: &SystemCommand) -> Result<Vec<M::Record>, DecodeError> {
    match command {
        SystemCommand::Deliver { records, .. } => records.iter().map(Layout::from_bytes).collect(),
        _ => Ok(Vec::new()),
    }
}

/// A state machine with its sessions, outbox, inbox and clock.
#[derive(Debug)]
pub struct Host<M> {
    shard: ShardId,
    machine: M,
    sessions: SessionTable,
    outbox: Outbox,
    inbox: Inbox,
    topology: Arc<Topology>,
    now: TimestampMs,
    time_epoch: u64,
    recovery: RecoveryState,
    feature_level: FeatureLevel,
    /// The highest feature level that this build supports.
    supported_level: FeatureLevel,
}

impl<M: Machine> Host<M> {
    /// Loads the state of `shard` from its rows. `supported` is the highest feature level that this
    /// build supports.
    ///
    /// Errors: the store failed, a row does not decode, or the shard has a higher feature level.
    pub fn load(
        shard: ShardId,
        rows: &dyn RowSource,
        supported: FeatureLevel,
    ) -> Result<Self, LoadError> {
        let feature_level = HostKey::FeatureLevel.load(rows)?.unwrap_or(FeatureLevel::FIRST);
        // Checked before the state machine reads rows that may have a newer format.
        if feature_level > supported {
            return Err(LoadError::Newer { found: feature_level, supported });
        }

        Ok(Self {
            shard,
            machine: M::load(rows)?,
            sessions: SessionTable::load(rows)?,
            outbox: Outbox::load(rows)?,
            inbox: Inbox::load(rows)?,
            topology: Arc::new(Topology::load(rows)?),
            now: HostKey::Time.load(rows)?.unwrap_or_default(),
            time_epoch: HostKey::TimeEpoch.load(rows)?.unwrap_or_default(),
            recovery: RecoveryState::load(rows)?,
            feature_level,
            supported_level: supported,
        })
    }

    /// The shard of the state machine.
    pub const fn shard(&self) -> ShardId {
        self.shard
    }

    /// The state machine, for reads.
    pub const fn machine(&self) -> &M {
        &self.machine
    }

    /// The state machine alone.
    pub fn into_machine(self) -> M {
        self.machine
    }

    /// The time of the last applied entry.
    pub const fn now(&self) -> TimestampMs {
        self.now
    }

    /// The epoch of the last [`SystemCommand::AcceptTime`].
    pub const fn time_epoch(&self) -> u64 {
        self.time_epoch
    }

    /// The cluster's shards and zones, if this shard is the directory.
    pub const fn topology(&self) -> &Arc<Topology> {
        &self.topology
    }

    /// The shard's feature level.
    pub const fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// The state that a restore or a recovery has set.
    pub const fn recovery(&self) -> RecoveryState {
        self.recovery
    }

    /// The incarnation of the first pending records for `target`. It rises with each recovery.
    pub fn outbox_incarnation(&self, target: impl Into<Destination>) -> u64 {
        self.outbox.incarnation(target.into())
    }

    /// Whether `request` is new, so that the state machine will apply it.
    pub fn is_new(&self, request: RequestId) -> bool {
        self.sessions.status(request) == RequestStatus::New
    }

    /// The reply to an earlier request with this id, if it is still cached. Errors: the store
    /// failed.
    pub fn cached_reply(
        &self,
        request: RequestId,
        rows: &dyn RowSource,
    ) -> Result<Option<Bytes>, StoreFailure> {
        match self.sessions.status(request) {
            RequestStatus::Repeated(key) => {
                let row = rows.get(&key)?;
                Ok(self.sessions.cached_reply(request, || row.as_ref()).ok())
            }
            RequestStatus::New | RequestStatus::Refused(_) => Ok(None),
        }
    }

    /// The outbox streams with pending records.
    pub fn outbox_status(&self) -> Vec<OutboxStatus> {
        self.outbox.status()
    }

    /// Whether the outbox has any record.
    pub fn has_outbox_records(&self) -> bool {
        self.outbox.has_records()
    }

    /// The first pending records for `target`: at most `max_bytes` bytes, but at least one record.
    ///
    /// Errors: the store failed.
    pub fn outbox_records(
        &self,
        target: impl Into<Destination>,
        max_bytes: usize,
        rows: &dyn RowSource,
    ) -> Result<Vec<PendingRecord>, StoreFailure> {
        self.outbox.records(target.into(), max_bytes, rows)
    }

    /// Applies committed entries in order, up to the first one that this build cannot read.
    ///
    /// Errors: the store failed. Nothing has changed then.
    pub fn apply(
        &mut self,
        entries: &[(LogIndex, Bytes)],
        source: &dyn RowSource,
    ) -> Result<AppliedBatch, StoreFailure> {
        let (entries, halted) = self.decode_entries(entries);
        let mut rows = self.read_declared_rows(&entries, source)?;

        let mut answers = Vec::with_capacity(entries.len());
        for entry in entries {
            let time_before = self.now;
            self.now = self.now.max(entry.timestamp);

            // After a restore or a recovery, the machine continues with the first entry that has a
            // time.
            if entry.timestamp.0 > 0 && self.recovery.pending.is_some() {
                let context = self.context(entry.index, entry.seed);
                self.continue_from_copy(&context, time_before, &mut rows);
            }

            let mut seed = entry.seed;
            let mut entry_answers = Vec::with_capacity(entry.commands.len());
            for (request, command) in entry.commands {
                seed = seed.wrapping_add(SEED_INCREMENT);
                let context = self.context(entry.index, seed);
                entry_answers.push(self.apply_command(&context, request, command, &mut rows));
            }

            self.sessions.end_entry(entry.index, &mut rows);
            answers.push(entry_answers);
        }

        self.machine.save(&mut rows);
        HostKey::Time.put(&self.now, &mut rows);
        Ok(AppliedBatch { rows, answers, halted })
    }

    fn context(&self, index: LogIndex, seed: u64) -> Context {
        let Self { shard, now, feature_level, .. } = *self;
        Context { shard, index, now, seed: mix_bits(seed), feature_level }
    }

    /// Continues from a copy whose last entry has the time `copy_time`.
    fn continue_from_copy(&mut self, context: &Context, copy_time: TimestampMs, rows: &mut Rows) {
        let Some(resumption) = self.recovery.pending.take() else { return };
        self.recovery.put(rows);
        if resumption.is_behind {
            self.outbox.restart(context.now, rows);
        }
        self.machine.continue_from_copy(context, Resumption { copy_time, ..resumption }, rows);
        self.post_records(rows);
    }

    fn apply_to_machine(
        &mut self,
        context: &Context,
        command: M::Command,
        rows: &mut Rows,
    ) -> M::Reply {
        #[cfg(feature = "simulation")]
        if let Some(interceptor) = crate::interceptor::current::<M>() {
            return interceptor.apply(&mut self.machine, context, command, rows);
        }
        self.machine.apply(context, command, rows)
    }

    fn deliver_to_machine(
        &mut self,
        context: &Context,
        source: ShardId,
        record: M::Record,
        rows: &mut Rows,
    ) -> Result<(), RecordRejection> {
        #[cfg(feature = "simulation")]
        if let Some(interceptor) = crate::interceptor::current::<M>() {
            return interceptor.deliver(&mut self.machine, context, source, record, rows);
        }
        self.machine.deliver(context, source, record, rows)
    }

    /// Moves the records that the state machine has posted to the outbox.
    fn post_records(&mut self, rows: &mut Rows) {
        for (target, record) in rows.take_posts() {
            self.outbox.post(target, record, rows);
        }
        for (shard, record) in rows.take_stream_probes() {
            self.outbox.probe_streams(shard, &record, rows);
        }
    }

    /// Decodes entries up to the first one that cannot be applied.
    fn decode_entries(
        &self,
        entries: &[(LogIndex, Bytes)],
    ) -> (Vec<DecodedEntry<M>>, Option<Halted>) {
        let mut decoded = Vec::with_capacity(entries.len());
        for (index, bytes) in entries {
            match self.decode_entry(*index, bytes.clone()) {
                Ok(entry) => decoded.push(entry),
                Err(reason) => return (decoded, Some(Halted { index: *index, reason })),
            }
        }
        (decoded, None)
    }

    fn decode_entry(&self, index: LogIndex, bytes: Bytes) -> Result<DecodedEntry<M>, HaltReason> {
        let view = EntryView::decode(bytes)?;

        let mut commands = Vec::with_capacity(view.commands.len());
        for (request, command) in view.commands {
            let decoded = match command {
                Command::System(command) => {
                    if let SystemCommand::SetFeatureLevel { level } = &command {
                        self.check_level_supported("the shard", *level)?;
                    }
                    let records = decode_records::<M>(&command)?;
                    DecodedCommand::System(command, records)
                }
                Command::Machine(bytes) => {
                    let command = M::Command::from_bytes(&bytes)?;
                    self.check_level_supported("the command", M::required_level(&command))?;
                    DecodedCommand::Machine(command)
                }
            };
            commands.push((request, decoded));
        }
        Ok(DecodedEntry { index, timestamp: view.timestamp, seed: view.seed, commands })
    }

    fn check_level_supported(
        &self,
        what: &'static str,
        level: FeatureLevel,
    ) -> Result<(), DecodeError> {
        if level <= self.supported_level {
            return Ok(());
        }
        Err(DecodeError::Newer { what, level: level.0, supported: self.supported_level.0 })
    }

    /// Reads the rows that the commands declare, and the cached replies of repeated requests.
    fn read_declared_rows(
        &self,
        entries: &[DecodedEntry<M>],
        source: &dyn RowSource,
    ) -> Result<Rows, StoreFailure> {
        let mut keys = Vec::new();
        let mut reply_keys = Vec::new();
        for (request, command) in entries.iter().flat_map(|entry| &entry.commands) {
            if let RequestStatus::Repeated(key) = self.sessions.status(*request) {
                reply_keys.push(key);
                continue;
            }
            match command {
                DecodedCommand::Machine(command) => self.machine.keys(command, &mut keys),
                DecodedCommand::System(_, records) => {
                    for record in records {
                        self.machine.record_keys(record, &mut keys);
                    }
                }
            }
        }

        keys.extend(reply_keys.iter().cloned());
        let rows = Rows::read(keys, source)?;
        if reply_keys.iter().any(|key| rows.get(key).is_none()) {
            return Err(StoreFailure::new("the cached reply of a session is missing".to_owned()));
        }
        Ok(rows)
    }

    fn apply_command(
        &mut self,
        context: &Context,
        request: RequestId,
        command: DecodedCommand<M>,
        rows: &mut Rows,
    ) -> Answer {
        match self.sessions.status(request) {
            RequestStatus::New => {}
            RequestStatus::Repeated(key) => {
                let reply = self.sessions.cached_reply(request, || rows.get(&key));
                return match reply {
                    Ok(reply) => Answer::Reply(reply),
                    Err(refusal) => Answer::Refused(refusal),
                };
            }
            RequestStatus::Refused(refusal) => return Answer::Refused(refusal),
        }

        let answer = match command {
            DecodedCommand::System(command, records) => {
                self.apply_system(context, command, records, rows)
            }
            DecodedCommand::Machine(command) => {
                let reply = self.apply_to_machine(context, command, rows);
                // A provisional reply is not cached, so that the request id stays unused.
                if M::is_provisional(&reply) {
                    return Answer::Reply(reply.to_bytes());
                }
                Answer::Reply(reply.to_bytes())
            }
        };

        self.post_records(rows);
        if let Answer::Reply(reply) = &answer
            && request.session != 0
        {
            self.sessions.store_reply(request, reply.clone(), context.index, context.now);
        }
        answer
    }

    fn apply_system(
        &mut self,
        context: &Context,
        command: SystemCommand,
        records: Vec<M::Record>,
        rows: &mut Rows,
    ) -> Answer {
        match command {
            SystemCommand::OpenSession { id, owner } => {
                match self.sessions.open(id, owner, context.now, rows) {
                    Ok(()) => Answer::Reply(id.to_bytes()),
                    Err(refusal) => Answer::Refused(refusal),
                }
            }
            SystemCommand::Deliver { source, stream, incarnation, first, .. } => {
                let source = Destination { shard: source, stream };
                let reply = self.deliver(context, source, incarnation, first, records, rows);
                Answer::Reply(reply.to_bytes())
            }
            SystemCommand::Acknowledge { target, upto } => {
                self.outbox.acknowledge(target, upto, rows);
                Answer::Reply(Bytes::new())
            }
            SystemCommand::SetFeatureLevel { level } => {
                if level > self.feature_level {
                    self.feature_level = level;
                    HostKey::FeatureLevel.put(&level, rows);
                }
                Answer::Reply(Bytes::new())
            }
            SystemCommand::AddUnits { .. } | SystemCommand::SetZone { .. } => {
                let is_applied = Arc::make_mut(&mut self.topology).apply(command);
                if is_applied {
                    self.topology.put(rows);
                }
                Answer::Reply(is_applied.to_bytes())
            }
            SystemCommand::KeepAlive {} => Answer::Reply(Bytes::new()),
            SystemCommand::SuspendExpiry { time } => {
                self.machine.handle_time_event(context, TimeEvent::Jumped { to: time }, rows);
                Answer::Reply(Bytes::new())
            }
            SystemCommand::AcceptTime { epoch, set_back_to } => {
                if epoch > self.time_epoch {
                    self.accept_time(context, epoch, set_back_to, rows);
                }
                Answer::Reply(Bytes::new())
            }
            SystemCommand::Recovered { shard_count } => {
                let resumption =
                    Resumption { is_behind: true, shard_count, ..Resumption::default() };
                self.recovery.begin(resumption, M::IS_CHECKED_AFTER_RECOVERY);
                self.recovery.put(rows);
                Answer::Reply(Bytes::new())
            }
            SystemCommand::Unlock {} => {
                if self.recovery.is_read_only {
                    self.recovery.is_read_only = false;
                    self.recovery.put(rows);
                }
                Answer::Reply(Bytes::new())
            }
            SystemCommand::Activate {} => {
                if self.recovery.is_restored {
                    self.recovery.is_restored = false;
                    self.recovery.put(rows);
                    self.machine.activate(context, rows);
                }
                Answer::Reply(Bytes::new())
            }
        }
    }

    fn accept_time(
        &mut self,
        context: &Context,
        epoch: u64,
        set_back_to: Option<TimestampMs>,
        rows: &mut Rows,
    ) {
        self.time_epoch = epoch;
        HostKey::TimeEpoch.put(&epoch, rows);

        if M::CAN_SET_TIME_BACK
            && let Some(time) = set_back_to
        {
            self.now = self.now.min(time);
        }

        let event = TimeEvent::Accepted { set_back_ms: context.now.since(self.now) };
        self.machine.handle_time_event(&Context { now: self.now, ..*context }, event, rows);
    }

    /// Applies the records that are new, up to the first one that the state machine rejects.
    fn deliver(
        &mut self,
        context: &Context,
        source: Destination,
        incarnation: u64,
        first: u64,
        records: Vec<M::Record>,
        rows: &mut Rows,
    ) -> DeliveryReply {
        let Some(mut applied) = self.inbox.last_applied(source, incarnation, first) else {
            // The stream has had a newer incarnation, which begins only after these records. The
            // source has forgotten that in a second recovery, so they are acknowledged for it to
            // move on.
            let applied = first.saturating_add(records.len() as u64).saturating_sub(1);
            return DeliveryReply { applied, refused: None };
        };

        // A source begins with the first record that was not acknowledged. So this shard has applied
        // those before it in entries that are lost.
        let lost = first.saturating_sub(1).saturating_sub(applied);
        if lost > 0 && self.recovery.is_recovered {
            applied = applied.saturating_add(lost);
            self.recovery.lost_records = self.recovery.lost_records.saturating_add(lost);
            self.recovery.last_gap = context.now;
            self.recovery.put(rows);
        }

        let mut refused = None;
        for (sequence, record) in (first..=u64::MAX).zip(records) {
            let expected = applied.saturating_add(1);
            if sequence < expected {
                continue;
            }
            if sequence > expected {
                refused = Some(format!("record {expected} is missing"));
                break;
            }

            if let Err(rejection) = self.deliver_to_machine(context, source.shard, record, rows) {
                refused = Some(rejection.to_string());
                break;
            }
            applied = sequence;
        }

        self.inbox.set_applied(source, incarnation, applied, rows);
        DeliveryReply { applied, refused }
    }
}
