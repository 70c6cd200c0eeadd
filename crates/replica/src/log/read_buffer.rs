//! Reads the log ahead of the consumers of a backlog.
//!
//! When a long queue is consumed, its bodies are read about in the order in which they were
//! written. So when two requested bodies lie close together, their whole block of the log is read,
//! and serves the next ones. Once two consecutive blocks have had a few hits, the following ones
//! are loaded in the background. The consumers then find each body in memory, and no receive blocks
//! a thread on the disk.
//!
//! ```text
//!  on disk   … | body 7 | body 8 | body 9 | … | body 130 | … | body 250 | … | body 370 | …
//!               one read └────── one read ──────────────┘ └──────── in the background ───┘
//! ```
//! Invariant: a position identifies a byte of the whole log, and a synced byte never changes. So
//! a block is never outdated, even if its entries are purged and their file is used again.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::cache::CacheBudget;
use crate::limits::{
    MAX_READ_BLOCKS, MAX_READ_BUFFER_GAP_BYTES, MIN_READ_BLOCKS, READ_AHEAD_BLOCKS,
    READ_BLOCK_BYTES,
};
use crate::memory_only;

const BLOCK_BYTES: u64 = READ_BLOCK_BYTES as u64;
/// The following blocks are loaded when one has served this many bodies, and the one before it
/// some.
const HITS_BEFORE_READ_AHEAD: u32 = 4;
/// The number of recent misses that are remembered, to recognize sequential reads.
const MAX_MISSES: usize = 32;

/// A file of the log.
pub(super) trait LogFile: Send + Sync + 'static {
    /// Fills `buffer` with the bytes from this position of the whole log on.
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<()>;
}

/// The blocks of one shard. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct ReadBuffer(Arc<Mutex<Blocks>>);

#[derive(Debug)]
struct Blocks {
    /// The oldest first.
    blocks: VecDeque<Block>,
    /// The blocks that all shards of the node share.
    shared: Arc<Semaphore>,
    /// One permit of `shared` for each block beyond [`MIN_READ_BLOCKS`].
    permits: Vec<OwnedSemaphorePermit>,
    /// The positions of the last bodies that no block had, the oldest first.
    misses: VecDeque<u64>,
    /// Whether there was a request since the last call of [`ReadBuffer::free_if_idle`].
    is_used: bool,
}

/// A block that is loaded or being loaded. It overlaps the next one, so that it contains all of
/// each small body that begins in it.
#[derive(Debug, Default)]
struct Block {
    /// The position of its first byte.
    start: u64,
    /// Empty until it is loaded, and shorter if the rest was not synced then.
    bytes: Bytes,
    /// While this is set, other readers do not wait for the block, but read only their own bodies.
    is_loading: bool,
    hits: u32,
}

/// Where a requested body lies in the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct BodyRange {
    /// The position of the body's first byte.
    pub position: u64,
    /// The length of the body.
    pub bytes: usize,
    /// The position after the last synced byte of its file. No block reaches further.
    pub synced_end: u64,
}

impl BodyRange {
    const fn block_start(&self) -> u64 {
        self.position - self.position % BLOCK_BYTES
    }

    /// The synced part of the block that begins at `start`.
    fn block_at(&self, start: u64) -> Range<u64> {
        start..self.synced_end.min(start + BLOCK_BYTES + MAX_READ_BUFFER_GAP_BYTES as u64)
    }
}

impl ReadBuffer {
    pub(super) fn new(budget: &CacheBudget) -> Self {
        Self(Arc::new(Mutex::new(Blocks::new(Arc::clone(&budget.read_blocks)))))
    }

    /// Reads a body. Errors: those of the file; `WouldBlock` if this thread must not wait for the
    /// disk.
    pub(super) fn read(&self, body: BodyRange, file: &Arc<impl LogFile>) -> io::Result<Bytes> {
        if let Some(bytes) = self.read_buffered(body, file) {
            return Ok(bytes);
        }

        memory_only::check_may_read_disk()?;
        let is_small = body.bytes <= MAX_READ_BUFFER_GAP_BYTES;
        if is_small && self.0.lock().reserve_after_miss(body) {
            self.load(body.block_at(body.block_start()), &**file);
        }

        // If the block could not be read, the error may be in the bytes of a neighbour.
        match self.read_buffered(body, file) {
            Some(bytes) => Ok(bytes),
            None => read_exactly(&**file, body.position, body.bytes),
        }
    }

