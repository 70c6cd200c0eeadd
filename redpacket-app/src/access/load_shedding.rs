//! Load shedding: which requests are accepted when there are more than the node can handle.
//!
//! Each request has a priority *level*, where lower is more important. Levels are ordered by class,
//! and within a class by a hash of the user. Levels below the current *limit* are accepted. An
//! *open* is a request that claims a share of a red packet, and a *grab* checks whether a share is
//! left. The limit changes at the end of each window, which is 1 s or 2,000 requests long:
//!
//! - If the mean queueing delay exceeds 20 ms, the limit is lowered. The next window admits 95 % of
//!   the number of requests that this one has processed, but at least half of the number that it
//!   has accepted. Up to a delay of 40 ms all opens still pass. Windows with fewer than 50 requests
//!   do not count: their delay has another cause, such as an election.
//! - Otherwise the window is *calm*, and the limit rises. It jumps to 80 % of the estimated
//!   capacity. From there each window admits more than the last: first 1 %, then 2 %, then 4 %. An
//!   overload that follows ten calm windows counts as a burst, and after it the step is 25 %.
//!
//! Requests of the class [`RequestClass::Money`] are never shed. Rejected clients get a retry-after
//! time, see [`retry_schedule`].
//!
//! The queueing delay is the measure because clients notice it, and because it needs no calibration
//! for a machine. The limit is computed from request counts, not moved by a fixed number of levels:
//! when the load is ten times the capacity, a step of a few levels would already add or remove half
//! of the capacity. Users are shuffled every hour, so that none is always rejected. Opens are shed
//! only at a longer delay, because shedding them saves little: rejecting an open costs a sixth of
//! processing it, and the client retries.
//!
//! A window is too long for a queue that builds up within milliseconds: [`queue_delay`] handles
//! that. The leader of a shard sheds load in the same way, and the nodes that call it do so on its
//! behalf, see [`super::downstream`].
//!
//! Source: Zhou et al., "Overload control for scaling WeChat microservices", SoCC 2018 (DAGOR).

#[cfg(test)]
mod cpu_simulation;
#[cfg(test)]
mod downstream_simulation;
pub(crate) mod queue_delay;
mod retry_schedule;
#[cfg(test)]
mod spike_simulation;
#[cfg(test)]
mod tests;

use retry_schedule::{MIN_RETRY_AFTER_MS, RetrySchedule};

/// Request classes, highest priority first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum RequestClass {
    /// Payments, balances and the state of payments.
    Money = 0,
    /// Opening a packet.
    Open = 1,
    /// Checking whether a packet has a share left.
    Grab = 2,
    /// Lists and views.
    List = 3,
    /// Sending a packet. It is counted as an open, with a lower priority than most opens: existing
    /// packets are opened before new ones are sent.
    Send = 4,
}

/// Number of classes that have their own levels and counters. `Send` uses those of `Open`.
pub(crate) const CLASSES: usize = 4;

/// Levels in each class. A hash of the user selects one of them.
const USER_LEVELS: u32 = 128;
/// The limit that admits all opens and sends, but no grabs or lists.
const OPENS_END: u32 = RequestClass::Grab as u32 * USER_LEVELS;
/// Number of levels, and the highest limit.
pub(crate) const LEVELS: u32 = (RequestClass::List as u32 + 1) * USER_LEVELS;
/// A window ends after this many processed requests, or after `WINDOW_MS`.
const WINDOW_REQUESTS: u32 = 2000;
const WINDOW_MS: u64 = 1000;
/// Mean queueing delay above which load is shed.
const MAX_DELAY_US: u64 = 20_000;
/// Mean queueing delay above which opens are shed too. An open goes through the run queue dozens of
/// times, so at this delay it takes more than a second.
const MAX_OPENS_DELAY_US: u64 = 40_000;
/// A window with fewer requests than this never counts as overloaded.
const MIN_OVERLOAD_REQUESTS: u32 = 50;
/// After an overload the limit falls to this percentage of the processed requests.
const FALL_PERCENT: u64 = 95;
/// The limit never falls below this percentage of the accepted requests.
const MIN_FALL_PERCENT: u64 = 50;
/// Initial and maximum increase of the limit after a calm window (one without overload).
const RISE_PERCENT: u64 = 1;
const MAX_RISE_PERCENT: u64 = 4;
/// Increase after each calm window that follows a burst.
const RISE_PERCENT_AFTER_BURST: u64 = 25;
/// An overload after this many calm windows without shedding is a burst.
const CALM_WINDOWS: u32 = 10;
/// This percentage of the known capacity is accepted as soon as the queueing delay is short.
const CAPACITY_PERCENT: u64 = 80;
/// How often users are assigned to new levels.
const SHUFFLE_MS: u64 = 3_600_000;
/// Longest retry-after time by class. It is short for opens, so that the node does not idle once
/// the load has fallen.
const MAX_RETRY_AFTER_MS: [u64; CLASSES] = [MIN_RETRY_AFTER_MS, 2000, 15_000, 15_000];
/// A rate is computed over at least this time, so that it is not inflated early in a window.
const MIN_RATE_MS: u64 = 100;

