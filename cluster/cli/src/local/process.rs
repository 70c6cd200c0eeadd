//! Watches and signals the process of a node of a local cluster.
//!
//! The kernel reuses the id of a process that has ended. So a process counts as the node only if
//! its command line has the server's binary and the node's data directory, and no other process
//! gets a signal. The example shop is recognized in the same way, by the path of its script.

use std::path::PathBuf;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{Instant, sleep};

use super::process_table::{self, ProcessState};
use crate::cluster_dir::{ClusterDir, NodeEntry, NodeKind, binary_name};
use crate::error::Error;
use crate::limits::{KILL_TIMEOUT, POLL_INTERVAL, STOP_TIMEOUT};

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
        self.state() == ProcessState::Running
    }

    /// Whether the process is starting, running or exiting.
    pub(super) fn is_alive(&self) -> bool {
        self.state() != ProcessState::Gone
    }

    fn state(&self) -> ProcessState {
        process_table::state(self.pid, self.binary, &self.data)
    }

    /// Sends a signal. Fails if the node is not running.
    pub(super) fn signal(&self, signal: Signal) -> Result<(), Error> {
        let pid = match i32::try_from(self.pid).ok().and_then(Pid::from_raw) {
            Some(pid) if self.is_running() => pid,
            _ => return Err(self.not_running()),
        };

        kill_process(pid, signal).map_err(|errno| match errno {
            rustix::io::Errno::SRCH => self.not_running(),
            errno => Error::Io {
                what: format!("signal to node {} (pid {})", self.node, self.pid),
                source: errno.into(),
            },
        })
    }

    fn not_running(&self) -> Error {
        Error::NodeNotRunning { node: self.node.clone() }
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

    /// Waits until the process has ended and closed its files and ports. Returns `false` if that
    /// takes longer than `within`.
    pub(super) async fn wait_for_exit(&self, within: Duration) -> bool {
        let until = Instant::now() + within;
        while matches!(self.state(), ProcessState::Running | ProcessState::Exiting) {
            if Instant::now() >= until {
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        true
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("write KILL, TERM, STOP, CONT, INT, HUP, QUIT or a number")]
pub(crate) struct UnknownSignal;

/// Parses a signal by number or name, with or without SIG.
pub(crate) fn parse_signal(text: &str) -> Result<Signal, UnknownSignal> {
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
    signal.ok_or(UnknownSignal)
}

#[cfg(test)]
mod tests {
    use super::*;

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
