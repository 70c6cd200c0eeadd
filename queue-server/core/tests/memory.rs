//! Measures the memory of the state machine with a counting allocator, and fails above the limits.
//!
//! By default it uses a tenth of the messages. `-- full` uses a million ready and a million delayed
//! ones, `-- huge` ten million ready ones. The state machine is loaded from rows that exist
//! already, so the rows and bodies of the store do not count.
//!
//! Message groups and tenants are measured in a running state machine whose rows are thrown away.
//! `-- groups` measures only these and delayed messages, ten million of each. `-- waiting` measures
//! ten million messages in backoff, and ten million tenants with a rate.
#![expect(unsafe_code, reason = "an allocator that counts is an unsafe trait")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::io::Write as _;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use tercet_machine::{
    Context, FeatureLevel, Host, LogIndex, Machine as _, MemoryStore, Rows, ShardId, TimestampMs,
};
use tercet_queue_core::limits::{MAX_BATCH, MAX_QUEUES};
use tercet_queue_core::{
    Attributes, Backoff, Command, NewMessage, QueueId, QueueMachine, Rate, Reply, SettleAction,
};

struct CountingAllocator;

static ALLOCATED_BYTES: AtomicUsize = AtomicUsize::new(0);
/// The maximum of [`ALLOCATED_BYTES`] since this was reset.
static PEAK_BYTES: AtomicUsize = AtomicUsize::new(0);

