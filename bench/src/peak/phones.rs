//! Simulated users that call the app as the phone's page does: over HTTP, with a session token and a
//! payment password, and with an open event stream. Each user stays with one node, as behind a load
//! balancer that knows nothing of sets.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use redpacket_proto::packet::v1::{Claim, CreditState, PacketKind};
use serde::Deserialize;
use tercet_bench::http::{ConnectionPool, HttpError, HttpResponse};
use tercet_cli::cluster_dir::ClusterFile;
use tercet_cli::error::Error;
use tercet_cli::{connection, output};
use tercet_tls::Connector;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::driver::REPLY_TIMEOUT;
use super::tally::{Outcome, RequestKinds};
use crate::limits::{CALL_TIMEOUT, CONCURRENT_USER_CALLS, POLL_INTERVAL, READY_TIMEOUT};
use crate::packet_client::{GREETING, Id, PacketOffer, hex};
use crate::payments::PaymentResults;
use crate::sets::{Sets, choice_of};
use crate::users::{SimulatedChat, SimulatedUsers, UserAction, UserSettings};

const USERS_PER_CHAT: usize = 50;
/// Out of this many requests, one sends a packet, three open one, and the rest only read. Source:
/// the request mix that WeChat has published for New Year's Eve.
const REQUEST_MIX_TOTAL: u32 = 94;
/// The payment password of all users.
const PAY_PASSWORD: &str = "739154";
/// The status of the refusals "the packet is empty" and "the packet has expired".
const CONFLICT: u16 = 409;
/// The first and the longest pause before a stream is opened again, as in `web/js/api.js`.
const FIRST_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(4);
/// Room for one read of an event stream.
const STREAM_READ_BYTES: usize = 32 * 1024;

/// The kinds of requests. An open that finds the packet empty counts as a read.
const OPEN: usize = 0;
const SEND: usize = 1;
const READ: usize = 2;

/// What the phones do.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct PhoneSettings {
    /// The requests of the phones.
    #[arg(long, value_enum, default_value_t)]
    mix: RequestMix,
    /// Users that hold an event stream of their chat open. Units: percent.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u8).range(..=100))]
    streams: u8,
    /// Set no payment passwords.
    #[arg(long)]
    without_passwords: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
enum RequestMix {
    /// 1 % send a packet, 3 % open one, and 96 % only read.
    #[default]
    NewYear,
    /// Every request sends a packet.
    Sends,
}

/// The phones of all users.
#[derive(Debug)]
pub(super) struct Phones {
    pub(super) users: Arc<SimulatedUsers>,
    /// Empty if the users have none.
    pub(super) pay_password: &'static str,
    mix: RequestMix,
    phones: HashMap<Id, Phone>,
    connector: Connector,
    nodes: Vec<ConnectionPool>,
    rng: Mutex<StdRng>,
    streams: Mutex<JoinSet<()>>,
    stream_counts: Arc<StreamCounts>,
}

#[derive(Debug)]
struct Phone {
    /// The user's id in hexadecimal digits.
    user: String,
    node: usize,
    /// The encoded headers that all its requests have.
    headers: String,
}

#[derive(Debug, Default)]
struct StreamCounts {
    /// Phones whose stream has been open.
    opened: AtomicUsize,
    events: AtomicU64,
}

#[derive(Deserialize)]
struct SendReply<'a> {
    packet: &'a str,
}

#[derive(Deserialize)]
struct OpenReply<'a> {
    #[serde(borrow)]
    claim: ClaimReply<'a>,
}

#[derive(Deserialize)]
struct ClaimReply<'a> {
    fen: i64,
    claimed_ms: u64,
    credit: &'a str,
}

