//! The settings that control delivery, as texts. Tags of SQS, flags, files and the console all use
//! these forms.
//!
//! | type | examples | no limit |
//! |---|---|---|
//! | a count | `5` | `none` |
//! | [`Rate`] | `10/s`, `600/m`, `100/h`, `1/5s` | `none` |
//! | [`Backoff`] | `1s..10m` | `none` |
//! | [`TenantLimits`] | `paused`, `max-in-flight=2 max-rate=5/s` | `default` |

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::num::ParseIntError;
use std::str::FromStr;
use std::time::Duration;

use crate::attributes::tag_attributes;
use crate::queue::v1::{Backoff, GetQueueReply, Override, Rate, TenantLimits};

/// The message attribute with the priority, 0 to 9.
pub const PRIORITY: &str = "tercet.priority";
/// The message attribute with the earliest time of delivery, in RFC 3339.
pub const DELIVER_AT: &str = "tercet.deliver-at";
/// The message attribute with a key that only one message of a queue can have.
pub const UNIQUE_KEY: &str = "tercet.unique-key";
/// The message attribute with the meaning of that key: `until-delivered`, `until-deleted` or
/// `replace`.
pub const UNIQUE_MODE: &str = "tercet.unique-mode";

/// Metadata with this prefix belongs to the server. It stores how the value of an SQS tag was
/// spelled.
pub const SPELLING_PREFIX: &str = "spelling:";

const NONE: &str = "none";
const PAUSED: &str = "paused";
const DURATION_HELP: &str = "write a number and a unit, such as 30s or 24h";
const UNITS_MS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// Why a text is not a valid setting. The message names the expected form, and a `String` is the
/// text.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum SettingError {
    /// Not a whole number, or too large a one.
    #[error("{text:?} is not a whole number: {cause}")]
    Number {
        /// The text.
        text: String,
        /// What is wrong with it.
        cause: ParseIntError,
    },
    /// Neither `true` nor `false`.
    #[error("{0:?} is neither true nor false")]
    Switch(String),
    /// Not a limit on messages in flight.
    #[error("{0:?} is not a limit; give a number from 1 on, or none")]
    Count(String),
    /// Not a duration.
    #[error("{0}; {DURATION_HELP}")]
    Duration(humantime::DurationError),
    /// A duration with too many characters or digits.
    #[error("the duration is too long; {DURATION_HELP}")]
    DurationTooLong,
    /// A duration that has a fraction of a second, or more seconds than fit into a `u32`.
    #[error("write whole seconds, such as 30s or 24h")]
    Seconds,
    /// Not a [`Rate`].
    #[error("{0:?} is not a rate; give one such as 10/s, 600/m or 1/5s, or none")]
    Rate(String),
    /// Not a [`Backoff`].
    #[error(
        "{0:?} is not a backoff; give the first and the longest wait, such as 1s..10m, or none"
    )]
    Backoff(String),
    /// Not [`TenantLimits`].
    #[error(
        "{0:?} are not the limits of a tenant; give default, or any of: paused max-in-flight=5 \
         max-rate=10/s"
    )]
    TenantLimits(String),
}

/// The setting that a tag is meant for, or `None` for an ordinary tag. The setting need not exist.
///
/// A prefix in another case counts too, and so does a dot in place of the colon. Such a misspelled
/// tag is then refused, and not silently ignored.
#[must_use]
pub fn setting_of_tag(key: &str) -> Option<&str> {
    let (prefix, name) = key.split_at_checked("tercet:".len())?;
    let is_reserved = prefix.eq_ignore_ascii_case("tercet:")
        || (prefix.eq_ignore_ascii_case("tercet.") && is_setting_name(name));
    if is_reserved { Some(name) } else { None }
}

fn is_setting_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    tag_attributes().any(|attribute| attribute.name == name) || name.starts_with("tenant:")
}

/// Parses a limit on messages in flight; `none` is 0. A `0` is refused, because it could mean
/// either no limit or no delivery.
///
/// Errors: [`SettingError::Count`].
pub fn parse_count(text: &str) -> Result<u32, SettingError> {
    if text == NONE {
        return Ok(0);
    }
    positive(text).ok_or_else(|| SettingError::Count(text.to_owned()))
}

/// The reverse of [`parse_count`].
#[must_use]
pub fn format_count(count: u32) -> String {
    if count == 0 { NONE.to_owned() } else { count.to_string() }
}

