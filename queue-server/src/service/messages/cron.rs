//! Finds the due times of schedules. Only this file reads cron expressions and time zones.

use std::cell::Cell;
use std::cmp::Ordering;

use croner::errors::CronError;
use croner::parser::{CronParser, FixedTimeRule, Year};
use croner::{CivilDateTime, Cron, CronDateTime, Resolution, Weekday};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use tercet_machine::TimestampMs;
use tercet_proto::controls::parse_seconds;
use tercet_queue_core::limits::MAX_DELAY_MS;

use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};

const MAX_CRON_BYTES: usize = 256;
/// The local times that a search may try. An hour that the clock skips or repeats takes 3,600.
const MAX_STEPS: u32 = 16_000;
/// The form is that of Kubernetes and of Go's cron library.
const INTERVAL_PREFIX: &str = "@every ";

/// Why the times of a schedule are invalid.
#[derive(Debug, thiserror::Error)]
enum ScheduleError {
    #[error("a cron expression has at most {MAX_CRON_BYTES} bytes")]
    TooLong,
    #[error("\"{0:.60}\" is not a time zone; give one such as Europe/Berlin")]
    UnknownTimeZone(String),
    #[error("{text:?} is not an interval: {cause}")]
    Interval { text: String, cause: IntervalError },
    #[error("{text:?} is not a cron expression such as \"30 6 * * MON-FRI\": {cause}")]
    Expression { text: String, cause: ExpressionError },
}

#[derive(Debug, thiserror::Error)]
enum IntervalError {
    #[error("{0}")]
    Malformed(Box<dyn std::error::Error + Send + Sync>),
    #[error("give 1s to 400d")]
    OutOfRange,
}

