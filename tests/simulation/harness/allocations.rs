//! Counts the allocations of the nodes of a run. Those of its clients, and of other runs, do not
//! count.
#![expect(unsafe_code, reason = "an allocator that counts is an unsafe trait")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use tercet_runtime::simulation::Process;

use super::server::CLIENT_HOST;

/// A block that grows or shrinks counts again, with its new size.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Allocations {
    pub(crate) count: u64,
    pub(crate) bytes: u64,
}

thread_local! {
    /// `None` while nothing is counted.
    static COUNTED: Cell<Option<Allocations>> = const { Cell::new(None) };
}

/// What the nodes allocate while `work` runs.
pub(crate) async fn count_allocations(work: impl Future<Output = ()>) -> Allocations {
    COUNTED.set(Some(Allocations::default()));
    work.await;
    COUNTED.take().unwrap_or_default()
}

fn record(bytes: usize) {
    let Some(mut counted) = COUNTED.take() else { return };
    if Process::current().is_some_and(|process| process.host().address() != CLIENT_HOST) {
        counted.count += 1;
        counted.bytes += bytes as u64;
    }
    COUNTED.set(Some(counted));
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: every call is passed on to the system allocator unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record(layout.size());
        // SAFETY: the caller guarantees the requirements.
        unsafe { System.alloc(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        record(new_size);
        // SAFETY: the caller guarantees the requirements.
        unsafe { System.realloc(pointer, layout, new_size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller guarantees the requirements.
        unsafe { System.dealloc(pointer, layout) }
    }
}
