//! Rebuilds the state machine from its rows, for example when a replica starts.
//!
//! Loading reads no bodies and almost no rows of messages, so it is fast even with a long backlog.
//! It reads summaries instead: two rows for each page of 4096 messages, one with the positions that
//! are ready and one with the message ids (see `message_index`). It also reads the
//! unique keys, a row for each parked message, and the deduplication keys of the last five minutes. `keys` lists all kinds of rows.

use bytes::Bytes;
use tercet_machine::{
    DecodeError, Key, Layout, LoadError, Reader, RowSource, ShardId, TimestampMs, read_name,
    scan_kind,
};

use crate::model::attempts::AttemptsRow;
use crate::model::ids::{MessageId, QueueId, TopicId};
use crate::model::position::DEFAULT_LANE;
use crate::model::queue_kind::QueueKind;
use crate::model::redrive::{EarlierRedrives, RedriveJob};
use crate::model::schedule::Schedule;
use crate::model::subscription::{Subscription, SubscriptionEnd};
use crate::model::topic::{Topic, TopicDefinition};
use crate::parts::event_log::EventLog;
use crate::parts::half_messages::{HalfMessage, TransactionOutcome};
use crate::parts::in_flight::LeasePack;
use crate::parts::ready::lane::QueueLane;
use crate::parts::ready::message_index::{IdsRow, RangesRow};
use crate::parts::retained::RetainedLane;
use crate::parts::throttle::windows::RateWindow;
use crate::parts::unique_keys::UniqueKeyRow;
use crate::parts::waiting::delays::DelayCountRow;
use crate::parts::waiting::parked::Parking;
use crate::queue::rows::{CountersRow, QueueDefinition};
use crate::queue::state::{Queue, Usage};
use crate::shard::migrations::{IncomingMigration, OutgoingMigration};
use crate::shard::state::{MachineRow, QueueMachine};
use crate::storage::keys::{self, pack_of};
use crate::storage::packed_messages::{MessagePack, OpenPack};

/// Errors: the store failed, or a row is damaged or was written by a newer release.
pub(crate) fn load(rows: &dyn RowSource) -> Result<QueueMachine, LoadError> {
    let mut machine = QueueMachine { row: MachineRow::read(rows)?, ..QueueMachine::default() };
    load_topics_and_redrives(&mut machine, rows)?;
    load_migrations(&mut machine, rows)?;
    load_queues(&mut machine, rows)?;
    for_each_row(rows, keys::READY, &mut machine, |queue, page, value| {
        let ranges = queue.index.load_ready(page, &RangesRow::from_bytes(value)?)?;
        ranges.into_iter().try_for_each(|range| queue.lanes.load_ready(range))
    })?;
    for_each_row(rows, keys::IDS, &mut machine, |queue, page, value| {
        queue.index.load_ids(page, IdsRow::from_bytes(value)?)
    })?;
    for_each_row(rows, keys::LEASES, &mut machine, load_leases)?;
    load_waiting(&mut machine, rows)?;
    load_retained(&mut machine, rows)?;
    load_transactions_and_events(&mut machine, rows)?;
    load_controls(&mut machine, rows)?;
    load_open_packs(&mut machine, rows)?;
    for id in machine.incoming.keys() {
        if !machine.queues.contains_key(id) {
            return Err(LoadError::row(&keys::incoming_migration(*id), UNKNOWN_QUEUE));
        }
    }
    for queue in machine.queues.values_mut() {
        queue.load_limits();
        queue.lanes.finish_loading(machine.incoming.contains_key(&queue.id));
        queue.retained.finish_loading();
        queue.dedup.load_index(rows)?;
        queue.apply_group_batches();
        queue.lanes.pack();
        queue.update_due_index(&mut machine.due_queues);
        machine.usage.replace(Usage::default(), queue.usage());
    }
    Ok(machine)
}

const UNKNOWN_QUEUE: DecodeError = DecodeError::Invalid("queue of a row");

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

fn load_waiting(machine: &mut QueueMachine, rows: &dyn RowSource) -> Result<(), LoadError> {
    for_each_row(rows, keys::ATTEMPTS, machine, |queue, seq, value| {
        let id = queue.index.find_id(seq).ok_or(DecodeError::Invalid("position of attempts"))?;
        queue.attempts.load(seq, id, AttemptsRow::from_bytes(value)?.0);
        Ok(())
    })?;
    for_each_row(rows, keys::PARKED, machine, |queue, seq, value| {
        queue.lanes.load_parked(seq)?;
        if !queue.index.load_leased(seq) {
            return Err(DecodeError::Invalid("position of a parked message"));
        }
        let is_purged = queue.is_purged(seq);
        queue.waiting.parked.load(seq, Parking::from_bytes(value)?, is_purged);
        Ok(())
    })?;
    scan_kind(rows, keys::DELAYS, &mut |mut key, value| {
        let delays = &mut queue_of(machine, &mut key)?.waiting.delays;
        delays.load(key.u32()?, TimestampMs(key.u64()?), DelayCountRow::from_bytes(value)?);
        key.end()
    })
}

