//! Runs redrives: jobs that move messages out of a queue, normally dead letters back to where they
//! came from (see `redrive`). Commands start and stop a job, and ticks continue it in steps. Its
//! *cursor* is the position in the queue up to which it has scanned.
//!
//! The leader scans from the cursor and puts the matching messages into the tick. `apply` checks
//! each message again, moves it, and advances the cursor. With an explicit target, the job waits at
//! the current message while that target is missing or full. Without an explicit target, each
//! message returns to its origin: blocked messages are skipped, and the job scans the queue again
//! afterwards.

use std::collections::BTreeMap;

use tercet_machine::{
    Context, Count as _, Layout as _, LoadError, RowSource, Rows, TimestampMs, scan_kind,
};

use crate::commands::due_work::{RedriveBatch, RedriveCandidate};
use crate::commands::outbox_record::{TransferCause, TransferSource};
use crate::limits::{MAX_DEDUP_ID_BYTES, REDRIVE_POLL_MS, REDRIVE_RETRY_MS, REDRIVES_KEPT};
use crate::model::address::{BlockedReason, QueueAddress};
use crate::model::ids::{DeliveryNumber, QueueId};
use crate::model::message::MessageRow;
use crate::model::redrive::{
    EarlierRedrives, RedriveFilter, RedriveJob, RedriveOptions, RedriveState,
};
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::model::work_outcome::WorkOutcome;
use crate::queue::changes::Found;
use crate::queue::state::Queue;
use crate::queue::transfers::LeavingMessage;
use crate::shard::state::Queues;
use crate::storage::keys;
use crate::transfer::local::Transfers;
use crate::transfer::redrive_scan::RedriveScan;
use crate::transfer::route::Router;

/// The result for one message.
enum CandidateOutcome {
    /// It was not moved, and the cursor advances.
    Skipped { is_match: bool },
    /// It was moved or deleted. Contains the queue of this shard in which messages may be ready
    /// now.
    Moved(Option<QueueId>),
    /// The job has to wait at this message. Contains the reason if the target is missing or full.
    Wait(Option<BlockedReason>),
    /// The target of this message is missing or full. The job continues with the next message.
    Blocked(BlockedReason),
}

/// The redrive jobs of a shard. Only live queues have any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Redrives {
    /// The last redrive of each queue.
    last: BTreeMap<QueueId, RedriveJob>,
    /// The redrives before the last one, newest first.
    earlier: BTreeMap<QueueId, Vec<RedriveJob>>,
}

impl Redrives {
    /// Errors: the store failed, or a row is damaged or was written by a newer release.
    pub(crate) fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let mut loaded = Self::default();
        scan_kind(rows, keys::EARLIER_REDRIVES, &mut |mut key, value| {
            loaded
                .earlier
                .insert(QueueId::decode(&mut key)?, EarlierRedrives::from_bytes(value)?.0);
            key.end()
        })?;

