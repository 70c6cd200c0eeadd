//! Graceful degradation: an operator can turn off less important features under overload.
//!
//! | setting | default | effect |
//! |---|---|---|
//! | `lists=off` | `lists=on` | lists and views are rejected |
//! | `grabs=500` | `grabs=all` | more than 500 grabs a second are rejected |
//! | `credits=queued` | `credits=direct` | credits go to the queue instead of the ledger |
//!
//! The node stores its settings in the file `degradation` in its data directory, so that they
//! survive a restart. Opens and payments cannot be turned off. With `credits=queued` an open puts
//! no load on the ledger; it still succeeds, and its money arrives later.
//!
//! A *grab* checks whether a packet has a share left, an *open* claims the share, and a *credit*
//! pays it into the wallet.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;

use crate::failure::Failure;
use crate::overload::RequestClass;
use crate::overload::rate_limits::KeyedRateLimiter;

const FILE_NAME: &str = "degradation";
/// Retry-after time of a request that is turned off.
const RETRY_AFTER_MS: u64 = 5000;

/// Why settings cannot be changed or loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DegradationError {
    #[error("invalid setting {0:?}; write lists=on|off, grabs=all|NUMBER or credits=direct|queued")]
    InvalidSetting(String),
    #[error("cannot access the file with the settings: {0}")]
    File(#[from] io::Error),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct DegradationSettings {
    has_lists_off: bool,
    /// The maximum grabs per second, or `None` for no limit.
    grabs_per_s: Option<u32>,
    has_queued_credits: bool,
}

impl DegradationSettings {
    /// These settings with one setting changed.
    fn with_setting(mut self, setting: &str) -> Result<Self, DegradationError> {
        let invalid = || DegradationError::InvalidSetting(setting.to_owned());
        match setting.split_once('=').ok_or_else(invalid)? {
            ("lists", value @ ("on" | "off")) => self.has_lists_off = value == "off",
            ("grabs", "all") => self.grabs_per_s = None,
            ("grabs", count) => self.grabs_per_s = Some(count.parse().map_err(|_| invalid())?),
            ("credits", value @ ("direct" | "queued")) => {
                self.has_queued_credits = value == "queued";
            }
            _ => return Err(invalid()),
        }
        Ok(self)
    }

    /// The settings that differ from their defaults.
    fn to_strings(self) -> Vec<String> {
        let mut settings = Vec::new();
        if self.has_lists_off {
            settings.push("lists=off".to_owned());
        }
        if let Some(count) = self.grabs_per_s {
            settings.push(format!("grabs={count}"));
        }
        if self.has_queued_credits {
            settings.push("credits=queued".to_owned());
        }
        settings
    }

    fn read(file: &Path) -> Result<Self, DegradationError> {
        let text = tercet_replica::read_file(file)?.unwrap_or_default();
        text.lines().try_fold(Self::default(), Self::with_setting)
    }
}

struct DegradationState {
    settings: DegradationSettings,
    grabs: KeyedRateLimiter<()>,
}

/// The settings of a node.
pub(crate) struct Degradation {
    state: Mutex<DegradationState>,
    /// Locked during a change. Requests lock only `state`, so they do not wait for the disk.
    file: Mutex<PathBuf>,
}

impl From<DegradationSettings> for DegradationState {
    fn from(settings: DegradationSettings) -> Self {
        let per_s = settings.grabs_per_s.unwrap_or(0);
        Self { settings, grabs: KeyedRateLimiter::per_second(per_s, Duration::from_secs(1)) }
    }
}

impl Degradation {
    /// Loads the settings from a data directory. If they cannot be read, everything is on.
    pub(crate) fn load(data_dir: &Path) -> Self {
        let file = data_dir.join(FILE_NAME);
        let settings = DegradationSettings::read(&file).unwrap_or_else(|error| {
            tracing::error!(%error, "cannot load the degradation settings; everything is on");
            DegradationSettings::default()
        });

        if settings != DegradationSettings::default() {
            tracing::warn!(?settings, "the node starts degraded");
        }
        Self { state: Mutex::new(settings.into()), file: Mutex::new(file) }
    }

