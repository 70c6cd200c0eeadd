//! The rejoin check: a node that has lost acknowledged entries must not vote or acknowledge again.
//!
//! Before it joins a shard, a starting node sends the status request `Hello` to the other nodes.
//! What follows depends on each answer:
//!
//! ```text
//!  the leader answers       it reports the highest index that this node has acknowledged
//!  a follower answers       the leader that it reports is queried too, as it may be a new member
//!  connection refused, or   that peer is down or has just restarted, and remembers nothing
//!  the shard is not open
//!  no answer                the check is retried for a limited time, if the peer may be the leader
//! ```
//! Only a leader remembers acknowledgements. So a start does not wait for dead nodes, for nodes
//! that start at the same time, or for a silent follower.
//!
//! Each `Hello` also exchanges store ids, which identify data directories (see
//! [`crate::store_id`]), even with a node that has not opened the shard. If two nodes start
//! together, the later one reaches the earlier one, so their store ids are compared before they
//! vote.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join, join_all};
use tercet_machine::Layout as _;
use tokio::time::{Instant, sleep, timeout};

use super::open::ShardSetup;
use super::peer_queries::exchange_clocks;
use crate::errors::StartError;
use crate::limits::REJOIN_CHECK_TIMEOUT;
use crate::net::{ConnectionClass, Hello, MembershipInfo, Request, call, read_response};

const HELLO_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait for proof that a peer's process is gone. If the host is up and the process is
/// not, the connection is refused within this time.
const GONE_TIMEOUT: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The result of a `Hello` to one peer.
pub(super) struct HelloResult {
    pub node: u64,
    address: String,
    /// The answer. It is `None` if the peer did not answer, or has not opened the shard.
    pub hello: Option<Hello>,
    /// The peer did not answer, but may be running.
    is_silent: bool,
}

