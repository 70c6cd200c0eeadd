//! Measures the memory of the state machine with a counting allocator, and fails above the limits.
//!
//! By default it uses a tenth of the messages. `-- full` uses a million ready and a million delayed
//! ones, `-- huge` ten million ready ones. The state machine is loaded from rows that exist
//! already, so the rows and bodies of the store do not count.
#![expect(unsafe_code, reason = "an allocator that counts is an unsafe trait")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use machine::{GroupId, Host, LogIndex, MemoryStore, TimestampMs};
use queue_core::limits::{MAX_BATCH, MAX_QUEUES};
use queue_core::{Attributes, Command, NewMessage, QueueId, QueueMachine};

struct CountingAllocator;

static ALLOCATED_BYTES: AtomicUsize = AtomicUsize::new(0);

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: every call is passed on to the system allocator unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED_BYTES.fetch_add(layout.size(), Ordering::Relaxed);
        // SAFETY: the caller guarantees the requirements.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        ALLOCATED_BYTES.fetch_sub(layout.size(), Ordering::Relaxed);
        // SAFETY: the caller guarantees the requirements.
        unsafe { System.dealloc(pointer, layout) }
    }
}

const QUEUE: QueueId = QueueId(1);
const YEAR_MS: u64 = 365 * 86_400_000;
/// The memory limit for the smaller of the two backlogs, which has a tenth of the ready messages.
const MAX_READY_BYTES: usize = 64 * 1024;
/// How many more ready messages may cost one more byte. A backlog needs only one count for each
/// page of 4096 messages.
const MESSAGES_PER_BYTE: usize = 128;
/// Memory with a million delayed messages. Units: bytes.
const MAX_DELAYED_BYTES: usize = 64 * 1024 * 1024;
/// Memory of an empty queue. Units: bytes.
const MAX_QUEUE_BYTES: usize = 4 * 1024;
const MILLION: usize = 1_000_000;

/// Fills a queue with `count` messages. Returns the memory of a state machine that is loaded from
/// its rows.
fn bytes_of(count: usize, mut delay_ms: impl FnMut() -> u64) -> usize {
    let mut store = MemoryStore::default();
    let mut host: Host<QueueMachine> = store.host(GroupId(7)).expect("empty store");
    let mut index = 0;
    let mut run = |command: &Command| {
        index += 1;
        store
            .run(&mut host, LogIndex(index), TimestampMs(1_700_000_000_000), command)
            .expect("it is applied");
    };
    run(&Command::CreateQueue {
        name: "q".to_owned(),
        attributes: Attributes::default(),
        token: 0,
    });
    let mut left = count;
    while left > 0 {
        let batch = left.min(MAX_BATCH);
        let body = Bytes::from_static(b"x");
        let new = |_| NewMessage {
            body: body.clone(),
            delay_ms: Some(delay_ms()),
            ..NewMessage::default()
        };
        run(&Command::Send { queue: QUEUE, messages: (0..batch).map(new).collect() });
        left -= batch;
    }
    drop(host);
    let before = ALLOCATED_BYTES.load(Ordering::Relaxed);
    let host: Host<QueueMachine> = store.host(GroupId(7)).expect("rows are valid");
    let bytes = ALLOCATED_BYTES.load(Ordering::Relaxed) - before;
    let counts = host.machine().status(QUEUE).expect("the queue exists").counts;
    assert_eq!(counts.visible + counts.delayed, count as u64, "all are counted");
    bytes
}

/// The memory of a state machine with as many empty queues as it may have.
fn bytes_of_queues() -> usize {
    let mut store = MemoryStore::default();
    let mut host: Host<QueueMachine> = store.host(GroupId(7)).expect("empty store");
    for index in (1..).take(MAX_QUEUES) {
        let name = format!("celery-worker-{index}-pidbox");
        let create = Command::CreateQueue { name, attributes: Attributes::default(), token: 0 };
        store.run(&mut host, LogIndex(index), TimestampMs(1), &create).expect("it is applied");
    }
    drop(host);
    let before = ALLOCATED_BYTES.load(Ordering::Relaxed);
    let host: Host<QueueMachine> = store.host(GroupId(7)).expect("rows are valid");
    assert_eq!(host.machine().queue_names().count(), MAX_QUEUES, "all were created");
    ALLOCATED_BYTES.load(Ordering::Relaxed) - before
}

fn check(what: &str, count: usize, bytes: usize, max_bytes: usize) {
    eprintln!("{count} {what}: the machine holds {bytes} bytes, at most {max_bytes} are allowed");
    assert!(bytes <= max_bytes, "too much memory is used");
}

fn main() {
    let has_argument = |word: &str| std::env::args().any(|argument| argument == word);
    let size = if has_argument("full") || has_argument("huge") { MILLION } else { MILLION / 10 };
    let ready = if has_argument("huge") { 10 * MILLION } else { size };
    let small_backlog_bytes = bytes_of(ready / 10, || 0);
    let large_backlog_bytes = bytes_of(ready, || 0);
    check("ready messages", ready / 10, small_backlog_bytes, MAX_READY_BYTES);
    check(
        "ready messages",
        ready,
        large_backlog_bytes,
        small_backlog_bytes + ready / MESSAGES_PER_BYTE,
    );
    check("queues", MAX_QUEUES, bytes_of_queues(), MAX_QUEUES * MAX_QUEUE_BYTES);
    // A linear congruential generator: the delays must only be spread, and equal in each run.
    let mut seed = 1_u64;
    let bytes = bytes_of(size, || {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        1 + (seed >> 20) % YEAR_MS
    });
    check("delayed messages", size, bytes, MAX_DELAYED_BYTES / (MILLION / size));
}
