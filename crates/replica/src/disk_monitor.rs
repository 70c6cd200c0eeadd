//! Watches the disk of a node: how long a write takes, and how much space is free.
//!
//! About once a second a probe writes to the disk and syncs it, so a fault is noticed on an idle
//! node too. Only the probe touches the disk. The health is computed from the age of the running
//! probe, so it can be read while the disk hangs.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{BoxFuture, join};
use parking_lot::Mutex;
use tercet_machine::ShardId;
use tercet_runtime::{run_blocking, spawn_restarting};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::disk_health::DiskHealth;
use crate::limits::{DISK_PROBE_PAUSE, DISK_RECOVERY_FACTOR, DISK_SPACE_INTERVAL};
use crate::log::{LogEngine, LogJob};
use crate::ticker::Ticker;
use crate::timers::RaftTimers;
use crate::volume::{Volume, VolumeSpace};

/// Writes to a disk.
pub(crate) type Probe = Arc<dyn Fn() -> BoxFuture<'static, io::Result<()>> + Send + Sync>;

/// The results of the probes of one disk.
pub(crate) struct DiskMonitor {
    timers: RaftTimers,
    volume: Volume,
    readings: Mutex<Readings>,
}

struct Readings {
    space: VolumeSpace,
    /// When the space was read. It is `None` while a reading that a caller has requested runs.
    space_read_at: Option<Instant>,
    /// When the running probe began.
    running_since: Option<Instant>,
    last_duration: Duration,
    /// When the first of the latest consecutive slow probes began.
    slow_since: Option<Instant>,
    /// A disk that was found slow keeps that state until then, so that it does not flap.
    slow_until: Option<Instant>,
}

impl Readings {
    fn running_for(&self) -> Duration {
        self.running_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn latency(&self) -> Duration {
        self.running_for().max(self.last_duration)
    }

    fn is_slow(&self, timers: RaftTimers) -> bool {
        let stays_slow = self.running_for() >= timers.slow_after()
            && self.slow_since.is_some_and(|since| since.elapsed() >= timers.hanging_after());
        stays_slow || self.slow_until.is_some_and(|until| Instant::now() < until)
    }
}

impl DiskMonitor {
    /// Starts to probe a disk. The probes end when the monitor is dropped.
    pub(crate) fn start(
        timers: RaftTimers,
        ticker: Ticker,
        volume: Volume,
        probe: Probe,
    ) -> Arc<Self> {
        let readings = Mutex::new(Readings {
            space: volume.space(),
            space_read_at: Some(Instant::now()),
            running_since: None,
            last_duration: Duration::ZERO,
            slow_since: None,
            slow_until: None,
        });

        let monitor = Arc::new(Self { timers, volume, readings });
        spawn_restarting("disk monitor", Arc::downgrade(&monitor), move |monitor| {
            run_probes(monitor, ticker, Arc::clone(&probe))
        });
        monitor
    }

    /// The last reading of the space.
    pub(crate) fn space(&self) -> VolumeSpace {
        self.readings.lock().space
    }

    /// Starts to read the space in the background, unless the last reading is recent.
    pub(crate) fn refresh_space(self: &Arc<Self>) {
        let old_reading =
            self.readings.lock().space_read_at.take_if(|at| at.elapsed() >= DISK_SPACE_INTERVAL);
        if old_reading.is_some() {
            let monitor = Arc::clone(self);
            tercet_runtime::spawn(async move { monitor.read_space().await });
        }
    }

    async fn read_space(&self) {
        let volume = self.volume.clone();
        let Ok(space) = run_blocking(move || volume.space()).await else { return };

        let mut readings = self.readings.lock();
        readings.space = space;
        readings.space_read_at = Some(Instant::now());
    }

    pub(crate) fn health(&self) -> DiskHealth {
        let readings = self.readings.lock();
        if readings.latency() >= self.timers.hanging_after() {
            DiskHealth::Hanging
        } else if readings.space.is_nearly_full() {
            DiskHealth::NearlyFull
        } else if readings.is_slow(self.timers) {
            DiskHealth::Slow
        } else {
            DiskHealth::Healthy
        }
    }

    /// Whether the latest probe is slow, and it is too early to tell what that means.
    pub(crate) fn is_suspect(&self) -> bool {
        let readings = self.readings.lock();
        readings.latency() >= self.timers.slow_after() && !readings.is_slow(self.timers)
    }

