//! The outbox and the inbox of a shard: records from one shard to another, applied exactly once.
//!
//! A state machine posts a record while it applies the log entry that causes it, so both are
//! committed together. The outbox keeps the record until the target shard has applied it. Records
//! for a target are sent in ordered streams, and have consecutive sequence numbers within their
//! stream. The target stores the last applied number of each stream in its inbox, and ignores a
//! record that it has already applied. A record that the target rejects stays in the outbox, and
//! delays only its own stream.
//!
//! A shard that is recovered may lack its last entries, and would give new records the numbers of
//! lost ones. So its outbox begins a new *incarnation*, whose records are new to the target
//! whatever their numbers. Records that waited before keep their incarnation, and are still applied
//! once.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::Layout;
use crate::Tagged;
use crate::contract::LoadError;
use crate::count::Count as _;
use crate::host_rows::{HostKey, INBOX_STREAM, OUTBOX_STREAM, load_all};
use crate::ids::{Destination, ShardId, TimestampMs};
use crate::limits::MAX_OUTBOX_BATCH_RECORDS;
use crate::rows::{RowSource, Rows, StoreFailure};

/// Why a state machine rejects a record. Each machine has its own error type for that. Only its
/// text is sent back to the source, in [`DeliveryReply::refused`].
pub type RecordRejection = Box<dyn core::error::Error + Send + Sync>;

/// A target's reply to a delivery of records.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct DeliveryReply {
    /// The last sequence number that the target has applied. The source can delete the records up
    /// to it.
    #[bilrost(1)]
    pub applied: u64,
    /// Why the record after `applied` was rejected. It is `None` if no record was rejected.
    #[bilrost(2)]
    pub refused: Option<String>,
}

impl Tagged for DeliveryReply {}

/// A record in the outbox that its target has not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingRecord {
    /// The number of the record within its stream.
    pub sequence: u64,
    /// The contents of the record.
    pub bytes: Bytes,
}

/// The status of a stream with pending records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutboxStatus {
    /// The target shard and the stream.
    pub target: Destination,
    /// How many records the target has not acknowledged.
    pub waiting: u64,
    /// The sequence number of the oldest of these records.
    pub first: u64,
}

/// The sender's position in a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
struct SendPosition {
    /// The sequence number for the next posted record.
    #[bilrost(1)]
    next: u64,
    /// The sequence number of the last record that the target has acknowledged.
    #[bilrost(2)]
    acknowledged: u64,
    /// The former incarnations of which records still wait, the oldest first.
    #[bilrost(3)]
    former: Vec<FormerIncarnation>,
}

/// An incarnation that a recovery has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
struct FormerIncarnation {
    /// The first sequence number of the stream after that recovery.
    #[bilrost(1)]
    resumed_at: u64,
    #[bilrost(2)]
    incarnation: u64,
}

impl Tagged for SendPosition {}

impl SendPosition {
    const fn first_waiting(&self) -> u64 {
        self.acknowledged.saturating_add(1)
    }

    /// Whether a record of the present incarnation waits.
    fn has_present_records(&self) -> bool {
        self.waiting() > 0 && self.former.last().is_none_or(|last| last.resumed_at < self.next)
    }

    const fn waiting(&self) -> u64 {
        self.next.saturating_sub(self.first_waiting())
    }
}

/// The receiver's position in a stream from another shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
struct ReceivePosition {
    #[bilrost(1)]
    incarnation: u64,
    /// The sequence number of the last record that was applied in `incarnation`.
    #[bilrost(2)]
    last: u64,
}

impl Tagged for ReceivePosition {}

/// Records for other shards.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Outbox {
    incarnation: u64,
    streams: BTreeMap<Destination, SendPosition>,
    /// The streams with pending records. A stream stays in `streams` for ever, so most have none.
    pending: BTreeSet<Destination>,
}

impl Outbox {
    pub(crate) fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let incarnation = HostKey::OutboxIncarnation.load(rows)?.unwrap_or(1);

        let mut streams: BTreeMap<_, SendPosition> = BTreeMap::new();
        load_all(rows, OUTBOX_STREAM, |key, position, _| {
            if let HostKey::OutboxStream { target } = key {
                streams.insert(target, position);
            }
        })?;

