//! Tests the load shedder, alone and in a simulated node. In that node, requests queue for a fixed
//! number of permits, and arrive at many times its capacity.
//!
//! ```text
//!  arrivals ─> shedder ─rejected
//!                 └─accepted─> queue ─(1 s: rejected)─> permit, for the time of the work ─> done
//! ```
//!
//! The request classes, from the highest priority down, are payments ("money"), opens of a red
//! packet, grabs (checks for a free share) and lists. The simulation advances by a millisecond at a
//! time, uses no clock or randomness, and has the limits of a real node.

use std::collections::VecDeque;

use super::*;
use crate::limits::{MAX_ADMISSION_DELAY, MAX_REQUESTS_IN_FLIGHT};

const ALL_CLASSES: [RequestClass; CLASSES] =
    [RequestClass::Money, RequestClass::Open, RequestClass::Grab, RequestClass::List];
/// Duration of a request. 1,024 permits / 200 ms = 5,120 requests per second.
const WORK_MS: u64 = 200;
const PERMITS: usize = MAX_REQUESTS_IN_FLIGHT;
const CAPACITY_PER_S: u64 = PERMITS as u64 * 1000 / WORK_MS;
/// The load begins at time 0. Results are counted from this time on, when the limit has stabilized.
const WARMUP_MS: u64 = 20_000;
const END_MS: u64 = 35_000;
/// Far above every threshold, but small enough that the sum of a window does not overflow.
const EXTREME_DELAY_US: u64 = u64::MAX / 4096;

struct QueuedRequest {
    class: RequestClass,
    since_ms: u64,
}

/// A node under a constant load.
struct QueueingNode {
    shedder: LoadShedder,
    queue: VecDeque<QueuedRequest>,
    /// The requests that hold a permit, each with the time at which it ends.
    in_flight: VecDeque<(u64, RequestClass)>,
    done: [u64; CLASSES],
    longest_wait_ms: u64,
}

impl QueueingNode {
    fn step(&mut self, now_ms: u64, arrivals: impl Iterator<Item = (RequestClass, u128)>) {
        while self.in_flight.front().is_some_and(|(end_ms, _)| *end_ms <= now_ms) {
            if let Some((_, class)) = self.in_flight.pop_front()
                && now_ms >= WARMUP_MS
            {
                self.done[class as usize] += 1;
            }
        }
        for (class, user) in arrivals {
            if self.shedder.admit(level(class, user, 0), now_ms) {
                self.queue.push_back(QueuedRequest { class, since_ms: now_ms });
            }
        }
        let max_ms = u64::try_from(MAX_ADMISSION_DELAY.as_millis()).expect("a second fits");
        while let Some(oldest) = self.queue.front() {
            let waited_ms = now_ms - oldest.since_ms;
            let has_timed_out = waited_ms >= max_ms;
            if !has_timed_out && self.in_flight.len() >= PERMITS {
                break;
            }
            self.shedder.record_delay(waited_ms * 1000, now_ms);
            if !has_timed_out {
                self.in_flight.push_back((now_ms + WORK_MS, oldest.class));
            }
            if now_ms >= WARMUP_MS {
                self.longest_wait_ms = self.longest_wait_ms.max(waited_ms);
            }
            self.queue.pop_front();
        }
    }
}

/// Runs a node at `load_factor` times its capacity. `percentages` is the mix of request classes.
/// Returns the completed requests per second of each class, and the node.
fn simulate(load_factor: u64, percentages: [u64; CLASSES]) -> ([u64; CLASSES], QueueingNode) {
    let mut node = QueueingNode {
        shedder: LoadShedder::default(),
        queue: VecDeque::new(),
        in_flight: VecDeque::new(),
        done: [0; CLASSES],
        longest_wait_ms: 0,
    };
    let mut number = 0_u64;
    for now_ms in 0..END_MS {
        let due_count = CAPACITY_PER_S * load_factor * (now_ms + 1) / 1000;
        let arrivals = (number..due_count).map(|number| {
            // 37 is coprime to 100, so this visits every percentile in a scattered order.
            let mut position = number * 37 % 100;
            let class = ALL_CLASSES.into_iter().find(|class| {
                let percent = percentages[*class as usize];
                let is_chosen = position < percent;
                position = position.saturating_sub(percent);
                is_chosen
            });
            (class.expect("the sum is 100"), u128::from(mix(number) % 100_000))
        });
        node.step(now_ms, arrivals);
        number = due_count;
    }
    (node.done.map(|done| done * 1000 / (END_MS - WARMUP_MS)), node)
}

