//! The client's view of the cluster: its nodes, the last known leader of each shard, and the
//! nodes that failed recently.
//!
//! ```text
//!  leader known ──────────────────────────────────────────> use it
//!  leader unknown ─> wait for this call's turn to search ─> try the next node that has not failed
//! ```
//!
//! Only one call at a time searches for the leader of a shard. When a leader dies, all its callers
//! need the new leader at the same time. If they all searched at once, the load would delay the
//! election.
//!
//! A known leader is a guess that the next reply confirms or corrects.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::config::ClientConfig;
use crate::error::Error;
use crate::limits::{LEADER_SEARCH_INTERVAL, MAX_NODES, SUSPECT_DURATION};
use crate::node::Node;

/// Nodes and leaders.
#[derive(Debug)]
pub(crate) struct Cluster {
    config: ClientConfig,
    topology: Mutex<Topology>,
    /// Notified when a leader is found.
    leader_found: Notify,
}

#[derive(Debug)]
struct Topology {
    /// The configured nodes, then those learned from redirects.
    nodes: Vec<Arc<Node>>,
    /// How many of `nodes` come from the configuration.
    configured_count: usize,
    leaders: BTreeMap<u32, Arc<Node>>,
    /// Failed nodes by address, and until when they are skipped.
    suspects: BTreeMap<String, Instant>,
    /// For each shard, a lock that serializes the search for its leader. The value in the lock is
    /// the earliest time of the next try.
    searches: BTreeMap<u32, Arc<tokio::sync::Mutex<Instant>>>,
    /// The index in `nodes` at which the round-robin continues.
    next_index: usize,
}

impl Cluster {
    /// The configured nodes. Errors: `NotApplied`, if an address is invalid or none is given.
    pub(crate) fn new(config: &ClientConfig) -> Result<Self, Error> {
        let nodes = config
            .nodes
            .iter()
            .take(MAX_NODES)
            .map(|address| Node::new(address, config).map(Arc::new));
        let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
        if nodes.is_empty() {
            return Err(Error::NotApplied { reason: "no node is configured".to_owned() });
        }

        let topology = Topology {
            configured_count: nodes.len(),
            nodes,
            leaders: BTreeMap::new(),
            suspects: BTreeMap::new(),
            searches: BTreeMap::new(),
            next_index: 0,
        };
        Ok(Self {
            config: config.clone(),
            topology: Mutex::new(topology),
            leader_found: Notify::new(),
        })
    }

    /// Number of known nodes.
    pub(crate) fn size(&self) -> usize {
        self.topology.lock().nodes.len()
    }

    /// The leader of `shard` if it is known. Otherwise waits for this call's turn to search, and
    /// returns the next node that has not failed.
    pub(crate) async fn pick(&self, shard: Option<u32>) -> Arc<Node> {
        let Some(shard) = shard else { return self.topology.lock().next_node() };
        let search = {
            let mut topology = self.topology.lock();
            if let Some(leader) = topology.leader(shard) {
                return leader;
            }
            topology.search_lock(shard)
        };

        let turn = async {
            let mut next_try = search.lock().await;
            sleep_until(*next_try).await;
            *next_try = Instant::now() + LEADER_SEARCH_INTERVAL;
        };
        tokio::select! {
            () = turn => {}
            () = self.wait_for_leader(shard) => {}
        }

        let mut topology = self.topology.lock();
        topology.leader(shard).unwrap_or_else(|| topology.next_node())
    }

    /// Whether the leader of `shard` is known.
    pub(crate) fn has_leader(&self, shard: u32) -> bool {
        self.topology.lock().leader(shard).is_some()
    }

    /// Waits until the leader of `shard` is known.
    pub(crate) async fn wait_for_leader(&self, shard: u32) {
        loop {
            let mut notified = std::pin::pin!(self.leader_found.notified());
            // Registers before the check, so that no notification is missed.
            notified.as_mut().enable();
            if self.has_leader(shard) {
                return;
            }
            notified.await;
        }
    }

    /// Records `node` as the leader of `shard`, after a call to it has succeeded.
    pub(crate) fn set_leader(&self, shard: u32, node: &Arc<Node>) {
        let mut topology = self.topology.lock();
        topology.suspects.remove(node.address());
        if topology.is_leader(shard, node) {
            return;
        }

        topology.record_leader(shard, Arc::clone(node));
        drop(topology);
        self.leader_found.notify_waiters();
    }

