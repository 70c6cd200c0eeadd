//! Takes backups at an interval. Every node has a scheduler, and one of them is active: that of
//! the leader of the lowest working shard, which is normally the directory.
//!
//! The target is the only shared state: a scheduler that becomes active continues after the newest
//! backup. If two are active for a moment, the target accepts only one of their backups.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join;
use parking_lot::Mutex;
use tercet_proto::admin::v1::BackupStatus;
use tercet_runtime::needs_restart;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::create::{CreateOptions, Created, create};
use crate::error::BackupError;
use crate::key::BackupKeys;
use crate::limits::{
    DIRECTORY_CHECK_INTERVAL, RETRY_INTERVAL, SCHEDULE_POLL_INTERVAL, SWEEP_INTERVAL,
};
use crate::manifest::Header;
use crate::survey::Cluster;
use crate::target::{Location, Target};

/// An operator's settings.
#[derive(Clone, Debug)]
pub struct Schedule {
    /// Where the backups go.
    pub location: Location,
    /// The time from one backup to the next.
    pub interval: Duration,
    /// How far back a restore can go.
    pub keep: Duration,
    /// Whether the backups cover the payment server.
    pub covers_app: bool,
}

/// The role that may make a node responsible for the backups.
#[derive(Clone, Copy, Debug)]
pub enum Turn {
    /// It leads the directory.
    DirectoryLeader,
    /// It leads another shard, and the directory does not work. Only the other nodes know whether a
    /// lower shard does.
    ShardLeader {
        /// Its id.
        node: u64,
    },
}

/// The node in which a scheduler runs.
pub trait ScheduleHost: Send + 'static {
    /// The cluster, if it may be this node's turn to take the backups.
    fn turn(&self) -> Option<(Turn, Cluster)>;

    /// See `StatusReply.cluster_id`.
    fn cluster_id(&self) -> u64;

    /// The cluster time, in milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;
}

/// The scheduler of a node. It stops when this is dropped.
#[derive(Debug)]
pub struct Scheduler {
    status: Arc<Mutex<BackupStatus>>,
    _stop: oneshot::Sender<()>,
}

impl Scheduler {
    /// Starts it on a thread of its own, so that encryption and signatures delay no call of a
    /// client.
    ///
    /// Errors: the thread or its runtime cannot be created.
    pub fn start(
        schedule: Schedule,
        keys: BackupKeys,
        host: impl ScheduleHost,
    ) -> std::io::Result<Self> {
        let status = Arc::new(Mutex::new(BackupStatus {
            target: schedule.location.to_string(),
            interval_ms: millis(schedule.interval),
            covers_app: schedule.covers_app,
            ..BackupStatus::default()
        }));
        let directory_watch = watch_directory(schedule.location.clone(), Arc::clone(&status));
        let worker = Worker {
            schedule,
            keys,
            host,
            status: Arc::clone(&status),
            target: None,
            swept_at: None,
            taken_ms: 0,
        };

        let (stop, stopped) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name("backup".to_owned()).spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    _ = Box::pin(join(worker.run(), directory_watch)) => {}
                    _ = stopped => {}
                }
            });
        })?;
        Ok(Self { status, _stop: stop })
    }

    /// The state of the backups, for the node's status.
    #[must_use]
    pub fn status(&self) -> BackupStatus {
        self.status.lock().clone()
    }
}

/// Keeps the id of a target directory in the status. A mount can fail at any boot, or come late.
async fn watch_directory(location: Location, status: Arc<Mutex<BackupStatus>>) {
    if !matches!(location, Location::Directory(_)) {
        return;
    }

    while needs_restart("directory of backups", keep_reading_id(&location, &status)).await {}
}

async fn keep_reading_id(location: &Location, status: &Mutex<BackupStatus>) {
    loop {
        // An error is ignored here, because the next backup reports it.
        let id = async { Target::create(location)?.id().await }.await;
        status.lock().directory_id = id.unwrap_or(0);
        sleep(DIRECTORY_CHECK_INTERVAL).await;
    }
}

struct Worker<H> {
    schedule: Schedule,
    keys: BackupKeys,
    host: H,
    status: Arc<Mutex<BackupStatus>>,
    /// Kept between backups, because it caches temporary credentials.
    target: Option<Target>,
    swept_at: Option<Instant>,
    /// The time of the newest backup, even if that cannot be restored.
    taken_ms: u64,
}

impl<H: ScheduleHost> Worker<H> {
    async fn run(mut self) {
        while needs_restart("backups", self.back_up_when_due()).await {
            "the schedule of backups has panicked; see the log of its node"
                .clone_into(&mut self.status.lock().error);
        }
    }

    async fn back_up_when_due(&mut self) {
        loop {
            sleep(SCHEDULE_POLL_INTERVAL).await;
            let Some((turn, cluster)) = self.host.turn() else {
                self.status.lock().active = false;
                continue;
            };
            if matches!(turn, Turn::DirectoryLeader) {
                self.status.lock().active = true;
            }

            let has_failed = !self.status.lock().error.is_empty();
            if !has_failed && !self.is_due() {
                continue;
            }

            let is_active = match turn {
                Turn::DirectoryLeader => true,
                Turn::ShardLeader { node } => {
                    cluster.survey().await.is_ok_and(|survey| survey.first_leader() == Some(node))
                }
            };
            self.status.lock().active = is_active;
            if !is_active || !self.back_up_and_report(&cluster).await {
                sleep(RETRY_INTERVAL.min(self.schedule.interval)).await;
            }
        }
    }