/// Loads, for each queue, the shared row to which its next messages are appended (see
/// `packed_messages`).
fn load_open_packs(machine: &mut QueueMachine, rows: &dyn RowSource) -> Result<(), LoadError> {
    let open_pack_number = |queue: &Queue| pack_of(queue.next_position(DEFAULT_LANE));
    let keys: Vec<Key> = machine
        .queues
        .values()
        .map(|queue| keys::pack(queue.id, open_pack_number(queue)))
        .collect();
    let values = rows.get_many(&keys)?;
    for ((queue, key), value) in machine.queues.values_mut().zip(&keys).zip(values) {
        if let Some(value) = value {
            let pack =
                MessagePack::from_bytes(&value).map_err(|error| LoadError::row(key, error))?;
            queue.open_pack = OpenPack::load(open_pack_number(queue), pack);
        }
    }
    Ok(())
}

fn load_retained(machine: &mut QueueMachine, rows: &dyn RowSource) -> Result<(), LoadError> {
    for_each_row(rows, keys::RETAINED_LANE, machine, |queue, lane, value| {
        queue.retained.load_lane(lane, RetainedLane::from_bytes(value)?)
    })?;
    for_each_row(rows, keys::RETAINED, machine, |queue, page, value| {
        for (start, end) in RangesRow::from_bytes(value)?.positions(page)? {
            queue.retained.load((start, end))?;
            queue.lanes.load_retained((start, end))?;
            queue.index.count_loaded_messages(page, end.saturating_sub(start));
        }
        Ok(())
    })
}

fn load_controls(machine: &mut QueueMachine, rows: &dyn RowSource) -> Result<(), LoadError> {
    for_each_row(rows, keys::UNIQUE_KEY, machine, |queue, id, value| {
        queue.unique_keys.load(MessageId(id), &UniqueKeyRow::from_bytes(value)?);
        Ok(())
    })?;
    scan_kind(rows, keys::RATE_WINDOW, &mut |mut key, value| {
        queue_of(machine, &mut key)?.throttle.load_window(&RateWindow::from_bytes(value)?);
        Ok(())
    })?;
    scan_kind(rows, keys::SCHEDULE, &mut |mut key, value| {
        queue_of(machine, &mut key)?.schedules.load(Schedule::from_bytes(value)?);
        Ok(())
    })
}

fn load_transactions_and_events(
    machine: &mut QueueMachine,
    rows: &dyn RowSource,
) -> Result<(), LoadError> {
    for_each_row(rows, keys::TRANSACTION_CHECK, machine, |queue, id, value| {
        queue.half_messages.put(MessageId(id), HalfMessage::from_bytes(value)?);
        Ok(())
    })?;
    for_each_row(rows, keys::TRANSACTION_OUTCOME, machine, |queue, number, value| {
        queue.half_messages.load_outcome(number, TransactionOutcome::from_bytes(value)?);
        Ok(())
    })?;
    scan_kind(rows, keys::EVENT_LOG, &mut |mut key, value| {
        queue_of(machine, &mut key)?.events = EventLog::from_bytes(value)?;
        key.end()
    })
}

