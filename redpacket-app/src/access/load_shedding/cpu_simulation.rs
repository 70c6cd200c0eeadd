//! Tests the load shedder with a simulated CPU-bound node. Everything waits in one run queue,
//! rejections cost time too, and clients respect the retry-after time.
//!
//! The request classes, from the highest priority down, are payments ("money"), opens of a red
//! packet, grabs (checks for a free share) and lists.
//!
//! ```text
//!  client, after its retry-after time ─> run queue ─> read, accepted? ─no─> rejected
//!                                            ↑              └yes─> end of the queue, step after step ─> done
//!                                            └── the first delay after the admission is recorded
//! ```
//!
//! The simulation advances by a millisecond at a time, and uses no clock or randomness. The costs
//! are rounded measurements.

use std::collections::VecDeque;

use super::queue_delay::QueueDelay;
use super::*;

const ALL_CLASSES: [RequestClass; CLASSES] =
    [RequestClass::Money, RequestClass::Open, RequestClass::Grab, RequestClass::List];
/// CPU time of a node per millisecond, in microseconds.
const CPU_US_PER_MS: u64 = 1000;
/// CPU time for reading a request and admitting or rejecting it.
const READ_US: u64 = 20;
/// CPU time for processing a request, by class.
const WORK_US: [u64; CLASSES] = [300, 600, 60, 80];
/// Number of steps of a request, by class. After each step it waits in the run queue again. An open
/// has the most steps, because it calls three shards.
const STEPS: [u64; CLASSES] = [10, 30, 1, 1];
/// Requests by class, in thousandths: mostly grabs and lists, with few opens and payments.
const MIX: [u64; CLASSES] = [3, 40, 640, 317];
const CLIENTS: u64 = 10_000;
const CLIENT_TIMEOUT_MS: u64 = 5000;
/// An open counts as fast if it is answered within this time.
const FAST_MS: u64 = 500;
/// Results are counted from this time on, when the limit has stabilized.
const WARMUP_MS: u64 = 20_000;
const END_MS: u64 = 35_000;

struct RunnableRequest {
    class: RequestClass,
    client: u64,
    requested_ms: u64,
    /// `None` until the node has read the request.
    admitted_ms: Option<u64>,
    /// Completed steps.
    steps: u64,
}

#[derive(Default)]
struct SimulationResult {
    /// Requests that were done within `CLIENT_TIMEOUT_MS`, by class.
    done: [u64; CLASSES],
    /// Opens that were done within `FAST_MS`.
    fast_opens: u64,
    /// Requests that reached the node.
    arrived: u64,
}

struct SimulatedNode {
    shedder: LoadShedder,
    queue_delay: QueueDelay,
    /// Whether [`QueueDelay`] limits the admission.
    has_queue_delay: bool,
    in_flight: usize,
    queue: VecDeque<RunnableRequest>,
    /// For each client, the class of its last rejected request and the time at which it may retry.
    /// Until then it sends no request of this class or of a lower priority.
    retry_times: Vec<(usize, u64)>,
    /// For each client, whether it is waiting for a reply.
    has_request: Vec<bool>,
    result: SimulationResult,
    /// Processor time that the last step has used beyond its budget.
    overdraft_us: u64,
}

impl SimulatedNode {
    fn new(has_queue_delay: bool) -> Self {
        let clients = usize::try_from(CLIENTS).expect("it fits");
        Self {
            shedder: LoadShedder::default(),
            queue_delay: QueueDelay::default(),
            has_queue_delay,
            in_flight: 0,
            queue: VecDeque::new(),
            retry_times: vec![(CLASSES, 0); clients],
            has_request: vec![false; clients],
            result: SimulationResult::default(),
            overdraft_us: 0,
        }
    }

