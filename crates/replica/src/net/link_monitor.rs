//! Finds a route that works for each link on which requests go unanswered.
//!
//! ```text
//!  a request waits for a whole tick ─> probe the route ─ no answer soon ─> probe the other routes too
//!                                           │                                  │              │
//!                                      it answers: keep it       another is much faster:  none answers:
//!                                                                      take that        the link is broken
//! ```
//! A link whose requests are answered is never probed, so this costs a healthy cluster nothing. A
//! link that is relayed or broken is probed for as long as it is used. The same task also runs the
//! `congestion` detector of each link.
//!
//! A probe opens a new connection, and is larger than a jumbo frame in both directions. So it also
//! fails on a path that drops only large packets, where heartbeats still pass.
//!
//! Invariant: a route is given up only if its probe fails, if another answers much sooner, or for the
//! direct one. A small lead means nothing, because the other route does not carry the link's
//! traffic.
//!
//! An overloaded link answers its probes as soon as a relay has taken its traffic. So the return to
//! the direct route backs off if it does not last.
//!
//! A change of route discards the part of a message that has arrived. So a slow transfer has a
//! grace period without probes. The period doubles whenever a change interrupts the transfer, and
//! so each message arrives in the end.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, MaybeDone, join, maybe_done};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::transport::Channel;

use super::congestion::CongestionDetector;
use super::link::{FurtherRelay, KEEP_ALIVE, Link, Links, ROUND_TRIPS_TO_CONNECT, Route, Traffic};
use super::transport::ConnectionClass;
use super::wire::Frame;
use super::wire::replication_client::ReplicationClient;
use crate::limits::MESSAGE_TIMEOUT;
use crate::rng;
use crate::ticker::Ticker;
use crate::timers::RaftTimers;

static PROBE: [u8; 9_216] = [0; 9_216];
/// A probe may take this many response timeouts.
const PROBE_TIMEOUT_FACTOR: u32 = 3;
/// The least time between the starts of two probes of a link.
const PROBE_INTERVAL: Duration = Duration::from_millis(900);
/// The relays that are tried at once.
const MAX_RELAYS: usize = 8;
/// A link becomes direct again after that route has answered this many probes in a row.
const MIN_PROBES_TO_RETURN: u32 = 4;
/// That number doubles whenever a return lasts less than [`UNSTABLE_PERIOD`], up to this one.
const MAX_PROBES_TO_RETURN: u32 = 32;
/// A link is unstable if its route or its state has changed this often within [`UNSTABLE_PERIOD`].
const UNSTABLE_CHANGES: usize = 3;
const UNSTABLE_PERIOD: Duration = Duration::from_secs(10);
/// The first grace period of a slow transfer.
const MIN_TRANSFER_GRACE: Duration = Duration::from_secs(30);
/// What is known about a link is forgotten when it has not been used for this long.
const FORGET_AFTER: Duration = Duration::from_secs(30);

/// Notices when more requests of one class are unanswered than before. Some always are: long polls,
/// and those whose callers have given up.
#[derive(Clone, Copy, Default)]
struct Backlog {
    requests_at_last_tick: i64,
    responses_at_last_tick: i64,
    /// The number of unanswered requests that was already noticed.
    known: i64,
}

impl Backlog {
    /// Call this once in each tick. Returns whether a further request has waited for a whole tick,
    /// and no other was answered in it. A peer that is only overloaded still answers some.
    fn has_grown(&mut self, requests: i64, responses: i64) -> bool {
        let overdue = self.requests_at_last_tick - responses;
        let is_silent = self.responses_at_last_tick == responses;
        let has_grown = is_silent && overdue > self.known;

        self.requests_at_last_tick = requests;
        self.responses_at_last_tick = responses;
        self.known = if has_grown { overdue } else { self.known.min(requests - responses) };
        has_grown
    }
}

