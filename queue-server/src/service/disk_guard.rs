//! Refuses new messages before the disk is full.
//!
//! A full disk would fail an fsync, and a failed fsync ends the process. Receiving and
//! acknowledging continue: they need little space, and free some.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use replica::VolumeSpace;

/// Interval at which the free space is read. The sends of one interval must fit into the reserve of
/// the smallest volume.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The cached last reading of the disk's space.
#[derive(Debug, Default)]
pub(crate) struct DiskGuard {
    last_reading: Mutex<Option<(Instant, VolumeSpace)>>,
}

impl DiskGuard {
    /// Fails if the disk is nearly full. Calls `read_space` only if the cached reading is older
    /// than [`CHECK_INTERVAL`].
    pub(crate) fn check(&self, read_space: impl FnOnce() -> VolumeSpace) -> Result<(), String> {
        let space = {
            let mut last_reading = self.last_reading.lock();
            match *last_reading {
                Some((read_at, space)) if read_at.elapsed() < CHECK_INTERVAL => space,
                _ => last_reading.insert((Instant::now(), read_space())).1,
            }
        };
        if !space.is_nearly_full() {
            return Ok(());
        }
        Err(format!(
            "the disk is nearly full: {} bytes are free, and below {} no message is accepted",
            space.free_bytes, space.reserve_bytes
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nearly_full_disk_refuses_messages_and_free_space_is_cached() {
        let guard = DiskGuard::default();
        assert!(guard.check(|| VolumeSpace::new(100, 400, None)).is_ok());
        assert!(guard.check(|| unreachable!("the last reading is cached")).is_ok());
        let full = DiskGuard::default().check(|| VolumeSpace::new(99, 400, None));
        assert!(full.is_err_and(|reason| reason.contains("99 bytes are free")));
    }
}
