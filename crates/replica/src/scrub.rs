//! The scrub reads all stored data slowly in the background, to find damage before the data is
//! needed.
//!
//! Otherwise damage to a message would be found only when the message is read. That may be a month
//! later, when its other two copies may be lost too.
//!
//! One pass reads the segments of the log, and then the files of each shard's row store. If a log
//! entry is damaged, the damaged bodies in it are fetched from other replicas, and the log is
//! purged up to that entry. If a file of the row store is damaged, the replica gets a snapshot from
//! another one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tercet_machine::{ShardId, StoreFailure};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::cluster_clock::WallClock;
use crate::limits::{SCRUB_BYTES_PER_S, SCRUB_INITIAL_DELAY, SCRUB_INTERVAL, SCRUB_STEP_BYTES};
use crate::log::{LogEngine, ScrubPosition};
use crate::shard::ShardControl;
use crate::state::shows_damage;

/// How often and how fast a node scrubs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubSchedule {
    /// Delay from the start of the process to the first pass.
    pub initial_delay: Duration,
    /// Time between the starts of two passes. A longer pass delays the next one.
    pub every: Duration,
    /// Bytes read per second. At least 1.
    pub bytes_per_s: u64,
}

impl Default for ScrubSchedule {
    fn default() -> Self {
        Self {
            initial_delay: SCRUB_INITIAL_DELAY,
            every: SCRUB_INTERVAL,
            bytes_per_s: SCRUB_BYTES_PER_S,
        }
    }
}

impl ScrubSchedule {
    /// The pause after reading the given number of bytes.
    fn pause_after(&self, bytes: u64) -> Duration {
        Duration::from_micros(bytes.saturating_mul(1_000_000) / self.bytes_per_s.max(1))
    }
}

/// Counters since the start of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubStats {
    /// Bytes read.
    pub bytes: u64,
    /// How often damage was found, by the scrub or by a read. The same damage can count several
    /// times.
    pub damaged: u64,
    /// When the last pass ended, in milliseconds since the Unix epoch. It is 0 until the first pass
    /// ends.
    pub passed_ms: u64,
}

/// What is scrubbed, and how.
pub(crate) struct ScrubConfig {
    pub log: Weak<dyn LogEngine>,
    pub shards: Box<dyn Fn() -> Vec<Arc<dyn ShardControl>> + Send + Sync>,
    pub schedule: ScrubSchedule,
    pub wall: WallClock,
}

/// The handle of a process's scrub task. Dropping it stops the task.
pub(crate) struct Scrubber {
    stats: Arc<Mutex<ScrubStats>>,
    stop: watch::Sender<bool>,
    task: Mutex<Option<JoinHandle<()>>>,
}

impl Scrubber {
    pub(crate) fn start(config: ScrubConfig) -> Self {
        let stats = Arc::<Mutex<ScrubStats>>::default();
        let stop = watch::Sender::new(false);
        let mut scrub = ScrubTask { config, stats: Arc::clone(&stats), stop: stop.subscribe() };

        let task = tercet_runtime::spawn(async move {
            while tercet_runtime::needs_restart("scrub", scrub.run()).await {}
        });
        Self { stats, stop, task: Mutex::new(Some(task)) }
    }

    pub(crate) fn stats(&self) -> ScrubStats {
        *self.stats.lock()
    }

    /// Stops the task and waits for its end.
    pub(crate) async fn stop(&self) {
        self.stop.send_replace(true);
        let task = self.task.lock().take();
        if let Some(task) = task {
            // This fails only if the runtime has ended the task already.
            let _ = task.await;
        }
    }
}

/// The error with which the scrub task ends when the process stops.
struct Stopped;

struct ScrubTask {
    config: ScrubConfig,
    stats: Arc<Mutex<ScrubStats>>,
    stop: watch::Receiver<bool>,
}