/// What the monitor knows about one link.
struct Watched {
    link: Arc<Link>,
    backlogs: [Backlog; ConnectionClass::COUNT],
    congestion: CongestionDetector,
    /// When this node, and when another node through it, has last needed the link.
    used_at: Option<Instant>,
    requested_at: Option<Instant>,
    /// When the peer has last reported the progress of a slow request.
    progressed_at: Option<Instant>,
    /// The start and the length of the grace period of the last slow transfer.
    grace_began_at: Option<Instant>,
    grace: Duration,
    is_suspect: bool,
    is_probing: bool,
    probed_at: Option<Instant>,
    /// The probes in a row that the direct route has answered while the link was relayed.
    direct_successes: u32,
    /// How many of them are needed to return to the direct route, and when they last sufficed.
    probes_to_return: u32,
    returned_at: Option<Instant>,
    /// When probes have last changed the link, oldest first.
    changed_at: [Option<Instant>; UNSTABLE_CHANGES],
}

/// The result of probing one link.
struct Finding {
    link: Arc<Link>,
    /// `None` if no route works.
    route: Option<Route>,
    /// Whether the direct route has answered. It is probed separately only for a relayed link.
    is_direct_working: bool,
}

/// Why a probe has failed.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error("no connection")]
    NoConnection,
    #[error("no answer")]
    NoAnswer,
    #[error("{}", .0.message())]
    Failed(Box<Status>),
}

fn is_recent(time: Option<Instant>, limit: Duration) -> bool {
    time.is_some_and(|time| time.elapsed() < limit)
}

impl Watched {
    fn new(link: Arc<Link>, timers: RaftTimers) -> Self {
        Self {
            link,
            backlogs: Default::default(),
            congestion: CongestionDetector::new(timers.ping_timeout()),
            used_at: None,
            requested_at: None,
            progressed_at: None,
            grace_began_at: None,
            grace: MIN_TRANSFER_GRACE,
            is_suspect: false,
            is_probing: false,
            probed_at: None,
            direct_successes: 0,
            probes_to_return: MIN_PROBES_TO_RETURN,
            returned_at: None,
            changed_at: Default::default(),
        }
    }

    fn observe_traffic(&mut self) {
        let mut is_used = self.link.was_queried.swap(false, Ordering::Relaxed);
        for (backlog, Traffic { requests, responses }) in
            self.backlogs.iter_mut().zip(&self.link.traffic)
        {
            let responses = responses.load(Ordering::Relaxed);
            let requests = requests.load(Ordering::Relaxed);
            is_used |= requests != backlog.requests_at_last_tick;
            self.is_suspect |= backlog.has_grown(requests, responses);
        }

        if is_used {
            self.used_at = Some(Instant::now());
        }

        if self.link.has_slow_progress.swap(false, Ordering::Relaxed) {
            if !is_recent(self.progressed_at, FORGET_AFTER) {
                self.begin_grace(MIN_TRANSFER_GRACE);
            }
            self.progressed_at = Some(Instant::now());
            self.used_at = self.progressed_at;
        }

        if self.link.was_requested.swap(false, Ordering::Relaxed) {
            self.requested_at = Some(Instant::now());
            self.is_suspect = true;
        }
    }

    /// Call this once in each tick. Returns how to probe the link, if a probe is due.
    fn next_probe(&mut self) -> Option<FurtherRelay> {
        self.observe_traffic();
        let is_unstable = is_recent(self.changed_at[0], UNSTABLE_PERIOD);
        self.link.is_unstable.store(is_unstable, Ordering::Relaxed);

        if self.is_probing || is_recent(self.probed_at, PROBE_INTERVAL) {
            return None;
        }
        if self.is_in_grace() {
            self.keep_route();
            return None;
        }

        if !self.is_needed() {
            self.link.is_broken.store(false, Ordering::Relaxed);
            self.set_route(Route::Direct);
            return None;
        }

        let is_suspect = std::mem::take(&mut self.is_suspect);
        if !is_suspect && self.link.fault().is_none() {
            return None;
        }

        self.is_probing = true;
        self.probed_at = Some(Instant::now());
        // A probe that only another node has asked for uses no further relay. Otherwise the nodes
        // would keep asking each other about a dead one for ever.
        let is_used = is_recent(self.used_at, FORGET_AFTER);
        Some(if is_used { FurtherRelay::Allowed } else { FurtherRelay::Forbidden })
    }