        scan_kind(rows, keys::REDRIVE, &mut |mut key, value| {
            loaded.last.insert(QueueId::decode(&mut key)?, RedriveJob::from_bytes(value)?);
            key.end()
        })?;
        Ok(loaded)
    }

    /// The last redrive of a queue, running or not.
    pub(crate) fn last(&self, queue: QueueId) -> Option<&RedriveJob> {
        self.last.get(&queue)
    }

    /// The last ten redrives of a queue, newest first.
    pub(crate) fn of(&self, queue: QueueId) -> impl Iterator<Item = &RedriveJob> {
        let earlier = self.earlier.get(&queue).into_iter().flatten();
        self.last(queue).into_iter().chain(earlier)
    }

    pub(crate) fn is_running(&self, queue: QueueId) -> bool {
        self.last(queue).is_some_and(|job| job.state == RedriveState::Running)
    }

    /// The queues with a running job, and when its next step is due.
    pub(crate) fn due_times(&self) -> impl Iterator<Item = (QueueId, TimestampMs)> {
        self.last.iter().filter_map(|(id, job)| Some((*id, job.due()?)))
    }

    /// For the refusals, see [`crate::TopicCommand::Redrive`].
    pub(crate) fn start(
        &mut self,
        context: &Context,
        router: Router,
        id: QueueId,
        options: RedriveOptions,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let queue = router.migrations.find_live(router.queues, id)?;
        options.check()?;
        // A repeated command starts no second job.
        if !options.id.is_empty() && self.of(id).any(|job| job.options.id == options.id) {
            return Ok(Reply::Done);
        }

        if self.is_running(id) {
            return Err(Refusal::RedriveRunning);
        }
        options.check_rate()?;
        let to = options.to.clone().map(|address| address.relative_to(context.shard));
        if let Some(address) = &to {
            check_target(router, id, address)?;
        }
        options.check_filter()?;
        if options.id.len() > MAX_DEDUP_ID_BYTES {
            return Err(Refusal::RedriveIdOutOfRange);
        }
        if router.migrations.is_migrating_away(id) {
            return Err(Refusal::QueueMigrating);
        }

        let options = RedriveOptions { to, ..options };
        let first_delivery = queue.next_receipt().unwrap_or(DeliveryNumber(u64::MAX));
        let visible = queue.parts().lanes.visible();
        let job = RedriveJob {
            entered_at_start: queue.totals().entered(),
            invisible_at_start: count_invisible(queue, &options.filter),
            ..RedriveJob::new(options, context.shard, first_delivery, visible, context.now)
        };

        self.archive_last(id, rows);
        self.put(id, job, rows);
        Ok(Reply::Done)
    }

    /// Adds the last job of a queue to its earlier ones, and drops the oldest if there are too
    /// many.
    fn archive_last(&mut self, id: QueueId, rows: &mut Rows) {
        let jobs: Vec<RedriveJob> = self.of(id).take(REDRIVES_KEPT.minus(1)).cloned().collect();
        if jobs.is_empty() {
            return;
        }

        let row = EarlierRedrives(jobs);
        rows.put(keys::earlier_redrives(id), row.to_bytes());
        self.earlier.insert(id, row.0);
    }

    /// For the refusals, see [`crate::TopicCommand::StopRedrive`].
    pub(crate) fn stop(
        &mut self,
        context: &Context,
        id: QueueId,
        job_id: &str,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let running = self.last.get(&id).filter(|job| job.state == RedriveState::Running);
        let running = running.filter(|job| job_id.is_empty() || job.options.id == job_id);
        let job = running.cloned().ok_or(Refusal::RedriveMissing)?;

        let state = RedriveState::Stopped;
        self.put(id, RedriveJob { state, changed: context.now, ..job }, rows);
        Ok(Reply::Done)
    }

    fn put(&mut self, id: QueueId, job: RedriveJob, rows: &mut Rows) {
        rows.put(keys::redrive(id), job.to_bytes());
        self.last.insert(id, job);
    }

    /// Removes the jobs of a queue that is deleted or migrated.
    pub(crate) fn forget(&mut self, id: QueueId, rows: &mut Rows) {
        if self.last.remove(&id).is_some() {
            rows.delete(keys::redrive(id));
        }
        if self.earlier.remove(&id).is_some() {
            rows.delete(keys::earlier_redrives(id));
        }
    }

    /// Makes the jobs due that would wait for the difference, after the time was set back to `now`.
    pub(crate) fn set_time_back(&mut self, now: TimestampMs, rows: &mut Rows) {
        for (id, job) in self.last.clone() {
            let next_step_at = job.next_step_at.min(now);
            self.put(id, RedriveJob { next_step_at, ..job }, rows);
        }
    }

    /// Makes one step of a redrive. The outcomes contain the queues in which messages became ready.
    pub(crate) fn step(
        &mut self,
        context: &Context,
        transfers: &mut Transfers,
        id: QueueId,
        batch: RedriveBatch,
        rows: &mut Rows,
    ) -> Vec<WorkOutcome> {
        let Some(job) = self.last(id) else { return vec![WorkOutcome::NotDue] };
        if job.cursor != batch.from || job.due().is_none_or(|due| due > context.now) {
            return vec![WorkOutcome::NotDue];
        }
        let mut job = job.clone();

        let visible_before = count_visible(transfers.queues, id, batch.from, batch.to);
        let mut outcomes = vec![WorkOutcome::Done];
        let mut end = batch.to.max(batch.from);
        let mut moved_now: u64 = 0;

        // With an explicit target, each step retries the blocked message. Without one, the blocked
        // messages are counted anew in each scan of the queue.
        if job.options.to.is_some() || job.cursor == 0 {
            job.blocked = None;
            job.blocked_messages = 0;
        }

        for candidate in batch.candidates {
            let seq = candidate.seq;
            if seq < job.cursor || seq >= end {
                continue;
            }

            let was_parked = transfers.queues.live(id).is_some_and(|queue| queue.is_parked(seq));
            let outcome = transfers.redrive_one(context, id, &job, &candidate, rows);
            if let CandidateOutcome::Wait(reason) = outcome {
                job.blocked = reason.or(job.blocked);
                end = seq;
                break;
            }

            // The visible messages are counted below.
            if was_parked {
                job.scanned.increase(1);
            }
            if !matches!(outcome, CandidateOutcome::Skipped { is_match: false }) {
                job.matched.increase(1);
            }
            match outcome {
                CandidateOutcome::Moved(target) => {
                    if let Some(target) = target {
                        outcomes.push(WorkOutcome::Readied(target));
                    }
                    moved_now.increase(1);
                    job.moved.increase(1);
                }
                CandidateOutcome::Blocked(reason) => {
                    job.blocked_messages.increase(1);
                    job.blocked = Some(reason);
                }
                CandidateOutcome::Skipped { .. } | CandidateOutcome::Wait(_) => {}
            }
            job.cursor = seq.saturating_add(1);
        }

        // `visible_before` was counted before any message moved. Subtract the part of the range
        // that this step did not reach.
        let not_scanned = count_visible(transfers.queues, id, end, batch.to);
        job.scanned.increase(visible_before.saturating_sub(not_scanned));

        job.cursor = end;
        job.changed = context.now;
        plan_next_step(&mut job, transfers.queues.get(id), moved_now, context.now);
        self.put(id, job, rows);
        outcomes
    }

    /// Schedules a retry for the message at `seq`, which another shard has rejected.
    pub(super) fn retry_rejected(
        &mut self,
        now: TimestampMs,
        source: TransferSource,
        seq: u64,
        reason: BlockedReason,
        rows: &mut Rows,
    ) {
        let id = source.queue;
        let Some(job) = self.last(id) else { return };
        // Messages that were in transit when the job failed come back, too.
        if !matches!(job.state, RedriveState::Running | RedriveState::Failed) {
            return;
        }
        let mut job = job.clone();

        if source.delivery < job.first_delivery {
            // An earlier redrive sent the message. This one only has to scan it.
            if job.state == RedriveState::Running && seq < job.cursor {
                job.restart_scan();
                self.put(id, job, rows);
            }
            return;
        }

        job.moved.decrease(1);
        job.matched.decrease(1);
        job.scanned.decrease(1);
        job.blocked_messages.increase(1);
        job.blocked = Some(reason);
        job.cursor = job.cursor.min(seq);
        job.changed = now;
        job.next_step_at = now.plus(REDRIVE_RETRY_MS);
        job.fail_if_target_missing();
        self.put(id, job, rows);
    }
}

