//! The thread of one run: its clocks, its random numbers, its log, and the panics of its tasks.

use std::cell::RefCell;
use std::fmt;
use std::sync::Once;

use tercet_runtime::simulation::{self, Process};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;

use super::system_calls::{now, simulate_thread, start_clocks};

thread_local! {
    /// It is `None` on other threads.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Runs `run` on a new thread, so that it shares no thread-local state with an earlier run.
pub(crate) fn simulate<T: Send>(seed: u64, run: impl AsyncFnOnce() -> T + Send) -> T {
    static SET_UP: Once = Once::new();
    SET_UP.call_once(|| {
        record_panics();
        start_log();
    });
    let run_here = move || {
        // Simulated time can wait. The real clusters of other tests cannot, so they get the
        // processors first.
        let _ = rustix::process::nice(10);
        simulate_thread(seed);
        PANICS.set(Some(Vec::new()));
        simulation::run(seed, async move {
            start_clocks();
            run().await
        })
    };
    // An unoptimised build has large frames.
    let thread = std::thread::Builder::new().stack_size(16 * 1024 * 1024);
    std::thread::scope(|scope| {
        let thread = thread.spawn_scoped(scope, run_here).expect("a thread starts");
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// The messages of the panics on this thread since the last call. tokio catches those of tasks.
pub(crate) fn take_panics() -> Vec<String> {
    PANICS.replace(Some(Vec::new())).unwrap_or_default()
}

fn record_panics() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        // This fails while the thread ends, when nobody would read the message.
        let _ = PANICS.try_with(|panics| {
            if let Some(panics) = &mut *panics.borrow_mut() {
                panics.push(panic.to_string().replace('\n', " "));
            }
        });
        print(panic);
    }));
}

fn start_log() {
    let Ok(filter) = EnvFilter::try_from_env("TERCET_LOG") else { return };
    let timer: fn(&mut Writer<'_>) -> fmt::Result = write_time_and_host;
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_timer(timer);
    log.with_ansi(false).with_writer(std::io::stderr).init();
}

fn write_time_and_host(writer: &mut Writer<'_>) -> fmt::Result {
    let host = Process::current().map(|process| process.host().address().to_string());
    write!(writer, "{:>6} ms {:<9}", now().as_millis(), host.unwrap_or_default())
}
