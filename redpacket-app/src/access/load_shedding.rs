//! Load shedding: which requests a node accepts when there are more than it can handle.
//!
//! ```text
//!  delay of the run queue, ms   0    10    20    30    40    50    60
//!  lists                          ├────┤
//!  sends                            ├──────────┤
//!  grabs                                ├──────────────┤
//!  opens                                       ├─────────────────┤      money is never shed
//! ```
//!
//! Over its range, the accepted share of a class falls from all users to none. The delay settles
//! where the accepted requests just fill the node, so nothing depends on the speed of the machine.
//! It is local, so a set that is down does not make this node shed the users of others.
//!
//! An open passes through the run queue about twenty times, which sets the scale. Sends are shed
//! early because each one causes several opens, and grabs late because a refusal costs almost as
//! much as their answer. All nodes shed the same users, so an accepted user gets through all steps.
//!
//! Source: Zhou et al., "Overload control for scaling WeChat microservices", SoCC 2018 (DAGOR).

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use redpacket_packets::UserId;
use tercet_machine::{key_hash, mix_bits};
use tokio::time::Instant;

use crate::failure::Failure;
use crate::limits::BUSY_RETRY_AFTER_MS;

/// A probe measures the delay at most this often.
const PROBE_EVERY: Duration = Duration::from_millis(5);
/// The delay is an average over about this time.
const SMOOTHING: Duration = Duration::from_millis(100);
/// If a probe has waited with fewer requests, its delay has another cause than their load.
const MIN_WAITING_REQUESTS: usize = 16;
/// From this delay on the node is in a peak. That is before it sheds a grab or an open.
const PEAK_DELAY: Duration = Duration::from_millis(10);
/// A peak lasts this long after a grab was shed. Shedding makes the delay drop again and again, and an open
/// that began in such a gap would wait for a ledger that has no time for it.
const PEAK_HOLD: Duration = Duration::from_secs(1);
/// Other users are shed after this time. Units: nanoseconds.
const SHUFFLE_NANOS: u64 = 30_000_000_000;

/// What a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestClass {
    /// Payments, balances and the state of payments.
    Money,
    /// Opening a packet.
    Open,
    /// Checking whether a packet has a share left, and its details.
    Grab,
    /// Sending a packet.
    Send,
    /// Lists and chats.
    List,
}

impl RequestClass {
    /// The names in metrics, in the order of the variants.
    pub(crate) const NAMES: [&str; 5] = ["money", "open", "grab", "send", "list"];

    /// The delays over which the class is shed. Units: milliseconds.
    const fn shedding_range(self) -> Option<Range<f64>> {
        match self {
            Self::Money => None,
            Self::Open => Some(28.0..60.0),
            Self::Grab => Some(15.0..40.0),
            Self::Send => Some(8.0..28.0),
            Self::List => Some(5.0..15.0),
        }
    }

    /// Whether a user at `position`, from 0 to below 1, is accepted at this delay.
    fn accepts(self, position: f64, delay: Duration) -> bool {
        self.shedding_range().is_none_or(|Range { start, end }| {
            delay.as_secs_f64() * 1000.0 < end - position * (end - start)
        })
    }
}

/// A user's place in the order of shedding, from 0 to below 1. The highest is shed first.
fn position(user: UserId) -> f64 {
    let period = tercet_replica::system_wall_nanos() / SHUFFLE_NANOS;
    let [high, low, ..] = mix_bits(key_hash(&user.0.to_be_bytes()) ^ period).to_be_bytes();
    f64::from(u16::from_be_bytes([high, low])) / 65_536.0
}

/// The load shedder of a node. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoadShedder(Arc<Mutex<Load>>);

#[derive(Debug, Default)]
struct Load {
    /// The average delay when the last probe ended, and that time.
    average: Option<(Duration, Instant)>,
    /// When the probe that is waiting has begun.
    probe: Option<Instant>,
    /// Requests that have arrived since then.
    arrivals: usize,
    /// Requests that are being processed.
    running: usize,
    shed: [u64; RequestClass::NAMES.len()],
    /// When a grab was last shed.
    grab_shed_at: Option<Instant>,
}

/// Counts a request as running until it is dropped.
#[derive(Debug)]
pub(crate) struct RunningRequest(LoadShedder);

impl Drop for RunningRequest {
    fn drop(&mut self) {
        self.0.0.lock().running -= 1;
    }
}

impl Load {
    /// The average delay, if the waiting probe ended now. Without a probe, it decays.
    fn delay(&self, now: Instant) -> Duration {
        let is_loaded = self.arrivals + self.running >= MIN_WAITING_REQUESTS;
        let sample = self.probe.filter(|_| is_loaded).map_or(Duration::ZERO, |began| now - began);
        let Some((average, at)) = self.average else { return sample };
        let kept = (-(now - at).div_duration_f64(SMOOTHING)).exp();
        average.mul_f64(kept) + sample.mul_f64(1.0 - kept)
    }
}

