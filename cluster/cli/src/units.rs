//! Durations, times and sizes in the form that operators write and read.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use tercet_proto::controls::{parse_duration as duration, parse_seconds as seconds};

use crate::error::Cause;

/// The end of the year 9999 in milliseconds of Unix time. RFC 3339 cannot express a later time.
const MAX_TIME_MS: u64 = 253_402_300_799_999;
pub(crate) const SECONDS_PER_DAY: u64 = 86_400;
/// The units of sizes and their bytes. The binary ones are first, in ascending order.
const SIZE_UNITS: [(&str, u64); 9] = [
    ("B", 1),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
    ("kB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
];

/// Why a duration, a time or a size on the command line is invalid.
#[derive(Debug, thiserror::Error)]
pub enum UnitError {
    /// The text is no duration.
    #[error(transparent)]
    Duration(Cause),
    /// The duration is not in the range that the option allows, which is given in words.
    #[error("give {0}")]
    OutOfRange(&'static str),
    /// The text is no time since 1970.
    #[error("write a time such as 2026-01-31T08:00:00Z, or a duration before now such as -1h")]
    Time,
    /// The text is no expiry between 1970 and 9999.
    #[error("write a duration such as 90d, a time such as 2030-01-31T08:00:00Z, or never")]
    Expiry,
    /// The text is no size that fits into 64 bits.
    #[error("write a whole number and a unit, such as 500MiB or 10GiB")]
    Size,
}

impl UnitError {
    /// For `map_err`: the error of [`duration`] or of [`seconds`].
    pub(crate) fn duration(cause: impl Into<Cause>) -> Self {
        Self::Duration(cause.into())
    }
}

/// Parses an RFC 3339 time, or a duration before now such as `-1h`. Returns milliseconds of Unix
/// time. Fails if the text is neither, or the time is before 1970.
pub fn time_ms(text: &str) -> Result<u64, UnitError> {
    let time = match text.strip_prefix('-') {
        Some(ago) => {
            let ago = duration(ago).map_err(UnitError::duration)?;
            SystemTime::now().checked_sub(ago)
        }
        None => humantime::parse_rfc3339_weak(text).ok(),
    };

    time.and_then(unix_ms).ok_or(UnitError::Time)
}

/// Parses an RFC 3339 time, a duration from now such as `90d`, or `never`. Returns milliseconds of
/// Unix time, and 0 for `never`.
pub(crate) fn expiry_ms(text: &str) -> Result<u64, UnitError> {
    if text == "never" {
        return Ok(0);
    }

    let time = match duration(text) {
        Ok(from_now) => SystemTime::now().checked_add(from_now),
        Err(_) => humantime::parse_rfc3339_weak(text).ok(),
    };
    match time.and_then(unix_ms) {
        Some(time_ms @ 1..=MAX_TIME_MS) => Ok(time_ms),
        _ => Err(UnitError::Expiry),
    }
}

/// Milliseconds of Unix time, or `None` before 1970.
fn unix_ms(time: SystemTime) -> Option<u64> {
    time.duration_since(UNIX_EPOCH).ok().map(millis)
}

/// Parses a size such as `10GiB` or `500MB`. A number without a unit is bytes.
pub(crate) fn bytes(text: &str) -> Result<u64, UnitError> {
    let number = text.trim_end_matches(|character: char| character.is_ascii_alphabetic());
    let unit = text.strip_prefix(number).filter(|unit| !unit.is_empty()).unwrap_or("B");

    let known_unit = SIZE_UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit));
    let Some((_, unit_bytes)) = known_unit else { return Err(UnitError::Size) };
    let Ok(count) = number.trim_end().parse::<u64>() else { return Err(UnitError::Size) };
    count.checked_mul(*unit_bytes).ok_or(UnitError::Size)
}

/// Formats a size in a binary unit, rounded down to one decimal place.
pub(crate) fn format_bytes(bytes: u64) -> String {
    let unit = SIZE_UNITS
        .into_iter()
        .rfind(|(name, unit_bytes)| name.ends_with("iB") && bytes >= *unit_bytes);
    let (name, unit_bytes) = unit.unwrap_or(("B", 1));

    match (bytes / unit_bytes, bytes % unit_bytes * 10 / unit_bytes) {
        (whole, 0) => format!("{whole} {name}"),
        (whole, tenths) => format!("{whole}.{tenths} {name}"),
    }
}

/// Milliseconds of a duration.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a duration; above one second it is rounded down to seconds.
pub(crate) fn format_duration_ms(duration_ms: u64) -> String {
    const DAY_MS: u64 = 86_400_000;
    let rounded_ms = if duration_ms < 1000 { duration_ms } else { duration_ms / 1000 * 1000 };

    // humantime would count months of 30.44 days.
    let rest = humantime::format_duration(Duration::from_millis(rounded_ms % DAY_MS));
    match (rounded_ms / DAY_MS, rounded_ms % DAY_MS) {
        (0, _) => rest.to_string(),
        (days, 0) => format!("{days}d"),
        (days, _) => format!("{days}d {rest}"),
    }
}

/// Formats a time as RFC 3339.
pub(crate) fn format_time_ms(time_ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(time_ms.min(MAX_TIME_MS));
    humantime::format_rfc3339_millis(time).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_a_unit() {
        assert_eq!(seconds("24h"), Ok(86_400));
        assert_eq!(duration("20s"), Ok(Duration::from_secs(20)));
        for text in ["", "10", "1.5s", "500ms", "-1h"] {
            assert!(seconds(text).is_err(), "{text:?}");
        }
        for (ms, expected) in [(0, "0s"), (250, "250ms"), (61_900, "1m 1s")] {
            assert_eq!(format_duration_ms(ms), expected);
        }
    }

    #[test]
    fn sizes_have_binary_or_decimal_units() {
        for (text, size, formatted) in [
            ("0", 0, "0 B"),
            ("1536B", 1536, "1.5 KiB"),
            ("5MB", 5_000_000, "4.7 MiB"),
            ("10GiB", 10 << 30, "10 GiB"),
        ] {
            assert_eq!(bytes(text).ok(), Some(size));
            assert_eq!(format_bytes(size), formatted);
        }
        for text in ["", "GiB", "1.5GiB", "10G", "-1", "99999999999TiB"] {
            assert!(bytes(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn an_expiry_is_a_time_a_duration_or_never() {
        assert_eq!(expiry_ms("never").ok(), Some(0));
        assert_eq!(expiry_ms("2026-01-01T00:00:00Z").ok(), Some(1_767_225_600_000));
        assert!(expiry_ms("90d").expect("a duration") > time_ms("-0s").expect("now"));
        for text in ["", "90", "-1h", "1970-01-01T00:00:00Z"] {
            assert!(expiry_ms(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn times_are_rfc_3339_or_before_now() {
        assert_eq!(time_ms("2026-01-01T00:00:00Z").ok(), Some(1_767_225_600_000));
        let hour_ago = time_ms("-1h").expect("a duration before now");
        let now = millis(SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970"));
        assert!(now - hour_ago >= 3_600_000 && now - hour_ago < 3_700_000);
        for text in ["", "yesterday", "1h", "1767225600000"] {
            assert!(time_ms(text).is_err(), "{text:?}");
        }
        assert_eq!(format_time_ms(1_767_225_600_000), "2026-01-01T00:00:00.000Z");
        assert!(format_time_ms(u64::MAX).starts_with("9999-12-31"));
    }
}
