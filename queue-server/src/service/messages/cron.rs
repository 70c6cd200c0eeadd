//! Finds the due times of schedules. Only this file reads cron expressions and time zones.

use std::cell::Cell;
use std::cmp::Ordering;

use croner::errors::CronError;
use croner::parser::{CronParser, FixedTimeRule, Year};
use croner::{CivilDateTime, CronDateTime, Resolution, Weekday};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use tercet_machine::TimestampMs;

use crate::service::error::{ServiceRefusal, ServiceResult};

const MAX_CRON_BYTES: usize = 256;
/// The local times that a search may try. An hour that the clock skips or repeats takes 3,600.
const MAX_STEPS: u32 = 16_000;

/// A time that counts the steps of croner's search, which would go on until the year 5000.
#[derive(Clone)]
struct CountedTime<'a> {
    time: ZonedDateTime,
    steps_left: &'a Cell<u32>,
}

impl CountedTime<'_> {
    const fn at(&self, time: ZonedDateTime) -> Self {
        Self { time, steps_left: self.steps_left }
    }
}

impl CronDateTime for CountedTime<'_> {
    fn to_civil(&self) -> CivilDateTime {
        CronDateTime::to_civil(&self.time)
    }

    fn civil_weekday(&self) -> Weekday {
        self.time.civil_weekday()
    }

    fn resolve_civil(&self, civil: CivilDateTime) -> Result<Resolution<Self>, CronError> {
        let steps_left = self.steps_left.get().checked_sub(1);
        self.steps_left.set(steps_left.ok_or(CronError::TimeSearchLimitExceeded)?);
        Ok(match self.time.resolve_civil(civil)? {
            Resolution::Single(time) => Resolution::Single(self.at(time)),
            Resolution::Ambiguous(earlier, later) => {
                Resolution::Ambiguous(self.at(earlier), self.at(later))
            }
            Resolution::Gap => Resolution::Gap,
        })
    }

    fn checked_add_seconds(&self, seconds: i64) -> Option<Self> {
        Some(self.at(self.time.checked_add_seconds(seconds)?))
    }

    fn cmp_instant(&self, other: &Self) -> Ordering {
        self.time.cmp_instant(&other.time)
    }
}

/// The first due time after `time`, if the search finds one. Refuses: `ScheduleInvalid`.
pub(super) fn due_after(
    cron: &str,
    time_zone: &str,
    time: TimestampMs,
) -> ServiceResult<Option<TimestampMs>> {
    let invalid = |text: String| ServiceRefusal::ScheduleInvalid.because(text);
    if cron.len() > MAX_CRON_BYTES {
        return Err(invalid(format!("a cron expression has at most {MAX_CRON_BYTES} bytes")));
    }
    // As in Vixie cron, "30 2,14 * * *" names fixed times, which a change of the clock does not skip.
    let parser =
        CronParser::builder().year(Year::Disallowed).fixed_time_rule(FixedTimeRule::NoWildcard);
    let parsed = parser.build().parse(cron).map_err(|error| {
        invalid(format!("{cron:?} is not a cron expression such as \"30 6 * * MON-FRI\": {error}"))
    })?;
    let zone =
        TimeZone::get(time_zone).ok().filter(|zone| !zone.is_unknown()).ok_or_else(|| {
            invalid(format!(
                "\"{time_zone:.60}\" is not a time zone; give one such as Europe/Berlin"
            ))
        })?;
    let time = timestamp(TimestampMs(time.0 - time.0 % 1_000)).to_zoned_datetime(zone);
    let steps_left = Cell::new(MAX_STEPS);
    let next = parsed.find_next_occurrence(&CountedTime { time, steps_left: &steps_left }, false);
    let next_ms = next.ok().and_then(|next| next.time.timestamp().as_millisecond().try_into().ok());
    Ok(next_ms.map(TimestampMs))
}

pub(super) fn timestamp(time: TimestampMs) -> Timestamp {
    let ms = i64::try_from(time.0).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due_times(cron: &str, zone: &str, from: &str, count: usize) -> Vec<String> {
        let from = from.parse::<Timestamp>().expect("a time").as_millisecond().unsigned_abs();
        let next = |time: &TimestampMs| due_after(cron, zone, *time).expect("a valid schedule");
        let times = std::iter::successors(Some(TimestampMs(from)), next).skip(1).take(count);
        times.map(|time| timestamp(time).to_string()).collect()
    }

    #[test]
    fn a_fixed_time_is_due_once_on_the_days_when_the_clock_changes() {
        let berlin = |cron, from| due_times(cron, "Europe/Berlin", from, 2);
        let spring = ["2027-03-28T01:00:00Z", "2027-03-29T00:30:00Z"];
        assert_eq!(berlin("30 2 * * *", "2027-03-27T12:00:00Z"), spring);
        let autumn = ["2027-10-31T00:30:00Z", "2027-11-01T01:30:00Z"];
        assert_eq!(berlin("30 2 * * *", "2027-10-30T12:00:00Z"), autumn);
        let hourly = ["2027-10-31T00:30:00Z", "2027-10-31T01:30:00Z"];
        assert_eq!(berlin("30 * * * *", "2027-10-31T00:00:00.5Z"), hourly);
    }

    #[test]
    fn invalid_schedules_are_refused() {
        for (cron, zone) in
            [("", "UTC"), ("61 * * * *", "UTC"), ("@daily", "Mars"), ("@daily", "../x")]
        {
            assert!(due_after(cron, zone, TimestampMs(0)).is_err(), "{cron} {zone}");
        }
        assert_eq!(due_after("0 0 30 2 *", "UTC", TimestampMs(0)), Ok(None));
    }

    #[test]
    fn a_search_ends_after_a_limited_number_of_steps() {
        // Each second of the hour that the clock skips.
        assert_eq!(due_after("* * 2 * 3 0L", "Europe/Berlin", TimestampMs(1 << 41)), Ok(None));
        let start = "2027-03-01T00:00:00Z";
        assert_eq!(due_times("* * 2 28 3 *", "Europe/Berlin", start, 1), ["2028-03-28T00:00:00Z"]);
        assert_eq!(due_times("0 0 * 2 1#5", "UTC", start, 1), ["2044-02-29T00:00:00Z"]);
    }
}