/// The level of a request. Its class selects a range of levels, and a hash of the user and the
/// current hour selects a level in that range.
pub(crate) fn level(class: RequestClass, user: u128, now_ms: u64) -> u32 {
    let hour = now_ms / SHUFFLE_MS;
    let halves = [
        u64::try_from(user >> 64).unwrap_or(0),
        u64::try_from(user & u128::from(u64::MAX)).unwrap_or(0),
    ];
    let hash = halves.iter().fold(mix(hour), |state, half| mix(state ^ half));
    let position = u32::try_from(hash % u64::from(USER_LEVELS)).unwrap_or(0);
    match class {
        RequestClass::Send => {
            // Sends use the last quarter of the levels of opens.
            RequestClass::Open as u32 * USER_LEVELS + (3 * USER_LEVELS + position) / 4
        }
        class => class as u32 * USER_LEVELS + position,
    }
}

/// One step of SplitMix64 (Steele, Lea, Flood 2014).
const fn mix(z: u64) -> u64 {
    tercet_machine::mix_bits(z.wrapping_add(0x9e37_79b9_7f4a_7c15))
}

/// The limit that the leader of a shard reports to its callers.
///
/// Encoding, from the lowest bits: the limit as u16, then a u8 for each class with its retry-after
/// time in tenths of a second. The value 0 means that there is no report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AdvertisedLimit {
    /// Levels below it are accepted.
    pub(crate) limit: u32,
    /// The retry-after time of each class, in tenths of a second.
    retry_after: [u8; CLASSES],
}

impl AdvertisedLimit {
    pub(crate) fn encode(self) -> u64 {
        let times = self.retry_after.iter().rev();
        let times = times.fold(0, |word, tenths| (word << 8) | u64::from(*tenths));
        (times << 16) | u64::from(self.limit)
    }

    /// Returns `None` if `word` is not a valid report.
    pub(crate) fn decode(word: u64) -> Option<Self> {
        let [low, high, retry_after @ .., _, _] = word.to_le_bytes();
        let limit = u32::from(u16::from_le_bytes([low, high]));
        // Money requests are never shed, so a smaller limit is invalid.
        (USER_LEVELS..=LEVELS).contains(&limit).then_some(Self { limit, retry_after })
    }

    /// When the client of a rejected request should retry, in milliseconds.
    pub(crate) fn retry_after_ms(self, level: u32) -> u64 {
        let tenths = self.retry_after.get(class_of(level));
        let ms = tenths.map_or(MIN_RETRY_AFTER_MS, |tenths| 100 * u64::from(*tenths));
        add_jitter(ms, level)
    }
}

/// Adds jitter of up to 50 %, derived from the level, so that clients do not retry together.
fn add_jitter(ms: u64, level: u32) -> u64 {
    ms + ms * u64::from(level % USER_LEVELS) / u64::from(2 * USER_LEVELS)
}

/// Index of the class of a level.
pub(crate) const fn class_of(level: u32) -> usize {
    (level / USER_LEVELS) as usize
}

/// The load shedder of a node, or of a shard's leader. Times are milliseconds of any monotonic
/// clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LoadShedder {
    /// Levels below it are accepted.
    limit: u32,
    window_start_ms: u64,
    /// Sum of the queueing delays of this window.
    delay_us: u64,
    /// Requests of this window that were processed.
    processed: u32,
    /// Requests of this window by level, accepted or not.
    requested: Vec<u32>,
    /// Accepted requests of this window, by class.
    accepted: [u64; CLASSES],
    /// Accepted requests per second in the previous window, by class.
    accepted_per_s: [u64; CLASSES],
    /// Estimated requests per second that the node can process.
    capacity_per_s: u64,
    /// Increase after the next calm window.
    rise_percent: u64,
    /// Calm windows since the last overload.
    calm_windows: u32,
    retries: [RetrySchedule; CLASSES],
    /// Rejected requests since the start, by class.
    shed: [u64; CLASSES],
    /// Round-robin position of [`Self::record_shed`] among the rejected levels.
    next_offset: u32,
    now_ms: u64,
}