impl ShardSetup {
    /// Fails if this node's log ends before an index that it has acknowledged, if it is a voter but
    /// blank, if its data directory was replaced, or if a recovery has given it up. Answers from
    /// other clusters are ignored. "Blank" means that the node has neither log entries nor a vote.
    pub(super) async fn check_rejoin(
        &self,
        last_index: Option<u64>,
        is_blank: bool,
    ) -> Result<(), StartError> {
        loop {
            let (mut results, ()) = join(self.hello_all(), self.learn_time()).await;

            let leaders = self.reported_leaders(&results).await;
            let other_leaders =
                leaders.iter().filter(|(node, _)| results.iter().all(|peer| peer.node != **node));
            let hellos =
                other_leaders.map(|(node, address)| self.send_hello(*node, address.clone()));
            let other_results = join_all(hellos).await;
            results.extend(other_results);

            for peer in &results {
                self.check_result(peer, last_index.unwrap_or(0), is_blank)?;
            }
            self.metadata.store_ids.check()?;

            if Instant::now() >= self.metadata.started + REJOIN_CHECK_TIMEOUT
                || !self.leader_may_be_silent(&results, &leaders)
            {
                return Ok(());
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Adopts the time of a running node, before this one can vote with a system clock that is
    /// wrong.
    async fn learn_time(&self) {
        if self.clock.report().is_confirmed || self.metadata.cluster_guard.is_blank() {
            return;
        }

        let mut peers = self.known_nodes();
        peers.remove(&self.node);
        let exchanges = peers.iter().map(|(node, address)| {
            self.transport.register_peer(*node, address);
            exchange_clocks(&*self.transport, self.id, address, &self.clock)
        });
        // A peer that does not answer in time is no reason to wait.
        let _ = timeout(HELLO_TIMEOUT, join_all(exchanges)).await;
    }

    fn check_result(
        &self,
        peer: &HelloResult,
        last: u64,
        is_blank: bool,
    ) -> Result<(), StartError> {
        let Some(hello) = &peer.hello else { return Ok(()) };
        let acknowledged = hello.acknowledged.unwrap_or(0);

        // A node without entries and without a vote cannot be a voter, unless it has lost its data.
        if !self.is_stranger(hello) && (last < acknowledged || (is_blank && hello.is_voter)) {
            return Err(StartError::LostEntries { shard: self.id, last, acknowledged });
        }
        Ok(())
    }

    /// Whether the peer that sent `hello` belongs to another cluster.
    fn is_stranger(&self, hello: &Hello) -> bool {
        self.metadata.cluster_guard.is_stranger(hello.cluster_id)
    }

    /// The answers of peers of this cluster.
    fn answers<'a>(
        &self,
        results: &'a [HelloResult],
    ) -> impl Iterator<Item = (&'a HelloResult, &'a Hello)> {
        let answers = results.iter().filter_map(|peer| Some((peer, peer.hello.as_ref()?)));
        answers.filter(|(_, hello)| !self.is_stranger(hello))
    }

    /// Whether the leader may be one of the peers that did not answer. That is possible if no peer
    /// answered at all, or if an answering peer reports a silent peer as its leader.
    fn leader_may_be_silent(
        &self,
        results: &[HelloResult],
        leaders: &BTreeMap<u64, String>,
    ) -> bool {
        // Only a leader reports an acknowledged index.
        if self.answers(results).any(|(_, hello)| hello.acknowledged.is_some()) {
            return false;
        }

        let mut silent = results.iter().filter(|peer| peer.is_silent);
        match self.answers(results).next() {
            None => silent.next().is_some(),
            Some(_) => silent.any(|peer| leaders.contains_key(&peer.node)),
        }
    }

    /// The leaders that the answering peers report. All of them are queried, even if one has
    /// answered as the leader: it may be a deposed leader that is cut off from the newer one.
    async fn reported_leaders(&self, results: &[HelloResult]) -> BTreeMap<u64, String> {
        let queries =
            self.answers(results).map(|(peer, _)| self.leader_according_to(&peer.address));
        let leaders = join_all(queries).await;
        leaders.into_iter().flatten().filter(|(node, _)| *node != self.node).collect()
    }

    /// The leader according to the node at `address`, if that is a member.
    async fn leader_according_to(&self, address: &str) -> Option<(u64, String)> {
        let request = Request::MembershipInfo.encode(self.id);
        let body =
            call(&*self.transport, ConnectionClass::Control, address, request, HELLO_TIMEOUT)
                .await
                .ok()?;

        let info = MembershipInfo::from_bytes(&body).ok()?;
        info.leader_address().map(|(node, address)| (node, address.to_owned()))
    }

    /// Sends `Hello` to every other node, member or not.
    pub(super) async fn hello_all(&self) -> Vec<HelloResult> {
        self.hello(self.known_nodes()).await
    }

    /// Sends `Hello` to all of `nodes` but this one.
    pub(super) async fn hello(&self, mut nodes: BTreeMap<u64, String>) -> Vec<HelloResult> {
        nodes.remove(&self.node);
        join_all(nodes.into_iter().map(|(node, address)| self.send_hello(node, address))).await
    }

    /// The nodes of the configuration and of the directory.
    pub(super) fn known_nodes(&self) -> BTreeMap<u64, String> {
        self.nodes.clone().into_iter().chain(self.outbox_sink.nodes()).collect()
    }

    async fn send_hello(&self, node: u64, address: String) -> HelloResult {
        self.transport.register_peer(node, &address);
        let hello = Request::Hello { node: self.node }.encode(self.id);
        let response =
            timeout(HELLO_TIMEOUT, self.transport.call(ConnectionClass::Control, &address, hello))
                .await;

        let mut hello = None;
        let is_silent = match response {
            Ok(Ok(answer)) => {
                // A peer that has not opened the shard answers with an error.
                if let Ok(body) = read_response(answer) {
                    hello = Hello::from_bytes(&body).ok();
                }
                false
            }
            Ok(Err(_)) => {
                timeout(GONE_TIMEOUT, self.transport.wait_until_gone(&address)).await.is_err()
            }
            Err(_) => true,
        };

        HelloResult { node, address, hello, is_silent }
    }
}