    /// Whether the latest probe is fast.
    pub(crate) fn is_fast(&self) -> bool {
        self.readings.lock().latency() < self.timers.slow_after()
    }

    fn record_probe(&self, began: Instant, has_failed: bool) {
        let mut readings = self.readings.lock();
        // A failed write counts as a hanging one, except on a full disk, where it is no further
        // fault.
        readings.last_duration = if has_failed && !readings.space.is_nearly_full() {
            self.timers.hanging_after()
        } else {
            began.elapsed()
        };

        if readings.last_duration < self.timers.slow_after() {
            readings.slow_since = None;
        } else {
            readings.slow_since.get_or_insert(began);
            if readings.is_slow(self.timers) {
                let recovery = self.timers.hanging_after() * DISK_RECOVERY_FACTOR;
                readings.slow_until = Some(Instant::now() + recovery);
            }
        }

        readings.running_since = None;
    }
}

async fn run_probes(monitor: Weak<DiskMonitor>, ticker: Ticker, probe: Probe) {
    let mut pause = DISK_PROBE_PAUSE;
    loop {
        ticker.sleep(pause).await;
        let Some(monitor) = monitor.upgrade() else { return };

        let began = Instant::now();
        monitor.readings.lock().running_since = Some(began);
        let running = probe();
        let (written, ()) = join(running, monitor.read_space()).await;

        let was_fast = monitor.readings.lock().last_duration < monitor.timers.slow_after();
        monitor.record_probe(began, written.is_err());
        if let Err(error) = written
            && was_fast
            && !monitor.is_fast()
        {
            tracing::warn!(%error, "cannot write to the data directory");
        }

        pause = if monitor.is_fast() { DISK_PROBE_PAUSE } else { Duration::ZERO };
    }
}

/// The probe of a data directory. It syncs a byte of `file`, which is in that directory. It also
/// passes an empty job through the log's writer, which may hang while other files do not.
pub(crate) fn data_dir_probe(file: File, log: Weak<dyn LogEngine>) -> Probe {
    let file = Arc::new(file);
    Arc::new(move || {
        let (sender, logged) = oneshot::channel();
        if let Some(log) = log.upgrade() {
            // A failed log stops the node, so the result is not needed.
            let done = Box::new(move |_: io::Result<()>| {
                let _ = sender.send(());
            });
            log.submit(LogJob { shard: ShardId::DIRECTORY, ops: Vec::new(), done: Some(done) });
        }

        let file = Arc::clone(&file);
        let write =
            run_blocking(move || file.write_all_at(b"\n", 0).and_then(|()| file.sync_data()));
        Box::pin(async move {
            let (written, _) = join(write, logged).await;
            match written {
                // The process is ending, which says nothing about its disk.
                Err(error) if error.is_cancelled() => std::future::pending().await,
                written => written.map_err(io::Error::other)?,
            }
        })
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::time::sleep;

    use super::DiskHealth::{Hanging, Healthy, Slow};
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_lasting_slowness_makes_a_disk_sick() {
        let write_ms = Arc::new(AtomicU64::new(0));
        let probe_ms = Arc::clone(&write_ms);
        let probe: Probe = Arc::new(move || {
            let duration = Duration::from_millis(probe_ms.load(Ordering::Relaxed));
            Box::pin(async move {
                sleep(duration).await;
                Ok(())
            })
        });
        let timers = RaftTimers::default();
        let ticker = Ticker::new(Instant::now(), timers);
        let monitor = DiskMonitor::start(timers, ticker, Volume::from_fn(|| (0, 0)), probe);
        // The duration of a write, for how many seconds, and the health afterwards.
        let table = [
            (300, 60, Healthy),
            (1_500, 1, Healthy),
            (1, 2, Healthy),
            (1_500, 4, Slow),
            (1, 5, Slow),
            (1, 10, Healthy),
            (60_000, 3, Hanging),
        ];
        for row @ (ms, seconds, expected) in table {
            write_ms.store(ms, Ordering::Relaxed);
            sleep(Duration::from_secs(seconds)).await;
            assert_eq!(monitor.health(), expected, "{row:?}");
        }
    }
}