impl Default for LoadShedder {
    fn default() -> Self {
        Self {
            limit: LEVELS,
            window_start_ms: 0,
            delay_us: 0,
            processed: 0,
            requested: vec![0; LEVELS as usize],
            accepted: [0; CLASSES],
            accepted_per_s: [0; CLASSES],
            capacity_per_s: 0,
            rise_percent: RISE_PERCENT,
            calm_windows: 0,
            retries: [RetrySchedule::default(); CLASSES],
            shed: [0; CLASSES],
            next_offset: 0,
            now_ms: 0,
        }
    }
}

impl LoadShedder {
    /// Counts a request, and decides whether it is accepted.
    pub(crate) fn admit(&mut self, level: u32, now_ms: u64) -> bool {
        self.admit_below(LEVELS, level, now_ms)
    }

    /// As [`Self::admit`], with an upper bound for the limit, which [`queue_delay`] provides.
    pub(crate) fn admit_below(&mut self, max_limit: u32, level: u32, now_ms: u64) -> bool {
        // Windows must end even if nothing is accepted, or the limit would never rise again.
        self.advance(now_ms);
        if let Some(count) = self.requested.get_mut(level as usize) {
            *count = count.saturating_add(1);
        }
        let (is_accepted, class) = (level < self.limit.min(max_limit), class_of(level));
        if !is_accepted {
            self.count_shed(class, 1);
        } else if let Some(accepted) = self.accepted.get_mut(class) {
            *accepted = accepted.saturating_add(1);
        }
        is_accepted
    }

    /// Counts a request that [`queue_delay`] has already rejected, regardless of this shedder's
    /// limit.
    pub(crate) fn reject(&mut self, level: u32, now_ms: u64) {
        self.advance(now_ms);
        self.count_shed(class_of(level), 1);
    }

    fn count_shed(&mut self, class: usize, count: u32) {
        let (count, per_s) = (u64::from(count), self.recently_accepted(class));
        if let Some(shed) = self.shed.get_mut(class) {
            *shed = shed.saturating_add(count);
        }
        if let Some((retries, max_ms)) =
            self.retries.get_mut(class).zip(MAX_RETRY_AFTER_MS.get(class))
        {
            retries.add(count, per_s, *max_ms, self.now_ms);
        }
    }

    /// Requests of a class that are accepted in a second, estimated from this window and the
    /// previous one.
    fn recently_accepted(&self, class: usize) -> u64 {
        let elapsed_ms = self.now_ms.saturating_sub(self.window_start_ms);
        let [previous_per_s, this_window] = [self.accepted_per_s, self.accepted]
            .map(|counts| counts.get(class).copied().unwrap_or(0));
        let last_second =
            previous_per_s * WINDOW_MS.saturating_sub(elapsed_ms) / WINDOW_MS + this_window;
        last_second.max(this_window * 1000 / elapsed_ms.max(MIN_RATE_MS))
    }

    /// When the client of a rejected request should retry, in milliseconds.
    pub(crate) fn retry_after_ms(&self, level: u32) -> u64 {
        let ms = self.retry_after().get(class_of(level)).copied();
        add_jitter(ms.unwrap_or(MIN_RETRY_AFTER_MS), level)
    }

    fn retry_after(&self) -> [u64; CLASSES] {
        self.retries.map(|retries| retries.last_ms(self.now_ms))
    }

    /// The report for callers.
    pub(crate) fn advertised_limit(&self) -> AdvertisedLimit {
        let tenths = |ms: u64| u8::try_from(ms / 100).unwrap_or(u8::MAX);
        AdvertisedLimit { limit: self.limit, retry_after: self.retry_after().map(tenths) }
    }

    /// Counts requests that callers have shed because of the advertised limit. Callers report only
    /// the class of these requests, not their levels. So the count is spread evenly over the levels
    /// of the class that are not accepted.
    pub(crate) fn record_shed(&mut self, class: usize, count: u32) {
        let end = (u32::try_from(class).unwrap_or(u32::MAX))
            .saturating_add(1)
            .saturating_mul(USER_LEVELS)
            .min(LEVELS);
        let start = self.limit.clamp(end - USER_LEVELS, end - 1);
        let levels = end - start;
        let (per_level, remainder) = (count / levels, count % levels);
        for offset in 0..levels {
            // The remainder is distributed round-robin, so that it does not always go to the lowest
            // levels.
            let gets_one_more = (offset + levels - self.next_offset % levels) % levels < remainder;
            if let Some(requested) = self.requested.get_mut((start + offset) as usize) {
                *requested = requested.saturating_add(per_level + u32::from(gets_one_more));
            }
        }
        self.next_offset = (self.next_offset % levels + remainder) % levels;
        self.count_shed(class, count);
    }