/// What jemalloc, the allocator of the server, takes for an allocation: it has four sizes between
/// two powers of two.
fn size_class(layout: Layout) -> usize {
    layout.size().next_multiple_of((layout.size().next_power_of_two() / 8).max(16))
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: every call is passed on to the system allocator unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let before = ALLOCATED_BYTES.fetch_add(size_class(layout), Ordering::Relaxed);
        PEAK_BYTES.fetch_max(before + size_class(layout), Ordering::Relaxed);
        // SAFETY: the caller guarantees the requirements.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        ALLOCATED_BYTES.fetch_sub(size_class(layout), Ordering::Relaxed);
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
/// The counts of the last 64 pages are not packed. Units: bytes.
const UNPACKED_BYTES: usize = 2 * 1024;
/// Memory for each delayed message. Units: bytes.
const MAX_DELAYED_BYTES: usize = 8;
/// Memory for each message group or tenant with one message. Ten million of them leave more than
/// 300 MiB of 1 GiB to the rest of a node. Units: bytes.
const MAX_LANE_BYTES: usize = 72;
/// The lanes that a busy queue keeps unpacked. Units: bytes.
const UNPACKED_LANES_BYTES: usize = 1_100 * 1024;
/// Memory for each message in backoff, and for each tenant that has used up its rate. Units: bytes.
const MAX_WAITING_BYTES: usize = 64;
/// Memory of an empty queue. Units: bytes.
const MAX_QUEUE_BYTES: usize = 8 * 1024;
const MILLION: usize = 1_000_000;

/// Fills a queue with `count` messages. Returns the memory of a state machine that is loaded from
/// its rows.
fn bytes_of(count: usize, mut delay_ms: impl FnMut() -> u64) -> usize {
    let mut store = MemoryStore::default();
    let mut host: Host<QueueMachine> = store.host(ShardId(7)).expect("empty store");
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
    let host: Host<QueueMachine> = store.host(ShardId(7)).expect("rows are valid");
    let bytes = ALLOCATED_BYTES.load(Ordering::Relaxed) - before;
    let counts = host.machine().status(QUEUE).expect("the queue exists").counts;
    assert_eq!(counts.visible + counts.delayed, count as u64, "all are counted");
    bytes
}

/// The memory of a state machine with as many empty queues as it may have.
fn bytes_of_queues() -> usize {
    let mut store = MemoryStore::default();
    let mut host: Host<QueueMachine> = store.host(ShardId(7)).expect("empty store");
    for index in (1..).take(MAX_QUEUES) {
        let name = format!("celery-worker-{index}-pidbox");
        let create = Command::CreateQueue { name, attributes: Attributes::default(), token: 0 };
        store.run(&mut host, LogIndex(index), TimestampMs(1), &create).expect("it is applied");
    }
    drop(host);
    let before = ALLOCATED_BYTES.load(Ordering::Relaxed);
    let host: Host<QueueMachine> = store.host(ShardId(7)).expect("rows are valid");
    assert_eq!(host.machine().queue_names().count(), MAX_QUEUES, "all were created");
    ALLOCATED_BYTES.load(Ordering::Relaxed) - before
}

/// A linear congruential generator: the numbers must only be spread, and equal in each run.
fn random(seed: &mut u64) -> u64 {
    *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    *seed >> 20
}

/// A state machine with one queue, and without a store.
struct RunningQueue {
    machine: QueueMachine,
    now: TimestampMs,
    sent: u64,
    seed: u64,
    /// Makes a message from a new name and a random number.
    make: fn(String, u64) -> NewMessage,
}

impl RunningQueue {
    fn run(&mut self, command: Command) -> Reply {
        let (shard, index, feature_level) = (ShardId(7), LogIndex(1), FeatureLevel::LATEST);
        let context = Context { shard, index, now: self.now, seed: 1, feature_level };
        let mut rows = Rows::default();
        let reply = self.machine.apply(&context, command, &mut rows);
        self.machine.save(&mut rows);
        assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
        reply
    }

    /// Sends messages with names of 36 bytes. Ten million of them take about four days.
    fn send(&mut self, count: usize) {
        for first in (0..count).step_by(MAX_BATCH) {
            let new = |_| {
                self.sent += 1;
                let message = (self.make)(format!("{:036}", self.sent), random(&mut self.seed));
                NewMessage { body: Bytes::from_static(b"x"), ..message }
            };
            let messages = (first..count).take(MAX_BATCH).map(new).collect();
            self.run(Command::Send { queue: QUEUE, messages });
            self.now = self.now.plus(4_000);
        }
    }

    /// Acks `count` messages in a random order and sends as many. The new lanes reuse the numbers
    /// of the old ones, so that neighbouring lanes differ as they do in a queue with a long
    /// history.
    fn scatter(&mut self, count: usize) {
        let mut receipts = Vec::new();
        while receipts.len() < count {
            let receive = Command::Receive { queue: QUEUE, count: 128, lease_ms: Some(43_200_000) };
            let Reply::Received { deliveries, .. } = self.run(receive) else { return };
            receipts.extend(deliveries.iter().map(|delivery| delivery.receipt));
        }
        receipts.sort_by_cached_key(|_| random(&mut self.seed));
        for receipts in receipts.chunks(MAX_BATCH) {
            self.run(Command::settle_each(QUEUE, receipts.to_vec(), SettleAction::Ack));
            self.send(receipts.len());
        }
    }
}

/// Checks the peak of the memory while a queue is filled with `count` messages, and the memory
/// after `scattered` of them were replaced.
fn check_running(
    (what, make, max_bytes): (&str, fn(String, u64) -> NewMessage, usize),
    count: usize,
    scattered: usize,
) {
    /// The command that is being applied, and its rows.
    const COMMAND_BYTES: usize = 256 * 1024;
    let before = ALLOCATED_BYTES.load(Ordering::Relaxed);
    PEAK_BYTES.store(before, Ordering::Relaxed);
    let (machine, now) = (QueueMachine::default(), TimestampMs(1_700_000_000_000));
    let mut queue = RunningQueue { machine, now, sent: 0, seed: 1, make };
    let attributes = Attributes { group_batches: true, ..Attributes::default() };
    queue.run(Command::CreateQueue { name: "q".to_owned(), attributes, token: 0 });
    queue.send(count);
    let peak = PEAK_BYTES.load(Ordering::Relaxed) - before;
    check(what, count, peak, count * max_bytes + COMMAND_BYTES + UNPACKED_LANES_BYTES);
    queue.scatter(scattered);
    let bytes = ALLOCATED_BYTES.load(Ordering::Relaxed) - before;
    check(
        &format!("{what}, {scattered} scattered"),
        count,
        bytes,
        count * max_bytes + UNPACKED_LANES_BYTES,
    );
    assert_eq!(
        queue.run(Command::Purge { queue: QUEUE }),
        Reply::Purged { messages: count as u64 }
    );
}

fn check_groups(count: usize, scattered: usize) {
    let in_group = |group, _| NewMessage { group, ..NewMessage::default() };
    let of_tenant = |tenant, _| NewMessage { tenant, ..NewMessage::default() };
    let delayed =
        |_, random| NewMessage { delay_ms: Some(1 + random % YEAR_MS), ..NewMessage::default() };
    let delayed_in_group = |group, random| NewMessage {
        group,
        delay_ms: Some(1 + random % YEAR_MS),
        ..NewMessage::default()
    };
    check_running(("message groups", in_group, MAX_LANE_BYTES), count, scattered);
    check_running(("tenants", of_tenant, MAX_LANE_BYTES), count, scattered);
    check_running(("delayed messages", delayed, MAX_DELAYED_BYTES), count, 0);
    check_running(("delayed message groups", delayed_in_group, MAX_LANE_BYTES), count, 0);
}

/// Checks the memory after `count` messages were each received once, and settled with `action`.
fn check_settled(what: &str, attributes: Attributes, action: SettleAction, count: usize) {
    let before = ALLOCATED_BYTES.load(Ordering::Relaxed);
    let make: fn(String, u64) -> NewMessage = match action {
        SettleAction::Ack => |tenant, _| NewMessage { tenant, ..NewMessage::default() },
        _ => |_, _| NewMessage::default(),
    };
    let now = TimestampMs(1_700_000_000_000);
    let mut queue = RunningQueue { machine: QueueMachine::default(), now, sent: 0, seed: 1, make };
    queue.run(Command::CreateQueue { name: "q".to_owned(), attributes, token: 0 });
    for _ in 0..count / MAX_BATCH {
        let began = queue.now;
        queue.send(MAX_BATCH);
        queue.now = began.plus(10);
        let reply = queue.run(Command::Receive { queue: QUEUE, count: 128, lease_ms: None });
        let Reply::Received { deliveries, .. } = reply else { panic!("{reply:?}") };
        assert_eq!(deliveries.len(), MAX_BATCH);
        queue.run(Command::settle_each(QUEUE, deliveries.iter().map(|it| it.receipt), action));
    }
    let bytes = ALLOCATED_BYTES.load(Ordering::Relaxed) - before;
    check(what, count, bytes, count * MAX_WAITING_BYTES + UNPACKED_LANES_BYTES);
}

fn check_waiting(count: usize) {
    let backoff = Backoff { min_ms: 3_600_000, max_ms: 3_600_000 };
    let fail = SettleAction::Nack { delay_ms: 0, failed: true };
    check_settled(
        "messages in backoff",
        Attributes { backoff, ..Attributes::default() },
        fail,
        count,
    );
    let tenant_max_rate = Rate { count: 1, period_s: 86_400 };
    let daily = Attributes { tenant_max_rate, ..Attributes::default() };
    check_settled("tenants with a daily rate", daily, SettleAction::Ack, count);
}

fn check(what: &str, count: usize, bytes: usize, max_bytes: usize) {
    eprintln!("{count} {what}: the machine holds {bytes} bytes, at most {max_bytes} are allowed");
    assert!(bytes <= max_bytes, "too much memory is used");
}

fn main() {
    // This takes a minute, so without the feature this program has no test.
    if !cfg!(feature = "slow") {
        return;
    }

    let has_argument = |word: &str| std::env::args().any(|argument| argument == word);
    // nextest first asks for the names of the tests, and for those of the ignored ones.
    if has_argument("--list") {
        if !has_argument("--ignored") {
            writeln!(std::io::stdout(), "measure_memory: test").expect("stdout is open");
        }
        return;
    }
    if has_argument("groups") {
        return check_groups(10 * MILLION, 0);
    }
    if has_argument("waiting") {
        return check_waiting(10 * MILLION);
    }
    let size = if has_argument("full") || has_argument("huge") { MILLION } else { MILLION / 10 };
    let ready = if has_argument("huge") { 10 * MILLION } else { size };
    let small_backlog_bytes = bytes_of(ready / 10, || 0);
    let large_backlog_bytes = bytes_of(ready, || 0);
    check("ready messages", ready / 10, small_backlog_bytes, MAX_READY_BYTES);
    check(
        "ready messages",
        ready,
        large_backlog_bytes,
        small_backlog_bytes + UNPACKED_BYTES + ready / MESSAGES_PER_BYTE,
    );
    check("queues", MAX_QUEUES, bytes_of_queues(), MAX_QUEUES * MAX_QUEUE_BYTES);
    let mut seed = 1_u64;
    let bytes = bytes_of(size, || 1 + random(&mut seed) % YEAR_MS);
    check("delayed messages", size, bytes, size * MAX_DELAYED_BYTES);
    check_groups(size + size / 4, MILLION / 10);
    check_waiting(3 * size);
}
