//! The audit: checks the accounting invariants of a set. Between sets it compares only the sums of
//! their payments, see [`clearing`]. An operator audits all sets through [`cluster`].
//!
//! Every node audits its own replicas, so that a damaged one is found before it becomes the leader.
//! An audit is a *job*, and a replica runs one at a time: periodically and slowly, or at full speed
//! while an operator waits for it. A job continues from the [`Checkpoint`] of the last one that
//! found no damage. A *full* audit is one from the empty checkpoint.
//!
//! The cost of a periodic audit is proportional to what has happened since the last one. So it
//! checks a live packet fully only once that has ended, and until then only its credits.

mod check;
mod checkpoint;
pub(crate) mod clearing;
pub(crate) mod cluster;
mod local_shards;
mod report;
pub(crate) mod retention;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tercet_machine::{LoadError, StoreFailure};
use tercet_runtime::{is_simulated, run_on_thread};
use tokio::sync::watch;
use tokio::task::JoinError;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::checkpoint::Checkpoint;
use self::local_shards::{AuditProgress, LocalShards};
pub(crate) use self::report::Report;
use crate::config::Config;
use crate::failure::Failure;
use crate::limits::{AUDIT_EVERY, AUDIT_GRACE_MS, AUDIT_POLL, MIN_AUDIT_PAUSE};
use crate::sets::{SetShards, is_packet_shard};

/// The file of the checkpoint, in the data directory. The number of the set follows.
const FILE_NAME: &str = "audit-checkpoint";

/// Why an audit has ended without a report.
#[derive(Debug, thiserror::Error)]
enum AuditError {
    #[error(transparent)]
    CatchUp(Failure),
    /// The audit's thread has panicked, or was cancelled.
    #[error(transparent)]
    Thread(JoinError),
    #[error("cannot reset the checkpoint: {0}")]
    ResetCheckpoint(std::io::Error),
    /// A shard cannot be read, or the node stops.
    #[error("{}", .0.message)]
    Store(StoreFailure),
    /// A row is damaged.
    #[error(transparent)]
    Rows(LoadError),
}

impl From<LoadError> for AuditError {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::Store(failure) => Self::Store(failure),
            other => Self::Rows(other),
        }
    }
}

/// The jobs of one set on this node. They have consecutive numbers.
#[derive(Debug, Default)]
struct Jobs {
    /// The number before the first job. It is random, so that a number from before a restart is
    /// recognized.
    base: u64,
    /// The last job that has begun.
    begun: u64,
    /// Whether that job was requested as a full audit.
    is_full: bool,
    /// The last job that has ended, and its result.
    ended: u64,
    result: Option<Result<Report, Failure>>,
    /// The last job that a caller has requested.
    requested: u64,
    /// Whether the next job discards the checkpoint.
    is_next_full: bool,
}

impl Jobs {
    fn new(base: u64) -> Self {
        Self { base, begun: base, ended: base, requested: base, ..Self::default() }
    }

    const fn is_awaited(&self) -> bool {
        self.requested > self.ended
    }

    /// Returns the job for which a caller waits: `job` if it was requested before, and otherwise
    /// the next one, which covers everything that was acknowledged before now. Callers that want a
    /// full audit join one that is running.
    fn request(&mut self, job: u64, is_full: bool) -> u64 {
        if job > self.base && job <= self.requested {
            return job;
        }

        let is_full_running = self.is_full && self.begun > self.ended;
        self.is_next_full |= is_full && !is_full_running;
        self.requested = self.begun + 1;
        self.requested
    }

    /// Begins the next job, and returns whether it is a full audit.
    fn begin(&mut self) -> bool {
        self.begun += 1;
        self.is_full = std::mem::take(&mut self.is_next_full);
        self.is_full
    }
}

/// The answer to a request for an audit.
#[derive(Clone, Debug, bilrost::Oneof)]
pub(crate) enum JobState {
    /// The caller repeats the request with the number `job`.
    #[bilrost(tag(1), message)]
    Running {
        #[bilrost(1)]
        job: u64,
        #[bilrost(2)]
        progress: String,
    },
    #[bilrost(2)]
    Done(Report),
}
tercet_machine::tagged_enum!(JobState::Running { job, progress });

/// The last audit that was completed, with or without violations.
#[derive(Clone, Debug)]
pub(crate) struct CompletedAudit {
    pub(crate) began: Instant,
    pub(crate) duration: Duration,
    pub(crate) rows_read: u64,
    pub(crate) report: Report,
}

/// Runs the audits of one set on this node.
pub(crate) struct Auditor {
    shards: Arc<SetShards>,
    /// When this node began to serve the set.
    pub(crate) started: Instant,
    file: PathBuf,
    /// A claim that has been neither booked nor queued for this long is late.
    late_after_ms: u64,
    /// The pause between two periodic audits.
    pause: Duration,
    jobs: watch::Sender<Jobs>,
    progress: Mutex<AuditProgress>,
    completed: Mutex<Option<CompletedAudit>>,
    /// The checkpoint after the last job. It is empty until a job has verified the file.
    checkpoint: watch::Sender<Checkpoint>,
}

impl Auditor {
    pub(crate) fn new(config: &Config, shards: Arc<SetShards>) -> Self {
        // Only audited packets are dropped, so a short retention needs frequent audits.
        let retention = Duration::from_millis(config.packet_retention_ms);
        Self {
            file: config.data.join(format!("{FILE_NAME}-{}", shards.id)),
            shards,
            started: Instant::now(),
            late_after_ms: config.resend_after_ms.saturating_add(AUDIT_GRACE_MS),
            pause: retention.clamp(MIN_AUDIT_PAUSE, AUDIT_EVERY),
            jobs: watch::Sender::new(Jobs::new(u64::from(rand::random::<u32>()) << 31)),
            progress: Mutex::default(),
            completed: Mutex::default(),
            checkpoint: watch::Sender::default(),
        }
    }

