//! Threads for computations that clients cause, such as filters and signatures.
//!
//! They are separate from tokio's threads for blocking work, which storage needs. Each party is
//! charged for the time that its jobs take, and the party with the least charge is next. Source:
//! start-time fair queuing (Goyal, Vin and Cheng, 1996).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::oneshot;

type Job = Box<dyn FnOnce() + Send>;

/// A fixed number of threads, of which one party uses at most half.
pub struct FairPool {
    shared: Arc<Shared>,
    threads: usize,
    /// The threads start with the first job.
    started: Once,
}

struct Shared {
    jobs: Mutex<Jobs>,
    has_work: Condvar,
}

#[derive(Default)]
struct Jobs {
    /// A party is forgotten when it has no job, and the others have caught up with its charge.
    parties: BTreeMap<String, Party>,
    /// The parties that may start a job, by their charge.
    runnable: BTreeSet<(Duration, String)>,
    /// The parties without a job, by their charge.
    idle: BTreeSet<(Duration, String)>,
    /// The threads that one party may use.
    max_running: usize,
    /// The charge of the party whose job has started last. A new party begins with it.
    virtual_time: Duration,
    is_closed: bool,
}

#[derive(Default)]
struct Party {
    waiting: VecDeque<Job>,
    running: usize,
    charge: Duration,
}

impl FairPool {
    /// A pool with this many threads, but at least two.
    #[must_use]
    pub fn new(threads: usize) -> Self {
        let threads = threads.max(2);
        let jobs = Mutex::new(Jobs { max_running: threads / 2, ..Jobs::default() });
        let shared = Arc::new(Shared { jobs, has_work: Condvar::new() });
        Self { shared, threads, started: Once::new() }
    }

    /// Runs `work` for a party. Returns `None` if it panics. If the future is dropped before `work`
    /// has begun, it never begins.
    pub async fn run<T: Send + 'static>(
        &self,
        party: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        // In a simulation the work runs inline, as in `run_blocking`.
        if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
            return Some(work());
        }

        let (sender, result) = oneshot::channel();
        self.push(
            party,
            Box::new(move || {
                if !sender.is_closed() {
                    let _ = sender.send(work());
                }
            }),
        );
        result.await.ok()
    }

    /// The number of a party's jobs that have not begun, including those whose futures were
    /// dropped.
    #[must_use]
    pub fn waiting(&self, party: &str) -> usize {
        self.shared.jobs.lock().parties.get(party).map_or(0, |party| party.waiting.len())
    }

    fn push(&self, party: &str, job: Job) {
        self.started.call_once(|| {
            for _ in 0..self.threads {
                let shared = Arc::clone(&self.shared);
                let builder = std::thread::Builder::new().name("client-work".to_owned());
                builder.spawn(move || shared.work()).expect("a thread can be started");
            }
        });

        self.shared.jobs.lock().add(party, job);
        self.shared.has_work.notify_one();
    }
}

impl Drop for FairPool {
    fn drop(&mut self) {
        self.shared.jobs.lock().is_closed = true;
        self.shared.has_work.notify_all();
    }
}

impl Shared {
    fn work(&self) {
        let mut jobs = self.jobs.lock();
        while !jobs.is_closed {
            let Some((party, job)) = jobs.start_next() else {
                self.has_work.wait(&mut jobs);
                continue;
            };

            let began = Instant::now();
            // The panic hook has reported a panic, and the caller gets `None`.
            let _ = MutexGuard::unlocked(&mut jobs, || catch_unwind(AssertUnwindSafe(job)));
            jobs.finish(&party, began.elapsed());
        }
    }
}

impl Jobs {
    fn add(&mut self, name: &str, job: Job) {
        let virtual_time = self.virtual_time;
        self.change(name, |party| {
            party.charge = party.charge.max(virtual_time);
            party.waiting.push_back(job);
        });
    }

    fn start_next(&mut self) -> Option<(String, Job)> {
        let (charge, name) = self.runnable.first()?.clone();
        self.virtual_time = self.virtual_time.max(charge);
        let job = self.change(&name, |party| {
            party.running += 1;
            party.waiting.pop_front()
        });
        Some((name, job?))
    }

    fn finish(&mut self, name: &str, took: Duration) {
        self.change(name, |party| {
            party.running -= 1;
            party.charge += took;
        });

        // Forget idle parties once their charge no longer matters: the others have caught up with
        // it, or nobody has a job.
        let is_contended = self.idle.len() < self.parties.len();
        while self
            .idle
            .first()
            .is_some_and(|(charge, _)| !is_contended || *charge <= self.virtual_time)
            && let Some((_, name)) = self.idle.pop_first()
        {
            self.parties.remove(&name);
        }
    }

    /// Changes a party, and keeps the two indexes up to date.
    fn change<T>(&mut self, name: &str, change: impl FnOnce(&mut Party) -> T) -> T {
        let party = self.parties.entry(name.to_owned()).or_default();
        let mut key = (party.charge, name.to_owned());
        self.runnable.remove(&key);
        self.idle.remove(&key);

        let result = change(party);

        key.0 = party.charge;
        if party.waiting.is_empty() && party.running == 0 {
            self.idle.insert(key);
        } else if !party.waiting.is_empty() && party.running < self.max_running {
            self.runnable.insert(key);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn parties_get_equal_time_whatever_their_jobs_cost() {
        let costs = BTreeMap::from([("costly", 100), ("cheap", 1)]);
        let mut jobs = Jobs { max_running: 1, ..Jobs::default() };
        for name in costs.keys().cycle().take(2_000) {
            jobs.add(name, Box::new(|| ()));
        }
        let mut served: BTreeMap<String, u32> = BTreeMap::new();
        for _ in 0..505 {
            let (name, _) = jobs.start_next().expect("there are jobs");
            jobs.finish(&name, Duration::from_millis(costs[name.as_str()]));
            *served.entry(name).or_default() += 1;
        }
        assert_eq!([served["costly"], served["cheap"]], [5, 500]);
        while let Some((name, _)) = jobs.start_next() {
            jobs.finish(&name, Duration::from_millis(1));
        }
        assert!(jobs.parties.is_empty());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_party_whose_jobs_hang_leaves_a_thread_to_the_others() {
        let pool = FairPool::new(2);
        let mut releases = Vec::new();
        for _ in 0..10 {
            let (release, released) = mpsc::channel::<()>();
            releases.push(release);
            pool.push("hanging", Box::new(move || released.recv().unwrap_or_default()));
        }
        let job = tokio::time::timeout(Duration::from_secs(30), pool.run("other", || 7));
        assert_eq!(job.await, Ok(Some(7)));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_panic_ends_only_its_job() {
        let pool = FairPool::new(2);
        for _ in 0..3 {
            assert_eq!(pool.run("party", || panic!("on purpose")).await, None::<()>);
        }
        assert_eq!(pool.run("party", || 7).await, Some(7));
    }
}