impl ScrubTask {
    async fn run(&mut self) {
        let mut pause = self.config.schedule.initial_delay;
        loop {
            if self.pause(pause).await.is_err() {
                return;
            }

            let began = Instant::now();
            if self.run_pass().await.is_err() {
                return;
            }

            self.stats.lock().passed_ms = (self.config.wall)();
            pause = self.config.schedule.every.saturating_sub(began.elapsed());
        }
    }

    async fn pause(&mut self, time: Duration) -> Result<(), Stopped> {
        tokio::select! {
            // A closed channel also means that the process stops.
            _ = self.stop.wait_for(|is_stopped| *is_stopped) => Err(Stopped),
            () = sleep(time) => Ok(()),
        }
    }

    /// Counts bytes that were read, and pauses to limit the rate.
    async fn count_and_throttle(&mut self, bytes: u64) -> Result<(), Stopped> {
        self.stats.lock().bytes += bytes;
        self.pause(self.config.schedule.pause_after(bytes)).await
    }

    async fn run_pass(&mut self) -> Result<(), Stopped> {
        let mut next_start = Some(ScrubPosition::default());
        while let Some(from) = next_start {
            let log = self.config.log.upgrade().ok_or(Stopped)?;
            let step = run_blocking(move || log.scrub(from, SCRUB_STEP_BYTES)).await?;
            if !step.damaged.is_empty() {
                self.report_damage(step.damaged).await?;
            }

            next_start = step.next;
            self.count_and_throttle(step.bytes).await?;
        }

        for shard in (self.config.shards)() {
            let id = shard.status().shard.0;
            if let Err(error) = self.scrub_rows(shard).await? {
                tracing::error!(shard = id, %error, "the scrub of the rows has failed");
                if shows_damage(&error) {
                    self.stats.lock().damaged += 1;
                }
            }
        }
        Ok(())
    }

    /// Verifies the files of a row store, up to the first damaged one.
    async fn scrub_rows(
        &mut self,
        shard: Arc<dyn ShardControl>,
    ) -> Result<Result<(), StoreFailure>, Stopped> {
        let mut files = match run_blocking(move || shard.scrub_rows()).await? {
            Ok(files) => files,
            Err(failure) => return Ok(Err(failure)),
        };

        loop {
            let step;
            (step, files) = run_blocking(move || (files.next(), files)).await?;
            match step {
                Some(Ok(bytes)) => self.count_and_throttle(bytes).await?,
                Some(Err(failure)) => return Ok(Err(failure)),
                None => return Ok(Ok(())),
            }
        }
    }

    /// Reports damaged log entries to their shards.
    async fn report_damage(&self, damaged: Vec<(ShardId, u64)>) -> Result<(), Stopped> {
        self.stats.lock().damaged += damaged.len() as u64;
        let mut by_shard: BTreeMap<ShardId, BTreeSet<u64>> = BTreeMap::new();
        for (shard, entry) in damaged {
            by_shard.entry(shard).or_default().insert(entry);
        }

        for shard in (self.config.shards)() {
            let id = shard.status().shard;
            let Some(entries) = by_shard.remove(&id) else { continue };
            if let Err(error) = run_blocking(move || shard.on_damaged_entries(&entries)).await? {
                tracing::error!(shard = id.0, %error, "bodies in damaged entries cannot be checked");
            }
        }
        Ok(())
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Stopped> {
    tercet_runtime::run_blocking(work).await.map_err(|_| Stopped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_limit_the_rate() {
        let schedule = ScrubSchedule { bytes_per_s: 1024, ..ScrubSchedule::default() };
        for (bytes, pause_ms) in [(0, 0), (512, 500), (1024, 1000), (10 * 1024, 10_000)] {
            assert_eq!(schedule.pause_after(bytes), Duration::from_millis(pause_ms), "{bytes}");
        }
        let slowest = ScrubSchedule { bytes_per_s: 0, ..schedule };
        assert_eq!(slowest.pause_after(2), Duration::from_secs(2), "at least one byte a second");
    }
}
