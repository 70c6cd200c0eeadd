//! Runs on the leader, and selects the items of the next *tick*: the command that does all work
//! that depends on time (see `due_work`). This only reads the state; `tick` applies the items. A
//! tick that is lost or repeated does no harm.
//!
//! A tick has a budget of messages. Each level divides its part among those below it that have
//! work, and what one does not use goes to the next:
//!
//! ```text
//!  tick ──> teams ──> their queues ──> kinds of work ──> lanes, that is, tenants and groups
//! ```
//!
//! If there are too many teams or queues for that, they take `turns`.

use std::collections::BTreeMap;

use tercet_machine::{Count as _, RowSource, StoreFailure, TimestampMs};

use crate::collections::shares::{share_of, with_number_left};
use crate::commands::command::Command;
use crate::commands::due_work::DueWork;
use crate::history::ages::last_match;
use crate::limits::{
    MAX_CHECKED_DELAYS, MAX_CORRECTED_DELAYS, MAX_LANES_PER_TURN, MAX_TICK_DEDUP_IDS,
    MAX_TICK_ERASES, MAX_TICK_EVENT_ERASES, MAX_TICK_LANE_STEPS, MAX_TICK_MIGRATIONS,
    MAX_TICK_REDRIVES, MIN_TICK_SHARE, tick_budget,
};
use crate::migration::batch::next_migration_batch;
use crate::migration::phases::OutgoingMigration;
use crate::migration::state::Migrations;
use crate::model::address::BlockedReason;
use crate::model::delay::DelayKey;
use crate::model::ids::QueueId;
use crate::model::redrive::RedriveJob;
use crate::parts::waiting::delays::DelayCorrection;
use crate::queue::due_times::WorkKind;
use crate::queue::state::{Queue, QueueParts};
use crate::shard::body_reader::BodyReader;
use crate::shard::state::Queues;
use crate::storage::keys::DedupPack;
use crate::timers::turns::TeamTurns;
use crate::topic::state::Topics;
use crate::transfer::redrive_job::Redrives;
use crate::transfer::route::Router;
use crate::transfer::tick_policy::TickPolicy;

/// The most items that [`WorkFinder::expired_in_lane`] returns.
const EXPIRY_ITEMS_PER_LANE: usize = 2;

/// Builds one tick.
pub(crate) struct WorkFinder<'a> {
    queues: &'a Queues,
    redrives: &'a Redrives,
    topics: &'a Topics,
    router: Router<'a>,
    rows: &'a dyn RowSource,
    now: TimestampMs,
    policy: &'a dyn TickPolicy,
    bodies: BodyReader<'a>,
    /// The migrations that have something to send.
    migrations: BTreeMap<QueueId, &'a OutgoingMigration>,
    items: Vec<DueWork>,
    /// How much of the budget the items take.
    spent: usize,
    /// How many queues have items of each kind.
    served: BTreeMap<WorkKind, usize>,
    /// The deduplication keys in the packs of `items`.
    dedup_ids: usize,
}

impl<'a> WorkFinder<'a> {
    pub(crate) fn new(
        queues: &'a Queues,
        migrations: &'a Migrations,
        redrives: &'a Redrives,
        topics: &'a Topics,
        rows: &'a dyn RowSource,
        now: TimestampMs,
        policy: &'a dyn TickPolicy,
    ) -> Self {
        Self {
            queues,
            redrives,
            topics,
            router: Router::new(queues, migrations),
            rows,
            now,
            policy,
            bodies: BodyReader::new(rows),
            migrations: migrations
                .sending()
                .map(|migration| (migration.queue, migration))
                .collect(),
            items: Vec::new(),
            spent: 0,
            served: BTreeMap::new(),
            dedup_ids: 0,
        }
    }

