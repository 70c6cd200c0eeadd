//! Limits the entries in flight, and pauses writes.
//!
//! The proposer needs a slot for each entry that it has proposed and that has no reply yet. A write
//! pause takes all slots, so that no new entry can be proposed.
//!
//! Shards that are paused at the same time can be exported at one instant, and the replicas of a
//! paused shard can be compared at one index. Commands wait in the proposer meanwhile, and none is
//! refused.
//!
//! A pause ends at its deadline at the latest, and a new leader ignores it. So the caller must
//! compare the shard's index before and after.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

use super::errors::ShardError;
use crate::limits::MAX_ENTRIES_IN_FLIGHT;

/// One slot for each entry that may be in flight.
#[derive(Clone)]
pub(super) struct InFlightSlots {
    free: Arc<Semaphore>,
    state: Arc<Mutex<WritePause>>,
}

struct WritePause {
    /// Counts the pauses, so that the deadline of an earlier one does not end this one.
    number: u64,
    /// All slots, while writes are paused.
    permits: Option<OwnedSemaphorePermit>,
}

impl Default for InFlightSlots {
    fn default() -> Self {
        let state = WritePause { number: 0, permits: None };
        Self {
            free: Arc::new(Semaphore::new(MAX_ENTRIES_IN_FLIGHT)),
            state: Arc::new(Mutex::new(state)),
        }
    }
}

impl InFlightSlots {
    /// Waits for a free slot. Returns `None` if the shard is closed.
    pub(super) async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.free).acquire_owned().await.ok()
    }

    /// Waits until no entry is in flight, and pauses writes. `at_most` limits both the wait and the
    /// pause. Fails with `Busy` if entries are still in flight after that time.
    pub(super) async fn pause(&self, at_most: Duration) -> Result<(), ShardError> {
        let slot_count = u32::try_from(MAX_ENTRIES_IN_FLIGHT).unwrap_or(u32::MAX);
        let permits = timeout(at_most, Arc::clone(&self.free).acquire_many_owned(slot_count)).await;
        let Ok(Ok(permits)) = permits else { return Err(ShardError::Busy) };

        let number = {
            let mut state = self.state.lock();
            state.number += 1;
            state.permits = Some(permits);
            state.number
        };

        let slots = self.clone();
        // The caller may never resume.
        tercet_runtime::spawn(async move {
            sleep(at_most).await;
            if slots.state.lock().number == number {
                slots.resume();
            }
        });
        Ok(())
    }

    /// Ends the pause, if there is one.
    pub(super) fn resume(&self) {
        self.state.lock().permits = None;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pause_waits_for_entries_in_flight_and_ends_at_its_deadline() {
        let slots = InFlightSlots::default();
        let in_flight = slots.acquire().await.expect("a slot is free");
        assert!(slots.pause(Duration::from_secs(1)).await.is_err(), "an entry is in flight");
        drop(in_flight);
        slots.pause(Duration::from_secs(1)).await.expect("no entry is in flight");
        let started = Instant::now();
        let next = slots.acquire().await.expect("writes resume");
        assert_eq!(started.elapsed(), Duration::from_secs(1), "at the deadline");
        drop(next);
    }

    #[tokio::test(start_paused = true)]
    async fn deadline_of_an_earlier_pause_does_not_end_a_later_one() {
        let slots = InFlightSlots::default();
        slots.pause(Duration::from_secs(1)).await.expect("no entry is in flight");
        slots.resume();
        sleep(Duration::from_millis(900)).await;
        slots.pause(Duration::from_secs(1)).await.expect("no entry is in flight");
        let started = Instant::now();
        drop(slots.acquire().await.expect("writes resume"));
        assert_eq!(started.elapsed(), Duration::from_secs(1));
    }
}
