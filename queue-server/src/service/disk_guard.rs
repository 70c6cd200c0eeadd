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
    min_free: u64,
    last_reading: Mutex<Option<(Instant, u64)>>,
}

impl DiskGuard {
    /// `min_free`: bytes; 0 = no limit.
    pub(crate) const fn new(min_free: u64) -> Self {
        Self { min_free, last_reading: Mutex::new(None) }
    }

    /// Errors: `read_free_bytes` returned less than the minimum.
    pub(crate) fn check(&self, read_free_bytes: impl FnOnce() -> u64) -> Result<(), String> {
        let free = {
            let mut last_reading = self.last_reading.lock();
            match *last_reading {
                Some((at, free)) if at.elapsed() < CHECK_INTERVAL => free,
                _ => {
                    let free = read_free_bytes();
                    *last_reading = Some((Instant::now(), free));
                    free
                }
            }
        };
        if free >= self.min_free {
            return Ok(());
        }
        Err(format!(
            "the disk is nearly full: {free} bytes are free, and below {} no message is accepted",
            self.min_free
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
        assert!(guard.check(|| unreachable!("it was called just now")).is_ok());
        let full = DiskGuard::new(100).check(|| 99);
        assert!(full.is_err_and(|reason| reason.contains("99 bytes are free")));
        assert!(DiskGuard::new(0).check(|| 0).is_ok());
    }
}
