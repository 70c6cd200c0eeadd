//! Refuses new messages before the disk is full.
//!
//! A full disk would fail an fsync, and a failed fsync ends the process. Receiving and
//! acknowledging continue: they need little space, and free some.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Interval at which the free space is read.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The required free space, and the cached last reading.
#[derive(Debug)]
pub(crate) struct DiskGuard {
    min_free_bytes: u64,
    last_reading: Mutex<Option<(Instant, u64)>>,
}

impl DiskGuard {
    /// A `min_free_bytes` of 0 turns the check off.
    pub(crate) const fn new(min_free_bytes: u64) -> Self {
        Self { min_free_bytes, last_reading: Mutex::new(None) }
    }

    /// Fails if less than the minimum is free. Calls `read_free_bytes` only if the cached reading
    /// is older than [`CHECK_INTERVAL`].
    pub(crate) fn check(&self, read_free_bytes: impl FnOnce() -> u64) -> Result<(), String> {
        let free_bytes = {
            let mut last_reading = self.last_reading.lock();
            match *last_reading {
                Some((read_at, free_bytes)) if read_at.elapsed() < CHECK_INTERVAL => free_bytes,
                _ => {
                    let free_bytes = read_free_bytes();
                    *last_reading = Some((Instant::now(), free_bytes));
                    free_bytes
                }
            }
        };
        if free_bytes >= self.min_free_bytes {
            return Ok(());
        }
        Err(format!(
            "the disk is nearly full: {free_bytes} bytes are free, and below {} no message is \
             accepted",
            self.min_free_bytes
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nearly_full_disk_refuses_messages_and_free_space_is_cached() {
        let guard = DiskGuard::new(100);
        assert!(guard.check(|| 100).is_ok());
        assert!(guard.check(|| unreachable!("the last reading is cached")).is_ok());
        let full = DiskGuard::new(100).check(|| 99);
        assert!(full.is_err_and(|reason| reason.contains("99 bytes are free")));
        assert!(DiskGuard::new(0).check(|| 0).is_ok());
    }
}