    fn request(&mut self, class: RequestClass, client: u64, now_ms: u64, obeys_retry_after: bool) {
        let index = usize::try_from(client).expect("it fits");
        let (rejected_class, retry_at_ms) = self.retry_times[index];
        // A client sends one request at a time.
        if self.has_request[index]
            || (obeys_retry_after && class as usize >= rejected_class && now_ms < retry_at_ms)
        {
            return;
        }
        self.has_request[index] = true;
        if now_ms >= WARMUP_MS {
            self.result.arrived += 1;
        }
        self.queue.push_back(RunnableRequest {
            class,
            client,
            requested_ms: now_ms,
            admitted_ms: None,
            steps: 0,
        });
    }

    /// Runs requests for one millisecond.
    fn run(&mut self, now_ms: u64) {
        let mut used_us = self.overdraft_us;
        while used_us < CPU_US_PER_MS {
            let Some(mut request) = self.queue.pop_front() else { break };
            let level = level(request.class, u128::from(request.client), 0);
            let index = usize::try_from(request.client).expect("it fits");
            match request.admitted_ms {
                None => {
                    used_us += READ_US;
                    let max_limit = if self.has_queue_delay {
                        self.queue_delay.limit(self.in_flight, now_ms)
                    } else {
                        LEVELS
                    };
                    if self.shedder.admit_below(max_limit, level, now_ms) {
                        request.admitted_ms = Some(now_ms);
                        self.queue.push_back(request);
                    } else {
                        let retry_at_ms = now_ms + self.shedder.retry_after_ms(level);
                        self.retry_times[index] = (request.class as usize, retry_at_ms);
                        self.has_request[index] = false;
                    }
                }
                Some(admitted_ms) => {
                    used_us += self.run_step(request, (now_ms - admitted_ms) * 1000, now_ms);
                }
            }
        }
        self.overdraft_us = used_us.saturating_sub(CPU_US_PER_MS);
    }

    /// Runs one step of a request that was admitted `delay_us` ago, and returns its cost in
    /// microseconds.
    fn run_step(&mut self, mut request: RunnableRequest, delay_us: u64, now_ms: u64) -> u64 {
        let class = request.class as usize;
        let step_us = WORK_US[class] / STEPS[class];
        if request.steps == 0 {
            self.shedder.record_delay(delay_us, now_ms);
            self.queue_delay.record(delay_us, now_ms);
            self.in_flight += 1;
        }
        request.steps += 1;
        if request.steps < STEPS[class] {
            self.queue.push_back(request);
            return step_us;
        }
        self.in_flight -= 1;
        self.has_request[usize::try_from(request.client).expect("it fits")] = false;
        let took_ms = now_ms - request.requested_ms;
        if now_ms >= WARMUP_MS && took_ms <= CLIENT_TIMEOUT_MS {
            self.result.done[class] += 1;
            self.result.fast_opens +=
                u64::from(request.class == RequestClass::Open && took_ms <= FAST_MS);
        }
        step_us
    }
}

/// Requests of the mix that a node can process in a second.
fn capacity_per_s() -> u64 {
    let thousand_requests_us: u64 =
        MIX.iter().zip(WORK_US).map(|(part, us)| part * (us + READ_US)).sum();
    CPU_US_PER_MS * 1000 * 1000 / thousand_requests_us
}

/// The mechanism that a simulation turns off, to show its effect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SimulationVariant {
    Standard,
    WithoutQueueDelay,
    IgnoringRetryAfter,
}

/// Runs a node at a load of `load_tenths` tenths of its capacity.
fn simulate(load_tenths: u64, variant: SimulationVariant) -> SimulationResult {
    let mut node = SimulatedNode::new(variant != SimulationVariant::WithoutQueueDelay);
    let obeys_retry_after = variant != SimulationVariant::IgnoringRetryAfter;
    let mut request_count = 0;
    for now_ms in 0..END_MS {
        let due_count = capacity_per_s() * load_tenths * (now_ms + 1) / 10_000;
        for number in request_count..due_count {
            let mut position = mix(number) % 1000;
            let class = ALL_CLASSES.into_iter().find(|class| {
                let share = MIX[*class as usize];
                let is_chosen = position < share;
                position = position.saturating_sub(share);
                is_chosen
            });
            node.request(
                class.expect("the sum is 1000"),
                mix(number ^ 0x5bd1) % CLIENTS,
                now_ms,
                obeys_retry_after,
            );
        }
        request_count = due_count;
        node.run(now_ms);
    }
    node.result
}

