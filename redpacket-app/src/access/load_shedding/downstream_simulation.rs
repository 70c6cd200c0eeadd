//! Tests load shedding across nodes: a shard's leader reports its limit, and the calling nodes
//! reject excess requests on its behalf. The simulation has three callers and two shards, of which
//! one is overloaded.
//!
//! ```text
//!  arrivals ─> caller ─above the known limit─> rejected, and reported with the next call
//!                └──call──> shard: accepted? ─no─> rejected, with the limit; the call was wasted
//!                                     └yes─> queue ─> done, with the limit, or abandoned after 2 s
//! ```
//!
//! Each request has a priority level, and a shard rejects the levels from its limit upwards. The
//! simulation advances by a millisecond at a time, and uses no clock or randomness.

use std::collections::VecDeque;

use super::*;
use crate::limits::{ADVERTISED_LIMIT_LIFETIME, ATTEMPT_TIMEOUT};

const CALLERS: usize = 3;
/// Requests that a shard processes in a millisecond.
const WORK_PER_MS: usize = 2;
const CAPACITY_PER_S: u64 = WORK_PER_MS as u64 * 1000;
/// Results are counted from this time on, when the limit has stabilized.
const WARMUP_MS: u64 = 20_000;
const END_MS: u64 = 60_000;

struct QueuedCall {
    caller: usize,
    since_ms: u64,
}

/// Whether replies report the shard's limit to the callers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LimitFeedback {
    On,
    Off,
}

/// The state of one caller for one shard.
#[derive(Clone, Default)]
struct SimulatedCaller {
    /// The last report, with its time.
    advertised: Option<(AdvertisedLimit, u64)>,
    /// Requests that this caller has rejected and not yet reported to the shard, by class.
    shed: [u32; CLASSES],
}

#[derive(Default)]
struct SimulatedCounts {
    done: u64,
    /// Rejected by a caller, without a call.
    shed_early: u64,
    /// Rejected by the shard.
    rejected: u64,
}

struct SimulatedShard {
    shedder: LoadShedder,
    queue: VecDeque<QueuedCall>,
    callers: Vec<SimulatedCaller>,
    feedback: LimitFeedback,
    counts: SimulatedCounts,
}

impl SimulatedShard {
    fn new(feedback: LimitFeedback) -> Self {
        Self {
            shedder: LoadShedder::default(),
            queue: VecDeque::new(),
            callers: vec![SimulatedCaller::default(); CALLERS],
            feedback,
            counts: SimulatedCounts::default(),
        }
    }

    fn request(&mut self, caller: usize, level: u32, now_ms: u64) {
        let is_counted = now_ms >= WARMUP_MS;
        let caller_state = &mut self.callers[caller];
        let valid_ms = u64::try_from(ADVERTISED_LIMIT_LIFETIME.as_millis()).expect("seconds fit");
        if caller_state.advertised.is_some_and(|(advertised, reported_ms)| {
            level >= advertised.limit && now_ms - reported_ms < valid_ms
        }) {
            caller_state.shed[class_of(level)] += 1;
            self.counts.shed_early += u64::from(is_counted);
            return;
        }
        for (class, shed) in caller_state.shed.iter_mut().enumerate().filter(|(_, shed)| **shed > 0)
        {
            self.shedder.record_shed(class, std::mem::take(shed));
        }
        if self.shedder.admit(level, now_ms) {
            self.queue.push_back(QueuedCall { caller, since_ms: now_ms });
        } else {
            self.counts.rejected += u64::from(is_counted);
            self.report(caller, now_ms);
        }
    }

    fn report(&mut self, caller: usize, now_ms: u64) {
        if self.feedback == LimitFeedback::On {
            self.callers[caller].advertised =
                AdvertisedLimit::decode(self.shedder.advertised_limit().encode())
                    .map(|advertised| (advertised, now_ms));
        }
    }

    fn work(&mut self, now_ms: u64) {
        // Abandoned calls are skipped, as in a shard.
        let max_ms = u64::try_from(ATTEMPT_TIMEOUT.as_millis()).expect("seconds fit");
        while self.queue.front().is_some_and(|oldest| now_ms - oldest.since_ms >= max_ms) {
            self.queue.pop_front();
        }
        for _ in 0..WORK_PER_MS {
            let Some(oldest) = self.queue.pop_front() else { return };
            self.shedder.record_delay((now_ms - oldest.since_ms) * 1000, now_ms);
            self.counts.done += u64::from(now_ms >= WARMUP_MS);
            self.report(oldest.caller, now_ms);
        }
    }
}

