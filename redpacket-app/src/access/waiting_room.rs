//! The waiting room: decides which requests are admitted while a node is overloaded.
//!
//! ```text
//!  request ─> has a pass for this packet ─────────────────────────────────> admitted
//!                 └─ takes a number ─> the number is called ─> gets a pass ─┘
//!                                          └─ not yet: keeps the number, and is told when to retry
//! ```
//!
//! As in WeChat's DAGOR, the unit of admission is a person's whole task and not a single call, and
//! the rate of admission follows the delay of the run queues. DAGOR ranks people by a hash. Here
//! they take numbers, so nobody waits much longer than those who came before.
//!
//! People retry up to ten seconds after their number was called, or never. So a token bucket keeps
//! the actual admissions at the rate: it spreads a burst of late retries, and gives unused turns to
//! whoever asks.
//!
//! There are two lines: one for sends, and one for taps and lists. The senders are throttled first,
//! because each new packet makes a whole chat tap. So a packet that was admitted can be opened by
//! everybody.

use std::time::Duration;

use lru::LruCache;
use redpacket_packets::UserId;
use tercet_machine::key_hash;
use tokio::time::Instant;

use crate::limits::{
    MAX_CACHE_KEYS, MAX_DELAY_FOR_SENDS, MAX_DELAY_FOR_TAPS, MAX_LINE_RETRY_AFTER,
    MIN_LINE_RETRY_AFTER, PASS_LIFETIME, PLACE_LIFETIME,
};
use crate::overload::RequestClass;

/// The cost of a send shows only seconds later, when people tap. So its line reacts slowly.
const SENDERS: Pacing = Pacing { max_delay: MAX_DELAY_FOR_SENDS, change_per_s: 0.1, min_rate: 1.0 };
const TAPPERS: Pacing = Pacing { max_delay: MAX_DELAY_FOR_TAPS, change_per_s: 0.3, min_rate: 20.0 };
/// Taps alone can saturate a node. Even then, one send is admitted for this many taps.
const MAX_TAPS_PER_SEND: f64 = 100.0;
/// The rate falls at most this many times as fast as it rises when there is no delay.
const MAX_EXCESS: f64 = 3.0;
/// The rate rises this many times as fast while the node is calm. A higher factor would overload
/// the node before the taps on the new packets arrive.
const CALM_SPEEDUP: f64 = 3.0;
/// Retry-after time of a person whose number is called, but for whom the token bucket is empty.
const LATECOMER_WAIT: Duration = Duration::from_secs(1);
/// A rate counts as unused if it is more than this many times the rate at which people enter.
const UNUSED_FACTOR: f64 = 3.0;
/// A line whose wait is this long tolerates twice the delay, and a longer one up to `MAX_TOLERANCE`
/// times the delay. A packet causes work on all nodes, so the busiest node would otherwise starve
/// its own senders in favour of those of the other nodes.
const PATIENCE_S: f64 = 100.0;
const MAX_TOLERANCE: f64 = 4.0;
/// A lull that is shorter than this is part of the peak.
const MAX_LULL: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Purpose {
    Send,
    Tap,
    ReadLists,
}

/// What a person has come for: to send one packet, to get a share of one, or to read lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Visit {
    user: UserId,
    purpose: Purpose,
    subject: u64,
}

impl Visit {
    /// The visit to which a request belongs, or `None` if it never waits.
    pub(super) fn new(class: RequestClass, user: UserId, subject: &str) -> Option<Self> {
        let purpose = match class {
            RequestClass::Money => return None,
            RequestClass::Send => Purpose::Send,
            RequestClass::Grab | RequestClass::Open => Purpose::Tap,
            RequestClass::List => Purpose::ReadLists,
        };
        Some(Self { user, purpose, subject: key_hash(subject.as_bytes()) })
    }
}

/// The waiting room of a node. When it is full, it evicts the person who has not asked for the
/// longest time.
pub(super) struct WaitingRoom {
    senders: Line,
    tappers: Line,
    /// When each recent visit was let in.
    passes: LruCache<Visit, Instant>,
}

impl WaitingRoom {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            senders: Line::new(SENDERS, now),
            tappers: Line::new(TAPPERS, now),
            passes: LruCache::sparse(MAX_CACHE_KEYS),
        }
    }

    /// Admits a request, or returns the time after which to retry. `delay` is that of the run
    /// queues.
    pub(super) fn enter(
        &mut self,
        visit: Visit,
        delay: Duration,
        now: Instant,
    ) -> Result<(), Duration> {
        self.tappers.advance(delay, 0.0, now);
        self.senders.advance(delay, self.tappers.entry_rate / MAX_TAPS_PER_SEND, now);

        if self.passes.peek(&visit).is_some_and(|entered| now - *entered < PASS_LIFETIME) {
            return Ok(());
        }

        let line =
            if visit.purpose == Purpose::Send { &mut self.senders } else { &mut self.tappers };
        line.enter(visit, now)?;
        self.passes.put(visit, now);
        Ok(())
    }
}

