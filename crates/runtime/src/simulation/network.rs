//! The simulated network: how long a packet takes, and whether it arrives.
//!
//! A lost packet is sent again as TCP does it, with pauses that double. So a connection is silent
//! during a fault, and may stay silent for about as long afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep, sleep_until};

use super::socket::Backlog;

/// Linux's first timeout for a segment, and for the first packet of a connection.
pub(super) const SEGMENT_TIMEOUT: Duration = Duration::from_millis(200);
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_RETRANSMISSION_TIMEOUT: Duration = Duration::from_secs(120);
/// Linux aborts a connection after this time without an acknowledgement.
const GIVE_UP_AFTER: Duration = Duration::from_secs(924);
/// Each packet takes a random time up to this, besides the latency of its link.
const MAX_JITTER_US: u64 = 1_000;
const FIRST_CLIENT_PORT: u16 = 32_768;

/// A fault of the link from one host to another. The other direction has faults of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkFault {
    /// The sender.
    pub from: IpAddr,
    /// The receiver.
    pub to: IpAddr,
    /// The packets that it affects.
    pub packets: Packets,
    /// What happens to them.
    pub effect: LinkEffect,
}

/// Some of the packets of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Packets {
    /// All of them.
    All,
    /// Those of connections to this port, as a firewall selects them. The receiver's own
    /// connections to the sender work.
    ToPort(u16),
    /// Those with more than this many bytes, as with a wrong MTU.
    LargerThan(usize),
}

/// What a fault does to a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkEffect {
    /// It is dropped silently.
    Drop,
    /// Its connection is refused or reset.
    Reject,
    /// It is lost with this chance in 1,000.
    Lose(u32),
    /// It waits for its turn on a link with this many bytes a second.
    Throttle(u32),
}

/// One direction of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
}

impl Route {
    pub(super) const fn reversed(self) -> Self {
        Self { from: self.to, to: self.from }
    }

    const fn link(self) -> (IpAddr, IpAddr) {
        (self.from.ip(), self.to.ip())
    }
}

impl LinkFault {
    fn affects(&self, route: Route, bytes: usize) -> bool {
        let is_selected = match self.packets {
            Packets::All => true,
            Packets::ToPort(port) => route.to.port() == port,
            Packets::LargerThan(max_bytes) => bytes > max_bytes,
        };
        is_selected && route.link() == (self.from, self.to)
    }
}

/// The links between all hosts. Clones are the same network.
#[derive(Clone, Debug)]
pub struct Network(Arc<Mutex<NetworkState>>);

#[derive(Debug)]
struct NetworkState {
    rng: StdRng,
    listeners: BTreeMap<SocketAddr, Backlog>,
    unpowered_hosts: BTreeSet<IpAddr>,
    latencies: BTreeMap<(IpAddr, IpAddr), Duration>,
    faults: Vec<LinkFault>,
    /// When each throttled link has sent the packets that wait for it.
    busy_until: BTreeMap<(IpAddr, IpAddr), Instant>,
    connection_count: u16,
}

enum Fate {
    Arrives,
    Lost,
    Rejected,
}

impl NetworkState {
    /// Decides what happens to one attempt to send a packet.
    fn fate(&mut self, route: Route, bytes: usize) -> Fate {
        for fault in self.faults.iter().filter(|fault| fault.affects(route, bytes)) {
            match fault.effect {
                LinkEffect::Drop => return Fate::Lost,
                LinkEffect::Reject => return Fate::Rejected,
                LinkEffect::Lose(chance) if self.rng.random_ratio(chance, 1_000) => {
                    return Fate::Lost;
                }
                LinkEffect::Lose(_) | LinkEffect::Throttle(_) => {}
            }
        }
        if self.unpowered_hosts.contains(&route.to.ip()) { Fate::Lost } else { Fate::Arrives }
    }