    /// Checks that requests of this class are enabled and within their rate limit. Errors: `Busy`.
    pub(crate) fn check(&self, class: RequestClass) -> Result<(), Failure> {
        let state = self.state.lock();
        let DegradationState { settings, grabs } = &*state;

        match class {
            RequestClass::List if settings.has_lists_off => {
                Err(Failure::Busy { after_ms: RETRY_AFTER_MS })
            }
            RequestClass::Grab if settings.grabs_per_s == Some(0) => {
                Err(Failure::Busy { after_ms: RETRY_AFTER_MS })
            }
            RequestClass::Grab => grabs.check(&()),
            _ => Ok(()),
        }
    }

    /// Whether the setting `credits=queued` is on, so that opens skip the ledger and queue their
    /// credits.
    pub(crate) fn has_queued_credits(&self) -> bool {
        self.state.lock().settings.has_queued_credits
    }

    /// The settings that differ from their defaults.
    pub(crate) fn settings(&self) -> Vec<String> {
        self.state.lock().settings.to_strings()
    }

    /// Stores and applies all of these changes, or none. Blocks until they are on disk. After a
    /// `File` error the old settings stay in effect, but the file may have the new ones.
    pub(crate) fn change(&self, changes: &[String]) -> Result<(), DegradationError> {
        let file = self.file.lock();
        let before = self.state.lock().settings;
        let settings = changes
            .iter()
            .map(String::as_str)
            .try_fold(before, DegradationSettings::with_setting)?;

        tercet_replica::replace_file(&file, &settings.to_strings().join("\n"))?;
        if settings != before {
            tracing::warn!(?settings, "degradation settings changed");
            *self.state.lock() = settings.into();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(degradation: &Degradation, settings: &str) -> Result<(), DegradationError> {
        degradation.change(&settings.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn change_keeps_the_other_settings_and_survives_a_restart() {
        let data_dir = tempfile::tempdir().expect("a temporary directory");
        let degradation = Degradation::load(data_dir.path());
        let table = [
            // The change, whether it is valid, and the settings after it.
            ("grabs=500", true, "grabs=500"),
            ("credits=queued lists=off", true, "lists=off grabs=500 credits=queued"),
            ("grabs=9 credits=direct", true, "lists=off grabs=9"),
            ("lists=on grabs=some", false, "lists=off grabs=9"),
            ("lists", false, "lists=off grabs=9"),
            ("lists=maybe", false, "lists=off grabs=9"),
            ("opens=off", false, "lists=off grabs=9"),
            ("lists=on grabs=all", true, ""),
        ];
        for (settings, is_valid, expected) in table {
            assert_eq!(change(&degradation, settings).is_ok(), is_valid, "{settings}");
            assert_eq!(degradation.settings().join(" "), expected, "{settings}");
            let restarted = Degradation::load(data_dir.path());
            assert_eq!(restarted.settings().join(" "), expected, "{settings}");
        }
    }

    #[test]
    fn change_that_cannot_be_stored_is_not_applied() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        let degradation = Degradation::load(&parent.path().join("missing"));
        assert!(matches!(change(&degradation, "lists=off"), Err(DegradationError::File(_))));
        assert!(degradation.settings().is_empty());
    }

    #[test]
    fn only_lists_and_grabs_can_be_turned_off() {
        let data_dir = tempfile::tempdir().expect("a temporary directory");
        let degradation = Degradation::load(data_dir.path());
        let accepted = |class| (0..10).filter(|_| degradation.check(class).is_ok()).count();
        let accepted_by_class = || {
            [RequestClass::Money, RequestClass::Open, RequestClass::Grab, RequestClass::List]
                .map(accepted)
        };
        assert_eq!(accepted_by_class(), [10, 10, 10, 10]);
        let table = [
            ("lists=off", [10, 10, 10, 0]),
            ("grabs=3", [10, 10, 3, 0]),
            ("lists=on grabs=0", [10, 10, 0, 10]),
            ("grabs=all credits=queued", [10, 10, 10, 10]),
        ];
        for (settings, expected) in table {
            change(&degradation, settings).expect("the settings are valid");
            assert_eq!(accepted_by_class(), expected, "{settings}");
        }
    }
}