    /// Records the queueing delay of an accepted request, in microseconds.
    pub(crate) fn record_delay(&mut self, delay_us: u64, now_ms: u64) {
        self.delay_us = self.delay_us.saturating_add(delay_us);
        self.processed = self.processed.saturating_add(1);
        self.advance(now_ms);
    }

    /// Ends the window when it is due.
    fn advance(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        let elapsed_ms = now_ms.saturating_sub(self.window_start_ms);
        if self.processed >= WINDOW_REQUESTS || elapsed_ms >= WINDOW_MS {
            self.end_window(elapsed_ms.max(1));
        }
    }

    /// The limit in thousandths of all levels, for metrics.
    pub(crate) const fn per_mille(&self) -> u32 {
        self.limit * 1000 / LEVELS
    }

    /// Rejected requests since the start, by class.
    pub(crate) const fn shed(&self) -> [u64; CLASSES] {
        self.shed
    }

    /// Computes the limit for the next window from the one that has ended. The module comment gives
    /// the rules.
    fn end_window(&mut self, elapsed_ms: u64) {
        let mean_delay_us = self.delay_us / u64::from(self.processed.max(1));
        let accepted: u64 = self.accepted.iter().sum();
        let processed_per_s = u64::from(self.processed) * 1000 / elapsed_ms;
        let requested = self.requested.iter().fold(0_u32, |sum, count| sum.saturating_add(*count));
        if mean_delay_us > MAX_DELAY_US && requested >= MIN_OVERLOAD_REQUESTS {
            // Money requests are never shed, so the cut applies to the other classes only. On a
            // ledger shard most requests are money requests: cutting 5 % of the total would reject
            // all others and hardly reduce the load.
            let money = self.accepted[RequestClass::Money as usize];
            let processed = accepted.min(u64::from(self.processed)).saturating_sub(money);
            let target =
                (processed * FALL_PERCENT / 100).max((accepted - money) * MIN_FALL_PERCENT / 100);
            if self.calm_windows > 0 {
                let is_burst = self.calm_windows >= CALM_WINDOWS && self.limit == LEVELS;
                self.rise_percent = if is_burst { RISE_PERCENT_AFTER_BURST } else { RISE_PERCENT };
            }
            self.calm_windows = 0;
            let lowest = self.limit_for(money + target).clamp(USER_LEVELS, self.limit);
            self.limit = if mean_delay_us > MAX_OPENS_DELAY_US {
                lowest
            } else {
                // The delay is moderate: move towards admitting all opens and nothing of lower
                // priority.
                let highest = self.limit_for(accepted + accepted * MAX_RISE_PERCENT / 100);
                OPENS_END.clamp(lowest, highest.max(self.limit + 1))
            };
            self.capacity_per_s = processed_per_s.max(self.capacity_per_s / 2);
        } else {
            self.capacity_per_s = self.capacity_per_s.max(processed_per_s);
            let capacity = self.capacity_per_s * elapsed_ms / 1000 * CAPACITY_PERCENT / 100;
            let target = capacity.max(accepted + accepted * self.rise_percent / 100);
            // Rise by at least one level: a single level may hold more requests than the target
            // adds.
            self.limit = self.limit_for(target).max(self.limit + 1).min(LEVELS);
            let next_rise = self.rise_percent * 2;
            // The step doubles up to `MAX_RISE_PERCENT`. The larger step after a burst is kept.
            self.rise_percent = next_rise.min(self.rise_percent.max(MAX_RISE_PERCENT));
            self.calm_windows = self.calm_windows.saturating_add(1);
        }
        (self.window_start_ms, self.delay_us, self.processed) = (self.now_ms, 0, 0);
        self.accepted_per_s = self.accepted.map(|accepted| accepted * 1000 / elapsed_ms);
        self.accepted = [0; CLASSES];
        self.requested.fill(0);
    }

    /// The highest limit under which this window would have accepted at most `count` requests.
    fn limit_for(&self, count: u64) -> u32 {
        let mut passed = 0;
        for (level, requested) in (0_u32..).zip(&self.requested) {
            passed += u64::from(*requested);
            if passed > count {
                return level;
            }
        }
        LEVELS
    }
}
