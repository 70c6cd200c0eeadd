//! Graceful degradation: an operator can turn off less important functions under overload.
//!
//! The file `degradation` in the data directory has one setting per line. It is read every second;
//! without the file everything is on.
//!
//! | line | effect |
//! |---|---|
//! | `lists off` | lists and views are rejected |
//! | `grabs 500` | more than 500 grabs a second are rejected |
//! | `credits queued` | credits go to the queue instead of the ledger, so opens put no load on it |
//!
//! The settings are in a file so that they survive a restart and only an operator can change them.
//! Opens and payments cannot be turned off. With `credits queued` an open still succeeds, and its
//! money arrives later.
//!
//! A *grab* checks whether a packet has a share left, an *open* claims the share, and a *credit*
//! pays it into the wallet.

use std::path::Path;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::access::load_shedding::RequestClass;
use crate::access::rate_limits::KeyedRateLimiter;
use crate::failure::Failure;
use crate::limits::DEGRADATION_POLL;

const FILE_NAME: &str = "degradation";
/// Retry-after time of a request that is turned off.
const RETRY_AFTER_MS: u64 = 5000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DegradationFlags {
    pub(crate) has_lists_off: bool,
    /// The maximum grabs per second, or `None` for no limit.
    pub(crate) grabs_per_s: Option<u32>,
    pub(crate) has_queued_credits: bool,
}

struct DegradationState {
    flags: DegradationFlags,
    grabs: KeyedRateLimiter<()>,
}

/// The settings of a node.
pub(crate) struct Degradation(Mutex<DegradationState>);

impl Default for Degradation {
    fn default() -> Self {
        Self(Mutex::new(DegradationFlags::default().into()))
    }
}

impl From<DegradationFlags> for DegradationState {
    fn from(flags: DegradationFlags) -> Self {
        let per_s = flags.grabs_per_s.unwrap_or(0);
        Self { flags, grabs: KeyedRateLimiter::per_second(per_s, Duration::from_secs(1)) }
    }
}

impl Degradation {
    /// Checks that requests of this class are enabled and within their rate limit. Errors: `Busy`.
    pub(crate) fn check(&self, class: RequestClass) -> Result<(), Failure> {
        let settings = self.0.lock();
        let DegradationState { flags, grabs } = &*settings;
        let is_off = match class {
            RequestClass::List => flags.has_lists_off,
            RequestClass::Grab => flags.grabs_per_s == Some(0),
            _ => return Ok(()),
        };
        if is_off {
            return Err(Failure::Busy { after_ms: RETRY_AFTER_MS });
        }
        if class == RequestClass::Grab { grabs.check(&()) } else { Ok(()) }
    }

    /// Whether the setting `credits queued` is on, so that opens skip the ledger and queue their
    /// credits.
    pub(crate) fn has_queued_credits(&self) -> bool {
        self.0.lock().flags.has_queued_credits
    }

    pub(crate) fn set(&self, flags: DegradationFlags) {
        let mut settings = self.0.lock();
        if settings.flags != flags {
            tracing::warn!(?flags, "degradation settings changed");
            *settings = flags.into();
        }
    }

    /// Reads the file in `folder` every second, until `stop`. An invalid file is ignored.
    pub(crate) async fn follow_file(&self, folder: &Path, mut stop: watch::Receiver<bool>) {
        loop {
            match tokio::fs::read_to_string(folder.join(FILE_NAME)).await {
                Ok(text) => match parse(&text) {
                    Ok(flags) => self.set(flags),
                    Err(line) => {
                        tracing::error!(
                            line,
                            "invalid line in the degradation file; settings kept"
                        );
                    }
                },
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                    self.set(DegradationFlags::default());
                }
                Err(error) => {
                    tracing::error!(%error, "cannot read the degradation file; settings kept");
                }
            }
            tokio::select! {
                () = tokio::time::sleep(DEGRADATION_POLL) => {}
                _ = stop.wait_for(|stopped| *stopped) => return,
            }
        }
    }
}

/// Parses the file. An error holds the first invalid line.
fn parse(text: &str) -> Result<DegradationFlags, &str> {
    let mut flags = DegradationFlags::default();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        match line.split_once(' ') {
            Some(("lists", "off")) => flags.has_lists_off = true,
            Some(("credits", "queued")) => flags.has_queued_credits = true,
            Some(("grabs", count)) => {
                flags.grabs_per_s = Some(count.trim().parse().map_err(|_| line)?);
            }
            _ => return Err(line),
        }
    }
    Ok(flags)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_has_one_setting_per_line() {
        let table = [
            // The expected flags are `(has_lists_off, grabs_per_s, has_queued_credits)`. An error
            // contains the invalid line.
            ("", Ok((false, None, false))),
            ("lists off\n", Ok((true, None, false))),
            ("\n grabs 500 \nlists off", Ok((true, Some(500), false))),
            ("credits queued", Ok((false, None, true))),
            ("grabs none", Err("grabs none")),
            ("credits off", Err("credits off")),
            ("lists on", Err("lists on")),
            ("opens off", Err("opens off")),
        ];
        for (text, expected) in table {
            let flags = parse(text)
                .map(|flags| (flags.has_lists_off, flags.grabs_per_s, flags.has_queued_credits));
            assert_eq!(flags, expected, "{text:?}");
        }
    }

    #[test]
    fn only_lists_and_grabs_can_be_turned_off() {
        let degradation = Degradation::default();
        let accepted = |class| (0..10).filter(|_| degradation.check(class).is_ok()).count();
        let accepted_by_class = || {
            [RequestClass::Money, RequestClass::Open, RequestClass::Grab, RequestClass::List]
                .map(accepted)
        };
        assert_eq!(accepted_by_class(), [10, 10, 10, 10]);
        let defaults = DegradationFlags::default();
        let table = [
            (DegradationFlags { has_lists_off: true, ..defaults }, [10, 10, 10, 0]),
            (
                DegradationFlags { has_lists_off: true, grabs_per_s: Some(3), ..defaults },
                [10, 10, 3, 0],
            ),
            (DegradationFlags { grabs_per_s: Some(0), ..defaults }, [10, 10, 0, 10]),
            (DegradationFlags { has_queued_credits: true, ..defaults }, [10, 10, 10, 10]),
            (defaults, [10, 10, 10, 10]),
        ];
        for (flags, expected) in table {
            degradation.set(flags);
            assert_eq!(accepted_by_class(), expected, "{flags:?}");
        }
    }
}
