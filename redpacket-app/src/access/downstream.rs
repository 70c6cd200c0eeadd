//! Load shedding for calls to a shard's leader.
//!
//! ```text
//!  node: limit known? ── level not accepted ──> rejected here, without a call
//!     └─ command with its level and the number of rejections ──> leader: load shedder
//!     <── reply with the leader's limit and retry-after times ──────────┘
//! ```
//!
//! Each shard has its own limit. A popular packet overloads only its own shard, and opens of
//! packets in other shards must not suffer. The node's admission control cannot do this, because it
//! sees only the requests that wait at the node. So the leader reports its limit with each reply,
//! and the calling node rejects excess requests itself. That saves a read and a round trip.
//! [`super::load_shedding`] explains levels and limits.
//!
//! Commands that move money have level 0 and are never rejected.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tercet_replica::AdmissionController;
use tokio::time::Instant;

use crate::access::load_shedding::{AdvertisedLimit, CLASSES, LoadShedder, RequestClass, class_of};
use crate::failure::Failure;
use crate::limits::ADVERTISED_LIMIT_LIFETIME;

/// Classes that may be shed: all except `Money`.
const SHED_CLASSES: usize = CLASSES - 1;

/// Level of a command that is never rejected, such as one that moves money.
pub(crate) const NEVER_SHED_LEVEL: u32 = 0;
/// Level of a command for which no client waits. It shares a log entry with other commands. It is
/// never rejected either.
pub(crate) const BACKGROUND_LEVEL: u32 = 1;

/// Load shedding state for one shard. It has two uses: as a caller, this node checks requests
/// against the leader's last report; as the leader, it decides which commands are accepted.
pub(crate) struct Downstream {
    started: Instant,
    /// The leader's last report, and its time.
    advertised: Mutex<Option<(AdvertisedLimit, Instant)>>,
    /// Requests rejected here and not yet reported to the leader, by class.
    unreported: [AtomicU32; SHED_CLASSES],
    /// Number of requests that this node has rejected since it started.
    shed: AtomicU32,
    /// Used while this node is the leader.
    shedder: Mutex<LoadShedder>,
}

