//! Reads neighbouring message bodies from the log with one call.
//!
//! When a long queue is consumed, its bodies are read in the order in which they were written. So
//! when a body lies close to the previous one, a larger part of the log is read into a buffer,
//! which serves the next bodies. They are copied out of it, because a slice would keep the whole
//! buffer in memory.
//!
//! ```text
//!  on disk   … | body 7 | body 8 | body 9 | body 10 | … | body 130 | …
//!               one read └──────────── one read ────────────┘
//! ```
//! Invariant: a position identifies a byte of the whole log, and a synced byte never changes. So
//! the buffer is never outdated, even if the entry is purged and its file is used again.

use std::io;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use crate::limits::{MAX_READ_BUFFER_GAP_BYTES, READ_BUFFER_BYTES};

/// The buffer of one shard.
#[derive(Debug, Default)]
pub(crate) struct ReadBuffer(Mutex<BufferedBytes>);

#[derive(Debug, Default)]
struct BufferedBytes {
    /// Position of the first byte.
    start: u64,
    bytes: Vec<u8>,
    /// Position after the last requested body.
    last_end: u64,
    /// Whether there was a request since the last call of [`ReadBuffer::release_if_idle`].
    is_used: bool,
}

/// Where a requested body lies in the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct BodyRange {
    /// The position of the body's first byte.
    pub position: u64,
    /// The length of the body.
    pub bytes: usize,
    /// The number of synced bytes from `position` on. The buffer reads no further.
    pub synced_bytes: usize,
}

impl ReadBuffer {
    /// Reads a body. `read_disk` must fill the given slice with the log's bytes from the body's
    /// position on.
    pub(super) fn read(
        &self,
        body: BodyRange,
        read_disk: impl Fn(&mut [u8]) -> io::Result<()>,
    ) -> io::Result<Bytes> {
        // If another reader uses the buffer, this one does not wait.
        if let Some(mut buffer) = self.0.try_lock()
            && let Some(bytes) = buffer.read(body, &read_disk)
        {
            return Ok(bytes);
        }
        let mut bytes = BytesMut::zeroed(body.bytes);
        read_disk(&mut bytes)?;
        Ok(bytes.freeze())
    }

    /// Discards the buffer, so that later bodies are read from the disk.
    pub(super) fn clear(&self) {
        self.0.lock().bytes.clear();
    }

    /// Frees the memory if there was no request since the last call.
    pub(super) fn release_if_idle(&self) {
        let Some(mut buffer) = self.0.try_lock() else { return };
        if !std::mem::take(&mut buffer.is_used) {
            buffer.bytes = Vec::new();
        }
    }
}

impl BufferedBytes {
    /// Returns the body from the buffer. If the body is not there but lies close to the previous
    /// one, the buffer is refilled first. Returns `None` if the caller must read the body by
    /// itself.
    fn read(
        &mut self,
        body: BodyRange,
        read_disk: impl Fn(&mut [u8]) -> io::Result<()>,
    ) -> Option<Bytes> {
        self.is_used = true;
        let last_end = std::mem::replace(&mut self.last_end, body.position + body.bytes as u64);
        let gap = body.position.abs_diff(last_end);
        let is_neighbour = gap.max(body.bytes as u64) <= MAX_READ_BUFFER_GAP_BYTES as u64;
        let buffered = self.copy_body(body);
        if buffered.is_some() || !is_neighbour {
            return buffered;
        }
        self.start = body.position;
        self.bytes.resize(body.synced_bytes.min(READ_BUFFER_BYTES), 0);
        if read_disk(&mut self.bytes).is_err() {
            // The error may be in a neighbour's bytes, so this body is then read alone.
            self.bytes.clear();
        }
        self.copy_body(body)
    }

    fn copy_body(&self, body: BodyRange) -> Option<Bytes> {
        let from = usize::try_from(body.position.checked_sub(self.start)?).ok()?;
        self.bytes.get(from..from.checked_add(body.bytes)?).map(Bytes::copy_from_slice)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::sync::Arc;
    use std::sync::mpsc::channel;

    use openraft::EntryPayload;
    use openraft::impls::leader_id_adv::LeaderId;
    use tercet_machine::ShardId;

    use super::*;
    use crate::codec::Frame;
    use crate::log::{BodyLocation, LogEngine, LogJob, LogOp, SegmentLog, ShardLog};
    use crate::raft_types::{Entry, LogId, Payload};

    const SHARD: ShardId = ShardId(7);
    const BODY_BYTES: usize = 100;

    /// The byte at a position of the simulated disk.
    fn byte(position: u64) -> u8 {
        u8::try_from(position % 251).expect("small")
    }

    #[test]
    fn neighbours_are_read_with_one_call() {
        let (buffer, reads) = (ReadBuffer::default(), RefCell::new(Vec::new()));
        let far = 10 * READ_BUFFER_BYTES as u64;
        let large = MAX_READ_BUFFER_GAP_BYTES + 1;
        // Each case has the position and the length of a body, the synced bytes from there on, and
        // the expected size of the read from the disk.
        let table = [
            (far, 100, usize::MAX, Some(100), "the first body is read alone"),
            (far + 150, 100, usize::MAX, Some(READ_BUFFER_BYTES), "a neighbour fills the buffer"),
            (far + 300, 100, usize::MAX, None, "in the buffer"),
            (far + 150, 100, usize::MAX, None, "still in the buffer"),
            (3 * far, 100, usize::MAX, Some(100), "a distant body is read alone"),
            (far + 5000, 100, usize::MAX, None, "that read has not replaced the buffer"),
            (5 * far, 100, usize::MAX, Some(100), "far away again"),
            (5 * far + 100, 100, 300, Some(300), "only synced bytes are buffered"),
            (5 * far + 400, 100, 300, Some(300), "the bytes that were synced later"),
            (5 * far + 500, large, usize::MAX, Some(large), "a large body is read alone"),
        ];
        for (position, bytes, synced_bytes, expected, what) in table {
            reads.borrow_mut().clear();
            let read = |buffer: &mut [u8]| {
                reads.borrow_mut().push(buffer.len());
                buffer.iter_mut().zip(position..).for_each(|(to, at)| *to = byte(at));
                Ok(())
            };
            let body =
                buffer.read(BodyRange { position, bytes, synced_bytes }, read).expect("read");
            assert_eq!(body.len(), bytes, "{what}");
            assert!(body.iter().zip(position..).all(|(found, at)| *found == byte(at)), "{what}");
            assert_eq!(*reads.borrow(), Vec::from_iter(expected), "{what}");
        }
    }

    #[test]
    fn unreadable_neighbours_do_not_affect_a_body() {
        let buffer = ReadBuffer::default();
        let read = |buffer: &mut [u8]| {
            let is_single = buffer.len() == BODY_BYTES;
            buffer.fill(7);
            if is_single { Ok(()) } else { Err(io::Error::other("a bad sector")) }
        };
        for position in [1000, 1100, 1200] {
            let body = BodyRange { position, bytes: BODY_BYTES, synced_bytes: 5000 };
            assert_eq!(buffer.read(body, read).expect("read"), [7; BODY_BYTES].as_slice());
        }
    }

    #[test]
    fn idle_buffer_is_released() {
        let buffer = ReadBuffer::default();
        for position in [0, 10] {
            let body = BodyRange { position, bytes: 10, synced_bytes: 100 };
            buffer.read(body, |_| Ok(())).expect("read");
        }
        for (call, expected) in [(1, 100), (2, 0)] {
            buffer.release_if_idle();
            assert_eq!(buffer.0.lock().bytes.capacity().min(100), expected, "call {call}");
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