    fn is_needed(&self) -> bool {
        is_recent(self.used_at.max(self.requested_at), FORGET_AFTER)
    }

    fn is_transferring(&self) -> bool {
        is_recent(self.progressed_at, KEEP_ALIVE)
    }

    fn is_in_grace(&self) -> bool {
        self.is_transferring() && is_recent(self.grace_began_at, self.grace)
    }

    fn begin_grace(&mut self, length: Duration) {
        self.grace_began_at = Some(Instant::now());
        self.grace = length.min(MESSAGE_TIMEOUT);
    }

    fn finish_probe(&mut self, finding: Finding) {
        self.is_probing = false;
        if self.is_in_grace() {
            self.keep_route();
            return;
        }

        let former_route = self.link.route.borrow().clone();
        self.record(finding);

        let is_rerouted = *self.link.route.borrow() != former_route;
        if is_rerouted && self.is_transferring() {
            self.begin_grace(2 * self.grace);
        }
    }

    /// Records that the present route works.
    fn keep_route(&mut self) {
        let route = Some(self.link.route.borrow().clone());
        self.record(Finding { link: Arc::clone(&self.link), route, is_direct_working: false });
    }

    fn record(&mut self, finding: Finding) {
        let former_fault = self.link.fault();
        self.direct_successes =
            if finding.is_direct_working { self.direct_successes + 1 } else { 0 };
        let was_broken = self.link.is_broken.swap(finding.route.is_none(), Ordering::Relaxed);

        let node = self.link.address.as_str();
        match finding.route {
            None if !was_broken => {
                let error = self.link.direct_error.lock().clone();
                tracing::warn!(node, error, "a node cannot be reached on any route");
            }
            Some(_) if was_broken => tracing::info!(node, "a node can be reached again"),
            _ => {}
        }

        let route = self.choose_route(finding.route);
        self.set_route(route);

        if self.link.fault() != former_fault {
            self.changed_at[0] = Some(Instant::now());
            self.changed_at.rotate_left(1);
        }
    }

    /// The route that a probe has `found`, unless it is time to return to the direct one.
    fn choose_route(&mut self, found: Option<Route>) -> Route {
        let Some(route) = found else { return Route::Direct };
        if self.direct_successes >= self.probes_to_return {
            self.returned_at = Some(Instant::now());
            return Route::Direct;
        }

        if self.link.is_direct() && route != Route::Direct {
            self.probes_to_return = if is_recent(self.returned_at, UNSTABLE_PERIOD) {
                (2 * self.probes_to_return).min(MAX_PROBES_TO_RETURN)
            } else {
                MIN_PROBES_TO_RETURN
            };
        }
        route
    }

    fn set_route(&self, route: Route) {
        if *self.link.route.borrow() == route {
            return;
        }

        let node = self.link.address.as_str();
        match route {
            Route::Direct => tracing::info!(node, "connecting to a node directly again"),
            Route::Relayed { address: ref relay, .. } => {
                tracing::warn!(node, relay, "a node is reached only through another one");
            }
        }
        self.link.route.send_replace(route);
    }
}

