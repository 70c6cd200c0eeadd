//! The entry point of the state machine: implements [`Machine`], and dispatches each command to the
//! type that handles it (in the right column).
//!
//! ```text
//!  command ──> QueueMachine ── create, set attributes, delete ──────> itself, see `admin`
//!                   ├── send, receive, settle, purge, rewind, ... ──> Queue
//!                   ├── tick ───────────────────────────────────────> Ticker
//!                   ├── topics, subscriptions, publishes ───────────> TopicCommands
//!                   ├── redrives ───────────────────────────────────> Redrives
//!                   └── migrations to other shards ─────────────────> Migrator
//! ```

use std::slice;

use tercet_machine::{
    Context, Count as _, DenseKeyRange, Key, LoadError, Machine, Resumption, RowSource, Rows,
    ShardId, StoreFailure, TimeEvent, TimestampMs,
};

use crate::commands::command::{Command, NewMessage};
use crate::commands::due_work::DueWork;
use crate::commands::migration::MigrationMessage;
use crate::commands::outbox_record::{OutboxRecord, QueueRecord};
use crate::commands::topic_command::TopicCommand;
use crate::history::change_message::MessageChanger;
use crate::limits::{MAX_BATCH, MAX_REWIND_POSITIONS};
use crate::machine::state::QueueMachine;
use crate::model::delay::SetBack;
use crate::model::idempotency_key::IdempotencyKey;
use crate::model::ids::QueueId;
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::parts::dedup::DedupKey;
use crate::queue::receive::ReceiveOptions;
use crate::queue::state::Queue;
use crate::shard::state::Queues;
use crate::storage::keys;
use crate::timers::restore_preview::describe_suspended_work;
use crate::timers::tick::Ticker;
use crate::timers::turns::TeamTurns;
use crate::topic::state::Topics;
use crate::topic::subscribe::SubscriptionName;
use crate::transfer::local::Transfers;
use crate::transfer::route::Router;
use crate::transfer::tick_policy::NoPolicy;

impl QueueMachine {
    /// Applies a command to one queue. Refuses it if the queue is missing, deleted or migrated.
    fn apply_to(
        &mut self,
        id: QueueId,
        apply: impl FnOnce(&mut Queue) -> Result<Reply, Refusal>,
    ) -> Result<Reply, Refusal> {
        self.find_live(id)?;
        self.queues.change(id, apply).unwrap_or(Err(Refusal::QueueMissing))
    }

    /// The queues, for a command to the queue `id`. Refuses it if that is missing, deleted or
    /// migrated.
    fn queues_for(&mut self, id: QueueId) -> Result<&mut Queues, Refusal> {
        self.find_live(id)?;
        Ok(&mut self.queues)
    }