    /// When a packet arrives that has passed its link: after the latency, and after the packets
    /// before it on a throttled link.
    fn arrival(&mut self, route: Route, bytes: usize, sent_at: Instant) -> Instant {
        let latency = self.latencies.get(&route.link()).copied().unwrap_or_default();
        let jitter = Duration::from_micros(self.rng.random_range(1..=MAX_JITTER_US));
        let arrival = sent_at + latency + jitter;

        let mut faults = self.faults.iter().filter(|fault| fault.affects(route, bytes));
        let bytes_per_s = faults.find_map(|fault| match fault.effect {
            LinkEffect::Throttle(bytes_per_s) => Some(bytes_per_s),
            _ => None,
        });
        let Some(bytes_per_s) = bytes_per_s else { return arrival };

        let now = Instant::now();
        let busy_until = self.busy_until.entry(route.link()).or_insert(now);
        *busy_until = now.max(*busy_until) + Duration::from_secs(bytes as u64) / bytes_per_s;
        arrival.max(*busy_until)
    }
}

impl Network {
    /// A network without faults. A packet takes up to a millisecond.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(NetworkState {
            rng: StdRng::seed_from_u64(seed),
            listeners: BTreeMap::new(),
            unpowered_hosts: BTreeSet::new(),
            latencies: BTreeMap::new(),
            faults: Vec::new(),
            busy_until: BTreeMap::new(),
            connection_count: 0,
        })))
    }

    /// Adds to the time of each packet from one host to another.
    pub fn set_latency(&self, from: IpAddr, to: IpAddr, latency: Duration) {
        self.0.lock().latencies.insert((from, to), latency);
    }

    /// Replaces all faults.
    pub fn set_faults(&self, faults: Vec<LinkFault>) {
        self.0.lock().faults = faults;
    }

    pub(super) fn set_powered(&self, host: IpAddr, is_powered: bool) {
        let hosts = &mut self.0.lock().unpowered_hosts;
        if is_powered {
            hosts.remove(&host);
        } else {
            hosts.insert(host);
        }
    }

    /// The connections that wait for the listener at `address`, if there is one.
    pub(super) fn backlog(&self, address: SocketAddr) -> Option<Backlog> {
        self.0.lock().listeners.get(&address).filter(|backlog| backlog.is_open()).cloned()
    }

    pub(super) fn set_backlog(&self, address: SocketAddr, backlog: Backlog) {
        self.0.lock().listeners.insert(address, backlog);
    }

    /// A port for the client's end of a new connection.
    pub(super) fn client_port(&self) -> u16 {
        let mut state = self.0.lock();
        state.connection_count = state.connection_count.wrapping_add(1);
        FIRST_CLIENT_PORT | state.connection_count
    }

    /// Waits until a packet passes its link, which takes no time without a fault. The first
    /// retransmission is after `timeout`. Returns whether there was one.
    pub(super) async fn pass(
        &self,
        route: Route,
        bytes: usize,
        mut timeout: Duration,
    ) -> Result<bool, ErrorKind> {
        let began = Instant::now();
        loop {
            let fate = self.0.lock().fate(route, bytes);
            match fate {
                Fate::Arrives => return Ok(!began.elapsed().is_zero()),
                Fate::Rejected => return Err(ErrorKind::ConnectionReset),
                Fate::Lost if began.elapsed() > GIVE_UP_AFTER => return Err(ErrorKind::TimedOut),
                Fate::Lost => sleep(timeout).await,
            }
            timeout = MAX_RETRANSMISSION_TIMEOUT.min(2 * timeout);
        }
    }

    /// Waits until a packet that was written at `sent_at` arrives.
    pub(super) async fn transmit(
        &self,
        route: Route,
        bytes: usize,
        sent_at: Instant,
        timeout: Duration,
    ) -> Result<(), ErrorKind> {
        let was_repeated = self.pass(route, bytes, timeout).await?;
        let sent_at = if was_repeated { Instant::now() } else { sent_at };

        let arrival = self.0.lock().arrival(route, bytes, sent_at);
        if arrival > Instant::now() {
            sleep_until(arrival).await;
        }
        Ok(())
    }
}
