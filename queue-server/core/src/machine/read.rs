//! The queries about queues, their migrations and their timers. They change nothing. For a current
//! result, the caller reads on the leader, or on a replica that has caught up.

use std::collections::BTreeMap;

use tercet_machine::{RowSource, ShardId, StoreFailure, TimestampMs};

use crate::commands::command::{Command, NewMessage};
use crate::machine::state::QueueMachine;
use crate::migration::phases::{IncomingMigration, OutgoingMigration};
use crate::model::attributes::Attributes;
use crate::model::flow::Flow;
use crate::model::ids::{DeliveryNumber, QueueId};
use crate::model::redrive::RedriveJob;
use crate::model::refusal::Refusal;
use crate::model::schedule::Schedule;
use crate::queue::state::Queue;
use crate::queue::status::QueueStatus;
use crate::timers::turns::TeamTurns;
use crate::timers::work_finder::WorkFinder;
use crate::transfer::tick_policy::TickPolicy;

impl QueueMachine {
    /// The id of the queue `name`.
    #[must_use]
    pub fn queue_id(&self, name: &str) -> Option<QueueId> {
        self.queues.id_of(name)
    }

    /// The id of the queue `name` if it is being migrated here and cannot be used yet.
    #[must_use]
    pub fn incoming_queue_id(&self, name: &str) -> Option<QueueId> {
        self.migrations.incoming_queue_id(&self.queues, name)
    }

    /// Whether a topic or a queue has this id. The queue may be deleted and not erased yet.
    #[must_use]
    pub fn has_id(&self, id: u32) -> bool {
        self.queues.get(QueueId(id)).is_some()
    }

    /// The shard to which the queue `name` was migrated.
    #[must_use]
    pub fn migrated_to(&self, name: &str) -> Option<ShardId> {
        self.migrations.redirect(name).map(|migration| migration.to)
    }

    /// The id that the queue `name` had here before it was migrated to another shard.
    #[must_use]
    pub fn migrated_queue_id(&self, name: &str) -> Option<QueueId> {
        self.migrations.redirect(name).map(|migration| migration.queue)
    }

    /// The last migration of the queue `name` to another shard.
    #[must_use]
    pub fn outgoing_migration(&self, name: &str) -> Option<&OutgoingMigration> {
        self.migrations.outgoing(name)
    }

    /// Messages that a running migration has not sent yet.
    #[must_use]
    pub fn messages_left_to_migrate(&self, name: &str) -> u64 {
        match self.migrations.outgoing(name) {
            Some(migration) if migration.phase.is_running() => {
                self.queues.get(migration.queue).map_or(0, Queue::count)
            }
            _ => 0,
        }
    }

    /// The migration of a queue to this shard, until all messages have arrived.
    #[must_use]
    pub fn incoming_migration(&self, queue: QueueId) -> Option<IncomingMigration> {
        self.migrations.incoming(queue)
    }

    /// Whether the messages of the queue `name` may be partly here, and partly in another shard or
    /// on their way.
    #[must_use]
    pub fn is_split_by_migration(&self, name: &str) -> bool {
        let outgoing = self.outgoing_migration(name).map(|migration| migration.phase);
        let is_leaving = outgoing.is_some_and(|phase| phase.is_running() && phase.is_cut_over());
        // The source may have sent everything before the target has opened the queue.
        let queue = self.migrations.named_or_incoming(&self.queues, name);
        is_leaving || queue.is_some_and(|queue| self.migrations.incoming(queue).is_some())
    }

    /// All queues, sorted by name.
    pub fn queue_names(&self) -> impl Iterator<Item = (QueueId, &str)> {
        self.queues.names().iter().map(|(name, id)| (*id, name.as_str()))
    }

    /// The attributes of a queue.
    #[must_use]
    pub fn attributes(&self, queue: QueueId) -> Option<&Attributes> {
        self.queues.live(queue).map(Queue::attributes)
    }

    /// The local queues that have the queue `name` as their dead-letter queue, sorted by name.
    #[must_use]
    pub fn dead_letter_sources(&self, name: &str) -> Vec<QueueId> {
        let ids = self.queues.names().values().copied();
        ids.filter(|id| self.attributes(*id).and_then(Attributes::dead_letter_queue) == Some(name))
            .collect()
    }

