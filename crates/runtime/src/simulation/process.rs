//! Simulated hosts and their processes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

use parking_lot::Mutex;
use tokio::task::{AbortHandle, Id, JoinHandle};

use super::network::Network;
use super::socket::Endpoint;

thread_local! {
    /// The process of the code that runs now.
    static CURRENT: RefCell<Option<Process>> = const { RefCell::new(None) };
    /// The clock offset of its host. It can be read at any time, also while `CURRENT` changes.
    static CLOCK_OFFSET_MS: Cell<i64> = const { Cell::new(0) };
    static OWNERS: RefCell<BTreeMap<Id, Process>> = const { RefCell::new(BTreeMap::new()) };
}

/// How far the wall clock of the current process is ahead of the true time.
#[must_use]
pub fn wall_clock_offset_ms() -> i64 {
    CLOCK_OFFSET_MS.get()
}

fn replace_current(process: Option<Process>) -> Option<Process> {
    CLOCK_OFFSET_MS.set(process.as_ref().map_or(0, |process| process.host().clock_offset_ms()));
    CURRENT.replace(process)
}

/// Runs `work` as a part of the simulated hardware. Its allocations are not attributed to any
/// process.
pub fn outside_process<T>(work: impl FnOnce() -> T) -> T {
    let caller = replace_current(None);
    let result = work();
    replace_current(caller);
    result
}

/// Records that the current process has started a task.
pub(super) fn adopt_task(task: Id) {
    if let Some(process) = Process::current() {
        OWNERS.with_borrow_mut(|owners| owners.insert(task, process));
    }
}

pub(super) fn enter_task(task: Id) {
    replace_current(OWNERS.with_borrow(|owners| owners.get(&task).cloned()));
}

pub(super) fn leave_task() {
    replace_current(None);
}

pub(super) fn forget_task(task: Id) {
    OWNERS.with_borrow_mut(|owners| owners.remove(&task));
}

/// A machine on a [`Network`]. Clones are the same machine.
#[derive(Clone, Debug)]
pub struct Host {
    network: Network,
    address: IpAddr,
    clock_offset_ms: Arc<AtomicI64>,
}

impl Host {
    /// A machine with a correct clock.
    #[must_use]
    pub fn new(network: &Network, address: IpAddr) -> Self {
        Self { network: network.clone(), address, clock_offset_ms: Arc::default() }
    }

    /// Its address on the network.
    #[must_use]
    pub const fn address(&self) -> IpAddr {
        self.address
    }

    /// How far its wall clock is ahead of the true time.
    #[must_use]
    pub fn clock_offset_ms(&self) -> i64 {
        self.clock_offset_ms.load(Ordering::Relaxed)
    }

    /// Steps its wall clock. The monotonic clock is not affected.
    pub fn set_clock_offset_ms(&self, offset_ms: i64) {
        self.clock_offset_ms.store(offset_ms, Ordering::Relaxed);
    }

    /// Starts a process without tasks. A host that had lost its power runs again.
    #[must_use]
    pub fn start_process(&self) -> Process {
        self.network.set_powered(self.address, true);
        Process(Arc::new(ProcessInner { host: self.clone(), state: Mutex::default() }))
    }

    pub(super) const fn network(&self) -> &Network {
        &self.network
    }
}

/// Tasks and sockets that pause and end together. Clones are the same process.
#[derive(Clone, Debug)]
pub struct Process(Arc<ProcessInner>);

#[derive(Debug)]
struct ProcessInner {
    host: Host,
    state: Mutex<ProcessState>,
}

#[derive(Debug, Default)]
struct ProcessState {
    is_paused: bool,
    has_ended: bool,
    /// The tasks that wait for the end of a pause.
    waiting: Vec<Waker>,
    tasks: Vec<AbortHandle>,
    sockets: Vec<Weak<Endpoint>>,
}

impl Process {
    /// The process of the code that runs now, if that is simulated.
    #[must_use]
    pub fn current() -> Option<Self> {
        CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
    }

    /// The machine that it runs on.
    #[must_use]
    pub fn host(&self) -> &Host {
        &self.0.host
    }

    /// Whether it was killed, or has lost its power.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.0.state.lock().has_ended
    }

    /// Runs a future as a task of this process.
    pub fn run<T: 'static>(&self, future: impl Future<Output = T> + 'static) -> JoinHandle<T> {
        let process = self.clone();
        let mut future = Box::pin(future);
        // tokio calls no hooks for a local task.
        let task = tokio::task::spawn_local(poll_fn(move |context| {
            ready!(process.poll_running(context));
            let caller = replace_current(Some(process.clone()));
            let result = future.as_mut().poll(context);
            replace_current(caller);
            result
        }));
        self.add_task(task.abort_handle());
        task
    }

    /// Starts a task of the current process, which is `self`.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        mut future: Pin<Box<dyn Future<Output = T> + Send>>,
    ) -> JoinHandle<T> {
        let process = self.clone();
        let task = tokio::spawn(poll_fn(move |context| {
            ready!(process.poll_running(context));
            future.as_mut().poll(context)
        }));
        self.add_task(task.abort_handle());
        task
    }

    fn add_task(&self, task: AbortHandle) {
        let mut state = self.0.state.lock();
        if state.has_ended {
            return task.abort();
        }

        // Prune only when the list would have to grow, so that the average cost is constant.
        if state.tasks.len() == state.tasks.capacity() {
            state.tasks.retain(|task| !task.is_finished());
        }
        state.tasks.push(task);
    }

    pub(super) fn add_socket(&self, socket: &Arc<Endpoint>) {
        let mut state = self.0.state.lock();
        if state.has_ended {
            return socket.close();
        }

        if state.sockets.len() == state.sockets.capacity() {
            state.sockets.retain(|socket| socket.strong_count() > 0);
        }
        state.sockets.push(Arc::downgrade(socket));
    }

    /// Is pending while the process is paused.
    pub(super) fn poll_running(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.0.state.lock();
        if !state.is_paused {
            return Poll::Ready(());
        }
        state.waiting.push(context.waker().clone());
        Poll::Pending
    }

    /// Pauses or continues the process, as SIGSTOP and SIGCONT do. Its host still accepts
    /// connections and bytes for it, and its clocks go on.
    pub fn set_paused(&self, is_paused: bool) {
        let mut state = self.0.state.lock();
        state.is_paused = is_paused;
        if !is_paused {
            state.waiting.drain(..).for_each(Waker::wake);
        }
    }

    /// Ends the process at once. Its host closes its connections.
    pub fn kill(&self) {
        self.end(Endpoint::close);
    }

    /// Ends the process and its host. Its connections are not closed, so its peers can only time
    /// out.
    pub fn cut_power(&self) {
        self.host().network().set_powered(self.host().address(), false);
        self.end(Endpoint::lose);
    }

    /// Aborts the tasks and ends the sockets. Tasks that libraries have started are not known here.
    /// They end when their sockets fail.
    fn end(&self, end_socket: fn(&Endpoint)) {
        let ended = ProcessState { has_ended: true, ..ProcessState::default() };
        let state = std::mem::replace(&mut *self.0.state.lock(), ended);

        for socket in state.sockets.iter().filter_map(Weak::upgrade) {
            end_socket(&socket);
        }
        state.tasks.iter().for_each(AbortHandle::abort);
        state.waiting.into_iter().for_each(Waker::wake);
    }
}