    /// Applies a command whose sizes are checked.
    fn dispatch(
        &mut self,
        context: &Context,
        command: Command,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let shard_capacity = self.queues.capacity().in_flight;
        match command {
            Command::CreateQueue { name, attributes, token } => {
                self.create_queue(context, name, attributes, token, rows)
            }
            Command::SetQueueAttributes { name, changes } => {
                self.set_attributes(context, &name, changes, rows)
            }
            Command::DeleteQueue { name } => self.delete_queue(context.now, &name, rows),
            Command::Send { queue, messages } => {
                self.queues_for(queue)?.send(context, queue, None, messages, rows)
            }
            Command::SendWithKey { queue, key, messages } => self.queues_for(queue)?.send(
                context,
                queue,
                Some(DedupKey::Send(key)),
                messages,
                rows,
            ),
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
                let awaited = self.migrations.awaited_below(queue);
                self.apply_to(queue, |queue| queue.settle(context, &settlements, awaited, rows))
            }
            Command::Purge { queue } => {
                let reply = self.apply_to(queue, |queue| {
                    Ok(Reply::Purged { messages: queue.purge(context.now, rows) })
                })?;
                self.migrator().record_purge(queue, rows);
                Ok(reply)
            }
            Command::Tick { items } => {
                let Self { queues, migrations, redrives, topics } = self;
                Ticker::new(queues, migrations, redrives, topics).tick(context, items, rows)
            }
            Command::Rewind { queue, to, positions } => {
                self.apply_to(queue, |queue| queue.rewind(context.now, to, &positions, rows))
            }
            Command::Confirm { queue, ids, is_commit } => {
                self.apply_to(queue, |queue| Ok(queue.confirm(context, &ids, is_commit, rows)))
            }
            Command::TakeTransactionChecks { queue, count } => {
                let count = usize::try_from(count).unwrap_or(usize::MAX);
                self.apply_to(queue, |queue| {
                    queue.take_transaction_checks(context.now, count, rows)
                })
            }
            Command::MigrateQueue { name, to } => {
                let has_running_redrive =
                    self.queues.id_of(&name).is_some_and(|id| self.redrives.is_running(id));
                self.migrator().start(context, &name, to, has_running_redrive, rows)
            }
            Command::CancelMigration { name } => self.migrator().cancel(context, &name, rows),
            Command::ChangeMessage { queue, change } => {
                MessageChanger::new(&mut self.queues, &self.migrations, queue, &change)
                    .apply(context, rows)
            }
            Command::PutSchedule { queue, schedule } => {
                self.put_schedule(context.now, queue, schedule, rows)
            }
            Command::DeleteSchedule { queue, name } => self
                .apply_to(queue, |queue| queue.delete_schedule(&name, rows).map(|()| Reply::Done)),
            Command::RunSchedule { queue, run } => {
                self.queues_for(queue)?.run_schedule(context, queue, run, rows)
            }
            Command::PauseSchedule { queue, name } => {
                self.queues_for(queue)?.pause_schedule(queue, &name, rows)
            }
            Command::ResumeSchedule { queue, name, revision, next } => {
                self.queues_for(queue)?.resume_schedule(queue, &name, revision, next, rows)
            }
            Command::Topic(command) => self.apply_topic_command(context, command, rows),
            Command::Merged { commands } => Ok(self.apply_merged(context, commands, rows)),
        }
    }

    /// Applies a command for topics, flows or redrives.
    fn apply_topic_command(
        &mut self,
        context: &Context,
        command: TopicCommand,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        match command {
            TopicCommand::Create { name, attributes, token } => {
                self.topic_commands().create_topic(context, name, attributes, token, rows)
            }
            TopicCommand::Set { name, changes } => {
                self.topic_commands().set_topic(context, &name, changes, rows)
            }
            TopicCommand::Delete { name } => {
                self.topic_commands().delete_topic(context, &name, rows)
            }
            TopicCommand::Subscribe { topic, name, attributes, notice } => {
                let name = SubscriptionName { topic: &topic, name: &name };
                self.topic_commands().subscribe(context, name, attributes, notice, rows)
            }
            TopicCommand::SetSubscription { topic, name, changes, notice } => {
                let name = SubscriptionName { topic: &topic, name: &name };
                self.topic_commands().set_subscription(context, name, changes, notice, rows)
            }
            TopicCommand::Unsubscribe { topic, name } => {
                let name = SubscriptionName { topic: &topic, name: &name };
                self.topic_commands().unsubscribe(context, name, rows)
            }
            TopicCommand::DropSubscription { queue } => {
                self.topic_commands().drop_subscription(context.now, queue, rows)
            }
            TopicCommand::Publish { topic, messages, options } => {
                self.topic_commands().publish(context, topic, &messages, &options, rows)
            }
            TopicCommand::PauseFlow { queue, is_paused } => {
                self.pause_flow(context.now, queue, is_paused, rows)
            }
            TopicCommand::Redrive { queue, options } => {
                let router = Router::new(&self.queues, &self.migrations);
                self.redrives.start(context, router, queue, options, rows)
            }
            TopicCommand::StopRedrive { queue, id } => {
                self.find_live(queue)?;
                self.redrives.stop(context, queue, &id, rows)
            }
        }
    }

    /// Applies a batch of commands, up to the first receive after which a further one would be
    /// pointless.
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
                    leased.increase(deliveries.len());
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

    /// Adds the keys of the rows that a send to the queue `id` may read.
    fn prefetch_send(
        &self,
        id: QueueId,
        key: Option<IdempotencyKey>,
        messages: &[NewMessage],
        keys: &mut Vec<Key>,
    ) {
        let Some(queue) = self.queues.get(id) else { return };
        if let Some(key) = key {
            queue.prefetch_dedup_key(&DedupKey::Send(key), keys);
        }
        queue.prefetch_dedup_ids(messages, keys);
    }
}

impl Machine for QueueMachine {
    type Command = Command;
    type Reply = Reply;
    type Record = QueueRecord;

    const DENSE_KEYS: Option<DenseKeyRange> = Some(keys::MESSAGES);
    const CAN_SET_TIME_BACK: bool = true;
    const RUNS_TIMERS_BEFORE_ACTIVATION: bool = true;

    fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        Self::from_rows(rows)
    }

    fn keys(&self, command: &Command, keys: &mut Vec<Key>) {
        match command {
            Command::Tick { items } => {
                for item in items {
                    item.keys(keys);
                    if let DueWork::Forward { lookup: Some(lookup), .. } = item
                        && let Some(target) = self.queues.get(lookup.queue)
                    {
                        target.prefetch_dedup_id(&lookup.group, &lookup.id, keys);
                    }
                }
            }
            Command::Rewind { queue, positions, .. } => {
                for seq in positions.iter().take(MAX_REWIND_POSITIONS) {
                    keys::prefetch_message(*queue, *seq, keys);
                }
            }
            Command::Confirm { queue, ids, .. } => {
                keys.extend(ids.iter().take(MAX_BATCH).map(|id| keys::half(*queue, *id)));
            }
            Command::ChangeMessage { queue, change } => change.keys(*queue, keys),
            Command::RunSchedule { queue, run } => {
                self.prefetch_send(*queue, None, slice::from_ref(&run.message), keys);
            }
            Command::Send { queue, messages } => self.prefetch_send(*queue, None, messages, keys),
            Command::SendWithKey { queue, key, messages } => {
                self.prefetch_send(*queue, Some(*key), messages, keys);
            }
            Command::ReceiveWithKey { queue, key, .. } => {
                if let Some(queue) = self.queues.get(*queue) {
                    queue.prefetch_dedup_key(&DedupKey::Receive(*key), keys);
                }
            }
            Command::Topic(TopicCommand::Publish { topic, messages, options }) => {
                Topics::prefetch_publish(&self.queues, *topic, messages, options, keys);
            }
            Command::Merged { commands } => {
                for command in commands.iter().take(MAX_BATCH) {
                    self.keys(command, keys);
                }
            }
            _ => {}
        }
    }

    fn apply(&mut self, context: &Context, command: Command, rows: &mut Rows) -> Reply {
        if let Err(refusal) = command.check_sizes() {
            return Reply::Refused(refusal);
        }
        self.dispatch(context, command, rows).unwrap_or_else(Reply::Refused)
    }

    fn save(&mut self, rows: &mut Rows) {
        self.queues.save(rows);
    }

    fn record_keys(&self, QueueRecord(record): &QueueRecord, keys: &mut Vec<Key>) {
        match record {
            OutboxRecord::Migration(MigrationMessage::DedupIds { target, ids }) => {
                let Some(queue) = self.queues.get(self.migrations.local_id(*target)) else {
                    return;
                };
                for id in ids {
                    queue.prefetch_dedup_key(&id.key, keys);
                }
            }
            OutboxRecord::Transfer(records) => {
                for record in records {
                    self.router().prefetch_transfer(record, keys);
                }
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
    ) -> Result<(), tercet_machine::RecordRejection> {
        let mut transfers = Transfers::new(&mut self.queues, &self.migrations);
        match record {
            OutboxRecord::Transfer(records) => {
                transfers.handle_record(context, source, records, &mut self.redrives, rows);
            }
            OutboxRecord::Accepted(accepted) => {
                for transfer in accepted {
                    transfers.finish_transfer(context, transfer, rows);
                }
            }
            OutboxRecord::Rejected { source, reason, body } => {
                transfers.undo_transfer(context, source, reason, body, &mut self.redrives, rows);
            }
            OutboxRecord::Directory(record) => self.handle_directory_record(context, record, rows),
            OutboxRecord::PeerRecovered {} => self.on_peer_recovered(context, source, rows),
            OutboxRecord::Probe {} => {}
            OutboxRecord::Migration(message) => {
                let handled = self.migrator().handle_message(context, source, message, rows);
                if let Some(deleted) = handled? {
                    self.redrives.forget(deleted, rows);
                }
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
        self.queues.apply_time_event(context.now, event, rows);

        if let TimeEvent::Accepted { set_back_ms } = event
            && set_back_ms > 0
        {
            let set_back = SetBack::new(context.now, set_back_ms);
            self.migrator().set_time_back(context.now, set_back, rows);
            self.redrives.set_time_back(context.now, rows);
        }
    }

    fn is_expiry_suspended(&self) -> bool {
        self.queues.has_suspended_work()
    }

    fn continue_from_copy(&mut self, context: &Context, resumption: Resumption, rows: &mut Rows) {
        self.resume_from_copy(context, resumption, rows);
    }

    fn activate(&mut self, context: &Context, rows: &mut Rows) {
        self.queues.end_restore(context.now, rows);
    }

    fn describe_activation(
        &self,
        rows: &dyn RowSource,
        now: TimestampMs,
    ) -> Result<Vec<String>, StoreFailure> {
        describe_suspended_work(&self.queues, &self.topics, rows, now)
    }
}
