//! Watches and signals the process of a node of a local cluster, through `/proc`.
//!
//! The kernel reuses the id of a process that has ended. So a process counts as the node only if
//! its command line has the server's binary and the node's data directory, and no other process
//! gets a signal. The example shop is recognized in the same way, by the path of its script.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{Instant, sleep};

use crate::cluster_dir::{ClusterDir, NodeEntry, NodeKind, binary_name};
use crate::error::Error;
use crate::limits::{KILL_TIMEOUT, POLL_INTERVAL, STOP_TIMEOUT};

/// Linux truncates the name of a process to this length.
const MAX_NAME_BYTES: usize = 15;
/// Position of the number of threads in `/proc/PID/stat`, after the name.
const STAT_THREAD_COUNT_FIELD: usize = 17;

/// The process of a node.
#[derive(Clone, Debug)]
pub(super) struct Process {
    node: String,
    pid: u32,
    binary: &'static str,
    data: PathBuf,
}

impl Process {
    pub(super) fn of(directory: &ClusterDir, kind: NodeKind, entry: &NodeEntry) -> Self {
        Self::new(&entry.node, entry.pid, binary_name(kind), directory.data(&entry.node))
    }

    /// The process `pid`, as long as it runs `binary` with the argument `data`.
    pub(super) fn new(name: &str, pid: u32, binary: &'static str, data: PathBuf) -> Self {
        Self { node: name.to_owned(), pid, binary, data }
    }

    /// Whether the pid is alive and still belongs to this node.
    pub(super) fn is_running(&self) -> bool {
        // The command line of a zombie is empty.
        fs::read(format!("/proc/{}/cmdline", self.pid))
            .is_ok_and(|line| is_node(&line, self.binary, &self.data))
    }

    /// Whether the process is still loading its program. During that time it has no command line.
    pub(super) fn is_starting(&self) -> bool {
        self.has_empty_command_line(|stat| live_process_name(stat).is_some())
    }

    /// Whether the process was killed but still holds its files and ports. The kernel clears the
    /// command line before it releases them.
    fn is_exiting(&self) -> bool {
        self.has_empty_command_line(|stat| holds_files(stat, self.binary))
    }

    fn has_empty_command_line(&self, stat_matches: impl FnOnce(&str) -> bool) -> bool {
        let read = |name: &str| fs::read_to_string(format!("/proc/{}/{name}", self.pid));
        read("cmdline").is_ok_and(|line| line.is_empty())
            && read("stat").is_ok_and(|stat| stat_matches(&stat))
    }