impl Transfers<'_> {
    /// Checks one message of a batch again, and moves or deletes it if it still matches.
    fn redrive_one(
        &mut self,
        context: &Context,
        id: QueueId,
        job: &RedriveJob,
        candidate: &RedriveCandidate,
        rows: &mut Rows,
    ) -> CandidateOutcome {
        let seq = candidate.seq;
        let Some(queue) = self.queues.live(id) else {
            return CandidateOutcome::Skipped { is_match: false };
        };
        let scan = RedriveScan { job, queue };
        let row = if scan.reaches(seq) { queue.message(seq, rows) } else { None };
        let Some(row) = row else { return CandidateOutcome::Skipped { is_match: false } };

        let attempts = queue.attempts_of(seq);
        let is_match = scan.matches(&row, attempts);
        if !is_match || job.options.is_dry_run {
            return CandidateOutcome::Skipped { is_match };
        }
        if job.remaining_moves() == 0 {
            return CandidateOutcome::Wait(None);
        }

        // A message that matches has no target only if the job deletes.
        let Some(target) = scan.target(&row) else {
            let found = if queue.is_parked(seq) { Found::Parked(seq) } else { Found::Visible(seq) };
            self.queues.change(id, |queue| queue.delete_found(context.now, found, &row, rows));
            return CandidateOutcome::Moved(Some(id));
        };
        if self.router().is_remote(target) && queue.is_transit_full() {
            return CandidateOutcome::Wait(None);
        }

        let origin = match row.origin.as_deref() {
            Some(origin) => origin.clone(),
            None => queue.origin(context.shard, &row, attempts, None),
        };
        let row = MessageRow { origin: Some(Box::new(origin.redriven_again())), ..row.clone() };
        let route = match self.router().route(&target, &row, candidate.body.as_ref(), rows) {
            Ok(Some(route)) => route,
            Ok(None) => return CandidateOutcome::Wait(None),
            Err(reason) if job.options.to.is_none() => return CandidateOutcome::Blocked(reason),
            Err(reason) => return CandidateOutcome::Wait(Some(reason)),
        };

        let cause = TransferCause::Redrive;
        let message = LeavingMessage { queue: id, seq, lease: None, row, cause };
        match self.transfer(context, message, route, rows) {
            WorkOutcome::Readied(target) => CandidateOutcome::Moved(Some(target)),
            WorkOutcome::Done => CandidateOutcome::Moved(None),
            WorkOutcome::NotDue => CandidateOutcome::Wait(None),
        }
    }
}