    /// Records that a call for `shard` failed at `node`, and caches the `leader` to which that node
    /// redirected, if any. Returns false, and ignores the redirect, if `leader` has failed
    /// recently.
    pub(crate) fn record_failure(
        &self,
        shard: u32,
        node: &Arc<Node>,
        leader: Option<&str>,
    ) -> bool {
        let mut topology = self.topology.lock();
        let is_suspected = leader.is_some_and(|leader| topology.is_suspected(leader));

        if !is_suspected
            && let Some(address) = leader
            && let Some(leader) = topology.get_or_add_node(address, &self.config)
        {
            topology.record_leader(shard, leader);
            drop(topology);
            self.leader_found.notify_waiters();
        } else if topology.is_leader(shard, node) {
            topology.leaders.remove(&shard);
        }
        !is_suspected
    }

    /// Records that `node` did not respond. It is skipped for a while, even if other nodes redirect
    /// to it.
    pub(crate) fn suspect(&self, node: &Node) {
        self.topology
            .lock()
            .suspects
            .insert(node.address().to_owned(), Instant::now() + SUSPECT_DURATION);
    }
}

impl Topology {
    /// The cached leader of `shard`, unless it has failed recently.
    fn leader(&self, shard: u32) -> Option<Arc<Node>> {
        let leader = self.leaders.get(&shard)?;
        if self.is_suspected(leader.address()) { None } else { Some(Arc::clone(leader)) }
    }

    fn is_leader(&self, shard: u32, node: &Arc<Node>) -> bool {
        self.leaders.get(&shard).is_some_and(|leader| Arc::ptr_eq(leader, node))
    }

    /// Caches the leader of `shard`, which ends the search for it.
    fn record_leader(&mut self, shard: u32, leader: Arc<Node>) {
        self.leaders.insert(shard, leader);
        self.searches.remove(&shard);
    }

    fn is_suspected(&self, address: &str) -> bool {
        self.suspects.get(address).is_some_and(|until| Instant::now() < *until)
    }

    /// The next node in round-robin order. Nodes that failed recently are skipped, unless all have
    /// failed.
    fn next_node(&mut self) -> Arc<Node> {
        let count = self.nodes.len();
        let mut candidates = (0..count).map(|step| (self.next_index + step) % count);
        let available = candidates.find(|index| !self.is_suspected(self.nodes[*index].address()));
        let index = available.unwrap_or(self.next_index % count);

        self.next_index = index + 1;
        Arc::clone(&self.nodes[index])
    }

    /// The lock for searching the leader of `shard`.
    fn search_lock(&mut self, shard: u32) -> Arc<tokio::sync::Mutex<Instant>> {
        let lock = self
            .searches
            .entry(shard)
            .or_insert_with(|| Arc::new(tokio::sync::Mutex::new(Instant::now())));
        Arc::clone(lock)
    }

    /// The node at `address`, which is added if it is new. If the list is full, the oldest node
    /// that was learned from a redirect is dropped, since it may have left the cluster. Returns
    /// `None` if the address is invalid, or if the configured nodes alone fill the list.
    fn get_or_add_node(&mut self, address: &str, config: &ClientConfig) -> Option<Arc<Node>> {
        if let Some(node) = self.nodes.iter().find(|node| node.address() == address) {
            return Some(Arc::clone(node));
        }
        if self.configured_count >= MAX_NODES {
            return None;
        }

        let node = Arc::new(Node::new(address, config).ok()?);
        if self.nodes.len() >= MAX_NODES {
            self.nodes.remove(self.configured_count);
        }
        self.nodes.push(Arc::clone(&node));
        Some(node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_redirect_is_followed_when_the_list_of_nodes_is_full() {
        let cluster = Cluster::new(&ClientConfig::new(["first:1"])).expect("a valid address");
        let first = cluster.pick(None).await;
        for number in 0..2 * MAX_NODES {
            let leader = format!("node-{number}:1");
            assert!(cluster.record_failure(1, &first, Some(&leader)));
            assert_eq!(cluster.pick(Some(1)).await.address(), leader);
        }
        let topology = cluster.topology.lock();
        assert_eq!((topology.nodes.len(), topology.nodes[0].address()), (MAX_NODES, "first:1"));
    }
}