        let pending = streams.iter().filter(|(_, position)| position.waiting() > 0);
        let pending = pending.map(|(target, _)| *target).collect();
        Ok(Self { incarnation, streams, pending })
    }

    /// The incarnation of the first pending records for `target`.
    pub(crate) fn incarnation(&self, target: Destination) -> u64 {
        let oldest = self.streams.get(&target).and_then(|position| position.former.first());
        oldest.map_or(self.incarnation, |former| former.incarnation)
    }

    /// Begins a new incarnation. Its number is derived from the time, because the lost entries may
    /// have begun one too.
    pub(crate) fn restart(&mut self, now: TimestampMs, rows: &mut Rows) {
        for (&target, position) in &mut self.streams {
            if position.has_present_records() {
                let ended =
                    FormerIncarnation { resumed_at: position.next, incarnation: self.incarnation };
                position.former.push(ended);
                HostKey::OutboxStream { target }.put(position, rows);
            }
        }

        self.incarnation = self.incarnation.saturating_add(1).max(now.0);
        HostKey::OutboxIncarnation.put(&self.incarnation, rows);
    }

    /// Adds a record for `target`.
    pub(crate) fn post(&mut self, target: Destination, record: Bytes, rows: &mut Rows) {
        let position = self
            .streams
            .entry(target)
            .or_insert(SendPosition { next: 1, ..SendPosition::default() });
        rows.put(HostKey::OutboxRecord { target, sequence: position.next }.to_bytes(), record);

        position.next.increase(1);
        self.pending.insert(target);
        HostKey::OutboxStream { target }.put(position, rows);
    }

    /// Adds a record to each stream to `shard`.
    pub(crate) fn probe_streams(&mut self, shard: ShardId, record: &Bytes, rows: &mut Rows) {
        let streams = self.streams.keys().copied().filter(|target| target.shard == shard);
        for target in streams.collect::<Vec<_>>() {
            self.post(target, record.clone(), rows);
        }
    }

    /// Deletes the records for `target` up to and including `upto`.
    pub(crate) fn acknowledge(&mut self, target: Destination, upto: u64, rows: &mut Rows) {
        let Some(position) = self.streams.get_mut(&target) else { return };

        let upto = upto.min(position.next.minus(1));
        while position.acknowledged < upto {
            position.acknowledged = position.first_waiting();
            HostKey::OutboxRecord { target, sequence: position.acknowledged }.delete(rows);
        }

        let first_waiting = position.first_waiting();
        position.former.retain(|former| first_waiting < former.resumed_at);
        if position.waiting() == 0 {
            self.pending.remove(&target);
        }
        HostKey::OutboxStream { target }.put(position, rows);
    }

    /// The streams with pending records.
    pub(crate) fn status(&self) -> Vec<OutboxStatus> {
        self.pending
            .iter()
            .filter_map(|&target| {
                let position = self.streams.get(&target)?;
                Some(OutboxStatus {
                    target,
                    waiting: position.waiting(),
                    first: position.first_waiting(),
                })
            })
            .collect()
    }

    pub(crate) fn has_records(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The first pending records for `target`: at most [`MAX_OUTBOX_BATCH_RECORDS`] and `max_bytes`
    /// bytes, but at least one. All have the same incarnation.
    pub(crate) fn records(
        &self,
        target: Destination,
        max_bytes: usize,
        rows: &dyn RowSource,
    ) -> Result<Vec<PendingRecord>, StoreFailure> {
        let Some(position) = self.streams.get(&target) else { return Ok(Vec::new()) };

        let mut sequence = position.first_waiting();
        let from = HostKey::OutboxRecord { target, sequence }.to_bytes();
        let end = position.former.first().map_or(position.next, |former| former.resumed_at);
        let to = HostKey::OutboxRecord { target, sequence: end }.to_bytes();

        let mut records = Vec::new();
        let mut total_bytes: usize = 0;
        rows.scan(&from, &to, &mut |_, value| {
            total_bytes.increase(value.len());
            let is_full = total_bytes > max_bytes && !records.is_empty();
            if is_full || records.len() >= MAX_OUTBOX_BATCH_RECORDS {
                return false;
            }
            records.push(PendingRecord { sequence, bytes: Bytes::copy_from_slice(value) });
            sequence.increase(1);
            true
        })?;
        Ok(records)
    }
}

/// Positions of the streams from other shards.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Inbox {
    streams: BTreeMap<Destination, ReceivePosition>,
}

impl Inbox {
    pub(crate) fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let mut inbox = Self::default();
        load_all(rows, INBOX_STREAM, |key, position: ReceivePosition, _| {
            if let HostKey::InboxStream { source } = key {
                inbox.streams.insert(source, position);
            }
        })?;
        Ok(inbox)
    }

    /// The last sequence number of a stream that counts as applied, for a delivery that begins at
    /// `first`. Returns `None` if the stream has already had a newer incarnation.
    pub(crate) fn last_applied(
        &self,
        source: Destination,
        incarnation: u64,
        first: u64,
    ) -> Option<u64> {
        let Some(position) = self.streams.get(&source) else { return Some(0) };
        match incarnation.cmp(&position.incarnation) {
            Ordering::Less => None,
            Ordering::Equal => Some(position.last),
            Ordering::Greater => Some(position.last.min(first.saturating_sub(1))),
        }
    }

    /// Stores that the records of a stream are applied up to and including `last`.
    pub(crate) fn set_applied(
        &mut self,
        source: Destination,
        incarnation: u64,
        last: u64,
        rows: &mut Rows,
    ) {
        let position = ReceivePosition { incarnation, last };
        self.streams.insert(source, position);
        HostKey::InboxStream { source }.put(&position, rows);
    }
}