/// How the rate of a line follows the delay.
#[derive(Clone, Copy)]
struct Pacing {
    /// Above this delay the rate falls, and below it rises.
    max_delay: Duration,
    /// The fraction by which the rate rises in a second without any delay, and falls at twice
    /// `max_delay`.
    change_per_s: f64,
    min_rate: f64,
}

/// A person's place in a line.
#[derive(Clone, Copy)]
struct Place {
    number: f64,
    asked: Instant,
}

/// People who are let in in the order of their numbers. All rates are people per second.
struct Line {
    pacing: Pacing,
    /// How fast numbers are called. `None` while everybody is let in.
    rate: Option<f64>,
    /// The rate at which people have entered, averaged over about the last second.
    entry_rate: f64,
    /// The last number that was taken.
    taken: f64,
    /// All numbers up to this one are called. It grows evenly, so it has a fraction.
    called: f64,
    /// The token bucket: the turns that nobody has used. It is negative after a burst.
    spare_turns: f64,
    /// When the last of those who were told to wait should have retried.
    last_return: Instant,
    /// The key includes the purpose, so that reading a list does not use up the place of a tap.
    places: LruCache<(UserId, Purpose), Place>,
    advanced: Instant,
    /// Since when the delay has been below half of its maximum.
    calm_since: Instant,
}

impl Line {
    fn new(pacing: Pacing, now: Instant) -> Self {
        Self {
            pacing,
            rate: None,
            entry_rate: 0.0,
            taken: 0.0,
            called: 0.0,
            spare_turns: 0.0,
            last_return: now,
            places: LruCache::sparse(MAX_CACHE_KEYS),
            advanced: now,
            calm_since: now,
        }
    }

    /// Adjusts the rate, and calls the numbers that are due.
    fn advance(&mut self, delay: Duration, min_rate: f64, now: Instant) {
        let elapsed_s = (now - self.advanced).min(PLACE_LIFETIME).as_secs_f64();
        self.advanced = now;
        self.entry_rate *= (-elapsed_s).exp();
        if delay > self.pacing.max_delay / 2 {
            self.calm_since = now;
        }

        let min_rate = min_rate.max(self.pacing.min_rate);
        self.rate = self.next_rate(delay, elapsed_s, now).map(|rate| rate.max(min_rate));

        // Turns that nobody takes are kept for a second.
        if let Some(rate) = self.rate {
            self.called = (self.called + rate * elapsed_s).min(self.taken + rate);
            self.spare_turns = (self.spare_turns + rate * elapsed_s).min(rate + 1.0);
        } else {
            self.called = self.taken;
        }
    }

    /// The rate after `elapsed_s` seconds with this delay, or `None` if no limit is needed.
    fn next_rate(&self, delay: Duration, elapsed_s: f64, now: Instant) -> Option<f64> {
        let waiting = (self.taken - self.called).max(0.0);
        let wait_s = self.rate.map_or(0.0, |rate| waiting / rate);
        let tolerance = (1.0 + wait_s / PATIENCE_S).min(MAX_TOLERANCE);
        let load = delay.div_duration_f64(self.pacing.max_delay) / tolerance;
        let excess = (load - 1.0).min(MAX_EXCESS);

        let is_unused = self.rate.is_none_or(|rate| rate > UNUSED_FACTOR * self.entry_rate);
        if is_unused && now >= self.last_return {
            // Nobody is waiting. Under overload, the limit starts from the present rate of entries.
            return if excess > 0.0 { Some(self.entry_rate) } else { None };
        }
        // A rate that people do not use says nothing about the node's capacity, so it does not
        // rise.
        if is_unused && excess < 0.0 {
            return self.rate;
        }

        let speedup = if now - self.calm_since > MAX_LULL { CALM_SPEEDUP } else { 1.0 };
        Some(self.rate? * (-excess * self.pacing.change_per_s * speedup * elapsed_s).exp())
    }

    fn enter(&mut self, visit: Visit, now: Instant) -> Result<(), Duration> {
        let key = (visit.user, visit.purpose);
        let place = self.places.pop(&key).filter(|place| now - place.asked < PLACE_LIFETIME);

        if let Some(rate) = self.rate {
            let number = match place {
                Some(place) => place.number,
                None => self.take_number(),
            };
            if let Some(wait) = self.wait_of(number, rate) {
                self.places.put(key, Place { number, asked: now });
                self.last_return = self.last_return.max(now + wait + LATECOMER_WAIT);
                return Err(wait);
            }
            self.spare_turns -= 1.0;
        }

        self.entry_rate += 1.0;
        Ok(())
    }

