//! Handles the signals that end a command, so that it can clean up first.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::error::Error;

/// Listens for SIGINT (Ctrl-C). From now on that signal does not end the process, so the caller
/// must always handle it. Fails if the handler cannot be installed.
pub fn interrupts() -> Result<Signal, Error> {
    listen(SignalKind::interrupt())
}

fn listen(kind: SignalKind) -> Result<Signal, Error> {
    signal(kind).map_err(|source| Error::Io { what: "signal handler".to_owned(), source })
}

/// Waits for SIGINT, SIGTERM or SIGHUP, and returns [`Error::Interrupted`]. SIGHUP stays ignored
/// under nohup. Never returns if the handlers cannot be installed.
pub async fn interruption() -> Error {
    let hangup = if ignores_hangup() { Ok(None) } else { listen(SignalKind::hangup()).map(Some) };
    let interrupt = listen(SignalKind::interrupt());
    let terminate = listen(SignalKind::terminate());
    let (Ok(mut interrupt), Ok(mut terminate), Ok(hangup)) = (interrupt, terminate, hangup) else {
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

/// Whether this process ignores SIGHUP, as it does under nohup.
#[expect(unsafe_code, reason = "no safe function reads the action of a signal")]
fn ignores_hangup() -> bool {
    // SAFETY: all zeros are a valid `sigaction`. Without a new action, the call only writes the
    // present one to it.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut action) == 0
            && action.sa_sigaction == libc::SIG_IGN
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// The test runs itself again under nohup, with this variable.
    const UNDER_NOHUP: &str = "TERCET_TEST_UNDER_NOHUP";

    #[tokio::test]
    async fn a_command_under_nohup_survives_its_terminal() {
        if std::env::var_os(UNDER_NOHUP).is_some() {
            assert!(ignores_hangup());
            let _hangups = listen(SignalKind::hangup()).expect("a handler");
            assert!(!ignores_hangup());
            return;
        }

        let output = Command::new("nohup")
            .arg(std::env::current_exe().expect("the path of this program"))
            .arg("a_command_under_nohup_survives_its_terminal")
            .env(UNDER_NOHUP, "1")
            .output()
            .expect("nohup runs");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(text.contains("1 passed"), "{text}");
    }
}
