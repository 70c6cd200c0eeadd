//! The volume with the data directory, and the sizes that follow from its space.
//!
//! ```text
//!  free space   0 ──── reserve / 2 ──── reserve ──── 1.5 × reserve ──── total
//!  below it:           no snapshot      nearly full: short: the log is cut,
//!                      is received      no sends     dead rows are compacted
//! ```
//! The reserve is a quarter of the volume, and at most [`MAX_RESERVE_BYTES`]. It has room for the
//! entries of receives and deletes, and for the work that frees space.

use std::path::Path;
use std::sync::Arc;

use crate::limits::{
    CATCH_UP_BYTES, KEPT_SEGMENTS, LOG_SLACK_DIVISOR, MAX_LOG_RETENTION_FACTOR, MAX_RESERVE_BYTES,
    MAX_SPARE_SEGMENTS, MIN_SEGMENT_BYTES, RESERVE_DIVISOR, SEGMENT_BYTES, SEGMENTS_PER_VOLUME,
};

/// A source of readings of a volume's space.
#[derive(Clone)]
pub struct Volume {
    read: Arc<dyn Fn() -> (u64, u64) + Send + Sync>,
    min_free_bytes: Option<u64>,
}

impl Volume {
    /// The file system that has `dir`.
    #[must_use]
    pub fn of(dir: &Path) -> Self {
        #[cfg(feature = "simulation")]
        if let Some(disk) = crate::simulation::SimulatedDisk::at(dir) {
            return disk.volume();
        }
        let dir = dir.to_owned();
        Self::from_fn(move || {
            rustix::fs::statvfs(&dir).map_or((0, 0), |stat| {
                (stat.f_bavail * stat.f_frsize, stat.f_blocks * stat.f_frsize)
            })
        })
    }

    /// A volume of which `read` returns the free and the total bytes, or zeros if they are unknown.
    pub fn from_fn(read: impl Fn() -> (u64, u64) + Send + Sync + 'static) -> Self {
        Self { read: Arc::new(read), min_free_bytes: None }
    }

    /// A volume that never lacks space, for simulations.
    pub(crate) fn unlimited() -> Self {
        Self::from_fn(|| (0, 0))
    }

    /// Sets an operator's reserve, in place of the one that follows from the volume's size.
    #[must_use]
    pub fn with_min_free_bytes(self, min_free_bytes: Option<u64>) -> Self {
        Self { min_free_bytes, ..self }
    }

    /// Free and total bytes. Both are 0 if they are unknown.
    pub(crate) fn read(&self) -> (u64, u64) {
        (self.read)()
    }

    /// Reads the space. A volume of unknown size counts as unlimited.
    #[must_use]
    pub fn space(&self) -> VolumeSpace {
        match self.read() {
            (_, 0) => VolumeSpace::new(u64::MAX, u64::MAX, self.min_free_bytes),
            (free, total) => VolumeSpace::new(free, total, self.min_free_bytes),
        }
    }
}

/// One reading of a volume's space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeSpace {
    /// The bytes that can still be written.
    pub free_bytes: u64,
    /// The size of the volume.
    pub total_bytes: u64,
    /// With less free space the volume is nearly full.
    pub reserve_bytes: u64,
}

/// The sizes of the log that all shards share, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogSizes {
    /// A purge leaves this much.
    pub kept: u64,
    /// Beyond this size, live bodies are relocated and old entries purged.
    pub relocate_above: u64,
    /// Beyond this size, entries are purged even if a slow member lacks them.
    pub limit: u64,
    /// One relocation leaves at least this much, so that its copies fit into the free space.
    pub min_unrelocated: u64,
}

impl VolumeSpace {
    /// `min_free_bytes` replaces the reserve that follows from `total_bytes`.
    #[must_use]
    pub fn new(free_bytes: u64, total_bytes: u64, min_free_bytes: Option<u64>) -> Self {
        let reserve_bytes = min_free_bytes.unwrap_or_else(|| default_reserve(total_bytes));
        Self { free_bytes, total_bytes, reserve_bytes }
    }

    /// Whether the node must refuse writes that add data.
    #[must_use]
    pub const fn is_nearly_full(&self) -> bool {
        self.free_bytes < self.reserve_bytes
    }

    /// Whether the space of dead data must be freed now, even at the cost of extra work.
    pub(crate) fn is_short(&self) -> bool {
        self.free_bytes < self.wanted_free_bytes()
    }

    fn wanted_free_bytes(&self) -> u64 {
        let reserve = self.reserve_bytes.max(default_reserve(self.total_bytes));
        reserve.saturating_add(reserve / 2)
    }

    /// The bytes that a received snapshot may take. It may use half of the reserve, so that a node
    /// can copy a nearly full volume of its own size.
    pub(crate) fn snapshot_room(&self) -> u64 {
        let reserve = self.reserve_bytes.min(default_reserve(self.total_bytes));
        self.free_bytes.saturating_sub(reserve / 2)
    }