/// Runs until `links` is dropped. `list_members` returns the addresses that this node may call.
pub(crate) async fn monitor_links(
    links: Weak<Links>,
    ticker: Ticker,
    list_members: impl Fn() -> BTreeSet<String>,
) {
    let mut watched: BTreeMap<String, Watched> = BTreeMap::new();
    let mut probes: FuturesUnordered<BoxFuture<'static, Finding>> = FuturesUnordered::new();
    let mut cleaned_at = Instant::now();

    loop {
        tokio::select! {
            () = ticker.tick() => {}
            Some(finding) = probes.next() => {
                let state = watched.get_mut(&finding.link.address);
                if let Some(state) = state.filter(|state| Arc::ptr_eq(&state.link, &finding.link)) {
                    state.finish_probe(finding);
                }
                continue;
            }
        }

        let Some(links) = links.upgrade() else { return };
        for link in links.all().into_iter().filter(|link| link.node.is_some()) {
            if watched.get(&link.address).is_none_or(|state| !Arc::ptr_eq(&state.link, &link)) {
                watched.insert(link.address.clone(), Watched::new(link, links.timers));
            }
        }

        for state in watched.values_mut() {
            state.congestion.tick(&state.link);
            if let Some(further_relay) = state.next_probe() {
                let link = Arc::clone(&state.link);
                let prober = Prober { links: Arc::clone(&links), link, further_relay };
                probes.push(prober.run().boxed());
            }
        }

        if cleaned_at.elapsed() >= FORGET_AFTER {
            remove_departed(&links, &mut watched, &list_members());
            cleaned_at = Instant::now();
        }
    }
}

/// Removes the idle links to addresses that no shard lists any more.
fn remove_departed(
    links: &Links,
    watched: &mut BTreeMap<String, Watched>,
    members: &BTreeSet<String>,
) {
    watched.retain(|address, state| state.is_needed() || members.contains(address));
    links.retain(|address| watched.contains_key(address) || members.contains(address));
}

/// Probes the routes of one link.
struct Prober {
    links: Arc<Links>,
    link: Arc<Link>,
    further_relay: FurtherRelay,
}

impl Prober {
    async fn run(self) -> Finding {
        let current = self.link.route.borrow().clone();
        let is_relayed = current != Route::Direct;
        // If the direct route is still broken, the result of the other probes must not wait for it.
        let direct = async {
            is_relayed && timeout(PROBE_INTERVAL, self.probe(Route::Direct)).await == Ok(true)
        };

        let (route, is_direct_working) = join(self.find_usable_route(current), direct).await;
        Finding { link: self.link, route, is_direct_working }
    }

    /// If no new connection can be opened, as without free descriptors, an open one may still work.
    async fn find_usable_route(&self, current: Route) -> Option<Route> {
        let open = self.link.channels.lock().get(&ConnectionClass::ForwardedCall).cloned();
        let mut fallback = pin!(maybe_done(self.probe_channel(open, PROBE_TIMEOUT_FACTOR)));
        let mut search = pin!(self.find_route(current.clone()));

        let found = tokio::select! {
            biased;
            found = &mut search => found,
            () = &mut fallback => search.await,
        };
        if found.is_some() {
            return found;
        }

        fallback.as_mut().await;
        if matches!(*fallback, MaybeDone::Done(Ok(()))) { Some(current) } else { None }
    }

    /// The `current` route, unless its probe fails or another route answers much sooner.
    async fn find_route(&self, current: Route) -> Option<Route> {
        let head_start = self.links.timers.response_timeout();
        let min_lead = head_start / 2;
        let mut incumbent = pin!(maybe_done(self.probe(current.clone())));

        // The probes of other routes would add to the load of a slow link, so they begin late. The
        // result is read from `incumbent`.
        let _ = timeout(head_start, &mut incumbent).await;
        if has_answered(&incumbent) {
            return Some(current);
        }

        let other = tokio::select! {
            biased;
            true = async { incumbent.as_mut().await; has_answered(&incumbent) } => None,
            other = self.find_other_route(&current) => other,
        };

        if other.is_some() {
            // A route that hangs fails its probe only after seconds, and calls wait meanwhile.
            let _ = timeout(min_lead, &mut incumbent).await;
        } else {
            incumbent.as_mut().await;
        }
        if has_answered(&incumbent) { Some(current) } else { other }
    }

    /// The first to answer of the direct route and of some relays.
    async fn find_other_route(&self, current: &Route) -> Option<Route> {
        let mut peers: Vec<(u64, String)> = self.links.peers().into_iter().collect();
        peers.retain(|(_, address)| *address != self.link.address);
        peers.sort_by_cached_key(|_| rng::random_u64());
        let relays = peers.into_iter().map(|(node, address)| Route::Relayed { node, address });
        let routes = [Route::Direct].into_iter().chain(relays.take(MAX_RELAYS));

        let mut probes = FuturesUnordered::new();
        for route in routes.filter(|route| route != current) {
            probes.push(
                async move { if self.probe(route.clone()).await { Some(route) } else { None } },
            );
        }

        while let Some(result) = probes.next().await {
            if result.is_some() {
                return result;
            }
        }
        None
    }

