//! Pins keep entries of a log from being purged while a snapshot or a backup reads the message
//! bodies in them.
//!
//! A snapshot for a follower pins only the entries that it needs. So transfers that overlap, and
//! each take a newer snapshot, do not stop the purges.

use std::sync::Arc;

use parking_lot::Mutex;

/// What a pin keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pinned {
    /// All entries, for a backup or the repair of a halted replica.
    WholeLog,
    /// The entries after `relocated`, for a follower's snapshot that ends at entry `last`.
    ///
    /// The pin expires when the purge limit passes `last`. The follower could then no longer
    /// continue from that snapshot.
    Snapshot { relocated: u64, last: u64 },
}

/// The pins of one log. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct LogPins(Arc<Mutex<Vec<Pinned>>>);

/// Pins entries until it is dropped. A purge in progress still completes.
pub(crate) struct LogPin {
    pins: LogPins,
    pinned: Pinned,
}

impl Drop for LogPin {
    fn drop(&mut self) {
        let mut pins = self.pins.0.lock();
        if let Some(position) = pins.iter().position(|pinned| *pinned == self.pinned) {
            pins.swap_remove(position);
        }
    }
}

impl LogPins {
    /// Pins entries until the result is dropped.
    pub(crate) fn pin(&self, pinned: Pinned) -> LogPin {
        self.0.lock().push(pinned);
        LogPin { pins: self.clone(), pinned }
    }

    /// Whether there is no pin, not even an expired one.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Whether a pin keeps all entries.
    pub(crate) fn has_whole_log(&self) -> bool {
        self.0.lock().contains(&Pinned::WholeLog)
    }

    /// Whether a snapshot is being sent to a follower.
    pub(crate) fn has_snapshot(&self) -> bool {
        self.0.lock().iter().any(|pinned| matches!(pinned, Pinned::Snapshot { .. }))
    }

    /// The last entry that the pins allow to be purged; `u64::MAX` if none applies. `purge_limit` is
    /// the last entry that is purged even if a slow member lacks it.
    pub(crate) fn last_unpinned(&self, purge_limit: u64) -> u64 {
        let pins = self.0.lock();
        let last_of_each = pins.iter().map(|pinned| match *pinned {
            Pinned::WholeLog => 0,
            Pinned::Snapshot { last, .. } if last < purge_limit => u64::MAX,
            Pinned::Snapshot { relocated, .. } => relocated,
        });
        last_of_each.min().unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_pin_that_has_not_expired_limits_the_purge() {
        let old = Pinned::Snapshot { relocated: 10, last: 20 };
        let new = Pinned::Snapshot { relocated: 30, last: 40 };
        // The pins, the purge limit, and the last unpinned entry.
        let table: [(&[Pinned], u64, u64); 6] = [
            (&[], 0, u64::MAX),
            (&[new, old], 20, 10),
            (&[new, old], 21, 30),
            (&[new, old], 41, u64::MAX),
            (&[new, Pinned::WholeLog], 0, 0),
            (&[new, Pinned::WholeLog], 41, 0),
        ];

        let pins = LogPins::default();
        for row @ (pinned, purge_limit, expected) in table {
            let _held: Vec<LogPin> = pinned.iter().map(|pinned| pins.pin(*pinned)).collect();
            assert_eq!(pins.last_unpinned(purge_limit), expected, "{row:?}");
        }
        assert!(pins.is_empty());
    }
}