    /// As [`Self::snapshot_room`], once these bytes of rows and of the log are freed. The log keeps
    /// its newest entries, and whole segments.
    pub(crate) fn snapshot_room_without(&self, rows_bytes: u64, log_bytes: u64) -> u64 {
        let tail = CATCH_UP_BYTES.max(self.segment_bytes())
            + MAX_SPARE_SEGMENTS as u64 * self.segment_bytes();
        let freed = rows_bytes + log_bytes.saturating_sub(tail);
        Self { free_bytes: self.free_bytes.saturating_add(freed), ..*self }.snapshot_room()
    }

    /// Whether even the part of the reserve that a snapshot leaves free is running out.
    pub(crate) fn is_running_out(&self) -> bool {
        self.free_bytes < self.reserve_bytes.min(default_reserve(self.total_bytes)) / 4
    }

    /// The bytes that one step of relocation or compaction may write before it frees any.
    pub(crate) const fn copy_room(&self) -> u64 {
        self.free_bytes / 2
    }

    /// The size of the log's segments. The other sizes of the log are multiples of it.
    pub(crate) fn segment_bytes(&self) -> u64 {
        (self.total_bytes / SEGMENTS_PER_VOLUME).clamp(MIN_SEGMENT_BYTES, SEGMENT_BYTES)
    }

    /// The sizes for a log that has `log_bytes` now, of which `live_bytes` are live bodies.
    pub(crate) fn log_sizes(&self, log_bytes: u64, live_bytes: u64) -> LogSizes {
        let segment = self.segment_bytes();
        let slack = MAX_SPARE_SEGMENTS as u64 * segment;
        // While half of the log is live, no body is copied.
        let usual = (KEPT_SEGMENTS * segment).max(2 * live_bytes);
        // Relocating live bodies frees nothing, and healthy followers need the newest entries.
        let least = live_bytes + CATCH_UP_BYTES.max(segment);

        // The size up to which the log can grow before the space is short.
        let room =
            self.free_bytes.saturating_add(log_bytes).saturating_sub(self.wanted_free_bytes());
        let room_without_slack = room.saturating_sub(slack);
        let usual_with_slack = usual + slack.max(usual / LOG_SLACK_DIVISOR);
        let fits_at_once = live_bytes <= self.copy_room();

        LogSizes {
            kept: usual.min(room_without_slack).max(least),
            relocate_above: usual_with_slack.min(room).max(least + slack),
            // On a full volume this equals `kept`, so that a slow member cannot hold on to the
            // space that a relocation has freed.
            limit: (usual * MAX_LOG_RETENTION_FACTOR).min(room_without_slack).max(least),
            min_unrelocated: if fits_at_once {
                0
            } else {
                log_bytes.saturating_sub(self.copy_room())
            },
        }
    }
}

fn default_reserve(total_bytes: u64) -> u64 {
    MAX_RESERVE_BYTES.min(total_bytes / RESERVE_DIVISOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    fn space(free_mib: u64, total_mib: u64) -> VolumeSpace {
        VolumeSpace::new(free_mib * MIB, total_mib * MIB, None)
    }

    #[test]
    fn reserve_and_segments_follow_the_size_of_the_volume() {
        // The volume, its reserve and its segments, in MiB.
        let table = [(512, 128, 4), (2048, 512, 16), (8192, 1024, 64), (1 << 20, 1024, 64)];
        for (total, reserve, segment) in table {
            assert!(!space(reserve, total).is_nearly_full(), "{total}");
            assert!(space(reserve - 1, total).is_nearly_full(), "{total}");
            assert_eq!(space(total, total).segment_bytes(), segment * MIB);
        }
        assert!(!VolumeSpace::new(0, MIB, Some(0)).is_nearly_full(), "the check is off");
        assert!(!Volume::unlimited().space().is_short());
    }

    #[test]
    fn log_is_as_long_as_the_free_space_allows() {
        // In MiB: total, free, log, live; and kept, relocate_above, limit, min_unrelocated.
        let table = [
            ([100_000, 90_000, 1000, 0], [1024, 1280, 4096, 0]),
            ([100_000, 80_000, 11_000, 10_000], [20_000, 25_000, 80_000, 0]),
            ([2048, 1700, 300, 0], [256, 320, 1024, 0]),
            // Other files fill a large volume.
            ([100_000, 1200, 1000, 0], [408, 664, 408, 0]),
            ([100_000, 100, 1000, 0], [64, 320, 64, 0]),
            // A backlog fills the volume, and is not copied.
            ([2048, 500, 1500, 1450], [1466, 1530, 1466, 1250]),
            // Half of it was deleted. The rest is relocated in steps.
            ([2048, 500, 1500, 700], [1168, 1232, 1168, 1250]),
        ];
        for ([total, free, log, live], expected) in table {
            let LogSizes { kept, relocate_above, limit, min_unrelocated } =
                space(free, total).log_sizes(log * MIB, live * MIB);
            let sizes = [kept, relocate_above, limit, min_unrelocated].map(|bytes| bytes / MIB);
            assert_eq!(sizes, expected, "{total} {free} {log} {live}");
        }
    }
}