impl Downstream {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            started: now,
            advertised: Mutex::default(),
            unreported: Default::default(),
            shed: AtomicU32::new(0),
            shedder: Mutex::default(),
        }
    }

    /// Checks this level against the leader's last report. Errors: `Busy`.
    pub(crate) fn check(&self, level: u32, now: Instant) -> Result<(), Failure> {
        let Some((advertised, reported_at)) = *self.advertised.lock() else { return Ok(()) };
        let is_expired = now.saturating_duration_since(reported_at) >= ADVERTISED_LIMIT_LIFETIME;
        if level < advertised.limit || is_expired {
            return Ok(());
        }
        // `unreported` has no entry for class 0, `Money`.
        let class = class_of(level).checked_sub(1);
        if let Some(unreported) = class.and_then(|class| self.unreported.get(class)) {
            unreported.fetch_add(1, Ordering::Relaxed);
        }
        self.shed.fetch_add(1, Ordering::Relaxed);
        Err(Failure::Busy { after_ms: advertised.retry_after_ms(level) })
    }

    /// The metadata that is sent to the leader with a command: four u16 values. The lowest is the
    /// command's level. The other three count the requests that were rejected here and not reported
    /// yet, one for each class except `Money`.
    pub(crate) fn request_metadata(&self, level: u32) -> u64 {
        let counts = self.unreported.iter().rev().fold(0, |packed, unreported| {
            // Take at most `u16::MAX` from the counter. The rest is reported with the next command.
            let count = unreported.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |count| {
                Some(count.saturating_sub(u32::from(u16::MAX)))
            });
            (packed << 16) | u64::from(count.unwrap_or(0).min(u32::from(u16::MAX)))
        });
        (counts << 16) | u64::from(u16::try_from(level).unwrap_or(u16::MAX))
    }

    /// Stores the limit that the leader has reported with a reply.
    pub(crate) fn record_report(&self, load_hint: u64, now: Instant) {
        if let Some(advertised) = AdvertisedLimit::decode(load_hint) {
            *self.advertised.lock() = Some((advertised, now));
        }
    }

    /// Retry-after time of a request that the leader has rejected with this report, in
    /// milliseconds.
    pub(crate) fn retry_after_ms(load_hint: u64, level: u32) -> u64 {
        AdvertisedLimit::decode(load_hint)
            .unwrap_or_else(|| LoadShedder::default().advertised_limit())
            .retry_after_ms(level)
    }

    /// Requests rejected here since the start, without a call to the leader.
    pub(crate) fn shed(&self) -> u32 {
        self.shed.load(Ordering::Relaxed)
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

impl AdmissionController for Downstream {
    fn admit(&self, metadata: u64) -> bool {
        // `request_metadata` describes the layout.
        let [low, high, counts @ ..] = metadata.to_le_bytes();
        let mut shedder = self.shedder.lock();
        for (class, count) in (RequestClass::Open as usize..).zip(counts.chunks(2)) {
            let count = count.iter().rev().fold(0, |count, byte| (count << 8) | u32::from(*byte));
            if count > 0 {
                shedder.record_shed(class, count);
            }
        }
        shedder.admit(u32::from(u16::from_le_bytes([low, high])), self.now_ms())
    }

    fn is_background(&self, metadata: u64) -> bool {
        let [low, high, ..] = metadata.to_le_bytes();
        u32::from(u16::from_le_bytes([low, high])) == BACKGROUND_LEVEL
    }

    fn record_wait(&self, delay: Duration) {
        let delay_us = u64::try_from(delay.as_micros()).unwrap_or(u64::MAX);
        self.shedder.lock().record_delay(delay_us, self.now_ms());
    }

    fn load_hint(&self) -> u64 {
        self.shedder.lock().advertised_limit().encode()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::load_shedding::level;

    /// The level with the highest priority in a class. Each class has 128 levels.
    const fn first_level(class: RequestClass) -> u32 {
        class as u32 * 128
    }

    /// A leader that has been overloaded by opens for a while.
    fn overloaded_leader() -> Downstream {
        let leader = Downstream::new(Instant::now());
        for _ in 0..3 {
            for user in 0..2000 {
                leader.admit(u64::from(level(RequestClass::Open, user, 0)));
            }
            for _ in 0..2000 {
                leader.record_wait(Duration::from_millis(500));
            }
        }
        leader
    }

    #[test]
    fn caller_rejects_what_the_leader_would_reject_and_reports_the_number() {
        let (leader, now) = (overloaded_leader(), Instant::now());
        let caller = Downstream::new(now);
        let last_open_level = first_level(RequestClass::Grab) - 1;
        assert_eq!(caller.check(last_open_level, now), Ok(()), "no report yet");
        caller.record_report(leader.load_hint(), now);
        assert!(!leader.admit(u64::from(last_open_level)));
        assert!(matches!(
            caller.check(last_open_level, now),
            Err(Failure::Busy { after_ms }) if after_ms >= 1000
        ));
        assert!(caller.check(first_level(RequestClass::List), now).is_err());
        for level in [0, first_level(RequestClass::Money), first_level(RequestClass::Open) - 1] {
            assert_eq!(caller.check(level, now), Ok(()), "money always passes: {level}");
        }
        assert_eq!(caller.shed(), 2);
        let metadata = caller.request_metadata(130);
        // The metadata has four 16-bit fields: the level, then the rejected opens, grabs and lists.
        assert_eq!(metadata, 130 | (1 << 16) | (1 << 48), "one open and one list were rejected");
        assert_eq!(caller.request_metadata(130), 130, "each rejection is reported only once");
        assert_eq!(
            caller.check(last_open_level, now + ADVERTISED_LIMIT_LIFETIME),
            Ok(()),
            "an old report expires"
        );
        caller.record_report(0, now);
        assert!(caller.check(last_open_level, now).is_err(), "an empty report changes nothing");
    }

    #[test]
    fn background_commands_are_recognized_and_never_rejected() {
        let (leader, caller) = (overloaded_leader(), Downstream::new(Instant::now()));
        let list_level = first_level(RequestClass::List) + BACKGROUND_LEVEL;
        for level in [0, BACKGROUND_LEVEL, first_level(RequestClass::Open), list_level] {
            let metadata = caller.request_metadata(level);
            assert_eq!(leader.is_background(metadata), level == BACKGROUND_LEVEL, "{level}");
        }
        let with_counts = u64::from(BACKGROUND_LEVEL) | (7 << 16);
        assert!(leader.is_background(with_counts) && leader.admit(with_counts));
    }

    #[test]
    fn report_is_decoded_as_it_was_encoded() {
        let report = overloaded_leader().shedder.lock().advertised_limit();
        assert_eq!(AdvertisedLimit::decode(report.encode()), Some(report));
        let unrestricted = LoadShedder::default().advertised_limit();
        assert_eq!(
            (unrestricted.limit, AdvertisedLimit::decode(unrestricted.encode())),
            (512, Some(unrestricted))
        );
        // A valid limit is between 128 (only money requests pass) and 512 (all requests pass).
        for invalid in [0, 1, 127, 513, u64::MAX] {
            assert_eq!(AdvertisedLimit::decode(invalid), None, "{invalid}");
        }
    }
}
