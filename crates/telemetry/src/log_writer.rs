//! Writes the log on a thread of its own, so that a log file on a hanging disk stops no other
//! thread.
//!
//! A caller normally waits until its line is written, so no line is lost when the process ends. If
//! that takes too long, callers stop waiting until the writer has caught up.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

/// How long a caller waits for its line. It is shorter than the lease of a leader.
const WRITE_TIMEOUT: Duration = Duration::from_millis(250);
/// Lines that wait while the output hangs. Further ones are dropped and counted.
const MAX_WAITING_LINES: usize = 4096;

struct Line {
    text: Vec<u8>,
    /// Dropped when the line is written.
    _written: SyncSender<()>,
}

#[derive(Default)]
struct Backlog {
    is_behind: AtomicBool,
    dropped_lines: AtomicU64,
}

/// The sending end. Each write must be a whole line.
pub(crate) struct LogWriter {
    lines: SyncSender<Line>,
    backlog: Arc<Backlog>,
}

impl LogWriter {
    /// Starts the thread that writes to `output`.
    pub(crate) fn start(output: impl Write + Send + 'static) -> Arc<Self> {
        let (lines, receiver) = sync_channel(MAX_WAITING_LINES);
        let writer = Arc::new(Self { lines, backlog: Arc::default() });
        let backlog = Arc::clone(&writer.backlog);
        thread::spawn(move || write_lines(&receiver, &backlog, output));
        writer
    }
}

fn write_lines(lines: &Receiver<Line>, backlog: &Backlog, mut output: impl Write) {
    while let Ok(first) = lines.recv() {
        for line in std::iter::once(first).chain(lines.try_iter()) {
            // There is no other place to report an error.
            let _ = output.write_all(&line.text);
        }

        let count = backlog.dropped_lines.swap(0, Ordering::Relaxed);
        if count > 0 {
            // This thread must not wait for its own line.
            backlog.is_behind.store(true, Ordering::Relaxed);
            tracing::warn!(count, "lines of the log were dropped because its output hung");
        }
        backlog.is_behind.store(false, Ordering::Relaxed);
    }
}

impl Write for &LogWriter {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        let (sender, written) = sync_channel(0);
        if self.lines.try_send(Line { text: text.to_vec(), _written: sender }).is_err() {
            self.backlog.dropped_lines.fetch_add(1, Ordering::Relaxed);
            return Ok(text.len());
        }

        let should_wait = !self.backlog.is_behind.load(Ordering::Relaxed);
        if should_wait && written.recv_timeout(WRITE_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            self.backlog.is_behind.store(true, Ordering::Relaxed);
        }
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hanging_output_blocks_no_caller_and_keeps_the_first_lines() {
        // A pipe that nobody reads hangs when it is full.
        let (reader, output) = io::pipe().expect("a pipe can be made");
        let writer = LogWriter::start(output);
        for number in 0..2 * MAX_WAITING_LINES {
            (&*writer).write_all(format!("{number:>999}\n").as_bytes()).expect("it never fails");
        }
        drop(writer);
        let text = io::read_to_string(reader).expect("the log is text");
        let numbers: Vec<usize> = text.lines().flat_map(|line| line.trim().parse()).collect();
        assert!(numbers.len() < 2 * MAX_WAITING_LINES, "the backlog is bounded");
        assert!(numbers.into_iter().take(MAX_WAITING_LINES).eq(0..MAX_WAITING_LINES));
    }
}