/// Checks the explicit target of a redrive from the queue `id`. Refuses: `RedriveToItself`,
/// `RedriveTargetMissing`.
fn check_target(router: Router, id: QueueId, address: &QueueAddress) -> Result<(), Refusal> {
    let is_remote = address.shard.is_some();
    if !is_remote && router.queues.id_of(&address.queue) == Some(id) {
        return Err(Refusal::RedriveToItself);
    }

    let exists =
        is_remote || router.migrations.has_queue_or_redirect(router.queues, &address.queue);
    if !exists || !address.is_valid() {
        return Err(Refusal::RedriveTargetMissing);
    }
    Ok(())
}

/// Ends a job, or sets when its next step is due, after a step that has moved `moved_now` messages.
fn plan_next_step(job: &mut RedriveJob, queue: Option<&Queue>, moved_now: u64, now: TimestampMs) {
    let is_at_end = job.cursor == u64::MAX;
    let pause_ms = job
        .options
        .rate
        .and_then(|rate| moved_now.saturating_mul(1_000).checked_div(u64::from(rate)));
    let is_blocked = job.blocked.is_some() && (job.options.to.is_some() || is_at_end);
    let retry_ms = if is_blocked {
        REDRIVE_RETRY_MS
    } else if queue.is_some_and(Queue::is_transit_full) {
        REDRIVE_POLL_MS
    } else {
        0
    };
    job.next_step_at = now.plus(pause_ms.unwrap_or(0).max(retry_ms));

    let is_scan_over = job.remaining_moves() == 0 || is_at_end;
    job.fail_if_target_missing();
    if job.state == RedriveState::Failed || !is_scan_over {
        return;
    }

    // Another shard may still reject messages in transit.
    let has_transfers = queue.is_some_and(|queue| queue.in_transit() > 0);
    if !has_transfers && (job.remaining_moves() == 0 || job.blocked_messages == 0) {
        job.state = RedriveState::Done;
        if let Some(queue) = queue.filter(|queue| queue.is_live()) {
            count_left_behind(job, queue);
        }
    } else {
        // Some messages were blocked or are still in transit, so scan the queue again.
        job.restart_scan();
        job.next_step_at = job.next_step_at.max(now.plus(REDRIVE_POLL_MS));
    }
}

/// Counts the messages that were there at the start, and still are although the job may have meant
/// them.
fn count_left_behind(job: &mut RedriveJob, queue: &Queue) {
    if job.remaining_moves() == 0 || job.options.is_dry_run {
        return;
    }

    // Newer messages may have left already, so this is a lower bound.
    let newer = queue.totals().entered().saturating_sub(job.entered_at_start);
    let left = queue.count().saturating_sub(newer);
    let invisible = count_invisible(queue, &job.options.filter);

    job.left_invisible = left.max(job.invisible_at_start).min(invisible);
    if job.options.filter == RedriveFilter::default() {
        job.left_visible = left.saturating_sub(invisible);
    }
}

/// The messages of a queue that a job with this filter cannot look at.
fn count_invisible(queue: &Queue, filter: &RedriveFilter) -> u64 {
    let mut invisible = queue.count();
    invisible.decrease(queue.parts().lanes.visible());
    if filter.includes_parked() {
        invisible.decrease(queue.parts().parked.len());
    }
    invisible
}

fn count_visible(queues: &Queues, id: QueueId, from: u64, to: u64) -> u64 {
    queues.live(id).map_or(0, |queue| queue.count_visible(from, to))
}