#[test]
fn goodput_is_kept_at_ten_times_the_capacity_of_the_processors() {
    let at_capacity = simulate(10, SimulationVariant::Standard);
    for load_tenths in [20, 50, 100] {
        let overloaded = simulate(load_tenths, SimulationVariant::Standard);
        let opens = |result: &SimulationResult| result.done[RequestClass::Open as usize];
        let goodput_percent = opens(&overloaded) * 100 / opens(&at_capacity);
        assert!(
            goodput_percent >= 90,
            "{load_tenths} tenths: {} of {} opens",
            opens(&overloaded),
            opens(&at_capacity)
        );
        let money = overloaded.done[RequestClass::Money as usize];
        assert!(
            money * 100 >= at_capacity.done[RequestClass::Money as usize] * 90,
            "{load_tenths} tenths: {money} money requests"
        );
    }
}

#[test]
fn queue_delay_keeps_opens_fast() {
    for load_tenths in [15, 20, 30] {
        let (with_queue_delay, without_queue_delay) = (
            simulate(load_tenths, SimulationVariant::Standard),
            simulate(load_tenths, SimulationVariant::WithoutQueueDelay),
        );
        let opens = |result: &SimulationResult| result.done[RequestClass::Open as usize];
        assert!(
            with_queue_delay.fast_opens * 10 >= opens(&with_queue_delay) * 9,
            "{load_tenths} tenths: {} of {}",
            with_queue_delay.fast_opens,
            opens(&with_queue_delay)
        );
        // The load shedder alone permits a queueing delay of 20 ms.
        assert!(
            without_queue_delay.fast_opens * 2 < opens(&without_queue_delay),
            "load shedder only: {} of {}",
            without_queue_delay.fast_opens,
            opens(&without_queue_delay)
        );
    }
}

#[test]
fn retry_after_times_limit_the_load_to_the_capacity() {
    let seconds = (END_MS - WARMUP_MS) / 1000;
    let (with_backoff, without_backoff) = (
        simulate(100, SimulationVariant::Standard),
        simulate(100, SimulationVariant::IgnoringRetryAfter),
    );
    assert!(
        with_backoff.arrived / seconds <= capacity_per_s(),
        "{} a second",
        with_backoff.arrived / seconds
    );
    assert!(
        without_backoff.arrived > 5 * with_backoff.arrived,
        "{} and {}",
        without_backoff.arrived,
        with_backoff.arrived
    );
}

#[test]
fn retry_after_is_short_for_accepted_classes_and_long_for_others() {
    let mut shedder = LoadShedder::default();
    let retry_after = |shedder: &LoadShedder, class: RequestClass| {
        shedder.retry_after_ms(class as u32 * USER_LEVELS)
    };
    // The limit admits all 100 opens and rejects all 100 grabs.
    shedder.limit = RequestClass::Grab as u32 * USER_LEVELS;
    for _ in 0..100 {
        shedder.admit(RequestClass::Open as u32 * USER_LEVELS, 0);
        shedder.admit(RequestClass::Grab as u32 * USER_LEVELS, 0);
    }
    let max_ms = MAX_RETRY_AFTER_MS[RequestClass::Grab as usize];
    assert_eq!(
        retry_after(&shedder, RequestClass::Open),
        MIN_RETRY_AFTER_MS,
        "all opens were accepted"
    );
    assert_eq!(retry_after(&shedder, RequestClass::Grab), max_ms, "no grab was accepted");
    let longest = shedder.retry_after_ms(RequestClass::Grab as u32 * USER_LEVELS + USER_LEVELS - 1);
    assert!(longest > max_ms && longest <= max_ms * 3 / 2, "{longest}: jitter adds up to 50 %");
    shedder.record_delay(0, max_ms);
    assert_eq!(
        retry_after(&shedder, RequestClass::Grab),
        MIN_RETRY_AFTER_MS,
        "nothing was rejected since"
    );
}
