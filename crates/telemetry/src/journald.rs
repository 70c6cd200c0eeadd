//! Gives the lines of the log their priorities in journald. Source: sd-daemon(3) and
//! systemd.exec(5).

use std::fs::File;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::sync::LazyLock;

use tracing::Level;

static IS_CONNECTED: LazyLock<bool> = LazyLock::new(|| {
    // A process inherits the variable even if its output goes elsewhere.
    std::env::var("JOURNAL_STREAM").is_ok_and(|stream| Some(stream) == identity_of_stderr())
});

fn identity_of_stderr() -> Option<String> {
    let file = File::from(std::io::stderr().as_fd().try_clone_to_owned().ok()?);
    let metadata = file.metadata().ok()?;
    Some(format!("{}:{}", metadata.dev(), metadata.ino()))
}

/// What a line begins with. It is empty unless journald reads the log.
pub(crate) fn prefix(level: Level) -> &'static str {
    if !*IS_CONNECTED {
        return "";
    }
    match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    }
}