#[test]
fn goodput_of_opens_stays_at_90_percent_at_ten_times_the_capacity() {
    let table = [
        // name, percent by class: money, open, grab, list
        ("only opens", [0, 100, 0, 0]),
        ("the peak minute", [5, 25, 40, 30]),
        ("opens at the capacity", [0, 10, 30, 60]),
        ("a popular packet", [1, 49, 50, 0]),
    ];
    for (name, percentages) in table {
        // The goal of 90 % applies to ten times the capacity. At twenty times the node takes longer
        // to recover from the first second, in which nothing is shed yet.
        for (load_factor, min_percent) in [(10, 90), (20, 80)] {
            let (done, node) = simulate(load_factor, percentages);
            let requested = |class: RequestClass| {
                CAPACITY_PER_S * load_factor * percentages[class as usize] / 100
            };
            // All requested opens, up to the capacity that money requests leave.
            let goal = requested(RequestClass::Open)
                .min(CAPACITY_PER_S.saturating_sub(requested(RequestClass::Money)));
            let opens = done[RequestClass::Open as usize];
            assert!(
                opens * 100 >= goal * min_percent,
                "{name} at {load_factor} times: {opens} of {goal} opens a second"
            );
            let total: u64 = done.iter().sum();
            assert!(
                total * 100 >= CAPACITY_PER_S * min_percent,
                "{name} at {load_factor} times: {total} of {CAPACITY_PER_S} in total"
            );
            assert_eq!(
                node.shedder.shed()[RequestClass::Money as usize],
                0,
                "{name}: money is never rejected"
            );
        }
    }
}

#[test]
fn nothing_is_rejected_below_the_capacity() {
    let (done, node) = simulate(1, [10, 30, 30, 30]);
    assert_eq!(node.shedder.shed(), [0; CLASSES]);
    assert!(done.iter().sum::<u64>() * 100 >= CAPACITY_PER_S * 98, "{done:?}");
}

/// Runs one window of the shedder, in which 200 users each send a request of every class.
fn run_window(shedder: &mut LoadShedder, delay_us: u64, now_ms: &mut u64) {
    for user in 0..200_u128 {
        for class in ALL_CLASSES {
            shedder.admit(level(class, user, 0), *now_ms);
        }
    }
    *now_ms += WINDOW_MS;
    shedder.record_delay(delay_us, *now_ms);
}

#[test]
fn lists_are_rejected_first_and_money_never() {
    let (mut shedder, mut now) = (LoadShedder::default(), 0);
    let accepted_lists = |shedder: &mut LoadShedder, now: u64| {
        (0..200).filter(|user| shedder.admit(level(RequestClass::List, *user, 0), now)).count()
    };
    assert_eq!(accepted_lists(&mut shedder, now), 200);
    run_window(&mut shedder, MAX_DELAY_US + 1, &mut now);
    assert!(accepted_lists(&mut shedder, now) < 100, "lists are rejected");
    assert!(
        (0..200).all(|user| shedder.admit(level(RequestClass::Open, user, 0), now)),
        "opens still pass"
    );
    for _ in 0..500 {
        run_window(&mut shedder, EXTREME_DELAY_US, &mut now);
    }
    assert!(
        (0..200).all(|user| shedder.admit(level(RequestClass::Money, user, 0), now)),
        "money always passes"
    );
}

#[test]
fn opens_tolerate_a_longer_delay_and_recover_first() {
    let (mut shedder, mut now) = (LoadShedder::default(), 0);
    let mut limit_after = |windows: u32, delay_us: u64| {
        (0..windows).for_each(|_| run_window(&mut shedder, delay_us, &mut now));
        shedder.limit
    };
    assert_eq!(limit_after(20, MAX_DELAY_US + 1), OPENS_END, "only grabs and lists are rejected");
    assert!(limit_after(1, MAX_OPENS_DELAY_US + 1) < OPENS_END);
    assert_eq!(limit_after(USER_LEVELS, MAX_OPENS_DELAY_US), OPENS_END, "all opens pass again");
}

#[test]
fn requests_are_reduced_in_proportion_when_most_are_money() {
    // Runs overloaded windows with 900 money requests and `opens` opens. Returns the opens that the
    // fourth window accepts, and the limit in thousandths.
    let accepted = |opens: u128| {
        let (mut shedder, mut now) = (LoadShedder::default(), 0);
        let mut window = || {
            (0..900)
                .for_each(|user| assert!(shedder.admit(level(RequestClass::Money, user, 0), now)));
            let accepted = (0..opens)
                .filter(|user| shedder.admit(level(RequestClass::Open, *user, 0), now))
                .count();
            (0..999).for_each(|_| shedder.record_delay(MAX_OPENS_DELAY_US + 1, now));
            now += WINDOW_MS;
            shedder.record_delay(MAX_OPENS_DELAY_US + 1, now);
            (accepted, shedder.per_mille())
        };
        for _ in 0..3 {
            window();
        }
        window()
    };
    let (opens, _) = accepted(100);
    assert!((75..95).contains(&opens), "5 % fewer each time: {opens} are left");
    assert_eq!(accepted(0), (0, 1000), "the limit stays if only money requests arrive");
}

#[test]
fn few_requests_with_a_long_delay_are_no_overload() {
    let (mut shedder, mut now) = (LoadShedder::default(), 0);
    for _ in 0..10 {
        for user in 0..u128::from(MIN_OVERLOAD_REQUESTS - 1) {
            assert!(shedder.admit(level(RequestClass::List, user, 0), now), "nothing is rejected");
        }
        now += WINDOW_MS;
        shedder.record_delay(10 * MAX_DELAY_US, now);
    }
}