    /// How long the person with this number must wait, or `None` if that person may enter now.
    fn wait_of(&self, number: f64, rate: f64) -> Option<Duration> {
        let burst = rate / 2.0;
        if number <= self.called {
            return if self.spare_turns < -burst { Some(LATECOMER_WAIT) } else { None };
        }
        if self.spare_turns >= burst + 1.0 {
            return None;
        }

        let wait = Duration::from_secs_f64((number - self.called) / rate);
        Some(wait.clamp(MIN_LINE_RETRY_AFTER, MAX_LINE_RETRY_AFTER))
    }

    fn take_number(&mut self) -> f64 {
        self.taken += 1.0;
        self.taken
    }
}

#[cfg(test)]
mod tests {
    use super::RequestClass::{Grab, List, Open, Send};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const OVERLOAD: Duration = Duration::from_millis(500);

    fn visit(class: RequestClass, user: u128, subject: &str) -> Visit {
        Visit::new(class, UserId(user), subject).expect("the class can wait")
    }

    #[test]
    fn whoever_was_let_in_finishes_that_tap_however_busy_the_node_gets() {
        let now = Instant::now();
        let mut room = WaitingRoom::new(now);
        assert_eq!(room.enter(visit(Grab, 1, "a"), Duration::ZERO, now), Ok(()));

        for (class, user, packet, is_in) in [
            (Open, 1, "a", true),
            (Grab, 1, "a", true),
            (Open, 1, "b", false),
            (Send, 1, "a", false),
            (Open, 2, "a", false),
        ] {
            let entered = room.enter(visit(class, user, packet), OVERLOAD, now);
            assert_eq!(entered.is_ok(), is_in, "{class:?} of {packet} by {user}");
        }
    }

    #[test]
    fn senders_wait_before_anybody_else_does() {
        let now = Instant::now();
        let mut room = WaitingRoom::new(now);
        let entered = [Send, Open, List]
            .map(|class| room.enter(visit(class, 1, ""), MAX_DELAY_FOR_TAPS, now).is_ok());
        assert_eq!(entered, [false, true, true]);
    }

    #[test]
    fn people_get_in_when_they_were_told_and_asking_often_gains_nothing() {
        let start = Instant::now();
        let mut room = WaitingRoom::new(start);
        let waits = [1, 2, 3].map(|user| room.enter(visit(Send, user, "a"), OVERLOAD, start));
        assert_eq!(waits, [1, 2, 3].map(|turn| Err(turn * SECOND)));

        for user in 1..=3 {
            let now = start + user * SECOND;
            assert!(
                (0..99)
                    .all(|it| room.enter(visit(Send, 4, &it.to_string()), OVERLOAD, now).is_err())
            );
            assert_eq!(room.enter(visit(Send, user.into(), "a"), OVERLOAD, now), Ok(()));
        }
    }

    #[test]
    fn a_node_that_others_keep_busy_still_lets_its_own_senders_in() {
        let start = Instant::now();
        let mut room = WaitingRoom::new(start);
        let mut waiting: Vec<_> = (0..1000).map(|user| visit(Send, user, "a")).collect();

        for secs in 0..60 {
            let now = start + secs * SECOND;
            waiting.retain(|it| room.enter(*it, 2 * MAX_DELAY_FOR_SENDS, now).is_err());
        }
        assert!(waiting.len() < 800, "{} wait", waiting.len());
    }

    #[test]
    fn a_lull_does_not_let_the_whole_line_in_at_once() {
        let start = Instant::now();
        let mut room = WaitingRoom::new(start);
        let mut returns: Vec<_> = (0..400).map(|user| (visit(Send, user, "a"), start)).collect();

        for tenths in 0..=100 {
            let now = start + tenths * SECOND / 10;
            let delay = if tenths == 0 { OVERLOAD } else { Duration::ZERO };
            returns.retain_mut(|(visit, at)| {
                *at > now
                    || room.enter(*visit, delay, now).inspect_err(|wait| *at = now + *wait).is_err()
            });
        }
        assert!(returns.len() > 350, "{} wait", returns.len());
    }

    #[test]
    fn a_long_line_ends_within_seconds_once_the_node_is_calm() {
        let start = Instant::now();
        let mut room = WaitingRoom::new(start);
        assert!(
            (1..=10_000).all(|user| room.enter(visit(Send, user, "a"), OVERLOAD, start).is_err())
        );

        let last = visit(Send, 10_000, "a");
        let waited =
            (1..).find(|secs| room.enter(last, Duration::ZERO, start + *secs * SECOND).is_ok());
        assert!(waited < Some(15), "{waited:?} s");
    }
}
