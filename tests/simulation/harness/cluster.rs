//! The nodes of one server, their service manager, and their present faults.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use tercet_proto::admin::v1::{StateHashRequest, StatusRequest};
use tercet_proto::rpc::Rpc;
use tokio::time::sleep;
use tonic::Status;

use super::admin::{self, ClusterStatus};
use super::http_client::check_ready;
use super::nemesis::{Fault, Faults, Links};
use super::node::{Node, Stop};
use super::plan::ClusterPlan;
use super::server::CLIENT_HOST;
use super::world::World;

const RESTART_INTERVAL: Duration = Duration::from_millis(500);

/// How far [`ClusterPlan::joining_node`] has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Joining {
    Outside,
    /// The operator has asked the cluster to add it.
    Requested,
    /// It has been ready.
    Done,
}

pub(crate) struct Cluster {
    pub(crate) world: Rc<World>,
    pub(crate) plan: ClusterPlan,
    nodes: Vec<Node>,
    faults: RefCell<Faults>,
    pub(super) joining: Cell<Joining>,
    /// The nodes that an operator has given up. They are no members, but may start again.
    pub(super) lost: RefCell<BTreeSet<u64>>,
    may_have_time_jumps: Cell<bool>,
    /// The most of [`Faults::possible_time_lag`] so far.
    pub(crate) possible_time_lag: Cell<Duration>,
}

impl Cluster {
    /// Starts all nodes.
    pub(crate) fn start(world: &Rc<World>, plan: ClusterPlan) -> Rc<Self> {
        let cluster = Rc::new(Self {
            world: Rc::clone(world),
            nodes: plan
                .node_ids()
                .chain(plan.successor())
                .map(|node| Node::new(world, &plan, node))
                .collect(),
            plan,
            faults: RefCell::default(),
            joining: Cell::new(Joining::Outside),
            lost: RefCell::default(),
            may_have_time_jumps: Cell::new(false),
            possible_time_lag: Cell::default(),
        });
        world.clusters.borrow_mut().push(Rc::clone(&cluster));
        world.clients.run(Rc::clone(&cluster).manage_services());
        cluster
    }

    pub(crate) fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    pub(crate) fn node(&self, id: u64) -> &Node {
        self.nodes.iter().find(|node| node.id == id).expect("the node exists")
    }

    fn nodes_after(&self, stage: Joining) -> Vec<u64> {
        let outsider = self.plan.joining_node().filter(|_| self.joining.get() < stage);
        self.nodes
            .iter()
            .map(|node| node.id)
            .filter(|node| Some(*node) != outsider && !self.lost.borrow().contains(node))
            .collect()
    }

    /// The nodes that certainly belong to the cluster.
    pub(crate) fn members(&self) -> Vec<u64> {
        self.nodes_after(Joining::Done)
    }

    pub(crate) fn random_member(&self) -> u64 {
        let members = self.members();
        members[rand::random_range(0..members.len())]
    }

    /// Whether a node has started while most clocks were wrong. Nothing may be lost then, but
    /// timeouts, delays and deduplication windows may have ended early.
    pub(crate) fn may_have_time_jumps(&self) -> bool {
        self.may_have_time_jumps.get()
    }

    /// Calls a node once, as a command does.
    pub(crate) async fn call<R: Rpc>(&self, node: u64, request: &R) -> Result<R::Reply, Status> {
        admin::call(self.plan.server.grpc_address(node), request).await
    }

    pub(crate) async fn status(&self) -> ClusterStatus {
        ClusterStatus::read(self.plan.server, &self.nodes_after(Joining::Requested)).await
    }

    /// Whether a node has opened its shards.
    pub(crate) async fn answers_status(&self, node: u64) -> bool {
        self.call(node, &StatusRequest {}).await.is_ok()
    }

    /// The error says why the node is not ready.
    pub(crate) async fn check_ready(&self, node: u64) -> Result<(), String> {
        check_ready(self.plan.server.http_address(node)).await
    }

    pub(crate) fn faults(&self) -> Faults {
        self.faults.borrow().clone()
    }

    /// Adds a fault, unless it must not be combined with the present ones.
    pub(crate) fn inject(&self, fault: Fault) {
        if !self.faults.borrow().allow(&fault) {
            return;
        }
        self.world.log(format!("inject into {:?}: {fault:?}", self.plan.server));
        self.world.fault_count.update(|count| count + 1);
        match &fault {
            Fault::Down { nodes, stop } => nodes.iter().for_each(|it| self.node(*it).stop(*stop)),
            Fault::LateStart { .. } => {
                self.nodes.iter().for_each(|node| node.stop(Stop::PowerFailure));
            }
            _ => {}
        }
        self.faults.borrow_mut().push(fault);
        self.possible_time_lag.update(|lag| lag.max(self.faults.borrow().possible_time_lag()));
        self.apply_faults();
    }

