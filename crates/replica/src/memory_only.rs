//! A mode of the current thread in which the row store and the log use only what is in memory. A
//! read that needs the disk then fails at once. See `state::two_phase_read`.
//!
//! It is a mode and not a parameter, because it has to pass through [`tercet_machine::RowSource`].

use std::cell::{Cell, RefCell};

/// The keys with `from <= key < to`.
pub(crate) type KeyRange = (Vec<u8>, Vec<u8>);

thread_local! {
    static IS_ON: Cell<bool> = const { Cell::new(false) };
    static LAST_SCAN: RefCell<Option<KeyRange>> = const { RefCell::new(None) };
}

/// Whether this thread must not read the disk.
pub(crate) fn is_on() -> bool {
    IS_ON.get()
}

/// Call this before a body is read from the log's files. Errors: `WouldBlock` in this mode.
pub(crate) fn check_may_read_disk() -> std::io::Result<()> {
    if is_on() {
        return Err(std::io::ErrorKind::WouldBlock.into());
    }
    #[cfg(test)]
    if let Some(wait) = BEFORE_DISK_READ.take() {
        wait();
    }
    Ok(())
}

/// Runs `read` in this mode.
pub(crate) fn run<T>(read: impl FnOnce() -> T) -> T {
    /// Restores the mode, also after a panic.
    struct Restore(bool);

    impl Drop for Restore {
        fn drop(&mut self) {
            IS_ON.set(self.0);
        }
    }

    let _restore = Restore(IS_ON.replace(true));
    read()
}

/// Records the range that is scanned in RocksDB. It may be only a part of the caller's range.
pub(crate) fn record_scan(from: &[u8], to: &[u8]) {
    if is_on() {
        LAST_SCAN.set(Some((from.to_vec(), to.to_vec())));
    }
}

/// The last range that was recorded. After a failed scan, it is the range that needs the disk.
pub(crate) fn take_last_scan() -> Option<KeyRange> {
    LAST_SCAN.take()
}

#[cfg(test)]
thread_local! {
    /// Called before this thread reads a body from the log's files. It stands for a slow disk.
    pub(crate) static BEFORE_DISK_READ: Cell<Option<Box<dyn FnOnce()>>> = const { Cell::new(None) };
}