    /// Whether a node of this cluster answers on a new connection. Connecting through a relay on
    /// another continent takes longer than a dead peer may stay unnoticed, so it gets that long
    /// only once the link has a fault.
    fn probe(&self, route: Route) -> BoxFuture<'static, bool> {
        let is_patient = route != Route::Direct && self.link.fault().is_some();
        let factor = if is_patient { ROUND_TRIPS_TO_CONNECT } else { PROBE_TIMEOUT_FACTOR };
        let is_direct = route == Route::Direct;
        let channel = self.links.channel_on(&self.link, route, self.further_relay).ok();
        let probe = self.probe_channel(channel, factor);

        let link = Arc::clone(&self.link);
        Box::pin(async move {
            let Err(error) = probe.await else { return true };
            if is_direct {
                *link.direct_error.lock() = error.to_string();
            }
            false
        })
    }

    fn probe_channel(
        &self,
        channel: Option<Channel>,
        timeout_factor: u32,
    ) -> BoxFuture<'static, Result<(), ProbeError>> {
        let cluster_id = self.links.cluster_guard.own().number();
        let frame = Frame { data: Bytes::from_static(&PROBE), cluster_id, ..Frame::default() };
        let time_limit = self.links.timers.response_timeout() * timeout_factor;

        Box::pin(async move {
            let mut client = ReplicationClient::new(channel.ok_or(ProbeError::NoConnection)?);
            match timeout(time_limit, client.probe(frame)).await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(status)) => Err(ProbeError::Failed(Box::new(status))),
                Err(_) => Err(ProbeError::NoAnswer),
            }
        })
    }
}

/// Whether a probe has ended, and was answered.
fn has_answered(probe: &MaybeDone<BoxFuture<'static, bool>>) -> bool {
    matches!(probe, MaybeDone::Done(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_keeps_its_address_against_its_predecessor() {
        let links = Links::new(None, RaftTimers::default(), Arc::default());
        links.set_peers(Box::new(|| [(4, "host:1".to_owned())].into()));
        [2, 4, 2].into_iter().for_each(|node| links.register(node, "host:1"));
        assert_eq!(links.to("host:1").node, Some(4));
    }

    #[tokio::test(start_paused = true)]
    async fn the_link_to_a_node_that_has_left_is_removed() {
        let timers = RaftTimers::default();
        let links = Links::new(None, timers, Arc::default());
        links.register(2, "stays:1");
        links.register(3, "left:1");
        links.to("unknown:1");
        let ticker = Ticker::new(Instant::now(), timers);
        tokio::spawn(monitor_links(Arc::downgrade(&links), ticker, || {
            ["stays:1".to_owned()].into()
        }));
        tokio::time::sleep(3 * FORGET_AFTER).await;
        assert_eq!(links.all().iter().map(|link| link.node).collect::<Vec<_>>(), [Some(2)]);
    }

    #[test]
    fn only_a_further_request_that_waits_for_a_whole_tick_is_news() {
        // The requests and the responses so far, at successive ticks.
        let ticks = [
            ((5, 3), false, "they have just been sent"),
            ((9, 7), false, "the earlier ones are answered"),
            ((9, 8), false, "one has waited, but the peer answers"),
            ((9, 8), true, "now it does not"),
            ((9, 8), false, "it may be a long poll"),
            ((20, 19), false, "others pass it"),
            ((20, 20), false, "it is answered"),
            ((21, 20), false, "a new one is sent"),
            ((21, 20), true, "and waits"),
        ];
        let mut backlog = Backlog::default();
        for ((requests, responses), expected, why) in ticks {
            assert_eq!(backlog.has_grown(requests, responses), expected, "{why}");
        }
    }
}