    /// Sends a signal. Fails if the node is not running.
    pub(super) fn signal(&self, signal: Signal) -> Result<(), Error> {
        let not_running = || Error::NodeNotRunning { node: self.node.clone() };
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw).ok_or_else(not_running)?;
        if !self.is_running() {
            return Err(not_running());
        }
        kill_process(pid, signal).map_err(|errno| match errno {
            rustix::io::Errno::SRCH => not_running(),
            errno => Error::Io {
                what: format!("signal to node {} (pid {})", self.node, self.pid),
                source: errno.into(),
            },
        })
    }

    /// Ends the process with `signal`, and with SIGKILL if that takes too long.
    pub(super) async fn end(&self, signal: Signal) {
        // Errors are ignored, because they mean that the process has already ended. SIGCONT
        // follows, because a suspended process handles SIGTERM only once it continues.
        let _ = self.signal(signal);
        let _ = self.signal(Signal::CONT);
        if !self.wait_for_exit(STOP_TIMEOUT).await {
            let _ = self.signal(Signal::KILL);
            self.wait_for_exit(KILL_TIMEOUT).await;
        }
    }

    /// Waits until the process has ended and released its files and ports. Returns `false` if that
    /// takes longer than `within`.
    pub(super) async fn wait_for_exit(&self, within: Duration) -> bool {
        let until = Instant::now() + within;
        while self.is_running() || self.is_exiting() {
            if Instant::now() >= until {
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        true
    }
}

/// Whether a command line, with arguments ended by NUL, is that of `binary` with the argument
/// `data`.
fn is_node(line: &[u8], binary: &str, data: &Path) -> bool {
    let mut words = line.split(|byte| *byte == 0).map(OsStr::from_bytes);
    let program = words.next().and_then(|program| Path::new(program).file_name());
    program == Some(OsStr::new(binary)) && words.any(|word| Path::new(word) == data)
}

/// Whether a line of `/proc/PID/stat` is that of a living process of `binary`.
fn holds_files(stat: &str, binary: &str) -> bool {
    let name = binary.get(..MAX_NAME_BYTES).unwrap_or(binary);
    live_process_name(stat) == Some(name)
}

/// The name in a line of `/proc/PID/stat`, which reads `pid (name) state …`. Returns `None` if the
/// process has ended. A zombie with more than one thread has not ended: its other threads may still
/// write to files.
fn live_process_name(stat: &str) -> Option<&str> {
    let (head, tail) = stat.rsplit_once(") ")?;
    let (_, name) = head.split_once(" (")?;
    let threads =
        tail.split(' ').nth(STAT_THREAD_COUNT_FIELD).and_then(|count| count.parse::<u32>().ok());
    let has_ended = tail.starts_with(['Z', 'X']) && threads.unwrap_or(0) < 2;
    (!has_ended).then_some(name)
}

/// Parses a signal by number or name, with or without SIG.
pub(crate) fn parse_signal(text: &str) -> Result<Signal, String> {
    let signal = match text.trim_start_matches("SIG") {
        "HUP" => Some(Signal::HUP),
        "INT" => Some(Signal::INT),
        "QUIT" => Some(Signal::QUIT),
        "KILL" => Some(Signal::KILL),
        "TERM" => Some(Signal::TERM),
        "CONT" => Some(Signal::CONT),
        "STOP" => Some(Signal::STOP),
        number => number.parse().ok().and_then(Signal::from_named_raw),
    };
    signal.ok_or_else(|| "write KILL, TERM, STOP, CONT, INT, HUP, QUIT or a number".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_recognized_by_its_binary_and_its_data_directory() {
        let table: [(&str, bool); 7] = [
            ("/x/release/tercet\0--node\x001\0--data\0/c/1\0--grpc\0h:1\0", true),
            ("tercet\0--data\0/c/1", true),
            ("", false),
            ("/x/redpacket-app\0--data\0/c/1\0", false),
            ("/x/tercet\0--data\0/c/11\0", false),
            ("/x/tercet\0--data\0", false),
            ("vim\0tercet\0--data\0/c/1\0", false),
        ];
        for (line, expected) in table {
            let is_node = is_node(line.as_bytes(), "tercet", Path::new("/c/1"));
            assert_eq!(is_node, expected, "{line:?}");
        }
    }

    #[test]
    fn a_killed_process_holds_its_files_until_all_threads_have_ended() {
        let table = [
            ("7 (tercet) R 1 7 7 0", true),
            ("7 (tercet) D 1 7 7 0", true),
            ("7 (tercet) Z 1 7 7 0", false),
            ("7 (tercet) X 1 7 7 0", false),
            ("7 (tercet) Z 1 7 7 0 -1 4 0 0 0 0 5 6 0 0 25 5 3 0", true),
            ("7 (tercet) Z 1 7 7 0 -1 4 0 0 0 0 5 6 0 0 25 5 1 0", false),
            ("7 (kworker/0:1) I 2 0 0 0", false),
            ("", false),
        ];
        for (stat, expected) in table {
            assert_eq!(holds_files(stat, "tercet"), expected, "{stat:?}");
        }
        assert!(holds_files("7 (a-name-that-is-) S 1", "a-name-that-is-cut"));
        // Before its program is loaded, a process has the name of its parent.
        assert_eq!(live_process_name("7 (tokio-rt-worker) D 1"), Some("tokio-rt-worker"));
    }

    #[test]
    fn another_process_gets_no_signal() {
        let process = Process {
            node: "1".to_owned(),
            pid: std::process::id(),
            binary: "tercet",
            data: "/c/1".into(),
        };
        assert!(!process.is_running());
        assert!(matches!(process.signal(Signal::KILL), Err(Error::NodeNotRunning { .. })));
    }

    #[test]
    fn signals_have_numbers_and_names() {
        for (text, signal) in
            [("9", Signal::KILL), ("KILL", Signal::KILL), ("SIGSTOP", Signal::STOP)]
        {
            assert_eq!(parse_signal(text), Ok(signal), "{text}");
        }
        for text in ["", "0", "99", "-9", "KILLED"] {
            assert!(parse_signal(text).is_err(), "{text}");
        }
    }
}