fn load_queues(machine: &mut QueueMachine, rows: &dyn RowSource) -> Result<(), LoadError> {
    scan_kind(rows, keys::DEFINITION, &mut |mut key, value| {
        let id = QueueId::decode(&mut key)?;
        let definition = QueueDefinition::from_bytes(value)?;
        let is_cut_over = machine.redirect_by_id(id).is_some();
        let is_not_open_yet = machine.incoming.get(&id).is_some_and(|migration| !migration.is_open);
        let subscription = machine.topics.subscriptions.get(&id);
        let kind = match subscription {
            Some(subscription) => subscription.attributes.queue_kind(),
            None if machine.topics.by_id.contains_key(&TopicId(id.0)) => QueueKind::Topic,
            None => QueueKind::Named,
        };
        let end = subscription.and_then(|subscription| subscription.end);
        let has_name = !definition.is_deleted && !is_cut_over && !is_not_open_yet;
        if has_name && kind == QueueKind::Named {
            machine.names.insert(definition.name.clone(), id);
        }
        let migration =
            machine.outgoing.get(&definition.name).filter(|migration| migration.queue == id);
        let dedup_copy_target = migration.and_then(OutgoingMigration::dedup_copy_target);
        let queue =
            Queue { is_cut_over, dedup_copy_target, kind, end, ..Queue::new(id, definition) };
        machine.queues.insert(id, queue);
        key.end()
    })?;
    scan_kind(rows, keys::COUNTERS, &mut |mut key, value| {
        queue_of(machine, &mut key)?.load_counters(CountersRow::from_bytes(value)?);
        key.end()
    })?;
    for_each_row(rows, keys::LANE, machine, |queue, lane, value| {
        queue.lanes.load(lane, &QueueLane::from_bytes(value)?)
    })
}

/// Loads the migrations. Call it before `load_queues`, since a migration decides whether a name
/// resolves to a queue.
fn load_migrations(machine: &mut QueueMachine, rows: &dyn RowSource) -> Result<(), LoadError> {
    scan_kind(rows, keys::OUTGOING_MIGRATION, &mut |_, value| {
        let migration = OutgoingMigration::from_bytes(value)?;
        machine.outgoing.insert(migration.name.clone(), migration);
        Ok(())
    })?;
    scan_kind(rows, keys::LOCATED, &mut |key, value| {
        machine.located.insert(read_name(key)?, ShardId::from_bytes(value)?);
        Ok(())
    })?;
    scan_kind(rows, keys::INCOMING_MIGRATION, &mut |mut key, value| {
        let migration = IncomingMigration::from_bytes(value)?;
        machine.incoming.insert(QueueId::decode(&mut key)?, migration);
        key.end()
    })
}

/// Loads topics, subscriptions and redrives. Call it before `load_queues`, which must not register
/// the queue of a subscription under its name.
fn load_topics_and_redrives(
    machine: &mut QueueMachine,
    rows: &dyn RowSource,
) -> Result<(), LoadError> {
    const UNKNOWN_TOPIC: DecodeError = DecodeError::Invalid("topic of a row");
    let topics = &mut machine.topics;
    scan_kind(rows, keys::TOPIC, &mut |mut key, value| {
        let id = TopicId::decode(&mut key)?;
        let topic = Topic::new(TopicDefinition::from_bytes(value)?);
        topics.names.insert(topic.definition.name.clone(), id);
        topics.by_id.insert(id, topic);
        key.end()
    })?;
    scan_kind(rows, keys::SUBSCRIPTION, &mut |mut key, value| {
        let queue = QueueId::decode(&mut key)?;
        let subscription = Subscription::from_bytes(value)?;
        if subscription.end != Some(SubscriptionEnd::WhenDrained) {
            let topic = topics.by_id.get_mut(&subscription.topic).ok_or(UNKNOWN_TOPIC)?;
            topic.subscriptions.insert(subscription.name.clone(), queue);
        }
        topics.subscriptions.insert(queue, subscription);
        key.end()
    })?;
    let earlier = &mut machine.earlier_redrives;
    scan_kind(rows, keys::EARLIER_REDRIVES, &mut |mut key, value| {
        earlier.insert(QueueId::decode(&mut key)?, EarlierRedrives::from_bytes(value)?.0);
        key.end()
    })?;
    let redrives = &mut machine.redrives;
    scan_kind(rows, keys::REDRIVE, &mut |mut key, value| {
        redrives.insert(QueueId::decode(&mut key)?, RedriveJob::from_bytes(value)?);
        key.end()
    })
}

/// Calls `load` with each row of a kind: its queue, the number in its key, and its value.
fn for_each_row(
    rows: &dyn RowSource,
    kind: u8,
    machine: &mut QueueMachine,
    mut load: impl FnMut(&mut Queue, u64, &Bytes) -> Result<(), DecodeError>,
) -> Result<(), LoadError> {
    scan_kind(rows, kind, &mut |mut key, value| {
        let queue = queue_of(machine, &mut key)?;
        let number = key.u64()?;
        key.end()?;
        load(queue, number, value)
    })
}

fn queue_of<'a>(
    machine: &'a mut QueueMachine,
    key: &mut Reader,
) -> Result<&'a mut Queue, DecodeError> {
    machine.queues.get_mut(&QueueId::decode(key)?).ok_or(UNKNOWN_QUEUE)
}