/// Parses `30s`, `24h` or `1d 12h`.
///
/// Errors: [`SettingError::Duration`] and [`SettingError::DurationTooLong`].
pub fn parse_duration(text: &str) -> Result<Duration, SettingError> {
    // humantime panics near `Duration::MAX`. Five numbers of eleven digits stay below that, even if
    // they are years.
    const MAX_BYTES: usize = 64;
    const MAX_DIGITS: usize = 11;

    // A number may contain spaces.
    let mut numbers = text.split(char::is_alphabetic);
    let has_long_number =
        numbers.any(|number| number.bytes().filter(u8::is_ascii_digit).count() > MAX_DIGITS);
    if text.len() > MAX_BYTES || has_long_number {
        return Err(SettingError::DurationTooLong);
    }

    humantime::parse_duration(text).map_err(SettingError::Duration)
}

/// Parses a duration of whole seconds.
///
/// Errors: [`SettingError::Seconds`], and those of [`parse_duration`].
pub fn parse_seconds(text: &str) -> Result<u32, SettingError> {
    let duration = parse_duration(text)?;
    if duration.subsec_nanos() != 0 {
        return Err(SettingError::Seconds);
    }
    u32::try_from(duration.as_secs()).map_err(|_| SettingError::Seconds)
}

fn positive(text: &str) -> Option<u32> {
    text.parse().ok().filter(|count| *count > 0)
}

/// Parses a positive duration of whole milliseconds.
fn parse_ms(text: &str) -> Option<u32> {
    let duration = parse_duration(text).ok()?;
    if duration.is_zero() || !duration.subsec_nanos().is_multiple_of(1_000_000) {
        return None;
    }
    u32::try_from(duration.as_millis()).ok()
}

/// A duration in its largest whole unit.
fn split_unit(ms: u64) -> (u64, &'static str) {
    match UNITS_MS.into_iter().find(|(_, unit_ms)| ms.is_multiple_of(*unit_ms)) {
        Some((unit, unit_ms)) => (ms / unit_ms, unit),
        None => (ms, "ms"),
    }
}

impl GetQueueReply {
    /// Whether a tenant is paused, by its attributes or by an override. An empty name stands for
    /// the whole queue.
    #[must_use]
    pub fn is_paused(&self, tenant: &str) -> bool {
        match self.overrides.iter().find(|entry| entry.tenant == tenant && entry.name == PAUSED) {
            Some(entry) => entry.value == "true",
            None => self.is_declared_paused(tenant),
        }
    }

    /// The tenants that are paused.
    #[must_use]
    pub fn paused_tenants(&self) -> BTreeSet<&str> {
        let declared = self.attributes.iter().flat_map(|attributes| attributes.tenants.keys());
        let tenants = declared.chain(self.overrides.iter().map(|entry| &entry.tenant));
        tenants
            .map(String::as_str)
            .filter(|tenant| !tenant.is_empty() && self.is_paused(tenant))
            .collect()
    }

    /// The change of overrides with which an operator pauses or resumes a tenant, or the whole
    /// queue. Resuming leaves an override only if the attributes have a pause.
    #[must_use]
    pub fn pause_change(&self, tenant: &str, is_paused: bool) -> Override {
        let needs_override = is_paused || self.is_declared_paused(tenant);
        Override {
            tenant: tenant.to_owned(),
            name: PAUSED.to_owned(),
            value: if needs_override { is_paused.to_string() } else { String::new() },
            ..Override::default()
        }
    }

    fn is_declared_paused(&self, tenant: &str) -> bool {
        self.attributes.as_ref().is_some_and(|attributes| match tenant {
            "" => attributes.paused(),
            tenant => attributes.tenants.get(tenant).is_some_and(|limits| limits.paused),
        })
    }
}

impl FromStr for Rate {
    type Err = SettingError;

    fn from_str(text: &str) -> Result<Self, SettingError> {
        if text == NONE {
            return Ok(Self::default());
        }
        parse_rate(text).ok_or_else(|| SettingError::Rate(text.to_owned()))
    }
}

fn parse_rate(text: &str) -> Option<Rate> {
    let (count, period) = text.split_once('/')?;

    // `10/s` is short for `10/1s`.
    let implied = if period.starts_with(char::is_alphabetic) { "1" } else { "" };
    let period_ms = parse_ms(&format!("{implied}{period}"))?;
    if !period_ms.is_multiple_of(1_000) {
        return None;
    }

    Some(Rate { count: positive(count)?, period_s: period_ms / 1_000 })
}

