//! The entry point of the state machine: implements [`Machine`], and dispatches each command to the
//! module that handles it (in the right column).
//!
//! ```text
//!  command ──> QueueMachine ── by name ──> create, set attributes, delete    shard::admin
//!                   ├── by id ──> send, receive, settle, purge, rewind, ...   send, receive, ...
//!                   ├── tick ───> the queues of its items                     tick
//!                   ├── topics ─> topics, subscriptions, redrives             topic::admin
//!                   └── migrations to other shards                            migration::source
//! ```

use tercet_machine::{
    Context, DenseKeyRange, Key, LoadError, Machine, Resumption, RowSource, Rows, ShardId,
    StoreFailure, TimeEvent, TimestampMs,
};

use crate::commands::command::{Command, NewMessage};
use crate::commands::due_work::DueWork;
use crate::commands::migration::MigrationMessage;
use crate::commands::outbox_record::{OutboxRecord, QueueRecord};
use crate::commands::topic_command::TopicCommand;
use crate::limits::{MAX_BATCH, MAX_REWIND_POSITIONS};
use crate::model::ids::QueueId;
use crate::model::queue_kind::QueueKind;
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::parts::dedup::DedupKey;
use crate::queue::receive::ReceiveOptions;
use crate::queue::state::Queue;
use crate::shard::state::QueueMachine;
use crate::storage::keys;
use crate::timers::turns::TeamTurns;
use crate::transfer::fan_out;
use crate::transfer::tick_policy::NoPolicy;

impl QueueMachine {
    /// Applies a command to one queue. Refuses it if the queue is missing, deleted or migrated.
    fn apply_to(
        &mut self,
        id: QueueId,
        apply: impl FnOnce(&mut Queue) -> Result<Reply, Refusal>,
    ) -> Result<Reply, Refusal> {
        self.live_queue(id).ok_or_else(|| self.refusal_for_missing(id))?;
        self.change_queue(id, apply).unwrap_or(Err(Refusal::QueueMissing))
    }

    pub(crate) fn send(
        &mut self,
        context: &Context,
        queue: QueueId,
        key: Option<DedupKey>,
        messages: Vec<NewMessage>,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        // Only a publish adds messages to the queue of a subscription.
        let is_named = |queue: &Queue| queue.kind == QueueKind::Named;
        Refusal::QueueMissing.unless(self.queues.get(&queue).is_none_or(is_named))?;
        let capacity = self.capacity();
        let reply =
            self.apply_to(queue, |queue| queue.send(context, key, messages, capacity, rows))?;
        self.renew_queue_ids(queue, rows);
        Ok(reply)
    }

    pub(crate) fn apply_command(
        &mut self,
        context: &Context,
        command: Command,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        command.check_sizes()?;
        self.dispatch(context, command, rows)
    }

