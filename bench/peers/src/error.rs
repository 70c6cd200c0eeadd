//! Why a measurement has ended early.

use std::fmt;
use std::path::Path;

use tokio::signal::unix::{SignalKind, signal};

#[derive(Debug)]
pub(crate) enum Error {
    /// A signal has asked the program to end.
    Interrupted,
    Other(String),
}

impl Error {
    /// For `map_err`: a failed operation on a file or program.
    pub(crate) fn on(path: &Path) -> impl FnOnce(std::io::Error) -> Self + use<> {
        let path = path.display().to_string();
        move |error| Self::Other(format!("{path}: {error}"))
    }

    /// For `map_err`: a failed call.
    pub(crate) fn call<E: fmt::Display>(what: &str) -> impl FnOnce(E) -> Self + use<E> {
        let what = what.to_owned();
        move |error| Self::Other(format!("{what}: {error}"))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Interrupted => formatter.write_str("interrupted"),
            Self::Other(text) => formatter.write_str(text),
        }
    }
}

/// Waits for SIGINT, SIGTERM or SIGHUP, so that the servers can be stopped. SIGHUP stays ignored
/// under nohup.
pub(crate) async fn interruption() -> Error {
    tokio::select! {
        () = wait_for(SignalKind::interrupt()) => {}
        () = wait_for(SignalKind::terminate()) => {}
        () = wait_for(SignalKind::hangup()), if !ignores_hangup() => {}
    }
    Error::Interrupted
}

async fn wait_for(kind: SignalKind) {
    signal(kind).expect("a process may handle this signal").recv().await;
}

/// SIGHUP is the lowest bit of the mask `SigIgn`.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & 1 == 1)
}