    /// Heals a random fault, and returns it.
    pub(super) fn heal_one(&self) -> Fault {
        let healed = self.faults.borrow_mut().remove_random();
        self.world.log(format!("heal in {:?}: {healed:?}", self.plan.server));
        self.apply_faults();
        healed
    }

    /// Slows the links to a node for some time. The data of a run is so small that copying it would
    /// otherwise take no time.
    pub(super) async fn throttle(&self, node: u64, duration: Duration) {
        let others = self.plan.node_ids().filter(|other| *other != node).collect();
        self.inject(Fault::Links(Links::throttled(others, vec![node])));
        sleep(duration).await;
        self.world.log(format!("end the throttling of node {node}"));
        self.faults.borrow_mut().remove_throttles_of(node);
        self.apply_faults();
    }

    pub(crate) fn heal_all(&self) {
        self.faults.take();
        self.apply_faults();
    }

    fn apply_faults(&self) {
        let clusters = self.world.clusters.borrow();
        let nodes = clusters.iter().flat_map(|cluster| &cluster.nodes);
        let hosts: Vec<_> = nodes.map(Node::address).chain([CLIENT_HOST]).collect();
        let link_faults = clusters.iter().flat_map(|it| it.faults().link_faults(&it.plan, &hosts));
        self.world.network.set_faults(link_faults.collect());
        let faults = self.faults();
        self.world.clients.host().set_clock_offset_ms(faults.common_offset_ms().unwrap_or(0));
        self.nodes.iter().for_each(|node| node.apply(&faults));
    }

    /// A successor gets the host of node 1 when that is lost.
    fn has_host(&self, node: u64) -> bool {
        let Some(successor) = self.plan.successor() else { return true };
        let node_without_host = if self.lost.borrow().contains(&1) { 1 } else { successor };
        node != node_without_host
    }

    /// Starts the nodes that may run and do not, again and again.
    async fn manage_services(self: Rc<Self>) {
        loop {
            let faults = self.faults();
            let wrong_clocks = self.nodes.iter().filter(|it| it.has_wrong_clock()).count();
            for node in &self.nodes {
                if !node.is_running() && !faults.is_down(node.id) && self.has_host(node.id) {
                    self.may_have_time_jumps
                        .update(|may| may || (wrong_clocks > 1 && node.has_wrong_clock()));
                    node.start(&self);
                }
            }
            sleep(RESTART_INTERVAL).await;
        }
    }

    /// Why the cluster is not ready and healthy.
    async fn problems(&self) -> Vec<String> {
        let mut problems = self.status().await.health().reason_lines();
        let checks = self.members().into_iter().map(|node| self.check_ready(node));
        problems.extend(join_all(checks).await.into_iter().filter_map(Result::err));
        problems
            .retain(|problem| !(self.may_have_time_jumps() && problem.contains("tenth slower")));
        problems
    }

    pub(crate) async fn wait_until_healthy(&self) -> Result<(), String> {
        let is_healthy = async || self.problems().await.is_empty().then_some(());
        if self.world.wait_for(is_healthy).await.is_some() {
            return Ok(());
        }
        let problems = self.problems().await;
        Err(format!(
            "the {:?} nodes do not become ready and healthy: {problems:?}",
            self.plan.server
        ))
    }

    /// Returns the shards whose replicas are not known to be equal.
    async fn differing_shards(&self) -> Vec<u32> {
        let request = StateHashRequest::default();
        let replies = join_all(self.members().into_iter().map(|it| self.call(it, &request))).await;
        let mut states: BTreeMap<u32, BTreeSet<_>> = BTreeMap::new();
        for hash in replies.into_iter().flatten().flat_map(|reply| reply.hashes) {
            states.entry(hash.shard).or_default().insert((hash.index, hash.hash));
        }
        self.plan.shards().filter(|it| states.get(it).is_none_or(|it| it.len() > 1)).collect()
    }

    /// Call this when the work has ended. The cluster must become healthy, with equal replicas.
    pub(crate) async fn check_recovery(&self) {
        if let Err(error) = self.wait_until_healthy().await {
            self.world.report(format!("progress: {error}"));
        }
        let are_equal = async || self.differing_shards().await.is_empty().then_some(());
        if self.world.wait_for(are_equal).await.is_none() {
            let shards = self.differing_shards().await;
            self.world.report(format!("replicas: those of the shards {shards:?} differ"));
        }
    }
}
