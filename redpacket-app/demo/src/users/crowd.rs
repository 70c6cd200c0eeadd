//! New Year's Eve: people who watch a chat, tap each packet that they see, and now and then send
//! one.
//!
//! A person whose packet waits in the server's line goes on tapping, as the real page allows.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use redpacket_client::Id;
use redpacket_client::phone::{NewPacket, PhoneClient, PhoneError};
use tokio::sync::RwLock;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{SimulatedPage, SimulatedUsers};

/// People who are added open the page within this time.
const ARRIVAL_TIME: Duration = Duration::from_secs(3);
/// From a packet's appearance to the tap. Units: milliseconds.
const REACTION_MS: RangeInclusive<u64> = 300..=1500;
/// How long a person looks at a share.
const READING_TIME: Duration = Duration::from_secs(1);
const SHARES: RangeInclusive<u32> = 2..=8;

/// What a crowd has done and seen during some time.
#[derive(Clone, Debug, Default)]
pub struct CrowdFigures {
    /// Shares that a phone has shown as arrived in its wallet.
    pub shares: u64,
    /// The calls that send a packet.
    pub senders: LineFigures,
    /// The calls that tap one. A latency is that of the grab plus that of the open.
    pub tappers: LineFigures,
    /// The longest time from opening the page to seeing the chat.
    pub longest_start: Duration,
    /// Events on all streams.
    pub events: u64,
    /// All requests.
    pub requests: u64,
    /// Requests that were throttled, and answered with a time for the retry.
    pub told_to_wait: u64,
    /// Requests that got no answer or an error, or whose page has given up waiting in line.
    pub failures: u64,
    /// The last of these errors.
    pub last_error: Option<String>,
}

/// The calls that wait in one of the servers' lines.
#[derive(Clone, Debug, Default)]
pub struct LineFigures {
    /// One for each success, without the time in line.
    pub latencies: Vec<Duration>,
    /// Calls that had to join the line.
    pub delayed: u64,
    /// The longest time in line, also of those who are still in it.
    pub longest_wait: Duration,
}

impl CrowdFigures {
    pub(super) fn add_failure(&mut self, error: &PhoneError) {
        self.failures += 1;
        self.last_error = Some(error.to_string());
    }

    /// Adds the figures of a later time.
    pub fn add(&mut self, later: &Self) {
        self.shares += later.shares;
        self.senders.add(&later.senders);
        self.tappers.add(&later.tappers);
        self.longest_start = self.longest_start.max(later.longest_start);

        self.events += later.events;
        self.requests += later.requests;
        self.told_to_wait += later.told_to_wait;
        self.failures += later.failures;
        self.last_error = later.last_error.clone().or(self.last_error.take());
    }
}

impl LineFigures {
    fn add(&mut self, later: &Self) {
        self.latencies.extend(&later.latencies);
        self.delayed += later.delayed;
        self.longest_wait = self.longest_wait.max(later.longest_wait);
    }

    pub(super) fn add_wait(&mut self, is_first: bool, total: Duration) {
        self.delayed += u64::from(is_first);
        self.longest_wait = self.longest_wait.max(total);
    }
}

/// What the pages of a crowd share.
#[derive(Debug)]
pub(super) struct Venue {
    pub(super) users: Arc<SimulatedUsers>,
    pub(super) figures: Mutex<CrowdFigures>,
    /// Each request that moves money holds a read lock.
    requests: Arc<RwLock<()>>,
}

impl Venue {
    pub(super) async fn send(
        &self,
        client: PhoneClient,
        user: Id,
        packet: NewPacket,
    ) -> Result<Id, PhoneError> {
        let users = Arc::clone(&self.users);
        let request =
            async move { users.send(&client, &users.phones[&user].session, &packet).await };
        self.complete(request).await
    }

    pub(super) async fn open(
        &self,
        client: PhoneClient,
        user: Id,
        packet: Id,
    ) -> Result<(), PhoneError> {
        let users = Arc::clone(&self.users);
        let request =
            async move { users.open(&client, &users.phones[&user].session, packet).await };
        self.complete(request).await
    }

    /// Runs a request to its end even if its person leaves, so that the reference model has its
    /// outcome.
    async fn complete<T: Send + 'static>(
        &self,
        request: impl Future<Output = Result<T, PhoneError>> + Send + 'static,
    ) -> Result<T, PhoneError> {
        let running = Arc::clone(&self.requests).read_owned().await;
        let task = tokio::spawn(async move {
            let _running = running;
            request.await
        });
        task.await.map_err(|error| PhoneError::Unknown { reason: error.to_string() })?
    }
}

/// The pages of all users, of which some are open.
#[derive(Debug)]
pub struct Crowd {
    venue: Arc<Venue>,
    /// Chat by chat.
    pages: Vec<Arc<SimulatedPage>>,
    /// The tasks of each person who is present.
    people: Mutex<Vec<JoinSet<()>>>,
    send_every: Option<Duration>,
}

impl Crowd {
    /// Nobody is present yet. `send_every` is the mean pause between two packets of a person;
    /// without it people only tap.
    pub fn new(users: &Arc<SimulatedUsers>, send_every: Option<Duration>) -> Self {
        let venue = Arc::new(Venue {
            users: Arc::clone(users),
            figures: Mutex::default(),
            requests: Arc::default(),
        });

        let mut pages = Vec::new();
        for chat in &users.chats {
            for user in &chat.members {
                pages.push(Arc::new(SimulatedPage::new(
                    Arc::clone(&venue),
                    *user,
                    Arc::clone(chat),
                )));
            }
        }
        Self { venue, pages, people: Mutex::default(), send_every }
    }

    /// The pages of all users, chat by chat.
    pub fn pages(&self) -> &[Arc<SimulatedPage>] {
        &self.pages
    }

    /// Lets people come or leave until `count` are present, or all users.
    pub fn set_people(&self, count: usize) {
        let mut people = self.people.lock();
        people.truncate(count);
        for page in self.pages.iter().take(count).skip(people.len()) {
            let mut person = JoinSet::new();
            person.spawn(celebrate(Arc::clone(page), self.send_every));
            people.push(person);
        }
    }

    /// The figures since the last call.
    pub fn take_figures(&self) -> CrowdFigures {
        std::mem::take(&mut self.venue.figures.lock())
    }

    /// Closes all pages, and waits for their last requests.
    pub async fn disperse(&self) {
        let people = std::mem::take(&mut *self.people.lock());
        for mut person in people {
            person.shutdown().await;
        }
        drop(self.venue.requests.write().await);
    }
}

/// What one person does, until the task is aborted.
async fn celebrate(page: Arc<SimulatedPage>, send_every: Option<Duration>) {
    sleep(ARRIVAL_TIME.mul_f64(rand::random())).await;
    tokio::join!(page.keep_stream(), keep_tapping(&page), keep_sending(&page, send_every));
}

async fn keep_tapping(page: &SimulatedPage) {
    loop {
        page.see_packet().await;
        sleep(Duration::from_millis(rand::random_range(REACTION_MS))).await;
        if page.tap().await {
            sleep(READING_TIME).await;
        }
    }
}

async fn keep_sending(page: &SimulatedPage, every: Option<Duration>) {
    let Some(every) = every else { return };
    loop {
        // With exponential pauses, a crowd sends at its full rate from the first second.
        sleep(every.mul_f64(-rand::random_range(f64::EPSILON..1.0).ln())).await;

        // The figures count the failures.
        let _ = page.send(&page.new_packet(rand::random_range(SHARES))).await;
    }
}