impl LoadShedder {
    /// Decides about a request. It must be called within a runtime. Errors: `Busy`.
    pub(crate) fn check(&self, class: RequestClass, user: UserId) -> Result<(), Failure> {
        let (now, position) = (Instant::now(), position(user));
        let mut load = self.0.lock();
        if load.probe.is_none() && load.average.is_none_or(|(_, at)| now - at >= PROBE_EVERY) {
            (load.probe, load.arrivals) = (Some(now), 0);
            tercet_runtime::spawn(self.clone().probe());
        }
        load.arrivals += 1;
        if class.accepts(position, load.delay(now)) {
            return Ok(());
        }
        load.shed[class as usize] += 1;
        if class == RequestClass::Grab {
            load.grab_shed_at = Some(now);
        }
        // The retries are spread over a second.
        let spread = u64::try_from(Duration::from_secs_f64(position).as_millis()).unwrap_or(0);
        Err(Failure::Busy { after_ms: BUSY_RETRY_AFTER_MS + spread })
    }

    /// Counts a request as running, unless `limit` are. Errors: `Busy`.
    pub(crate) fn begin(
        &self,
        class: RequestClass,
        limit: usize,
    ) -> Result<RunningRequest, Failure> {
        let mut load = self.0.lock();
        if load.running >= limit {
            load.shed[class as usize] += 1;
            return Err(Failure::Busy { after_ms: BUSY_RETRY_AFTER_MS });
        }
        load.running += 1;
        Ok(RunningRequest(self.clone()))
    }

    /// Whether work that no request waits for should be done for `user` now.
    pub(crate) fn has_room_for(&self, user: UserId) -> bool {
        RequestClass::Send.accepts(position(user), self.delay())
    }

    /// Whether the node has more requests than it can handle, so that credits should wait.
    pub(crate) fn is_in_peak(&self) -> bool {
        let (now, load) = (Instant::now(), self.0.lock());
        load.delay(now) >= PEAK_DELAY || load.grab_shed_at.is_some_and(|at| now - at < PEAK_HOLD)
    }

    /// Waits until a peak is over, but at most for `max_wait`.
    pub(crate) async fn wait_out_peak(&self, max_wait: Duration) {
        let deadline = Instant::now() + max_wait;
        while self.is_in_peak() && Instant::now() < deadline {
            tokio::time::sleep(SMOOTHING).await;
        }
    }

    /// The delay of the run queue.
    pub(crate) fn delay(&self) -> Duration {
        self.0.lock().delay(Instant::now())
    }

    /// The requests that are running, and those of each class that were shed since the start.
    pub(crate) fn counts(&self) -> (usize, [u64; RequestClass::NAMES.len()]) {
        let load = self.0.lock();
        (load.running, load.shed)
    }

    async fn probe(self) {
        // A new task runs next. After a yield it is behind all that are ready.
        tokio::task::yield_now().await;
        let (now, mut load) = (Instant::now(), self.0.lock());
        (load.average, load.probe) = (Some((load.delay(now), now)), None);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::RequestClass::{Grab, List, Money, Open, Send};
    use super::*;

    /// Lets the runtime run its tasks once in each `delay_ms` for a second, while `arrivals`
    /// requests arrive. Returns the percentage of users that each class then accepts.
    async fn accepted(shedder: &LoadShedder, delay_ms: u64, arrivals: u128) -> [usize; 5] {
        for _ in 0..1000 / delay_ms {
            (0..arrivals).for_each(|user| drop(shedder.check(Money, UserId(user))));
            advance(Duration::from_millis(delay_ms)).await;
            while shedder.0.lock().probe.is_some() {
                tokio::task::yield_now().await;
            }
            advance(PROBE_EVERY).await;
        }
        [Money, Open, Grab, Send, List].map(|class| {
            (0..10_000).filter(|user| shedder.check(class, UserId(*user)).is_ok()).count() / 100
        })
    }

    #[tokio::test(start_paused = true)]
    async fn classes_are_shed_in_order_and_return_within_a_second() {
        let shedder = LoadShedder::default();
        assert_eq!(accepted(&shedder, 2, 50).await, [100; 5]);
        let [money, open, grab, send, list] = accepted(&shedder, 22, 50).await;
        assert_eq!((money, open, list), (100, 100, 0));
        assert!((20..grab).contains(&send) && grab < 90, "{send} % of sends, {grab} % of grabs");
        assert_eq!(accepted(&shedder, 200, 50).await, [100, 0, 0, 0, 0]);
        assert_eq!(accepted(&shedder, 2, 50).await, [100; 5]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_delay_without_load_sheds_nothing() {
        assert_eq!(accepted(&LoadShedder::default(), 200, 5).await, [100; 5]);
    }

    #[test]
    fn running_requests_are_limited() {
        let shedder = LoadShedder::default();
        let first = shedder.begin(Money, 1).expect("there is room");
        assert!(shedder.begin(Money, 1).is_err());
        drop(first);
        assert!(shedder.begin(Money, 1).is_ok());
    }
}
