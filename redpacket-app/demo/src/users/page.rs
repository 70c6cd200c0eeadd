//! A simulated phone. It makes the requests of the page in `web/js`, with the same timeouts and
//! retries. `tests/end_to_end/phone.rs` compares the two.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use redpacket_client::Id;
use redpacket_client::phone::{
    CreditState, Event, EventStream, NewPacket, PacketState, PhoneClient, PhoneError, Received,
    Session, TimelineItem, UserState,
};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::SimulatedChat;
use super::crowd::{CrowdFigures, LineFigures, Venue};

/// The rules of `api.js` and `events.js`.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(12);
const FIRST_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(4);
const MAX_WAIT_IN_LINE: Duration = Duration::from_secs(300);
const MAX_SILENCE: Duration = Duration::from_secs(40);
/// How long the page repeats a call that fails.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
const PAYMENT_TIMEOUT: Duration = Duration::from_secs(40);
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// A person needs this long from the tap on a packet to that on *Open*.
const TIME_TO_PRESS_OPEN: Duration = Duration::from_millis(400);
/// A person taps only the packets that fit on the screen.
const PACKETS_ON_SCREEN: usize = 4;
/// A phone remembers this many packets, to tell a new packet from an update.
const REMEMBERED_PACKETS: usize = 64;

/// The page of one user, who looks at one chat.
#[derive(Debug)]
pub struct SimulatedPage {
    venue: Arc<Venue>,
    user: Id,
    chat: Arc<SimulatedChat>,
    /// Calls that have failed since the stream was opened. After each, the next node is used, as a
    /// load balancer would do.
    failovers: AtomicUsize,
    screen: Mutex<Screen>,
    has_packets: Notify,
}

/// What a page shows. The newest packet of each list is the first.
#[derive(Debug, Default)]
struct Screen {
    has_state: bool,
    known: VecDeque<Id>,
    untapped: VecDeque<Id>,
    /// The packets whose shares have arrived.
    arrived: VecDeque<Id>,
}

/// The reply to a call.
struct Answer<T> {
    reply: T,
    /// From the end of the wait in line, if there was one.
    latency: Duration,
}

/// Selects the figures of the line in which a call waits.
type Line = fn(&mut CrowdFigures) -> &mut LineFigures;
const SENDERS: Line = |figures| &mut figures.senders;
const TAPPERS: Line = |figures| &mut figures.tappers;

impl SimulatedPage {
    pub(super) fn new(venue: Arc<Venue>, user: Id, chat: Arc<SimulatedChat>) -> Self {
        Self {
            venue,
            user,
            chat,
            failovers: AtomicUsize::new(0),
            screen: Mutex::default(),
            has_packets: Notify::new(),
        }
    }

    /// The user's session.
    pub fn session(&self) -> &Session {
        &self.venue.users.phones[&self.user].session
    }

    /// The chat that the page shows.
    pub fn chat(&self) -> Id {
        self.chat.id
    }

    /// A packet for the chat, with a random amount. It lives for a day.
    pub fn new_packet(&self, shares: u32) -> NewPacket {
        self.chat.new_packet(i64::from(shares) * rand::random_range(10..=400), shares)
    }

    /// Opens the page. Reads the event stream, and opens it again whenever it ends.
    pub async fn keep_stream(&self) {
        *self.screen.lock() = Screen::default();
        let began = Instant::now();
        self.count(&self.client().settings().await);

        let mut failures = 0;
        loop {
            self.failovers.store(failures as usize, Ordering::Relaxed);
            let stream = self.client().events(self.session(), Some(self.chat.id)).await;
            self.count(&stream);

            let retry_after = stream.as_ref().err().and_then(retry_after);
            if let Ok(stream) = stream {
                self.read(stream, began).await;
                failures = 0;
            } else {
                failures += 1;
            }
            sleep(retry_after.unwrap_or_else(|| backoff(failures))).await;
        }
    }

    async fn read(&self, mut stream: EventStream, began: Instant) {
        while let Ok(Some(event)) = timeout(MAX_SILENCE, stream.next()).await {
            let mut screen = self.screen.lock();
            let mut figures = self.venue.figures.lock();
            figures.events += 1;

            match event {
                Event::State(state) if screen.has_state => {
                    figures.shares += screen.show_state(&state);
                }
                Event::State(state) => {
                    screen.show_state(&state);
                    figures.longest_start = figures.longest_start.max(began.elapsed());
                }
                Event::Packet(item) => screen.show_packet(&item),
                Event::Received(share) => figures.shares += screen.show_share(&share),
                Event::Balance(_) | Event::Other => {}
            }

            if !screen.untapped.is_empty() {
                self.has_packets.notify_one();
            }
        }
    }

    /// Waits until the screen shows a packet that may have a share left.
    pub async fn see_packet(&self) {
        while self.screen.lock().untapped.is_empty() {
            self.has_packets.notified().await;
        }
    }