impl Phones {
    /// Registers at least `count` users, sets their payment passwords and opens their streams.
    pub(super) async fn start(
        cluster: &ClusterFile,
        count: usize,
        settings: PhoneSettings,
        rng: &mut StdRng,
    ) -> Result<Arc<Self>, Error> {
        let user_settings = UserSettings {
            chats: count.div_ceil(USERS_PER_CHAT),
            users_per_chat: USERS_PER_CHAT,
            connections: cluster.app.len(),
            call_timeout: CALL_TIMEOUT,
        };
        let (count, sets) = (user_settings.chats * USERS_PER_CHAT, Sets::of(cluster).await?.count);
        let nodes = cluster.app.len();
        output::note(&format!("Registering {count} users; app nodes: {nodes}, sets: {sets}"));
        let users = SimulatedUsers::register(cluster, user_settings, rng).await?;
        if !settings.without_passwords {
            let set = stream::iter(users.ids())
                .map(|user| users.client(user).set_pay_password(user, PAY_PASSWORD));
            let set = set.buffer_unordered(CONCURRENT_USER_CALLS).try_collect::<()>();
            set.await.map_err(Error::call("set payment passwords"))?;
        }
        let phone = |user: Id| {
            let node = choice_of(user, cluster.app.len());
            let (host, token) = (&cluster.app[node].http, users.client(user).authorization(user));
            let headers = format!("host: {host}\r\nauthorization: {token}\r\n");
            (user, Phone { user: hex(&user), node, headers })
        };
        let phones = Self {
            phones: users.ids().map(phone).collect(),
            users,
            pay_password: if settings.without_passwords { "" } else { PAY_PASSWORD },
            mix: settings.mix,
            connector: connection::connector(),
            nodes: cluster.app.iter().map(|node| ConnectionPool::new(node.http.clone())).collect(),
            rng: Mutex::new(StdRng::from_rng(rng)),
            streams: Mutex::default(),
            stream_counts: Arc::default(),
        };
        phones.open_streams(settings.streams.into()).await?;
        Ok(Arc::new(phones))
    }