#[derive(Debug, thiserror::Error)]
enum ExpressionError {
    #[error(
        "a step of {step} does not fit into the field for the {field}; use an interval such as \
         \"@every 90m\""
    )]
    StepTooLarge { step: u32, field: &'static str },
    #[error("the {field} cannot be ?; of six fields, the first is the second")]
    MisplacedQuestionMark { field: &'static str },
    #[error(transparent)]
    Malformed(#[from] CronError),
}

impl From<ScheduleError> for ServiceError {
    fn from(error: ScheduleError) -> Self {
        ServiceRefusal::ScheduleInvalid.because(error)
    }
}

/// A field of a cron expression.
struct Field {
    name: &'static str,
    /// How many values it has.
    values: u32,
    is_day: bool,
}

/// The first is optional.
const FIELDS: [Field; 6] = [
    Field { name: "second", values: 60, is_day: false },
    Field { name: "minute", values: 60, is_day: false },
    Field { name: "hour", values: 24, is_day: false },
    Field { name: "day", values: 31, is_day: true },
    Field { name: "month", values: 12, is_day: false },
    Field { name: "weekday", values: 7, is_day: true },
];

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

/// The first due time after `time`, if the search finds one. An interval counts from `start`, which
/// is not after `time`. Refuses: `ScheduleInvalid`.
pub(in crate::service) fn due_after(
    cron: &str,
    time_zone: &str,
    start: TimestampMs,
    time: TimestampMs,
) -> ServiceResult<Option<TimestampMs>> {
    if cron.len() > MAX_CRON_BYTES {
        return Err(ScheduleError::TooLong.into());
    }
    let zone = match TimeZone::get(time_zone) {
        Ok(zone) if !zone.is_unknown() => zone,
        _ => return Err(ScheduleError::UnknownTimeZone(time_zone.to_owned()).into()),
    };

    if let Some(interval) = cron.strip_prefix(INTERVAL_PREFIX) {
        let interval_ms = parse_interval_ms(interval)
            .map_err(|cause| ScheduleError::Interval { text: cron.to_owned(), cause })?;
        let start = whole_second(start);
        let past_intervals = time.since(start) / interval_ms;
        return Ok(Some(start.plus((past_intervals + 1) * interval_ms)));
    }

    let expression = parse_cron(cron)
        .map_err(|cause| ScheduleError::Expression { text: cron.to_owned(), cause })?;
    Ok(next_occurrence(&expression, zone, time))
}

/// Returns `None` if there is none within [`MAX_STEPS`].
fn next_occurrence(expression: &Cron, zone: TimeZone, after: TimestampMs) -> Option<TimestampMs> {
    let time = timestamp(whole_second(after)).to_zoned_datetime(zone);
    let steps_left = Cell::new(MAX_STEPS);
    let start = CountedTime { time, steps_left: &steps_left };

    let next = expression.find_next_occurrence(&start, false).ok()?;
    u64::try_from(next.time.timestamp().as_millisecond()).ok().map(TimestampMs)
}

const fn whole_second(time: TimestampMs) -> TimestampMs {
    TimestampMs(time.0 - time.0 % 1_000)
}

fn parse_interval_ms(text: &str) -> Result<u64, IntervalError> {
    let seconds =
        parse_seconds(text.trim()).map_err(|cause| IntervalError::Malformed(cause.into()))?;
    let interval_ms = u64::from(seconds) * 1_000;
    if !(1..=MAX_DELAY_MS).contains(&interval_ms) {
        return Err(IntervalError::OutOfRange);
    }
    Ok(interval_ms)
}

/// Parses an expression with the meaning that it has in Vixie cron. It refuses the forms that cron
/// accepts, but that do not do what they seem to say.
fn parse_cron(cron: &str) -> Result<Cron, ExpressionError> {
    let mut has_starred_day = false;
    for (text, field) in cron.split_whitespace().rev().zip(FIELDS.iter().rev()) {
        let mut steps = text.split(',').filter_map(|part| part.split_once('/')?.1.parse().ok());
        if let Some(step) = steps.find(|step: &u32| *step > field.values) {
            return Err(ExpressionError::StepTooLarge { step, field: field.name });
        }
        // EventBridge has six fields too, but its last one is the year.
        if text.contains('?') && !field.is_day {
            return Err(ExpressionError::MisplacedQuestionMark { field: field.name });
        }
        has_starred_day |= field.is_day && text.starts_with(['*', '?']);
    }

    // "30 2,14 * * *" names fixed times, which a change of the clock does not skip. Either field
    // for the day makes a day due, unless one begins with a star, as "*/2" does.
    let parser = CronParser::builder()
        .year(Year::Disallowed)
        .fixed_time_rule(FixedTimeRule::NoWildcard)
        .dom_and_dow(has_starred_day);
    Ok(parser.build().parse(cron)?)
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
        let next =
            |time: &TimestampMs| due_after(cron, zone, *time, *time).expect("a valid schedule");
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
        let time = TimestampMs(0);
        for (cron, zone) in [
            ("", "UTC"),
            ("61 * * * *", "UTC"),
            ("*/90 * * * *", "UTC"),
            ("0 0,1-23/36 * * *", "UTC"),
            ("0 12 ? * MON *", "UTC"),
            ("0 12 * * ? *", "UTC"),
            ("@reboot", "UTC"),
            ("@every 0s", "UTC"),
            ("@every 1500ms", "UTC"),
            ("@every 401d", "UTC"),
            ("@daily", "Mars"),
            ("@daily", "../x"),
        ] {
            assert!(due_after(cron, zone, time, time).is_err(), "{cron} {zone}");
        }
        assert_eq!(due_after("0 0 30 2 *", "UTC", time, time), Ok(None));
    }

    #[test]
    fn the_fields_for_the_day_are_combined_as_in_cron() {
        // 1 January 2027 is a Friday.
        for (cron, days) in [
            ("0 0 13 * MON", [4, 11, 13]),
            ("0 0 */2 * MON", [11, 25, 1]),
            ("0 0 1-31/2 * MON", [3, 4, 5]),
            ("0 0 * * 7", [3, 10, 17]),
            ("0 0 ? * 0", [3, 10, 17]),
        ] {
            let times = due_times(cron, "UTC", "2027-01-01T00:00:00Z", 3);
            let found: Vec<u32> = times.iter().filter_map(|it| it[8..10].parse().ok()).collect();
            assert_eq!(found, days, "{cron}");
        }
    }

    #[test]
    fn an_interval_keeps_its_phase_when_due_times_are_skipped() {
        let times = due_times("@every 1h30m", "UTC", "2027-01-01T00:00:07.5Z", 2);
        assert_eq!(times, ["2027-01-01T01:30:07Z", "2027-01-01T03:00:07Z"]);
        let next = due_after("@every 10s", "UTC", TimestampMs(3_000), TimestampMs(100_000));
        assert_eq!(next, Ok(Some(TimestampMs(103_000))));
    }

    #[test]
    fn a_search_ends_after_a_limited_number_of_steps() {
        // Each second of the hour that the clock skips.
        let time = TimestampMs(1 << 41);
        assert_eq!(due_after("* * 2 * 3 0L", "Europe/Berlin", time, time), Ok(None));
        let start = "2027-03-01T00:00:00Z";
        assert_eq!(due_times("* * 2 28 3 *", "Europe/Berlin", start, 1), ["2028-03-28T00:00:00Z"]);
        assert_eq!(due_times("0 0 * 2 1#5", "UTC", start, 1), ["2044-02-29T00:00:00Z"]);
    }
}
