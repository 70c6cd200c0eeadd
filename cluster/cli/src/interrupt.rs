//! Handles the signals that end a command, so that it can clean up first.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::error::Error;

/// Listens for SIGINT (Ctrl-C). From now on that signal does not end the process, so the caller
/// must always handle it.
pub fn interrupts() -> Result<Signal, Error> {
    listen(SignalKind::interrupt())
}

fn listen(kind: SignalKind) -> Result<Signal, Error> {
    signal(kind).map_err(|source| Error::Io { what: "signal handler".to_owned(), source })
}

/// Waits for SIGINT, SIGTERM or SIGHUP, and returns [`Error::Interrupted`]. SIGHUP stays ignored
/// under nohup. Never returns if the handlers cannot be installed.
pub async fn interruption() -> Error {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let hangup =
        if ignores_hangup(&status) { Ok(None) } else { listen(SignalKind::hangup()).map(Some) };
    let signals = (listen(SignalKind::interrupt()), listen(SignalKind::terminate()), hangup);
    let (Ok(mut interrupt), Ok(mut terminate), Ok(hangup)) = signals else {
        return std::future::pending().await;
    };
    let hung_up = async {
        match hangup {
            Some(mut hangup) => drop(hangup.recv().await),
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        () = hung_up => {}
    }
    Error::Interrupted
}

/// Whether a process with this `/proc/PID/status` ignores SIGHUP. That signal is the lowest bit of
/// the mask `SigIgn`.
fn ignores_hangup(status: &str) -> bool {
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_under_nohup_survives_its_terminal() {
        let table = [
            ("Name:\ttercet\nSigIgn:\t0000000000000001\nSigCgt:\t0000000000000000\n", true),
            ("SigIgn:\t0000000000001007\n", true),
            ("SigIgn:\t0000000000001006\nSigCgt:\t0000000000000001\n", false),
            ("", false),
        ];
        for (status, expected) in table {
            assert_eq!(ignores_hangup(status), expected, "{status:?}");
        }
    }
}
