//! The clocks and the random numbers of a simulated thread.
//!
//! This program defines two functions of the C library itself. So all code gets the simulated time
//! and seeded numbers, including libraries such as h2, and the hash maps of the standard library.
//! Other threads get those of the kernel.
#![expect(unsafe_code, reason = "replaces functions of the C library")]

use std::cell::{Cell, RefCell};
use std::time::Duration;

use libc::{c_int, c_uint, c_void, clockid_t, size_t, ssize_t, timespec};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tercet_runtime::simulation::wall_clock_offset_ms;
use tokio::time::Instant;

/// The true time at the start of a run, since the Unix epoch: in January 2027.
pub(crate) const WALL_TIME_AT_START: Duration = Duration::from_secs(1_800_000_000);
const UPTIME_AT_START: Duration = Duration::from_secs(1_000_000);

thread_local! {
    static RNG: RefCell<Option<StdRng>> = const { RefCell::new(None) };
    /// The last reading of the simulated time. It is `None` on other threads.
    static ELAPSED: Cell<Option<Duration>> = const { Cell::new(None) };
    /// It is `None` while no runtime runs, and while tokio's clock is read.
    static STARTED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Seeds this thread's random numbers, and stops its clocks until [`start_clocks`].
pub(crate) fn simulate_thread(seed: u64) {
    RNG.set(Some(StdRng::seed_from_u64(seed)));
    ELAPSED.set(Some(Duration::ZERO));
}

/// From now on this thread's clocks follow that of its tokio runtime.
pub(crate) fn start_clocks() {
    STARTED_AT.set(Some(Instant::now()));
}

/// The simulated time since the start of the run.
pub(crate) fn now() -> Duration {
    elapsed().expect("the thread is simulated")
}

fn elapsed() -> Option<Duration> {
    // Outside of its runtime tokio reads the system's clock, which leads here again.
    if let Some(started_at) = STARTED_AT.take() {
        ELAPSED.set(Some(started_at.elapsed()));
        STARTED_AT.set(Some(started_at));
    }
    ELAPSED.get()
}

fn simulated_time(clock: clockid_t) -> Option<Duration> {
    match clock {
        libc::CLOCK_MONOTONIC => Some(UPTIME_AT_START + elapsed()?),
        libc::CLOCK_REALTIME => {
            let true_time = WALL_TIME_AT_START + elapsed()?;
            let offset_ms = wall_clock_offset_ms();
            let offset = Duration::from_millis(offset_ms.unsigned_abs());
            Some(if offset_ms < 0 { true_time - offset } else { true_time + offset })
        }
        _ => None,
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let Some(reading) = simulated_time(clock) else {
        // SAFETY: the system call has the contract of this function.
        let result = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) };
        return if result < 0 { -1 } else { 0 };
    };
    let reading = timespec {
        tv_sec: reading.as_secs().cast_signed(),
        tv_nsec: reading.subsec_nanos().into(),
    };
    // SAFETY: the caller passes a pointer that can be written.
    unsafe { time.write(reading) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: size_t, flags: c_uint) -> ssize_t {
    let seeded_bytes = RNG.try_with(|rng| {
        let mut bytes = vec![0; length];
        rng.borrow_mut().as_mut()?.fill_bytes(&mut bytes);
        Some(bytes)
    });
    let Ok(Some(bytes)) = seeded_bytes else {
        // SAFETY: the system call has the contract of this function.
        let result = unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) };
        return ssize_t::try_from(result).unwrap_or(-1);
    };
    // SAFETY: the caller passes `length` bytes that can be written.
    unsafe { buffer.cast::<u8>().copy_from_nonoverlapping(bytes.as_ptr(), length) };
    length.cast_signed()
}

#[test]
fn the_standard_library_and_rand_follow_the_simulation() {
    use std::hash::{BuildHasher as _, RandomState};
    use std::time::SystemTime;

    let observe = |seed| {
        super::thread::simulate(seed, async || {
            let began = std::time::Instant::now();
            tokio::time::sleep(Duration::from_secs(3_600)).await;
            assert_eq!(began.elapsed(), Duration::from_secs(3_600));
            assert_eq!(std::time::Instant::now(), Instant::now().into_std());
            assert_eq!(SystemTime::UNIX_EPOCH.elapsed().ok(), Some(WALL_TIME_AT_START + now()));
            [rand::random::<u64>(), RandomState::new().hash_one(0)]
        })
    };
    assert_eq!(observe(1), observe(1));
    assert!(observe(1).iter().zip(observe(2)).all(|(first, second)| *first != second));
}