    /// Returns whether it has succeeded. A panic is a failure like any other, so it does not end
    /// the backups.
    async fn back_up_and_report(&mut self, cluster: &Cluster) -> bool {
        let error = match AssertUnwindSafe(self.back_up(cluster)).catch_unwind().await {
            Ok(Ok(())) => String::new(),
            Ok(Err(error)) => error.to_string(),
            Err(_panic) => "the backup has panicked; see the log of its node".to_owned(),
        };

        let has_succeeded = error.is_empty();
        if !has_succeeded {
            tracing::warn!(%error, "the backup has failed, and is tried again");
        }
        self.status.lock().error = error;
        has_succeeded
    }

    /// Whether the interval has passed. A backup with a time in the future does not delay the next.
    fn is_due(&self) -> bool {
        self.host.now_ms().abs_diff(self.taken_ms) >= millis(self.schedule.interval)
    }

    /// Takes a backup if one is due, and deletes those that have expired.
    async fn back_up(&mut self, cluster: &Cluster) -> Result<(), BackupError> {
        let target = self.open_target()?;

        // Another node, or an operator, may have taken a backup since.
        let mut newest_complete = None;
        if let Some(header) = self.newest_own_backup(&target).await? {
            let is_complete = header.lacks.is_empty();
            self.record(&header, is_complete);
            if is_complete {
                newest_complete = Some(header);
            }
        }
        if !self.is_due() {
            return Ok(());
        }

        let began = Instant::now();
        let created = create(cluster, &target, &self.keys, CreateOptions::default()).await;
        // The target may have failed because it is full. Old backups are therefore deleted even
        // now, so that an operator can free space by shortening the retention. If that fails too,
        // the status still shows why the backup has failed.
        if let (Err(BackupError::Target { .. }), Some(newest)) = (&created, newest_complete) {
            self.free_space(cluster, &target, &newest).await;
        }

        let created = created?;
        self.record(&created.header, created.is_restorable);
        log_backup(&created, began.elapsed());

        if created.allows_expiry {
            let expired = self.expire(&target, &created.header).await;
            self.status.lock().expiry_error = match &expired {
                Ok(()) => String::new(),
                Err(error) => error.to_string(),
            };
            if let Err(error) = expired {
                tracing::warn!(%error, "cannot delete old backups");
            }
        }
        Ok(())
    }

    /// Deletes expired backups and their chunks after a backup has failed. `newest` is the newest
    /// complete backup. Deletes nothing if the cluster cannot be surveyed, or awaits an operator.
    async fn free_space(&self, cluster: &Cluster, target: &Target, newest: &Header) {
        let may_delete = cluster.survey().await.is_ok_and(|survey| !survey.awaits_operator());
        if !may_delete {
            return;
        }

        match target.expire(newest, self.schedule.keep).await {
            Ok(0) => {}
            Ok(_) => {
                if let Err(error) = target.sweep(&self.keys).await {
                    tracing::warn!(%error, "cannot delete the chunks of expired backups");
                }
            }
            Err(error) => tracing::warn!(%error, "cannot delete old backups"),
        }
    }

    fn open_target(&mut self) -> Result<Target, BackupError> {
        if let Some(target) = &self.target {
            return Ok(target.clone());
        }
        let target = Target::create(&self.schedule.location)?;
        self.target = Some(target.clone());
        Ok(target)
    }

    /// The header of the newest backup, if that is this cluster's and covers what the schedule
    /// does.
    async fn newest_own_backup(&self, target: &Target) -> Result<Option<Header>, BackupError> {
        let Some(&newest) = target.numbers().await?.last() else { return Ok(None) };
        let header = match target.header(newest).await {
            Ok(header) => header,
            Err(error @ BackupError::Target { .. }) => return Err(error),
            // The header is damaged or has another format. The next backup reports that.
            Err(_) => return Ok(None),
        };

        let is_own = header.cluster == format!("{:016x}", self.host.cluster_id());
        let lacks_app = self.schedule.covers_app && header.app_shards == 0;
        Ok(if is_own && !lacks_app { Some(header) } else { None })
    }

    async fn expire(&mut self, target: &Target, newest: &Header) -> Result<(), BackupError> {
        target.expire(newest, self.schedule.keep).await?;

        let sweep_interval = SWEEP_INTERVAL.min(self.schedule.keep);
        if self.swept_at.is_none_or(|at| at.elapsed() >= sweep_interval) {
            let missing = target.check_chunks(newest.number, &self.keys).await?;
            if missing > 0 {
                tracing::error!(missing, "the target has lost chunks, so the next backup is full");
            }

            let chunks = target.sweep(&self.keys).await?;
            self.swept_at = Some(Instant::now());
            tracing::info!(chunks, "deleted the chunks of expired backups");
        }
        Ok(())
    }

    fn record(&mut self, header: &Header, is_restorable: bool) {
        self.taken_ms = header.time_ms;

        let mut status = self.status.lock();
        if is_restorable {
            status.last_number = header.number;
            status.last_ms = header.time_ms;
        }
        status.lacks.clone_from(&header.lacks);
    }
}

fn log_backup(created: &Created, duration: Duration) {
    let header = &created.header;
    tracing::info!(
        number = header.number,
        new_bytes = header.new_bytes,
        pause_ms = millis(created.pause),
        duration_ms = millis(duration),
        "took a backup"
    );
    for reason in &created.reasons {
        tracing::warn!(number = header.number, %reason, "the backup lacks a shard");
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