    async fn open_streams(&self, percent: usize) -> Result<(), Error> {
        for chat in self.users.chats() {
            for user in chat.members.iter().rev().take((USERS_PER_CHAT * percent).div_ceil(100)) {
                let phone = &self.phones[user];
                let request = phone.get("events", "chat", &hex(&chat.id));
                let address = self.nodes[phone.node].address().to_owned();
                let counts = Arc::clone(&self.stream_counts);
                self.streams.lock().spawn(keep_stream_open(address, request, counts));
            }
        }
        let (wanted, deadline) = (self.streams.lock().len(), Instant::now() + READY_TIMEOUT);
        loop {
            match self.stream_counts.opened.load(Ordering::Relaxed) {
                opened if opened == wanted => break,
                opened if Instant::now() >= deadline => {
                    return Err(Error::Other(format!("only {opened} of {wanted} streams opened")));
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
        output::note(&format!("{wanted} of {} users hold an event stream", self.phones.len()));
        Ok(())
    }

    pub(super) const fn kinds(&self) -> RequestKinds {
        let (main, main_name) = match self.mix {
            RequestMix::NewYear => (OPEN, "open"),
            RequestMix::Sends => (SEND, "send"),
        };
        let fields = [
            ["opens_per_s", "open_p50_ms", "open_p99_ms"],
            ["sends_per_s", "send_p50_ms", "send_p99_ms"],
            ["reads_per_s", "read_p50_ms", "read_p99_ms"],
        ];
        RequestKinds { fields, main, main_name }
    }

    /// Events that have arrived on all streams.
    pub(super) fn events(&self) -> u64 {
        self.stream_counts.events.load(Ordering::Relaxed)
    }

    /// Makes the next request of the mix.
    pub(super) async fn request(&self) -> (usize, Outcome) {
        let action = {
            let rng = &mut *self.rng.lock();
            match (self.mix, rng.random_range(0..REQUEST_MIX_TOTAL)) {
                (RequestMix::Sends, _) | (_, 0) => self.users.send_action(rng),
                (_, 1..=3) => self.users.open_action(rng),
                _ => self.users.read_action(rng),
            }
        };
        let response = match action {
            UserAction::Send { offer, chat, openers } => {
                return (SEND, self.send(&offer, chat, &openers).await);
            }
            UserAction::Open { user, packet } => {
                let (kind, outcome) = self.open(user, packet).await;
                if outcome == Outcome::NotApplied {
                    // Otherwise an overload would use up the opens, and so change the mix.
                    self.users.postpone_open(user, packet);
                }
                return (kind, outcome);
            }
            UserAction::Grab { user, packet } => self.post_packet("grab", user, packet).await,
            UserAction::View { user, packet } => {
                let phone = &self.phones[&user];
                self.call(phone, &phone.get("packet", "packet", &hex(&packet))).await
            }
            UserAction::List { user } => {
                let phone = &self.phones[&user];
                self.call(phone, &phone.get("received", "cursor", "")).await
            }
        };
        (READ, if is_over(&response) { Outcome::Answered } else { Outcome::of(&response) })
    }

    /// Opens a packet if a share is left, as the page does after a tap.
    pub(super) async fn grab_and_open(&self, user: Id, packet: Id) {
        if Outcome::of(&self.post_packet("grab", user, packet).await) == Outcome::Answered {
            self.open(user, packet).await;
        }
    }

    async fn send(&self, offer: &PacketOffer, chat: Arc<SimulatedChat>, openers: &[Id]) -> Outcome {
        let PacketOffer { total_fen, shares, lifetime_ms, .. } = offer;
        let kind = if offer.kind == PacketKind::GroupLucky { "lucky" } else { "equal" };
        let fields = format!(
            r#""order":"{}","chat":"{}","kind":"{kind}","total_fen":{total_fen},"shares":{shares},"greeting":"{GREETING}","lifetime_ms":{lifetime_ms},"pay_password":"{}""#,
            hex(&offer.order),
            hex(&offer.chat),
            self.pay_password
        );
        let phone = &self.phones[&offer.sender];
        let response = self.call(phone, &phone.post("send", &fields)).await;
        let parse = |body: &[u8]| {
            let SendReply { packet } = serde_json::from_slice(body).ok()?;
            u128::from_str_radix(packet, 16).ok().map(u128::to_be_bytes)
        };
        match parse_reply(&response, parse) {
            Ok(packet) => {
                self.users.add_sent_packet(offer, packet, chat, openers);
                Outcome::Answered
            }
            Err(outcome) => {
                if outcome.is_uncertain() {
                    self.users.add_packet(offer, false);
                }
                outcome
            }
        }
    }

    async fn open(&self, user: Id, packet: Id) -> (usize, Outcome) {
        let response = self.post_packet("open", user, packet).await;
        if is_over(&response) {
            return (READ, Outcome::Answered);
        }
        let parse = |body: &[u8]| {
            let OpenReply { claim } = serde_json::from_slice(body).ok()?;
            let credit = match claim.credit {
                "arrived" => CreditState::Arrived,
                "waiting" => CreditState::Waiting,
                _ => CreditState::Unknown,
            };
            let ClaimReply { fen, claimed_ms, .. } = claim;
            Some(Claim { fen, claimed_ms, credit: credit.into(), ..Claim::default() })
        };
        match parse_reply(&response, parse) {
            Ok(claim) => {
                self.users.add_share(user, packet, &claim);
                (OPEN, Outcome::Answered)
            }
            Err(outcome) => {
                if outcome.is_uncertain() {
                    self.users.add_unanswered_open(user, packet);
                }
                (OPEN, outcome)
            }
        }
    }

    async fn post_packet(
        &self,
        call: &str,
        user: Id,
        packet: Id,
    ) -> Result<HttpResponse, HttpError> {
        let phone = &self.phones[&user];
        self.call(phone, &phone.post(call, &format!(r#""packet":"{}""#, hex(&packet)))).await
    }

    /// Calls the phone's node, or the next one if that accepts no connection.
    async fn call(&self, phone: &Phone, request: &str) -> Result<HttpResponse, HttpError> {
        let mut node = phone.node;
        loop {
            let pool = &self.nodes[node];
            let response = pool.call(&self.connector, request, REPLY_TIMEOUT, Duration::ZERO).await;
            node = (node + 1) % self.nodes.len();
            match response {
                Err(HttpError::NotSent(error))
                    if error.kind() == io::ErrorKind::ConnectionRefused && node != phone.node => {}
                response => return response,
            }
        }
    }

    /// Closes the streams, and compares every account with the replies.
    pub(super) async fn check(&self, cluster: &ClusterFile) -> Result<PaymentResults, Error> {
        output::note("The load has ended. Checking every account");
        self.streams.lock().abort_all();
        self.users.check(cluster).await
    }
}

impl Phone {
    fn get(&self, call: &str, name: &str, value: &str) -> String {
        let Self { user, headers, .. } = self;
        ["GET /api/", call, "?user=", user, "&", name, "=", value, " HTTP/1.1\r\n", headers, "\r\n"]
            .concat()
    }

    /// `fields` are the members of the JSON body besides the user.
    fn post(&self, call: &str, fields: &str) -> String {
        let Self { user, headers, .. } = self;
        let length = (r#"{"user":"",}"#.len() + user.len() + fields.len()).to_string();
        let content = "content-type: application/json\r\ncontent-length: ";
        let head = ["POST /api/", call, " HTTP/1.1\r\n", headers, content, &length, "\r\n\r\n"];
        let body = [r#"{"user":""#, user, r#"","#, fields, "}"];
        let mut request =
            String::with_capacity(head.iter().chain(&body).map(|part| part.len()).sum());
        request.extend(head.into_iter().chain(body));
        request
    }
}

/// Whether the response says that the packet is empty or has expired.
const fn is_over(response: &Result<HttpResponse, HttpError>) -> bool {
    matches!(response, Ok(HttpResponse { status: CONFLICT, .. }))
}

/// The content of an answer, or else the outcome.
fn parse_reply<T>(
    response: &Result<HttpResponse, HttpError>,
    parse: impl FnOnce(&[u8]) -> Option<T>,
) -> Result<T, Outcome> {
    match response {
        Ok(HttpResponse { status: 200, body }) => parse(body).ok_or_else(|| {
            Outcome::Unknown(format!("invalid reply: {}", String::from_utf8_lossy(body)))
        }),
        _ => Err(Outcome::of(response)),
    }
}

/// Reads a phone's event stream, and opens it again whenever it ends.
async fn keep_stream_open(address: String, request: String, counts: Arc<StreamCounts>) {
    let (mut backoff, mut was_open) = (FIRST_BACKOFF, false);
    let mut bytes = Vec::with_capacity(STREAM_READ_BYTES);
    loop {
        let read = async {
            let mut stream = connection::http(&address).await?;
            stream.write_all(request.as_bytes()).await?;
            stream.flush().await?;
            bytes.clear();
            if stream.read_buf(&mut bytes).await? == 0 || !bytes.starts_with(b"HTTP/1.1 200") {
                return Ok(());
            }
            backoff = FIRST_BACKOFF;
            if !std::mem::replace(&mut was_open, true) {
                counts.opened.fetch_add(1, Ordering::Relaxed);
            }
            // The body is not parsed. Events are far apart, so each ends a read with its chunk.
            while !bytes.is_empty() && !bytes.ends_with(b"\r\n0\r\n\r\n") && bytes != b"0\r\n\r\n" {
                counts.events.fetch_add(bytes.ends_with(b"}\n\n\r\n").into(), Ordering::Relaxed);
                bytes.clear();
                stream.read_buf(&mut bytes).await?;
            }
            io::Result::Ok(())
        };
        // The page treats an error as it treats the end of the stream.
        let _ = Box::pin(read).await;
        sleep(backoff.mul_f64(rand::random_range(0.5..1.0))).await;
        backoff = MAX_BACKOFF.min(2 * backoff);
    }
}