    /// A body is copied out of its block, because a slice would keep all of that in memory.
    fn read_buffered(&self, body: BodyRange, file: &Arc<impl LogFile>) -> Option<Bytes> {
        let mut blocks = self.0.lock();
        blocks.is_used = true;

        let block = blocks.find(body.block_start())?;
        let from = usize::try_from(body.position - block.start).ok()?;
        let bytes = Bytes::copy_from_slice(block.bytes.get(from..from + body.bytes)?);

        block.hits = block.hits.saturating_add(1);
        if block.hits == HITS_BEFORE_READ_AHEAD && blocks.continues_backlog(body) {
            let ahead = blocks.reserve_after(body);
            drop(blocks);
            self.load_in_background(ahead, Arc::clone(file));
        }
        Some(bytes)
    }

    fn load_in_background(&self, blocks: Vec<Range<u64>>, file: Arc<impl LogFile>) {
        if blocks.is_empty() {
            return;
        }

        let buffer = self.clone();
        tercet_runtime::run_in_background(move || {
            for block in blocks {
                buffer.load(block, &*file);
            }
        });
    }

    /// Fills a block, unless it has been discarded meanwhile.
    fn load(&self, range: Range<u64>, file: &impl LogFile) {
        let length = usize::try_from(range.end.saturating_sub(range.start)).unwrap_or(0);
        let read = read_exactly(file, range.start, length);

        let mut blocks = self.0.lock();
        let Some(block) = blocks.find(range.start) else { return };
        block.is_loading = false;
        if let Ok(bytes) = read
            && block.bytes.len() < bytes.len()
        {
            block.bytes = bytes;
        }
    }

    /// Discards the blocks, so that later bodies are read from the disk.
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }

    /// Frees the memory if there was no request since the last call.
    pub(super) fn free_if_idle(&self) {
        let mut blocks = self.0.lock();
        if !std::mem::take(&mut blocks.is_used) {
            blocks.clear();
        }
    }
}

fn read_exactly(file: &impl LogFile, position: u64, length: usize) -> io::Result<Bytes> {
    let mut bytes = vec![0; length];
    file.read_at(position, &mut bytes)?;
    Ok(bytes.into())
}

impl Blocks {
    const fn new(shared: Arc<Semaphore>) -> Self {
        Self {
            blocks: VecDeque::new(),
            shared,
            permits: Vec::new(),
            misses: VecDeque::new(),
            is_used: false,
        }
    }

    fn clear(&mut self) {
        *self = Self::new(Arc::clone(&self.shared));
    }

    /// Makes room for one more block, by taking a shared one or by evicting the oldest. One shard
    /// uses at most half of the shared blocks that others leave, so that shards which begin to read
    /// later get some too.
    fn make_room(&mut self) {
        let free = self.shared.available_permits();
        if self.permits.len() > free + 1 {
            self.permits.pop();
            self.blocks.pop_front();
        }

        if self.blocks.len() < MIN_READ_BLOCKS {
            return;
        }

        let may_grow = self.blocks.len() < MAX_READ_BLOCKS && self.permits.len() < free;
        if may_grow && let Ok(permit) = Arc::clone(&self.shared).try_acquire_owned() {
            self.permits.push(permit);
        } else {
            self.blocks.pop_front();
        }
    }

    fn find(&mut self, start: u64) -> Option<&mut Block> {
        self.blocks.iter_mut().rfind(|block| block.start == start)
    }

    /// Marks a block as loading. Returns `false` if it is already.
    fn reserve(&mut self, start: u64) -> bool {
        if let Some(block) = self.find(start) {
            return !std::mem::replace(&mut block.is_loading, true);
        }

        self.make_room();
        self.blocks.push_back(Block { start, is_loading: true, ..Block::default() });
        true
    }

