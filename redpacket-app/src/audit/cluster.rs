//! An operator's audit of several sets. This node asks each set for an audit, and adds up the
//! reports.

use std::sync::Arc;

use futures::{StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use lru::LruCache;
use parking_lot::Mutex;
use redpacket_packets::SetId;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Auditor, JobState, Report};
use crate::failure::Failure;
use crate::limits::{AUDIT_POLL, MAX_CLUSTER_AUDITS, MAX_SETS_IN_FLIGHT};
use crate::sets::{SetCall, Sets};

/// Requests an audit of a set, as [`super::Auditor::request`].
#[derive(bilrost::Message)]
pub(crate) struct AuditSet {
    #[bilrost(1)]
    job: u64,
    #[bilrost(2)]
    is_full: bool,
}

impl SetCall for AuditSet {
    type Service = Auditor;
    type Reply = JobState;

    async fn run(self, auditor: &Auditor) -> Result<JobState, Failure> {
        auditor.request(self.job, self.is_full).await
    }
}

/// The state of an operator's job.
#[derive(Clone, Debug)]
pub(crate) enum OperatorJob<T> {
    /// The caller repeats the request with the number `job`.
    Running {
        job: u64,
        progress: String,
    },
    Ended(Result<T, Failure>),
}

/// Where a job shows how far it is.
pub(crate) type JobProgress = watch::Sender<String>;

#[derive(Clone)]
struct StartedJob<T> {
    progress: watch::Receiver<String>,
    result: watch::Receiver<Option<Result<T, Failure>>>,
}

/// The audits or unlocks that this node runs for operators, by job.
pub(crate) struct OperatorJobs<T> {
    jobs: Mutex<LruCache<u64, StartedJob<T>>>,
}

impl<T> Default for OperatorJobs<T> {
    fn default() -> Self {
        Self { jobs: Mutex::new(LruCache::new(MAX_CLUSTER_AUDITS)) }
    }
}

impl<T: Clone + Send + Sync + 'static> OperatorJobs<T> {
    /// Continues to wait for `job`, or begins `work` if there is no such job. Returns after at most
    /// `AUDIT_POLL`.
    pub(crate) async fn request<W>(
        &self,
        job: u64,
        work: impl FnOnce(JobProgress) -> W,
    ) -> OperatorJob<T>
    where
        W: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        let known = self.jobs.lock().get(&job).cloned();
        let (job, StartedJob { progress, mut result }) = match known {
            Some(started) => (job, started),
            None => self.start(work),
        };

        // After the timeout the caller gets the progress.
        let has_panicked =
            matches!(timeout(AUDIT_POLL, result.wait_for(Option::is_some)).await, Ok(Err(_)));
        if has_panicked {
            let reason = "the job has ended without a result; see the log of this node";
            return OperatorJob::Ended(Err(Failure::Unknown(reason.to_owned())));
        }

        let ended = result.borrow().clone();
        match ended {
            Some(result) => OperatorJob::Ended(result),
            None => OperatorJob::Running { job, progress: progress.borrow().clone() },
        }
    }

    /// Begins `work` as a new job, and returns the job with its number. The work is cancelled once
    /// the job is evicted and nobody waits for it.
    fn start<W>(&self, work: impl FnOnce(JobProgress) -> W) -> (u64, StartedJob<T>)
    where
        W: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        let job = rand::random_range(1..=u64::MAX);
        let (progress_sender, progress) = watch::channel("beginning".to_owned());
        let (result_sender, result) = watch::channel(None);

        let work = work(progress_sender);
        tercet_runtime::spawn(async move {
            tokio::select! {
                ended = work => drop(result_sender.send_replace(Some(ended))),
                () = result_sender.closed() => {}
            }
        });

        let started = StartedJob { progress, result };
        self.jobs.lock().put(job, started.clone());
        (job, started)
    }
}

/// Audits the sets `ids`. Errors: `NotApplied` if a set cannot be audited.
pub(crate) async fn audit_sets(
    sets: Arc<Sets>,
    ids: Vec<SetId>,
    is_full: bool,
    progress: JobProgress,
) -> Result<Report, Failure> {
    let reports = futures::stream::iter(ids)
        .map(|set| audit_set(&sets, set, is_full, &progress).map_ok(move |report| (set, report)));
    let mut reports = reports.buffered(MAX_SETS_IN_FLIGHT);

    let mut sum = Report::new();
    while let Some((set, report)) = reports.try_next().await? {
        sum.add_set(set, report);
    }
    Ok(sum)
}

/// Audits one set. Errors: as [`audit_sets`].
pub(crate) async fn audit_set(
    sets: &Sets,
    set: SetId,
    is_full: bool,
    progress: &JobProgress,
) -> Result<Report, Failure> {
    let mut call = AuditSet { job: 0, is_full };
    loop {
        match sets.call(set, call).await {
            Ok(JobState::Done(report)) => return Ok(report),
            Ok(JobState::Running { job, progress: of_set }) => {
                call = AuditSet { job, is_full };
                progress.send_replace(format!("set {set}: {of_set}"));
            }
            Err(failure @ Failure::Refused(_)) => return Err(failure),
            Err(failure) => {
                return Err(Failure::NotApplied(format!("cannot audit set {set}: {failure}")));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::lazy;

    use super::{Failure, OperatorJob, OperatorJobs};

    #[tokio::test]
    async fn a_job_that_panics_has_ended() {
        let jobs = OperatorJobs::<()>::default();
        let work = lazy(|_| -> Result<(), Failure> { panic!("a bug in the job") });

        let state = jobs.request(0, |_| work).await;
        assert!(matches!(state, OperatorJob::Ended(Err(Failure::Unknown(_)))), "{state:?}");
    }
}
