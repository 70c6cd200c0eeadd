//! Rebuilds queues from their rows.
//!
//! The rows are sorted by kind first, so each kind is loaded for all queues in one scan.

use std::collections::BTreeMap;

use bytes::Bytes;
use tercet_machine::{
    Count as _, DecodeError, Key, Layout as _, LoadError, Reader, RowSource, TimestampMs, scan_kind,
};

use crate::model::attempts::AttemptsRow;
use crate::model::ids::{MessageId, QueueId};
use crate::model::position::DEFAULT_LANE;
use crate::model::queue_kind::QueueKind;
use crate::model::schedule::Schedule;
use crate::model::subscription::SubscriptionEnd;
use crate::parts::dedup::store::Dedup;
use crate::parts::event_log::EventLog;
use crate::parts::half_messages::{HalfMessage, TransactionOutcome};
use crate::parts::in_flight::LeasePack;
use crate::parts::ready::lane::QueueLane;
use crate::parts::ready::message_index::IdsRow;
use crate::parts::retained::{RetainedLane, RetainedMessages};
use crate::parts::throttle::Throttle;
use crate::parts::throttle::windows::RateWindow;
use crate::parts::unique_keys::UniqueKeyRow;
use crate::parts::waiting::Waiting;
use crate::parts::waiting::delays::DelayCountRow;
use crate::parts::waiting::parked::Parking;
use crate::queue::duplicates::DedupCopyTarget;
use crate::queue::rows::{CountersRow, QueueDefinition};
use crate::queue::state::Queue;
use crate::storage::keys::{self, pack_of};
use crate::storage::packed_messages::{MessagePack, OpenPack};
use crate::storage::pages::RangesRow;

pub(crate) const UNKNOWN_QUEUE: DecodeError = DecodeError::Invalid("queue of a row");

type QueueMap = BTreeMap<QueueId, Queue>;

/// What the rows of topics and migrations say about a queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueRole {
    pub(crate) kind: QueueKind,
    /// The end of its subscription.
    pub(crate) end: Option<SubscriptionEnd>,
    /// Whether a migration has handed it over to another shard.
    pub(crate) is_cut_over: bool,
    pub(crate) dedup_copy_target: Option<DedupCopyTarget>,
    /// Whether a migration is bringing its messages here.
    pub(crate) is_arriving: bool,
    /// Whether that migration has yet to open it for clients.
    pub(crate) is_closed: bool,
}

/// Loads all queues of a shard. `role_of` gets the id and the name of a queue.
///
/// Errors: the store failed, or a row is damaged or was written by a newer release.
pub(crate) fn load_queues(
    rows: &dyn RowSource,
    role_of: impl Fn(QueueId, &str) -> QueueRole,
) -> Result<BTreeMap<QueueId, Queue>, LoadError> {
    let mut queues = QueueMap::new();
    scan_kind(rows, keys::DEFINITION, &mut |mut key, value| {
        let id = QueueId::decode(&mut key)?;
        let definition = QueueDefinition::from_bytes(value)?;
        let QueueRole { kind, end, is_cut_over, dedup_copy_target, .. } =
            role_of(id, &definition.name);
        queues.insert(
            id,
            Queue { kind, end, is_cut_over, dedup_copy_target, ..Queue::new(id, definition) },
        );
        key.end()
    })?;

    load_lanes(&mut queues, rows)?;
    for_each_row(rows, keys::LEASES, &mut queues, load_leases)?;
    load_waiting(&mut queues, rows)?;
    load_retained(&mut queues, rows)?;
    load_transactions_and_events(&mut queues, rows)?;
    load_controls(&mut queues, rows)?;
    load_open_packs(&mut queues, rows)?;

    for queue in queues.values_mut() {
        queue.load_limits();
        queue.lanes.finish_loading(role_of(queue.id, queue.name()).is_arriving);
        queue.retained.finish_loading();
        queue.dedup.load_index(rows)?;
        queue.apply_group_batches();
        queue.lanes.pack();
    }
    Ok(queues)
}

/// Loads the counters, the lanes, and the positions and ids of the messages.
fn load_lanes(queues: &mut QueueMap, rows: &dyn RowSource) -> Result<(), LoadError> {
    scan_kind(rows, keys::COUNTERS, &mut |mut key, value| {
        load_counters(queue_of(queues, &mut key)?, CountersRow::from_bytes(value)?);
        key.end()
    })?;
    for_each_row(rows, keys::LANE, queues, |queue, lane, value| {
        queue.lanes.load(lane, &QueueLane::from_bytes(value)?)
    })?;

    for_each_row(rows, keys::READY, queues, |queue, page, value| {
        let ranges = queue.index.load_ready(page, &RangesRow::from_bytes(value)?)?;
        ranges.into_iter().try_for_each(|(start, end)| queue.lanes.load_ready(start, end))
    })?;
    for_each_row(rows, keys::IDS, queues, |queue, page, value| {
        queue.index.load_ids(page, IdsRow::from_bytes(value)?)
    })
}

/// Invariant: no other row of the queue is loaded yet.
fn load_counters(queue: &mut Queue, row: CountersRow) {
    queue.counters = row.counters;
    queue.lanes.load_summary(row.lanes);
    queue.waiting = Waiting::new(queue.id, row.waiting);
    queue.throttle = Throttle::new(queue.id, row.throttle);
    queue.dedup = Dedup::new(queue.id, row.dedup);
    queue.retained = RetainedMessages::new(row.retained_generation);
}