    /// The status of a queue. Reads no rows.
    #[must_use]
    pub fn status(&self, queue: QueueId) -> Option<QueueStatus> {
        let arriving = self.migrations.incoming(queue).map_or(0, |migration| migration.left);
        Some(QueueStatus::of(self.queues.live(queue)?, arriving))
    }

    /// The names of the queues and subscriptions whose books do not balance, which would be a bug.
    /// Queues that a migration has yet to fill are left out.
    #[must_use]
    pub fn unbalanced_queues(&self) -> Vec<&str> {
        let ids = self.queues.names().values().copied().chain(self.topics.subscription_queues());
        ids.filter(|id| self.migrations.incoming(*id).is_none())
            .filter_map(|id| self.queues.live(id))
            .filter(|queue| queue.totals().entered() != queue.accounted_for())
            .map(Queue::name)
            .collect()
    }

    /// Whether a receive would return something. If not, the caller need not propose the receive.
    #[must_use]
    pub fn has_ready(&self, queue: QueueId) -> bool {
        self.ready(queue).is_some_and(|ready| ready > 0)
    }

    /// How long the earliest lease, delay, backoff or schedule of each queue has been over at
    /// `now`, in milliseconds. Subscriptions count towards their topic.
    #[must_use]
    pub fn timer_lags(&self, now: TimestampMs) -> BTreeMap<String, u64> {
        let mut lags: BTreeMap<String, u64> = BTreeMap::new();
        for queue in self.queues.iter_live() {
            let lag = lags.entry(queue.topic_name().to_owned()).or_default();
            *lag = queue.next_timer().map_or(0, |due| now.since(due)).max(*lag);
        }
        lags
    }

    /// When the retention ends for a message that was enqueued at this time.
    #[must_use]
    pub fn expiry(&self, queue: QueueId, enqueued: TimestampMs) -> Option<TimestampMs> {
        self.queues.live(queue).map(|queue| queue.expiry(enqueued))
    }

    /// How many messages have expired or were given up by a subscription, counted back from `now`
    /// to the last gap of [`crate::limits::RECENT_EXPIRY_MS`].
    #[must_use]
    pub fn recently_expired(&self, queue: QueueId, now: TimestampMs) -> u64 {
        self.queues.live(queue).map_or(0, |queue| queue.recently_expired(now))
    }

    /// Whether a receive would be refused with `TooManyLeased`.
    #[must_use]
    pub fn is_at_in_flight_limit(&self, queue: QueueId) -> bool {
        let queue = self.queues.live(queue);
        queue.is_some_and(|queue| self.queues.in_flight_capacity(queue) == 0 && queue.ready() > 0)
    }

    /// Whether this delivery is leased to a consumer.
    #[must_use]
    pub fn is_in_flight(&self, queue: QueueId, receipt: DeliveryNumber) -> bool {
        let lease = self.queues.live(queue).and_then(|queue| queue.parts().leases.get(receipt));
        lease.is_some_and(|lease| !lease.is_in_transit)
    }

    /// Whether a tick has yet to end a lease or a backoff that was over at `now`, or to move a dead
    /// letter.
    #[must_use]
    pub fn has_due_lease(&self, queue: QueueId, now: TimestampMs) -> bool {
        self.queues.live(queue).is_some_and(|queue| queue.has_due_lease(now))
    }

    /// How many messages one receive could return now. Returns `None` if the queue was deleted or
    /// migrated.
    #[must_use]
    pub fn ready(&self, queue: QueueId) -> Option<u64> {
        self.queues
            .live(queue)
            .map(|queue| queue.ready().min(self.queues.in_flight_capacity(queue)))
    }

    /// When [`tercet_machine::Machine::due`] has to be called next. `TimestampMs(0)` means now, and
    /// `None` means that no work is scheduled.
    #[must_use]
    pub fn next_due(&self) -> Option<TimestampMs> {
        if self.migrations.sending().next().is_some() {
            return Some(TimestampMs(0));
        }

        let redrives = self.redrives.due_times().map(|(_, due)| due);
        let queues = self.queues.due().first().map(|(due, _)| *due);
        queues.into_iter().chain(redrives).min()
    }

