//! The settings that control delivery, as texts. Tags of SQS, flags, files and the console all use
//! these forms.
//!
//! | type | examples | no limit |
//! |---|---|---|
//! | a count | `5` | `none` |
//! | [`Rate`] | `10/s`, `600/m`, `100/h`, `1/5s` | `none` |
//! | [`Backoff`] | `1s..10m` | `none` |
//! | [`TenantLimits`] | `paused`, `max-in-flight=2 max-rate=5/s` | `default` |
//!
//! Each error is a sentence that names the text and the expected form.

use std::collections::BTreeSet;
use std::fmt::{self, Display};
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
/// The message attribute with the meaning of that key: `until-delivered`, `until-deleted` or `replace`.
pub const UNIQUE_MODE: &str = "tercet.unique-mode";

/// Metadata with this prefix is the server's own. It has the spelling of a tag of SQS.
pub const SPELLING_PREFIX: &str = "spelling:";

const NONE: &str = "none";
const PAUSED: &str = "paused";
const UNITS_MS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// The setting that a tag is meant for, or `None` for an ordinary tag. The setting need not exist.
/// Other cases count too, and a dot for the colon, so that such a tag is refused and not ignored.
#[must_use]
pub fn setting_of_tag(key: &str) -> Option<&str> {
    let (prefix, name) = key.split_at_checked("tercet:".len())?;
    let is_setting = || {
        let name = name.to_ascii_lowercase();
        tag_attributes().any(|attribute| attribute.name == name) || name.starts_with("tenant:")
    };
    let is_meant = prefix.eq_ignore_ascii_case("tercet:")
        || (prefix.eq_ignore_ascii_case("tercet.") && is_setting());
    is_meant.then_some(name)
}

/// Parses a limit on messages in flight; `none` is 0. A `0` is refused, because it could mean either
/// no limit or no delivery.
pub fn parse_count(text: &str) -> Result<u32, String> {
    let count = if text == NONE { Some(0) } else { positive(text) };
    count.ok_or_else(|| format!("{text:?} is not a limit; give a number from 1 on, or none"))
}

/// The reverse of [`parse_count`].
#[must_use]
pub fn format_count(count: u32) -> String {
    if count == 0 { NONE.to_owned() } else { count.to_string() }
}

/// Parses `30s`, `24h` or `1d 12h`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    // humantime panics near `Duration::MAX`. Five numbers of eleven digits stay below that, even if
    // they are years.
    const MAX_BYTES: usize = 64;
    const MAX_DIGITS: usize = 11;
    const HELP: &str = "write a number and a unit, such as 30s or 24h";
    // A number may contain spaces.
    let mut numbers = text.split(char::is_alphabetic);
    let has_long_number =
        numbers.any(|number| number.bytes().filter(u8::is_ascii_digit).count() > MAX_DIGITS);
    if text.len() > MAX_BYTES || has_long_number {
        return Err(format!("the duration is too long; {HELP}"));
    }
    humantime::parse_duration(text).map_err(|error| format!("{error}; {HELP}"))
}

/// Parses a duration of whole seconds.
pub fn parse_seconds(text: &str) -> Result<u32, String> {
    let duration = parse_duration(text)?;
    let seconds = u32::try_from(duration.as_secs()).ok();
    seconds
        .filter(|_| duration.subsec_nanos() == 0)
        .ok_or_else(|| "write whole seconds, such as 30s or 24h".to_owned())
}

fn positive(text: &str) -> Option<u32> {
    text.parse().ok().filter(|count| *count > 0)
}

fn parse_ms(text: &str) -> Option<u32> {
    let duration = parse_duration(text).ok()?;
    let is_whole = duration.subsec_nanos().is_multiple_of(1_000_000);
    u32::try_from(duration.as_millis()).ok().filter(|ms| *ms > 0 && is_whole)
}

/// A duration in its largest whole unit.
fn split_unit(ms: u64) -> (u64, &'static str) {
    let whole = UNITS_MS.into_iter().find(|(_, unit_ms)| ms.is_multiple_of(*unit_ms));
    whole.map_or((ms, "ms"), |(unit, unit_ms)| (ms / unit_ms, unit))
}

impl GetQueueReply {
    /// Whether a tenant is paused, by its attributes or by an override. An empty name stands for the
    /// whole queue.
    #[must_use]
    pub fn is_paused(&self, tenant: &str) -> bool {
        let overridden = self.overrides.iter().find(|it| it.tenant == tenant && it.name == PAUSED);
        overridden.map_or_else(|| self.is_declared_paused(tenant), |it| it.value == "true")
    }

    /// The tenants that are paused.
    #[must_use]
    pub fn paused_tenants(&self) -> BTreeSet<&str> {
        let declared = self.attributes.iter().flat_map(|attributes| attributes.tenants.keys());
        let tenants = declared.chain(self.overrides.iter().map(|it| &it.tenant));
        tenants.map(String::as_str).filter(|it| !it.is_empty() && self.is_paused(it)).collect()
    }

    /// The change of overrides with which an operator pauses or resumes a tenant, or the whole queue.
    /// Resuming leaves an override only if the attributes have a pause.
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
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = |(count, period): (&str, &str)| {
            let one = if period.starts_with(char::is_alphabetic) { "1" } else { "" };
            let ms = parse_ms(&format!("{one}{period}")).filter(|ms| ms.is_multiple_of(1_000))?;
            Some(Self { count: positive(count)?, period_s: ms / 1_000 })
        };
        let rate =
            if text == NONE { Some(Self::default()) } else { text.split_once('/').and_then(parse) };
        rate.ok_or_else(|| {
            format!("{text:?} is not a rate; give one such as 10/s, 600/m or 1/5s, or none")
        })
    }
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
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = |(min, max)| {
            let backoff = Self { min_ms: parse_ms(min)?, max_ms: parse_ms(max)? };
            (backoff.min_ms <= backoff.max_ms).then_some(backoff)
        };
        let backoff = if text == NONE {
            Some(Self::default())
        } else {
            text.split_once("..").and_then(parse)
        };
        backoff.ok_or_else(|| {
            format!(
                "{text:?} is not a backoff; give the first and the longest wait, such as 1s..10m, \
                 or none"
            )
        })
    }
}

impl Display for Backoff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min_ms == 0 {
            return f.write_str(NONE);
        }
        let [(min, min_unit), (max, max_unit)] =
            [self.min_ms, self.max_ms].map(|ms| split_unit(ms.into()));
        write!(f, "{min}{min_unit}..{max}{max_unit}")
    }
}

impl FromStr for TenantLimits {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || {
            format!(
                "{text:?} are not the limits of a tenant; give default, or any of: paused \
                 max-in-flight=5 max-rate=10/s"
            )
        };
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
                _ => return Err(invalid()),
            }
        }
        if limits == Self::default() { Err(invalid()) } else { Ok(limits) }
    }
}

impl Display for TenantLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = [
            self.paused.then(|| "paused".to_owned()),
            self.max_in_flight.map(|count| format!("max-in-flight={}", format_count(count))),
            self.max_rate.map(|rate| format!("max-rate={rate}")),
        ];
        let words: Vec<String> = words.into_iter().flatten().collect();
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