fn load_leases(queue: &mut Queue, pack: u64, value: &Bytes) -> Result<(), DecodeError> {
    for run in LeasePack::from_bytes(value)?.runs(pack) {
        for (_, lease) in run.iter() {
            queue.lanes.load_leased(lease.seq)?;
            if !queue.index.load_leased(lease.seq) {
                return Err(DecodeError::Invalid("position of a lease"));
            }
        }
        queue.start_leases(run);
    }

    queue.leases.load_pack(pack);
    Ok(())
}

fn load_waiting(queues: &mut QueueMap, rows: &dyn RowSource) -> Result<(), LoadError> {
    for_each_row(rows, keys::ATTEMPTS, queues, |queue, seq, value| {
        let id = queue.index.find_id(seq).ok_or(DecodeError::Invalid("position of attempts"))?;
        queue.attempts.load(seq, id, AttemptsRow::from_bytes(value)?.0);
        Ok(())
    })?;

    for_each_row(rows, keys::PARKED, queues, |queue, seq, value| {
        queue.lanes.load_parked(seq)?;
        if !queue.index.load_leased(seq) {
            return Err(DecodeError::Invalid("position of a parked message"));
        }
        let is_purged = queue.is_purged(seq);
        queue.waiting.parked.load(seq, Parking::from_bytes(value)?, is_purged);
        Ok(())
    })?;

    scan_kind(rows, keys::DELAYS, &mut |mut key, value| {
        let delays = &mut queue_of(queues, &mut key)?.waiting.delays;
        delays.load(key.u32()?, TimestampMs(key.u64()?), DelayCountRow::from_bytes(value)?);
        key.end()
    })
}

/// Loads, for each queue, the shared row to which its next messages are appended (see
/// `packed_messages`).
fn load_open_packs(queues: &mut QueueMap, rows: &dyn RowSource) -> Result<(), LoadError> {
    let keys: Vec<Key> =
        queues.values().map(|queue| keys::pack(queue.id, open_pack_number(queue))).collect();
    let values = rows.get_many(&keys)?;

    for ((queue, key), value) in queues.values_mut().zip(&keys).zip(values) {
        if let Some(value) = value {
            let pack =
                MessagePack::from_bytes(&value).map_err(|error| LoadError::row(key, error))?;
            queue.open_pack = OpenPack::load(open_pack_number(queue), pack);
        }
    }
    Ok(())
}

fn open_pack_number(queue: &Queue) -> u64 {
    pack_of(queue.next_position(DEFAULT_LANE))
}

fn load_retained(queues: &mut QueueMap, rows: &dyn RowSource) -> Result<(), LoadError> {
    for_each_row(rows, keys::RETAINED_LANE, queues, |queue, lane, value| {
        queue.retained.load_lane(lane, RetainedLane::from_bytes(value)?)
    })?;

    for_each_row(rows, keys::RETAINED, queues, |queue, page, value| {
        for (start, end) in RangesRow::from_bytes(value)?.positions(page)? {
            queue.retained.load(start, end)?;
            queue.lanes.load_retained(start, end)?;
            queue.index.count_loaded_messages(page, end.minus(start));
        }
        Ok(())
    })
}

fn load_controls(queues: &mut QueueMap, rows: &dyn RowSource) -> Result<(), LoadError> {
    for_each_row(rows, keys::UNIQUE_KEY, queues, |queue, id, value| {
        queue.unique_keys.load(MessageId(id), &UniqueKeyRow::from_bytes(value)?);
        Ok(())
    })?;

    scan_kind(rows, keys::RATE_WINDOW, &mut |mut key, value| {
        queue_of(queues, &mut key)?.throttle.load_window(&RateWindow::from_bytes(value)?);
        Ok(())
    })?;

    scan_kind(rows, keys::SCHEDULE, &mut |mut key, value| {
        queue_of(queues, &mut key)?.schedules.load(Schedule::from_bytes(value)?);
        Ok(())
    })
}

fn load_transactions_and_events(
    queues: &mut QueueMap,
    rows: &dyn RowSource,
) -> Result<(), LoadError> {
    for_each_row(rows, keys::TRANSACTION_CHECK, queues, |queue, id, value| {
        queue.half_messages.put(MessageId(id), HalfMessage::from_bytes(value)?);
        Ok(())
    })?;

    for_each_row(rows, keys::TRANSACTION_OUTCOME, queues, |queue, number, value| {
        queue.half_messages.load_outcome(number, TransactionOutcome::from_bytes(value)?);
        Ok(())
    })?;

    scan_kind(rows, keys::EVENT_LOG, &mut |mut key, value| {
        queue_of(queues, &mut key)?.events = EventLog::from_bytes(value)?;
        key.end()
    })
}

/// Calls `load` with each row of a kind: its queue, the number in its key, and its value.
fn for_each_row(
    rows: &dyn RowSource,
    kind: u8,
    queues: &mut QueueMap,
    mut load: impl FnMut(&mut Queue, u64, &Bytes) -> Result<(), DecodeError>,
) -> Result<(), LoadError> {
    scan_kind(rows, kind, &mut |mut key, value| {
        let queue = queue_of(queues, &mut key)?;
        let number = key.u64()?;
        key.end()?;
        load(queue, number, value)
    })
}

fn queue_of<'a>(queues: &'a mut QueueMap, key: &mut Reader) -> Result<&'a mut Queue, DecodeError> {
    queues.get_mut(&QueueId::decode(key)?).ok_or(UNKNOWN_QUEUE)
}
