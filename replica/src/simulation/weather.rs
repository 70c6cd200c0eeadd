//! The simulated net: messages take a while, get lost, and do not pass where it is cut.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::sync::watch;

use crate::net::{
    ConnectionClass, GroupRouter, ResponseStream, Transport, TransportError, VectoredMessage,
};

/// How long a sender believes in a connection over which nothing comes any more.
const SILENCE: Duration = Duration::from_secs(1);

/// A node sees this much later that another one is gone.
const SEEN_AFTER: Duration = Duration::from_millis(3);

/// The net between all nodes. Nodes are addressed by their number.
pub struct SimulatedNetwork {
    sky: Mutex<Sky>,
    /// Who comes and goes, and which ways are open: for who waits for that. A look every few milliseconds would cost most of the
    /// time that a simulation takes.
    changes: watch::Sender<()>,
}

struct Sky {
    dice: StdRng,
    nodes: BTreeMap<u64, Arc<GroupRouter>>,
    /// Hosts that are down: they do not even say that nobody listens.
    silent: BTreeSet<u64>,
    cuts: BTreeSet<(u64, u64)>,
    /// Ways on which everything waits.
    held: BTreeSet<(u64, u64)>,
    /// Nodes that hang: what they say and what is said to them waits.
    hanging: BTreeSet<u64>,
    delay_us_max: u64,
    lost_in_thousand: u32,
    sync_us: Range<u64>,
    /// How much longer the disks of some nodes need.
    slow: BTreeMap<u64, Duration>,
}

enum Passage {
    After(Duration),
    Lost,
    NobodyThere,
}

impl SimulatedNetwork {
    pub(super) fn new(seed: u64) -> Self {
        let dice = StdRng::seed_from_u64(seed);
        let sky = Sky {
            dice,
            nodes: BTreeMap::new(),
            silent: BTreeSet::new(),
            cuts: BTreeSet::new(),
            held: BTreeSet::new(),
            hanging: BTreeSet::new(),
            delay_us_max: 2_000,
            lost_in_thousand: 0,
            sync_us: 100..3_000,
            slow: BTreeMap::new(),
        };
        Self { sky: Mutex::new(sky), changes: watch::Sender::new(()) }
    }

    /// Changes who is there or which ways are open.
    fn shift<T>(&self, shift: impl FnOnce(&mut Sky) -> T) -> T {
        let shifted = shift(&mut self.sky.lock());
        self.changes.send_replace(());
        shifted
    }

    /// Waits until something is so.
    async fn until(&self, is_so: impl Fn() -> bool) {
        let mut changes = self.changes.subscribe();
        // The sender is here.
        while !is_so() && changes.changed().await.is_ok() {}
    }

    /// Messages take up to `delay_us_max` microseconds, and `lost_in_thousand` of a thousand break their connection.
    pub fn change(&self, delay_us_max: u64, lost_in_thousand: u32) {
        let mut sky = self.sky.lock();
        sky.delay_us_max = delay_us_max;
        sky.lost_in_thousand = lost_in_thousand;
    }

    /// Every disk needs so long for a sync. Units: microseconds.
    pub fn change_disks(&self, sync_us: Range<u64>) {
        let mut sky = self.sky.lock();
        sky.sync_us = sync_us;
        sky.slow.clear();
    }

    /// The disk of `node` needs so much longer for a sync, until [`Self::change_disks`].
    pub fn slow_disk(&self, node: u64, by: Duration) {
        self.sky.lock().slow.insert(node, by);
    }

    /// Lets nothing pass from `from` to `to`; the other way stays open.
    pub fn cut(&self, from: u64, to: u64) {
        self.shift(|sky| sky.cuts.insert((from, to)));
    }

    /// Holds everything back that `from` says to `to`, until [`Self::release`] or [`Self::heal`]: then all of it arrives, late.
    pub fn hold(&self, from: u64, to: u64) {
        self.shift(|sky| sky.held.insert((from, to)));
    }

    /// Ends [`Self::hold`].
    pub fn release(&self, from: u64, to: u64) {
        self.shift(|sky| sky.held.remove(&(from, to)));
    }

    /// Holds everything back that `node` says and that is said to it, until [`Self::wake`] or [`Self::heal`]: then all of it
    /// arrives, late.
    pub fn hang(&self, node: u64) {
        self.shift(|sky| sky.hanging.insert(node));
    }

    /// Ends [`Self::hang`].
    pub fn wake(&self, node: u64) {
        self.shift(|sky| sky.hanging.remove(&node));
    }

    /// Opens all ways, and wakes who hangs.
    pub fn heal(&self) {
        self.shift(|sky| {
            sky.cuts.clear();
            sky.held.clear();
            sky.hanging.clear();
        });
    }

    fn is_held(&self, from: u64, to: u64) -> bool {
        let sky = self.sky.lock();
        sky.held.contains(&(from, to)) || sky.hanging.contains(&from) || sky.hanging.contains(&to)
    }