    /// See [`crate::QueueMachine::next_tick`].
    pub(crate) fn into_tick<'t>(
        mut self,
        turns: &mut TeamTurns,
        team_of: impl Fn(&str) -> &'t str,
    ) -> Result<Option<Command>, StoreFailure> {
        let due = self.due_queues().into_iter().filter_map(|(id, due)| {
            let queue = self.queues.get(id)?;
            let payer = self.topics.subscriber_of(queue).unwrap_or(queue.topic_name());
            Some((id, team_of(payer), due))
        });
        let teams = turns.begin_round(due);

        for ((team, queues), teams_left) in with_number_left(teams) {
            let end_of_team = self.spent.plus(self.share(tick_budget(), teams_left));
            for (queue, queues_left) in with_number_left(queues) {
                let share = self.share(end_of_team, queues_left);
                if share == 0 {
                    break;
                }
                if self.serve(queue, share)? {
                    turns.end_turn(&team, queue);
                }
            }
        }

        if self.items.is_empty() {
            return Ok(None);
        }
        Ok(Some(Command::Tick { items: self.items }))
    }

    /// The queues with work, and when that became due.
    fn due_queues(&self) -> BTreeMap<QueueId, TimestampMs> {
        let timers = self.queues.due().range(..=(self.now, QueueId(u32::MAX)));
        let redrives = self.redrives.due_times();
        let migrations = self.migrations.iter().map(|(id, it)| (*id, it.changed.min(self.now)));
        // Work that is due "at once" has the time 0. It counts as having become due just now,
        // because `turns` orders the queues that had no work before by this time.
        let timers = timers.map(|(due, id)| (*id, if due.0 == 0 { self.now } else { *due }));
        timers.chain(redrives).chain(migrations).filter(|(_, due)| *due <= self.now).collect()
    }

    /// The part for the first of `parties`, which may together spend the budget up to `end`.
    fn share(&self, end: usize, parties: usize) -> usize {
        let left = end.saturating_sub(self.spent);
        share_of(left, parties).max(MIN_TICK_SHARE).min(left)
    }

    /// The kinds of work of a queue that are due, and whose limits this tick has not reached.
    fn due_kinds(&self, queue: &Queue) -> Vec<WorkKind> {
        let mut kinds: Vec<WorkKind> =
            queue.due_times().filter(|(_, due)| *due <= self.now).map(|(kind, _)| kind).collect();
        let redrive = self.redrives.last(queue.id()).and_then(RedriveJob::due);
        if redrive.is_some_and(|due| due <= self.now) {
            kinds.push(WorkKind::Redrive);
        }
        if self.migrations.contains_key(&queue.id()) {
            kinds.push(WorkKind::Migration);
        }

        // After an outage a message may be past both ages. It is a dead letter, and is not lost.
        if kinds.contains(&WorkKind::DeadLettersByAge) {
            kinds.retain(|kind| *kind != WorkKind::Expire);
        }
        kinds.retain(|kind| {
            self.served.get(kind).is_none_or(|count| *count < max_queues_per_tick(*kind))
        });
        kinds.sort_unstable();
        kinds
    }

    /// Adds items of a queue for about `share` messages. Returns whether it has got any.
    fn serve(&mut self, id: QueueId, share: usize) -> Result<bool, StoreFailure> {
        let Some(queue) = self.queues.get(id) else { return Ok(false) };
        let before = self.spent;
        for (kind, kinds_left) in with_number_left(self.due_kinds(queue)) {
            let left = before.plus(share).saturating_sub(self.spent);
            let mut items = self.find(kind, queue, share_of(left, kinds_left).max(1))?;
            self.block_unless_admitted(id, kind, &mut items)?;

            if !items.is_empty() {
                self.served.entry(kind).or_default().increase(1);
            }

            self.spent = items.iter().map(DueWork::cost).fold(self.spent, usize::plus);
            self.items.extend(items);
        }
        Ok(self.spent > before)
    }

    /// Puts a `Block` before the first of a queue's items whose message does not fit the quota of
    /// its target.
    fn block_unless_admitted(
        &self,
        queue: QueueId,
        kind: WorkKind,
        items: &mut Vec<DueWork>,
    ) -> Result<(), StoreFailure> {
        if items.is_empty() {
            return Ok(());
        }
        let Some(flow) = self.queues.flow_of(queue, self.topics.subscription(queue)) else {
            return Ok(());
        };

        let is_forward = kind == WorkKind::Forwards;
        let target = match kind {
            WorkKind::Forwards => flow.endpoint,
            WorkKind::Leases
            | WorkKind::Wake
            | WorkKind::ParkedDeadLetters
            | WorkKind::DeadLettersByAge => flow.dead_letters,
            _ => None,
        };
        let Some(target) = target else { return Ok(()) };

        if self.policy.is_metered(flow.counted_as, target)
            && let Some(index) = self.first_over_quota(queue, flow.counted_as, target, items)?
        {
            items.insert(
                index,
                DueWork::Block { queue, reason: BlockedReason::OverQuota, is_forward },
            );
        }
        Ok(())
    }

    /// Counts the messages of `items` against the quotas of `target`. Returns the first item that
    /// is refused.
    fn first_over_quota(
        &self,
        queue: QueueId,
        source: &str,
        target: &str,
        items: &[DueWork],
    ) -> Result<Option<usize>, StoreFailure> {
        let Some(queue) = self.queues.get(queue) else { return Ok(None) };
        for (index, item) in items.iter().enumerate() {
            let seqs = match item {
                DueWork::Forward { seq, .. } | DueWork::DeadLetter { seq, .. } => vec![*seq],
                DueWork::ForwardBatch { copies, .. } => {
                    copies.iter().map(|(seq, _)| *seq).collect()
                }
                // These may make a dead letter, which the next measurement of the quota counts.
                DueWork::Lease { .. } | DueWork::Wake { .. }
                    if !self.policy.has_room(source, target) =>
                {
                    return Ok(Some(index));
                }
                _ => continue,
            };

            let rows = queue.read_messages(self.rows, &seqs)?;
            let sizes: Vec<u32> = rows.iter().flatten().map(|row| row.body_bytes).collect();
            if !self.policy.admit(source, target, &sizes) {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    /// The items of one kind, for up to `count` messages.
    fn find(
        &mut self,
        kind: WorkKind,
        queue: &Queue,
        count: usize,
    ) -> Result<Vec<DueWork>, StoreFailure> {
        let Self { router, rows, now, .. } = *self;
        let id = queue.id();
        let QueueParts { delays, parked, leases, events, .. } = queue.parts();

        Ok(match kind {
            WorkKind::Migration => {
                let Some(migration) = self.migrations.get(&id) else { return Ok(Vec::new()) };
                let batch = next_migration_batch(queue, migration, &mut self.bodies)?;
                batch.map(|batch| DueWork::Migrate { queue: id, batch }).into_iter().collect()
            }
            WorkKind::Redrive => {
                let Some(job) = self.redrives.last(id) else { return Ok(Vec::new()) };
                let batch = router.redrive_batch(queue, job, &mut self.bodies, self.policy)?;
                batch.map(|batch| DueWork::Redrive { queue: id, batch }).into_iter().collect()
            }
            WorkKind::EndOverrides => vec![DueWork::EndOverrides { queue: id }],
            WorkKind::RateSlots => vec![DueWork::RateSlots { queue: id }],
            WorkKind::ResumeLanes => vec![DueWork::ResumeLanes { queue: id }],
            WorkKind::EndSubscription => vec![DueWork::EndSubscription { queue: id }],
            WorkKind::Erase => vec![DueWork::Erase { queue: id }],
            WorkKind::CorrectDelays => self.misdated_delays(queue)?.into_iter().collect(),
            WorkKind::DedupPacks => self.dedup_packs(queue)?.into_iter().collect(),
            WorkKind::Events => {
                let (from, to) = events.list_due(rows, id, now)?;
                vec![DueWork::Events { queue: id, from, to }]
            }
            WorkKind::Leases => {
                let due = leases.list_due(now, count).into_iter();
                due.map(|(delivery, seq)| DueWork::Lease { queue: id, delivery, seq }).collect()
            }
            WorkKind::Wake => {
                let due = parked.list_due(now, count).into_iter();
                due.map(|seq| DueWork::Wake { queue: id, seq }).collect()
            }
            WorkKind::Delays => delay_items(id, delays.list_due(rows, now, count)?),
            WorkKind::StaleDelays => delay_items(id, delays.list_stale(rows, count)?),
            WorkKind::ParkedDeadLetters => {
                router.find_parked_dead_letters(queue, count, now, &mut self.bodies)?
            }
            WorkKind::DeadLettersByAge => self.dead_letters_by_age(queue, count)?,
            WorkKind::Expire => self.expired(queue, count)?,
            WorkKind::ExpireRetained => self.expired_retained(queue, count)?,
            WorkKind::Forwards => {
                let Some(endpoint) = self.topics.endpoint_queue(id) else { return Ok(Vec::new()) };
                router.find_forwards(queue, endpoint, count, &mut self.bodies)?
            }
        })
    }

    /// The next step of the search for delays that began at a wrong time.
    fn misdated_delays(&self, queue: &Queue) -> Result<Option<DueWork>, StoreFailure> {
        let delays = queue.parts().delays;
        let Some(DelayCorrection { set_back, unchecked }) = delays.correction() else {
            return Ok(None);
        };
        let read = delays.read_from(self.rows, unchecked, MAX_CHECKED_DELAYS.plus(1))?;

        let mut delayed = Vec::new();
        let mut next = None;
        for (checked, (key, row)) in read.into_iter().enumerate() {
            if delayed.len() == MAX_CORRECTED_DELAYS || checked == MAX_CHECKED_DELAYS {
                next = Some(key);
                break;
            }
            if set_back.is_misdated(&row, self.now) {
                delayed.push(key);
            }
        }
        Ok(Some(DueWork::CorrectDelays { queue: queue.id(), delayed, from: unchecked, next }))
    }

    /// The packs of deduplication keys that have ended, and the first that has not, which sets the
    /// queue's next due time.
    fn dedup_packs(&mut self, queue: &Queue) -> Result<Option<DueWork>, StoreFailure> {
        if self.dedup_ids >= MAX_TICK_DEDUP_IDS {
            return Ok(None);
        }

        let until = queue.dedup_expiry_time(self.now);
        let mut packs = Vec::new();
        queue.parts().dedup.scan_packs(self.rows, DedupPack::default(), |pack, count| {
            let (end, _) = pack;
            packs.push(pack);
            self.dedup_ids.increase(count);
            self.dedup_ids < MAX_TICK_DEDUP_IDS && end <= until
        })?;

        if packs.is_empty() {
            return Ok(None);
        }
        Ok(Some(DueWork::DedupPacks { queue: queue.id(), packs }))
    }

    /// The visible messages that are dead letters because of their age. For each lane it also lists
    /// the first younger message, which sets when a tick visits the lane next.
    fn dead_letters_by_age(
        &mut self,
        queue: &Queue,
        count: usize,
    ) -> Result<Vec<DueWork>, StoreFailure> {
        let age_ms = queue.dead_letter_age_ms().unwrap_or_default();
        let lanes = queue
            .lanes_for_dead_letters()
            .take_while(|(oldest, _)| queue.is_too_old(*oldest, self.now));
        let lanes = lanes.map(|(_, lane)| lane).take(count.min(MAX_LANES_PER_TURN)).collect();

        let mut too_old = Vec::new();
        let mut younger = Vec::new();
        for (lane, lanes_left) in with_number_left(lanes) {
            let left = count.saturating_sub(too_old.len()).saturating_sub(younger.len());
            // Of a message group, only those before its first message in flight.
            let ready = queue.parts().lanes.get(lane).map_or(0, |state| state.ready(true)).max(1);
            let share =
                share_of(left, lanes_left).min(usize::try_from(ready).unwrap_or(usize::MAX));

            for seq in queue.parts().index.list_ready(queue.visible_span(lane, 0), share) {
                if !self.is_older(queue, seq, age_ms)? {
                    younger.push(DueWork::Expire { queue: queue.id(), seq });
                    break;
                }
                too_old.push(seq);
            }
        }

        let mut items = self.router.dead_letter_items(queue, too_old, &mut self.bodies)?;
        items.append(&mut younger);
        Ok(items)
    }

    fn expired(&self, queue: &Queue, count: usize) -> Result<Vec<DueWork>, StoreFailure> {
        let retention_ms = queue.attributes().retention_ms();
        let by_age = queue.parts().lanes.by_age();
        let lanes = by_age.take_while(|(oldest, _)| queue.expiry(*oldest) <= self.now);

        let mut items = Vec::new();
        for (_, lane) in lanes.take(count.div_ceil(EXPIRY_ITEMS_PER_LANE)) {
            let seqs = self
                .expired_in_lane(queue, lane, retention_ms, |seq| queue.first_visible(lane, seq))?;
            items.extend(seqs.into_iter().map(|seq| DueWork::Expire { queue: queue.id(), seq }));
        }
        Ok(items)
    }

    fn expired_retained(&self, queue: &Queue, count: usize) -> Result<Vec<DueWork>, StoreFailure> {
        let rewind_ms = queue.attributes().rewind_ms();
        let retained = queue.parts().retained;
        let lanes =
            retained.by_age().take_while(|(oldest, _)| queue.rewind_end(*oldest) <= self.now);

        let mut items = Vec::new();
        for (_, lane) in lanes.take(count.div_ceil(EXPIRY_ITEMS_PER_LANE)) {
            let seqs =
                self.expired_in_lane(queue, lane, rewind_ms, |seq| retained.first_from(lane, seq))?;
            items.extend(
                seqs.into_iter().map(|seq| DueWork::ExpireRetained { queue: queue.id(), seq }),
            );
        }
        Ok(items)
    }

    /// Returns up to two positions of a lane. One is the last message that is older than `age_ms`,
    /// and expires all messages up to it. The second is the first younger message, and sets when a
    /// tick visits the lane next. `first_from` finds the first message from a position on.
    fn expired_in_lane(
        &self,
        queue: &Queue,
        lane: u32,
        age_ms: u64,
        first_from: impl Fn(u64) -> Option<u64>,
    ) -> Result<Vec<u64>, StoreFailure> {
        let Some(first) = first_from(0) else { return Ok(Vec::new()) };
        if !self.is_older(queue, first, age_ms)? {
            return Ok(vec![first]);
        }

        let span = first..queue.next_position(lane);
        let last = last_match(span, &first_from, |seq| self.is_older(queue, seq, age_ms))?;
        Ok([last].into_iter().chain(first_from(last.plus(1))).collect())
    }

    /// Whether the message at `seq` was enqueued at least `age_ms` ago.
    fn is_older(&self, queue: &Queue, seq: u64, age_ms: u64) -> Result<bool, StoreFailure> {
        let row = queue.read_message(self.rows, seq)?;
        Ok(row.is_some_and(|row| queue.time_of_age(row.enqueued, age_ms) <= self.now))
    }
}

/// How many queues may do a kind of work in one tick. There is a limit if one item is a large step.
const fn max_queues_per_tick(kind: WorkKind) -> usize {
    match kind {
        WorkKind::Migration => MAX_TICK_MIGRATIONS,
        WorkKind::Redrive => MAX_TICK_REDRIVES,
        WorkKind::EndOverrides | WorkKind::RateSlots | WorkKind::ResumeLanes => MAX_TICK_LANE_STEPS,
        WorkKind::CorrectDelays => 1,
        WorkKind::Erase => MAX_TICK_ERASES,
        WorkKind::Events => MAX_TICK_EVENT_ERASES,
        _ => usize::MAX,
    }
}

fn delay_items(queue: QueueId, keys: Vec<DelayKey>) -> Vec<DueWork> {
    keys.into_iter().map(|key| DueWork::Delay { queue, key }).collect()
}
