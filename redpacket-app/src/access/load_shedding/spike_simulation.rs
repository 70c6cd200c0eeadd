//! Simulates the spike at midnight on New Year's Eve: all clients send a *grab* (a check for a free
//! share) at once, and the node can serve only a few.
//!
//! ```text
//!  client, unless it must wait longer ─> capacity left? ─yes─> accepted
//!                                           └─no─> rejected, with a retry-after time in whole seconds
//! ```
//!
//! Rejecting a request costs the node time too, so a client should be rejected once and not again
//! and again. The simulation advances by a millisecond at a time, and uses no clock or randomness.
//! The rates are a third of those that were measured with three nodes.

use super::*;

const CLIENTS: u64 = 6_667;
/// Grabs per millisecond after midnight.
const SPIKE_PER_MS: u64 = 8;
/// Interval between grabs before midnight.
const BASE_LOAD_EVERY_MS: u64 = 4;
/// The node accepts one grab in this many milliseconds.
const CAPACITY_EVERY_MS: u64 = 3;
/// Unused capacity accumulates up to this, as in a token bucket.
const MAX_SAVED_CAPACITY_MS: u64 = 10 * CAPACITY_EVERY_MS;
/// The simulated time of midnight.
const SPIKE_MS: u64 = 5_000;

/// Simulates until `after_spike_ms` after midnight, and returns the number of rejections.
fn rejections(after_spike_ms: u64) -> u64 {
    let (mut shedder, mut saved_capacity_ms, mut rejections) =
        (LoadShedder::default(), MAX_SAVED_CAPACITY_MS, 0);
    // When each client may retry.
    let mut retry_times = vec![0; usize::try_from(CLIENTS).expect("it fits")];
    for now_ms in 0..SPIKE_MS + after_spike_ms {
        saved_capacity_ms = (saved_capacity_ms + 1).min(MAX_SAVED_CAPACITY_MS);
        let is_spike = now_ms >= SPIKE_MS;
        let arrivals = if is_spike {
            SPIKE_PER_MS
        } else {
            u64::from(now_ms.is_multiple_of(BASE_LOAD_EVERY_MS))
        };
        for nth in 0..arrivals {
            let client = mix(now_ms * SPIKE_PER_MS + nth) % CLIENTS;
            let retry_ms = &mut retry_times[usize::try_from(client).expect("it fits")];
            if now_ms < *retry_ms {
                continue;
            }
            let level = level(RequestClass::Grab, u128::from(client), 0);
            let max_limit = if saved_capacity_ms >= CAPACITY_EVERY_MS {
                LEVELS
            } else {
                RequestClass::Grab as u32 * USER_LEVELS
            };
            if shedder.admit_below(max_limit, level, now_ms) {
                saved_capacity_ms -= CAPACITY_EVERY_MS;
                shedder.record_delay(0, now_ms);
            } else {
                *retry_ms = now_ms + shedder.retry_after_ms(level).div_ceil(1000) * 1000;
                rejections += 1;
            }
        }
    }
    rejections
}

#[test]
fn client_is_rejected_about_once_at_midnight() {
    assert_eq!(rejections(0), 0, "before midnight nothing is rejected");
    let (in_five_seconds, in_a_minute) = (rejections(5_000), rejections(60_000));
    assert!(
        in_five_seconds * 10 <= CLIENTS * 13,
        "{in_five_seconds} rejections of {CLIENTS} clients in the first seconds"
    );
    assert!(
        in_a_minute <= CLIENTS * 5,
        "{in_a_minute} rejections of {CLIENTS} clients in a minute"
    );
}
