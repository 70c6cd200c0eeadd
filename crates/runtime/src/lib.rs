//! Tasks and sockets: the parts of tokio that a simulation replaces.
//!
//! A server starts its tasks and opens its sockets here. In production they are tokio's own.
//! With the feature `simulation`, code that runs in a simulated process gets simulated ones.
//!
//! Start a long-running task with [`spawn_restarting`].

// rustdoc does not get the flags of .cargo/config.toml.
#[cfg(all(feature = "simulation", not(any(tokio_unstable, doc, doctest))))]
compile_error!("the tests need `--cfg tokio_unstable`; unset RUSTFLAGS, or add that flag to it");

mod blocking;
mod client_threads;
mod fair_pool;
mod restart;
#[cfg(feature = "simulation")]
pub mod simulation;
mod tcp;

use tokio::task::JoinHandle;

pub use blocking::{is_simulated, run_blocking, run_in_background, run_in_place, run_on_thread};
pub use client_threads::ClientThreads;
pub use fair_pool::FairPool;
pub use restart::{needs_restart, panicked_tasks, run_restarting, spawn_restarting};
pub use tcp::{TcpListener, TcpStream};

/// As [`tokio::spawn`]. In a simulation the task pauses and ends with its process.
#[track_caller]
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    #[cfg(feature = "simulation")]
    if let Some(process) = simulation::Process::current() {
        return process.spawn(Box::pin(future));
    }
    tokio::spawn(future)
}
