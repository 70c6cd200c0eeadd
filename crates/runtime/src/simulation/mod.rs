//! Hosts, processes and a network in one thread, with simulated time.
//!
//! ```text
//!  Network ─┬─ Host 127.0.0.1: a wall clock ── Process: tasks and sockets
//!           └─ Host 127.0.0.2 …
//! ```
//!
//! All processes share one tokio runtime. Its time jumps to the next timer, and its scheduler
//! follows a seed. Each task belongs to the process that started it, also if a library did.

mod network;
mod process;
mod socket;

use tokio::runtime::{Builder, RngSeed};
use tokio::task::LocalSet;

pub use network::{LinkEffect, LinkFault, Network, Packets};
pub use process::{Host, Process, outside_process, wall_clock_offset_ms};
pub(crate) use socket::{SimulatedListener, SimulatedStream};

/// Runs a future in simulated time, on this thread. It belongs to no process.
pub fn run<T>(seed: u64, future: impl Future<Output = T>) -> T {
    let runtime = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(RngSeed::from_bytes(&seed.to_be_bytes()))
        .on_task_spawn(|task| process::adopt_task(task.id()))
        .on_before_task_poll(|task| process::enter_task(task.id()))
        .on_after_task_poll(|_| process::leave_task())
        .on_task_terminate(|task| process::forget_task(task.id()))
        .build()
        .expect("a runtime without threads and IO starts");
    LocalSet::new().block_on(&runtime, future)
}

#[cfg(test)]
mod tests;
