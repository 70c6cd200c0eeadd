//! An operator's audit of several sets. This node asks each set for an audit, and adds up the reports.

use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _};
use lru::LruCache;
use parking_lot::Mutex;
use redpacket_packets::SetId;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{JobState, Report};
use crate::failure::Failure;
use crate::limits::{AUDIT_POLL, MAX_CLUSTER_AUDITS, MAX_SETS_IN_FLIGHT};
use crate::sets::{Set, SetCall, Sets};

/// Requests an audit of a set, as [`super::Auditor::request`].
#[derive(bilrost::Message)]
pub(crate) struct AuditSet {
    job: u64,
    is_full: bool,
}

impl SetCall for AuditSet {
    type Reply = JobState;

    async fn run(self, set: &Set) -> Result<JobState, Failure> {
        set.auditor.request(self.job, self.is_full).await
    }
}

type AuditState = Result<JobState, Failure>;

/// The audits that this node runs for operators, by job.
pub(crate) struct ClusterAudits {
    jobs: Mutex<LruCache<u64, watch::Receiver<AuditState>>>,
}

impl Default for ClusterAudits {
    fn default() -> Self {
        Self { jobs: Mutex::new(LruCache::new(MAX_CLUSTER_AUDITS)) }
    }
}

impl ClusterAudits {
    /// Continues to wait for `job`, or begins an audit of the sets `ids` if there is no such job.
    /// Returns after at most `AUDIT_POLL`. Errors: `NotApplied` if a set cannot be audited.
    pub(crate) async fn request(
        &self,
        sets: &Arc<Sets>,
        ids: Vec<SetId>,
        job: u64,
        is_full: bool,
    ) -> AuditState {
        let known = self.jobs.lock().get(&job).cloned();
        let mut state = known.unwrap_or_else(|| {
            let job = rand::random_range(1..=u64::MAX);
            let (sender, state) =
                watch::channel(Ok(JobState::Running { job, progress: "beginning".to_owned() }));
            tercet_runtime::spawn(run(Arc::clone(sets), ids, is_full, sender));
            self.jobs.lock().put(job, state.clone());
            state
        });
        let has_ended = |state: &AuditState| !matches!(state, Ok(JobState::Running { .. }));
        // After the timeout the state has the progress.
        let _ = timeout(AUDIT_POLL, state.wait_for(has_ended)).await;
        state.borrow().clone()
    }
}

async fn run(sets: Arc<Sets>, ids: Vec<SetId>, is_full: bool, state: watch::Sender<AuditState>) {
    let reports = futures::stream::iter(ids).map(|set| audit_set(&sets, set, is_full, &state));
    let sum = reports.buffered(MAX_SETS_IN_FLIGHT).try_fold(
        Report::new(),
        async |mut sum, (set, report)| {
            sum.add_set(set, report);
            Ok(sum)
        },
    );
    tokio::select! {
        sum = sum => drop(state.send_replace(sum.map(JobState::Done))),
        () = state.closed() => {}
    }
}

async fn audit_set(
    sets: &Sets,
    set: SetId,
    is_full: bool,
    state: &watch::Sender<AuditState>,
) -> Result<(SetId, Report), Failure> {
    let mut call = AuditSet { job: 0, is_full };
    loop {
        match sets.call(set, call).await {
            Ok(JobState::Done(report)) => return Ok((set, report)),
            Ok(JobState::Running { job, progress: of_set }) => {
                call = AuditSet { job, is_full };
                state.send_modify(|state| {
                    if let Ok(JobState::Running { progress, .. }) = state {
                        *progress = format!("set {set}: {of_set}");
                    }
                });
            }
            Err(failure @ Failure::Refused(_)) => return Err(failure),
            Err(failure) => {
                return Err(Failure::NotApplied(format!("cannot audit set {set}: {failure}")));
            }
        }
    }
}