    /// A time the disk of `node` needs for a sync.
    pub(super) fn sync_time(&self, node: u64) -> Duration {
        let mut sky = self.sky.lock();
        let (range, more) = (sky.sync_us.clone(), sky.slow.get(&node).copied());
        Duration::from_micros(sky.dice.random_range(range)) + more.unwrap_or_default()
    }

    pub(super) fn connect(&self, node: u64, router: Arc<GroupRouter>) {
        self.shift(|sky| {
            sky.silent.remove(&node);
            sky.nodes.insert(node, router);
        });
    }

    /// Takes a node off the net and ends the streams it serves.
    pub(super) fn disconnect(&self, node: u64, is_silent: bool) {
        let gone = self.shift(|sky| {
            if is_silent {
                sky.silent.insert(node);
            }
            sky.nodes.remove(&node)
        });
        if let Some(router) = gone {
            router.close();
        }
    }

    fn router(&self, node: u64) -> Option<Arc<GroupRouter>> {
        self.sky.lock().nodes.get(&node).map(Arc::clone)
    }

    fn passage(&self, from: u64, to: u64) -> Passage {
        let mut sky = self.sky.lock();
        if !sky.nodes.contains_key(&to) || !sky.nodes.contains_key(&from) {
            return Passage::NobodyThere;
        }
        let lost = sky.lost_in_thousand;
        if sky.cuts.contains(&(from, to)) || sky.dice.random_range(0..1_000) < lost {
            return Passage::Lost;
        }
        let most = sky.delay_us_max.max(1);
        Passage::After(Duration::from_micros(sky.dice.random_range(0..most)))
    }

    /// Whether `from` sees that `to` is gone: over a way that is cut nothing is seen.
    fn is_gone(&self, from: u64, to: u64) -> bool {
        let sky = self.sky.lock();
        let is_down = !sky.nodes.contains_key(&to) && !sky.silent.contains(&to);
        is_down && !sky.cuts.contains(&(from, to)) && !sky.cuts.contains(&(to, from))
    }

    /// Carries a message over; false if it will never arrive.
    async fn carry(&self, from: u64, to: u64) -> bool {
        match self.passage(from, to) {
            Passage::After(delay) => {
                tokio::time::sleep(delay).await;
                self.until(|| !self.is_held(from, to)).await;
                true
            }
            Passage::Lost => {
                tokio::time::sleep(SILENCE).await;
                false
            }
            Passage::NobodyThere => false,
        }
    }
}

/// The net as one node sees it.
pub(super) struct WeatherTransport {
    pub node: u64,
    pub weather: Arc<SimulatedNetwork>,
}

impl WeatherTransport {
    fn target(&self, address: &str) -> Result<(u64, Arc<GroupRouter>), TransportError> {
        let node = address.parse().ok();
        let found = node.and_then(|node| Some((node, self.weather.router(node)?)));
        let unreachable = || TransportError::Unreachable {
            address: address.to_owned(),
            reason: "it is down".to_owned(),
        };
        found.ok_or_else(unreachable)
    }
}

fn broken(address: &str) -> TransportError {
    TransportError::Broken {
        address: address.to_owned(),
        reason: "the message was lost".to_owned(),
    }
}

impl Transport for WeatherTransport {
    fn call(
        &self,
        _: ConnectionClass,
        address: &str,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let (weather, me, address) = (Arc::clone(&self.weather), self.node, address.to_owned());
        let target = self.target(&address);
        Box::pin(async move {
            let (peer, router) = target?;
            if !weather.carry(me, peer).await {
                return Err(broken(&address));
            }
            let answer = router.call(request).await;
            if weather.carry(peer, me).await { Ok(answer) } else { Err(broken(&address)) }
        })
    }

    fn stream(
        &self,
        _: ConnectionClass,
        address: &str,
        requests: BoxStream<'static, VectoredMessage>,
    ) -> BoxFuture<'static, Result<ResponseStream, TransportError>> {
        let (weather, me, address) = (Arc::clone(&self.weather), self.node, address.to_owned());
        let target = self.target(&address);
        Box::pin(async move {
            let (peer, router) = target?;
            let there = Arc::clone(&weather);
            let arriving = requests
                .then(move |message| {
                    let there = Arc::clone(&there);
                    async move { there.carry(me, peer).await.then(|| message.join()) }
                })
                .take_while(|message| futures::future::ready(message.is_some()))
                .filter_map(futures::future::ready);
            let answers = router.stream(arriving.boxed()).await;
            let returning = answers.then(move |answer| {
                let (back, address) = (Arc::clone(&weather), address.clone());
                async move {
                    if back.carry(peer, me).await { Ok(answer) } else { Err(broken(&address)) }
                }
            });
            Ok(returning.boxed())
        })
    }

    fn wait_until_gone(&self, address: &str) -> BoxFuture<'static, ()> {
        let (weather, me, peer) = (Arc::clone(&self.weather), self.node, address.parse());
        Box::pin(async move {
            let Ok(peer) = peer else { return std::future::pending().await };
            weather.until(|| weather.is_gone(me, peer)).await;
            tokio::time::sleep(SEEN_AFTER).await;
        })
    }
}
