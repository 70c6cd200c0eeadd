//! Decides which messages a redrive job takes, and where each one goes. The leader uses this to
//! build a step, and `apply` uses it to check each message again.

use tercet_machine::StoreFailure;

use crate::commands::due_work::{RedriveBatch, RedriveCandidate};
use crate::limits::{MAX_REDRIVE_CANDIDATES, MAX_REDRIVE_SCAN};
use crate::model::address::TransferTarget;
use crate::model::attempts::DeliveryAttempts;
use crate::model::message::MessageRow;
use crate::model::pattern::matches_pattern;
use crate::model::redrive::RedriveJob;
use crate::queue::state::Queue;
use crate::shard::body_reader::{BodyForTick, BodyReader};
use crate::transfer::route::Router;
use crate::transfer::tick_policy::TickPolicy;

/// A redrive job, with the queue that it scans.
#[derive(Clone, Copy)]
pub(super) struct RedriveScan<'a> {
    pub(super) job: &'a RedriveJob,
    pub(super) queue: &'a Queue,
}

impl<'a> RedriveScan<'a> {
    /// The queue to which a message moves, or `None` if the message stays.
    pub(super) fn target<'r>(self, row: &'r MessageRow) -> Option<TransferTarget<'r>>
    where
        'a: 'r,
    {
        let options = &self.job.options;
        if options.deletes {
            return None;
        }
        if let Some(address) = &options.to {
            return Some(address.target());
        }

        // Without an explicit target, a message returns to its origin.
        let origin = row.origin.as_deref()?;
        if let Some(allowed) = &options.allowed_origins
            && !allowed.iter().any(|pattern| matches_pattern(pattern, &origin.name))
        {
            return None;
        }

        let is_local = origin.shard == self.job.home;
        if is_local && origin.queue == self.queue.id() && origin.name == self.queue.name() {
            return None;
        }
        let shard = if is_local { None } else { Some(origin.shard) };
        Some(TransferTarget { shard, id: origin.queue, name: &origin.name })
    }

    /// Whether the message at `seq` is in a state from which the job takes messages.
    pub(super) fn reaches(self, seq: u64) -> bool {
        if self.job.options.filter.includes_parked() {
            self.queue.is_unleased(seq)
        } else {
            self.queue.is_visible(seq)
        }
    }

    /// The positions that the next step scans. Some may belong to parked messages that were purged.
    fn next_positions(self) -> Vec<u64> {
        let Self { job, queue } = self;
        let mut seqs = queue.visible_from(job.cursor, MAX_REDRIVE_SCAN);
        if job.options.filter.includes_parked() {
            seqs.extend(queue.parts().parked.within(job.cursor..u64::MAX).take(MAX_REDRIVE_SCAN));
            seqs.sort_unstable();
            seqs.truncate(MAX_REDRIVE_SCAN);
        }
        seqs
    }

    /// Whether a message can leave the queue, and matches the filter. Its attributes are not
    /// compared, because they are stored with the body.
    pub(super) fn matches(self, row: &MessageRow, attempts: DeliveryAttempts) -> bool {
        let filter = &self.job.options.filter;
        let origin = row.origin.as_ref();
        let attempts = origin.map_or(attempts, |origin| origin.attempts);
        let reason = origin.and_then(|origin| origin.reason);
        let tenant = row.effective_tenant();

        row.enqueued <= self.job.started
            && (self.job.options.deletes || self.target(row).is_some())
            && filter.tenant.as_ref().is_none_or(|wanted| wanted == tenant)
            && filter.group.as_ref().is_none_or(|wanted| *wanted == row.group)
            && filter.header.as_ref().is_none_or(|header| row.headers.contains(header))
            && filter.sent_before.is_none_or(|time| row.sent < time)
            && filter.sent_from.is_none_or(|time| row.sent >= time)
            && filter.reason.is_none_or(|wanted| reason == Some(wanted))
            && filter
                .origin
                .as_ref()
                .is_none_or(|name| origin.is_some_and(|origin| origin.name == *name))
            && attempts.failed >= filter.min_failed
            && attempts.received >= filter.min_received
    }
}

impl Router<'_> {
    /// The matching messages after the cursor, at most as many as the job may move in a second.
    /// Returns `None` if the tick is too full for the first one, or the leader cannot decrypt it.
    pub(crate) fn redrive_batch(
        &self,
        queue: &Queue,
        job: &RedriveJob,
        bodies: &mut BodyReader,
        policy: &dyn TickPolicy,
    ) -> Result<Option<RedriveBatch>, StoreFailure> {
        let scan = RedriveScan { job, queue };
        let seqs = scan.next_positions();
        let end = match seqs.last() {
            Some(last) if seqs.len() >= MAX_REDRIVE_SCAN => last.saturating_add(1),
            _ => u64::MAX,
        };
        let max_candidates =
            job.remaining_moves().min(job.options.rate.map_or(u64::MAX, u64::from));
        let max_candidates =
            usize::try_from(max_candidates).unwrap_or(usize::MAX).min(MAX_REDRIVE_CANDIDATES);

        let mut batch = RedriveBatch { from: job.cursor, to: end, candidates: Vec::new() };
        let rows = queue.read_messages(bodies.rows(), &seqs)?;
        let wanted = &job.options.filter.attributes;
        for (seq, row) in seqs.into_iter().zip(rows) {
            let Some(row) = row else { continue };
            if !scan.reaches(seq) || !scan.matches(&row, queue.attempts_of(seq)) {
                continue;
            }

            if batch.candidates.len() >= max_candidates
                || (!wanted.is_empty() && bodies.is_exhausted())
            {
                batch.to = seq;
                break;
            }

            // Attributes are stored with the body.
            let mut read_body = None;
            if !wanted.is_empty() {
                if row.attribute_bytes == 0 {
                    continue;
                }
                let BodyForTick::Found(body) = bodies.read(row.id)? else { continue };
                let Some(opened) = policy.open(&body) else {
                    // The message may match, so the job waits until a leader has its key.
                    batch.to = seq;
                    break;
                };
                if !row.has_attributes(&opened, wanted) {
                    continue;
                }
                read_body = Some(body);
            }

            let is_remote = !job.options.is_dry_run
                && scan.target(&row).is_some_and(|target| self.is_remote(target));
            let body = match read_body {
                Some(body) if is_remote => BodyForTick::Found(Some(body)),
                Some(_) => BodyForTick::Found(None),
                None => bodies.read_if(is_remote, row.id)?,
            };
            match body {
                BodyForTick::Found(body) => batch.candidates.push(RedriveCandidate { seq, body }),
                BodyForTick::Missing => {}
                BodyForTick::TickFull => {
                    batch.to = seq;
                    break;
                }
            }
        }

        Ok(if batch.from < batch.to { Some(batch) } else { None })
    }
}