impl Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.count, split_unit(u64::from(self.period_s) * 1_000)) {
            (0, _) => f.write_str(NONE),
            (count, (1, unit)) => write!(f, "{count}/{unit}"),
            (count, (units, unit)) => write!(f, "{count}/{units}{unit}"),
        }
    }
}

impl FromStr for Backoff {
    type Err = SettingError;

    fn from_str(text: &str) -> Result<Self, SettingError> {
        if text == NONE {
            return Ok(Self::default());
        }
        parse_backoff(text).ok_or_else(|| SettingError::Backoff(text.to_owned()))
    }
}

fn parse_backoff(text: &str) -> Option<Backoff> {
    let (min, max) = text.split_once("..")?;
    let min_ms = parse_ms(min)?;
    let max_ms = parse_ms(max)?;
    if min_ms <= max_ms { Some(Backoff { min_ms, max_ms }) } else { None }
}

impl Display for Backoff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min_ms == 0 {
            return f.write_str(NONE);
        }

        let (min, min_unit) = split_unit(self.min_ms.into());
        let (max, max_unit) = split_unit(self.max_ms.into());
        write!(f, "{min}{min_unit}..{max}{max_unit}")
    }
}

impl FromStr for TenantLimits {
    type Err = SettingError;

    fn from_str(text: &str) -> Result<Self, SettingError> {
        let mut limits = Self::default();
        if text == "default" {
            return Ok(limits);
        }

        for word in text.split_whitespace() {
            match word.split_once('=') {
                None if word == "paused" => limits.paused = true,
                Some(("max-in-flight", count)) if limits.max_in_flight.is_none() => {
                    limits.max_in_flight = Some(parse_count(count)?);
                }
                Some(("max-rate", rate)) if limits.max_rate.is_none() => {
                    limits.max_rate = Some(rate.parse()?);
                }
                _ => return Err(SettingError::TenantLimits(text.to_owned())),
            }
        }

        if limits == Self::default() {
            return Err(SettingError::TenantLimits(text.to_owned()));
        }
        Ok(limits)
    }
}

impl Display for TenantLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut words = Vec::new();
        if self.paused {
            words.push("paused".to_owned());
        }
        if let Some(count) = self.max_in_flight {
            words.push(format!("max-in-flight={}", format_count(count)));
        }
        if let Some(rate) = self.max_rate {
            words.push(format!("max-rate={rate}"));
        }

        if words.is_empty() { f.write_str("default") } else { f.write_str(&words.join(" ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check<T: FromStr + Display>(valid: &[(&str, &str)], invalid: &[&str]) {
        for (text, canonical) in valid {
            let printed = text.parse::<T>().ok().map(|value| value.to_string());
            assert_eq!(printed.as_deref(), Some(*canonical), "{text}");
        }
        invalid.iter().for_each(|text| assert!(text.parse::<T>().is_err(), "{text}"));
    }

    #[test]
    fn a_duration_near_the_largest_one_is_refused() {
        for text in ["18446744073709551615s 1000ms", "18446 74407 37095 51615s 1000ms"] {
            assert!(parse_duration(text).is_err(), "{text}");
            assert!(format!("1/{text}").parse::<Rate>().is_err(), "{text}");
            assert!(format!("1s..{text}").parse::<Backoff>().is_err(), "{text}");
        }
        assert_eq!(parse_duration("34560000000ms"), Ok(Duration::from_hours(400 * 24)));
    }

    #[test]
    fn settings_are_parsed_and_printed() {
        check::<Rate>(
            &[("10/s", "10/s"), ("600/60s", "600/m"), ("1/90s", "1/90s"), ("none", "none")],
            &["", "10", "0/s", "-1/s", "1.5/s", "10/", "10/ms", "10/0s", "10/fortnight", "1/s/s"],
        );
        check::<Backoff>(
            &[("1s..10m", "1s..10m"), ("500ms..3600s", "500ms..1h"), ("none", "none")],
            &["", "1s", "0s..1s", "2s..1s", "1..2", "1us..1s", "1s..99y"],
        );
        check::<TenantLimits>(
            &[
                ("max-rate=5/s paused", "paused max-rate=5/s"),
                ("max-in-flight=none", "max-in-flight=none"),
                ("default", "default"),
            ],
            &["", "pause", "max-in-flight=0", "max-rate=1/s max-rate=2/s", "paused=false"],
        );
    }
}