    /// Applies a command whose sizes are checked.
    fn dispatch(
        &mut self,
        context: &Context,
        command: Command,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let shard_capacity = self.capacity().in_flight;
        match command {
            Command::CreateQueue { name, attributes, token } => {
                self.create_queue(context, name, attributes, token, rows)
            }
            Command::SetQueueAttributes { name, changes } => {
                self.set_attributes(context, &name, changes, rows)
            }
            Command::DeleteQueue { name } => self.delete_queue(context.now, &name, rows),
            Command::Send { queue, messages } => self.send(context, queue, None, messages, rows),
            Command::SendWithKey { queue, key, messages } => {
                self.send(context, queue, Some(DedupKey::Send(key)), messages, rows)
            }
            Command::ReceiveWithKey { queue, key, count, lease_ms } => {
                let options = ReceiveOptions { count: count as usize, lease_ms, shard_capacity };
                let key = DedupKey::Receive(key);
                self.apply_to(queue, |queue| queue.receive_with_key(context, key, options, rows))
            }
            Command::Receive { queue, count, lease_ms } => {
                let options = ReceiveOptions { count: count as usize, lease_ms, shard_capacity };
                self.apply_to(queue, |queue| queue.receive(context, options, rows))
            }
            Command::Settle { queue, settlements } => {
                let awaited = self.incoming_migration(queue).map(|it| it.awaited_below);
                self.apply_to(queue, |queue| queue.settle(context, &settlements, awaited, rows))
            }
            Command::Purge { queue } => {
                let purge = |queue: &mut Queue| {
                    Ok(Reply::Purged { messages: queue.purge(context.now, rows) })
                };
                let reply = self.apply_to(queue, purge)?;
                self.record_purge(queue, rows);
                Ok(reply)
            }
            Command::Tick { items } => self.tick(context, items, rows),
            Command::Rewind { queue, to, positions } => {
                self.apply_to(queue, |queue| queue.rewind(context.now, to, &positions, rows))
            }
            Command::Confirm { queue, ids, is_commit } => {
                self.apply_to(queue, |queue| Ok(queue.confirm(context, &ids, is_commit, rows)))
            }
            Command::TakeTransactionChecks { queue, count } => {
                let count = usize::try_from(count).unwrap_or(usize::MAX);
                let apply =
                    |queue: &mut Queue| queue.take_transaction_checks(context.now, count, rows);
                self.apply_to(queue, apply)
            }
            Command::MigrateQueue { name, to } => self.start_migration(context, &name, to, rows),
            Command::CancelMigration { name } => self.cancel_migration(context, &name, rows),
            Command::ChangeMessage { queue, change } => {
                self.change_message(context, queue, &change, rows)
            }
            Command::PutSchedule { queue, schedule } => {
                self.put_schedule(context, queue, schedule, rows)
            }
            Command::DeleteSchedule { queue, name } => self
                .apply_to(queue, |queue| queue.schedules.delete(&name, rows).map(|()| Reply::Done)),
            Command::RunSchedule { queue, run } => self.run_schedule(context, queue, run, rows),
            Command::PauseSchedule { queue, name } => self.pause_schedule(queue, &name, rows),
            Command::ResumeSchedule { queue, name, revision, next } => {
                self.resume_schedule(queue, &name, revision, next, rows)
            }
            Command::Topic(command) => self.apply_topic_command(context, command, rows),
            Command::Merged { commands } => Ok(self.apply_merged(context, commands, rows)),
        }
    }

    fn apply_merged(
        &mut self,
        context: &Context,
        commands: Vec<Command>,
        rows: &mut Rows,
    ) -> Reply {
        let mut replies = Vec::with_capacity(commands.len());
        let mut leased: usize = 0;
        for command in commands {
            let reply = self.dispatch(context, command, rows).unwrap_or_else(Reply::Refused);
            let is_last = match &reply {
                Reply::Empty => true,
                Reply::Received { deliveries, has_passed_over } => {
                    // A repeated receive gets as many messages as the first, whatever its count.
                    leased = leased.saturating_add(deliveries.len());
                    *has_passed_over || leased >= MAX_BATCH
                }
                _ => false,
            };
            replies.push(reply);
            if is_last {
                break;
            }
        }
        Reply::Merged { replies }
    }
}

impl Machine for QueueMachine {
    type Command = Command;
    type Reply = Reply;
    type Record = QueueRecord;

    const DENSE_KEYS: Option<DenseKeyRange> = Some(keys::MESSAGES);
    const CAN_SET_TIME_BACK: bool = true;
    const RUNS_TIMERS_WHILE_HELD: bool = true;

    fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        crate::load::load(rows)
    }

    fn keys(&self, command: &Command, keys: &mut Vec<Key>) {
        match command {
            Command::Tick { items } => {
                for item in items {
                    item.keys(keys);
                    if let DueWork::Forward { lookup: Some(lookup), .. } = item
                        && let Some(target) = self.queues.get(&lookup.queue)
                    {
                        target.prefetch_dedup_id(&lookup.group, &lookup.id, keys);
                    }
                }
            }
            Command::Rewind { queue, positions, .. } => {
                positions
                    .iter()
                    .take(MAX_REWIND_POSITIONS)
                    .for_each(|seq| keys::prefetch_message(*queue, *seq, keys));
            }
            Command::Confirm { queue, ids, .. } => {
                keys.extend(ids.iter().take(MAX_BATCH).map(|id| keys::half(*queue, *id)));
            }
            Command::ChangeMessage { queue, change } => change.keys(*queue, keys),
            Command::RunSchedule { queue, run } => {
                let messages = std::slice::from_ref(&run.message);
                self.queues.get(queue).inspect(|queue| queue.prefetch_dedup_ids(messages, keys));
            }
            Command::Send { queue, messages } => {
                self.queues.get(queue).inspect(|queue| queue.prefetch_dedup_ids(messages, keys));
            }
            Command::SendWithKey { queue, key, messages } => {
                if let Some(queue) = self.queues.get(queue) {
                    queue.dedup.prefetch_entry(&DedupKey::Send(*key), keys);
                    queue.prefetch_dedup_ids(messages, keys);
                }
            }
            Command::ReceiveWithKey { queue, key, .. } => {
                let key = DedupKey::Receive(*key);
                self.queues.get(queue).inspect(|queue| queue.dedup.prefetch_entry(&key, keys));
            }
            Command::Topic(TopicCommand::Publish { topic, messages, options }) => {
                self.prefetch_publish(*topic, messages, options, keys);
            }
            Command::Merged { commands } => {
                commands.iter().take(MAX_BATCH).for_each(|command| self.keys(command, keys));
            }
            _ => {}
        }
    }

    fn apply(&mut self, context: &Context, command: Command, rows: &mut Rows) -> Reply {
        self.apply_command(context, command, rows).unwrap_or_else(Reply::Refused)
    }

    fn save(&mut self, rows: &mut Rows) {
        for id in std::mem::take(&mut self.dirty) {
            let Some(queue) = self.queues.get_mut(&id) else { continue };
            queue.write(rows);
            queue.update_due_index(&mut self.due_queues);
            if queue.lanes.has_unpacked()
                && let Some(idle) = self.busy_queues.add(id)
                && let Some(idle) = self.queues.get_mut(&idle)
            {
                idle.lanes.pack();
            }
        }
    }

    fn record_keys(&self, QueueRecord(record): &QueueRecord, keys: &mut Vec<Key>) {
        match record {
            OutboxRecord::Migration(MigrationMessage::DedupIds { target, ids }) => {
                let renamed = self.incoming.iter().find(|(_, it)| it.forgotten_id == Some(*target));
                let target = renamed.map_or(*target, |(id, _)| *id);
                let Some(queue) = self.queues.get(&target) else { return };
                ids.iter().for_each(|id| queue.dedup.prefetch_entry(&id.key, keys));
            }
            OutboxRecord::Transfer(records) => {
                records.iter().for_each(|record| self.prefetch_transfer(record, keys));
            }
            OutboxRecord::Rejected { source, .. } => source.keys(keys),
            _ => {}
        }
    }

    fn deliver(
        &mut self,
        context: &Context,
        source: ShardId,
        QueueRecord(record): QueueRecord,
        rows: &mut Rows,
    ) -> Result<(), String> {
        match record {
            OutboxRecord::Transfer(records) => {
                for records in fan_out::by_queue(records) {
                    self.handle_transfers(context, source, records, rows);
                }
            }
            OutboxRecord::Accepted(transfers) => {
                for transfer in transfers {
                    self.finish_transfer(context, transfer, rows);
                }
            }
            OutboxRecord::Rejected { source, reason, body } => {
                self.undo_transfer(context, source, reason, body, rows);
            }
            OutboxRecord::Directory(record) => self.handle_directory_record(context, record, rows),
            OutboxRecord::PeerRecovered {} => self.on_peer_recovered(context, source, rows),
            OutboxRecord::Probe {} => {}
            OutboxRecord::Migration(message) => {
                return self.handle_migration_message(context, source, message, rows);
            }
        }
        Ok(())
    }

    fn due(&self, rows: &dyn RowSource, now: TimestampMs) -> Result<Option<Command>, StoreFailure> {
        self.next_tick(rows, now, &mut TeamTurns::default(), |_| "", &NoPolicy)
    }

    fn is_provisional(reply: &Reply) -> bool {
        *reply == Reply::Refused(Refusal::TopicChanged)
    }

    fn handle_time_event(&mut self, context: &Context, event: TimeEvent, rows: &mut Rows) {
        self.apply_time_event(context.now, event, rows);
    }

    fn is_held(&self) -> bool {
        self.has_held_work()
    }

    fn resume(&mut self, context: &Context, resumption: Resumption, rows: &mut Rows) {
        self.resume_from_copy(context, resumption, rows);
    }

    fn release(&mut self, context: &Context, rows: &mut Rows) {
        self.end_hold(context.now, rows);
    }

    fn describe_release(
        &self,
        rows: &dyn RowSource,
        now: TimestampMs,
    ) -> Result<Vec<String>, StoreFailure> {
        self.list_held_work(rows, now)
    }
}