    pub(crate) fn completed(&self) -> Option<CompletedAudit> {
        self.completed.lock().clone()
    }

    /// Reports the checkpoint after each audit.
    pub(crate) fn checkpoints(&self) -> watch::Receiver<Checkpoint> {
        self.checkpoint.subscribe()
    }

    /// Requests an audit, or continues to wait for `job`. Returns after at most `AUDIT_POLL`; the
    /// job continues if the caller gives up. Errors: `NotApplied` if a shard cannot be read.
    pub(crate) async fn request(&self, mut job: u64, is_full: bool) -> Result<JobState, Failure> {
        self.jobs.send_modify(|jobs| job = jobs.request(job, is_full));

        let mut jobs = self.jobs.subscribe();
        if let Ok(Ok(jobs)) = timeout(AUDIT_POLL, jobs.wait_for(|jobs| jobs.ended >= job)).await
            && let Some(result) = &jobs.result
        {
            return result.clone().map(JobState::Done);
        }

        let AuditProgress { shard, done, total, rows_read } = *self.progress.lock();
        let items = if is_packet_shard(shard) { "packets" } else { "journal entries" };
        let mut progress = format!("{rows_read} rows read");
        if total > 0 {
            progress += &format!("; shard {}: {done} of {total} {items}", shard.0);
        }
        Ok(JobState::Running { job, progress })
    }

    /// Runs the jobs until `stop`.
    pub(crate) async fn run(self: Arc<Self>, mut stop: watch::Receiver<bool>) {
        let mut jobs = self.jobs.subscribe();
        loop {
            tokio::select! {
                _ = jobs.wait_for(Jobs::is_awaited) => {}
                // A simulated audit cannot catch up while it reads, so it needs an idle set.
                () = sleep(self.pause), if !is_simulated() => {}
                _ = stop.wait_for(|stopped| *stopped) => return,
            }

            let mut is_full = false;
            self.jobs.send_modify(|jobs| is_full = jobs.begin());
            let result = self.run_job(is_full, stop.clone()).await.map_err(|error| {
                let reason = error.to_string();
                tracing::warn!(reason, "the audit was interrupted");
                Failure::NotApplied(format!("the audit was interrupted: {reason}"))
            });

            self.jobs.send_modify(|jobs| {
                jobs.ended = jobs.begun;
                jobs.result = Some(result);
            });
        }
    }

    /// Runs one audit, and logs its violations.
    async fn run_job(
        self: &Arc<Self>,
        is_full: bool,
        stop: watch::Receiver<bool>,
    ) -> Result<Report, AuditError> {
        *self.progress.lock() = AuditProgress::default();
        let began = Instant::now();
        let SetShards { ledger, packets, .. } = &*self.shards;
        if is_simulated() {
            futures::try_join!(ledger.catch_up(), packets.catch_up())
                .map_err(AuditError::CatchUp)?;
        }

        let auditor = Arc::clone(self);
        let checked = run_on_thread(move || auditor.check_rows(is_full, &stop)).await;
        let (mut report, rows_read) = checked.map_err(AuditError::Thread)??;
        clearing::compare(&self.shards, &mut report).await;

        for item in report.items.iter().filter(|item| item.violations > 0) {
            tracing::error!(
                set = self.shards.id.0,
                invariant = item.number,
                violations = item.violations,
                details = item.details.join("; "),
                "audit failed: {}",
                item.name()
            );
        }

        let duration = began.elapsed();
        *self.completed.lock() =
            Some(CompletedAudit { began, duration, rows_read, report: report.clone() });
        Ok(report)
    }

    /// Blocks the thread. Also returns the number of rows that were read.
    fn check_rows(
        &self,
        is_full: bool,
        stop: &watch::Receiver<bool>,
    ) -> Result<(Report, u64), AuditError> {
        let mut from = Checkpoint::load(&self.file);
        if is_full {
            // The file changes first, so that the audit stays full if it is interrupted.
            self.checkpoint.send_replace(Checkpoint::default());
            from = Checkpoint::default();
            from.save(&self.file).map_err(AuditError::ResetCheckpoint)?;
        }

        let shards = LocalShards::new(self, stop);
        let (report, checkpoint) = check::check(&shards, &shards.scope(), from.clone())?;

        if checkpoint != from
            && let Err(error) = checkpoint.save(&self.file)
        {
            tracing::warn!(%error, "cannot save the checkpoint; the next audit repeats this one");
        }
        self.checkpoint.send_replace(checkpoint);
        Ok((report, shards.rows_read()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_share_the_next_job_and_do_not_repeat_a_running_full_audit() {
        let mut jobs = Jobs::new(100);
        assert!(!jobs.begin() && !jobs.is_awaited(), "a periodic audit is slow");
        // The numbers 7 and 500 are from before a restart.
        let requests = [(0, false), (0, true), (102, false), (7, false), (500, false)];
        assert_eq!(requests.map(|(job, is_full)| jobs.request(job, is_full)), [102; 5]);
        assert!(jobs.is_awaited());
        jobs.ended = 101;
        assert!(jobs.begin(), "a full audit was requested");
        assert_eq!([jobs.request(102, true), jobs.request(0, true)], [102, 103]);
        jobs.ended = 102;
        assert!(!jobs.begin(), "the second caller only needs what is new since the full audit");
        jobs.ended = 103;
        assert_eq!(jobs.request(102, true), 102);
        assert!(!jobs.is_awaited());
    }
}