    /// Taps the newest such packet, opens it, and loads the result. Returns whether there was a
    /// share.
    pub async fn tap(&self) -> bool {
        let Some(packet) = self.screen.lock().untapped.pop_front() else { return false };

        // The grab is not retried. Its only effect is to hide the button *Open*.
        let has_button = AtomicBool::new(true);
        let grab = async {
            let began = Instant::now();
            let grabbed = self.client().grab(self.session(), packet).await;
            self.count(&grabbed);
            let is_over = match grabbed {
                Ok(grab) => grab.claim.is_some(),
                Err(error) => error.refusal().is_some(),
            };
            has_button.store(!is_over, Ordering::Relaxed);
            began.elapsed()
        };
        let open = async {
            sleep(TIME_TO_PRESS_OPEN).await;
            if !has_button.load(Ordering::Relaxed) {
                return None;
            }
            self.call(TAPPERS, OPEN_TIMEOUT, |client| self.venue.open(client, self.user, packet))
                .await
                .ok()
        };
        let (grab_latency, Some(opened)) = tokio::join!(grab, open) else { return false };
        self.venue.figures.lock().tappers.latencies.push(grab_latency + opened.latency);

        // The page shows the share even if its details do not load.
        let _ = self
            .call(TAPPERS, READ_TIMEOUT, |client| async move {
                client.packet(self.session(), packet).await
            })
            .await;
        true
    }

    /// Goes through the form and the payment sheet. Returns the packet's id.
    ///
    /// Fails if one of its calls is refused, or is not answered in time. The error is that of the
    /// last attempt, so an earlier attempt may still have sent the packet.
    pub async fn send(&self, packet: &NewPacket) -> Result<Id, PhoneError> {
        let session = self.session();
        self.call(TAPPERS, READ_TIMEOUT, |client| async move {
            client.members(session, self.chat.id).await
        })
        .await?;
        self.call(
            TAPPERS,
            READ_TIMEOUT,
            |client| async move { client.has_pay_password(session).await },
        )
        .await?;

        let sent = self
            .call(SENDERS, PAYMENT_TIMEOUT, |client| {
                self.venue.send(client, self.user, packet.clone())
            })
            .await?;
        self.venue.figures.lock().senders.latencies.push(sent.latency);
        Ok(sent.reply)
    }

    /// Repeats a call until it is answered or refused. The time in line does not count towards
    /// `time_limit`.
    async fn call<T, F: Future<Output = Result<T, PhoneError>>>(
        &self,
        line: Line,
        time_limit: Duration,
        attempt: impl Fn(PhoneClient) -> F,
    ) -> Result<Answer<T>, PhoneError> {
        let began = Instant::now();
        let mut admitted = began;
        let mut failures = 0;
        loop {
            let result = attempt(self.client()).await;
            self.count(&result);
            let error = match result {
                Ok(reply) => return Ok(Answer { reply, latency: admitted.elapsed() }),
                Err(error) => error,
            };

            if let Some(wait) = retry_after(&error) {
                if began.elapsed() + wait > MAX_WAIT_IN_LINE {
                    self.venue.figures.lock().add_failure(&error);
                    return Err(error);
                }

                line(&mut self.venue.figures.lock())
                    .add_wait(admitted == began, began.elapsed() + wait);
                sleep(wait).await;
                admitted = Instant::now();
            } else if error.refusal().is_none() && admitted.elapsed() < time_limit {
                self.failovers.fetch_add(1, Ordering::Relaxed);
                sleep(backoff(failures)).await;
                failures += 1;
            } else {
                return Err(error);
            }
        }
    }

    /// A client that makes one attempt.
    fn client(&self) -> PhoneClient {
        let phone = &self.venue.users.phones[&self.user];
        let node = phone.node + self.failovers.load(Ordering::Relaxed);
        phone.client.starting_at(node).with_timeout(ATTEMPT_TIMEOUT).without_retries()
    }

    fn count<T>(&self, result: &Result<T, PhoneError>) {
        let mut figures = self.venue.figures.lock();
        figures.requests += 1;
        match result {
            Ok(_) | Err(PhoneError::Refused { .. }) => {}
            Err(error) if retry_after(error).is_some() => figures.told_to_wait += 1,
            Err(error) => figures.add_failure(error),
        }
    }
}

impl Screen {
    /// Returns the number of shares that have newly arrived.
    fn show_state(&mut self, state: &UserState) -> u64 {
        self.has_state = true;
        for item in state.timeline.iter().flat_map(|timeline| timeline.items.iter().rev()) {
            self.show_packet(item);
        }
        state.received.iter().rev().map(|share| self.show_share(share)).sum()
    }

    fn show_packet(&mut self, TimelineItem { packet, .. }: &TimelineItem) {
        if remember(&mut self.known, packet.packet) {
            self.untapped.push_front(packet.packet);
            self.untapped.truncate(PACKETS_ON_SCREEN);
        }
        if !matches!(packet.state, PacketState::Live | PacketState::Unknown) {
            self.untapped.retain(|id| *id != packet.packet);
        }
    }

    /// Returns 1 if the share has newly arrived, and otherwise 0.
    fn show_share(&mut self, share: &Received) -> u64 {
        self.untapped.retain(|id| *id != share.packet);
        let is_new =
            share.claim.credit == CreditState::Arrived && remember(&mut self.arrived, share.packet);
        u64::from(is_new)
    }
}

/// Returns whether the packet is new.
fn remember(packets: &mut VecDeque<Id>, packet: Id) -> bool {
    if packets.contains(&packet) {
        return false;
    }

    packets.push_front(packet);
    packets.truncate(REMEMBERED_PACKETS);
    true
}

const fn retry_after(error: &PhoneError) -> Option<Duration> {
    match error {
        PhoneError::NotApplied { retry_after, .. } => *retry_after,
        _ => None,
    }
}

fn backoff(failures: u32) -> Duration {
    let longest = FIRST_BACKOFF.saturating_mul(2_u32.saturating_pow(failures)).min(MAX_BACKOFF);
    longest.mul_f64(rand::random_range(0.5..1.0))
}