    /// The first time after `now` at which a tick or a schedule has work. A queue with earlier work
    /// counts only with its schedules. Retries of blocked dead letters do not count.
    #[must_use]
    pub fn next_due_after(&self, now: TimestampMs) -> Option<TimestampMs> {
        let later_queues = self.queues.due().range((now.plus(1), QueueId(0))..);
        let queues = later_queues.filter_map(|(_, id)| self.queues.get(*id)?.next_progress());

        let redrives = self.redrives.due_times().map(|(_, due)| due);
        let schedules = self.queues.iter().flat_map(|queue| queue.parts().schedules.iter());
        let others = redrives.chain(schedules.filter_map(Schedule::due)).filter(|due| *due > now);
        queues.chain(others).min()
    }

    /// The next tick, or `None` if nothing is due at `now`. `team_of` gives the team of a queue or
    /// topic by its name. Errors: the store failed, or a row is damaged.
    pub fn next_tick<'a>(
        &self,
        rows: &dyn RowSource,
        now: TimestampMs,
        turns: &mut TeamTurns,
        team_of: impl Fn(&str) -> &'a str,
        policy: &dyn TickPolicy,
    ) -> Result<Option<Command>, StoreFailure> {
        let Self { queues, migrations, redrives, topics } = self;
        WorkFinder::new(queues, migrations, redrives, topics, rows, now, policy)
            .into_tick(turns, team_of)
    }

    /// Whether the end of the retention makes dead letters of all messages of a queue, and deletes
    /// none.
    #[must_use]
    pub fn keeps_expired_messages(&self, id: QueueId) -> bool {
        self.queues
            .live(id)
            .is_some_and(|queue| queue.expires_to_dead_letters() && !queue.has_expired_arrivals())
    }

    /// The last ten redrives of a queue, newest first.
    pub fn redrives_of(&self, queue: QueueId) -> impl Iterator<Item = &RedriveJob> {
        self.redrives.of(queue)
    }

    /// The flow out of a queue, or out of the queue of a subscription.
    #[must_use]
    pub fn flow_of(&self, id: QueueId) -> Option<Flow<'_>> {
        self.queues.flow_of(id, self.topics.subscription(id))
    }

    /// All flows, each with the queue in which its messages wait.
    pub fn flows(&self) -> impl Iterator<Item = (QueueId, Flow<'_>)> {
        self.queues.iter().filter_map(|queue| Some((queue.id(), self.flow_of(queue.id())?)))
    }

    /// The number of half messages of `queue` that are still undecided `overdue_ms` after their
    /// first check was due, whether or not a producer has taken that check.
    #[must_use]
    pub fn overdue_half_messages(&self, queue: QueueId, now: TimestampMs, overdue_ms: u64) -> u64 {
        self.queues
            .live(queue)
            .map_or(0, |queue| queue.parts().half_messages.count_overdue(now, overdue_ms))
    }

    /// When the next transaction check of `queue` is due.
    #[must_use]
    pub fn next_transaction_check(&self, queue: QueueId) -> Option<TimestampMs> {
        let queue =
            self.queues.live(queue).filter(|queue| queue.attributes().transaction.is_some())?;
        queue.parts().half_messages.next_check()
    }

    /// The schedules of a queue, by name.
    pub fn schedules(&self, queue: QueueId) -> impl Iterator<Item = &Schedule> {
        self.queues.live(queue).into_iter().flat_map(|queue| queue.parts().schedules.iter())
    }

    /// The queues with a schedule that is due at `now`, with their names.
    pub fn queues_with_due_schedules(
        &self,
        now: TimestampMs,
    ) -> impl Iterator<Item = (QueueId, &str)> {
        self.queues.with_due_schedules(now).map(|queue| (queue.id(), queue.name()))
    }

    /// Checks the size of a message that a schedule would send. Refuses: as a send of it.
    pub fn check_scheduled_size(
        &self,
        queue: QueueId,
        message: &NewMessage,
    ) -> Result<(), Refusal> {
        let Some(attributes) = self.attributes(queue) else { return Ok(()) };
        message.check_body(attributes.max_message_bytes)
    }

    /// The schedule `name` of a queue. Refuses: `QueueMissing`, `QueueMigrated`, `ScheduleMissing`.
    pub fn find_schedule(&self, id: QueueId, name: &str) -> Result<&Schedule, Refusal> {
        self.find_live(id)?;
        self.queues.find_schedule(id, name)
    }
}
