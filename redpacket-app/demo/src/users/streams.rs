//! The event streams that some phones hold open, as the page does while it shows a chat.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use redpacket_client::Id;
use tercet_cli::error::Error;
use tercet_cli::output;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::SimulatedUsers;
use crate::limits::{POLL_INTERVAL, READY_TIMEOUT};

/// The first and the longest pause before a stream is opened again, as in `web/js/api.js`.
const FIRST_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(4);

/// Streams that stay open until this is closed or dropped.
#[derive(Debug)]
pub struct EventStreams {
    tasks: JoinSet<()>,
    counts: Arc<StreamCounts>,
}

#[derive(Debug, Default)]
struct StreamCounts {
    /// Phones whose stream has been open.
    opened: AtomicUsize,
    events: AtomicU64,
}

impl EventStreams {
    /// Opens a stream for this percentage of the members of each chat.
    pub async fn open(users: &Arc<SimulatedUsers>, percent: usize) -> Result<Self, Error> {
        let counts = Arc::new(StreamCounts::default());
        let mut tasks = JoinSet::new();
        for chat in &users.chats {
            let count = (chat.members.len() * percent).div_ceil(100);
            for user in chat.members.iter().rev().take(count) {
                tasks.spawn(keep_open(Arc::clone(users), *user, chat.id, Arc::clone(&counts)));
            }
        }
        let wanted = tasks.len();
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            match counts.opened.load(Ordering::Relaxed) {
                opened if opened == wanted => break,
                opened if Instant::now() >= deadline => {
                    return Err(Error::Other(format!("only {opened} of {wanted} streams opened")));
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
        output::note(&format!("{wanted} of {} users hold an event stream", users.phones.len()));
        Ok(Self { tasks, counts })
    }

    /// Events that have arrived on all streams.
    pub fn events(&self) -> u64 {
        self.counts.events.load(Ordering::Relaxed)
    }

    /// Ends all streams.
    pub fn close(&mut self) {
        self.tasks.abort_all();
    }
}

/// Reads a phone's event stream, and opens it again whenever it ends.
async fn keep_open(users: Arc<SimulatedUsers>, user: Id, chat: Id, counts: Arc<StreamCounts>) {
    let phone = &users.phones[&user];
    let mut backoff = FIRST_BACKOFF;
    let mut was_open = false;
    loop {
        // The page treats an error as it treats the end of the stream.
        if let Ok(mut stream) = users.client(phone).events(&phone.session, Some(chat)).await {
            backoff = FIRST_BACKOFF;
            if !std::mem::replace(&mut was_open, true) {
                counts.opened.fetch_add(1, Ordering::Relaxed);
            }
            while stream.next().await.is_some() {
                counts.events.fetch_add(1, Ordering::Relaxed);
            }
        }
        sleep(backoff.mul_f64(rand::random_range(0.5..1.0))).await;
        backoff = MAX_BACKOFF.min(2 * backoff);
    }
}
