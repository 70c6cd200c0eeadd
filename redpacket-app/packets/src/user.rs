//! Users, with totals per calendar year.

use std::collections::BTreeMap;

use redpacket_types::{Fen, UserId};
use tercet_machine::{Count as _, Layout, Tagged, TimestampMs};

use crate::command::Reply;
use crate::limits::{MAX_YEARS, YEAR_ZONE_MS};
use crate::machine::CommandContext;
use crate::refusal::Refusal;
use crate::rows;

/// What a user sent and received in one year.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct YearTotals {
    /// Number of packets sent.
    #[bilrost(1)]
    pub sent: u64,
    /// Their amount, before refunds.
    #[bilrost(2)]
    pub sent_fen: Fen,
    /// Number of shares opened.
    #[bilrost(3)]
    pub received: u64,
    /// Their amount, credited or not.
    #[bilrost(4)]
    pub received_fen: Fen,
}

impl YearTotals {
    /// The sum of these totals and others.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            sent: self.sent.saturating_add(other.sent),
            sent_fen: self.sent_fen.plus(other.sent_fen),
            received: self.received.saturating_add(other.received),
            received_fen: self.received_fen.plus(other.received_fen),
        }
    }
}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct User {
    /// The displayed name.
    #[bilrost(1)]
    pub name: String,
    /// When the user was registered.
    #[bilrost(2)]
    pub registered: TimestampMs,
    /// The totals of the last [`MAX_YEARS`] years in which the user sent or opened a packet.
    #[bilrost(3)]
    pub years: BTreeMap<u16, YearTotals>,
}

impl Tagged for User {}

impl User {
    pub(crate) fn count_sent(&mut self, fen: Fen, now: TimestampMs) {
        self.add(now, YearTotals { sent: 1, sent_fen: fen, ..YearTotals::default() });
    }

    pub(crate) fn count_received(&mut self, fen: Fen, now: TimestampMs) {
        self.add(now, YearTotals { received: 1, received_fen: fen, ..YearTotals::default() });
    }

    fn add(&mut self, now: TimestampMs, totals: YearTotals) {
        let year = self.years.entry(year_of(now)).or_default();
        *year = year.plus(totals);
        while self.years.len() > MAX_YEARS {
            self.years.pop_first();
        }
    }
}

/// Registers a user. Refuses: `AlreadyExists` (with another name).
pub(crate) fn register(
    context: &mut CommandContext<'_>,
    id: UserId,
    name: String,
) -> Result<Reply, Refusal> {
    let key = rows::user(id);
    if let Some(existing) = rows::get::<User>(context.rows, &key) {
        let is_same = existing.name == name;
        return if is_same { Ok(Reply::Done) } else { Err(Refusal::AlreadyExists) };
    }

    let user = User { name, registered: context.now(), years: BTreeMap::new() };
    context.rows.put(key, user.to_bytes());
    context.counts.users.increase(1);
    Ok(Reply::Done)
}

const DAY_MS: u64 = 86_400_000;
/// Days of 400 years. The Gregorian calendar repeats after them.
const CYCLE_DAYS: u64 = 146_097;
/// Days from 1 March of the year 0 to 1 January 1970.
const EPOCH_DAYS: u64 = 719_468;
/// Days from 1 March to the following 1 January.
const MARCH_TO_JANUARY_DAYS: u64 = 306;

/// The year of `at` in China.
///
/// Source: Howard Hinnant, "chrono-compatible low-level date algorithms", `civil_from_days`.
#[must_use]
pub fn year_of(at: TimestampMs) -> u16 {
    let days = (at.plus(YEAR_ZONE_MS).0 / DAY_MS).plus(EPOCH_DAYS);
    let cycle = days / CYCLE_DAYS;
    let day_of_cycle = days % CYCLE_DAYS;

    // Years begin on 1 March here, so a leap day is the last day of its year. The divisors come
    // from the rule for leap years: every 4 years, not every 100, but every 400.
    let leap_days =
        (day_of_cycle / 1_460).plus(day_of_cycle / 146_096).minus(day_of_cycle / 36_524);
    let year_of_cycle = day_of_cycle.minus(leap_days) / 365;
    let days_before_year =
        year_of_cycle.saturating_mul(365).plus(year_of_cycle / 4).minus(year_of_cycle / 100);
    let day_of_year = day_of_cycle.minus(days_before_year);

    // January and February belong to the next calendar year.
    let mut year = cycle.saturating_mul(400).plus(year_of_cycle);
    if day_of_year >= MARCH_TO_JANUARY_DAYS {
        year.increase(1);
    }
    u16::try_from(year).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_year_begins_at_midnight_in_china() {
        let table = [
            (0, 1970),
            (946_655_999_999, 1999),
            (946_656_000_000, 2000),
            (951_753_600_000, 2000),
            (1_767_196_799_999, 2025),
            (1_767_196_800_000, 2026),
            (4_102_415_999_999, 2099),
            (4_102_416_000_000, 2100),
        ];
        for (ms, year) in table {
            assert_eq!(year_of(TimestampMs(ms)), year, "{ms} ms");
        }
    }

    #[test]
    fn the_largest_time_has_a_year() {
        assert_eq!(year_of(TimestampMs(u64::MAX)), u16::MAX);
    }
}