/// Loads two shards, and returns them as `[hot, cold]`. The hot shard gets `load_factor` times its
/// capacity until `overload_end_ms`. After that it gets half of its capacity, as the cold shard
/// does all the time.
fn simulate(
    load_factor: u64,
    feedback: LimitFeedback,
    overload_end_ms: u64,
) -> [SimulatedShard; 2] {
    let mut shards = [SimulatedShard::new(feedback), SimulatedShard::new(feedback)];
    let mut request_counts = [0_u64; 2];
    for now_ms in 0..END_MS {
        let hot_per_s = if now_ms < overload_end_ms {
            CAPACITY_PER_S * load_factor
        } else {
            CAPACITY_PER_S / 2
        };
        for ((shard, request_count), per_s) in
            shards.iter_mut().zip(&mut request_counts).zip([hot_per_s, CAPACITY_PER_S / 2])
        {
            for nth in 0..per_s / 1000 {
                let random = mix(*request_count + nth);
                let caller = usize::try_from(random % 3).expect("three callers");
                // Money requests are a tenth of the capacity.
                let level = if random % 100 < 10 / load_factor {
                    0
                } else {
                    level(RequestClass::Open, u128::from(random), 0)
                };
                shard.request(caller, level, now_ms);
            }
            *request_count += per_s / 1000;
            shard.work(now_ms);
        }
    }
    shards
}

#[test]
fn callers_reject_most_of_an_overload_without_a_call() {
    // The goal is a goodput of 90 % up to ten times the capacity. At twenty times, the limit moves
    // in steps that are too coarse for that: a single level holds a sixth of the capacity.
    for (load_factor, min_percent) in [(2, 90), (5, 90), (10, 90), (20, 80)] {
        let [hot, cold] = simulate(load_factor, LimitFeedback::On, END_MS);
        let seconds = (END_MS - WARMUP_MS) / 1000;
        let done = hot.counts.done;
        assert!(
            done * 100 >= CAPACITY_PER_S * seconds * min_percent,
            "{load_factor} times: {done} done in {seconds} s"
        );
        let (shed_early, rejected) = (hot.counts.shed_early, hot.counts.rejected);
        assert!(
            rejected * 100 <= (shed_early + rejected) * 5,
            "{load_factor} times: {rejected} wasted calls, {shed_early} rejected by callers"
        );
        assert_eq!(
            (cold.counts.shed_early, cold.counts.rejected),
            (0, 0),
            "{load_factor} times: the other shard rejects nothing"
        );
        assert_eq!(cold.counts.done, CAPACITY_PER_S / 2 * seconds);
    }
}

#[test]
fn without_feedback_every_excess_request_causes_a_call() {
    let [shard, _] = simulate(10, LimitFeedback::Off, END_MS);
    assert_eq!(shard.counts.shed_early, 0);
    assert!(
        shard.counts.rejected > 8 * shard.counts.done,
        "{} wasted calls",
        shard.counts.rejected
    );
}

#[test]
fn callers_accept_everything_again_after_the_overload() {
    let [hot, _] = simulate(10, LimitFeedback::On, WARMUP_MS);
    let requested = CAPACITY_PER_S / 2 * ((END_MS - WARMUP_MS) / 1000);
    assert!(
        hot.counts.done * 100 >= requested * 97,
        "{} of {requested} after the overload",
        hot.counts.done
    );
    assert_eq!(hot.shedder.advertised_limit().limit, LEVELS);
}

#[test]
fn requests_rejected_by_callers_are_counted_at_rejected_levels() {
    let mut shedder = LoadShedder { limit: 150, ..LoadShedder::default() };
    for _ in 0..1060 {
        shedder.record_shed(RequestClass::Open as usize, 7);
    }
    // Opens have the levels 128 to 255, so 106 of them are rejected. Each gets 7 * 1060 / 106.
    let (accepted_levels, rejected_levels) = shedder.requested.split_at(150);
    assert!(accepted_levels.iter().all(|count| *count == 0));
    assert!(
        rejected_levels[..106].iter().all(|count| *count == 70),
        "they are spread evenly over the rejected levels of opens: {rejected_levels:?}"
    );
    assert!(rejected_levels[106..].iter().all(|count| *count == 0), "no other class is affected");
    assert_eq!(shedder.shed()[RequestClass::Open as usize], 7 * 1060);
    shedder.limit = LEVELS;
    shedder.record_shed(RequestClass::Open as usize, 3);
    assert_eq!(shedder.requested[255], 70 + 3, "if all are accepted, they count at the last level");
}