#[test]
fn limit_rises_again_after_an_overload() {
    let (mut shedder, mut now) = (LoadShedder::default(), 0);
    for _ in 0..20 {
        run_window(&mut shedder, MAX_DELAY_US + 1, &mut now);
    }
    assert!(shedder.per_mille() < 1000);
    for _ in 0..200 {
        run_window(&mut shedder, 100, &mut now);
    }
    assert_eq!(shedder.per_mille(), 1000);
}

#[test]
fn everything_passes_soon_after_the_load_has_fallen() {
    let mut now = 0;
    let mut shedder = LoadShedder::default();
    for second in 0..20 {
        // 1,000 requests in a second, of which 100 are processed, with a long delay.
        for user in 0..1000_u128 {
            shedder
                .admit(level(ALL_CLASSES[usize::try_from(user % 4).expect("four")], user, 0), now);
        }
        for _ in 0..99 {
            shedder.record_delay(500_000, now);
        }
        now += WINDOW_MS;
        shedder.record_delay(500_000, now);
        assert!(second < 5 || shedder.per_mille() < 500, "the node is overloaded");
    }
    for second in 1..=2_u64 {
        for user in 0..50_u128 {
            shedder.admit(level(RequestClass::List, user, 0), now);
        }
        now += WINDOW_MS;
        shedder.record_delay(100, now);
        assert!(second < 2 || shedder.per_mille() == 1000, "limit: {} ‰", shedder.per_mille());
    }
}

/// Runs one second with 1,000 opens and this queueing delay. Returns the number of accepted opens.
fn run_second(shedder: &mut LoadShedder, delay_us: u64, now_ms: &mut u64) -> usize {
    let accepted = (0..1000)
        .filter(|user| shedder.admit(level(RequestClass::Open, *user, 0), *now_ms))
        .count();
    (1..accepted).for_each(|_| shedder.record_delay(delay_us, *now_ms));
    *now_ms += WINDOW_MS;
    shedder.record_delay(delay_us, *now_ms);
    accepted
}

#[test]
fn limit_recovers_quickly_after_a_short_burst() {
    const LATE_US: u64 = 2 * MAX_OPENS_DELAY_US;
    // Runs ten calm seconds, five overloaded ones, and then one second for each of `delays_us`.
    // Returns the number of opens that were accepted in the last second.
    let accepted = |delays_us: &[u64]| {
        let (mut shedder, mut now, mut accepted) = (LoadShedder::default(), 0, 0);
        for delay_us in [0; 10].iter().chain(&[LATE_US; 5]).chain(delays_us) {
            accepted = run_second(&mut shedder, *delay_us, &mut now);
        }
        accepted
    };
    assert!(accepted(&[0]) < 800, "the burst has lowered the limit");
    assert_eq!(accepted(&[0, 0, 0]), 1000);
    assert!(
        accepted(&[0, LATE_US, 0, 0]) < 950,
        "after a repeated overload, the limit rises slowly"
    );
}

#[test]
fn limit_rises_although_nothing_is_accepted() {
    let (mut shedder, mut now) = (LoadShedder::default(), 0);
    for _ in 0..500 {
        run_window(&mut shedder, EXTREME_DELAY_US, &mut now);
    }
    let accepted_opens = |shedder: &mut LoadShedder, now: u64| {
        (0..200).filter(|user| shedder.admit(level(RequestClass::Open, *user, 0), now)).count()
    };
    assert_eq!(accepted_opens(&mut shedder, now), 0);
    // No request is accepted, so there is no delay to record.
    let later = (1..=600).map(|seconds| accepted_opens(&mut shedder, now + seconds * WINDOW_MS));
    assert_eq!(later.last(), Some(200));
}

#[test]
fn users_are_reshuffled_every_hour() {
    let users_with_new_level = (0..100)
        .filter(|user| {
            level(RequestClass::List, *user, 0) != level(RequestClass::List, *user, SHUFFLE_MS)
        })
        .count();
    assert!(users_with_new_level > 90, "{users_with_new_level}");
}

#[test]
fn sends_have_a_lower_priority_than_most_opens_and_a_higher_one_than_grabs() {
    let levels = |class: RequestClass| (0..2000).map(move |user| level(class, user, 0));
    assert!(levels(RequestClass::Send).all(|level| class_of(level) == RequestClass::Open as usize));
    let first_send_level = levels(RequestClass::Send).min().expect("there are levels");
    let (opens_before_sends, opens) = (
        levels(RequestClass::Open).filter(|level| *level < first_send_level).count(),
        levels(RequestClass::Open).count(),
    );
    assert!(
        opens_before_sends * 100 > opens * 70,
        "{opens_before_sends} of {opens} opens pass before the first send"
    );
    assert!(levels(RequestClass::Grab).min() > levels(RequestClass::Send).max());
}