    /// Returns whether the caller should load the block of this body, because a neighbour was
    /// missed too.
    fn reserve_after_miss(&mut self, body: BodyRange) -> bool {
        let max_distance = (body.bytes + MAX_READ_BUFFER_GAP_BYTES) as u64;
        let has_neighbour = self
            .misses
            .iter()
            .any(|miss| (1..=max_distance).contains(&miss.abs_diff(body.position)));

        if self.misses.len() >= MAX_MISSES {
            self.misses.pop_front();
        }
        self.misses.push_back(body.position);
        has_neighbour && self.reserve(body.block_start())
    }

    /// Whether the block before that of `body` has served bodies too.
    fn continues_backlog(&mut self, body: BodyRange) -> bool {
        let Some(previous_start) = body.block_start().checked_sub(BLOCK_BYTES) else {
            return false;
        };
        self.find(previous_start).is_some_and(|block| block.hits > 0)
    }

    /// Adds the blocks after that of `body` which nobody has asked for yet, and returns them.
    fn reserve_after(&mut self, body: BodyRange) -> Vec<Range<u64>> {
        let following = (1..=READ_AHEAD_BLOCKS)
            .map(|ahead| body.block_at(body.block_start() + ahead * BLOCK_BYTES));
        let new: Vec<_> = following
            .filter(|range| !range.is_empty() && self.find(range.start).is_none())
            .collect();

        for range in &new {
            self.reserve(range.start);
        }
        new
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use openraft::EntryPayload;
    use openraft::impls::leader_id_adv::LeaderId;
    use tercet_machine::ShardId;

    use super::*;
    use crate::codec::Frame;
    use crate::limits::MAX_SHARED_READ_BLOCKS;
    use crate::log::{BodyLocation, LogEngine, LogJob, LogOp, SegmentLog, ShardLog};
    use crate::raft_types::{Entry, LogId, Payload};

    const SHARD: ShardId = ShardId(7);
    const BODY_BYTES: usize = 100;

    /// The byte at a position of the simulated disk.
    fn byte(position: u64) -> u8 {
        u8::try_from(position % 251).expect("small")
    }

    /// Records the lengths of its reads.
    #[derive(Default)]
    struct TestFile {
        reads: Mutex<Vec<usize>>,
        /// A read of a whole block fails.
        has_bad_sector: bool,
    }

    impl LogFile for TestFile {
        fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<()> {
            self.reads.lock().push(buffer.len());
            buffer.iter_mut().zip(position..).for_each(|(to, at)| *to = byte(at));
            if self.has_bad_sector && buffer.len() >= READ_BLOCK_BYTES {
                return Err(io::Error::other("a bad sector"));
            }
            Ok(())
        }
    }

    fn read_checked(buffer: &ReadBuffer, file: &Arc<TestFile>, body: BodyRange) -> io::Result<()> {
        let bytes = buffer.read(body, file)?;
        assert_eq!(bytes.len(), body.bytes);
        assert!(
            bytes.iter().zip(body.position..).all(|(found, at)| *found == byte(at)),
            "{body:?}"
        );
        Ok(())
    }

    fn own_buffer() -> ReadBuffer {
        ReadBuffer::new(&CacheBudget::default())
    }

    const fn small_body(position: u64) -> BodyRange {
        BodyRange { position, bytes: BODY_BYTES, synced_end: u64::MAX }
    }

    #[test]
    fn neighbours_are_read_with_one_call() {
        let (buffer, file) = (own_buffer(), Arc::default());
        let far = 10 * BLOCK_BYTES;
        let block = READ_BLOCK_BYTES + MAX_READ_BUFFER_GAP_BYTES;
        let large = MAX_READ_BUFFER_GAP_BYTES + 1;
        // Each case has the position and the length of a body, the end of the synced bytes, and the
        // expected size of the read from the disk.
        let table = [
            (far + 150, 100, u64::MAX, Some(100), "the first body is read alone"),
            (far + 300, 100, u64::MAX, Some(block), "a neighbour loads the block"),
            (3 * far, 100, u64::MAX, Some(100), "a distant body is read alone"),
            (3 * far + 50_000, 100, u64::MAX, Some(100), "so is one of a sparse queue"),
            (far, 100, u64::MAX, None, "those reads have not replaced the block"),
            (far + BLOCK_BYTES - 1, 100, u64::MAX, None, "it has its last body whole"),
            (5 * far, 100, u64::MAX, Some(100), "far away again"),
            (5 * far + 100, 100, 5 * far + 300, Some(300), "only synced bytes are loaded"),
            (5 * far + 400, 100, 5 * far + 600, Some(600), "the bytes that were synced later"),
            (5 * far + 500, large, u64::MAX, Some(large), "a large body is read alone"),
        ];
        for (position, bytes, synced_end, expected, what) in table {
            read_checked(&buffer, &file, BodyRange { position, bytes, synced_end }).expect("read");
            assert_eq!(std::mem::take(&mut *file.reads.lock()), Vec::from_iter(expected), "{what}");
        }
    }

    /// Without a runtime, the work of the background is done at once.
    #[test]
    fn the_consumers_of_two_backlogs_wait_for_the_disk_only_at_first() {
        let (buffer, file) = (own_buffer(), Arc::default());
        let mut waits = 0;
        for offset in (0..20 * BLOCK_BYTES).step_by(1_100) {
            for body in [offset, 100 * BLOCK_BYTES + offset].map(small_body) {
                if memory_only::run(|| read_checked(&buffer, &file, body)).is_err() {
                    waits += 1;
                    read_checked(&buffer, &file, body).expect("read");
                }
            }
        }
        assert_eq!(waits, 8);
        assert_eq!(file.reads.lock().len() as u64, 2 * (2 + 20 + READ_AHEAD_BLOCKS));
    }

    #[test]
    fn the_shards_of_a_node_share_a_limit_and_each_still_reads_ahead() {
        let (budget, file) = (CacheBudget::default(), Arc::default());
        let buffers: Vec<_> = (0..12).map(|_| ReadBuffer::new(&budget)).collect();
        // The first shards would take all, if they gave nothing back.
        for (turn, buffer) in (0..).zip(buffers.iter().cycle().take(3 * buffers.len())) {
            let mut waits = 0;
            let start = turn * 100 * BLOCK_BYTES;
            for body in (start..start + 30 * BLOCK_BYTES).step_by(4_000).map(small_body) {
                if memory_only::run(|| read_checked(buffer, &file, body)).is_err() {
                    waits += 1;
                    read_checked(buffer, &file, body).expect("read");
                }
            }
            assert!(waits <= 4, "{waits} reads have waited for the disk");
        }
        let blocks: Vec<usize> =
            buffers.iter().map(|buffer| buffer.0.lock().blocks.len()).collect();
        let limit = MAX_SHARED_READ_BLOCKS + buffers.len() * MIN_READ_BLOCKS;
        assert!(blocks.iter().sum::<usize>() <= limit, "{blocks:?}");
        assert!(blocks.iter().all(|count| *count >= 3 * MIN_READ_BLOCKS), "{blocks:?}");
        buffers.iter().for_each(ReadBuffer::clear);
        assert_eq!(budget.read_blocks.available_permits(), MAX_SHARED_READ_BLOCKS);
    }

    #[test]
    fn one_batch_loads_one_block_and_scattered_reads_do_not_evict_it() {
        let (buffer, file) = (own_buffer(), Arc::<TestFile>::default());
        let batch = (0..10).map(|number| BLOCK_BYTES + number * 1_100);
        let scattered = (10..110).map(|block| block * BLOCK_BYTES);
        for position in batch.chain(scattered).chain([BLOCK_BYTES + 20_000]) {
            read_checked(&buffer, &file, small_body(position)).expect("read");
        }
        let reads = file.reads.lock();
        assert_eq!(reads.iter().filter(|bytes| **bytes > BODY_BYTES).count(), 1);
        assert_eq!(reads.len(), 2 + 100);
    }

    #[test]
    fn a_block_that_is_loading_is_not_read_again() {
        let (buffer, file) = (own_buffer(), Arc::<TestFile>::default());
        assert!(buffer.0.lock().reserve(0));
        for position in [0, 100, 200] {
            read_checked(&buffer, &file, small_body(position)).expect("read");
        }
        assert_eq!(*file.reads.lock(), [BODY_BYTES; 3]);
    }

    #[test]
    fn unreadable_neighbours_do_not_affect_a_body() {
        let buffer = own_buffer();
        let file = Arc::new(TestFile { has_bad_sector: true, ..TestFile::default() });
        for position in [1000, 1100, 1200] {
            read_checked(&buffer, &file, small_body(position)).expect("read");
        }
    }

    #[test]
    fn idle_buffer_is_freed() {
        let (buffer, file) = (own_buffer(), Arc::default());
        for position in [0, 100] {
            read_checked(&buffer, &file, small_body(position)).expect("read");
        }
        for (call, expected) in [(1, 1), (2, 0)] {
            buffer.free_if_idle();
            assert_eq!(buffer.0.lock().blocks.len(), expected, "call {call}");
        }
    }

    /// The log of a shard without a cache of its entries.
    struct TestLog {
        engine: Arc<SegmentLog>,
        log: ShardLog,
        _dir: tempfile::TempDir,
    }

    impl TestLog {
        fn new(segment_bytes: u64) -> Self {
            let dir = tempfile::tempdir().expect("a temporary directory");
            let engine = SegmentLog::open_small(&dir.path().join("log"), segment_bytes)
                .expect("a new log opens");
            let engine = Arc::new(engine);
            let log = ShardLog::open(SHARD, Arc::clone(&engine) as Arc<dyn LogEngine>)
                .expect("an empty shard opens");
            Self { engine, log, _dir: dir }
        }

        fn submit(&self, ops: Vec<LogOp>) {
            let (sender, receiver) = channel();
            let done = move |result: io::Result<()>| sender.send(result).expect("the test waits");
            self.engine.submit(LogJob { shard: SHARD, ops, done: Some(Box::new(done)) });
            receiver.recv().expect("the writer answers").expect("written");
        }

        /// Reads the body in an entry, checks that all its bytes are equal, and returns that byte.
        fn body(&self, index: u64) -> Option<u8> {
            let bytes = u32::try_from(BODY_BYTES).expect("small");
            let body = self.log.body(&BodyLocation { index, offset: 10, bytes }).expect("read")?;
            assert_eq!(body, vec![body[0]; BODY_BYTES], "entry {index}");
            Some(body[0])
        }
    }

    fn id(index: u64) -> LogId {
        LogId::new(LeaderId { term: 1, node_id: 1 }, index)
    }

    /// An operation that appends an entry in which every payload byte is `fill`.
    fn append(index: u64, fill: u8) -> LogOp {
        let payload = EntryPayload::Normal(Payload::new(Bytes::from(vec![fill; BODY_BYTES + 50])));
        LogOp::Append { index, frame: Frame::of(&Entry { log_id: id(index), payload }) }
    }

    #[test]
    fn buffer_has_no_outdated_entries() {
        let log = TestLog::new(1 << 20);
        log.submit((1..=4).map(|index| append(index, 10)).collect());
        assert_eq!([1, 2, 3].map(|index| log.body(index)), [Some(10); 3]);
        log.submit(vec![append(5, 20), append(6, 20)]);
        assert_eq!([4, 5, 6].map(|index| log.body(index)), [Some(10), Some(20), Some(20)]);
        log.submit(vec![LogOp::TruncateFrom { index: 4 }]);
        assert_eq!([3, 4, 5].map(|index| log.body(index)), [Some(10), None, None], "truncated");
        log.submit(vec![append(4, 30), append(5, 30)]);
        assert_eq!([3, 4, 5].map(|index| log.body(index)), [Some(10), Some(30), Some(30)]);
        log.submit(vec![LogOp::Purge { upto: id(3) }]);
        assert_eq!([2, 3, 4].map(|index| log.body(index)), [None, None, Some(30)], "purged");
    }

    #[test]
    fn buffer_is_not_outdated_when_a_segment_file_is_used_again() {
        let log = TestLog::new(1024);
        for index in 1..=60 {
            let fill = u8::try_from(index).expect("small");
            let mut ops = vec![append(index, fill)];
            ops.extend(index.checked_sub(4).map(|purged| LogOp::Purge { upto: id(purged) }));
            log.submit(ops);
            let first = index.saturating_sub(3).max(1);
            let found: Vec<_> = (first..=index).map(|index| log.body(index)).collect();
            let expected: Vec<_> = (first..=index).map(|index| u8::try_from(index).ok()).collect();
            assert_eq!(found, expected, "up to {index}");
        }
    }
}
